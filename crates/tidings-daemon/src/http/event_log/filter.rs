//! Selects the events that one reader of `/v1/events` receives.

use schemars::JsonSchema;
use serde::Deserialize;
use tidings::Key;

/// The query parameters that filter an event stream.
#[derive(Default, Deserialize, JsonSchema)]
pub(crate) struct EventFilter {
    /// A key prefix. Events for keys that do not start with it are omitted; membership events are still sent.
    #[serde(default)]
    pub(crate) prefix: String,
    /// Like `prefix`, but selects only the keys with exactly this name.
    pub(crate) key: Option<String>,
    /// Sends only the events of the given node and its keys. Takes a node name or `@self`.
    pub(crate) node: Option<String>,
    /// Whether to end a state that is not complete yet with a `partial` event. `synced` follows once it is.
    #[serde(default)]
    pub(crate) partial: bool,
}

impl EventFilter {
    /// A membership event has no `key`.
    pub(crate) fn matches(&self, node: &str, key: Option<&str>) -> bool {
        let matches_key = |key: &str| {
            Key::is_selected(key, &self.prefix) && self.key.as_ref().is_none_or(|wanted| wanted == key)
        };
        self.node.as_ref().is_none_or(|wanted| wanted == node) && key.is_none_or(matches_key)
    }

    #[cfg(test)]
    pub(crate) fn with_prefix(prefix: &str) -> Self {
        Self { prefix: prefix.to_owned(), ..Self::default() }
    }
}
