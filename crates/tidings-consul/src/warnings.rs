//! Collects the parts of a definition that the agent accepts but ignores.

use crate::error::RequestError;
use crate::health_check::truncate_output;

/// The maximum number of warnings about one definition, which may have any number of unknown fields.
const MAX_WARNINGS: usize = 8;
/// The maximum length of a warning, which may quote a value.
const MAX_WARNING_BYTES: usize = 256;

/// The warnings about one service or check definition.
#[derive(Debug, Default)]
pub(crate) struct Warnings(Vec<String>);

impl Warnings {
    pub(crate) fn push(&mut self, warning: impl AsRef<str>) {
        if !self.is_full() {
            self.0.push(truncate_output(warning.as_ref(), MAX_WARNING_BYTES).to_owned());
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.0.len() >= MAX_WARNINGS
    }

    /// Returns the value of an optional field, or the default and a warning if the field is invalid.
    ///
    /// This is for the fields that earlier releases did not read, and therefore accepted with any value.
    pub(crate) fn or_default<T: Default>(&mut self, parsed: Result<T, RequestError>) -> T {
        parsed.unwrap_or_else(|error| {
            self.push(format!("ignoring an invalid field: {}", error.reason()));
            T::default()
        })
    }

    pub(crate) fn into_vec(self) -> Vec<String> {
        self.0
    }
}
