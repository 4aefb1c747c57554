//! Limits that all nodes of a cluster keep together.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tidings_core::Moment;
use tidings_services::limit::{InvalidLimit, Quota, check};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::error::Error;
use crate::node::Node;

mod confirmation;
mod follower;

/// A limit that all nodes of the cluster keep together, such as 500 requests a second. [`Node::limit`] returns it.
///
/// Each node has a share, which follows its part of the requests within half a second. Any thread can ask for room without
/// waiting. Clones are handles to the same limit.
///
/// It does not keep the node running: keep a [`Node`]. Once the node has ended, nothing is admitted here.
#[derive(Clone)]
pub struct Limit(Arc<Inner>);

struct Inner {
    name: String,
    part: Mutex<Part>,
    follower: Arc<Follower>,
}

/// This node's part in a limit.
struct Part {
    /// `None` once the node has ended.
    quota: Option<Quota>,
    /// For how long an unreachable node keeps its share. `None` stands for ever.
    keep: Option<Duration>,
    /// Whether no requests come, so that nobody looks at it.
    is_idle: bool,
    /// Whether the follower has yet to update the quota for the first time.
    is_new: bool,
}

/// The limits that a node uses, and the task that follows them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Limits(Arc<Mutex<InUse>>);

#[derive(Default)]
struct InUse {
    all: BTreeMap<String, Weak<Inner>>,
    follower: Option<Arc<Follower>>,
}

/// What wakes the task, and when its clock began.
struct Follower {
    wake: Notify,
    began: Instant,
}

/// For how long an unreachable node keeps its share by default.
const KEEP: Duration = Duration::from_secs(60);
/// After how long to ask again once the node has ended.
const LATER: Duration = Duration::from_secs(1);
/// How long the name of a limit may be, in bytes.
const MOST: usize = 128;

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
    pub async fn limit(&self, name: &str, per_second: f64) -> Result<Limit, Error> {
        check(per_second)?;
        if name.is_empty() || name.len() > MOST || name.chars().any(char::is_control) {
            return Err(InvalidLimit::Name(name.to_owned()).into());
        }
        if let Some(known) = self.limits().find(name, per_second) {
            return Ok(known);
        }
        // A node that has joined and knows no other one is alone.
        let status = self.status().await?;
        let is_alone = status.joined && status.live + status.unreachable == 1;
        let seed = getrandom::u64().unwrap_or_else(|_| self.name().id().0);
        let follower = self.limits().follower(self);
        let quota = Quota::new(per_second, seed, is_alone, follower.now());
        let part = Mutex::new(Part { quota: Some(quota), keep: Some(KEEP), is_idle: false, is_new: true });
        let limit = Limit(Arc::new(Inner { name: name.to_owned(), part, follower }));
        Ok(self.limits().add(limit, per_second))
    }
}

impl Limit {
    /// Admits a request that counts as `n`, or says after which time there may be room for it.
    ///
    /// A request may count as more than the node's share: later ones then wait until it is paid. If it counts as more than
    /// the whole limit admits in a minute, it never has room, and gets [`Duration::MAX`].
    ///
    /// # Errors
    /// There is no room now.
    pub fn take(&self, n: u32) -> Result<(), Duration> {
        let now = self.0.follower.now();
        let mut part = self.0.part();
        if std::mem::take(&mut part.is_idle) {
            self.0.follower.wake.notify_one();
        }
        part.quota.as_mut().map_or(Err(LATER), |quota| quota.take(n, now))
    }

    /// Admits a request that counts as `n`, now or within `time`. That evens out what comes at the same time. A program that
    /// calls [`take`](Self::take) again instead asks for more of the limit than it needs.
    ///
    /// # Errors
    /// There is no room within that time. There may be some after the time that this returns.
    pub async fn take_within(&self, n: u32, time: Duration) -> Result<(), Duration> {
        let began = Instant::now();
        let mut taken = self.take(n);
        while let Err(wait) = taken {
            if began.elapsed().saturating_add(wait) > time || self.0.part().quota.is_none() {
                break;
            }
            sleep(wait).await;
            let now = self.0.follower.now();
            taken = self.0.part().quota.as_mut().map_or(Err(LATER), |quota| quota.take_again(n, now));
        }
        taken
    }

    /// How many requests a second this node may admit now.
    #[must_use]
    pub fn share(&self) -> f64 {
        self.0.part().quota.as_ref().map_or(0.0, Quota::share)
    }

    /// For how long an unreachable node keeps its share, as this node sees it: a minute by default. So in a network split,
    /// both sides together keep the limit for that time. After that, each side has all of it.
    #[must_use]
    pub fn keeping(self, time: Duration) -> Self {
        self.0.part().keep = Some(time);
        self
    }

    /// Leaves its share to an unreachable node until that returns or is [removed](Node::remove). So a network split never
    /// lets more through than the limit. The share of a crashed node is not used until then.
    #[must_use]
    pub fn strict(self) -> Self {
        self.0.part().keep = None;
        self
    }
}

impl fmt::Debug for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Limit")
            .field("name", &self.0.name)
            .field("share", &self.share())
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for InUse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.all.keys()).finish()
    }
}

impl Inner {
    fn part(&self) -> MutexGuard<'_, Part> {
        self.part.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Inner {
    /// The others get its share.
    fn drop(&mut self) {
        self.follower.wake.notify_one();
    }
}

impl Follower {
    fn now(&self) -> Moment {
        Moment::default() + self.began.elapsed()
    }
}

impl Limits {
    fn in_use(&self) -> MutexGuard<'_, InUse> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The limits that somebody uses.
    fn all(&self) -> Vec<Arc<Inner>> {
        self.in_use().all.values().filter_map(Weak::upgrade).collect()
    }

    /// The limit of this name, with this number from now on.
    fn find(&self, name: &str, per_second: f64) -> Option<Limit> {
        let limit = self.in_use().all.get(name).and_then(Weak::upgrade)?;
        if let Some(quota) = &mut limit.part().quota {
            quota.set_limit(per_second);
        }
        limit.follower.wake.notify_one();
        Some(Limit(limit))
    }

    /// Adds a limit, unless another caller has just done so.
    fn add(&self, limit: Limit, per_second: f64) -> Limit {
        if let Some(known) = self.find(&limit.0.name, per_second) {
            return known;
        }
        self.in_use().all.insert(limit.0.name.clone(), Arc::downgrade(&limit.0));
        limit.0.follower.wake.notify_one();
        limit
    }

    /// Forgets a limit that nobody uses.
    fn end(&self, name: &str) {
        let mut in_use = self.in_use();
        if in_use.all.get(name).is_some_and(|limit| limit.strong_count() == 0) {
            in_use.all.remove(name);
        }
    }

    /// The task that follows the limits of `node`.
    fn follower(&self, node: &Node) -> Arc<Follower> {
        let mut in_use = self.in_use();
        let begin = || {
            let follower = Arc::new(Follower { wake: Notify::new(), began: Instant::now() });
            tokio::spawn(follower::run(node.downgrade(), self.clone(), Arc::clone(&follower)));
            follower
        };
        Arc::clone(in_use.follower.get_or_insert_with(begin))
    }
}
