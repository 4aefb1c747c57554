//! Notices processes that keep trying to start under the name of a running node (rule G4 in
//! docs/protocol/membership.md).
//!
//! Such a process gives up each time, and only its own log says so. It takes the name as soon as the running
//! node stops for a moment, so the nodes that it asks must make it known before then.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use crate::types::node_name::{NodeId, NodeName};
use crate::types::time::Moment;
use crate::types::version::Generation;
use crate::wire::message::ProcessId;

/// How long an attempt to start under a running node's name is remembered.
const CLAIM_LIFETIME: Duration = Duration::from_secs(60);
/// The maximum number of names for which attempts are remembered.
const MAX_CLAIMED_NAMES: usize = 16;

/// A report that processes keep trying to start under the name of a running node, for example from a copy of
/// its data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ContestedName {
    /// The name of the running node.
    pub name: NodeName,
    /// The address from which the latest attempt came.
    pub claimant: SocketAddr,
}

/// The recent attempts to start under the names of running nodes.
#[derive(Debug, Default)]
pub(crate) struct NameClaims(BTreeMap<NodeId, NameClaim>);

/// An attempt to start under the name of a running node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NameClaim {
    /// The generation of the running node.
    pub holder_generation: Generation,
    pub claimant: SocketAddr,
    pub process_id: ProcessId,
    pub claimed_at: Moment,
    /// Whether another process made an earlier attempt. One attempt alone is usually an ordinary restart at a
    /// new address.
    pub is_repeated: bool,
}

impl NameClaims {
    /// Records an attempt to start under the name of the node `id`.
    pub(crate) fn record(&mut self, id: NodeId, mut claim: NameClaim) {
        self.0.retain(|_, earlier| claim.claimed_at.since(earlier.claimed_at) < CLAIM_LIFETIME);
        if let Some(earlier) = self.0.remove(&id)
            && earlier.holder_generation == claim.holder_generation
        {
            claim.is_repeated = earlier.is_repeated || earlier.process_id != claim.process_id;
        }
        if self.0.len() < MAX_CLAIMED_NAMES {
            self.0.insert(id, claim);
        }
    }

    /// Returns the latest attempt on each name that several processes have recently tried to take.
    pub(crate) fn repeated_claims(&self, now: Moment) -> impl Iterator<Item = (NodeId, NameClaim)> {
        let claims = self.0.iter().map(|(&id, &claim)| (id, claim));
        claims.filter(move |(_, claim)| claim.is_repeated && now.since(claim.claimed_at) < CLAIM_LIFETIME)
    }
}
