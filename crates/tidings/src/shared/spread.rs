//! Finds out which nodes have the same shared keys under a prefix (docs/protocol/shared-keys.md).

use std::time::Duration;

use tidings_core::NodeName;

use super::SharedKeys;
use crate::error::Error;
use crate::topics::spread_answer::{NO_STORE, SPREAD_TOPIC};

/// The live nodes that take part in the shared keys, or may do so, by what they have under a prefix.
#[derive(Debug, Default)]
pub struct Spread {
    /// The number of this node's keys under the prefix, or `None` if it has never seen one.
    pub key_count: Option<usize>,
    /// The nodes that have the same keys as this one, which is among them.
    pub same: Vec<NodeName>,
    /// The nodes that have other keys, or are not ready.
    pub different: Vec<NodeName>,
    /// The nodes that did not answer in time.
    pub silent: Vec<NodeName>,
    /// The nodes whose release does not answer.
    pub unknown: Vec<NodeName>,
}

/// Asks all live nodes what they have under `prefix`, and compares that with this node's keys.
pub async fn query_spread(keys: &SharedKeys, prefix: &str, timeout: Duration) -> Result<Spread, Error> {
    let store = keys.ready_store().await?;
    let digest = store.prefix_digest(prefix).to_be_bytes();
    let (answers, responders) = keys.node.query_with_responders(SPREAD_TOPIC, prefix.into(), timeout).await?;
    // Only a prefix that was never written has the index 1.
    let was_written = store.prefix_index(prefix) > 1;
    let mut spread = Spread {
        key_count: was_written.then(|| store.key_count(prefix)),
        silent: answers.silent,
        ..Spread::default()
    };
    for node in responders {
        match answers.answers.iter().find(|answer| answer.node == node).map(|answer| answer.value.as_bytes())
        {
            Some(NO_STORE) => {}
            Some(answer) if answer == digest => spread.same.push(node),
            Some(_) => spread.different.push(node),
            None if answers.missing.contains_key(&node) => spread.silent.push(node),
            None => spread.unknown.push(node),
        }
    }
    Ok(spread)
}
