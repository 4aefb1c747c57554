//! A bounded search of the scheduler, and directed tests of what its races cost.

use super::*;

const TICK: Duration = Duration::from_millis(50);
const TICKS_PER_SECOND: u32 = 20;
/// The size of a subject. It arrives as one frame, like a reset, so a closed fetch loses all its bytes.
const SUBJECT_BYTES: usize = 1_000_000;
const FAST: usize = 100_000;
const SLOW: usize = 800;
const GOOD_PEER: NodeId = NodeId(0);
const OWNERS: [Subject; 2] = [Subject::Owner(NodeId(10)), Subject::Owner(NodeId(11))];

/// What a source does with one fetch.
#[derive(Debug, Clone, Copy)]
enum Behaviour {
    Finish,
    Crawl,
    Stall,
    Refuse,
    /// Sends a fifth of a subject quickly, which wins a trial, and then nothing.
    BurstAndStall,
    /// Ends the response at once, without the data.
    HaveNothing,
}

const BEHAVIOURS: [Behaviour; 6] = [
    Behaviour::Finish,
    Behaviour::Crawl,
    Behaviour::Stall,
    Behaviour::Refuse,
    Behaviour::BurstAndStall,
    Behaviour::HaveNothing,
];

#[derive(Debug, Clone)]
struct Transfer {
    fetch: PlannedFetch,
    behaviour: Option<Behaviour>,
    bytes: usize,
}

/// A node and its sources. No stream times out here, so only the scheduler can get past a bad source.
#[derive(Debug, Clone, Default)]
struct World {
    scheduler: Scheduler,
    tick: u32,
    /// The missing subjects, with the tick from which the node knows of each.
    missing: BTreeMap<Subject, u32>,
    routes: Vec<Route>,
    /// The routes that only a search reveals.
    hidden_routes: Vec<Route>,
    /// The peers whose fetches ended without data. They announce themselves again each second.
    withdrawn: BTreeSet<NodeId>,
    planned_routes: BTreeMap<Subject, Vec<Route>>,
    transfers: Vec<Transfer>,
    /// The bytes per tick that all transfers share, if the node's own link is slow.
    own_link: Option<usize>,
}

impl World {
    fn now(&self) -> Moment {
        Moment::default() + self.tick * TICK
    }

    /// Runs the scheduler only when a node would, so that a forgotten timer shows.
    fn plan(&mut self) {
        let routes: Vec<_> =
            self.routes.iter().copied().filter(|route| !self.withdrawn.contains(&route.peer)).collect();
        let known = self.missing.iter().filter(|(_, since)| **since <= self.tick);
        let routes = known.map(|(&subject, _)| (subject, routes.clone())).collect();
        let demand = Demand { routes, ..Demand::default() };
        let now = self.now();
        if demand.routes == self.planned_routes && self.scheduler.next_deadline().is_none_or(|at| at > now) {
            return;
        }
        for action in self.scheduler.plan(now, &demand) {
            match action {
                Action::Start(fetch) => {
                    let behaviour = (fetch.route.peer == GOOD_PEER).then_some(Behaviour::Finish);
                    self.transfers.push(Transfer { fetch, behaviour, bytes: 0 });
                }
                Action::Close(id) => self.transfers.retain(|transfer| transfer.fetch.id != id),
                Action::FindSources(_) => self.routes.append(&mut self.hidden_routes),
                Action::Report(..) => {}
            }
        }
        self.planned_routes = demand.routes;
        assert!(self.scheduler.next_deadline().is_none_or(|at| at > now), "the timer spins: {self:#?}");
        assert_eq!(self.transfers.len(), self.scheduler.fetches().count(), "a loser is open: {self:#?}");
        assert!(self.transfers.len() <= self.scheduler.races.len() + MAX_CHALLENGERS, "{self:#?}");
    }

    fn advance(&mut self) {
        self.tick += 1;
        if self.tick.is_multiple_of(TICKS_PER_SECOND) {
            self.withdrawn.clear();
        }
        let share = self.own_link.map_or(usize::MAX, |bytes| bytes / self.transfers.len().max(1));
        for mut transfer in std::mem::take(&mut self.transfers) {
            let (len, mut end) = match transfer.behaviour.unwrap_or(Behaviour::Finish) {
                Behaviour::Finish => (FAST.min(share), None),
                Behaviour::Crawl => (SLOW, None),
                Behaviour::BurstAndStall if transfer.bytes < SUBJECT_BYTES / 5 => (FAST, None),
                Behaviour::Stall | Behaviour::BurstAndStall => (0, None),
                Behaviour::Refuse => (0, Some(FetchEnd::Failed)),
                Behaviour::HaveNothing => (40, Some(FetchEnd::Complete)),
            };
            transfer.bytes += len;
            if len > 0 {
                self.scheduler.on_bytes(transfer.fetch.id, len, self.now());
            }
            if end.is_some() {
                self.withdrawn.insert(transfer.fetch.route.peer);
            } else if transfer.bytes >= SUBJECT_BYTES {
                self.missing.retain(|subject, _| !transfer.fetch.subjects.contains(subject));
                end = Some(FetchEnd::Complete);
            }
            match end {
                Some(end) => drop(self.scheduler.on_end(transfer.fetch.id, end, self.now())),
                None => self.transfers.push(transfer),
            }
        }
        self.plan();
    }

    /// Tries every behaviour for every fetch from a bad source, and returns the number of complete runs.
    fn explore(mut self, max_ticks: u32) -> usize {
        while !self.missing.is_empty() || !self.transfers.is_empty() {
            assert!(self.tick <= max_ticks, "{self:#?}");
            if let Some(index) = self.transfers.iter().position(|transfer| transfer.behaviour.is_none()) {
                let explore_branch = |behaviour| {
                    let mut branch = self.clone();
                    branch.transfers[index].behaviour = Some(behaviour);
                    branch.explore(max_ticks)
                };
                return BEHAVIOURS.into_iter().map(explore_branch).sum();
            }
            self.advance();
        }
        assert!(self.scheduler.is_idle());
        1
    }
}

fn route(peer: u64, transport: Transport) -> Route {
    Route { peer: NodeId(peer), address: ([10, 0, 0, 1], 7000).into(), transport }
}

/// The good source needs half a second for a subject, and a crawling one a minute.
#[test]
fn one_good_source_always_suffices() {
    let mut run_count = 0;
    for first_subject in [OWNERS[0], Subject::Everything] {
        for second_at in [0, 10, 23, 45] {
            // Each bit makes one of the three sources use pieces, which cannot carry everything.
            for pieces_mask in 0..if first_subject == Subject::Everything { 1 } else { 8 } {
                for (rotation, known_count) in
                    (0..3).flat_map(|rotation| [1, 2, 3].map(|count| (rotation, count)))
                {
                    let transport = |peer| {
                        if pieces_mask >> peer & 1 == 1 { Transport::Pieces } else { Transport::Stream }
                    };
                    let mut routes: Vec<_> = (0..3).map(|peer| route(peer, transport(peer))).collect();
                    routes.rotate_left(rotation);
                    let hidden_routes = routes.split_off(known_count);
                    let missing = [(first_subject, 0), (OWNERS[1], second_at)].into();
                    let world = World { missing, routes, hidden_routes, ..World::default() };
                    run_count += world.explore(7 * TICKS_PER_SECOND);
                }
            }
        }
    }
    println!("{run_count} runs");
    assert!(run_count > 10_000, "{run_count}");
}

#[test]
fn challenges_cost_a_slow_node_less_than_a_fifth() {
    for source_count in [2, 4, 8] {
        for ideal_ticks in [25, 50, 100, 200, 1_000] {
            let mut world = World {
                missing: [(Subject::Everything, 0)].into(),
                routes: (0..source_count).map(|peer| route(peer, Transport::Stream)).collect(),
                own_link: Some(SUBJECT_BYTES / ideal_ticks as usize),
                ..World::default()
            };
            world.plan();
            while !world.missing.is_empty() {
                assert!(world.tick < ideal_ticks * 6 / 5, "{world:#?}");
                world.advance();
            }
        }
    }
}

#[test]
fn a_leader_that_stalls_is_replaced_soon_however_many_trials_it_has_won() {
    for stall_tick in (20..36).map(|seconds| seconds * TICKS_PER_SECOND) {
        let mut world = World {
            missing: [(Subject::Everything, 0)].into(),
            routes: (0..3).map(|peer| route(peer, Transport::Stream)).collect(),
            own_link: Some(SLOW),
            ..World::default()
        };
        world.plan();
        while world.tick < stall_tick {
            world.advance();
        }
        world.own_link = None;
        world.transfers[0].behaviour = Some(Behaviour::Stall);
        while !world.missing.is_empty() {
            assert!(world.tick < stall_tick + 3 * TICKS_PER_SECOND, "{world:#?}");
            world.advance();
        }
    }
}

/// A neighbour behind the same slow link has a few small updates, but not the large one.
#[test]
fn a_short_response_does_not_discard_a_long_transfer() {
    let routes = vec![route(0, Transport::Stream), route(1, Transport::Stream)];
    let demand = Demand { routes: [(OWNERS[0], routes)].into(), ..Demand::default() };
    let mut scheduler = Scheduler::default();
    let [Action::Start(leader)] = &scheduler.plan(Moment::default(), &demand)[..] else {
        panic!("no leader")
    };
    scheduler.on_bytes(leader.id, 500_000, Moment::default());
    let now = scheduler.next_deadline().unwrap();
    let [Action::Start(challenger)] = &scheduler.plan(now, &demand)[..] else { panic!("no challenger") };
    scheduler.on_bytes(challenger.id, 5_000, now);
    scheduler.on_end(challenger.id, FetchEnd::Complete, now);
    assert!(!scheduler.plan(now, &demand).contains(&Action::Close(leader.id)));
}

#[test]
fn a_slow_peer_cannot_take_all_streams() {
    let mut scheduler = Scheduler::default();
    let mut demand = Demand::default();
    for owner in 20..40 {
        demand.routes.insert(Subject::Owner(NodeId(owner)), vec![route(1, Transport::Stream)]);
        scheduler.plan(Moment::default(), &demand);
    }
    demand.routes.insert(OWNERS[0], vec![route(0, Transport::Stream)]);
    scheduler.plan(Moment::default(), &demand);
    assert!(scheduler.is_fetching(OWNERS[0]));
}

/// A stream can keep its low speed after its link has recovered.
#[test]
fn a_leader_at_200_kbit_per_second_is_challenged_every_five_seconds() {
    for start_tick in (20..29).map(|seconds| seconds * TICKS_PER_SECOND) {
        let mut world = World {
            missing: [(Subject::Everything, 0)].into(),
            routes: (0..3).map(|peer| route(peer, Transport::Stream)).collect(),
            own_link: Some(1_300),
            ..World::default()
        };
        world.plan();
        while world.tick < start_tick || world.transfers.len() > 1 {
            world.advance();
        }
        while world.transfers.len() == 1 {
            assert!(world.tick < start_tick + 5 * TICKS_PER_SECOND, "{world:#?}");
            world.advance();
        }
    }
}

/// Starts a race at a round trip of `first_millis`, which then becomes `later_millis`. Returns the milliseconds until
/// the first challenge.
fn millis_until_challenge(first_millis: u64, later_millis: u64, leader_bytes: usize) -> Option<u64> {
    let routes = [(OWNERS[0], vec![route(0, Transport::Stream), route(1, Transport::Stream)])].into();
    let mut demand =
        Demand { routes, round_trip_time: Duration::from_millis(first_millis), ..Demand::default() };
    let mut scheduler = Scheduler::default();
    scheduler.plan(Moment::default(), &demand);
    scheduler.on_bytes(FetchId(1), leader_bytes, Moment::default());
    demand.round_trip_time = Duration::from_millis(later_millis);
    (0..10_000).step_by(100).find(|&millis| {
        let actions = scheduler.plan(Moment::default() + Duration::from_millis(millis), &demand);
        actions.iter().any(|action| matches!(action, Action::Start(_)))
    })
}

#[test]
fn race_follows_the_round_trip_unless_its_own_data_inflates_it() {
    assert_eq!(millis_until_challenge(1_000, 0, 5_000), Some(1_000));
    assert_eq!(millis_until_challenge(0, 1_000, 0), Some(5_000));
    assert_eq!(millis_until_challenge(0, 1_000, 5_000), Some(1_000));
}

#[test]
fn deferred_fetch_of_an_oversized_owner_yields_only_to_other_subjects() {
    let routes = vec![route(0, Transport::Stream)];
    let mut demand = Demand { oversized: [OWNERS[0]].into(), ..Demand::default() };
    let mut scheduler = Scheduler::default();
    for (secs, owner, expected) in
        [(0, OWNERS[0], [true, false]), (1, OWNERS[1], [true, true]), (2, OWNERS[0], [false, true])]
    {
        demand.routes.insert(owner, routes.clone());
        demand.defer_oversized();
        scheduler.plan(Moment::default() + Duration::from_secs(secs), &demand);
        assert_eq!(OWNERS.map(|owner| scheduler.is_fetching(owner)), expected);
    }
}

#[test]
fn slow_fetch_of_everything_is_challenged_by_a_source_of_one_owner() {
    let [slow, good] = [1, 2].map(|peer| Route {
        peer: NodeId(peer.into()),
        address: ([10, 0, 0, peer], 7_000).into(),
        transport: Transport::Stream,
    });
    let mut scheduler = Scheduler::default();
    let mut demand = Demand { routes: [(Subject::Everything, vec![slow])].into(), ..Demand::default() };
    scheduler.plan(Moment::default(), &demand);
    demand.routes.insert(OWNERS[0], vec![slow, good]);
    let challenge = Action::Start(PlannedFetch { id: FetchId(2), route: good, subjects: [OWNERS[0]].into() });
    let is_challenged = |&tick: &u32| {
        let now = Moment::default() + tick * TICK;
        scheduler.on_bytes(FetchId(1), SLOW, now);
        scheduler.plan(now, &demand).contains(&challenge)
    };
    assert_eq!((1..200).find(is_challenged), Some(TICKS_PER_SECOND));
}
