//! Checks that a node changes its own heartbeat and generation only for a valid reason (part of promise S6).
//!
//! The heartbeat may rise only with gossip rounds, or to overtake a higher heartbeat that a peer attributes
//! to the node. The generation may change only if a peer attributes newer state to the node (a claim), or
//! refuses its generation as implausible. This module therefore records what incoming messages say about
//! their receiver.

use std::time::Duration;

use tidings_core::internal::{
    Body, Delta, DigestEntry, Evidence, HeartbeatEntry, HeartbeatState, MessageParts,
};
use tidings_core::{Generation, Heartbeat, Message, Moment, NodeId, Version};

use super::{Checker, Promise};
use crate::sim_node::NodeIndex;

/// What peers' messages have said about one node's generation and heartbeat. Also holds the reference point
/// (a time and a heartbeat) for checking how fast that node's heartbeat rises.
#[derive(Debug, Default)]
pub(super) struct PeerClaimsAboutNode {
    /// The highest generation that a peer has attributed to the node. A message counts only if it shows a
    /// later generation or a higher version than the node really has.
    highest_claimed_generation: Option<Generation>,
    /// Whether a peer has refused the node's generation as implausible.
    was_generation_refused: bool,
    baseline_heartbeat_at: Moment,
    baseline_heartbeat: Heartbeat,
}

/// The amount by which a heartbeat may exceed one increment per gossip interval. At startup, two rounds may
/// fall into one simulated interval, and a node that knows no peers starts a round at once when its seed
/// addresses change.
const MAX_EXTRA_HEARTBEATS: u64 = 4;

impl PeerClaimsAboutNode {
    pub(super) fn new(now: Moment) -> Self {
        Self { baseline_heartbeat_at: now, ..Self::default() }
    }

    /// Returns the highest heartbeat that one round per `interval` can have reached by `now`, if the node's
    /// clock is 10% fast.
    fn max_plausible_heartbeat(&self, now: Moment, interval: Duration) -> Heartbeat {
        let rounds =
            11 * now.since(self.baseline_heartbeat_at).as_micros() / (10 * interval.as_micros().max(1));
        Heartbeat(
            self.baseline_heartbeat
                .0
                .saturating_add(MAX_EXTRA_HEARTBEATS)
                .saturating_add(u64::try_from(rounds).unwrap_or(u64::MAX)),
        )
    }
}

impl Checker {
    /// Returns whether any node has received a message that attributes to it a later generation or a higher
    /// version than it really has.
    pub(super) fn has_any_peer_claimed_newer_state(&self) -> bool {
        self.node_observations
            .iter()
            .any(|record| record.generation_claims.highest_claimed_generation.is_some())
    }

    /// Records the generation, heartbeat and version that `message` attributes to its receiver, just before
    /// the message is delivered.
    pub(super) fn record_claims_about_receiver(
        &mut self,
        now: Moment,
        node_index: NodeIndex,
        message: &Message,
    ) {
        let record = self.node_observations_mut(node_index);
        let (Some(own_id), Some(own_heartbeat), own_max_version) =
            (record.node_id, record.last_checked_heartbeat, record.own_max_version)
        else {
            return;
        };
        record.generation_claims.was_generation_refused |= matches!(message.body(), Body::Refusal(_));
        for_each_mention_of_node(message, own_id, &mut |generation, heartbeat, version| {
            let claims = &mut record.generation_claims;
            if generation > own_heartbeat.generation
                || generation == own_heartbeat.generation && version > own_max_version
            {
                claims.highest_claimed_generation = claims.highest_claimed_generation.max(Some(generation));
            }
            // A node raises its heartbeat above any heartbeat that a peer claims for it (G2).
            if generation == own_heartbeat.generation && heartbeat > own_heartbeat.heartbeat {
                claims.baseline_heartbeat_at = now;
                claims.baseline_heartbeat = claims.baseline_heartbeat.max(heartbeat);
            }
        });
    }

    /// Checks that a node's heartbeat rises once per round and never falls (promise S6). Also checks that its
    /// generation changes only after a peer has attributed newer state to the node, or has refused its
    /// generation.
    pub(super) fn check_heartbeat_and_generation(
        &mut self,
        now: Moment,
        node_index: NodeIndex,
        previous: HeartbeatState,
        current: HeartbeatState,
    ) {
        let record = self.node_observations_mut(node_index);
        if current.generation == previous.generation {
            let max_heartbeat = record.generation_claims.max_plausible_heartbeat(now, record.gossip_interval);
            if current.heartbeat < previous.heartbeat || current.heartbeat > max_heartbeat {
                let old_heartbeat = previous.heartbeat;
                let new_heartbeat = current.heartbeat;
                let description = format_args!(
                    "the node's heartbeat went from {old_heartbeat} to {new_heartbeat}, but it must never \
                     fall or exceed {max_heartbeat}"
                );
                self.record_violation(Promise::S6, now, node_index, description);
            }
            return;
        }
        let is_increase = current.generation > previous.generation;
        let is_claimed = record.generation_claims.highest_claimed_generation >= Some(previous.generation);
        let is_justified =
            if is_increase { is_claimed } else { record.generation_claims.was_generation_refused };
        record.generation_claims.baseline_heartbeat_at = now;
        record.generation_claims.baseline_heartbeat = Heartbeat(0);
        if !is_justified {
            let old_generation = previous.generation;
            let new_generation = current.generation;
            let description = format_args!(
                "the node changed its generation from {old_generation} to {new_generation}, although no \
                 message required that"
            );
            self.record_violation(Promise::S6, now, node_index, description);
        }
    }
}

/// Calls `visit` with a generation, heartbeat and version for every place in `message` that mentions node
/// `id`.
fn for_each_mention_of_node(
    message: &Message,
    id: NodeId,
    visit: &mut dyn FnMut(Generation, Heartbeat, Version),
) {
    let (heartbeats, evidence, digest_entries, deltas): (
        &[HeartbeatEntry],
        &[Evidence],
        &[DigestEntry],
        &[Delta],
    ) = match message.body() {
        Body::Syn(syn) => (&syn.heartbeats, &syn.evidence, &syn.digest_entries, &[]),
        Body::Ack(ack) => (&ack.heartbeats, &ack.evidence, &ack.digest_entries, &ack.deltas),
        Body::Ack2(ack2) => (&[], &[], &[], &ack2.deltas),
        Body::HealthNotice(_) | Body::Transfer(_) => (&[], &[], &[], &[]),
        Body::Push(push) => (&push.heartbeats, &push.evidence, &push.digest_entries, &push.deltas),
        Body::Rumor(rumor) => (&[], &rumor.evidence, &rumor.digest_entries, &rumor.deltas),
        Body::RumorRequest(requested_entries) => (&[], &[], requested_entries, &[]),
        Body::IndirectProbe(evidence) | Body::ProbeReport(evidence) => {
            (&[], std::slice::from_ref(evidence), &[], &[])
        }
        Body::Fetch(fetch) => (&[], &[], &fetch.digest_entries, &[]),
        Body::FetchPieces(fetch) => (&[], &[], std::slice::from_ref(&fetch.digest_entry), &[]),
        Body::Piece(_) | Body::NameQuery(_) | Body::NameQueryResponse(_) | Body::Refusal(_) => {
            (&[], &[], &[], &[])
        }
        Body::Reply(_)
        | Body::Receipt(_)
        | Body::ConnectivityCheck(_)
        | Body::ConnectivityResponse(_)
        | Body::Watch
        | Body::Unwatch => (&[], &[], &[], &[]),
    };
    let (window, large_owner_entries): (_, &[DigestEntry]) = match message.body() {
        Body::Syn(syn) => (syn.window.as_ref(), &[]),
        Body::Push(push) => (push.window.as_ref(), &push.oversized),
        Body::Ack(ack) => (None, &ack.oversized),
        Body::Ack2(ack2) => (None, &ack2.oversized),
        Body::HealthNotice(_) | Body::Transfer(_) => (None, &[]),
        Body::Fetch(fetch) => (fetch.window.as_ref(), &[]),
        Body::IndirectProbe(_) | Body::ProbeReport(_) | Body::FetchPieces(_) | Body::Piece(_) => (None, &[]),
        Body::NameQuery(_) | Body::NameQueryResponse(_) | Body::Refusal(_) => (None, &[]),
        Body::Rumor(_) | Body::RumorRequest(_) | Body::Reply(_) | Body::Receipt(_) => (None, &[]),
        Body::ConnectivityCheck(_) | Body::ConnectivityResponse(_) | Body::Watch | Body::Unwatch => {
            (None, &[])
        }
    };
    let all_heartbeats = heartbeats.iter().chain(evidence.iter().map(|evidence| &evidence.heartbeat));
    for entry in all_heartbeats.filter(|entry| entry.id == id) {
        visit(entry.generation, entry.heartbeat, Version(0));
    }
    let window_entries = window.into_iter().flat_map(|window_entries| &window_entries.digest_entries);
    let all_digest_entries = digest_entries.iter().chain(large_owner_entries).chain(window_entries);
    for digest_entry in all_digest_entries.filter(|digest_entry| digest_entry.id == id) {
        visit_digest_entry_counters(digest_entry, visit);
    }
    for delta in deltas.iter().filter(|delta| delta.owner == id) {
        if delta.digest_entry().certificate_heartbeat().is_some() {
            visit_digest_entry_counters(&delta.digest_entry(), visit);
            continue;
        }
        let heartbeat =
            delta.introduction.as_ref().map_or(Heartbeat(0), |introduction| introduction.heartbeat);
        visit(delta.generation, heartbeat, delta.through);
    }
}

/// Calls `visit` with the generation, heartbeat and version that a digest entry attributes to its node. If
/// the entry is a death certificate (the record of a forgotten node), `visit` gets the certificate's
/// heartbeat plus one, which is the lowest heartbeat with which that node can return.
fn visit_digest_entry_counters(
    digest_entry: &DigestEntry,
    visit: &mut dyn FnMut(Generation, Heartbeat, Version),
) {
    match digest_entry.certificate_heartbeat() {
        Some(certificate) => {
            visit(certificate.generation, Heartbeat(certificate.heartbeat.0 + 1), Version(0));
        }
        None => visit(digest_entry.generation, Heartbeat(0), digest_entry.max),
    }
}
