//! Limits that all nodes of a cluster keep together.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tidings_core::Moment;
use tidings_services::limit::{InvalidLimit, Quota, validate_rate};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::error::Error;
use crate::node::Node;

mod confirmation;
mod sync_task;

/// A limit that all nodes of the cluster keep together, such as 500 requests a second. [`Node::rate_limit`] returns it.
///
/// Each node has a share, which follows its part of the requests within half a second. Any thread can ask for room without
/// waiting. Clones are handles to the same limit.
///
/// It does not keep the node running: keep a [`Node`]. Once the node has ended, nothing is admitted here.
#[derive(Clone)]
pub struct RateLimit(Arc<SharedLimit>);

struct SharedLimit {
    name: String,
    state: Mutex<LimitState>,
    task_signal: Arc<SyncTaskSignal>,
}

/// This node's part in a limit.
struct LimitState {
    /// `None` once the node has ended.
    quota: Option<Quota>,
    /// For how long an unreachable node keeps its share. `None` stands for ever.
    unreachable_share_ttl: Option<Duration>,
    /// Whether no requests come, so that nobody looks at it.
    is_idle: bool,
    /// Whether the follower has yet to update the quota for the first time.
    is_new: bool,
}

/// The limits that a node uses, and the task that follows them.
#[derive(Debug, Clone, Default)]
pub(crate) struct LimitRegistry(Arc<Mutex<LimitRegistryState>>);

#[derive(Default)]
struct LimitRegistryState {
    by_name: BTreeMap<String, Weak<SharedLimit>>,
    task_signal: Option<Arc<SyncTaskSignal>>,
}

/// What wakes the task, and when its clock began.
struct SyncTaskSignal {
    wake: Notify,
    started_at: Instant,
}

/// For how long an unreachable node keeps its share by default.
const DEFAULT_UNREACHABLE_SHARE_TTL: Duration = Duration::from_secs(60);
/// After how long to ask again once the node has ended.
const RETRY_DELAY_AFTER_STOP: Duration = Duration::from_secs(1);
/// How long the name of a limit may be, in bytes.
const MAX_NAME_BYTES: usize = 128;

impl Node {
    /// Shares a limit of so many requests a second with all nodes that use the same `name`. All together admit that many:
    /// in any second at most a twentieth more, and one request for each node.
    ///
    /// A limit that no node has used yet works at once: each node starts with the limit divided by the number of nodes in
    /// the cluster, and gets the shares of nodes that don't use it about a third of a second later.
    ///
    /// ```
    /// use tidings::Node;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), tidings::Error> {
    /// let node = Node::builder("gateway-1").listen(([127, 0, 0, 1], 0)).start().await?;
    /// let limit = node.limit("api", 500.0).await?;
    /// match limit.take(1) {
    ///     Ok(()) => println!("admitted"),
    ///     Err(wait) => println!("there may be room in {wait:?}"),
    /// }
    /// # assert!(limit.take_within(1, std::time::Duration::from_secs(9)).await.is_ok());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// Another call returns a handle to the same limit, and changes that if the number is another one. If nodes have different
    /// numbers, the lowest holds for all, and their [status](Self::status) has a warning.
    ///
    /// # Errors
    /// The name or the number can't be used ([`Error::Limit`]), or the node has stopped.
    pub async fn rate_limit(&self, name: &str, per_second: f64) -> Result<RateLimit, Error> {
        validate_rate(per_second)?;
        if name.is_empty() || name.len() > MAX_NAME_BYTES || name.chars().any(char::is_control) {
            return Err(InvalidLimit::Name(name.to_owned()).into());
        }
        if let Some(known) = self.rate_limits().find_and_set_rate(name, per_second) {
            return Ok(known);
        }
        // A node that has joined and knows no other one is alone.
        let status = self.status().await?;
        let is_alone = status.joined && status.live + status.unreachable == 1;
        let seed = getrandom::u64().unwrap_or_else(|_| self.name().id().0);
        let follower = self.rate_limits().ensure_sync_task(self);
        let quota = Quota::new(per_second, seed, is_alone, follower.now());
        let part = Mutex::new(LimitState {
            quota: Some(quota),
            unreachable_share_ttl: Some(DEFAULT_UNREACHABLE_SHARE_TTL),
            is_idle: false,
            is_new: true,
        });
        let limit =
            RateLimit(Arc::new(SharedLimit { name: name.to_owned(), state: part, task_signal: follower }));
        Ok(self.rate_limits().insert_or_get(limit, per_second))
    }
}

impl RateLimit {
    /// Admits a request that counts as `n`, or says after which time there may be room for it.
    ///
    /// A request may count as more than the node's share: later ones then wait until it is paid. If it counts as more than
    /// the whole limit admits in a minute, it never has room, and gets [`Duration::MAX`].
    ///
    /// # Errors
    /// There is no room now.
    pub fn try_acquire(&self, n: u32) -> Result<(), Duration> {
        let now = self.0.task_signal.now();
        let mut part = self.0.lock_state();
        if std::mem::take(&mut part.is_idle) {
            self.0.task_signal.wake.notify_one();
        }
        part.quota.as_mut().map_or(Err(RETRY_DELAY_AFTER_STOP), |quota| quota.try_acquire(n, now))
    }

    /// Admits a request that counts as `n`, now or within `time`. That evens out what comes at the same time. A program that
    /// calls [`try_acquire`](Self::try_acquire) again instead asks for more of the limit than it needs.
    ///
    /// # Errors
    /// There is no room within that time. There may be some after the time that this returns.
    pub async fn acquire_timeout(&self, n: u32, time: Duration) -> Result<(), Duration> {
        let began = Instant::now();
        let mut taken = self.try_acquire(n);
        while let Err(wait) = taken {
            if began.elapsed().saturating_add(wait) > time || self.0.lock_state().quota.is_none() {
                break;
            }
            sleep(wait).await;
            let now = self.0.task_signal.now();
            taken = self
                .0
                .lock_state()
                .quota
                .as_mut()
                .map_or(Err(RETRY_DELAY_AFTER_STOP), |quota| quota.retry_acquire(n, now));
        }
        taken
    }

    /// How many requests a second this node may admit now.
    #[must_use]
    pub fn share(&self) -> f64 {
        self.0.lock_state().quota.as_ref().map_or(0.0, Quota::share)
    }

    /// For how long an unreachable node keeps its share, as this node sees it: a minute by default. So in a network split,
    /// both sides together keep the limit for that time. After that, each side has all of it.
    #[must_use]
    pub fn with_unreachable_share_ttl(self, time: Duration) -> Self {
        self.0.lock_state().unreachable_share_ttl = Some(time);
        self
    }

    /// Leaves its share to an unreachable node until that returns or is [removed](Node::remove). So a network split never
    /// lets more through than the limit. The share of a crashed node is not used until then.
    #[must_use]
    pub fn strict(self) -> Self {
        self.0.lock_state().unreachable_share_ttl = None;
        self
    }
}

impl fmt::Debug for RateLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Limit")
            .field("name", &self.0.name)
            .field("share", &self.share())
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for LimitRegistryState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.by_name.keys()).finish()
    }
}

impl SharedLimit {
    fn lock_state(&self) -> MutexGuard<'_, LimitState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for SharedLimit {
    /// The others get its share.
    fn drop(&mut self) {
        self.task_signal.wake.notify_one();
    }
}

impl SyncTaskSignal {
    fn now(&self) -> Moment {
        Moment::default() + self.started_at.elapsed()
    }
}

impl LimitRegistry {
    fn lock(&self) -> MutexGuard<'_, LimitRegistryState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The limits that somebody uses.
    fn active_limits(&self) -> Vec<Arc<SharedLimit>> {
        self.lock().by_name.values().filter_map(Weak::upgrade).collect()
    }

    /// The limit of this name, with this number from now on.
    fn find_and_set_rate(&self, name: &str, per_second: f64) -> Option<RateLimit> {
        let limit = self.lock().by_name.get(name).and_then(Weak::upgrade)?;
        if let Some(quota) = &mut limit.lock_state().quota {
            quota.set_limit(per_second);
        }
        limit.task_signal.wake.notify_one();
        Some(RateLimit(limit))
    }

    /// Adds a limit, unless another caller has just done so.
    fn insert_or_get(&self, limit: RateLimit, per_second: f64) -> RateLimit {
        if let Some(known) = self.find_and_set_rate(&limit.0.name, per_second) {
            return known;
        }
        self.lock().by_name.insert(limit.0.name.clone(), Arc::downgrade(&limit.0));
        limit.0.task_signal.wake.notify_one();
        limit
    }

    /// Forgets a limit that nobody uses.
    fn remove_if_unused(&self, name: &str) {
        let mut in_use = self.lock();
        if in_use.by_name.get(name).is_some_and(|limit| limit.strong_count() == 0) {
            in_use.by_name.remove(name);
        }
    }

    /// The task that follows the limits of `node`.
    fn ensure_sync_task(&self, node: &Node) -> Arc<SyncTaskSignal> {
        let mut in_use = self.lock();
        let begin = || {
            let follower = Arc::new(SyncTaskSignal { wake: Notify::new(), started_at: Instant::now() });
            tokio::spawn(sync_task::run(node.downgrade(), self.clone(), Arc::clone(&follower)));
            follower
        };
        Arc::clone(in_use.task_signal.get_or_insert_with(begin))
    }
}
