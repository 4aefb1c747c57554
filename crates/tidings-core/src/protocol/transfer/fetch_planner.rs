//! Records what to fetch and from whom, and turns the needs into a demand for the scheduler.

mod topic_backlog;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use crate::protocol::digest::{is_replica_behind, sender_digest_entry};
use crate::protocol::peers::address_validation::AddressValidator;
use crate::protocol::peers::route_table::RouteTable;
use crate::protocol::peers::rtt::RttEstimator;
use crate::protocol::transfer::Transfers;
use crate::protocol::transfer::needs::fetches::{Bulk, Source};
use crate::protocol::transfer::scheduler::{Action, Demand, FetchEnd, Route, Subject, Transport};
use crate::protocol::transfer::tcp_streams::{FetchScope, OutboundStream};
use crate::state::cluster::Cluster;
use crate::state::event::EventKind;
use crate::state::outbox::Outbox;
use crate::types::config::Config;
use crate::types::delta::{Delta, Introduction};
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::Time;
use crate::wire::message::Sender;
use crate::wire::transfer_section::FetchId;
use crate::wire::transport::StreamEnd;

/// How much longer than the quickest round trip others can take without a queue.
const MAX_JITTER: Duration = Duration::from_millis(250);

/// The number of gossip intervals for which a peer counts as a source after it last said so.
pub(crate) const SOURCE_LIFETIME_INTERVALS: u32 = 20;

/// The number of gossip intervals without progress after which a joining node stops waiting for the rest of a
/// truncated delta.
const PARTIAL_STATE_PATIENCE_INTERVALS: u32 = 10;

/// Keeps the needs and their sources up to date, and asks the scheduler which fetches to start or close.
pub(crate) struct FetchPlanner<'a> {
    pub config: &'a Config,
    pub cluster: &'a Cluster,
    pub rtt_estimator: &'a RttEstimator,
    pub routes: RouteTable<'a>,
    pub has_joined: bool,
    pub address_validator: &'a AddressValidator,
    pub transfers: &'a mut Transfers,
    pub outbox: &'a mut Outbox,
}

impl FetchPlanner<'_> {
    /// Records that the peer at the validated `address` has the `offered` versions, for which datagrams do
    /// not suffice.
    pub(crate) fn request_fetches(
        &mut self,
        now: Time,
        address: SocketAddr,
        peer: NodeId,
        offered: &[DigestEntry],
        bulk: Bulk,
    ) {
        for &held in offered {
            if self.should_fetch(now, &held) {
                self.transfers
                    .needs
                    .request_fetch(Source { peer, address, held, heard_at: now.moment }, bulk);
            }
        }
    }

    /// Records that this node is far behind the peer at the validated `address`.
    pub(crate) fn request_full_fetch(&mut self, now: Time, address: SocketAddr, sender: Sender) {
        if !self.transfers.streams.is_fetch_backed_off((sender.id, FetchScope::AllOwners), now.moment) {
            let held = sender_digest_entry(sender);
            self.transfers.needs.request_full_fetch(Source {
                peer: sender.id,
                address,
                held,
                heard_at: now.moment,
            });
        }
    }

    /// Records that this node lacks nothing that `peer` has, so fetching its whole state would be a waste.
    pub(crate) fn on_caught_up_with(&mut self, peer: NodeId) {
        let was_source =
            self.transfers.needs.sources(Subject::Everything).iter().any(|source| source.peer == peer);
        if was_source && !self.transfers.needs.remove_source(Subject::Everything, peer) {
            self.transfers.needs.cancel_fetch(Subject::Everything);
        }
    }

    /// Returns whether the state that `digest_entry` describes is plausible and newer than the local replica,
    /// and fetches of it are not in backoff.
    pub(crate) fn should_fetch(&self, now: Time, digest_entry: &DigestEntry) -> bool {
        is_replica_behind(self.cluster, now, digest_entry)
            && (!self
                .transfers
                .streams
                .is_fetch_backed_off((digest_entry.id, FetchScope::SingleOwner), now.moment)
                || self.transfers.needs.is_worth_refetching(digest_entry, now.moment))
    }

    /// Returns the scheduler's decisions, or none unless the needs have changed or its timer is due.
    pub(crate) fn plan_fetches(&mut self, now: Time) -> Vec<Action> {
        let is_due = self.transfers.scheduler.next_deadline().is_some_and(|deadline| deadline <= now.moment);
        if !self.transfers.needs.take_fetch_changes() && !is_due {
            return Vec::new();
        }
        let congestion = &self.rtt_estimator.congestion;
        // A joining node has few samples, and the first may come from the very peer that should be challenged.
        let mut rtt = self.rtt_estimator.smoothed_rtt();
        if !self.has_joined {
            rtt = rtt.min(congestion.base_rtt().map(|base_rtt| base_rtt + MAX_JITTER));
        }
        let mut demand = Demand {
            routes: self
                .transfers
                .needs
                .subjects_to_fetch()
                .map(|subject| (subject, self.fetch_routes(now, subject)))
                .collect(),
            oversized: self
                .transfers
                .needs
                .subjects_to_fetch()
                .filter(|subject| {
                    subject.owner().is_some_and(|owner| self.transfers.needs.is_oversized(owner))
                })
                .collect(),
            is_joining: !self.has_joined,
            round_trip_time: rtt.unwrap_or_default().max(congestion.own_link_rtt()),
        };
        if congestion.is_own_link_congested() {
            demand.defer_oversized();
        }
        self.transfers.scheduler.plan(now.moment, &demand)
    }

    fn fetch_routes(&self, now: Time, subject: Subject) -> Vec<Route> {
        let route_to = |&Source { peer, address, .. }: &Source| {
            let known_address = self.routes.stream_address(peer).filter(|_| !self.routes.has_moved(peer));
            let stream_address = known_address.unwrap_or(address);
            let is_blocked = self.transfers.streams.is_blocked(stream_address, now.moment);
            let needs_pieces =
                is_blocked || self.transfers.streams.prefers_pieces(stream_address, now.moment);
            if needs_pieces && self.transfers.needs.allows_pieces(subject) {
                Some(Route { peer, address, transport: Transport::Pieces })
            } else {
                (!is_blocked).then_some(Route { peer, address: stream_address, transport: Transport::Stream })
            }
        };
        self.transfers.needs.sources(subject).iter().filter_map(route_to).collect()
    }

    /// Records that a peer has sent all that it had. `updated_owners` are the owners whose replicas changed
    /// meanwhile. A fetch that brought nothing usable is not repeated immediately (rule T3).
    pub(crate) fn on_fetch_complete(&mut self, now: Time, id: FetchId, updated_owners: &BTreeSet<NodeId>) {
        let Some(fetch) = self.transfers.scheduler.on_end(id, FetchEnd::Complete, now.moment) else { return };
        let peer = fetch.route.peer;
        for subject in fetch.subjects {
            let is_futile =
                subject.owner().map_or(updated_owners.is_empty(), |owner| !updated_owners.contains(&owner));
            let was_refused = self.transfers.needs.was_refused(subject);
            if subject != Subject::Everything && !is_futile && !was_refused {
                // The peer stays a source if it has announced further updates since.
                continue;
            }
            let has_other_sources = self.transfers.needs.remove_source(subject, peer);
            let is_still_fetched = self.transfers.scheduler.is_fetching(subject);
            match subject {
                Subject::Everything if is_futile => {
                    self.transfers.streams.back_off_fetch((peer, FetchScope::AllOwners), now.moment);
                }
                // The other sources say so again if this node is still far behind them.
                Subject::Everything if !is_still_fetched => self.transfers.needs.cancel_fetch(subject),
                Subject::Owner(owner) if was_refused || !(has_other_sources || is_still_fetched) => {
                    self.transfers.needs.cancel_fetch(subject);
                    if is_futile {
                        self.transfers.streams.back_off_fetch((owner, FetchScope::SingleOwner), now.moment);
                    }
                }
                Subject::Everything | Subject::Owner(_) => {}
            }
        }
    }

    /// Records that a fetch has failed. Its peer is not asked again until it mentions the state again.
    pub(crate) fn on_fetch_failed(&mut self, now: Time, id: FetchId) {
        let Some(fetch) = self.transfers.scheduler.on_end(id, FetchEnd::Failed, now.moment) else { return };
        for subject in fetch.subjects {
            self.transfers.needs.remove_source(subject, fetch.route.peer);
        }
    }

    /// Drops the needs that have timed out, the sources that are gone or have been quiet for long, and the
    /// fetches for which no source is left.
    pub(crate) fn expire_needs(&mut self, now: Time) {
        self.transfers.needs.expire(self.cluster, self.has_joined, now.moment);
        if !self.has_joined && !self.transfers.scheduler.is_fetching(Subject::Everything) {
            self.transfers
                .needs
                .abandon_partial_states(now.moment - PARTIAL_STATE_PATIENCE_INTERVALS * self.config.interval);
        }
        let is_current = |source: &Source| {
            let is_down =
                self.cluster.member_state(source.peer).is_some_and(|state| state != MemberState::Live);
            let lifetime_intervals = if is_down { 1 } else { SOURCE_LIFETIME_INTERVALS };
            now.moment.since(source.heard_at) < lifetime_intervals * self.config.interval
                || self.transfers.scheduler.is_fetching_from(source.peer)
        };
        for subject in Vec::from_iter(self.transfers.needs.subjects_to_fetch()) {
            if !self.transfers.needs.retain_sources(subject, is_current)
                && !self.transfers.scheduler.is_fetching(subject)
            {
                self.transfers.needs.cancel_fetch(subject);
            }
        }
    }

    /// Returns whether this joining node has to fetch the whole of a `delta` that a datagram has brought in part.
    /// Applying the part would make the join depend on a sender that may be slow (rule J1).
    pub(crate) fn declines_truncated_delta(&self, delta: &Delta) -> bool {
        delta.through < delta.max && !self.has_joined && !self.transfers.needs.has_partial_state(delta.owner)
    }

    /// Requests the [declined](Self::declines_truncated_delta) `deltas` from the peer at the validated `address`.
    pub(crate) fn fetch_declined_deltas(
        &mut self,
        now: Time,
        address: SocketAddr,
        peer: NodeId,
        deltas: &[Delta],
    ) {
        let declined = deltas.iter().filter(|delta| self.declines_truncated_delta(delta));
        let offered: Vec<_> =
            declined.map(|delta| DigestEntry { max: delta.max, ..delta.digest_entry() }).collect();
        self.request_fetches(now, address, peer, &offered, Bulk::Oversized);
    }

    /// Records the failure of an outbound stream. If streams to that address now count as blocked, the peer
    /// remains a source, from which the scheduler fetches in pieces.
    pub(crate) fn on_stream_failed(&mut self, now: Time, outbound: &OutboundStream, end: StreamEnd) {
        let fetch = &outbound.fetch;
        let Route { peer, address, .. } = fetch.route;
        self.outbox.count_dropped_message("stream_failed");
        if end == StreamEnd::Broken
            && outbound.is_filling_shadow
            && !self.transfers.streams.shadows.span_a_restart_of(peer)
        {
            // Another source might have to start again, but so does an owner that keeps restarting.
            self.transfers.scheduler.on_end(fetch.id, FetchEnd::Interrupted, now.moment);
        } else if self.transfers.streams.record_failure(address, end, now.moment) {
            self.outbox.emit_event(self.cluster, now.wall, peer, EventKind::StreamFailed { address, end });
            self.transfers.scheduler.on_end(fetch.id, FetchEnd::Interrupted, now.moment);
        } else {
            self.on_fetch_failed(now, fetch.id);
        }
    }

    pub(crate) fn complete_piecewise_fetch(&mut self, now: Time, fetch: FetchId, requested: DigestEntry) {
        let has_advanced = self.cluster.compare_digest_entry(&requested).is_gt();
        let updated_owners = BTreeSet::from_iter(has_advanced.then_some(requested.id));
        self.on_fetch_complete(now, fetch, &updated_owners);
    }

    /// Returns whether the reassembled `delta` introduces an incarnation that this node can probe.
    pub(crate) fn should_probe_owner_first(&self, delta: &Delta) -> bool {
        let is_routable = |introduction: &Introduction| {
            self.routes.address_book.is_routable(
                self.cluster,
                self.config.reach,
                delta.owner,
                introduction.address,
            )
        };
        delta.introduction.as_ref().is_some_and(is_routable)
            && delta.generation > self.cluster.digest_entry(delta.owner).generation
            && delta.owner != self.cluster.local_id()
            && !self.routes.address_book.has_neighbours()
    }
}
