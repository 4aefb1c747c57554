//! The task that follows a node's limits: it reads what the other nodes tell of theirs, and tells what changes here.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tidings_core::{Event, EventKind, Lifetime, MemberState, Moment, NodeName, NodeView, Value, WriteError};
use tidings_services::limit::{Ledger, PeerLedger, Quota};
use tokio::time::{sleep, timeout};

use crate::error::Error;
use crate::events::Notice;
use crate::node::{Node, WeakNode};
use crate::rate_limit::confirmation::ClaimConfirmation;
use crate::rate_limit::{LimitRegistry, LimitState, SharedLimit, SyncTaskSignal};
use crate::watch::Watch;

/// How often limits are looked at while requests come, and otherwise.
const BUSY_UPDATE_INTERVAL: Duration = Duration::from_millis(50);
const IDLE_UPDATE_INTERVAL: Duration = Duration::from_secs(1);
/// How long a node waits until it has joined. Then it takes itself for the only one.
const JOIN_TIMEOUT: Duration = Duration::from_secs(3);
/// The subject of the warnings about limits.
const WARNING_SUBJECT: &str = "limits";

/// What the task knows.
struct LedgerSync {
    node: WeakNode,
    local_name: NodeName,
    watch: Watch,
    has_joined: bool,
    /// What the others tell of each limit.
    peer_ledgers: BTreeMap<String, BTreeMap<NodeName, PeerLedger>>,
    /// The unreachable nodes, and since when they are.
    unreachable_since: BTreeMap<NodeName, Moment>,
    /// What is not told yet. `None` deletes a key.
    unpublished_ledgers: BTreeMap<String, Option<Value>>,
    warnings: Vec<String>,
    confirmation: Option<ClaimConfirmation>,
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
pub(super) async fn run(node: WeakNode, limits: LimitRegistry, follower: Arc<SyncTaskSignal>) {
    // The only error is that the node has stopped.
    if let Ok(mut known) = LedgerSync::new(node).await {
        while known.step(&limits, &follower).await.is_ok() {}
    }
    for limit in limits.lock().by_name.values().filter_map(Weak::upgrade) {
        limit.lock_state().quota = None;
    }
}

impl LedgerSync {
    async fn new(node: WeakNode) -> Result<Self, Error> {
        let running = node.upgrade().ok_or(Error::Stopped)?;
        let own = running.name().clone();
        let watch = running.watch(Ledger::PREFIX).await?;
        let others = BTreeMap::new();
        let lost = BTreeMap::new();
        let news = BTreeMap::new();
        Ok(Self {
            node,
            local_name: own,
            watch,
            has_joined: false,
            peer_ledgers: others,
            unreachable_since: lost,
            unpublished_ledgers: news,
            warnings: Vec::new(),
            confirmation: None,
        })
    }

    /// Looks at all limits, and waits until there may be something to do.
    async fn step(&mut self, limits: &LimitRegistry, follower: &SyncTaskSignal) -> Result<(), Error> {
        // This comes first, so that the ledgers read next are at least as new as the node count.
        let cluster_size = self.cluster_size_for_new_limits(limits).await?;
        while let Ok(notice) = timeout(Duration::ZERO, self.watch.next()).await {
            self.apply_notice(notice.ok_or(Error::Stopped)?, follower.now());
        }
        let is_busy = self.update_limits(limits, cluster_size, follower.now()).await?;
        self.publish_ledgers().await?;
        self.request_confirmation(limits).await?;
        tokio::select! {
            notice = self.watch.next() => self.apply_notice(notice.ok_or(Error::Stopped)?, follower.now()),
            views = confirmation_views(&mut self.confirmation) => {
                if let Some(confirmation) = self.confirmation.take() {
                    confirmation.confirm_if_all_answered(&self.upgrade_node()?, views).await?;
                }
            }
            () = follower.wake.notified() => {}
            () = sleep(if is_busy { BUSY_UPDATE_INTERVAL } else { IDLE_UPDATE_INTERVAL }) => {}
        }
        Ok(())
    }

    /// How many nodes the cluster has, if there is a new limit and this node has the state of all live nodes. Otherwise
    /// the limit may be in use at a node whose ledger has not arrived yet.
    async fn cluster_size_for_new_limits(&mut self, limits: &LimitRegistry) -> Result<ClusterSize, Error> {
        if !self.has_joined {
            self.has_joined = self.upgrade_node()?.status().await?.joined;
        }
        if !limits.active_limits().iter().any(|limit| limit.lock_state().is_new) {
            return Ok(ClusterSize::NotCounted);
        }
        if !self.has_joined {
            return Ok(ClusterSize::Unknown);
        }
        let node = self.upgrade_node()?;
        node.inspect(|view| {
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
    async fn request_confirmation(&mut self, limits: &LimitRegistry) -> Result<(), Error> {
        if self.confirmation.is_some() || !self.unpublished_ledgers.is_empty() {
            return Ok(());
        }
        let mut claiming = limits.active_limits();
        claiming.retain(|limit| limit.lock_state().quota.as_ref().is_some_and(Quota::has_unconfirmed_claim));
        if claiming.is_empty() {
            return Ok(());
        }
        match ClaimConfirmation::begin(&self.upgrade_node()?, &claiming).await {
            Ok(confirmation) => self.confirmation = Some(confirmation),
            Err(Error::Stopped) => return Err(Error::Stopped),
            Err(error) => tracing::debug!(%error, "the other nodes could not be asked to confirm a share"),
        }
        Ok(())
    }

    fn upgrade_node(&self) -> Result<Node, Error> {
        self.node.upgrade().ok_or(Error::Stopped)
    }

    fn apply_notice(&mut self, notice: Notice, now: Moment) {
        let Notice::Event(Event { node, kind, .. }) = notice else {
            // The whole state follows.
            self.peer_ledgers.clear();
            return self.unreachable_since.clear();
        };
        if node == self.local_name {
            return;
        }
        match kind {
            EventKind::Set { key, value, .. } => {
                let Some(name) = key.as_str().strip_prefix(Ledger::PREFIX) else { return };
                let all = self.peer_ledgers.entry(name.to_owned()).or_default();
                match Ledger::from_value(&value) {
                    Some(ledger) => {
                        let lost = self.unreachable_since.get(&node).copied();
                        all.insert(node, PeerLedger { ledger, lost });
                    }
                    // It is a key of the program's own.
                    None => drop(all.remove(&node)),
                }
            }
            EventKind::Deleted { key, .. } => {
                let name = key.as_str().strip_prefix(Ledger::PREFIX);
                let all = name.and_then(|name| self.peer_ledgers.get_mut(name));
                all.into_iter().for_each(|all| drop(all.remove(&node)));
            }
            EventKind::Live => self.set_unreachable_since(&node, None),
            EventKind::Unreachable { .. } => self.set_unreachable_since(&node, Some(now)),
            EventKind::Restarted | EventKind::Departed | EventKind::Forgotten { .. } => {
                self.set_unreachable_since(&node, None);
                self.peer_ledgers.values_mut().for_each(|all| drop(all.remove(&node)));
            }
            EventKind::Joined | EventKind::StreamFailed { .. } => {}
        }
        self.peer_ledgers.retain(|_, all| !all.is_empty());
    }

    /// Sets since when a node is lost.
    fn set_unreachable_since(&mut self, node: &NodeName, lost: Option<Moment>) {
        match lost {
            Some(since) => drop(self.unreachable_since.insert(node.clone(), since)),
            None => drop(self.unreachable_since.remove(node)),
        }
        self.peer_ledgers
            .values_mut()
            .filter_map(|all| all.get_mut(node))
            .for_each(|other| other.lost = lost);
    }

    /// Updates each limit from the other nodes' shares, and collects the changes to publish. Returns whether a limit needs
    /// another update soon.
    async fn update_limits(
        &mut self,
        limits: &LimitRegistry,
        size: ClusterSize,
        now: Moment,
    ) -> Result<bool, Error> {
        let mut is_busy = false;
        let mut warnings = Vec::new();
        let all = limits.lock().by_name.clone();
        for (name, limit) in all {
            let key = format!("{}{name}", Ledger::PREFIX);
            let Some(limit) = limit.upgrade() else {
                limits.remove_if_unused(&name);
                self.unpublished_ledgers.insert(key, None);
                continue;
            };
            let others: Vec<_> =
                self.peer_ledgers.get(&name).into_iter().flat_map(BTreeMap::values).collect();
            warnings.extend(self.rate_mismatch_warning(&name, &limit));
            let mut part = limit.lock_state();
            let LimitState { unreachable_share_ttl: keep, is_new, .. } = *part;
            let Some(quota) = &mut part.quota else { continue };
            if !self.has_joined && (keep.is_none() || now.since(Moment::default()) < JOIN_TIMEOUT) {
                is_busy = true;
                continue;
            }
            match size {
                // It was created during this step, and has woken the task for another one.
                ClusterSize::NotCounted if is_new => continue,
                ClusterSize::Known(nodes) if is_new => quota.enable_fast_start(nodes),
                ClusterSize::NotCounted | ClusterSize::Unknown | ClusterSize::Known(_) => {}
            }
            if let Some(ledger) = quota.update(&others, keep, now) {
                self.unpublished_ledgers.insert(key, Some(ledger.to_value()));
            }
            let is_idle = quota.is_idle(now);
            part.is_new = false;
            part.is_idle = is_idle;
            is_busy = is_busy || !is_idle;
        }
        if warnings != self.warnings {
            self.upgrade_node()?.set_warnings(WARNING_SUBJECT, warnings.clone()).await?;
            self.warnings = warnings;
        }
        Ok(is_busy)
    }

    /// A warning if another node has another number for this limit.
    fn rate_mismatch_warning(&self, name: &str, limit: &SharedLimit) -> Option<String> {
        let own = limit.lock_state().quota.as_ref()?.limit();
        let (node, other) = self
            .peer_ledgers
            .get(name)?
            .iter()
            .find(|(_, other)| other.ledger.limit.total_cmp(&own).is_ne())?;
        Some(format!(
            "the limit {name:?} is {own} a second here, and {} on {node}: the lowest holds for all nodes until you give \
             them the same",
            other.ledger.limit
        ))
    }

    /// Tells the news. What can't be written now is told later.
    async fn publish_ledgers(&mut self) -> Result<(), Error> {
        if self.unpublished_ledgers.is_empty() {
            return Ok(());
        }
        let node = self.upgrade_node()?;
        let gone: Vec<_> = self
            .unpublished_ledgers
            .iter()
            .filter(|(_, value)| value.is_none())
            .map(|(key, _)| key.clone())
            .collect();
        for key in gone {
            match node.delete(&key).await {
                Ok(_) | Err(Error::Write(WriteError::Absent { .. })) => {
                    drop(self.unpublished_ledgers.remove(&key));
                }
                Err(Error::Stopped) => return Err(Error::Stopped),
                Err(error) => tracing::debug!(%key, %error, "the end of a limit could not be told"),
            }
        }
        let pairs: Vec<_> = self
            .unpublished_ledgers
            .iter()
            .filter_map(|(key, value)| Some((key.clone(), value.clone()?)))
            .collect();
        if pairs.is_empty() {
            return Ok(());
        }
        // They end with the node.
        match node.set_with_lifetime(pairs, Lifetime::ephemeral()).await {
            Ok(_) => self.unpublished_ledgers.retain(|_, value| value.is_none()),
            Err(Error::Stopped) => return Err(Error::Stopped),
            Err(error) => tracing::debug!(%error, "shares of limits could not be told"),
        }
        Ok(())
    }
}

/// The answers to the `confirmation` under way. Waits forever if there is none.
async fn confirmation_views(confirmation: &mut Option<ClaimConfirmation>) -> Vec<NodeView> {
    match confirmation {
        Some(confirmation) => confirmation.wait_for_views().await,
        None => std::future::pending().await,
    }
}
