//! Connects health notices to the state machine. See [`crate::protocol::health`] for the design.

#[cfg(test)]
mod test_network;
#[cfg(test)]
mod tests;

use super::Gossiper;
use crate::protocol::health::handler::HealthNoticeHandler;
use crate::protocol::health::handler::schedule::TICKS_PER_INTERVAL;
use crate::types::snapshot::MemberState;
use crate::types::time::{Moment, Time};
use crate::wire::health_notice::{HealthNotice, NoticeBody};
use crate::wire::message::Body;
use crate::wire::transport::{DatagramMetadata, RejectedMessageError};

impl Gossiper {
    /// Returns the handler that sends and receives health notices, and updates the views.
    pub(super) fn health_notice_handler(&mut self) -> HealthNoticeHandler<'_> {
        HealthNoticeHandler {
            now: self.rounds.now,
            config: &self.config,
            cluster: &self.cluster,
            address_book: &self.paths.address_book,
            local_health: &self.detector.local_health,
            rtt_estimator: &self.paths.rtt_estimator,
            routes: self.paths.routes(self.rounds.now, &self.config, &self.cluster),
            has_joined: self.has_joined(),
            health: &mut self.health,
            needs: &mut self.transfers.needs,
            address_validator: &mut self.address_validator,
            outbox: &mut self.outbox,
        }
    }

    /// Handles a datagram like [`receive_datagram`](Self::receive_datagram), then its health notice, and records
    /// which of the versions that it announces are still missing.
    pub(super) fn receive_datagram_with_notice(
        &mut self,
        received: &DatagramMetadata,
        body: Body,
    ) -> Result<(), RejectedMessageError> {
        if !self.config.health_notices {
            return self.receive_datagram(received, body);
        }
        let announced = self.health_notice_handler().missing_announced_versions(received.sender, &body);
        let notice = body.health_notice().cloned();
        self.receive_datagram(received, body)?;
        for digest_entry in &announced {
            self.health_notice_handler().on_version_announced(received, digest_entry, false);
        }
        if let Some(notice) = notice
            && let Err(error) = self.receive_notice(received, notice)
        {
            // The message itself was accepted.
            self.count_drop(error.reason());
        }
        Ok(())
    }

    fn receive_notice(
        &mut self,
        received: &DatagramMetadata,
        notice: HealthNotice,
    ) -> Result<(), RejectedMessageError> {
        self.health_notice_handler().admit_notice(received, &notice)?;
        if let NoticeBody::Offer(revisions) = &*notice.body {
            self.check_own_digest_entry(received.now, revisions);
        }
        self.health_notice_handler().receive_admitted_notice(received, notice)
    }

    /// Sends the requests and offers that are due, and drops the views that are no longer needed.
    pub(super) fn advance_health_notices(&mut self, now: Time) {
        if now.moment >= self.health.next_tick_at {
            self.health.next_tick_at = now.moment + self.config.interval / TICKS_PER_INTERVAL;
            self.health.follow_up_count = 0;
            self.health_notice_handler().send_due_page_requests(now.moment);
            self.send_due_offers(now.moment);
            self.health_notice_handler().drop_unused_health_views(now.moment);
        }
    }

    /// Offers the views that are ahead of their replicas. Digests do not show them, so a node that hears of an
    /// owner only through this one would not know that it lags. The offers also reach the owner, which refutes
    /// versions that it never wrote.
    fn send_due_offers(&mut self, now: Moment) {
        let revisions = self.health_notice_handler().take_due_offers(now);
        if revisions.is_empty() {
            return;
        }
        // The rumor targets are fixed, and might all have health notices turned off.
        let mut targets = self.rumor_handler().rumor_targets();
        let partners = self.paths.address_book.gossip_partners_in_state(&self.cluster, MemberState::Live);
        let random_partner = self.rng.pick(&partners).filter(|id| !targets.contains(id));
        targets.extend(random_partner);
        for target in targets {
            self.health_notice_handler().send_notice_to_peer(target, 0, NoticeBody::Offer(revisions.clone()));
        }
    }
}
