//! Forgets nodes: on an operator's command, after a long absence, or because peers have forgotten them.
//!
//! A forgotten node is replaced by a death certificate, as in Demers et al.'s epidemic algorithms, so that an
//! old copy of its state cannot bring it back. A node that is still running refutes its own certificate by
//! raising its heartbeat or generation.

use std::time::Duration;

use super::Gossiper;
use crate::protocol::lifecycle::retention::RetentionRules;
use crate::state::event::EventKind;
use crate::state::outbox;
use crate::state::suspicion::MAX_REPORTED_FAILURES;
use crate::types::counter_plausibility;
use crate::types::death_certificate::DeathCertificate;
use crate::types::delta::{Delta, DeltaSpan};
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::{NodeId, NodeName};
use crate::types::snapshot::{ForgottenNode, MemberState};
use crate::types::time::{Moment, Time};
use crate::types::version::{Generation, Heartbeat, HeartbeatState};
use crate::wire::message::{Body, Evidence, Push, Sender};

/// For how many gossip intervals before it forgets a node this node asks its peers for a later heartbeat.
const HEARTBEAT_REQUEST_INTERVALS: u32 = 10;
/// The maximum number of such requests per round.
const MAX_HEARTBEAT_REQUESTS: u32 = 16;

/// The result of a successful [`Gossiper::remove`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemovedNode {
    /// The node's member state before the removal. `None` if it had already been forgotten.
    pub was: Option<MemberState>,
    /// The time since the node's last known heartbeat, or since it was forgotten if `was` is `None`.
    pub quiet: Duration,
    /// The number of the node's keys that were dropped.
    pub keys: usize,
    /// How much longer the node's death certificate is kept.
    pub remembered_for: Duration,
}

/// The reason why [`Gossiper::remove`] refused to remove a node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RemoveError {
    /// No node with this name is known.
    #[error("this node knows of no node named {node}")]
    Unknown {
        /// The name that was passed to `remove`.
        node: NodeName,
    },
    /// The name is this node's own. Use [`Gossiper::leave`] instead.
    #[error("cannot remove {node}: a node cannot remove itself from the cluster")]
    Myself {
        /// The name that was passed to `remove`.
        node: NodeName,
    },
    /// The node is live, so it would refute its removal.
    #[error("cannot remove {node}: it is live, so it would rejoin immediately")]
    Live {
        /// The name that was passed to `remove`.
        node: NodeName,
    },
}

impl Gossiper {
    /// Returns the rules for forgetting nodes.
    pub(super) fn retention_rules(&self) -> RetentionRules<'_> {
        RetentionRules {
            config: &self.config,
            cluster: &self.cluster,
            detector: &self.detector,
            forgets_from: self.lifecycle.forgets_from,
        }
    }

    /// Forgets the node `name` on an operator's command, unless it is live, unknown or this node itself.
    pub(super) fn remove_if_gone(&mut self, now: Time, name: &NodeName) -> Result<RemovedNode, RemoveError> {
        let id = name.id();
        let node = name.clone();
        if id == self.cluster.local_id() {
            return Err(RemoveError::Myself { node });
        }
        if let Some(stored) = self.cluster.death_certificates().get(id) {
            let DeathCertificate { entered, until, .. } = stored.certificate;
            let time_since_contact = now.moment.since(entered);
            let remembered_for = until.since(now.moment);
            return Ok(RemovedNode { was: None, quiet: time_since_contact, keys: 0, remembered_for });
        }
        let Some(member) = self.member(id, now.moment) else { return Err(RemoveError::Unknown { node }) };
        if member.standing == MemberState::Live {
            return Err(RemoveError::Live { node });
        }
        let time_since_contact = self
            .cluster
            .endpoint(id)
            .map_or(Duration::ZERO, |endpoint| now.moment.since(endpoint.heartbeat_authored_at));
        let Some(certificate) = self.retention_rules().new_death_certificate(id, now.moment) else {
            return Err(RemoveError::Unknown { node });
        };
        self.forget_node(now, id, certificate);
        let remembered_for = self.retention_rules().death_certificate_lifetime();
        Ok(RemovedNode {
            was: Some(member.standing),
            quiet: time_since_contact,
            keys: member.keys,
            remembered_for,
        })
    }

    /// Forgets the nodes that have been unreachable or departed for longer than the retention time.
    pub(super) fn forget_expired_nodes(&mut self, now: Time) {
        // Once contact resumes, this node first has to ask what it has missed.
        if self.lifecycle.contact.is_cut_off && !planted!(ForgetsWhileCutOff) {
            self.lifecycle.forgets_from =
                now.moment + (HEARTBEAT_REQUEST_INTERVALS + 1) * self.config.interval;
        }
        for id in self.retention_rules().nodes_expiring_within(Duration::ZERO, now.moment) {
            if let Some(certificate) = self.retention_rules().new_death_certificate(id, now.moment) {
                self.forget_node(now, id, certificate);
            }
        }
    }

    /// Asks peers for the last heartbeats of the nodes that are about to be forgotten, which a partition or a pause
    /// may have hidden. The first death certificate applies everywhere, so the least informed node would otherwise
    /// decide when the whole cluster forgets.
    pub(super) fn request_last_heartbeats(&mut self, now: Time) {
        let lead_time = HEARTBEAT_REQUEST_INTERVALS * self.config.interval;
        let mut ids = self.retention_rules().nodes_expiring_within(lead_time, now.moment);
        self.rng.shuffle(&mut ids);
        ids.truncate(self.detector.local_health.scale_budget(MAX_HEARTBEAT_REQUESTS).max(1) as usize);
        for id in ids {
            self.detection_handler(now).request_later_heartbeat(id);
        }
    }

    /// Lets this node's sleep count towards forgetting the nodes that a long-running `peer` lists as unknown. Their
    /// death certificates have expired, so nothing else would remove them here.
    pub(super) fn confirm_long_absences(&mut self, peer: NodeId, digest_entries: &[DigestEntry]) {
        for entry in digest_entries.iter().filter(|entry| entry.known_revision().is_none()) {
            if self.retention_rules().has_run_for_forget_after(peer) {
                self.detector.may_have_run_until.remove(&entry.id);
            }
        }
    }

    /// Replaces all state about the known node `id` with its death `certificate`, emits an event and queues a
    /// rumor.
    pub(super) fn forget_node(&mut self, now: Time, id: NodeId, certificate: DeathCertificate) {
        let previous_digest_entry = self.cluster.digest_entry(id);
        let kind = EventKind::Forgotten { remembered_for: certificate.until.since(now.moment) };
        let event = outbox::build_event(&self.cluster, now.wall, id, kind);
        let remains = self.publisher_view(now).remains_of(id);
        if !self.cluster.forget_node(id, certificate, now.moment) {
            self.count_drop("full");
            return;
        }
        self.outbox.events.extend(event);
        self.detector.forget_node(id);
        self.health.forget_node(id);
        self.programs.forget_node(id, remains);
        self.paths.forget_node(id);
        let local_id = self.cluster.local_id();
        self.rumor_handler().queue_rumor(now, &previous_digest_entry, local_id);
    }

    /// Forgets the known incarnation of `sender` if it is no longer live and has an implausible generation, which only
    /// a wrong clock can have let in. It would hide the plausible generation to which `sender` has fallen back (G3).
    pub(super) fn forget_implausible_incarnation(&mut self, now: Time, sender: Sender) {
        let max_plausible = counter_plausibility::max_plausible_generation(now.wall);
        if self.cluster.endpoint(sender.id).is_some_and(|endpoint| endpoint.generation() > max_plausible)
            && self.cluster.member_state(sender.id) != Some(MemberState::Live)
            && let Some(certificate) = self.retention_rules().new_death_certificate(sender.id, now.moment)
        {
            // The certificate must not cover the sender's current generation.
            let generation = Generation(sender.heartbeat.generation.0.saturating_sub(1).max(1));
            let heartbeat = HeartbeatState { generation, heartbeat: Heartbeat(0) };
            self.forget_node(now, sender.id, DeathCertificate { heartbeat, ..certificate });
        }
    }

    /// Handles a peer's death certificate for a node that this node believes to be running. If the
    /// certificate records a graceful departure, the node chose to leave, so this node forgets it too.
    /// Otherwise the certificate counts as a report of failed probes, with the most weight that one peer's
    /// report can have.
    pub(super) fn on_death_certificate_for_known_node(&mut self, now: Time, from: NodeId, delta: &Delta) {
        let (id, DeltaSpan::Forgotten(relative_certificate)) = (delta.owner, &delta.span) else { return };
        let certificate = relative_certificate.to_local_time(now.moment);
        let Some(endpoint) = self.cluster.endpoint(id) else { return };
        if certificate.heartbeat.generation > endpoint.generation() {
            self.send_death_certificate_to_its_node(id, &certificate);
            // Otherwise this node has missed a whole incarnation, and no peer is left to report the failure.
            if self.detection_rules(now.moment).is_unsuspected(id) {
                self.detection_handler(now).owe_probe(id, now.moment);
            }
            return;
        }
        let member_state = self.cluster.member_state(id);
        let known_generation = endpoint.generation();
        if member_state == Some(MemberState::Live) && certificate.is_departure_in_generation(known_generation)
        {
            // The node announced this departure itself.
            self.detection_handler(now).on_leave(id);
            self.forget_node(now, id, certificate);
            return;
        }
        if member_state == Some(MemberState::Live)
            && certificate.covers_heartbeat(endpoint.heartbeat_state(), endpoint.heartbeat_authored_at)
        {
            let certificate_age = now.moment.since(certificate.entered);
            let heartbeat_entry = endpoint.heartbeat_entry(id, now.moment);
            let first_failure_age = certificate_age + self.config.patience_duration();
            self.merge_failure_evidence(
                now,
                from,
                &[Evidence {
                    heartbeat: heartbeat_entry,
                    since: first_failure_age,
                    until: certificate_age,
                    accusers: vec![(from, MAX_REPORTED_FAILURES)],
                }],
            );
        }
    }

    /// Sends the live node `id` the death certificate of one of its own incarnations, whose generation is
    /// higher than its current one. This happens after that node's clock went back. The node must then
    /// restart above the forgotten generation, and may have no other gossip partner to learn that from.
    fn send_death_certificate_to_its_node(&mut self, id: NodeId, certificate: &DeathCertificate) {
        if self.rounds.budget.repair_pulls == 0 {
            return;
        }
        let Some(address) = self.routes().address_to_try(id) else { return };
        self.rounds.budget.repair_pulls -= 1;
        let digest_entries = vec![DigestEntry::for_certificate(id, certificate.heartbeat)];
        let push = Push { summary: self.cluster.summary(), digest_entries, ..Push::default() };
        self.send_datagram(address, 0, Body::Push(push));
    }

    /// Refutes a death certificate for this node, by raising this node's heartbeat above the certificate's
    /// heartbeat and spreading a rumor. If no plausible heartbeat is high enough, arranges for a new
    /// incarnation to begin instead.
    pub(super) fn refute_removal(&mut self, now: Time, certificate_heartbeat: HeartbeatState) {
        let own_heartbeat = self.cluster.own_endpoint().heartbeat_state();
        if self.lifecycle.is_leaving() || certificate_heartbeat < own_heartbeat {
            return;
        }
        let max_heartbeat = counter_plausibility::max_plausible_heartbeat(now.wall, own_heartbeat.generation);
        if certificate_heartbeat.generation > own_heartbeat.generation
            || certificate_heartbeat.heartbeat >= max_heartbeat
        {
            self.local.owner.record_conflicting_generation(certificate_heartbeat.generation);
            return;
        }
        let local_id = self.cluster.local_id();
        let own_endpoint = self.cluster.own_endpoint_mut();
        own_endpoint.heartbeat = Heartbeat(certificate_heartbeat.heartbeat.0 + 1);
        own_endpoint.heartbeat_authored_at = now.moment;
        self.rumor_handler().queue_rumor(now, &DigestEntry::unknown(local_id), local_id);
    }
}

impl DeathCertificate {
    pub(super) fn to_forgotten_node(&self, now: Moment) -> ForgottenNode {
        ForgottenNode {
            name: self.name.clone(),
            generation: self.heartbeat.generation,
            heartbeat: Some(self.heartbeat.heartbeat)
                .filter(|heartbeat| *heartbeat != DigestEntry::DEPARTED_HEARTBEAT),
            forgotten_for: now.since(self.entered),
            remembered_for: self.until.since(now),
        }
    }
}
