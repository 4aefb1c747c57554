//! The public methods through which the driver saves this node's state.
//!
//! The node only says what to save. The driver writes it to disk and reports the result, which releases or
//! drops the writes that waited for it.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use crate::gossiper::{Gossiper, program_dispatch};
use crate::protocol::exchange::rounds::Rounds;
use crate::state::owner::persist_queue::SlowDiskOutcome;
use crate::state::owner::{PersistMark, SaveRequest};
use crate::types::snapshot::MemberState;
use crate::types::time::Time;
use crate::types::version::Version;

/// # Persistence
///
/// If [`Config::durable`](crate::Config::durable) is set, the node waits for its generation and its writes to
/// be saved before it sends them. Take each save from [`poll_save`](Self::poll_save), write it to disk,
/// and report the result. After a restart, pass the saved state in
/// [`Identity::saved`](crate::Identity::saved).
impl Gossiper {
    /// Returns the next save, if one is needed: only the changes since the last save if they fit into
    /// `max_change_bytes`, and the whole state otherwise. A driver without a journal passes 0, and always gets
    /// the whole state.
    ///
    /// Only one save is in flight at a time: this returns `None` until the driver has called
    /// [`handle_persisted`](Self::handle_persisted) or [`handle_persist_failed`](Self::handle_persist_failed)
    /// for the previous one.
    #[must_use]
    pub fn poll_save(&mut self, max_change_bytes: usize) -> Option<SaveRequest> {
        let Rounds { now: moment, wall, .. } = self.rounds;
        self.local.owner.poll_save(&self.cluster, Time { moment, wall }, max_change_bytes)
    }

    /// Reports that the [`SaveRequest`] identified by `mark` is safely on disk. The writes that waited for
    /// it become visible.
    pub fn handle_persisted(&mut self, now: Time, mark: PersistMark) {
        self.begin_call(now);
        let (generation, saved_changes) = self.local.owner.on_persisted(mark);
        for (version, change) in saved_changes {
            self.commit_write(now, version, &change);
        }
        if let Some(generation) = generation {
            self.begin_incarnation(now, generation);
        }
        self.mark_departed_if_saved(now);
        self.end_call(now);
    }

    /// Reports that the [`SaveRequest`] identified by `mark` is still not saved after a quarter of a
    /// second. Call it again after each further quarter of a second.
    ///
    /// Status writes made with [`announce`](Self::announce) then overtake the durable writes that wait for
    /// the disk. The overtaken writes may get later versions than their callers were given. Returns a map
    /// from each old version to its new version.
    pub fn handle_persist_late(&mut self, now: Time, mark: PersistMark) -> BTreeMap<Version, Version> {
        self.begin_call(now);
        let SlowDiskOutcome { released_volatile_writes: released_changes, renumbered_versions } =
            self.local.owner.persistence.on_save_overdue(
                self.cluster.own_endpoint().replica(),
                mark,
                self.rounds.wall,
                program_dispatch::remap_outcome_versions,
            );
        for (version, change) in released_changes {
            self.commit_write(now, version, &change);
        }
        self.end_call(now);
        renumbered_versions
    }

    /// Reports that the [`SaveRequest`] identified by `mark` could not be saved. All durable writes that
    /// wait for the disk are dropped. The node requests another save of the remaining state after one
    /// gossip interval.
    pub fn handle_persist_failed(&mut self, now: Time, mark: PersistMark) {
        self.begin_call(now);
        let retry_at = now.moment + self.config.interval;
        for (version, change) in self.local.owner.persistence.on_save_failed(mark, retry_at) {
            self.commit_write(now, version, &change);
        }
        self.local.track_tombstones(&self.cluster, now);
        self.notify_programs_of_lost_writes(now);
        self.mark_departed_if_saved(now);
        self.end_call(now);
    }

    /// Returns the mark (the id) of the [`SaveRequest`] that must complete before
    /// all currently visible state is durable. Returns `None` if that state is already saved, or if there is
    /// no disk.
    #[must_use]
    pub fn pending_persist_mark(&self) -> Option<PersistMark> {
        self.local.owner.persistence.outstanding_save_id()
    }

    /// Returns the addresses of up to `max_count` other nodes: live nodes first, then unreachable ones. A
    /// driver can save them for [`handle_remembered_peers`](Self::handle_remembered_peers).
    #[must_use]
    pub fn peer_addresses(&self, max_count: usize) -> Vec<SocketAddr> {
        let mut addresses = Vec::new();
        for members in [self.cluster.live_members(), self.cluster.members_in(MemberState::Unreachable)] {
            let mut ids = members.to_vec();
            ids.sort_unstable();
            addresses.extend(ids.iter().filter_map(|&id| Some(self.cluster.endpoint(id)?.address())));
        }
        addresses.truncate(max_count);
        addresses
    }

    /// Adds peer addresses that an earlier incarnation of this node saved. They count as seeds until this
    /// node has joined and knows a live node.
    pub fn handle_remembered_peers(&mut self, addresses: Vec<SocketAddr>) {
        let peer_addresses = self.routes().dedup_without_self(addresses);
        self.paths.address_book.remember_addresses(peer_addresses);
    }
}
