//! Dynamic shell completion of node names, keys and services, which only a running agent knows.
//!
//! clap generates static scripts that complete commands and options. This module adds a hook to the bash, zsh
//! and fish scripts that calls `tidings completions SHELL -- WORDS`, and answers those calls by querying the
//! agent.

use std::collections::BTreeMap;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use clap::{Arg, Args as _, Command, FromArgMatches as _};
use clap_complete::Shell;
use serde::Deserialize;
use tidings_api::bodies::NodeStateBody;
use tidings_cli::client::{AgentClient, ClientArgs, RequestError, percent_encode};

use crate::help;

/// How long shell completion waits for the agent to list node, key or service names. If no response arrives
/// in time, no names are offered.
const AGENT_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// The bash function that fetches node, key and service names from the agent. It runs before the static
/// completion of commands and options.
const BASH_COMPLETION_HOOK: &str = r#"_tidings_names() {
    local name
    COMPREPLY=()
    while IFS= read -r name; do
        COMPREPLY+=("$name")
    done < <("$1" completions bash -- "${COMP_LINE:0:COMP_POINT}" "$2" 2>/dev/null)
    [[ ${#COMPREPLY[@]} -gt 0 ]]
}

"#;
const ZSH_COMPLETION_HOOK: &str = r#"_tidings_names() {
    local -a names
    names=(${(f)"$("${(Q)words[1]}" completions zsh -- "${(@Q)words[2,CURRENT-1]}" "$PREFIX" 2>/dev/null)"})
    compadd -a names
}

"#;
const FISH_COMPLETION_HOOK: &str = r#"
function __tidings_names
    set -l words (commandline -opc)
    set -l current (commandline -ct)
    set -g __tidings_names ($words[1] completions fish -- $words[2..-1] "$current" 2>/dev/null)
    set -q __tidings_names[1]
end
complete -c tidings -f -n __tidings_names -a '$__tidings_names'
for option in owner service
    complete -c tidings -x -n __tidings_names -l $option -a '$__tidings_names'
end
"#;

/// Returns clap's completion `script` extended with a hook that completes node, key and service names by
/// asking the agent. Scripts for shells other than bash, zsh and fish are returned unchanged.
pub(crate) fn add_dynamic_completion(shell: Shell, script: &str) -> String {
    let hook = if shell == Shell::Bash {
        BASH_COMPLETION_HOOK
    } else if shell == Shell::Zsh {
        ZSH_COMPLETION_HOOK
    } else if shell == Shell::Fish {
        return format!("{script}{FISH_COMPLETION_HOOK}");
    } else {
        return script.to_owned();
    };
    let function_start = "_tidings() {\n";
    script.replacen(
        function_start,
        &format!("{hook}{function_start}    _tidings_names \"$@\" && return\n"),
        1,
    )
}

/// Returns the node names, keys or services that could complete the word at the cursor.
///
/// For zsh and fish, `words` holds the preceding words followed by the partial word. For bash, it holds two
/// items: the line up to the cursor, and the suffix of that line that bash will replace.
pub(crate) fn completion_candidates(shell: Shell, words: &[String]) -> Vec<String> {
    let (line, replaced_suffix) = match words {
        [line, replaced_suffix] if shell == Shell::Bash => {
            (PartialCommandLine::parse(line), replaced_suffix.as_str())
        }
        [previous_words @ .., word] => (
            PartialCommandLine {
                previous_words: previous_words.to_vec(),
                current_word: word.clone(),
                ..PartialCommandLine::default()
            },
            "",
        ),
        [] => return Vec::new(),
    };
    let (sender, receiver) = mpsc::channel();
    let Some(context) = CompletionContext::from_command_line(&help::build_command(), &line) else {
        return Vec::new();
    };
    // The thread is never joined, so a slow step such as a DNS lookup cannot delay the exit of the process.
    thread::spawn(move || sender.send(context.fetch_candidates()));
    let mut names = receiver.recv_timeout(AGENT_REQUEST_TIMEOUT).ok().flatten().unwrap_or_default();
    names.retain(|name| !name.contains(char::is_control));
    if shell == Shell::Bash {
        names.iter().filter_map(|name| line.bash_completion_text(name, replaced_suffix)).collect()
    } else {
        names
    }
}

/// A command line up to the cursor, split into words by the quoting rules of bash.
#[derive(Debug, Default)]
struct PartialCommandLine {
    /// The complete words after the program's name, with quotes removed.
    previous_words: Vec<String>,
    /// The partial word at the cursor, with quotes and escapes removed.
    current_word: String,
    /// The partial word at the cursor, including its quotes and escapes.
    current_word_as_typed: String,
    /// The quote character that is still open at the cursor, or `None` outside quotes.
    open_quote: Option<char>,
}

impl PartialCommandLine {
    fn parse(text: &str) -> Self {
        let mut line = Self::default();
        let mut chars = text.trim_start().chars();
        while let Some(character) = chars.next() {
            line.current_word_as_typed.push(character);
            match (line.open_quote, character) {
                (None, ' ' | '\t') => {
                    if line.current_word_as_typed.len() > 1 {
                        line.previous_words.push(std::mem::take(&mut line.current_word));
                    }
                    line.current_word_as_typed.clear();
                }
                (None, '\'' | '"') => line.open_quote = Some(character),
                (Some(quote), _) if quote == character => line.open_quote = None,
                (None | Some('"'), '\\') => {
                    let escaped = chars.next();
                    line.current_word_as_typed.extend(escaped);
                    line.current_word.extend(escaped);
                }
                _ => line.current_word.push(character),
            }
        }
        // The first word is the program's name.
        line.previous_words = line.previous_words.split_off(line.previous_words.len().min(1));
        line
    }

    /// Returns the escaped text that bash must substitute for `replaced_suffix` to turn the current word into
    /// `name`. Returns `None` if `name` does not start with the current word.
    fn bash_completion_text(&self, name: &str, replaced_suffix: &str) -> Option<String> {
        let kept_prefix = self.current_word_as_typed.strip_suffix(replaced_suffix)?;
        let kept_prefix = Self::parse(&format!("tidings {kept_prefix}")).current_word;
        if !name.starts_with(&self.current_word) {
            return None;
        }
        let remainder = name.strip_prefix(&kept_prefix)?;
        let mut replacement = String::new();
        for character in remainder.chars() {
            match self.open_quote {
                Some('\'') if character == '\'' => replacement.push_str(r"'\'"),
                Some('"') if "\\\"$`".contains(character) => replacement.push('\\'),
                None if character.is_ascii()
                    && !character.is_ascii_alphanumeric()
                    && !"_-./:=@%+,".contains(character) =>
                {
                    replacement.push('\\');
                }
                _ => {}
            }
            replacement.push(character);
        }
        Some(replacement)
    }
}

/// The kind of name to complete at the cursor, and the arguments needed to fetch the candidates.
#[derive(Debug)]
struct CompletionContext {
    completion_kind: CompletionKind,
    /// The values of the arguments before the cursor, keyed by clap's argument ID.
    argument_values: BTreeMap<String, String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CompletionKind {
    Nodes,
    KeysOfOneOwner,
    /// The keys of all nodes, rather than those of one owner.
    AllKeys,
    /// Both node names and keys. The first argument of `tidings get` is a key if it is the only argument, and
    /// a node name if a second one follows.
    NodesOrKeys,
    Services,
}

/// A member or a service instance in the agent's JSON responses, reduced to its node or service name.
#[derive(Deserialize)]
struct NodeOrServiceName {
    #[serde(alias = "service")]
    name: String,
}

impl CompletionContext {
    fn from_command_line(root_command: &Command, line: &PartialCommandLine) -> Option<Self> {
        let mut command = root_command;
        let mut top_level_command = "";
        let mut argument_values = BTreeMap::new();
        let mut positional_index = 0;
        let mut pending_option = None::<&Arg>;
        for word in &line.previous_words {
            if let Some(arg) = pending_option.take() {
                argument_values.insert(arg.get_id().to_string(), word.clone());
            } else if word.len() > 1 && word.starts_with('-') {
                let (name, value) = match word.split_once('=') {
                    Some((name, value)) => (name, Some(value)),
                    None => (word.as_str(), None),
                };
                let has_this_name = |arg: &&Arg| match name.strip_prefix("--") {
                    Some(long) => arg.get_long() == Some(long),
                    None => name.len() == 2 && arg.get_short() == name.chars().nth(1),
                };
                let arg =
                    command.get_arguments().find(has_this_name).filter(|arg| arg.get_action().takes_values());
                match (arg, value) {
                    (Some(arg), Some(value)) => {
                        argument_values.insert(arg.get_id().to_string(), value.to_owned());
                    }
                    (arg, _) => pending_option = arg,
                }
            } else if let Some(subcommand) = command.find_subcommand(word) {
                if top_level_command.is_empty() {
                    top_level_command = subcommand.get_name();
                }
                command = subcommand;
            } else {
                let arg = command.get_positionals().nth(positional_index)?;
                argument_values.insert(arg.get_id().to_string(), word.clone());
                positional_index += 1;
            }
        }
        let is_typing_option = pending_option.is_none() && line.current_word.starts_with('-');
        if is_typing_option {
            return None;
        }
        let arg = pending_option.or_else(|| command.get_positionals().nth(positional_index))?;
        let candidate_kind = match (top_level_command, arg.get_id().as_str()) {
            ("get", "owner") => CompletionKind::NodesOrKeys,
            ("why" | "views" | "state" | "remove", "node") | ("set" | "delete", "owner") => {
                CompletionKind::Nodes
            }
            ("get" | "set" | "delete" | "trace", "key") => CompletionKind::KeysOfOneOwner,
            ("watch", "prefix") | ("state", "prefix" | "key") => CompletionKind::AllKeys,
            ("pick" | "route" | "wait", "service") | ("service" | "services", "name") => {
                CompletionKind::Services
            }
            _ => return None,
        };
        Some(Self { completion_kind: candidate_kind, argument_values })
    }

    /// Fetches the sorted completion candidates from the agent that the typed command line would connect to.
    /// Returns `None` if the request fails.
    fn fetch_candidates(&self) -> Option<Vec<String>> {
        let client = self.build_client()?;
        let fetch_names = |path: &str| -> Option<Vec<String>> {
            let items: Vec<NodeOrServiceName> = serde_json::from_str(&client.get(path).ok()?).ok()?;
            Some(items.into_iter().map(|item| item.name).collect())
        };
        let mut names = match self.completion_kind {
            CompletionKind::Nodes => fetch_names("/v1/members")?,
            CompletionKind::KeysOfOneOwner | CompletionKind::AllKeys => self.fetch_keys(&client).ok()?,
            CompletionKind::NodesOrKeys => {
                [self.fetch_keys(&client).ok()?, fetch_names("/v1/members")?].concat()
            }
            CompletionKind::Services => fetch_names("/v1/services")?,
        };
        names.sort_unstable();
        names.dedup();
        Some(names)
    }

    fn fetch_keys(&self, client: &AgentClient) -> Result<Vec<String>, RequestError> {
        let owner = self.argument_values.get("owner").map_or("@self", String::as_str);
        let fetch_owner_keys = |owner: &str| client.get(&format!("/v1/kv?owner={}", percent_encode(owner)));
        let body = match self.completion_kind {
            CompletionKind::AllKeys => client.get("/v1/kv")?,
            CompletionKind::Nodes
            | CompletionKind::KeysOfOneOwner
            | CompletionKind::NodesOrKeys
            | CompletionKind::Services => client.request_resolving_short_name(owner, fetch_owner_keys)?.1,
        };
        let nodes: Vec<NodeStateBody> = serde_json::from_str(&body).unwrap_or_default();
        Ok(nodes.into_iter().flat_map(|node| node.entries).map(|entry| entry.key).collect())
    }

    fn build_client(&self) -> Option<AgentClient> {
        let mut args = vec!["tidings".to_owned()];
        for id in ["api", "api_token_file", "api_ca"] {
            if let Some(value) = self.argument_values.get(id) {
                args.extend([format!("--{}", id.replace('_', "-")), value.clone()]);
            }
        }
        let matches = ClientArgs::augment_args(Command::new("tidings")).try_get_matches_from(args).ok()?;
        AgentClient::new(&ClientArgs::from_arg_matches(&matches).ok()?, AGENT_REQUEST_TIMEOUT).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn completion_kind_at_line_end(line: &str) -> Option<CompletionKind> {
        CompletionContext::from_command_line(&help::build_command(), &PartialCommandLine::parse(line))
            .map(|context| context.completion_kind)
    }

    #[test]
    fn completion_kind_depends_on_the_cursor_position() {
        for (line, expected) in [
            ("tidings why ", Some(CompletionKind::Nodes)),
            ("tidings why api-1 ", None),
            ("tidings why -", None),
            ("tidings get ", Some(CompletionKind::NodesOrKeys)),
            ("tidings get --api 10.0.0.7 api-1 co", Some(CompletionKind::KeysOfOneOwner)),
            ("tidings set -o json --owner ", Some(CompletionKind::Nodes)),
            ("tidings set color ", None),
            ("tidings service drain ", Some(CompletionKind::Services)),
            ("tidings service maintenance ", Some(CompletionKind::Services)),
            ("tidings service maintenance web ", None),
            ("tidings pick --by random ", Some(CompletionKind::Services)),
            ("tidings route ", None),
            ("tidings keyring use ", None),
            ("tidings watch ", Some(CompletionKind::AllKeys)),
            ("tidings ", None),
            ("", None),
        ] {
            assert_eq!(completion_kind_at_line_end(line), expected, "{line}");
        }
    }

    /// Checks that completion candidates are escaped to suit the quoting that the user has typed. Bash
    /// replaces only the part of a word after an open quote, or after the last `:` or `=`.
    #[test]
    fn escapes_bash_candidates_to_match_the_typed_quoting() {
        for (line, replaced_suffix, name, expected) in [
            ("tidings get my", "my", "my key", Some(r"my\ key")),
            (r"tidings get my\ k", r"my\ k", "my key", Some(r"my\ key")),
            ("tidings get 'my k", "my k", "my key's", Some(r"my key'\''s")),
            (r#"tidings get "my k"#, "my k", "my k$1", Some(r"my k\$1")),
            ("tidings get a:b", "b", "a:b c", Some(r"b\ c")),
            ("tidings get a:", "", "a:b", Some("b")),
            ("tidings get x", "x", "my key", None),
        ] {
            assert_eq!(
                PartialCommandLine::parse(line).bash_completion_text(name, replaced_suffix).as_deref(),
                expected,
                "{line}"
            );
        }
    }
}
