//! The Merkle tree over the store's entries, by which two nodes find their differences (SK1).

use std::ops::Range;
use std::sync::Arc;

use super::entry::{CompactTombstone, SharedEntry};
use super::record::{HASH_LEN, NameHash, SharedRecord};

/// The number of hexadecimal digits of a hash.
const HASH_DIGITS: usize = 2 * HASH_LEN;
/// The depth of the leaves. Deeper buckets are ranges within a leaf, and do not cache their summaries.
const LEAF_DEPTH: usize = 3;
pub(crate) const FANOUT: usize = 16;

/// The entries whose hashes begin with certain hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Bucket {
    depth: usize,
    digits: u128,
}

impl Bucket {
    pub(crate) const ROOT: Self = Self { depth: 0, digits: 0 };

    /// Returns `None` unless `digits` is a number of `depth` digits with which a hash can begin.
    pub(crate) fn new(depth: usize, digits: u128) -> Option<Self> {
        (depth <= HASH_DIGITS && digits >> (4 * depth) == 0).then_some(Self { depth, digits })
    }

    pub(crate) fn depth(self) -> usize {
        self.depth
    }

    pub(crate) fn digits(self) -> u128 {
        self.digits
    }

    pub(crate) fn children(self) -> impl Iterator<Item = Self> {
        (0..FANOUT as u128).filter_map(move |digit| Self::new(self.depth + 1, self.digits << 4 | digit))
    }

    pub(crate) fn parent(self) -> Option<Self> {
        Self::new(self.depth.checked_sub(1)?, self.digits >> 4)
    }

    pub(crate) fn hashes(self) -> Range<u128> {
        let shift = 4 * (HASH_DIGITS - self.depth);
        self.digits << shift..(self.digits + 1) << shift
    }
}

/// The sums over the entries of a bucket.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct BucketSummary {
    pub digest: u64,
    pub count: usize,
    pub encoded_len: usize,
}

impl BucketSummary {
    fn of(entry: &SharedEntry) -> Self {
        Self { digest: entry.checksum(), count: 1, encoded_len: entry.encoded_len() }
    }

    fn replace(&mut self, old: Self, new: Self) {
        self.digest = self.digest.wrapping_sub(old.digest).wrapping_add(new.digest);
        self.count = self.count + new.count - old.count;
        self.encoded_len = self.encoded_len + new.encoded_len - old.encoded_len;
    }
}

/// The entries by hash. Clones share all nodes until they are written to.
#[derive(Debug, Clone, Default)]
pub(crate) struct HashTree(Arc<Node>);

#[derive(Debug, Clone, Default)]
struct Node {
    summary: BucketSummary,
    /// Empty in a leaf.
    children: Vec<Option<Arc<Self>>>,
    /// Sorted by hash.
    records: Vec<SharedRecord>,
    /// Sorted too, and divided by the next digit, so that a write copies few of them. Empty until there is one.
    compact: Vec<Arc<[CompactTombstone]>>,
}

impl HashTree {
    pub(crate) fn get(&self, hash: NameHash) -> Option<SharedEntry> {
        let leaf = self.node(hash.to_number(), LEAF_DEPTH)?;
        let record = leaf.find_record(hash).ok().map(|index| leaf.records[index].clone().into());
        record.or_else(|| {
            let compact = leaf.compact.get(digit_at(hash.to_number(), LEAF_DEPTH))?;
            Some(SharedEntry::Compact(
                compact[compact.binary_search_by_key(&hash, |tombstone| tombstone.hash).ok()?],
            ))
        })
    }

    /// Stores `entry` in place of `previous`, which is what [`get`](Self::get) returns for its hash.
    pub(crate) fn replace(&mut self, previous: Option<&SharedEntry>, entry: SharedEntry) {
        let old = previous.map(BucketSummary::of).unwrap_or_default();
        let new = BucketSummary::of(&entry);
        let hash = entry.hash();
        let mut node = Arc::make_mut(&mut self.0);
        for depth in 0..LEAF_DEPTH {
            node.summary.replace(old, new);
            node.children.resize(FANOUT, None);
            node = Arc::make_mut(node.children[digit_at(hash.to_number(), depth)].get_or_insert_default());
        }
        node.summary.replace(old, new);
        if let Ok(index) = node.find_record(hash) {
            node.records.remove(index);
        } else if previous.is_some() {
            node.replace_compact(hash, None);
        }
        match entry {
            SharedEntry::Record(record) => {
                let (Ok(index) | Err(index)) = node.find_record(hash);
                node.records.insert(index, record);
            }
            SharedEntry::Compact(tombstone) => node.replace_compact(hash, Some(tombstone)),
        }
    }

    pub(crate) fn summary(&self, bucket: Bucket) -> BucketSummary {
        if bucket.depth <= LEAF_DEPTH {
            return self
                .node(bucket.hashes().start, bucket.depth)
                .map(|node| node.summary)
                .unwrap_or_default();
        }
        let mut summary = BucketSummary::default();
        for entry in self.entries(bucket) {
            summary.replace(BucketSummary::default(), BucketSummary::of(&entry));
        }
        summary
    }

    pub(crate) fn entries(&self, bucket: Bucket) -> impl Iterator<Item = SharedEntry> {
        let hashes = bucket.hashes();
        let mut nodes = Vec::from_iter(self.node(hashes.start, bucket.depth.min(LEAF_DEPTH)));
        for _ in bucket.depth..LEAF_DEPTH {
            nodes = nodes.iter().flat_map(|node| node.children.iter().flatten()).map(Arc::as_ref).collect();
        }
        nodes.into_iter().flat_map(move |leaf| {
            let records = within(&leaf.records, &hashes, SharedRecord::hash);
            let hashes = hashes.clone();
            let compact =
                leaf.compact.iter().flat_map(move |part| within(part, &hashes, |tombstone| tombstone.hash));
            let compact = compact.copied().map(SharedEntry::Compact);
            records.iter().cloned().map(SharedEntry::Record).chain(compact)
        })
    }

    /// Returns the node at `depth` on the path to `hash`.
    fn node(&self, hash: u128, depth: usize) -> Option<&Node> {
        (0..depth).try_fold(&*self.0, |node, depth| node.children.get(digit_at(hash, depth))?.as_deref())
    }
}

impl Node {
    fn find_record(&self, hash: NameHash) -> Result<usize, usize> {
        self.records.binary_search_by_key(&hash, SharedRecord::hash)
    }

    fn replace_compact(&mut self, hash: NameHash, new: Option<CompactTombstone>) {
        self.compact.resize_with(FANOUT, Arc::default);
        let part = &mut self.compact[digit_at(hash.to_number(), LEAF_DEPTH)];
        let before = &part[..part.partition_point(|tombstone| tombstone.hash < hash)];
        let after = &part[part.partition_point(|tombstone| tombstone.hash <= hash)..];
        *part = [before, new.as_slice(), after].concat().into();
    }
}

fn digit_at(hash: u128, depth: usize) -> usize {
    usize::from((hash >> (4 * (HASH_DIGITS - 1 - depth)) & 0xf) as u8)
}

fn within<'a, T>(sorted: &'a [T], hashes: &Range<u128>, hash_of: impl Fn(&T) -> NameHash) -> &'a [T] {
    let position = |bound| sorted.partition_point(|item| hash_of(item).to_number() < bound);
    &sorted[position(hashes.start)..position(hashes.end)]
}
