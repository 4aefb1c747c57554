//! The streams of a node: those on which it fetches, those on which it serves, and addresses where none works.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use crate::protocol::transfer::backlog::Backlog;
use crate::protocol::transfer::pieces::{Assemblies, Cuts};
use crate::types::config::Config;
use crate::types::digest_entry::DigestEntry;
use crate::types::name::NodeId;
use crate::types::time::Moment;
use crate::wire::transport::{StreamEnd, StreamId};

/// All open streams, and what replaces them where none works.
///
/// Invariant: there are at most [`Self::FETCHED`] and [`Self::SERVED`] of them.
#[derive(Debug)]
pub(crate) struct Streams {
    next: u64,
    pub(crate) fetching: BTreeMap<StreamId, Fetching>,
    pub(crate) serving: BTreeMap<StreamId, Serving>,
    blocked: BTreeMap<SocketAddr, Blocked>,
    /// What was fetched in vain, until when it is not fetched again, and how long that wait is.
    futile: BTreeMap<(NodeId, Scope), (Moment, Duration)>,
    pub(crate) assemblies: Assemblies,
    pub(crate) cuts: Cuts,
    blocked_for: Duration,
}

/// A stream that this node opened.
#[derive(Debug)]
pub(crate) struct Fetching {
    pub to: SocketAddr,
    pub with: NodeId,
    /// The owners that it was opened for, and whether it was opened for all others, too.
    pub owners: BTreeSet<NodeId>,
    pub has_much: bool,
    /// The owners of which news came.
    pub brought: BTreeSet<NodeId>,
    pub bytes: usize,
    /// The deltas of an owner that do not fit one by one.
    pub backlog: Option<Backlog>,
    opened: Moment,
    /// When the last whole message arrived, or the stream was opened.
    last_message: Moment,
    /// When it counts as stalled, unless more bytes arrive before that.
    deadline: Moment,
}

/// What a fetch is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scope {
    /// The state of one owner.
    Owner,
    /// Everything that a node knows.
    Everything,
}

/// A stream that another node opened.
#[derive(Debug)]
pub(crate) struct Serving {
    /// What the other node lacks, as its digest entries. `None` until it asked.
    pub lacks: Option<VecDeque<DigestEntry>>,
    /// When the first answer was sent on it.
    pub told: Option<Moment>,
    /// When it is closed. Each answer adds the time that it takes on the slowest link.
    deadline: Moment,
}

/// An address to which streams failed.
#[derive(Debug)]
struct Blocked {
    until: Moment,
    strikes: u32,
    end: StreamEnd,
}

/// How long a stream may be silent.
const STALL: Duration = Duration::from_secs(10);
/// After this time, a stream ends with the next whole message. The rest is fetched anew, perhaps from a faster node.
const LIFE: Duration = Duration::from_secs(60);
/// The slowest reader that is served, in bytes per second.
const MIN_RATE: u64 = 1 << 10;

impl Fetching {
    /// Records that a whole message arrived. Returns how long it was on its way, if that is too long to ignore.
    pub(crate) fn on_message(&mut self, now: Moment) -> Option<Duration> {
        self.deadline = now + STALL;
        Some(now.since(std::mem::replace(&mut self.last_message, now))).filter(|delay| *delay > STALL)
    }

    /// Whether the stream has had its share of time or bytes. A backlog gets the time that it needs.
    pub(crate) fn is_spent(&self, now: Moment) -> bool {
        self.bytes > Streams::MOST_BYTES || self.backlog.is_none() && now.since(self.opened) >= LIFE
    }
}

impl Serving {
    /// Records that an answer of `len` bytes is being sent.
    pub(crate) fn on_answer(&mut self, len: usize, now: Moment) {
        if self.told.is_none() {
            self.told = Some(now);
            self.deadline = now + LIFE;
        }
        self.deadline = self.deadline + Duration::from_millis(len as u64 * 1_000 / MIN_RATE);
    }
}

impl Streams {
    /// How many streams a node opens at a time, and how many it lets others open.
    const FETCHED: usize = 4;
    const SERVED: usize = 16;
    /// How many bytes one stream brings at most: what is left is fetched by the next one.
    pub(crate) const MOST_BYTES: usize = 64 << 20;
    /// How many addresses to which streams failed are kept.
    const MOST_BLOCKED: usize = 1_024;
    /// After how many broken streams no stream is tried at an address.
    const STRIKES: u32 = 3;

    pub(crate) fn new(config: &Config) -> Self {
        Self {
            next: 0,
            fetching: BTreeMap::new(),
            serving: BTreeMap::new(),
            blocked: BTreeMap::new(),
            futile: BTreeMap::new(),
            assemblies: Assemblies::new(config.longest_message()),
            cuts: Cuts::default(),
            blocked_for: 30 * config.interval,
        }
    }

    /// Notes a stream to be opened to `with` at `to`. `None` if there are enough.
    pub(crate) fn open(
        &mut self,
        to: SocketAddr,
        with: NodeId,
        owners: BTreeSet<NodeId>,
        has_much: bool,
        now: Moment,
    ) -> Option<StreamId> {
        if self.fetching.len() >= Self::FETCHED {
            return None;
        }
        let id = self.name();
        let fetching = Fetching {
            to,
            with,
            owners,
            has_much,
            brought: BTreeSet::new(),
            bytes: 0,
            backlog: None,
            opened: now,
            last_message: now,
            deadline: now + STALL,
        };
        self.fetching.insert(id, fetching);
        Some(id)
    }

    /// Notes a stream that another node opened. `None` if there are enough.
    pub(crate) fn accept(&mut self, now: Moment) -> Option<StreamId> {
        if self.serving.len() >= Self::SERVED {
            return None;
        }
        let id = self.name();
        self.serving.insert(id, Serving { lacks: None, told: None, deadline: now + STALL });
        Some(id)
    }

    fn name(&mut self) -> StreamId {
        self.next += 1;
        StreamId(self.next)
    }

    /// Bytes went over `stream`. If this node opened it, it has not stalled.
    pub(crate) fn advance(&mut self, stream: StreamId, now: Moment) {
        if let Some(fetching) = self.fetching.get_mut(&stream) {
            fetching.deadline = now + STALL;
        }
    }

    /// Fetching `what` brought nothing, or what is refused here. It is not tried for a while, which is longer each
    /// time.
    pub(crate) fn give_up(&mut self, what: (NodeId, Scope), now: Moment) {
        const FIRST: Duration = Duration::from_secs(10);
        const LONGEST: Duration = Duration::from_secs(600);
        if self.futile.len() >= Self::MOST_BLOCKED && !self.futile.contains_key(&what) {
            self.futile.pop_first();
        }
        if self.is_futile(what, now) {
            return; // Several were under way at once.
        }
        let wait = self.futile.get(&what).map_or(FIRST, |(_, wait)| (2 * *wait).min(LONGEST));
        self.futile.insert(what, (now + wait, wait));
    }

    /// News of `owner` came, so that it is worth a try again.
    pub(crate) fn help(&mut self, owner: NodeId) {
        if !self.futile.is_empty() {
            self.futile.remove(&(owner, Scope::Owner));
            self.futile.remove(&(owner, Scope::Everything));
        }
        // The news that a stream was opened for may come another way first.
        for fetching in self.fetching.values_mut().filter(|fetching| fetching.owners.contains(&owner)) {
            fetching.brought.insert(owner);
        }
    }

    /// Whether `what` is not to be fetched for now.
    pub(crate) fn is_futile(&self, what: (NodeId, Scope), now: Moment) -> bool {
        self.futile.get(&what).is_some_and(|(until, _)| *until > now)
    }

    /// Whether `owner` is being fetched by itself, by stream or in pieces.
    pub(crate) fn is_fetching(&self, owner: NodeId) -> bool {
        self.assemblies.is_fetching(owner)
            || self.fetching.values().any(|fetching| fetching.owners.contains(&owner))
    }

    /// Whether nothing is being fetched, by stream or in pieces.
    pub(crate) fn is_idle(&self) -> bool {
        self.fetching.is_empty() && self.assemblies.is_empty()
    }

    /// Whether everything is being fetched.
    pub(crate) fn is_fetching_much(&self) -> bool {
        self.fetching.values().any(|fetching| fetching.has_much)
    }

    /// The streams whose time has run out by `now`.
    pub(crate) fn overdue(&self, now: Moment) -> Vec<StreamId> {
        let fetching = self.fetching.iter().map(|(&id, fetching)| (id, fetching.deadline));
        let serving = self.serving.iter().map(|(&id, serving)| (id, serving.deadline));
        fetching.chain(serving).filter(|(_, deadline)| *deadline <= now).map(|(id, _)| id).collect()
    }

    /// When the next one runs out of time, or something is to be asked for again.
    pub(crate) fn next_deadline(&self) -> Option<Moment> {
        let fetching = self.fetching.values().map(|fetching| fetching.deadline);
        let serving = self.serving.values().map(|serving| serving.deadline);
        fetching.chain(serving).chain(self.assemblies.next_retry()).min()
    }

    /// A stream to `address` failed. Returns whether no stream is tried there for a while.
    pub(crate) fn fail(&mut self, address: SocketAddr, end: StreamEnd, now: Moment) -> bool {
        let until = now + self.blocked_for;
        self.blocked.retain(|_, blocked| blocked.until > now);
        if self.blocked.len() >= Self::MOST_BLOCKED && !self.blocked.contains_key(&address) {
            self.blocked.pop_first();
        }
        let blocked = self.blocked.entry(address).or_insert(Blocked { until, strikes: 0, end });
        blocked.until = until;
        blocked.end = end;
        blocked.strikes += match end {
            StreamEnd::Refused | StreamEnd::Stalled => Self::STRIKES,
            StreamEnd::Broken => 1,
        };
        blocked.strikes >= Self::STRIKES
    }

    /// A stream to `address` brought what it was opened for.
    pub(crate) fn succeed(&mut self, address: SocketAddr) {
        self.blocked.remove(&address);
    }

    /// Whether no stream is tried at `address`.
    pub(crate) fn is_blocked(&self, address: SocketAddr, now: Moment) -> bool {
        self.blocked
            .get(&address)
            .is_some_and(|blocked| blocked.until > now && blocked.strikes >= Self::STRIKES)
    }

    /// The addresses where no stream works, and why. An address where streams stall stays in the list while the next
    /// stream is tried there, since that takes a while to fail.
    pub(crate) fn blocked(&self, now: Moment) -> impl Iterator<Item = (SocketAddr, StreamEnd)> {
        let is_listed = move |blocked: &Blocked| {
            let retry = if blocked.end == StreamEnd::Stalled { 2 * STALL } else { Duration::ZERO };
            blocked.strikes >= Self::STRIKES && blocked.until + retry > now
        };
        let blocked = self.blocked.iter().filter(move |(_, blocked)| is_listed(blocked));
        blocked.map(|(&address, blocked)| (address, blocked.end))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// T3: if several streams at once bring nothing, that counts as one try.
    #[test]
    fn what_is_fetched_in_vain_is_left_alone_for_ten_seconds_and_then_for_twenty() {
        let at = |seconds: i64| Moment::from_micros(seconds * 1_000_000);
        let mut streams = Streams::new(&Config::new("test"));
        let what = (NodeId(1), Scope::Owner);
        for _ in 0..4 {
            streams.give_up(what, at(0));
        }
        assert!(streams.is_futile(what, at(9)) && !streams.is_futile(what, at(10)));
        streams.give_up(what, at(10));
        assert!(streams.is_futile(what, at(29)) && !streams.is_futile(what, at(30)));
        streams.give_up(what, at(30));
        streams.help(NodeId(1));
        assert!(!streams.is_futile(what, at(31)), "news of it came");
    }
}
