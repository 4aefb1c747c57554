//! A reader's cursors for the publishers that are gone, and of which nothing is left to read.
//!
//! The reader keeps these cursors while its node remembers the publisher, but its position lists only the
//! latest few, and *folds* the others into a checksum.

use std::collections::{BTreeMap, BTreeSet};

use crate::programs::topic::cursor::TopicCursor;
use crate::programs::topic::departures::{PublisherEnd, PublisherView};
use crate::programs::topic::numbering;
use crate::programs::topic::position::{OmittedCursors, fingerprint};
use crate::types::node_name::NodeId;
use crate::types::time::{Moment, WallClock};

/// The number of finished cursors that a position lists. The latest publishers to leave are the likeliest to
/// be unknown on another node, which would spoil the checksum.
const LISTED_CURSORS: usize = 6;

#[derive(Debug, Clone, Copy)]
pub(super) struct FinishedCursor {
    pub cursor: TopicCursor,
    pub end: PublisherEnd,
    pub record: PublisherRecord,
}

/// Where this node has the range of sequence numbers at whose end a finished cursor stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PublisherRecord {
    /// In the publisher's replica.
    Member,
    /// In what remains of the forgotten publisher.
    Forgotten,
    /// Nowhere, so this node could not verify a checksum that included the cursor.
    Missing,
}

#[derive(Debug, Clone, Default)]
pub(super) struct FinishedCursors {
    cursors: BTreeMap<NodeId, FinishedCursor>,
    /// The publishers that are not folded.
    listed: BTreeSet<NodeId>,
    folded: OmittedCursors,
    /// When the messages behind `folded.unchecked_through` have expired on all nodes.
    unchecked_until: Option<Moment>,
}

impl FinishedCursors {
    /// Creates an empty set for a reader that has omitted cursors before, up to `published_through`.
    pub(super) fn resumed(published_through: WallClock) -> Self {
        Self { folded: OmittedCursors { published_through, ..OmittedCursors::default() }, ..Self::default() }
    }

    pub(super) fn get(&self, id: NodeId) -> Option<&FinishedCursor> {
        self.cursors.get(&id)
    }

    pub(super) fn listed(&self) -> impl Iterator<Item = (NodeId, TopicCursor)> {
        self.listed.iter().map(|id| (*id, self.cursors[id].cursor))
    }

    pub(super) fn folded(&self) -> OmittedCursors {
        self.folded
    }

    /// Adds or replaces the cursor for `id`. A folded publisher stays folded.
    pub(super) fn insert(&mut self, id: NodeId, finished: FinishedCursor, view: &PublisherView<'_>) {
        if self.cursors.contains_key(&id) && !self.listed.contains(&id) {
            self.insert_folded(id, finished, view);
        } else {
            self.cursors.insert(id, finished);
            self.listed.insert(id);
        }
    }

    pub(super) fn insert_folded(&mut self, id: NodeId, finished: FinishedCursor, view: &PublisherView<'_>) {
        self.remove(id);
        self.cursors.insert(id, finished);
        self.toggle_fingerprint(id, &finished);
        let range_generation = numbering::latest_generation_of(finished.cursor.range_start_seq);
        let started_at = WallClock(range_generation.max(finished.cursor.generation).0);
        let published_through = finished.end.published_through.max(started_at);
        self.folded.published_through = self.folded.published_through.max(published_through);
        if finished.record == PublisherRecord::Missing {
            self.folded.omit_unchecked(published_through);
            self.unchecked_until = Some(view.now.moment + 2 * view.config.retention);
        }
    }

    pub(super) fn remove(&mut self, id: NodeId) {
        if let Some(finished) = self.cursors.remove(&id)
            && !self.listed.remove(&id)
        {
            self.toggle_fingerprint(id, &finished);
        }
    }

    fn toggle_fingerprint(&mut self, id: NodeId, finished: &FinishedCursor) {
        let fingerprint = fingerprint(id, finished.cursor.range());
        match finished.record {
            PublisherRecord::Member => self.folded.departed ^= fingerprint,
            PublisherRecord::Forgotten => self.folded.forgotten ^= fingerprint,
            PublisherRecord::Missing => {}
        }
    }

    /// Folds all but the publishers that ended last, and returns whether there were any.
    pub(super) fn fold(&mut self, view: &PublisherView<'_>) -> bool {
        let Some(excess @ 1..) = self.listed.len().checked_sub(LISTED_CURSORS) else { return false };
        let mut listed: Vec<_> = self.listed.iter().map(|id| (*id, self.cursors[id])).collect();
        listed.sort_by_key(|(_, finished)| finished.end.at);
        for (id, finished) in listed.into_iter().take(excess) {
            self.insert_folded(id, finished, view);
        }
        true
    }

    /// Drops the cursors of the publishers that this node no longer remembers, once no node can deliver their
    /// messages again.
    pub(super) fn expire(&mut self, view: &PublisherView<'_>) {
        let is_expired = |(id, finished): &(&NodeId, &FinishedCursor)| {
            view.now.moment.since(finished.end.at) > 2 * view.config.retention && !view.knows(**id)
        };
        let expired: Vec<_> = self.cursors.iter().filter(is_expired).map(|(id, _)| *id).collect();
        for id in expired {
            if self.listed.contains(&id) {
                self.insert_folded(id, self.cursors[&id], view);
            }
            self.remove(id);
        }
        if self.unchecked_until.take_if(|until| *until <= view.now.moment).is_some() {
            self.folded.unchecked_through = WallClock(0);
        }
    }
}
