//! Model checking of delta replication.
//!
//! `tidings_sim::model` runs the real replica code through every ordering of writes, deltas and restarts
//! within small bounds. Each search runs once, and its result is shared between the tests.

use std::sync::LazyLock;

use tidings_core::internal::{ApplyOutcome, Delta, DeltaSpan, Introduction, Replica};
use tidings_core::{Entry, Generation, Heartbeat, Key, Moment, NodeId, NodeName, StateSize, Value, Version};
use tidings_sim::model::{Bounds, GcRaisePolicy, Invariant, SearchResult, explore};

use crate::sample::{Sample, sampled_test};

/// The result of model checking one incarnation that writes up to five versions. It covers deletes, garbage
/// collection, truncated deltas and resets (deltas that replace a whole replica).
static ONE_INCARNATION_SEARCH: LazyLock<SearchResult> =
    LazyLock::new(|| explore(Bounds { versions: 5, ..Bounds::default() }));

/// The result of model checking an owner that may raise `gc_version` to any version, instead of only to its
/// latest one. See [`partial_garbage_collection_can_hide_a_key_temporarily`].
static PARTIAL_GC_SEARCH: LazyLock<SearchResult> =
    LazyLock::new(|| explore(Bounds { may_hide: true, ..PARTIAL_GC_BOUNDS }));
const PARTIAL_GC_BOUNDS: Bounds = Bounds {
    others: 2,
    versions: 5,
    lives: 1,
    delayed: 0,
    raises: GcRaisePolicy::ToAny,
    expiry: false,
    may_hide: false,
    chunks: false,
};

/// The result of model checking an owner that restarts once, with or without its saved state.
static TWO_INCARNATIONS_SEARCH: LazyLock<SearchResult> =
    LazyLock::new(|| explore(Bounds { versions: 4, lives: 2, ..Bounds::default() }));
static THREE_INCARNATIONS_SEARCH: LazyLock<SearchResult> =
    LazyLock::new(|| explore(Bounds { versions: 3, lives: 3, ..Bounds::default() }));

/// The result of model checking with one delayed delta. The replica that receives it may have changed since
/// the delta was built.
static ONE_DELAYED_DELTA_SEARCH: LazyLock<SearchResult> =
    LazyLock::new(|| explore(Bounds { versions: 3, lives: 2, delayed: 1, ..Bounds::default() }));
static TWO_DELAYED_DELTAS_SEARCH: LazyLock<SearchResult> =
    LazyLock::new(|| explore(Bounds { versions: 2, lives: 2, delayed: 2, ..Bounds::default() }));

/// The result of model checking with values that expire independently on each node.
static EXPIRY_SEARCH: LazyLock<SearchResult> =
    LazyLock::new(|| explore(Bounds { versions: 3, expiry: true, ..Bounds::default() }));
static DELAYED_EXPIRY_SEARCH: LazyLock<SearchResult> =
    LazyLock::new(|| explore(Bounds { versions: 2, delayed: 1, expiry: true, ..Bounds::default() }));

/// The result of model checking with four nodes instead of the default three.
static FOUR_NODES_SEARCH: LazyLock<SearchResult> =
    LazyLock::new(|| explore(Bounds { others: 3, versions: 4, ..Bounds::default() }));

fn assert_invariants_hold(search: &SearchResult) {
    if let Some(counterexample) = &search.broken {
        panic!("after {} states:\n{counterexample}", search.states);
    }
}

#[test]
fn invariants_hold_within_small_bounds() {
    let bounds = Bounds::default();
    for bounds in [
        Bounds { versions: 4, ..bounds },
        Bounds { versions: 3, lives: 2, ..bounds },
        Bounds { versions: 2, lives: 2, delayed: 1, ..bounds },
        Bounds { others: 3, versions: 3, ..bounds },
    ] {
        let search = explore(bounds);
        assert_invariants_hold(&search);
        assert!(search.tally.gone > 0 && search.tally.gaps > 0, "{search:?}");
    }
}

#[test]
#[ignore = "needs the large searches"]
fn stress_delta_for_another_incarnation_loses_no_data() {
    for search in [
        &TWO_INCARNATIONS_SEARCH,
        &THREE_INCARNATIONS_SEARCH,
        &ONE_DELAYED_DELTA_SEARCH,
        &TWO_DELAYED_DELTAS_SEARCH,
    ] {
        assert_invariants_hold(search);
        assert!(search.tally.new_lives > 1_000 && search.tally.fell_back > 1_000, "{search:?}");
    }
    for search in [&ONE_DELAYED_DELTA_SEARCH, &TWO_DELAYED_DELTAS_SEARCH] {
        assert!(search.tally.outlived > 1_000 && search.tally.late_taken > 1_000, "{search:?}");
    }
}

#[test]
#[ignore = "needs the large searches"]
fn stress_outdated_peer_resurrects_no_key_after_a_replica_reset() {
    for search in [&ONE_INCARNATION_SEARCH, &PARTIAL_GC_SEARCH, &FOUR_NODES_SEARCH] {
        assert_invariants_hold(search);
        let stats = &search.tally;
        assert!(stats.resets > 10_000 && stats.cut > 10_000 && stats.gone > 10_000, "{search:?}");
    }
}

#[test]
#[ignore = "needs the large searches"]
fn stress_replica_catches_up_after_missing_collected_tombstones() {
    for search in [&ONE_INCARNATION_SEARCH, &PARTIAL_GC_SEARCH, &ONE_DELAYED_DELTA_SEARCH, &FOUR_NODES_SEARCH]
    {
        assert_invariants_hold(search);
        assert!(search.tally.raises > 1_000 && search.tally.caught_up > 1_000, "{search:?}");
    }
}

/// Each node expires values on its own, so an entry can be a tombstone on one node while another node still
/// holds the value at the same version. That difference is harmless.
#[test]
fn independent_expiry_on_each_node_violates_no_invariant() {
    for search in [&EXPIRY_SEARCH, &DELAYED_EXPIRY_SEARCH] {
        assert_invariants_hold(search);
        let stats = &search.tally;
        assert!(stats.expiries > 1_000 && stats.raises > 100 && stats.resets > 100, "{search:?}");
    }
}

/// The owner writes, deletes, collects and restarts between two chunks, which can come from different nodes.
fn chunked_transfers_violate_no_invariant(sample: Sample) {
    for bounds in [
        Bounds { versions: sample.pick(3, 4), ..Bounds::default() },
        Bounds { versions: 3, lives: sample.pick(2, 3), ..Bounds::default() },
        Bounds { versions: 2, lives: 2, expiry: true, ..Bounds::default() },
    ] {
        let search = explore(Bounds { chunks: true, ..bounds });
        println!("{bounds:?}: {} states", search.states);
        assert_invariants_hold(&search);
        assert!(search.states > explore(bounds).states, "no state has a shadow replica");
    }
}
sampled_test!(chunked_transfers_violate_no_invariant);

#[test]
#[ignore = "needs the large searches"]
fn stress_only_the_owner_creates_tombstones() {
    // The search checks every state for tombstones that the owner did not write.
    for search in
        [&ONE_INCARNATION_SEARCH, &TWO_INCARNATIONS_SEARCH, &ONE_DELAYED_DELTA_SEARCH, &FOUR_NODES_SEARCH]
    {
        assert_invariants_hold(search);
        assert!(search.tally.gone > 1_000, "{search:?}");
    }
}

#[test]
#[ignore = "needs the large searches"]
fn stress_keys_written_in_one_batch_become_visible_together() {
    for search in
        [&ONE_INCARNATION_SEARCH, &TWO_INCARNATIONS_SEARCH, &ONE_DELAYED_DELTA_SEARCH, &FOUR_NODES_SEARCH]
    {
        assert_invariants_hold(search);
        assert!(search.tally.together > 1_000 && search.tally.cut > 1_000, "{search:?}");
    }
}

/// Applies deltas with every combination of small versions, including those that no owner would produce and
/// the decoder would reject.
#[test]
fn no_combination_of_gc_and_max_versions_panics() {
    let mut applied_count = 0;
    for (generation, max_version, gc_version) in version_combinations(3) {
        for (delta_generation, through, delta_gc) in version_combinations(3) {
            for after_version in [None, Some(0), Some(1), Some(2), Some(3), Some(u64::MAX)] {
                let original = sample_replica(generation, max_version, gc_version);
                let delta = sample_delta(delta_generation, after_version, through, delta_gc);
                let mut updated = original.clone();
                let outcome = updated.apply(&delta, Moment::default(), STATE_LIMITS);
                let revision = |replica: &Replica| (replica.generation(), replica.max_version());
                assert!(revision(&updated) >= revision(&original), "{original:?} {delta:?}");
                assert!(
                    matches!(outcome, ApplyOutcome::Taken(_)) || updated == original,
                    "{original:?} {delta:?}"
                );
                applied_count += u64::from(matches!(outcome, ApplyOutcome::Taken(_)));
                for peer_revision in
                    [None, Some(revision(&original)), Some((Generation(delta_generation), Version(through)))]
                {
                    for max_bytes in (0..80).step_by(7) {
                        let _ = updated.build_delta(
                            NodeId(7),
                            &sample_node_introduction(),
                            peer_revision,
                            Moment::default(),
                            max_bytes,
                        );
                    }
                }
            }
        }
    }
    assert!(applied_count > 500, "{applied_count}");
}

#[test]
#[ignore = "needs the large searches"]
fn stress_model_searches_cover_version_gaps_delays_and_restarts() {
    let searches = [
        &*ONE_INCARNATION_SEARCH,
        &PARTIAL_GC_SEARCH,
        &TWO_INCARNATIONS_SEARCH,
        &THREE_INCARNATIONS_SEARCH,
        &ONE_DELAYED_DELTA_SEARCH,
        &TWO_DELAYED_DELTAS_SEARCH,
        &FOUR_NODES_SEARCH,
    ];
    for search in searches {
        assert_invariants_hold(search);
        println!("{search:?}");
        assert!(search.tally.gaps > 1_000, "{search:?}");
        assert_eq!(search.tally.unreadable, 0, "truncated deltas can be decoded");
    }
    assert!(
        ONE_DELAYED_DELTA_SEARCH.tally.overtaken > 10_000
            && ONE_DELAYED_DELTA_SEARCH.tally.lives > 1_000
            && ONE_DELAYED_DELTA_SEARCH.tally.lives_anew > 1_000
    );
}

#[test]
#[ignore = "takes some minutes, and a gigabyte"]
fn invariants_hold_within_wider_bounds() {
    let bounds = Bounds::default();
    for bounds in [
        Bounds { versions: 3, lives: 2, delayed: 2, ..bounds },
        Bounds { others: 3, versions: 5, ..bounds },
        Bounds { versions: 6, ..bounds },
        Bounds { versions: 4, expiry: true, ..bounds },
        Bounds { versions: 3, delayed: 1, expiry: true, ..bounds },
    ] {
        let search = explore(bounds);
        println!("{bounds:?}: {} states", search.states);
        assert_invariants_hold(&search);
    }
    for bounds in [Bounds { versions: 5, ..bounds }, Bounds { versions: 4, lives: 2, ..bounds }] {
        assert_invariants_hold(&explore(Bounds { chunks: true, ..bounds }));
    }
}

#[test]
fn search_is_deterministic() {
    let bounds = Bounds { versions: 2, lives: 2, delayed: 1, ..Bounds::default() };
    assert_eq!(explore(bounds), explore(bounds));
}

/// Shows why an owner that collects tombstones always raises `gc_version` to its latest version.
///
/// With a lower `gc_version`, a node can learn of the collection while it still lacks the new value of a
/// rewritten key. When that node then replaces another node's replica with its own (a reset), the key
/// disappears from a replica that had it.
#[test]
fn partial_garbage_collection_can_hide_a_key_temporarily() {
    let counterexample = explore(PARTIAL_GC_BOUNDS).broken.expect("the search finds a hidden key");
    assert_eq!(counterexample.promise, Invariant::OnlyDeleted);
    assert!(counterexample.story.last().unwrap().contains("delivers to"), "{counterexample}");
}

const STATE_LIMITS: StateSize = StateSize { keys: 10, bytes: 1_000 };

/// Returns every `(generation, max_version, gc_version)` with a generation of 1 or 2, and versions up to
/// `max_counter`.
fn version_combinations(max_counter: u64) -> impl Iterator<Item = (u64, u64, u64)> {
    (1..=2).flat_map(move |generation| {
        (0..=max_counter).flat_map(move |max_version| {
            (0..=max_counter).map(move |gc_version| (generation, max_version, gc_version))
        })
    })
}

fn sample_node_introduction() -> Introduction {
    let name = NodeName::new("ann").unwrap();
    Introduction {
        name,
        address: ([10, 0, 0, 1], 1).into(),
        heartbeat: Heartbeat(1),
        age: Default::default(),
        is_unreachable: false,
    }
}

/// Returns two entries: a value at `max_version`, and a tombstone at the version before. An entry is left out
/// if its version would be zero.
fn sample_entries(max_version: u64) -> Vec<(Key, Entry)> {
    let entry = |key: &str, value, version| (Key::new(key).unwrap(), Entry::new(value, version));
    let value = (max_version > 0).then(|| entry("a", Some(Value::from("v")), Version(max_version)));
    let tombstone = (max_version > 1).then(|| entry("b", None, Version(max_version - 1)));
    tombstone.into_iter().chain(value).collect()
}

fn sample_replica(generation: u64, max_version: u64, gc_version: u64) -> Replica {
    Replica::restored(
        Generation(generation),
        Version(max_version),
        Version(gc_version),
        sample_entries(max_version),
    )
}

fn sample_delta(generation: u64, after_version: Option<u64>, through: u64, gc_version: u64) -> Delta {
    let span = after_version.map_or(DeltaSpan::Reset, |version| DeltaSpan::After(Version(version)));
    Delta {
        owner: NodeId(7),
        generation: Generation(generation),
        introduction: Some(sample_node_introduction()),
        span,
        through: Version(through),
        gc: Version(gc_version),
        max: Version(through),
        entries: sample_entries(through),
    }
}

/// Proves that the model checker works: it finds each planted fault (a deliberate bug), and names the
/// violated invariant.
mod planted {
    use tidings_core::internal::{PlantedFault, plant};

    use super::{Bounds, Invariant, explore};

    fn assert_fault_detected(fault: PlantedFault, invariant: Invariant) {
        let bounds = Bounds { versions: 4, ..Bounds::default() };
        assert_detected_within_bounds(bounds, fault, invariant);
    }

    fn assert_detected_within_bounds(bounds: Bounds, fault: PlantedFault, invariant: Invariant) {
        plant(Some(fault));
        let search = explore(bounds);
        plant(None);
        let counterexample =
            search.broken.unwrap_or_else(|| panic!("{fault:?} is not found: {:?}", search.tally));
        println!("{fault:?}, after {} states:\n{counterexample}", search.states);
        assert_eq!(counterexample.promise, invariant, "{fault:?}:\n{counterexample}");
    }

    #[test]
    fn detects_fabricated_entries() {
        assert_fault_detected(PlantedFault::RelayRewritesVersions, Invariant::NoInvention);
        assert_fault_detected(PlantedFault::ResetForgesTombstones, Invariant::NoInvention);
    }

    #[test]
    fn detects_decreasing_versions() {
        assert_fault_detected(PlantedFault::AppliesStaleDelta, Invariant::Growth);
    }

    #[test]
    fn detects_resurrected_keys() {
        assert_fault_detected(PlantedFault::OmitsTombstones, Invariant::NoResurrection);
        assert_fault_detected(PlantedFault::SkipsResetBelowGcVersion, Invariant::NoResurrection);
        assert_fault_detected(PlantedFault::OmitsGcVersion, Invariant::NoResurrection);
        assert_fault_detected(PlantedFault::CollectsTombstonesEarly, Invariant::NoResurrection);
    }

    #[test]
    fn detects_writes_missing_from_replicas() {
        assert_fault_detected(PlantedFault::AppliesDeltaAcrossGap, Invariant::Kept);
        assert_detected_within_bounds(
            Bounds { lives: 2, ..Bounds::default() },
            PlantedFault::MixesGenerations,
            Invariant::OnlyDeleted,
        );
    }

    #[test]
    fn detects_a_batch_split_across_deltas() {
        assert_fault_detected(PlantedFault::SplitsVersionAcrossDeltas, Invariant::Together);
    }

    #[test]
    fn detects_stale_replica_resets() {
        assert_detected_within_bounds(
            Bounds { versions: 5, ..Bounds::default() },
            PlantedFault::AppliesStaleReset,
            Invariant::Growth,
        );
    }

    #[test]
    fn detects_truncated_replica_resets() {
        assert_fault_detected(PlantedFault::TruncatesReset, Invariant::OnlyDeleted);
    }

    #[test]
    fn detects_incomplete_and_outdated_shadow_replicas() {
        for (fault, invariant) in [
            (PlantedFault::SwapsInIncompleteShadow, Invariant::Together),
            (PlantedFault::ContinuesShadowAcrossCollection, Invariant::NoResurrection),
        ] {
            plant(Some(fault));
            let search = explore(Bounds { chunks: true, ..Bounds::default() });
            plant(None);
            let counterexample = search.broken.unwrap_or_else(|| panic!("{fault:?} is not found"));
            assert_eq!(counterexample.promise, invariant, "{fault:?}:\n{counterexample}");
        }
    }

    #[test]
    fn detects_missing_change_events() {
        assert_fault_detected(PlantedFault::OmitsResetEvents, Invariant::Told);
    }
}
