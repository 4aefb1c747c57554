//! A memoising wrapper around the core's replica code, for the model checker.
//!
//! The search asks two questions many times: which deltas a replica can send, and what a delta does to a
//! replica. Both are pure functions, so replicas and deltas are interned and each answer is computed once.
//! Every delta passes through the real encoder and decoder.

use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasherDefault, Hasher};
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::time::Duration;

use tidings_core::internal::{
    ApplyOutcome, Body, ChunkRequest, Delta, DeltaBatch, DeltaChunk, HeartbeatState, Introduction,
    MessageParts, Replica, Sender,
};
use tidings_core::{
    Entry, Generation, Heartbeat, Key, Message, MessageCodec, Moment, NodeName, StateSize, Value, Version,
};

use super::key_owner::{KEYS, WriteId};
use super::{Bounds, Invariant};

/// A hash builder that is fast and gives the same hashes in every run. It needs no collision resistance,
/// because no key comes from untrusted input.
pub(super) type DeterministicBuildHasher = BuildHasherDefault<MultiplyRotateHasher>;

/// A simple hasher that mixes in each word with a rotation and a multiplication.
#[derive(Default)]
pub(super) struct MultiplyRotateHasher(u64);

/// The id of an interned replica. Id 0 means no replica: the node has not heard of the owner (the model's
/// only writer).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub(super) struct ReplicaId(pub u32);

/// The id of an interned delta. Id 0 stands for no delta.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub(super) struct DeltaId(pub u32);

/// The complete state of a replica, packed into a few bytes. Generation 0 means that the node has no replica
/// yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(super) struct CompactReplica {
    pub generation: u8,
    pub max_version: u8,
    pub gc_version: u8,
    pub keys: [CompactKeyEntry; 2],
}

/// A replica's entry for one key, packed for the model checker. It is absent, a tombstone, or a value. The
/// `u8` is the entry's version, and the [`WriteId`] identifies the write that produced the value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(super) enum CompactKeyEntry {
    #[default]
    Absent,
    Tombstone(u8),
    Value(u8, WriteId),
}

/// The result of applying a delta to a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct DeltaApplyResult {
    pub outcome: DeltaOutcome,
    /// The replica after the delta was handled.
    pub resulting_replica: ReplicaId,
    /// The invariant that the protocol core violated while applying the delta, if any. Covers only violations
    /// that show without the owner's write history, such as a panic.
    pub violated_invariant: Option<Invariant>,
}

/// Whether a replica applied a delta, ignored it as stale, or could not use it because of a gap in versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DeltaOutcome {
    IgnoredAsStale,
    VersionGap,
    Applied,
}

/// The interned replicas and deltas of a model checker run, and the cached results of running the real
/// replication code on them.
pub(super) struct MemoizedCore {
    bounds: Bounds,
    codec: MessageCodec,
    owner_introduction: Introduction,
    replicas: Vec<(Option<Replica>, CompactReplica)>,
    replica_ids: HashMap<CompactReplica, ReplicaId, DeterministicBuildHasher>,
    deltas: Vec<Delta>,
    delta_ids: HashMap<Vec<u8>, DeltaId, DeterministicBuildHasher>,
    sendable_deltas_cache: HashMap<ReplicaId, Rc<[DeltaId]>, DeterministicBuildHasher>,
    apply_delta_cache: HashMap<(ReplicaId, DeltaId), DeltaApplyResult, DeterministicBuildHasher>,
    replica_sync_cache:
        HashMap<(ReplicaId, ReplicaId), Option<(DeltaId, DeltaApplyResult)>, DeterministicBuildHasher>,
    expiry_cache: HashMap<ReplicaId, DeltaApplyResult, DeterministicBuildHasher>,
    /// The number of deltas that the decoder rejected.
    pub undecodable_delta_count: u64,
}

impl MultiplyRotateHasher {
    /// An odd constant with no regular bit pattern, derived from the golden ratio.
    const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;
}

impl Hasher for MultiplyRotateHasher {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u64(u64::from(*byte));
        }
    }

    fn write_u32(&mut self, word: u32) {
        self.write_u64(u64::from(word));
    }

    fn write_usize(&mut self, word: usize) {
        self.write_u64(word as u64);
    }

    fn write_u64(&mut self, word: u64) {
        self.0 = (self.0.rotate_left(23) ^ word).wrapping_mul(Self::MULTIPLIER);
    }

    fn finish(&self) -> u64 {
        self.0 ^ self.0 >> 32
    }
}

impl CompactKeyEntry {
    /// Returns the version of the visible value, or `None` if the key is absent or deleted.
    pub(super) fn visible_version(self) -> Option<u8> {
        match self {
            Self::Absent | Self::Tombstone(_) => None,
            Self::Value(version, _) => Some(version),
        }
    }

    /// Returns the version of the value or tombstone, or `None` if the key is absent.
    pub(super) fn version(self) -> Option<u8> {
        match self {
            Self::Absent => None,
            Self::Tombstone(version) | Self::Value(version, _) => Some(version),
        }
    }
}

impl CompactReplica {
    fn from_replica(replica: &Replica) -> Self {
        let compact_entry =
            |key: &str| replica.entry(key).map_or(CompactKeyEntry::Absent, CompactKeyEntry::from_entry);
        assert!(replica.entries().all(|(key, _)| KEYS.contains(&key.as_str())), "there are no other keys");
        Self {
            generation: narrow_to_u8(replica.generation().0),
            max_version: narrow_to_u8(replica.max_version().0),
            gc_version: narrow_to_u8(replica.gc_version().0),
            keys: KEYS.map(compact_entry),
        }
    }
}

impl CompactKeyEntry {
    pub(super) fn from_entry(entry: &Entry) -> Self {
        let version = narrow_to_u8(entry.version.0);
        match &entry.value {
            Some(value) => Self::Value(version, WriteId::from_value(value)),
            None => Self::Tombstone(version),
        }
    }
}

impl MemoizedCore {
    /// An upper bound on the encoded size of any delta in the model. A delta has at most two entries, plus
    /// the owner's name and address.
    const MAX_DELTA_BYTES: usize = 64;
    /// The time at which every expiring value expires. It is constant so that a value's remaining lifetime is
    /// the same in every delta.
    pub(super) const EXPIRY_TIME: Moment = Moment::from_micros(1_000);
    const STATE_SIZE_LIMITS: StateSize = StateSize { keys: 8, bytes: 1024 };

    pub(super) fn new(bounds: Bounds) -> Self {
        let introduction = Introduction {
            name: NodeName::new("owner").expect("the name is valid"),
            address: SocketAddr::from(([127, 0, 0, 1], 1)),
            heartbeat: Heartbeat(1),
            age: Duration::ZERO,
            is_unreachable: false,
        };
        let mut core = Self {
            bounds,
            codec: MessageCodec::new("model"),
            owner_introduction: introduction,
            replicas: Vec::new(),
            replica_ids: HashMap::default(),
            deltas: Vec::new(),
            delta_ids: HashMap::default(),
            sendable_deltas_cache: HashMap::default(),
            apply_delta_cache: HashMap::default(),
            replica_sync_cache: HashMap::default(),
            expiry_cache: HashMap::default(),
            undecodable_delta_count: 0,
        };
        core.insert_replica(CompactReplica::default(), None);
        let placeholder_delta = Replica::new(Generation(1)).build_delta(
            core.owner_introduction.name.id(),
            &core.owner_introduction,
            None,
            NOW,
            usize::MAX,
        );
        core.deltas.extend(placeholder_delta);
        core
    }

    /// Returns the id of `replica`, and assigns a new one if no equal replica has been interned.
    pub(super) fn intern_replica(&mut self, replica: Replica) -> ReplicaId {
        let compact = CompactReplica::from_replica(&replica);
        if let Some(&id) = self.replica_ids.get(&compact) {
            let interned = self.replicas[id.0 as usize].0.as_ref();
            assert_eq!(interned, Some(&replica), "replicas with the same compact form must be equal");
            return id;
        }
        self.insert_replica(compact, Some(replica))
    }

    fn insert_replica(&mut self, compact: CompactReplica, replica: Option<Replica>) -> ReplicaId {
        let id = ReplicaId(index_to_u32(self.replicas.len()));
        self.replicas.push((replica, compact));
        self.replica_ids.insert(compact, id);
        id
    }

    /// Returns the replica with this id, or `None` for id 0, which means that a node has no replica yet.
    pub(super) fn replica(&self, id: ReplicaId) -> Option<&Replica> {
        self.replicas[id.0 as usize].0.as_ref()
    }

    /// Returns the compact form of the replica with this id.
    pub(super) fn compact_replica(&self, id: ReplicaId) -> CompactReplica {
        self.replicas[id.0 as usize].1
    }

    pub(super) fn delta(&self, id: DeltaId) -> &Delta {
        &self.deltas[id.0 as usize]
    }

    /// Returns the number of distinct replicas and the number of distinct deltas interned so far.
    pub(super) fn replica_and_delta_counts(&self) -> (usize, usize) {
        (self.replicas.len(), self.deltas.len())
    }

    /// Returns every delta that the replica `sender` can send. This covers every generation and version that
    /// a receiver's digest could show, correct or not, and truncation at every possible size.
    pub(super) fn sendable_deltas(&mut self, sender: ReplicaId) -> Rc<[DeltaId]> {
        if let Some(cached) = self.sendable_deltas_cache.get(&sender) {
            return Rc::clone(cached);
        }
        let Some(replica) = self.replica(sender).cloned() else { return Rc::new([]) };
        let mut deltas = BTreeSet::new();
        for digest_entry in self.possible_digest_entries() {
            let build_delta = |max_bytes| {
                replica.build_delta(
                    self.owner_introduction.name.id(),
                    &self.owner_introduction,
                    digest_entry,
                    NOW,
                    max_bytes,
                )
            };
            let mut truncations: Vec<_> = (0..=Self::MAX_DELTA_BYTES).filter_map(build_delta).collect();
            assert_eq!(
                truncations.last().cloned(),
                build_delta(usize::MAX),
                "MAX_DELTA_BYTES must fit a whole delta"
            );
            truncations.dedup();
            deltas.extend(truncations.into_iter().filter_map(|delta| self.encode_and_intern_delta(delta)));
        }
        let deltas: Rc<[DeltaId]> = deltas.into_iter().collect();
        self.sendable_deltas_cache.insert(sender, Rc::clone(&deltas));
        deltas
    }

    /// Returns every chunk of one key that the replica `sender` can send in response to `request`.
    pub(super) fn sendable_chunks(&self, sender: ReplicaId, request: &ChunkRequest) -> Vec<DeltaChunk> {
        let introduction = &self.owner_introduction;
        let build_chunk = |digest_entry| {
            self.replica(sender)?.build_chunk(
                introduction.name.id(),
                introduction,
                digest_entry,
                request,
                NOW,
                0,
            )
        };
        self.possible_digest_entries().into_iter().filter_map(build_chunk).collect()
    }

    fn possible_digest_entries(&self) -> Vec<Option<(Generation, Version)>> {
        let revisions = (1..=self.bounds.lives).flat_map(|generation| {
            let versions = 0..=u64::from(self.bounds.versions);
            versions.map(move |version| Some((Generation(generation.into()), Version(version))))
        });
        std::iter::once(None).chain(revisions).collect()
    }

    /// Passes `delta` through the encoder and decoder, and returns its id. Returns `None` if the decoder
    /// rejects it.
    pub(super) fn encode_and_intern_delta(&mut self, delta: Delta) -> Option<DeltaId> {
        let heartbeat = HeartbeatState { generation: delta.generation, heartbeat: Heartbeat(1) };
        let sender = Sender { id: delta.owner, heartbeat, max: delta.max };
        let body = Body::Ack2(DeltaBatch { deltas: vec![delta.clone()], ..DeltaBatch::default() });
        let bytes = self.codec.encode(&Message::new(sender, 0, body));
        if let Some(&id) = self.delta_ids.get(&bytes) {
            return Some(id);
        }
        let Ok(message) = self.codec.decode(&bytes, 0) else {
            self.undecodable_delta_count += 1;
            return None;
        };
        let deltas = message.body().transferred_deltas();
        assert_eq!(deltas, [delta], "a delta must survive encoding and decoding");
        let id = DeltaId(index_to_u32(self.deltas.len()));
        self.deltas.extend_from_slice(deltas);
        self.delta_ids.insert(bytes, id);
        Some(id)
    }

    /// Returns the result of applying `delta` to the replica `receiver`.
    pub(super) fn apply_delta(&mut self, receiver: ReplicaId, delta: DeltaId) -> DeltaApplyResult {
        if let Some(&result) = self.apply_delta_cache.get(&(receiver, delta)) {
            return result;
        }
        let replica_before = self.replica(receiver).cloned();
        let apply = || apply_to_replica(replica_before.clone(), self.delta(delta));
        let result = match catch_unwind(AssertUnwindSafe(apply)) {
            Err(_) => DeltaApplyResult {
                outcome: DeltaOutcome::VersionGap,
                resulting_replica: receiver,
                violated_invariant: Some(Invariant::NoPanic),
            },
            Ok((replica_after, outcome, changes)) => {
                let after_id =
                    replica_after.map_or(ReplicaId(0), |replica_after| self.intern_replica(replica_after));
                let violated_invariant = self.find_violated_invariant(receiver, outcome, after_id, &changes);
                DeltaApplyResult { outcome, resulting_replica: after_id, violated_invariant }
            }
        };
        self.apply_delta_cache.insert((receiver, delta), result);
        result
    }

    /// Returns the result of expiring all values in `replica` that can expire.
    pub(super) fn expire_values(&mut self, replica: ReplicaId) -> DeltaApplyResult {
        if let Some(&result) = self.expiry_cache.get(&replica) {
            return result;
        }
        let mut result = DeltaApplyResult {
            outcome: DeltaOutcome::Applied,
            resulting_replica: replica,
            violated_invariant: None,
        };
        if let Some(mut replica_after) = self.replica(replica).cloned() {
            let changes = replica_after.expire(Self::EXPIRY_TIME);
            result.resulting_replica = self.intern_replica(replica_after);
            result.violated_invariant = self.find_violated_invariant(
                replica,
                DeltaOutcome::Applied,
                result.resulting_replica,
                &changes,
            );
        }
        self.expiry_cache.insert(replica, result);
        result
    }

    fn find_violated_invariant(
        &self,
        before_id: ReplicaId,
        outcome: DeltaOutcome,
        after_id: ReplicaId,
        changes: &[ReportedKeyChange],
    ) -> Option<Invariant> {
        let old = self.compact_replica(before_id);
        let new = self.compact_replica(after_id);
        let was_applied = outcome == DeltaOutcome::Applied;
        if (new.generation, new.max_version) < (old.generation, old.max_version)
            || (!was_applied && before_id != after_id)
        {
            return Some(Invariant::Growth);
        }
        let version_decreased = |(old_entry, new_entry): (&CompactKeyEntry, &CompactKeyEntry)| {
            new_entry.version().is_some_and(|new_version| Some(new_version) < old_entry.version())
        };
        if old.generation == new.generation && old.keys.iter().zip(&new.keys).any(version_decreased) {
            return Some(Invariant::Growth);
        }
        let write_tag = |entry: &CompactKeyEntry| match *entry {
            CompactKeyEntry::Absent | CompactKeyEntry::Tombstone(_) => None,
            CompactKeyEntry::Value(_, tag) => Some(tag),
        };
        let mut visible_tags = old.keys.each_ref().map(write_tag);
        for (key, value, _) in changes {
            let key_index =
                KEYS.iter().position(|name| *name == key.as_str()).expect("there are no other keys");
            visible_tags[key_index] = value.as_ref().map(WriteId::from_value);
        }
        (visible_tags != new.keys.each_ref().map(write_tag)).then_some(Invariant::Told)
    }

    /// Builds a delta with everything that the replica `receiver` lacks from the replica `sender`, and
    /// applies it. Returns the delta and the result, or `None` if there is nothing to send.
    pub(super) fn sync_replica(
        &mut self,
        sender: ReplicaId,
        receiver: ReplicaId,
    ) -> Option<(DeltaId, DeltaApplyResult)> {
        if let Some(&result) = self.replica_sync_cache.get(&(sender, receiver)) {
            return result;
        }
        let digest_entry =
            self.replica(receiver).map(|replica| (replica.generation(), replica.max_version()));
        let sender_replica = self.replica(sender);
        let full_delta = sender_replica.and_then(|replica| {
            replica.build_delta(
                self.owner_introduction.name.id(),
                &self.owner_introduction,
                digest_entry,
                NOW,
                Self::MAX_DELTA_BYTES,
            )
        });
        let delta_id = full_delta.and_then(|full_delta| self.encode_and_intern_delta(full_delta));
        let result = delta_id.map(|delta| (delta, self.apply_delta(receiver, delta)));
        self.replica_sync_cache.insert((sender, receiver), result);
        result
    }
}

/// The fixed time at which all deltas are built and applied.
pub(super) const NOW: Moment = Moment::from_micros(0);

type ReportedKeyChange = (Key, Option<Value>, Version);

/// Applies `delta` as a node would, where `known_replica` is `None` if the node does not know the owner yet.
/// Returns the new replica, the outcome and the reported changes.
fn apply_to_replica(
    known_replica: Option<Replica>,
    delta: &Delta,
) -> (Option<Replica>, DeltaOutcome, Vec<ReportedKeyChange>) {
    let is_known = known_replica.is_some();
    if !is_known && delta.introduction.is_none() {
        return (None, DeltaOutcome::VersionGap, Vec::new());
    }
    let original = known_replica.clone();
    let mut replica = known_replica.unwrap_or_else(|| Replica::new(delta.generation));
    match replica.apply(delta, NOW, MemoizedCore::STATE_SIZE_LIMITS) {
        ApplyOutcome::Taken(changes) => (Some(replica), DeltaOutcome::Applied, changes),
        ApplyOutcome::Ignored if !is_known && delta.through == Version(0) => {
            (Some(replica), DeltaOutcome::Applied, Vec::new())
        }
        ApplyOutcome::Ignored => (original.map(|_| replica), DeltaOutcome::IgnoredAsStale, Vec::new()),
        ApplyOutcome::Gap => (original.map(|_| replica), DeltaOutcome::VersionGap, Vec::new()),
        ApplyOutcome::TooLarge => panic!("the model's state is always within the limits"),
    }
}

/// Converts a generation or version to a byte, which the search bounds guarantee to be enough.
fn narrow_to_u8(number: u64) -> u8 {
    u8::try_from(number).expect("the bounds are small")
}

/// Converts an index into a list to the `u32` that ids use.
pub(super) fn index_to_u32(index: usize) -> u32 {
    u32::try_from(index).expect("a search has fewer than 2^32 items")
}
