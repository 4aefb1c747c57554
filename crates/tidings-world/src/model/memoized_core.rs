//! The real code. It is asked each question once: which deltas a replica can make, and what a delta does to a replica.
//!
//! The answer depends on nothing else, so it holds wherever the question comes up again. All deltas travel as bytes.

use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasherDefault, Hasher};
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::time::Duration;

use tidings_core::{
    ApplyOutcome, Body, Delta, DeltaBatch, Entry, Generation, Heartbeat, HeartbeatState, Introduction, Key,
    Message, MessageCodec, Moment, NodeName, Replica, Sender, StateSize, Value, Version,
};

use super::owner::{KEYS, WriteTag};
use super::{Bounds, Invariant};

/// A hasher that is fast, and the same in every run. No stranger chooses the keys, so collisions are no danger.
pub(super) type DeterministicBuildHasher = BuildHasherDefault<MultiplyRotateHasher>;

/// Mixes a hash word by word, by a rotation and a multiplication.
#[derive(Default)]
pub(super) struct MultiplyRotateHasher(u64);

/// The id of a replica. The first id stands for a node that knows nothing of the owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub(super) struct ReplicaId(pub u32);

/// The id of a delta. The first id stands for no delta.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub(super) struct DeltaId(pub u32);

/// All that a replica holds, in a few bytes. Generation 0 is that of an unknown owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(super) struct CompactReplica {
    pub generation: u8,
    pub max_version: u8,
    pub gc_version: u8,
    pub keys: [CompactEntry; 2],
}

/// What a replica holds under a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(super) enum CompactEntry {
    #[default]
    Absent,
    Tombstone(u8),
    Write(u8, WriteTag),
}

/// What a delta did to a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ApplyResult {
    pub outcome: DeltaOutcome,
    /// The replica after the delta.
    pub replica_after: ReplicaId,
    /// The promise that the real code broke, whatever the owner did.
    pub violated_invariant: Option<Invariant>,
}

/// Whether a delta was taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DeltaOutcome {
    Ignored,
    Gap,
    Applied,
}

/// All replicas and deltas that ever occurred, and the answers of the real code about them.
pub(super) struct MemoizedCore {
    bounds: Bounds,
    seal: MessageCodec,
    owner_introduction: Introduction,
    replicas: Vec<(Option<Replica>, CompactReplica)>,
    replica_ids: HashMap<CompactReplica, ReplicaId, DeterministicBuildHasher>,
    deltas: Vec<Delta>,
    delta_ids: HashMap<Vec<u8>, DeltaId, DeterministicBuildHasher>,
    sendable_deltas_cache: HashMap<ReplicaId, Rc<[DeltaId]>, DeterministicBuildHasher>,
    apply_cache: HashMap<(ReplicaId, DeltaId), ApplyResult, DeterministicBuildHasher>,
    sync_cache: HashMap<(ReplicaId, ReplicaId), Option<(DeltaId, ApplyResult)>, DeterministicBuildHasher>,
    expiry_cache: HashMap<ReplicaId, ApplyResult, DeterministicBuildHasher>,
    /// How many deltas the decoder refused.
    pub undecodable_deltas: u64,
}

impl MultiplyRotateHasher {
    /// An odd number without a pattern: the digits of the golden ratio.
    const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;
}

impl Hasher for MultiplyRotateHasher {
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u64(u64::from(*byte)));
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

impl CompactEntry {
    /// The version of the value that is shown.
    pub(super) fn visible_version(self) -> Option<u8> {
        match self {
            Self::Absent | Self::Tombstone(_) => None,
            Self::Write(version, _) => Some(version),
        }
    }

    /// The version of the entry, which may be a tombstone.
    pub(super) fn version(self) -> Option<u8> {
        match self {
            Self::Absent => None,
            Self::Tombstone(version) | Self::Write(version, _) => Some(version),
        }
    }
}

impl CompactReplica {
    fn from_replica(replica: &Replica) -> Self {
        let held = |key: &str| replica.entry(key).map_or(CompactEntry::Absent, CompactEntry::from_entry);
        assert!(replica.entries().all(|(key, _)| KEYS.contains(&key.as_str())), "there are no other keys");
        Self {
            generation: narrow_to_u8(replica.generation().0),
            max_version: narrow_to_u8(replica.max_version().0),
            gc_version: narrow_to_u8(replica.gc_version().0),
            keys: KEYS.map(held),
        }
    }
}

impl CompactEntry {
    pub(super) fn from_entry(entry: &Entry) -> Self {
        let version = narrow_to_u8(entry.version.0);
        match &entry.value {
            Some(value) => Self::Write(version, WriteTag::from_value(value)),
            None => Self::Tombstone(version),
        }
    }
}

impl MemoizedCore {
    /// More bytes than the largest delta has, which consists of two entries and an introduction.
    const MAX_DELTA_BYTES: usize = 64;
    /// When all values expire that can. This is always the same moment, so the time that a value has left is always the
    /// same.
    pub(super) const EXPIRY_TIME: Moment = Moment::from_micros(1_000);
    const LIMITS: StateSize = StateSize { keys: 8, bytes: 1024 };

    pub(super) fn new(bounds: Bounds) -> Self {
        let who = Introduction {
            name: NodeName::new("owner").expect("it is a name"),
            address: SocketAddr::from(([127, 0, 0, 1], 1)),
            heartbeat: Heartbeat(1),
            age: Duration::ZERO,
            is_unreachable: false,
        };
        let mut real = Self {
            bounds,
            seal: MessageCodec::new("model"),
            owner_introduction: who,
            replicas: Vec::new(),
            replica_ids: HashMap::default(),
            deltas: Vec::new(),
            delta_ids: HashMap::default(),
            sendable_deltas_cache: HashMap::default(),
            apply_cache: HashMap::default(),
            sync_cache: HashMap::default(),
            expiry_cache: HashMap::default(),
            undecodable_deltas: 0,
        };
        real.insert_replica(CompactReplica::default(), None);
        let nothing = Replica::new(Generation(1)).build_delta(
            real.owner_introduction.name.id(),
            &real.owner_introduction,
            None,
            NOW,
            usize::MAX,
        );
        real.deltas.extend(nothing);
        real
    }

    /// The id of `replica`.
    pub(super) fn intern_replica(&mut self, replica: Replica) -> ReplicaId {
        let view = CompactReplica::from_replica(&replica);
        if let Some(&id) = self.replica_ids.get(&view) {
            let known = self.replicas[id.0 as usize].0.as_ref();
            assert_eq!(known, Some(&replica), "what looks the same is the same");
            return id;
        }
        self.insert_replica(view, Some(replica))
    }

    fn insert_replica(&mut self, view: CompactReplica, replica: Option<Replica>) -> ReplicaId {
        let id = ReplicaId(index_to_u32(self.replicas.len()));
        self.replicas.push((replica, view));
        self.replica_ids.insert(view, id);
        id
    }

    /// The replica with this id. `None` if nothing is known of the owner.
    pub(super) fn replica(&self, id: ReplicaId) -> Option<&Replica> {
        self.replicas[id.0 as usize].0.as_ref()
    }

    /// What the replica with this id holds.
    pub(super) fn compact_replica(&self, id: ReplicaId) -> CompactReplica {
        self.replicas[id.0 as usize].1
    }

    pub(super) fn delta(&self, id: DeltaId) -> &Delta {
        &self.deltas[id.0 as usize]
    }

    /// How many different replicas and deltas there were.
    pub(super) fn replica_and_delta_counts(&self) -> (usize, usize) {
        (self.replicas.len(), self.deltas.len())
    }

    /// All deltas that `teller` can send. Receivers may claim any digest entry, right or wrong, and each delta is cut
    /// wherever it can be.
    pub(super) fn sendable_deltas(&mut self, teller: ReplicaId) -> Rc<[DeltaId]> {
        if let Some(known) = self.sendable_deltas_cache.get(&teller) {
            return Rc::clone(known);
        }
        let Some(replica) = self.replica(teller).cloned() else { return Rc::new([]) };
        let mut deltas = BTreeSet::new();
        for line in self.possible_digest_entries() {
            let cut = |room| {
                replica.build_delta(
                    self.owner_introduction.name.id(),
                    &self.owner_introduction,
                    line,
                    NOW,
                    room,
                )
            };
            let mut cuts: Vec<_> = (0..=Self::MAX_DELTA_BYTES).filter_map(cut).collect();
            assert_eq!(cuts.last().cloned(), cut(usize::MAX), "there is room for everything");
            cuts.dedup();
            deltas.extend(cuts.into_iter().filter_map(|delta| self.encode_and_intern_delta(delta)));
        }
        let deltas: Rc<[DeltaId]> = deltas.into_iter().collect();
        self.sendable_deltas_cache.insert(teller, Rc::clone(&deltas));
        deltas
    }

    fn possible_digest_entries(&self) -> Vec<Option<(Generation, Version)>> {
        let known = (1..=self.bounds.lives).flat_map(|generation| {
            let versions = 0..=u64::from(self.bounds.versions);
            versions.map(move |version| Some((Generation(generation.into()), Version(version))))
        });
        std::iter::once(None).chain(known).collect()
    }

    /// Puts `delta` on its way, as bytes. `None` if the decoder refuses it.
    fn encode_and_intern_delta(&mut self, delta: Delta) -> Option<DeltaId> {
        let head = HeartbeatState { generation: delta.generation, heartbeat: Heartbeat(1) };
        let sender = Sender { id: delta.owner, head, max: delta.max };
        let body = Body::Ack2(DeltaBatch { deltas: vec![delta.clone()], ..DeltaBatch::default() });
        let bytes = self.seal.encode(&Message { sender, exchange: 0, body });
        if let Some(&known) = self.delta_ids.get(&bytes) {
            return Some(known);
        }
        let Ok(Message { body: Body::Ack2(DeltaBatch { deltas, .. }), .. }) = self.seal.decode(&bytes) else {
            self.undecodable_deltas += 1;
            return None;
        };
        assert_eq!(deltas, [delta], "what is read is what was written");
        let id = DeltaId(index_to_u32(self.deltas.len()));
        self.deltas.extend(deltas);
        self.delta_ids.insert(bytes, id);
        Some(id)
    }

    /// What `delta` does to the replica `hearer`.
    pub(super) fn apply_delta(&mut self, hearer: ReplicaId, delta: DeltaId) -> ApplyResult {
        if let Some(&heard) = self.apply_cache.get(&(hearer, delta)) {
            return heard;
        }
        let before = self.replica(hearer).cloned();
        let deed = || apply_to_replica(before.clone(), self.delta(delta));
        let heard = match catch_unwind(AssertUnwindSafe(deed)) {
            Err(_) => ApplyResult {
                outcome: DeltaOutcome::Gap,
                replica_after: hearer,
                violated_invariant: Some(Invariant::NoPanic),
            },
            Ok((after, outcome, told)) => {
                let then = after.map_or(ReplicaId(0), |after| self.intern_replica(after));
                let broken = self.find_violated_invariant(hearer, outcome, then, &told);
                ApplyResult { outcome, replica_after: then, violated_invariant: broken }
            }
        };
        self.apply_cache.insert((hearer, delta), heard);
        heard
    }

    /// What a replica becomes when all its values expire that can.
    pub(super) fn expire_values(&mut self, replica: ReplicaId) -> ApplyResult {
        if let Some(&heard) = self.expiry_cache.get(&replica) {
            return heard;
        }
        let mut heard =
            ApplyResult { outcome: DeltaOutcome::Applied, replica_after: replica, violated_invariant: None };
        if let Some(mut after) = self.replica(replica).cloned() {
            let told = after.expire(Self::EXPIRY_TIME);
            heard.replica_after = self.intern_replica(after);
            heard.violated_invariant =
                self.find_violated_invariant(replica, DeltaOutcome::Applied, heard.replica_after, &told);
        }
        self.expiry_cache.insert(replica, heard);
        heard
    }

    fn find_violated_invariant(
        &self,
        before: ReplicaId,
        outcome: DeltaOutcome,
        then: ReplicaId,
        told: &[ReportedChange],
    ) -> Option<Invariant> {
        let old = self.compact_replica(before);
        let new = self.compact_replica(then);
        let moved = outcome == DeltaOutcome::Applied;
        if (new.generation, new.max_version) < (old.generation, old.max_version) || (!moved && before != then)
        {
            return Some(Invariant::Growth);
        }
        let falls = |(old, new): (&CompactEntry, &CompactEntry)| {
            new.version().is_some_and(|new| Some(new) < old.version())
        };
        if old.generation == new.generation && old.keys.iter().zip(&new.keys).any(falls) {
            return Some(Invariant::Growth);
        }
        let mark = |held: &CompactEntry| match *held {
            CompactEntry::Absent | CompactEntry::Tombstone(_) => None,
            CompactEntry::Write(_, mark) => Some(mark),
        };
        let mut shown = old.keys.each_ref().map(mark);
        for (key, value, _) in told {
            let place = KEYS.iter().position(|name| *name == key.as_str()).expect("there are no other keys");
            shown[place] = value.as_ref().map(WriteTag::from_value);
        }
        (shown != new.keys.each_ref().map(mark)).then_some(Invariant::Told)
    }

    /// What happens when `teller` tells `hearer` everything that it lacks by its own digest entry. `None` if that is
    /// nothing.
    pub(super) fn sync_replica(
        &mut self,
        teller: ReplicaId,
        hearer: ReplicaId,
    ) -> Option<(DeltaId, ApplyResult)> {
        if let Some(&heard) = self.sync_cache.get(&(teller, hearer)) {
            return heard;
        }
        let line = self.replica(hearer).map(|hearer| (hearer.generation(), hearer.max_version()));
        let teller_now = self.replica(teller);
        let all = teller_now.and_then(|teller| {
            teller.build_delta(
                self.owner_introduction.name.id(),
                &self.owner_introduction,
                line,
                NOW,
                Self::MAX_DELTA_BYTES,
            )
        });
        let told = all.and_then(|all| self.encode_and_intern_delta(all));
        let heard = told.map(|delta| (delta, self.apply_delta(hearer, delta)));
        self.sync_cache.insert((teller, hearer), heard);
        heard
    }
}

/// The time at which all deltas are sent and taken.
const NOW: Moment = Moment::from_micros(0);

type ReportedChange = (Key, Option<Value>, Version);

/// What a node does with a delta about another node, which it may know or not.
fn apply_to_replica(
    known: Option<Replica>,
    delta: &Delta,
) -> (Option<Replica>, DeltaOutcome, Vec<ReportedChange>) {
    let is_known = known.is_some();
    if !is_known && delta.introduction.is_none() {
        return (None, DeltaOutcome::Gap, Vec::new());
    }
    let before = known.clone();
    let mut replica = known.unwrap_or_else(|| Replica::new(delta.generation));
    match replica.apply(delta, NOW, MemoizedCore::LIMITS) {
        ApplyOutcome::Taken(told) => (Some(replica), DeltaOutcome::Applied, told),
        ApplyOutcome::Ignored if !is_known && delta.through == Version(0) => {
            (Some(replica), DeltaOutcome::Applied, Vec::new())
        }
        ApplyOutcome::Ignored => (before.map(|_| replica), DeltaOutcome::Ignored, Vec::new()),
        ApplyOutcome::Gap => (before.map(|_| replica), DeltaOutcome::Gap, Vec::new()),
        ApplyOutcome::TooLarge => panic!("nothing here is large"),
    }
}

/// A number of the real code as a byte. The bounds keep it small.
fn narrow_to_u8(number: u64) -> u8 {
    u8::try_from(number).expect("the bounds are small")
}

/// A place in a list as the number of an id.
pub(super) fn index_to_u32(place: usize) -> u32 {
    u32::try_from(place).expect("a search ends before that")
}
