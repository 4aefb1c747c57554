//! Follows each publisher through its life as a member: reads it while it has a replica, finishes its cursor
//! when it departs, and reports what is missing when it is forgotten.

use std::sync::Arc;
use std::time::Duration;

use super::finished::{FinishedCursor, PublisherRecord};
use super::resumption::{Unrestored, has_started_by};
use super::{Delivery, Gap, TopicReader};
use crate::programs::topic::cursor::{DeliveryCursor, TopicCursor};
use crate::programs::topic::departures::PublisherView;
use crate::programs::topic::{SequenceRange, Topic};
use crate::state::cluster::endpoint_state::EndpointState;
use crate::state::replica::Replica;
use crate::types::death_certificate::DeathCertificate;
use crate::types::node_name::{NodeId, NodeName};
use crate::types::time::WallClock;
use crate::types::version::Version;

fn unknown_size_gap(node: &NodeName, cursor: TopicCursor) -> Delivery {
    Delivery::Gap(Gap {
        node: node.clone(),
        missed: None,
        cursor: Some(DeliveryCursor(cursor)),
        is_about_writes: false,
    })
}

impl TopicReader {
    /// Creates a reader of `topic` that gets the future messages, and those from the last `replay`.
    pub(crate) fn new(topic: Topic, replay: Duration, view: &PublisherView<'_>) -> Self {
        let mut reader = Self::empty(topic, view);
        reader.replay_from = view.now.moment - replay;
        for (id, endpoint) in view.members() {
            reader.add_initial_publisher(id, endpoint.replica());
            reader.finish_if_departed(id, endpoint, view);
        }
        for certificate in view.cluster.death_certificates().iter() {
            // What was lost before the reader started is no gap.
            reader.read_forgotten(certificate, view);
        }
        reader.finished.fold(view);
        reader
    }

    /// Returns the new messages and gaps of node `id`, and advances its cursor.
    pub(crate) fn read(&mut self, id: NodeId, view: &PublisherView<'_>) -> Vec<Delivery> {
        let mut deliveries = if let Some(endpoint) = view.cluster.endpoint(id) {
            self.read_member(id, endpoint, view)
        } else {
            let stored = view.cluster.death_certificates().get(id);
            stored.and_then(|stored| self.read_forgotten(&stored.certificate, view)).into_iter().collect()
        };
        if self.outdated_position_at.take().is_some() | std::mem::take(&mut self.is_unknown_publisher_gap_due)
        {
            let node = view.cluster.own_endpoint().name().clone();
            deliveries
                .insert(0, Delivery::Gap(Gap { node, missed: None, cursor: None, is_about_writes: false }));
        }
        deliveries
    }

    fn read_member(
        &mut self,
        id: NodeId,
        endpoint: &EndpointState,
        view: &PublisherView<'_>,
    ) -> Vec<Delivery> {
        let mut gap = None;
        if let Some(&FinishedCursor { cursor, .. }) = self.finished.get(id) {
            self.publishers.entry(id).or_default().cursor = cursor;
        } else if let Some(cursor) = self
            .cursor_after_doubtful_messages(id, endpoint.replica())
            .or_else(|| self.cursor_after_lost_incarnation(id, endpoint.replica(), view))
        {
            if self.defer(id, view) {
                return Vec::new();
            }
            self.set_cursor(id, cursor);
            gap = Some(unknown_size_gap(endpoint.name(), cursor));
        } else if self.has_unreported_return(id, endpoint, view)
            && let Some(unrestored) = &mut self.unrestored
        {
            if unrestored.defer(id, view.now.moment) {
                return Vec::new();
            }
            unrestored.on_return_reported(id);
            // A cursor would stay in the position, although the member may never publish on this topic.
            gap = Some(Delivery::Gap(Gap {
                node: endpoint.name().clone(),
                missed: None,
                cursor: None,
                is_about_writes: false,
            }));
        }
        let is_own = id == view.cluster.local_id();
        let mut deliveries = self.read_replica(endpoint.name(), endpoint.replica(), view.now, is_own);
        deliveries.splice(..0, gap);
        if !self.finish_if_departed(id, endpoint, view) {
            self.finished.remove(id);
        }
        deliveries
    }

    fn defer(&mut self, id: NodeId, view: &PublisherView<'_>) -> bool {
        self.unrestored.as_mut().is_some_and(|unrestored| unrestored.defer(id, view.now.moment))
    }

    /// If the member `id` may have been read with a cursor that is not restored, returns a cursor just before its
    /// first message that is certainly new.
    fn cursor_after_doubtful_messages(&self, id: NodeId, replica: &Replica) -> Option<TopicCursor> {
        let read_through = self.unrestored.as_ref().filter(|_| !self.has_cursor(id))?.read_through();
        let range = self.sequence_range(replica);
        let publications = self.publications_after(replica, Version(0));
        let publications = || publications.iter().map(|(publication, _)| publication);
        let last_doubtful = publications().rfind(|publication| publication.published_at <= read_through);
        let doubtful = if let Some(publication) = last_doubtful {
            SequenceRange { first: publication.first_seq, last: publication.seq }
        } else {
            let range = range.filter(|range| has_started_by(*range, read_through))?;
            match publications().find(|publication| publication.first_seq == range.first) {
                Some(publication) if publication.seq == range.first => return None,
                Some(publication) => SequenceRange { last: publication.seq - 1, ..range },
                None => range,
            }
        };
        Some(TopicCursor { is_gap_reported: true, ..TopicCursor::after(doubtful, replica.generation()) })
    }

    /// If the member `id` has no cursor, and a restart has erased messages that the reader should have had, returns a
    /// cursor just after them.
    fn cursor_after_lost_incarnation(
        &self,
        id: NodeId,
        replica: &Replica,
        view: &PublisherView<'_>,
    ) -> Option<TopicCursor> {
        if self.has_cursor(id) {
            return None;
        }
        let is_erased = |ended: &SequenceRange| {
            self.sequence_range(replica).is_none_or(|range| range.first != ended.first)
                && self
                    .publications_after(replica, Version(0))
                    .iter()
                    .all(|(kept, _)| kept.first_seq != ended.first)
        };
        let ended = view.ranges_ended_after(id, replica.generation(), &self.topic, self.forgotten_since);
        let lost = ended.filter(is_erased).last()?;
        Some(TopicCursor { is_gap_reported: true, ..TopicCursor::after(lost, replica.generation()) })
    }

    /// Finishes the cursor of the member `id` if that node has departed and was read to the end. Returns whether
    /// it did.
    fn finish_if_departed(&mut self, id: NodeId, endpoint: &EndpointState, view: &PublisherView<'_>) -> bool {
        if !endpoint.has_departed() || id == view.cluster.local_id() {
            return false;
        }
        let Some(cursor) = self.publishers.get(&id).map(|progress| progress.cursor) else { return false };
        let record = match self.sequence_range(endpoint.replica()) {
            _ if cursor.generation != endpoint.generation() => return false,
            Some(range) if range == cursor.range() => PublisherRecord::Member,
            None if cursor.is_gap_reported => PublisherRecord::Missing,
            Some(_) | None => return false,
        };
        self.finish(id, FinishedCursor { cursor, end: view.end_of(id, endpoint), record }, view);
        true
    }

    fn finish(&mut self, id: NodeId, finished: FinishedCursor, view: &PublisherView<'_>) {
        self.publishers.remove(&id);
        self.finished.insert(id, finished, view);
        if let Ok(index) = self.initial_non_publishers.binary_search(&id) {
            Arc::make_mut(&mut self.initial_non_publishers).remove(index);
        }
    }

    /// Finishes the cursor of a forgotten node. Returns a gap if the reader may lack any of its messages.
    fn read_forgotten(
        &mut self,
        certificate: &DeathCertificate,
        view: &PublisherView<'_>,
    ) -> Option<Delivery> {
        let id = certificate.name.id();
        let generation = certificate.heartbeat.generation;
        let remains = view.forgotten(id);
        let range = remains.and_then(|remains| remains.ranges.get(&self.topic)).copied();
        let end = remains.map_or(view.end_at(certificate.entered), |remains| remains.end);
        let finished = self.finished.get(id).map(|finished| finished.cursor);
        let known = self.publishers.get(&id).map(|progress| progress.cursor).or(finished);
        let may_have_missed = match (known, range) {
            (Some(cursor), _) => {
                let has_unread = range.is_some_and(|range| range > cursor.range());
                let has_departed =
                    remains.is_some_and(|remains| remains.has_departed && remains.generation == generation);
                let is_end_known = has_departed && range == Some(cursor.range());
                let is_settled =
                    (cursor.is_gap_reported || finished.is_some()) && cursor.generation >= generation;
                has_unread || !(is_end_known || is_settled)
            }
            (None, Some(range)) => {
                let read_through = self.unrestored.as_ref().map_or(WallClock(0), Unrestored::read_through);
                if has_started_by(range, read_through) && self.defer(id, view) {
                    return None;
                }
                end.at >= self.forgotten_since
            }
            // The node may have published anything until it was forgotten. Nothing else says when it ended.
            (None, None) if remains.is_none() && certificate.entered >= self.unseen_since => {
                // It may also be an omitted publisher, which must not get a cursor while a checksum covers it.
                if self.defer(id, view) {
                    return None;
                }
                true
            }
            (None, None) => return None,
        };
        let mut cursor = known.unwrap_or_default();
        if let Some(range) = range.filter(|range| *range > cursor.range()) {
            cursor = TopicCursor::after(range, generation);
        }
        cursor.generation = cursor.generation.max(generation);
        cursor.is_gap_reported |= may_have_missed;
        let record =
            if range == Some(cursor.range()) { PublisherRecord::Forgotten } else { PublisherRecord::Missing };
        self.finish(id, FinishedCursor { cursor, end, record }, view);
        may_have_missed.then(|| unknown_size_gap(&certificate.name, cursor))
    }

    /// See [`Gossiper::tidy_topic_reader`](crate::Gossiper::tidy_topic_reader).
    pub(crate) fn tidy(&mut self, view: &PublisherView<'_>, has_joined: bool) -> Vec<NodeId> {
        let mut unread = self.restore_omitted(view, has_joined);
        let now = view.now;
        if has_joined && now.moment >= self.next_review_at {
            self.next_review_at = now.moment + self.retention;
            self.revision += 1;
            self.drop_unknown_publishers(view);
            // Neither a resumption nor the certificate of an unknown node causes a notification.
            let forgotten = view.cluster.death_certificates().iter();
            let is_unread = |certificate: &&DeathCertificate| {
                let id = certificate.name.id();
                match view.forgotten(id) {
                    _ if self.has_cursor(id) => self.finished.get(id).is_none_or(|finished| {
                        finished.record != PublisherRecord::Forgotten
                            || finished.cursor.generation < certificate.heartbeat.generation
                    }),
                    Some(remains) => remains.ranges.contains_key(&self.topic),
                    None => certificate.entered >= self.unseen_since,
                }
            };
            unread.extend(forgotten.filter(is_unread).map(|certificate| certificate.name.id()));
        }
        if unread.is_empty() {
            self.revision += u64::from(self.finished.fold(view));
            if has_joined
                && !self.unrestored.as_ref().is_some_and(Unrestored::is_waiting)
                && !self.is_holding_back()
            {
                self.caught_up_at = now;
            }
        }
        unread
    }

    /// Drops the cursors for which this node has neither a replica nor a death certificate, once it can no
    /// longer learn of their publishers.
    fn drop_unknown_publishers(&mut self, view: &PublisherView<'_>) {
        self.finished.expire(view);
        let is_overdue = view.now.moment.since(self.attached_at) > view.config.effective_forget_after();
        let unknown = self.publishers.iter().filter(|(id, _)| !view.knows(**id));
        let unknown: Vec<_> = unknown.map(|(id, progress)| (*id, progress.cursor)).collect();
        for (id, cursor) in unknown {
            if cursor.is_gap_reported || is_overdue {
                let end = view.end_at(view.now.moment);
                self.finish(id, FinishedCursor { cursor, end, record: PublisherRecord::Missing }, view);
            }
        }
    }
}
