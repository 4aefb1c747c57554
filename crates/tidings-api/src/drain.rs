//! The JSON of a drain.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An instance that is out of service, and who knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DrainedBody")]
pub struct DrainResultBody {
    pub service: String,
    pub id: String,
    pub node: String,
    /// How many other nodes know that it is out of service.
    pub known_by: usize,
    /// The live nodes that did not answer in time. They may know it or not.
    pub silent: Vec<String>,
    /// The live nodes whose release can't be asked.
    pub older: Vec<String>,
    pub took_ms: u64,
}
