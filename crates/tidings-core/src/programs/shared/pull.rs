//! One pull: descends a source's hash tree to the entries that this node lacks (SK6).

use super::draft::{Draft, Part};
use super::merges::{CompletedPull, MERGE_LIMIT, Merges, Origin};
use super::page_fetch::PageFetch;
use crate::protocol::transfer::store_link::StoreLink;
use crate::types::node_name::NodeId;
use crate::types::shared::store::{SharedStore, StoreUsage};
use crate::types::shared::tree::{Bucket, FANOUT};
use crate::types::time::{Moment, Time};
use crate::wire::store_message::{Page, WriteRange};

#[derive(Debug)]
pub(super) struct Pull {
    pub fetch: PageFetch,
    /// The buckets that differ. The last ones are requested first, which bounds their number.
    buckets: Vec<Bucket>,
    /// The digest of the source's snapshot, which all pages must share.
    source_digest: Option<u64>,
    /// The snapshot outside of `buckets`.
    parts: Vec<Part>,
    size: StoreUsage,
    has_new_entries: bool,
    /// The number of entries that came from the draft.
    resumed_count: usize,
    /// Whether this node has refused an entry, so that the pull proves nothing.
    has_gap: bool,
    /// The size of the pages so far.
    pub content_len: usize,
    started_at: Moment,
    /// When a page first brought a new entry. The pull's turn counts from then, so that each one makes progress.
    pub gaining_since: Option<Moment>,
}

#[derive(Debug)]
pub(super) enum PullProgress {
    Running,
    Complete(CompletedPull),
    Broken,
}

impl Pull {
    pub(super) fn start(link: &mut StoreLink<'_>, source: NodeId, store: &SharedStore) -> Self {
        let mut pull = Self {
            fetch: PageFetch::new(link, source),
            buckets: vec![Bucket::ROOT],
            source_digest: None,
            parts: Vec::new(),
            size: StoreUsage::default(),
            has_new_entries: false,
            resumed_count: 0,
            has_gap: false,
            content_len: 0,
            started_at: link.now,
            gaining_since: None,
        };
        pull.request_page(link, store);
        pull
    }

    pub(super) fn request_page(&mut self, link: &mut StoreLink<'_>, store: &SharedStore) {
        let buckets = self.buckets.iter().rev().map(|&bucket| (bucket, store.tree().summary(bucket).digest));
        self.fetch.request_page(link, buckets);
    }

    pub(super) fn has_new_entries(&self) -> bool {
        self.has_new_entries
    }

    /// Takes in the requested `page`.
    pub(super) fn on_page(
        &mut self,
        page: Page,
        store: &SharedStore,
        draft: &Draft,
        now: Time,
    ) -> PullProgress {
        if !self.accepts(&page) {
            return PullProgress::Broken;
        }
        self.content_len += page.content_len();
        self.buckets.truncate(self.buckets.len() - page.answered);
        for (child, digest) in page.children {
            if store.tree().summary(child).digest == digest {
                self.add(Part::of_held_bucket(child, digest));
            } else if let Some(parts) = draft.matching(child, digest) {
                for part in parts {
                    self.resumed_count += usize::from(part.entry.is_some());
                    self.add(part.clone());
                }
            } else {
                self.buckets.push(child);
            }
        }
        for entry in page.entries {
            if entry.is_plausible(now.wall) {
                let is_new = !store.covers(&entry);
                self.gaining_since = self.gaining_since.or(is_new.then_some(now.moment));
                self.add(Part::of_entry(entry, is_new));
            } else {
                self.has_gap = true;
            }
        }
        if self.buckets.is_empty() || planted!(PullEndsEarly) {
            PullProgress::Complete(CompletedPull {
                source: self.fetch.source,
                digest: page.store_digest,
                started_at: self.started_at,
                receipt: page.unconfirmed.filter(|_| !self.has_gap).map(|last| WriteRange { after: 0, last }),
                is_whole: !self.has_gap && (page.is_whole || planted!(ReadyFromAnySource)),
            })
        } else if self.is_within_limits() {
            PullProgress::Running
        } else {
            PullProgress::Broken
        }
    }

    fn add(&mut self, part: Part) {
        self.size = self.size.plus(part.size());
        self.has_new_entries |= part.entry.is_some();
        self.parts.push(part);
    }

    fn is_within_limits(&self) -> bool {
        StoreUsage::default().has_room_for(self.size, MERGE_LIMIT)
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
            && page.children.is_sorted_by(|(one, _), (next, _)| {
                one.parent() != next.parent() || one.digits() < next.digits()
            })
            && page.children.iter().all(has_parent)
    }

    /// Merges the whole snapshot in one step.
    pub(super) fn complete(
        self,
        link: &mut StoreLink<'_>,
        outcome: CompletedPull,
        draft: &mut Draft,
        merges: &mut Merges,
    ) {
        draft.on_caught_up(self.resumed_count, link.now);
        merges.push(self.parts.into_iter().filter_map(|part| part.entry).collect(), Origin::Pull(outcome));
        self.fetch.report_completion(link, self.content_len);
        self.fetch.close(link);
    }

    /// Leaves what has arrived in `draft`.
    pub(super) fn interrupt(self, link: &mut StoreLink<'_>, draft: &mut Draft) {
        if self.has_new_entries && self.is_within_limits() {
            draft.update(self.parts, &self.buckets, link.now);
        }
        self.fetch.close(link);
    }
}
