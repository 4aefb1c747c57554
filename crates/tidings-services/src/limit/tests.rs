//! Nodes that share a limit, in virtual time: requests come by chance, and news take 20 to 80 ms.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::ops::Range;

use super::*;

const STEP: Duration = Duration::from_millis(1);
const LIMIT: f64 = 500.0;
const NODES: usize = 8;
/// For how long a request waits for room.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(200);

/// How many requests a second come to a node, by the second.
type DemandPattern = fn(usize, usize) -> usize;

/// What happens to the nodes.
#[derive(Debug, Clone, Default)]
struct Scenario {
    /// Each node may use an eighth, whatever the others do.
    has_fixed_shares: bool,
    /// In these seconds, nodes 0 to 3 don't hear the others.
    partition_seconds: Range<usize>,
    /// A node crashes in this second.
    crashed_node_and_second: Option<(usize, usize)>,
}

/// What came of it.
#[derive(Debug, Default)]
struct RunStats {
    /// What was admitted in the busiest second, beside the limit.
    peak_rate_ratio: f64,
    /// What was admitted of what could have been, and the same where the demand was steady for two seconds.
    utilisation: f64,
    steady_utilisation: f64,
    /// How often a node told something: the most in a second, and in the mean.
    max_publishes_per_second: usize,
    mean_publishes_per_second: f64,
    max_ledger_bytes: usize,
}

struct Simulation {
    rng: Rng,
    now: Moment,
    quotas: Vec<Quota>,
    /// What each node knows of the others, and what is on its way: when it arrives, to whom, and of whom.
    peer_ledgers: Vec<BTreeMap<usize, PeerLedger>>,
    ledgers_in_flight: Vec<(Moment, usize, usize, Ledger)>,
    published_ledgers: Vec<Vec<(Moment, Ledger)>>,
    /// Requests that wait: until when, where, and since when.
    waiting_requests: BinaryHeap<Reverse<(Moment, usize, Moment)>>,
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let now = Moment::default();
        let quota = |node| Quota::new(LIMIT, 100 * seed + node, false, now);
        Self {
            rng: Rng::new(seed),
            now,
            quotas: (0..NODES as u64).map(quota).collect(),
            peer_ledgers: vec![BTreeMap::new(); NODES],
            ledgers_in_flight: Vec::new(),
            published_ledgers: vec![Vec::new(); NODES],
            waiting_requests: BinaryHeap::new(),
        }
    }

    /// A request of `node` that came at `since`. Returns whether it is admitted now.
    fn try_admit(&mut self, node: usize, since: Moment) -> bool {
        let is_new = since == self.now;
        let quota = &mut self.quotas[node];
        match if is_new { quota.try_acquire(1, self.now) } else { quota.retry_acquire(1, self.now) } {
            Ok(()) => true,
            Err(wait) => {
                if self.now + wait <= since + REQUEST_TIMEOUT {
                    self.waiting_requests.push(Reverse((self.now + wait, node, since)));
                }
                false
            }
        }
    }

    /// Takes the news that have arrived. Those that a cut stops arrive after it, if nothing newer has.
    fn deliver_ledgers(&mut self, is_cut: bool) {
        let is_far = |one: usize, other: usize| is_cut && (one < NODES / 2) != (other < NODES / 2);
        let now = self.now;
        let all = std::mem::take(&mut self.ledgers_in_flight);
        for (at, to, of, ledger) in all {
            if at > now || is_far(to, of) {
                self.ledgers_in_flight.push((at, to, of, ledger));
                continue;
            }
            let lost = self.peer_ledgers[to].get(&of).and_then(|other| other.lost);
            self.peer_ledgers[to].insert(of, PeerLedger { ledger, lost });
            self.update_quota(to);
        }
    }

    /// Marks the nodes that nobody of this node's side has heard for five seconds.
    fn mark_unreachable(&mut self, is_lost: impl Fn(usize, usize) -> bool) {
        for (node, known) in self.peer_ledgers.iter_mut().enumerate() {
            for (of, other) in known {
                other.lost = is_lost(node, *of).then(|| other.lost.unwrap_or(self.now));
            }
        }
    }

    fn update_quota(&mut self, node: usize) {
        let others: Vec<_> = self.peer_ledgers[node].values().collect();
        let Some(ledger) = self.quotas[node].update(&others, Some(Duration::from_secs(60)), self.now) else {
            return;
        };
        for to in (0..NODES).filter(|to| *to != node) {
            let late = Duration::from_millis(20 + self.rng.random_below(60) as u64);
            // Whoever gets something newer never gets this.
            self.ledgers_in_flight.retain(|(_, other, of, _)| (*other, *of) != (to, node));
            self.ledgers_in_flight.push((self.now + late, to, node, ledger.clone()));
        }
        self.published_ledgers[node].push((self.now, ledger));
    }
}

fn is_steady(pattern: DemandPattern, second: usize) -> bool {
    let same =
        |node| (1..=2).all(|ago| second >= ago && pattern(node, second - ago) == pattern(node, second));
    (0..NODES).all(same)
}

fn simulate(pattern: DemandPattern, weather: &Scenario, seconds: usize, seed: u64) -> RunStats {
    let mut world = Simulation::new(seed);
    let mut admitted = Vec::new();
    let mut possible = Vec::new();
    let mut came = [0_u32; NODES];
    if weather.has_fixed_shares {
        world.quotas = (0..NODES as u64).map(|node| Quota::new(LIMIT / 8.0, node, true, world.now)).collect();
    }
    for step in 0..1_000 * seconds {
        let second = step / 1_000;
        let is_up = |node: usize| {
            weather.crashed_node_and_second.is_none_or(|(dead, at)| dead != node || second < at)
        };
        world.now = world.now + STEP;
        let mut count = 0;
        while world.waiting_requests.peek().is_some_and(|Reverse((due, ..))| *due <= world.now) {
            let Some(Reverse((_, node, since))) = world.waiting_requests.pop() else { break };
            count += usize::from(is_up(node) && world.try_admit(node, since));
        }
        for node in (0..NODES).filter(|node| is_up(*node)) {
            if world.rng.random_ratio(pattern(node, second), 1_000) {
                came[node] += 1;
                count += usize::from(world.try_admit(node, world.now));
            }
        }
        if !weather.has_fixed_shares {
            world.deliver_ledgers(weather.partition_seconds.contains(&second));
            if step % 1_000 == 0 {
                let is_cut = second >= 5
                    && weather.partition_seconds.contains(&(second - 5))
                    && weather.partition_seconds.contains(&second);
                let is_dead = |node| {
                    weather.crashed_node_and_second.is_some_and(|(dead, at)| dead == node && second >= at + 5)
                };
                world.mark_unreachable(|one, other| {
                    is_dead(other) || is_cut && (one < NODES / 2) != (other < NODES / 2)
                });
            }
            for node in (0..NODES).filter(|node| is_up(*node) && (step + 6 * node) % 50 == 0) {
                world.update_quota(node);
            }
        }
        admitted.push(count);
        if step % 1_000 == 999 {
            // What a lost node holds can't be used, and in a cut, neither side can use what the other one holds.
            let holds = |nodes: Range<usize>| -> f64 {
                nodes.filter(|node| is_up(*node)).map(|node| world.quotas[node].share()).sum()
            };
            let could = |nodes: Range<usize>, most: f64| most.min(came[nodes].iter().sum::<u32>().into());
            let left = 0..NODES / 2;
            let right = NODES / 2..NODES;
            let lost = weather.crashed_node_and_second.map(|(node, _)| node);
            let lost = lost.filter(|node| !is_up(*node)).map_or(0.0, |node| world.quotas[node].share());
            possible.push(if weather.partition_seconds.contains(&second) {
                could(left.clone(), holds(left)) + could(right.clone(), holds(right))
            } else {
                could(0..NODES, LIMIT - lost)
            });
            came = [0; NODES];
        }
    }
    compute_stats(&world, pattern, &admitted, &possible)
}

fn compute_stats(
    world: &Simulation,
    pattern: DemandPattern,
    admitted: &[usize],
    possible: &[f64],
) -> RunStats {
    // The first three seconds are those in which the nodes meet.
    let part = |is_counted: &dyn Fn(usize) -> bool| {
        let seconds = || (3..possible.len()).filter(|second| is_counted(*second));
        let sum: usize = seconds().flat_map(|second| &admitted[1_000 * second..][..1_000]).sum();
        sum as f64 / seconds().map(|second| possible[second]).sum::<f64>()
    };
    let busiest = admitted.windows(1_000).map(|second| second.iter().sum::<usize>()).max().unwrap_or(0);
    let in_second = |told: &Vec<(Moment, Ledger)>| {
        let within = |from: Moment| {
            told.iter().filter(move |(at, _)| *at >= from && at.since(from) < Duration::from_secs(1))
        };
        told.iter().map(|(from, _)| within(*from).count()).max().unwrap_or(0)
    };
    let told = || world.published_ledgers.iter().flatten();
    RunStats {
        peak_rate_ratio: busiest as f64 / LIMIT,
        utilisation: part(&|_| true),
        steady_utilisation: part(&|second| is_steady(pattern, second)),
        max_publishes_per_second: world.published_ledgers.iter().map(in_second).max().unwrap_or(0),
        mean_publishes_per_second: told().count() as f64 / (NODES * admitted.len() / 1_000) as f64,
        max_ledger_bytes: told().map(|(_, ledger)| ledger.to_value().len()).max().unwrap_or(0),
    }
}

fn equal_demand(_: usize, _: usize) -> usize {
    100
}

fn skewed_demand(node: usize, _: usize) -> usize {
    [400, 150, 20, 5, 5, 5, 5, 5][node]
}

/// One node is busy, and another one each five seconds.
fn moving_hotspot_demand(node: usize, second: usize) -> usize {
    if second / 5 % NODES == node { 700 } else { 5 }
}

fn random_demand(node: usize, second: usize) -> usize {
    let mut rng = Rng::new((1_000 * second + node) as u64);
    if rng.random_ratio(1, 5) { 500 } else { rng.random_below(140) }
}

/// The same, but each demand stays for four seconds.
fn slow_random_demand(node: usize, second: usize) -> usize {
    random_demand(node, second / 4)
}

/// The busiest second, and what was admitted of what could have been, in percent. "Steady" counts only seconds in which the
/// demand was the same for two. "Told" is how often a node told something in a second.
#[test]
fn all_nodes_keep_the_limit() {
    let usual = Scenario::default();
    let cut = Scenario { partition_seconds: 20..50, ..usual.clone() };
    let crash = Scenario { crashed_node_and_second: Some((0, 20)), ..usual.clone() };
    let mut table = format!("{:28}{:>16}{:>28}\n", "", "a fixed eighth", "one limit");
    table += &format!(
        "{:28}{:>8}{:>8}{:>10}{:>7}{:>7}{:>6}\n",
        "", "busiest", "used", "busiest", "used", "steady", "told"
    );
    for (name, pattern, weather) in [
        ("equal", equal_demand as DemandPattern, &usual),
        ("skewed", skewed_demand, &usual),
        ("one is busy", moving_hotspot_demand, &usual),
        ("random each second", random_demand, &usual),
        ("random each 4 s", slow_random_demand, &usual),
        ("random each 4 s, cut", slow_random_demand, &cut),
        ("skewed, a crash", skewed_demand, &crash),
        ("random each 4 s, a crash", slow_random_demand, &crash),
    ] {
        let fixed = simulate(pattern, &Scenario { has_fixed_shares: true, ..weather.clone() }, 60, 1);
        let one = simulate(pattern, weather, 60, 1);
        assert!(
            one.peak_rate_ratio <= 1.05 && one.max_publishes_per_second <= 4 && one.max_ledger_bytes < 256,
            "{name}: {one:?}"
        );
        assert!(one.steady_utilisation.is_nan() || one.steady_utilisation >= 0.95, "{name}: {one:?}");
        let [a, b, c, d, e] = [
            fixed.peak_rate_ratio,
            fixed.utilisation,
            one.peak_rate_ratio,
            one.utilisation,
            one.steady_utilisation,
        ]
        .map(|part| 100.0 * part);
        table +=
            &format!("{name:28}{a:8.0}{b:8.0}{c:10.0}{d:7.0}{e:7.0}{:6.1}\n", one.mean_publishes_per_second);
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

/// Gives `quota` more demand than the limit for `millis`, and returns the last ledger that it told.
fn overload(quota: &mut Quota, others: &[&PeerLedger], now: &mut Moment, millis: u32) -> Option<PeerLedger> {
    let mut told = None;
    for step in 0..millis {
        if step % 50 == 0 {
            told = quota.update(others, None, *now).or(told);
        }
        let _ = quota.try_acquire(1, *now);
        *now = *now + STEP;
    }
    told.map(|ledger| PeerLedger { ledger, lost: None })
}

fn fast_start_quota(nodes: usize, seed: u64) -> Quota {
    let mut quota = Quota::new(LIMIT, seed, false, Moment::default());
    quota.enable_fast_start(nodes);
    quota
}

#[test]
fn a_claim_is_used_only_once_it_is_confirmed_or_a_second_old() {
    for is_confirmed in [true, false] {
        let mut quota = fast_start_quota(10, 1);
        let mut now = Moment::default();
        let told = overload(&mut quota, &[], &mut now, 900).unwrap();
        assert_eq!((told.ledger.start, quota.share(), quota.has_unconfirmed_claim()), (LIMIT, 50.0, true));
        if is_confirmed {
            quota.confirm_claim();
        }
        overload(&mut quota, &[], &mut now, if is_confirmed { 1 } else { 400 });
        assert_eq!((quota.share(), quota.has_unconfirmed_claim()), (LIMIT, false));
    }
}

#[test]
fn of_two_conflicting_claims_the_later_one_gives_way() {
    let mut first = fast_start_quota(10, 1);
    let mut second = fast_start_quota(10, 2);
    let mut first_now = Moment::default();
    let mut second_now = Moment::default();
    let first_told = overload(&mut first, &[], &mut first_now, 300).unwrap();
    overload(&mut second, &[], &mut second_now, 300);
    first.confirm_claim();
    first.update(&[], None, first_now);
    second.confirm_claim();
    second.update(&[&first_told], None, second_now);
    assert_eq!((first.share(), second.share()), (LIMIT, 0.0));
    assert_eq!(overload(&mut second, &[&first_told], &mut second_now, 300).unwrap().ledger.start, 0.0);
}

#[test]
fn a_node_takes_no_provisional_share_of_a_limit_that_is_in_use() {
    let mut now = Moment::default();
    let holder = overload(&mut Quota::new(LIMIT, 1, true, now), &[], &mut now, 1).unwrap();
    let mut quota = fast_start_quota(2, 2);
    overload(&mut quota, &[&holder], &mut now, 3_000);
    assert_eq!(quota.share(), 0.0);
}

#[test]
fn a_provisional_share_is_not_given_away_before_conflicts_can_show() {
    let mut now = Moment::default();
    let mut busy = overload(&mut fast_start_quota(10, 1), &[], &mut now, 1).unwrap();
    busy.ledger.demand = LIMIT;
    let mut quota = fast_start_quota(10, 2);
    assert!(overload(&mut quota, &[&busy], &mut now, 1).unwrap().ledger.given.is_empty());
    busy.ledger.start = LIMIT;
    quota.update(&[&busy], None, now);
    assert_eq!(quota.share(), 0.0);
}

#[test]
fn a_part_taken_after_a_second_gives_way_to_a_claim_that_was_on_its_way() {
    let mut idle = fast_start_quota(10, 1);
    let began = Moment::default();
    idle.update(&[], None, began);
    idle.update(&[], None, began + FREE_CAPACITY_DELAY);
    assert_eq!(idle.share(), LIMIT);
    let claimer = overload(&mut fast_start_quota(10, 2), &[], &mut Moment::default(), 300).unwrap();
    idle.update(&[&claimer], None, began + FREE_CAPACITY_DELAY + STEP);
    assert_eq!(idle.share(), 0.0);
}
