//! A short description of any number of keys, for logs and timelines.

/// The number of names that a summary lists.
const MAX_NAMES: usize = 100;

/// Some shared keys: their number, the first names, and their common prefix.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeySummary {
    /// The number of keys.
    pub count: usize,
    /// Up to a hundred names, which come first in sorted order.
    pub names: Vec<String>,
    /// The longest text with which all names begin.
    pub prefix: String,
}

impl KeySummary {
    /// Adds the key `name`.
    pub fn add(&mut self, name: &str) {
        self.count += 1;
        if self.count == 1 {
            name.clone_into(&mut self.prefix);
        }
        while !name.starts_with(&self.prefix) {
            self.prefix.pop();
        }
        if let Err(index @ ..MAX_NAMES) = self.names.binary_search_by(|listed| listed.as_str().cmp(name)) {
            self.names.truncate(MAX_NAMES - 1);
            self.names.insert(index, name.to_owned());
        }
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        let count = self.count + other.count;
        for name in &other.names {
            self.add(name);
        }
        while other.count > 0 && !other.prefix.starts_with(&self.prefix) {
            self.prefix.pop();
        }
        self.count = count;
    }
}
