//! Forgetting nodes: by command, after a long absence, or because other nodes did. And how a running node refutes that
//! it was forgotten.

use std::borrow::Cow;
use std::time::Duration;

use super::Gossiper;
use crate::programs::topic::topics::Topics;
use crate::protocol::failure::indirect::FULL_REPORT;
use crate::state::cluster::Cluster;
use crate::state::event::EventKind;
use crate::state::outbox;
use crate::types::bounds;
use crate::types::config::Config;
use crate::types::death_certificate::DeathCertificate;
use crate::types::delta::{Delta, Span};
use crate::types::digest_entry::DigestEntry;
use crate::types::name::{NodeId, NodeName};
use crate::types::snapshot::{Forgotten, MemberState};
use crate::types::time::{Moment, Time};
use crate::types::version::{Heartbeat, HeartbeatState};
use crate::wire::message::{Body, Evidence, Push};

/// What [`Gossiper::remove`] did.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Removed {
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
    pub(super) fn retention(&self) -> Retention<'_> {
        Retention { config: &self.config, cluster: &self.cluster }
    }

    /// Forgets a node that no longer runs: here, and everywhere as the death certificate spreads. If the node still
    /// runs, it joins again.
    ///
    /// # Errors
    /// The node is live, is this one, or is not known. Nothing has changed.
    pub fn remove(&mut self, now: Time, name: &NodeName) -> Result<Removed, RemoveError> {
        self.enter(now);
        let removed = self.remove_if_gone(now, name);
        self.settle(now);
        removed
    }

    fn remove_if_gone(&mut self, now: Time, name: &NodeName) -> Result<Removed, RemoveError> {
        let id = name.id();
        let node = name.clone();
        if id == self.cluster.me() {
            return Err(RemoveError::Myself { node });
        }
        if let Some(held) = self.cluster.certificates().get(id) {
            let DeathCertificate { entered, until, .. } = held.certificate;
            let quiet = now.moment.since(entered);
            let remembered_for = until.since(now.moment);
            return Ok(Removed { was: None, quiet, keys: 0, remembered_for });
        }
        let Some(member) = self.member(id, now.moment) else { return Err(RemoveError::Unknown { node }) };
        if member.standing == MemberState::Live {
            return Err(RemoveError::Live { node });
        }
        let quiet =
            self.cluster.endpoint(id).map_or(Duration::ZERO, |known| now.moment.since(known.authored));
        let Some(certificate) = self.retention().certificate_of(id, now.moment) else {
            return Err(RemoveError::Unknown { node });
        };
        self.forget(now, id, certificate);
        let remembered_for = self.retention().remembered_for();
        Ok(Removed { was: Some(member.standing), quiet, keys: member.keys, remembered_for })
    }

    /// Forgets nodes that have been gone for long.
    pub(super) fn forget_the_long_gone(&mut self, now: Time) {
        // A node that slept first hears what happened meanwhile.
        if self.detector.is_on_hold(now.moment) {
            return;
        }
        for id in self.retention().long_gone(now.moment) {
            if let Some(certificate) = self.retention().certificate_of(id, now.moment) {
                self.forget(now, id, certificate);
            }
        }
    }

    /// Forgets the known node `id`, and all that is believed of it.
    pub(super) fn forget(&mut self, now: Time, id: NodeId, certificate: DeathCertificate) {
        let before = self.cluster.line(id);
        let kind = EventKind::Forgotten { remembered_for: certificate.until.since(now.moment) };
        let said = outbox::event(&self.cluster, now.wall, id, kind);
        let open = Topics::open_at(&self.cluster, id);
        if !self.cluster.forget(id, certificate, now.moment) {
            return self.drop_for("full");
        }
        self.outbox.events.extend(said);
        self.detector.forget(id);
        self.programs.forget(id, open);
        self.round_trips.forget(id);
        self.contacts.forget(id);
        self.paths.forget(id);
        let me = self.cluster.me();
        self.rumor_handler().heat(now, &before, me);
    }

    /// Another node has forgotten a node that is believed to run here. If that node departed, this was its own
    /// decision, and it is forgotten here, too. Otherwise the certificate counts as much as the failed probes of one
    /// reporting node can.
    pub(super) fn hear_of_an_end(&mut self, now: Time, from: NodeId, delta: &Delta) {
        let (id, Span::Forgotten(told)) = (delta.owner, &delta.span) else { return };
        let certificate = told.heard(now.moment);
        let Some(known) = self.cluster.endpoint(id) else { return };
        if certificate.head.generation > known.generation() {
            return self.tell_of_its_end(id, &certificate);
        }
        let standing = self.cluster.standing(id);
        let known_life = known.generation();
        if standing == Some(MemberState::Live) && certificate.ends(known_life) {
            // The node itself said that it departed.
            self.see_off(now, id);
            return self.forget(now, id, certificate);
        }
        if standing == Some(MemberState::Live) && certificate.covers(known.head(), known.authored) {
            let until = now.moment.since(certificate.entered);
            let head = known.head_line(id, now.moment);
            let since = until + self.config.patience();
            self.hear_evidence(
                now,
                from,
                &[Evidence { head, since, until, accusers: vec![(from, FULL_REPORT)] }],
            );
        }
    }

    /// Tells the live node `id` that a later life of it was forgotten. Its clock went back, so it began in an earlier
    /// life, and has to begin another one above the forgotten life. It may gossip with no node but this one.
    fn tell_of_its_end(&mut self, id: NodeId, certificate: &DeathCertificate) {
        let Some(address) = self.routes().address_to_try(id).filter(|_| self.budget.repairs > 0) else {
            return;
        };
        self.budget.repairs -= 1;
        let lines = vec![DigestEntry::certified(id, certificate.head)];
        let push = Push { summary: self.cluster.summary(), lines, ..Push::default() };
        self.transmit(address, 0, Body::Push(push));
    }

    /// Another node has forgotten this node, which runs. This node raises its heartbeat above that of the death
    /// certificate, and tells all nodes.
    pub(super) fn hear_of_my_end(&mut self, now: Time, end: HeartbeatState) {
        let own = self.cluster.own().head();
        if self.farewell.is_some() || end < own {
            return;
        }
        let highest = bounds::highest_heartbeat(now.wall, own.generation);
        if end.generation > own.generation || end.heartbeat >= highest {
            return self.owner.hear_claim(end.generation);
        }
        let me = self.cluster.me();
        let state = self.cluster.own_mut();
        state.heartbeat = Heartbeat(end.heartbeat.0 + 1);
        state.authored = now.moment;
        self.rumor_handler().heat(now, &DigestEntry::unknown(me), me);
    }

    /// How long the death certificate of `id` is still kept, if there is one.
    #[must_use]
    pub fn remembers(&self, id: NodeId, now: Moment) -> Option<Duration> {
        self.cluster.certificates().get(id).map(|held| held.certificate.until.since(now))
    }

    /// The forgotten nodes whose death certificates are kept, sorted by name.
    #[must_use]
    pub fn forgotten(&self, now: Moment) -> Vec<Forgotten> {
        let mut forgotten: Vec<_> = self.cluster.certificates().all().map(|one| one.seen_at(now)).collect();
        forgotten.sort_by(|a, b| a.name.cmp(&b.name));
        forgotten
    }
}

impl DeathCertificate {
    fn seen_at(&self, now: Moment) -> Forgotten {
        Forgotten {
            name: self.name.clone(),
            generation: self.head.generation,
            heartbeat: Some(self.head.heartbeat).filter(|heartbeat| *heartbeat != DigestEntry::HIGHEST),
            forgotten_for: now.since(self.entered),
            remembered_for: self.until.since(now),
        }
    }
}

/// Answers when a node is forgotten, and how long its death certificate lasts.
pub(super) struct Retention<'a> {
    config: &'a Config,
    cluster: &'a Cluster,
}

impl Retention<'_> {
    fn long_gone(&self, now: Moment) -> Vec<NodeId> {
        let gone =
            [MemberState::Unreachable, MemberState::Departed].map(|standing| self.cluster.roll(standing));
        let is_over = |id: &NodeId| self.forgotten_in(*id, now).is_some_and(|left| left.is_zero());
        gone.concat().into_iter().filter(is_over).collect()
    }

    /// How long it takes until `id` is forgotten, if nothing is heard of it. `None` if it is live or not known.
    pub(super) fn forgotten_in(&self, id: NodeId, now: Moment) -> Option<Duration> {
        let endpoint = self.cluster.endpoint(id)?;
        let is_gone =
            matches!(endpoint.seat.standing(), Some(MemberState::Unreachable | MemberState::Departed));
        is_gone.then(|| self.config.forgets_after().saturating_sub(now.since(endpoint.authored)))
    }

    /// How long a death certificate lasts. Stale peers forget the node by themselves before it ends.
    fn remembered_for(&self) -> Duration {
        2 * self.config.forgets_after()
    }

    fn certificate_of(&self, id: NodeId, now: Moment) -> Option<DeathCertificate> {
        let endpoint = self.cluster.endpoint(id)?;
        let name = endpoint.name().clone();
        let head = endpoint.end();
        let head =
            if flaw!(Shortsighted) { HeartbeatState { heartbeat: Heartbeat(0), ..head } } else { head };
        let entered = if flaw!(Shortsighted) { now - self.remembered_for() } else { now };
        Some(DeathCertificate { name, head, entered, until: now + self.remembered_for() })
    }

    /// `delta`, which is changed only if it is a death certificate. That then ends no later than this node's own ones
    /// would.
    pub(super) fn bounded<'a>(&self, delta: &'a Delta) -> Cow<'a, Delta> {
        let longest = Moment::default() + self.remembered_for();
        match &delta.span {
            Span::Forgotten(certificate) if certificate.until > longest => {
                let certificate = DeathCertificate { until: longest, ..certificate.clone() };
                Cow::Owned(Delta::forgotten(delta.owner, certificate))
            }
            Span::Forgotten(_) | Span::After(_) | Span::Reset => Cow::Borrowed(delta),
        }
    }
}
