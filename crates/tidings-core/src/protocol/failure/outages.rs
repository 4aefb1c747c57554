//! Begins and ends a peer's outage, the one state that membership, lookups and introductions share.
//!
//! The age of a sign of life omits the time that it spent in queues, so the last heartbeat of a dead node can look
//! fresh. A single sign therefore never ends an outage. It is only news, which causes a probe. The proof is the
//! answer, or a sign of life that was produced after the news had arrived.

use std::time::Duration;

use crate::protocol::failure::detection::FailureDetection;
use crate::protocol::failure::detection_rules::SILENCE_THRESHOLD_INTERVALS;
use crate::state::event::EventKind;
use crate::state::phi_accrual::MIN_PROBE_SPACING;
use crate::state::trouble::{Outage, Recovery};
use crate::types::node_name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;

/// The number of gossip intervals after a peer's last response in which its datagrams may still be waiting in
/// the socket of a stalled node, which then relays them as new.
const STALLED_RELAY_INTERVALS: u32 = 4;
/// The number of gossip intervals after a recovery in which this node probes additional unreachable nodes.
const EXPECTED_RECOVERY_INTERVALS: u32 = 5;
/// The rate per gossip interval at which all nodes together probe a peer after news of it.
const NEWS_PROBES_PER_INTERVAL: u32 = 256;

impl FailureDetection<'_> {
    /// Drops the live node `id` from lookups, unless that has already happened. `is_conclusive` says whether the
    /// evidence justifies a verdict.
    pub(super) fn begin_outage(&mut self, id: NodeId, unanswered_since: Moment, is_conclusive: bool) {
        let now = self.now.moment;
        self.update_trouble(id, |trouble| {
            trouble.outage.get_or_insert_with(|| Outage::new(now, unanswered_since)).is_conclusive |=
                is_conclusive;
        });
    }

    /// Marks the node `id` as unreachable, without an event. Earlier news of the node no longer counts.
    pub(super) fn set_unreachable(&mut self, id: NodeId, unanswered_since: Moment) {
        let outage = Outage { is_conclusive: true, ..Outage::new(self.now.moment, unanswered_since) };
        self.stop_monitoring(id, MemberState::Unreachable);
        self.update_trouble(id, |trouble| trouble.outage = Some(outage));
    }

    /// Handles the answer of the node `id` to a probe that this node sent at `sent_at`.
    pub(crate) fn on_answer(&mut self, id: NodeId, sent_at: Moment) {
        let Some(trouble) = self.rules().trouble(id) else { return };
        if trouble.outage.as_ref().is_some_and(|outage| sent_at >= outage.began_at) {
            self.record_contact(id, sent_at);
            self.end_outage(id, sent_at);
        } else {
            self.on_sign_of_life(id, sent_at);
        }
    }

    /// Handles a sign that the node `id`, which has an outage, was running at `alive_at`. Returns whether the sign
    /// was proof.
    pub(super) fn on_news(&mut self, id: NodeId, alive_at: Moment) -> bool {
        let Some(outage) = self.rules().outage(id) else { return false };
        if self.is_proof(id, outage, alive_at) {
            self.end_outage(id, alive_at);
            return true;
        }
        if outage.news_at.is_some() || alive_at <= outage.unanswered_since {
            return false;
        }
        let now = self.now.moment;
        self.update_trouble(id, |trouble| trouble.outage.as_mut().map(|outage| outage.news_at = Some(now)));
        // Once all nodes have the news, one node's answered probe is proof for all. Under overload, most such
        // news is stale.
        if self.cluster.member_state(id) == Some(MemberState::Unreachable)
            && self.detector.local_health.backoff_level() == 0
        {
            self.drop_suspicion(id);
            self.broadcast_refutation(id, alive_at);
        }
        let delay = self.news_probe_delay();
        self.owe_probe(id, now + delay);
        false
    }

    /// Returns whether a sign of life that claims to be from `alive_at` was produced after the news.
    fn is_proof(&self, id: NodeId, outage: &Outage, alive_at: Moment) -> bool {
        // Another copy of the news looks younger if it has waited longer, most of all under overload.
        // Each round of relaying also hides another transit, so an old sign needs a wider margin.
        let relay_rounds =
            self.now.moment.since(alive_at).as_micros() / self.config.interval.as_micros().max(1);
        let round_trips = u32::try_from(relay_rounds).unwrap_or(u32::MAX).saturating_add(4);
        let transit_time =
            self.smoothed_rtt.unwrap_or_default().saturating_mul(round_trips).max(MIN_PROBE_SPACING);
        let max_relay_stall = STALLED_RELAY_INTERVALS * self.config.interval;
        let mut margin = self.detector.local_health.scale_delay(transit_time);
        // A starved node has often slept too. Without this cap, it would have to probe every one of its peers.
        let is_only_due_to_sleep = outage.began_at <= self.detector.woke_at
            && !outage.is_conclusive
            && self.rules().suspicion(id).is_none();
        if is_only_due_to_sleep {
            margin = margin.min(transit_time.max(max_relay_stall));
        }
        let stalled_relays_until = outage.unanswered_since + max_relay_stall;
        planted!(RevivesOnOldHeartbeat)
            || outage.news_at.is_some_and(|news_at| alive_at > news_at + margin)
                && alive_at > stalled_relays_until
    }

    /// Returns a random delay for the probe that follows news. All nodes get the news together, and must not
    /// flood a peer that has just recovered. Most of them get the proof from another node before they probe.
    fn news_probe_delay(&mut self) -> Duration {
        let position = self.rng.random_below(self.cluster.live_members().len() + 1);
        let position = u32::try_from(position).unwrap_or(u32::MAX);
        self.config.interval / NEWS_PROBES_PER_INTERVAL * position
    }

    /// Handles a new incarnation of the node `id`, last known to run at `alive_at`, while the node has an outage.
    /// An incarnation that has started since is proof in itself, unless it may have crashed in the meantime.
    pub(super) fn on_restart_during_outage(&mut self, id: NodeId, alive_at: Moment) {
        let Some(outage) = self.rules().outage(id) else { return };
        let outage = Outage::new(outage.began_at, outage.unanswered_since);
        let is_proof = alive_at > outage.began_at
            && self.now.moment.since(alive_at) <= SILENCE_THRESHOLD_INTERVALS * self.config.interval;
        self.update_trouble(id, |trouble| trouble.outage = Some(outage));
        if is_proof {
            self.end_outage(id, alive_at);
        } else {
            self.on_news(id, alive_at);
        }
    }

    /// Takes the node `id` back into lookups, and marks it as live, because it was running at `alive_at`.
    fn end_outage(&mut self, id: NodeId, alive_at: Moment) {
        let was_unreachable = self.cluster.member_state(id) == Some(MemberState::Unreachable);
        if was_unreachable && planted!(NeverRevivesUnreachableNode) {
            return;
        }
        let now = self.now.moment;
        let recovery = Recovery { at: now, reporter: self.detector.recent_contacts.current_sender() };
        self.end_suspicion(id, alive_at);
        self.cluster.set_member_state(id, MemberState::Live);
        self.update_trouble(id, |trouble| {
            if trouble.outage.take().is_some_and(|outage| outage.is_conclusive) {
                trouble.recovery = Some(recovery);
            }
        });
        self.detector.probe_queue.cancel(id);
        self.outbox.reconnected_nodes.push(id);
        if was_unreachable {
            self.schedule_silence_check(id);
            self.emit_event(id, EventKind::Live);
            self.broadcast_refutation(id, alive_at);
            self.detector.expecting_recoveries_until =
                now + EXPECTED_RECOVERY_INTERVALS * self.config.interval;
            self.probe_unreachable_after_recovery();
        }
    }
}
