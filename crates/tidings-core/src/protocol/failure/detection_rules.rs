//! [`DetectionRules`], the read-only view of the failure detector, and the basic rules that the other modules
//! build on: the expected interval between heartbeats, the probe retry limits, the choice of helpers, and
//! whether this node is isolated.

use std::borrow::Cow;
use std::ops::Range;
use std::time::Duration;

use crate::protocol::failure::detector_state::DetectorState;
use crate::protocol::peers::address_book::AddressBook;
use crate::state::cluster::Cluster;
use crate::state::phi_accrual::HeartbeatHistory;
use crate::state::suspicion::{MIN_FAILURES_FOR_MAX_PHI, Suspicion};
use crate::state::trouble::{Outage, Trouble};
use crate::types::config::{Config, Mode};
use crate::types::node_name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;
use crate::types::version::Generation;

/// The number of helpers that are asked at a time to probe a suspected node indirectly.
pub(crate) const INDIRECT_PROBE_HELPERS: usize = 8;

/// The number of failed probes of one suspected node after which retries slow down.
pub(super) const MAX_FAST_PROBES: u32 = 16;

/// The number of suspected nodes that indicates a mass failure. Each node then does less per suspect, because
/// all other nodes are probing too.
const MASS_FAILURE_MIN_SUSPECTS: usize = 16;

/// The number of gossip intervals without contact after which a peer counts as silent, or this node as
/// isolated.
pub(super) const SILENCE_THRESHOLD_INTERVALS: u32 = 3;

/// The number of gossip intervals without any message after which an isolated node marks all other nodes as
/// unreachable.
pub(crate) const ISOLATION_TIMEOUT_INTERVALS: u32 = 10;

/// The gossip intervals of silence during which a peer is preferred as a partner. The range ends because a probe that
/// cannot be sent is neither answered nor missed.
const OVERDUE_INTERVALS: Range<u32> = 2..4;

/// The minimum and maximum number of extra probes per round with which a node searches for survivors after a
/// mass failure. These probes go to live nodes without recent contact.
pub(super) const QUIET_NODE_PROBE_LIMITS: (u32, u32) = (4, 64);

/// A read-only view of everything that failure detection bases its decisions on, at one point in time.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DetectionRules<'a> {
    pub now: Moment,
    pub config: &'a Config,
    pub cluster: &'a Cluster,
    pub contacts: &'a AddressBook,
    pub detector: &'a DetectorState,
}

impl<'a> DetectionRules<'a> {
    /// Returns the live nodes that this node may gossip with.
    pub(super) fn live_gossip_partners(&self) -> Cow<'a, [NodeId]> {
        self.contacts.gossip_partners_in_state(self.cluster, MemberState::Live)
    }

    /// Returns the suspicion against the node `id`, which holds its failed probes, or `None` if the node is
    /// not suspected.
    pub(crate) fn suspicion(&self, id: NodeId) -> Option<&'a Suspicion> {
        self.trouble(id)?.suspicion.as_deref()
    }

    /// Returns the outage of the node `id`, or `None` if the node is not considered down.
    pub(crate) fn outage(&self, id: NodeId) -> Option<&'a Outage> {
        self.trouble(id)?.outage.as_ref()
    }

    pub(super) fn trouble(&self, id: NodeId) -> Option<&'a Trouble> {
        self.cluster.endpoint(id)?.heartbeat_history.trouble.as_deref()
    }

    // Heartbeat timing.

    /// Returns the phi accrual value for the time since the last contact with the node `id`, or 0 for an
    /// unknown node. docs/protocol/failure-detection.md calls this value S.
    pub(crate) fn silence_phi(&self, id: NodeId) -> f64 {
        self.cluster.endpoint(id).map_or(0.0, |endpoint| {
            let history = &endpoint.heartbeat_history;
            let silent_until = self.now_without_pauses(history) - self.config.excused_silence();
            history.silence_phi(silent_until, self.expected_heartbeat_interval())
        })
    }

    /// Returns the current time, less the time for which this process was paused since the last contact in
    /// `history`. A peer is not to blame for heartbeats that this node could not receive.
    pub(super) fn now_without_pauses(&self, history: &HeartbeatHistory) -> Moment {
        self.now - self.detector.local_stalls.paused_since(history.last_contact_at)
    }

    /// Returns the expected time between two heartbeats received for any one node. It is at least the gossip
    /// interval, and grows with the cluster, because each message relays only a few heartbeats. It is also
    /// longer in push mode, where no responses bring heartbeats.
    pub(crate) fn expected_heartbeat_interval(&self) -> Duration {
        self.expected_heartbeat_interval_for(self.cluster.live_members().len())
    }

    /// Returns the expected time between two heartbeats received for any one node, if `live_count` nodes are
    /// live.
    pub(crate) fn expected_heartbeat_interval_for(&self, live_count: usize) -> Duration {
        self.heartbeat_interval_at_rate(live_count, self.detector.heartbeats_per_256_rounds)
    }

    /// Returns the time between two heartbeats received for each of `live_count` nodes, given the total rate
    /// of received heartbeats.
    fn heartbeat_interval_at_rate(&self, live_count: usize, heartbeats_per_256_rounds: u32) -> Duration {
        let rounds = (256 * live_count).div_ceil(heartbeats_per_256_rounds as usize).max(1);
        self.config.interval * u32::try_from(rounds).unwrap_or(u32::MAX)
    }

    /// Returns the time between two heartbeats received for any one node, if heartbeats arrive at the maximum
    /// rate.
    pub(super) fn min_heartbeat_interval(&self) -> Duration {
        self.heartbeat_interval_at_rate(self.cluster.live_members().len(), max_heartbeat_rate(self.config))
    }

    /// Returns whether the cluster is so small that a heartbeat of each live node can arrive at least every
    /// [`SILENCE_THRESHOLD_INTERVALS`].
    pub(crate) fn has_frequent_heartbeats(&self) -> bool {
        self.min_heartbeat_interval() <= SILENCE_THRESHOLD_INTERVALS * self.config.interval
    }

    /// Returns whether each round brings the latest heartbeats that its partner has of all live nodes.
    pub(super) fn do_responses_carry_all_heartbeats(&self) -> bool {
        self.config.mode != Mode::Push && self.cluster.live_members().len() <= self.config.heartbeats
    }

    /// Returns the peer that this node should probe in place of a random one, because its heartbeats are overdue.
    /// With random partners alone, several rounds can pass before any node probes a failed one.
    ///
    /// Silence says little unless every response carries all heartbeats, and arrives in time. A peer that has missed
    /// the last probe does not qualify, because it would take up many rounds if only its link to this node were broken.
    pub(crate) fn overdue_partner(&self) -> Option<NodeId> {
        if !self.do_responses_carry_all_heartbeats() || self.detector.local_health.backoff_level() > 0 {
            return None;
        }
        let interval = self.config.interval;
        let overdue = OVERDUE_INTERVALS.start * interval..OVERDUE_INTERVALS.end * interval;
        let is_candidate = |id: &NodeId| {
            overdue.contains(&self.silence(*id)) && self.contacts.wrong_address_hints(*id).missed_answers == 0
        };
        self.live_gossip_partners().iter().copied().filter(is_candidate).max_by_key(|id| self.silence(*id))
    }

    /// Returns the time by which the node `id` will certainly be marked as unreachable if no more of its
    /// heartbeats arrive, even without failed probes. Returns `None` if the node is unknown.
    ///
    /// The bound is pessimistic. It assumes that heartbeats arrived at only half the current rate when the
    /// node was last evaluated, and that three heartbeat intervals pass between evaluations. It also allows
    /// for suspended verdicts and flap damping.
    pub(crate) fn silence_detection_deadline(&self, id: NodeId) -> Option<Moment> {
        let history = &self.cluster.endpoint(id)?.heartbeat_history;
        let lowest_rate = (self.detector.heartbeats_per_256_rounds / 2).max(min_heartbeat_rate(self.config));
        let longest_interval =
            self.heartbeat_interval_at_rate(self.cluster.live_members().len(), lowest_rate);
        let threshold_reached_at = (history
            .time_when_silence_reaches_phi(self.config.threshold, longest_interval)
            + self.config.excused_silence()
            + self.detector.local_stalls.paused_since(history.last_contact_at))
        .max(self.detector.verdicts_suspended_until);
        let verdict_at = self
            .flap_damped_until(id, history.last_contact_at)
            .map_or(threshold_reached_at, |damped_until| threshold_reached_at.max(damped_until));
        Some(verdict_at + 3 * longest_interval)
    }

    // Probe retries and helpers.

    /// Returns the number of failed probes of the node `id` after which retries slow down. In a mass failure,
    /// most nodes slow down after one failure. Only the helpers (the nodes that probe `id` indirectly)
    /// continue, until more failures would not raise the phi.
    pub(super) fn failed_probes_before_backoff(&self, id: NodeId) -> u32 {
        if !self.is_mass_failure() {
            MAX_FAST_PROBES
        } else if self.is_indirect_prober_for(id) {
            self.failed_probes_to_reach_phi_cap(id)
        } else {
            1
        }
    }

    /// Returns how many of this node's probes of the node `id` must fail to reach the maximum phi that one
    /// probing node may contribute.
    fn failed_probes_to_reach_phi_cap(&self, id: NodeId) -> u32 {
        let max_phi = self.max_phi_per_reporter(
            id,
            self.suspicion(id).map_or(self.now, |suspicion| suspicion.first_failure_at),
        );
        let phi_per_failure = self.detector.probe_loss.phi_per_failure();
        (MIN_FAILURES_FOR_MAX_PHI..MAX_FAST_PROBES)
            .find(|failed_probes| f64::from(*failed_probes) * phi_per_failure >= max_phi)
            .unwrap_or(MAX_FAST_PROBES)
    }

    /// Returns whether so many nodes are suspected that a shared cause is likely, such as the loss of a rack.
    pub(crate) fn is_mass_failure(&self) -> bool {
        self.detector.troubled.suspected().len() >= MASS_FAILURE_MIN_SUSPECTS && !planted!(IgnoresLocalHealth)
    }

    /// Returns the helpers for indirect probes of the node `id`: unsuspected live nodes linked to it on the
    /// ring of ids, or all other live nodes in a small cluster. Nodes with the same view of the cluster
    /// choose the same helpers.
    pub(crate) fn indirect_probe_helpers(&self, id: NodeId) -> Vec<NodeId> {
        let live_partners = self.live_gossip_partners();
        if live_partners.len() <= INDIRECT_PROBE_HELPERS {
            return live_partners.iter().copied().filter(|&candidate| candidate != id).collect();
        }
        let may_help = |candidate| self.is_unsuspected(candidate) && self.contacts.can_gossip_with(candidate);
        crate::protocol::rumor::ring_overlay::select_linked_nodes(
            self.cluster.endpoints().ids(),
            id,
            may_help,
            INDIRECT_PROBE_HELPERS,
        )
    }

    /// Returns whether other nodes would choose this node as a helper for indirect probes of the node `id`.
    fn is_indirect_prober_for(&self, id: NodeId) -> bool {
        let local_id = self.cluster.local_id();
        let may_help = |candidate| candidate == local_id || self.is_unsuspected(candidate);
        crate::protocol::rumor::ring_overlay::select_linked_nodes(
            self.cluster.endpoints().ids(),
            id,
            may_help,
            INDIRECT_PROBE_HELPERS,
        )
        .contains(&local_id)
    }

    /// Returns whether the node `id` is live and has failed none of this node's own probes since the last
    /// contact.
    pub(crate) fn is_unsuspected(&self, id: NodeId) -> bool {
        self.cluster.member_state(id) == Some(MemberState::Live)
            && !self.detector.troubled.locally_suspected().contains(&id)
    }

    // Isolation of the local node.

    /// Returns how long this node seems to have been isolated, which is the time since it received any
    /// message. Returns zero unless its probes are failing and it has several live gossip partners, because
    /// only then does a lack of messages suggest isolation.
    pub(super) fn isolation_duration(&self) -> Duration {
        let is_probing_in_vain =
            !self.detector.troubled.locally_suspected().is_empty() && self.live_gossip_partners().len() > 1;
        if is_probing_in_vain {
            self.now.since(self.detector.recent_contacts.last_message_at())
        } else {
            Duration::ZERO
        }
    }

    /// Returns whether there are several live nodes, and all of them have missed enough heartbeats to reach
    /// the phi threshold. In push mode a node sends no probes, so this is its only sign of isolation.
    pub(super) fn are_all_peers_silent(&self) -> bool {
        let live_members = self.cluster.live_members();
        live_members.len() > 1 && live_members.iter().all(|id| self.silence_phi(*id) >= self.config.threshold)
    }

    /// Returns whether the operating system refused to send a datagram within the last
    /// [`SILENCE_THRESHOLD_INTERVALS`].
    pub(super) fn has_recent_send_failure(&self) -> bool {
        let last_failure_at = self.detector.recent_contacts.last_send_failure_at();
        last_failure_at.is_some_and(|failed_at| {
            self.now.since(failed_at) < SILENCE_THRESHOLD_INTERVALS * self.config.interval
        })
    }

    /// Returns whether node `id` is unreachable, and `generation` is another incarnation of it. Only that
    /// incarnation's state may make the node live again, or it would be listed without its new keys.
    pub(crate) fn awaits_state_to_recover(&self, id: NodeId, generation: Generation) -> bool {
        self.cluster.member_state(id) == Some(MemberState::Unreachable)
            && self.cluster.digest_entry(id).generation != generation
    }
}

/// Returns the maximum rate at which responses deliver heartbeats, per 256 rounds.
pub(super) fn max_heartbeat_rate(config: &Config) -> u32 {
    256 * u32::try_from(config.fanout * config.heartbeats).unwrap_or(u32::MAX)
}

/// Returns the lower bound for the estimated heartbeat rate, per 256 rounds. Without a bound, a node that
/// receives no heartbeats would never mark any node as unreachable. The bound is lower in push mode, where a
/// leaf of a star topology gets heartbeats only when the hub happens to push to it.
pub(super) fn min_heartbeat_rate(config: &Config) -> u32 {
    max_heartbeat_rate(config) / if config.mode == Mode::Push { 16 } else { 4 }
}
