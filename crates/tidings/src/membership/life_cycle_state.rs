//! What the driver remembers for the [life cycle](super::life_cycle).

use std::net::SocketAddr;

use tidings_core::{Heartbeat, MemberState, Moment};
use tidings_services::ContactHistory;

/// What a node knows about its own start and its contact.
#[derive(Debug, Default)]
pub(crate) struct LifeCycle {
    /// The order of contacts and verdicts.
    pub(crate) contact_history: ContactHistory,
    /// Whether a node without saved state still expects to be contacted by a cluster that it has forgotten.
    pub(crate) is_searching: bool,
    /// The addresses of the peers in the previous run.
    pub(crate) remembered_addresses: Vec<SocketAddr>,
    pub(crate) joined_at: Option<Moment>,
    /// Whether a former member has searched for its cluster in vain.
    pub(super) has_restarted_alone: bool,
    pub(super) reviewed_round: Option<Heartbeat>,
    pub(super) reviewed_counts: Option<[(MemberState, usize); 3]>,
}
