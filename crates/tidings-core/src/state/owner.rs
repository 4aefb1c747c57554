//! This node's own state: the bounds of its writes, its generation, and what it does if others know a later one.

mod changes;
pub(crate) mod flow_control;
mod generations;
pub(crate) mod persist;
pub(crate) mod tombstones;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use crate::state::cluster::Cluster;
use crate::state::replica::Replica;
use crate::types::config::Config;
use crate::types::entry::{Entry, Key, Value, WriteError};
use crate::types::plausibility;
use crate::types::state_size::{StateSize, key_value_bytes};
use crate::types::time::{Moment, Time, WallClock};
use crate::types::version::{Generation, Revision, Version};
use generations::PastGenerations;
use persist::PersistQueue;

pub use changes::{SavePayload, SaveRequest, SavedChanges};
pub(crate) use persist::StateChange;

/// What an owner saves for its next incarnation.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SavedState {
    /// The highest generation ever taken.
    pub generation: Generation,
    /// The highest generation that a peer is known to have accepted.
    pub accepted: Generation,
    /// The version of the newest write.
    pub max: Version,
    /// The version up to which tombstones were dropped.
    pub gc: Version,
    /// The entries, by key. The deadline of a value gives the time to live that it had left when it was saved.
    pub entries: Vec<(Key, Entry)>,
    /// When the state was saved, by the wall clock.
    pub wall: WallClock,
}

impl SavedState {
    /// The entries as they are held at `now`. A value has the time to live that it had left when it was saved, less the
    /// time that passed since by the wall clock. It never has more than it had, wherever that clock went meanwhile.
    pub(crate) fn restored_entries(&self, now: Time) -> impl Iterator<Item = (Key, Entry)> {
        self.entries.iter().filter(|(key, _)| key.as_str() != Key::PAST_GENERATIONS_KEY).map(
            move |(key, entry)| {
                (key.clone(), entry.with_ttl_reduced_by(now.wall.since(self.wall)).to_local_time(now.moment))
            },
        )
    }
}

/// State to save on disk. What depends on it can happen only afterwards.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PersistRequest {
    /// The mark to report once the state is saved.
    pub mark: PersistMark,
    /// The state to save, in the place of all that was saved before.
    pub saved: SavedState,
}

/// Names one [`PersistRequest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PersistMark(pub u64);

/// A write: keys and their new entries. A tombstone deletes its key. The write gets its version when it shows.
pub(crate) type WriteBatch = Vec<(Key, Entry)>;

/// How much room a write has beside what a user's lasting keys may take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Headroom {
    /// None.
    None,
    /// A sixteenth more: for what ends with this life of the node.
    Ephemeral,
    /// An eighth more: for what the node says of its present.
    Volatile,
}

impl Headroom {
    /// The reserve where `most` is allowed.
    fn extra_capacity(self, most: usize) -> usize {
        match self {
            Self::None => 0,
            Self::Ephemeral => most / 16,
            Self::Volatile => most / 8,
        }
    }
}

/// What a node keeps on its own state. The state itself stands in the cluster, with those of all nodes.
#[derive(Debug)]
pub(crate) struct Owner {
    /// What is on its way to the disk.
    pub persistence: PersistQueue,
    /// Whether the present generation may be told: it is on disk, or there is no disk.
    pub is_generation_durable: bool,
    /// The highest generation that a peer is known to have accepted.
    pub accepted_generation: Generation,
    /// The lives before this one whose state this one goes on with.
    past_generations: PastGenerations,
    refutation: GenerationRefutation,
    /// The nodes that refused the present generation, and their clocks; and how many refusals came.
    refusal_clocks: BTreeMap<SocketAddr, WallClock>,
    refusal_count: u32,
}

/// This many refusals by one node are enough if no other one answers. The others that this node could ask may not run
/// any more.
const MAX_REFUSALS_FROM_ONE_PEER: u32 = 8;

/// The highest generation that others claim of this node, and when this node may answer that.
#[derive(Debug, Default)]
struct GenerationRefutation {
    claimed_generation: Option<Generation>,
    next_allowed_at: Option<Moment>,
    backoff: Duration,
}

impl GenerationRefutation {
    const INITIAL_BACKOFF: Duration = Duration::from_secs(10);
    const MAX_BACKOFF: Duration = Duration::from_secs(600);
}

/// What this node's state holds before a write.
pub(crate) struct OwnUsage<'a> {
    pub replica: &'a Replica,
    /// The part of it that topics take, which has a budget of its own.
    pub topic_usage: StateSize,
}

impl Owner {
    /// The generation of a life that begins at `wall`, after the one that was saved.
    pub(crate) fn initial_generation(saved: &SavedState, wall: WallClock) -> Generation {
        if planted!(ReusesGeneration) && saved.generation > Generation(0) {
            return saved.generation;
        }
        Generation(wall.0.max(saved.generation.0.saturating_add(1)))
    }

    /// The owner of a life that begins with what was `saved`.
    pub(crate) fn new(durable: bool, saved: &SavedState) -> Self {
        Self {
            persistence: PersistQueue::new(durable),
            is_generation_durable: !durable,
            accepted_generation: saved.accepted,
            past_generations: PastGenerations::from_saved(saved),
            refutation: GenerationRefutation::default(),
            refusal_clocks: BTreeMap::new(),
            refusal_count: 0,
        }
    }

    /// Checks `write` against all its bounds, on top of the steps under way. If `collects`, a collection of tombstones
    /// comes first. `topics` is what this node published, which takes nothing from its user's keys. A write that takes no
    /// more room than there was before always has enough.
    pub(crate) fn validate_write(
        &self,
        config: &Config,
        OwnUsage { replica: own, topic_usage: topics }: OwnUsage<'_>,
        write: &WriteBatch,
        reserve: Headroom,
        collects: bool,
        wall: WallClock,
    ) -> Result<(), WriteError> {
        let version = Version(self.persistence.next_version(own).0.saturating_add(u64::from(collects)));
        let own = self.persistence.staged_state(own);
        validate_entries(config, own, write)?;
        if version > plausibility::max_plausible_version(wall) {
            return Err(WriteError::TooManyWrites);
        }
        let news = write.iter().map(|(key, entry)| (key, entry.value.as_ref()));
        let size = if collects { own.size_after_gc_and_writes(news) } else { own.size_after_writes(news) };
        let before = own.size_after_writes(std::iter::empty());
        // The protocol's answers have room where a user's writes have none. Holders allow twice as much.
        let is_of_protocol = write.iter().all(|(key, _)| key.is_reserved());
        let (asked_keys, asked_bytes) = query_keys_and_bytes(own, write, is_of_protocol, collects);
        let room = |most: usize, asked: usize| {
            let more =
                reserve.extra_capacity(most) + asked.min(most / 2 - Headroom::Volatile.extra_capacity(most));
            most + if is_of_protocol { most / 2 } else { more }
        };
        // What a node says of itself takes nothing from its user.
        let about = own.entry(Key::DESCRIPTION_KEY).and_then(|entry| entry.value.as_ref());
        let about_bytes = about.map_or(0, |value| Key::DESCRIPTION_KEY.len() + value.as_bytes().len());
        let most_keys = room(config.max_keys, asked_keys) + usize::from(about.is_some()) + topics.keys;
        if size.keys > most_keys.max(before.keys) {
            return Err(WriteError::TooManyKeys { most: config.max_keys });
        }
        let most_bytes = room(config.max_bytes, asked_bytes) + about_bytes + topics.bytes;
        if size.bytes > most_bytes.max(before.bytes) && !planted!(IgnoresByteLimit) {
            return Err(WriteError::TooManyBytes { most: config.max_bytes });
        }
        Ok(())
    }

    /// What to save, if something changed and nothing is being saved. Changes take at most `room` bytes.
    pub(crate) fn poll_save(&mut self, cluster: &Cluster, now: Time, room: usize) -> Option<SaveRequest> {
        let mut save = self.persistence.poll_save(cluster, self.accepted_generation, now, room)?;
        if let SavePayload::Whole(saved) = &mut save.what {
            self.past_generations.store_in(cluster.own_endpoint().generation(), saved);
        }
        Some(save)
    }

    /// The [`PersistRequest`] named `mark` is on disk. Returns what takes effect: a generation, and steps in their order.
    pub(crate) fn on_persisted(
        &mut self,
        mark: PersistMark,
    ) -> (Option<Generation>, Vec<(Version, StateChange)>) {
        let done = self.persistence.on_save_completed(mark);
        self.is_generation_durable |= done.is_some();
        done.unwrap_or_default()
    }

    /// Goes on in the life of `generation`, after one whose newest write that shows is `last`.
    pub(crate) fn begin_incarnation(&mut self, generation: Generation, last: Revision) {
        self.clear_refusals();
        self.past_generations.record_final_revision(last);
        self.persistence.begin_incarnation(generation);
    }

    /// Whether this life began with the state after `write`, which was made in an earlier one. A key that still has its
    /// version shows it.
    pub(crate) fn has_inherited_revision(&self, write: Revision) -> bool {
        self.past_generations.contains_revision(write)
    }

    /// Another node claims a life of this node at `generation`, which is not its present one. Claims are answered once
    /// in ten seconds at most, and ever more rarely while they go on.
    pub(crate) fn record_generation_claim(&mut self, generation: Generation) {
        self.refutation.claimed_generation = self.refutation.claimed_generation.max(Some(generation));
    }

    /// Whether there are claims, and it is time to answer them.
    pub(crate) fn should_refute_claim(&self, own: Generation, now: Moment) -> bool {
        self.has_unrefuted_claim(own) && self.refutation.next_allowed_at.is_none_or(|next| now >= next)
    }

    /// The generation with which to answer the claims, if there are any and it is time.
    pub(crate) fn refute_claim(&mut self, own: Generation, now: Time) -> Option<Generation> {
        let GenerationRefutation { claimed_generation: claim, next_allowed_at: next, backoff: wait } =
            &mut self.refutation;
        if next.is_some_and(|next| now.moment < next) {
            return None;
        }
        // A claim may be older than the generation that is on its way to the disk.
        let own = own.max(self.persistence.pending_generation().unwrap_or(own));
        let claim = claim.take().filter(|claim| *claim >= own)?;
        let calm = next.is_none_or(|next| now.moment.since(next) > 2 * *wait);
        *wait = if calm {
            GenerationRefutation::INITIAL_BACKOFF
        } else {
            (*wait * 2).min(GenerationRefutation::MAX_BACKOFF)
        };
        *next = Some(now.moment + *wait);
        Some(Generation(claim.0.saturating_add(1).max(now.wall.0)))
    }

    /// Whether others know another life of this node that it has not answered yet.
    pub(crate) fn has_unrefuted_claim(&self, own: Generation) -> bool {
        self.refutation.claimed_generation.is_some_and(|claim| claim >= own)
    }

    /// A peer answered, so it believes the present generation.
    pub(crate) fn on_generation_accepted(&mut self, own: Generation) {
        if self.accepted_generation < own {
            self.accepted_generation = own;
            self.persistence.mark_dirty();
        }
        self.clear_refusals();
    }

    fn clear_refusals(&mut self) {
        self.refusal_clocks.clear();
        self.refusal_count = 0;
    }

    /// The node that was asked at `from` does not believe the present generation, by its `clock`. If `enough` nodes
    /// agree on that, or no other node answers for long, and none ever believed it, this node's clock was wrong at the
    /// start. Then a believable generation is returned.
    pub(crate) fn on_generation_refused(
        &mut self,
        from: SocketAddr,
        clock: WallClock,
        enough: usize,
        own: Generation,
        now: Time,
    ) -> Option<Generation> {
        // If another generation is on its way to the disk, that answers earlier refusals.
        if self.accepted_generation >= own || self.persistence.pending_generation().is_some() {
            return None;
        }
        self.refusal_clocks.insert(from, clock);
        self.refusal_count += 1;
        if self.refusal_clocks.len() < enough && self.refusal_count < MAX_REFUSALS_FROM_ONE_PEER {
            return None;
        }
        let latest = self.refusal_clocks.values().copied().max().unwrap_or(now.wall).min(now.wall);
        self.clear_refusals();
        let believable = Generation(latest.0.max(self.accepted_generation.0.saturating_add(1)));
        (believable < own).then_some(believable)
    }

    /// Whether a peer refused the present generation, and none has accepted it since.
    pub(crate) fn is_generation_refused(&self) -> bool {
        !self.refusal_clocks.is_empty()
    }
}

/// How many keys and bytes of questions to all nodes there are with `write`. They stand for a while only, and take nothing
/// from the user meanwhile.
fn query_keys_and_bytes(
    own: &Replica,
    write: &WriteBatch,
    is_of_protocol: bool,
    collects: bool,
) -> (usize, usize) {
    let counts = |entry: &Entry| !is_of_protocol && (entry.value.is_some() || !collects);
    let is_new = |key: &Key| write.iter().any(|(new, _)| new == key);
    let before = own.entries_with_prefix(Key::QUERY_PREFIX).filter(|(key, _)| !is_new(key));
    let traces = write
        .iter()
        .map(|(key, entry)| (key, entry))
        .filter(|(key, _)| key.as_str().starts_with(Key::QUERY_PREFIX));
    let asked = before.chain(traces).filter(|(_, entry)| counts(entry));
    let asked = asked.map(|(key, entry)| (1, key_value_bytes(key, entry.value.as_ref())));
    asked.fold((0, 0), |sum, next| (sum.0 + next.0, sum.1 + next.1))
}

/// Checks each entry of `write` by itself.
fn validate_entries(config: &Config, own: &Replica, write: &WriteBatch) -> Result<(), WriteError> {
    if write.is_empty() {
        return Err(WriteError::Empty);
    }
    let mut keys = BTreeSet::new();
    for (key, entry) in write {
        if !keys.insert(key) {
            return Err(WriteError::Repeated { key: key.clone() });
        }
        let value_len = entry.value.as_ref().map_or(0, |value| value.as_bytes().len());
        // An entry of the protocol can hold a user's value, and more beside it.
        let most = if key.is_reserved() { Value::MAX_LEN } else { config.max_value };
        if value_len > most {
            return Err(WriteError::ValueTooLong { key: key.clone(), len: value_len, most });
        }
        if entry.value.is_none() && !own.has_value(key) {
            return Err(WriteError::Absent { key: key.clone() });
        }
    }
    Ok(())
}

// Earlier names, which programs may still use.

#[cfg(test)]
mod tests {
    use super::*;

    /// G3: two nodes have to refuse the generation, or one has to do it eight times in a row, in a life that no node
    /// accepts.
    #[test]
    fn a_generation_is_given_up_if_two_refuse_it_or_one_does_eight_times() {
        let own = Generation(900);
        let now = Time { moment: Moment::default(), wall: WallClock(1_000) };
        let peer = |last| SocketAddr::from(([10, 0, 0, last], 1));
        let hear = |owner: &mut Owner, last, count| {
            (0..count).find_map(|_| owner.on_generation_refused(peer(last), WallClock(500), 2, own, now))
        };
        let new = || Owner::new(false, &SavedState::default());
        let mut two = new();
        assert_eq!((hear(&mut two, 1, 1), hear(&mut two, 2, 1)), (None, Some(Generation(500))));
        let mut one = new();
        assert_eq!((hear(&mut one, 1, 7), hear(&mut one, 1, 1)), (None, Some(Generation(500))));
        let mut another_life = new();
        assert_eq!(hear(&mut another_life, 1, 7), None);
        another_life.begin_incarnation(own, (own, Version(0)));
        assert_eq!(hear(&mut another_life, 1, 7), None);
        let mut accepted = new();
        accepted.on_generation_accepted(own);
        assert_eq!(hear(&mut accepted, 1, 8), None);
    }
}
