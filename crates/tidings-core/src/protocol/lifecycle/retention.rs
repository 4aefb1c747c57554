//! Decides when an absent node is forgotten, and how long its death certificate lasts.

use std::borrow::Cow;
use std::time::Duration;

use crate::protocol::failure::detector_state::DetectorState;
use crate::state::cluster::Cluster;
use crate::state::cluster::endpoint_state::EndpointState;
use crate::types::config::Config;
use crate::types::death_certificate::DeathCertificate;
use crate::types::delta::{Delta, DeltaSpan, Introduction};
use crate::types::node_name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;
use crate::types::version::{Heartbeat, HeartbeatState};

/// The rules for when a node is forgotten and how long its death certificate lasts.
pub(crate) struct RetentionRules<'a> {
    pub config: &'a Config,
    pub cluster: &'a Cluster,
    pub detector: &'a DetectorState,
    pub forgets_from: Moment,
}

impl RetentionRules<'_> {
    pub(crate) fn nodes_expiring_within(&self, duration: Duration, now: Moment) -> Vec<NodeId> {
        let absent_members = [MemberState::Unreachable, MemberState::Departed]
            .map(|member_state| self.cluster.members_in(member_state));
        let is_expiring =
            |id: &NodeId| self.time_until_forgotten(*id, now).is_some_and(|remaining| remaining <= duration);
        absent_members.concat().into_iter().filter(is_expiring).collect()
    }

    /// Returns the time until node `id` is forgotten, unless a newer heartbeat arrives. Returns `None` if the
    /// node is live or unknown.
    pub(crate) fn time_until_forgotten(&self, id: NodeId, now: Moment) -> Option<Duration> {
        self.cluster.member_state(id).filter(|state| *state != MemberState::Live)?;
        let absence = now.since(self.detector.absent_since(self.cluster, id)?);
        Some(self.config.effective_forget_after().saturating_sub(absence).max(self.forgets_from.since(now)))
    }

    /// Returns how long a death certificate lasts. This is long enough for peers with stale state to forget
    /// the node on their own first.
    pub(crate) fn death_certificate_lifetime(&self) -> Duration {
        2 * self.config.effective_forget_after()
    }

    pub(crate) fn new_death_certificate(&self, id: NodeId, now: Moment) -> Option<DeathCertificate> {
        let endpoint = self.cluster.endpoint(id)?;
        let name = endpoint.name().clone();
        let heartbeat_state = endpoint.heartbeat_for_death_certificate();
        let heartbeat_state = if planted!(BackdatesDeathCertificate) {
            HeartbeatState { heartbeat: Heartbeat(0), ..heartbeat_state }
        } else {
            heartbeat_state
        };
        let issued_at =
            if planted!(BackdatesDeathCertificate) { now - self.death_certificate_lifetime() } else { now };
        Some(DeathCertificate {
            name,
            heartbeat: heartbeat_state,
            entered: issued_at,
            until: now + self.death_certificate_lifetime(),
        })
    }

    /// Returns `delta` unchanged, unless it is a death certificate that lasts longer than the certificates
    /// that this node issues. Such a certificate is shortened to the locally configured lifetime.
    pub(crate) fn cap_death_certificate_lifetime<'a>(&self, delta: &'a Delta) -> Cow<'a, Delta> {
        let max_expiry = Moment::default() + self.death_certificate_lifetime();
        match &delta.span {
            DeltaSpan::Forgotten(certificate) if certificate.until > max_expiry => {
                let certificate = DeathCertificate { until: max_expiry, ..certificate.clone() };
                Cow::Owned(Delta::forgotten(delta.owner, certificate))
            }
            DeltaSpan::Forgotten(_) | DeltaSpan::After(_) | DeltaSpan::Reset => Cow::Borrowed(delta),
        }
    }

    /// Returns whether the node `id` has run for `forget_after`, so that any node unknown to it is long gone.
    pub(crate) fn has_run_for_forget_after(&self, id: NodeId) -> bool {
        let rounds =
            self.cluster.endpoint(id).map(EndpointState::heartbeat_state).unwrap_or_default().heartbeat.0;
        let run_time = self.config.interval.saturating_mul(u32::try_from(rounds).unwrap_or(u32::MAX));
        run_time >= self.config.effective_forget_after()
    }

    /// Returns whether `delta` would add an unknown node whose last heartbeat is so old that the cluster has
    /// forgotten the node. A peer that was paused for days can still gossip about such a node.
    pub(crate) fn introduces_expired_node(&self, delta: &Delta) -> bool {
        let is_expired =
            |introduction: &Introduction| introduction.age >= self.config.effective_forget_after();
        delta.introduction.as_ref().is_some_and(is_expired)
            && self.cluster.endpoint(delta.owner).is_none()
            && !planted!(AcceptsExpiredIntroduction)
    }
}
