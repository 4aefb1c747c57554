//! State that goes by stream, or in pieces where no stream works.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use super::Gossiper;
use super::addresses::Routes;
use crate::programs::query::Way;
use crate::protocol::digest;
use crate::protocol::peers::joining::Joining;
use crate::protocol::peers::round_trips::RoundTrips;
use crate::protocol::transfer::backlog::{Appended, Backlog};
use crate::protocol::transfer::pieces::{Put, Request};
use crate::protocol::transfer::rejections::{RejectionCause, Rejections};
use crate::protocol::transfer::streams::{Fetching, Scope, Streams};
use crate::state::cluster::Cluster;
use crate::state::cluster::endpoint::EndpointState;
use crate::state::event::EventKind;
use crate::state::outbox::{self, Outbox};
use crate::state::owner::flow::Flow;
use crate::types::bounds;
use crate::types::config::Config;
use crate::types::delta::Delta;
use crate::types::digest_entry::DigestEntry;
use crate::types::limits::Limits;
use crate::types::name::NodeId;
use crate::types::rng::Rng;
use crate::types::time::{Moment, Time};
use crate::types::version::{Heartbeat, HeartbeatState};
use crate::wire::message::{Body, Fetch, FetchPieces, Message, News, Piece, Sender, Window};
use crate::wire::size;
use crate::wire::transport::{Received, Rejected, StreamEnd, StreamId, Transmit};

/// How many bytes of deltas a message on a stream has, unless one version takes more.
const FRAME: usize = 64 << 10;
/// The least age of a heartbeat that comes in pieces, unless the node would be forgotten for that.
const LONG_AGO: Duration = Duration::from_secs(3_600);
/// Most bytes of a request on a stream.
const REQUEST: usize = 256 << 10;
/// From how many owners on a node fetches everything, if it lacks them. A sketch settles fewer.
const MANY: usize = 32;

impl Gossiper {
    /// Borrows what transfers may change.
    pub(super) fn transfers(&mut self) -> Transfers<'_> {
        Transfers {
            config: &self.config,
            cluster: &self.cluster,
            round_trips: &self.round_trips,
            routes: Routes {
                now: self.clock.now,
                config: &self.config,
                cluster: &self.cluster,
                contacts: &self.contacts,
                displaced: &self.displaced,
                paths: &self.paths,
            },
            streams: &mut self.streams,
            rejections: &mut self.rejections,
            joining: &mut self.joining,
            flow: &mut self.flow,
            rng: &mut self.rng,
            outbox: &mut self.outbox,
        }
    }

    /// Says that another node opened a stream. Returns its number. `None` if the driver has to close it, because there
    /// are enough.
    pub fn handle_stream(&mut self, now: Time) -> Option<StreamId> {
        self.enter(now);
        let accepted = if self.is_present() { self.streams.accept(now.moment) } else { None };
        if accepted.is_none() {
            self.drop_for("stream_refused");
        }
        self.settle(now);
        accepted
    }

    /// Says that all that was to be sent on `stream` was written, so that there is room for more.
    pub fn handle_stream_written(&mut self, now: Time, stream: StreamId) {
        self.enter(now);
        self.streams.advance(stream, now.moment);
        self.transfers().serve(now, stream);
        self.settle(now);
    }

    /// Says that some kilobytes of a message have arrived on `stream`. Without this, a stream on which a message takes
    /// more than ten seconds counts as stalled.
    pub fn handle_stream_progress(&mut self, now: Time, stream: StreamId) {
        self.enter(now);
        self.streams.advance(stream, now.moment);
        self.settle(now);
    }

    /// Says that `stream` ended by itself.
    pub fn handle_stream_closed(&mut self, now: Time, stream: StreamId, end: StreamEnd) {
        self.enter(now);
        self.streams.serving.remove(&stream);
        if let Some(fetching) = self.streams.fetching.remove(&stream) {
            self.transfers().stream_failed(now, fetching, end);
        }
        self.settle(now);
    }

    /// The addresses at which no stream worked lately, and why. State that is too large for a datagram comes from there
    /// in pieces.
    #[must_use]
    pub fn blocked_streams(&self, now: Moment) -> Vec<(SocketAddr, StreamEnd)> {
        self.streams.blocked(now).collect()
    }

    /// Takes `message`, which came on `stream`. A message that is not expected there ends the stream.
    pub(super) fn receive_frame(
        &mut self,
        now: Time,
        stream: StreamId,
        len: usize,
        message: Message,
    ) -> Result<(), Rejected> {
        let Message { sender, body, .. } = message;
        let refused = if !self.is_present() {
            Some(Rejected::Absent)
        } else if sender.id == self.cluster.me() {
            Some(Rejected::OwnName)
        } else if !bounds::is_believable(now.wall, sender.head, sender.max) {
            Some(Rejected::Unbelievable)
        } else {
            None
        };
        if let Some(rejected) = refused {
            self.transfers().close(stream);
            return Err(rejected);
        }
        let may_ask = self.streams.serving.get(&stream).is_some_and(|serving| serving.lacks.is_none());
        let may_tell = self.streams.fetching.contains_key(&stream);
        if let (true, Body::Fetch(fetch)) = (may_ask, &body) {
            self.transfers().receive_fetch(now, stream, sender, fetch);
        } else if let (true, Body::Ack2(news)) = (may_tell, &body) {
            self.receive_fetched(now, stream, len, sender, news);
        } else {
            self.transfers().close(stream);
            return Err(Rejected::Unsolicited);
        }
        Ok(())
    }

    fn receive_fetched(&mut self, now: Time, stream: StreamId, len: usize, sender: Sender, news: &News) {
        let delay =
            self.streams.fetching.get_mut(&stream).and_then(|fetching| fetching.on_message(now.moment));
        // After a long delay, an old heartbeat is not just a sign of a cluster that is larger than known so far.
        self.expect_strangers(now, &news.deltas, &[], delay.is_none());
        let before: Vec<DigestEntry> =
            news.deltas.iter().map(|delta| self.cluster.line(delta.owner)).collect();
        let mut is_hopeless = false;
        for delta in &news.deltas {
            // The sender has run until just now. Any other owner may have crashed while its heartbeat was on its way.
            let aged = delay.filter(|_| delta.owner != sender.id).map(|delay| aged(delta, delay));
            is_hopeless |= !self.apply_fetched(now, stream, sender.id, aged.as_ref().unwrap_or(delta));
        }
        let brought = before.iter().filter(|line| self.cluster.compare(line).is_gt()).map(|line| line.id);
        let brought: Vec<_> = brought.collect();
        let Some(fetching) = self.streams.fetching.get_mut(&stream) else { return };
        fetching.brought.extend(brought);
        fetching.bytes += len;
        if news.deltas.is_empty() {
            self.joining.on_stream_complete(stream, (sender.id, sender.head.generation));
        }
        if news.deltas.is_empty() || is_hopeless && !fetching.has_much && fetching.owners.len() == 1 {
            let Fetching { to, with, owners, brought, has_much, .. } = fetching;
            let to = *to;
            let with = *with;
            let is_futile = *has_much && brought.is_empty();
            let futile: Vec<_> = owners.difference(brought).map(|&owner| (owner, Scope::Owner)).collect();
            let everything = is_futile.then_some((with, Scope::Everything));
            futile.into_iter().chain(everything).for_each(|what| self.streams.give_up(what, now.moment));
            self.streams.succeed(to);
            self.transfers().close(stream);
        } else if fetching.is_spent(now.moment) {
            self.transfers().close(stream);
        }
    }

    /// Applies a delta from `stream`, or adds it to the stream's backlog. Returns `false` if the owner turns out to be
    /// too large whatever follows.
    fn apply_fetched(&mut self, now: Time, stream: StreamId, from: NodeId, delta: &Delta) -> bool {
        let limits = Limits { keys: 2 * self.config.max_keys, bytes: 2 * self.config.max_bytes };
        let backlog = self.streams.fetching.get_mut(&stream).and_then(|fetching| fetching.backlog.take());
        let backlog = backlog.filter(|backlog| backlog.is_continued_by(delta));
        let backlog = match backlog.map(|backlog| backlog.append(delta, limits)) {
            Some(Appended::TooLarge) => return false,
            Some(Appended::Partial(backlog)) => Some(backlog),
            Some(Appended::Complete(whole)) => {
                self.apply(now, from, Way::Stream, &[whole]);
                None
            }
            None => {
                let brought = self.apply(now, from, Way::Stream, std::slice::from_ref(delta));
                (brought.rejected && delta.through < delta.max).then(|| Backlog::new(delta.clone()))
            }
        };
        if let Some(fetching) = self.streams.fetching.get_mut(&stream) {
            fetching.backlog = backlog;
        }
        true
    }

    /// Another node asks for pieces of a delta. That gets many bytes for few, so only a proved address gets them.
    pub(super) fn receive_fetch_pieces(
        &mut self,
        received: &Received,
        fetch: FetchPieces,
    ) -> Result<(), Rejected> {
        let &Received { now, from, sender, exchange, .. } = received;
        if !self.proofs.is_proved(from, now.moment) {
            return Err(Rejected::Unproved);
        }
        let datagram = self.routes().room_to(Some(sender.id)).min(1_200);
        self.paths.on_piece_request(sender.id, &fetch, datagram, now.moment);
        let room = datagram.min(self.paths.room(sender.id, now.moment)) - size::GREETING - size::PIECE;
        let cluster = &self.cluster;
        let cut = || {
            let mut delta = cluster.delta(&fetch.line, now.moment, cluster.next_room(&fetch.line))?;
            if let Some(who) = &mut delta.introduction {
                // However long the pieces are on their way, they make no node look alive.
                who.age = who.age.max(LONG_AGO.min(self.config.forgets_after() / 2));
            }
            Some(delta)
        };
        for piece in self.streams.cuts.pieces(&fetch, room, now.moment, cut) {
            self.transmit(from, exchange, Body::Piece(piece));
        }
        Ok(())
    }

    pub(super) fn receive_piece(&mut self, received: &Received, piece: &Piece) -> Result<(), Rejected> {
        let &Received { now, from, sender, exchange, .. } = received;
        let timeout = self.transfers().piece_timeout();
        match self.streams.assemblies.put(from, exchange, piece, now.moment, timeout) {
            Put::Unasked => return Err(Rejected::Unsolicited),
            Put::Wait => {}
            Put::Ask(request) => self.transfers().ask_for_pieces(request),
            Put::Whole(delta) => {
                self.hear(now, sender);
                if self.apply(now, sender.id, Way::Stream, &[*delta]).rejected {
                    self.streams.give_up((piece.line.id, Scope::Owner), now.moment);
                }
            }
            Put::TooLong(missing, name) => {
                self.rejection_tracker().reject(now, missing, name, RejectionCause::Bytes);
                self.streams.give_up((missing.id, Scope::Owner), now.moment);
                self.drop_for("too_large");
            }
            Put::Bad(reason) => self.drop_for(reason),
        }
        Ok(())
    }
}

/// `delta` with a heartbeat that is older by `delay`.
fn aged(delta: &Delta, delay: Duration) -> Delta {
    let mut delta = delta.clone();
    if let Some(introduction) = &mut delta.introduction {
        introduction.age = introduction.age.saturating_add(delay);
    }
    delta
}

/// Opens and serves streams, and requests pieces where no stream works.
pub(super) struct Transfers<'a> {
    config: &'a Config,
    cluster: &'a Cluster,
    round_trips: &'a RoundTrips,
    routes: Routes<'a>,
    streams: &'a mut Streams,
    rejections: &'a mut Rejections,
    joining: &'a mut Joining,
    flow: &'a mut Flow,
    rng: &'a mut Rng,
    outbox: &'a mut Outbox,
}

impl Transfers<'_> {
    /// Fetches the `large` owners, and everything if `has_much` says that `id` has much. Returns whether everything is
    /// being fetched.
    pub(super) fn fetch(
        &mut self,
        now: Time,
        from: SocketAddr,
        id: NodeId,
        large: &[DigestEntry],
        has_much: bool,
    ) -> bool {
        // A stream for everything brings the large owners too. A second copy would halve the speed of a slow link.
        let is_covered =
            |fetching: &Fetching| fetching.has_much && (fetching.with == id || !self.joining.has_joined());
        if self.streams.fetching.values().any(is_covered) {
            return true;
        }
        let mut lines = Vec::new();
        for offered in large {
            if self.wants(now, offered) {
                self.rejections.on_fetch(offered, now.moment);
                lines.push(self.cluster.line(offered.id));
            }
        }
        let is_futile = self.streams.is_futile((id, Scope::Everything), now.moment);
        let has_much = has_much && !is_futile && !self.streams.is_fetching_much();
        if lines.is_empty() && !has_much {
            return self.streams.is_fetching_much();
        }
        let to = self.routes.stream_address(id).unwrap_or(from);
        if self.streams.is_blocked(to, now.moment) {
            lines.into_iter().for_each(|line| self.fetch_in_pieces(now, from, line));
            return false;
        }
        let owners: BTreeSet<_> = lines.iter().map(|line| line.id).collect();
        let opened = self.streams.open(to, id, owners, has_much, now.moment);
        if let Some(stream) = opened {
            let window = has_much.then(|| self.window_to_fetch()).flatten();
            if window.as_ref().is_some_and(|window| window.last == NodeId(u64::MAX)) {
                self.joining.on_full_fetch(stream, id);
            }
            self.outbox.transmits.push_back(Transmit::Open { stream, to });
            self.send(stream, Body::Fetch(Fetch { lines, window }));
        }
        self.streams.is_fetching_much()
    }

    /// All that this node holds, for a request for everything. It skips the updates that this node has rejected, which
    /// could fill the stream.
    fn window_to_fetch(&self) -> Option<Window> {
        let mut window = digest::window(self.cluster, NodeId(0), REQUEST)?;
        for entry in &mut window.lines {
            *entry = self.rejections.missing(entry.id).unwrap_or(*entry);
        }
        Some(window)
    }

    /// Whether this node would fetch the state that `line` names.
    pub(super) fn wants(&self, now: Time, line: &DigestEntry) -> bool {
        let head = HeartbeatState { generation: line.generation, heartbeat: Heartbeat(0) };
        line.id != self.cluster.me()
            && bounds::is_believable(now.wall, head, line.max)
            && self.cluster.compare(line).is_lt()
            && !self.streams.is_fetching(line.id)
            && (!self.streams.is_futile((line.id, Scope::Owner), now.moment)
                || self.rejections.is_worth_refetching(line, now.moment))
    }

    fn send(&mut self, stream: StreamId, body: Body) {
        let message = outbox::message(self.cluster, 0, body);
        self.outbox.transmits.push_back(Transmit::Frame { stream, message });
    }

    fn close(&mut self, stream: StreamId) {
        self.streams.fetching.remove(&stream);
        self.streams.serving.remove(&stream);
        self.outbox.transmits.push_back(Transmit::Close { stream });
    }

    /// What a stream brings may have been on its way for long. So it does not show that its sender runs.
    fn receive_fetch(&mut self, now: Time, stream: StreamId, sender: Sender, fetch: &Fetch) {
        let lacks = digest::lacks(self.cluster, &fetch.lines, fetch.window.as_ref(), self.rng);
        if let Some(serving) = self.streams.serving.get_mut(&stream) {
            serving.lacks = Some(lacks.into());
        }
        self.serve(now, stream);
        self.fetch_back(now, sender.id, fetch);
    }

    /// Whoever asks for everything says what it has itself. A node that lacks much of that asks in turn, if a stream of its
    /// own failed lately. All others have asked somebody, and while many join, each has something that another one lacks.
    fn fetch_back(&mut self, now: Time, from: NodeId, fetch: &Fetch) {
        if self.streams.blocked(now.moment).next().is_none() {
            return;
        }
        let Some(address) = self.cluster.endpoint(from).map(EndpointState::address) else { return };
        let shown = fetch.window.iter().flat_map(|window| &window.lines);
        if shown.filter(|line| self.wants(now, line)).count() >= MANY {
            self.fetch(now, address, from, &[], true);
        }
    }

    /// Sends the next part of what was asked for on `stream`. An empty part ends it.
    fn serve(&mut self, now: Time, stream: StreamId) {
        let Some(lacks) = self.streams.serving.get_mut(&stream).and_then(|serving| serving.lacks.as_mut())
        else {
            return;
        };
        let mut deltas = Vec::new();
        let mut room = FRAME;
        while let Some(theirs) = lacks.front_mut() {
            let least = if deltas.is_empty() { self.cluster.next_room(theirs) } else { 0 };
            match self.cluster.delta(theirs, now.moment, room.max(least)) {
                Some(delta) => {
                    room = room.saturating_sub(size::delta(&delta));
                    *theirs =
                        DigestEntry { id: delta.owner, generation: delta.generation, max: delta.through };
                    deltas.push(delta);
                    if self.cluster.compare(theirs).is_gt() {
                        continue;
                    }
                }
                None if !deltas.is_empty() && self.cluster.compare(theirs).is_gt() => break,
                None => {}
            }
            lacks.pop_front();
        }
        let is_over = deltas.is_empty();
        let len = deltas.iter().map(size::delta).sum();
        self.send(stream, Body::Ack2(News { deltas, ..News::default() }));
        if is_over {
            let told = self.streams.serving.get(&stream).and_then(|serving| serving.told);
            told.into_iter().for_each(|first| self.flow.served(now.moment.since(first)));
            self.close(stream);
        } else if let Some(serving) = self.streams.serving.get_mut(&stream) {
            serving.on_answer(len, now.moment);
        }
    }

    /// Ends the streams whose time has run out, and asks again for pieces that did not come.
    pub(super) fn expire_streams(&mut self, now: Time) {
        if self.streams.next_deadline().is_none_or(|next| next > now.moment) {
            return;
        }
        for stream in self.streams.overdue(now.moment) {
            let fetching = self.streams.fetching.remove(&stream);
            self.close(stream);
            if let Some(fetching) = fetching {
                self.stream_failed(now, fetching, StreamEnd::Stalled);
            }
        }
        for request in self.streams.assemblies.retry(now.moment, self.piece_timeout()) {
            self.ask_for_pieces(request);
        }
    }

    /// A stream failed. If none works there, the owners that it was opened for come in pieces.
    fn stream_failed(&mut self, now: Time, fetching: Fetching, end: StreamEnd) {
        let Fetching { to, with, owners, .. } = fetching;
        self.outbox.drop_for("stream_failed");
        if self.streams.fail(to, end, now.moment) {
            self.outbox.say(self.cluster, now.wall, with, EventKind::StreamFailed { address: to, end });
            let to = self.cluster.endpoint(with).map_or(to, EndpointState::address);
            for owner in owners {
                let line = self.cluster.line(owner);
                self.fetch_in_pieces(now, to, line);
            }
        }
    }

    /// How long to wait for the next piece before asking again.
    fn piece_timeout(&self) -> Duration {
        self.round_trips.patience(None, self.config.interval)
    }

    fn fetch_in_pieces(&mut self, now: Time, to: SocketAddr, line: DigestEntry) {
        #[allow(clippy::cast_possible_truncation)] // The low half of a random word is as random.
        let number = self.rng.word() as u32;
        let retry_at = now.moment + self.piece_timeout();
        let request = self.streams.assemblies.begin(line, to, number, now.moment, retry_at);
        if let Some(request) = request {
            self.ask_for_pieces(request);
        }
    }

    fn ask_for_pieces(&mut self, request: Request) {
        self.outbox.send(self.cluster, request.to, request.number, Body::FetchPieces(request.fetch));
    }
}
