//! This node's watermark, which follows each write that is not offered (SK11).

use super::announcement::role_entry;
use crate::state::owner::WriteBatch;
use crate::types::config::Config;
use crate::types::key_value::Key;
use crate::types::node_name::{NodeId, NodeName};
use crate::types::shared::record::{NameHash, SharedRecord};
use crate::types::shared::store::SharedStore;
use crate::types::time::{Moment, WallClock};

/// How often the marker may change. It bypasses flow control, like the offers whose pace the writes may have exceeded.
const MARKERS_PER_INTERVAL: u32 = 5;

#[derive(Debug)]
pub(super) struct Watermark {
    hash: NameHash,
    /// The latest stamp of this run, which may still be waiting for its merge. It is 0 if there is none.
    stamp: u64,
    published_stamp: u64,
    next_marker_at: Moment,
}

impl Watermark {
    pub(super) fn new(own_id: NodeId, now: Moment) -> Self {
        Self { hash: NameHash::of_watermark(own_id), stamp: 0, published_stamp: 0, next_marker_at: now }
    }

    /// Returns the latest stamp of any run, or 0. The store may have that of an earlier run from a peer.
    pub(super) fn latest(&self, store: &SharedStore) -> u64 {
        store.entry(self.hash).map_or(0, |entry| entry.stamp()).max(self.stamp)
    }

    /// Returns the record to merge after the writes in `store`.
    pub(super) fn raise(&mut self, writer: &NodeName, store: &SharedStore, now: WallClock) -> SharedRecord {
        let record = SharedRecord::watermark(writer, self.latest(store), now);
        self.stamp = record.stamp();
        record
    }

    /// Returns the write that tells all peers of the stamp, if that is due.
    pub(super) fn poll_marker(&mut self, config: &Config, now: Moment) -> Option<WriteBatch> {
        (self.stamp > self.published_stamp && now >= self.next_marker_at).then(|| {
            self.published_stamp = self.stamp;
            self.next_marker_at = now + config.interval / MARKERS_PER_INTERVAL;
            vec![role_entry(Key::SHARED_MARKER_KEY, Some(self.stamp.to_be_bytes().into()), now)]
        })
    }
}
