//! [`ExpiringCounters`], with which a program limits each of its clients.
//!
//! Each node publishes its own part of every counter in a fixed set of keys, and sums all nodes' parts in memory. The
//! rules are in docs/protocol/counters.md.

use std::fmt;
use std::ops::RangeInclusive;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sha2::{Digest as _, Sha256};
use tidings_core::{Key, Lifetime, MemberState, Moment, NodeId, NodeState, Value, WriteError};
use tokio::sync::{Notify, OnceCell};

use crate::disk::Disk;
use crate::error::Error;
use crate::node::Node;
use crate::runtime::NodeRuntime;
use crate::runtime::clock::Clock;
use deferred::{MIN_WINDOW, Unsent};
use outbox::{MAX_SAVED_PAGES, Outbox, Queue};
use page::{Page, PartId};
use parts::Parts;

mod deferred;
mod handover;
mod outbox;
mod page;
mod part_count;
mod parts;
mod tasks;
#[cfg(test)]
mod tests;

const PREFIX: &str = Key::COUNTERS_PREFIX;
const RECENT_PREFIX: &str = "_counters/recent/";
const SAVED_PREFIX: &str = "_counters/saved/";

/// Counters that all nodes add to, and that expire. Created by [`Node::expiring_counters`].
///
/// They suit a limit for each client, such as five logins a minute. Every call answers from memory, and other nodes
/// usually learn of an increment within a few milliseconds. Simultaneous requests can therefore get the whole limit
/// from every node, and so can each side of a partition. **Use the counters for throttling, and not for billing.**
///
/// A node keeps at least 43,000 counters. Beyond that, it drops the smallest counts, and its status warns. A count
/// outlives the node that made it, because the other nodes that use the counters take it over. With a [data
/// directory](crate::Builder::data_dir), counts also survive a restart of all nodes.
///
/// Clones refer to the same counters. They do not keep the node running, so keep a [`Node`] as well.
///
/// # Examples
/// ```
/// use std::time::Duration;
///
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), tidings::Error> {
/// # let node = tidings::Node::builder("api-1").network(&tidings::testing::Network::new()).start().await?;
/// let counters = node.expiring_counters().await?;
/// let logins = counters.increment("login/192.0.2.7", 1, Duration::from_secs(60))?;
/// if logins.value > 5 {
///     println!("too many logins: retry after {:?}", logins.expires_in);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct ExpiringCounters(Arc<AssertUnwindSafe<Shared>>);

/// The state of one of the [`ExpiringCounters`]. Both fields are zero if the counter does not exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Count {
    /// The sum of all nodes' increments, as far as this node knows them.
    pub value: u64,
    /// The time until the counter expires.
    pub expires_in: Duration,
}

/// The data that the handles share with the background tasks.
struct Shared {
    state: Mutex<State>,
    has_recent_changes: Notify,
    has_unsaved_changes: Notify,
    has_orphaned_parts: Notify,
    /// Held during a save, so that two versions of a page cannot be written in the wrong order.
    save_turn: tokio::sync::Mutex<()>,
    /// Set once the node has the cluster's counts.
    whole: OnceCell<()>,
    runtime: NodeRuntime,
}

struct State {
    clock: Clock,
    parts: Parts,
    outbox: Outbox,
}

impl ExpiringCounters {
    /// Returns the counters of `node`. The first call loads the known pages, and starts the background tasks.
    async fn get_or_start(node: &Node) -> Result<Self, Error> {
        if let Some(counters) = node.started_counters().get() {
            return counters.check_running().map(|()| counters.clone());
        }
        let mut watch = node.watch(PREFIX).await?;
        // The snapshot is newer, and has the times to live.
        watch.take_state();
        let snapshot = node.snapshot_with_prefix(PREFIX).await?;
        let start = || {
            let (own, others): (Vec<_>, Vec<_>) =
                snapshot.nodes.iter().partition(|state| state.member.is_self);
            let shared = Shared {
                state: Mutex::new(State::recover(node, own[0])),
                has_recent_changes: Notify::new(),
                has_unsaved_changes: Notify::new(),
                has_orphaned_parts: Notify::new(),
                save_turn: tokio::sync::Mutex::new(()),
                whole: OnceCell::new(),
                runtime: node.runtime().clone(),
            };
            let live_peers = others.iter().filter(|state| state.member.standing == MemberState::Live);
            shared.lock().on_members_changed(live_peers.count() + 1);
            for state in others {
                shared.merge_pages_of(state);
            }
            let counters = Self(Arc::new(AssertUnwindSafe(shared)));
            node.runtime().spawn(tasks::run(counters.clone(), node.downgrade(), watch));
            counters
        };
        Ok(node.started_counters().get_or_init(start).clone())
    }

    /// Adds `amount` to the counter `key`, and returns its new state.
    ///
    /// A new counter expires after `ttl`, but after ten years at most. Further increments do not change that time. A
    /// negative amount is a refund. The value stays between zero and `i64::MAX`.
    ///
    /// # Errors
    /// Fails if `ttl` is shorter than a millisecond, or if the node has stopped.
    pub fn increment(&self, key: &str, amount: impl Into<i64>, ttl: Duration) -> Result<Count, Error> {
        self.add(key, amount.into(), ttl, None)
    }

    /// Like [`increment`](Self::increment), for a counter that the caller compares with `limit`.
    ///
    /// This costs far less in a large cluster, because hits travel at once only while the counter is near `limit`. Other
    /// nodes learn of the rest within three seconds, and a crash can lose those. The counter can still exceed `limit`.
    ///
    /// # Errors
    /// Fails like [`increment`](Self::increment).
    pub fn increment_with_limit(
        &self,
        key: &str,
        amount: impl Into<i64>,
        ttl: Duration,
        limit: u64,
    ) -> Result<Count, Error> {
        self.add(key, amount.into(), ttl, Some(limit))
    }

    fn add(&self, key: &str, amount: i64, ttl: Duration, limit: Option<u64>) -> Result<Count, Error> {
        if ttl < Lifetime::MIN_TTL {
            return Err(WriteError::Lifetime { ttl }.into());
        }
        self.check_running()?;
        let hash = hash_key(key);
        Ok(self.0.update(|state| {
            let now = state.clock.now();
            let ttl = ttl.min(Lifetime::MAX_TTL);
            let Some(change) = state.parts.add(hash, amount, ttl, now) else {
                return state.parts.total(hash, now.moment);
            };
            // A node that missed a window's first hit would begin another, whose overlap admits a second quota.
            let opens_window = change.total.expires_in >= ttl;
            if let Some(limit) = limit.filter(|_| amount > 0 && ttl >= MIN_WINDOW && !opens_window) {
                let hit = Unsent { amount: change.after.abs_diff(change.before), limit, since: now.moment };
                state.outbox.record_limited(change, hit);
            } else {
                state.outbox.record(change);
            }
            change.total
        }))
    }

    /// Returns the state of the counter `key`.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    pub fn get(&self, key: &str) -> Result<Count, Error> {
        self.check_running()?;
        let hash = hash_key(key);
        let mut state = self.0.lock();
        let now = state.clock.now().moment;
        Ok(state.parts.total(hash, now))
    }

    /// Deletes the counter `key`, so that its next increment starts a new window.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    pub fn clear(&self, key: &str) -> Result<(), Error> {
        self.check_running()?;
        let hash = hash_key(key);
        self.0.update(|state| {
            if let Some(id) = state.parts.clear(hash, state.clock.now()) {
                state.outbox.record_clear(id);
            }
        });
        Ok(())
    }

    fn check_running(&self) -> Result<(), Error> {
        if self.0.runtime.has_stopped() { Err(Error::Stopped) } else { Ok(()) }
    }
}

impl fmt::Debug for ExpiringCounters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ExpiringCounters").finish_non_exhaustive()
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the state, and wakes the tasks that have new work.
    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.lock();
        let previous_delay = state.outbox.save_delay();
        let had_deferred = state.outbox.deferred.len() > 0;
        let result = change(&mut state);
        if state.outbox.is_overgrown() {
            state.prune_outbox();
        }
        if state.outbox.has_unannounced() || !had_deferred && state.outbox.deferred.len() > 0 {
            self.has_recent_changes.notify_one();
        }
        if state.outbox.save_delay() != previous_delay {
            self.has_unsaved_changes.notify_one();
        }
        if state.outbox.len(Queue::Orphaned) > 0 {
            self.has_orphaned_parts.notify_one();
        }
        result
    }

    /// Merges `value` if it is a page. `publisher` is the live node that has it, if any.
    fn merge(&self, value: &Value, ttl: Option<Duration>, publisher: Option<NodeId>) {
        if let Some((page, ttl)) = Page::decode(value.as_bytes()).zip(ttl) {
            self.update(|state| state.merge(&page, ttl, publisher));
        }
    }

    fn merge_pages_of(&self, NodeState { member, entries, .. }: &NodeState) {
        let publisher = (member.standing == MemberState::Live).then(|| member.name.id());
        for entry in entries.values() {
            self.merge(&entry.value, entry.lifetime.ttl, publisher);
        }
    }

    async fn lose_publishers(&self, is_lost: impl Fn(NodeId) -> bool) {
        self.scan(|state, slice| {
            for duty in state.parts.lose_publishers(slice, &is_lost) {
                state.outbox.assign(duty);
            }
        })
        .await;
    }

    /// Visits all parts in slices, between which requests get the lock.
    async fn scan(&self, visit: impl Fn(&mut State, RangeInclusive<PartId>)) {
        let slices = self.lock().parts.slices();
        for (index, slice) in slices.into_iter().enumerate() {
            if index > 0 {
                tokio::task::yield_now().await;
            }
            self.update(|state| visit(state, slice));
        }
    }
}

impl State {
    /// Continues to publish the parts in the node's saved pages.
    fn recover(node: &Node, own_state: &NodeState) -> Self {
        let id = node.name().id();
        let parts = Parts::new(id, own_state.member.generation.0);
        let mut state = Self { clock: node.new_clock(), parts, outbox: Outbox::new(id.0) };
        let mut pages = Vec::new();
        for (key, entry) in &own_state.entries {
            let number =
                key.as_str().strip_prefix(SAVED_PREFIX).and_then(|number| number.parse::<usize>().ok());
            if let Some(number) = number.filter(|number| *number < MAX_SAVED_PAGES)
                && let Some((page, ttl)) = Page::decode(entry.value.as_bytes()).zip(entry.lifetime.ttl)
            {
                state.merge(&page, ttl, Some(id));
                pages.push((number, page));
            }
        }
        for (number, page) in pages {
            for row in page.rows.iter().filter(|row| state.parts.is_current(row)) {
                state.outbox.move_to_page(row.id, number);
            }
        }
        state
    }

    fn merge(&mut self, page: &Page, ttl: Duration, publisher: Option<NodeId>) {
        let now = self.clock.now().moment;
        for row in &page.rows {
            if let Some(duty) = self.parts.merge(row, ttl, publisher, now) {
                self.outbox.assign(duty);
            }
            let urgent =
                self.outbox.deferred.take_urgent(row.id.hash, || self.parts.total(row.id.hash, now).value);
            self.announce(urgent, now);
        }
    }

    /// Sends all deferred hits, because each node's share of the room has changed, and a newcomer needs them.
    fn on_members_changed(&mut self, live_nodes: usize) {
        self.outbox.deferred.live_nodes = live_nodes as u64;
        let ids = self.outbox.deferred.take_due(Moment::NEVER);
        let now = self.clock.now().moment;
        self.announce(ids, now);
    }

    /// Queues the deferred hits that have waited long enough, and returns the time until the next ones have.
    fn announce_overdue_hits(&mut self) -> Option<Duration> {
        let now = self.clock.now().moment;
        let ids = self.outbox.deferred.take_due(now);
        self.announce(ids, now);
        self.outbox.deferred.next_due_at().map(|due_at| due_at.since(now))
    }

    fn announce(&mut self, ids: Vec<PartId>, now: Moment) {
        for id in ids {
            if let Some(sum) = self.parts.sum(id, now) {
                self.outbox.announce(id, sum);
            }
        }
    }

    fn on_page_saved(&mut self, page: &Page) {
        for row in page.rows.iter().filter(|row| self.parts.is_current(row)) {
            self.outbox.deferred.remove(row.id);
        }
    }

    fn publish(&mut self, ids: &[PartId]) -> Option<(Page, Duration)> {
        self.parts.publish(ids, self.clock.now().moment)
    }

    fn prune_outbox(&mut self) {
        let now = self.clock.now().moment;
        self.outbox.retain(|id| self.parts.is_live(id, now));
    }
}

fn hash_key(key: &str) -> u64 {
    let digest: [u8; 32] = Sha256::digest(key).into();
    u64::from_be_bytes(*digest.first_chunk().expect("the digest is longer"))
}

/// Merges the counts that another node has saved in `data_dir`, which stays as it is, and may be in use.
pub async fn merge_saved(counters: &ExpiringCounters, node: &Node, data_dir: PathBuf) -> Result<(), Error> {
    let name = node.name().clone();
    let read = move || {
        <Disk>::inspect_completed_writes(&data_dir, name)
            .map_err(|source| Error::DataDir { path: data_dir, source })
    };
    let read_result = counters.0.runtime.run(async { tokio::task::spawn_blocking(read).await }).await?;
    let Some(saved) = read_result.map_err(|_| Error::Stopped)?? else { return Ok(()) };
    let age = counters.0.lock().clock.now().wall.since(saved.wall);
    for (key, entry) in saved.entries {
        if let Some(value) = entry.value.filter(|_| key.as_str().starts_with(SAVED_PREFIX)) {
            let ttl = entry.expires.since(Moment::default()).checked_sub(age);
            counters.0.merge(&value, ttl.filter(|ttl| *ttl <= Lifetime::MAX_TTL), None);
        }
    }
    Ok(())
}
