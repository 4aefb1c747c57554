//! Ready means informed (S11): a node has joined only once it holds what an informed node held when it answered.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_core::{Body, Generation, Gossiper, Message, Moment, NodeId, Version};

use super::{Checker, Promise};
use crate::node::{NodeIndex, SimNode};

/// How long newcomers look for an informed node, at least, before they found a cluster.
const MIN_BOOTSTRAP_WAIT: Duration = Duration::from_secs(2);
/// For how many intervals the answer of an informed node keeps a newcomer from founding a cluster.
const BOOTSTRAP_HOLDOFF_INTERVALS: u32 = 60;

/// How far a node knows each owner.
type OwnerRevisions = Vec<(NodeId, (Generation, Version))>;

/// What the checker has seen of a node's attempt to join, since the node started.
#[derive(Debug, Default)]
pub(super) struct JoinAttempt {
    has_joined: bool,
    started_at: Option<Moment>,
    /// What each informed node held when it first answered, by its place and the number of its start.
    offered_digests: BTreeMap<(NodeIndex, u32), OwnerRevisions>,
    /// The exchanges that informed nodes answered, and when such an answer last arrived while it was awaited.
    exchanges_acked_by_members: Vec<u32>,
    last_member_ack_at: Option<Moment>,
}

impl Checker {
    /// Notes the SYNs of newcomers, and what informed nodes hold when they answer them.
    pub(crate) fn record_join_message_sent(&mut self, place: NodeIndex, node: &SimNode, message: &Message) {
        let Some(core) = &node.core else { return };
        if matches!(message.body, Body::Syn(_)) && !core.has_joined() {
            self.join_requests.insert(message.exchange, place);
        } else if matches!(message.body, Body::Ack(_))
            && core.has_joined()
            && let Some(&newcomer) = self.join_requests.get(&message.exchange)
        {
            let joining = &mut self.node_record_mut(newcomer).join_attempt;
            joining.exchanges_acked_by_members.push(message.exchange);
            joining.offered_digests.entry((place, node.boot_count)).or_insert_with(|| owner_revisions(core));
        }
    }

    /// Notes that the answer of an informed node reaches a newcomer.
    pub(crate) fn record_join_ack_received(&mut self, now: Moment, place: NodeIndex, message: &Message) {
        let believes_all = self.assumptions.is_believed && self.assumptions.is_prompt;
        let joining = &mut self.node_record_mut(place).join_attempt;
        if believes_all
            && !joining.has_joined
            && matches!(message.body, Body::Ack(_))
            && joining.exchanges_acked_by_members.contains(&message.exchange)
        {
            joining.last_member_ack_at = Some(now);
        }
    }

    /// Checks a node at the moment at which it first says that it has joined.
    pub(super) fn check_join(&mut self, now: Moment, place: NodeIndex, node: &SimNode, core: &Gossiper) {
        let is_believed = self.assumptions.is_believed;
        let joining = &mut self.node_record_mut(place).join_attempt;
        let started = *joining.started_at.get_or_insert(now);
        if joining.has_joined || !core.has_joined() {
            return;
        }
        let JoinAttempt { offered_digests: offered, last_member_ack_at: informed_at, .. } =
            std::mem::replace(joining, JoinAttempt { has_joined: true, ..JoinAttempt::default() });
        let has_no_seeds = node.neighbours.as_ref().unwrap_or(&node.seeds).iter().all(|seed| *seed == place)
            || core.seed_count() == 0;
        // A margin of a tenth allows for clocks that drift.
        let is_cold_start = now.since(started) >= MIN_BOOTSTRAP_WAIT * 9 / 10
            && informed_at.is_none_or(|at| {
                now.since(at) >= node.config.interval * BOOTSTRAP_HOLDOFF_INTERVALS * 9 / 10
            });
        let is_informed = offered.values().any(|digest| covers_digest(core, node.local_moment(now), digest));
        if is_believed && !(has_no_seeds || is_cold_start || is_informed) {
            let what =
                format_args!("has joined without the state of any of {} informed nodes", offered.len());
            self.record_violation(Promise::S11, now, place, what);
        }
    }
}

fn owner_revisions(core: &Gossiper) -> OwnerRevisions {
    core.node_ids().iter().filter_map(|&id| Some((id, replica_revision(core, id)?))).collect()
}

fn replica_revision(core: &Gossiper, id: NodeId) -> Option<(Generation, Version)> {
    core.replica(id).map(|replica| (replica.generation(), replica.max_version()))
}

/// Whether `core` holds all of `digest`, apart from its own state and from owners that it rejects or has forgotten.
fn covers_digest(core: &Gossiper, now: Moment, digest: &OwnerRevisions) -> bool {
    let mut excused: Vec<NodeId> = core.forgotten_nodes(now).iter().map(|gone| gone.name.id()).collect();
    excused.extend(core.rejected_owners().iter().map(|rejected| rejected.name.id()));
    excused.push(core.name().id());
    let has_refused_forgotten = core.drop_counts().contains_key("forgotten");
    digest.iter().all(|(id, offered)| {
        excused.contains(id)
            || replica_revision(core, *id).map_or(has_refused_forgotten, |held| held >= *offered)
    })
}
