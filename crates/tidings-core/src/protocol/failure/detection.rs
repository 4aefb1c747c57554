//! [`FailureDetection`], the handler through which the state machine drives failure detection. Its fields
//! show everything that failure detection can read and change. The sibling modules implement most of its
//! methods.

use std::time::Duration;

use crate::protocol::failure::detection_rules::DetectionRules;
use crate::protocol::failure::detector_state::DetectorState;
use crate::protocol::peers::address_book::AddressBook;
use crate::state::cluster::Cluster;
use crate::state::event::EventKind;
use crate::state::outbox::Outbox;
use crate::state::phi_accrual::HeartbeatHistory;
use crate::types::config::Config;
use crate::types::node_name::NodeId;
use crate::types::rng::Rng;
use crate::types::time::Time;
use crate::wire::message::Body;

/// A short-lived handler for failure detection, which borrows the parts of the `Gossiper` that it needs for
/// one call.
#[derive(Debug)]
pub(crate) struct FailureDetection<'a> {
    /// The current time.
    pub now: Time,
    pub config: &'a Config,
    pub contacts: &'a AddressBook,
    /// The smoothed round-trip time to peers. `None` until the first response has arrived.
    pub smoothed_rtt: Option<Duration>,
    pub rng: &'a mut Rng,
    /// The cluster state, in which failure detection changes member states and heartbeat histories.
    pub cluster: &'a mut Cluster,
    pub detector: &'a mut DetectorState,
    pub outbox: &'a mut Outbox,
}

impl FailureDetection<'_> {
    /// Returns a read-only view of the current state, for evaluating the detection rules.
    pub(super) fn rules(&self) -> DetectionRules<'_> {
        let Self { now, config, contacts, cluster, detector, .. } = self;
        DetectionRules { now: now.moment, config, cluster, contacts, detector }
    }

    /// Returns the heartbeat history of the node `id`, or `None` if the node is unknown.
    pub(super) fn heartbeat_history_mut(&mut self, id: NodeId) -> Option<&mut HeartbeatHistory> {
        Some(&mut self.cluster.endpoint_mut(id)?.heartbeat_history)
    }

    /// Schedules the next check of whether the node `id` has been silent for too long.
    pub(super) fn schedule_silence_check(&mut self, id: NodeId) {
        let rules = self.rules();
        let expected_interval = rules.expected_heartbeat_interval();
        let threshold = self.config.threshold;
        let suspended_until = self.detector.verdicts_suspended_until;
        // The silence deadline moves closer if heartbeats start to arrive more often. So check again within
        // three times the shortest possible heartbeat interval. That interval grows with the cluster, which
        // keeps the total cost of these checks constant.
        let min_heartbeat_interval = rules.min_heartbeat_interval();
        let earliest_check_at = self.now.moment + self.config.interval / 4;
        let latest_check_at = self.now.moment + 3 * min_heartbeat_interval;
        let local_stalls = &self.detector.local_stalls;
        self.cluster.schedule_liveness_check(id, |history| {
            (history.time_when_silence_reaches_phi(threshold, expected_interval)
                + self.config.excused_silence()
                + local_stalls.paused_since(history.last_contact_at))
            .min(latest_check_at)
            .max(suspended_until)
            .max(earliest_check_at)
        });
    }

    /// Emits a membership event about the node `id` to the user.
    pub(super) fn emit_event(&mut self, id: NodeId, kind: EventKind) {
        self.outbox.emit_event(self.cluster, self.now.wall, id, kind);
    }

    /// Sends a message outside of any exchange to a known member, and does nothing for an unknown one. Taking
    /// an id instead of an address prevents indirect probes from being used to send traffic to arbitrary
    /// hosts.
    pub(super) fn send_to_member(&mut self, recipient: NodeId, body: Body) {
        if let Some(address) = self.contacts.routable_address(self.cluster, self.config.reach, recipient) {
            self.outbox.send_datagram(self.cluster, address, 0, body);
        }
    }
}
