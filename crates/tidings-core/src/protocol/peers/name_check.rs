//! One name, one process: whom this node asks for others that use its name, and which of two processes stays.
//!
//! This is a program on its own data and on this node's head. It returns the questions to send, and never sends.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use super::contacts::Contacts;
use crate::types::rng::Rng;
use crate::types::time::Moment;
use crate::types::version::{Generation, Heartbeat, HeartbeatState};
use crate::wire::message::{Namesake, ProcessId};

/// Another process uses this node's name, and this one gives way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Conflict {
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
    process: ProcessId,
    interval: Duration,
    stage: Stage,
    is_met: bool,
    /// Whether the process that had the name until then was gone for a node that was asked before this one began.
    was_gone: bool,
    asked: BTreeMap<u32, OpenQuestion>,
    /// The addresses that were asked before the start.
    tried: BTreeSet<SocketAddr>,
    next: Moment,
    /// When open questions are asked again.
    repeat: Moment,
    /// Since when claims have been waiting for answers.
    held: Option<Moment>,
}

/// How far the search before the start has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// No address was asked yet.
    New,
    /// Answers are awaited, until this moment at most.
    Searching(Moment),
    /// This node takes part.
    Settled,
    /// Another process has the name.
    Lost(Conflict),
}

#[derive(Debug, Clone, Copy)]
struct OpenQuestion {
    to: SocketAddr,
    until: Moment,
}

/// A question who uses this node's name: its number, and the address that it goes to.
pub(crate) type Question = (u32, SocketAddr);

/// The sender of an answer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Answerer {
    /// Whether it has this node's name.
    pub is_namesake: bool,
    pub head: HeartbeatState,
    pub address: SocketAddr,
}

/// How many addresses are asked before the start.
const ASKED: usize = 4;
/// How often each of them is asked if it does not answer.
const TURNS: u32 = 4;
/// How many questions may be open.
const MOST: usize = 8;
/// For how many rounds a process gives way to one that has had its name for longer.
const YOUNG: Heartbeat = Heartbeat(60);

/// This process, as it compares with another one of the same name.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OwnProcess {
    pub head: HeartbeatState,
    pub address: SocketAddr,
}

impl NameCheck {
    pub(crate) fn new(interval: Duration, rng: &mut Rng, now: Moment) -> Self {
        Self {
            process: ProcessId(rng.word()),
            interval,
            stage: Stage::New,
            is_met: false,
            was_gone: false,
            asked: BTreeMap::new(),
            tried: BTreeSet::new(),
            next: now,
            repeat: now,
            held: None,
        }
    }

    /// The random number of this process.
    pub(crate) fn process(&self) -> ProcessId {
        self.process
    }

    /// The other process that has the name, if this one gave way to it.
    pub(crate) fn conflict(&self) -> Option<Conflict> {
        match self.stage {
            Stage::Lost(conflict) => Some(conflict),
            Stage::New | Stage::Searching(_) | Stage::Settled => None,
        }
    }

    /// Whether another process of this name ever sent a message. Messages of this one do not count, and may come back,
    /// too.
    pub(crate) fn is_met(&self) -> bool {
        self.is_met
    }

    /// Whether the search before the start is over, and this process has the name.
    pub(crate) fn is_settled(&self) -> bool {
        self.stage == Stage::Settled
    }

    fn is_searching(&self) -> bool {
        matches!(self.stage, Stage::Searching(_))
    }

    /// For how long an address may be silent before it counts as one without a node.
    fn span(&self) -> Duration {
        self.interval.clamp(Duration::from_secs(1), Duration::from_secs(2))
    }

    /// When the next step of the search is due.
    pub(crate) fn timeout(&self, now: Moment) -> Moment {
        match self.stage {
            Stage::New => now,
            Stage::Searching(until) => until.min(self.repeat),
            Stage::Settled | Stage::Lost(_) => Moment::NEVER,
        }
    }

    /// Goes on with the search before the start, and returns what to ask now. A node that knows no address to ask begins
    /// at once.
    pub(crate) fn search(&mut self, contacts: &Contacts, rng: &mut Rng, now: Moment) -> Vec<Question> {
        let turn = self.span() / TURNS;
        match self.stage {
            Stage::New => {
                let known = contacts.seeds().iter().chain(contacts.remembered()).take(ASKED);
                let asked: Vec<_> = known.filter_map(|&address| self.ask_once(rng, address, now)).collect();
                self.stage =
                    if asked.is_empty() { Stage::Settled } else { Stage::Searching(now + self.span()) };
                self.repeat = now + turn;
                asked
            }
            Stage::Searching(until) if now >= until => {
                self.stage = Stage::Settled;
                Vec::new()
            }
            Stage::Searching(_) if now >= self.repeat => {
                self.repeat = now + turn;
                let open = self.asked.iter().filter(|(_, asked)| asked.until > now);
                open.map(|(&number, asked)| (number, asked.to)).collect()
            }
            Stage::Searching(_) | Stage::Settled | Stage::Lost(_) => Vec::new(),
        }
    }

    /// Asks `to` in the search, which asks each address once.
    fn ask_once(&mut self, rng: &mut Rng, to: SocketAddr, now: Moment) -> Option<Question> {
        let may_try = self.tried.len() < 2 * MOST && self.tried.insert(to);
        if may_try { self.ask(rng, to, now) } else { None }
    }

    /// Notes a question to `to`. `None` if there are enough questions.
    fn ask(&mut self, rng: &mut Rng, to: SocketAddr, now: Moment) -> Option<Question> {
        self.asked.retain(|_, asked| asked.until > now);
        if self.asked.len() >= MOST || self.asked.values().any(|asked| asked.to == to) {
            return None;
        }
        #[allow(clippy::cast_possible_truncation)] // The low half of a random word is as random.
        let number = rng.word() as u32;
        self.asked.insert(number, OpenQuestion { to, until: now + self.span() });
        Some((number, to))
    }

    /// Asks `to` in passing, once in half an interval at most. Another process may use the name there, or a node may know
    /// where one is.
    pub(crate) fn look_into(&mut self, rng: &mut Rng, to: SocketAddr, now: Moment) -> Option<Question> {
        if !self.is_settled() || now < self.next {
            return None;
        }
        self.next = now + self.interval / 2;
        self.ask(rng, to, now)
    }

    /// Whether claims of this node's name can wait for open questions. They wait for as long as one address may be
    /// silent, however often a question is asked.
    pub(crate) fn may_hold(&mut self, now: Moment) -> bool {
        if !self.is_asking(now) {
            self.held = None;
            return false;
        }
        now.since(*self.held.get_or_insert(now)) < self.span()
    }

    fn is_asking(&self, now: Moment) -> bool {
        self.asked.values().any(|asked| asked.until > now)
    }

    /// This process's own question came back. Returns the address that it went to, which leads here.
    pub(crate) fn hear_echo(&mut self, number: u32, now: Moment) -> Option<SocketAddr> {
        let asked = self.asked.remove(&number)?;
        self.end_search_if_answered(now);
        Some(asked.to)
    }

    /// Another process of this name asks who has it. Returns the answer.
    pub(crate) fn answer(&mut self, own: HeartbeatState, other: (HeartbeatState, ProcessId)) -> Namesake {
        self.is_met = true;
        let (head, process) = other;
        match self.stage {
            Stage::Settled if self.is_younger(own, other) => Namesake::Nobody,
            Stage::Settled if self.is_replacement() => Namesake::Replacement(self.process),
            Stage::Settled => Namesake::Me(self.process),
            // Of two newcomers, the higher one takes the name.
            Stage::New | Stage::Searching(_) if self.rank(own) > (head.generation, process) => {
                Namesake::Me(self.process)
            }
            Stage::New | Stage::Searching(_) | Stage::Lost(_) => Namesake::Nobody,
        }
    }

    /// Takes the answer to question `number`. Returns what to ask next. `None` if there was no such question.
    ///
    /// A node with several addresses may answer from another one than was asked, so only the number tells.
    pub(crate) fn hear(
        &mut self,
        rng: &mut Rng,
        number: u32,
        own: OwnProcess,
        from: Answerer,
        answer: Namesake,
        now: Moment,
    ) -> Option<Option<Question>> {
        let OwnProcess { head: own, address: here } = own;
        self.asked.remove(&number)?;
        // A process does not answer its own questions. So this answer shows that there is another one.
        self.is_met |= from.is_namesake;
        let elsewhere = match answer {
            Namesake::Me(process) | Namesake::Replacement(process) => {
                let is_replacement = matches!(answer, Namesake::Replacement(_));
                let is_other = from.is_namesake && process != self.process;
                if is_other && self.gives_way(own, (from.head, process), is_replacement) {
                    let conflict = Conflict { here, there: from.address, at_start: self.is_searching() };
                    self.stage = Stage::Lost(conflict);
                }
                return Some(None);
            }
            Namesake::At(address) | Namesake::Gone(Some(address)) => Some(address).filter(|at| *at != here),
            Namesake::Gone(None) | Namesake::Nobody => None,
        };
        if !self.is_searching() {
            return Some(elsewhere.and_then(|address| self.ask(rng, address, now)));
        }
        self.was_gone |= matches!(answer, Namesake::Gone(_));
        let question = elsewhere.and_then(|address| self.ask_once(rng, address, now));
        if question.is_some() {
            self.stage = Stage::Searching(now + self.span());
        } else {
            self.end_search_if_answered(now);
        }
        Some(question)
    }

    /// Ends the search once all that were asked have answered.
    fn end_search_if_answered(&mut self, now: Moment) {
        if self.is_searching() && !self.is_asking(now) {
            self.stage = Stage::Settled;
        }
    }

    /// Whether this process began where another one of its name had been, and a node that was asked took that one for gone.
    fn is_replacement(&self) -> bool {
        self.was_gone
    }

    /// Whether this process gives way to `other`, which says that it has the name, and perhaps that it replaced one that
    /// was gone.
    fn gives_way(
        &self,
        own: HeartbeatState,
        other: (HeartbeatState, ProcessId),
        is_replacement: bool,
    ) -> bool {
        let (head, process) = other;
        let are_both_young = own.heartbeat.max(head.heartbeat) < YOUNG;
        let is_lower = self.rank(own) < (head.generation, process);
        let gives_way = self.is_searching()
            || self.is_younger(own, other)
            || is_lower && (is_replacement || !are_both_young);
        gives_way && self.conflict().is_none()
    }

    /// Whether this process has just begun, and the `other` one of its name began before. Then the other one has the
    /// name, unless this one replaced it. Of two that began in the same round, the higher one has it.
    fn is_younger(&self, own: HeartbeatState, (other, process): (HeartbeatState, ProcessId)) -> bool {
        let rank = self.rank(own);
        let others = (other.generation, process);
        let replaced_it = rank > others && self.is_replacement() && !flaw!(Ousted);
        own.heartbeat < YOUNG && !replaced_it && (other.heartbeat, others) > (own.heartbeat, rank)
    }

    /// What two processes of one name are compared by, to decide which one stays.
    fn rank(&self, own: HeartbeatState) -> (Generation, ProcessId) {
        (own.generation, self.process)
    }
}
