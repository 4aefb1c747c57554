//! The steps of a round: raise the heartbeat, choose partners, begin exchanges.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use super::addresses::RouteTable;
use super::exchange::sender_digest_entry;
use super::{Gossiper, NewNodeCounts, RoundBudget};
use crate::protocol::digest::{self, DigestScope, LivenessPiggyback, SynOptions};
use crate::protocol::failure::detector::DetectorState;
use crate::protocol::failure::rules::DetectionRules;
use crate::protocol::peers::address_book::AddressBook;
use crate::protocol::peers::pending_exchanges::PendingExchange;
use crate::protocol::peers::selection::{self, PeerCounts, RoundTargets};
use crate::state::cluster::Cluster;
use crate::state::cluster::endpoint::EndpointState;
use crate::state::cluster::sketch::Sketch;
use crate::types::config::{Config, Mode};
use crate::types::digest_entry::HeartbeatEntry;
use crate::types::name::NodeId;
use crate::types::plausibility;
use crate::types::rng::Rng;
use crate::types::snapshot::MemberState;
use crate::types::time::{Moment, Time};
use crate::types::version::Heartbeat;
use crate::wire::message::{
    Body, CompactDuration, Cookie, DigestWindow, Sender, ShortHeartbeat, ShortHeartbeats,
};
use crate::wire::size;

impl Gossiper {
    /// Borrows what the choice of partners may change.
    pub(super) fn partner_chooser(&mut self) -> PartnerChooser<'_> {
        PartnerChooser {
            config: &self.config,
            cluster: &self.cluster,
            contacts: &self.contacts,
            routes: RouteTable {
                now: self.schedule.now,
                config: &self.config,
                cluster: &self.cluster,
                contacts: &self.contacts,
                displaced_addresses: &self.displaced_addresses,
                path_mtus: &self.path_mtus,
            },
            rules: DetectionRules {
                now: self.schedule.now,
                config: &self.config,
                cluster: &self.cluster,
                contacts: &self.contacts,
                detector: &self.detector,
            },
            round_targets: &mut self.round_targets,
            rng: &mut self.rng,
        }
    }

    /// Borrows what the choice of relayed heartbeats may change.
    pub(super) fn heartbeat_relay(&mut self) -> HeartbeatRelay<'_> {
        HeartbeatRelay {
            config: &self.config,
            cluster: &self.cluster,
            contacts: &self.contacts,
            detector: &self.detector,
            heartbeat_cursor: &mut self.heartbeat_cursor,
            short_heartbeat_cursor: &mut self.short_heartbeat_cursor,
            rng: &mut self.rng,
        }
    }

    /// Begins the next exchange. `fanout` exchanges are evenly spread over an interval, and the first of them begins
    /// the round.
    pub(super) fn begin_fanout_slot(&mut self, now: Time) {
        let pace = self.fanout_slot_duration();
        let behind = now.moment.since(self.schedule.next_exchange_at);
        self.schedule.next_exchange_at = match self.schedule.first_round_delay.take() {
            Some(phase) => now.moment + phase,
            None => self.schedule.next_exchange_at + pace,
        };
        let slot = self.schedule.fanout_slot;
        self.schedule.fanout_slot = (slot + 1) % self.config.fanout;
        if slot == 0 {
            let trip = self.round_trips.smoothed_rtt().unwrap_or_default();
            self.detector.local_health.begin_round(behind, trip, self.config.interval);
            self.rumors.set_backoff_level(self.detector.local_health.backoff_level());
            self.begin_round(now);
        } else if slot < self.routes().gossip_partners().len() {
            let live = self.rng.pick(&self.contacts.partners_in(&self.cluster, MemberState::Live)).copied();
            if let Some(id) = live {
                let partner = self.partner_chooser().avoid_suspected(id);
                self.gossip_with(now, partner);
            }
        }
    }

    fn fanout_slot_duration(&self) -> Duration {
        self.config.interval / u32::try_from(self.config.fanout).expect("the fan-out is small")
    }

    /// Raises the heartbeat, forgets what is over, and gossips with the partners that the three rules choose.
    fn begin_round(&mut self, now: Time) {
        self.bump_heartbeat(now);
        self.contacts.expire_blocks(now.moment);
        self.cluster.begin_round();
        self.programs.topics.begin_round(self.cluster.round());
        self.forget_expired_nodes(now);
        self.detector.update_heartbeat_rate(&self.config);
        self.schedule.new_nodes =
            NewNodeCounts { this_round: 0, last_round: self.schedule.new_nodes.this_round };
        self.flow_control.begin_round(self.cluster.live_members().len() + 1, now.moment);
        self.round_budget = RoundBudget::FULL;
        self.detector.begin_round(self.detection_rules(now.moment).retry_budget());
        self.expire_evidence(now);
        self.collect_tombstones_if_due(now);
        self.exchanges.expire(now.moment, self.config.exchange_lifetime());
        self.program_kernel(now).answer_deferred_requests();
        self.detection(now).mark_all_unreachable_if_isolated();
        self.probe_quiet_nodes(now);
        self.detection(now).probe_unreachable_after_recovery();
        let (ids, addresses) = self.partner_chooser().choose_partners();
        ids.into_iter().flatten().for_each(|id| self.gossip_with(now, id));
        addresses.into_iter().flatten().for_each(|address| self.gossip_with_address(now, address, None));
        self.search_for_joined_node(now);
        self.retry_advertised_address(now);
        self.rejections.expire(&self.cluster, now.moment);
        self.probe_lagging_owners(now);
    }

    fn bump_heartbeat(&mut self, now: Time) {
        let highest =
            plausibility::max_plausible_heartbeat(now.wall, self.cluster.own_endpoint().generation());
        let own = self.cluster.own_endpoint_mut();
        if planted!(BumpsHeartbeatTwice) {
            own.heartbeat = Heartbeat(own.heartbeat.0 + 1);
        }
        if planted!(DecreasesHeartbeat) && own.heartbeat.0.is_multiple_of(16) {
            own.heartbeat = Heartbeat(own.heartbeat.0 / 2);
        }
        // The heartbeat never falls, even if the wall clock went back.
        own.heartbeat = Heartbeat((own.heartbeat.0 + 1).min(highest.0)).max(own.heartbeat);
        own.heartbeat_authored_at = now.moment;
    }

    /// Gossips with a known node, in the configured mode.
    pub(super) fn gossip_with(&mut self, now: Time, id: NodeId) {
        if let Some(address) = self.routes().address_to_try(id) {
            self.gossip_with_address(now, address, Some(id));
        }
    }

    /// Gossips with the node at `address`, which should be `with`.
    fn gossip_with_address(&mut self, now: Time, address: SocketAddr, with: Option<NodeId>) {
        // Only an answer shows whether a node is informed, or has updates that others reject.
        let needs_answer =
            !self.is_generation_accepted() || !self.has_joined() || !self.rejections.is_empty();
        match self.config.mode {
            Mode::Push if !needs_answer => {
                self.send_push(now, address, None, self.routes().max_datagram_bytes(with));
            }
            Mode::PushPull | Mode::Pull | Mode::Push => self.begin_exchange(now, address, with),
        }
    }

    /// Whether another node has answered in this life. Until then, others may not believe this node's generation, and a
    /// push would never show that.
    pub(super) fn is_generation_accepted(&self) -> bool {
        self.owner.accepted_generation >= self.cluster.own_endpoint().generation()
    }

    /// Begins an exchange with `id` in any mode, with a SYN of at most `room` bytes.
    pub(super) fn send_probe(&mut self, now: Time, id: NodeId, room: usize) {
        if let Some(address) = self.routes().address_to_try(id) {
            self.send_syn(now, address, Some(id), None, room);
        }
    }

    /// Sends a push of at most `room` bytes. `back` is the sender of the push that this one answers, if it answers one.
    pub(super) fn send_push(&mut self, now: Time, to: SocketAddr, back: Option<Sender>, room: usize) {
        let signs = self.liveness_piggyback(now, back);
        let outdone =
            back.map(sender_digest_entry).filter(|line| self.cluster.compare_digest_entry(line).is_gt());
        let push = digest::build_push(
            &self.cluster,
            signs,
            self.window_start,
            outdone,
            now.moment,
            room,
            self.config.datagram,
        );
        self.advance_window(push.window.as_ref());
        self.send_datagram(to, 0, Body::Push(push));
    }

    /// Makes the next window begin where `window` ends.
    fn advance_window(&mut self, window: Option<&DigestWindow>) {
        if let Some(window) = window {
            self.window_start = NodeId(window.last.0.wrapping_add(1));
        }
    }

    pub(super) fn begin_exchange(&mut self, now: Time, to: SocketAddr, with: Option<NodeId>) {
        self.send_syn(now, to, with, None, self.routes().max_datagram_bytes(with));
    }

    /// Begins an exchange with a SYN of at most `room` bytes.
    pub(super) fn send_syn(
        &mut self,
        now: Time,
        to: SocketAddr,
        with: Option<NodeId>,
        cookie: Option<Cookie>,
        room: usize,
    ) {
        let is_live = with.is_some_and(|id| self.cluster.member_state(id) == Some(MemberState::Live));
        // A partner that holds the same answers with short heartbeats. So this SYN relays none, since no node waits for
        // one.
        let is_idle = is_live
            && self.heartbeat_relay().can_use_short_heartbeats()
            && !self.cluster.in_sync_peers().is_empty();
        let mut signs =
            if is_idle { self.evidence_piggyback(now) } else { self.liveness_piggyback(now, None) };
        signs.write_quota = self.flow_control.own_quota();
        let depth = self.choose_digest_depth(is_live);
        // A leaving node has to hear what the other one lacks of its departure.
        let is_pull = self.config.mode != Mode::PushPull && self.leave_state.is_none();
        let (rejected, room) = self.missing_updates().rejections_to_report(room);
        let mut syn = digest::build_syn(
            &self.cluster,
            signs,
            SynOptions { is_pull, cookie, digest_scope: depth },
            room,
        );
        syn.rejected = rejected;
        self.advance_window(syn.window.as_ref());
        let fails = Some(now.moment + self.round_trips.response_timeout(with, self.config.interval));
        let generation = self.cluster.own_endpoint().generation();
        let expected = with.filter(|_| is_live);
        let summary = syn.summary;
        let listed = syn.lines.last().map(|line| line.id);
        let max = self.cluster.own_endpoint().max_version();
        let tells_departures = self.leave_handler().lists_recent_departures(&syn);
        let exchange = PendingExchange {
            peer_address: to,
            expected_peer: expected,
            sent_at: now.moment,
            times_out_at: fails,
            own_generation: generation,
            own_max_version: max,
            summary,
            last_listed_owner: listed,
            includes_departures: tells_departures,
        };
        let number = self.exchanges.insert(&mut self.rng, exchange);
        self.send_datagram(to, number, Body::Syn(syn));
    }

    /// How deep the next SYN goes, to a partner that is live or not. Recent digest entries come first. What they do not
    /// explain, a sketch tells: in a few hundred bytes where little differs, which is most likely, and in a datagram
    /// where more differs. Where much differs, windows tell part after part of it, with a sketch in between.
    fn choose_digest_depth(&mut self, is_live: bool) -> DigestScope {
        if !is_live {
            return DigestScope::Window(self.window_start);
        }
        if !self.needs_deep_digest {
            return DigestScope::RecentChanges;
        }
        // While much changes, marks settle most of it, and there is always something left.
        let pause = if digest::has_marks(&self.cluster, self.config.datagram) {
            SYNS_PER_DEEP_DIGEST_WHEN_BUSY
        } else {
            1
        };
        let tried = self.deep_digest_attempts;
        self.deep_digest_attempts = (tried + 1) % (5 * pause);
        if !(tried + 1).is_multiple_of(pause) {
            return DigestScope::RecentChanges;
        }
        let most = match tried / pause {
            0 => SMALL_SKETCH_CELLS,
            1 => Sketch::MAX_CELLS,
            _ if planted!(ReliesOnStaleSketch) => Sketch::MAX_CELLS,
            _ => return DigestScope::Window(self.window_start),
        };
        self.maintain_sketch();
        DigestScope::Sketch(most)
    }

    /// Keeps a sketch that fills a datagram.
    pub(super) fn maintain_sketch(&mut self) {
        self.cluster.enable_sketch(self.config.datagram / size::MIN_SKETCH_CELL_LEN);
    }

    pub(super) fn send_datagram(&mut self, to: SocketAddr, exchange: u32, body: Body) {
        self.outbox.send_datagram(&self.cluster, to, exchange, body);
    }

    /// The heartbeats and the evidence to send to `asker`, or to another node.
    pub(super) fn liveness_piggyback(&mut self, now: Time, asker: Option<Sender>) -> LivenessPiggyback {
        let count = self.config.heads;
        LivenessPiggyback {
            heartbeats: self.heartbeat_relay().next_heartbeats(now.moment, asker, count),
            ..self.evidence_piggyback(now)
        }
    }

    fn evidence_piggyback(&mut self, now: Time) -> LivenessPiggyback {
        LivenessPiggyback {
            heartbeats: Vec::new(),
            evidence: self.detection(now).evidence_to_piggyback(),
            short_heartbeats: None,
            write_quota: None,
        }
    }

    /// The same for `asker` if it holds the same as this node.
    pub(super) fn in_sync_piggyback(&mut self, now: Time, asker: Sender) -> LivenessPiggyback {
        if !self.heartbeat_relay().can_use_short_heartbeats() {
            return self.liveness_piggyback(now, Some(asker));
        }
        let heads = self.heartbeat_relay().next_heartbeats(now.moment, Some(asker), 0);
        LivenessPiggyback {
            heartbeats: heads,
            short_heartbeats: self.heartbeat_relay().next_short_heartbeats(now.moment),
            ..self.evidence_piggyback(now)
        }
    }
}

/// How many SYNs in a row have marks alone while many owners change.
const SYNS_PER_DEEP_DIGEST_WHEN_BUSY: u8 = 4;
/// Cells that most of the time suffice for ten changed owners. Each such owner has two digest entries: one of each
/// node.
const SMALL_SKETCH_CELLS: usize = 40;

/// Chooses which heartbeats a message relays, so that all nodes have their turn.
pub(super) struct HeartbeatRelay<'a> {
    config: &'a Config,
    cluster: &'a Cluster,
    contacts: &'a AddressBook,
    detector: &'a DetectorState,
    heartbeat_cursor: &'a mut usize,
    short_heartbeat_cursor: &'a mut usize,
    rng: &'a mut Rng,
}

impl HeartbeatRelay<'_> {
    /// Whether no node waits for heartbeats. That is so if all nodes are believed to run, there is no evidence against
    /// any, and all gossip with all.
    fn can_use_short_heartbeats(&self) -> bool {
        let is_unquestioned = self.cluster.members_in(MemberState::Unreachable).is_empty()
            && self.detector.suspected().is_empty();
        is_unquestioned && !self.contacts.has_neighbours()
    }

    /// The short heartbeats to send. All nodes take turns, by id.
    fn next_short_heartbeats(&mut self, now: Moment) -> Option<ShortHeartbeats> {
        let all = self.cluster.endpoints();
        let first = *self.short_heartbeat_cursor % all.len();
        let run = all.iter_from_index(first).take(self.config.heads);
        let beat = |(_, endpoint): (NodeId, &EndpointState)| {
            #[allow(clippy::cast_possible_truncation)] // Its lowest half.
            let round = endpoint.heartbeat.0 as u16;
            ShortHeartbeat {
                round,
                age: CompactDuration::from_duration(now.since(endpoint.heartbeat_authored_at)),
            }
        };
        let beats: Vec<_> = run.map(beat).collect();
        *self.short_heartbeat_cursor = first + beats.len();
        Some(ShortHeartbeats { first: u32::try_from(first).ok()?, beats })
    }

    /// The heartbeat that `beat` stands for. It is of the node at `place` by id, and comes from a node that holds the
    /// same as this one. `None` if it is not newer than the known one.
    pub(super) fn expand_short_heartbeat(
        &self,
        place: usize,
        beat: &ShortHeartbeat,
    ) -> Option<HeartbeatEntry> {
        let (id, endpoint) = self.cluster.endpoints().iter_from_index(place).next()?;
        let known = endpoint.heartbeat.0;
        #[allow(clippy::cast_possible_truncation)] // Its lowest half.
        let later = beat.round.wrapping_sub(known as u16).cast_signed();
        let rounds = u64::try_from(later).ok().filter(|rounds| *rounds > 0)?;
        let heartbeat = Heartbeat(known.checked_add(rounds)?);
        let head =
            HeartbeatEntry { id, generation: endpoint.generation(), heartbeat, age: beat.age.to_duration() };
        (id != self.cluster.local_id()).then_some(head)
    }

    /// The heartbeats to send to `asker`, or to another node. First come those of nodes that others may suspect, though they run. Then come live nodes in turn, so that each is sent as often as
    /// any other.
    fn next_heartbeats(&mut self, now: Moment, asker: Option<Sender>, most: usize) -> Vec<HeartbeatEntry> {
        let live = self.cluster.live_members();
        let line = |id: NodeId| Some(self.cluster.endpoint(id)?.heartbeat_entry(id, now));
        let count = most.min(live.len());
        let refuted = self.detector.refutations();
        let back = refuted.len().min(self.config.heads);
        let mut heads = Vec::with_capacity(count + back);
        let skipped = *self.heartbeat_cursor % refuted.len().max(1);
        let refuted = refuted.keys().cycle().skip(skipped).take(back).copied();
        heads.extend(refuted.filter(|&id| asker.is_none_or(|asker| asker.id != id)).filter_map(line));
        let (before, from) = live.split_at(self.heartbeat_cursor.checked_rem(live.len()).unwrap_or(0));
        let ids = from.iter().chain(before).take(count).copied();
        heads.extend(ids.filter(|&id| asker.is_none_or(|asker| asker.id != id)).filter_map(line));
        *self.heartbeat_cursor = self.next_cursor(live.len(), count, count.max(back));
        heads
    }

    /// The place among the `live` nodes where the next heartbeats begin. `count` live nodes were sent now, and the
    /// place moves on by `told`. About every fourth lap begins one place further than the one before. Otherwise nodes
    /// that gossip with this one in a fixed order, as the leaves of a star do, could get the same few heartbeats for
    /// ever.
    fn next_cursor(&mut self, live: usize, count: usize, told: usize) -> usize {
        let next = self.heartbeat_cursor.wrapping_add(told);
        if count == live || *self.heartbeat_cursor % live + told < live {
            return next;
        }
        next.wrapping_add(usize::from(self.rng.random_below(4) == 0))
    }
}

/// Draws the nodes to gossip with.
pub(super) struct PartnerChooser<'a> {
    config: &'a Config,
    cluster: &'a Cluster,
    contacts: &'a AddressBook,
    routes: RouteTable<'a>,
    rules: DetectionRules<'a>,
    round_targets: &'a mut RoundTargets,
    rng: &'a mut Rng,
}

impl PartnerChooser<'_> {
    /// The partners that the three rules choose: known nodes, and addresses.
    fn choose_partners(&mut self) -> ([Option<NodeId>; 2], [Option<SocketAddr>; 2]) {
        let contacts = &self.contacts;
        let live = contacts.partners_in(self.cluster, MemberState::Live);
        let lost = contacts.partners_in(self.cluster, MemberState::Unreachable);
        // Addresses of an earlier life count until a live node is known.
        let alone = live.is_empty() && !contacts.has_neighbours();
        let remembered = if alone { contacts.remembered_addresses() } else { &[] };
        let seeds =
            if planted!(StopsContactingSeeds) && !live.is_empty() { &[] } else { contacts.usable_seeds() };
        let among = PeerCounts {
            live: live.len(),
            unreachable: lost.len() + remembered.len(),
            seeds: seeds.len(),
            seed_rule: self.config.seed_rule,
        };
        let is_seed = |place: usize| {
            let endpoint = live.get(place).and_then(|&id| self.cluster.endpoint(id));
            endpoint.is_some_and(|endpoint| seeds.contains(&endpoint.address()))
        };
        let partners = selection::choose_partners(self.rng, among, is_seed);
        let one = partners.live.and_then(|place| live.get(place));
        let past = partners.unreachable.and_then(|place| remembered.get(place.checked_sub(lost.len())?));
        let seed = partners.seed.and_then(|place| seeds.get(place));
        let addresses = [past.copied(), seed.copied()];
        let last_heard = |id| self.cluster.endpoint(id).map(|endpoint| endpoint.heartbeat_authored_at);
        let unreachable = partners
            .unreachable
            .filter(|place| *place < lost.len())
            .map(|place| selection::choose_unreachable_favouring_recent(self.rng, &lost, place, last_heard));
        let live = one.copied().map(|id| self.avoid_suspected(id));
        self.round_targets.rounds += 1;
        self.round_targets.live += u64::from(partners.live.is_some());
        self.round_targets.unreachable += u64::from(partners.unreachable.is_some());
        self.round_targets.seed += u64::from(partners.seed.is_some());
        ([live, unreachable], addresses)
    }

    /// Replaces a drawn partner that has failed a probe by a random one that has not, if there is any.
    ///
    /// Suspected nodes are probed beside the rounds. If they took up rounds as well, the survivors of a mass crash would
    /// hardly ever gossip with each other.
    fn avoid_suspected(&mut self, drawn: NodeId) -> NodeId {
        let rules = self.rules;
        if rules.is_unsuspected(drawn) {
            return drawn;
        }
        let others: Vec<_> =
            self.routes.gossip_partners().iter().copied().filter(|&id| rules.is_unsuspected(id)).collect();
        self.rng.pick(&others).copied().unwrap_or(drawn)
    }

    /// Addresses of some random live nodes.
    pub(super) fn sample_live_addresses(&mut self, count: usize) -> Vec<SocketAddr> {
        let picks = (0..count).filter_map(|_| self.rng.pick(self.cluster.live_members()).copied());
        let picks: BTreeSet<NodeId> = picks.collect();
        picks.into_iter().filter_map(|id| Some(self.cluster.endpoint(id)?.address())).collect()
    }
}
