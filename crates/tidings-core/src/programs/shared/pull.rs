//! One pull: descends a source's hash tree to the entries that this node lacks (SK6).

use std::time::Duration;

use super::merges::{MERGE_LIMIT, Merges, Origin};
use super::page_fetch::PageFetch;
use crate::protocol::transfer::store_link::StoreLink;
use crate::types::shared::entry::SharedEntry;
use crate::types::shared::store::{SharedStore, StoreUsage};
use crate::types::shared::tree::{Bucket, FANOUT};
use crate::types::time::Moment;
use crate::wire::store_message::{Page, WriteRange};

/// The size of the entries up to which a ready node discards a broken pull, so that imports stay whole.
const MAX_DISCARDED_BYTES: usize = 1 << 20;
/// After this time and this many new bytes, a node that is not ready tries another source, which may be faster.
const SOURCE_TURN: (Duration, usize) = (Duration::from_secs(10), 64 << 10);

#[derive(Debug)]
pub(super) struct Pull {
    pub fetch: PageFetch,
    /// The buckets that differ. The last ones are requested first, which bounds their number.
    buckets: Vec<Bucket>,
    /// The digest of the source's snapshot, which all pages must share.
    source_digest: Option<u64>,
    /// The new entries that are not merged yet, and what they add to the store.
    buffer: Vec<SharedEntry>,
    growth: StoreUsage,
    new_bytes: usize,
    /// Whether this node has refused an entry, so that the pull proves nothing.
    has_gap: bool,
    started_at: Moment,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PullProgress {
    Running,
    Complete,
    Broken,
}

impl Pull {
    pub(super) fn start(link: &mut StoreLink<'_>, fetch: PageFetch, store: &SharedStore) -> Self {
        let mut pull = Self {
            fetch,
            buckets: vec![Bucket::ROOT],
            source_digest: None,
            buffer: Vec::new(),
            growth: StoreUsage::default(),
            new_bytes: 0,
            has_gap: false,
            started_at: link.now,
        };
        pull.request_page(link, store);
        pull
    }

    pub(super) fn request_page(&mut self, link: &mut StoreLink<'_>, store: &SharedStore) {
        let buckets = self.buckets.iter().rev().map(|&bucket| (bucket, store.tree().summary(bucket).digest));
        self.fetch.request_page(link, buckets);
    }

    pub(super) fn has_unmerged_entries(&self) -> bool {
        !self.buffer.is_empty()
    }

    pub(super) fn has_had_its_turn(&self, now: Moment) -> bool {
        now.since(self.started_at) >= SOURCE_TURN.0 && self.new_bytes >= SOURCE_TURN.1
    }

    /// Takes in the requested `page`. A ready node merges all pages in one step, and any other merges each at once.
    pub(super) fn on_page(
        &mut self,
        page: Page,
        store: &SharedStore,
        merges: &mut Merges,
        is_ready: bool,
        is_plausible: impl Fn(&SharedEntry) -> bool,
    ) -> PullProgress {
        if !self.accepts(&page) {
            return PullProgress::Broken;
        }
        self.buckets.truncate(self.buckets.len() - page.answered);
        let differs = |(child, digest): &&(Bucket, u64)| store.tree().summary(*child).digest != *digest;
        self.buckets.extend(page.children.iter().filter(differs).map(|(child, _)| *child));
        for entry in page.entries {
            let previous = store.entry(entry.hash());
            if !is_plausible(&entry) {
                self.has_gap = true;
            } else if previous.as_ref().is_none_or(|previous| entry.beats(previous)) {
                self.growth = self.growth.plus(StoreUsage::growth(None, &entry));
                self.new_bytes += entry.encoded_len();
                self.buffer.push(entry);
            }
        }
        let is_last = self.buckets.is_empty() || planted!(PullEndsEarly);
        if is_last || !is_ready {
            let is_proof = is_last && !self.has_gap;
            let receipt = page.unconfirmed.filter(|_| is_proof).map(|last| WriteRange { after: 0, last });
            let completes_store = is_proof && (page.is_whole || planted!(ReadyFromAnySource));
            self.merge(merges, receipt, completes_store);
        }
        if is_last {
            PullProgress::Complete
        } else if StoreUsage::default().has_room_for(self.growth, MERGE_LIMIT) {
            PullProgress::Running
        } else {
            PullProgress::Broken
        }
    }

    /// Returns whether `page` answers the request, and comes from the same snapshot as the earlier ones.
    fn accepts(&mut self, page: &Page) -> bool {
        let Some(answered) = self.fetch.request.buckets.get(..page.answered) else { return false };
        let mut parents = answered.iter().map(|(bucket, _)| *bucket).peekable();
        let has_parent = |(child, _): &(Bucket, u64)| {
            while parents.next_if(|parent| Some(*parent) != child.parent()).is_some() {}
            parents.peek().is_some()
        };
        *self.source_digest.get_or_insert(page.store_digest) == page.store_digest
            && !answered.is_empty()
            && page.children.len() <= FANOUT * answered.len()
            && page.children.iter().all(has_parent)
    }

    pub(super) fn close(mut self, link: &mut StoreLink<'_>, merges: &mut Merges) {
        if self.has_unmerged_entries() && self.new_bytes > MAX_DISCARDED_BYTES {
            self.merge(merges, None, false);
        }
        self.fetch.close(link);
    }

    fn merge(&mut self, merges: &mut Merges, receipt: Option<WriteRange>, completes_store: bool) {
        let origin = Origin::Peer { id: self.fetch.source, receipt, is_pull: true, completes_store };
        merges.push(std::mem::take(&mut self.buffer), origin);
    }
}
