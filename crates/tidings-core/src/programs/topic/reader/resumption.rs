//! Takes a reader's position, and resumes from one (docs/protocol/messages.md, "Positions").
//!
//! A resumed reader restores the cursors that its position omits by finding the publishers that add up to the
//! position's checksums. Until it has, a publisher without a cursor may or may not have been read.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::finished::{FinishedCursor, FinishedCursors, PublisherRecord};
use super::{CLOCK_DRIFT_DIVISOR, PublisherProgress, TopicReader};
use crate::programs::topic::cursor::TopicCursor;
use crate::programs::topic::departures::{PublisherEnd, PublisherView};
use crate::programs::topic::position::{MAX_CURSORS, OmittedCursors, Position, fingerprint};
use crate::programs::topic::{SequenceRange, Topic, numbering};
use crate::state::cluster::endpoint_state::EndpointState;
use crate::types::death_certificate::DeathCertificate;
use crate::types::node_name::NodeId;
use crate::types::time::{Moment, Time, WallClock, saturating_millis};
use crate::wire::WireError;

/// For how many gossip intervals after a position a node that cannot match its checksums is assumed to lag.
const MAX_LAG_INTERVALS: u32 = 12;

/// The part of a position's omitted cursors that a resumed reader has not restored.
#[derive(Debug, Clone)]
pub(super) struct Unrestored {
    omitted: OmittedCursors,
    /// When the position was taken.
    taken_at: WallClock,
    /// The publishers that the position names.
    listed: Vec<NodeId>,
    /// Whether the checksums are still expected to match.
    is_waiting: bool,
    next_attempt_at: Moment,
    /// When the messages that were read with these cursors have expired on all nodes.
    expires_at: Moment,
    /// The publishers that are not read until the next attempt, or while `is_waiting`.
    deferred: BTreeSet<NodeId>,
    /// The deferred publishers for which the wait is over.
    overdue: BTreeSet<NodeId>,
    /// The members that may have returned unnoticed when the wait ended, until their gaps are reported.
    returned: BTreeSet<NodeId>,
}

impl Unrestored {
    /// Returns the latest timestamp of a message that may have been read without a cursor to show for it.
    pub(super) fn read_through(&self) -> WallClock {
        if self.omitted.has_checksum() {
            self.omitted.published_through
        } else {
            self.omitted.unchecked_through
        }
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.is_waiting
    }

    /// Postpones reading `id`, which may be among the omitted. Returns false if the wait for it is over.
    pub(super) fn defer(&mut self, id: NodeId, now: Moment) -> bool {
        if self.overdue.remove(&id) || !self.omitted.has_checksum() {
            return false;
        }
        if self.deferred.insert(id) {
            self.next_attempt_at = now;
        }
        true
    }

    pub(super) fn on_return_reported(&mut self, id: NodeId) {
        self.returned.remove(&id);
    }

    /// Returns what the next position must say about these cursors. After the wait, the checksums are useless,
    /// because some of their publishers get new cursors.
    fn still_omitted(&self) -> OmittedCursors {
        if self.is_waiting {
            return self.omitted;
        }
        OmittedCursors { unchecked_through: self.read_through(), ..OmittedCursors::default() }
    }
}

/// A cursor that a position may omit.
#[derive(Debug, Clone, Copy)]
struct Candidate {
    id: NodeId,
    finished: FinishedCursor,
    /// Whether the publisher has a later incarnation than the cursor's.
    has_returned: bool,
}

/// Returns whether `range` can have a message with a timestamp up to `time`.
pub(super) fn has_started_by(range: SequenceRange, time: WallClock) -> bool {
    numbering::latest_generation_of(range.first).0 <= time.0
}

/// Returns the wall clock time from `earlier` to `now`. If the clock went back, the true duration is unknown.
/// The result is then longer than `retention`, so that the reader is told that messages may have expired.
fn elapsed_wall_time(earlier: WallClock, now: WallClock, retention: Duration) -> Duration {
    let went_back = earlier.since(now) > retention / CLOCK_DRIFT_DIVISOR;
    if went_back { retention * 2 } else { now.since(earlier) }
}

/// Returns the consecutive `candidates` whose fingerprints add up to `checksum`.
fn find_run(candidates: &[Candidate], checksum: u64) -> Option<&[Candidate]> {
    let mut sum = 0;
    let mut prefix_lengths = BTreeMap::new();
    for (index, Candidate { id, finished, .. }) in candidates.iter().enumerate() {
        prefix_lengths.insert(sum, index);
        sum ^= fingerprint(*id, finished.cursor.range());
        if let Some(&start) = prefix_lengths.get(&(sum ^ checksum)) {
            return Some(&candidates[start..=index]);
        }
    }
    None
}

impl TopicReader {
    /// Encodes how far this reader has read, so that
    /// [`resume_topic_reader`](crate::Gossiper::resume_topic_reader) can continue from there on any node.
    /// `wall` is the current wall clock time.
    #[must_use]
    pub fn position(&self, wall: WallClock) -> Vec<u8> {
        let wall = self.outdated_position_at.unwrap_or(wall);
        let mut omitted = self.finished.folded();
        omitted.merge(self.unrestored.as_ref().map(Unrestored::still_omitted).unwrap_or_default());
        let mut active: Vec<_> =
            self.publishers.iter().map(|(id, progress)| (*id, progress.cursor)).collect();
        let mut finished: Vec<_> = self.finished.listed().collect();
        // If not all cursors fit, the most recently used ones are kept.
        let mut room = MAX_CURSORS;
        for cursors in [&mut active, &mut finished] {
            if cursors.len() > room {
                cursors.sort_by_key(|(_, cursor)| Reverse(cursor.last_read_at));
                omitted.omit_unchecked(cursors[room].1.last_read_at.max(wall));
                cursors.truncate(room);
            }
            room -= cursors.len();
        }
        let reader_age = elapsed_wall_time(self.started_at.wall, wall, self.retention);
        // A longer window does no harm, and it allows for clocks that differ between nodes.
        let replay_window = reader_age + self.started_at.moment.since(self.replay_from) + self.retention;
        let caught_up_at = self.caught_up_at.wall;
        Position { taken_at: wall, reader_age, replay_window, caught_up_at, finished, active, omitted }
            .encode()
    }

    /// Creates a reader that continues from an encoded [`position`](Self::position).
    pub(crate) fn resume(topic: Topic, position: &[u8], view: &PublisherView<'_>) -> Result<Self, WireError> {
        let Position { taken_at, reader_age, replay_window, caught_up_at, finished, active, omitted } =
            Position::decode(position)?;
        let now = view.now;
        let retention = view.config.retention;
        let time_away = elapsed_wall_time(taken_at, now.wall, retention);
        let position_taken_at = now.moment - time_away;
        let started_wall_time =
            WallClock(now.wall.0.saturating_sub(saturating_millis(time_away + reader_age)));
        let mut resumed = Self::empty(topic, view);
        resumed.started_at = Time { moment: position_taken_at - reader_age, wall: started_wall_time };
        resumed.replay_from = position_taken_at - replay_window;
        resumed.caught_up_at =
            Time { moment: position_taken_at - taken_at.since(caught_up_at), wall: caught_up_at };
        resumed.unseen_since = resumed.caught_up_at.moment;
        // A death certificate is gossiped for this long, so a node that has started since may lack an older one.
        let is_outdated = now.wall.since(taken_at) > view.config.effective_forget_after();
        resumed.outdated_position_at = is_outdated.then_some(taken_at);
        resumed.forgotten_since = resumed.started_at.moment;
        resumed.finished = FinishedCursors::resumed(omitted.published_through);
        // A full position from an earlier release does not say whether it omits cursors.
        let is_full = finished.len() + active.len() >= MAX_CURSORS;
        // A cursor without a range came from a death certificate, which may have stopped spreading since.
        let with_range = finished.iter().chain(&active).filter(|(_, cursor)| cursor.range_start_seq != 0);
        let listed = with_range.map(|(id, _)| *id).collect();
        for (id, cursor) in finished {
            let end = PublisherEnd { at: position_taken_at, published_through: taken_at };
            resumed.finished.insert(
                id,
                FinishedCursor { cursor, end, record: PublisherRecord::Missing },
                view,
            );
        }
        for (id, cursor) in active {
            resumed.set_cursor(id, cursor);
        }
        if omitted.published_through > WallClock(0) {
            resumed.forgotten_since = resumed.forgotten_since.max(resumed.caught_up_at.moment - retention);
            resumed.unrestored = Some(Unrestored {
                omitted,
                taken_at,
                listed,
                is_waiting: true,
                next_attempt_at: now.moment,
                expires_at: now.moment + 2 * retention,
                deferred: BTreeSet::new(),
                overdue: BTreeSet::new(),
                returned: BTreeSet::new(),
            });
            resumed.restore_omitted(view, false);
        }
        // Otherwise an omitted publisher may look like a node that has not published, because this node lags.
        if resumed.unrestored.is_none() && !is_full {
            let non_publishers = view.members().filter(|(id, endpoint)| {
                !resumed.has_cursor(*id) && !resumed.has_published(endpoint.replica())
            });
            resumed.initial_non_publishers = Arc::new(non_publishers.map(|(id, _)| id).collect());
        }
        Ok(resumed)
    }

    /// Tries to restore the omitted cursors, and returns the deferred publishers that can now be read.
    pub(super) fn restore_omitted(&mut self, view: &PublisherView<'_>, has_joined: bool) -> Vec<NodeId> {
        let now = view.now.moment;
        let is_due =
            |unrestored: &mut Unrestored| now >= unrestored.next_attempt_at.min(unrestored.expires_at);
        let Some(mut unrestored) = self.unrestored.take_if(is_due) else { return Vec::new() };
        self.revision += 1;
        self.restore_matching(&mut unrestored, view);
        let mut readable = Vec::new();
        if unrestored.is_waiting {
            let may_lag =
                !has_joined || now < self.caught_up_at.moment + MAX_LAG_INTERVALS * view.config.interval;
            unrestored.is_waiting = may_lag && unrestored.omitted.has_checksum();
            unrestored.expires_at = now + 2 * self.retention;
            if !may_lag && unrestored.omitted.has_checksum() {
                let returned =
                    view.members().filter(|(id, endpoint)| self.may_have_returned(*id, endpoint, view));
                unrestored.returned = returned.map(|(id, _)| id).collect();
                unrestored.deferred.extend(&unrestored.returned);
                if self.lacks_departed_publisher(&unrestored, view) {
                    self.is_unknown_publisher_gap_due = true;
                    readable.push(view.cluster.local_id());
                }
            }
        }
        if unrestored.is_waiting {
            unrestored.next_attempt_at = now + view.config.interval / 4;
        } else {
            unrestored.next_attempt_at = Moment::NEVER;
            readable.extend(&unrestored.deferred);
            unrestored.overdue.append(&mut unrestored.deferred);
        }
        if unrestored.read_through() > WallClock(0) && now < unrestored.expires_at {
            self.unrestored = Some(unrestored);
        } else {
            self.initial_non_publishers = Arc::default();
        }
        readable
    }

    /// Returns whether the member `id` may be an omitted publisher that has run again, and is still to get a gap
    /// for that. Without its cursor, the reader would not notice that such a run has crashed.
    pub(super) fn has_unreported_return(
        &self,
        id: NodeId,
        endpoint: &EndpointState,
        view: &PublisherView<'_>,
    ) -> bool {
        match &self.unrestored {
            // A node that cannot join waits indefinitely, and must still deliver its own messages.
            Some(unrestored) if unrestored.is_waiting => {
                id != view.cluster.local_id() && self.may_have_returned(id, endpoint, view)
            }
            Some(unrestored) => unrestored.returned.contains(&id) && !self.has_cursor(id),
            None => false,
        }
    }

    fn may_have_returned(&self, id: NodeId, endpoint: &EndpointState, view: &PublisherView<'_>) -> bool {
        !self.has_cursor(id)
            && view.may_have_returned_since(id, endpoint, &self.topic, self.caught_up_at.wall)
    }

    /// Returns whether the position may omit a departed member that this node has never heard of.
    ///
    /// A member that has since returned or been forgotten also explains a mismatch, and gets a gap in its own name.
    /// That explanation counts only if this node knows the listed publishers, which outlived the omitted ones.
    fn lacks_departed_publisher(&self, unrestored: &Unrestored, view: &PublisherView<'_>) -> bool {
        let is_forgotten_stranger = |certificate: &DeathCertificate| {
            let id = certificate.name.id();
            !self.has_cursor(id) && view.forgotten(id).is_none() && certificate.entered >= self.unseen_since
        };
        let is_explained = !unrestored.returned.is_empty()
            || view.cluster.death_certificates().iter().any(is_forgotten_stranger);
        let lacks_listed_publisher = unrestored.listed.iter().any(|id| !view.knows(*id));
        unrestored.omitted.departed != 0 && (!is_explained || lacks_listed_publisher)
    }

    /// Restores the cursors behind each checksum that this node can match, and clears that checksum.
    ///
    /// In the order in which they ended, the omitted publishers are consecutive: the reader had dropped the
    /// earlier ones, and has not read the later ones.
    fn restore_matching(&mut self, unrestored: &mut Unrestored, view: &PublisherView<'_>) {
        let Unrestored { omitted, taken_at, deferred, .. } = unrestored;
        for (matches_departed, matches_forgotten) in [(true, true), (true, false), (false, true)] {
            if matches_departed && omitted.departed == 0 || matches_forgotten && omitted.forgotten == 0 {
                continue;
            }
            let departed = if matches_departed { omitted.departed } else { 0 };
            let forgotten = if matches_forgotten { omitted.forgotten } else { 0 };
            let all = self.candidates(omitted.published_through, *taken_at, view);
            let mut members = all.clone();
            members.retain(|candidate| candidate.finished.record == PublisherRecord::Member);
            let checksum = departed ^ forgotten;
            let Some(run) = find_run(&all, checksum).or_else(|| find_run(&members, checksum)) else {
                continue;
            };
            for &Candidate { id, finished, has_returned } in run {
                if has_returned {
                    self.set_cursor(id, finished.cursor);
                    deferred.insert(id);
                } else {
                    self.finished.insert_folded(id, finished, view);
                }
            }
            omitted.departed ^= departed;
            omitted.forgotten ^= forgotten;
        }
    }

    /// Returns a cursor for each publisher that a position may omit, in the order in which they ended. It stands
    /// at the end of the last incarnation that the position can refer to.
    fn candidates(
        &self,
        published_through: WallClock,
        taken_at: WallClock,
        view: &PublisherView<'_>,
    ) -> Vec<Candidate> {
        let members = view.members().map(|(id, endpoint)| {
            let range = self.sequence_range(endpoint.replica());
            (id, (endpoint.generation(), range, view.ended_at(id, endpoint)), PublisherRecord::Member)
        });
        let forgotten = view.all_forgotten().map(|(id, remains)| {
            let range = remains.ranges.get(&self.topic).copied();
            (id, (remains.generation, range, remains.end.at), PublisherRecord::Forgotten)
        });
        // One publisher's fast clock can put `published_through` into the future.
        let started_by = published_through.min(taken_at);
        let mut candidates = Vec::new();
        for (id, latest @ (latest_generation, ..), record) in members.chain(forgotten) {
            let earlier = view.incarnation_as_of(id, &self.topic, started_by);
            let (generation, range, at) =
                earlier.filter(|_| latest_generation.0 > started_by.0).unwrap_or(latest);
            if let Some(range) = range
                && !self.has_cursor(id)
                && has_started_by(range, published_through)
            {
                let cursor =
                    TopicCursor { last_read_at: published_through, ..TopicCursor::after(range, generation) };
                let finished = FinishedCursor { cursor, end: PublisherEnd { at, published_through }, record };
                candidates.push(Candidate { id, finished, has_returned: generation != latest_generation });
            }
        }
        candidates.sort_by_key(|candidate| candidate.finished.end.at);
        candidates
    }

    /// Makes `cursor` the reader's place in the messages of `id`.
    pub(super) fn set_cursor(&mut self, id: NodeId, cursor: TopicCursor) {
        self.finished.remove(id);
        self.publishers.insert(id, PublisherProgress { cursor, ..PublisherProgress::default() });
    }
}
