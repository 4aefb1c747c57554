//! What speaks for a change of a node: the answer to "why".

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidings::{Cause, EventKind, Node, NodeName};

use crate::body::{AccuserBody, millis, thousandths};
use crate::text::{some, visible};
use crate::timeline::changes::State;

/// What spoke for a change of a node.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct EvidenceBody {
    /// Which evidence decided that it is unreachable: `silence`, or `unanswered attempts`, which are failed probes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cause: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) phi: Option<f64>,
    /// The nodes whose probes it did not answer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) accusers: Vec<AccuserBody>,
    /// How long before that the last contact with it was, as far as this agent knows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) quiet_ms: Option<u64>,
    /// The node that had contact with an unreachable one that is back. It is that one if it answered itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) heard_through: Option<String>,
}

/// How many nodes with failed probes are named.
const NAMED: usize = 8;

impl EvidenceBody {
    /// How much memory it takes, about.
    pub(super) fn bytes(&self) -> usize {
        let texts = self.cause.iter().chain(&self.heard_through).map(String::len).sum::<usize>();
        let accuser = |one: &AccuserBody| size_of::<AccuserBody>() + one.name.len();
        size_of::<Self>() + texts + self.accusers.iter().map(accuser).sum::<usize>()
    }

    /// The evidence about `node` in words. If it is to be `whole`, the measures of the protocol are in it.
    pub(crate) fn in_words(&self, node: &str, whole: bool) -> Vec<String> {
        let mut said = Vec::new();
        if !self.accusers.is_empty() {
            let by = |one: &AccuserBody| format!("{} by {}", one.failed, one.name);
            said.push(format!(
                "failed probes: {}",
                some(&self.accusers.iter().map(by).collect::<Vec<_>>(), NAMED)
            ));
        }
        said.extend(self.quiet_ms.map(|ms| format!("last contact {:.1} s earlier", ms as f64 / 1_000.0)));
        said.extend(self.heard_through.as_deref().map(|through| {
            if through == node {
                "it answered".to_owned()
            } else {
                format!("{} had contact with it", visible(through))
            }
        }));
        if whole || said.is_empty() {
            said.extend(self.cause.as_deref().map(|cause| format!("decided by {}", cause_in_words(cause))));
            said.extend(self.phi.map(|phi| format!("phi {phi:.1}")));
        }
        said
    }
}

/// The name of a cause in the words of the manual. The one in JSON and in metrics is older.
pub(crate) fn cause_in_words(cause: &str) -> String {
    if cause == Cause::Attempts.to_string() { "failed probes".to_owned() } else { visible(cause) }
}

/// What `node` knows now of the event `kind` about the node `name`, which was `before` that.
pub(super) async fn gather(
    node: &Node,
    name: &NodeName,
    kind: &EventKind,
    before: Option<State>,
) -> Option<Box<EvidenceBody>> {
    if let EventKind::Unreachable { phi, cause } = kind {
        let against = against(node, name).await;
        let (cause, phi) = (Some(cause.to_string()), Some(thousandths(*phi)));
        return Some(Box::new(EvidenceBody { cause, phi, ..against }));
    }
    // Of a node that was not gone, the node need not be asked who had contact with it.
    if *kind != EventKind::Live || before != Some(State::Unreachable) {
        return None;
    }
    let through = node.returned_through(name.as_str()).await.ok().flatten();
    through.map(|name| Box::new(EvidenceBody { heard_through: Some(name.to_string()), ..EvidenceBody::default() }))
}

/// What speaks against the node `name` now. It stays until that answers.
pub(super) async fn against(node: &Node, name: &NodeName) -> EvidenceBody {
    let state = node.state(name.as_str()).await.ok().flatten();
    let Some(suspected) = state.and_then(|state| state.suspected) else { return EvidenceBody::default() };
    let accuser = |(name, failed): (String, u32)| AccuserBody { name, failed };
    let quiet_ms = Some(millis(suspected.quiet));
    EvidenceBody { accusers: suspected.accusers.into_iter().map(accuser).collect(), quiet_ms, ..EvidenceBody::default() }
}

