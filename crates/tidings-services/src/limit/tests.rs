//! Tests of the shared rate limit.
//!
//! A simulation in virtual time runs eight nodes with random request arrivals and gossip delays of 20 to 80
//! ms. The remaining tests cover the fast start.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::ops::Range;

use super::*;

const STEP: Duration = Duration::from_millis(1);
const LIMIT: f64 = 500.0;
const NODES: usize = 8;
/// How long a request waits for capacity before it is dropped.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(200);

/// A function from a node's index and the current second to that node's requests per second.
type DemandPattern = fn(usize, usize) -> usize;

/// The configuration and the faults of one simulation run.
#[derive(Debug, Clone, Default)]
struct Scenario {
    /// Whether each node has a fixed eighth of the limit and does not gossip. This is the baseline for
    /// comparison.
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
    peak_rate_ratio: f64,
    /// The number of admitted requests, divided by the number that could have been admitted.
    utilisation: f64,
    /// The utilisation in those seconds in which the demand had been steady for two seconds.
    steady_utilisation: f64,
    /// The largest number of ledgers that one node published within a second.
    max_publishes_per_second: usize,
    mean_publishes_per_second: f64,
    max_ledger_bytes: usize,
}

struct Simulation {
    rng: Rng,
    now: Moment,
    quotas: Vec<Quota>,
    /// For each node, the ledgers that it has received from the others, by sender.
    peer_ledgers: Vec<BTreeMap<usize, PeerLedger>>,
    /// The ledgers in transit, as (arrival time, recipient, sender, ledger).
    ledgers_in_flight: Vec<(Moment, usize, usize, Ledger)>,
    published_ledgers: Vec<Vec<(Moment, Ledger)>>,
    /// The requests that wait for capacity, as (retry time, node, arrival time).
    waiting_requests: BinaryHeap<Reverse<(Moment, usize, Moment)>>,
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let now = Moment::default();
        let new_quota = |node| Quota::new(LIMIT, 100 * seed + node, false, now);
        Self {
            rng: Rng::new(seed),
            now,
            quotas: (0..NODES as u64).map(new_quota).collect(),
            peer_ledgers: vec![BTreeMap::new(); NODES],
            ledgers_in_flight: Vec::new(),
            published_ledgers: vec![Vec::new(); NODES],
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

    /// Delivers the ledgers that are due. A ledger that a partition blocks is delivered afterwards, unless a
    /// newer one has replaced it.
    fn deliver_ledgers(&mut self, is_partitioned: bool) {
        let is_separated =
            |node: usize, peer: usize| is_partitioned && (node < NODES / 2) != (peer < NODES / 2);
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
        for recipient in (0..NODES).filter(|recipient| *recipient != node) {
            let delay = Duration::from_millis(20 + self.rng.random_below(60) as u64);
            // A newer ledger replaces one from the same sender that is still in transit.
            self.ledgers_in_flight
                .retain(|(_, queued_recipient, sender, _)| (*queued_recipient, *sender) != (recipient, node));
            self.ledgers_in_flight.push((self.now + delay, recipient, node, ledger.clone()));
        }
        self.published_ledgers[node].push((self.now, ledger));
    }
}

fn is_steady(pattern: DemandPattern, second: usize) -> bool {
    let is_unchanged = |node| {
        (1..=2).all(|seconds_ago| {
            second >= seconds_ago && pattern(node, second - seconds_ago) == pattern(node, second)
        })
    };
    (0..NODES).all(is_unchanged)
}

fn simulate(pattern: DemandPattern, scenario: &Scenario, seconds: usize, seed: u64) -> RunStats {
    let mut simulation = Simulation::new(seed);
    let mut admitted = Vec::new();
    let mut admissible_per_second = Vec::new();
    let mut arrivals = [0_u32; NODES];
    if scenario.has_fixed_shares {
        simulation.quotas =
            (0..NODES as u64).map(|node| Quota::new(LIMIT / 8.0, node, true, simulation.now)).collect();
    }
    for step in 0..1_000 * seconds {
        let second = step / 1_000;
        let is_up = |node: usize| {
            scenario
                .crashed_node_and_second
                .is_none_or(|(crashed_node, crash_second)| crashed_node != node || second < crash_second)
        };
        simulation.now = simulation.now + STEP;
        let mut admitted_now = 0;
        while simulation
            .waiting_requests
            .peek()
            .is_some_and(|Reverse((retry_at, ..))| *retry_at <= simulation.now)
        {
            let Some(Reverse((_, node, arrived_at))) = simulation.waiting_requests.pop() else { break };
            admitted_now += usize::from(is_up(node) && simulation.try_admit(node, arrived_at));
        }
        for node in (0..NODES).filter(|node| is_up(*node)) {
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
                    is_dead(peer) || is_partitioned && (observer < NODES / 2) != (peer < NODES / 2)
                });
            }
            for node in (0..NODES).filter(|node| is_up(*node) && (step + 6 * node) % 50 == 0) {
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
            let first_half = 0..NODES / 2;
            let second_half = NODES / 2..NODES;
            let crashed_node_index = scenario.crashed_node_and_second.map(|(node, _)| node);
            let lost_share = crashed_node_index
                .filter(|node| !is_up(*node))
                .map_or(0.0, |node| simulation.quotas[node].share());
            admissible_per_second.push(if scenario.partition_seconds.contains(&second) {
                admissible(first_half.clone(), total_share(first_half))
                    + admissible(second_half.clone(), total_share(second_half))
            } else {
                admissible(0..NODES, LIMIT - lost_share)
            });
            arrivals = [0; NODES];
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
        peak_rate_ratio: peak_admitted as f64 / LIMIT,
        utilisation: utilisation_over(&|_| true),
        steady_utilisation: utilisation_over(&|second| is_steady(pattern, second)),
        max_publishes_per_second: simulation.published_ledgers.iter().map(peak_publishes).max().unwrap_or(0),
        mean_publishes_per_second: all_publications().count() as f64
            / (NODES * admitted.len() / 1_000) as f64,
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
    if second / 5 % NODES == node { 700 } else { 5 }
}

fn random_demand(node: usize, second: usize) -> usize {
    let mut rng = Rng::new((1_000 * second + node) as u64);
    if rng.random_ratio(1, 5) { 500 } else { rng.random_below(140) }
}

/// Like [`random_demand`], but each rate lasts for four seconds.
fn slow_random_demand(node: usize, second: usize) -> usize {
    random_demand(node, second / 4)
}

/// Compares the shared limit with fixed shares. In the table, "busiest" is the peak rate as a percentage of
/// the limit, and "used" is the utilisation in percent. "steady" counts only seconds after two seconds of
/// unchanged demand, and "told" is the number of publications per node and second.
#[test]
fn cluster_stays_within_the_limit_and_uses_most_of_it() {
    let no_faults = Scenario::default();
    let partition = Scenario { partition_seconds: 20..50, ..no_faults.clone() };
    let crash = Scenario { crashed_node_and_second: Some((0, 20)), ..no_faults.clone() };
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
        let fixed = simulate(pattern, &Scenario { has_fixed_shares: true, ..scenario.clone() }, 60, 1);
        let shared = simulate(pattern, scenario, 60, 1);
        assert!(
            shared.peak_rate_ratio <= 1.05
                && shared.max_publishes_per_second <= 4
                && shared.max_ledger_bytes < 256,
            "{name}: {shared:?}"
        );
        assert!(
            shared.steady_utilisation.is_nan() || shared.steady_utilisation >= 0.95,
            "{name}: {shared:?}"
        );
        let [fixed_peak, fixed_used, shared_peak, shared_used, shared_steady] = [
            fixed.peak_rate_ratio,
            fixed.utilisation,
            shared.peak_rate_ratio,
            shared.utilisation,
            shared.steady_utilisation,
        ]
        .map(|ratio| 100.0 * ratio);
        table += &format!(
            "{name:28}{fixed_peak:8.0}{fixed_used:8.0}{shared_peak:10.0}{shared_used:7.0}{shared_steady:7.0}{:6.1}\n",
            shared.mean_publishes_per_second
        );
    }
    expect_test::expect![[r#"
                                      a fixed eighth                   one limit
                                     busiest    used   busiest   used steady  told
        equal                            101      99       101     99     99   0.1
        skewed                            38      34       100     96     96   0.1
        one is busy                       23      19        99     94     97   0.2
        random each second               101      81        98     85    NaN   1.9
        random each 4 s                  101      82       101     94     96   0.7
        random each 4 s, cut             101      84       100     95     97   0.6
        skewed, a crash                   38      44        99     96     96   0.1
        random each 4 s, a crash          92      83       101     94     96   0.7
    "#]]
    .assert_eq(&table);
}

/// Runs `quota` for `millis` milliseconds with more demand than the limit, and returns the last ledger that
/// it published.
fn run_overloaded(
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
        *now = *now + STEP;
    }
    last_published.map(|ledger| PeerLedger { ledger, lost: None })
}

fn fast_start_quota(cluster_size: usize, seed: u64) -> Quota {
    let mut quota = Quota::new(LIMIT, seed, false, Moment::default());
    quota.enable_fast_start(cluster_size);
    quota
}

#[test]
fn a_claim_is_used_only_once_it_is_confirmed_or_a_second_old() {
    for is_confirmed in [true, false] {
        let mut quota = fast_start_quota(10, 1);
        let mut now = Moment::default();
        let published = run_overloaded(&mut quota, &[], &mut now, 900).unwrap();
        assert_eq!(
            (published.ledger.start, quota.share(), quota.has_unconfirmed_claim()),
            (LIMIT, 50.0, true)
        );
        if is_confirmed {
            quota.confirm_claim();
        }
        run_overloaded(&mut quota, &[], &mut now, if is_confirmed { 1 } else { 400 });
        assert_eq!((quota.share(), quota.has_unconfirmed_claim()), (LIMIT, false));
    }
}

#[test]
fn the_later_of_two_conflicting_claims_is_surrendered() {
    let mut first = fast_start_quota(10, 1);
    let mut second = fast_start_quota(10, 2);
    let mut first_now = Moment::default();
    let mut second_now = Moment::default();
    let first_ledger = run_overloaded(&mut first, &[], &mut first_now, 300).unwrap();
    run_overloaded(&mut second, &[], &mut second_now, 300);
    first.confirm_claim();
    first.update(&[], None, first_now);
    second.confirm_claim();
    second.update(&[&first_ledger], None, second_now);
    assert_eq!((first.share(), second.share()), (LIMIT, 0.0));
    assert_eq!(
        run_overloaded(&mut second, &[&first_ledger], &mut second_now, 300).unwrap().ledger.start,
        0.0
    );
}

#[test]
fn a_node_takes_no_provisional_share_of_a_limit_that_is_in_use() {
    let mut now = Moment::default();
    let holding_peer = run_overloaded(&mut Quota::new(LIMIT, 1, true, now), &[], &mut now, 1).unwrap();
    let mut quota = fast_start_quota(2, 2);
    run_overloaded(&mut quota, &[&holding_peer], &mut now, 3_000);
    assert_eq!(quota.share(), 0.0);
}

#[test]
fn a_provisional_share_is_not_transferred_before_conflicts_are_visible() {
    let mut now = Moment::default();
    let mut busy_peer = run_overloaded(&mut fast_start_quota(10, 1), &[], &mut now, 1).unwrap();
    busy_peer.ledger.demand = LIMIT;
    let mut quota = fast_start_quota(10, 2);
    assert!(run_overloaded(&mut quota, &[&busy_peer], &mut now, 1).unwrap().ledger.given.is_empty());
    busy_peer.ledger.start = LIMIT;
    quota.update(&[&busy_peer], None, now);
    assert_eq!(quota.share(), 0.0);
}

#[test]
fn acquired_free_capacity_is_surrendered_to_a_delayed_claim() {
    let mut idle_quota = fast_start_quota(10, 1);
    let started_at = Moment::default();
    idle_quota.update(&[], None, started_at);
    idle_quota.update(&[], None, started_at + FREE_CAPACITY_DELAY);
    assert_eq!(idle_quota.share(), LIMIT);
    let claiming_peer =
        run_overloaded(&mut fast_start_quota(10, 2), &[], &mut Moment::default(), 300).unwrap();
    idle_quota.update(&[&claiming_peer], None, started_at + FREE_CAPACITY_DELAY + STEP);
    assert_eq!(idle_quota.share(), 0.0);
}
