//! Decides from which peers to fetch state that is too large for datagrams (docs/protocol/transfers.md,
//! "Competing fetches").
//!
//! The [`Scheduler`] is a pure state machine. Its inputs are the time, the [`Demand`] and the progress of its
//! fetches, and its outputs are [`Action`]s. Each transfer is a [`Race`], in which one fetch leads. A node
//! cannot tell a slow peer from a slow link of its own without trying another peer, so a leader that takes
//! long is challenged by a second fetch, and the loser is closed.

mod race;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use self::race::{Contender, Race, STALL_TIME, Verdict};
use crate::types::node_name::NodeId;
use crate::types::time::Moment;
use crate::wire::transfer_section::{FetchId, Progress};

/// The maximum number of concurrent races.
const MAX_LEADERS: usize = 14;
/// The maximum number of concurrent trials, each of which duplicates a leader's data.
const MAX_CHALLENGERS: usize = 2;
/// The maximum number of races that one route leads, so that one slow peer cannot take all the places.
const MAX_LEADERS_PER_ROUTE: usize = 3;
/// The maximum number of routes whose last defeat is remembered.
const MAX_DEFEATS: usize = 64;
/// If even the best source of a new race was defeated within this time, the race begins with a search for
/// others. Sources that fail at once would otherwise end every race before its first search. This is also
/// the minimum time between two such searches.
const RECENT_DEFEAT: Duration = Duration::from_secs(2);

/// The state that a fetch requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    /// The state of all owners that the peer knows.
    Everything,
    Owner(NodeId),
}

impl Subject {
    pub(crate) fn owner(self) -> Option<NodeId> {
        match self {
            Self::Everything => None,
            Self::Owner(owner) => Some(owner),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Transport {
    Stream,
    /// Datagram-sized pieces, which carry only one owner per fetch.
    Pieces,
}

/// A peer, and the way to fetch from it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Route {
    pub peer: NodeId,
    pub address: SocketAddr,
    pub transport: Transport,
}

/// What the node has to fetch at the moment.
#[derive(Debug, Clone, Default)]
pub(crate) struct Demand {
    /// The routes to the known sources of each subject. Earlier ones are preferred.
    pub routes: BTreeMap<Subject, Vec<Route>>,
    /// The subjects that were too large for this node. Each gets a fetch of its own, so that it delays no other.
    pub oversized: BTreeSet<Subject>,
    pub is_joining: bool,
    pub round_trip_time: Duration,
}

impl Demand {
    /// Leaves out the oversized subjects while others are wanted, because they will probably be rejected again.
    pub(crate) fn defer_oversized(&mut self) {
        if self.routes.len() > self.oversized.len() {
            self.routes.retain(|subject, _| !self.oversized.contains(subject));
        }
    }

    fn routes_to(&self, subject: Subject) -> impl Iterator<Item = Route> {
        self.routes.get(&subject).into_iter().flatten().copied()
    }

    /// Returns those of `subjects` that one fetch over `route` can bring.
    fn available_over(&self, route: Route, subjects: &BTreeSet<Subject>) -> BTreeSet<Subject> {
        let max_count = if route.transport == Transport::Pieces { 1 } else { usize::MAX };
        let is_available = |subject: &Subject| self.routes_to(*subject).any(|other| other == route);
        subjects.iter().copied().filter(is_available).take(max_count).collect()
    }
}

/// One transfer from one peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PlannedFetch {
    pub id: FetchId,
    pub route: Route,
    pub subjects: BTreeSet<Subject>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Action {
    Start(PlannedFetch),
    Close(FetchId),
    /// Ask a few more peers what they have, because no untried source of the subject is known.
    FindSources(Subject),
    /// Tell the source at this address how a fetch is going.
    Report(SocketAddr, Progress),
}

/// The way in which a fetch ended, if the scheduler did not close it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FetchEnd {
    /// The peer has sent all that it had.
    Complete,
    /// The same peer should continue, on a new stream or in pieces.
    Interrupted,
    Failed,
}

/// The running fetches of a node, and what it has learned about the speed of its peers.
#[derive(Debug, Clone, Default)]
pub(crate) struct Scheduler {
    races: Vec<Race>,
    last_fetch_id: FetchId,
    /// When each route last failed or lost a race. Sources are tried in this order, so all get a turn.
    defeated_at: BTreeMap<Route, Moment>,
    /// The peer that is preferred in the next plan, because its fetch was interrupted.
    interrupted_peer: Option<NodeId>,
    /// Until when each peer has told this node not to ask for a subject.
    postponed_until: BTreeMap<(NodeId, Subject), Moment>,
    last_early_search_at: Option<Moment>,
    fetched_bytes: usize,
    has_completed_fetch: bool,
    actions: Vec<Action>,
    next_plan_at: Option<Moment>,
}

impl Scheduler {
    /// Returns when to call [`plan`](Self::plan) next, unless the demand changes sooner.
    pub(crate) fn next_deadline(&self) -> Option<Moment> {
        self.next_plan_at
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.races.is_empty()
    }

    pub(crate) fn is_fetching(&self, subject: Subject) -> bool {
        self.fetches().any(|fetch| fetch.subjects.contains(&subject))
    }

    /// Returns whether this node fetches from `peer`, or waits for its turn there.
    pub(crate) fn is_fetching_from(&self, peer: NodeId) -> bool {
        self.fetches().any(|fetch| fetch.route.peer == peer)
            || self.postponed_until.keys().any(|(other, _)| *other == peer)
    }

    /// Returns the bytes that have arrived since the last call. Returns `None` if no fetch is running or one has
    /// completed meanwhile, because a series of small fetches brings few bytes without being starved.
    pub(crate) fn take_fetched_bytes(&mut self) -> Option<usize> {
        let has_completed_fetch = std::mem::take(&mut self.has_completed_fetch);
        Some(std::mem::take(&mut self.fetched_bytes)).filter(|_| !self.is_idle() && !has_completed_fetch)
    }

    /// Records that `len` bytes have arrived for a fetch.
    pub(crate) fn on_bytes(&mut self, id: FetchId, len: usize, now: Moment) {
        self.fetched_bytes = self.fetched_bytes.saturating_add(len);
        if let Some(contender) = self.contender_mut(id) {
            contender.on_bytes(len, now);
            let report = contender.poll_report(now);
            self.wake_at(if report.is_some() { now } else { now + STALL_TIME });
            self.actions.extend(report);
        }
    }

    /// Closes a fetch whose source `peer` has told this node to wait `until` later. Another peer is receiving
    /// the same state, and will become a source. Returns the subjects of the closed fetch.
    pub(crate) fn postpone(
        &mut self,
        id: FetchId,
        peer: NodeId,
        until: Moment,
        now: Moment,
    ) -> BTreeSet<Subject> {
        if self.fetches().any(|fetch| (fetch.id, fetch.route.peer) == (id, peer))
            && let Some(fetch) = self.on_end(id, FetchEnd::Failed, now)
        {
            self.actions.push(Action::Close(id));
            for &subject in &fetch.subjects {
                self.postponed_until.insert((peer, subject), until);
                self.search_early(subject, now);
            }
            return fetch.subjects;
        }
        BTreeSet::new()
    }

    /// Records that all the bytes of a fetch so far have been processed, so closing it would lose nothing.
    /// `has_updates` says whether they contained anything new.
    pub(crate) fn on_applied(&mut self, id: FetchId, has_updates: bool, now: Moment) {
        if let Some(contender) = self.contender_mut(id) {
            contender.on_applied(has_updates, now);
        }
    }

    /// Records that a fetch has ended, and returns that fetch unless it had already been closed.
    pub(crate) fn on_end(&mut self, id: FetchId, end: FetchEnd, now: Moment) -> Option<PlannedFetch> {
        let contender = self.contender_mut(id)?;
        let end = if end == FetchEnd::Complete && contender.is_fruitless() { FetchEnd::Failed } else { end };
        let fetch = contender.fetch.clone();
        let report = contender.final_report().filter(|_| end == FetchEnd::Complete);
        self.actions.extend(report);
        let index = self.races.iter().position(|race| race.fetches().any(|fetch| fetch.id == id))?;
        self.next_plan_at = Some(now);
        let race = &mut self.races[index];
        if race.leader.fetch.id == id {
            if end == FetchEnd::Failed && race.challenger.is_some() {
                race.promote_challenger(now);
            } else {
                self.close_race(index, Some(id));
            }
        } else if end == FetchEnd::Complete && race.has_challenger_caught_up() {
            let loser = race.leader.fetch.route;
            self.record_defeat(loser, now);
            self.close_race(index, Some(id));
        } else {
            race.dismiss_challenger(now, true);
            if end == FetchEnd::Complete {
                self.record_defeat(fetch.route, now);
            }
        }
        match end {
            FetchEnd::Complete => self.has_completed_fetch = true,
            FetchEnd::Interrupted => self.interrupted_peer = Some(fetch.route.peer),
            FetchEnd::Failed => self.record_defeat(fetch.route, now),
        }
        Some(fetch)
    }

    /// Decides the races that are due, starts and challenges fetches, and returns what the node has to do.
    pub(crate) fn plan(&mut self, now: Moment, demand: &Demand) -> Vec<Action> {
        self.postponed_until.retain(|_, until| *until > now);
        self.next_plan_at = self.postponed_until.values().min().copied();
        let demand = &self.without_postponed_routes(demand);
        for index in (0..self.races.len()).rev() {
            self.judge_race(index, now, demand);
        }
        self.start_races(now, demand);
        // The race that has waited longest gets the place that is reserved for a challenger.
        self.races.sort_by_key(|race| race.measured_since);
        for index in 0..self.races.len() {
            self.challenge_leader(index, now, demand);
        }
        self.interrupted_peer = None;
        std::mem::take(&mut self.actions)
    }

    fn without_postponed_routes(&self, demand: &Demand) -> Demand {
        let mut demand = demand.clone();
        for (&subject, routes) in &mut demand.routes {
            routes.retain(|route| !self.postponed_until.contains_key(&(route.peer, subject)));
        }
        demand
    }

    fn judge_race(&mut self, index: usize, now: Moment, demand: &Demand) {
        let leader = &mut self.races[index].leader;
        let is_needed = leader.fetch.subjects.iter().any(|subject| demand.routes.contains_key(subject));
        if leader.close_at(is_needed, now).is_some_and(|at| self.is_due(at, now)) {
            self.close_race(index, None);
            return;
        }
        let race = &mut self.races[index];
        race.update_startup_time(demand.round_trip_time);
        let loser = match race.judge(now) {
            Verdict::Undecided => None,
            Verdict::ChallengerWins => race.promote_challenger(now),
            Verdict::LeaderWins => race.dismiss_challenger(now, false),
        };
        if let Some(loser) = loser {
            self.actions.push(Action::Close(loser.id));
            self.record_defeat(loser.route, now);
        }
    }

    fn start_races(&mut self, now: Moment, demand: &Demand) {
        let mut waiting: BTreeSet<_> =
            demand.routes.keys().copied().filter(|&subject| !self.is_fetching(subject)).collect();
        while let Some(&subject) = waiting.first() {
            let is_usable = |route: &Route| {
                self.can_lead(*route) && !self.is_covered_by_full_fetch(subject, *route, demand)
            };
            if let Some(route) = self.best_route(demand.routes_to(subject).filter(is_usable)) {
                let mut subjects = demand.available_over(route, &waiting);
                // A subject that has a better source must not queue behind this one.
                subjects.retain(|&other| {
                    let may_share =
                        !demand.oversized.contains(&subject) && !demand.oversized.contains(&other);
                    other == subject
                        || may_share
                            && demand.routes_to(other).all(|rival| self.rank(route) <= self.rank(rival))
                });
                waiting.retain(|subject| !subjects.contains(subject));
                if subject == Subject::Everything {
                    self.close_races_covered_by(route, demand);
                }
                let leader = self.start_fetch(route, subjects, demand, now);
                self.races.push(Race::new(leader, demand.round_trip_time, now));
                if self.last_defeat(route).is_some_and(|at| now.since(at) < RECENT_DEFEAT) {
                    self.search_early(subject, now);
                }
            }
            waiting.remove(&subject);
        }
    }

    /// Closes the streams that a new fetch of everything over `route` would duplicate, if they can be resumed.
    fn close_races_covered_by(&mut self, route: Route, demand: &Demand) {
        for index in (0..self.races.len()).rev() {
            let leader = &self.races[index].leader;
            let is_covered = demand.is_joining && leader.fetch.route.transport == Transport::Stream
                || leader.fetch.route == route;
            if is_covered
                && leader.is_cheap_to_close()
                && leader.fetch.subjects.is_disjoint(&demand.oversized)
            {
                self.close_race(index, None);
            }
        }
    }

    fn search_early(&mut self, subject: Subject, now: Moment) {
        if self.last_early_search_at.is_none_or(|at| now.since(at) >= RECENT_DEFEAT) {
            self.last_early_search_at = Some(now);
            self.actions.push(Action::FindSources(subject));
        }
    }

    /// Returns whether a running fetch of everything is going to bring `subject`. A second copy would halve
    /// the speed of a slow link.
    fn is_covered_by_full_fetch(&self, subject: Subject, route: Route, demand: &Demand) -> bool {
        if demand.oversized.contains(&subject) {
            return false;
        }
        self.races.iter().any(|race| {
            let leader = &race.leader.fetch;
            let has_subject =
                demand.is_joining || demand.routes_to(subject).any(|other| other == leader.route);
            // If one stream has failed and the next is silent, TCP may not work at all.
            let may_be_stalled = route.transport == Transport::Pieces && race.is_leader_silent();
            leader.subjects.contains(&Subject::Everything) && has_subject && !may_be_stalled
        })
    }

    fn challenge_leader(&mut self, index: usize, now: Moment, demand: &Demand) {
        let race = &self.races[index];
        if race.challenger.is_some() {
            self.wake_at(race.trial_ends_at);
            return;
        }
        let mut subjects = race.leader.fetch.subjects.clone();
        if subjects.contains(&Subject::Everything) && !demand.is_joining {
            // Owners wait for this fetch, although their other sources need not be sources of everything.
            let is_waiting = |&subject: &Subject| {
                !self.is_fetching(subject)
                    && self.is_covered_by_full_fetch(subject, race.leader.fetch.route, demand)
            };
            subjects.extend(demand.routes.keys().copied().filter(is_waiting));
        }
        subjects.retain(|subject| demand.routes.contains_key(subject));
        let Some(&first_subject) = subjects.first() else { return };
        let routes = subjects.iter().flat_map(|&subject| demand.routes_to(subject));
        let route = self.best_route(routes.filter(|route| route.peer != race.leader.fetch.route.peer));
        let is_untried = route.is_some_and(|route| self.last_defeat(route) < Some(race.started_at));
        let challenge_at = race.next_challenge_at(is_untried);
        if !is_untried && self.is_due(race.next_search_at, now) {
            self.actions.push(Action::FindSources(first_subject));
            self.races[index].on_search(now);
            self.wake_at(self.races[index].next_search_at);
        }
        if let Some(route) = route
            && self.is_due(challenge_at, now)
            && self.races.iter().filter(|race| race.challenger.is_some()).count() < MAX_CHALLENGERS
            && !planted!(NeverChallengesSlowFetch)
        {
            let challenger = self.start_fetch(route, demand.available_over(route, &subjects), demand, now);
            self.races[index].start_trial(challenger, now);
            self.wake_at(self.races[index].trial_ends_at);
        }
    }

    fn best_route(&self, routes: impl Iterator<Item = Route>) -> Option<Route> {
        routes.min_by_key(|&route| self.rank(route))
    }

    /// Returns a key that is lowest for the most promising route.
    fn rank(&self, route: Route) -> impl Ord {
        (
            Some(route.peer) != self.interrupted_peer,
            self.is_fetching_from(route.peer),
            self.last_defeat(route),
        )
    }

    fn last_defeat(&self, route: Route) -> Option<Moment> {
        self.defeated_at.get(&route).copied()
    }

    fn record_defeat(&mut self, route: Route, now: Moment) {
        self.defeated_at.insert(route, now);
        if self.defeated_at.len() > MAX_DEFEATS
            && let Some((&oldest, _)) = self.defeated_at.iter().min_by_key(|(_, defeated_at)| **defeated_at)
        {
            self.defeated_at.remove(&oldest);
        }
    }

    fn can_lead(&self, route: Route) -> bool {
        let races_on_route = self.races.iter().filter(|race| race.leader.fetch.route == route);
        self.races.len() < MAX_LEADERS && races_on_route.count() < MAX_LEADERS_PER_ROUTE
    }

    fn start_fetch(
        &mut self,
        route: Route,
        subjects: BTreeSet<Subject>,
        demand: &Demand,
        now: Moment,
    ) -> Contender {
        self.last_fetch_id.0 += 1;
        let fetch = PlannedFetch { id: self.last_fetch_id, route, subjects };
        self.actions.push(Action::Start(fetch.clone()));
        Contender::new(fetch, demand.round_trip_time, now)
    }

    /// Removes a race, and closes its fetches apart from one that has already `ended`.
    fn close_race(&mut self, index: usize, ended: Option<FetchId>) {
        let race = self.races.remove(index);
        let open_fetches = race.fetches().filter(|fetch| Some(fetch.id) != ended);
        self.actions.extend(open_fetches.map(|fetch| Action::Close(fetch.id)));
    }

    /// Returns whether `deadline` has passed. If it has not, the next plan is made no later than that.
    fn is_due(&mut self, deadline: Moment, now: Moment) -> bool {
        if deadline > now {
            self.wake_at(deadline);
        }
        deadline <= now
    }

    fn wake_at(&mut self, deadline: Moment) {
        self.next_plan_at = Some(self.next_plan_at.map_or(deadline, |earlier| earlier.min(deadline)));
    }

    fn fetches(&self) -> impl Iterator<Item = &PlannedFetch> {
        self.races.iter().flat_map(Race::fetches)
    }

    fn contender_mut(&mut self, id: FetchId) -> Option<&mut Contender> {
        self.races
            .iter_mut()
            .flat_map(|race| [&mut race.leader].into_iter().chain(&mut race.challenger))
            .find(|contender| contender.fetch.id == id)
    }
}
