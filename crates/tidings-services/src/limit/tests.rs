//! Tests of the shared rate limit.
//!
//! A simulation in virtual time runs eight nodes with random request arrivals and gossip delays of 20 to 80
//! ms. The remaining tests cover the fast start.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::ops::Range;

use super::*;

const TIME_STEP: Duration = Duration::from_millis(1);
const RATE_LIMIT: f64 = 500.0;
const NODE_COUNT: usize = 8;
/// How long a request waits for capacity before it is dropped.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(200);

/// Creates a quota like [`Quota::new`], whose burst keeps any one second within 5 % of the limit.
fn quota_with_small_burst(limit: f64, seed: u64, is_alone: bool, now: Moment) -> Quota {
    let mut quota = Quota::new(limit, seed, is_alone, now);
    quota.set_burst(Some(Duration::from_millis(50)));
    quota
}

/// A function from a node's index and the current second to that node's requests per second.
type DemandPattern = fn(usize, usize) -> usize;

/// The configuration and the faults of one simulation run.
#[derive(Debug, Clone, Default)]
struct RateLimitScenario {
    /// Whether each of the eight nodes has a fixed, equal share of the rate limit and does not gossip. This
    /// is the baseline for comparison.
    has_fixed_shares: bool,
    /// The seconds during which nodes 0 to 3 are partitioned from the others.
    partition_seconds: Range<usize>,
    /// The index of a node that crashes, and the second in which it does.
    crashed_node_and_second: Option<(usize, usize)>,
}

/// The measurements of one simulation run.
#[derive(Debug, Default)]
struct RunStats {
    /// The number of requests admitted in the busiest second, divided by the limit.
    peak_rate_to_limit_ratio: f64,
    /// The number of admitted requests, divided by the number that could have been admitted.
    utilisation: f64,
    /// The number of admitted requests, divided by the number that an ideal rate limiter could have admitted.
    /// Counts only the seconds in which the demand had been steady for two seconds.
    steady_utilisation: f64,
    /// The largest number of share updates (ledgers) that one node published within a second.
    max_publishes_per_second: usize,
    mean_publishes_per_second: f64,
    max_ledger_bytes: usize,
}

struct Simulation {
    rng: Rng,
    now: Moment,
    quotas: Vec<Quota>,
    /// For each node, the latest share record (ledger) that it has received from each other node.
    peer_ledgers: Vec<BTreeMap<usize, PeerLedger>>,
    /// The share records (ledgers) in transit between nodes, as (arrival time, recipient, sender, ledger).
    ledgers_in_flight: Vec<(Moment, usize, usize, Ledger)>,
    published_ledgers: Vec<Vec<(Moment, Ledger)>>,
    /// The requests that wait for capacity, as (retry time, node, arrival time).
    waiting_requests: BinaryHeap<Reverse<(Moment, usize, Moment)>>,
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let now = Moment::default();
        let new_quota = |node| quota_with_small_burst(RATE_LIMIT, 100 * seed + node, false, now);
        Self {
            rng: Rng::new(seed),
            now,
            quotas: (0..NODE_COUNT as u64).map(new_quota).collect(),
            peer_ledgers: vec![BTreeMap::new(); NODE_COUNT],
            ledgers_in_flight: Vec::new(),
            published_ledgers: vec![Vec::new(); NODE_COUNT],
            waiting_requests: BinaryHeap::new(),
        }
    }

    /// Tries to admit a request that arrived at `node` at `arrived_at`, and schedules a retry if there is
    /// still time. Returns whether the request was admitted.
    fn try_admit(&mut self, node: usize, arrived_at: Moment) -> bool {
        let is_first_attempt = arrived_at == self.now;
        let quota = &mut self.quotas[node];
        match if is_first_attempt { quota.try_acquire(1, self.now) } else { quota.retry_acquire(1, self.now) }
        {
            Ok(()) => true,
            Err(wait) => {
                if self.now + wait <= arrived_at + REQUEST_TIMEOUT {
                    self.waiting_requests.push(Reverse((self.now + wait, node, arrived_at)));
                }
                false
            }
        }
    }

    /// Delivers the share records (ledgers) whose arrival time has come. A ledger that a partition blocks is
    /// delivered after the partition, unless a newer ledger has replaced it.
    fn deliver_ledgers(&mut self, is_partitioned: bool) {
        let is_separated =
            |node: usize, peer: usize| is_partitioned && (node < NODE_COUNT / 2) != (peer < NODE_COUNT / 2);
        let now = self.now;
        let in_flight = std::mem::take(&mut self.ledgers_in_flight);
        for (arrives_at, recipient, sender, ledger) in in_flight {
            if arrives_at > now || is_separated(recipient, sender) {
                self.ledgers_in_flight.push((arrives_at, recipient, sender, ledger));
                continue;
            }
            let lost_at = self.peer_ledgers[recipient].get(&sender).and_then(|peer| peer.lost);
            self.peer_ledgers[recipient].insert(sender, PeerLedger { ledger, lost: lost_at });
            self.update_quota(recipient);
        }
    }

    /// Updates each node's view of which peers are unreachable, according to `is_lost(node, peer)`.
    fn mark_unreachable(&mut self, is_lost: impl Fn(usize, usize) -> bool) {
        for (node, peer_ledgers) in self.peer_ledgers.iter_mut().enumerate() {
            for (sender, peer) in peer_ledgers {
                peer.lost = is_lost(node, *sender).then(|| peer.lost.unwrap_or(self.now));
            }
        }
    }

    fn update_quota(&mut self, node: usize) {
        let peers: Vec<_> = self.peer_ledgers[node].values().collect();
        let Some(ledger) = self.quotas[node].update(&peers, Some(Duration::from_secs(60)), self.now) else {
            return;
        };
        for recipient in (0..NODE_COUNT).filter(|recipient| *recipient != node) {
            let delay = Duration::from_millis(20 + self.rng.random_below(60) as u64);
            // A newer ledger replaces one from the same sender that is still in transit.
            self.ledgers_in_flight
                .retain(|(_, queued_recipient, sender, _)| (*queued_recipient, *sender) != (recipient, node));
            self.ledgers_in_flight.push((self.now + delay, recipient, node, ledger.clone()));
        }
        self.published_ledgers[node].push((self.now, ledger));
    }
}

fn is_demand_steady(pattern: DemandPattern, second: usize) -> bool {
    let is_unchanged = |node| {
        (1..=2).all(|seconds_ago| {
            second >= seconds_ago && pattern(node, second - seconds_ago) == pattern(node, second)
        })
    };
    (0..NODE_COUNT).all(is_unchanged)
}

fn simulate(pattern: DemandPattern, scenario: &RateLimitScenario, seconds: usize, seed: u64) -> RunStats {
    let mut simulation = Simulation::new(seed);
    let mut admitted = Vec::new();
    let mut admissible_per_second = Vec::new();
    let mut arrivals = [0_u32; NODE_COUNT];
    if scenario.has_fixed_shares {
        simulation.quotas = (0..NODE_COUNT as u64)
            .map(|node| quota_with_small_burst(RATE_LIMIT / 8.0, node, true, simulation.now))
            .collect();
    }
    for step in 0..1_000 * seconds {
        let second = step / 1_000;
        let is_up = |node: usize| {
            scenario
                .crashed_node_and_second
                .is_none_or(|(crashed_node, crash_second)| crashed_node != node || second < crash_second)
        };
        simulation.now = simulation.now + TIME_STEP;
        let mut admitted_now = 0;
        while simulation
            .waiting_requests
            .peek()
            .is_some_and(|Reverse((retry_at, ..))| *retry_at <= simulation.now)
        {
            let Some(Reverse((_, node, arrived_at))) = simulation.waiting_requests.pop() else { break };
            admitted_now += usize::from(is_up(node) && simulation.try_admit(node, arrived_at));
        }
        for node in (0..NODE_COUNT).filter(|node| is_up(*node)) {
            if simulation.rng.random_ratio(pattern(node, second), 1_000) {
                arrivals[node] += 1;
                admitted_now += usize::from(simulation.try_admit(node, simulation.now));
            }
        }
        if !scenario.has_fixed_shares {
            simulation.deliver_ledgers(scenario.partition_seconds.contains(&second));
            if step % 1_000 == 0 {
                let is_partitioned = second >= 5
                    && scenario.partition_seconds.contains(&(second - 5))
                    && scenario.partition_seconds.contains(&second);
                let is_dead = |node| {
                    scenario.crashed_node_and_second.is_some_and(|(crashed_node, crash_second)| {
                        crashed_node == node && second >= crash_second + 5
                    })
                };
                simulation.mark_unreachable(|observer, peer| {
                    is_dead(peer) || is_partitioned && (observer < NODE_COUNT / 2) != (peer < NODE_COUNT / 2)
                });
            }
            for node in (0..NODE_COUNT).filter(|node| is_up(*node) && (step + 6 * node) % 50 == 0) {
                simulation.update_quota(node);
            }
        }
        admitted.push(admitted_now);
        if step % 1_000 == 999 {
            // A crashed node's share is unusable, and during a partition neither side can use the other
            // side's share.
            let total_share = |nodes: Range<usize>| -> f64 {
                nodes.filter(|node| is_up(*node)).map(|node| simulation.quotas[node].share()).sum()
            };
            let admissible =
                |nodes: Range<usize>, capacity: f64| capacity.min(arrivals[nodes].iter().sum::<u32>().into());
            let first_half = 0..NODE_COUNT / 2;
            let second_half = NODE_COUNT / 2..NODE_COUNT;
            let crashed_node_index = scenario.crashed_node_and_second.map(|(node, _)| node);
            let lost_share = crashed_node_index
                .filter(|node| !is_up(*node))
                .map_or(0.0, |node| simulation.quotas[node].share());
            admissible_per_second.push(if scenario.partition_seconds.contains(&second) {
                admissible(first_half.clone(), total_share(first_half))
                    + admissible(second_half.clone(), total_share(second_half))
            } else {
                admissible(0..NODE_COUNT, RATE_LIMIT - lost_share)
            });
            arrivals = [0; NODE_COUNT];
        }
    }
    compute_stats(&simulation, pattern, &admitted, &admissible_per_second)
}

fn compute_stats(
    simulation: &Simulation,
    pattern: DemandPattern,
    admitted: &[usize],
    admissible_per_second: &[f64],
) -> RunStats {
    // Skip the first three seconds, in which the nodes discover each other.
    let utilisation_over = |is_counted: &dyn Fn(usize) -> bool| {
        let seconds = || (3..admissible_per_second.len()).filter(|second| is_counted(*second));
        let sum: usize = seconds().flat_map(|second| &admitted[1_000 * second..][..1_000]).sum();
        sum as f64 / seconds().map(|second| admissible_per_second[second]).sum::<f64>()
    };
    let peak_admitted = admitted.windows(1_000).map(|second| second.iter().sum::<usize>()).max().unwrap_or(0);
    let peak_publishes = |publications: &Vec<(Moment, Ledger)>| {
        let in_second_after = |window_start: Moment| {
            publications.iter().filter(move |(published_at, _)| {
                *published_at >= window_start && published_at.since(window_start) < Duration::from_secs(1)
            })
        };
        publications.iter().map(|(window_start, _)| in_second_after(*window_start).count()).max().unwrap_or(0)
    };
    let all_publications = || simulation.published_ledgers.iter().flatten();
    RunStats {
        peak_rate_to_limit_ratio: peak_admitted as f64 / RATE_LIMIT,
        utilisation: utilisation_over(&|_| true),
        steady_utilisation: utilisation_over(&|second| is_demand_steady(pattern, second)),
        max_publishes_per_second: simulation.published_ledgers.iter().map(peak_publishes).max().unwrap_or(0),
        mean_publishes_per_second: all_publications().count() as f64
            / (NODE_COUNT * admitted.len() / 1_000) as f64,
        max_ledger_bytes: all_publications().map(|(_, ledger)| ledger.to_value().len()).max().unwrap_or(0),
    }
}

fn equal_demand(_: usize, _: usize) -> usize {
    100
}

fn skewed_demand(node: usize, _: usize) -> usize {
    [400, 150, 20, 5, 5, 5, 5, 5][node]
}

/// A demand pattern in which one node is busy at a time, changing every five seconds.
fn moving_hotspot_demand(node: usize, second: usize) -> usize {
    if second / 5 % NODE_COUNT == node { 700 } else { 5 }
}

fn random_demand(node: usize, second: usize) -> usize {
    let mut rng = Rng::new((1_000 * second + node) as u64);
    if rng.random_ratio(1, 5) { 500 } else { rng.random_below(140) }
}

/// Returns a random request rate for `node`, like [`random_demand`], but changes the rate every four seconds
/// instead of every second.
fn slow_random_demand(node: usize, second: usize) -> usize {
    random_demand(node, second / 4)
}

/// Compares the shared rate limit with fixed equal shares, and prints a table.
///
/// The column "busiest" is the peak rate as a percentage of the limit. "used" is the utilisation in percent,
/// and "steady" is the utilisation once the demand has been unchanged for two seconds. "told" is the number
/// of updates that each node gossips per second.
#[test]
fn cluster_nearly_reaches_the_rate_limit_without_overshooting() {
    let no_faults = RateLimitScenario::default();
    let partition = RateLimitScenario { partition_seconds: 20..50, ..no_faults.clone() };
    let crash = RateLimitScenario { crashed_node_and_second: Some((0, 20)), ..no_faults.clone() };
    let mut table = format!("{:28}{:>16}{:>28}\n", "", "a fixed eighth", "one limit");
    table += &format!(
        "{:28}{:>8}{:>8}{:>10}{:>7}{:>7}{:>6}\n",
        "", "busiest", "used", "busiest", "used", "steady", "told"
    );
    for (name, pattern, scenario) in [
        ("equal", equal_demand as DemandPattern, &no_faults),
        ("skewed", skewed_demand, &no_faults),
        ("one is busy", moving_hotspot_demand, &no_faults),
        ("random each second", random_demand, &no_faults),
        ("random each 4 s", slow_random_demand, &no_faults),
        ("random each 4 s, cut", slow_random_demand, &partition),
        ("skewed, a crash", skewed_demand, &crash),
        ("random each 4 s, a crash", slow_random_demand, &crash),
    ] {
        let fixed_share_stats =
            simulate(pattern, &RateLimitScenario { has_fixed_shares: true, ..scenario.clone() }, 60, 1);
        let shared_limit_stats = simulate(pattern, scenario, 60, 1);
        assert!(
            shared_limit_stats.peak_rate_to_limit_ratio <= 1.05
                && shared_limit_stats.max_publishes_per_second <= 4
                && shared_limit_stats.max_ledger_bytes < 256,
            "{name}: {shared_limit_stats:?}"
        );
        assert!(
            shared_limit_stats.steady_utilisation.is_nan() || shared_limit_stats.steady_utilisation >= 0.95,
            "{name}: {shared_limit_stats:?}"
        );
        let [fixed_peak, fixed_used, shared_peak, shared_used, shared_steady] = [
            fixed_share_stats.peak_rate_to_limit_ratio,
            fixed_share_stats.utilisation,
            shared_limit_stats.peak_rate_to_limit_ratio,
            shared_limit_stats.utilisation,
            shared_limit_stats.steady_utilisation,
        ]
        .map(|ratio| 100.0 * ratio);
        table += &format!(
            "{name:28}{fixed_peak:8.0}{fixed_used:8.0}{shared_peak:10.0}{shared_used:7.0}{shared_steady:7.0}{:6.1}\n",
            shared_limit_stats.mean_publishes_per_second
        );
    }
    expect_test::expect![[r#"
                                      a fixed eighth                   one limit
                                     busiest    used   busiest   used steady  told
        equal                            101      99       101     99     99   0.1
        skewed                            38      34       100     95     95   0.1
        one is busy                       23      19       100     94     97   0.4
        random each second               101      81        99     84    NaN   2.0
        random each 4 s                  101      82       101     93     96   0.7
        random each 4 s, cut             101      84       101     95     97   0.6
        skewed, a crash                   38      44        99     96     96   0.1
        random each 4 s, a crash          92      83       101     94     96   0.6
    "#]]
    .assert_eq(&table);
}

/// Runs `quota` for `millis` milliseconds with more demand than the limit. Returns the last record of its
/// share (ledger) that the quota published.
fn run_with_excess_demand(
    quota: &mut Quota,
    peers: &[&PeerLedger],
    now: &mut Moment,
    millis: u32,
) -> Option<PeerLedger> {
    let mut last_published = None;
    for step in 0..millis {
        if step % 50 == 0 {
            last_published = quota.update(peers, None, *now).or(last_published);
        }
        let _ = quota.try_acquire(1, *now);
        *now = *now + TIME_STEP;
    }
    last_published.map(|ledger| PeerLedger { ledger, lost: None })
}

fn fast_start_quota(cluster_size: usize, seed: u64) -> Quota {
    let mut quota = quota_with_small_burst(RATE_LIMIT, seed, false, Moment::default());
    quota.enable_fast_start(cluster_size);
    quota
}

#[test]
fn claimed_capacity_is_usable_only_after_confirmation_or_one_second() {
    for is_confirmed in [true, false] {
        let mut quota = fast_start_quota(10, 1);
        let mut now = Moment::default();
        let published = run_with_excess_demand(&mut quota, &[], &mut now, 900).unwrap();
        assert_eq!(
            (published.ledger.start, quota.share(), quota.has_unconfirmed_claim()),
            (RATE_LIMIT, 50.0, true)
        );
        if is_confirmed {
            quota.confirm_claim();
        }
        run_with_excess_demand(&mut quota, &[], &mut now, if is_confirmed { 1 } else { 400 });
        assert_eq!((quota.share(), quota.has_unconfirmed_claim()), (RATE_LIMIT, false));
    }
}

#[test]
fn later_claimant_releases_doubly_claimed_capacity() {
    let mut first = fast_start_quota(10, 1);
    let mut second = fast_start_quota(10, 2);
    let mut first_now = Moment::default();
    let mut second_now = Moment::default();
    let first_ledger = run_with_excess_demand(&mut first, &[], &mut first_now, 300).unwrap();
    run_with_excess_demand(&mut second, &[], &mut second_now, 300);
    first.confirm_claim();
    first.update(&[], None, first_now);
    second.confirm_claim();
    second.update(&[&first_ledger], None, second_now);
    assert_eq!((first.share(), second.share()), (RATE_LIMIT, 0.0));
    assert_eq!(
        run_with_excess_demand(&mut second, &[&first_ledger], &mut second_now, 300).unwrap().ledger.start,
        0.0
    );
}

#[test]
fn fast_start_takes_only_capacity_that_no_peer_holds() {
    let mut now = Moment::default();
    let holding_peer =
        run_with_excess_demand(&mut quota_with_small_burst(RATE_LIMIT, 1, true, now), &[], &mut now, 1)
            .unwrap();
    let mut quota = fast_start_quota(2, 2);
    run_with_excess_demand(&mut quota, &[&holding_peer], &mut now, 3_000);
    assert_eq!(quota.share(), 0.0);
}

#[test]
fn provisional_share_is_not_transferred_during_fast_start() {
    let mut now = Moment::default();
    let mut busy_peer = run_with_excess_demand(&mut fast_start_quota(10, 1), &[], &mut now, 1).unwrap();
    busy_peer.ledger.demand = RATE_LIMIT;
    let mut quota = fast_start_quota(10, 2);
    assert!(run_with_excess_demand(&mut quota, &[&busy_peer], &mut now, 1).unwrap().ledger.given.is_empty());
    busy_peer.ledger.start = RATE_LIMIT;
    quota.update(&[&busy_peer], None, now);
    assert_eq!(quota.share(), 0.0);
}

#[test]
fn late_peer_claim_makes_a_node_release_acquired_capacity() {
    let mut idle_quota = fast_start_quota(10, 1);
    let started_at = Moment::default();
    idle_quota.update(&[], None, started_at);
    idle_quota.update(&[], None, started_at + ACQUIRE_FREE_CAPACITY_DELAY);
    assert_eq!(idle_quota.share(), RATE_LIMIT);
    let claiming_peer =
        run_with_excess_demand(&mut fast_start_quota(10, 2), &[], &mut Moment::default(), 300).unwrap();
    idle_quota.update(&[&claiming_peer], None, started_at + ACQUIRE_FREE_CAPACITY_DELAY + TIME_STEP);
    assert_eq!(idle_quota.share(), 0.0);
}

#[test]
fn node_publishes_demand_that_outgrows_its_share_although_the_peer_seems_to_need_the_rest() {
    let mut now = Moment::default();
    let mut quota = fast_start_quota(2, 1);
    quota.update(&[], None, now);
    let half = RATE_LIMIT / 2.0;
    let ledger = Ledger {
        limit: RATE_LIMIT,
        demand: half,
        id: 7,
        start: half,
        given: BTreeMap::new(),
        received: BTreeMap::new(),
        strict: false,
    };
    let published =
        run_with_excess_demand(&mut quota, &[&PeerLedger { ledger, lost: None }], &mut now, 1_000);
    assert!(published.is_some_and(|published| published.ledger.demand > half));
}

#[test]
fn many_nodes_with_a_small_surplus_each_give_a_new_node_its_share() {
    let now = Moment::default();
    let busy_peer = |id, start| {
        let ledger = Ledger {
            id,
            start,
            demand: RATE_LIMIT,
            ..quota_with_small_burst(RATE_LIMIT, 0, false, now).ledger
        };
        PeerLedger { ledger, lost: None }
    };
    let peers: Vec<_> = (0..100).map(|id| busy_peer(id, if id == 0 { 0.0 } else { 5.0 })).collect();
    let mut quota = quota_with_small_burst(RATE_LIMIT, 1, false, now);
    quota.ledger.start = 5.0;
    for _ in 0..100 {
        let _ = quota.try_acquire(1, now);
    }
    let ledger = quota.update(&Vec::from_iter(&peers), None, now + Duration::from_millis(100)).unwrap();
    // The new node's share is a 101st of the limit, and comes from 100 nodes.
    assert_eq!(ledger.given, BTreeMap::from([(0, 0.05)]));
}
