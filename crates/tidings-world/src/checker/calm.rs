//! The calm: nothing goes wrong, nothing is written, and L1 to L5, F1 and B3 have to come true.

use std::collections::BTreeSet;
use std::time::Duration;

use tidings_core::{Entry, Generation, MemberState, Mode, Moment, NodeId, SeedRule, Value, Version};

use super::loads::Most;
use super::{Checker, Promise};
use crate::hosts::HostId;
use crate::node::Place;
use crate::simulation::Simulation;

/// What L4 demands while one node writes much.
#[derive(Debug)]
pub(crate) struct Load {
    /// Within this time, all of `places` have to hold each write of an owner in `light`.
    pub span: Duration,
    pub places: BTreeSet<Place>,
    pub light: BTreeSet<NodeId>,
}

/// A write that has to be everywhere by `deadline`.
#[derive(Debug)]
pub(super) struct Urgent {
    deadline: Moment,
    missing: BTreeSet<Place>,
}

/// For how many intervals the calm lasts once all has come true. Evidence is kept for ten intervals after the last
/// attempt, and recent changes are listed for twice as long as news is young.
const SETTLING: u32 = 60;
/// For how many intervals the calm lasts at most, if nodes go on to convict and to forget each other.
const LONGEST_SETTLING: u32 = 10 * SETTLING;
/// How much longer the calm may take because of streams. A stream of the chaos may be silent for ten seconds before it
/// ends (T1), and what was fetched in vain is left alone for ten more (T3).
const STREAMS: Duration = Duration::from_secs(20);
/// How long a node may wait that hears claims of a later life of its own, after it refuted two of them (G2).
const REFUTATION: Duration = Duration::from_secs(40);
/// How many intervals after an overload its traces are gone, and over how many that is measured.
const RELIEVED: u32 = 10;
const LOOKED: u32 = 3;
/// Within how many intervals the evidence against a running node is refuted.
const REFUTED: u32 = 12;
/// How many nodes may be suspects at any time, if some answers are very late.
const LATE: usize = 2;
/// Within how many intervals a node looks again at all nodes that it takes for live.
const LOOKS: u32 = 12;
/// After how many intervals silence alone convicts a node, at the latest.
const SILENCE: u32 = 1_500;
/// How many intervals longer the calm may take if a node starts as the chaos ends. Such a node first looks for another
/// process of its name.
const START: u32 = 12;

/// R(n): within how many intervals all running nodes are equal. That is three times what an epidemic takes, which is
/// log2 n + ln n.
pub(crate) fn rounds(nodes: usize) -> u32 {
    let n = f64::from(u32::try_from(nodes.max(2)).unwrap_or(u32::MAX));
    // Both logarithms are rounded up. They are found by multiplication, so that every machine gets the same.
    let mut log2 = 0_u32;
    let mut ln = 0_u32;
    let mut power = 1.0;
    while power < n {
        power *= 2.0;
        log2 += 1;
    }
    power = 1.0;
    while power < n {
        power *= std::f64::consts::E;
        ln += 1;
    }
    3 * (log2 + ln)
}

/// How many whole intervals `span` has.
fn intervals(span: Duration, interval: Duration) -> u32 {
    u32::try_from(span.as_millis() / interval.as_millis().max(1)).unwrap_or(0)
}

impl Checker {
    /// From now on, one node writes much. `None` ends that.
    pub(crate) fn expect_load(&mut self, load: Option<Load>) {
        self.load = load;
    }

    /// `owner` wrote something. If it is an owner that writes little, the write has to be everywhere soon.
    pub(super) fn expect_soon(&mut self, now: Moment, owner: NodeId, version: Version) {
        if let Some(load) = self.load.as_ref().filter(|load| load.light.contains(&owner)) {
            let urgent = Urgent { deadline: now + load.span, missing: load.places.clone() };
            self.urgent.insert((owner, version), urgent);
        }
    }

    /// The node at `place` holds all that `owner` wrote up to `version`.
    pub(super) fn arrived(&mut self, place: Place, owner: NodeId, version: Version) {
        if !self.urgent.is_empty() {
            for (_, urgent) in self.urgent.range_mut((owner, Version(0))..=(owner, version)) {
                urgent.missing.remove(&place);
            }
        }
    }

    /// The node at `place` has ended, so no write has to reach it any more.
    pub(super) fn expect_no_more_of(&mut self, place: Place) {
        if let Some(load) = &mut self.load {
            load.places.remove(&place);
        }
        for urgent in self.urgent.values_mut() {
            urgent.missing.remove(&place);
        }
    }

    pub(super) fn look_at_urgent(&mut self, now: Moment) {
        self.urgent.retain(|_, urgent| !urgent.missing.is_empty());
        let overdue = self.urgent.iter().find(|(_, urgent)| urgent.deadline < now);
        if let Some((&(owner, version), urgent)) = overdue {
            let name = self.name(owner);
            let place = urgent.missing.first().copied();
            let what = format_args!("still lacks version {version} of {name}, which writes little");
            self.break_promise(Promise::L4, now, place, what);
        }
    }
}

impl Simulation {
    /// Lets time pass in which nothing goes wrong, and checks that all comes true. `down` are the ids of the nodes that
    /// do not run. `slowness` says how many times longer news takes than where all nodes gossip with all.
    pub(crate) fn calm(&mut self, down: &BTreeSet<NodeId>, slowness: u32) {
        let running = self.running();
        let Some(&first) = running.first() else { return };
        let config = &self.nodes[first.0].config;
        let interval = config.interval;
        self.look_at_pictures();
        let of_streams = intervals(STREAMS, interval);
        let of_refutation = intervals(REFUTATION, interval);
        let start = if running.iter().all(|&place| self.core(place).has_begun()) { 0 } else { START };
        let slowness = slowness * self.misdirected(&running);
        let least = rounds(running.len()) * slowness + 4 + start;
        let least = least + self.backlog() * slowness;
        let mut waited = 0;
        while let Some((promise, place, what)) = self.not_yet_true() {
            // Streams and pieces may take longer, and so may nodes that have to refute a claim.
            let mut limit = least;
            limit += if self.counts.streams + self.counts.pieces > 0 { of_streams } else { 0 };
            let has_claims = self.checker.as_ref().is_some_and(|checker| checker.has_claims());
            limit += if has_claims { of_refutation } else { 0 };
            if waited >= limit {
                let what = format_args!("{what}, after {waited} calm intervals");
                return self.break_promise(promise, place, what);
            }
            self.pass(interval);
            waited += 1;
        }
        self.await_silence(down, interval);
        let mut settled = self.settle(down, interval);
        // An attempt may fail at any time, and is refuted soon after. Nodes tell of that for a while.
        for _ in 0..2 * REFUTED {
            let is_in_doubt = |&place: &Place| {
                let load = self.core(place).load(self.nodes[place.0].moment(self.now));
                load.accused + load.acquitted > 0
            };
            if !self.running().iter().any(is_in_doubt) {
                break;
            }
            self.pass(interval);
            settled += 1;
        }
        self.look_at_the_end(settled);
    }

    /// How many nodes are taken for live for each that runs, where pushes go to all of them, and no missing answer shows
    /// which ones are down.
    fn misdirected(&self, running: &[Place]) -> u32 {
        let pushes = |place: &&Place| self.nodes[place.0].config.mode == Mode::Push;
        let believed = running.iter().filter(pushes).map(|&place| self.core(place).counts()[0].1).max();
        u32::try_from(believed.unwrap_or(0).div_ceil(running.len())).unwrap_or(u32::MAX).max(1)
    }

    /// L6: the nodes on `host` were overloaded until now, and nothing else befell them. Within ten intervals, they need no
    /// more than at rest, which is this many processors, and all see each other as live.
    pub(crate) fn look_at_relief(&mut self, host: HostId, interval: Duration, at_rest: f64) {
        self.run(RELIEVED * interval);
        let before = self.worked(host);
        self.run(LOOKED * interval);
        let used = (self.worked(host) - before).as_secs_f64() / (LOOKED * interval).as_secs_f64();
        if used > 2.0 * at_rest {
            let what =
                format_args!("all take {used:.3} processors after an overload, and {at_rest:.3} at rest");
            return self.break_promise(Promise::L6, None, what);
        }
        let running = self.running();
        let gone = running.iter().find_map(|&place| {
            let is_gone = |other: &&Place| {
                self.core(place).standing(self.id(**other)).is_some_and(|seen| seen != MemberState::Live)
            };
            Some((place, self.name(*running.iter().find(is_gone)?).clone()))
        });
        if let Some((place, name)) = gone {
            let what = format_args!("does not see {name} as live after an overload");
            self.break_promise(Promise::L6, place, what);
        }
    }

    /// Lets time pass until no node takes one of `down` for live. Where nodes ask for no answers, silence alone
    /// convicts, and that may take long.
    fn await_silence(&mut self, down: &BTreeSet<NodeId>, interval: Duration) {
        for _ in 0..SILENCE {
            if !self.running().iter().any(|&place| self.takes_for_live(place, down)) {
                return;
            }
            self.pass(interval);
            self.look_at_the_dead(down, interval);
        }
        self.break_promise(Promise::F1, None, format_args!("somebody takes for live who is down"));
    }

    /// Lets calm intervals pass until all is gone that nodes keep for a while. Nodes still convict others whose silence
    /// grows long enough, and forget those that are gone for long. After each such change of belief, the count begins
    /// anew. Returns how many intervals passed since the last change.
    fn settle(&mut self, down: &BTreeSet<NodeId>, interval: Duration) -> u32 {
        let enough = SETTLING.max(intervals(STREAMS, interval) + 1);
        let mut settled = 0;
        // With short intervals `enough` is high, and each late change of belief begins that many anew.
        for _ in 0..LONGEST_SETTLING.max(4 * enough) {
            if let Some(checker) = self.checker.as_mut().filter(|_| settled == 0) {
                checker.forget_rates();
            }
            self.pass(interval);
            self.look_at_the_dead(down, interval);
            settled = if self.believed_since(interval) { 0 } else { settled + 1 };
            if settled == enough {
                return settled;
            }
        }
        self.break_promise(
            Promise::L3,
            None,
            format_args!("some go on to believe else of others in the calm"),
        );
        settled
    }

    pub(crate) fn running(&self) -> Vec<Place> {
        self.places().into_iter().filter(|&place| self.is_up(place)).collect()
    }

    /// Lets a calm interval pass. A node that was leaving when the calm began may have left by its end.
    fn pass(&mut self, interval: Duration) {
        self.run(interval);
        self.end_the_superfluous();
        self.check_detection_time();
        self.observe(|observer, sim| observer.traffic.on_calm_interval(sim));
    }

    /// The groups of nodes that have to converge. All running nodes form one group, unless the seed rule is off: then
    /// nothing promises that islands merge.
    fn converging_groups(&self) -> Vec<Vec<Place>> {
        let has_seed_rule = self.nodes.iter().any(|node| node.config.seed_rule == SeedRule::NoSeedOrFewLive);
        if has_seed_rule { vec![self.running()] } else { self.islands() }
    }

    /// Ends the nodes that gave way to another process of their name, or have left, as their processes would end.
    pub(crate) fn end_the_superfluous(&mut self) {
        for place in self.running() {
            let gives_way = self.core(place).conflict().is_some();
            if gives_way || self.core(place).has_left() {
                self.crash(place);
                self.nodes[place.0].has_given_way = gives_way;
            }
        }
    }

    fn break_promise(
        &mut self,
        promise: Promise,
        place: impl Into<Option<Place>>,
        what: std::fmt::Arguments<'_>,
    ) {
        let now = self.now;
        if let Some(checker) = &mut self.checker {
            checker.break_promise(promise, now, place, what);
        }
    }

    /// The first thing that should have come true, and has not. All running nodes have to know each other (L2), take
    /// each other for live (L3), and hold all that each of them has (L1).
    fn not_yet_true(&self) -> Option<(Promise, Place, String)> {
        self.converging_groups().iter().find_map(|group| self.not_yet_true_among(group))
    }

    fn not_yet_true_among(&self, running: &[Place]) -> Option<(Promise, Place, String)> {
        for &place in running {
            let core = self.core(place);
            if !core.has_begun() {
                return Some((Promise::L2, place, "has not begun".to_owned()));
            }
            for &other in running.iter().filter(|&&other| self.name(other) != self.name(place)) {
                let name = self.name(other);
                match core.standing(self.id(other)) {
                    Some(MemberState::Live) => {}
                    None => return Some((Promise::L2, place, format!("does not know {name}"))),
                    Some(standing) => {
                        return Some((Promise::L3, place, format!("takes {name} for {standing}")));
                    }
                }
            }
        }
        running.iter().find_map(|&place| {
            let differs = |&&owner: &&Place| self.copy_at(place, owner) != self.copy_at(owner, owner);
            let owner = *running.iter().find(differs)?;
            let held = self.copy_at(place, owner)?;
            let own = self.copy_at(owner, owner)?;
            let name = self.name(owner);
            let what = format!("holds {}/{} of {name}, which is at {}/{}", held.0, held.1, own.0, own.1);
            Some((Promise::L1, place, what))
        })
    }

    /// How many datagrams the node that lacks most has to be sent, if it gossips by push or pull alone. With push-pull
    /// this is zero, since the news has other ways.
    fn backlog(&self) -> u32 {
        let running = self.running();
        let lacks = |place: Place, owner: Place| {
            let held =
                self.core(place).replica(self.id(owner)).map(|held| (held.generation(), held.max_version()));
            let Some(own) = self.core(owner).replica(self.id(owner)) else { return 0 };
            let later = |entry: &Entry| held.is_none_or(|held| held < (own.generation(), entry.version));
            let later = own.entries().filter(|(_, entry)| later(entry));
            let len = |value: &Option<Value>| value.as_ref().map_or(0, |value| value.as_bytes().len());
            later.map(|(key, entry)| key.as_str().len() + len(&entry.value)).sum::<usize>()
        };
        let lacks_most = running
            .iter()
            .map(|&place| running.iter().map(|&owner| lacks(place, owner)).sum::<usize>())
            .max();
        let config = &self.nodes[running[0].0].config;
        // An owner with much to tell takes half of a datagram as long as others wait.
        let datagrams = 2 * lacks_most.unwrap_or(0) / config.datagram;
        if config.mode != Mode::PushPull { u32::try_from(datagrams).unwrap_or(u32::MAX) } else { 0 }
    }

    /// How far a node knows the state of another one, or its own.
    pub(crate) fn copy_at(&self, place: Place, owner: Place) -> Option<(Generation, Version)> {
        let replica = self.core(place).replica(self.id(owner))?;
        Some((replica.generation(), replica.max_version()))
    }

    /// F1: no node takes a node for live that is down. With each conviction, the heads of the other nodes are due
    /// sooner. A node takes that into account when it looks at them again, so this check waits until no belief has
    /// changed for a while.
    fn look_at_the_dead(&mut self, down: &BTreeSet<NodeId>, interval: Duration) {
        if self.believed_since(LOOKS * interval) {
            return;
        }
        for place in self.running() {
            let node = &self.nodes[place.0];
            let Some(core) = &node.core else { continue };
            let now = node.moment(self.now);
            let overdue = |id: &&NodeId| {
                core.standing(**id) == Some(MemberState::Live)
                    && core.silent_until(**id).is_some_and(|at| at + 3 * interval < now)
            };
            if let Some(&id) = down.iter().find(overdue) {
                let name = self.checker.as_ref().map(|checker| checker.name(id)).unwrap_or_default();
                self.break_promise(Promise::F1, place, format_args!("takes {name} for live, which is down"));
            }
        }
    }

    /// Whether any node changed its belief of another one in the last `interval`.
    fn believed_since(&self, interval: Duration) -> bool {
        self.checker
            .as_ref()
            .and_then(|checker| checker.believed_at)
            .is_some_and(|at| at + interval > self.now)
    }

    fn takes_for_live(&self, place: Place, down: &BTreeSet<NodeId>) -> bool {
        down.iter().any(|&id| self.core(place).standing(id) == Some(MemberState::Live))
    }

    /// Checks S11 at all running nodes.
    fn look_at_pictures(&mut self) {
        let now = self.now;
        let running = self.running();
        let Some(checker) = &mut self.checker else { return };
        for place in running {
            let node = &self.nodes[place.0];
            if let Some(core) = &node.core {
                checker.look_at_picture(now, place, node, core);
            }
        }
    }

    fn look_at_the_end(&mut self, settled: u32) {
        if let Some((promise, place, what)) = self.not_yet_true() {
            self.break_promise(promise, place, format_args!("{what} at the end of the calm"));
        }
        let running = self.running();
        let now = self.now;
        if let Some(checker) = &mut self.checker {
            checker.look_at_readers(now, &running);
        }
        let groups = self.converging_groups();
        for (place, group) in groups.iter().flat_map(|group| group.iter().map(move |&place| (place, group))) {
            if let Some(name) = self.misses_a_departure(place, group) {
                let what = format_args!("does not know that {name} departed");
                self.break_promise(Promise::F6, place, what);
            }
            let node = &self.nodes[place.0];
            let Some(core) = &node.core else { continue };
            let load = core.load(node.moment(self.now));
            // Death certificates end at times of their own, and come again from nodes that entered them later.
            let recent = load.recent.saturating_sub(load.certificates);
            // If some answers are very late, there may be a suspect at any time, and it is soon cleared.
            let usual = if self.network.tail.is_zero() { 0 } else { LATE };
            let soft = (load.accused + load.acquitted).saturating_sub(usual) + recent + load.requests;
            let soft = soft + load.fetching + load.serving;
            let most = Most::of(&node.config, 0).in_calm(settled);
            if soft > 0 {
                self.break_promise(Promise::L5, place, format_args!("keeps {load:?} after the calm"));
            }
            let now = self.now;
            if let Some(checker) = &mut self.checker {
                checker.look_at_rate(now, place, most);
                checker.look_at_all(now, place, &self.nodes[place.0]);
            }
        }
    }
}
