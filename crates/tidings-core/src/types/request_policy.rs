//! Which requests an owner grants without asking its user.

use crate::types::entry::Key;

/// Which requests of other nodes an owner grants.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestPolicy {
    /// Requests for keys that match one of these patterns, in which `*` stands for any text. Without patterns, the
    /// owner grants none.
    Keys(Vec<String>),
    /// Requests that the owner's user grants. [`poll_incoming_request`](crate::Gossiper::poll_incoming_request) asks the user.
    Decided,
}

impl RequestPolicy {
    /// Whether a request for `key` is granted. `None` if the user decides.
    pub(crate) fn allows_key(&self, key: &Key) -> Option<bool> {
        match self {
            Self::Keys(patterns) => Some(patterns.iter().any(|pattern| matches_glob(pattern, key.as_str()))),
            Self::Decided => None,
        }
    }
}

/// Whether `pattern` matches all of `text`. `*` stands for any text.
fn matches_glob(pattern: &str, text: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('*') else { return pattern == text };
    let Some(mut text) = text.strip_prefix(start) else { return false };
    let mut parts = rest.split('*').peekable();
    while let Some(part) = parts.next() {
        if parts.peek().is_none() {
            return text.ends_with(part);
        }
        // The first match is as good as any: it leaves the most text for the parts that follow.
        let Some(at) = text.find(part) else { return false };
        text = &text[at + part.len()..];
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_grants_what_one_of_its_patterns_fits() {
        let grants = |policy: RequestPolicy| {
            ["config/a", "color"].map(|key| policy.allows_key(&Key::new(key).unwrap()))
        };
        let keys =
            |patterns: &[&str]| RequestPolicy::Keys(patterns.iter().map(|&key| key.to_owned()).collect());
        assert_eq!(grants(keys(&[])), [Some(false); 2]);
        assert_eq!(grants(keys(&["other", "config/*"])), [Some(true), Some(false)]);
        assert_eq!(grants(RequestPolicy::Decided), [None; 2]);
    }

    #[test]
    fn a_star_stands_for_any_text() {
        for (pattern, text, does) in [
            ("*", "", true),
            ("config/*", "config/a/b", true),
            ("config/*", "config", false),
            ("a*b*c", "a-b-b-c", true),
            ("a*bc", "abcbc", true),
            ("*bc*d", "abcd", true),
            ("*ab*b", "ab", false),
            ("a*b", "ab-", false),
            ("**", "x", true),
            ("a", "ab", false),
            ("", "", true),
        ] {
            assert_eq!(matches_glob(pattern, text), does, "{pattern} {text}");
        }
    }
}
