//! Text helpers for messages and tables.
//!
//! They escape untrusted text for terminals, redact passwords, format counts, lists and durations, suggest
//! corrections for typos, and parse packet loss rates.

use std::time::Duration;

/// Escapes the characters that could manipulate a terminal: control characters, Unicode line separators, and
/// characters that change the text direction.
pub fn escape_for_terminal(text: &str) -> String {
    let is_bidi_or_separator =
        |c| matches!(c, '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control() || is_bidi_or_separator(c) {
            escaped.extend(c.escape_default());
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// Replaces the user name and password of every URL in `text`: `http://ann:word@host/` becomes
/// `http://***@host/`.
pub fn redact_url_credentials(text: &str) -> String {
    let mut parts = text.split("://");
    let mut redacted = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let ends_authority = |c: char| c.is_whitespace() || matches!(c, '/' | '?' | '#' | '\'' | '"');
        let authority = part.find(ends_authority).map_or(part, |end| &part[..end]);
        match authority.rfind('@') {
            Some(at_sign) => {
                redacted.push_str("://***");
                redacted.push_str(&part[at_sign..]);
            }
            None => {
                redacted.push_str("://");
                redacted.push_str(part);
            }
        }
    }
    redacted
}

/// Replaces the credentials and the query string of every URL in `text`, and the query string of every path, which
/// many servers repeat in an error: `Cannot GET /health?token=x` becomes `Cannot GET /health?***`.
pub fn redact_url_secrets(text: &str) -> String {
    let text = redact_url_credentials(text);
    let mut redacted = String::new();
    for word in text.split_inclusive(|c: char| c.is_whitespace() || c == '"') {
        let query_start = word.find('/').and_then(|slash| Some(slash + word[slash..].find('?')? + 1));
        let (path, rest) = word.split_at(query_start.unwrap_or(word.len()));
        let query = rest.trim_end_matches(|c: char| c.is_whitespace() || "\"')".contains(c));
        redacted.extend([path, if query.is_empty() { "" } else { "***" }, &rest[query.len()..]]);
    }
    redacted
}

/// Formats a count with its noun, which is plural unless the count is 1: `1 node`, `2 nodes`.
pub fn format_count(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Joins the first `max_listed` names with commas and counts the rest, for example `a, b and 2 others`. The
/// names are escaped for terminals.
pub fn format_truncated_list<T: AsRef<str>>(names: &[T], max_listed: usize) -> String {
    // List one extra name rather than write "and 1 other", which is about as long.
    let listed_count = if names.len() <= max_listed + 1 { names.len() } else { max_listed };
    let listed = names[..listed_count]
        .iter()
        .map(|name| escape_for_terminal(name.as_ref()))
        .collect::<Vec<_>>()
        .join(", ");
    let omitted_count = names.len() - listed_count;
    if omitted_count == 0 { listed } else { format!("{listed} and {omitted_count} others") }
}

/// Formats a duration in its two largest units, for example `1m 35s`.
pub fn format_duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let units =
        [("d", seconds / 86_400), ("h", seconds / 3_600 % 24), ("m", seconds / 60 % 60), ("s", seconds % 60)];
    let mut parts = units.iter().skip_while(|(_, count)| *count == 0).take(2).filter(|(_, count)| *count > 0);
    let Some((unit, count)) = parts.next() else { return "0s".to_owned() };
    let largest = format!("{count}{unit}");
    match parts.next() {
        Some((unit, count)) => format!("{largest} {count}{unit}"),
        None => largest,
    }
}

/// Returns the name that the user most likely meant by `input`, for a "did you mean" hint.
///
/// A name matches if `input` is that name without its domain, or a likely typo of it. Names with different
/// digits never count as typos, so `api-9` does not suggest `api-1`.
pub fn closest_match<'a>(input: &str, names: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let digits_of = |text: &str| text.chars().filter(char::is_ascii_digit).collect::<String>();
    let similarity = |name: &str| {
        if is_short_hostname_of(name, input) {
            1.0
        } else if digits_of(name) != digits_of(input) {
            0.0
        } else {
            let name = name.to_lowercase();
            let input = input.to_lowercase();
            // One wrong letter lowers the Jaro-Winkler score of a short name too much, so check the edit
            // distance as well.
            let is_one_edit_away = input.len() > 2 && strsim::osa_distance(&name, &input) == 1;
            strsim::jaro_winkler(&name, &input).max(if is_one_edit_away {
                TYPO_SIMILARITY_THRESHOLD
            } else {
                0.0
            })
        }
    };
    let scored_names = names.into_iter().map(|name| (name, similarity(name)));
    scored_names
        .filter(|(_, score)| *score >= TYPO_SIMILARITY_THRESHOLD)
        .max_by(|a, b| a.1.total_cmp(&b.1))
        .map(|(name, _)| name)
}

/// Returns whether `name` consists of `short_name`, a dot and a domain, as `db.example.org` does for `db`.
pub fn is_short_hostname_of(name: &str, short_name: &str) -> bool {
    !short_name.is_empty() && name.strip_prefix(short_name).is_some_and(|rest| rest.starts_with('.'))
}

/// The minimum Jaro-Winkler similarity, from 0 to 1, at which one name counts as a typo of another.
pub const TYPO_SIMILARITY_THRESHOLD: f64 = 0.85;

/// Parses the packet loss rate of `--loss`, given as a fraction up to 0.9 or a percentage up to 90%.
pub fn parse_loss_rate(text: &str) -> Result<f64, String> {
    let parsed = match text.strip_suffix('%') {
        Some(percent) => percent.trim_end().parse::<f64>().map(|percent| percent / 100.0),
        None => text.parse(),
    };
    let rate = parsed.ok().filter(|rate| (0.0..=0.9).contains(rate));
    rate.ok_or_else(|| "expected a fraction from 0 to 0.9, or a percentage from 0% to 90%".to_owned())
}

/// Quotes `word` if necessary, so that a suggested command can be pasted into a shell.
pub fn shell_quote(word: &str) -> String {
    shlex::Quoter::new().allow_nul(true).quote(word).expect("only a null byte can be refused").into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_loss_rate_as_fraction_or_percentage() {
        for (text, expected) in
            [("0.25", Some(0.25)), ("25%", Some(0.25)), ("90 %", Some(0.9)), ("0", Some(0.0))]
        {
            assert_eq!(parse_loss_rate(text).ok(), expected, "{text}");
        }
        for invalid in ["25", "91%", "-1%", "%", "", "NaN"] {
            assert!(parse_loss_rate(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn redacts_query_strings() {
        for (text, expected) in [
            ("https://ann:word@db/h?a=b&c=it's tls-skip-verify", "https://***@db/h?*** tls-skip-verify"),
            ("status 500 (http://db?a=/b?c)", "status 500 (http://db?***)"),
            (r#"{"path":"/h?a=é","up":false}"#, r#"{"path":"/h?***","up":false}"#),
            ("is the db up? or its i/o?\n", "is the db up? or its i/o?\n"),
        ] {
            assert_eq!(redact_url_secrets(text), expected);
            assert_eq!(redact_url_secrets(expected), expected);
        }
    }

    #[test]
    fn redacts_credentials_in_urls() {
        for (text, expected) in [
            (
                "cmd:curl -f http://ann:a@b@db:80/x 'ftp://t@h'",
                "cmd:curl -f http://***@db:80/x 'ftp://***@h'",
            ),
            ("http://:8080/@health?a=b@c", "http://:8080/@health?a=b@c"),
            ("ann@db is no URL", "ann@db is no URL"),
        ] {
            assert_eq!(redact_url_credentials(text), expected);
        }
    }

    #[test]
    fn formats_durations_with_at_most_two_units() {
        let formatted = [0, 59, 95, 3_600, 86_300, 172_800, 180_061]
            .map(|seconds| format_duration(Duration::from_secs(seconds)));
        assert_eq!(formatted, ["0s", "59s", "1m 35s", "1h", "23h 58m", "2d", "2d 2h"]);
    }

    #[test]
    fn truncates_long_lists_of_names() {
        assert_eq!(format_truncated_list(&["a", "b", "c"], 2), "a, b, c");
        assert_eq!(format_truncated_list(&["a", "b", "c", "d"], 2), "a, b and 2 others");
    }

    #[test]
    fn suggests_the_closest_name_only_for_likely_typos() {
        let names = ["api-1", "api-2", "db.eu.example.org", "color", "web"];
        for (input, expected) in [
            ("colour", Some("color")),
            ("ap-2", Some("api-2")),
            ("API-1", Some("api-1")),
            ("db", Some("db.eu.example.org")),
            ("wbe", Some("web")),
            ("api-9", None),
            ("db1", None),
            ("", None),
        ] {
            assert_eq!(closest_match(input, names), expected, "{input}");
        }
    }

    #[test]
    fn escapes_control_and_bidi_characters() {
        assert_eq!(escape_for_terminal("é\u{1b}[31m\n\u{202e}"), "é\\u{1b}[31m\\n\\u{202e}");
    }
}
