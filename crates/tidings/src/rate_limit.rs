//! Rate limits that the nodes of a cluster enforce together.
//!
//! Each node admits requests against its own share of a [`RateLimit`], without a network round trip. A limit for each
//! client is too small to be divided into shares, and uses [`ExpiringCounters`] instead.

// The arithmetic is `Quota` in `tidings-services`. One background task per node (`sync_task`) gossips the
// node's demand and adjusts the shares of all its limits.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tidings_core::Moment;
use tidings_services::limit::{Quota, validate_rate};
use tokio::sync::Notify;
use tokio::time::Instant;

use self::last_use::{COVERED_TIME, LastUseFile};
use crate::disk::OsDirectory;
use crate::error::Error;
use crate::node::Node;
use crate::runtime::NodeRuntime;

pub use counters::{Count, ExpiringCounters};
pub use tidings_services::limit::InvalidLimit;

pub(crate) mod counters;
mod last_use;
mod node_methods;
mod share_confirmation;
mod sync_task;

/// A cluster-wide rate limit, such as 500 requests per second. Created by [`Node::rate_limit`].
///
/// Each node holds a share of the limit, which adapts to the node's part of the demand within half a second.
/// Any thread can acquire permits without waiting. Clones refer to the same limit.
///
/// A `RateLimit` does not keep the node running, so keep a [`Node`] as well.
///
/// # Examples
/// ```
/// use std::time::Duration;
///
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), tidings::Error> {
/// # let node = tidings::Node::builder("api-1").network(&tidings::testing::Network::new()).start().await?;
/// let limit = node.rate_limit("api", 500.0).await?;
/// match limit.try_acquire(1) {
///     Ok(()) => println!("admitted"),
///     Err(delay) => println!("rejected: retry after {delay:?}"),
/// }
/// // Or wait for a permit.
/// assert!(limit.acquire_timeout(1, Duration::from_secs(9)).await.is_ok());
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// A rejected request gets the delay after which a retry may succeed. Once the node has stopped, every
/// request is rejected.
///
/// # Cancel safety
/// [`acquire_timeout`](Self::acquire_timeout) is cancel safe: a dropped future consumes no permits.
#[derive(Clone)]
pub struct RateLimit(Arc<SharedRateLimit>);

/// The data that all clones of a [`RateLimit`] share with the background task that synchronises limits
/// between nodes.
struct SharedRateLimit {
    name: String,
    state: Mutex<RateLimitState>,
    sync_task_signal: Arc<SyncTaskSignal>,
    /// `None` unless the node has a data directory, and was alone when it created the limit.
    last_use_file: Option<Arc<LastUseFile>>,
    runtime: NodeRuntime,
}

/// This node's state for one rate limit.
struct RateLimitState {
    /// This node's share of the limit and its available permits. `None` once the node has stopped.
    local_quota: Option<Quota>,
    /// How long an unreachable node's share of the rate limit stays reserved. `None` means until that node
    /// returns or is removed.
    unreachable_share_ttl: Option<Duration>,
    /// Whether this rate limit has had no requests lately. The background task updates an idle limit less
    /// often, until the next request wakes the task.
    is_idle: bool,
    /// Whether the background task has yet to calculate this node's share of the limit for the first time.
    needs_initial_share: bool,
    /// When the limit was created, or last had a request.
    last_used_at: Moment,
    /// Until when the saved last use covers requests and their debts.
    covered_until: Moment,
}

/// The rate limits that a node uses, and the signal for the task that synchronises them with other nodes.
#[derive(Debug, Clone, Default)]
pub(crate) struct RateLimitRegistry(Arc<Mutex<RateLimitRegistryState>>);

#[derive(Default)]
struct RateLimitRegistryState {
    by_name: BTreeMap<String, Arc<SharedRateLimit>>,
    /// The signal that wakes the background task that synchronises the limits. `None` until the first limit
    /// spawns that task.
    sync_task_signal: Option<Arc<SyncTaskSignal>>,
    data_dir: Option<PathBuf>,
    last_use_file: Option<Arc<LastUseFile>>,
    /// For how long the process ran before it started the node.
    head_start: Duration,
}

/// Wakes the background task that synchronises rate limits between nodes. Also holds the start time from
/// which the task and the limits measure time.
struct SyncTaskSignal {
    wake: Notify,
    started_at: Instant,
}

/// How long an unreachable node's share of a rate limit stays reserved by default.
const DEFAULT_UNREACHABLE_SHARE_TTL: Duration = Duration::from_secs(60);
/// How long a limit without handles is kept after its last request, so that a program may ask for it by name in
/// every request.
const DROPPED_LIMIT_RETENTION: Duration = Duration::from_secs(60);
/// The retry delay that rejected requests get once the node has stopped.
const RETRY_DELAY_AFTER_STOP: Duration = Duration::from_secs(1);
/// The maximum length of a limit's name, in bytes.
const MAX_NAME_BYTES: usize = 128;

impl RateLimit {
    /// Checks the arguments of [`Node::rate_limit`] without a node.
    ///
    /// # Errors
    /// Fails if the name or the rate is invalid.
    pub fn validate(name: &str, per_second: f64) -> Result<(), InvalidLimit> {
        validate_rate(per_second)?;
        if name.is_empty() || name.len() > MAX_NAME_BYTES || name.chars().any(char::is_control) {
            return Err(InvalidLimit::Name(name.to_owned()));
        }
        Ok(())
    }

    /// Returns the limit called `name` on `node` with its rate set to `per_second`, creating it if necessary.
    pub(crate) async fn get_or_create(node: &Node, name: &str, per_second: f64) -> Result<Self, Error> {
        Self::validate(name, per_second)?;
        if let Some(existing) = node.rate_limits().find_and_set_rate(name, per_second) {
            return Ok(existing);
        }
        let (is_alone, [(_, live_count), ..]) =
            node.inspect_state(|view| (view.is_only_member(), view.core.member_counts())).await?;
        let uptime = node.inspect_state(|view| view.now.moment.since(Moment::default())).await?;
        let last_use_file = if is_alone { node.rate_limits().load_last_use_file(node).await? } else { None };
        let rng_seed = node.next_rng_seed();
        let task_signal = node.rate_limits().ensure_sync_task(node);
        let mut quota = Quota::new(per_second, rng_seed, is_alone, task_signal.now());
        let uptime = uptime.saturating_add(node.rate_limits().lock().head_start);
        quota.set_uptime(uptime, live_count, task_signal.now());
        if let Some(seconds) = last_use_file.as_ref().and_then(|file| file.idle_seconds(name)) {
            quota.set_idle_seconds(seconds);
        }
        let state = Mutex::new(RateLimitState {
            local_quota: Some(quota),
            unreachable_share_ttl: Some(DEFAULT_UNREACHABLE_SHARE_TTL),
            is_idle: false,
            needs_initial_share: true,
            last_used_at: task_signal.now(),
            covered_until: Moment::default(),
        });
        let limit = Self(Arc::new(SharedRateLimit {
            name: name.to_owned(),
            state,
            sync_task_signal: task_signal,
            last_use_file,
            runtime: node.runtime().clone(),
        }));
        Ok(node.rate_limits().insert_or_get(limit, per_second))
    }

    /// Tries to admit a request that costs `permits`, without waiting.
    ///
    /// A request may cost more than this node's share. Later requests are then rejected until that debt is
    /// paid off. A node with peers goes into debt only once it has run for long enough to earn the request.
    ///
    /// # Errors
    /// If the request cannot be admitted now, returns the delay after which a retry may succeed. That is
    /// [`Duration::MAX`] if the request costs more than the [burst](Self::with_burst) holds, and more than the whole
    /// limit admits in a minute, because it can never be admitted.
    pub fn try_acquire(&self, permits: u32) -> Result<(), Duration> {
        let now = self.0.sync_task_signal.now();
        let mut state = self.0.lock_state();
        state.last_used_at = now;
        if std::mem::take(&mut state.is_idle) {
            self.0.sync_task_signal.wake.notify_one();
        }
        self.0.record_use(&mut state, permits, now);
        state
            .local_quota
            .as_mut()
            .map_or(Err(RETRY_DELAY_AFTER_STOP), |quota| quota.try_acquire(permits, now))
    }

    /// Admits a request that costs `permits`, waiting up to `timeout` if necessary. Waiting smooths out
    /// bursts.
    ///
    /// While a request waits, this node's share grows, up to its fair part of the limit. Prefer this to calling
    /// [`try_acquire`](Self::try_acquire) in a loop, where every retry counts as new demand.
    ///
    /// # Errors
    /// If the request cannot be admitted within `timeout`, returns the delay after which a retry may succeed.
    /// It does so as soon as that is clear, without waiting for the timeout.
    ///
    /// # Cancel safety
    /// This method is cancel safe. A dropped future consumes no permits, although the request still counts as
    /// demand.
    pub async fn acquire_timeout(&self, permits: u32, timeout: Duration) -> Result<(), Duration> {
        let started_at = Instant::now();
        self.0.save_use(permits).await;
        let mut result = self.try_acquire(permits);
        while let Err(retry_delay) = result {
            if retry_delay == Duration::MAX || started_at.elapsed().saturating_add(retry_delay) > timeout {
                break;
            }
            match &mut self.0.lock_state().local_quota {
                Some(quota) => quota.record_wait(permits, self.0.sync_task_signal.now() + retry_delay),
                None => break,
            }
            if self.0.runtime.sleep(retry_delay).await.is_err() {
                return Err(RETRY_DELAY_AFTER_STOP);
            }
            self.0.save_use(permits).await;
            let now = self.0.sync_task_signal.now();
            let mut state = self.0.lock_state();
            self.0.record_use(&mut state, permits, now);
            result = match &mut state.local_quota {
                Some(quota) => quota.retry_acquire(permits, now),
                None => Err(RETRY_DELAY_AFTER_STOP),
            };
        }
        result
    }

    /// Returns this node's current share of the limit, in requests per second. It is zero once the node has
    /// stopped.
    #[must_use]
    pub fn share(&self) -> f64 {
        self.0.lock_state().local_quota.as_ref().map_or(0.0, Quota::share)
    }

    /// Lets the nodes together save up `burst` worth of the limit while it is unused. All nodes should choose the
    /// same burst.
    ///
    /// The default, which `None` restores, is a second, or four requests for each node if that is more. It admits single
    /// requests at random moments. A quiet node saves up at least `rate × burst / (2 × nodes)` permits, so choose a burst
    /// at which that exceeds the largest clump of requests to one node. For a strict quota, choose a small one, such as
    /// 50 ms.
    ///
    /// In any period, the nodes admit at most what the limit allows in that period plus `burst`, and one more request
    /// each. A node without seeds or known peers starts with what it has saved up since it last used the limit. That is
    /// the whole burst in a new data directory, or without one.
    /// Any other node starts with nothing saved up, and gets its one extra request only once it has run for as long as
    /// its share, or an equal one, needs to earn it, or for four minutes. With the default burst, it can earn up to
    /// four such requests before its first.
    #[must_use]
    pub fn with_burst(self, burst: impl Into<Option<Duration>>) -> Self {
        let burst = burst.into();
        if let Some(quota) = &mut self.0.lock_state().local_quota {
            let previous_burst = quota.burst();
            quota.set_burst(burst);
            if quota.burst() != previous_burst {
                self.0.sync_task_signal.wake.notify_one();
            }
        }
        self
    }

    /// Sets how long this node reserves the share of an unreachable node. The default is one minute.
    ///
    /// During a network partition, the two sides together stay within the limit for this long, unless
    /// capacity becomes free meanwhile (see [`strict`](Self::strict)). After that, each side uses the whole limit.
    #[must_use]
    pub fn with_unreachable_share_ttl(self, ttl: Duration) -> Self {
        self.0.lock_state().unreachable_share_ttl = Some(ttl);
        self
    }

    /// Reserves the share of an unreachable node until that node returns, is [removed](Node::remove) or is forgotten.
    ///
    /// The sides of a network partition then stay within the limit together, but the share of a crashed node stays
    /// unused. An unreachable node may also start to use the limit behind a partition, so the others take free capacity
    /// only if that leaves it an equal share. Shares move between nodes in steps, which takes a few seconds.
    ///
    /// Each side relies on what it knows of the other, so the sides can still exceed the limit in these cases:
    ///
    /// - A new node joins one side while capacity is free.
    /// - A side forgets the other, or all its nodes restart. That includes a single node without seeds.
    /// - A node leaves or restarts while its last transfer of capacity is unacknowledged.
    /// - The sides have different rates, and so each applies its own.
    #[must_use]
    pub fn strict(self) -> Self {
        self.0.lock_state().unreachable_share_ttl = None;
        self
    }
}

/// Lets new limits count `head_start` towards the node's uptime, because its process has run for that much longer. A
/// worker that starts its node in its first request would otherwise reject that request.
pub fn set_rate_limit_head_start(node: &Node, head_start: Duration) {
    node.rate_limits().lock().head_start = head_start;
}

impl fmt::Debug for RateLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Limit")
            .field("name", &self.0.name)
            .field("share", &self.share())
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for RateLimitRegistryState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.by_name.keys()).finish()
    }
}

impl SharedRateLimit {
    fn lock_state(&self) -> MutexGuard<'_, RateLimitState> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if self.runtime.has_stopped() {
            state.local_quota = None;
        }
        state
    }

    /// Records a request that is about to be admitted, unless an earlier record covers it. Returns whether it did.
    fn record_use(&self, state: &mut RateLimitState, permits: u32, now: Moment) -> bool {
        let (Some(file), Some(quota)) = (&self.last_use_file, &mut state.local_quota) else { return false };
        let Some(repayment_time) = quota.repayment_time(permits, now) else { return false };
        if now + repayment_time < state.covered_until {
            return false;
        }
        state.covered_until = now + repayment_time + COVERED_TIME;
        // A bucket holds at least one permit.
        let permit_time = Duration::try_from_secs_f64(quota.limit().recip()).unwrap_or(Duration::MAX);
        file.record(&self.name, repayment_time, quota.burst().max(permit_time));
        true
    }

    /// Writes the record for a request before it is admitted, because the process may end right afterwards.
    async fn save_use(&self, permits: u32) {
        let Some(file) = &self.last_use_file else { return };
        let is_recorded = self.record_use(&mut self.lock_state(), permits, self.sync_task_signal.now());
        if is_recorded {
            file.flush().await;
        }
    }

    fn set_rate(&self, per_second: f64) {
        // A program may ask for the limit in every request, which must not wake the task each time.
        if let Some(quota) = &mut self.lock_state().local_quota
            && quota.limit().total_cmp(&per_second).is_ne()
        {
            quota.set_limit(per_second);
            self.sync_task_signal.wake.notify_one();
        }
    }

    /// Returns whether a new limit in place of this one would admit no more than this one.
    fn can_be_replaced(&self, now: Moment) -> bool {
        let mut state = self.lock_state();
        now.since(state.last_used_at) >= DROPPED_LIMIT_RETENTION
            && state.local_quota.as_mut().is_none_or(|quota| quota.is_replenished(now))
    }
}

impl SyncTaskSignal {
    fn now(&self) -> Moment {
        Moment::default() + self.started_at.elapsed()
    }
}

impl RateLimitRegistry {
    fn lock(&self) -> MutexGuard<'_, RateLimitRegistryState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn set_data_dir(&self, data_dir: Option<PathBuf>) {
        self.lock().data_dir = data_dir;
    }

    async fn load_last_use_file(&self, node: &Node) -> Result<Option<Arc<LastUseFile>>, Error> {
        let data_dir = {
            let registry = self.lock();
            match (&registry.last_use_file, &registry.data_dir) {
                (None, Some(data_dir)) => data_dir.clone(),
                (file, _) => return Ok(file.clone()),
            }
        };
        let file = Arc::new(LastUseFile::load(node, &data_dir).await?);
        let start_writer = || {
            node.runtime().spawn(Arc::clone(&file).write_changes(OsDirectory(data_dir)));
            file
        };
        Ok(Some(Arc::clone(self.lock().last_use_file.get_or_insert_with(start_writer))))
    }

    /// Waits briefly until the last uses of the limits are saved.
    pub(crate) async fn flush(&self) {
        let file = self.lock().last_use_file.clone();
        if let Some(file) = file {
            file.flush().await;
        }
    }

    /// Returns the limits that are in use.
    fn active_limits(&self) -> Vec<Arc<SharedRateLimit>> {
        self.lock().by_name.values().cloned().collect()
    }

    /// Returns the limit called `name`, if it is in use, after setting its rate to `per_second`.
    fn find_and_set_rate(&self, name: &str, per_second: f64) -> Option<RateLimit> {
        let limit = Arc::clone(self.lock().by_name.get(name)?);
        limit.set_rate(per_second);
        Some(RateLimit(limit))
    }

    /// Registers `limit` and returns it. If a concurrent caller has registered the same name, returns that
    /// limit instead.
    fn insert_or_get(&self, limit: RateLimit, per_second: f64) -> RateLimit {
        let limit = RateLimit(Arc::clone(self.lock().by_name.entry(limit.0.name.clone()).or_insert(limit.0)));
        limit.0.set_rate(per_second);
        limit.0.sync_task_signal.wake.notify_one();
        limit
    }

    /// Removes the limits that have no handle and no recent requests, and returns their names.
    fn remove_unused(&self, now: Moment) -> Vec<String> {
        let mut removed = Vec::new();
        self.lock().by_name.retain(|name, limit| {
            let is_unused = Arc::strong_count(limit) == 1 && limit.can_be_replaced(now);
            if is_unused {
                removed.push(name.clone());
            }
            !is_unused
        });
        removed
    }

    /// Spawns the background task that exchanges `node`'s rate limit shares with other nodes, unless it is
    /// already running, and returns the signal that wakes it.
    fn ensure_sync_task(&self, node: &Node) -> Arc<SyncTaskSignal> {
        let mut registry = self.lock();
        let spawn_task = || {
            let task_signal = Arc::new(SyncTaskSignal { wake: Notify::new(), started_at: Instant::now() });
            node.runtime().spawn(sync_task::run(node.downgrade(), self.clone(), Arc::clone(&task_signal)));
            task_signal
        };
        Arc::clone(registry.sync_task_signal.get_or_insert_with(spawn_task))
    }
}
