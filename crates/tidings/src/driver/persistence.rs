//! What the node asks of its disk, and what goes on while that does not answer.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tidings_core::{MemberState, PersistMark, SavePayload, SaveRequest};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until, timeout};

use super::WriteReplySender;
use super::{Driver, SavedPeers, join_or_pending};
use crate::clock::Clock;
use crate::disk::Disk;
use crate::error::Error;
use crate::status_report::DriverStats;
use tidings_core::Gossiper;
use tidings_core::Version;
use tokio::task::JoinHandle;

/// After how long the disk is late. What the node says of its present does not wait for longer.
const SLOW_SAVE_THRESHOLD: Duration = Duration::from_millis(250);
/// After how long nobody waits any more for something to be saved that shows already.
const SAVE_WAIT_TIMEOUT: Duration = Duration::from_secs(1);
/// After how long the status says that the disk does not answer.
const HUNG_DISK_THRESHOLD: Duration = Duration::from_secs(3);
/// How long a node that has ended waits for its disk.
const SHUTDOWN_SAVE_TIMEOUT: Duration = Duration::from_secs(2);
/// How many addresses are saved at most.
const MAX_SAVED_PEERS: usize = 256;

/// What the disk was asked to save last, and who waits for that.
#[derive(Debug)]
pub(super) struct PendingSave {
    mark: PersistMark,
    /// Since when it has been asked, and when it is late, or late again.
    started_at: Instant,
    overdue_at: Instant,
    /// Those who wait until something is saved, by the mark that says so.
    waiters: Vec<(PersistMark, oneshot::Sender<()>)>,
}

impl Default for PendingSave {
    fn default() -> Self {
        let now = Instant::now();
        Self { mark: PersistMark(0), started_at: now, overdue_at: now, waiters: Vec::new() }
    }
}

impl PendingSave {
    fn start(&mut self, mark: PersistMark) {
        let now = Instant::now();
        self.mark = mark;
        self.started_at = now;
        self.overdue_at = now + SLOW_SAVE_THRESHOLD;
    }

    /// Returns when the disk is late.
    pub(super) async fn wait_until_overdue(&self) {
        sleep_until(self.overdue_at).await;
    }

    /// Answers those who wait for something up to `mark`. Some of them may have gone.
    fn notify_waiters(&mut self, mark: PersistMark) {
        for (_, caller) in self.waiters.extract_if(.., |(awaited, _)| *awaited <= mark) {
            let _ = caller.send(());
        }
    }
}

impl Driver {
    /// Borrows what saving may change.
    pub(super) fn persistence(&mut self) -> Persistence<'_> {
        Persistence {
            disk: &self.disk,
            core: &mut self.core,
            clock: &mut self.clock,
            state_save_task: &mut self.state_save_task,
            pending_save: &mut self.pending_save,
            peers_save_task: &mut self.peers_save_task,
            saved_peers: &mut self.saved_peers,
            pending_writes: &mut self.pending_writes,
            startup_reply: &mut self.startup_reply,
            has_failed_to_start: &mut self.has_failed_to_start,
            stats: &mut self.stats,
        }
    }

    /// Waits for the disk, so that nothing is written after the node has stopped. A disk that does not answer keeps nobody.
    pub(super) async fn shut_down(mut self) {
        if timeout(SHUTDOWN_SAVE_TIMEOUT, self.finish_pending_saves()).await.is_err() {
            tracing::warn!("the disk does not answer: the last state may not be saved");
        }
    }

    async fn finish_pending_saves(&mut self) {
        if self.state_save_task.is_some() {
            let saved = join_or_pending(&mut self.state_save_task).await;
            self.persistence().on_state_saved(saved);
            self.complete_pending_writes();
        }
        if self.keyring_save_task.is_some() {
            let saved = join_or_pending(&mut self.keyring_save_task).await;
            self.key_manager().on_keys_saved(saved);
        }
        // Whoever has dropped the node may be about to remove its directory. The others are saved every few seconds anyway.
        if !self.commands.is_closed() {
            self.persistence().save_peers();
            self.persistence().compact_journal().await;
        }
        if self.peers_save_task.is_some() {
            let saved = join_or_pending(&mut self.peers_save_task).await;
            self.persistence().on_peers_saved(saved);
        }
    }
}

/// Saves the node's state and its peers, and handles the disk's answers.
pub(super) struct Persistence<'a> {
    disk: &'a Option<Arc<Disk>>,
    core: &'a mut Gossiper,
    clock: &'a mut Clock,
    state_save_task: &'a mut Option<JoinHandle<(PersistMark, io::Result<()>)>>,
    pending_save: &'a mut PendingSave,
    peers_save_task: &'a mut Option<JoinHandle<io::Result<SavedPeers>>>,
    saved_peers: &'a mut SavedPeers,
    pending_writes: &'a mut Vec<(Version, WriteReplySender)>,
    startup_reply: &'a mut Option<oneshot::Sender<io::Result<()>>>,
    has_failed_to_start: &'a mut bool,
    stats: &'a mut DriverStats,
}

impl Persistence<'_> {
    /// Saves what the core wants saved, one state after the other.
    pub(super) fn start_next_save(&mut self) {
        let (Some(disk), None) = (&self.disk, &self.state_save_task) else { return };
        if let Some(SaveRequest { mark, what }) = self.core.poll_save(disk.journal_capacity()) {
            let disk = Arc::clone(disk);
            self.pending_save.start(mark);
            let save = move || {
                let saved = match what {
                    SavePayload::Whole(saved) => disk.save(&saved),
                    SavePayload::Changes(changes) => disk.save_changes(&changes),
                };
                (mark, saved)
            };
            *self.state_save_task = Some(tokio::task::spawn_blocking(save));
        }
    }

    /// Lets what needs no disk go on, since the disk is late.
    pub(super) fn on_save_overdue(&mut self) {
        let now = self.clock.now();
        let asked = self.pending_save.started_at;
        self.pending_save.overdue_at = Instant::now() + SLOW_SAVE_THRESHOLD;
        let moved = self.core.handle_persist_late(now, self.pending_save.mark);
        for (version, _) in self.pending_writes.iter_mut() {
            *version = moved.get(version).copied().unwrap_or(*version);
        }
        if asked.elapsed() >= SAVE_WAIT_TIMEOUT {
            self.pending_save.notify_waiters(PersistMark(u64::MAX));
        }
        if asked.elapsed() >= HUNG_DISK_THRESHOLD && self.stats.disk_hung_since.replace(asked).is_none() {
            tracing::error!("the disk does not answer: writes wait for it");
        }
    }

    /// Answers the caller once all that shows now is saved, or at once if the disk is in trouble.
    pub(super) fn reply_when_saved(&mut self, caller: oneshot::Sender<()>) {
        let is_slow =
            self.state_save_task.is_some() && self.pending_save.started_at.elapsed() >= SAVE_WAIT_TIMEOUT;
        match self.core.pending_persist_mark() {
            Some(mark) if self.stats.state_save_error.is_none() && !is_slow => {
                self.pending_save.waiters.push((mark, caller));
            }
            // The caller may have gone.
            _ => drop(caller.send(())),
        }
    }

    pub(super) fn on_state_saved(&mut self, (mark, result): (PersistMark, io::Result<()>)) {
        let now = self.clock.now();
        if self.stats.disk_hung_since.take().is_some() {
            tracing::info!("the disk answers again");
        }
        // Nobody waits for a disk that failed.
        self.pending_save.notify_waiters(if result.is_ok() { mark } else { PersistMark(u64::MAX) });
        match result {
            Ok(()) => {
                if self.stats.state_save_error.take().is_some() {
                    tracing::info!("the state can be saved again");
                }
                self.core.handle_persisted(now, mark);
            }
            Err(error) => {
                // The core tries again in each interval. One line in the log is enough.
                if self.stats.state_save_error.replace(error.to_string()).is_none() {
                    tracing::error!(%error, "the state could not be saved: writes are refused until the disk works again");
                }
                self.core.handle_persist_failed(now, mark);
                let generation = self.core.generation();
                for (version, reply) in self.pending_writes.drain(..) {
                    // What need not last shows all the same.
                    let shows = self.core.is_write_visible(version);
                    let _ = reply.send(if shows {
                        Ok((generation, version))
                    } else {
                        Err(Error::Disk(error.to_string()))
                    });
                }
                // No other node may hear of a generation that is not on disk.
                if let Some(starter) = self.startup_reply.take() {
                    *self.has_failed_to_start = true;
                    let _ = starter.send(Err(error));
                }
            }
        }
    }

    /// Saves the addresses and the names of other nodes, if they changed.
    pub(super) fn save_peers(&mut self) {
        let now = self.clock.now().moment;
        let (Some(disk), None) = (&self.disk, &self.peers_save_task) else { return };
        let known = self.core.members(now).into_iter().filter(|member| !member.is_self);
        let (gone, here): (Vec<_>, Vec<_>) =
            known.partition(|member| member.standing == MemberState::Departed);
        let mut members: Vec<_> = here.into_iter().map(|member| member.name).collect();
        members.sort_unstable();
        // Nodes that were there before the start stay on the list until something is known of them.
        let gone = gone.into_iter().map(|member| member.name);
        let gone: BTreeSet<_> =
            gone.chain(self.core.forgotten_nodes(now).into_iter().map(|forgotten| forgotten.name)).collect();
        self.stats
            .missing_previous_members
            .retain(|name| members.binary_search(name).is_err() && !gone.contains(name));
        members.extend(self.stats.missing_previous_members.iter().cloned());
        members.sort_unstable();
        let others = (self.core.peer_addresses(MAX_SAVED_PEERS), members);
        if !others.0.is_empty() && others != *self.saved_peers {
            let disk = Arc::clone(disk);
            let save = move || {
                disk.save_members(&others.1)?;
                disk.save_peers(&others.0).map(|()| others)
            };
            *self.peers_save_task = Some(tokio::task::spawn_blocking(save));
        }
    }

    pub(super) fn on_peers_saved(&mut self, result: io::Result<SavedPeers>) {
        match result {
            Ok(peers) => (*self.saved_peers, self.stats.peers_save_error) = (peers, None),
            Err(error) => {
                if self.stats.peers_save_error.replace(error.to_string()).is_none() {
                    tracing::error!(%error, "the addresses of the other nodes could not be saved");
                }
            }
        }
    }

    /// Leaves the state as earlier releases read it, too.
    async fn compact_journal(&self) {
        let Some(disk) = self.disk.clone() else { return };
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || disk.compact_journal()).await {
            tracing::warn!(%error, "the journal could not be merged into the state, so releases without a journal would miss the last changes");
        }
    }
}
