//! The model checker's owner, the one node that writes keys. Defines the actions that it can take, and the
//! history of its writes in each incarnation.
//!
//! The history is the ground truth against which the invariants check all replicas.

use tidings_core::internal::Replica;
use tidings_core::{Entry, Generation, Key, Moment, Value, Version};

use super::memoized_core::{MemoizedCore, ReplicaId};
use super::{Bounds, GcRaisePolicy};

/// The only two keys that the modelled owner writes.
pub(super) const KEYS: [&str; 2] = ["a", "b"];

/// The maximum number of incarnations whose history the model can hold.
pub(super) const MAX_INCARNATIONS: usize = 4;

/// An action that the modelled owner can take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OwnerAction {
    /// Changes one or both of the model's two keys under a new version.
    Write([Option<KeyChange>; 2]),
    /// Expires all of the owner's values that can expire.
    ExpireValues,
    /// Collects tombstones by raising `gc_version` to the given version. The collection itself uses up one
    /// new version.
    RaiseGcVersion(u8),
    /// Starts a new incarnation that keeps the current state. That happens after a restart from disk, or when
    /// a peer attributes a later generation to the owner.
    RestartWithState,
    /// Starts a new incarnation with an empty state.
    RestartWithoutState,
}

/// The change that a write makes to one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyChange {
    Put,
    /// Writes a value that can expire.
    PutExpiring,
    Delete,
}

/// The identity of a write. The model uses this id as the value that it writes, so no two writes have the
/// same value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct WriteId {
    /// The most recent generation in which the owner started with an empty state. Version numbers start again
    /// from zero in such a generation.
    pub last_empty_start_generation: u8,
    pub version: u8,
    pub key_index: u8,
    /// Whether the value can expire.
    pub can_expire: bool,
}

/// The state of the modelled owner: its own replica, and the write history of each incarnation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct ModelOwner {
    pub replica: ReplicaId,
    pub generation: u8,
    /// The number of versions used across all incarnations.
    versions_used: u8,
    incarnations: [ModelIncarnation; MAX_INCARNATIONS],
}

/// The write history of one incarnation, reduced to what the invariants need.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(super) struct ModelIncarnation {
    pub last_empty_start_generation: u8,
    pub max_version: u8,
    pub keys: [KeyHistory; 2],
    /// A bit set of the versions that changed both of the model's two keys.
    two_key_write_mask: u16,
}

/// The write history of one key within an incarnation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(super) struct KeyHistory {
    /// The version of the newest write, or 0 if the key was never written.
    pub latest_version: u8,
    /// A bit set of the versions that deleted the key.
    delete_version_mask: u16,
    /// A bit set of the versions that wrote a value that can expire.
    expiring_version_mask: u16,
}

impl WriteId {
    pub(super) fn to_value(self) -> Value {
        Value::from([self.last_empty_start_generation, self.version, self.key_index, self.can_expire.into()])
    }

    pub(super) fn from_value(value: &Value) -> Self {
        let [last_empty_start_generation, version, key_index, expiry_flag] = *value.as_bytes() else {
            panic!("the model wrote each value")
        };
        Self { last_empty_start_generation, version, key_index, can_expire: expiry_flag == 1 }
    }
}

impl ModelOwner {
    /// Creates an owner in its first incarnation, without any writes.
    pub(super) fn new(core: &mut MemoizedCore) -> Self {
        let incarnations = [
            ModelIncarnation { last_empty_start_generation: 1, ..ModelIncarnation::default() },
            ModelIncarnation::default(),
            ModelIncarnation::default(),
            ModelIncarnation::default(),
        ];
        Self {
            replica: core.intern_replica(Replica::new(Generation(1))),
            generation: 1,
            versions_used: 0,
            incarnations,
        }
    }

    /// Returns the history of the incarnation with `generation`, or `None` if the owner never had that
    /// generation.
    pub(super) fn incarnation(&self, generation: u8) -> Option<&ModelIncarnation> {
        let exists = (1..=self.generation).contains(&generation);
        exists.then(|| &self.incarnations[usize::from(generation) - 1])
    }

    /// Returns the owner without the history of past incarnations for which `is_referenced` returns false, so
    /// that equivalent model states compare equal. The current incarnation is always kept.
    pub(super) fn retain_incarnations(mut self, is_referenced: impl Fn(u8) -> bool) -> Self {
        for generation in 1..self.generation {
            if !is_referenced(generation) {
                self.incarnations[usize::from(generation) - 1] = ModelIncarnation::default();
            }
        }
        self
    }

    /// Returns every action that the owner can take within `bounds`, each with the resulting owner state.
    pub(super) fn possible_actions(
        &self,
        core: &mut MemoizedCore,
        bounds: Bounds,
    ) -> Vec<(OwnerAction, Self)> {
        let mut actions = Vec::new();
        if self.versions_used < bounds.versions {
            let changes = [None, Some(KeyChange::Put), Some(KeyChange::Delete), Some(KeyChange::PutExpiring)];
            let changes = &changes[..if bounds.expiry { 4 } else { 3 }];
            for &change_a in changes {
                for &change_b in changes {
                    if let Some(next) = self.with_write_applied(core, [change_a, change_b]) {
                        actions.push((OwnerAction::Write([change_a, change_b]), next));
                    }
                }
            }
            let own_replica = core.compact_replica(self.replica);
            let min_gc_version = match bounds.raises {
                GcRaisePolicy::ToNewest => own_replica.max_version.max(own_replica.gc_version + 1),
                GcRaisePolicy::ToAny => own_replica.gc_version + 1,
            };
            let gc_versions = min_gc_version..=own_replica.max_version;
            actions.extend(gc_versions.map(|gc_version| {
                (OwnerAction::RaiseGcVersion(gc_version), self.with_tombstones_collected(core, gc_version))
            }));
        }
        let replica = core.expire_values(self.replica).resulting_replica;
        if replica != self.replica {
            actions.push((OwnerAction::ExpireValues, Self { replica, ..*self }));
        }
        if self.generation < bounds.lives {
            actions.push((OwnerAction::RestartWithState, self.restart_with_saved_state(core)));
            actions.push((OwnerAction::RestartWithoutState, self.restart_without_saved_state(core)));
        }
        actions
    }

    /// Returns the owner's state after it writes `changes` as one version. Returns `None` if `changes` is
    /// empty, or deletes a key that has no value.
    fn with_write_applied(&self, core: &mut MemoizedCore, changes: [Option<KeyChange>; 2]) -> Option<Self> {
        let own_replica = core.replica(self.replica)?;
        let deletes_absent_key = |(key, change): (&str, Option<KeyChange>)| {
            change == Some(KeyChange::Delete)
                && own_replica.entry(key).is_none_or(|entry| entry.value.is_none())
        };
        if changes == [None, None] || KEYS.into_iter().zip(changes).any(deletes_absent_key) {
            return None;
        }
        let mut next = *self;
        let version = next.allocate_version();
        let incarnation = next.current_incarnation_mut();
        let mut entries: Vec<_> =
            own_replica.entries().map(|(key, entry)| (key.clone(), entry.clone())).collect();
        for (key_index, change) in (0_u8..).zip(changes) {
            let Some(change) = change else { continue };
            let history = &mut incarnation.keys[usize::from(key_index)];
            history.latest_version = version;
            history.delete_version_mask |= u16::from(change == KeyChange::Delete) << version;
            history.expiring_version_mask |= u16::from(change == KeyChange::PutExpiring) << version;
            let tag = WriteId {
                last_empty_start_generation: incarnation.last_empty_start_generation,
                version,
                key_index,
                can_expire: change == KeyChange::PutExpiring,
            };
            let value = (change != KeyChange::Delete).then(|| tag.to_value());
            let expires = if tag.can_expire { MemoizedCore::EXPIRY_TIME } else { Moment::NEVER };
            let key = Key::new(KEYS[usize::from(key_index)]).expect("it is a key");
            entries.retain(|(existing_key, _)| *existing_key != key);
            entries.push((key, Entry { expires, ..Entry::new(value, Version(version.into())) }));
        }
        incarnation.two_key_write_mask |= u16::from(changes.iter().all(Option::is_some)) << version;
        let generation = own_replica.generation();
        let gc_version = own_replica.gc_version();
        next.replica =
            core.intern_replica(Replica::restored(generation, Version(version.into()), gc_version, entries));
        Some(next)
    }

    fn with_tombstones_collected(&self, core: &mut MemoizedCore, gc_version: u8) -> Self {
        let mut next = *self;
        let version = Version(next.allocate_version().into());
        let own_replica = core.replica(self.replica).expect("the owner knows itself");
        let entries: Vec<_> =
            own_replica.entries().map(|(key, entry)| (key.clone(), entry.clone())).collect();
        let collected_replica =
            Replica::restored(own_replica.generation(), version, Version(gc_version.into()), entries);
        next.replica = core.intern_replica(collected_replica);
        next
    }

    fn restart_with_saved_state(&self, core: &mut MemoizedCore) -> Self {
        let mut next = *self;
        next.generation += 1;
        let own_replica = core.compact_replica(self.replica);
        let mut incarnation = self.incarnations[usize::from(self.generation) - 1];
        // An expired value counts as deleted, because no replica of the new incarnation ever held it.
        for (entry, history) in own_replica.keys.iter().zip(&mut incarnation.keys) {
            history.delete_version_mask |=
                u16::from(entry.visible_version().is_none() && history.latest_version > 0)
                    << history.latest_version;
        }
        next.incarnations[usize::from(self.generation)] = incarnation;
        let replica = core.replica(self.replica).expect("the owner knows itself");
        let visible_entries = replica.entries().filter(|(_, entry)| entry.value.is_some());
        let visible_entries: Vec<_> =
            visible_entries.map(|(key, entry)| (key.clone(), entry.clone())).collect();
        let generation = Generation(next.generation.into());
        next.replica = core.intern_replica(Replica::restored(
            generation,
            replica.max_version(),
            replica.max_version(),
            visible_entries,
        ));
        next
    }

    fn restart_without_saved_state(&self, core: &mut MemoizedCore) -> Self {
        let mut next = *self;
        next.generation += 1;
        *next.current_incarnation_mut() =
            ModelIncarnation { last_empty_start_generation: next.generation, ..ModelIncarnation::default() };
        next.replica = core.intern_replica(Replica::new(Generation(next.generation.into())));
        next
    }

    fn allocate_version(&mut self) -> u8 {
        self.versions_used += 1;
        self.current_incarnation_mut().max_version += 1;
        self.current_incarnation_mut().max_version
    }

    fn current_incarnation_mut(&mut self) -> &mut ModelIncarnation {
        &mut self.incarnations[usize::from(self.generation) - 1]
    }
}

impl ModelIncarnation {
    /// Returns whether the write at `version` changed both of the model's two keys.
    pub(super) fn wrote_both_keys_at(&self, version: u8) -> bool {
        self.two_key_write_mask >> version & 1 == 1
    }
}

impl KeyHistory {
    /// Returns whether the write at `version` deleted the key.
    pub(super) fn was_deleted_at(&self, version: u8) -> bool {
        self.delete_version_mask >> version & 1 == 1
    }

    /// Returns whether the write at `version` set a value that can expire.
    pub(super) fn can_expire_at(&self, version: u8) -> bool {
        self.expiring_version_mask >> version & 1 == 1
    }

    /// Returns whether the value written at `version` may be missing from a replica that has all versions up
    /// to `through`. That is the case if the value can expire, was later deleted, or was later overwritten by
    /// a value that can expire.
    pub(super) fn may_value_be_missing(&self, version: u8, through: u8) -> bool {
        self.can_expire_at(version)
            || (version + 1..=through)
                .any(|version| self.was_deleted_at(version) || self.can_expire_at(version))
    }
}
