//! Reassembles the pages in which a peer lists an owner's health keys, and merges them into the view.
//!
//! An entry takes effect as soon as it is whole. The view's revision advances only when the listing is
//! complete. All pages of a listing come from one peer, because another may hold a key at a different version,
//! and therefore at a position that the cursor has passed.

use std::collections::VecDeque;

use super::view::HealthView;
use crate::state::replica::Replica;
use crate::types::key_value::{Entry, Value};
use crate::types::node_name::NodeId;
use crate::types::state_size::StateSize;
use crate::types::version::{Revision, Version};
use crate::wire::health_notice::{Cursor, MAX_PAGES_PER_REQUEST, Page, PageEnd};

/// The number of consecutive requests without progress after which a listing is abandoned.
const MAX_RETRIES: u8 = 6;

/// The state of receiving one owner's health keys.
#[derive(Debug, Default)]
pub(crate) struct PageAssembler {
    listing: Option<Listing>,
    /// Pages that may have overtaken their predecessors, with their senders.
    early_pages: VecDeque<(NodeId, Page)>,
}

#[derive(Debug)]
struct Listing {
    source: NodeId,
    /// The source's revision at the first page. What it learns later may lie behind the cursor.
    revision: Revision,
    gc: Version,
    cursor: Cursor,
    /// The part of a value that precedes the cursor.
    partial_value: Vec<u8>,
    /// The entries so far, if the listing covers all keys, so that a key's absence means its deletion.
    all_entries: Option<Replica>,
    retries: u8,
}

impl PageAssembler {
    pub(crate) fn is_idle(&self) -> bool {
        self.listing.is_none()
    }

    /// Returns the source of the unfinished listing and the position to request again, or `None` if a new
    /// listing should begin.
    pub(crate) fn retry(&mut self, view: &HealthView) -> Option<(NodeId, Cursor)> {
        self.listing.take_if(|listing| listing.retries == MAX_RETRIES || listing.revision <= view.revision());
        let listing = self.listing.as_mut()?;
        listing.retries += 1;
        // Deltas may have delivered the next entries in the meantime.
        let (_, through) = view.revision();
        if listing.all_entries.is_none() && listing.cursor.version < through {
            listing.cursor = Cursor::after_version(through);
        }
        Some((listing.source, listing.cursor.clone()))
    }

    /// Merges a `page` whose expiry times are on the local clock. Returns the position to request from `source`
    /// next, if its response has ended before the listing.
    pub(crate) fn receive(
        &mut self,
        view: &mut HealthView,
        source: NodeId,
        mut page: Page,
        limits: StateSize,
    ) -> Option<Cursor> {
        if !self.listing.as_ref().is_some_and(|listing| listing.is_continued_by(source, &page)) {
            let may_begin = self.listing.is_none() || page.end == PageEnd::Complete;
            let Some(listing) = Listing::begin(view, source, &page).filter(|_| may_begin) else {
                self.early_pages.push_front((source, page));
                self.early_pages.truncate(MAX_PAGES_PER_REQUEST.into());
                return None;
            };
            self.listing = Some(listing);
        }
        let mut listing = self.listing.take()?;
        loop {
            listing.merge_page(view, &page);
            if listing.all_entries.as_ref().is_some_and(|entries| !entries.size().is_within(limits)) {
                return None;
            }
            if page.end == PageEnd::Complete {
                listing.finish(view);
                self.early_pages.clear();
                return None;
            }
            let position =
                self.early_pages.iter().position(|(sender, page)| listing.is_continued_by(*sender, page));
            let Some((_, next_page)) = position.and_then(|index| self.early_pages.remove(index)) else {
                break;
            };
            page = next_page;
        }
        let listing = self.listing.insert(listing);
        (page.end == PageEnd::MoreOnRequest).then(|| listing.cursor.clone())
    }
}

impl Listing {
    /// Begins a listing, unless `page` starts after something that `view` lacks.
    fn begin(view: &HealthView, source: NodeId, page: &Page) -> Option<Self> {
        let generation = page.revision.generation;
        let needs_all_keys = (generation, page.gc) > view.revision();
        let base_version = if needs_all_keys { Version(0) } else { view.revision().1 };
        (page.start.key.is_none() && page.start.version <= base_version).then(|| Self {
            source,
            revision: (generation, page.revision.max),
            gc: page.gc,
            cursor: page.start.clone(),
            partial_value: Vec::new(),
            all_entries: needs_all_keys.then(|| Replica::new(generation)),
            retries: 0,
        })
    }

    fn is_continued_by(&self, source: NodeId, page: &Page) -> bool {
        let (generation, version) = self.revision;
        (source, page.revision.generation, page.gc) == (self.source, generation, self.gc)
            && page.revision.max >= version
            && page.start == self.cursor
    }

    fn merge_page(&mut self, view: &mut HealthView, page: &Page) {
        for (index, (key, part)) in page.entries.iter().enumerate() {
            self.retries = 0;
            self.partial_value.truncate(page.start.offset_in(key, part));
            self.partial_value.extend_from_slice(part.value.as_deref().unwrap_or_default());
            if page.is_value_cut && index + 1 == page.entries.len() {
                break;
            }
            let entry =
                Entry { value: part.value.as_ref().map(|_| Value::from(&self.partial_value)), ..*part };
            if page.revision.generation == view.store().generation() {
                view.merge(key, &entry);
            }
            if let Some(all_entries) = &mut self.all_entries {
                all_entries.write(entry.version, [(key.clone(), entry)]);
            }
        }
        self.cursor = page.next_cursor();
    }

    fn finish(self, view: &mut HealthView) {
        match &self.all_entries {
            Some(entries) => view.merge_view(HealthView::new(entries, self.revision, self.gc)),
            None => view.advance_to(self.revision.1),
        }
    }
}
