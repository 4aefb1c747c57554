//! The background task that keeps a node's cluster-wide rate limits in sync with the other nodes.
//!
//! Each node publishes a ledger, which records its share of a limit, as an ephemeral key. This task watches
//! the other nodes' ledgers, feeds them to each limit's `Quota`, and publishes the ledgers that change as a
//! result.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidings_core::{Event, EventKind, Lifetime, MemberState, Moment, NodeName, NodeView, Value, WriteError};
use tidings_services::limit::{Ledger, Membership, PeerLedger, Quota};
use tokio::time::{sleep, timeout};

use crate::error::Error;
use crate::node::{Node, WeakNode};
use crate::rate_limit::share_confirmation::ShareConfirmationQuery;
use crate::rate_limit::{RateLimitRegistry, RateLimitState, SharedRateLimit, SyncTaskSignal};
use crate::readers::events::Notice;
use crate::readers::state_watch::Watch;

/// How often this node recalculates its shares of the rate limits while any limit is receiving requests.
const BUSY_UPDATE_INTERVAL: Duration = Duration::from_millis(50);
/// How often this node recalculates its shares of the rate limits while no limit is receiving requests.
const IDLE_UPDATE_INTERVAL: Duration = Duration::from_secs(1);
/// How long a new rate limit waits for the node to join its cluster, before it assumes that the node is
/// alone. A limit created with `RateLimit::strict` waits indefinitely.
const JOIN_TIMEOUT: Duration = Duration::from_secs(3);
/// The subject under which warnings about rate limits appear in the status.
const STATUS_WARNING_SUBJECT: &str = "limits";

/// The state of the background task that exchanges rate limit shares with the other nodes.
struct RateLimitSyncTask {
    node: WeakNode,
    local_name: NodeName,
    share_ledger_watch: Watch,
    has_joined: bool,
    /// The other nodes' ledgers (the published records of their rate limit shares), by limit name and then by
    /// node.
    peer_share_ledgers: BTreeMap<String, BTreeMap<NodeName, PeerLedger>>,
    /// The unreachable nodes, each with the time at which it became unreachable.
    unreachable_since: BTreeMap<NodeName, Moment>,
    /// This node's ledgers (the records of its rate limit shares) that have yet to be published, by key.
    /// `None` means that the key must be deleted.
    unpublished_share_ledgers: BTreeMap<String, Option<Value>>,
    warnings: Vec<String>,
    pending_share_confirmation: Option<ShareConfirmationQuery>,
}

/// The result of counting the nodes among which a new rate limit is initially divided.
#[derive(Clone, Copy)]
enum NodeCountForNewLimits {
    /// The nodes were not counted, because there is no new limit.
    NotNeeded,
    /// This node has not yet fetched the state of all live nodes.
    NotYetKnown,
    Known(usize),
}

/// Synchronises the rate limits of `node` until the node stops.
pub(super) async fn run(node: WeakNode, limits: RateLimitRegistry, signal: Arc<SyncTaskSignal>) {
    // The only error is that the node has stopped.
    if let Ok(mut sync) = RateLimitSyncTask::new(node).await {
        while sync.update_limits_and_wait(&limits, &signal).await.is_ok() {}
    }
}

impl RateLimitSyncTask {
    async fn new(node: WeakNode) -> Result<Self, Error> {
        let strong_node = node.upgrade().ok_or(Error::Stopped)?;
        let local_name = strong_node.name().clone();
        let watch = strong_node.watch(Ledger::PREFIX).await?;
        let peer_share_ledgers = BTreeMap::new();
        let unreachable_since = BTreeMap::new();
        let unpublished_share_ledgers = BTreeMap::new();
        Ok(Self {
            node,
            local_name,
            share_ledger_watch: watch,
            has_joined: false,
            peer_share_ledgers,
            unreachable_since,
            unpublished_share_ledgers,
            warnings: Vec::new(),
            pending_share_confirmation: None,
        })
    }

    /// Recalculates this node's share of each rate limit, publishes the changes, and then waits for the next
    /// event or update interval.
    async fn update_limits_and_wait(
        &mut self,
        limits: &RateLimitRegistry,
        signal: &SyncTaskSignal,
    ) -> Result<(), Error> {
        // This comes first, so that the ledgers read next are at least as new as the node count.
        let cluster_size = self.cluster_size_for_new_limits(limits).await?;
        let membership = self.membership_for_strict_limits(limits).await?;
        while let Ok(notice) = timeout(Duration::ZERO, self.share_ledger_watch.next()).await {
            self.apply_watch_event(notice.ok_or(Error::Stopped)?, signal.now());
        }
        let is_busy = self.update_limits(limits, cluster_size, membership, signal.now()).await?;
        self.publish_share_ledgers().await?;
        self.request_share_confirmation(limits).await?;
        tokio::select! {
            biased;
            views = wait_for_confirmation_answers(&mut self.pending_share_confirmation) => {
                if let Some(confirmation) = self.pending_share_confirmation.take() {
                    confirmation.confirm_if_all_answered(&self.upgrade_node()?, views).await?;
                }
            }
            notice = self.share_ledger_watch.next() => self.apply_watch_event(notice.ok_or(Error::Stopped)?, signal.now()),
            () = signal.wake.notified() => {}
            () = sleep(if is_busy { BUSY_UPDATE_INTERVAL } else { IDLE_UPDATE_INTERVAL }) => {}
        }
        Ok(())
    }

    /// Counts the nodes in the cluster, if a new rate limit has to be divided among them.
    ///
    /// The count is unknown until this node has fetched the state of all live nodes. Before that, another
    /// node may already be using the limit without this node knowing.
    async fn cluster_size_for_new_limits(
        &mut self,
        limits: &RateLimitRegistry,
    ) -> Result<NodeCountForNewLimits, Error> {
        if !self.has_joined {
            self.has_joined = self.upgrade_node()?.inspect_state(|view| view.has_joined()).await?;
        }
        if !limits.active_limits().iter().any(|limit| limit.lock_state().needs_initial_share) {
            return Ok(NodeCountForNewLimits::NotNeeded);
        }
        if !self.has_joined {
            return Ok(NodeCountForNewLimits::NotYetKnown);
        }
        let node = self.upgrade_node()?;
        node.inspect_state(|view| {
            // Each node writes its description first, so a node without one has not been fetched.
            let descriptions = view.core.descriptions();
            let mut members = view.core.members(view.now.moment);
            members.retain(|member| member.standing != MemberState::Departed);
            let is_complete = members.iter().all(|member| {
                member.standing != MemberState::Live || descriptions.contains_key(&member.name)
            });
            if is_complete {
                NodeCountForNewLimits::Known(members.len())
            } else {
                NodeCountForNewLimits::NotYetKnown
            }
        })
        .await
    }

    /// Summarises the other members, if any limit is strict.
    async fn membership_for_strict_limits(
        &self,
        limits: &RateLimitRegistry,
    ) -> Result<Option<Membership>, Error> {
        if limits.active_limits().iter().all(|limit| limit.lock_state().unreachable_share_ttl.is_some()) {
            return Ok(None);
        }
        let node = self.upgrade_node()?;
        node.inspect_state(|view| {
            let mut membership = Membership::default();
            membership.absent_count = view.missing_members().len();
            for (name, (silence, _)) in view.core.contact_ages(view.now.moment) {
                match view.core.member_state(name.id()) {
                    Some(MemberState::Live) => {
                        membership.live_count += 1;
                        membership.longest_silence = membership.longest_silence.max(silence);
                    }
                    Some(MemberState::Unreachable) => membership.absent_count += 1,
                    Some(MemberState::Departed) | None => {}
                }
            }
            Some(membership)
        })
        .await
    }

    /// Starts one query that asks the other nodes to confirm that they have seen the rate limit shares that
    /// this node has claimed.
    async fn request_share_confirmation(&mut self, limits: &RateLimitRegistry) -> Result<(), Error> {
        if self.pending_share_confirmation.is_some() || !self.unpublished_share_ledgers.is_empty() {
            return Ok(());
        }
        let mut claiming_limits = limits.active_limits();
        claiming_limits.retain(|limit| {
            limit.lock_state().local_quota.as_ref().is_some_and(Quota::has_unconfirmed_claim)
        });
        if claiming_limits.is_empty() {
            return Ok(());
        }
        match ShareConfirmationQuery::begin(&self.upgrade_node()?, &claiming_limits).await {
            Ok(confirmation) => self.pending_share_confirmation = Some(confirmation),
            Err(Error::Stopped) => return Err(Error::Stopped),
            Err(error) => {
                tracing::debug!(
                    %error,
                    "cannot ask the other nodes to confirm this node's share of a rate limit"
                );
            }
        }
        Ok(())
    }

    fn upgrade_node(&self) -> Result<Node, Error> {
        self.node.upgrade().ok_or(Error::Stopped)
    }

    fn apply_watch_event(&mut self, notice: Notice, now: Moment) {
        let Notice::Event(Event { node, kind, .. }) = notice else {
            // After a gap, the watch delivers the full state again.
            self.peer_share_ledgers.clear();
            self.unreachable_since.clear();
            return;
        };
        if node == self.local_name {
            return;
        }
        match kind {
            EventKind::Set { key, value, .. } => {
                let Some(limit_name) = key.as_str().strip_prefix(Ledger::PREFIX) else { return };
                let ledgers = self.peer_share_ledgers.entry(limit_name.to_owned()).or_default();
                match Ledger::from_value(&value) {
                    Some(ledger) => {
                        let unreachable_since = self.unreachable_since.get(&node).copied();
                        ledgers.insert(node, PeerLedger { ledger, lost: unreachable_since });
                    }
                    // The value is not a ledger, so the application uses this key for something else.
                    None => drop(ledgers.remove(&node)),
                }
            }
            EventKind::Deleted { key, .. } => {
                let limit_name = key.as_str().strip_prefix(Ledger::PREFIX);
                if let Some(ledgers) =
                    limit_name.and_then(|limit_name| self.peer_share_ledgers.get_mut(limit_name))
                {
                    ledgers.remove(&node);
                }
            }
            EventKind::Live => self.set_unreachable_since(&node, None),
            EventKind::Unreachable { .. } => self.set_unreachable_since(&node, Some(now)),
            EventKind::Restarted | EventKind::Departed | EventKind::Forgotten { .. } => {
                self.set_unreachable_since(&node, None);
                for ledgers in self.peer_share_ledgers.values_mut() {
                    ledgers.remove(&node);
                }
            }
            EventKind::Joined | EventKind::StreamFailed { .. } => {}
        }
        self.peer_share_ledgers.retain(|_, ledgers| !ledgers.is_empty());
    }

    /// Records when `node` became unreachable, or clears that time if given `None`. The time is also stored
    /// in this task's copies of that node's ledgers (the published records of its rate limit shares).
    fn set_unreachable_since(&mut self, node: &NodeName, unreachable_since: Option<Moment>) {
        match unreachable_since {
            Some(since) => drop(self.unreachable_since.insert(node.clone(), since)),
            None => drop(self.unreachable_since.remove(node)),
        }
        for peer_ledger in self.peer_share_ledgers.values_mut().filter_map(|ledgers| ledgers.get_mut(node)) {
            peer_ledger.lost = unreachable_since;
        }
    }

    /// Recalculates this node's share of each rate limit from the other nodes' shares, and collects the
    /// changes to publish. Returns whether a limit needs another update soon.
    async fn update_limits(
        &mut self,
        limits: &RateLimitRegistry,
        cluster_size: NodeCountForNewLimits,
        membership: Option<Membership>,
        now: Moment,
    ) -> Result<bool, Error> {
        let mut is_busy = false;
        let mut warnings = Vec::new();
        for limit_name in limits.remove_unused(now) {
            self.unpublished_share_ledgers.insert(format!("{}{limit_name}", Ledger::PREFIX), None);
        }
        let limits_by_name = limits.lock().by_name.clone();
        for (limit_name, limit) in limits_by_name {
            let key = format!("{}{limit_name}", Ledger::PREFIX);
            let peer_share_ledgers: Vec<_> =
                self.peer_share_ledgers.get(&limit_name).into_iter().flat_map(BTreeMap::values).collect();
            warnings.extend(self.rate_mismatch_warning(&limit_name, &limit));
            let mut state = limit.lock_state();
            let RateLimitState { unreachable_share_ttl, needs_initial_share: is_new, .. } = *state;
            let Some(quota) = &mut state.local_quota else { continue };
            if !self.has_joined
                && (unreachable_share_ttl.is_none() || now.since(Moment::default()) < JOIN_TIMEOUT)
            {
                is_busy = true;
                continue;
            }
            match (unreachable_share_ttl, membership) {
                (Some(_), _) => quota.set_strict(None),
                (None, Some(_)) => quota.set_strict(membership),
                // The limit became strict during this step.
                (None, None) => {
                    is_busy = true;
                    continue;
                }
            }
            match cluster_size {
                // The limit was created during this step, and has already woken the task for another step.
                NodeCountForNewLimits::NotNeeded if is_new => continue,
                NodeCountForNewLimits::Known(node_count) if is_new => quota.enable_fast_start(node_count),
                NodeCountForNewLimits::NotNeeded
                | NodeCountForNewLimits::NotYetKnown
                | NodeCountForNewLimits::Known(_) => {}
            }
            if let Some(ledger) = quota.update(&peer_share_ledgers, unreachable_share_ttl, now) {
                self.unpublished_share_ledgers.insert(key, Some(ledger.to_value()));
            }
            let is_idle = quota.is_idle(now);
            state.needs_initial_share = false;
            state.is_idle = is_idle;
            is_busy = is_busy || !is_idle;
        }
        if warnings != self.warnings {
            self.upgrade_node()?.set_warnings(STATUS_WARNING_SUBJECT, warnings.clone()).await?;
            self.warnings = warnings;
        }
        Ok(is_busy)
    }

    /// Returns a warning if another node has configured a different rate for this limit.
    fn rate_mismatch_warning(&self, limit_name: &str, limit: &SharedRateLimit) -> Option<String> {
        let local_rate = limit.lock_state().local_quota.as_ref()?.limit();
        let (node, peer_ledger) = self
            .peer_share_ledgers
            .get(limit_name)?
            .iter()
            .find(|(_, peer_ledger)| peer_ledger.ledger.limit.total_cmp(&local_rate).is_ne())?;
        Some(format!(
            "the rate limit {limit_name:?} is {local_rate} per second on this node, but {} on {node}, so \
             the lowest rate applies everywhere: configure the same rate on all nodes",
            peer_ledger.ledger.limit
        ))
    }

    /// Publishes the pending changes to this node's ledgers, the keys that record its rate limit shares. A
    /// write that fails stays queued for the next update.
    async fn publish_share_ledgers(&mut self) -> Result<(), Error> {
        if self.unpublished_share_ledgers.is_empty() {
            return Ok(());
        }
        let node = self.upgrade_node()?;
        let keys_to_delete: Vec<_> = self
            .unpublished_share_ledgers
            .iter()
            .filter(|(_, value)| value.is_none())
            .map(|(key, _)| key.clone())
            .collect();
        for key in keys_to_delete {
            match node.delete(&key).await {
                Ok(_) | Err(Error::Write(WriteError::Absent { .. })) => {
                    drop(self.unpublished_share_ledgers.remove(&key));
                }
                Err(Error::Stopped) => return Err(Error::Stopped),
                Err(error) => {
                    tracing::debug!(
                        %key, %error,
                        "cannot tell the cluster that this node no longer uses a rate limit"
                    );
                }
            }
        }
        let ledgers_to_write: Vec<_> = self
            .unpublished_share_ledgers
            .iter()
            .filter_map(|(key, value)| Some((key.clone(), value.clone()?)))
            .collect();
        if ledgers_to_write.is_empty() {
            return Ok(());
        }
        // The ledgers are ephemeral, so that they do not outlive this incarnation of the node.
        match node.set_with_lifetime(ledgers_to_write, Lifetime::ephemeral()).await {
            Ok(_) => self.unpublished_share_ledgers.retain(|_, value| value.is_none()),
            Err(Error::Stopped) => return Err(Error::Stopped),
            Err(error) => tracing::debug!(%error, "cannot publish this node's shares of the rate limits"),
        }
        Ok(())
    }
}

/// Waits for the answers to `confirmation`, the query that checks whether all nodes have seen this node's
/// claimed rate limit shares. Never completes if no such query is running.
async fn wait_for_confirmation_answers(confirmation: &mut Option<ShareConfirmationQuery>) -> Vec<NodeView> {
    match confirmation {
        Some(confirmation) => confirmation.wait_for_answers().await,
        None => std::future::pending().await,
    }
}
