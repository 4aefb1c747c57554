//! Helpers for text: safe output at a terminal, plurals, lists, spans of time, likely typing errors, and shares.

use std::time::Duration;

/// `text` with some characters escaped: control characters, which could command a terminal, and those that change the
/// direction of writing.
pub fn escape_for_terminal(text: &str) -> String {
    let turns = |c| matches!(c, '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let mut shown = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control() || turns(c) {
            shown.extend(c.escape_default());
        } else {
            shown.push(c);
        }
    }
    shown
}

/// `text` without the users and passwords in its URLs: `http://ann:word@host/` becomes `http://***@host/`.
pub fn redact_url_credentials(text: &str) -> String {
    let mut parts = text.split("://");
    let mut shown = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let is_end = |c: char| c.is_whitespace() || matches!(c, '/' | '?' | '#' | '\'' | '"');
        let authority = part.find(is_end).map_or(part, |end| &part[..end]);
        let rest = authority.rfind('@').map(|at| &part[at..]);
        shown.push_str(rest.map_or("://", |_| "://***"));
        shown.push_str(rest.unwrap_or(part));
    }
    shown
}

/// `number` and `noun`, with the noun in the plural unless the number is 1.
pub fn format_count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Some of `names`, and how many others there are.
pub fn format_truncated_list<T: AsRef<str>>(names: &[T], most: usize) -> String {
    // "and 1 other" takes as much room as a name.
    let shown = if names.len() <= most + 1 { names.len() } else { most };
    let listed =
        names[..shown].iter().map(|name| escape_for_terminal(name.as_ref())).collect::<Vec<_>>().join(", ");
    let others = names.len() - shown;
    if others == 0 { listed } else { format!("{listed} and {others} others") }
}

/// A span of time in its two largest units, as `1m 35s`.
pub fn format_duration(span: Duration) -> String {
    let seconds = span.as_secs();
    let all =
        [("d", seconds / 86_400), ("h", seconds / 3_600 % 24), ("m", seconds / 60 % 60), ("s", seconds % 60)];
    let mut parts =
        all.iter().skip_while(|(_, number)| *number == 0).take(2).filter(|(_, number)| *number > 0);
    let first = parts.next().map_or_else(|| "0s".to_owned(), |(unit, number)| format!("{number}{unit}"));
    parts.next().map_or(first.clone(), |(unit, number)| format!("{first} {number}{unit}"))
}

/// The one of `names` that was most likely meant by `typed`: the name without its domain, or a typing error. Names that
/// differ in a number are different things, so that nobody meant `api-1` by `api-9`.
pub fn closest_match<'a>(typed: &str, names: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let digits = |text: &str| text.chars().filter(char::is_ascii_digit).collect::<String>();
    let alike = |name: &str| {
        if is_short_hostname_of(name, typed) {
            1.0
        } else if digits(name) != digits(typed) {
            0.0
        } else {
            let name = name.to_lowercase();
            let typed = typed.to_lowercase();
            // Of a short name, one wrong letter is a large part.
            let is_one_off = typed.len() > 2 && strsim::osa_distance(&name, &typed) == 1;
            strsim::jaro_winkler(&name, &typed).max(if is_one_off { TYPO_SIMILARITY_THRESHOLD } else { 0.0 })
        }
    };
    let all = names.into_iter().map(|name| (name, alike(name)));
    all.filter(|(_, alike)| *alike >= TYPO_SIMILARITY_THRESHOLD)
        .max_by(|a, b| a.1.total_cmp(&b.1))
        .map(|(name, _)| name)
}

/// Whether `name` is `part` and more after a dot, as a host with its domain.
pub fn is_short_hostname_of(name: &str, part: &str) -> bool {
    !part.is_empty() && name.strip_prefix(part).is_some_and(|rest| rest.starts_with('.'))
}

/// How alike two names have to be for a typing error to be likely, from 0 to 1.
pub const TYPO_SIMILARITY_THRESHOLD: f64 = 0.85;

/// Reads the share of `--loss`.
pub fn parse_loss_rate(text: &str) -> Result<f64, String> {
    let read = match text.strip_suffix('%') {
        Some(part) => part.trim_end().parse::<f64>().map(|part| part / 100.0),
        None => text.parse(),
    };
    let share = read.ok().filter(|share| (0.0..=0.9).contains(share));
    share.ok_or_else(|| "give a share from 0 to 0.9, or from 0% to 90%".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_is_a_part_of_one_or_of_a_hundred() {
        for (text, part) in [("0.25", Some(0.25)), ("25%", Some(0.25)), ("90 %", Some(0.9)), ("0", Some(0.0))]
        {
            assert_eq!(parse_loss_rate(text).ok(), part, "{text}");
        }
        for wrong in ["25", "91%", "-1%", "%", "", "NaN"] {
            assert!(parse_loss_rate(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn passwords_in_urls_are_hidden() {
        for (text, shown) in [
            (
                "cmd:curl -f http://ann:a@b@db:80/x 'ftp://t@h'",
                "cmd:curl -f http://***@db:80/x 'ftp://***@h'",
            ),
            ("http://:8080/@health?a=b@c", "http://:8080/@health?a=b@c"),
            ("ann@db is no URL", "ann@db is no URL"),
        ] {
            assert_eq!(redact_url_credentials(text), shown);
        }
    }

    #[test]
    fn a_span_has_two_units() {
        let spans = [0, 59, 95, 3_600, 86_300, 172_800, 180_061]
            .map(|seconds| format_duration(Duration::from_secs(seconds)));
        assert_eq!(spans, ["0s", "59s", "1m 35s", "1h", "23h 58m", "2d", "2d 2h"]);
    }

    #[test]
    fn of_many_names_some_are_listed() {
        assert_eq!(format_truncated_list(&["a", "b", "c"], 2), "a, b, c");
        assert_eq!(format_truncated_list(&["a", "b", "c", "d"], 2), "a, b and 2 others");
    }

    #[test]
    fn the_nearest_name_is_one_that_may_have_been_meant() {
        let names = ["api-1", "api-2", "db.eu.example.org", "color", "web"];
        for (typed, meant) in [
            ("colour", Some("color")),
            ("ap-2", Some("api-2")),
            ("API-1", Some("api-1")),
            ("db", Some("db.eu.example.org")),
            ("wbe", Some("web")),
            ("api-9", None),
            ("db1", None),
            ("", None),
        ] {
            assert_eq!(closest_match(typed, names), meant, "{typed}");
        }
    }

    #[test]
    fn values_cannot_command_the_terminal() {
        assert_eq!(escape_for_terminal("é\u{1b}[31m\n\u{202e}"), "é\\u{1b}[31m\\n\\u{202e}");
    }
}
