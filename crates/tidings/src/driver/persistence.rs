//! The driver's use of the data directory: saves the node's state and its peers on blocking threads.
//!
//! At most one save of each kind runs at a time, so the event loop never waits for the disk. When a save is
//! slow, writes that need no disk go ahead, waiting callers are released, and the status reports the hung
//! disk.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tidings_core::{Gossiper, Member, MemberState, PersistMark, SaveRequest, Version};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until, timeout};

use super::own_description::publish_own_description;
use super::{Driver, WriteReplySender, join_task_if_running, respond};
use crate::diagnostics::status_builder::DriverStats;
use crate::disk::{Disk, SavedPeers};
use crate::error::Error;
use crate::runtime::clock::Clock;

/// How long a save of the node's state may take before it counts as overdue. Writes that need not be durable
/// wait behind a save for at most this long.
const SLOW_SAVE_THRESHOLD: Duration = Duration::from_millis(250);
/// How long a save of the node's state may run before the callers of `Command::WaitUntilSaved` get their
/// reply anyway, although their writes are only readable and not yet on disk.
const SAVE_WAIT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a save may take before the status warns that the disk is not responding.
const HUNG_DISK_THRESHOLD: Duration = Duration::from_secs(3);
/// How long a stopping node waits for its last saves to finish.
const SHUTDOWN_SAVE_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of peer addresses that are saved for the next start.
const MAX_SAVED_PEERS: usize = 256;
/// A node that left at most this long before this node stops may be part of a shutdown of the whole cluster.
const JOINT_SHUTDOWN_WINDOW: Duration = Duration::from_secs(10 * 60);

/// The data directory, and the progress of the saves to it.
pub(crate) struct Persistence {
    disk: Option<Arc<Disk>>,
    pub(super) state_save_task: Option<JoinHandle<(PersistMark, io::Result<()>)>>,
    pub(super) pending_save: PendingSave,
    pub(super) peers_save_task: Option<JoinHandle<io::Result<SavedPeers>>>,
    /// The check for files that were deleted from the data directory, if it is running.
    pub(super) file_restore_task: Option<JoinHandle<io::Result<()>>>,
    pub(crate) saved_peers: SavedPeers,
    peer_save_waiters: PeerSaveWaiters,
    /// The latest time at which the driver must next check whether the list of known peers needs saving.
    pub(crate) peer_save_deadline: Instant,
    has_saved_peers_since_join: bool,
}

impl Persistence {
    pub(super) fn new(disk: Option<Disk>) -> Self {
        Self {
            disk: disk.map(Arc::new),
            state_save_task: None,
            pending_save: PendingSave::default(),
            peers_save_task: None,
            file_restore_task: None,
            saved_peers: SavedPeers::default(),
            peer_save_waiters: PeerSaveWaiters::default(),
            peer_save_deadline: Instant::now(),
            has_saved_peers_since_join: false,
        }
    }
}

/// The most recently started save of the node's state, and the callers that wait for saves to finish.
#[derive(Debug)]
pub(super) struct PendingSave {
    persist_mark: PersistMark,
    /// When the save started.
    started_at: Instant,
    /// When the driver next tells the protocol core that this save is taking too long.
    overdue_at: Instant,
    /// The waiting callers, each with the `PersistMark` that identifies the save it waits for.
    waiters: Vec<(PersistMark, oneshot::Sender<()>)>,
}

/// The callers that wait until the known peers are saved.
#[derive(Debug, Default)]
pub(super) struct PeerSaveWaiters {
    /// The callers for which the running save is enough.
    for_running_save: Vec<oneshot::Sender<()>>,
    /// The callers that need a save that has not started yet.
    for_next_save: Vec<oneshot::Sender<()>>,
}

impl Default for PendingSave {
    fn default() -> Self {
        let now = Instant::now();
        Self { persist_mark: PersistMark(0), started_at: now, overdue_at: now, waiters: Vec::new() }
    }
}

impl PendingSave {
    fn start(&mut self, mark: PersistMark) {
        let now = Instant::now();
        self.persist_mark = mark;
        self.started_at = now;
        self.overdue_at = now + SLOW_SAVE_THRESHOLD;
    }

    /// Waits until the running save is overdue.
    pub(super) async fn wait_until_overdue(&self) {
        sleep_until(self.overdue_at).await;
    }

    /// Wakes the callers that wait for the save identified by `mark`, or for an earlier save. Callers that
    /// have stopped waiting are ignored.
    fn notify_waiters(&mut self, mark: PersistMark) {
        for (_, reply) in self.waiters.extract_if(.., |(awaited_mark, _)| *awaited_mark <= mark) {
            let _ = reply.send(());
        }
    }
}

impl Driver {
    /// Returns a [`StateSaver`] that borrows the driver fields that saving needs.
    pub(super) fn state_saver(&mut self) -> StateSaver<'_> {
        StateSaver {
            persistence: &mut self.persistence,
            core: &mut self.core,
            clock: &mut self.clock,
            pending_writes: &mut self.replies.writes,
            startup_result_sender: &mut self.startup_result_sender,
            has_failed_to_start: &mut self.has_failed_to_start,
            stats: &mut self.stats,
        }
    }

    /// Tells the other nodes whether saves are failing, so that they don't wait for answers to their change
    /// requests.
    pub(super) fn publish_disk_health(&mut self) {
        let is_failing = self.stats.state_save_error.is_some();
        if std::mem::replace(&mut self.own_description.disk_failing, is_failing) != is_failing {
            publish_own_description(&mut self.core, self.clock.now(), &self.own_description);
        }
    }

    /// Waits for pending saves, so that nothing is written after the node has stopped. Gives up after
    /// [`SHUTDOWN_SAVE_TIMEOUT`], so that a hung disk cannot block the shutdown.
    pub(super) async fn shut_down(mut self) {
        if timeout(SHUTDOWN_SAVE_TIMEOUT, self.finish_pending_saves()).await.is_err() {
            tracing::warn!("the disk is not responding, so the node's latest state may not be saved");
        }
    }

    async fn finish_pending_saves(&mut self) {
        if self.persistence.state_save_task.is_some() {
            let result = join_task_if_running(&mut self.persistence.state_save_task).await;
            self.state_saver().on_state_saved(result);
            self.replies.complete_pending_writes(&self.core);
        }
        self.finish_keyring_save().await;
        self.finish_peers_save().await;
        self.finish_file_restore().await;
        // A caller that dropped the node may be about to delete its data directory, so no new save is started
        // then. Little is lost, because the peers are saved every few seconds anyway.
        if !self.commands.is_closed() {
            self.restore_vanished_files();
            self.finish_file_restore().await;
            self.keyring_manager().restore_shared_key_file();
            self.finish_keyring_save().await;
            self.state_saver().save_peers();
            self.state_saver().compact_journal().await;
        }
        self.finish_peers_save().await;
        let is_failing = self.core.shared_status().is_some_and(|status| status.is_disk_failing);
        if self.shared_keys.save_task.is_some() && !is_failing {
            let result = join_task_if_running(&mut self.shared_keys.save_task).await;
            self.shared_keys.on_saved(&mut self.core, self.clock.now(), result);
        }
    }

    /// Saves the peers as soon as the node has joined. If a list of them was lost, the other list is until then the
    /// only sign that the next start has to wait for a cluster.
    pub(super) fn save_peers_after_join(&mut self) {
        if !self.persistence.has_saved_peers_since_join
            && self.core.has_joined()
            && self.persistence.peers_save_task.is_none()
        {
            self.persistence.has_saved_peers_since_join = true;
            self.state_saver().save_peers();
        }
    }

    /// Starts writing the files again that were deleted from the data directory, without waiting for a write.
    pub(super) fn restore_vanished_files(&mut self) {
        let (Some(disk), None) = (self.persistence.disk.clone(), &self.persistence.file_restore_task) else {
            return;
        };
        let restore_shared_keys = self.shared_keys.file_restorer(&self.core);
        let installation = self.installation.clone();
        let restore = move || {
            disk.restore_own_state().and(restore_shared_keys())?;
            installation.map_or(Ok(()), |installation| installation.restore())
        };
        self.persistence.file_restore_task = Some(self.clock.spawn_blocking(restore));
    }

    pub(super) fn on_files_restored(&mut self, result: io::Result<()>) {
        let warning = result.err().map(|error| {
            format!(
                "files were deleted from the data directory, and cannot be written again ({error}), so a restart \
                 would lose keys: check that the directory exists and is writable"
            )
        });
        self.stats.custom_warnings.insert("tidings/vanished".to_owned(), warning.into_iter().collect());
        if self.persistence.disk.as_ref().is_some_and(|disk| disk.take_restored_flag()) {
            self.persistence.saved_peers = SavedPeers::default();
        }
    }

    async fn finish_file_restore(&mut self) {
        if self.persistence.file_restore_task.is_some() {
            let result = join_task_if_running(&mut self.persistence.file_restore_task).await;
            if let Err(error) = &result {
                tracing::error!(%error, "cannot write the files again that were deleted from the data directory");
            }
            self.on_files_restored(result);
        }
    }

    async fn finish_keyring_save(&mut self) {
        while self.keyring_save_task.is_some() {
            let result = join_task_if_running(&mut self.keyring_save_task).await;
            self.keyring_manager().on_keys_saved(result);
        }
    }

    async fn finish_peers_save(&mut self) {
        if self.persistence.peers_save_task.is_some() {
            let result = join_task_if_running(&mut self.persistence.peers_save_task).await;
            self.state_saver().on_peers_saved(result);
        }
    }
}

/// The part of the driver that saves the node's state and its peers, and handles the results of those saves.
pub(super) struct StateSaver<'a> {
    persistence: &'a mut Persistence,
    core: &'a mut Gossiper,
    clock: &'a mut Clock,
    pending_writes: &'a mut Vec<(Version, WriteReplySender)>,
    startup_result_sender: &'a mut Option<oneshot::Sender<io::Result<()>>>,
    has_failed_to_start: &'a mut bool,
    stats: &'a mut DriverStats,
}

impl StateSaver<'_> {
    /// Starts the next save that the core requests, unless a save of the state is still running.
    pub(super) fn start_next_save(&mut self) {
        let (Some(disk), None) = (&self.persistence.disk, &self.persistence.state_save_task) else { return };
        if let Some(SaveRequest { mark, what: payload }) = self.core.poll_save(disk.remaining_journal_bytes())
        {
            let disk = Arc::clone(disk);
            self.persistence.pending_save.start(mark);
            let save = move || (mark, disk.save_own_state(payload));
            self.persistence.state_save_task = Some(self.clock.spawn_blocking(save));
        }
    }

    /// Handles a disk save that is taking too long, by letting writes that need not be durable go ahead.
    /// After `SAVE_WAIT_TIMEOUT`, also replies to the callers that wait for the save. After
    /// `HUNG_DISK_THRESHOLD`, reports the disk as hung.
    pub(super) fn on_save_overdue(&mut self) {
        let now = self.clock.now();
        let started_at = self.persistence.pending_save.started_at;
        self.persistence.pending_save.overdue_at = Instant::now() + SLOW_SAVE_THRESHOLD;
        let reassigned_versions =
            self.core.handle_persist_late(now, self.persistence.pending_save.persist_mark);
        for (version, _) in self.pending_writes.iter_mut() {
            *version = reassigned_versions.get(version).copied().unwrap_or(*version);
        }
        if started_at.elapsed() >= SAVE_WAIT_TIMEOUT {
            self.persistence.pending_save.notify_waiters(PersistMark(u64::MAX));
        }
        if started_at.elapsed() >= HUNG_DISK_THRESHOLD
            && self.stats.disk_hung_since.replace(started_at).is_none()
        {
            tracing::error!("the disk is not responding: writes are blocked until it recovers");
        }
    }

    /// Replies once all writes that can already be read are also saved to disk. Replies at once if the disk
    /// has failed or is too slow.
    pub(super) fn reply_when_saved(&mut self, reply: oneshot::Sender<()>) {
        let is_slow = self.persistence.state_save_task.is_some()
            && self.persistence.pending_save.started_at.elapsed() >= SAVE_WAIT_TIMEOUT;
        match self.core.pending_persist_mark() {
            Some(mark) if self.stats.state_save_error.is_none() && !is_slow => {
                self.persistence.pending_save.waiters.push((mark, reply));
            }
            // The caller may have gone.
            _ => drop(reply.send(())),
        }
    }

    pub(super) fn on_state_saved(&mut self, (mark, result): (PersistMark, io::Result<()>)) {
        let now = self.clock.now();
        if self.stats.disk_hung_since.take().is_some() {
            tracing::info!("the disk is responding again");
        }
        // After a failure, all waiting callers are released, because their save may never succeed.
        self.persistence.pending_save.notify_waiters(if result.is_ok() {
            mark
        } else {
            PersistMark(u64::MAX)
        });
        match result {
            Ok(()) => {
                if self.stats.state_save_error.take().is_some() {
                    tracing::info!("saving to the data directory works again");
                }
                self.core.handle_persisted(now, mark);
            }
            Err(error) => {
                // The core retries in every gossip interval, so only the first failure is logged.
                if self.stats.state_save_error.replace(error.to_string()).is_none() {
                    tracing::error!(
                        %error,
                        "cannot save the node's state to the data directory: writes are refused until the \
                         disk works again"
                    );
                }
                self.core.handle_persist_failed(now, mark);
                let generation = self.core.generation();
                for (version, reply) in self.pending_writes.drain(..) {
                    // A write that need not be durable is visible despite the failure.
                    let is_visible = self.core.is_write_visible(version);
                    let outcome = if is_visible {
                        Ok((generation, version))
                    } else {
                        Err(Error::Disk(error.to_string()))
                    };
                    let _ = reply.send(outcome);
                }
                // The start must fail, because no other node may learn of a generation that is not on disk.
                if let Some(startup_reply) = self.startup_result_sender.take() {
                    *self.has_failed_to_start = true;
                    let _ = startup_reply.send(Err(error));
                }
            }
        }
    }

    /// Replies once the currently known peers are saved, or the save has failed.
    pub(super) fn reply_when_peers_saved(&mut self, reply: oneshot::Sender<()>) {
        self.persistence.peer_save_waiters.for_next_save.retain(|waiter| !waiter.is_closed());
        self.persistence.peer_save_waiters.for_next_save.push(reply);
        self.save_peers_if_awaited();
    }

    /// Starts the save of the peers that callers wait for, unless a save is running. If there is nothing to
    /// save, replies to those callers instead.
    pub(super) fn save_peers_if_awaited(&mut self) {
        if self.persistence.peers_save_task.is_some()
            || self.persistence.peer_save_waiters.for_next_save.is_empty()
        {
            return;
        }
        self.save_peers();
        let waiters = std::mem::take(&mut self.persistence.peer_save_waiters.for_next_save);
        if self.persistence.peers_save_task.is_some() {
            self.persistence.peer_save_waiters.for_running_save = waiters;
        } else {
            for reply in waiters {
                respond(reply, ());
            }
        }
    }

    /// Saves the peers without waiting for the periodic save, if the first peer has appeared or the last one
    /// has gone. That decides whether the next start waits for a cluster.
    pub(super) fn save_peers_if_first_or_last(&mut self) {
        let [(_, live_count), (_, unreachable_count), _] = self.core.member_counts();
        if (live_count + unreachable_count > 1) == self.persistence.saved_peers.addresses.is_empty() {
            self.save_peers();
        }
    }

    /// Starts saving the addresses and names of the other nodes, if they changed since the last save.
    pub(super) fn save_peers(&mut self) {
        let now = self.clock.now().moment;
        let (Some(disk), None) = (&self.persistence.disk, &self.persistence.peers_save_task) else { return };
        let all_members = self.core.members(now);
        self.stats.update_gone_seeds(&all_members);
        let other_members = all_members.into_iter().filter(|member| !member.is_self);
        let (departed, present): (Vec<_>, Vec<_>) =
            other_members.partition(|member| member.standing == MemberState::Departed);
        let mut members: Vec<_> = present.into_iter().map(|member| member.name).collect();
        members.sort_unstable();
        // Members from before the restart stay in the saved list until this node learns what became of them.
        let mut just_departed: Vec<_> = departed
            .iter()
            .filter(|member| self.may_be_restarting(member))
            .map(|member| member.name.clone())
            .collect();
        let departed_names = departed.into_iter().map(|member| member.name);
        let gone_names: BTreeSet<_> = departed_names
            .chain(self.core.forgotten_nodes(now).into_iter().map(|forgotten| forgotten.name))
            .collect();
        self.stats
            .missing_previous_members
            .retain(|name| members.binary_search(name).is_err() && !gone_names.contains(name));
        if self.core.knows_all_recent_members() {
            self.stats.missing_previous_members.clear();
        }
        for name in &self.stats.missing_previous_members {
            let list =
                if self.stats.previously_departed.contains(name) { &mut just_departed } else { &mut members };
            list.push(name.clone());
        }
        members.sort_unstable();
        just_departed.sort_unstable();
        let mut addresses = self.core.peer_addresses(MAX_SAVED_PEERS);
        if self.stats.missing_previous_members.iter().any(|name| members.binary_search(name).is_ok()) {
            // Only these addresses show that a missing member is on another machine.
            let remembered = self.stats.life_cycle.remembered_addresses.iter();
            let unmet: Vec<_> = remembered.filter(|address| !addresses.contains(address)).copied().collect();
            addresses.extend(unmet);
            addresses.truncate(MAX_SAVED_PEERS);
        }
        let peers = SavedPeers {
            is_starting: self.persistence.saved_peers.is_starting
                && !self.stats.life_cycle.has_finished_start(!members.is_empty(), now),
            addresses,
            members,
            departed: just_departed,
            gone_seeds: self.stats.gone_seeds.iter().copied().collect(),
            has_empty_store: self.core.is_shared_store_known_empty(),
        };
        // The saved addresses are the only way to find the remembered nodes, so they stay until this node has
        // found its cluster, and are not dropped while a member is missing.
        let is_searching = self.stats.remembers_peers
            && !self.core.has_joined()
            && self.persistence.peer_save_waiters.for_next_save.is_empty();
        let would_lose_members = peers.addresses.is_empty() && !peers.members.is_empty();
        if !is_searching && !would_lose_members && peers != self.persistence.saved_peers {
            let disk = Arc::clone(disk);
            let save = move || disk.save_peers(&peers).map(|()| peers);
            self.persistence.peers_save_task = Some(self.clock.spawn_blocking(save));
        }
    }

    /// Returns whether the departed `member` has only just left, and would bring its keys back.
    fn may_be_restarting(&self, member: &Member) -> bool {
        let forget_after = self.core.config().effective_forget_after();
        let absence = forget_after.saturating_sub(member.forgotten_in.unwrap_or_default());
        absence < JOINT_SHUTDOWN_WINDOW && self.stats.nodes_with_disk.contains(&member.name)
    }

    pub(super) fn on_peers_saved(&mut self, result: io::Result<SavedPeers>) {
        for reply in self.persistence.peer_save_waiters.for_running_save.drain(..) {
            respond(reply, ());
        }
        match result {
            Ok(peers) => {
                self.persistence.saved_peers = peers;
                self.stats.peers_save_error = None;
            }
            Err(error) => {
                if self.stats.peers_save_error.replace(error.to_string()).is_none() {
                    tracing::error!(
                        %error,
                        "cannot save the addresses of the other nodes to the data directory"
                    );
                }
            }
        }
    }

    /// Merges the journal into the state files, so that a stopped node has two copies of its latest writes.
    async fn compact_journal(&self) {
        let Some(disk) = self.persistence.disk.clone() else { return };
        if let Ok(Err(error)) = self.clock.spawn_blocking(move || disk.compact_journal()).await {
            tracing::warn!(
                %error,
                "cannot merge the journal (the log of recent writes) into the state files, so it has the only copy of \
                 the latest writes"
            );
        }
    }
}
