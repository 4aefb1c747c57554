//! The JSON bodies of the expiring counters.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An expiring counter. Both numbers are zero if the counter does not exist.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CounterBody {
    pub key: String,
    /// The sum of all nodes' increments, as far as this agent knows them.
    pub value: u64,
    /// The time until the counter expires.
    pub expires_in_ms: u64,
    /// Present if the agent is cut off, and so lacks the latest increments of other nodes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cut_off: bool,
    /// A likely mistake in the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// The result of clearing a counter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClearedCounterBody {
    pub key: String,
    /// The counter's value before it was cleared.
    pub previous_value: u64,
    /// Present if the agent is cut off, and so has cleared only the counts that it knows.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cut_off: bool,
    /// A likely mistake in the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}
