//! The steps of a round: raise the heartbeat, choose partners, begin exchanges.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use super::addresses::Routes;
use super::exchange::line_of;
use super::{Budget, Gossiper, NodesMet};
use crate::protocol::digest::{self, Depth, LivenessNews, SynKind};
use crate::protocol::failure::detector::Detector;
use crate::protocol::failure::rules::Rules;
use crate::protocol::peers::choice::{self, RoundTargets, Standings};
use crate::protocol::peers::contacts::Contacts;
use crate::protocol::peers::pending::Exchange;
use crate::state::cluster::Cluster;
use crate::state::cluster::endpoint::EndpointState;
use crate::state::cluster::sketch::Sketch;
use crate::types::bounds;
use crate::types::config::{Config, Mode};
use crate::types::digest_entry::HeartbeatEntry;
use crate::types::name::NodeId;
use crate::types::rng::Rng;
use crate::types::snapshot::MemberState;
use crate::types::time::{Moment, Time};
use crate::types::version::Heartbeat;
use crate::wire::message::{Age, Body, Cookie, Sender, ShortHeartbeat, ShortHeartbeats, Window};
use crate::wire::size;

impl Gossiper {
    /// Borrows what the choice of partners may change.
    pub(super) fn partner_chooser(&mut self) -> PartnerChooser<'_> {
        PartnerChooser {
            config: &self.config,
            cluster: &self.cluster,
            contacts: &self.contacts,
            routes: Routes {
                now: self.clock.now,
                config: &self.config,
                cluster: &self.cluster,
                contacts: &self.contacts,
                displaced: &self.displaced,
                paths: &self.paths,
            },
            rules: Rules {
                now: self.clock.now,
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
            head_from: &mut self.head_from,
            beat_from: &mut self.beat_from,
            rng: &mut self.rng,
        }
    }

    /// Begins the next exchange. `fanout` exchanges are evenly spread over an interval, and the first of them begins
    /// the round.
    pub(super) fn begin_slot(&mut self, now: Time) {
        let pace = self.pace();
        let behind = now.moment.since(self.clock.next);
        self.clock.next = match self.clock.phase.take() {
            Some(phase) => now.moment + phase,
            None => self.clock.next + pace,
        };
        let slot = self.clock.slot;
        self.clock.slot = (slot + 1) % self.config.fanout;
        if slot == 0 {
            let trip = self.round_trips.smoothed().unwrap_or_default();
            self.detector.strain.begin_round(behind, trip, self.config.interval);
            self.rumors.halve(self.detector.strain.halved());
            self.begin_round(now);
        } else if slot < self.routes().partners().len() {
            let live = self.rng.pick(&self.contacts.among(&self.cluster, MemberState::Live)).copied();
            if let Some(id) = live {
                let partner = self.partner_chooser().avoid_suspected(id);
                self.gossip_with(now, partner);
            }
        }
    }

    fn pace(&self) -> Duration {
        self.config.interval / u32::try_from(self.config.fanout).expect("the fan-out is small")
    }

    /// Raises the heartbeat, forgets what is over, and gossips with the partners that the three rules choose.
    fn begin_round(&mut self, now: Time) {
        self.beat(now);
        self.contacts.forgive(now.moment);
        self.cluster.begin_round();
        self.programs.topics.begin_round(self.cluster.round());
        self.forget_the_long_gone(now);
        self.detector.reckon_supply(&self.config);
        self.clock.met = NodesMet { this_round: 0, last_round: self.clock.met.this_round };
        self.flow.begin_round(self.cluster.live().len() + 1, now.moment);
        self.budget = Budget::OF_A_ROUND;
        self.detector.begin_round(self.rules(now.moment).retries());
        self.forget_evidence(now);
        self.collect_if_due(now);
        self.exchanges.forget(now.moment, self.config.exchange_lifetime());
        self.kernel(now).go_on_answering();
        self.detection(now).mark_all_unreachable();
        self.look_who_is_there(now);
        self.detection(now).try_another();
        let (ids, addresses) = self.partner_chooser().choose();
        ids.into_iter().flatten().for_each(|id| self.gossip_with(now, id));
        addresses.into_iter().flatten().for_each(|address| self.gossip_at(now, address, None));
        self.search_for_informed_node(now);
        self.retry_advertised_address(now);
        self.rejections.expire(&self.cluster, now.moment);
        self.probe_lagging_owners(now);
    }

    fn beat(&mut self, now: Time) {
        let highest = bounds::highest_heartbeat(now.wall, self.cluster.own().generation());
        let own = self.cluster.own_mut();
        if flaw!(HeartRaces) {
            own.heartbeat = Heartbeat(own.heartbeat.0 + 1);
        }
        if flaw!(HeartFalls) && own.heartbeat.0.is_multiple_of(16) {
            own.heartbeat = Heartbeat(own.heartbeat.0 / 2);
        }
        // The heartbeat never falls, even if the wall clock went back.
        own.heartbeat = Heartbeat((own.heartbeat.0 + 1).min(highest.0)).max(own.heartbeat);
        own.authored = now.moment;
    }

    /// Gossips with a known node, in the configured mode.
    pub(super) fn gossip_with(&mut self, now: Time, id: NodeId) {
        if let Some(address) = self.routes().address_to_try(id) {
            self.gossip_at(now, address, Some(id));
        }
    }

    /// Gossips with the node at `address`, which should be `with`.
    fn gossip_at(&mut self, now: Time, address: SocketAddr, with: Option<NodeId>) {
        // Only an answer shows whether a node is informed, or has updates that others reject.
        let needs_answer = !self.is_accepted() || !self.has_joined() || !self.rejections.is_empty();
        match self.config.mode {
            Mode::Push if !needs_answer => self.push(now, address, None, self.routes().room_to(with)),
            Mode::PushPull | Mode::Pull | Mode::Push => self.begin_exchange(now, address, with),
        }
    }

    /// Whether another node has answered in this life. Until then, others may not believe this node's generation, and a
    /// push would never show that.
    pub(super) fn is_accepted(&self) -> bool {
        self.owner.accepted >= self.cluster.own().generation()
    }

    /// Begins an exchange with `id` in any mode, with a SYN of at most `room` bytes.
    pub(super) fn probe(&mut self, now: Time, id: NodeId, room: usize) {
        if let Some(address) = self.routes().address_to_try(id) {
            self.ask(now, address, Some(id), None, room);
        }
    }

    /// Sends a push of at most `room` bytes. `back` is the sender of the push that this one answers, if it answers one.
    pub(super) fn push(&mut self, now: Time, to: SocketAddr, back: Option<Sender>, room: usize) {
        let signs = self.signs(now, back);
        let outdone = back.map(line_of).filter(|line| self.cluster.compare(line).is_gt());
        let push = digest::push(
            &self.cluster,
            signs,
            self.window_from,
            outdone,
            now.moment,
            room,
            self.config.datagram,
        );
        self.turn_window(push.window.as_ref());
        self.transmit(to, 0, Body::Push(push));
    }

    /// Makes the next window begin where `window` ends.
    fn turn_window(&mut self, window: Option<&Window>) {
        if let Some(window) = window {
            self.window_from = NodeId(window.last.0.wrapping_add(1));
        }
    }

    pub(super) fn begin_exchange(&mut self, now: Time, to: SocketAddr, with: Option<NodeId>) {
        self.ask(now, to, with, None, self.routes().room_to(with));
    }

    /// Begins an exchange with a SYN of at most `room` bytes.
    pub(super) fn ask(
        &mut self,
        now: Time,
        to: SocketAddr,
        with: Option<NodeId>,
        cookie: Option<Cookie>,
        room: usize,
    ) {
        let is_live = with.is_some_and(|id| self.cluster.standing(id) == Some(MemberState::Live));
        // A partner that holds the same answers with short heartbeats. So this SYN relays none, since no node waits for
        // one.
        let is_idle = is_live && self.heartbeat_relay().is_calm() && !self.cluster.equals().is_empty();
        let mut signs = if is_idle { self.evidence_alone(now) } else { self.signs(now, None) };
        signs.share = self.flow.share();
        let depth = self.depth(is_live);
        // A leaving node has to hear what the other one lacks of its departure.
        let is_pull = self.config.mode != Mode::PushPull && self.farewell.is_none();
        let (rejected, room) = self.gaps().rejections_to_report(room);
        let mut syn = digest::syn(&self.cluster, signs, SynKind { is_pull, cookie, depth }, room);
        syn.rejected = rejected;
        self.turn_window(syn.window.as_ref());
        let fails = Some(now.moment + self.round_trips.patience(with, self.config.interval));
        let generation = self.cluster.own().generation();
        let expected = with.filter(|_| is_live);
        let summary = syn.summary;
        let listed = syn.lines.last().map(|line| line.id);
        let max = self.cluster.own().max_version();
        let tells_departures = self.departure().tells_departures(&syn);
        let exchange = Exchange {
            to,
            with: expected,
            sent: now.moment,
            fails,
            generation,
            max,
            summary,
            listed,
            tells_departures,
        };
        let number = self.exchanges.begin(&mut self.rng, exchange);
        self.transmit(to, number, Body::Syn(syn));
    }

    /// How deep the next SYN goes, to a partner that is live or not. Recent digest entries come first. What they do not
    /// explain, a sketch tells: in a few hundred bytes where little differs, which is most likely, and in a datagram
    /// where more differs. Where much differs, windows tell part after part of it, with a sketch in between.
    fn depth(&mut self, is_live: bool) -> Depth {
        if !is_live {
            return Depth::Window(self.window_from);
        }
        if !self.wide {
            return Depth::Recent;
        }
        // While much changes, marks settle most of it, and there is always something left.
        let pause = if digest::has_marks(&self.cluster, self.config.datagram) { BUSY } else { 1 };
        let tried = self.sketched;
        self.sketched = (tried + 1) % (5 * pause);
        if !(tried + 1).is_multiple_of(pause) {
            return Depth::Recent;
        }
        let most = match tried / pause {
            0 => FEW_CELLS,
            1 => Sketch::MOST,
            _ if flaw!(Unsketched) => Sketch::MOST,
            _ => return Depth::Window(self.window_from),
        };
        self.keep_sketch();
        Depth::Sketch(most)
    }

    /// Keeps a sketch that fills a datagram.
    pub(super) fn keep_sketch(&mut self) {
        self.cluster.keep_sketch(self.config.datagram / size::SMALLEST_CELL);
    }

    pub(super) fn transmit(&mut self, to: SocketAddr, exchange: u32, body: Body) {
        self.outbox.send(&self.cluster, to, exchange, body);
    }

    /// The heartbeats and the evidence to send to `asker`, or to another node.
    pub(super) fn signs(&mut self, now: Time, asker: Option<Sender>) -> LivenessNews {
        let count = self.config.heads;
        LivenessNews {
            heads: self.heartbeat_relay().heads(now.moment, asker, count),
            ..self.evidence_alone(now)
        }
    }

    fn evidence_alone(&mut self, now: Time) -> LivenessNews {
        LivenessNews {
            heads: Vec::new(),
            evidence: self.detection(now).evidence_to_tell(),
            beats: None,
            share: None,
        }
    }

    /// The same for `asker` if it holds the same as this node.
    pub(super) fn signs_for_equal(&mut self, now: Time, asker: Sender) -> LivenessNews {
        if !self.heartbeat_relay().is_calm() {
            return self.signs(now, Some(asker));
        }
        let heads = self.heartbeat_relay().heads(now.moment, Some(asker), 0);
        LivenessNews { heads, beats: self.heartbeat_relay().beats(now.moment), ..self.evidence_alone(now) }
    }
}

/// How many SYNs in a row have marks alone while many owners change.
const BUSY: u8 = 4;
/// Cells that most of the time suffice for ten changed owners. Each such owner has two digest entries: one of each
/// node.
const FEW_CELLS: usize = 40;

/// Chooses which heartbeats a message relays, so that all nodes have their turn.
pub(super) struct HeartbeatRelay<'a> {
    config: &'a Config,
    cluster: &'a Cluster,
    contacts: &'a Contacts,
    detector: &'a Detector,
    head_from: &'a mut usize,
    beat_from: &'a mut usize,
    rng: &'a mut Rng,
}

impl HeartbeatRelay<'_> {
    /// Whether no node waits for heartbeats. That is so if all nodes are believed to run, there is no evidence against
    /// any, and all gossip with all.
    fn is_calm(&self) -> bool {
        let is_unquestioned =
            self.cluster.roll(MemberState::Unreachable).is_empty() && self.detector.suspected().is_empty();
        is_unquestioned && !self.contacts.has_neighbours()
    }

    /// The short heartbeats to send. All nodes take turns, by id.
    fn beats(&mut self, now: Moment) -> Option<ShortHeartbeats> {
        let all = self.cluster.endpoints();
        let first = *self.beat_from % all.len();
        let run = all.after(first).take(self.config.heads);
        let beat = |(_, endpoint): (NodeId, &EndpointState)| {
            #[allow(clippy::cast_possible_truncation)] // Its lowest half.
            let round = endpoint.heartbeat.0 as u16;
            ShortHeartbeat { round, age: Age::of(now.since(endpoint.authored)) }
        };
        let beats: Vec<_> = run.map(beat).collect();
        *self.beat_from = first + beats.len();
        Some(ShortHeartbeats { first: u32::try_from(first).ok()?, beats })
    }

    /// The heartbeat that `beat` stands for. It is of the node at `place` by id, and comes from a node that holds the
    /// same as this one. `None` if it is not newer than the known one.
    pub(super) fn head_of(&self, place: usize, beat: &ShortHeartbeat) -> Option<HeartbeatEntry> {
        let (id, endpoint) = self.cluster.endpoints().after(place).next()?;
        let known = endpoint.heartbeat.0;
        #[allow(clippy::cast_possible_truncation)] // Its lowest half.
        let later = beat.round.wrapping_sub(known as u16).cast_signed();
        let rounds = u64::try_from(later).ok().filter(|rounds| *rounds > 0)?;
        let heartbeat = Heartbeat(known.checked_add(rounds)?);
        let head = HeartbeatEntry { id, generation: endpoint.generation(), heartbeat, age: beat.age.span() };
        (id != self.cluster.me()).then_some(head)
    }

    /// The heartbeats to send to `asker`, or to another node. First come those of nodes that others may suspect, though they run. Then come live nodes in turn, so that each is sent as often as
    /// any other.
    fn heads(&mut self, now: Moment, asker: Option<Sender>, most: usize) -> Vec<HeartbeatEntry> {
        let live = self.cluster.live();
        let line = |id: NodeId| Some(self.cluster.endpoint(id)?.head_line(id, now));
        let count = most.min(live.len());
        let refuted = self.detector.refuted();
        let back = refuted.len().min(self.config.heads);
        let mut heads = Vec::with_capacity(count + back);
        let skipped = *self.head_from % refuted.len().max(1);
        let refuted = refuted.keys().cycle().skip(skipped).take(back).copied();
        heads.extend(refuted.filter(|&id| asker.is_none_or(|asker| asker.id != id)).filter_map(line));
        let (before, from) = live.split_at(self.head_from.checked_rem(live.len()).unwrap_or(0));
        let ids = from.iter().chain(before).take(count).copied();
        heads.extend(ids.filter(|&id| asker.is_none_or(|asker| asker.id != id)).filter_map(line));
        *self.head_from = self.next_place(live.len(), count, count.max(back));
        heads
    }

    /// The place among the `live` nodes where the next heartbeats begin. `count` live nodes were sent now, and the
    /// place moves on by `told`. About every fourth lap begins one place further than the one before. Otherwise nodes
    /// that gossip with this one in a fixed order, as the leaves of a star do, could get the same few heartbeats for
    /// ever.
    fn next_place(&mut self, live: usize, count: usize, told: usize) -> usize {
        let next = self.head_from.wrapping_add(told);
        if count == live || *self.head_from % live + told < live {
            return next;
        }
        next.wrapping_add(usize::from(self.rng.below(4) == 0))
    }
}

/// Draws the nodes to gossip with.
pub(super) struct PartnerChooser<'a> {
    config: &'a Config,
    cluster: &'a Cluster,
    contacts: &'a Contacts,
    routes: Routes<'a>,
    rules: Rules<'a>,
    round_targets: &'a mut RoundTargets,
    rng: &'a mut Rng,
}

impl PartnerChooser<'_> {
    /// The partners that the three rules choose: known nodes, and addresses.
    fn choose(&mut self) -> ([Option<NodeId>; 2], [Option<SocketAddr>; 2]) {
        let contacts = &self.contacts;
        let live = contacts.among(self.cluster, MemberState::Live);
        let lost = contacts.among(self.cluster, MemberState::Unreachable);
        // Addresses of an earlier life count until a live node is known.
        let alone = live.is_empty() && !contacts.has_neighbours();
        let remembered = if alone { contacts.remembered() } else { &[] };
        let seeds = if flaw!(SeedsForgotten) && !live.is_empty() { &[] } else { contacts.seeds() };
        let among = Standings {
            live: live.len(),
            unreachable: lost.len() + remembered.len(),
            seeds: seeds.len(),
            rule: self.config.seed_rule,
        };
        let is_seed = |place: usize| {
            let endpoint = live.get(place).and_then(|&id| self.cluster.endpoint(id));
            endpoint.is_some_and(|endpoint| seeds.contains(&endpoint.address()))
        };
        let partners = choice::partners(self.rng, among, is_seed);
        let one = partners.live.and_then(|place| live.get(place));
        let past = partners.unreachable.and_then(|place| remembered.get(place.checked_sub(lost.len())?));
        let seed = partners.seed.and_then(|place| seeds.get(place));
        let addresses = [past.copied(), seed.copied()];
        let last_heard = |id| self.cluster.endpoint(id).map(|endpoint| endpoint.authored);
        let unreachable = partners
            .unreachable
            .filter(|place| *place < lost.len())
            .map(|place| choice::favor_recent(self.rng, &lost, place, last_heard));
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
            self.routes.partners().iter().copied().filter(|&id| rules.is_unsuspected(id)).collect();
        self.rng.pick(&others).copied().unwrap_or(drawn)
    }

    /// Addresses of some random live nodes.
    pub(super) fn some_live_addresses(&mut self, count: usize) -> Vec<SocketAddr> {
        let picks = (0..count).filter_map(|_| self.rng.pick(self.cluster.live()).copied());
        let picks: BTreeSet<NodeId> = picks.collect();
        picks.into_iter().filter_map(|id| Some(self.cluster.endpoint(id)?.address())).collect()
    }
}
