//! Handles received health notices, and keeps the views in step with the replicas.
//!
//! See [`crate::protocol::health`] for the design. A notice travels on an empty ACK2, which earlier releases
//! accept and ignore. Its exchange id is the token for its destination, and a response echoes that id.

mod joining;
mod schedule;
#[cfg(test)]
mod test_network;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;

use super::Gossiper;
use crate::protocol::digest::sender_digest_entry;
use crate::protocol::failure::local_health::LocalHealth;
use crate::protocol::health::pages;
use crate::protocol::health::state::HealthState;
use crate::protocol::peers::address_book::AddressBook;
use crate::protocol::peers::address_validation::AddressValidator;
use crate::protocol::peers::route_table::RouteTable;
use crate::protocol::peers::rtt::RttEstimator;
use crate::protocol::transfer::needs::Needs;
use crate::state::cluster::Cluster;
use crate::state::outbox::Outbox;
use crate::types::config::Config;
use crate::types::counter_plausibility;
use crate::types::digest_entry::DigestEntry;
use crate::types::key_value::{Entry, Key};
use crate::types::node_name::NodeId;
use crate::types::state_size::StateSize;
use crate::types::time::{Moment, Time};
use crate::types::version::Revision;
use crate::wire::health_notice::{HealthNotice, MAX_NOTICE_DATAGRAM, NoticeBody, Page, PageRequest};
use crate::wire::message::{Body, DeltaBatch};
use crate::wire::transfer_section::TransferSection;
use crate::wire::transport::{DatagramMetadata, RejectedMessageError};

impl Gossiper {
    /// Returns the handler that sends and receives health notices, and updates the views.
    pub(super) fn health_notice_handler(&mut self) -> HealthNoticeHandler<'_> {
        HealthNoticeHandler {
            now: self.schedule.now,
            config: &self.config,
            cluster: &self.cluster,
            address_book: &self.address_book,
            local_health: &self.detector.local_health,
            rtt_estimator: &self.rtt_estimator,
            routes: RouteTable {
                now: self.schedule.now,
                config: &self.config,
                cluster: &self.cluster,
                address_book: &self.address_book,
                overridden_addresses: &self.overridden_addresses,
                path_mtus: &self.path_mtus,
            },
            has_joined: self.has_joined(),
            health: &mut self.health,
            needs: &mut self.needs,
            address_validator: &mut self.address_validator,
            outbox: &mut self.outbox,
        }
    }

    /// Handles a datagram like [`receive_datagram`](Self::receive_datagram), then its `notice`, and records
    /// which of the versions that it announces are still missing.
    pub(super) fn receive_datagram_with_notice(
        &mut self,
        received: &DatagramMetadata,
        body: Body,
        notice: Option<HealthNotice>,
        transfer: Option<&TransferSection>,
    ) -> Result<(), RejectedMessageError> {
        if !self.extended_config.health_notices {
            return self.receive_datagram(received, body, transfer);
        }
        let announced = self.health_notice_handler().missing_announced_versions(received.sender, &body);
        let notice = notice.filter(|_| matches!(body, Body::Ack(_) | Body::Ack2(_)));
        self.receive_datagram(received, body, transfer)?;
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
}

/// Requests, serves and merges health notices, and keeps the views in step with the replicas.
pub(super) struct HealthNoticeHandler<'a> {
    now: Moment,
    config: &'a Config,
    cluster: &'a Cluster,
    address_book: &'a AddressBook,
    local_health: &'a LocalHealth,
    rtt_estimator: &'a RttEstimator,
    routes: RouteTable<'a>,
    has_joined: bool,
    health: &'a mut HealthState,
    needs: &'a mut Needs,
    address_validator: &'a mut AddressValidator,
    outbox: &'a mut Outbox,
}

impl HealthNoticeHandler<'_> {
    fn receive_admitted_notice(
        &mut self,
        received: &DatagramMetadata,
        notice: HealthNotice,
    ) -> Result<(), RejectedMessageError> {
        let &DatagramMetadata { now, source_address: from, sender, exchange_id, .. } = received;
        match *notice.body {
            NoticeBody::Offer(revisions) => {
                for revision in &revisions {
                    self.on_version_announced(received, revision, true);
                }
            }
            NoticeBody::Ahead(changes) => self.await_changes_to_join(received, &changes),
            NoticeBody::Request(request) => {
                self.address_validator.validate_with_rumor_token(from, notice.echo, now.moment);
                self.serve_pages(received, request);
            }
            NoticeBody::Page(page) => self.receive_page(received, page)?,
            NoticeBody::Preview { revision, entries } => self.receive_preview(now, &revision, entries)?,
            NoticeBody::ReceiptRequest => {
                self.on_version_announced(received, &sender_digest_entry(sender), true);
                if let Some((generation, max)) = self.health_revision(sender.id) {
                    let receipt = NoticeBody::Receipt(DigestEntry { id: sender.id, generation, max });
                    self.send_notice(from, exchange_id, receipt);
                }
            }
            NoticeBody::Receipt(DigestEntry { id, generation, max }) => {
                let own_endpoint = self.cluster.own_endpoint();
                if id == self.cluster.local_id()
                    && generation == own_endpoint.generation()
                    && max <= own_endpoint.max_version()
                {
                    self.health.receipts.insert(sender.id, (generation, max));
                }
            }
        }
        Ok(())
    }

    /// Charges a request to its source's rate limit, and checks that a response comes from a peer that receives
    /// this node's datagrams.
    fn admit_notice(
        &mut self,
        received: &DatagramMetadata,
        notice: &HealthNotice,
    ) -> Result<(), RejectedMessageError> {
        let now = received.now.moment;
        match *notice.body {
            NoticeBody::Offer(_) | NoticeBody::Request(_) | NoticeBody::ReceiptRequest => {
                let is_within_limit =
                    self.address_validator.try_charge_rate_limit(received.source_address, 1, now);
                is_within_limit.then_some(()).ok_or(RejectedMessageError::Flood)
            }
            // The ACK that carried the notice has answered an exchange of this node.
            NoticeBody::Ahead(_) => Ok(()),
            NoticeBody::Page(_) | NoticeBody::Preview { .. } | NoticeBody::Receipt(_) => {
                let address = self.routes.sendable_address(received.sender.id);
                let token = address.map(|address| self.address_validator.rumor_token(address, now));
                (token == Some(notice.echo)).then_some(()).ok_or(RejectedMessageError::Unsolicited)
            }
        }
    }

    fn serve_pages(&mut self, received: &DatagramMetadata, mut request: PageRequest) {
        let &DatagramMetadata { now, source_address: from, exchange_id, .. } = received;
        let id = request.revision.id;
        let Some(endpoint) = self.cluster.endpoint(id) else { return };
        if self.health_revision(id) <= request.revision.known_revision() {
            return;
        }
        // An unvalidated address gets one short page. Its request for the next one validates it.
        let is_validated = self.address_validator.is_validated(from, now.moment);
        if !is_validated {
            request.page_count = 1;
        }
        let reply_allowance =
            self.address_validator.max_response_bytes(from, received.datagram_len, now.moment);
        let max_bytes = reply_allowance.min(self.config.datagram).min(MAX_NOTICE_DATAGRAM);
        let owner_address = self.health.owner_address(self.cluster, id);
        let view = &self.health.track(id, endpoint.replica(), now.moment).view;
        let mut response = pages::respond(view, owner_address, &request, now.moment, max_bytes);
        if !is_validated {
            response.truncate(1);
        }
        self.health.collect_changes(id);
        // Neighbours may have nobody else who could pass a listing on to them.
        if self.rtt_estimator.congestion.is_own_link_full()
            && !self.address_book.has_neighbours()
            && !self.health.page_pacing.admit(
                received.sender.id,
                &response,
                request.cursor.is_none(),
                now.moment,
            )
        {
            return;
        }
        for body in response {
            self.send_notice(from, exchange_id, body);
        }
    }

    fn receive_page(
        &mut self,
        received: &DatagramMetadata,
        mut page: Page,
    ) -> Result<(), RejectedMessageError> {
        let id = page.revision.id;
        if !self.prepare_to_merge(received.now, &page.revision, &mut page.entries)? {
            return Ok(());
        }
        let limits = self.health_view_limits(2);
        let Some(owner) = self.health.owners.get_mut(&id) else { return Ok(()) };
        if let Some(address) = page.owner_address {
            owner.listed_address = Some((page.revision.generation, address));
        }
        let next_cursor = owner.assembler.receive(&mut owner.view, received.sender.id, page, limits);
        self.on_notice_merged(received.now, id);
        if let Some(cursor) = next_cursor {
            self.continue_listing(received, id, cursor);
        }
        Ok(())
    }

    fn receive_preview(
        &mut self,
        now: Time,
        revision: &DigestEntry,
        mut entries: Vec<(Key, Entry)>,
    ) -> Result<(), RejectedMessageError> {
        if self.prepare_to_merge(now, revision, &mut entries)?
            && let Some(owner) = self.health.owners.get_mut(&revision.id)
            && owner.view.store().generation() == revision.generation
        {
            for (key, entry) in &entries {
                owner.view.merge(key, entry);
            }
            self.on_notice_merged(now, revision.id);
        }
        Ok(())
    }

    /// Checks the `entries` that a peer at `revision` has sent, moves their expiry times to the local clock, and
    /// creates their owner's view. Returns whether they may be news, and the view has space for them.
    fn prepare_to_merge(
        &mut self,
        now: Time,
        revision: &DigestEntry,
        entries: &mut [(Key, Entry)],
    ) -> Result<bool, RejectedMessageError> {
        let max_version = counter_plausibility::max_plausible_version(now.wall);
        if !counter_plausibility::is_plausible_digest_entry(now.wall, revision)
            || entries.iter().any(|(_, entry)| entry.version > max_version)
        {
            return Err(RejectedMessageError::Unbelievable);
        }
        let Some(endpoint) = self.cluster.endpoint(revision.id).filter(|_| self.lacks_health_of(revision))
        else {
            return Ok(false);
        };
        for (_, entry) in entries {
            *entry = entry.to_local_time(now.moment);
        }
        let limits = self.health_view_limits(2);
        let has_space = self.health.track(revision.id, endpoint.replica(), now.moment).view.shrink_to(limits);
        self.health.collect_changes(revision.id);
        Ok(has_space)
    }

    fn health_revision(&self, id: NodeId) -> Option<Revision> {
        self.health.revision(self.cluster, id)
    }

    /// Returns whether a peer at `digest_entry` may have newer health keys of an owner that this node accepts.
    fn lacks_health_of(&self, digest_entry: &DigestEntry) -> bool {
        let id = digest_entry.id;
        self.health_revision(id).is_some_and(|held| Some(held) < digest_entry.replica_revision())
            && id != self.cluster.local_id()
            && !self.needs.is_rejected_locally(id)
    }

    /// Returns a multiple of an owner's size limits. Notices may fill a view to twice these limits, which is the
    /// size of the largest replica. Deltas may add as much again.
    fn health_view_limits(&self, factor: usize) -> StateSize {
        StateSize {
            keys: self.config.max_keys.saturating_mul(factor),
            bytes: self.config.max_bytes.saturating_mul(factor),
        }
    }

    /// Updates the view of owner `id`, if there is one, after `keys` were written to its replica.
    pub(super) fn update_health_view<'a>(&mut self, id: NodeId, keys: impl Iterator<Item = &'a Key>) {
        let limits = self.health_view_limits(4);
        let Some(owner) = self.health.owners.get_mut(&id) else { return };
        let Some(endpoint) = self.cluster.endpoint(id) else { return };
        owner.view.follow_replica(endpoint.replica(), keys);
        if endpoint.has_departed() && endpoint.generation() == owner.view.store().generation() {
            owner.view.drop_ephemeral_values();
        }
        if !owner.view.shrink_to(limits) {
            self.health.untrack(id, endpoint.replica());
        }
        self.health.collect_changes(id);
    }

    pub(super) fn send_notice_to_peer(&mut self, peer: NodeId, echo: u32, body: NoticeBody) {
        if let Some(address) = self.routes.sendable_address(peer).filter(|_| peer != self.cluster.local_id())
        {
            self.send_notice(address, echo, body);
        }
    }

    fn send_notice(&mut self, to: SocketAddr, echo: u32, body: NoticeBody) {
        let token = self.address_validator.rumor_token(to, self.now);
        let notice = HealthNotice { echo, body: Box::new(body) };
        self.outbox.send_with_notice(
            self.cluster,
            to,
            token,
            Body::Ack2(DeltaBatch::default()),
            Some(notice),
        );
    }
}
