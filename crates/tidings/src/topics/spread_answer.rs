//! Answers the query with which a node finds out who has its shared keys (docs/protocol/shared-keys.md).

use tidings_core::{Gossiper, Value};

/// The topic of the query, whose question is the prefix. Each node answers it itself.
pub(crate) const SPREAD_TOPIC: &str = "tidings/spread";
/// The answer of a node that does not take part in the shared keys.
pub(crate) const NO_STORE: &[u8] = b"";
const NOT_READY: &[u8] = b"?";

/// Returns this node's answer to the query about `prefix`.
pub(super) fn answer(core: &Gossiper, prefix: &Value) -> Value {
    match (core.shared_store(), prefix.as_str()) {
        (None, _) => NO_STORE.into(),
        (Some(store), Some(prefix)) if core.check_shared_ready().is_ok() => {
            store.prefix_digest(prefix).to_be_bytes().into()
        }
        (Some(_), _) => NOT_READY.into(),
    }
}
