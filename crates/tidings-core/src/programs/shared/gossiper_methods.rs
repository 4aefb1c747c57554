//! The public methods that enable, read and save the shared keys.

use super::merges::Origin;
use super::readiness::Doubt;
use super::survey::Survey;
use super::{Participant, SharedHistory, SharedSave, SharedState, SharedStatus, SharedUpdate};
use crate::gossiper::Gossiper;
use crate::gossiper::program_kernel::ProgramContext;
use crate::protocol::lifecycle::join_progress::JoinStage;
use crate::types::node_name::{NodeId, NodeName};
use crate::types::shared::entry::SharedEntry;
use crate::types::shared::error::SharedError;
use crate::types::shared::store::{SharedStore, StoreUsage};
use crate::types::snapshot::MemberState;
use crate::types::state_size::StateSize;
use crate::types::time::Time;

/// The number of copies that a cluster should have, if it has that many participants.
const WANTED_COPIES: usize = 3;

/// # Shared keys
///
/// Any node that takes part may [write](#writing-shared-keys) a shared key, and the key outlives its writer. Of two
/// concurrent writes, one silently loses. Other nodes only relay recent writes.
///
/// The [store](Self::shared_store) holds whatever this node has, so call
/// [`check_shared_ready`](Self::check_shared_ready) before you conclude that a key does not exist.
impl Gossiper {
    /// Makes this node take part in the shared keys. Call it once, before the node handles any message.
    ///
    /// `saved` is what earlier incarnations have [saved](Self::poll_shared_save). Pass `None` if they saved
    /// something that cannot be loaded. The node then never assumes that the store is empty.
    pub fn enable_shared_keys(&mut self, now: Time, saved: Option<SharedStore>) {
        self.run_program::<SharedState, _>(now, |kernel| {
            let ProgramContext { config, rng, cluster, state, .. } = kernel.context();
            state.get_or_insert_with(|| {
                Box::new(Participant::new(config, cluster.local_id(), saved, rng.next_u64(), now))
            });
            kernel.publish_role();
        });
    }

    /// Merges `entries` that another node of this cluster has saved, as if this node had loaded them at its start.
    /// They keep their stamps, so they lose to newer writes. Many entries [take time](Self::is_merging_shared).
    pub fn merge_saved_shared(&mut self, now: Time, entries: Vec<SharedEntry>) {
        self.run_program::<SharedState, _>(now, |kernel| {
            if let Some(participant) = kernel.context().state
                && entries.iter().any(|entry| entry.is_plausible(now.wall))
            {
                participant.readiness.on_saved_map();
                participant.anti_entropy.has_change_to_announce = true;
                participant.merges.push(entries, Origin::Other);
            }
        });
    }

    /// Tells this node that an earlier run, or another node of its machine, has
    /// [known the store to be empty](Self::is_shared_store_known_empty). That counts like a saved store.
    pub fn load_empty_shared_store(&mut self, now: Time) {
        self.run_program::<SharedState, _>(now, |kernel| {
            if let Some(participant) = kernel.context().state {
                participant.readiness.is_known_empty = true;
                participant.reviewed_in = None;
            }
        });
    }

    /// Returns whether this node has agreed with a peer that no shared key exists, and has not heard of one since. The
    /// driver saves this, because an empty store has no files.
    #[must_use]
    pub fn is_shared_store_known_empty(&self) -> bool {
        self.shared_state().is_some_and(|participant| participant.readiness.is_known_empty)
    }

    /// Returns whether this node has only a damaged store or a part of one, and so waits for a copy or a restore.
    #[must_use]
    pub fn has_partial_shared_store(&self) -> bool {
        self.shared_state().is_some_and(|participant| participant.readiness.has_lost_map())
    }

    /// Returns whether entries have arrived that are not in the store yet.
    #[must_use]
    pub fn is_merging_shared(&self) -> bool {
        self.shared_state().is_some_and(|participant| !participant.merges.is_idle())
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
    /// [`SharedError::Overgrown`], [`SharedError::SilentSeeds`], [`SharedError::NotReady`] or [`SharedError::Leaving`].
    pub fn check_shared_ready(&self) -> Result<(), SharedError> {
        let participant = self.shared_state().ok_or(SharedError::Disabled)?;
        // A node that has left reviews nothing, so it would miss that the last message has named a holder.
        if self.has_left() && !participant.readiness.is_holder() {
            return Err(SharedError::Leaving);
        }
        if participant.readiness.is_ready() {
            return Ok(());
        }
        if self.join_stage() == JoinStage::Joining {
            return Err(SharedError::NotJoined);
        }
        if self.join_stage() != JoinStage::Synced && participant.readiness.founder_waits_until.is_some() {
            return Err(SharedError::Founding);
        }
        if participant.is_overgrown() {
            return Err(SharedError::Overgrown);
        }
        if participant.readiness.doubt == Some(Doubt::SilentSeeds) {
            let seeds = participant.readiness.silent_seeds.clone().unwrap_or_default();
            return Err(SharedError::SilentSeeds { seeds });
        }
        let mut awaited = self.names_of(Survey::new(self.cluster(), &participant.peers).awaited_nodes());
        if awaited.is_empty() {
            awaited.extend(self.rejected_owners().into_iter().map(|owner| owner.name));
        }
        Err(SharedError::NotReady { awaited })
    }

    /// Returns the shared keys that this node has, or `None` if it does not take part.
    #[must_use]
    pub fn shared_store(&self) -> Option<&SharedStore> {
        self.shared_state().map(|participant| &participant.store)
    }

    /// Returns whether this node lacks the writes of a live peer, for which its store has no room.
    #[must_use]
    pub fn is_shared_store_overgrown(&self) -> bool {
        self.shared_state().is_some_and(Participant::is_overgrown)
    }

    /// Returns the latest changes that this node has seen. It misses a write that was overwritten before it arrived.
    #[must_use]
    pub fn shared_history(&self) -> SharedHistory {
        self.shared_state().map(|participant| participant.merges.history.snapshot()).unwrap_or_default()
    }

    /// Returns the state of the shared keys, or `None` if this node does not take part.
    #[must_use]
    pub fn shared_status(&self) -> Option<SharedStatus> {
        let participant = self.shared_state()?;
        let survey = Survey::new(self.cluster(), &participant.peers);
        let own = (self.cluster().local_id(), participant.header());
        let headers = survey.live.iter().map(|peer| (peer.id, peer.header)).chain([own]);
        let mut ranks: Vec<_> =
            headers.filter(|(_, header)| header.can_confirm()).map(|(id, header)| header.rank(id)).collect();
        ranks.sort_unstable();
        let keepers: Vec<_> = ranks.into_iter().map(|(_, id)| id).take(WANTED_COPIES).collect();
        let needs_copies = !participant.store.is_empty() && !survey.live.is_empty();
        let wanted_count = if needs_copies { WANTED_COPIES.min(survey.live.len() + 1) } else { 0 };
        let usage = participant.store.usage();
        Some(SharedStatus {
            not_ready: self.check_shared_ready().err(),
            is_holder: participant.readiness.is_holder(),
            index: participant.store.prefix_index(""),
            missing_copies: wanted_count.saturating_sub(keepers.len()),
            keepers: self.names_of(keepers),
            has_peers: participant.peers.values().any(|peer| peer.header.is_some()),
            has_live_peers: survey.live.iter().any(|peer| participant.survey.is_second_copy(peer)),
            unconfirmed_writes: participant.unconfirmed_count(),
            size: to_size(usage),
            limit: to_size(StoreUsage::LIMIT),
            names: usage.names.cast_unsigned(),
            max_names: StoreUsage::LIMIT.names.cast_unsigned(),
            is_overgrown: participant.is_overgrown(),
            is_disk_failing: participant.saves.is_failing(),
        })
    }

    /// Returns whether the store, the readiness or the state of a write may have changed since the last call.
    pub fn poll_shared_change(&mut self) -> bool {
        let state = self.program_context::<SharedState>().state;
        state.as_mut().is_some_and(|state| std::mem::take(&mut state.has_news))
    }

    /// Returns the records that have entered the store since the last call, so that a driver can wake only their
    /// readers. Returns `None` if any key may have changed, for example after a large merge.
    pub fn poll_shared_updates(&mut self) -> Option<Vec<SharedUpdate>> {
        let state = self.program_context::<SharedState>().state;
        state.as_mut().map_or(Some(Vec::new()), |participant| participant.merges.take_updates())
    }

    /// Returns what to save, if [`Config::durable`](crate::Config::durable) is set. Report the result to
    /// [`handle_shared_saved`](Self::handle_shared_saved).
    #[must_use]
    pub fn poll_shared_save(&mut self) -> Option<SharedSave> {
        let ProgramContext { now, state, .. } = self.program_context::<SharedState>();
        // During a merge, the store can lack writes that are already on disk.
        let participant = state.as_mut().filter(|participant| participant.merges.is_idle())?;
        participant.saves.start(participant.readiness.is_holder().then_some(&participant.store), now)
    }

    /// Returns a store that has all that this node has saved and that may be saved, unless that is just changing. A
    /// driver can write it again if its files are lost.
    #[must_use]
    pub fn savable_shared_store(&self) -> Option<SharedStore> {
        let participant =
            self.shared_state().filter(|state| state.merges.is_idle() && !state.saves.is_running())?;
        Some(if participant.readiness.is_holder() {
            participant.store.clone()
        } else {
            SharedStore::default()
        })
    }

    /// Returns a mark of all that the store has now, or `None` if this node does not save it.
    #[must_use]
    pub fn shared_save_mark(&self) -> Option<u64> {
        let participant = self.shared_state()?;
        (participant.saves.has_disk && participant.readiness.is_holder()).then(|| participant.saves.mark())
    }

    /// Returns whether the disk has all that `mark` stands for, or `None` while a working disk has yet to save it.
    #[must_use]
    pub fn shared_save_outcome(&self, mark: u64) -> Option<bool> {
        match self.shared_state().filter(|participant| !participant.saves.is_failing()) {
            Some(participant) => participant.saves.has_saved(mark).then_some(true),
            None => Some(false),
        }
    }

    /// Reports whether the save from [`poll_shared_save`](Self::poll_shared_save) has succeeded.
    pub fn handle_shared_saved(&mut self, now: Time, is_saved: bool) {
        self.run_program::<SharedState, _>(now, |kernel| {
            if let ProgramContext { config, state: Some(participant), .. } = kernel.context() {
                participant.on_save_finished(is_saved, now.moment + config.interval);
            }
        });
    }

    fn names_of(&self, ids: Vec<NodeId>) -> Vec<NodeName> {
        let endpoints = ids.into_iter().filter_map(|id| self.cluster().endpoint(id));
        let mut names: Vec<_> = endpoints.map(|endpoint| endpoint.name().clone()).collect();
        names.sort_unstable();
        names
    }
}

fn to_size(usage: StoreUsage) -> StateSize {
    StateSize { keys: usage.keys.cast_unsigned(), bytes: usage.bytes.cast_unsigned() }
}
