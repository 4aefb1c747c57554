//! One name, one process: whom this node asks for others that use its name, and which of two processes stays.
//!
//! This is a program on its own data and on this node's head. It returns the questions to send, and never sends.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use super::address_book::AddressBook;
use crate::types::rng::Rng;
use crate::types::time::Moment;
use crate::types::version::{Generation, Heartbeat, HeartbeatState};
use crate::wire::message::{NameHolder, ProcessId};

/// Another process uses this node's name, and this one gives way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NameConflict {
    /// The address of this process.
    pub here: SocketAddr,
    /// The address of the other process.
    pub there: SocketAddr,
    /// Whether the conflict was found before this process took part.
    pub at_start: bool,
}

/// Whether another process uses this node's name.
#[derive(Debug)]
pub(crate) struct NameCheck {
    process_id: ProcessId,
    interval: Duration,
    stage: NameCheckStage,
    has_seen_duplicate: bool,
    /// Whether the process that had the name until then was gone for a node that was asked before this one began.
    was_predecessor_gone: bool,
    pending_queries: BTreeMap<u32, PendingNameQuery>,
    /// The addresses that were asked before the start.
    queried_addresses: BTreeSet<SocketAddr>,
    next_query_at: Moment,
    /// When open questions are asked again.
    resend_at: Moment,
    /// Since when claims have been waiting for answers.
    claims_deferred_since: Option<Moment>,
}

/// How far the search before the start has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NameCheckStage {
    /// No address was asked yet.
    NotStarted,
    /// Answers are awaited, until this moment at most.
    Searching(Moment),
    /// This node takes part.
    NameAcquired,
    /// Another process has the name.
    NameLost(NameConflict),
}

#[derive(Debug, Clone, Copy)]
struct PendingNameQuery {
    to: SocketAddr,
    expires_at: Moment,
}

/// A question who uses this node's name: its number, and the address that it goes to.
pub(crate) type NameQuery = (u32, SocketAddr);

/// The sender of an answer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NameResponder {
    /// Whether it has this node's name.
    pub has_same_name: bool,
    pub heartbeat_state: HeartbeatState,
    pub address: SocketAddr,
}

/// How many addresses are asked before the start.
const INITIAL_QUERY_ADDRESSES: usize = 4;
/// How often each of them is asked if it does not answer.
const ATTEMPTS_PER_ADDRESS: u32 = 4;
/// How many questions may be open.
const MAX_PENDING_QUERIES: usize = 8;
/// For how many rounds a process gives way to one that has had its name for longer.
const NEW_PROCESS_MAX_HEARTBEAT: Heartbeat = Heartbeat(60);

/// This process, as it compares with another one of the same name.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OwnProcess {
    pub heartbeat_state: HeartbeatState,
    pub address: SocketAddr,
}

impl NameCheck {
    pub(crate) fn new(interval: Duration, rng: &mut Rng, now: Moment) -> Self {
        Self {
            process_id: ProcessId(rng.next_u64()),
            interval,
            stage: NameCheckStage::NotStarted,
            has_seen_duplicate: false,
            was_predecessor_gone: false,
            pending_queries: BTreeMap::new(),
            queried_addresses: BTreeSet::new(),
            next_query_at: now,
            resend_at: now,
            claims_deferred_since: None,
        }
    }

    /// The random number of this process.
    pub(crate) fn process_id(&self) -> ProcessId {
        self.process_id
    }

    /// The other process that has the name, if this one gave way to it.
    pub(crate) fn conflict(&self) -> Option<NameConflict> {
        match self.stage {
            NameCheckStage::NameLost(conflict) => Some(conflict),
            NameCheckStage::NotStarted | NameCheckStage::Searching(_) | NameCheckStage::NameAcquired => None,
        }
    }

    /// Whether another process of this name ever sent a message. Messages of this one do not count, and may come back,
    /// too.
    pub(crate) fn has_seen_duplicate(&self) -> bool {
        self.has_seen_duplicate
    }

    /// Whether the search before the start is over, and this process has the name.
    pub(crate) fn has_acquired_name(&self) -> bool {
        self.stage == NameCheckStage::NameAcquired
    }

    fn is_searching(&self) -> bool {
        matches!(self.stage, NameCheckStage::Searching(_))
    }

    /// For how long an address may be silent before it counts as one without a node.
    fn query_timeout(&self) -> Duration {
        self.interval.clamp(Duration::from_secs(1), Duration::from_secs(2))
    }

    /// When the next step of the search is due.
    pub(crate) fn next_deadline(&self, now: Moment) -> Moment {
        match self.stage {
            NameCheckStage::NotStarted => now,
            NameCheckStage::Searching(until) => until.min(self.resend_at),
            NameCheckStage::NameAcquired | NameCheckStage::NameLost(_) => Moment::NEVER,
        }
    }

    /// Goes on with the search before the start, and returns what to ask now. A node that knows no address to ask begins
    /// at once.
    pub(crate) fn advance_search(
        &mut self,
        contacts: &AddressBook,
        rng: &mut Rng,
        now: Moment,
    ) -> Vec<NameQuery> {
        let turn = self.query_timeout() / ATTEMPTS_PER_ADDRESS;
        match self.stage {
            NameCheckStage::NotStarted => {
                let known = contacts
                    .usable_seeds()
                    .iter()
                    .chain(contacts.remembered_addresses())
                    .take(INITIAL_QUERY_ADDRESSES);
                let asked: Vec<_> =
                    known.filter_map(|&address| self.query_untried_address(rng, address, now)).collect();
                self.stage = if asked.is_empty() {
                    NameCheckStage::NameAcquired
                } else {
                    NameCheckStage::Searching(now + self.query_timeout())
                };
                self.resend_at = now + turn;
                asked
            }
            NameCheckStage::Searching(until) if now >= until => {
                self.stage = NameCheckStage::NameAcquired;
                Vec::new()
            }
            NameCheckStage::Searching(_) if now >= self.resend_at => {
                self.resend_at = now + turn;
                let open = self.pending_queries.iter().filter(|(_, asked)| asked.expires_at > now);
                open.map(|(&number, asked)| (number, asked.to)).collect()
            }
            NameCheckStage::Searching(_) | NameCheckStage::NameAcquired | NameCheckStage::NameLost(_) => {
                Vec::new()
            }
        }
    }

    /// Asks `to` in the search, which asks each address once.
    fn query_untried_address(&mut self, rng: &mut Rng, to: SocketAddr, now: Moment) -> Option<NameQuery> {
        let may_try =
            self.queried_addresses.len() < 2 * MAX_PENDING_QUERIES && self.queried_addresses.insert(to);
        if may_try { self.start_query(rng, to, now) } else { None }
    }

    /// Notes a question to `to`. `None` if there are enough questions.
    fn start_query(&mut self, rng: &mut Rng, to: SocketAddr, now: Moment) -> Option<NameQuery> {
        self.pending_queries.retain(|_, asked| asked.expires_at > now);
        if self.pending_queries.len() >= MAX_PENDING_QUERIES
            || self.pending_queries.values().any(|asked| asked.to == to)
        {
            return None;
        }
        #[allow(clippy::cast_possible_truncation)] // The low half of a random word is as random.
        let number = rng.next_u64() as u32;
        self.pending_queries.insert(number, PendingNameQuery { to, expires_at: now + self.query_timeout() });
        Some((number, to))
    }

    /// Asks `to` in passing, once in half an interval at most. Another process may use the name there, or a node may know
    /// where one is.
    pub(crate) fn query_rate_limited(
        &mut self,
        rng: &mut Rng,
        to: SocketAddr,
        now: Moment,
    ) -> Option<NameQuery> {
        if !self.has_acquired_name() || now < self.next_query_at {
            return None;
        }
        self.next_query_at = now + self.interval / 2;
        self.start_query(rng, to, now)
    }

    /// Whether claims of this node's name can wait for open questions. They wait for as long as one address may be
    /// silent, however often a question is asked.
    pub(crate) fn should_defer_claims(&mut self, now: Moment) -> bool {
        if !self.has_pending_queries(now) {
            self.claims_deferred_since = None;
            return false;
        }
        now.since(*self.claims_deferred_since.get_or_insert(now)) < self.query_timeout()
    }

    fn has_pending_queries(&self, now: Moment) -> bool {
        self.pending_queries.values().any(|asked| asked.expires_at > now)
    }

    /// This process's own question came back. Returns the address that it went to, which leads here.
    pub(crate) fn on_own_query_echoed(&mut self, number: u32, now: Moment) -> Option<SocketAddr> {
        let asked = self.pending_queries.remove(&number)?;
        self.end_search_if_answered(now);
        Some(asked.to)
    }

    /// Another process of this name asks who has it. Returns the answer.
    pub(crate) fn answer_query(
        &mut self,
        own: HeartbeatState,
        other: (HeartbeatState, ProcessId),
    ) -> NameHolder {
        self.has_seen_duplicate = true;
        let (head, process) = other;
        match self.stage {
            NameCheckStage::NameAcquired if self.is_newer_process(own, other) => NameHolder::Nobody,
            NameCheckStage::NameAcquired if self.is_replacement() => NameHolder::Replacement(self.process_id),
            NameCheckStage::NameAcquired => NameHolder::Me(self.process_id),
            // Of two newcomers, the higher one takes the name.
            NameCheckStage::NotStarted | NameCheckStage::Searching(_)
                if self.tiebreak_key(own) > (head.generation, process) =>
            {
                NameHolder::Me(self.process_id)
            }
            NameCheckStage::NotStarted | NameCheckStage::Searching(_) | NameCheckStage::NameLost(_) => {
                NameHolder::Nobody
            }
        }
    }

    /// Takes the answer to question `number`. Returns what to ask next. `None` if there was no such question.
    ///
    /// A node with several addresses may answer from another one than was asked, so only the number tells.
    pub(crate) fn on_response(
        &mut self,
        rng: &mut Rng,
        number: u32,
        own: OwnProcess,
        from: NameResponder,
        answer: NameHolder,
        now: Moment,
    ) -> Option<Option<NameQuery>> {
        let OwnProcess { heartbeat_state: own, address: here } = own;
        self.pending_queries.remove(&number)?;
        // A process does not answer its own questions. So this answer shows that there is another one.
        self.has_seen_duplicate |= from.has_same_name;
        let elsewhere = match answer {
            NameHolder::Me(process) | NameHolder::Replacement(process) => {
                let is_replacement = matches!(answer, NameHolder::Replacement(_));
                let is_other = from.has_same_name && process != self.process_id;
                if is_other && self.should_yield_name(own, (from.heartbeat_state, process), is_replacement) {
                    let conflict = NameConflict { here, there: from.address, at_start: self.is_searching() };
                    self.stage = NameCheckStage::NameLost(conflict);
                }
                return Some(None);
            }
            NameHolder::At(address) | NameHolder::Gone(Some(address)) => {
                Some(address).filter(|at| *at != here)
            }
            NameHolder::Gone(None) | NameHolder::Nobody => None,
        };
        if !self.is_searching() {
            return Some(elsewhere.and_then(|address| self.start_query(rng, address, now)));
        }
        self.was_predecessor_gone |= matches!(answer, NameHolder::Gone(_));
        let question = elsewhere.and_then(|address| self.query_untried_address(rng, address, now));
        if question.is_some() {
            self.stage = NameCheckStage::Searching(now + self.query_timeout());
        } else {
            self.end_search_if_answered(now);
        }
        Some(question)
    }

    /// Ends the search once all that were asked have answered.
    fn end_search_if_answered(&mut self, now: Moment) {
        if self.is_searching() && !self.has_pending_queries(now) {
            self.stage = NameCheckStage::NameAcquired;
        }
    }

    /// Whether this process began where another one of its name had been, and a node that was asked took that one for gone.
    fn is_replacement(&self) -> bool {
        self.was_predecessor_gone
    }

    /// Whether this process gives way to `other`, which says that it has the name, and perhaps that it replaced one that
    /// was gone.
    fn should_yield_name(
        &self,
        own: HeartbeatState,
        other: (HeartbeatState, ProcessId),
        is_replacement: bool,
    ) -> bool {
        let (head, process) = other;
        let are_both_young = own.heartbeat.max(head.heartbeat) < NEW_PROCESS_MAX_HEARTBEAT;
        let is_lower = self.tiebreak_key(own) < (head.generation, process);
        let gives_way = self.is_searching()
            || self.is_newer_process(own, other)
            || is_lower && (is_replacement || !are_both_young);
        gives_way && self.conflict().is_none()
    }

    /// Whether this process has just begun, and the `other` one of its name began before. Then the other one has the
    /// name, unless this one replaced it. Of two that began in the same round, the higher one has it.
    fn is_newer_process(&self, own: HeartbeatState, (other, process): (HeartbeatState, ProcessId)) -> bool {
        let rank = self.tiebreak_key(own);
        let others = (other.generation, process);
        let replaced_it = rank > others && self.is_replacement() && !planted!(YieldsNameToReplacedProcess);
        own.heartbeat < NEW_PROCESS_MAX_HEARTBEAT
            && !replaced_it
            && (other.heartbeat, others) > (own.heartbeat, rank)
    }

    /// What two processes of one name are compared by, to decide which one stays.
    fn tiebreak_key(&self, own: HeartbeatState) -> (Generation, ProcessId) {
        (own.generation, self.process_id)
    }
}
