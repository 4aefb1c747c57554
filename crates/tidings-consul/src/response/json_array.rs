//! Builds the text of a JSON array from items that exist only one at a time.

use serde::Serialize;

/// The text of an unfinished JSON array.
pub(super) struct JsonArray(String);

impl JsonArray {
    pub(super) fn new() -> Self {
        Self("[".to_owned())
    }

    pub(super) fn push(&mut self, item: &impl Serialize) {
        self.begin_item().push_str(&serde_json::to_string(item).expect("text and numbers are JSON"));
    }

    /// Returns the text so far, to which the caller must append an item, or several with commas between them.
    pub(super) fn begin_item(&mut self) -> &mut String {
        if self.0.len() > 1 {
            self.0.push(',');
        }
        &mut self.0
    }

    pub(super) fn finish(mut self) -> String {
        self.0.push(']');
        self.0
    }
}
