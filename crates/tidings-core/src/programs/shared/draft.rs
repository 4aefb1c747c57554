//! Keeps what broken pulls have brought, so that the next one can resume from any source (SK6).
//!
//! A draft is never shown, saved or served. Digests are sums, so the parts within a bucket add up to a source's digest
//! of that bucket exactly if they are what the source has there.

use std::time::Duration;

use super::merges::MERGE_LIMIT;
use crate::types::shared::entry::SharedEntry;
use crate::types::shared::store::StoreUsage;
use crate::types::shared::tree::Bucket;
use crate::types::time::Moment;

/// How long a draft outlasts the last pull that added to it, if the node gets on without it.
const LIFETIME: Duration = Duration::from_secs(600);

/// An entry or a bucket of a snapshot, which a pull has dealt with.
#[derive(Debug, Clone)]
pub(super) struct Part {
    first_hash: u128,
    digest: u64,
    /// `None` if the store already has this part, or something newer.
    pub entry: Option<SharedEntry>,
}

impl Part {
    pub(super) fn of_entry(entry: SharedEntry, is_new: bool) -> Self {
        Self {
            first_hash: entry.hash().to_number(),
            digest: entry.checksum(),
            entry: is_new.then_some(entry),
        }
    }

    pub(super) fn of_held_bucket(bucket: Bucket, digest: u64) -> Self {
        Self { first_hash: bucket.hashes().start, digest, entry: None }
    }

    /// Returns what this part counts towards the limit on a pull or a draft.
    pub(super) fn size(&self) -> StoreUsage {
        let growth = self.entry.as_ref().map(|entry| StoreUsage::growth(None, entry));
        StoreUsage { names: 1, ..growth.unwrap_or_default() }
    }
}

#[derive(Debug, Default)]
pub(super) struct Draft {
    /// Sorted by hash.
    parts: Vec<Part>,
    updated_at: Moment,
}

impl Draft {
    pub(super) fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// Returns the parts of `bucket`, if they add up to `digest`.
    pub(super) fn matching(&self, bucket: Bucket, digest: u64) -> Option<&[Part]> {
        let parts = self.within(bucket);
        let sum = parts.iter().fold(0_u64, |sum, part| sum.wrapping_add(part.digest));
        (sum == digest || planted!(ResumesAnyDraft) && !parts.is_empty()).then_some(parts)
    }

    /// Takes the `parts` of a broken pull, and keeps its own only in the buckets that this pull has not reached.
    pub(super) fn update(&mut self, mut parts: Vec<Part>, unvisited: &[Bucket], now: Moment) {
        let mut size = parts.iter().map(Part::size).fold(StoreUsage::default(), StoreUsage::plus);
        for part in unvisited.iter().flat_map(|&bucket| self.within(bucket)) {
            size = size.plus(part.size());
            if !StoreUsage::default().has_room_for(size, MERGE_LIMIT) {
                break;
            }
            parts.push(part.clone());
        }
        parts.sort_unstable_by_key(|part| part.first_hash);
        *self = Self { parts, updated_at: now };
    }

    /// Records that this node has caught up with a peer, and has taken `used_count` entries from the draft for that. A
    /// small pull can take a few of them while a large one is still unfinished.
    pub(super) fn on_caught_up(&mut self, used_count: usize, now: Moment) {
        let entry_count = || self.parts.iter().filter(|part| part.entry.is_some()).count();
        if used_count > 0 && 2 * used_count >= entry_count() || now.since(self.updated_at) >= LIFETIME {
            *self = Self::default();
        }
    }

    fn within(&self, bucket: Bucket) -> &[Part] {
        let position = |hash| self.parts.partition_point(|part| part.first_hash < hash);
        &self.parts[position(bucket.hashes().start)..position(bucket.hashes().end)]
    }
}
