//! Collects the evidence for a node's state change, which `tidings why` shows.

use tidings::{EventKind, Node, NodeName};
use tidings_api::body::{AccuserBody, round_phi};
use tidings_api::time::saturating_millis;
use tidings_api::timeline::EvidenceBody;

use crate::timeline::changes::SubjectState;

/// Asks the local `node` for the evidence behind an event about the node `name`. Only a node that became
/// unreachable, or recovered from that, has evidence.
pub(super) async fn gather_for_event(
    node: &Node,
    name: &NodeName,
    kind: &EventKind,
    previous_state: Option<SubjectState>,
) -> Option<Box<EvidenceBody>> {
    if let EventKind::Unreachable { phi, cause } = kind {
        let evidence = fetch_evidence_against(node, name).await;
        let cause = Some(cause.to_string());
        let phi = Some(round_phi(*phi));
        return Some(Box::new(EvidenceBody { cause, phi, ..evidence }));
    }
    // The node that reported the contact only matters for a recovery.
    if *kind != EventKind::Live || previous_state != Some(SubjectState::Unreachable) {
        return None;
    }
    let reporter = node.recovery_reporter(name.as_str()).await.ok().flatten();
    reporter.map(|reporter_name| {
        Box::new(EvidenceBody { heard_through: Some(reporter_name.to_string()), ..EvidenceBody::default() })
    })
}

/// Returns the current evidence against the node `name`: the failed probes per reporting node, and the time
/// since the last contact. The local node keeps this evidence until `name` responds.
pub(super) async fn fetch_evidence_against(node: &Node, name: &NodeName) -> EvidenceBody {
    let state = node.state(name.as_str()).await.ok().flatten();
    let Some(suspicion) = state.and_then(|state| state.suspected) else { return EvidenceBody::default() };
    let to_accuser_body = |(name, failed_probes): (String, u32)| AccuserBody { name, failed: failed_probes };
    let quiet_ms = Some(saturating_millis(suspicion.quiet));
    EvidenceBody {
        accusers: suspicion.accusers.into_iter().map(to_accuser_body).collect(),
        quiet_ms,
        ..EvidenceBody::default()
    }
}
