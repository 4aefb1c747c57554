//! The public methods for shared keys, and the step that runs their rules after each call.

use std::collections::{BTreeMap, BTreeSet};

use super::keeper::KEEPER_COUNT;
use super::map::UNWRITTEN_INDEX;
use super::readiness::{Doubt, awaited_nodes};
use super::survey::Survey;
use super::{
    Circumstances, Participant, SharedError, SharedRecord, SharedState, SharedStatus, SharedUpdate,
    SharedWriteState,
};
use crate::gossiper::Gossiper;
use crate::gossiper::program_kernel::{ProgramContext, ProgramKernel};
use crate::protocol::lifecycle::join_progress::JoinStage;
use crate::state::owner::WriteBatch;
use crate::state::replica::Replica;
use crate::types::node_name::{NodeId, NodeName};
use crate::types::snapshot::MemberState;
use crate::types::time::Time;

/// # Shared keys
///
/// Any node that takes part may write a shared key, and the key outlives its writer. Of two concurrent writes, one
/// silently loses. Other nodes only relay the keys.
///
/// The methods that read return whatever this node has, so call [`check_shared_ready`](Self::check_shared_ready)
/// before you conclude that a key does not exist.
impl Gossiper {
    /// Makes this node take part in the shared keys. Call it once, before the node handles any message.
    ///
    /// `saved` has the records that earlier incarnations have [saved](Self::poll_shared_save). Pass `None` if
    /// there were some, but they cannot be loaded. The node then never assumes that the map is empty.
    pub fn enable_shared_keys(&mut self, now: Time, saved: Option<Vec<SharedRecord>>) {
        self.run_program::<SharedState, _>(now, |kernel| {
            let ProgramContext { config, state, .. } = kernel.context();
            state.get_or_insert_with(|| Box::new(Participant::new(config, saved, now)));
            kernel.publish_role();
        });
    }

    /// Merges all `records` that another node of this cluster has saved, as if this node had loaded them at its start.
    /// They keep their stamps, so they lose to newer writes.
    pub fn merge_saved_shared(&mut self, now: Time, records: &[SharedRecord]) {
        self.run_program::<SharedState, _>(now, |kernel| {
            if let Some(participant) = kernel.context().state {
                participant.merge_saved(records, now);
            }
        });
    }

    /// Keeps this node from taking its cluster for new, until a later call passes `None`. Meanwhile, a node that knows
    /// of no shared key fails with [`SharedError::SilentSeeds`], which names `seeds`.
    pub fn set_silent_seeds(&mut self, now: Time, seeds: Option<Vec<String>>) {
        self.run_program::<SharedState, _>(now, |kernel| {
            if let Some(participant) = kernel.context().state
                && participant.readiness.silent_seeds != seeds
            {
                participant.readiness.silent_seeds = seeds;
                participant.reviewed_in = None;
            }
        });
    }

    /// Returns whether this node is still fetching the state of a node that may turn out to have the shared keys.
    #[must_use]
    pub fn may_miss_shared_holder(&self) -> bool {
        let Some(participant) = self.shared_state() else { return false };
        let cluster = self.cluster();
        self.awaited_owners().any(|id| {
            cluster.member_state(id).is_none_or(|state| state == MemberState::Live)
                && participant.peers.get(&id).is_none_or(|peer| peer.header.is_none())
        })
    }

    /// Checks that this node has the cluster's shared keys.
    ///
    /// # Errors
    /// Fails with [`SharedError::Disabled`], [`SharedError::NotJoined`], [`SharedError::Founding`],
    /// [`SharedError::Overgrown`], [`SharedError::SilentSeeds`] or [`SharedError::NotReady`].
    pub fn check_shared_ready(&self) -> Result<(), SharedError> {
        let participant = self.shared_state().ok_or(SharedError::Disabled)?;
        if participant.readiness.is_ready() {
            return Ok(());
        }
        if self.join_stage() == JoinStage::Joining {
            return Err(SharedError::NotJoined);
        }
        if self.join_stage() != JoinStage::Synced && participant.readiness.founder_waits_until.is_some() {
            return Err(SharedError::Founding);
        }
        if participant.map.is_overgrown() {
            return Err(SharedError::Overgrown);
        }
        if participant.readiness.doubt == Some(Doubt::SilentSeeds) {
            let seeds = participant.readiness.silent_seeds.clone().unwrap_or_default();
            return Err(SharedError::SilentSeeds { seeds });
        }
        let mut awaited = self.names_of(awaited_nodes(&self.survey(participant)));
        if awaited.is_empty() {
            awaited.extend(self.rejected_owners().into_iter().map(|owner| owner.name));
        }
        Err(SharedError::NotReady { awaited })
    }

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
        Ok(self.write_shared_batch(now, [(name, value, flags)])?.pop())
    }

    /// Makes several writes, each with the name, value and flags of [`write_shared`](Self::write_shared). This node
    /// saves and applies them in one step. If a name occurs twice, its last write counts. The records are sorted.
    ///
    /// # Errors
    /// Fails with any [`SharedError`], and then changes nothing.
    pub fn write_shared_batch<'a>(
        &mut self,
        now: Time,
        writes: impl IntoIterator<Item = (&'a str, Option<&'a [u8]>, u64)>,
    ) -> Result<Vec<SharedRecord>, SharedError> {
        self.write_shared_if(now, writes, self.check_shared_ready())
    }

    /// Restores keys from a backup. Unlike [`write_shared_batch`](Self::write_shared_batch), this also works if the
    /// node waits only because a seed is silent, or because the only saved map is damaged. It ends that wait.
    ///
    /// # Errors
    /// Fails with any [`SharedError`], and then changes nothing.
    pub fn import_shared<'a>(
        &mut self,
        now: Time,
        writes: impl IntoIterator<Item = (&'a str, Option<&'a [u8]>, u64)>,
    ) -> Result<Vec<SharedRecord>, SharedError> {
        let has_only_doubt = self.shared_state().is_some_and(|state| state.readiness.doubt.is_some());
        self.write_shared_if(now, writes, if has_only_doubt { Ok(()) } else { self.check_shared_ready() })
    }

    fn write_shared_if<'a>(
        &mut self,
        now: Time,
        writes: impl IntoIterator<Item = (&'a str, Option<&'a [u8]>, u64)>,
        readiness: Result<(), SharedError>,
    ) -> Result<Vec<SharedRecord>, SharedError> {
        let mut by_key = BTreeMap::new();
        for (name, value, flags) in writes {
            SharedRecord::validate(name, value.unwrap_or_default())?;
            by_key.insert(SharedRecord::key_of(name)?, (value, flags));
        }
        readiness?;
        self.run_program::<SharedState, _>(now, |kernel| {
            kernel.check_writable().map_err(|_| SharedError::Leaving)?;
            let ProgramContext { cluster, state, .. } = kernel.context();
            let participant = state.as_mut().filter(|state| !state.is_leaving).ok_or(SharedError::Leaving)?;
            let writer = cluster.own_endpoint().name();
            let mut records = Vec::new();
            for (key, (value, flags)) in by_key {
                let previous = participant.newest(&key);
                if previous.is_some() || value.is_some() {
                    records.push(SharedRecord::new(key, value, flags, writer, previous, now.wall));
                }
            }
            participant.write(&records).map(|()| records)
        })
    }

    /// Deletes the shared keys under `prefix` as [one batch](Self::write_shared_batch), including those that are
    /// still being saved.
    ///
    /// # Errors
    /// Fails with any [`SharedError`], and then changes nothing.
    pub fn delete_shared_prefix(
        &mut self,
        now: Time,
        prefix: &str,
    ) -> Result<Vec<SharedRecord>, SharedError> {
        let staged = self.shared_state().ok_or(SharedError::Disabled)?.saves.staged.values();
        let staged = staged.filter(|record| record.name().starts_with(prefix));
        let existing = self.shared_records(prefix).filter(|record| !record.is_deleted());
        let names: BTreeSet<_> = existing.chain(staged).map(|record| record.name().to_owned()).collect();
        self.write_shared_batch(now, names.iter().map(|name| (name.as_str(), None, 0)))
    }

    /// Returns how far this node's write of `record` has come.
    #[must_use]
    pub fn shared_write_state(&self, record: &SharedRecord) -> SharedWriteState {
        self.shared_state()
            .map_or(SharedWriteState::Failed, |state| state.write_state(self.cluster(), record))
    }

    /// Returns whether another node, as a working keeper, now publishes `record` or one that beats it.
    #[must_use]
    pub fn is_shared_record_kept(&self, record: &SharedRecord) -> bool {
        self.shared_state().is_some_and(|state| state.is_kept_by_peer(self.cluster(), record))
    }

    /// Returns the newest record of the shared key `name`, which may be a tombstone.
    #[must_use]
    pub fn shared_record(&self, name: &str) -> Option<&SharedRecord> {
        self.shared_state()?.map.get(&SharedRecord::key_of(name).ok()?)
    }

    /// Returns the records whose names begin with `prefix`, sorted by name and including tombstones.
    pub fn shared_records(&self, prefix: &str) -> impl Iterator<Item = &SharedRecord> + use<'_> {
        let records = self.shared_state().map(|state| state.map.with_prefix(prefix));
        records.into_iter().flatten().map(|(record, _)| record)
    }

    /// Returns a number that rises whenever a key under `prefix` is created or deleted, or gets another value or
    /// other flags. It is 1 while no such key has a record. Each node counts for itself.
    #[must_use]
    pub fn shared_index(&self, prefix: &str) -> u64 {
        self.shared_state().map_or(0, |state| state.map.index_of_prefix(prefix))
    }

    /// Returns the [index](Self::shared_index) of the single key `name`.
    #[must_use]
    pub fn shared_key_index(&self, name: &str) -> u64 {
        let key = SharedRecord::key_of(name).ok();
        key.and_then(|key| self.shared_state()?.map.index_of_key(&key)).unwrap_or(UNWRITTEN_INDEX)
    }

    /// Returns whether this run of the node can have issued the [index](Self::shared_index) `index`.
    #[must_use]
    pub fn is_own_shared_index(&self, index: u64) -> bool {
        self.shared_state().is_some_and(|state| state.map.has_issued(index))
    }

    /// Returns the state of the shared keys, or `None` if this node does not take part.
    #[must_use]
    pub fn shared_status(&self) -> Option<SharedStatus> {
        let participant = self.shared_state()?;
        let survey = self.survey(participant);
        let mut keepers = participant.working_keepers.clone();
        if participant.publisher.is_sealed_as_ready() {
            keepers.push(self.cluster().local_id());
        }
        let needs_keepers = !participant.map.is_empty() && !survey.live.is_empty();
        let wanted_count = if needs_keepers { KEEPER_COUNT.min(survey.live.len() + 1) } else { 0 };
        Some(SharedStatus {
            not_ready: self.check_shared_ready().err(),
            is_holder: participant.readiness.is_holder(),
            index: self.shared_index(""),
            missing_copies: wanted_count.saturating_sub(keepers.len()),
            keepers: self.names_of(keepers),
            has_peers: participant.peers.values().any(|peer| peer.header.is_some()),
            has_live_peers: !survey.live.is_empty(),
            unconfirmed_writes: participant.unconfirmed_count(),
            size: participant.map.size,
            limit: participant.map.limit,
            is_overgrown: participant.map.is_overgrown(),
            is_disk_failing: participant.saves.is_failing(),
        })
    }

    /// Returns whether a record, the readiness or the state of a write may have changed since the last call.
    pub fn poll_shared_change(&mut self) -> bool {
        let state = self.program_context::<SharedState>().state;
        state.as_mut().is_some_and(|state| std::mem::take(&mut state.has_news))
    }

    /// Returns the keys that have got a new record since the last call, so that a driver can wake only their readers.
    pub fn poll_shared_updates(&mut self) -> Vec<SharedUpdate> {
        let Some(participant) = self.program_context::<SharedState>().state else { return Vec::new() };
        let updates = std::mem::take(&mut participant.map.updates);
        let to_update = |(key, is_content_changed)| {
            Some(SharedUpdate { record: participant.map.get(&key)?.clone(), is_content_changed })
        };
        updates.into_iter().filter_map(to_update).collect()
    }

    /// Returns records to save, if [`Config::durable`](crate::Config::durable) is set. Keep the greatest record of
    /// each name on disk, and report the result to [`handle_shared_saved`](Self::handle_shared_saved).
    #[must_use]
    pub fn poll_shared_save(&mut self) -> Option<Vec<SharedRecord>> {
        let ProgramContext { now, state, .. } = self.program_context::<SharedState>();
        let participant = state.as_mut()?;
        participant.saves.start(&participant.map, participant.readiness.is_holder(), now)
    }

    /// Reports whether the records from [`poll_shared_save`](Self::poll_shared_save) are on disk.
    pub fn handle_shared_saved(&mut self, now: Time, is_saved: bool) {
        self.run_program::<SharedState, _>(now, |kernel| {
            if let ProgramContext { config, state: Some(participant), .. } = kernel.context() {
                participant.on_save_finished(is_saved, now.moment + config.interval);
            }
        });
    }

    /// Refuses further shared writes, and publishes all that this node still owes. Call it before
    /// [`leave`](Self::leave), which erases all that this node publishes.
    ///
    /// Returns whether peers may still need records from this node. If so, give its writes time to reach them.
    pub fn begin_shared_handover(&mut self, now: Time) -> bool {
        self.run_program::<SharedState, _>(now, |kernel| {
            if let Some(participant) = kernel.context().state {
                participant.is_leaving = true;
                participant.reviewed_in = None;
            }
        });
        self.shared_state().is_some_and(|state| state.needs_handover(&self.survey(state), now.moment))
    }

    fn survey(&self, participant: &Participant) -> Survey<'_> {
        Survey::new(self.cluster(), &participant.peers, self.config().interval, self.join_stage(), false)
    }

    fn names_of(&self, ids: Vec<NodeId>) -> Vec<NodeName> {
        let endpoints = ids.into_iter().filter_map(|id| self.cluster().endpoint(id));
        let mut names: Vec<_> = endpoints.map(|endpoint| endpoint.name().clone()).collect();
        names.sort_unstable();
        names
    }
}

impl ProgramKernel<'_, SharedState> {
    /// Applies the rules if anything has changed or a round has passed, and publishes what is due.
    pub(crate) fn advance_shared_keys(&mut self) {
        let join_stage = self.join_stage();
        let ProgramContext { now, cluster, state: Some(participant), .. } = self.context() else { return };
        let circumstances =
            Circumstances { round: cluster.round(), live_count: cluster.live_members().len(), join_stage };
        let is_reviewed = participant.reviewed_in.replace(circumstances) == Some(circumstances);
        if is_reviewed && participant.next_deadline().is_none_or(|deadline| deadline > now) {
            return;
        }
        let has_rejected_owners = !participant.readiness.is_holder() && self.has_rejected_owners();
        if let ProgramContext { config, cluster, state: Some(participant), .. } = self.context() {
            let survey =
                Survey::new(cluster, &participant.peers, config.interval, join_stage, has_rejected_owners);
            participant.review(&survey, config, now);
        }
        self.publish_role();
        while self.publish_entries(|participant, own| participant.next_record_write(own, now)) {}
        self.publish_role();
    }

    fn publish_role(&mut self) {
        let now = self.now.moment;
        self.publish_entries(|participant, own| Some(participant.role_write(own, now)));
    }

    /// Makes the write that `build` returns, and returns whether there was one.
    fn publish_entries(
        &mut self,
        build: impl FnOnce(&mut Participant, &Replica) -> Option<WriteBatch>,
    ) -> bool {
        let is_writable = self.check_writable().is_ok();
        let ProgramContext { own_replica, state, .. } = self.context();
        let write = state.as_mut().filter(|_| is_writable).and_then(|state| build(state, own_replica));
        let Some(write) = write.filter(|write| !write.is_empty()) else { return false };
        self.write_paced(write);
        true
    }
}
