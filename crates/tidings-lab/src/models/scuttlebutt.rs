//! A model of Scuttlebutt reconciliation with limited message size (van Renesse, Dumitriu, Gough and Thomas
//! 2008).
//!
//! Every node owns keys and writes to them, and takes part in two exchanges per second on average. In an
//! exchange, each side sends the updates that the other lacks, up to a limit. An [`UpdateOrdering`] decides
//! which updates are sent first. `staleness.rs` runs the paper's experiments on this model.

use crate::models::rng::LabRng;

/// The number of keys that each node owns.
pub(crate) const KEYS_PER_NODE: usize = 64;

/// One second in microseconds, the time unit of this model.
const MICROS_PER_SECOND: u64 = 1_000_000;

/// The rule that decides which updates are sent first when not all of them fit in a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UpdateOrdering {
    /// Compares every key's version, and sends the oldest differing updates first.
    PreciseOldest,
    /// Compares every key's version, and sends the newest differing updates first.
    PreciseNewest,
    /// Sends only updates that are newer than the receiver's highest version of their owner. Takes one update
    /// from each owner in turn.
    ScuttleBreadth,
    /// Sends only updates that are newer than the receiver's highest version of their owner. Starts with the
    /// owner that has the most such updates.
    ScuttleDepth,
}

/// The state of a simulated Scuttlebutt cluster: every node's copy of every node's keys.
pub(crate) struct ScuttlebuttModel<'a> {
    node_count: usize,
    ordering: UpdateOrdering,
    rng: &'a mut LabRng,
    /// Each observer's copy of each owner's keys, flattened in the order observer, owner, key. See
    /// [`Self::replica_index`].
    key_replicas: Vec<KeyReplica>,
    /// The highest version that each observer holds of each owner, at index `observer * node_count + owner`.
    max_versions: Vec<u32>,
    /// For each node, the number of its key copies that are stale.
    pub(crate) stale_replica_counts: Vec<usize>,
    /// The maximum number of updates that an exchange carries in each direction.
    pub(crate) max_updates_per_message: usize,
}

/// One node's copy of one key.
#[derive(Debug, Clone, Copy)]
struct KeyReplica {
    version: u32,
    /// The time at which the owner wrote this version, in microseconds.
    written_at: u64,
    /// The time at which the owner first wrote a newer version, in microseconds, or [`NOT_STALE`] if this
    /// copy is current.
    stale_since: u64,
}

/// A version of a key, as sent in an exchange.
#[derive(Debug, Clone, Copy)]
struct KeyUpdate {
    owner: usize,
    key: usize,
    version: u32,
    written_at: u64,
}

/// The value of [`KeyReplica::stale_since`] for a copy that is current.
const NOT_STALE: u64 = u64::MAX;

/// An action that a node performs at a scheduled time within a simulated second.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ModelEvent {
    Write,
    Exchange,
}

impl UpdateOrdering {
    pub(crate) const ALL: [Self; 4] =
        [Self::PreciseOldest, Self::PreciseNewest, Self::ScuttleBreadth, Self::ScuttleDepth];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::PreciseOldest => "precise-oldest",
            Self::PreciseNewest => "precise-newest",
            Self::ScuttleBreadth => "scuttle-breadth",
            Self::ScuttleDepth => "scuttle-depth",
        }
    }
}

impl<'a> ScuttlebuttModel<'a> {
    pub(crate) fn new(node_count: usize, ordering: UpdateOrdering, rng: &'a mut LabRng) -> Self {
        Self {
            node_count,
            ordering,
            rng,
            key_replicas: vec![
                KeyReplica { version: 0, written_at: 0, stale_since: NOT_STALE };
                node_count * node_count * KEYS_PER_NODE
            ],
            max_versions: vec![0; node_count * node_count],
            stale_replica_counts: vec![0; node_count],
            max_updates_per_message: usize::MAX,
        }
    }

    /// Returns a random offset within a second, in microseconds, at which each node starts its exchange.
    pub(crate) fn random_gossip_phases(&mut self) -> Vec<u64> {
        (0..self.node_count).map(|_| self.rng.next_u64() % MICROS_PER_SECOND).collect()
    }

    /// Simulates one second, in which each node makes `writes_for_node(node)` writes and starts one exchange
    /// at its offset in `phases`.
    ///
    /// After each exchange, `on_exchange` is called with the initiator, its peer, and whether any updates did
    /// not fit.
    pub(crate) fn run_second(
        &mut self,
        second: u64,
        phases: &[u64],
        writes_for_node: impl Fn(usize) -> usize,
        mut on_exchange: impl FnMut(usize, usize, bool),
    ) {
        let mut events: Vec<(u64, ModelEvent, usize)> = Vec::new();
        for (node, &phase) in phases.iter().enumerate() {
            events.push((phase, ModelEvent::Exchange, node));
            for _ in 0..writes_for_node(node) {
                events.push((self.rng.next_u64() % MICROS_PER_SECOND, ModelEvent::Write, node));
            }
        }
        events.sort_unstable();
        for (offset_micros, event, node) in events {
            let now = second * MICROS_PER_SECOND + offset_micros;
            match event {
                ModelEvent::Write => self.write_random_key(node, now),
                ModelEvent::Exchange => {
                    let peer = self.rng.gen_index_excluding(node, self.node_count);
                    let overflowed = self.exchange(node, peer);
                    on_exchange(node, peer, overflowed);
                }
            }
        }
    }

    /// Returns how long the stalest copy at `observer` has been stale at the end of `second`, in seconds.
    /// Returns zero if all copies are current.
    pub(crate) fn max_staleness_secs(&self, observer: usize, second: u64) -> f64 {
        let observer_copies = &self.key_replicas[observer * self.node_count * KEYS_PER_NODE..]
            [..self.node_count * KEYS_PER_NODE];
        let oldest_stale_since =
            observer_copies.iter().map(|copy| copy.stale_since).min().unwrap_or(NOT_STALE);
        ((second + 1) * MICROS_PER_SECOND).saturating_sub(oldest_stale_since) as f64
            / MICROS_PER_SECOND as f64
    }

    fn replica_index(&self, observer: usize, owner: usize, key: usize) -> usize {
        (observer * self.node_count + owner) * KEYS_PER_NODE + key
    }

    fn write_random_key(&mut self, owner: usize, now: u64) {
        let key = self.rng.gen_below(KEYS_PER_NODE);
        let max_version = &mut self.max_versions[owner * self.node_count + owner];
        *max_version += 1;
        let version = *max_version;
        for observer in 0..self.node_count {
            let index = self.replica_index(observer, owner, key);
            let copy = &mut self.key_replicas[index];
            if observer == owner {
                *copy = KeyReplica { version, written_at: now, stale_since: NOT_STALE };
            } else if copy.stale_since == NOT_STALE {
                copy.stale_since = now;
                self.stale_replica_counts[observer] += 1;
            }
        }
    }

    /// Exchanges updates between two nodes, and returns whether any updates did not fit. Both sides select
    /// their updates before either applies any.
    fn exchange(&mut self, initiator: usize, peer: usize) -> bool {
        let (updates_for_peer, request_overflowed) = self.select_updates(initiator, peer);
        let (updates_for_initiator, reply_overflowed) = self.select_updates(peer, initiator);
        self.apply_updates(peer, &updates_for_peer);
        self.apply_updates(initiator, &updates_for_initiator);
        request_overflowed || reply_overflowed
    }

    /// Returns the updates that `sender` sends to `receiver`, and whether others had to be left out because
    /// of the message limit.
    fn select_updates(&mut self, sender: usize, receiver: usize) -> (Vec<KeyUpdate>, bool) {
        match self.ordering {
            UpdateOrdering::PreciseOldest | UpdateOrdering::PreciseNewest => {
                let mut updates = self.updates_for_all_differing_keys(sender, receiver);
                let overflowed = updates.len() > self.max_updates_per_message;
                if overflowed {
                    updates.sort_by_key(|update| update.written_at);
                    if self.ordering == UpdateOrdering::PreciseNewest {
                        updates.reverse();
                    }
                    updates.truncate(self.max_updates_per_message);
                }
                (updates, overflowed)
            }
            UpdateOrdering::ScuttleBreadth | UpdateOrdering::ScuttleDepth => {
                let mut updates_by_owner = self.updates_above_max_version(sender, receiver);
                let overflowed =
                    updates_by_owner.iter().map(Vec::len).sum::<usize>() > self.max_updates_per_message;
                // Shuffling breaks ties between owners with the same number of updates.
                self.rng.shuffle(&mut updates_by_owner);
                let updates = match self.ordering {
                    UpdateOrdering::ScuttleBreadth => interleave_round_robin(&updates_by_owner),
                    UpdateOrdering::ScuttleDepth
                    | UpdateOrdering::PreciseOldest
                    | UpdateOrdering::PreciseNewest => {
                        updates_by_owner.sort_by_key(|owner_updates| std::cmp::Reverse(owner_updates.len()));
                        updates_by_owner.concat()
                    }
                };
                (updates.into_iter().take(self.max_updates_per_message).collect(), overflowed)
            }
        }
    }

    /// Returns an update for every key of which `sender` has a newer version than `receiver`.
    fn updates_for_all_differing_keys(&self, sender: usize, receiver: usize) -> Vec<KeyUpdate> {
        let mut updates = Vec::new();
        for owner in 0..self.node_count {
            let sender_start = self.replica_index(sender, owner, 0);
            let receiver_start = self.replica_index(receiver, owner, 0);
            let pairs = self.key_replicas[sender_start..][..KEYS_PER_NODE]
                .iter()
                .zip(&self.key_replicas[receiver_start..][..KEYS_PER_NODE]);
            for (key, (sender_copy, _)) in pairs
                .enumerate()
                .filter(|(_, (sender_copy, receiver_copy))| sender_copy.version > receiver_copy.version)
            {
                updates.push(KeyUpdate {
                    owner,
                    key,
                    version: sender_copy.version,
                    written_at: sender_copy.written_at,
                });
            }
        }
        updates
    }

    /// Returns the updates at `sender` that are newer than `receiver`'s highest version of their owner. They
    /// are grouped by owner and sorted by version. Owners without such updates are omitted.
    fn updates_above_max_version(&self, sender: usize, receiver: usize) -> Vec<Vec<KeyUpdate>> {
        let mut updates_by_owner = Vec::new();
        for owner in 0..self.node_count {
            let receiver_max_version = self.max_versions[receiver * self.node_count + owner];
            if self.max_versions[sender * self.node_count + owner] <= receiver_max_version {
                continue;
            }
            let sender_copies = &self.key_replicas[self.replica_index(sender, owner, 0)..][..KEYS_PER_NODE];
            let newer_copies =
                sender_copies.iter().enumerate().filter(|(_, copy)| copy.version > receiver_max_version);
            let to_update = |(key, copy): (usize, &KeyReplica)| KeyUpdate {
                owner,
                key,
                version: copy.version,
                written_at: copy.written_at,
            };
            let mut owner_updates: Vec<KeyUpdate> = newer_copies.map(to_update).collect();
            owner_updates.sort_unstable_by_key(|update| update.version);
            if !owner_updates.is_empty() {
                updates_by_owner.push(owner_updates);
            }
        }
        updates_by_owner
    }

    fn apply_updates(&mut self, observer: usize, updates: &[KeyUpdate]) {
        for &KeyUpdate { owner, key, version, written_at } in updates {
            let index = self.replica_index(observer, owner, key);
            let owner_version = self.key_replicas[self.replica_index(owner, owner, key)].version;
            let copy = &mut self.key_replicas[index];
            if version > copy.version {
                let stale_since = if version == owner_version { NOT_STALE } else { copy.stale_since };
                if stale_since == NOT_STALE && copy.stale_since != NOT_STALE {
                    self.stale_replica_counts[observer] -= 1;
                }
                *copy = KeyReplica { version, written_at, stale_since };
            }
            let max_version = &mut self.max_versions[observer * self.node_count + owner];
            *max_version = version.max(*max_version);
        }
    }
}

/// Returns the first update of each owner, then the second of each, and so on.
fn interleave_round_robin(updates_by_owner: &[Vec<KeyUpdate>]) -> Vec<KeyUpdate> {
    let max_len = updates_by_owner.iter().map(Vec::len).max().unwrap_or(0);
    (0..max_len)
        .flat_map(|rank| {
            updates_by_owner.iter().filter_map(move |owner_updates| owner_updates.get(rank)).copied()
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks equation 2 of the Scuttlebutt paper: if an observer's copy of a key is stale, the key's version
    /// at the owner is above the highest version that the observer holds of that owner. Equal highest
    /// versions therefore imply equal states.
    #[test]
    fn missing_updates_are_always_newer_than_the_observers_max_version() {
        for ordering in [UpdateOrdering::ScuttleBreadth, UpdateOrdering::ScuttleDepth] {
            let mut rng = LabRng::new(1, "invariant", 0);
            let mut model = ScuttlebuttModel::new(12, ordering, &mut rng);
            let phases = model.random_gossip_phases();
            model.max_updates_per_message = 7;
            for second in 0..40 {
                model.run_second(second, &phases, |_| 3, |_, _, _| ());
                for (observer, owner, key) in observer_owner_key_triples(12) {
                    let observer_index = model.replica_index(observer, owner, key);
                    let owner_index = model.replica_index(owner, owner, key);
                    let observer_version = model.key_replicas[observer_index].version;
                    let owner_version = model.key_replicas[owner_index].version;
                    let max_version = model.max_versions[observer * 12 + owner];
                    assert!(
                        observer_version == owner_version || owner_version > max_version,
                        "{ordering:?}: {observer_version}, {owner_version}, {max_version}"
                    );
                }
            }
            assert!(model.stale_replica_counts.iter().sum::<usize>() > 0, "there was too little room");
        }
    }

    #[test]
    fn every_ordering_converges_with_unlimited_message_size() {
        for ordering in UpdateOrdering::ALL {
            let mut rng = LabRng::new(1, "fresh", 0);
            let mut model = ScuttlebuttModel::new(12, ordering, &mut rng);
            let phases = model.random_gossip_phases();
            for second in 0..20 {
                model.run_second(second, &phases, |_| usize::from(second < 8), |_, _, _| ());
            }
            assert_eq!(model.stale_replica_counts, [0; 12], "{ordering:?}");
            assert_eq!(model.max_staleness_secs(3, 20), 0.0, "{ordering:?}");
        }
    }

    fn observer_owner_key_triples(node_count: usize) -> impl Iterator<Item = (usize, usize, usize)> {
        (0..node_count * node_count * KEYS_PER_NODE).map(move |index| {
            (index / KEYS_PER_NODE / node_count, index / KEYS_PER_NODE % node_count, index % KEYS_PER_NODE)
        })
    }
}
