//! The local node as the owner of its keys: write validation, persistence and generations.
//!
//! In Scuttlebutt, only an owner changes its own state. [`LocalOwner`] checks each write against the limits,
//! queues it for the disk, and picks a new generation when peers know a later one or refuse the current one.
//! The keys themselves are in the [`Cluster`], like those of every other node.

pub(crate) mod flow_control;
mod incremental_save;
pub(crate) mod local_state;
mod past_generations;
pub(crate) mod persist_queue;
pub(crate) mod tombstone_gc;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use crate::state::cluster::Cluster;
use crate::state::replica::Replica;
use crate::types::config::Config;
use crate::types::counter_plausibility;
use crate::types::key_value::{Entry, Key, Value, WriteError};
use crate::types::state_size::{StateSize, key_value_bytes};
use crate::types::time::{Moment, Time, WallClock};
use crate::types::version::{Generation, Revision, Version};
use past_generations::PastGenerations;
use persist_queue::PersistQueue;

pub use incremental_save::{SavePayload, SaveRequest, SavedChanges};
pub(crate) use persist_queue::StateChange;

/// The state that a node saves to disk, and restores in its next incarnation.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SavedState {
    /// The highest generation that the node has ever used.
    pub generation: Generation,
    /// The highest generation of this node that a peer is known to have accepted.
    pub accepted: Generation,
    /// The version of the node's newest write.
    pub max: Version,
    /// The version up to which tombstones have been garbage-collected.
    pub gc: Version,
    /// The node's entries, sorted by key. Each expiry time is relative: it is the time to live that remained
    /// when the state was saved.
    pub entries: Vec<(Key, Entry)>,
    /// The wall-clock time at which the state was saved.
    pub wall: WallClock,
}

impl SavedState {
    /// Returns the saved entries with their expiry times converted to the local clock. The wall-clock time
    /// since the save is subtracted from each time to live. A time to live never grows, even if the wall
    /// clock went backwards.
    pub(crate) fn restored_entries(&self, now: Time) -> impl Iterator<Item = (Key, Entry)> {
        self.entries.iter().filter(|(key, _)| key.as_str() != Key::PAST_GENERATIONS_KEY).map(
            move |(key, entry)| {
                (key.clone(), entry.with_ttl_reduced_by(now.wall.since(self.wall)).to_local_time(now.moment))
            },
        )
    }
}

/// The sequence number that identifies a [`SaveRequest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PersistMark(pub u64);

/// The keys and new entries of one atomic write. A tombstone deletes its key. The entries get their version
/// when the write takes effect.
pub(crate) type WriteBatch = Vec<(Key, Entry)>;

/// How far a write may exceed the limits that apply to the application's durable keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteLimitHeadroom {
    /// The write gets no extra capacity.
    None,
    /// The write may exceed the key and byte limits by one sixteenth. Used for ephemeral values, which end
    /// with the incarnation.
    Ephemeral,
    /// The write may exceed the key and byte limits by one eighth. Used for volatile writes, which need not
    /// wait for the disk and announce the node's current condition, such as the health of its services.
    Volatile,
}

impl WriteLimitHeadroom {
    /// Returns how many keys or bytes a write may use beyond `limit`.
    fn extra_capacity(self, limit: usize) -> usize {
        match self {
            Self::None => 0,
            Self::Ephemeral => limit / 16,
            Self::Volatile => limit / 8,
        }
    }
}

/// The local node's bookkeeping for its own state: pending saves and the status of its generation. The keys
/// themselves are stored in the [`Cluster`].
#[derive(Debug)]
pub(crate) struct LocalOwner {
    /// The changes that are waiting to be saved to disk.
    pub persistence: PersistQueue,
    /// Whether the current generation may be sent to peers, because it has been saved together with the
    /// node's initial writes, or the node has no disk.
    pub is_generation_durable: bool,
    /// The highest generation of this node that a peer is known to have accepted.
    pub accepted_generation: Generation,
    /// The earlier incarnations whose state the current one inherited.
    past_generations: PastGenerations,
    generation_refutation: GenerationRefutation,
    /// The peers that have refused the current generation (a timestamp) as too far in the future, each with
    /// the wall-clock time that it reported.
    clocks_of_refusing_peers: BTreeMap<SocketAddr, WallClock>,
    /// The total number of times that peers have refused the current generation as too far in the future,
    /// including repeats from one peer.
    generation_refusal_count: u32,
}

/// The number of times that peers must refuse this node's generation as too far in the future before the node
/// falls back to a lower one, if all refusals come from the same peer. One peer is enough then, because the
/// other peers may be down.
const MAX_REFUSALS_FROM_ONE_PEER: u32 = 8;

/// The state for refuting gossip about another incarnation of this node, which is done by switching to a
/// higher generation. Holds the highest such generation that peers have reported, and a backoff that limits
/// how often this node switches.
#[derive(Debug, Default)]
struct GenerationRefutation {
    conflicting_generation: Option<Generation>,
    next_allowed_at: Option<Moment>,
    backoff: Duration,
}

impl GenerationRefutation {
    const INITIAL_BACKOFF: Duration = Duration::from_secs(10);
    const MAX_BACKOFF: Duration = Duration::from_secs(600);
    /// The largest amount by which a new generation exceeds a claim that is ahead of the clock.
    const MAX_STEP: u64 = 1_000;

    /// Returns a generation above `claim`, preferably the current time (G2).
    ///
    /// If the clock is behind, an earlier process without a disk may already have refuted the same claim.
    /// Peers would mix up the writes of two processes that share a generation, so the step depends on
    /// `process_nonce`.
    fn generation_above(claim: Generation, wall_clock: WallClock, process_nonce: u64) -> Generation {
        if wall_clock.0 > claim.0 {
            return Generation(wall_clock.0);
        }
        let lowest = claim.0.saturating_add(1);
        let headroom = counter_plausibility::max_plausible_generation(wall_clock).0.saturating_sub(lowest);
        Generation(lowest + (process_nonce % Self::MAX_STEP).min(headroom))
    }
}

/// The local node's state before a write, against which the write's limits are checked.
pub(crate) struct OwnStateUsage<'a> {
    pub replica: &'a Replica,
    /// The keys and bytes of `replica` that topics use. Topics have a separate budget.
    pub topic_usage: StateSize,
}

impl LocalOwner {
    /// Returns the generation for an incarnation that starts at `wall_clock`: that time in milliseconds, or
    /// one more than the saved generation if that is higher.
    pub(crate) fn initial_generation(saved: &SavedState, wall_clock: WallClock) -> Generation {
        if planted!(ReusesGeneration) && saved.generation > Generation(0) {
            return saved.generation;
        }
        Generation(wall_clock.0.max(saved.generation.0.saturating_add(1)))
    }

    /// Creates the bookkeeping for an incarnation that starts from the `saved` state.
    pub(crate) fn new(is_durable: bool, saved: &SavedState) -> Self {
        Self {
            persistence: PersistQueue::new(is_durable),
            is_generation_durable: !is_durable,
            accepted_generation: saved.accepted,
            past_generations: PastGenerations::from_saved(saved),
            generation_refutation: GenerationRefutation::default(),
            clocks_of_refusing_peers: BTreeMap::new(),
            generation_refusal_count: 0,
        }
    }

    /// Checks `write` against all limits, assuming that the changes waiting for the disk have been applied.
    ///
    /// If `collects_tombstones` is set, the check assumes that tombstones are collected first. Topic keys do
    /// not count against the application's limits. A write that does not grow the state always passes the
    /// size checks.
    pub(crate) fn validate_write(
        &self,
        config: &Config,
        OwnStateUsage { replica, topic_usage }: OwnStateUsage<'_>,
        write: &WriteBatch,
        headroom: WriteLimitHeadroom,
        collects_tombstones: bool,
        wall_clock: WallClock,
    ) -> Result<(), WriteError> {
        let version =
            Version(self.persistence.next_version(replica).0.saturating_add(u64::from(collects_tombstones)));
        let replica = self.persistence.staged_state(replica);
        validate_entries(config, replica, write)?;
        if version > counter_plausibility::max_plausible_version(wall_clock) {
            return Err(WriteError::TooManyWrites);
        }
        let new_values = write.iter().map(|(key, entry)| (key, entry.value.as_ref()));
        let new_size = if collects_tombstones {
            replica.size_after_gc_and_writes(new_values)
        } else {
            replica.size_after_writes(new_values)
        };
        if new_size.is_within(StateSize { keys: config.max_keys, bytes: config.max_bytes }) {
            return Ok(());
        }
        let old_size = replica.size_after_writes(std::iter::empty());
        // Writes of reserved keys get extra capacity, so that the protocol can still respond when the
        // application has used up its limit. Other nodes accept replicas of up to twice the limit.
        let is_protocol_write = write.iter().all(|(key, _)| key.is_reserved());
        let (query_keys, query_bytes) =
            query_usage_after_write(replica, write, is_protocol_write, collects_tombstones);
        let effective_limit = |limit: usize, query_usage: usize| {
            if is_protocol_write {
                return limit + limit / 2;
            }
            let max_query_usage = limit / 2 - WriteLimitHeadroom::Volatile.extra_capacity(limit);
            limit + headroom.extra_capacity(limit) + query_usage.min(max_query_usage)
        };
        // The node's description and its role for the shared keys do not count against the application's limits.
        let exempt = [Key::NODE_DESCRIPTION_KEY, Key::SHARED_ROLE_PREFIX]
            .map(|prefix| replica.entries_with_prefix(prefix));
        let exempt =
            exempt.into_iter().flatten().filter(|(_, entry)| entry.value.is_some() || !collects_tombstones);
        let exempt_lens: Vec<_> =
            exempt.map(|(key, entry)| key_value_bytes(key, entry.value.as_ref())).collect();
        let max_keys = effective_limit(config.max_keys, query_keys) + exempt_lens.len() + topic_usage.keys;
        if new_size.keys > max_keys.max(old_size.keys) {
            return Err(WriteError::TooManyKeys { most: config.max_keys });
        }
        let max_bytes = effective_limit(config.max_bytes, query_bytes)
            + exempt_lens.iter().sum::<usize>()
            + topic_usage.bytes;
        if new_size.bytes > max_bytes.max(old_size.bytes) && !planted!(IgnoresByteLimit) {
            return Err(WriteError::TooManyBytes { most: config.max_bytes });
        }
        Ok(())
    }

    /// Returns the next save request, if something has changed and no save is in flight. The request carries
    /// only the changes if they fit in `max_change_bytes`, and otherwise the whole state.
    pub(crate) fn poll_save(
        &mut self,
        cluster: &Cluster,
        now: Time,
        max_change_bytes: usize,
    ) -> Option<SaveRequest> {
        let mut request =
            self.persistence.poll_save(cluster, self.accepted_generation, now, max_change_bytes)?;
        if let SavePayload::Whole(saved) = &mut request.what {
            self.past_generations.write_to_saved_state(cluster.own_endpoint().generation(), saved);
        }
        Some(request)
    }

    /// Handles the completion of the save identified by `mark`. Returns what now takes effect: the new
    /// generation, if any, and the saved changes in version order.
    pub(crate) fn on_persisted(
        &mut self,
        mark: PersistMark,
    ) -> (Option<Generation>, Vec<(Version, StateChange)>) {
        let committed = self.persistence.on_save_completed(mark);
        if committed.is_some() && !self.is_generation_durable {
            self.is_generation_durable = !self.persistence.has_pending_initial_changes();
        }
        committed.unwrap_or_default()
    }

    /// Switches to the incarnation `generation`. `final_revision` identifies the newest visible write of the
    /// previous incarnation.
    pub(crate) fn begin_incarnation(&mut self, generation: Generation, final_revision: Revision) {
        self.clear_generation_refusals();
        self.past_generations.record_final_revision(final_revision);
        self.persistence.begin_incarnation(generation);
    }

    /// Returns whether `revision` was written by an earlier incarnation whose state the current one
    /// inherited. If so, a key that still has that version still holds that write.
    pub(crate) fn has_inherited_revision(&self, revision: Revision) -> bool {
        self.past_generations.contains_revision(revision)
    }

    /// Records that a peer knows this node under `generation`, in an incarnation other than the current one.
    /// This node refutes that by switching to a higher generation, at most once in ten seconds and with
    /// exponential backoff while such reports continue.
    pub(crate) fn record_conflicting_generation(&mut self, generation: Generation) {
        self.generation_refutation.conflicting_generation =
            self.generation_refutation.conflicting_generation.max(Some(generation));
    }

    /// Returns whether this node should switch to a higher generation now: peers know a conflicting
    /// incarnation of it, and the backoff has elapsed.
    pub(crate) fn should_refute_conflicting_generation(
        &self,
        own_generation: Generation,
        now: Moment,
    ) -> bool {
        self.has_conflicting_generation(own_generation)
            && self.generation_refutation.next_allowed_at.is_none_or(|allowed_at| now >= allowed_at)
    }

    /// Returns a new generation above that of the conflicting incarnation that peers have reported, and
    /// restarts the backoff. Returns `None` if there is no such incarnation or the backoff has not elapsed.
    /// `process_nonce` is a random number that this process drew at startup.
    pub(crate) fn refute_conflicting_generation(
        &mut self,
        own_generation: Generation,
        process_nonce: u64,
        now: Time,
    ) -> Option<Generation> {
        let GenerationRefutation { conflicting_generation: claimed_generation, next_allowed_at, backoff } =
            &mut self.generation_refutation;
        if next_allowed_at.is_some_and(|allowed_at| now.moment < allowed_at) {
            return None;
        }
        // A generation that is already waiting to be saved may supersede the claim.
        let own_generation =
            own_generation.max(self.persistence.pending_generation().unwrap_or(own_generation));
        let claim = claimed_generation.take().filter(|claim| *claim >= own_generation)?;
        let is_first_in_a_while =
            next_allowed_at.is_none_or(|allowed_at| now.moment.since(allowed_at) > 2 * *backoff);
        *backoff = if is_first_in_a_while {
            GenerationRefutation::INITIAL_BACKOFF
        } else {
            (*backoff * 2).min(GenerationRefutation::MAX_BACKOFF)
        };
        *next_allowed_at = Some(now.moment + *backoff);
        Some(GenerationRefutation::generation_above(claim, now.wall, process_nonce))
    }

    /// Returns whether peers know another incarnation of this node whose generation is at least
    /// `own_generation`.
    pub(crate) fn has_conflicting_generation(&self, own_generation: Generation) -> bool {
        self.generation_refutation.conflicting_generation.is_some_and(|claim| claim >= own_generation)
    }

    /// Records that a peer has accepted the current generation, which any normal response proves.
    pub(crate) fn on_generation_accepted(&mut self, own_generation: Generation) {
        if self.accepted_generation < own_generation {
            self.accepted_generation = own_generation;
            self.persistence.mark_dirty();
        }
        self.clear_generation_refusals();
    }

    fn clear_generation_refusals(&mut self) {
        self.clocks_of_refusing_peers.clear();
        self.generation_refusal_count = 0;
    }

    /// Handles a refusal from `peer`, which considers this node's generation (a timestamp) implausibly far
    /// ahead of `peer_clock`.
    ///
    /// Returns a lower generation to fall back to if the local clock must have been wrong at startup. That is
    /// assumed if the local clock now agrees with the peer. It is also assumed if no peer has ever accepted the
    /// generation, and either `required_peers` peers have refused it or there were eight refusals in total.
    pub(crate) fn on_generation_refused(
        &mut self,
        peer: SocketAddr,
        peer_clock: WallClock,
        required_peers: usize,
        own_generation: Generation,
        now: Time,
    ) -> Option<Generation> {
        // A new generation that is waiting to be saved already deals with refusals of the current one.
        if self.persistence.pending_generation().is_some() {
            return None;
        }
        let max_plausible = counter_plausibility::max_plausible_generation(now.wall.max(peer_clock));
        if self.accepted_generation > max_plausible {
            // Only a peer that shared the wrong clock can have accepted that generation.
            self.accepted_generation = Generation(0);
        }
        if self.accepted_generation >= own_generation {
            return None;
        }
        self.clocks_of_refusing_peers.insert(peer, peer_clock);
        self.generation_refusal_count += 1;
        if own_generation <= max_plausible
            && self.clocks_of_refusing_peers.len() < required_peers
            && self.generation_refusal_count < MAX_REFUSALS_FROM_ONE_PEER
        {
            return None;
        }
        let reference_clock =
            self.clocks_of_refusing_peers.values().copied().max().unwrap_or(now.wall).min(now.wall);
        self.clear_generation_refusals();
        let fallback_generation =
            Generation(reference_clock.0.max(self.accepted_generation.0.saturating_add(1)));
        (fallback_generation < own_generation).then_some(fallback_generation)
    }

    /// Returns whether a peer has refused the current generation (a timestamp) as too far in the future, and
    /// no peer has accepted it since.
    pub(crate) fn is_generation_refused(&self) -> bool {
        !self.clocks_of_refusing_peers.is_empty()
    }
}

/// Returns the number of keys and bytes that cluster-wide queries, which are stored under reserved keys,
/// would occupy after `write`. These keys are temporary, so they do not count against the application's
/// limits. The records of shared keys use the same allowance, and are included.
fn query_usage_after_write(
    replica: &Replica,
    write: &WriteBatch,
    is_protocol_write: bool,
    collects_tombstones: bool,
) -> (usize, usize) {
    let is_counted = |entry: &Entry| !is_protocol_write && (entry.value.is_some() || !collects_tombstones);
    let is_overwritten = |key: &Key| write.iter().any(|(written_key, _)| written_key == key);
    let existing = replica.entries_with_prefix(Key::QUERY_PREFIX).filter(|(key, _)| !is_overwritten(key));
    let written = write
        .iter()
        .map(|(key, entry)| (key, entry))
        .filter(|(key, _)| key.as_str().starts_with(Key::QUERY_PREFIX));
    let shared = replica.entries_with_prefix(Key::SHARED_RECORD_PREFIX);
    let mut key_count = 0;
    let mut byte_count = 0;
    for (key, entry) in existing.chain(written).chain(shared).filter(|(_, entry)| is_counted(entry)) {
        key_count += 1;
        byte_count += key_value_bytes(key, entry.value.as_ref());
    }
    (key_count, byte_count)
}

/// Checks that `write` is not empty and has no duplicate keys, no oversized values and no deletions of absent
/// keys.
fn validate_entries(config: &Config, replica: &Replica, write: &WriteBatch) -> Result<(), WriteError> {
    if write.is_empty() {
        return Err(WriteError::Empty);
    }
    let mut seen_keys = BTreeSet::new();
    for (key, entry) in write {
        if !seen_keys.insert(key) {
            return Err(WriteError::Repeated { key: key.clone() });
        }
        let value_len = entry.value.as_ref().map_or(0, |value| value.as_bytes().len());
        // A reserved key may wrap an application's value with extra data, so the configured limit does not
        // apply.
        let max_len = if key.is_reserved() { Value::MAX_LEN } else { config.max_value };
        if value_len > max_len {
            return Err(WriteError::ValueTooLong { key: key.clone(), len: value_len, most: max_len });
        }
        if entry.value.is_none() && !replica.has_value(key) {
            return Err(WriteError::Absent { key: key.clone() });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node whose clock was ahead falls back to a lower generation when two peers refuse the current one,
    /// or when one peer refuses it eight times. It does not fall back if some peer has accepted the
    /// generation (rule G3 in docs/protocol/membership.md).
    #[test]
    fn generation_is_lowered_after_two_refusing_peers_or_eight_refusals() {
        let own_generation = Generation(900);
        let now = Time { moment: Moment::default(), wall: WallClock(1_000) };
        let peer_address = |host| SocketAddr::from(([10, 0, 0, host], 1));
        let refuse = |owner: &mut LocalOwner, host, count| {
            (0..count).find_map(|_| {
                owner.on_generation_refused(peer_address(host), WallClock(500), 2, own_generation, now)
            })
        };
        let new_owner = || LocalOwner::new(false, &SavedState::default());
        let mut refused_by_two = new_owner();
        assert_eq!(
            (refuse(&mut refused_by_two, 1, 1), refuse(&mut refused_by_two, 2, 1)),
            (None, Some(Generation(500)))
        );
        let mut refused_by_one = new_owner();
        assert_eq!(
            (refuse(&mut refused_by_one, 1, 7), refuse(&mut refused_by_one, 1, 1)),
            (None, Some(Generation(500)))
        );
        let mut restarted = new_owner();
        assert_eq!(refuse(&mut restarted, 1, 7), None);
        restarted.begin_incarnation(own_generation, (own_generation, Version(0)));
        assert_eq!(refuse(&mut restarted, 1, 7), None);
        let mut accepted = new_owner();
        accepted.on_generation_accepted(own_generation);
        assert_eq!(refuse(&mut accepted, 1, 8), None);
    }
}
