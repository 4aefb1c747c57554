//! What speaks for a change of a node: the answer to "why".

use tidings::{EventKind, Node, NodeName};
use tidings_api::body::{AccuserBody, round_phi};
use tidings_api::time::saturating_millis;
use tidings_api::timeline::EvidenceBody;

use crate::timeline::changes::SubjectState;

/// What `node` knows now of the event `kind` about the node `name`, which was `before` that.
pub(super) async fn gather_for_event(
    node: &Node,
    name: &NodeName,
    kind: &EventKind,
    before: Option<SubjectState>,
) -> Option<Box<EvidenceBody>> {
    if let EventKind::Unreachable { phi, cause } = kind {
        let against = fetch_evidence_against(node, name).await;
        let cause = Some(cause.to_string());
        let phi = Some(round_phi(*phi));
        return Some(Box::new(EvidenceBody { cause, phi, ..against }));
    }
    // Of a node that was not gone, the node need not be asked who had contact with it.
    if *kind != EventKind::Live || before != Some(SubjectState::Unreachable) {
        return None;
    }
    let through = node.recovery_reporter(name.as_str()).await.ok().flatten();
    through.map(|name| {
        Box::new(EvidenceBody { heard_through: Some(name.to_string()), ..EvidenceBody::default() })
    })
}

/// What speaks against the node `name` now. It stays until that answers.
pub(super) async fn fetch_evidence_against(node: &Node, name: &NodeName) -> EvidenceBody {
    let state = node.state(name.as_str()).await.ok().flatten();
    let Some(suspected) = state.and_then(|state| state.suspected) else { return EvidenceBody::default() };
    let accuser = |(name, failed): (String, u32)| AccuserBody { name, failed };
    let quiet_ms = Some(saturating_millis(suspected.quiet));
    EvidenceBody {
        accusers: suspected.accusers.into_iter().map(accuser).collect(),
        quiet_ms,
        ..EvidenceBody::default()
    }
}
