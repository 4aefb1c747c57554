//! Checks that nodes join and catch up while faults are in effect (promise L1).
//!
//! A transfer's deadline follows from the missing bytes and the best path to a peer that has them, whichever
//! peer the node actually asks. The time starts again whenever the node has no such peer.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidings_core::internal::SimulatorHooks;
use tidings_core::{Generation, Key, MemberState, Moment, Version};

use super::allowances::Allowance;
use super::available_sources::{Source, send_time};
use super::{Promise, max_convergence_rounds};
use crate::sim_node::NodeIndex;
use crate::simulation::Simulation;

/// The least time allowed for finding a good source, however short the gossip interval is.
const MIN_SEARCH_TIME: Duration = Duration::from_secs(10);
/// The time that L1 adds if even the best path loses packets or carries no streams. Only a timeout reveals that.
const TIMEOUT_ALLOWANCE: Duration = Duration::from_secs(20);
/// A transfer must use at least half of its path. The rest is for gossip and for trying other sources.
const SLOWDOWN_FACTOR: u32 = 2;
/// The round trips for a gossip exchange, address validation, a handshake and a request.
const SETUP_ROUND_TRIPS: u32 = 5;
/// The bytes that a stream must deliver per round trip, which is TCP's initial window (RFC 6928).
const STREAM_WINDOW_BYTES: usize = 14_600;
/// The bytes that must arrive per round trip without a working stream.
const DATAGRAM_WINDOW_BYTES: usize = 2_000;
/// An estimate of the bytes that an entry needs besides its key and value.
const ENTRY_OVERHEAD_BYTES: usize = 16;

/// The transfers that were unfinished at the last check, by receiver.
#[derive(Debug, Default)]
pub(super) struct PendingTransfers {
    checked_at: Moment,
    waits: BTreeMap<(NodeIndex, Goal), Wait>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Goal {
    Join,
    /// The node must hold this owner's state, or report that it rejects the state.
    CatchUp(NodeIndex),
    /// The node holds this owner's state, so it must stop reporting that it rejects the state.
    EndRejection(NodeIndex),
}

#[derive(Debug, Default)]
struct Wait {
    since: Moment,
    /// The owner's revision when the wait began.
    revision: Option<(Generation, Version)>,
    /// The key that the owner wrote in that revision.
    key: Option<Key>,
    /// The bytes of all owners that the node lacked at the last check. They share the node's paths.
    backlog_bytes: usize,
    /// The initial backlog, plus what has been added to it since.
    total_bytes: usize,
    search_time: Duration,
    /// The time within which the node must have found its best source.
    max_search_time: Duration,
    /// The highest rate so far in bytes per second. A much better path has to be found first, like the first one.
    best_rate: f64,
    /// The bytes that the best path could have delivered after the search.
    deliverable_bytes: f64,
    /// What `deliverable_bytes` would be without any allowance.
    strict_deliverable_bytes: f64,
    /// The allowances that have extended the deadline. They count as used once the strict deadline has passed.
    allowances: BTreeSet<Allowance>,
}

/// What one node lacks at the time of a check, and where it could get that.
struct Backlog {
    receiver: NodeIndex,
    bytes: usize,
    sources: Vec<Source>,
}

impl Simulation {
    /// Checks the deadlines of joins, replication and health changes. Call this at least once per `interval`.
    pub(crate) fn check_replication_progress(&mut self, interval: Duration) {
        let Some(checker) = &mut self.checker else { return };
        let elapsed = self.now.since(checker.pending_transfers.checked_at);
        if elapsed < interval / 2 {
            return;
        }
        let mut previous = std::mem::take(&mut checker.pending_transfers.waits);
        let working = self.working_nodes(elapsed);
        let goals = working.iter().map(|&receiver| (receiver, self.unmet_goals(receiver, &working)));
        let (lagging, goals): (Vec<_>, Vec<_>) = goals.filter(|(_, goals)| !goals.is_empty()).unzip();
        let mut waits = BTreeMap::new();
        for (&receiver, goals) in lagging.iter().zip(goals) {
            let sources = self.available_sources(receiver, &working);
            let backlog = Backlog { receiver, bytes: self.missing_bytes(receiver, &sources), sources };
            for goal in goals {
                let wait = previous.remove(&(receiver, goal));
                let Some(wait) = self.continue_wait(&backlog, goal, wait, &lagging, elapsed) else {
                    self.use_allowance(Allowance::NoSource);
                    continue;
                };
                if wait.deliverable_bytes > wait.total_bytes as f64 {
                    self.report_overdue(receiver, goal, &wait);
                } else if wait.strict_deliverable_bytes > wait.total_bytes as f64 {
                    for &allowance in &wait.allowances {
                        self.use_allowance(allowance);
                    }
                }
                waits.insert((receiver, goal), wait);
            }
        }
        if let Some(checker) = &mut self.checker {
            checker.pending_transfers = PendingTransfers { checked_at: self.now, waits };
        }
        self.check_health_changes(&working, elapsed);
    }

    fn unmet_goals(&self, receiver: NodeIndex, working: &[NodeIndex]) -> Vec<Goal> {
        let core = self.core(receiver);
        let rejected = core.rejected_owners();
        let is_full = core.node_ids().len() >= self.nodes[receiver.0].config.max_nodes;
        let mut goals = Vec::from_iter((!core.has_joined()).then_some(Goal::Join));
        for &owner in working {
            let held = self.replica_revision(receiver, owner);
            let latest = self.replica_revision(owner, owner);
            if rejected.iter().any(|rejected| rejected.name == *self.name(owner)) {
                goals.extend((held == latest).then_some(Goal::EndRejection(owner)));
            } else if held < latest && (held.is_some() || !is_full) {
                goals.push(Goal::CatchUp(owner));
            }
        }
        goals
    }

    /// Adds `elapsed` to the wait for `goal`, or starts a new wait. Returns `None` if no source can help.
    fn continue_wait(
        &self,
        backlog: &Backlog,
        goal: Goal,
        wait: Option<Wait>,
        lagging: &[NodeIndex],
        elapsed: Duration,
    ) -> Option<Wait> {
        let receiver = backlog.receiver;
        let owner = if let Goal::CatchUp(owner) = goal { Some(owner) } else { None };
        let is_pending =
            |wait: &Wait| owner.is_none_or(|owner| !self.holds_awaited_write(receiver, owner, wait));
        let Some(mut wait) = wait.filter(is_pending) else {
            let revision = owner.and_then(|owner| self.replica_revision(owner, owner));
            let key = owner.and_then(|owner| self.last_written_key(owner));
            return Some(Wait { since: self.now, revision, key, ..Wait::default() });
        };
        let can_help = |source: &&Source| {
            let core = self.core(source.node);
            // Nodes compare only the state of the owners that they consider live.
            core.has_joined()
                && owner.is_none_or(|owner| self.holds_awaited_write(source.node, owner, &wait))
                && owner.is_none_or(|owner| {
                    owner == source.node || core.member_state(self.id(owner)) == Some(MemberState::Live)
                })
        };
        let helpful = backlog.sources.iter().filter(can_help);
        let unshared_rate = |source| self.transfer_rate(source, receiver, &[]);
        let strict_rate = helpful.clone().map(unshared_rate).fold(0.0, f64::max);
        let offers = helpful.map(|source| (self.transfer_rate(source, receiver, lagging), source.path));
        let (rate, path) = offers.max_by(|first, second| first.0.total_cmp(&second.0))?;
        if rate < strict_rate {
            wait.allowances.insert(Allowance::SharedBottleneck);
        }
        let rounds = self.nodes[receiver.0].config.interval * max_convergence_rounds(self.nodes.len());
        let mut max_search_time = rounds.max(MIN_SEARCH_TIME) + SETUP_ROUND_TRIPS * path.round_trip;
        if self.now.since(wait.since) >= max_search_time + elapsed {
            wait.strict_deliverable_bytes += strict_rate * (elapsed / SLOWDOWN_FACTOR).as_secs_f64();
        }
        if path.is_lossy || !path.carries_streams {
            max_search_time += TIMEOUT_ALLOWANCE;
            wait.allowances.insert(Allowance::PathNeedsTimeout);
        }
        wait.max_search_time = wait.max_search_time.max(max_search_time);
        let renewed_search_time = wait.max_search_time.saturating_sub(MIN_SEARCH_TIME);
        if rate > f64::from(SLOWDOWN_FACTOR) * wait.best_rate && wait.search_time > renewed_search_time {
            wait.search_time = renewed_search_time;
            wait.allowances.insert(Allowance::FasterPathAppeared);
        }
        wait.best_rate = wait.best_rate.max(rate);
        wait.total_bytes += backlog.bytes.saturating_sub(wait.backlog_bytes);
        wait.backlog_bytes = backlog.bytes;
        if wait.search_time < wait.max_search_time {
            wait.search_time += self.useful_gossip_time(receiver, backlog.sources.len(), elapsed);
            if backlog.sources.len() < self.live_peer_count(receiver) {
                wait.allowances.insert(Allowance::UnusablePeers);
            }
        } else {
            wait.deliverable_bytes += rate * (elapsed / SLOWDOWN_FACTOR).as_secs_f64();
        }
        Some(wait)
    }

    fn last_written_key(&self, owner: NodeIndex) -> Option<Key> {
        let replica = self.core(owner).replica(self.id(owner))?;
        replica
            .entries()
            .find(|(_, entry)| entry.version == replica.max_version())
            .map(|(key, _)| key.clone())
    }

    /// Returns whether `holder` has the write of `owner` that `wait` is for, or a later write of the same key. The
    /// revision alone does not show that, because a replica skips overwritten versions without receiving a value.
    fn holds_awaited_write(&self, holder: NodeIndex, owner: NodeIndex, wait: &Wait) -> bool {
        let has_value = |node| {
            let value =
                wait.key.as_ref().and_then(|key| self.core(node).value(self.name(owner), key.as_str()));
            value.map(|(generation, value)| (generation, value.version)) >= wait.revision
        };
        self.replica_revision(holder, owner) >= wait.revision && (has_value(holder) || !has_value(owner))
    }

    /// Returns the bytes per second that `source` can deliver to `receiver` while the `lagging` nodes need data too.
    fn transfer_rate(&self, source: &Source, receiver: NodeIndex, lagging: &[NodeIndex]) -> f64 {
        let path = source.path;
        let window =
            if path.carries_streams && !path.is_lossy { STREAM_WINDOW_BYTES } else { DATAGRAM_WINDOW_BYTES };
        let share = self.bandwidth_share(source.node, receiver, lagging);
        window as f64 / send_time(window, share).max(path.round_trip).as_secs_f64()
    }

    /// Returns the size of everything that `receiver` lacks. For an owner that is down, that is what `sources` hold.
    fn missing_bytes(&self, receiver: NodeIndex, sources: &[Source]) -> usize {
        let missing = |owner| {
            if self.is_up(owner) {
                return self.bytes_to_fetch(receiver, owner, owner);
            }
            sources.iter().map(|source| self.bytes_to_fetch(receiver, source.node, owner)).max().unwrap_or(0)
        };
        self.node_indices().into_iter().map(missing).sum()
    }

    /// Returns the size of the entries of `owner` that `holder` has and `receiver` lacks.
    fn bytes_to_fetch(&self, receiver: NodeIndex, holder: NodeIndex, owner: NodeIndex) -> usize {
        let Some(offered) = self.core(holder).replica(self.id(owner)) else { return 0 };
        let held = self.replica_revision(receiver, owner);
        if held >= Some((offered.generation(), offered.max_version())) {
            return 0;
        }
        // A replica that may have missed a collected tombstone is replaced as a whole.
        let held = held.filter(|&held| held >= (offered.generation(), offered.gc_version()));
        let entries =
            offered.entries().filter(|(_, entry)| held < Some((offered.generation(), entry.version)));
        let sizes = entries.map(|(key, entry)| {
            let value_len = entry.value.as_ref().map_or(0, |value| value.as_bytes().len());
            key.as_str().len() + value_len + ENTRY_OVERHEAD_BYTES
        });
        sizes.sum()
    }

    fn report_overdue(&mut self, receiver: NodeIndex, goal: Goal, wait: &Wait) {
        let problem = match goal {
            Goal::Join => "has not joined the cluster".to_owned(),
            Goal::CatchUp(owner) => format!("lacks updates from {}", self.name(owner)),
            Goal::EndRejection(owner) => {
                format!("rejects the state of {}, all of which it has,", self.name(owner))
            }
        };
        let waited = self.now.since(wait.since);
        let bytes = wait.total_bytes;
        let description = format_args!(
            "the node still {problem} after {waited:.1?}, although its best path could have delivered the \
             missing {bytes} bytes"
        );
        self.record_violation(Promise::L1, receiver, description);
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use tidings_core::Config;

    use super::*;
    use crate::{Links, PausedDelivery, ballast};

    const SECOND: Duration = Duration::from_secs(1);
    const OWNER: NodeIndex = NodeIndex(0);
    const VIEWER: NodeIndex = NodeIndex(1);
    const BYSTANDER: NodeIndex = NodeIndex(2);

    /// Returns a cluster in which an instance has just been withdrawn behind 100 s of data for the viewer.
    fn cluster_with_backlog(has_health_notices: bool) -> Simulation {
        let mut sim = Simulation::new(1);
        sim.enable_checker();
        for name in ["owner", "viewer", "bystander"] {
            sim.start(name, Config { health_notices: has_health_notices, ..Config::new("test") }, &[OWNER]);
        }
        sim.set(OWNER, "service/web/1", "passing");
        sim.run(10 * SECOND);
        sim.network.limit_bandwidth(Links::ToAny([VIEWER].into()), NonZeroU32::new(5_000).unwrap());
        for index in 0..10 {
            sim.set(OWNER, &format!("bulk{index}"), &ballast(index, 50_000));
        }
        sim.delete(OWNER, "service/web/1");
        sim
    }

    /// Runs for a minute. With `hides_limit`, the checker sees a fast path that the viewer fails to use.
    fn find_violation(mut sim: Simulation, hides_limit: bool) -> Option<String> {
        for _ in 0..60 {
            sim.run(SECOND);
            let network = sim.network.clone();
            if hides_limit {
                sim.network.heal();
            }
            sim.check_replication_progress(SECOND);
            sim.network = network;
        }
        sim.first_violation().map(|violation| violation.description.clone())
    }

    #[test]
    fn transfer_may_take_as_long_as_its_best_path_needs() {
        assert_eq!(find_violation(cluster_with_backlog(true), false), None);
    }

    #[test]
    fn paused_node_excuses_only_its_own_slow_transfer() {
        let [bystander, viewer] = [BYSTANDER, VIEWER].map(|paused| {
            let mut sim = cluster_with_backlog(true);
            sim.pause(paused, PausedDelivery::AreLost);
            find_violation(sim, true)
        });
        assert!(bystander.unwrap().contains("lacks updates from owner"));
        assert_eq!(viewer, None);
    }

    #[test]
    fn uplink_is_divided_only_among_peers_without_another_source() {
        let mut sim = cluster_with_backlog(true);
        sim.network.heal();
        sim.network.limit_bandwidth(Links::FromAny([OWNER].into()), NonZeroU32::new(8_000).unwrap());
        assert_eq!(sim.bandwidth_share(OWNER, VIEWER, &[VIEWER, BYSTANDER]), 8_000);
        sim.network.partition(&[VIEWER], &[BYSTANDER]);
        assert_eq!(sim.bandwidth_share(OWNER, VIEWER, &[VIEWER, BYSTANDER]), 4_000);
    }

    #[test]
    fn withdrawal_must_not_wait_for_the_backlog() {
        let violation = find_violation(cluster_with_backlog(false), false);
        assert!(violation.unwrap().contains("still return service/web/1"));
    }
}
