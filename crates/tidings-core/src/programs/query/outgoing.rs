//! What this node answers to the questions of others: which parts are sent, and when they are sent again.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use crate::types::entry::Value;
use crate::types::name::NodeId;
use crate::types::time::Moment;
use crate::wire::Writer;
use crate::wire::message::{QueryId, ReplyPart};

/// How many parts may be on their way at a time.
const WINDOW: usize = 8;
/// How often the first words go to an address that is not proved, at most.
const FIRST: u32 = 10;

/// A question that this node has heard.
#[derive(Debug)]
pub(crate) struct OpenQuestion {
    pub asker: NodeId,
    /// Where it stands in the asker's state.
    pub slot: u8,
    /// When nobody waits for answers any more.
    pub until: Moment,
    /// How many subscribers may answer, once this node's user has said so; and those that did.
    pub count: Option<u32>,
    pub answered: BTreeSet<u32>,
    pub reply: Outgoing,
}

/// All that this node answers to one question, as a row of bytes.
///
/// Invariant: `rest` begins at `confirmed`, and `sent` lies within it.
#[derive(Debug)]
pub(crate) struct Outgoing {
    /// A random number. Another process of the same name has another one, and answers by itself.
    pub start: u32,
    /// How many bytes the asker has, as far as it has confirmed that. The bytes after them follow.
    confirmed: u32,
    rest: VecDeque<u8>,
    /// Up to where the bytes were sent since the last try.
    sent: u32,
    /// How many bytes may go to an address that is not proved: those that say how many subscribers there are.
    first: u32,
    /// When to try again, or to begin. [`Moment::NEVER`] if there is nothing to send.
    next: Moment,
    /// How long the present try takes, and how often the same bytes were sent.
    wait: Duration,
    tries: u32,
    /// Before this time, nothing is sent.
    begins: Moment,
    /// When something was sent first, and when something was confirmed first.
    first_sent: Option<Moment>,
    first_confirmed: Option<Moment>,
}

/// The asker first heard from this node between these two moments.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FirstContact {
    pub since: Moment,
    pub until: Moment,
}

/// How the link to the asker is.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Link {
    /// How many bytes fit a part.
    pub room: usize,
    /// How soon the asker can have confirmed a part.
    pub wait: Duration,
    /// Whether the address is proved.
    pub is_proved: bool,
}

impl Outgoing {
    /// Has nothing to say yet, and says nothing before `begins`.
    pub(crate) fn new(start: u32, begins: Moment) -> Self {
        Self {
            start,
            confirmed: 0,
            rest: VecDeque::new(),
            sent: 0,
            first: 0,
            next: Moment::NEVER,
            wait: Duration::ZERO,
            tries: 0,
            begins,
            first_sent: None,
            first_confirmed: None,
        }
    }

    /// Waits only for a quarter of the time until it begins, since all that it has to say takes a byte.
    pub(crate) fn begin_sooner(&mut self, now: Moment) {
        self.begins = now + self.begins.since(now) / 4;
    }

    /// Says how many subscribers may answer. `None` says that the question was not understood.
    pub(crate) fn count(&mut self, count: Option<u32>, now: Moment) {
        let mut out = Writer::default();
        out.varint(count.map_or(0, |count| 1 + u64::from(count)));
        self.push(&out.into_bytes(), now);
        self.first = self.end();
    }

    /// Adds the answer of a subscriber.
    pub(crate) fn answer(&mut self, nth: u32, value: &Value, now: Moment) {
        let mut out = Writer::default();
        out.varint(nth.into());
        out.counted(value.as_bytes());
        self.push(&out.into_bytes(), now);
    }

    fn push(&mut self, bytes: &[u8], now: Moment) {
        if self.rest.is_empty() {
            self.next = now.max(self.begins);
            self.wait = Duration::ZERO;
            self.tries = 0;
        }
        self.rest.extend(bytes);
    }

    fn end(&self) -> u32 {
        self.confirmed.saturating_add(u32::try_from(self.rest.len()).unwrap_or(u32::MAX))
    }

    /// How many bytes the asker has not confirmed.
    pub(crate) fn len(&self) -> usize {
        self.rest.len()
    }

    /// When the asker first heard from this node, if it is known to have done so.
    pub(crate) fn heard(&self) -> Option<FirstContact> {
        Some(FirstContact { since: self.first_sent?, until: self.first_confirmed? })
    }

    /// When there is something to do.
    pub(crate) fn due(&self) -> Moment {
        self.next
    }

    /// All that is not confirmed, as one part. It counts as confirmed.
    pub(crate) fn take(&mut self, query: QueryId) -> ReplyPart {
        let offset = self.confirmed;
        let bytes = self.rest.iter().copied().collect();
        self.confirm(u32::MAX, Moment::default(), Duration::ZERO);
        ReplyPart { query, start: self.start, offset, bytes }
    }

    /// The parts to send at `now`: new ones, and once in a while again all that is not confirmed.
    pub(crate) fn parts(&mut self, query: QueryId, link: Link, now: Moment) -> Vec<ReplyPart> {
        if self.rest.is_empty() || now < self.begins {
            return Vec::new();
        }
        let is_again = self.next <= now;
        if is_again {
            self.tries = self.tries.saturating_add(1);
            self.sent = self.confirmed;
        }
        let ahead = u32::try_from(WINDOW * link.room).unwrap_or(u32::MAX);
        let end = if link.is_proved {
            self.end().min(self.confirmed.saturating_add(ahead))
        } else {
            self.first.max(self.confirmed)
        };
        let mut parts = Vec::new();
        // A part without bytes asks the asker to show that it is at its address.
        let asks = is_again && !link.is_proved;
        while self.sent < end || asks && parts.is_empty() {
            let from = (self.sent - self.confirmed) as usize;
            let len = ((end.max(self.sent) - self.sent) as usize).min(link.room);
            let bytes: Vec<u8> = self.rest.range(from..from + len).copied().collect();
            parts.push(ReplyPart { query, start: self.start, offset: self.sent, bytes });
            self.sent += u32::try_from(len).unwrap_or(u32::MAX);
        }
        if is_again {
            self.put_off(now, link.wait);
        }
        if !link.is_proved && self.tries > FIRST {
            parts.clear();
        }
        if !parts.is_empty() {
            self.first_sent.get_or_insert(now);
        }
        parts
    }

    /// Tries again after `wait` at the earliest, and half as long again as the last time. So an asker that is gone costs
    /// little, however long it would have waited.
    pub(crate) fn put_off(&mut self, now: Moment, wait: Duration) {
        if !self.rest.is_empty() {
            self.wait = (self.wait * 3 / 2).max(wait);
            self.next = (now + self.wait).max(self.begins);
        }
    }

    /// The asker has all bytes before `through`. Others are awaited for `wait`.
    pub(crate) fn confirm(&mut self, through: u32, now: Moment, wait: Duration) {
        let through = through.min(self.end());
        if through <= self.confirmed {
            return;
        }
        self.first_confirmed.get_or_insert(now);
        self.rest.drain(..(through - self.confirmed) as usize);
        self.confirmed = through;
        self.sent = self.sent.max(through);
        self.wait = wait;
        self.tries = 0;
        self.next = if self.rest.is_empty() { Moment::NEVER } else { now + wait };
    }
}
