//! The policy that decides whether other nodes may change this node's keys.
//!
//! Only the owner can write a key, so other nodes send the owner a request, which the owner grants or
//! refuses.

use crate::types::key_value::Key;

/// The policy that decides whether this node grants other nodes' requests to change its keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestPolicy {
    /// Grant requests for keys that match one of these patterns, in which `*` matches any text. An empty list
    /// refuses all requests.
    Keys(Vec<String>),
    /// Let the application decide on each request, which it receives from
    /// [`poll_incoming_request`](crate::Gossiper::poll_incoming_request).
    Decided,
}

impl RequestPolicy {
    /// Returns whether a request to change `key` is granted, or `None` if the application has to decide.
    pub(crate) fn allows_key(&self, key: &Key) -> Option<bool> {
        match self {
            Self::Keys(patterns) => Some(patterns.iter().any(|pattern| matches_glob(pattern, key.as_str()))),
            Self::Decided => None,
        }
    }
}

/// Returns whether `pattern` matches the whole of `text`. A `*` in the pattern matches any text.
fn matches_glob(pattern: &str, text: &str) -> bool {
    let Some((prefix, rest)) = pattern.split_once('*') else { return pattern == text };
    let Some(mut text) = text.strip_prefix(prefix) else { return false };
    let mut parts = rest.split('*').peekable();
    while let Some(part) = parts.next() {
        if parts.peek().is_none() {
            return text.ends_with(part);
        }
        // No backtracking is needed, because the earliest match leaves the most text for the remaining parts.
        let Some(match_index) = text.find(part) else { return false };
        text = &text[match_index + part.len()..];
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policy_allows_only_keys_that_match_a_pattern() {
        let decisions = |policy: RequestPolicy| {
            ["config/a", "color"].map(|key| policy.allows_key(&Key::new(key).unwrap()))
        };
        let pattern_policy = |patterns: &[&str]| {
            RequestPolicy::Keys(patterns.iter().map(|&pattern| pattern.to_owned()).collect())
        };
        assert_eq!(decisions(pattern_policy(&[])), [Some(false); 2]);
        assert_eq!(decisions(pattern_policy(&["other", "config/*"])), [Some(true), Some(false)]);
        assert_eq!(decisions(RequestPolicy::Decided), [None; 2]);
    }

    #[test]
    fn glob_star_matches_any_text() {
        for (pattern, text, should_match) in [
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
            assert_eq!(matches_glob(pattern, text), should_match, "{pattern} {text}");
        }
    }
}
