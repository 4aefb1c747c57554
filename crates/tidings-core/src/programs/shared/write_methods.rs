//! The public methods that write shared keys and follow those writes.

use super::{Participant, SharedState, SharedWriteId, SharedWriteState};
use crate::gossiper::Gossiper;
use crate::state::cluster::Cluster;
use crate::types::shared::batch::{SharedBatch, SharedWriter, WriteKind};
use crate::types::shared::error::SharedError;
use crate::types::shared::record::SharedRecord;
use crate::types::shared::store::{SharedStore, StoreUsage};
use crate::types::snapshot::MemberState;
use crate::types::time::Time;

/// The gossip intervals after which a change has reached every peer that a handover could reach.
const SETTLING_INTERVALS: u32 = 10;

/// # Writing shared keys
impl Gossiper {
    /// Sets the shared key `name`, or deletes it if `value` is `None`. Returns the record, for
    /// [`shared_write_state`](Self::shared_write_state). Deleting a name that was never set writes nothing.
    ///
    /// # Errors
    /// Fails with any [`SharedError`], and then changes nothing.
    pub fn write_shared(
        &mut self,
        now: Time,
        name: &str,
        value: Option<&[u8]>,
        flags: u64,
    ) -> Result<Option<SharedRecord>, SharedError> {
        SharedRecord::validate(name, value.unwrap_or_default())?;
        let batch = self.shared_writer(now)?.write([(name, value, flags)])?;
        self.submit_shared(now, &batch)?;
        Ok(batch.records().next().cloned())
    }

    /// Returns a writer that builds batches for [`submit_shared`](Self::submit_shared), on any thread.
    ///
    /// # Errors
    /// Fails unless this node is [ready](Self::check_shared_ready).
    pub fn shared_writer(&self, now: Time) -> Result<SharedWriter, SharedError> {
        self.new_shared_writer(now, WriteKind::Plain)
    }

    /// Returns a writer for an import. Keys that its batch does not change keep their writer and time, and also their
    /// stamp unless this node may lack a write.
    ///
    /// # Errors
    /// Fails unless this node is [ready](Self::check_shared_ready).
    pub fn shared_importer(&self, now: Time) -> Result<SharedWriter, SharedError> {
        self.new_shared_writer(now, WriteKind::Import)
    }

    /// Returns a writer that restores a backup. Unlike an [import](Self::shared_importer), this also works while the
    /// node waits for keys that no live node has. Its batch ends that wait.
    ///
    /// # Errors
    /// Fails if this node is not ready for another reason.
    pub fn shared_restorer(&self, now: Time) -> Result<SharedWriter, SharedError> {
        self.new_shared_writer(now, WriteKind::Restore)
    }

    fn new_shared_writer(&self, now: Time, kind: WriteKind) -> Result<SharedWriter, SharedError> {
        let participant = self.writable_participant(kind)?;
        Ok(SharedWriter {
            store: participant.store.clone(),
            pending: participant.pending_writes().map(|write| write.batch.clone()).collect(),
            name: self.name().clone(),
            now: now.wall,
            kind,
            is_current: kind != WriteKind::Plain
                && (participant.is_current(self.cluster()) && !self.contact().is_cut_off
                    || planted!(NeverRestampsImports)),
        })
    }

    fn writable_participant(&self, kind: WriteKind) -> Result<&Participant, SharedError> {
        let participant = self.shared_state().ok_or(SharedError::Disabled)?;
        if kind != WriteKind::Restore || !participant.readiness.may_restore {
            self.check_shared_ready()?;
        }
        Ok(participant)
    }

    /// Saves and applies `batch` in one step. Follow it with [`shared_batch_state`](Self::shared_batch_state).
    ///
    /// # Errors
    /// Fails with any [`SharedError`], and then changes nothing.
    pub fn submit_shared(&mut self, now: Time, batch: &SharedBatch) -> Result<SharedWriteId, SharedError> {
        self.check_shared_batch(batch)?;
        self.run_program::<SharedState, _>(now, |kernel| {
            kernel.check_writable().map_err(|_| SharedError::Leaving)?;
            let state = kernel.context().state;
            let participant = state.as_mut().filter(|state| !state.is_leaving).ok_or(SharedError::Leaving)?;
            if batch.is_empty() { Ok(SharedWriteId::default()) } else { participant.accept(batch.clone()) }
        })
    }

    /// Checks that this node is ready for `batch`, and has room for it.
    ///
    /// # Errors
    /// Fails as [`submit_shared`](Self::submit_shared) would for those reasons.
    pub fn check_shared_batch(&self, batch: &SharedBatch) -> Result<(), SharedError> {
        const LIMIT: StoreUsage = StoreUsage::LIMIT;
        let participant = self.writable_participant(batch.kind)?;
        let pending = participant.pending_writes().map(|write| write.batch.growth);
        let usage = pending.fold(participant.store.usage(), StoreUsage::plus);
        if !usage.has_room_for(StoreUsage { names: 0, ..batch.growth }, LIMIT) {
            Err(SharedError::Full { max_keys: SharedStore::MAX_KEYS, max_bytes: SharedStore::MAX_BYTES })
        } else if !usage.has_room_for(batch.growth, LIMIT) {
            Err(SharedError::NoNewNames { max_names: LIMIT.names.cast_unsigned() })
        } else {
            Ok(())
        }
    }

    /// Asks for a confirmation of all that this node has, including what an earlier incarnation wrote.
    ///
    /// # Errors
    /// Fails if this node is not ready, or cannot save.
    pub fn confirm_shared_store(&mut self, now: Time) -> Result<SharedWriteId, SharedError> {
        self.check_shared_ready()?;
        self.run_program::<SharedState, _>(now, |kernel| {
            let holder = kernel.context().state.as_mut().filter(|state| state.readiness.is_holder());
            holder.map_or(Ok(SharedWriteId::default()), |holder| holder.accept(SharedBatch::default()))
        })
    }

    /// Returns how far the batch `id` has come. A failure is reported only until a later batch fails, so ask after
    /// each [save](Self::handle_shared_saved).
    #[must_use]
    pub fn shared_batch_state(&self, id: SharedWriteId) -> SharedWriteState {
        self.shared_state().map_or(SharedWriteState::Failed, |state| state.confirmations.state(id))
    }

    /// Returns the ID up to which all batches that took effect are confirmed.
    #[must_use]
    pub fn last_confirmed_shared_batch(&self) -> SharedWriteId {
        self.shared_state().map(|state| state.confirmations.last_confirmed()).unwrap_or_default()
    }

    /// Returns how far this node's write of `record` has come. While a large batch is unconfirmed, so are all records.
    #[must_use]
    pub fn shared_write_state(&self, record: &SharedRecord) -> SharedWriteState {
        let Some(participant) = self.shared_state() else { return SharedWriteState::Failed };
        if participant.pending_writes().any(|write| write.batch.get(record.name()) == Some(record)) {
            SharedWriteState::Saving
        } else if !participant.store.covers(&record.clone().into()) {
            SharedWriteState::Failed
        } else if participant.confirmations.may_be_unconfirmed(record) {
            SharedWriteState::Unconfirmed
        } else {
            SharedWriteState::Confirmed
        }
    }

    /// Refuses further shared writes, and asks for a confirmation of the store if a peer may lack some of it (SK9).
    /// Call it before [`leave`](Self::leave), which erases this node's offers.
    ///
    /// Returns whether peers may still need records from this node. If so, give them time to confirm its writes.
    pub fn begin_shared_handover(&mut self, now: Time) -> bool {
        let settling_time = SETTLING_INTERVALS * self.config().interval;
        self.run_program::<SharedState, _>(now, |kernel| {
            let Some(participant) = kernel.context().state else { return false };
            participant.is_leaving = true;
            participant.reviewed_in = None;
            let is_unsettled = now.moment.since(participant.unsettled_at) < settling_time
                || participant.survey.live.iter().any(|peer| !peer.is_holder);
            if is_unsettled && participant.readiness.is_ready_holder() {
                // A node that cannot save has nothing that a receipt could confirm.
                let _ = participant.accept(SharedBatch::default());
            }
            participant.unconfirmed_count() > 0
        })
    }
}

impl Participant {
    /// Returns whether nothing suggests that another node has a write which this one lacks (SK3).
    fn is_current(&self, cluster: &Cluster) -> bool {
        let is_unreachable = |id| cluster.member_state(id) == Some(MemberState::Unreachable);
        self.readiness.is_ready_holder()
            && self.merges.is_idle()
            && !self.anti_entropy.is_catching_up()
            && !self.is_overgrown()
            && !self.order.is_behind(cluster, &self.store)
            && !self.peers.iter().any(|(&id, peer)| peer.mark.is_some() && is_unreachable(id))
    }

    /// Numbers `batch`, which takes effect once it is saved (SK3).
    fn accept(&mut self, batch: SharedBatch) -> Result<SharedWriteId, SharedError> {
        if !self.saves.accepts(&batch) {
            return Err(SharedError::Disk);
        }
        let write = self.confirmations.accept(batch);
        let id = SharedWriteId(write.number);
        if self.saves.has_disk {
            self.saves.staged.push(write);
        } else {
            self.merges.push_own(vec![write]);
        }
        Ok(id)
    }

    /// Returns the number of this node's records that are being saved or are not confirmed, but at most one per name.
    pub(super) fn unconfirmed_count(&self) -> usize {
        let pending: usize = self.pending_writes().map(|write| write.batch.len().max(1)).sum();
        pending + self.confirmations.unconfirmed_count().min(self.store.usage().names.cast_unsigned())
    }
}
