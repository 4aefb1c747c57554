//! Completion of what only an agent knows: nodes, keys and services. The scripts of `tidings completions` ask for it.

use std::collections::BTreeMap;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use clap::{Arg, Args as _, Command, FromArgMatches as _};
use clap_complete::Shell;
use serde::Deserialize;
use tidings_api::body::StateBody;
use tidings_cli::client::{CallError, Client, To, escape};

use crate::explain;

/// How long a user waits for the agent at most. Without an answer by then, no names are offered.
const PATIENCE: Duration = Duration::from_secs(1);

/// What the scripts have beside the completion of commands and options: names come before these.
const BASH: &str = r#"_tidings_names() {
    local name
    COMPREPLY=()
    while IFS= read -r name; do
        COMPREPLY+=("$name")
    done < <("$1" completions bash -- "${COMP_LINE:0:COMP_POINT}" "$2" 2>/dev/null)
    [[ ${#COMPREPLY[@]} -gt 0 ]]
}

"#;
const ZSH: &str = r#"_tidings_names() {
    local -a names
    names=(${(f)"$("${(Q)words[1]}" completions zsh -- "${(@Q)words[2,CURRENT-1]}" "$PREFIX" 2>/dev/null)"})
    compadd -a names
}

"#;
const FISH: &str = r#"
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
pub(crate) fn with_names(shell: Shell, script: &str) -> String {
    let names = if shell == Shell::Bash {
        BASH
    } else if shell == Shell::Zsh {
        ZSH
    } else {
        return format!("{script}{}", if shell == Shell::Fish { FISH } else { "" });
    };
    let begin = "_tidings() {\n";
    script.replacen(begin, &format!("{names}{begin}    _tidings_names \"$@\" && return\n"), 1)
}

/// The names that can stand at the cursor. `words` are those before it and the beginning of the present one. For bash,
/// they are the line up to the cursor, and the end of it that bash replaces.
pub(crate) fn names(shell: Shell, words: &[String]) -> Vec<String> {
    let (line, replaced) = match words {
        [line, replaced] if shell == Shell::Bash => (Line::read(line), replaced.as_str()),
        [before @ .., word] => (Line { before: before.to_vec(), word: word.clone(), ..Line::default() }, ""),
        [] => return Vec::new(),
    };
    let (tell, told) = mpsc::channel();
    let Some(place) = Place::read(&explain::command(), &line) else { return Vec::new() };
    // Whatever takes too long, as the look-up of a host, ends with the process.
    thread::spawn(move || tell.send(place.names()));
    let mut names = told.recv_timeout(PATIENCE).ok().flatten().unwrap_or_default();
    names.retain(|name| !name.contains(char::is_control));
    if shell == Shell::Bash {
        names.iter().filter_map(|name| line.replacement(name, replaced)).collect()
    } else {
        names
    }
}

/// A command line up to the cursor, as bash reads it.
#[derive(Debug, Default)]
struct Line {
    /// The words after the program, without their quotes.
    before: Vec<String>,
    /// The word at the cursor, and as it was typed.
    word: String,
    typed: String,
    /// The quote that is open at the cursor.
    quote: Option<char>,
}

impl Line {
    fn read(text: &str) -> Self {
        let mut line = Self::default();
        let mut chars = text.trim_start().chars();
        while let Some(c) = chars.next() {
            line.typed.push(c);
            match (line.quote, c) {
                (None, ' ' | '\t') => {
                    if line.typed.len() > 1 {
                        line.before.push(std::mem::take(&mut line.word));
                    }
                    line.typed.clear();
                }
                (None, '\'' | '"') => line.quote = Some(c),
                (Some(quote), _) if quote == c => line.quote = None,
                (None | Some('"'), '\\') => {
                    let next = chars.next();
                    line.typed.extend(next);
                    line.word.extend(next);
                }
                _ => line.word.push(c),
            }
        }
        line.before = line.before.split_off(line.before.len().min(1));
        line
    }

    /// What bash has to put in the place of `replaced`, the end of the line, so that the word becomes `name`. `None` if
    /// the word is the beginning of another name.
    fn replacement(&self, name: &str, replaced: &str) -> Option<String> {
        let kept = self.typed.strip_suffix(replaced)?;
        let kept = Self::read(&format!("tidings {kept}")).word;
        let rest = name.strip_prefix(&kept).filter(|_| name.starts_with(&self.word))?;
        let mut text = String::new();
        for c in rest.chars() {
            match self.quote {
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
struct Place {
    wanted: Wanted,
    /// The values of arguments before, by their ids.
    given: BTreeMap<String, String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Wanted {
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
struct Named {
    #[serde(alias = "service")]
    name: String,
}

impl Place {
    fn read(all: &Command, line: &Line) -> Option<Self> {
        let mut command = all;
        let mut first = "";
        let mut given = BTreeMap::new();
        let mut place = 0;
        let mut open = None::<&Arg>;
        for word in &line.before {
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
        let is_option = open.is_none() && line.word.starts_with('-');
        let arg = open.or_else(|| command.get_positionals().nth(place)).filter(|_| !is_option)?;
        let wanted = match (first, arg.get_id().as_str()) {
            ("get", "owner") => Wanted::NodesOrKeys,
            ("why" | "views" | "state" | "remove", "node") | ("set" | "delete", "owner") => Wanted::Nodes,
            ("get" | "set" | "delete" | "trace", "key") => Wanted::Keys,
            ("watch", "prefix") => Wanted::AllKeys,
            ("pick" | "route" | "wait", "service") | ("service" | "services", "name") => Wanted::Services,
            _ => return None,
        };
        Some(Self { wanted, given })
    }

    /// The names, as the agent has them that the line names. `None` if it does not answer.
    fn names(&self) -> Option<Vec<String>> {
        let client = self.client()?;
        let named = |path: &str| -> Option<Vec<String>> {
            let all: Vec<Named> = serde_json::from_str(&client.get(path).ok()?).ok()?;
            Some(all.into_iter().map(|one| one.name).collect())
        };
        let mut names = match self.wanted {
            Wanted::Nodes => named("/v1/members")?,
            Wanted::Keys | Wanted::AllKeys => self.keys(&client).ok()?,
            Wanted::NodesOrKeys => [self.keys(&client).ok()?, named("/v1/members")?].concat(),
            Wanted::Services => named("/v1/services")?,
        };
        names.sort_unstable();
        names.dedup();
        Some(names)
    }

    fn keys(&self, client: &Client) -> Result<Vec<String>, CallError> {
        let owner = self.given.get("owner").map_or("@self", String::as_str);
        let ask = |owner: &str| client.get(&format!("/v1/kv?owner={}", escape(owner)));
        let body = match self.wanted {
            Wanted::AllKeys => client.get("/v1/kv")?,
            Wanted::Nodes | Wanted::Keys | Wanted::NodesOrKeys | Wanted::Services => {
                client.of_node(owner, ask)?.1
            }
        };
        let nodes: Vec<StateBody> = serde_json::from_str(&body).unwrap_or_default();
        Ok(nodes.into_iter().flat_map(|node| node.entries).map(|entry| entry.key).collect())
    }

    fn client(&self) -> Option<Client> {
        let mut line = vec!["tidings".to_owned()];
        for id in ["api", "api_token_file", "api_ca"] {
            if let Some(value) = self.given.get(id) {
                line.extend([format!("--{}", id.replace('_', "-")), value.clone()]);
            }
        }
        let matches = To::augment_args(Command::new("tidings")).try_get_matches_from(line).ok()?;
        Client::new(&To::from_arg_matches(&matches).ok()?, PATIENCE).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wanted(line: &str) -> Option<Wanted> {
        Place::read(&explain::command(), &Line::read(line)).map(|place| place.wanted)
    }

    #[test]
    fn the_place_on_the_line_says_what_is_offered() {
        for (line, expected) in [
            ("tidings why ", Some(Wanted::Nodes)),
            ("tidings why api-1 ", None),
            ("tidings why -", None),
            ("tidings get ", Some(Wanted::NodesOrKeys)),
            ("tidings get --api 10.0.0.7 api-1 co", Some(Wanted::Keys)),
            ("tidings set -o json --owner ", Some(Wanted::Nodes)),
            ("tidings set color ", None),
            ("tidings service drain ", Some(Wanted::Services)),
            ("tidings service maintenance ", Some(Wanted::Services)),
            ("tidings service maintenance web ", None),
            ("tidings pick --by random ", Some(Wanted::Services)),
            ("tidings route ", None),
            ("tidings keyring use ", None),
            ("tidings watch ", Some(Wanted::AllKeys)),
            ("tidings ", None),
            ("", None),
        ] {
            assert_eq!(wanted(line), expected, "{line}");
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
            assert_eq!(Line::read(line).replacement(name, replaced).as_deref(), expected, "{line}");
        }
    }
}
