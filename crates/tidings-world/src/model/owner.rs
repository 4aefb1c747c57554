//! The owner: what it can do, and the memory of what it wrote in each of its incarnations.

use tidings_core::{Entry, Generation, Key, Moment, Replica, Value, Version};

use super::memoized_core::{MemoizedCore, ReplicaId};
use super::{Bounds, GcRaisePolicy};

/// All keys.
pub(super) const KEYS: [&str; 2] = ["a", "b"];

/// The most lives that are remembered.
pub(super) const MAX_INCARNATIONS: usize = 4;

/// Something that the owner does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OwnerAction {
    /// Takes a version that changes one key or both.
    Write([Option<KeyChange>; 2]),
    /// Lets all its values expire that can.
    ExpireValues,
    /// Takes a version that raises `gc_version` to this one.
    RaiseGcVersion(u8),
    /// Begins a new life with all that it has: from the disk, or because another node claimed a later life.
    RestartWithState,
    /// Begins a new life with nothing.
    RestartEmpty,
}

/// What a write does to a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyChange {
    Put,
    /// Writes a value that can expire.
    PutExpiring,
    Delete,
}

/// The write that a value comes from. The value says it itself, so no two writes have the same value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct WriteTag {
    /// The life in which the count of versions began.
    pub origin_generation: u8,
    pub version: u8,
    pub key_index: u8,
    /// Whether the value can expire.
    pub can_expire: bool,
}

/// The owner, and all that the search remembers of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct ModelOwner {
    pub replica: ReplicaId,
    pub generation: u8,
    /// How many versions were taken in all lives.
    versions_used: u8,
    incarnations: [ModelIncarnation; MAX_INCARNATIONS],
}

/// What was written in one life, as far as later states depend on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(super) struct ModelIncarnation {
    pub origin_generation: u8,
    pub max_version: u8,
    pub keys: [KeyHistory; 2],
    /// The versions that changed both keys, one bit each.
    both_key_versions: u16,
}

/// What was written under one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(super) struct KeyHistory {
    /// The version of the newest write. 0 if there is none.
    pub latest_version: u8,
    /// The versions that deleted the key, and those whose values can expire, one bit each.
    delete_versions: u16,
    expiring_versions: u16,
}

impl WriteTag {
    pub(super) fn to_value(self) -> Value {
        Value::from([self.origin_generation, self.version, self.key_index, self.can_expire.into()])
    }

    pub(super) fn from_value(value: &Value) -> Self {
        let [era, version, key, mortal] = *value.as_bytes() else { panic!("the model wrote each value") };
        Self { origin_generation: era, version, key_index: key, can_expire: mortal == 1 }
    }
}

impl ModelOwner {
    /// An owner in its first life, which has done nothing yet.
    pub(super) fn new(real: &mut MemoizedCore) -> Self {
        let lives = [
            ModelIncarnation { origin_generation: 1, ..ModelIncarnation::default() },
            ModelIncarnation::default(),
            ModelIncarnation::default(),
            ModelIncarnation::default(),
        ];
        Self {
            replica: real.intern_replica(Replica::new(Generation(1))),
            generation: 1,
            versions_used: 0,
            incarnations: lives,
        }
    }

    /// What was written in the life of this generation. `None` if there was no such life.
    pub(super) fn incarnation(&self, generation: u8) -> Option<&ModelIncarnation> {
        let known = (1..=self.generation).contains(&generation);
        known.then(|| &self.incarnations[usize::from(generation) - 1])
    }

    /// The same owner without the memory of lives that no replica and no delta is of. It keeps the present life, and
    /// those for which `generations` is true.
    pub(super) fn retain_incarnations(mut self, generations: impl Fn(u8) -> bool) -> Self {
        for generation in 1..self.generation {
            if !generations(generation) {
                self.incarnations[usize::from(generation) - 1] = ModelIncarnation::default();
            }
        }
        self
    }

    /// All that the owner can do next, each with the owner after it.
    pub(super) fn possible_actions(
        &self,
        real: &mut MemoizedCore,
        bounds: Bounds,
    ) -> Vec<(OwnerAction, Self)> {
        let mut deeds = Vec::new();
        if self.versions_used < bounds.versions {
            let changes = [None, Some(KeyChange::Put), Some(KeyChange::Delete), Some(KeyChange::PutExpiring)];
            let changes = &changes[..if bounds.expiry { 4 } else { 3 }];
            for &a in changes {
                for &b in changes {
                    deeds.extend(
                        self.after_write(real, [a, b]).map(|next| (OwnerAction::Write([a, b]), next)),
                    );
                }
            }
            let own = real.compact_replica(self.replica);
            let least = match bounds.raises {
                GcRaisePolicy::ToNewest => own.max_version.max(own.gc_version + 1),
                GcRaisePolicy::ToAny => own.gc_version + 1,
            };
            let raises = least..=own.max_version;
            deeds.extend(raises.map(|gc| (OwnerAction::RaiseGcVersion(gc), self.after_gc_raise(real, gc))));
        }
        let replica = real.expire_values(self.replica).replica_after;
        if replica != self.replica {
            deeds.push((OwnerAction::ExpireValues, Self { replica, ..*self }));
        }
        if self.generation < bounds.lives {
            deeds.push((OwnerAction::RestartWithState, self.after_restart_with_state(real)));
            deeds.push((OwnerAction::RestartEmpty, self.after_empty_restart(real)));
        }
        deeds
    }

    /// Writes `changes` as one version. `None` if they change nothing, or delete a key that is not there.
    fn after_write(&self, real: &mut MemoizedCore, changes: [Option<KeyChange>; 2]) -> Option<Self> {
        let own = real.replica(self.replica)?;
        let absent = |(key, change): (&str, Option<KeyChange>)| {
            change == Some(KeyChange::Delete) && own.entry(key).is_none_or(|entry| entry.value.is_none())
        };
        if changes == [None, None] || KEYS.into_iter().zip(changes).any(absent) {
            return None;
        }
        let mut next = *self;
        let version = next.allocate_version();
        let life = next.current_incarnation_mut();
        let mut entries: Vec<_> = own.entries().map(|(key, entry)| (key.clone(), entry.clone())).collect();
        for (key, change) in (0_u8..).zip(changes) {
            let Some(change) = change else { continue };
            let written = &mut life.keys[usize::from(key)];
            written.latest_version = version;
            written.delete_versions |= u16::from(change == KeyChange::Delete) << version;
            written.expiring_versions |= u16::from(change == KeyChange::PutExpiring) << version;
            let mark = WriteTag {
                origin_generation: life.origin_generation,
                version,
                key_index: key,
                can_expire: change == KeyChange::PutExpiring,
            };
            let value = (change != KeyChange::Delete).then(|| mark.to_value());
            let expires = if mark.can_expire { MemoizedCore::EXPIRY_TIME } else { Moment::NEVER };
            let key = Key::new(KEYS[usize::from(key)]).expect("it is a key");
            entries.retain(|(other, _)| *other != key);
            entries.push((key, Entry { expires, ..Entry::new(value, Version(version.into())) }));
        }
        life.both_key_versions |= u16::from(changes.iter().all(Option::is_some)) << version;
        let generation = own.generation();
        let gc = own.gc_version();
        next.replica =
            real.intern_replica(Replica::restored(generation, Version(version.into()), gc, entries));
        Some(next)
    }

    fn after_gc_raise(&self, real: &mut MemoizedCore, gc: u8) -> Self {
        let mut next = *self;
        let version = Version(next.allocate_version().into());
        let own = real.replica(self.replica).expect("the owner knows itself");
        let entries: Vec<_> = own.entries().map(|(key, entry)| (key.clone(), entry.clone())).collect();
        let raised = Replica::restored(own.generation(), version, Version(gc.into()), entries);
        next.replica = real.intern_replica(raised);
        next
    }

    fn after_restart_with_state(&self, real: &mut MemoizedCore) -> Self {
        let mut next = *self;
        next.generation += 1;
        let own = real.compact_replica(self.replica);
        let mut life = self.incarnations[usize::from(self.generation) - 1];
        // An expired value counts as deleted, since no replica of the new life ever had it.
        for (held, written) in own.keys.iter().zip(&mut life.keys) {
            written.delete_versions |=
                u16::from(held.visible_version().is_none() && written.latest_version > 0)
                    << written.latest_version;
        }
        next.incarnations[usize::from(self.generation)] = life;
        let replica = real.replica(self.replica).expect("the owner knows itself");
        let shown = replica.entries().filter(|(_, entry)| entry.value.is_some());
        let shown: Vec<_> = shown.map(|(key, entry)| (key.clone(), entry.clone())).collect();
        let generation = Generation(next.generation.into());
        next.replica =
            real.intern_replica(Replica::restored(generation, replica.max_version(), Version(0), shown));
        next
    }

    fn after_empty_restart(&self, real: &mut MemoizedCore) -> Self {
        let mut next = *self;
        next.generation += 1;
        *next.current_incarnation_mut() =
            ModelIncarnation { origin_generation: next.generation, ..ModelIncarnation::default() };
        next.replica = real.intern_replica(Replica::new(Generation(next.generation.into())));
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
    /// Whether `version` changed both keys.
    pub(super) fn wrote_both_keys_at(&self, version: u8) -> bool {
        self.both_key_versions >> version & 1 == 1
    }
}

impl KeyHistory {
    /// Whether `version` deleted the key.
    pub(super) fn was_deleted_at(&self, version: u8) -> bool {
        self.delete_versions >> version & 1 == 1
    }

    /// Whether `version` wrote a value that can expire.
    pub(super) fn can_expire_at(&self, version: u8) -> bool {
        self.expiring_versions >> version & 1 == 1
    }

    /// Whether the value that was written as `version` may be gone at a replica that knows everything up to `through`.
    /// It can expire, it was deleted since, or it was written again with a value that can expire.
    pub(super) fn may_be_gone(&self, version: u8, through: u8) -> bool {
        self.can_expire_at(version)
            || (version + 1..=through)
                .any(|version| self.was_deleted_at(version) || self.can_expire_at(version))
    }
}
