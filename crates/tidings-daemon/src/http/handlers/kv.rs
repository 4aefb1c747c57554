//! Handlers for `/v1/kv/{owner}/{key}`.

pub(crate) mod read;
pub(crate) mod write;
