//! Detects two processes that use the same node name, and decides which one keeps the name (rule G4 in
//! docs/protocol/membership.md).
//!
//! Before it starts to gossip, a process asks its seeds which process holds its name, and follows up on any
//! address that they report. While running, it sends such a name query whenever it sees signs of a duplicate.
//! This module only returns the queries to send, and never sends anything itself.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use crate::protocol::peers::address_book::AddressBook;
use crate::types::rng::Rng;
use crate::types::time::Moment;
use crate::types::version::{Generation, Heartbeat, HeartbeatState};
use crate::wire::message::{NameHolder, ProcessId};

/// A conflict in which another process uses this node's name, and this process has given up the name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NameConflict {
    /// The address of this process.
    pub here: SocketAddr,
    /// The address of the other process, which keeps the name.
    pub there: SocketAddr,
    /// Whether the conflict was found at startup, before this process began to gossip.
    pub at_start: bool,
}

/// The state machine that checks whether another process uses this node's name.
#[derive(Debug)]
pub(crate) struct NameConflictDetector {
    process_id: ProcessId,
    gossip_interval: Duration,
    stage: NameAcquisitionStage,
    has_seen_duplicate_name: bool,
    /// Whether a peer reported at startup that the previous holder of the name was unreachable or forgotten.
    was_previous_holder_gone: bool,
    pending_queries: BTreeMap<u32, PendingNameQuery>,
    /// The addresses that were queried during the startup check for a duplicate name.
    queried_addresses: BTreeSet<SocketAddr>,
    next_query_at: Moment,
    /// The time at which to resend the unanswered queries of the startup check for a duplicate name.
    resend_at: Moment,
    /// The time since which this node has put off refuting a peer's report of a newer state of this node, in
    /// order to wait for pending name queries. `None` if it is not waiting.
    refutation_deferred_since: Option<Moment>,
}

/// The progress of this process in acquiring its node name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NameAcquisitionStage {
    /// No name query has been sent yet.
    NotStarted,
    /// The startup check for a duplicate name is waiting for responses, until this deadline at the latest.
    QueryingUntil(Moment),
    /// This process holds the name and takes part in gossip.
    NameAcquired,
    /// Another process holds the name, and this process has given it up.
    NameLost(NameConflict),
}

#[derive(Debug, Clone, Copy)]
struct PendingNameQuery {
    destination: SocketAddr,
    expires_at: Moment,
}

/// A name query to send, as its exchange id and destination address.
pub(crate) type NameQuery = (u32, SocketAddr);

/// The sender of a response to a name query.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NameResponder {
    /// Whether the responder uses the same node name as this process.
    pub has_same_name: bool,
    pub heartbeat_state: HeartbeatState,
    pub address: SocketAddr,
}

/// The maximum number of seeds and saved peer addresses that are asked first, at startup, whether another
/// process uses this node's name.
const INITIAL_QUERY_ADDRESSES: usize = 4;
/// The number of times that a name query is sent to an address that does not respond at startup.
const ATTEMPTS_PER_ADDRESS: u32 = 4;
/// The maximum number of name queries that may be waiting for a response.
const MAX_PENDING_QUERIES: usize = 8;
/// The heartbeat count below which a process counts as new, and gives up its name to a process that has been
/// running for longer.
const NEW_PROCESS_MAX_HEARTBEAT: Heartbeat = Heartbeat(60);

/// The heartbeat and address of this process, for resolving a conflict with another process of the same name.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LocalNameClaimant {
    pub heartbeat_state: HeartbeatState,
    pub address: SocketAddr,
}

impl NameConflictDetector {
    pub(crate) fn new(interval: Duration, rng: &mut Rng, now: Moment) -> Self {
        Self {
            process_id: ProcessId(rng.next_u64()),
            gossip_interval: interval,
            stage: NameAcquisitionStage::NotStarted,
            has_seen_duplicate_name: false,
            was_previous_holder_gone: false,
            pending_queries: BTreeMap::new(),
            queried_addresses: BTreeSet::new(),
            next_query_at: now,
            resend_at: now,
            refutation_deferred_since: None,
        }
    }

    /// Returns the random id that distinguishes this process from others with the same node name.
    pub(crate) fn process_id(&self) -> ProcessId {
        self.process_id
    }

    /// Returns the name conflict that this process has lost, if there is one.
    pub(crate) fn conflict(&self) -> Option<NameConflict> {
        match self.stage {
            NameAcquisitionStage::NameLost(conflict) => Some(conflict),
            NameAcquisitionStage::NotStarted
            | NameAcquisitionStage::QueryingUntil(_)
            | NameAcquisitionStage::NameAcquired => None,
        }
    }

    /// Returns whether a different process with this node's name has ever sent a name query or response. This
    /// process's own messages, which can be echoed back, do not count.
    pub(crate) fn has_seen_duplicate_name(&self) -> bool {
        self.has_seen_duplicate_name
    }

    /// Returns whether the startup check for a duplicate node name is over, and this process holds the name.
    pub(crate) fn has_acquired_name(&self) -> bool {
        self.stage == NameAcquisitionStage::NameAcquired
    }

    fn is_in_startup_name_check(&self) -> bool {
        matches!(self.stage, NameAcquisitionStage::QueryingUntil(_))
    }

    /// Returns how long to wait for a response before assuming that no node runs at an address: one gossip
    /// interval, clamped to between one and two seconds.
    fn query_timeout(&self) -> Duration {
        self.gossip_interval.clamp(Duration::from_secs(1), Duration::from_secs(2))
    }

    /// Returns when [`advance_startup_name_check`](Self::advance_startup_name_check) must be called next, or
    /// `Moment::NEVER` once the startup check for a duplicate node name is over.
    pub(crate) fn next_deadline(&self, now: Moment) -> Moment {
        match self.stage {
            NameAcquisitionStage::NotStarted => now,
            NameAcquisitionStage::QueryingUntil(deadline) => deadline.min(self.resend_at),
            NameAcquisitionStage::NameAcquired | NameAcquisitionStage::NameLost(_) => Moment::NEVER,
        }
    }

    /// Advances the startup check for a duplicate name, and returns the name queries to send now. A node that
    /// has no address to query acquires its name at once.
    pub(crate) fn advance_startup_name_check(
        &mut self,
        address_book: &AddressBook,
        rng: &mut Rng,
        now: Moment,
    ) -> Vec<NameQuery> {
        let resend_interval = self.query_timeout() / ATTEMPTS_PER_ADDRESS;
        match self.stage {
            NameAcquisitionStage::NotStarted => {
                let known_addresses = address_book
                    .usable_seeds()
                    .iter()
                    .chain(address_book.remembered_addresses())
                    .take(INITIAL_QUERY_ADDRESSES);
                let queries: Vec<_> = known_addresses
                    .filter_map(|&address| self.query_untried_address(rng, address, now))
                    .collect();
                self.stage = if queries.is_empty() {
                    NameAcquisitionStage::NameAcquired
                } else {
                    NameAcquisitionStage::QueryingUntil(now + self.query_timeout())
                };
                self.resend_at = now + resend_interval;
                queries
            }
            NameAcquisitionStage::QueryingUntil(deadline) if now >= deadline => {
                self.stage = NameAcquisitionStage::NameAcquired;
                Vec::new()
            }
            NameAcquisitionStage::QueryingUntil(_) if now >= self.resend_at => {
                self.resend_at = now + resend_interval;
                let unexpired_queries =
                    self.pending_queries.iter().filter(|(_, query)| query.expires_at > now);
                unexpired_queries.map(|(&exchange_id, query)| (exchange_id, query.destination)).collect()
            }
            NameAcquisitionStage::QueryingUntil(_)
            | NameAcquisitionStage::NameAcquired
            | NameAcquisitionStage::NameLost(_) => Vec::new(),
        }
    }

    /// Starts a name query to `address` during the startup check for a duplicate name. Returns `None` if the
    /// address was already queried, or if a limit on queries is reached.
    fn query_untried_address(
        &mut self,
        rng: &mut Rng,
        address: SocketAddr,
        now: Moment,
    ) -> Option<NameQuery> {
        let may_try =
            self.queried_addresses.len() < 2 * MAX_PENDING_QUERIES && self.queried_addresses.insert(address);
        if may_try { self.start_query(rng, address, now) } else { None }
    }

    /// Registers a name query to `address` under a random exchange id. Returns `None` if a query to that
    /// address is already pending, or if too many are.
    fn start_query(&mut self, rng: &mut Rng, address: SocketAddr, now: Moment) -> Option<NameQuery> {
        self.pending_queries.retain(|_, query| query.expires_at > now);
        if self.pending_queries.len() >= MAX_PENDING_QUERIES
            || self.pending_queries.values().any(|query| query.destination == address)
        {
            return None;
        }
        #[allow(clippy::cast_possible_truncation)] // Any 32 bits of a random number are random.
        let exchange_id = rng.next_u64() as u32;
        self.pending_queries.insert(
            exchange_id,
            PendingNameQuery { destination: address, expires_at: now + self.query_timeout() },
        );
        Some((exchange_id, address))
    }

    /// Starts a query that asks `address` who holds this node's name. The address may belong to a duplicate
    /// of this node, or to a peer that knows of a duplicate. Returns `None` until this node has acquired its
    /// name, and for half a gossip interval after the previous such query.
    pub(crate) fn start_rate_limited_query(
        &mut self,
        rng: &mut Rng,
        address: SocketAddr,
        now: Moment,
    ) -> Option<NameQuery> {
        if !self.has_acquired_name() || now < self.next_query_at {
            return None;
        }
        self.next_query_at = now + self.gossip_interval / 2;
        self.start_query(rng, address, now)
    }

    /// Returns whether to put off refuting a peer's report of a newer state of this node. Pending name
    /// queries may reveal that the state belongs to another process with the same name. The wait lasts at
    /// most one query timeout, even if more queries are started.
    pub(crate) fn should_defer_refutation(&mut self, now: Moment) -> bool {
        if !self.has_pending_queries(now) {
            self.refutation_deferred_since = None;
            return false;
        }
        now.since(*self.refutation_deferred_since.get_or_insert(now)) < self.query_timeout()
    }

    fn has_pending_queries(&self, now: Moment) -> bool {
        self.pending_queries.values().any(|query| query.expires_at > now)
    }

    /// Handles a name query that this process has received from itself. Returns the address that the query
    /// was sent to, which therefore leads back to this process.
    pub(crate) fn on_own_query_echoed(&mut self, exchange_id: u32, now: Moment) -> Option<SocketAddr> {
        let query = self.pending_queries.remove(&exchange_id)?;
        self.acquire_name_if_queries_answered(now);
        Some(query.destination)
    }

    /// Returns the response to a name query from another process that uses the same node name.
    pub(crate) fn answer_query(
        &mut self,
        own_heartbeat: HeartbeatState,
        other_process: (HeartbeatState, ProcessId),
    ) -> NameHolder {
        self.has_seen_duplicate_name = true;
        let (other_heartbeat, other_process_id) = other_process;
        match self.stage {
            NameAcquisitionStage::NameAcquired if self.is_newer_process(own_heartbeat, other_process) => {
                NameHolder::Nobody
            }
            NameAcquisitionStage::NameAcquired if self.is_replacing_lost_process() => {
                NameHolder::Replacement(self.process_id)
            }
            NameAcquisitionStage::NameAcquired => NameHolder::Me(self.process_id),
            // If both processes are still starting, the one with the higher tiebreak key takes the name.
            NameAcquisitionStage::NotStarted | NameAcquisitionStage::QueryingUntil(_)
                if self.tiebreak_key(own_heartbeat) > (other_heartbeat.generation, other_process_id) =>
            {
                NameHolder::Me(self.process_id)
            }
            NameAcquisitionStage::NotStarted
            | NameAcquisitionStage::QueryingUntil(_)
            | NameAcquisitionStage::NameLost(_) => NameHolder::Nobody,
        }
    }

    /// Handles the response to the name query with `exchange_id`. Returns `None` if no such query is pending,
    /// and otherwise the follow-up query to send, if any.
    ///
    /// Responses are matched by exchange id alone, because a node with several addresses may respond from a
    /// different one than was queried.
    pub(crate) fn on_response(
        &mut self,
        rng: &mut Rng,
        exchange_id: u32,
        local_claimant: LocalNameClaimant,
        responder: NameResponder,
        holder: NameHolder,
        now: Moment,
    ) -> Option<Option<NameQuery>> {
        let LocalNameClaimant { heartbeat_state: own_heartbeat, address: own_address } = local_claimant;
        self.pending_queries.remove(&exchange_id)?;
        // A process never responds to its own queries, so a response under the same name comes from a
        // duplicate.
        self.has_seen_duplicate_name |= responder.has_same_name;
        let holder_address = match holder {
            NameHolder::Me(other_process_id) | NameHolder::Replacement(other_process_id) => {
                let is_replacement = matches!(holder, NameHolder::Replacement(_));
                let is_other_process = responder.has_same_name && other_process_id != self.process_id;
                if is_other_process
                    && self.should_yield_name(
                        own_heartbeat,
                        (responder.heartbeat_state, other_process_id),
                        is_replacement,
                    )
                {
                    let conflict = NameConflict {
                        here: own_address,
                        there: responder.address,
                        at_start: self.is_in_startup_name_check(),
                    };
                    self.stage = NameAcquisitionStage::NameLost(conflict);
                }
                return Some(None);
            }
            NameHolder::At(address) | NameHolder::Gone(Some(address)) => {
                Some(address).filter(|address| *address != own_address)
            }
            NameHolder::Gone(None) | NameHolder::Nobody => None,
        };
        if !self.is_in_startup_name_check() {
            return Some(holder_address.and_then(|address| self.start_query(rng, address, now)));
        }
        self.was_previous_holder_gone |= matches!(holder, NameHolder::Gone(_));
        let next_query = holder_address.and_then(|address| self.query_untried_address(rng, address, now));
        if next_query.is_some() {
            self.stage = NameAcquisitionStage::QueryingUntil(now + self.query_timeout());
        } else {
            self.acquire_name_if_queries_answered(now);
        }
        Some(next_query)
    }

    /// Acquires the name if the startup check for a duplicate name has no unanswered queries left.
    fn acquire_name_if_queries_answered(&mut self, now: Moment) {
        if self.is_in_startup_name_check() && !self.has_pending_queries(now) {
            self.stage = NameAcquisitionStage::NameAcquired;
        }
    }

    /// Returns whether this process replaces an earlier one with the same name, which a peer reported as
    /// unreachable or forgotten at startup.
    fn is_replacing_lost_process(&self) -> bool {
        self.was_previous_holder_gone
    }

    /// Returns whether this process must give up its name to `other_process`, which uses the same name.
    /// `is_other_replacement` says whether `other_process` started after the previous user of the name had
    /// become unreachable or was forgotten.
    fn should_yield_name(
        &self,
        own_heartbeat: HeartbeatState,
        other_process: (HeartbeatState, ProcessId),
        is_other_replacement: bool,
    ) -> bool {
        let (other_heartbeat, other_process_id) = other_process;
        let are_both_young =
            own_heartbeat.heartbeat.max(other_heartbeat.heartbeat) < NEW_PROCESS_MAX_HEARTBEAT;
        let loses_tiebreak =
            self.tiebreak_key(own_heartbeat) < (other_heartbeat.generation, other_process_id);
        let should_yield = self.is_in_startup_name_check()
            || self.is_newer_process(own_heartbeat, other_process)
            || loses_tiebreak && (is_other_replacement || !are_both_young);
        should_yield && self.conflict().is_none()
    }

    /// Returns whether this process is new and has run for fewer rounds than the other process, which
    /// therefore keeps the name. `tiebreak_key` decides between equal round counts. Returns `false` if this
    /// process was started as a replacement for the other one.
    fn is_newer_process(
        &self,
        own_heartbeat: HeartbeatState,
        (other_heartbeat, other_process_id): (HeartbeatState, ProcessId),
    ) -> bool {
        let own_key = self.tiebreak_key(own_heartbeat);
        let other_key = (other_heartbeat.generation, other_process_id);
        let has_replaced_other =
            own_key > other_key && self.is_replacing_lost_process() && !planted!(YieldsNameToReplacedProcess);
        own_heartbeat.heartbeat < NEW_PROCESS_MAX_HEARTBEAT
            && !has_replaced_other
            && (other_heartbeat.heartbeat, other_key) > (own_heartbeat.heartbeat, own_key)
    }

    /// Returns the key that decides a tie between two processes with the same name. The higher key wins.
    fn tiebreak_key(&self, own_heartbeat: HeartbeatState) -> (Generation, ProcessId) {
        (own_heartbeat.generation, self.process_id)
    }
}
