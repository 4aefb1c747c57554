//! Shadows that several sources fill at once, and their limits.

use super::*;
use crate::internal::{ChunkRequest, Introduction, Replica};
use crate::{Entry, Generation, Heartbeat, Key, NodeId, NodeName, Value, Version};

const NOW: Moment = Moment::from_micros(0);
const LIMITS: StateSize = StateSize { keys: 4, bytes: 1_000 };

/// Returns the chunks after `cursor` of a reset with four keys, the first of which was written at `version`. The
/// values expire after ten seconds.
fn chunks(owner: u64, version: u64, cursor: Option<ChunkCursor>) -> Vec<DeltaChunk> {
    let name = NodeName::new("ann").unwrap();
    let address = ([10, 0, 0, 1], 1).into();
    let introduction =
        Introduction { name, address, heartbeat: Heartbeat(1), age: Duration::ZERO, is_unreachable: false };
    let expires = NOW + Duration::from_secs(10);
    let entries = [("a", version), ("b", 1), ("c", 1), ("d", 1)].map(|(key, version)| {
        (Key::new(key).unwrap(), Entry { expires, ..Entry::new(Some(Value::from("v")), Version(version)) })
    });
    let replica = Replica::restored(Generation(1), Version(version), Version(1), entries);
    let build_chunk = |cursor: Option<ChunkCursor>| {
        let request = ChunkRequest { wants_whole_deltas: false, cursors: Vec::from_iter(cursor) };
        replica.build_chunk(NodeId(owner), &introduction, None, &request, NOW, 0)
    };
    std::iter::successors(build_chunk(cursor), |chunk| build_chunk(Some(chunk.end()?))).collect()
}

fn complete(shadows: &mut Shadows, chunks: &[DeltaChunk], now: Moment) -> Vec<(Key, Entry)> {
    let outcomes: Vec<_> = chunks.iter().map(|chunk| shadows.add_chunk(chunk.clone(), now)).collect();
    let Some(ChunkOutcome::Complete(delta)) = outcomes.last() else { panic!("{outcomes:?}") };
    delta.entries.clone()
}

#[test]
fn challenger_with_a_later_version_does_not_spoil_the_leaders_shadow() {
    let mut shadows = Shadows::new(LIMITS);
    let leader = chunks(1, 1, None);
    let challenger = chunks(1, 2, leader[0].end());
    assert_eq!(shadows.add_chunk(challenger[0].clone(), NOW), ChunkOutcome::Gap);
    for chunk in leader[..3].iter().chain(&challenger[..1]) {
        assert_eq!(shadows.add_chunk(chunk.clone(), NOW), ChunkOutcome::Staged);
    }
    assert_eq!(shadows.add_chunk(leader[0].clone(), NOW), ChunkOutcome::Redundant);
    for (rest, expected_versions) in [(&leader[3..], [1, 1, 1, 1]), (&challenger[1..], [1, 1, 1, 2])] {
        let entries = complete(&mut shadows, rest, NOW);
        assert!(entries.iter().map(|(_, entry)| entry.version.0).eq(expected_versions), "{entries:?}");
    }
}

#[test]
fn values_expire_while_they_wait_in_a_shadow() {
    let mut shadows = Shadows::new(LIMITS);
    let chunks = chunks(1, 1, None);
    shadows.add_chunk(chunks[0].clone(), NOW);
    let entries = complete(&mut shadows, &chunks[1..], NOW + Duration::from_secs(10));
    assert!(entries.iter().map(|(_, entry)| entry.value.is_some()).eq([false, true, true, true]));
}

#[test]
fn all_shadows_together_hold_at_most_four_replicas() {
    let mut shadows = Shadows::new(LIMITS);
    for chunk in (0..100).flat_map(|owner| chunks(owner, 1, None).into_iter().take(2)) {
        shadows.add_chunk(chunk, NOW);
    }
    assert!(shadows.cursors().map(|cursor| cursor.owner.0).eq((92..100).rev()));
}

#[test]
fn oversized_state_is_refused_whatever_size_its_chunks_state() {
    let limits = StateSize { keys: 1, ..LIMITS };
    let mut shadows = Shadows::new(limits);
    let chunks = chunks(1, 1, None);
    assert!(matches!(shadows.add_chunk(chunks[0].clone(), NOW), ChunkOutcome::TooLarge(_)));
    let outcomes = [0, 1]
        .map(|index| shadows.add_chunk(DeltaChunk { replica_size: limits, ..chunks[index].clone() }, NOW));
    assert!(matches!(outcomes, [ChunkOutcome::Staged, ChunkOutcome::TooLarge(_)]));
    assert_eq!(shadows.cursors().count(), 0);
}
