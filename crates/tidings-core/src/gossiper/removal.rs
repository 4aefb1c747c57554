//! Forgetting nodes: by command, after a long absence, or because other nodes did. And how a running node refutes that
//! it was forgotten.

use std::borrow::Cow;
use std::time::Duration;

use super::Gossiper;
use crate::programs::topic::state::TopicsState;
use crate::protocol::failure::indirect_probes::MAX_REPORTED_FAILURES;
use crate::state::cluster::Cluster;
use crate::state::event::EventKind;
use crate::state::outbox;
use crate::types::config::Config;
use crate::types::death_certificate::DeathCertificate;
use crate::types::delta::{Delta, DeltaSpan};
use crate::types::digest_entry::DigestEntry;
use crate::types::name::{NodeId, NodeName};
use crate::types::plausibility;
use crate::types::snapshot::{ForgottenNode, MemberState};
use crate::types::time::{Moment, Time};
use crate::types::version::{Heartbeat, HeartbeatState};
use crate::wire::message::{Body, Evidence, Push};

/// What [`Gossiper::remove`] did.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemovedNode {
    /// What was believed of the node. `None` if it was forgotten before.
    pub was: Option<MemberState>,
    /// How long ago the last contact with it was.
    pub quiet: Duration,
    /// How many of its keys are no longer shared.
    pub keys: usize,
    /// How long its death certificate is kept.
    pub remembered_for: Duration,
}

/// Why a node is not removed. Nothing has changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RemoveError {
    /// No node of that name is known.
    #[error("no node named {node} is known here")]
    Unknown {
        /// The name.
        node: NodeName,
    },
    /// The node to remove is the one that was asked.
    #[error("{node} is the node that was asked: to take it out of the cluster, let it leave")]
    Myself {
        /// The name.
        node: NodeName,
    },
    /// The node is live here, and would refute its removal.
    #[error("{node} is live, and would be back at once: stop it, or let it leave")]
    Live {
        /// The name.
        node: NodeName,
    },
}

impl Gossiper {
    /// Returns the rules for forgetting nodes.
    pub(super) fn retention_rules(&self) -> RetentionRules<'_> {
        RetentionRules { config: &self.config, cluster: &self.cluster }
    }

    /// Forgets a node that no longer runs: here, and everywhere as the death certificate spreads. If the node still
    /// runs, it joins again.
    ///
    /// # Errors
    /// The node is live, is this one, or is not known. Nothing has changed.
    pub fn remove(&mut self, now: Time, name: &NodeName) -> Result<RemovedNode, RemoveError> {
        self.begin_call(now);
        let removed = self.remove_if_gone(now, name);
        self.end_call(now);
        removed
    }

    fn remove_if_gone(&mut self, now: Time, name: &NodeName) -> Result<RemovedNode, RemoveError> {
        let id = name.id();
        let node = name.clone();
        if id == self.cluster.local_id() {
            return Err(RemoveError::Myself { node });
        }
        if let Some(held) = self.cluster.certificates().get(id) {
            let DeathCertificate { entered, until, .. } = held.certificate;
            let quiet = now.moment.since(entered);
            let remembered_for = until.since(now.moment);
            return Ok(RemovedNode { was: None, quiet, keys: 0, remembered_for });
        }
        let Some(member) = self.member(id, now.moment) else { return Err(RemoveError::Unknown { node }) };
        if member.standing == MemberState::Live {
            return Err(RemoveError::Live { node });
        }
        let quiet = self
            .cluster
            .endpoint(id)
            .map_or(Duration::ZERO, |known| now.moment.since(known.heartbeat_authored_at));
        let Some(certificate) = self.retention_rules().new_certificate(id, now.moment) else {
            return Err(RemoveError::Unknown { node });
        };
        self.forget_node(now, id, certificate);
        let remembered_for = self.retention_rules().certificate_lifetime();
        Ok(RemovedNode { was: Some(member.standing), quiet, keys: member.keys, remembered_for })
    }

    /// Forgets nodes that have been gone for long.
    pub(super) fn forget_expired_nodes(&mut self, now: Time) {
        // A node that slept first hears what happened meanwhile.
        if self.detector.are_verdicts_suspended(now.moment) {
            return;
        }
        for id in self.retention_rules().expired_nodes(now.moment) {
            if let Some(certificate) = self.retention_rules().new_certificate(id, now.moment) {
                self.forget_node(now, id, certificate);
            }
        }
    }

    /// Forgets the known node `id`, and all that is believed of it.
    pub(super) fn forget_node(&mut self, now: Time, id: NodeId, certificate: DeathCertificate) {
        let before = self.cluster.digest_entry(id);
        let kind = EventKind::Forgotten { remembered_for: certificate.until.since(now.moment) };
        let said = outbox::build_event(&self.cluster, now.wall, id, kind);
        let open = TopicsState::unfinished_topics(&self.cluster, id);
        if !self.cluster.forget_node(id, certificate, now.moment) {
            return self.count_drop("full");
        }
        self.outbox.events.extend(said);
        self.detector.forget_node(id);
        self.programs.forget_node(id, open);
        self.round_trips.forget_node(id);
        self.contacts.forget_node(id);
        self.path_mtus.forget_node(id);
        let me = self.cluster.local_id();
        self.rumor_handler().queue_rumor(now, &before, me);
    }

    /// Another node has forgotten a node that is believed to run here. If that node departed, this was its own
    /// decision, and it is forgotten here, too. Otherwise the certificate counts as much as the failed probes of one
    /// reporting node can.
    pub(super) fn on_certificate_for_known_node(&mut self, now: Time, from: NodeId, delta: &Delta) {
        let (id, DeltaSpan::Forgotten(told)) = (delta.owner, &delta.span) else { return };
        let certificate = told.to_local_time(now.moment);
        let Some(known) = self.cluster.endpoint(id) else { return };
        if certificate.head.generation > known.generation() {
            return self.send_certificate_to_subject(id, &certificate);
        }
        let standing = self.cluster.member_state(id);
        let known_life = known.generation();
        if standing == Some(MemberState::Live) && certificate.is_departure_in_generation(known_life) {
            // The node itself said that it departed.
            self.on_leave(now, id);
            return self.forget_node(now, id, certificate);
        }
        if standing == Some(MemberState::Live)
            && certificate.covers_heartbeat(known.heartbeat_state(), known.heartbeat_authored_at)
        {
            let until = now.moment.since(certificate.entered);
            let head = known.heartbeat_entry(id, now.moment);
            let since = until + self.config.patience_duration();
            self.merge_evidence(
                now,
                from,
                &[Evidence { head, since, until, accusers: vec![(from, MAX_REPORTED_FAILURES)] }],
            );
        }
    }

    /// Tells the live node `id` that a later life of it was forgotten. Its clock went back, so it began in an earlier
    /// life, and has to begin another one above the forgotten life. It may gossip with no node but this one.
    fn send_certificate_to_subject(&mut self, id: NodeId, certificate: &DeathCertificate) {
        let Some(address) = self.routes().address_to_try(id).filter(|_| self.round_budget.repair_pulls > 0)
        else {
            return;
        };
        self.round_budget.repair_pulls -= 1;
        let lines = vec![DigestEntry::for_certificate(id, certificate.head)];
        let push = Push { summary: self.cluster.summary(), lines, ..Push::default() };
        self.send_datagram(address, 0, Body::Push(push));
    }

    /// Another node has forgotten this node, which runs. This node raises its heartbeat above that of the death
    /// certificate, and tells all nodes.
    pub(super) fn refute_removal(&mut self, now: Time, end: HeartbeatState) {
        let own = self.cluster.own_endpoint().heartbeat_state();
        if self.leave_state.is_some() || end < own {
            return;
        }
        let highest = plausibility::max_plausible_heartbeat(now.wall, own.generation);
        if end.generation > own.generation || end.heartbeat >= highest {
            return self.owner.record_generation_claim(end.generation);
        }
        let me = self.cluster.local_id();
        let state = self.cluster.own_endpoint_mut();
        state.heartbeat = Heartbeat(end.heartbeat.0 + 1);
        state.heartbeat_authored_at = now.moment;
        self.rumor_handler().queue_rumor(now, &DigestEntry::unknown(me), me);
    }

    /// How long the death certificate of `id` is still kept, if there is one.
    #[must_use]
    pub fn certificate_ttl(&self, id: NodeId, now: Moment) -> Option<Duration> {
        self.cluster.certificates().get(id).map(|held| held.certificate.until.since(now))
    }

    /// The forgotten nodes whose death certificates are kept, sorted by name.
    #[must_use]
    pub fn forgotten_nodes(&self, now: Moment) -> Vec<ForgottenNode> {
        let mut forgotten: Vec<_> =
            self.cluster.certificates().iter().map(|one| one.to_forgotten_node(now)).collect();
        forgotten.sort_by(|a, b| a.name.cmp(&b.name));
        forgotten
    }
}

impl DeathCertificate {
    fn to_forgotten_node(&self, now: Moment) -> ForgottenNode {
        ForgottenNode {
            name: self.name.clone(),
            generation: self.head.generation,
            heartbeat: Some(self.head.heartbeat)
                .filter(|heartbeat| *heartbeat != DigestEntry::DEPARTED_HEARTBEAT),
            forgotten_for: now.since(self.entered),
            remembered_for: self.until.since(now),
        }
    }
}

/// Answers when a node is forgotten, and how long its death certificate lasts.
pub(super) struct RetentionRules<'a> {
    config: &'a Config,
    cluster: &'a Cluster,
}

impl RetentionRules<'_> {
    fn expired_nodes(&self, now: Moment) -> Vec<NodeId> {
        let gone = [MemberState::Unreachable, MemberState::Departed]
            .map(|standing| self.cluster.members_in(standing));
        let is_over = |id: &NodeId| self.time_until_forgotten(*id, now).is_some_and(|left| left.is_zero());
        gone.concat().into_iter().filter(is_over).collect()
    }

    /// How long it takes until `id` is forgotten, if nothing is heard of it. `None` if it is live or not known.
    pub(super) fn time_until_forgotten(&self, id: NodeId, now: Moment) -> Option<Duration> {
        let endpoint = self.cluster.endpoint(id)?;
        let is_gone = matches!(
            endpoint.list_position.member_state(),
            Some(MemberState::Unreachable | MemberState::Departed)
        );
        is_gone.then(|| {
            self.config.effective_forget_after().saturating_sub(now.since(endpoint.heartbeat_authored_at))
        })
    }

    /// How long a death certificate lasts. Stale peers forget the node by themselves before it ends.
    fn certificate_lifetime(&self) -> Duration {
        2 * self.config.effective_forget_after()
    }

    fn new_certificate(&self, id: NodeId, now: Moment) -> Option<DeathCertificate> {
        let endpoint = self.cluster.endpoint(id)?;
        let name = endpoint.name().clone();
        let head = endpoint.certificate_heartbeat();
        let head = if planted!(BackdatesDeathCertificate) {
            HeartbeatState { heartbeat: Heartbeat(0), ..head }
        } else {
            head
        };
        let entered =
            if planted!(BackdatesDeathCertificate) { now - self.certificate_lifetime() } else { now };
        Some(DeathCertificate { name, head, entered, until: now + self.certificate_lifetime() })
    }

    /// `delta`, which is changed only if it is a death certificate. That then ends no later than this node's own ones
    /// would.
    pub(super) fn cap_certificate_lifetime<'a>(&self, delta: &'a Delta) -> Cow<'a, Delta> {
        let longest = Moment::default() + self.certificate_lifetime();
        match &delta.span {
            DeltaSpan::Forgotten(certificate) if certificate.until > longest => {
                let certificate = DeathCertificate { until: longest, ..certificate.clone() };
                Cow::Owned(Delta::forgotten(delta.owner, certificate))
            }
            DeltaSpan::Forgotten(_) | DeltaSpan::After(_) | DeltaSpan::Reset => Cow::Borrowed(delta),
        }
    }
}
