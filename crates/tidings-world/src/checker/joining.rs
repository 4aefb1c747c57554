//! Ready means informed (S11): a node has joined only once it holds what an informed node held when it answered.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_core::{Body, Generation, Gossiper, Message, Moment, NodeId, Version};

use super::{Checker, Promise};
use crate::node::{Place, SimNode};

/// How long newcomers look for an informed node, at least, before they found a cluster.
const SEARCH: Duration = Duration::from_secs(2);
/// For how many intervals the answer of an informed node keeps a newcomer from founding a cluster.
const INFORMED_FOR: u32 = 60;

/// How far a node knows each owner.
type Digest = Vec<(NodeId, (Generation, Version))>;

/// What the checker has seen of a node's attempt to join, since the node started.
#[derive(Debug, Default)]
pub(super) struct Joining {
    has_joined: bool,
    started: Option<Moment>,
    /// What each informed node held when it first answered, by its place and the number of its start.
    offered: BTreeMap<(Place, u32), Digest>,
    /// The exchanges that informed nodes answered, and when such an answer last arrived while it was awaited.
    informed_answers: Vec<u32>,
    informed_at: Option<Moment>,
}

impl Checker {
    /// Notes the SYNs of newcomers, and what informed nodes hold when they answer them.
    pub(crate) fn track_join(&mut self, place: Place, node: &SimNode, message: &Message) {
        let Some(core) = &node.core else { return };
        if matches!(message.body, Body::Syn(_)) && !core.has_joined() {
            self.join_requests.insert(message.exchange, place);
        } else if matches!(message.body, Body::Ack(_))
            && core.has_joined()
            && let Some(&newcomer) = self.join_requests.get(&message.exchange)
        {
            let joining = &mut self.view(newcomer).joining;
            joining.informed_answers.push(message.exchange);
            joining.offered.entry((place, node.life)).or_insert_with(|| digest(core));
        }
    }

    /// Notes that the answer of an informed node reaches a newcomer.
    pub(crate) fn track_answer(&mut self, now: Moment, place: Place, message: &Message) {
        let believes_all = self.expectation.is_believed && self.expectation.is_prompt;
        let joining = &mut self.view(place).joining;
        if believes_all
            && !joining.has_joined
            && matches!(message.body, Body::Ack(_))
            && joining.informed_answers.contains(&message.exchange)
        {
            joining.informed_at = Some(now);
        }
    }

    /// Checks a node at the moment at which it first says that it has joined.
    pub(super) fn check_join(&mut self, now: Moment, place: Place, node: &SimNode, core: &Gossiper) {
        let is_believed = self.expectation.is_believed;
        let joining = &mut self.view(place).joining;
        let started = *joining.started.get_or_insert(now);
        if joining.has_joined || !core.has_joined() {
            return;
        }
        let Joining { offered, informed_at, .. } =
            std::mem::replace(joining, Joining { has_joined: true, ..Joining::default() });
        let has_no_seeds = node.neighbours.as_ref().unwrap_or(&node.seeds).iter().all(|seed| *seed == place)
            || core.seeds() == 0;
        // A margin of a tenth allows for clocks that drift.
        let is_cold_start = now.since(started) >= SEARCH * 9 / 10
            && informed_at.is_none_or(|at| now.since(at) >= node.config.interval * INFORMED_FOR * 9 / 10);
        let is_informed = offered.values().any(|digest| holds(core, node.moment(now), digest));
        if is_believed && !(has_no_seeds || is_cold_start || is_informed) {
            let what =
                format_args!("has joined without the state of any of {} informed nodes", offered.len());
            self.break_promise(Promise::S11, now, place, what);
        }
    }
}

fn digest(core: &Gossiper) -> Digest {
    core.ids().iter().filter_map(|&id| Some((id, revision(core, id)?))).collect()
}

fn revision(core: &Gossiper, id: NodeId) -> Option<(Generation, Version)> {
    core.replica(id).map(|replica| (replica.generation(), replica.max_version()))
}

/// Whether `core` holds all of `digest`, apart from its own state and from owners that it rejects or has forgotten.
fn holds(core: &Gossiper, now: Moment, digest: &Digest) -> bool {
    let mut excused: Vec<NodeId> = core.forgotten(now).iter().map(|gone| gone.name.id()).collect();
    excused.extend(core.rejected_owners().iter().map(|rejected| rejected.name.id()));
    excused.push(core.name().id());
    let has_refused_forgotten = core.dropped().contains_key("forgotten");
    digest.iter().all(|(id, offered)| {
        excused.contains(id) || revision(core, *id).map_or(has_refused_forgotten, |held| held >= *offered)
    })
}
