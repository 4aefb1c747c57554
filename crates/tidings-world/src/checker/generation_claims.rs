//! What a node does with its own incarnation: S6 of heartbeats and generations.

use std::time::Duration;

use tidings_core::{
    Body, Delta, DigestEntry, Evidence, Generation, Heartbeat, HeartbeatEntry, HeartbeatState, Message,
    Moment, NodeId, Version,
};

use super::{Checker, Promise};
use crate::node::NodeIndex;

/// What other nodes claim of a node. `since` and `from` are the time and the heartbeat from which its rounds are
/// counted.
#[derive(Debug, Default)]
pub(super) struct GenerationClaims {
    /// The highest generation that another node claimed for it. Only a claim of a later life, or of a higher version
    /// than it has, counts.
    highest_claimed_generation: Option<Generation>,
    /// Whether another node refused its generation.
    was_refused: bool,
    baseline_at: Moment,
    baseline_heartbeat: Heartbeat,
}

/// By how much a heartbeat may be above one for each interval. At the start, two rounds may lie in one interval of the
/// simulation. And a node that knows no other one has a round at once when its seeds have moved.
const HEARTBEAT_SLACK: u64 = 4;

impl GenerationClaims {
    pub(super) fn new(now: Moment) -> Self {
        Self { baseline_at: now, ..Self::default() }
    }

    /// The highest heartbeat that rounds of `interval` can have led to, if the node's clock is a tenth too fast.
    fn max_plausible_heartbeat(&self, now: Moment, interval: Duration) -> Heartbeat {
        let rounds = 11 * now.since(self.baseline_at).as_micros() / (10 * interval.as_micros().max(1));
        Heartbeat(
            self.baseline_heartbeat
                .0
                .saturating_add(HEARTBEAT_SLACK)
                .saturating_add(u64::try_from(rounds).unwrap_or(u64::MAX)),
        )
    }
}

impl Checker {
    /// Whether any node heard of a later life of its own, or of more state than it has.
    pub(super) fn has_generation_claims(&self) -> bool {
        self.node_records.iter().any(|view| view.claims.highest_claimed_generation.is_some())
    }

    /// A node is about to be told `message`. Notes what it says of that node itself.
    pub(super) fn record_claims_about_receiver(&mut self, now: Moment, place: NodeIndex, message: &Message) {
        let view = self.node_record_mut(place);
        let (Some(me), Some(own), own_max) = (view.node_id, view.own_heartbeat, view.own_max_version) else {
            return;
        };
        view.claims.was_refused |= matches!(message.body, Body::Refusal(_));
        for_each_claim(message, me, &mut |generation, heartbeat, max| {
            let claims = &mut view.claims;
            if generation > own.generation || generation == own.generation && max > own_max {
                claims.highest_claimed_generation = claims.highest_claimed_generation.max(Some(generation));
            }
            // A node raises its heartbeat above one that is claimed of it (G2).
            if generation == own.generation && heartbeat > own.heartbeat {
                claims.baseline_at = now;
                claims.baseline_heartbeat = claims.baseline_heartbeat.max(heartbeat);
            }
        });
    }

    /// S6: the heartbeat of a node rises once in a round and never falls. A new generation begins for a claim or a
    /// refusal only.
    pub(super) fn check_heartbeat_and_generation(
        &mut self,
        now: Moment,
        place: NodeIndex,
        before: HeartbeatState,
        head: HeartbeatState,
    ) {
        let view = self.node_record_mut(place);
        if head.generation == before.generation {
            let highest = view.claims.max_plausible_heartbeat(now, view.interval);
            if head.heartbeat < before.heartbeat || head.heartbeat > highest {
                let from = before.heartbeat;
                let to = head.heartbeat;
                let what = format_args!("its heartbeat goes from {from} to {to}: {highest} is the highest");
                self.record_violation(Promise::S6, now, place, what);
            }
            return;
        }
        let rises = head.generation > before.generation;
        let is_claimed = view.claims.highest_claimed_generation >= Some(before.generation);
        let may = if rises { is_claimed } else { view.claims.was_refused };
        view.claims.baseline_at = now;
        view.claims.baseline_heartbeat = Heartbeat(0);
        if !may {
            let from = before.generation;
            let to = head.generation;
            let what = format_args!("goes from generation {from} to {to}, and nobody called for that");
            self.record_violation(Promise::S6, now, place, what);
        }
    }
}

/// Calls `tell` with the generation, the heartbeat and the version of each thing that `message` says of `id`.
fn for_each_claim(message: &Message, id: NodeId, tell: &mut dyn FnMut(Generation, Heartbeat, Version)) {
    let (heads, evidence, lines, deltas): (&[HeartbeatEntry], &[Evidence], &[DigestEntry], &[Delta]) =
        match &message.body {
            Body::Syn(syn) => (&syn.heads, &syn.evidence, &syn.lines, &[]),
            Body::Ack(ack) => (&ack.heads, &ack.evidence, &ack.lines, &ack.deltas),
            Body::Ack2(news) => (&[], &[], &[], &news.deltas),
            Body::Push(push) => (&push.heads, &push.evidence, &push.lines, &push.deltas),
            Body::Rumor(rumor) => (&[], &rumor.evidence, &rumor.lines, &rumor.deltas),
            Body::Ask(lines) => (&[], &[], lines, &[]),
            Body::Help(evidence) | Body::Report(evidence) => (&[], std::slice::from_ref(evidence), &[], &[]),
            Body::Fetch(fetch) => (&[], &[], &fetch.lines, &[]),
            Body::FetchPieces(fetch) => (&[], &[], std::slice::from_ref(&fetch.line), &[]),
            Body::Piece(_) | Body::Who(_) | Body::Namesake(_) | Body::Refusal(_) => (&[], &[], &[], &[]),
            Body::Reply(_) | Body::Receipt(_) | Body::Check(_) | Body::Seen(_) => (&[], &[], &[], &[]),
        };
    let (window, large): (_, &[DigestEntry]) = match &message.body {
        Body::Syn(syn) => (syn.window.as_ref(), &[]),
        Body::Push(push) => (push.window.as_ref(), &push.large),
        Body::Ack(ack) => (None, &ack.large),
        Body::Ack2(news) => (None, &news.large),
        Body::Fetch(fetch) => (fetch.window.as_ref(), &[]),
        Body::Help(_) | Body::Report(_) | Body::FetchPieces(_) | Body::Piece(_) => (None, &[]),
        Body::Who(_) | Body::Namesake(_) | Body::Refusal(_) => (None, &[]),
        Body::Rumor(_) | Body::Ask(_) | Body::Reply(_) | Body::Receipt(_) => (None, &[]),
        Body::Check(_) | Body::Seen(_) => (None, &[]),
    };
    let told = heads.iter().chain(evidence.iter().map(|evidence| &evidence.head));
    told.filter(|head| head.id == id).for_each(|head| tell(head.generation, head.heartbeat, Version(0)));
    let window = window.into_iter().flat_map(|window| &window.lines);
    let lines = lines.iter().chain(large).chain(window).filter(|line| line.id == id);
    lines.for_each(|line| visit_digest_entry_claim(line, tell));
    for delta in deltas.iter().filter(|delta| delta.owner == id) {
        if delta.digest_entry().certificate_heartbeat().is_some() {
            visit_digest_entry_claim(&delta.digest_entry(), tell);
            continue;
        }
        let heartbeat = delta.introduction.as_ref().map_or(Heartbeat(0), |who| who.heartbeat);
        tell(delta.generation, heartbeat, delta.through);
    }
}

/// Tells what a digest entry says. If the node is forgotten up to a heartbeat, it has to go beyond that.
fn visit_digest_entry_claim(line: &DigestEntry, tell: &mut dyn FnMut(Generation, Heartbeat, Version)) {
    match line.certificate_heartbeat() {
        Some(end) => tell(end.generation, Heartbeat(end.heartbeat.0 + 1), Version(0)),
        None => tell(line.generation, Heartbeat(0), line.max),
    }
}
