//! What failure detection may change, and what it may read.

use std::time::Duration;

use crate::protocol::failure::detector::DetectorState;
use crate::protocol::failure::rules::DetectionRules;
use crate::protocol::peers::address_book::AddressBook;
use crate::state::cluster::Cluster;
use crate::state::event::EventKind;
use crate::state::outbox::Outbox;
use crate::state::phi::HeartbeatHistory;
use crate::types::config::Config;
use crate::types::name::NodeId;
use crate::types::rng::Rng;
use crate::types::time::Time;
use crate::wire::message::Body;

/// Failure detection, in a call.
#[derive(Debug)]
pub(crate) struct FailureDetection<'a> {
    /// The present time.
    pub now: Time,
    pub config: &'a Config,
    pub contacts: &'a AddressBook,
    /// How long an answer takes, once there was one.
    pub smoothed_rtt: Option<Duration>,
    pub rng: &'a mut Rng,
    /// It changes which nodes are live and unreachable, and what is kept of their heartbeats.
    pub cluster: &'a mut Cluster,
    pub detector: &'a mut DetectorState,
    pub outbox: &'a mut Outbox,
}

impl FailureDetection<'_> {
    /// The rules, as things are now.
    pub(super) fn rules(&self) -> DetectionRules<'_> {
        let Self { now, config, contacts, cluster, detector, .. } = self;
        DetectionRules { now: now.moment, config, cluster, contacts, detector }
    }

    /// What is kept of the heartbeats of `id`.
    pub(super) fn heartbeat_history_mut(&mut self, id: NodeId) -> Option<&mut HeartbeatHistory> {
        Some(&mut self.cluster.endpoint_mut(id)?.heartbeat_history)
    }

    /// Plans when to look at `id` next.
    pub(super) fn schedule_check(&mut self, id: NodeId) {
        let rules = self.rules();
        let floor = rules.expected_heartbeat_interval();
        let threshold = self.config.threshold;
        let hold = self.detector.verdicts_suspended_until;
        // If more heartbeats come in by then, the look must not come too late. This is their spacing if as many come in
        // as can.
        let least = rules.min_heartbeat_interval();
        let after = self.now.moment + self.config.interval / 4;
        let soon = self.now.moment + 3 * least;
        // The supply may change until then. A look in three spacings costs the same at any number of nodes.
        self.cluster.schedule_check(id, |pulse| {
            pulse.silence_deadline(threshold, floor).min(soon).max(hold).max(after)
        });
    }

    /// Tells users what happened to `id`.
    pub(super) fn emit_event(&mut self, id: NodeId, kind: EventKind) {
        self.outbox.emit_event(self.cluster, self.now.wall, id, kind);
    }

    /// Sends a message that belongs to no exchange to a known node. No other address gets one: help must not be a way
    /// to make this node send to strangers.
    pub(super) fn send_to_member(&mut self, to: NodeId, body: Body) {
        if let Some(address) = self.contacts.routable_address(self.cluster, self.config.reach, to) {
            self.outbox.send_datagram(self.cluster, address, 0, body);
        }
    }
}
