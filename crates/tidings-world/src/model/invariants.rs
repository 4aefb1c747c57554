//! What has to hold in every state and at every step, given what the owner wrote.

use super::Invariant;
use super::memoized_core::{CompactEntry, CompactReplica};
use super::owner::{KEYS, ModelIncarnation, ModelOwner};

/// A broken promise, and what is wrong.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct InvariantViolation {
    pub invariant: Invariant,
    pub description: String,
}

impl InvariantViolation {
    /// A fault of the real code in a step, whatever the owner wrote.
    pub(super) fn from_core_failure(promise: Invariant) -> Self {
        let what = match promise {
            Invariant::NoPanic => "the code panics",
            Invariant::Growth => "something fell, or moved when nothing was taken",
            Invariant::Told => "other changes are told than those that were made",
            Invariant::NoInvention
            | Invariant::OneMeaning
            | Invariant::NoResurrection
            | Invariant::Kept
            | Invariant::OnlyDeleted
            | Invariant::Together
            | Invariant::Settles => "the code is wrong",
        };
        new_violation(promise, format!("in the last step, {what}"))
    }
}

fn new_violation(promise: Invariant, what: String) -> InvariantViolation {
    InvariantViolation { invariant: promise, description: what }
}

/// Compares one replica with what `owner` wrote.
pub(super) fn check_replica(owner: &ModelOwner, view: &CompactReplica) -> Result<(), InvariantViolation> {
    if *view == CompactReplica::default() {
        return Ok(());
    }
    let Some(life) = owner.incarnation(view.generation) else {
        return Err(new_violation(Invariant::NoInvention, format!("there was no life {}", view.generation)));
    };
    for (place, name) in KEYS.iter().enumerate() {
        check_entry_was_written(life, place, view)
            .map_err(|what| new_violation(Invariant::NoInvention, format!("{name} is {what}")))?;
    }
    check_write_atomicity(life, view)?;
    for (place, name) in KEYS.iter().enumerate() {
        check_latest_write_visible(life, place, view)
            .map_err(|(promise, what)| new_violation(promise, format!("{name} {what}")))?;
    }
    Ok(())
}

fn check_entry_was_written(
    life: &ModelIncarnation,
    place: usize,
    view: &CompactReplica,
) -> Result<(), &'static str> {
    let held = view.keys[place];
    match held {
        CompactEntry::Absent => Ok(()),
        CompactEntry::Tombstone(version) if life.keys[place].was_deleted_at(version) => Ok(()),
        CompactEntry::Tombstone(version) if life.keys[place].can_expire_at(version) => Ok(()),
        CompactEntry::Tombstone(_) => Err("a tombstone of a delete that never was"),
        CompactEntry::Write(version, mark) => {
            let is_true = mark.origin_generation == life.origin_generation
                && mark.version == version
                && usize::from(mark.key_index) == place
                && mark.can_expire == life.keys[place].can_expire_at(version)
                && version <= life.max_version;
            if is_true { Ok(()) } else { Err("a write that never was") }
        }
    }
}

fn check_latest_write_visible(
    life: &ModelIncarnation,
    place: usize,
    view: &CompactReplica,
) -> Result<(), (Invariant, &'static str)> {
    let held = view.keys[place];
    let written = life.keys[place];
    if held.version().is_some_and(|version| version > view.max_version) {
        return Err((Invariant::Kept, "is of a version that is not known yet"));
    }
    if written.latest_version == 0 || written.latest_version > view.max_version {
        return Ok(());
    }
    if written.was_deleted_at(written.latest_version) {
        let shown = held.visible_version().is_some();
        return if shown { Err((Invariant::NoResurrection, "is shown, and was deleted")) } else { Ok(()) };
    }
    let is_over = written.can_expire_at(written.latest_version)
        && match held {
            CompactEntry::Absent => written.latest_version <= view.gc_version,
            CompactEntry::Tombstone(version) => version == written.latest_version,
            CompactEntry::Write(..) => false,
        };
    let is_kept = held.visible_version() == Some(written.latest_version) || is_over;
    if is_kept { Ok(()) } else { Err((Invariant::Kept, "is not its newest write, which is known")) }
}

/// If one key shows a write that changed both keys, the other key shows it, too, or was written again.
fn check_write_atomicity(life: &ModelIncarnation, view: &CompactReplica) -> Result<(), InvariantViolation> {
    for (place, held) in view.keys.iter().enumerate() {
        let Some(version) = held.version().filter(|version| life.wrote_both_keys_at(*version)) else {
            continue;
        };
        let written = life.keys[1 - place];
        let other = view.keys[1 - place];
        let may_go = written.was_deleted_at(version) || written.can_expire_at(version);
        let is_gone = may_go && other == CompactEntry::Absent;
        if written.latest_version == version && other.version() != Some(version) && !is_gone {
            let what = format!("{} is there of {version}, {} is not", KEYS[place], KEYS[1 - place]);
            return Err(new_violation(Invariant::Together, what));
        }
    }
    Ok(())
}

/// Compares two replicas with each other.
pub(super) fn check_replicas_agree(
    one: &CompactReplica,
    other: &CompactReplica,
) -> Result<(), InvariantViolation> {
    if one.generation != other.generation {
        return Ok(());
    }
    for (place, name) in KEYS.iter().enumerate() {
        let one = one.keys[place];
        let other = other.keys[place];
        let is_mortal = |held: CompactEntry| matches!(held, CompactEntry::Write(_, mark) if mark.can_expire);
        let has_expired = one.visible_version().is_none() && is_mortal(other)
            || other.visible_version().is_none() && is_mortal(one);
        if one.version().is_some() && one.version() == other.version() && one != other && !has_expired {
            let what = format!("{name} is two things at the same version");
            return Err(new_violation(Invariant::OneMeaning, what));
        }
    }
    Ok(())
}

/// Compares a step of one replica with what `owner` wrote. If `may_hide` is true, keys that were written again may go.
pub(super) fn check_no_key_lost(
    owner: &ModelOwner,
    old: &CompactReplica,
    new: &CompactReplica,
    may_hide: bool,
) -> Result<(), InvariantViolation> {
    let Some(life) = owner.incarnation(old.generation).filter(|_| old.generation == new.generation) else {
        return Ok(());
    };
    for (place, name) in KEYS.iter().enumerate() {
        let (Some(before), now) = (old.keys[place].visible_version(), new.keys[place].visible_version())
        else {
            continue;
        };
        let is_hidden = may_hide && life.keys[place].latest_version > new.max_version;
        if now.is_none() && !is_hidden && !life.keys[place].may_be_gone(before, new.max_version) {
            let what = format!("{name} was shown, and went without a delete");
            return Err(new_violation(Invariant::OnlyDeleted, what));
        }
    }
    Ok(())
}
