//! The filters that select nodes by their state and zone, for the listings of members and of keys.

use schemars::JsonSchema;
use serde::Deserialize;
use tidings_api::bodies::MemberStateBody;

use crate::http::problem_details::{Problem, ProblemKind};

const STATES: [&str; 6] = ["any", "live", "suspected", "unreachable", "departed", "forgotten"];
/// The names that Serf and Consul use.
const STATE_SYNONYMS: [(&str, &str); 4] =
    [("alive", "live"), ("failed", "unreachable"), ("left", "departed"), ("all", "any")];

#[derive(Deserialize, JsonSchema)]
pub(crate) struct NodeFilter {
    /// Lists only the nodes in this state: `live`, `suspected`, `unreachable`, `departed` or `forgotten`. A
    /// suspected node is also `live`.
    state: Option<String>,
    /// Lists only the nodes in this zone; `any` allows all zones.
    pub(crate) zone: Option<String>,
}

impl NodeFilter {
    pub(crate) fn validate(&self) -> Result<(), Problem> {
        match &self.state {
            Some(state) if !STATES.iter().any(|name| self.asks_for(name)) => {
                let fix = format!("use one of: {}", STATES.join(", "));
                Err(Problem::new(
                    ProblemKind::BadRequest,
                    format!("invalid value {state:?} for `state`"),
                    fix,
                ))
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn asks_for(&self, state: &str) -> bool {
        let wanted = self.state.as_deref().unwrap_or("any").trim().to_ascii_lowercase();
        wanted == state || STATE_SYNONYMS.contains(&(&wanted, state))
    }

    pub(crate) fn matches(&self, state: MemberStateBody, answers: bool, zone: Option<&str>) -> bool {
        let is_suspected = state == MemberStateBody::Live && !answers;
        let wanted_zone =
            self.zone.as_deref().map(str::trim).filter(|zone| !zone.eq_ignore_ascii_case("any"));
        (self.asks_for("any") || self.asks_for(state.as_str()) || is_suspected && self.asks_for("suspected"))
            && (wanted_zone.is_none() || wanted_zone == zone)
    }
}
