//! What the node asks of its disk, and what goes on while that does not answer.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tidings_core::{MemberState, PersistMark, Save, SaveWhat};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until, timeout};

use super::Reply;
use super::{Driver, Others, finished};
use crate::clock::Clock;
use crate::disk::Disk;
use crate::error::Error;
use crate::view::Books;
use tidings_core::Gossiper;
use tidings_core::Version;
use tokio::task::JoinHandle;

/// After how long the disk is late. What the node says of its present does not wait for longer.
const LATE: Duration = Duration::from_millis(250);
/// After how long nobody waits any more for something to be saved that shows already.
const PATIENCE: Duration = Duration::from_secs(1);
/// After how long the status says that the disk does not answer.
const HANGS: Duration = Duration::from_secs(3);
/// How long a node that has ended waits for its disk.
const LAST: Duration = Duration::from_secs(2);
/// How many addresses are saved at most.
const PEERS: usize = 256;

/// What the disk was asked to save last, and who waits for that.
#[derive(Debug)]
pub(super) struct Awaited {
    mark: PersistMark,
    /// Since when it has been asked, and when it is late, or late again.
    since: Instant,
    late_at: Instant,
    /// Those who wait until something is saved, by the mark that says so.
    callers: Vec<(PersistMark, oneshot::Sender<()>)>,
}

impl Default for Awaited {
    fn default() -> Self {
        let now = Instant::now();
        Self { mark: PersistMark(0), since: now, late_at: now, callers: Vec::new() }
    }
}

impl Awaited {
    fn ask(&mut self, mark: PersistMark) {
        let now = Instant::now();
        self.mark = mark;
        self.since = now;
        self.late_at = now + LATE;
    }

    /// Returns when the disk is late.
    pub(super) async fn is_late(&self) {
        sleep_until(self.late_at).await;
    }

    /// Answers those who wait for something up to `mark`. Some of them may have gone.
    fn answer(&mut self, mark: PersistMark) {
        for (_, caller) in self.callers.extract_if(.., |(awaited, _)| *awaited <= mark) {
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
            saving: &mut self.saving,
            disk_answers: &mut self.disk_answers,
            saving_peers: &mut self.saving_peers,
            saved_peers: &mut self.saved_peers,
            writers: &mut self.writers,
            starter: &mut self.starter,
            has_failed_to_start: &mut self.has_failed_to_start,
            books: &mut self.books,
        }
    }

    /// Waits for the disk, so that nothing is written after the node has stopped. A disk that does not answer keeps nobody.
    pub(super) async fn finish(mut self) {
        if timeout(LAST, self.end_saving()).await.is_err() {
            tracing::warn!("the disk does not answer: the last state may not be saved");
        }
    }

    async fn end_saving(&mut self) {
        if self.saving.is_some() {
            let saved = finished(&mut self.saving).await;
            self.persistence().saved(saved);
            self.answer_writers();
        }
        if self.saving_keys.is_some() {
            let saved = finished(&mut self.saving_keys).await;
            self.key_manager().keys_saved(saved);
        }
        // Whoever has dropped the node may be about to remove its directory. The others are saved every few seconds anyway.
        if !self.commands.is_closed() {
            self.persistence().save_peers();
            self.persistence().settle_disk().await;
        }
        if self.saving_peers.is_some() {
            let saved = finished(&mut self.saving_peers).await;
            self.persistence().peers_saved(saved);
        }
    }
}

/// Saves the node's state and its peers, and handles the disk's answers.
pub(super) struct Persistence<'a> {
    disk: &'a Option<Arc<Disk>>,
    core: &'a mut Gossiper,
    clock: &'a mut Clock,
    saving: &'a mut Option<JoinHandle<(PersistMark, io::Result<()>)>>,
    disk_answers: &'a mut Awaited,
    saving_peers: &'a mut Option<JoinHandle<io::Result<Others>>>,
    saved_peers: &'a mut Others,
    writers: &'a mut Vec<(Version, Reply)>,
    starter: &'a mut Option<oneshot::Sender<io::Result<()>>>,
    has_failed_to_start: &'a mut bool,
    books: &'a mut Books,
}

impl Persistence<'_> {
    /// Saves what the core wants saved, one state after the other.
    pub(super) fn save(&mut self) {
        let (Some(disk), None) = (&self.disk, &self.saving) else { return };
        if let Some(Save { mark, what }) = self.core.poll_save(disk.room()) {
            let disk = Arc::clone(disk);
            self.disk_answers.ask(mark);
            let save = move || {
                let saved = match what {
                    SaveWhat::Whole(saved) => disk.save(&saved),
                    SaveWhat::Changes(changes) => disk.save_changes(&changes),
                };
                (mark, saved)
            };
            *self.saving = Some(tokio::task::spawn_blocking(save));
        }
    }

    /// Lets what needs no disk go on, since the disk is late.
    pub(super) fn wait_for_disk(&mut self) {
        let now = self.clock.now();
        let asked = self.disk_answers.since;
        self.disk_answers.late_at = Instant::now() + LATE;
        let moved = self.core.handle_persist_late(now, self.disk_answers.mark);
        for (version, _) in self.writers.iter_mut() {
            *version = moved.get(version).copied().unwrap_or(*version);
        }
        if asked.elapsed() >= PATIENCE {
            self.disk_answers.answer(PersistMark(u64::MAX));
        }
        if asked.elapsed() >= HANGS && self.books.hangs_since.replace(asked).is_none() {
            tracing::error!("the disk does not answer: writes wait for it");
        }
    }

    /// Answers the caller once all that shows now is saved, or at once if the disk is in trouble.
    pub(super) fn await_disk(&mut self, caller: oneshot::Sender<()>) {
        let is_slow = self.saving.is_some() && self.disk_answers.since.elapsed() >= PATIENCE;
        match self.core.unsaved() {
            Some(mark) if self.books.unsaved.is_none() && !is_slow => {
                self.disk_answers.callers.push((mark, caller));
            }
            // The caller may have gone.
            _ => drop(caller.send(())),
        }
    }

    pub(super) fn saved(&mut self, (mark, result): (PersistMark, io::Result<()>)) {
        let now = self.clock.now();
        if self.books.hangs_since.take().is_some() {
            tracing::info!("the disk answers again");
        }
        // Nobody waits for a disk that failed.
        self.disk_answers.answer(if result.is_ok() { mark } else { PersistMark(u64::MAX) });
        match result {
            Ok(()) => {
                if self.books.unsaved.take().is_some() {
                    tracing::info!("the state can be saved again");
                }
                self.core.handle_persisted(now, mark);
            }
            Err(error) => {
                // The core tries again in each interval. One line in the log is enough.
                if self.books.unsaved.replace(error.to_string()).is_none() {
                    tracing::error!(%error, "the state could not be saved: writes are refused until the disk works again");
                }
                self.core.handle_persist_failed(now, mark);
                let generation = self.core.generation();
                for (version, reply) in self.writers.drain(..) {
                    // What need not last shows all the same.
                    let shows = self.core.shows_write(version);
                    let _ = reply.send(if shows {
                        Ok((generation, version))
                    } else {
                        Err(Error::Disk(error.to_string()))
                    });
                }
                // No other node may hear of a generation that is not on disk.
                if let Some(starter) = self.starter.take() {
                    *self.has_failed_to_start = true;
                    let _ = starter.send(Err(error));
                }
            }
        }
    }

    /// Saves the addresses and the names of other nodes, if they changed.
    pub(super) fn save_peers(&mut self) {
        let now = self.clock.now().moment;
        let (Some(disk), None) = (&self.disk, &self.saving_peers) else { return };
        let known = self.core.members(now).into_iter().filter(|member| !member.is_self);
        let (gone, here): (Vec<_>, Vec<_>) =
            known.partition(|member| member.standing == MemberState::Departed);
        let mut members: Vec<_> = here.into_iter().map(|member| member.name).collect();
        members.sort_unstable();
        // Nodes that were there before the start stay on the list until something is known of them.
        let gone = gone.into_iter().map(|member| member.name);
        let gone: BTreeSet<_> =
            gone.chain(self.core.forgotten(now).into_iter().map(|forgotten| forgotten.name)).collect();
        self.books.before.retain(|name| members.binary_search(name).is_err() && !gone.contains(name));
        members.extend(self.books.before.iter().cloned());
        members.sort_unstable();
        let others = (self.core.peer_addresses(PEERS), members);
        if !others.0.is_empty() && others != *self.saved_peers {
            let disk = Arc::clone(disk);
            let save = move || {
                disk.save_members(&others.1)?;
                disk.save_peers(&others.0).map(|()| others)
            };
            *self.saving_peers = Some(tokio::task::spawn_blocking(save));
        }
    }

    pub(super) fn peers_saved(&mut self, result: io::Result<Others>) {
        match result {
            Ok(peers) => (*self.saved_peers, self.books.peers_unsaved) = (peers, None),
            Err(error) => {
                if self.books.peers_unsaved.replace(error.to_string()).is_none() {
                    tracing::error!(%error, "the addresses of the other nodes could not be saved");
                }
            }
        }
    }

    /// Leaves the state as earlier releases read it, too.
    async fn settle_disk(&self) {
        let Some(disk) = self.disk.clone() else { return };
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || disk.settle()).await {
            tracing::warn!(%error, "the journal could not be merged into the state, so releases without a journal would miss the last changes");
        }
    }
}
