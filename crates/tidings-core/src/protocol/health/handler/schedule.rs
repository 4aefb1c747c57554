//! Notices that this node lags behind an owner, and sends requests and offers at a bounded rate.

use std::time::Duration;

use super::HealthNoticeHandler;
use crate::protocol::digest::sender_digest_entry;
use crate::types::counter_plausibility;
use crate::types::delta::Delta;
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::{Moment, Time};
use crate::wire::health_notice::{
    Cursor, MAX_OFFERED_OWNERS, MAX_PAGES_PER_REQUEST, NoticeBody, PageRequest,
};
use crate::wire::message::{Body, Sender};
use crate::wire::transport::DatagramMetadata;
pub(crate) const TICKS_PER_INTERVAL: u32 = 8;
/// The maximum number of requests that a tick sends, and also of those that responses prompt between two ticks.
const MAX_REQUESTS_PER_TICK: u32 = 4;
/// The number of pages for the first request of a tick, if it begins a listing. The others ask for one page,
/// because timers do not slow down when the link is full.
const INITIAL_PAGE_COUNT: u8 = 3;
/// The number of gossip intervals between requests about an owner without health keys. They can only find a first
/// registration, and would burden an overloaded cluster that has no services.
const EMPTY_OWNER_POLL_INTERVALS: u32 = 3;
/// How often a change is offered in quick succession, in case offers are lost.
const QUICK_OFFERS: u8 = 3;
/// The number of gossip intervals between later offers.
const OFFER_INTERVALS: u32 = 2;
/// The number of gossip intervals for which an unused view is kept, so that views are rarely built.
const VIEW_LINGER_INTERVALS: u32 = 30;
const LARGE_REPLICA_BYTES: usize = 32 * 1024;

impl HealthNoticeHandler<'_> {
    fn health_poll_period(&self) -> Duration {
        2 * (self.config.interval / TICKS_PER_INTERVAL)
    }

    /// Returns whether a view has shown that owner `id` has no instance that could fail or recover.
    fn has_no_health_keys(&self, id: NodeId) -> bool {
        let owner = self.health.owners.get(&id);
        owner.is_some_and(|owner| owner.view.store().entries().len() == 0 && owner.assembler.is_idle())
    }

    fn health_poll_delay(&self, id: NodeId) -> Duration {
        if self.has_no_health_keys(id) {
            EMPTY_OWNER_POLL_INTERVALS * self.config.interval
        } else {
            self.health_poll_period()
        }
    }

    /// Returns the versions that the sender of a message holds, and that lookups on this node lack. A node that
    /// is joining answers no lookups, so it does not fetch registrations twice.
    pub(crate) fn missing_announced_versions(&self, sender: Sender, body: &Body) -> Vec<DigestEntry> {
        let (digest_entries, oversized, deltas): (&[DigestEntry], &[DigestEntry], &[Delta]) = match body {
            _ if !self.has_joined => return Vec::new(),
            // No ACK2 follows a pull, so lacking its versions is not a sign of a backlog.
            Body::Syn(syn) if syn.is_pull => return Vec::new(),
            Body::Syn(syn) => (&syn.digest_entries, &[], &[]),
            Body::Ack(ack) => (&ack.digest_entries, &ack.oversized, &ack.deltas),
            Body::HealthNotice(_) | Body::Transfer(_) => (&[], &[], &[]),
            Body::Ack2(batch) => (&[], &batch.oversized, &batch.deltas),
            Body::Push(push) => (&push.digest_entries, &push.oversized, &push.deltas),
            Body::Rumor(rumor) => (&rumor.digest_entries, &[], &rumor.deltas),
            Body::RumorRequest(_)
            | Body::Piece(_)
            | Body::FetchPieces(_)
            | Body::IndirectProbe(_)
            | Body::ProbeReport(_) => (&[], &[], &[]),
            Body::Refusal(_)
            | Body::Fetch(_)
            | Body::NameQuery(_)
            | Body::NameQueryResponse(_)
            | Body::Reply(_)
            | Body::Receipt(_)
            | Body::ConnectivityCheck(_)
            | Body::ConnectivityResponse(_)
            | Body::Watch
            | Body::Unwatch => return Vec::new(),
        };
        let delta_entries = deltas.iter().map(|delta| DigestEntry { max: delta.max, ..delta.digest_entry() });
        let announced = digest_entries
            .iter()
            .chain(oversized)
            .copied()
            .chain(delta_entries)
            .chain([sender_digest_entry(sender)]);
        announced.filter(|digest_entry| self.lacks_health_of(digest_entry)).collect()
    }

    /// Records that the sender of `received` holds `digest_entry`. `is_overdue` says that ordinary gossip has
    /// already had its time to deliver that version.
    pub(crate) fn on_version_announced(
        &mut self,
        received: &DatagramMetadata,
        digest_entry: &DigestEntry,
        is_overdue: bool,
    ) {
        let &DatagramMetadata { now, sender, .. } = received;
        if !self.lacks_health_of(digest_entry)
            || !counter_plausibility::is_plausible_digest_entry(now.wall, digest_entry)
            || !self.address_book.can_gossip_with(sender.id)
            || self.cluster.endpoint(sender.id).is_none()
            || planted!(HealthWaitsBehindBacklog)
        {
            return;
        }
        let id = digest_entry.id;
        let expects_backlog = self.is_health_view_ahead(id) || self.replaces_large_replica(digest_entry);
        let is_due = is_overdue || expects_backlog && !self.has_no_health_keys(id);
        let due_at = if is_due { now.moment } else { now.moment + self.health_poll_delay(id) };
        if !self.needs.has_health_polls() && !self.health.has_pending_offers {
            let first_tick_at = due_at.min(now.moment + self.health_poll_period());
            self.health.next_tick_at = self.health.next_tick_at.max(first_tick_at);
        }
        self.needs.poll_health(sender.id, digest_entry, due_at);
    }

    /// Returns whether `announced` is a restart whose transfer is about to fill the link, if that link is slow.
    fn replaces_large_replica(&self, announced: &DigestEntry) -> bool {
        self.cluster.endpoint(announced.id).is_some_and(|endpoint| {
            endpoint.generation() < announced.generation && endpoint.replica().bytes() > LARGE_REPLICA_BYTES
        })
    }

    fn is_health_view_ahead(&self, id: NodeId) -> bool {
        let replica = self.cluster.endpoint(id).map(|endpoint| endpoint.replica());
        self.health.view(id).zip(replica).is_some_and(|(view, replica)| view.is_ahead_of(replica))
    }

    /// Records a response about owner `id`, and schedules offers if it has changed a key or shows a restart.
    pub(super) fn on_notice_merged(&mut self, now: Time, id: NodeId) {
        self.needs.on_health_response(id);
        if let Some(trusted) = self.health.trusted_revision(self.cluster, id) {
            self.needs.on_health_revision(id, trusted);
        }
        // Nobody can pass on a large state before all of it has arrived, so rumors do not tell of such a restart.
        let is_large_restart = self.health_revision(id).is_some_and(|(generation, max)| {
            self.replaces_large_replica(&DigestEntry { id, generation, max })
        });
        if (self.health.collect_changes(id) || is_large_restart)
            && let Some(owner) = self.health.owners.get_mut(&id)
        {
            owner.next_offer_at = now.moment;
            owner.quick_offers = QUICK_OFFERS;
            self.health.has_pending_offers = true;
        }
    }

    /// Asks the sender of `received` for the pages from `cursor` on. Beyond the budget, the next poll does.
    pub(super) fn continue_listing(&mut self, received: &DatagramMetadata, id: NodeId, cursor: Cursor) {
        if self.health.follow_up_count < MAX_REQUESTS_PER_TICK {
            self.health.follow_up_count += 1;
            let request = self.page_request(id, Some(cursor), MAX_PAGES_PER_REQUEST);
            self.send_notice_to_peer(received.sender.id, received.exchange_id, request);
        }
    }

    fn page_request(&self, id: NodeId, cursor: Option<Cursor>, page_count: u8) -> NoticeBody {
        let (generation, max) = self.health_revision(id).unwrap_or_default();
        NoticeBody::Request(PageRequest { revision: DigestEntry { id, generation, max }, page_count, cursor })
    }

    pub(crate) fn send_due_page_requests(&mut self, now: Moment) {
        let max_requests = self.local_health.scale_budget(MAX_REQUESTS_PER_TICK).max(1);
        let mut request_count = 0;
        for id in self.needs.due_health_polls(now) {
            // A joining node can use the pages only once it has the owner's replica.
            let Some(held) = self.health_revision(id) else { continue };
            let period = self.health_poll_delay(id);
            let is_lagging = self.is_health_view_ahead(id);
            if let Some(peer) =
                self.needs.step_health_poll(id, held, is_lagging, now, period, self.rtt_estimator)
            {
                self.request_pages(now, id, peer, if request_count == 0 { INITIAL_PAGE_COUNT } else { 1 });
                request_count += 1;
            }
            if request_count == max_requests {
                break;
            }
        }
    }

    /// Asks `peer` to begin a listing of owner `id`, unless an unfinished one can be resumed.
    fn request_pages(&mut self, now: Moment, id: NodeId, peer: NodeId, page_count: u8) {
        let unfinished = self.health.owners.get_mut(&id).and_then(|owner| {
            owner.used_at = now;
            owner.assembler.retry(&owner.view)
        });
        let (peer, request) = match unfinished {
            Some((source, cursor)) => (source, self.page_request(id, Some(cursor), 1)),
            None => (peer, self.page_request(id, None, page_count)),
        };
        self.send_notice_to_peer(peer, 0, request);
    }

    /// Returns the revisions to offer now, and schedules the next offers of their owners.
    pub(crate) fn take_due_offers(&mut self, now: Moment) -> Vec<DigestEntry> {
        let owners = self.health.owners.iter().map(|(&id, owner)| (owner.next_offer_at, id));
        let mut due_owners: Vec<_> = owners.filter(|(due_at, _)| *due_at <= now).collect();
        due_owners.sort_unstable();
        let poll_period = self.health_poll_period();
        let mut revisions = Vec::new();
        for (_, id) in due_owners {
            let has_keys = !self.has_no_health_keys(id);
            let is_ahead = self.is_health_view_ahead(id) && !self.needs.is_rejected_locally(id);
            let Some(owner) = self.health.owners.get_mut(&id) else { continue };
            if is_ahead
                && (owner.quick_offers > 0
                    || has_keys && self.cluster.member_state(id) == Some(MemberState::Live))
            {
                let (generation, max) = owner.view.newest_revision();
                revisions.push(DigestEntry { id, generation, max });
            }
            owner.quick_offers = owner.quick_offers.saturating_sub(1);
            let delay =
                if owner.quick_offers > 0 { poll_period } else { OFFER_INTERVALS * self.config.interval };
            owner.next_offer_at = now + delay;
            if revisions.len() == MAX_OFFERED_OWNERS {
                break;
            }
        }
        self.health.has_pending_offers = self.health.owners.values().any(|owner| owner.quick_offers > 0);
        revisions
    }

    /// Drops the views whose replicas have caught up. The view of an unreachable owner stays, because a truncated
    /// delta can take a replica past a key's version without delivering the key, and the rest may never arrive.
    pub(crate) fn drop_unused_health_views(&mut self, now: Moment) {
        let linger = VIEW_LINGER_INTERVALS * self.config.interval;
        let unused = self.health.owners.iter().filter(|(_, owner)| now.since(owner.used_at) >= linger);
        for id in unused.map(|(&id, _)| id).collect::<Vec<_>>() {
            if !self.is_health_view_ahead(id)
                && self.cluster.member_state(id) != Some(MemberState::Unreachable)
                && let Some(endpoint) = self.cluster.endpoint(id)
            {
                self.health.untrack(id, endpoint.replica());
            }
        }
    }
}
