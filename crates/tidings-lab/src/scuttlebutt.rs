//! Scuttlebutt with little room in its messages: van Renesse, Dumitriu, Gough and Thomas 2008.
//!
//! Every participant owns keys, and writes to them. On average, it is in two exchanges in a second. In an exchange,
//! each side gives the other one what it lacks, up to a number of updates. The ordering says which updates go first.

use crate::rng::LabRng;

/// How many keys each participant owns.
pub(crate) const KEYS_PER_NODE: usize = 64;

/// A second, in microseconds.
const MICROS_PER_SECOND: u64 = 1_000_000;

/// Which updates go first if not all of them fit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UpdateOrdering {
    /// All differences, the oldest first.
    PreciseOldest,
    /// All differences, the newest first.
    PreciseNewest,
    /// The updates above the newest version that the other side has of an owner: one of each owner in turn.
    ScuttleBreadth,
    /// The same updates, the owners with most of them first.
    ScuttleDepth,
}

/// What all participants hold of each other.
pub(crate) struct ScuttlebuttModel<'a> {
    node_count: usize,
    ordering: UpdateOrdering,
    rng: &'a mut LabRng,
    /// What a viewer holds of an owner's key: sorted by viewer, then by owner, then by key.
    key_copies: Vec<KeyCopy>,
    /// The newest version that a viewer holds of an owner: sorted by viewer, then by owner.
    max_versions: Vec<u32>,
    /// How many stale copies each viewer has.
    pub(crate) stale_copy_counts: Vec<usize>,
    /// How many updates an exchange may take each way.
    pub(crate) max_updates_per_message: usize,
}

/// A copy of a key.
#[derive(Debug, Clone, Copy)]
struct KeyCopy {
    version: u32,
    /// When its owner wrote it.
    written_at: u64,
    /// When its owner first wrote a newer version. `NOT_STALE` if there is none.
    stale_since: u64,
}

/// An update on its way.
#[derive(Debug, Clone, Copy)]
struct KeyUpdate {
    owner: usize,
    key: usize,
    version: u32,
    written_at: u64,
}

/// The value of `stale` for a copy that is current.
const NOT_STALE: u64 = u64::MAX;

/// What happens within a second.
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
    pub(crate) fn new(nodes: usize, ordering: UpdateOrdering, chance: &'a mut LabRng) -> Self {
        Self {
            node_count: nodes,
            ordering,
            rng: chance,
            key_copies: vec![
                KeyCopy { version: 0, written_at: 0, stale_since: NOT_STALE };
                nodes * nodes * KEYS_PER_NODE
            ],
            max_versions: vec![0; nodes * nodes],
            stale_copy_counts: vec![0; nodes],
            max_updates_per_message: usize::MAX,
        }
    }

    /// The moment in each second at which each participant gossips.
    pub(crate) fn random_gossip_phases(&mut self) -> Vec<u64> {
        (0..self.node_count).map(|_| self.rng.next_u64() % MICROS_PER_SECOND).collect()
    }

    /// Lets a second pass in which each participant writes as often as `writes` says, and gossips once. `exchanged` is
    /// told of each exchange: the participant that began it, the other one, and whether there was too little room.
    pub(crate) fn run_second(
        &mut self,
        number: u64,
        phases: &[u64],
        writes: impl Fn(usize) -> usize,
        mut exchanged: impl FnMut(usize, usize, bool),
    ) {
        let mut events: Vec<(u64, ModelEvent, usize)> = Vec::new();
        for (node, &phase) in phases.iter().enumerate() {
            events.push((phase, ModelEvent::Exchange, node));
            for _ in 0..writes(node) {
                events.push((self.rng.next_u64() % MICROS_PER_SECOND, ModelEvent::Write, node));
            }
        }
        events.sort_unstable();
        for (at, what, node) in events {
            let now = number * MICROS_PER_SECOND + at;
            match what {
                ModelEvent::Write => self.write_random_key(node, now),
                ModelEvent::Exchange => {
                    let other = self.rng.gen_index_excluding(node, self.node_count);
                    let is_full = self.exchange(node, other);
                    exchanged(node, other, is_full);
                }
            }
        }
    }

    /// The age of the stalest copy of `viewer` at the end of a second, in seconds.
    pub(crate) fn max_staleness_secs(&self, viewer: usize, second: u64) -> f64 {
        let mine =
            &self.key_copies[viewer * self.node_count * KEYS_PER_NODE..][..self.node_count * KEYS_PER_NODE];
        let oldest = mine.iter().map(|copy| copy.stale_since).min().unwrap_or(NOT_STALE);
        ((second + 1) * MICROS_PER_SECOND).saturating_sub(oldest) as f64 / MICROS_PER_SECOND as f64
    }

    fn copy_index(&self, viewer: usize, owner: usize, key: usize) -> usize {
        (viewer * self.node_count + owner) * KEYS_PER_NODE + key
    }

    fn write_random_key(&mut self, owner: usize, now: u64) {
        let key = self.rng.gen_below(KEYS_PER_NODE);
        let newest = &mut self.max_versions[owner * self.node_count + owner];
        *newest += 1;
        let version = *newest;
        for viewer in 0..self.node_count {
            let place = self.copy_index(viewer, owner, key);
            let copy = &mut self.key_copies[place];
            if viewer == owner {
                *copy = KeyCopy { version, written_at: now, stale_since: NOT_STALE };
            } else if copy.stale_since == NOT_STALE {
                copy.stale_since = now;
                self.stale_copy_counts[viewer] += 1;
            }
        }
    }

    /// Two participants exchange updates. The updates of both sides are chosen before any of them arrives. Returns
    /// whether there was too little room.
    fn exchange(&mut self, one: usize, other: usize) -> bool {
        let (there, full_there) = self.select_updates(one, other);
        let (back, full_back) = self.select_updates(other, one);
        self.apply_updates(other, &there);
        self.apply_updates(one, &back);
        full_there || full_back
    }

    /// The updates that `from` gives `to`, and whether there was too little room.
    fn select_updates(&mut self, from: usize, to: usize) -> (Vec<KeyUpdate>, bool) {
        match self.ordering {
            UpdateOrdering::PreciseOldest | UpdateOrdering::PreciseNewest => {
                let mut updates = self.precise_differences(from, to);
                let is_full = updates.len() > self.max_updates_per_message;
                if is_full {
                    updates.sort_by_key(|update| update.written_at);
                    if self.ordering == UpdateOrdering::PreciseNewest {
                        updates.reverse();
                    }
                    updates.truncate(self.max_updates_per_message);
                }
                (updates, is_full)
            }
            UpdateOrdering::ScuttleBreadth | UpdateOrdering::ScuttleDepth => {
                let mut groups = self.updates_above_max_version(from, to);
                let is_full = groups.iter().map(Vec::len).sum::<usize>() > self.max_updates_per_message;
                // If several owners have as many updates, chance decides which owner is first.
                self.rng.shuffle(&mut groups);
                let updates = match self.ordering {
                    UpdateOrdering::ScuttleBreadth => interleave_round_robin(&groups),
                    UpdateOrdering::ScuttleDepth
                    | UpdateOrdering::PreciseOldest
                    | UpdateOrdering::PreciseNewest => {
                        groups.sort_by_key(|group| std::cmp::Reverse(group.len()));
                        groups.concat()
                    }
                };
                (updates.into_iter().take(self.max_updates_per_message).collect(), is_full)
            }
        }
    }

    /// The updates of all keys of which `from` has a newer version than `to`.
    fn precise_differences(&self, from: usize, to: usize) -> Vec<KeyUpdate> {
        let mut updates = Vec::new();
        for owner in 0..self.node_count {
            let mine = self.copy_index(from, owner, 0);
            let theirs = self.copy_index(to, owner, 0);
            let pairs = self.key_copies[mine..][..KEYS_PER_NODE]
                .iter()
                .zip(&self.key_copies[theirs..][..KEYS_PER_NODE]);
            for (key, (mine, _)) in
                pairs.enumerate().filter(|(_, (mine, theirs))| mine.version > theirs.version)
            {
                updates.push(KeyUpdate { owner, key, version: mine.version, written_at: mine.written_at });
            }
        }
        updates
    }

    /// For each owner, the updates of `from` above the newest version that `to` has, in the order of versions.
    fn updates_above_max_version(&self, from: usize, to: usize) -> Vec<Vec<KeyUpdate>> {
        let mut groups = Vec::new();
        for owner in 0..self.node_count {
            let known = self.max_versions[to * self.node_count + owner];
            if self.max_versions[from * self.node_count + owner] <= known {
                continue;
            }
            let mine = &self.key_copies[self.copy_index(from, owner, 0)..][..KEYS_PER_NODE];
            let newer = mine.iter().enumerate().filter(|(_, copy)| copy.version > known);
            let update = |(key, copy): (usize, &KeyCopy)| KeyUpdate {
                owner,
                key,
                version: copy.version,
                written_at: copy.written_at,
            };
            let mut group: Vec<KeyUpdate> = newer.map(update).collect();
            group.sort_unstable_by_key(|update| update.version);
            if !group.is_empty() {
                groups.push(group);
            }
        }
        groups
    }

    fn apply_updates(&mut self, viewer: usize, updates: &[KeyUpdate]) {
        for &KeyUpdate { owner, key, version, written_at: written } in updates {
            let place = self.copy_index(viewer, owner, key);
            let current = self.key_copies[self.copy_index(owner, owner, key)].version;
            let copy = &mut self.key_copies[place];
            if version > copy.version {
                let stale = if version == current { NOT_STALE } else { copy.stale_since };
                self.stale_copy_counts[viewer] -=
                    usize::from(stale == NOT_STALE && copy.stale_since != NOT_STALE);
                *copy = KeyCopy { version, written_at: written, stale_since: stale };
            }
            let newest = &mut self.max_versions[viewer * self.node_count + owner];
            *newest = version.max(*newest);
        }
    }
}

/// The first of each group, then the second of each, and so on.
fn interleave_round_robin(groups: &[Vec<KeyUpdate>]) -> Vec<KeyUpdate> {
    let longest = groups.iter().map(Vec::len).max().unwrap_or(0);
    (0..longest).flat_map(|rank| groups.iter().filter_map(move |group| group.get(rank)).copied()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Equation 2 of the paper: every copy is current, or its owner's version of it is above the newest version that
    /// the viewer has of that owner. So equal newest versions mean equal states.
    #[test]
    fn a_copy_is_current_or_the_owner_is_ahead() {
        for ordering in [UpdateOrdering::ScuttleBreadth, UpdateOrdering::ScuttleDepth] {
            let mut chance = LabRng::new(1, "invariant", 0);
            let mut world = ScuttlebuttModel::new(12, ordering, &mut chance);
            let phases = world.random_gossip_phases();
            world.max_updates_per_message = 7;
            for second in 0..40 {
                world.run_second(second, &phases, |_| 3, |_, _, _| ());
                for (viewer, owner, key) in all(12) {
                    let mine = world.copy_index(viewer, owner, key);
                    let theirs = world.copy_index(owner, owner, key);
                    let mine = world.key_copies[mine].version;
                    let theirs = world.key_copies[theirs].version;
                    let newest = world.max_versions[viewer * 12 + owner];
                    assert!(mine == theirs || theirs > newest, "{ordering:?}: {mine}, {theirs}, {newest}");
                }
            }
            assert!(world.stale_copy_counts.iter().sum::<usize>() > 0, "there was too little room");
        }
    }

    #[test]
    fn with_room_all_becomes_fresh_in_every_ordering() {
        for ordering in UpdateOrdering::ALL {
            let mut chance = LabRng::new(1, "fresh", 0);
            let mut world = ScuttlebuttModel::new(12, ordering, &mut chance);
            let phases = world.random_gossip_phases();
            for second in 0..20 {
                world.run_second(second, &phases, |_| usize::from(second < 8), |_, _, _| ());
            }
            assert_eq!(world.stale_copy_counts, [0; 12], "{ordering:?}");
            assert_eq!(world.max_staleness_secs(3, 20), 0.0, "{ordering:?}");
        }
    }

    fn all(nodes: usize) -> impl Iterator<Item = (usize, usize, usize)> {
        (0..nodes * nodes * KEYS_PER_NODE)
            .map(move |n| (n / KEYS_PER_NODE / nodes, n / KEYS_PER_NODE % nodes, n % KEYS_PER_NODE))
    }
}
