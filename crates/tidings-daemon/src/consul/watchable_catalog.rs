//! Maintains the instances of all nodes in Consul's data model, and implements blocking queries on them.
//!
//! [`run_sync_loop`] applies the node's events to a [`Directory`], which gives each change an index. A
//! blocking query sleeps until the index of its scope changes, so it costs nothing while nothing changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use futures_util::FutureExt as _;
use tidings::internal::{settled_membership, watch_registrations};
use tidings::services::{Label, Registration};
use tidings::{Event, EventKind, Node, Notice, Watch};
use tidings_api::timestamps::unix_time_ms;
use tidings_consul::{Directory, Host, LatestCheckOutputs, ReadRequest, ReadResponse, WatchScope};
use tokio::sync::{OnceCell, oneshot, watch};
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout, timeout_at};

use crate::consul::ConsulApi;

/// The cluster's service instances as Consul clients see them, kept current by [`run_sync_loop`].
pub(super) struct CatalogView {
    node: Node,
    state: Mutex<CatalogViewState>,
    /// Signals every update of the [`Directory`] of service instances, including those that changed nothing.
    update_sender: watch::Sender<()>,
    /// Set once the catalog has been reloaded after the node joined its cluster.
    synced_after_join: OnceCell<()>,
    /// The sequence number of the latest request for a full reload. Only [`run_sync_loop`] performs reloads.
    /// If two tasks reloaded concurrently, an older state could overwrite a newer one.
    resync_requested_seq: watch::Sender<u64>,
    /// The sequence number of the latest reload request that [`run_sync_loop`] has completed.
    resync_completed_seq: watch::Sender<u64>,
}

struct CatalogViewState {
    directory: Directory,
    /// When the nodes' liveness was last read, by the wall clock, which also runs while the machine is suspended.
    liveness_read_at: SystemTime,
    /// The channels that wake blocking queries, keyed by the part of the catalog that the queries watch.
    waiters: BTreeMap<WatchScope, watch::Sender<()>>,
}

/// The subscription of one blocking query to changes in its scope (the part of the catalog that it reads).
/// Dropping the last waiter of a scope removes the scope's channel, even if the query was cancelled because
/// its client disconnected.
struct BlockingQueryWaiter<'a> {
    view: &'a CatalogView,
    scope: &'a WatchScope,
    change_receiver: Option<watch::Receiver<()>>,
}

impl BlockingQueryWaiter<'_> {
    async fn wait_for_change(&mut self) -> Result<(), watch::error::RecvError> {
        match &mut self.change_receiver {
            Some(changes) => changes.changed().await,
            None => std::future::pending().await,
        }
    }
}

impl Drop for BlockingQueryWaiter<'_> {
    fn drop(&mut self) {
        self.change_receiver = None;
        let mut state = self.view.lock();
        if state.waiters.get(self.scope).is_some_and(|sender| sender.receiver_count() == 0) {
            state.waiters.remove(self.scope);
        }
    }
}

/// How often to poll for live nodes that have become unresponsive. Polling is needed because no event reports
/// this change.
const NODE_LIVENESS_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How often one refresh reads the membership while nodes keep changing. The next poll catches up with the rest.
const MAX_MEMBERSHIP_READS: usize = 3;
/// The maximum wait for a blocking query whose index this agent never issued. Such an index may come from
/// another agent, so this agent may already have the change that the client is waiting for.
const UNKNOWN_INDEX_QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum time to wait for a local write to appear in the [`CatalogView`]. It normally appears almost at
/// once.
const OWN_WRITE_VISIBILITY_TIMEOUT: Duration = Duration::from_secs(1);

impl CatalogView {
    pub(super) fn new(node: Node, datacenter: &str) -> Self {
        let directory = Directory::new(node.name().as_str(), datacenter, unix_time_ms());
        let state = Mutex::new(CatalogViewState {
            directory,
            liveness_read_at: SystemTime::now(),
            waiters: BTreeMap::new(),
        });
        let resync_requested_seq = watch::Sender::new(0);
        let resync_completed_seq = watch::Sender::new(0);
        Self {
            node,
            state,
            update_sender: watch::Sender::new(()),
            synced_after_join: OnceCell::new(),
            resync_requested_seq,
            resync_completed_seq,
        }
    }

    fn lock(&self) -> MutexGuard<'_, CatalogViewState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies `update` to the [`Directory`] of service instances, and wakes the blocking queries that watch
    /// a changed part of it. `update` also receives the Unix time in milliseconds.
    fn update_directory(&self, update: impl FnOnce(&mut Directory, u64)) {
        let mut state = self.lock();
        let previous_index = state.directory.index(&WatchScope::All);
        update(&mut state.directory, unix_time_ms());
        if state.directory.index(&WatchScope::All) != previous_index {
            let services = state.directory.take_changes().into_iter().map(WatchScope::Service);
            for scope in services.chain([WatchScope::All]) {
                if let Some(sender) = state.waiters.get(&scope) {
                    sender.send_replace(());
                }
            }
        }
        drop(state);
        self.update_sender.send_replace(());
    }

    /// Runs `read` on the current catalog.
    pub(super) fn read_directory<T>(&self, read: impl FnOnce(&Directory) -> T) -> T {
        read(&self.lock().directory)
    }

    /// Returns the index and the response for `request`, or `None` if isolation has emptied the response.
    pub(super) fn respond(
        &self,
        request: &ReadRequest,
        outputs: &LatestCheckOutputs,
    ) -> Option<(u64, ReadResponse)> {
        let directory = &mut self.lock().directory;
        Some((directory.request_index(request), directory.respond_with_fallback(request, outputs)?))
    }

    /// Waits until the response to the blocking query `request` has changed, or its wait time is over.
    /// `scope` is the part of the catalog that the query reads.
    pub(super) async fn wait_for_new_response(&self, scope: &WatchScope, request: &ReadRequest) {
        let mut deadline = Instant::now() + request.wait;
        let mut waiter = {
            let mut state = self.lock();
            if !state.directory.should_block(request) {
                return;
            }
            if state.directory.request_index(request) < request.index {
                deadline = deadline.min(Instant::now() + UNKNOWN_INDEX_QUERY_TIMEOUT);
            }
            let changes = state.waiters.entry(scope.clone()).or_default().subscribe();
            BlockingQueryWaiter { view: self, scope, change_receiver: Some(changes) }
        };
        while let Ok(Ok(())) = timeout_at(deadline, waiter.wait_for_change()).await {
            if !self.lock().directory.should_block(request) {
                break;
            }
        }
    }

    /// Waits until this agent's latest write to one of its own instances appears in this [`CatalogView`], so
    /// that a client can read its own writes.
    pub(super) async fn wait_for_own_write(&self, (service, id): &(Label, Label)) {
        self.wait_for_own_key(Registration::key(service, id).as_str()).await;
    }

    /// Waits until this agent's latest write to its key `key` appears in this [`CatalogView`].
    pub(super) async fn wait_for_own_key(&self, key: &str) {
        let local_name = self.node.name().as_str();
        let mut updates = self.update_sender.subscribe();
        let Ok(entry) = self.node.get(local_name, key).await else { return };
        let written_version = entry.map(|entry| entry.version.0);
        let caught_up = async {
            loop {
                let version = self.lock().directory.key_version(local_name, key);
                let is_caught_up =
                    version >= written_version && version.is_some() == written_version.is_some();
                if is_caught_up || updates.changed().await.is_err() {
                    return;
                }
            }
        };
        // The wait needs a timeout, because another change may replace the write before the view shows it.
        let _ = timeout(OWN_WRITE_VISIBILITY_TIMEOUT, caught_up).await;
    }

    /// Returns the Tidings service name and instance ID of the local instance whose Consul service ID is
    /// `id`.
    pub(super) fn resolve_consul_service_id(&self, id: &str) -> Option<(Label, Label)> {
        Registration::parse_key(self.lock().directory.local_instance_key(id)?)
    }

    /// Rebuilds the catalog's service instances and node list from the local node's copy of the cluster
    /// state. Returns a watch for later changes to service registrations.
    async fn resync(&self) -> Result<Watch, tidings::Error> {
        loop {
            let mut watch = watch_registrations(&self.node).await?;
            self.replace_directory_from_snapshot(watch.take_state());
            self.refresh_node_liveness(&mut watch).await?;
            if watch.is_synced() {
                return Ok(watch);
            }
        }
    }

    /// Makes [`run_sync_loop`] reload the catalog once after the node has joined its cluster, because the
    /// state from before the join may be incomplete. Does so again if the loop has missed a poll, because the
    /// machine may have slept. Returns `true` when the reload is done, and `false` if the node has stopped.
    pub(super) async fn resync_if_outdated(&self) -> bool {
        let request_resync = || async {
            let mut request_seq = 0;
            self.resync_requested_seq.send_modify(|requested_seq| {
                *requested_seq += 1;
                request_seq = *requested_seq;
            });
            let mut completions = self.resync_completed_seq.subscribe();
            tokio::select! {
                result = completions.wait_for(|seq| *seq >= request_seq) => result.map(drop).map_err(drop),
                () = self.node.stopped() => Err(()),
            }
        };
        let liveness_age = self.lock().liveness_read_at.elapsed().unwrap_or_default();
        if liveness_age > 2 * NODE_LIVENESS_POLL_INTERVAL && request_resync().await.is_err() {
            return false;
        }
        self.synced_after_join.get_or_try_init(request_resync).await.is_ok()
    }

    fn replace_directory_from_snapshot(&self, events: Vec<Event>) {
        self.update_directory(|directory, now_ms| {
            let mut present_keys = BTreeSet::new();
            for event in &events {
                if let EventKind::Set { key, .. } = &event.kind {
                    present_keys.insert((event.node.as_str(), key.as_str()));
                }
                apply_event(directory, event, now_ms);
            }
            directory.retain(|node, key| present_keys.contains(&(node, key)), now_ms);
        });
    }

    /// Updates the directory's list of nodes, and whether each of them is up. Changes nothing if `watch` has
    /// missed events, in which case it is no longer [synced](Watch::is_synced).
    ///
    /// The membership is newer than the events that wait in `watch`, so both are applied together. A node that has
    /// just returned would otherwise be up with the health that its instances had before.
    async fn refresh_node_liveness(&self, watch: &mut Watch) -> Result<(), tidings::Error> {
        let mut events = Vec::new();
        let mut read_count = 0;
        let read_at = SystemTime::now();
        let membership = loop {
            // Consul has no doubtful state, so a node that has just woken would show all its peers as failed.
            let membership = settled_membership(&self.node).await?;
            read_count += 1;
            let mut may_be_outdated = false;
            while let Some(notice) = unconstrained(watch.next()).now_or_never().flatten() {
                let Notice::Event(event) = notice else { return Ok(()) };
                may_be_outdated |= changes_membership(&event);
                events.push(event);
            }
            if !may_be_outdated || read_count == MAX_MEMBERSHIP_READS {
                break membership;
            }
        };
        let mut hosts = BTreeMap::new();
        let mut lost_hosts = BTreeSet::new();
        for (name, status) in membership.nodes().iter().filter(|(_, status)| !status.has_left) {
            let is_up = status.is_responsive && !status.is_stale;
            hosts.insert(name.to_string(), Host { address: status.address.ip(), is_up });
            if status.is_lost_in_isolation {
                lost_hosts.insert(name.to_string());
            }
        }
        self.update_directory(|directory, now_ms| {
            for event in &events {
                apply_event(directory, event, now_ms);
            }
            directory.set_hosts(hosts, now_ms);
            directory.set_hosts_lost_in_isolation(lost_hosts, now_ms);
        });
        self.lock().liveness_read_at = read_at;
        Ok(())
    }
}

fn changes_membership(event: &Event) -> bool {
    !matches!(event.kind, EventKind::Set { .. } | EventKind::Deleted { .. } | EventKind::StreamFailed { .. })
}

fn apply_event(directory: &mut Directory, event: &Event, now_ms: u64) {
    let node = event.node.as_str();
    match &event.kind {
        EventKind::Set { key, value, version } => {
            directory.apply_write(node, key, version.0, Some(value), now_ms);
        }
        EventKind::Deleted { key, version } => {
            directory.apply_write(node, key, version.0, None, now_ms);
        }
        EventKind::Forgotten { .. } => directory.forget_node(node, now_ms),
        EventKind::Joined
        | EventKind::Live
        | EventKind::Unreachable { .. }
        | EventKind::Departed
        | EventKind::Restarted
        | EventKind::StreamFailed { .. } => {}
    }
}

/// Loads the [`CatalogView`] and signals `ready`. Then keeps the catalog current until the node stops.
pub(super) async fn run_sync_loop(consul: Arc<ConsulApi>, ready: oneshot::Sender<()>) {
    let view = &consul.catalog_view;
    let mut ready = Some(ready);
    let mut resync_requests = consul.catalog_view.resync_requested_seq.subscribe();
    let mut host_refresh_timer = interval(NODE_LIVENESS_POLL_INTERVAL);
    host_refresh_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let request_seq = *resync_requests.borrow_and_update();
        let Ok(mut events) = view.resync().await else { return };
        view.resync_completed_seq.send_replace(request_seq);
        if let Some(ready) = ready.take() {
            let _ = ready.send(());
        }
        while events.is_synced() {
            let should_refresh_hosts = tokio::select! {
                notice = events.next() => match notice {
                    None => return,
                    // Some events were missed, so the view must be reloaded.
                    Some(Notice::Gap { .. }) => break,
                    Some(Notice::Event(event)) => {
                        view.update_directory(|directory, now_ms| apply_event(directory, &event, now_ms));
                        changes_membership(&event)
                    }
                },
                _ = host_refresh_timer.tick() => true,
                Ok(()) = resync_requests.changed() => break,
            };
            if should_refresh_hosts && view.refresh_node_liveness(&mut events).await.is_err() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tidings::testing::Network;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn returning_node_is_not_up_before_its_withdrawals_are_applied() {
        let network = Network::new();
        let ann = Node::builder("ann").network(&network).start().await.unwrap();
        let bob = Node::builder("bob").network(&network).seeds(["ann"]);
        let bob = bob.register("web", "1", Registration::new(80)).start().await.unwrap();
        sleep(Duration::from_secs(10)).await;
        network.cut(["ann"], ["bob"]);
        sleep(Duration::from_secs(30)).await;
        let view = CatalogView::new(ann, "dc1");
        let mut watch = view.resync().await.unwrap();
        let is_listed =
            || view.read_directory(|directory| directory.key_version("bob", "service/web/1").is_some());
        assert!(is_listed());

        bob.deregister("web", "1").await.unwrap();
        network.heal();
        sleep(Duration::from_secs(10)).await;
        view.refresh_node_liveness(&mut watch).await.unwrap();
        assert!(!is_listed());
    }
}
