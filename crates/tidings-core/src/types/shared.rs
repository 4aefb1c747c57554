//! The store of shared keys as a plain value: its entries, their hash tree, and batches of writes.

pub(crate) mod batch;
pub(crate) mod entry;
pub(crate) mod error;
pub(crate) mod key_summary;
mod name_tree;
pub(crate) mod record;
pub(crate) mod store;
pub(crate) mod tree;
