//! [`ExpiringCounters`], with which a program limits each of its clients.
//!
//! Each node publishes its own part of every counter in a fixed set of keys, and sums all nodes' parts in memory. The
//! rules are in docs/protocol/counters.md.

use std::fmt;
use std::ops::Range;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sha2::{Digest as _, Sha256};
use tidings_core::{Lifetime, Moment, NodeState, Value, WriteError};
use tokio::sync::Notify;

use crate::disk::Disk;
use crate::error::Error;
use crate::node::Node;
use crate::runtime::NodeRuntime;
use crate::runtime::clock::Clock;
use outbox::{Outbox, SAVED_PAGES};
use page::Page;
use parts::Parts;

mod outbox;
mod page;
mod parts;
mod tasks;
#[cfg(test)]
mod tests;

const PREFIX: &str = "_counters/";
const RECENT_PREFIX: &str = "_counters/recent/";
const SAVED_PREFIX: &str = "_counters/saved/";
const RELAYED_PREFIX: &str = "_counters/relayed/";
const MAX_RELAYED_PAGES: usize = 256;
/// How long an orderly stop may spend on saving the last changes.
const FINAL_SAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// Counters that all nodes add to, and that expire. Created by [`Node::expiring_counters`].
///
/// They suit a limit for each client, such as five logins a minute. Every call answers from memory, and other nodes
/// usually learn of an increment within a few milliseconds. Simultaneous requests can therefore get the whole limit
/// from every node, and so can each side of a partition. **Use the counters for throttling, and not for billing.**
///
/// A node keeps at least 43,000 counters. Beyond that, it drops the smallest counts, and its status warns. With a [data
/// directory](crate::Builder::data_dir), counts survive restarts, but a crash can lose the node's last second.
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
    /// Held during a save, so that two versions of a page cannot be written in the wrong order.
    save_turn: tokio::sync::Mutex<()>,
    runtime: NodeRuntime,
}

struct State {
    clock: Clock,
    parts: Parts,
    outbox: Outbox,
    unused_relay_numbers: Range<usize>,
}

impl ExpiringCounters {
    /// Returns the counters of `node`. The first call loads the known pages, and starts the background tasks.
    pub(crate) async fn get_or_start(node: &Node) -> Result<Self, Error> {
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
                save_turn: tokio::sync::Mutex::new(()),
                runtime: node.runtime().clone(),
            };
            for entry in others.iter().flat_map(|state| state.entries.values()) {
                shared.merge(&entry.value, entry.lifetime.ttl);
            }
            let counters = Self(Arc::new(AssertUnwindSafe(shared)));
            node.runtime().spawn(tasks::run(counters.clone(), node.downgrade(), watch));
            counters
        };
        Ok(node.started_counters().get_or_init(start).clone())
    }

    /// Adds `amount` to the counter `key`, and returns its new state.
    ///
    /// A new counter expires after `ttl`. Further increments do not extend that time.
    ///
    /// # Errors
    /// Fails if `ttl` is shorter than a millisecond or longer than ten years, or if the node has stopped.
    pub fn increment(&self, key: &str, amount: u32, ttl: Duration) -> Result<Count, Error> {
        if !(Lifetime::MIN_TTL..=Lifetime::MAX_TTL).contains(&ttl) {
            return Err(WriteError::Lifetime { ttl }.into());
        }
        self.update(key, ttl, |value| value + u64::from(amount))
    }

    /// Returns the state of the counter `key`.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    pub fn get(&self, key: &str) -> Result<Count, Error> {
        self.update(key, Lifetime::MAX_TTL, |value| value)
    }

    /// Sets the counter `key` to zero, without changing when it expires. Increments that have not reached this node yet
    /// still count.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    pub fn clear(&self, key: &str) -> Result<(), Error> {
        self.update(key, Lifetime::MAX_TTL, |_| 0).map(drop)
    }

    /// Merges the counts that another node has saved in `data_dir`, which stays as it is, and may be in use. Publishes
    /// those that `node` did not know, because their owner may never return.
    #[doc(hidden)]
    pub async fn merge_saved(&self, node: &Node, data_dir: PathBuf) -> Result<(), Error> {
        let name = node.name().clone();
        let read = move || {
            Disk::inspect_completed_writes(&data_dir, name)
                .map_err(|source| Error::DataDir { path: data_dir, source })
        };
        let read_result = self.0.runtime.run(async { tokio::task::spawn_blocking(read).await }).await?;
        let Some(saved) = read_result.map_err(|_| Error::Stopped)?? else { return Ok(()) };
        let age = self.0.lock().clock.now().wall.since(saved.wall);
        let mut pages_to_relay = Vec::new();
        for (key, entry) in saved.entries {
            if let Some(value) = entry.value.filter(|_| key.as_str().starts_with(SAVED_PREFIX)) {
                let ttl = entry.expires.since(Moment::default()).checked_sub(age);
                if self.0.merge(&value, ttl.filter(|ttl| *ttl <= Lifetime::MAX_TTL))
                    && let Some(number) = self.0.lock().unused_relay_numbers.next()
                {
                    pages_to_relay.push((format!("{RELAYED_PREFIX}{number:03}"), value, ttl));
                }
            }
        }
        self.0.runtime.spawn(tasks::relay_pages(node.downgrade(), pages_to_relay));
        Ok(())
    }

    /// Saves the changes that are still waiting, before `node` stops.
    pub(crate) async fn save_last_changes(node: &Node) {
        let Some(counters) = node.started_counters().get().cloned() else { return };
        let handle = node.clone();
        let save = async move { while let Ok(false) = tasks::save_page(&counters.0, &handle).await {} };
        // A failed save must not prevent the node from stopping.
        let _ = node.runtime().run(async { tokio::time::timeout(FINAL_SAVE_TIMEOUT, save).await }).await;
    }

    fn update(&self, key: &str, ttl: Duration, new_value: impl FnOnce(u64) -> u64) -> Result<Count, Error> {
        self.check_running()?;
        let hash = hash_key(key);
        let mut state = self.0.lock();
        let now = state.clock.now().moment;
        let count = state.parts.total(hash, now);
        let value = new_value(count.value);
        if value == count.value {
            return Ok(count);
        }
        let change = state.parts.set_total(hash, value, ttl, now);
        state.outbox.record(hash, change);
        if state.outbox.is_overgrown() {
            state.prune_outbox(now);
        }
        drop(state);
        self.0.has_recent_changes.notify_one();
        self.0.has_unsaved_changes.notify_one();
        Ok(change.total)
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

    /// Merges `value` if it is a page of another origin, and returns whether it had any news.
    fn merge(&self, value: &Value, ttl: Option<Duration>) -> bool {
        let Some((page, ttl)) = Page::decode(value.as_bytes()).zip(ttl) else { return false };
        let mut state = self.lock();
        let now = state.clock.now().moment;
        page.origin != state.parts.own_origin() && state.parts.merge(&page, ttl, now)
    }

    fn build_page(&self, hashes: &[u64]) -> Option<(Page, Duration)> {
        let mut state = self.lock();
        let now = state.clock.now().moment;
        state.parts.build_page(hashes, now)
    }
}

impl State {
    /// Continues with the origin and the parts in the node's saved pages, or with a new origin if it has none.
    fn recover(node: &Node, own_state: &NodeState) -> Self {
        let mut pages = Vec::new();
        for (key, entry) in &own_state.entries {
            let number =
                key.as_str().strip_prefix(SAVED_PREFIX).and_then(|number| number.parse::<usize>().ok());
            if let Some(number) = number.filter(|number| *number < SAVED_PAGES)
                && let Some((page, ttl)) = Page::decode(entry.value.as_bytes()).zip(entry.lifetime.ttl)
            {
                pages.push((number, page, ttl));
            }
        }
        pages.sort_by_key(|(_, page, _)| page.sequence);
        let mut clock = node.new_clock();
        let now = clock.now();
        let new_origin = || (node.next_rng_seed() ^ own_state.member.generation.0, 0);
        let (origin, sequence) =
            pages.last().map_or_else(new_origin, |(_, page, _)| (page.origin, page.sequence));
        // Before a crash, peers may have received pages that were never saved.
        let mut parts = Parts::new(origin, sequence.max(now.wall.0.saturating_mul(1_000)));
        let mut outbox = Outbox::new();
        for (number, page, ttl) in &pages {
            parts.merge(page, *ttl, now.moment);
            for row in &page.rows {
                outbox.move_to_page(row.hash, *number);
            }
        }
        Self { clock, parts, outbox, unused_relay_numbers: 0..MAX_RELAYED_PAGES }
    }

    /// Removes the expired parts, and returns whether the node has too many counters.
    fn sweep(&mut self) -> bool {
        let now = self.clock.now().moment;
        self.prune_outbox(now);
        self.parts.sweep(now)
    }

    fn prune_outbox(&mut self, now: Moment) {
        self.outbox.retain(|hash| self.parts.own_count(hash, now));
    }
}

fn hash_key(key: &str) -> u64 {
    let digest: [u8; 32] = Sha256::digest(key).into();
    u64::from_be_bytes(*digest.first_chunk().expect("the digest is longer"))
}
