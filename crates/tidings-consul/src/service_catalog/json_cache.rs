//! Caches the JSON text of a catalog item, because clients read items far more often than they change.

use std::sync::OnceLock;

use serde::Serialize;

/// Bounds the memory per item. A typical health entry has a little over 1 KiB.
const MAX_CACHED_BYTES: usize = 8 << 10;

/// The text of one item, which is filled in when the item is first requested. All caches compare as equal,
/// so that reading an item does not count as changing it.
#[derive(Debug, Clone, Default, Eq)]
pub(crate) struct JsonCache(OnceLock<Box<str>>);

impl PartialEq for JsonCache {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl JsonCache {
    /// Appends the item's text to `output`. Calls `build_item` only if the text is not cached.
    pub(crate) fn append_to<T: Serialize>(&self, output: &mut String, build_item: impl FnOnce() -> T) {
        self.append_text_to(output, || {
            serde_json::to_string(&build_item()).expect("text and numbers are JSON")
        });
    }

    /// Appends the cached text to `output`. Calls `build_text` only if there is none.
    pub(crate) fn append_text_to(&self, output: &mut String, build_text: impl FnOnce() -> String) {
        if let Some(text) = self.0.get() {
            output.push_str(text);
            return;
        }
        let text = build_text();
        output.push_str(&text);
        if text.len() <= MAX_CACHED_BYTES {
            self.0.get_or_init(|| text.into());
        }
    }
}
