//! Completion of what only an agent knows: nodes, keys and services. The scripts of `tidings completions` ask for it.

use std::collections::BTreeMap;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use clap::{Arg, Args as _, Command, FromArgMatches as _};
use clap_complete::Shell;
use serde::Deserialize;
use tidings_api::body::NodeStateBody;
use tidings_cli::client::{Client, ClientArgs, RequestError, percent_encode};

use crate::help;

/// How long a user waits for the agent at most. Without an answer by then, no names are offered.
const AGENT_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// What the scripts have beside the completion of commands and options: names come before these.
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

/// `script`, which completes commands and options, with the names that the agent knows.
pub(crate) fn add_dynamic_completion(shell: Shell, script: &str) -> String {
    let names = if shell == Shell::Bash {
        BASH_COMPLETION_HOOK
    } else if shell == Shell::Zsh {
        ZSH_COMPLETION_HOOK
    } else {
        return format!("{script}{}", if shell == Shell::Fish { FISH_COMPLETION_HOOK } else { "" });
    };
    let begin = "_tidings() {\n";
    script.replacen(begin, &format!("{names}{begin}    _tidings_names \"$@\" && return\n"), 1)
}

/// The names that can stand at the cursor. `words` are those before it and the beginning of the present one. For bash,
/// they are the line up to the cursor, and the end of it that bash replaces.
pub(crate) fn completion_candidates(shell: Shell, words: &[String]) -> Vec<String> {
    let (line, replaced) = match words {
        [line, replaced] if shell == Shell::Bash => (PartialCommandLine::parse(line), replaced.as_str()),
        [before @ .., word] => (
            PartialCommandLine {
                previous_words: before.to_vec(),
                current_word: word.clone(),
                ..PartialCommandLine::default()
            },
            "",
        ),
        [] => return Vec::new(),
    };
    let (tell, told) = mpsc::channel();
    let Some(place) = CompletionContext::from_command_line(&help::build_command(), &line) else {
        return Vec::new();
    };
    // Whatever takes too long, as the look-up of a host, ends with the process.
    thread::spawn(move || tell.send(place.fetch_candidates()));
    let mut names = told.recv_timeout(AGENT_REQUEST_TIMEOUT).ok().flatten().unwrap_or_default();
    names.retain(|name| !name.contains(char::is_control));
    if shell == Shell::Bash {
        names.iter().filter_map(|name| line.bash_replacement(name, replaced)).collect()
    } else {
        names
    }
}

/// A command line up to the cursor, as bash reads it.
#[derive(Debug, Default)]
struct PartialCommandLine {
    /// The words after the program, without their quotes.
    previous_words: Vec<String>,
    /// The word at the cursor, and as it was typed.
    current_word: String,
    current_word_as_typed: String,
    /// The quote that is open at the cursor.
    open_quote: Option<char>,
}

impl PartialCommandLine {
    fn parse(text: &str) -> Self {
        let mut line = Self::default();
        let mut chars = text.trim_start().chars();
        while let Some(c) = chars.next() {
            line.current_word_as_typed.push(c);
            match (line.open_quote, c) {
                (None, ' ' | '\t') => {
                    if line.current_word_as_typed.len() > 1 {
                        line.previous_words.push(std::mem::take(&mut line.current_word));
                    }
                    line.current_word_as_typed.clear();
                }
                (None, '\'' | '"') => line.open_quote = Some(c),
                (Some(quote), _) if quote == c => line.open_quote = None,
                (None | Some('"'), '\\') => {
                    let next = chars.next();
                    line.current_word_as_typed.extend(next);
                    line.current_word.extend(next);
                }
                _ => line.current_word.push(c),
            }
        }
        line.previous_words = line.previous_words.split_off(line.previous_words.len().min(1));
        line
    }

    /// What bash has to put in the place of `replaced`, the end of the line, so that the word becomes `name`. `None` if
    /// the word is the beginning of another name.
    fn bash_replacement(&self, name: &str, replaced: &str) -> Option<String> {
        let kept = self.current_word_as_typed.strip_suffix(replaced)?;
        let kept = Self::parse(&format!("tidings {kept}")).current_word;
        let rest = name.strip_prefix(&kept).filter(|_| name.starts_with(&self.current_word))?;
        let mut text = String::new();
        for c in rest.chars() {
            match self.open_quote {
                Some('\'') if c == '\'' => text.push_str(r"'\'"),
                Some('"') if "\\\"$`".contains(c) => text.push('\\'),
                None if c.is_ascii() && !c.is_ascii_alphanumeric() && !"_-./:=@%+,".contains(c) => {
                    text.push('\\');
                }
                _ => {}
            }
            text.push(c);
        }
        Some(text)
    }
}

/// What can stand at the cursor.
#[derive(Debug)]
struct CompletionContext {
    candidate_kind: CandidateKind,
    /// The values of arguments before, by their ids.
    argument_values: BTreeMap<String, String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CandidateKind {
    Nodes,
    Keys,
    /// Keys of all nodes.
    AllKeys,
    /// The only argument may be a key, and the first of two is a node.
    NodesOrKeys,
    Services,
}

/// A node or an instance, as an agent lists it.
#[derive(Deserialize)]
struct NamedItem {
    #[serde(alias = "service")]
    name: String,
}

impl CompletionContext {
    fn from_command_line(all: &Command, line: &PartialCommandLine) -> Option<Self> {
        let mut command = all;
        let mut first = "";
        let mut given = BTreeMap::new();
        let mut place = 0;
        let mut open = None::<&Arg>;
        for word in &line.previous_words {
            if let Some(arg) = open.take() {
                given.insert(arg.get_id().to_string(), word.clone());
            } else if word.len() > 1 && word.starts_with('-') {
                let (name, value) = word.split_once('=').map_or((word.as_str(), None), |(a, b)| (a, Some(b)));
                let is_meant = |arg: &&Arg| match name.strip_prefix("--") {
                    Some(long) => arg.get_long() == Some(long),
                    None => name.len() == 2 && arg.get_short() == name.chars().nth(1),
                };
                let arg =
                    command.get_arguments().find(is_meant).filter(|arg| arg.get_action().takes_values());
                match (arg, value) {
                    (Some(arg), Some(value)) => {
                        drop(given.insert(arg.get_id().to_string(), value.to_owned()));
                    }
                    (arg, _) => open = arg,
                }
            } else if let Some(one) = command.find_subcommand(word) {
                first = if first.is_empty() { one.get_name() } else { first };
                command = one;
            } else {
                let arg = command.get_positionals().nth(place)?;
                given.insert(arg.get_id().to_string(), word.clone());
                place += 1;
            }
        }
        let is_option = open.is_none() && line.current_word.starts_with('-');
        let arg = open.or_else(|| command.get_positionals().nth(place)).filter(|_| !is_option)?;
        let wanted = match (first, arg.get_id().as_str()) {
            ("get", "owner") => CandidateKind::NodesOrKeys,
            ("why" | "views" | "state" | "remove", "node") | ("set" | "delete", "owner") => {
                CandidateKind::Nodes
            }
            ("get" | "set" | "delete" | "trace", "key") => CandidateKind::Keys,
            ("watch", "prefix") => CandidateKind::AllKeys,
            ("pick" | "route" | "wait", "service") | ("service" | "services", "name") => {
                CandidateKind::Services
            }
            _ => return None,
        };
        Some(Self { candidate_kind: wanted, argument_values: given })
    }

    /// The names, as the agent has them that the line names. `None` if it does not answer.
    fn fetch_candidates(&self) -> Option<Vec<String>> {
        let client = self.build_client()?;
        let named = |path: &str| -> Option<Vec<String>> {
            let all: Vec<NamedItem> = serde_json::from_str(&client.get(path).ok()?).ok()?;
            Some(all.into_iter().map(|one| one.name).collect())
        };
        let mut names = match self.candidate_kind {
            CandidateKind::Nodes => named("/v1/members")?,
            CandidateKind::Keys | CandidateKind::AllKeys => self.fetch_keys(&client).ok()?,
            CandidateKind::NodesOrKeys => [self.fetch_keys(&client).ok()?, named("/v1/members")?].concat(),
            CandidateKind::Services => named("/v1/services")?,
        };
        names.sort_unstable();
        names.dedup();
        Some(names)
    }

    fn fetch_keys(&self, client: &Client) -> Result<Vec<String>, RequestError> {
        let owner = self.argument_values.get("owner").map_or("@self", String::as_str);
        let ask = |owner: &str| client.get(&format!("/v1/kv?owner={}", percent_encode(owner)));
        let body = match self.candidate_kind {
            CandidateKind::AllKeys => client.get("/v1/kv")?,
            CandidateKind::Nodes
            | CandidateKind::Keys
            | CandidateKind::NodesOrKeys
            | CandidateKind::Services => client.request_resolving_short_name(owner, ask)?.1,
        };
        let nodes: Vec<NodeStateBody> = serde_json::from_str(&body).unwrap_or_default();
        Ok(nodes.into_iter().flat_map(|node| node.entries).map(|entry| entry.key).collect())
    }

    fn build_client(&self) -> Option<Client> {
        let mut line = vec!["tidings".to_owned()];
        for id in ["api", "api_token_file", "api_ca"] {
            if let Some(value) = self.argument_values.get(id) {
                line.extend([format!("--{}", id.replace('_', "-")), value.clone()]);
            }
        }
        let matches = ClientArgs::augment_args(Command::new("tidings")).try_get_matches_from(line).ok()?;
        Client::new(&ClientArgs::from_arg_matches(&matches).ok()?, AGENT_REQUEST_TIMEOUT).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidate_kind(line: &str) -> Option<CandidateKind> {
        CompletionContext::from_command_line(&help::build_command(), &PartialCommandLine::parse(line))
            .map(|place| place.candidate_kind)
    }

    #[test]
    fn the_place_on_the_line_says_what_is_offered() {
        for (line, expected) in [
            ("tidings why ", Some(CandidateKind::Nodes)),
            ("tidings why api-1 ", None),
            ("tidings why -", None),
            ("tidings get ", Some(CandidateKind::NodesOrKeys)),
            ("tidings get --api 10.0.0.7 api-1 co", Some(CandidateKind::Keys)),
            ("tidings set -o json --owner ", Some(CandidateKind::Nodes)),
            ("tidings set color ", None),
            ("tidings service drain ", Some(CandidateKind::Services)),
            ("tidings service maintenance ", Some(CandidateKind::Services)),
            ("tidings service maintenance web ", None),
            ("tidings pick --by random ", Some(CandidateKind::Services)),
            ("tidings route ", None),
            ("tidings keyring use ", None),
            ("tidings watch ", Some(CandidateKind::AllKeys)),
            ("tidings ", None),
            ("", None),
        ] {
            assert_eq!(candidate_kind(line), expected, "{line}");
        }
    }

    /// What bash replaces begins after an open quote, or after the last `:` or `=`.
    #[test]
    fn bash_gets_names_as_they_are_typed() {
        for (line, replaced, name, expected) in [
            ("tidings get my", "my", "my key", Some(r"my\ key")),
            (r"tidings get my\ k", r"my\ k", "my key", Some(r"my\ key")),
            ("tidings get 'my k", "my k", "my key's", Some(r"my key'\''s")),
            (r#"tidings get "my k"#, "my k", "my k$1", Some(r"my k\$1")),
            ("tidings get a:b", "b", "a:b c", Some(r"b\ c")),
            ("tidings get a:", "", "a:b", Some("b")),
            ("tidings get x", "x", "my key", None),
        ] {
            assert_eq!(
                PartialCommandLine::parse(line).bash_replacement(name, replaced).as_deref(),
                expected,
                "{line}"
            );
        }
    }
}
