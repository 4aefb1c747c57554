//! Compares every step of a simulation with the promises of PROTOCOL.md.
//!
//! The checker knows more than any node. For each owner it keeps a ghost: all that this owner wrote in each of its
//! incarnations, and when it ran. After each step of a node, the checker compares what the node holds, sends and
//! believes with the ghosts.
//!
//! | | promise | what the checker looks for |
//! |---|---|---|
//! | S1 | no invention | each entry of a replica was written by its owner, in that incarnation and under that version |
//! | S2 | growth (P2) | (generation, max) of a replica never falls, nor does the version of a key within an incarnation |
//! | S3 | one meaning | a version of an incarnation stands for one write |
//! | S4 | no deleted key returns (P1) | if the newest write of a key is a delete at or below max, the replica does not show the key; at the end of the calm, no node shows a value that has ended by itself |
//! | S5 | no node returns from the dead (D4, X1) | a departed node is live again only in a later incarnation; a forgotten node is known again by a greater head, if it ran since, or in a later incarnation |
//! | S6 | self-authority (P4) | what a node holds of itself is what it wrote: for itself, or because other nodes asked for it; it makes such a change no more often than they asked, and not before it publishes the outcome; its heartbeat rises once in a round and never falls; it begins a new generation only for a claim or a refusal that it received |
//! | S7 | the replica's promise (P1, P3) | if the newest write of a key is at or below max, the replica shows exactly that write, until the value ends by itself; a key that was shown goes only by a delete, or when its value ends |
//! | S8 | isolation (P5) | no node knows a node of another cluster |
//! | S9 | a durable generation (G1) | where there is a disk: a generation is saved before it is sent, each start begins above all generations that were sent, and no acknowledged write is lost |
//! | S10 | totality | nothing panics, and no step goes on without end |
//! | S11 | true events | a state and the events since then give what another look shows; no event comes twice; versions rise; incarnations and their ends alternate; a request has one answer, which is true; a node that says it has joined holds what an informed node held when that one answered it, unless it founded the cluster |
//! | S12 | whole topics (C1, C2) | a reader gets each message of a publisher once at most, and in order; a gap says how many are missing, and these were older than the retention; a gap of unknown size comes only if the publisher crashed, was forgotten, or had no room for the topic; at the end of the calm, nothing is missing without a gap |
//! | S13 | the present shows (G5) | what a node announces shows within 300 ms, whatever its disk does |
//! | S14 | replacements stay (G4) | a process that was told, before it began, that its name's last one is gone does not give way to one in an earlier incarnation |
//! | L1 | convergence | in the calm, all running nodes are equal within R = 3 (log2 N + ln N) intervals; while only slow links, narrow paths or unequal limits hinder them, all nodes still join, and hold each owner's state or report that they reject it |
//! | L2 | islands merge | within the same time, all running nodes know each other |
//! | L3 | refutation | within the same time, all running nodes are live for each other |
//! | L4 | no starvation | while one owner writes much, the writes of an owner that writes little are everywhere within R; by push or pull alone, within 2 R |
//! | L5 | no garbage | evidence, the list of recent changes, requests and streams are gone at the end of the calm |
//! | L6 | overload ends | ten intervals after all that overloaded the nodes of a host is gone, they need at most twice what they need at rest, and see each other as live |
//! | F1 | completeness (D1) | in the calm, all nodes mark a node that is down as unreachable: at the latest when its silence alone is enough, and three spacings of heads after that; where all nodes probe each other over working links, that takes thirty intervals at most, and fifteen if no more than two nodes are down |
//! | F2 | accuracy | no node that has run for twelve intervals is marked as unreachable, if the network only loses, doubles or delays a few messages; nor by one that has run as long, if the links of both have no faults; no node is forgotten where it is live |
//! | F3 | a local pause (D3) | a node that slept for two intervals or more marks no node as unreachable for two |
//! | F4 | no flapping (D7) | no node marks the same incarnation of another one as unreachable twice in forty-five intervals |
//! | F5 | evidence (D1, D7) | an unreachable node is live again only after a newer head, a message of its own, or its answer to some node, and only if it has run since the probes that it did not answer; no head is ahead of its owner; a newcomer never takes a node for live that all others have marked as unreachable |
//! | F6 | departures (D4) | when the departure of a node is confirmed, a running node sees it as departed, and also all nodes whose departures it knew; at the end of the calm, all nodes do; if a node stays that can be reached, it has confirmed the departure |
//! | B1 | memory | a node knows no more nodes than configured, and keeps no more death certificates than that; it holds no more bytes of each owner than P8 allows; its list of recent changes has no more owners than it knows nodes and keeps death certificates |
//! | B2 | size | no datagram is larger than configured, and no message on a stream is larger than its bound |
//! | B3 | rate | a node begins no more exchanges in an interval than two rounds give; in the calm, it begins those of its rounds; rumors keep to their budgets, and those of publications alone take that of topics (C4) |
//! | B5 | queues | each queue is within its bound, exchanges end within ten intervals, and nothing waits to be polled once all was polled |
//!
//! For F1, the checker takes the mean, the lag and the threshold as the node itself has them. PROTOCOL.md says when L1
//! to L3 may take longer. With neighbours, for example, R grows with the diameter of the cluster.

mod announcements;
mod bounds;
mod convergence;
mod departures;
mod detection;
mod event_view;
mod generation_claims;
mod joining;
mod link_faults;
mod membership;
mod name_conflicts;
mod oracle;
mod progress;
mod replicas;
mod requests;
mod topics;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use tidings_core::{HeartbeatState, Key, Lifetime, Moment, NodeId, NodeName, Value, Version};

use crate::node::{NodeIndex, SimNode};
pub(crate) use convergence::{HeavyWriteLoad, max_convergence_rounds};
use oracle::OwnerHistory;
use replicas::ObservedMember;

/// A promise. The table in the module's documentation says what each one is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[allow(missing_docs)] // The table above says what each is.
#[rustfmt::skip]
pub enum Promise { S1, S2, S3, S4, S5, S6, S7, S8, S9, S10, S11, S12, S13, S14, L1, L2, L3, L4, L5, L6, F1, F2, F3, F4, F5, F6, B1, B2, B3, B5 }

impl fmt::Display for Promise {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// A promise that was broken.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// Which promise.
    pub promise: Promise,
    /// When it was found broken, since the start of the simulation.
    pub at: Duration,
    /// The node at which that was found, if it is about one node.
    pub place: Option<NodeIndex>,
    /// What was found.
    pub what: String,
}

/// What the checker may expect of a cluster, given the faults of the scenario.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct FaultAssumptions {
    /// Nothing happens that could get a running node marked as unreachable.
    pub no_false_conviction: bool,
    /// All clocks are believable, and each name has one process.
    pub is_believed: bool,
    /// Nothing happens that could keep a departure from the nodes that stay.
    pub is_heard: bool,
    /// Nothing delays messages or nodes, so the ages in messages are right.
    pub is_prompt: bool,
    /// All nodes gossip with all others, and ask for answers. Where no link is in trouble, a message takes a fifth of
    /// an interval at most.
    pub is_close: bool,
}

/// The changes of one write, and the lifetime of its values. `None` deletes a key.
pub(crate) type WriteBatch = (Vec<(Key, Option<Value>)>, Lifetime);

/// Compares every step of a simulation with the promises.
#[derive(Debug, Default)]
pub(crate) struct Checker {
    owner_histories: BTreeMap<NodeId, OwnerHistory>,
    /// The id of each name. It is kept since it takes a hash to compute.
    ids_by_name: BTreeMap<NodeName, NodeId>,
    node_records: Vec<NodeRecord>,
    assumptions: FaultAssumptions,
    /// What L4 demands, while one node writes much.
    heavy_write_load: Option<HeavyWriteLoad>,
    propagation_deadlines: BTreeMap<(NodeId, Version), convergence::PropagationDeadline>,
    /// The longest time for which a node slept. Messages that came for it meanwhile may be as late.
    longest_pause: Duration,
    /// The longest time for which a death certificate was kept.
    longest_certificate_ttl: Duration,
    /// When a node last changed its belief of another one.
    last_membership_change_at: Option<Moment>,
    /// When the scenario's faults ended.
    faults_ended_at: Option<Moment>,
    topics: topics::TopicOracle,
    /// The SYNs of nodes that have not joined, by the number of the exchange.
    join_requests: BTreeMap<u32, NodeIndex>,
    /// The faults of links.
    link_faults: Vec<link_faults::LinkFaultRecord>,
    first_violation: Option<Violation>,
    coverage: BTreeMap<&'static str, u64>,
}

/// What the checker has seen of a node.
#[derive(Debug, Default)]
struct NodeRecord {
    node_id: Option<NodeId>,
    /// The node's own head and version when they were last looked at.
    own_heartbeat: Option<HeartbeatState>,
    own_max_version: Version,
    /// Whether the node's own state has to be looked at.
    own_state_dirty: bool,
    interval: Duration,
    observed_members: BTreeMap<NodeId, ObservedMember>,
    /// The forgotten nodes whose death certificates it keeps.
    forgotten_nodes: Vec<NodeId>,
    /// The nodes of which it heard something since the last look.
    dirty_replicas: Vec<NodeId>,
    /// Until when it convicts no node, because it slept.
    no_convictions_until: Option<Moment>,
    paused_at: Option<Moment>,
    /// When it was last paused or slow.
    last_stalled_at: Option<Moment>,
    send_rates: bounds::SendRates,
    claims: generation_claims::GenerationClaims,
    name_takeover: name_conflicts::NameTakeover,
    requests: requests::IssuedRequests,
    join_attempt: joining::JoinAttempt,
    /// The highest generation that it told, if it has a disk.
    highest_sent_generation: tidings_core::Generation,
    /// Whether its disk has lost something since it last ran.
    has_lost_disk: bool,
    is_leaving: bool,
    has_left: bool,
}

impl Checker {
    pub(crate) fn new(expectation: FaultAssumptions) -> Self {
        Self { assumptions: expectation, ..Self::default() }
    }

    /// The first broken promise.
    pub(crate) fn first_violation(&self) -> Option<&Violation> {
        self.first_violation.as_ref()
    }

    /// How often things happened that are not counted elsewhere.
    pub(crate) fn coverage(&self) -> &BTreeMap<&'static str, u64> {
        &self.coverage
    }

    fn count_coverage(&mut self, what: &'static str) {
        *self.coverage.entry(what).or_default() += 1;
    }

    /// Notes that `promise` was broken. Only the first broken promise is kept.
    pub(crate) fn record_violation(
        &mut self,
        promise: Promise,
        now: Moment,
        place: impl Into<Option<NodeIndex>>,
        what: fmt::Arguments<'_>,
    ) {
        if self.first_violation.is_none() {
            let at = now.since(Moment::default());
            let place = place.into();
            let what = what.to_string();
            self.first_violation = Some(Violation { promise, at, place, what });
        }
    }

    fn node_record_mut(&mut self, place: NodeIndex) -> &mut NodeRecord {
        if self.node_records.len() <= place.0 {
            self.node_records.resize_with(place.0 + 1, NodeRecord::default);
        }
        &mut self.node_records[place.0]
    }

    /// Checks a node after a step: it was told something, and all that it had to say was polled.
    pub(crate) fn check_after_step(&mut self, now: Moment, place: NodeIndex, node: &SimNode) {
        let Some(core) = &node.core else { return };
        let before = (
            self.node_record_mut(place).own_heartbeat.map(|own| own.generation),
            self.node_record_mut(place).own_max_version,
        );
        self.check_own_state(now, node.local_moment(now), place, core);
        self.record_own_update(now, place, before);
        self.check_announcement_delay(now, place);
        self.check_replacement_keeps_name(now, place, core);
        self.refresh_certificate_expiries(now, place, node, core);
        let touched = std::mem::take(&mut self.node_record_mut(place).dirty_replicas);
        for &id in &touched {
            self.check_replica(now, place, core, id);
        }
        let view = self.node_record_mut(place);
        view.dirty_replicas = touched;
        view.dirty_replicas.clear();
        self.check_memory_bounds(now, place, node, core);
        self.check_departure(now, place, core);
        self.check_join(now, place, node, core);
    }

    /// What a node is called in reports.
    fn display_name(&self, id: NodeId) -> String {
        self.owner_histories.get(&id).map_or_else(|| format!("{id:?}"), |ghost| ghost.name.to_string())
    }

    /// Checks all that a node holds, whether it may have changed or not.
    pub(crate) fn check_full_state(&mut self, now: Moment, place: NodeIndex, node: &SimNode) {
        let Some(core) = &node.core else { return };
        self.node_record_mut(place).own_state_dirty = true;
        self.check_own_state(now, node.local_moment(now), place, core);
        self.check_events_match_snapshot(now, place, node, core);
        for &id in core.node_ids() {
            self.check_replica(now, place, core, id);
            self.check_expired_values_hidden(now, place, core, id);
        }
    }
}

// Earlier names, which programs may still use.
#[doc(hidden)]
pub use {FaultAssumptions as Expectation, Violation as Broken};
