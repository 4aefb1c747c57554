//! Handles received health notices, and keeps the views in step with the replicas.
//!
//! A notice travels in a datagram of its own. Its exchange id is the token for
//! its destination, and a response echoes that id.

mod joining;
pub(crate) mod schedule;

use std::net::SocketAddr;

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
use crate::wire::message::Body;
use crate::wire::transport::{DatagramMetadata, RejectedMessageError};

/// Requests, serves and merges health notices, and keeps the views in step with the replicas.
pub(crate) struct HealthNoticeHandler<'a> {
    pub now: Moment,
    pub config: &'a Config,
    pub cluster: &'a Cluster,
    pub address_book: &'a AddressBook,
    pub local_health: &'a LocalHealth,
    pub rtt_estimator: &'a RttEstimator,
    pub routes: RouteTable<'a>,
    pub has_joined: bool,
    pub health: &'a mut HealthState,
    pub needs: &'a mut Needs,
    pub address_validator: &'a mut AddressValidator,
    pub outbox: &'a mut Outbox,
}

impl HealthNoticeHandler<'_> {
    pub(crate) fn receive_admitted_notice(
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
    pub(crate) fn admit_notice(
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

    pub(crate) fn health_revision(&self, id: NodeId) -> Option<Revision> {
        self.health.revision(self.cluster, id)
    }

    /// Returns whether a peer at `digest_entry` may have newer health keys of an owner that this node accepts.
    pub(crate) fn lacks_health_of(&self, digest_entry: &DigestEntry) -> bool {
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
    pub(crate) fn update_health_view<'a>(&mut self, id: NodeId, keys: impl Iterator<Item = &'a Key>) {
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

    pub(crate) fn send_notice_to_peer(&mut self, peer: NodeId, echo: u32, body: NoticeBody) {
        if let Some(address) = self.routes.sendable_address(peer).filter(|_| peer != self.cluster.local_id())
        {
            self.send_notice(address, echo, body);
        }
    }

    fn send_notice(&mut self, to: SocketAddr, echo: u32, body: NoticeBody) {
        let token = self.address_validator.rumor_token(to, self.now);
        let notice = HealthNotice { echo, body: Box::new(body) };
        self.outbox.send_datagram(self.cluster, to, token, Body::HealthNotice(notice));
    }
}
