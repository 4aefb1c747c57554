//! What failure detection may change, and what it may read.

use std::time::Duration;

use crate::protocol::failure::detector::Detector;
use crate::protocol::failure::rules::Rules;
use crate::protocol::peers::contacts::Contacts;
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
pub(crate) struct Detection<'a> {
    /// The present time.
    pub now: Time,
    pub config: &'a Config,
    pub contacts: &'a Contacts,
    /// How long an answer takes, once there was one.
    pub round_trip: Option<Duration>,
    pub rng: &'a mut Rng,
    /// It changes which nodes are live and unreachable, and what is kept of their heartbeats.
    pub cluster: &'a mut Cluster,
    pub detector: &'a mut Detector,
    pub outbox: &'a mut Outbox,
}

impl Detection<'_> {
    /// The rules, as things are now.
    pub(super) fn rules(&self) -> Rules<'_> {
        let Self { now, config, contacts, cluster, detector, .. } = self;
        Rules { now: now.moment, config, cluster, contacts, detector }
    }

    /// What is kept of the heartbeats of `id`.
    pub(super) fn pulse_mut(&mut self, id: NodeId) -> Option<&mut HeartbeatHistory> {
        Some(&mut self.cluster.life_mut(id)?.pulse)
    }

    /// Plans when to look at `id` next.
    pub(super) fn look_again(&mut self, id: NodeId) {
        let rules = self.rules();
        let floor = rules.floor();
        let threshold = self.config.threshold;
        let hold = self.detector.hold_until;
        // If more heartbeats come in by then, the look must not come too late. This is their spacing if as many come in
        // as can.
        let least = rules.least_spacing();
        let after = self.now.moment + self.config.interval / 4;
        let soon = self.now.moment + 3 * least;
        // The supply may change until then. A look in three spacings costs the same at any number of nodes.
        self.cluster.look(id, |pulse| pulse.silent_until(threshold, floor).min(soon).max(hold).max(after));
    }

    /// Tells users what happened to `id`.
    pub(super) fn say(&mut self, id: NodeId, kind: EventKind) {
        self.outbox.say(self.cluster, self.now.wall, id, kind);
    }

    /// Sends a message that belongs to no exchange to a known node. No other address gets one: help must not be a way
    /// to make this node send to strangers.
    pub(super) fn tell(&mut self, to: NodeId, body: Body) {
        if let Some(address) = self.contacts.address_of(self.cluster, self.config.reach, to) {
            self.outbox.send(self.cluster, address, 0, body);
        }
    }
}
