//! Checks that a node does not report too early that it has joined (part of promise S11).
//!
//! A new node must first receive a reply from a node that has already joined, and fetch all state that this
//! peer held at that time. The exceptions are a node without seeds, and a node that bootstraps a new cluster
//! after finding no joined node.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_core::internal::{Body, MessageParts, SimulatorHooks};
use tidings_core::{Generation, Gossiper, MemberState, Message, Moment, NodeId, Version};

use super::{Checker, Promise};
use crate::sim_node::{NodeIndex, SimNode};

/// The minimum time for which a new node searches for a member of an existing cluster before it bootstraps a
/// cluster of its own.
const MIN_BOOTSTRAP_WAIT: Duration = Duration::from_secs(2);
/// The number of gossip intervals for which an ACK from a joined node prevents a new node from bootstrapping
/// a cluster.
const BOOTSTRAP_DELAY_INTERVALS: u32 = 60;

/// The generation and highest version that a node holds for each owner.
type OwnerRevisions = Vec<(NodeId, (Generation, Version))>;

/// The checker's record of one node's attempt to join the cluster since that node booted.
#[derive(Debug, Default)]
pub(super) struct JoinAttempt {
    has_joined: bool,
    started_at: Option<Moment>,
    /// The state that each already joined peer held when it first replied to this node, as a generation and
    /// version per owner. Keyed by the peer's index and boot count.
    peer_revisions_at_reply: BTreeMap<(NodeIndex, u32), OwnerRevisions>,
    /// The ids of the gossip exchanges that this node started and that an already joined peer replied to.
    exchanges_acked_by_joined_peers: Vec<u32>,
    /// When an ACK from each joined node last arrived. A node is removed if it has responded as a new node
    /// since, because it has then lost the cluster's state.
    joined_peer_acks: BTreeMap<NodeId, Moment>,
}

impl Checker {
    /// Records the outgoing messages that matter for joining. For a SYN from a node that has not joined, it
    /// records the sender. For a joined node's ACK to such a SYN, it records which state the joined node
    /// holds.
    pub(crate) fn record_join_message_sent(
        &mut self,
        node_index: NodeIndex,
        node: &SimNode,
        message: &Message,
    ) {
        let Some(core) = &node.core else { return };
        if matches!(message.body(), Body::Syn(_)) && !core.has_joined() {
            self.joining_nodes_by_exchange.insert(message.exchange(), node_index);
        } else if matches!(message.body(), Body::Ack(_))
            && core.has_joined()
            && let Some(&joining_node) = self.joining_nodes_by_exchange.get(&message.exchange())
        {
            let attempt = &mut self.node_observations_mut(joining_node).join_attempt;
            attempt.exchanges_acked_by_joined_peers.push(message.exchange());
            attempt
                .peer_revisions_at_reply
                .entry((node_index, node.boot_count))
                .or_insert_with(|| owner_revisions(core));
        }
    }

    /// Records the arrival time if `message` is a joined node's ACK to a node that is still joining.
    pub(crate) fn record_join_ack_received(&mut self, now: Moment, node_index: NodeIndex, message: &Message) {
        let is_ack_reliable = self.assumptions.is_believed && self.assumptions.is_prompt;
        let attempt = &mut self.node_observations_mut(node_index).join_attempt;
        let Body::Ack(ack) = message.body() else { return };
        if ack.newcomer.is_some() {
            attempt.joined_peer_acks.remove(&message.sender().id);
        } else if is_ack_reliable
            && !attempt.has_joined
            && attempt.exchanges_acked_by_joined_peers.contains(&message.exchange())
        {
            attempt.joined_peer_acks.insert(message.sender().id, now);
        }
    }

    /// Checks that a node does not report too early that it has joined: unless it bootstrapped the cluster,
    /// it must hold the state that a joined peer held when that peer replied. Runs once, in the simulation
    /// step in which the node first reports that it has joined.
    pub(super) fn check_join_not_premature(
        &mut self,
        now: Moment,
        node_index: NodeIndex,
        node: &SimNode,
        core: &Gossiper,
    ) {
        let are_claims_plausible = self.assumptions.is_believed;
        let attempt = &mut self.node_observations_mut(node_index).join_attempt;
        let started_at = *attempt.started_at.get_or_insert(now);
        if attempt.has_joined || !core.has_joined() {
            return;
        }
        let JoinAttempt { peer_revisions_at_reply: offered_digests, joined_peer_acks, .. } =
            std::mem::replace(attempt, JoinAttempt { has_joined: true, ..JoinAttempt::default() });
        let has_no_seeds =
            node.neighbours.as_ref().unwrap_or(&node.seeds).iter().all(|seed| *seed == node_index)
                || core.seed_count() == 0;
        // The 10% margin allows for clock drift.
        let is_cold_start = now.since(started_at) >= MIN_BOOTSTRAP_WAIT * 9 / 10
            && joined_peer_acks.into_values().all(|acked_at| {
                now.since(acked_at) >= node.config.interval * BOOTSTRAP_DELAY_INTERVALS * 9 / 10
            });
        let has_fetched_state = offered_digests
            .values()
            .any(|digest| holds_all_revisions(core, node.local_monotonic_time(now), digest));
        if are_claims_plausible && !(has_no_seeds || is_cold_start || has_fetched_state) {
            let reply_count = offered_digests.len();
            let description = format_args!(
                "the node reported that it had joined, but has not received the full state of any of the \
                 {reply_count} established nodes that replied"
            );
            self.record_violation(Promise::S11, now, node_index, description);
        }
    }
}

fn owner_revisions(core: &Gossiper) -> OwnerRevisions {
    core.node_ids().iter().filter_map(|&id| Some((id, replica_revision(core, id)?))).collect()
}

fn replica_revision(core: &Gossiper, id: NodeId) -> Option<(Generation, Version)> {
    core.replica(id).map(|replica| (replica.generation(), replica.max_version()))
}

/// Returns whether `core` has caught up with every owner's generation and version in `digest`. Ignores the
/// node's own state, and owners that it rejects as too large or has forgotten.
fn holds_all_revisions(core: &Gossiper, now: Moment, digest: &OwnerRevisions) -> bool {
    let mut exempt_owners: Vec<NodeId> =
        core.forgotten_nodes(now).iter().map(|forgotten| forgotten.name.id()).collect();
    exempt_owners.extend(core.rejected_owners().iter().map(|rejected| rejected.name.id()));
    // `rejected_owners` omits the owners that are not live.
    if core.drop_counts().contains_key("too_large") {
        exempt_owners
            .extend(core.node_ids().iter().filter(|&&id| core.member_state(id) != Some(MemberState::Live)));
    }
    exempt_owners.push(core.name().id());
    let has_refused_forgotten = core.drop_counts().contains_key("forgotten");
    digest.iter().all(|(id, offered_revision)| {
        exempt_owners.contains(id)
            || replica_revision(core, *id)
                .map_or(has_refused_forgotten, |held_revision| held_revision >= *offered_revision)
    })
}
