//! The invariants of the model checker, which compare replicas with the owner's true write history and with
//! each other.
//!
//! The search runs these checks on every state and on every transition that changes a replica.

use super::Invariant;
use super::key_owner::{KEYS, ModelIncarnation, ModelOwner};
use super::memoized_core::{CompactKeyEntry, CompactReplica};

/// A violated invariant, with a description of the violation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct InvariantViolation {
    pub invariant: Invariant,
    pub description: String,
}

impl InvariantViolation {
    /// Creates a violation that can be detected without comparing against the owner's write history, such as
    /// a panic in the protocol core.
    pub(super) fn from_core_failure(invariant: Invariant) -> Self {
        let description = match invariant {
            Invariant::NoPanic => "the protocol code panicked",
            Invariant::Growth => "a version decreased, or the replica changed although no delta was applied",
            Invariant::Told => "the reported changes differ from the changes that were made",
            Invariant::NoInvention
            | Invariant::OneMeaning
            | Invariant::NoResurrection
            | Invariant::Kept
            | Invariant::OnlyDeleted
            | Invariant::Together
            | Invariant::Settles => "the protocol code violated the invariant",
        };
        new_violation(invariant, format!("in the last step, {description}"))
    }
}

fn new_violation(invariant: Invariant, description: String) -> InvariantViolation {
    InvariantViolation { invariant, description }
}

/// Checks one replica against the write history of `owner`.
pub(super) fn check_replica(owner: &ModelOwner, replica: &CompactReplica) -> Result<(), InvariantViolation> {
    if *replica == CompactReplica::default() {
        return Ok(());
    }
    let Some(incarnation) = owner.incarnation(replica.generation) else {
        return Err(new_violation(
            Invariant::NoInvention,
            format!("the owner never had generation {}", replica.generation),
        ));
    };
    for (key_index, key_name) in KEYS.iter().enumerate() {
        check_entry_was_written(incarnation, key_index, replica).map_err(|description| {
            new_violation(Invariant::NoInvention, format!("{key_name} is {description}"))
        })?;
    }
    check_write_atomicity(incarnation, replica)?;
    for (key_index, key_name) in KEYS.iter().enumerate() {
        check_latest_write_visible(incarnation, key_index, replica).map_err(|(invariant, description)| {
            new_violation(invariant, format!("{key_name} {description}"))
        })?;
    }
    Ok(())
}

fn check_entry_was_written(
    incarnation: &ModelIncarnation,
    key_index: usize,
    replica: &CompactReplica,
) -> Result<(), &'static str> {
    let entry = replica.keys[key_index];
    match entry {
        CompactKeyEntry::Absent => Ok(()),
        CompactKeyEntry::Tombstone(version) if incarnation.keys[key_index].was_deleted_at(version) => Ok(()),
        CompactKeyEntry::Tombstone(version) if incarnation.keys[key_index].can_expire_at(version) => Ok(()),
        CompactKeyEntry::Tombstone(_) => Err("a tombstone for a delete that never happened"),
        CompactKeyEntry::Value(version, tag) => {
            let matches_history = tag.last_empty_start_generation == incarnation.last_empty_start_generation
                && tag.version == version
                && usize::from(tag.key_index) == key_index
                && tag.can_expire == incarnation.keys[key_index].can_expire_at(version)
                && version <= incarnation.max_version;
            if matches_history { Ok(()) } else { Err("a value that the owner never wrote") }
        }
    }
}

fn check_latest_write_visible(
    incarnation: &ModelIncarnation,
    key_index: usize,
    replica: &CompactReplica,
) -> Result<(), (Invariant, &'static str)> {
    let entry = replica.keys[key_index];
    let history = incarnation.keys[key_index];
    if entry.version().is_some_and(|version| version > replica.max_version) {
        return Err((Invariant::Kept, "has a version above the replica's highest version"));
    }
    if history.latest_version == 0 || history.latest_version > replica.max_version {
        return Ok(());
    }
    if history.was_deleted_at(history.latest_version) {
        let is_visible = entry.visible_version().is_some();
        return if is_visible {
            Err((Invariant::NoResurrection, "is visible although it was deleted"))
        } else {
            Ok(())
        };
    }
    let has_expired = history.can_expire_at(history.latest_version)
        && match entry {
            CompactKeyEntry::Absent => history.latest_version <= replica.gc_version,
            CompactKeyEntry::Tombstone(version) => version == history.latest_version,
            CompactKeyEntry::Value(..) => false,
        };
    let is_correct = entry.visible_version() == Some(history.latest_version) || has_expired;
    if is_correct {
        Ok(())
    } else {
        Err((Invariant::Kept, "does not show its newest write, although the replica covers that version"))
    }
}

/// Checks that a write to both of the model's two keys is applied atomically. A replica that shows the write
/// for one key must also show it for the second key, unless the second key's value has since expired, or was
/// overwritten or deleted.
fn check_write_atomicity(
    incarnation: &ModelIncarnation,
    replica: &CompactReplica,
) -> Result<(), InvariantViolation> {
    for (key_index, entry) in replica.keys.iter().enumerate() {
        let Some(version) = entry.version().filter(|version| incarnation.wrote_both_keys_at(*version)) else {
            continue;
        };
        let history = incarnation.keys[1 - key_index];
        let sibling_entry = replica.keys[1 - key_index];
        let may_be_absent = history.was_deleted_at(version) || history.can_expire_at(version);
        let is_legitimately_absent = may_be_absent && sibling_entry == CompactKeyEntry::Absent;
        if history.latest_version == version
            && sibling_entry.version() != Some(version)
            && !is_legitimately_absent
        {
            let description = format!(
                "{} is present at version {version}, but {} from the same write is missing",
                KEYS[key_index],
                KEYS[1 - key_index]
            );
            return Err(new_violation(Invariant::Together, description));
        }
    }
    Ok(())
}

/// Checks that two replicas of the same incarnation do not hold different entries under the same version.
pub(super) fn check_replicas_agree(
    first: &CompactReplica,
    second: &CompactReplica,
) -> Result<(), InvariantViolation> {
    if first.generation != second.generation {
        return Ok(());
    }
    for (key_index, key_name) in KEYS.iter().enumerate() {
        let first_entry = first.keys[key_index];
        let second_entry = second.keys[key_index];
        let can_expire =
            |entry: CompactKeyEntry| matches!(entry, CompactKeyEntry::Value(_, tag) if tag.can_expire);
        let has_expired = first_entry.visible_version().is_none() && can_expire(second_entry)
            || second_entry.visible_version().is_none() && can_expire(first_entry);
        if first_entry.version().is_some()
            && first_entry.version() == second_entry.version()
            && first_entry != second_entry
            && !has_expired
        {
            let description = format!("{key_name} has two different values at the same version");
            return Err(new_violation(Invariant::OneMeaning, description));
        }
    }
    Ok(())
}

/// Checks that no visible key disappears between the `old` and `new` state of a replica, unless it was
/// deleted, has expired, or the owner restarted without its state. If `may_hide` is true, an overwritten key may
/// also disappear until its new value arrives.
pub(super) fn check_no_key_lost(
    owner: &ModelOwner,
    old: &CompactReplica,
    new: &CompactReplica,
    may_hide: bool,
) -> Result<(), InvariantViolation> {
    let Some(incarnation) = owner.incarnation(new.generation) else { return Ok(()) };
    for (key_index, key_name) in KEYS.iter().enumerate() {
        let CompactKeyEntry::Value(old_version, write) = old.keys[key_index] else { continue };
        if write.last_empty_start_generation != incarnation.last_empty_start_generation {
            continue;
        }
        let new_version = new.keys[key_index].visible_version();
        let is_hidden = may_hide && incarnation.keys[key_index].latest_version > new.max_version;
        if new_version.is_none()
            && !is_hidden
            && !incarnation.keys[key_index].may_value_be_missing(old_version, new.max_version)
        {
            let description = format!("{key_name} was visible and disappeared without a delete");
            return Err(new_violation(Invariant::OnlyDeleted, description));
        }
    }
    Ok(())
}
