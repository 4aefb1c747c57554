//! Collects the observations behind a node's state change, such as the failed probes that other nodes
//! reported. `tidings why` shows this evidence.

use tidings::{EventKind, Node, NodeName};
use tidings_api::bodies::timeline::{CrashEvidenceBody, EvidenceBody};
use tidings_api::bodies::{AccuserBody, round_phi};
use tidings_api::timestamps::saturating_millis;

use crate::timeline::change_history::NodeOrInstanceState;

/// Asks the local `node` why the node `name` changed state.
///
/// For a node that became unreachable, returns the cause, the phi value, the failed probes and any evidence
/// from the crash watch. For a node that recovered from being unreachable, returns which node reported
/// contact with it. Returns `None` for all other events.
pub(super) async fn gather_evidence_for_event(
    node: &Node,
    name: &NodeName,
    kind: &EventKind,
    previous_state: Option<NodeOrInstanceState>,
) -> Option<Box<EvidenceBody>> {
    if let EventKind::Unreachable { phi, cause } = kind {
        let crash = node.crash_evidence(name.as_str()).await.ok().flatten().map(CrashEvidenceBody::from);
        let evidence = fetch_failure_evidence(node, name).await;
        let cause = Some(cause.to_string());
        let phi = Some(round_phi(*phi));
        return Some(Box::new(EvidenceBody { cause, phi, crash, ..evidence }));
    }
    // The node that reported the contact only matters for a recovery.
    if *kind != EventKind::Live || previous_state != Some(NodeOrInstanceState::Unreachable) {
        return None;
    }
    let reporting_node = node.recovery_reporter(name.as_str()).await.ok().flatten();
    reporting_node.map(|reporter_name| {
        Box::new(EvidenceBody { heard_through: Some(reporter_name.to_string()), ..EvidenceBody::default() })
    })
}

/// Returns the current evidence that the node `name` is down: how many failed probes each other node has
/// reported, and the time since the last contact. The local node keeps this evidence until `name` responds.
pub(super) async fn fetch_failure_evidence(node: &Node, name: &NodeName) -> EvidenceBody {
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
