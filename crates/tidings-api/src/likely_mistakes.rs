//! Recognises common mistakes in user input, and describes them for errors and warnings.
//!
//! Nothing here changes how input is parsed. Each description includes the correction.

use std::io::{self, Write as _};
use std::net::Ipv4Addr;
use std::time::Duration;

use tidings::services::Registration;

use crate::instance_address::InstanceDefinitionError;
use crate::text_format::{escape_for_terminal, shell_quote};
use crate::user_input::parse_duration;

/// The distance from each printable ASCII character to its full-width form in Unicode.
const FULL_WIDTH_OFFSET: u32 = 0xfee0;
/// The maximum length of a quoted JSON error, which may contain a whole value.
const MAX_CAUSE_CHARS: usize = 200;

/// The start of a `Tidings-Warning` header that describes a likely mistake in the request.
pub const HINT_PREFIX: &str = "hint: ";

/// Points to the shared key `name`, and to the subcommand of `tidings shared` that the user may have meant.
pub fn describe_shared_namesake(name: &str, command: &str) -> String {
    let name = shell_quote(name);
    format!(
        "there is a separate shared key of the same name: to use that one, write `tidings shared {command} {name}`"
    )
}

/// Explains why `prefix` matches no key, if it ends like a shell pattern.
pub fn describe_wildcard_prefix(prefix: &str) -> Option<&'static str> {
    prefix
        .ends_with('*')
        .then_some("a prefix is not a pattern, and no key begins with this one: remove the `*`")
}

/// Describes the first character in `text` that is invisible or only looks like ASCII. Such characters come
/// from Chinese and Japanese keyboards, and from text that was copied from a web page.
pub fn describe_lookalike(text: &str) -> Option<String> {
    text.chars().find_map(describe_lookalike_char)
}

/// Describes `character` if it is invisible or only looks like ASCII.
pub fn describe_lookalike_char(character: char) -> Option<String> {
    let code = u32::from(character);
    let (kind, ascii) = match character {
        '\u{ff01}'..='\u{ff5e}' => ("a full-width character", char::from_u32(code - FULL_WIDTH_OFFSET)?),
        '。' => ("a full-width character", '.'),
        '、' => ("a full-width character", ','),
        '【' => ("a full-width character", '['),
        '】' => ("a full-width character", ']'),
        '“' | '”' | '„' => ("a typographic quote", '"'),
        '‘' | '’' => ("a typographic quote", '\''),
        '\u{2010}'..='\u{2015}' | '\u{2212}' => ("a typographic dash", '-'),
        '\u{a0}' | '\u{202f}' => {
            return Some(format!("U+{code:04X} is a no-break space; delete or retype it"));
        }
        '\u{3000}' => return Some(format!("U+{code:04X} is a full-width space; delete or retype it")),
        '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' => {
            return Some(format!("U+{code:04X} is an invisible character; delete it"));
        }
        _ => return None,
    };
    Some(format!("`{character}` (U+{code:04X}) is {kind}; type `{ascii}` instead"))
}

/// Like [`describe_lookalike`] for one line of TOML or JSON, but skips strings and comments, where any
/// character is valid.
pub fn describe_lookalike_in_syntax(line: &str) -> Option<String> {
    let mut open_string = None;
    let mut characters = line.char_indices();
    while let Some((offset, character)) = characters.next() {
        match (open_string, character) {
            (Some((_, '"')), '\\') => _ = characters.next(),
            (Some((_, quote)), _) if character == quote => open_string = None,
            (Some(_), _) => {}
            (None, '"' | '\'') => open_string = Some((offset, character)),
            (None, '#') => break,
            (None, _) => {
                if let Some(description) = describe_lookalike_char(character) {
                    return Some(description);
                }
            }
        }
    }
    // An unterminated string may end in a typographic quote.
    let (start, _) = open_string?;
    line[start..].matches(['“', '”', '‘', '’']).find_map(describe_lookalike)
}

/// Describes a reference such as `$HOME` or `${HOME}` that no shell has expanded.
pub fn describe_unexpanded_variable(text: &str) -> Option<String> {
    let starts_name = |c: char| c.is_ascii_alphabetic() || matches!(c, '_' | '{' | '(');
    text.split('$').skip(1).any(|rest| rest.starts_with(starts_name)).then(|| {
        let home_hint = if text.contains("HOME") { ", or use ~ for the home directory" } else { "" };
        format!(
            "{text:?} is used literally, because variables are not expanded; write out the value{home_hint}"
        )
    })
}

/// Describes the unit `M` in a duration, which is easily mistaken for minutes.
pub fn describe_month_unit(duration: &str) -> Option<String> {
    let has_month_unit = duration.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M");
    has_month_unit.then(|| format!("the unit M in {duration:?} means months; write m for minutes"))
}

/// Describes a `HOST[:PORT]` whose host has only digits and dots, but is not an IPv4 address.
pub fn describe_mistyped_ip(address: &str) -> Option<String> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let is_numeric = !host.is_empty() && host.chars().all(|c| c.is_ascii_digit() || c == '.');
    (is_numeric && host.parse::<Ipv4Addr>().is_err()).then(|| {
        format!(
            "{host} is not a valid IP address, so it is looked up as a hostname; write four numbers from 0 \
             to 255, without leading zeros"
        )
    })
}

/// Explains why a key of the form `service/NAME/ID` registers no instance. Returns `None` for a valid
/// registration, and for keys that are not meant to be one, such as `service/NAME/ID/load`.
pub fn describe_ignored_service_key(key: &str, value: &[u8]) -> Option<String> {
    let (_, id) = key.strip_prefix(Registration::PREFIX)?.split_once('/')?;
    if id.contains('/') || id.starts_with('_') {
        return None;
    }
    let cause = match (Registration::parse_key(key), serde_json::from_slice::<Registration>(value)) {
        (None, Err(_)) => return None,
        (None, Ok(_)) => {
            "the service name and the ID must be 1 to 63 characters from a-z, 0-9 and -".to_owned()
        }
        (Some(_), Ok(registration)) => InstanceDefinitionError::from(registration.check().err()?).to_string(),
        (Some(_), Err(_)) if value.starts_with("\u{feff}".as_bytes()) => {
            "the value starts with a byte order mark; remove it".to_owned()
        }
        (Some(_), Err(error)) => describe_lookalike_in_syntax(&String::from_utf8_lossy(value))
            .unwrap_or_else(|| {
                let error: String = error.to_string().chars().take(MAX_CAUSE_CHARS).collect();
                format!("{error}; write JSON such as {{\"port\": 8080}}")
            }),
    };
    Some(format!("the key {key:?} was set, but registers no service instance: {cause}"))
}

/// Parses a duration on the command line, and prints a warning if its unit is probably a mistake.
pub fn parse_duration_arg(text: &str) -> Result<Duration, String> {
    let duration = parse_duration(text)?;
    if let Some(warning) = describe_month_unit(text) {
        print_warning(&warning);
    }
    Ok(duration)
}

/// Prints `warning` on stderr.
pub fn print_warning(warning: &str) {
    // If stderr is closed, the warning can't be shown anywhere.
    let _ = writeln!(io::stderr(), "warning: {}", escape_for_terminal(warning));
}
