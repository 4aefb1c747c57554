//! The JSON body that describes a node's maintenance mode.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::text_format::escape_for_terminal;

/// The maintenance mode of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeMaintenanceBody {
    pub node: String,
    /// Whether the node is in maintenance, which takes all its service instances out of service.
    pub maintenance: bool,
    /// Why the node is in maintenance, if a reason was given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

impl NodeMaintenanceBody {
    /// Describes the maintenance mode in one line, for `tidings maintenance` and `tidings status`.
    pub fn describe(&self) -> String {
        let node = &self.node;
        if !self.maintenance {
            return format!("{node} is not in maintenance");
        }
        let reason = self.reason.as_deref().map(escape_for_terminal);
        let reason = reason.map_or_else(String::new, |reason| format!(" ({reason})"));
        format!(
            "{node} is in maintenance{reason}, so its instances are out of service until you run `tidings \
             maintenance off`"
        )
    }
}
