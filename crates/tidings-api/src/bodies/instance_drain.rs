//! The JSON response to draining a service instance.
//!
//! A drain takes the instance out of service, and waits until the other nodes confirm that they have received
//! this change.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The result of draining a service instance: how many nodes have confirmed that it is out of service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DrainedBody")]
pub struct DrainResultBody {
    pub service: String,
    pub id: String,
    pub node: String,
    /// The number of other nodes that confirmed that the instance is out of service.
    pub known_by: usize,
    /// The live nodes that did not reply in time. They may or may not have received the update.
    pub silent: Vec<String>,
    /// Always empty. The command line of 0.2.0 requires this field.
    pub older: Vec<String>,
    /// How long the drain took, in milliseconds.
    pub took_ms: u64,
}
