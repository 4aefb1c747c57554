//! The task that follows a node's limits: it reads what the other nodes tell of theirs, and tells what changes here.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tidings_core::{Event, EventKind, Lifetime, MemberState, Moment, NodeName, Value, View, WriteError};
use tidings_services::limit::{Ledger, Other, Quota};
use tokio::time::{sleep, timeout};

use crate::error::Error;
use crate::events::Notice;
use crate::limit::confirmation::Confirmation;
use crate::limit::{Follower, Inner, Limits, Part};
use crate::node::{Node, WeakNode};
use crate::watch::Watch;

/// How often limits are looked at while requests come, and otherwise.
const OFTEN: Duration = Duration::from_millis(50);
const SELDOM: Duration = Duration::from_secs(1);
/// How long a node waits until it has joined. Then it takes itself for the only one.
const JOIN: Duration = Duration::from_secs(3);
/// The subject of the warnings about limits.
const SUBJECT: &str = "limits";

/// What the task knows.
struct Known {
    node: WeakNode,
    own: NodeName,
    watch: Watch,
    has_joined: bool,
    /// What the others tell of each limit.
    others: BTreeMap<String, BTreeMap<NodeName, Other>>,
    /// The unreachable nodes, and since when they are.
    lost: BTreeMap<NodeName, Moment>,
    /// What is not told yet. `None` deletes a key.
    news: BTreeMap<String, Option<Value>>,
    warnings: Vec<String>,
    confirmation: Option<Confirmation>,
}

/// How many nodes may share a new limit.
#[derive(Clone, Copy)]
enum ClusterSize {
    /// No limit was new.
    NotCounted,
    /// This node has not fetched the state of the others yet.
    Unknown,
    Known(usize),
}

/// Follows the limits of `node` until it ends.
pub(super) async fn run(node: WeakNode, limits: Limits, follower: Arc<Follower>) {
    // The only error is that the node has stopped.
    if let Ok(mut known) = Known::new(node).await {
        while known.step(&limits, &follower).await.is_ok() {}
    }
    for limit in limits.in_use().all.values().filter_map(Weak::upgrade) {
        limit.part().quota = None;
    }
}

impl Known {
    async fn new(node: WeakNode) -> Result<Self, Error> {
        let running = node.upgrade().ok_or(Error::Stopped)?;
        let own = running.name().clone();
        let watch = running.watch(Ledger::PREFIX).await?;
        let others = BTreeMap::new();
        let lost = BTreeMap::new();
        let news = BTreeMap::new();
        Ok(Self {
            node,
            own,
            watch,
            has_joined: false,
            others,
            lost,
            news,
            warnings: Vec::new(),
            confirmation: None,
        })
    }

    /// Looks at all limits, and waits until there may be something to do.
    async fn step(&mut self, limits: &Limits, follower: &Follower) -> Result<(), Error> {
        // This comes first, so that the ledgers read next are at least as new as the node count.
        let cluster_size = self.size_for_new_limits(limits).await?;
        while let Ok(notice) = timeout(Duration::ZERO, self.watch.next()).await {
            self.take(notice.ok_or(Error::Stopped)?, follower.now());
        }
        let is_busy = self.update_limits(limits, cluster_size, follower.now()).await?;
        self.tell().await?;
        self.ask_for_confirmation(limits).await?;
        tokio::select! {
            notice = self.watch.next() => self.take(notice.ok_or(Error::Stopped)?, follower.now()),
            views = answers(&mut self.confirmation) => {
                if let Some(confirmation) = self.confirmation.take() {
                    confirmation.finish(&self.running()?, views).await?;
                }
            }
            () = follower.wake.notified() => {}
            () = sleep(if is_busy { OFTEN } else { SELDOM }) => {}
        }
        Ok(())
    }

    /// How many nodes the cluster has, if there is a new limit and this node has the state of all live nodes. Otherwise
    /// the limit may be in use at a node whose ledger has not arrived yet.
    async fn size_for_new_limits(&mut self, limits: &Limits) -> Result<ClusterSize, Error> {
        if !self.has_joined {
            self.has_joined = self.running()?.status().await?.joined;
        }
        if !limits.all().iter().any(|limit| limit.part().is_new) {
            return Ok(ClusterSize::NotCounted);
        }
        if !self.has_joined {
            return Ok(ClusterSize::Unknown);
        }
        let node = self.running()?;
        node.ask(|view| {
            // Each node writes its description first, so a node without one has not been fetched.
            let described = view.core.descriptions();
            let mut members = view.core.members(view.now.moment);
            members.retain(|member| member.standing != MemberState::Departed);
            let is_complete = members
                .iter()
                .all(|member| member.standing != MemberState::Live || described.contains_key(&member.name));
            if is_complete { ClusterSize::Known(members.len()) } else { ClusterSize::Unknown }
        })
        .await
    }

    /// Has the other nodes confirm the claims that were told, with one query for all limits.
    async fn ask_for_confirmation(&mut self, limits: &Limits) -> Result<(), Error> {
        if self.confirmation.is_some() || !self.news.is_empty() {
            return Ok(());
        }
        let mut claiming = limits.all();
        claiming.retain(|limit| limit.part().quota.as_ref().is_some_and(Quota::has_unconfirmed_claim));
        if claiming.is_empty() {
            return Ok(());
        }
        match Confirmation::begin(&self.running()?, &claiming).await {
            Ok(confirmation) => self.confirmation = Some(confirmation),
            Err(Error::Stopped) => return Err(Error::Stopped),
            Err(error) => tracing::debug!(%error, "the other nodes could not be asked to confirm a share"),
        }
        Ok(())
    }

    fn running(&self) -> Result<Node, Error> {
        self.node.upgrade().ok_or(Error::Stopped)
    }

    fn take(&mut self, notice: Notice, now: Moment) {
        let Notice::Event(Event { node, kind, .. }) = notice else {
            // The whole state follows.
            self.others.clear();
            return self.lost.clear();
        };
        if node == self.own {
            return;
        }
        match kind {
            EventKind::Set { key, value, .. } => {
                let Some(name) = key.as_str().strip_prefix(Ledger::PREFIX) else { return };
                let all = self.others.entry(name.to_owned()).or_default();
                match Ledger::read(&value) {
                    Some(ledger) => {
                        let lost = self.lost.get(&node).copied();
                        all.insert(node, Other { ledger, lost });
                    }
                    // It is a key of the program's own.
                    None => drop(all.remove(&node)),
                }
            }
            EventKind::Deleted { key, .. } => {
                let name = key.as_str().strip_prefix(Ledger::PREFIX);
                let all = name.and_then(|name| self.others.get_mut(name));
                all.into_iter().for_each(|all| drop(all.remove(&node)));
            }
            EventKind::Live => self.mark(&node, None),
            EventKind::Unreachable { .. } => self.mark(&node, Some(now)),
            EventKind::Restarted | EventKind::Departed | EventKind::Forgotten { .. } => {
                self.mark(&node, None);
                self.others.values_mut().for_each(|all| drop(all.remove(&node)));
            }
            EventKind::Joined | EventKind::StreamFailed { .. } => {}
        }
        self.others.retain(|_, all| !all.is_empty());
    }

    /// Sets since when a node is lost.
    fn mark(&mut self, node: &NodeName, lost: Option<Moment>) {
        match lost {
            Some(since) => drop(self.lost.insert(node.clone(), since)),
            None => drop(self.lost.remove(node)),
        }
        self.others.values_mut().filter_map(|all| all.get_mut(node)).for_each(|other| other.lost = lost);
    }

    /// Updates each limit from the other nodes' shares, and collects the changes to publish. Returns whether a limit needs
    /// another update soon.
    async fn update_limits(
        &mut self,
        limits: &Limits,
        size: ClusterSize,
        now: Moment,
    ) -> Result<bool, Error> {
        let mut is_busy = false;
        let mut warnings = Vec::new();
        let all = limits.in_use().all.clone();
        for (name, limit) in all {
            let key = format!("{}{name}", Ledger::PREFIX);
            let Some(limit) = limit.upgrade() else {
                limits.end(&name);
                self.news.insert(key, None);
                continue;
            };
            let others: Vec<_> = self.others.get(&name).into_iter().flat_map(BTreeMap::values).collect();
            warnings.extend(self.difference(&name, &limit));
            let mut part = limit.part();
            let Part { keep, is_new, .. } = *part;
            let Some(quota) = &mut part.quota else { continue };
            if !self.has_joined && (keep.is_none() || now.since(Moment::default()) < JOIN) {
                is_busy = true;
                continue;
            }
            match size {
                // It was created during this step, and has woken the task for another one.
                ClusterSize::NotCounted if is_new => continue,
                ClusterSize::Known(nodes) if is_new => quota.start_among(nodes),
                ClusterSize::NotCounted | ClusterSize::Unknown | ClusterSize::Known(_) => {}
            }
            if let Some(ledger) = quota.update(&others, keep, now) {
                self.news.insert(key, Some(ledger.value()));
            }
            let is_idle = quota.is_idle(now);
            part.is_new = false;
            part.is_idle = is_idle;
            is_busy = is_busy || !is_idle;
        }
        if warnings != self.warnings {
            self.running()?.warn(SUBJECT, warnings.clone()).await?;
            self.warnings = warnings;
        }
        Ok(is_busy)
    }

    /// A warning if another node has another number for this limit.
    fn difference(&self, name: &str, limit: &Inner) -> Option<String> {
        let own = limit.part().quota.as_ref()?.limit();
        let (node, other) =
            self.others.get(name)?.iter().find(|(_, other)| other.ledger.limit.total_cmp(&own).is_ne())?;
        Some(format!(
            "the limit {name:?} is {own} a second here, and {} on {node}: the lowest holds for all nodes until you give \
             them the same",
            other.ledger.limit
        ))
    }

    /// Tells the news. What can't be written now is told later.
    async fn tell(&mut self) -> Result<(), Error> {
        if self.news.is_empty() {
            return Ok(());
        }
        let node = self.running()?;
        let gone: Vec<_> =
            self.news.iter().filter(|(_, value)| value.is_none()).map(|(key, _)| key.clone()).collect();
        for key in gone {
            match node.delete(&key).await {
                Ok(_) | Err(Error::Write(WriteError::Absent { .. })) => drop(self.news.remove(&key)),
                Err(Error::Stopped) => return Err(Error::Stopped),
                Err(error) => tracing::debug!(%key, %error, "the end of a limit could not be told"),
            }
        }
        let pairs: Vec<_> =
            self.news.iter().filter_map(|(key, value)| Some((key.clone(), value.clone()?))).collect();
        if pairs.is_empty() {
            return Ok(());
        }
        // They end with the node.
        match node.set_for(pairs, Lifetime::ephemeral()).await {
            Ok(_) => self.news.retain(|_, value| value.is_none()),
            Err(Error::Stopped) => return Err(Error::Stopped),
            Err(error) => tracing::debug!(%error, "shares of limits could not be told"),
        }
        Ok(())
    }
}

/// The answers to the `confirmation` under way. Waits forever if there is none.
async fn answers(confirmation: &mut Option<Confirmation>) -> Vec<View> {
    match confirmation {
        Some(confirmation) => confirmation.answers().await,
        None => std::future::pending().await,
    }
}
