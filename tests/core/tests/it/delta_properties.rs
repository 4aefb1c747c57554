//! Property tests of the rules for building and applying Scuttlebutt deltas.
//!
//! An owner writes, deletes, collects tombstones and restarts at random. Three replicas then receive its
//! state through deltas that are truncated, delayed or delivered to the wrong replica. Each replica must
//! always be complete up to its highest version (rule P1 of docs/protocol/replication.md).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proptest::bool::weighted;
use proptest::option;
use proptest::prelude::*;
use tidings_core::internal::{ApplyOutcome, Delta, DeltaSpan, Introduction, Replica};
use tidings_core::{Entry, Generation, Heartbeat, Key, Moment, NodeId, NodeName, StateSize, Value, Version};

const OWNER: NodeId = NodeId(7);
const LIMITS: StateSize = StateSize { keys: 100, bytes: 10_000 };
const GENERATION: Generation = Generation(5);
const NOW: Moment = Moment::from_micros(5);
const AMPLE_BYTES: usize = 10_000;

/// An action of the owner, the node whose keys the test replicates. Each action uses up one version.
#[derive(Debug, Clone)]
enum OwnerAction {
    /// Writes a batch of keys, given by number. `None` deletes the key.
    Write(Vec<(usize, Option<u8>)>),
    CollectTombstones,
    /// Starts a new incarnation, with or without the state of the previous one.
    Restart {
        keeps_state: bool,
    },
}

/// The complete history of an owner, against which the replicas are checked.
struct OwnerHistory {
    /// The owner's initial state, followed by its state after each action.
    states: Vec<Replica>,
    /// The newest write of each key, for each incarnation.
    newest_writes: BTreeMap<Generation, BTreeMap<Key, Entry>>,
    /// The keys that were deleted at some point, with the incarnation that deleted them.
    deleted_keys: BTreeSet<(Generation, Key)>,
}

fn key(number: usize) -> Key {
    Key::new(&format!("k{number}")).unwrap()
}

fn owner_introduction() -> Introduction {
    let name = NodeName::new("ann").unwrap();
    Introduction {
        name,
        address: ([10, 0, 0, 1], 1).into(),
        heartbeat: Heartbeat(1),
        age: Duration::ZERO,
        is_unreachable: false,
    }
}

fn owner_actions() -> impl Strategy<Value = Vec<OwnerAction>> {
    let pair = (0..3_usize, option::weighted(0.7, any::<u8>()));
    let write = proptest::collection::btree_map(0..3_usize, pair.prop_map(|(_, value)| value), 1..3);
    let write = write.prop_map(|pairs| OwnerAction::Write(pairs.into_iter().collect()));
    let restart = any::<bool>().prop_map(|keeps_state| OwnerAction::Restart { keeps_state });
    proptest::collection::vec(
        prop_oneof![8 => write, 2 => Just(OwnerAction::CollectTombstones), 1 => restart],
        1..9,
    )
}

/// Applies `actions` to a new owner and returns the resulting history.
fn record_history(actions: &[OwnerAction]) -> OwnerHistory {
    let mut entries: BTreeMap<Key, Entry> = BTreeMap::new();
    let mut history = OwnerHistory {
        states: vec![Replica::new(GENERATION)],
        newest_writes: BTreeMap::new(),
        deleted_keys: BTreeSet::new(),
    };
    let mut generation = GENERATION;
    let mut max_version = Version(0);
    let mut gc_version = Version(0);
    for action in actions {
        max_version.0 += 1;
        match action {
            OwnerAction::Write(pairs) => {
                for &(number, value) in pairs {
                    let entry = Entry::new(value.map(|value| Value::from([value])), max_version);
                    if entry.value.is_none() {
                        history.deleted_keys.insert((generation, key(number)));
                    }
                    entries.insert(key(number), entry.clone());
                    history.newest_writes.entry(generation).or_default().insert(key(number), entry);
                }
            }
            OwnerAction::CollectTombstones => {
                gc_version = Version(max_version.0 - 1);
                entries.retain(|_, entry| entry.value.is_some() || entry.version > gc_version);
            }
            OwnerAction::Restart { keeps_state } => {
                generation.0 += 1;
                if !keeps_state {
                    max_version = Version(0);
                    gc_version = Version(0);
                    entries.clear();
                }
                history.newest_writes.insert(generation, entries.clone());
            }
        }
        history.states.push(Replica::restored(generation, max_version, gc_version, entries.clone()));
    }
    history
}

/// Builds the delta that `source` would send to `target`, truncated to `max_bytes`.
fn delta_between(source: &Replica, target: &Replica, max_bytes: usize) -> Option<Delta> {
    source.build_delta(
        OWNER,
        &owner_introduction(),
        Some((target.generation(), target.max_version())),
        NOW,
        max_bytes,
    )
}

/// Returns a copy of `target` that has received everything that `source` holds.
fn fully_synced_copy(target: &Replica, source: &Replica) -> Replica {
    let mut target = target.clone();
    if let Some(delta) = delta_between(source, &target, AMPLE_BYTES) {
        assert!(matches!(target.apply(&delta, NOW, LIMITS), ApplyOutcome::Taken(_)));
    }
    target
}

/// Returns the owner's newest write of each key, in the incarnation that `replica` holds. Leaves out a key if
/// its newest write is above the replica's highest version.
fn newest_owner_writes<'a>(
    replica: &Replica,
    history: &'a OwnerHistory,
) -> impl Iterator<Item = (&'a Key, &'a Entry)> {
    let max_version = replica.max_version();
    let newest_writes = history.newest_writes.get(&replica.generation()).into_iter().flatten();
    newest_writes.filter(move |(_, entry)| entry.version <= max_version)
}

/// Returns the generation of `replica`, and the value that it shows for each key of [`newest_owner_writes`].
fn values_of_written_keys(
    replica: &Replica,
    history: &OwnerHistory,
) -> (Generation, BTreeMap<Key, Option<Value>>) {
    let visible_value = |key: &Key| replica.entry(key.as_str()).and_then(|entry| entry.value.clone());
    (
        replica.generation(),
        newest_owner_writes(replica, history).map(|(key, _)| (key.clone(), visible_value(key))).collect(),
    )
}

/// Asserts rule P1 of docs/protocol/replication.md: if the newest write of a key is at or below the replica's
/// highest version, the replica shows exactly that write.
fn assert_no_missing_writes(replica: &Replica, history: &OwnerHistory) {
    for (key, newest_write) in newest_owner_writes(replica, history) {
        let visible_value = replica.entry(key.as_str()).and_then(|entry| entry.value.as_ref());
        assert_eq!(visible_value, newest_write.value.as_ref(), "{key} at {}", replica.max_version());
    }
}

/// The delivery of one delta, from the owner or one of three replicas, to a replica.
#[derive(Debug, Clone)]
struct DeliveryStep {
    /// The index of the sending replica, or 3 for the owner.
    sender: usize,
    /// The index of the replica that the delta is built for. It differs from `receiver` if the delta is
    /// misdirected.
    intended_receiver: usize,
    /// The index of the replica that receives the delta.
    receiver: usize,
    /// The size limit of the delta, in bytes above the minimum of 30.
    bytes_above_min_size: usize,
    /// Whether the delta is held back and delivered after the next one.
    is_delayed: bool,
}

/// Runs `steps` on three empty replicas, checks the invariants after each delivery, and returns the replicas.
fn run_deliveries(history: &OwnerHistory, steps: &[DeliveryStep]) -> Vec<Replica> {
    let mut replicas = vec![Replica::new(GENERATION); 3];
    let mut owner_state_index = 0;
    let mut delayed: Option<(usize, Delta)> = None;
    for &DeliveryStep {
        sender,
        intended_receiver: built_for,
        receiver,
        bytes_above_min_size: extra_bytes,
        is_delayed,
    } in steps
    {
        owner_state_index = (owner_state_index + extra_bytes % 3).min(history.states.len() - 1);
        let source = if sender == 3 { &history.states[owner_state_index] } else { &replicas[sender] };
        let Some(delta) = delta_between(source, &replicas[built_for], 30 + extra_bytes) else { continue };
        let revision = |replica: &Replica| (replica.generation(), replica.max_version());
        let revision_before = revision(&replicas[receiver]);
        let (generation, promised) = values_of_written_keys(&replicas[receiver], history);
        let has_value = |replica: &Replica, key: &Key| {
            replica.entry(key.as_str()).is_some_and(|entry| entry.value.is_some())
        };
        let visible_keys: Vec<Key> =
            (0..3).map(key).filter(|key| has_value(&replicas[receiver], key)).collect();
        if is_delayed {
            delayed = Some((receiver, delta));
            continue;
        }
        replicas[receiver].apply(&delta, NOW, LIMITS);
        if let Some((delayed_receiver, delayed_delta)) = delayed.take() {
            replicas[delayed_receiver].apply(&delayed_delta, NOW, LIMITS);
        }
        assert!(revision(&replicas[receiver]) >= revision_before, "a replica never regresses");
        if replicas[receiver].generation() == generation {
            for (key, value) in promised {
                let current_value =
                    replicas[receiver].entry(key.as_str()).and_then(|entry| entry.value.clone());
                assert_eq!(value, current_value, "a promised value never changes");
            }
            for key in visible_keys {
                let is_deleted = history.deleted_keys.contains(&(generation, key.clone()));
                assert!(
                    is_deleted || has_value(&replicas[receiver], &key),
                    "only a delete removes a visible key"
                );
            }
        }
        for replica in &replicas {
            assert_no_missing_writes(replica, history);
        }
    }
    replicas
}

fn delivery_steps() -> impl Strategy<Value = Vec<DeliveryStep>> {
    let step = (0..4_usize, 0..3_usize, option::weighted(0.2, 0..3_usize), 0..30_usize, weighted(0.2));
    let step = step.prop_map(|(sender, receiver, built_for, extra_bytes, is_delayed)| {
        let built_for = built_for.unwrap_or(receiver);
        DeliveryStep {
            sender,
            intended_receiver: built_for,
            receiver,
            bytes_above_min_size: extra_bytes,
            is_delayed,
        }
    });
    proptest::collection::vec(step, 1..30)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn replicas_show_the_newest_covered_writes_and_never_regress(actions in owner_actions(), steps in delivery_steps()) {
        run_deliveries(&record_history(&actions), &steps);
    }

    /// Merging replicas is idempotent, commutative and associative, which makes the merged state independent
    /// of the order in which replicas gossip.
    #[test]
    fn merging_is_idempotent_commutative_and_associative(actions in owner_actions(), steps in delivery_steps()) {
        let history = record_history(&actions);
        let replicas = run_deliveries(&history, &steps);
        let [a, b, c] = [&replicas[0], &replicas[1], &replicas[2]];
        // Only promised values are compared, because replicas may show different old values for a key whose
        // newest write they have not reached.
        let promised_view = |replica: &Replica| (replica.max_version(), replica.gc_version(), values_of_written_keys(replica, &history));
        prop_assert_eq!(&fully_synced_copy(a, a), a);
        prop_assert_eq!(fully_synced_copy(&fully_synced_copy(a, b), b), fully_synced_copy(a, b));
        prop_assert_eq!(promised_view(&fully_synced_copy(a, b)), promised_view(&fully_synced_copy(b, a)));
        prop_assert_eq!(promised_view(&fully_synced_copy(&fully_synced_copy(a, b), c)), promised_view(&fully_synced_copy(a, &fully_synced_copy(b, c))));
    }

    #[test]
    fn replica_equals_the_owner_after_a_full_sync(actions in owner_actions(), steps in delivery_steps()) {
        let history = record_history(&actions);
        let owner = history.states.last().unwrap();
        for replica in run_deliveries(&history, &steps) {
            let synced = fully_synced_copy(&replica, owner);
            let live_entries = |replica: &Replica| -> BTreeMap<Key, Entry> {
                let live_entries = replica.entries().filter(|(_, entry)| entry.value.is_some());
                live_entries.map(|(key, entry)| (key.clone(), entry.clone())).collect()
            };
            prop_assert_eq!(live_entries(&synced), live_entries(owner));
            prop_assert_eq!((synced.max_version(), synced.gc_version()), (owner.max_version(), owner.gc_version()));
        }
    }
}

#[test]
fn new_incarnation_requires_a_delta_from_version_zero() {
    let entry = |version| (key(1), Entry::new(Some(Value::from("v")), Version(version)));
    let old_incarnation = Replica::restored(Generation(1), Version(9), Version(0), [entry(9)]);
    let new_incarnation = Replica::restored(Generation(2), Version(3), Version(0), [entry(2)]);
    let delta = delta_between(&new_incarnation, &old_incarnation, AMPLE_BYTES).unwrap();
    let mut replica = old_incarnation.clone();
    assert!(matches!(replica.apply(&delta, NOW, LIMITS), ApplyOutcome::Taken(_)));
    assert_eq!((replica.generation(), replica.max_version()), (Generation(2), Version(3)));
    let stale_delta = delta_between(&old_incarnation, &Replica::new(Generation(1)), AMPLE_BYTES).unwrap();
    assert_eq!(replica.apply(&stale_delta, NOW, LIMITS), ApplyOutcome::Ignored);
    let partial_delta = new_incarnation
        .build_delta(OWNER, &owner_introduction(), Some((Generation(2), Version(1))), NOW, AMPLE_BYTES)
        .unwrap();
    assert_eq!(old_incarnation.clone().apply(&partial_delta, NOW, LIMITS), ApplyOutcome::Gap);
}

#[test]
fn delayed_reset_delta_does_not_hide_a_visible_key() {
    let entry = |version| (key(1), Entry::new(Some(Value::from("v")), Version(version)));
    // A replica at version 3 may lack the key, which was written at version 2 and overwritten at version 4.
    let ahead_replica = Replica::restored(GENERATION, Version(3), Version(1), []);
    let reset = delta_between(&ahead_replica, &Replica::new(GENERATION), AMPLE_BYTES).unwrap();
    assert_eq!(reset.span, DeltaSpan::Reset);
    let mut replica = Replica::restored(GENERATION, Version(2), Version(0), [entry(2)]);
    assert_eq!(replica.apply(&reset, NOW, LIMITS), ApplyOutcome::Taken(Vec::new()));
    assert_eq!(replica, Replica::restored(GENERATION, Version(3), Version(1), [entry(2)]));
}

/// A client that uses compare-and-set must learn the version of every write to a key, even if the value stays
/// the same.
#[test]
fn reset_delta_reports_same_value_rewrites_but_not_untouched_keys() {
    let entry = |number, version| (key(number), Entry::new(Some(Value::from("v")), Version(version)));
    let owner = Replica::restored(GENERATION, Version(4), Version(3), [entry(1, 1), entry(2, 4)]);
    let mut replica = Replica::restored(GENERATION, Version(2), Version(0), [entry(1, 1), entry(2, 2)]);
    let reset = delta_between(&owner, &replica, AMPLE_BYTES).unwrap();
    assert_eq!(reset.span, DeltaSpan::Reset);
    let expected = ApplyOutcome::Taken(vec![(key(2), Some(Value::from("v")), Version(4))]);
    assert_eq!(replica.apply(&reset, NOW, LIMITS), expected);
}

#[test]
fn delta_over_the_size_limits_is_rejected_and_changes_nothing() {
    let entries =
        (0..5).map(|number| (key(number), Entry::new(Some(Value::from("v")), Version(number as u64 + 1))));
    let owner = Replica::restored(GENERATION, Version(5), Version(0), entries);
    let mut replica = Replica::new(GENERATION);
    let delta = delta_between(&owner, &replica, AMPLE_BYTES).unwrap();
    for limits in [StateSize { keys: 4, ..LIMITS }, StateSize { bytes: 14, ..LIMITS }] {
        assert_eq!(replica.apply(&delta, NOW, limits), ApplyOutcome::TooLarge);
        assert_eq!(replica, Replica::new(GENERATION));
    }
}
