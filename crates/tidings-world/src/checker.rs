//! Checks every step of a simulation against the promises (safety and liveness properties) in PROTOCOL.md.
//!
//! The checker is an oracle that knows more than any node. For each owner it keeps a history of every write
//! in each incarnation, and of when the owner was running. After each step of a node, it compares the node's
//! replicas, messages and member states with those histories.
//!
//! A scenario has a fault phase (`chaos` in scenario files), followed by a convergence phase (`calm`) without
//! faults or writes. In the table, "max" is the highest version that a replica holds.
//!
//! | | promise | what the checker verifies |
//! |---|---|---|
//! | S1 | no invention | each entry of a replica was written by its owner, in that incarnation and under that version |
//! | S2 | growth (P2) | (generation, max) of a replica never decreases, nor does the version of a key within an incarnation |
//! | S3 | one meaning | a version of an incarnation identifies exactly one write |
//! | S4 | no deleted key returns (P1) | if the newest write of a key is a delete at or below max, the replica does not show the key; at the end of the convergence phase, no node shows an expired value |
//! | S5 | no node returns from the dead (D4, X1) | a departed node is live again only in a later incarnation; a forgotten node reappears only with a higher heartbeat, provided that it has run since, or in a later incarnation |
//! | S6 | self-authority (P4) | a node's own state contains only its own writes and the changes that other nodes requested; it applies such a change no more often than requested, and not before it publishes the outcome; its heartbeat rises once per round and never falls; it starts a new generation only in response to a claim or a refusal |
//! | S7 | the replica's promise (P1, P3) | if the newest write of a key is at or below max, the replica shows exactly that write until the value expires; a visible key disappears only through a delete or expiry, even when its owner restarts; max is never below the version with which the incarnation began |
//! | S8 | isolation (P5) | no node knows a node of another cluster |
//! | S9 | a durable generation (G1) | with a disk, a generation is saved before it is sent, each start uses a generation above all that were sent, and no acknowledged write is lost |
//! | S10 | totality | nothing panics, and every step terminates |
//! | S11 | true events | applying later events to a snapshot gives the same result as a new snapshot; no event is emitted twice; versions rise; starts and ends of incarnations alternate; a request gets one outcome, which is correct; a node that reports having joined holds what a joined node held when it replied, unless it bootstrapped the cluster |
//! | S12 | whole topics (C1, C2) | a subscriber receives each message of a publisher at most once, and in order; a gap says how many messages are missing, and those were older than the retention, or their topic exceeded its equal share of the publisher's space (C5); a gap of unknown size occurs only if the publisher crashed, was forgotten, or had no capacity for the topic; at the end of the convergence phase, no message is missing without a gap |
//! | S13 | the present shows (G5) | an announcement becomes visible within 300 ms, even if the node's disk fails or hangs |
//! | S14 | replacements stay (G4) | a process that learned during startup that the previous holder of its name is gone never yields the name to an earlier incarnation |
//! | S15 | whole changes (SK2, SK6) | a store that has one record of a write of shared keys has all of them, or newer ones, also when it is loaded from a disk |
//! | S16 | writes before messages (C7) | a subscriber at a ready node receives a message only once the store has the publisher's earlier writes, or else gets a gap after ten seconds, and another when they arrive |
//! | L1 | convergence | in the convergence phase, all running nodes hold the same state within R = 3 (log2 N + ln N) intervals; during faults, a node joins, and holds or rejects each owner's state, within R plus twice the time that the missing bytes need on its best path; its lookups show a changed registration within five intervals, whatever the backlog |
//! | L2 | islands merge | within the same time, all running nodes know each other |
//! | L3 | refutation | within the same time, all running nodes consider each other live |
//! | L4 | no starvation | while one owner writes heavily, the writes of a light writer reach all nodes within R, or within 2 R in push-only or pull-only mode |
//! | L5 | no garbage | evidence, the list of recent changes, requests and streams are gone at the end of the convergence phase |
//! | L6 | overload ends | ten intervals after the cause of a host's overload is gone, its nodes use at most twice their idle CPU time (once any shared keys have spread), and consider each other live |
//! | F1 | completeness (D1) | if all nodes probe each other, a node with working links drops a dead or hung peer from lookups and marks it as unreachable within thirty intervals, even during its own short stalls; that takes fifteen intervals without such stalls if no more than two nodes are down or paused, whatever other nodes' faults, and sixty on a busy host; in other clusters, the deadline follows from their size and shape |
//! | F2 | accuracy | a node that has run for twelve intervals is not marked as unreachable if the network only loses, duplicates or delays a few messages; it is neither marked nor dropped from lookups by a node that has run as long, if the links of both have no worse faults; the crash watch convicts only an incarnation that has ended, whatever the faults; no node forgets a node that it considers live |
//! | F3 | a local pause (D3) | a node that was paused for two intervals or more marks no node as unreachable during the next two, and its pause never makes it forget a node early |
//! | F4 | no flapping (D7) | no node marks the same incarnation of another node as unreachable twice within forty-five intervals, unless the crash watch has seen it end |
//! | F5 | evidence (D1, D7) | an unreachable node is live again only after a newer heartbeat, a direct message, or its reply to some node, and only if it has run since the verdict; the same holds for a node that was dropped from lookups; no relayed heartbeat is ahead of its owner's; a new node never considers a node live that all others have marked as unreachable |
//! | F6 | departures (D4) | when a node's departure is confirmed, some running node knows of that departure and of all departures that the leaving node knew of; at the end of the convergence phase, all nodes do; if a reachable node remains, it has confirmed the departure |
//! | B1 | memory | a node knows no more nodes than configured, and keeps no more death certificates than that; it holds no more bytes per owner than P8 allows; its list of recent changes is no longer than its known nodes and death certificates together |
//! | B2 | size | no datagram is larger than configured, and no message on a stream exceeds its limit |
//! | B3 | rate | a node starts no more exchanges per interval than two rounds allow; after convergence, it starts only those of its rounds; it reports at most eight crashes at a time; rumors stay within their budgets, and rumors that carry only publications use the budget for topics (C4) |
//! | B5 | queues | each queue is within its limit, exchanges end within ten intervals, a node watches at most five peers, and no output remains after the driver has polled everything |
//!
//! S1, S2, S7, S9 and L1 also stand for the corresponding promises of shared keys.
//!
//! PROTOCOL.md says when L1 to L3 may take longer. For example, when nodes gossip only with their neighbours, R
//! grows with the diameter of the cluster.

mod allowances;
mod available_sources;
mod change_requests;
mod convergence;
mod crash_detection;
mod departures;
mod disk_bypassing_writes;
mod event_replay;
mod forgetting;
mod ground_truth;
mod health_changes;
mod join_completion;
mod link_fault_history;
mod lookup_accuracy;
mod membership_events;
mod name_conflicts;
mod node_fault_history;
mod own_counters;
mod replicas;
mod replication_progress;
mod resource_bounds;
mod shared_keys;
mod topic_delivery;
mod write_order;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use tidings_core::internal::HeartbeatState;
use tidings_core::{Key, Lifetime, Moment, NodeId, NodeName, Value, Version};

use crate::sim_node::{NodeIndex, SimNode};
pub use allowances::ALLOWANCE_PREFIX;
pub(crate) use available_sources::MAX_PLAUSIBLE_SKEW_MS;
pub(crate) use convergence::{StarvationCheck, max_convergence_rounds};
use ground_truth::OwnerHistory;
pub(crate) use link_fault_history::LinkEffect;
use replicas::ObservedMember;

/// A safety or liveness property of the protocol. The table in the [module documentation](self) describes
/// each one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[allow(missing_docs)] // The table in the module documentation describes each variant.
#[rustfmt::skip]
pub enum Promise { S1, S2, S3, S4, S5, S6, S7, S8, S9, S10, S11, S12, S13, S14, S15, S16, L1, L2, L3, L4, L5, L6, F1, F2, F3, F4, F5, F6, B1, B2, B3, B5 }

impl fmt::Display for Promise {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// A violation of a [`Promise`] (a safety or liveness property of the protocol) that the invariant checker
/// detected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The promise that was violated.
    pub promise: Promise,
    /// The simulated time at which the violation was detected, measured from the start of the simulation.
    pub at: Duration,
    /// The node at which the violation was detected, or `None` if it does not concern a single node.
    pub place: Option<NodeIndex>,
    /// A human-readable description of the violation.
    pub description: String,
}

/// What the invariant checker may assume about a scenario despite its faults. The checker skips each
/// invariant that depends on an assumption that is false.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct FaultAssumptions {
    /// Whether the faults are too mild to get a running node marked as unreachable.
    pub no_false_conviction: bool,
    /// Whether all wall clocks are plausible and each node name is used by only one process.
    pub is_believed: bool,
    /// Whether the news that a node has left is sure to reach the remaining nodes, because no fault can block
    /// it.
    pub is_heard: bool,
    /// Whether no fault delays messages or stalls nodes. If so, the ages that messages carry (such as the age
    /// of a heartbeat) are accurate.
    pub is_prompt: bool,
    /// Whether the cluster is a full mesh with low latency. Every node gossips with every other node and
    /// expects replies, and a message on a healthy link takes at most a fifth of a gossip interval.
    pub is_close: bool,
}

/// The key changes of one atomic write, and the lifetime of the written values. A value of `None` deletes the
/// key.
pub(crate) type WriteBatch = (Vec<(Key, Option<Value>)>, Lifetime);

/// The oracle that checks every simulation step against the protocol's promises, and records the first
/// violation.
#[derive(Debug, Default)]
pub(crate) struct Checker {
    owner_histories: BTreeMap<NodeId, OwnerHistory>,
    /// The id of each node name, cached because computing an id requires hashing the name.
    ids_by_name: BTreeMap<NodeName, NodeId>,
    node_observations: Vec<NodeObservations>,
    assumptions: FaultAssumptions,
    /// The parameters for checking that a heavy writer does not starve other writers (promise L4), or `None`
    /// while no node writes heavily.
    starvation_check: Option<StarvationCheck>,
    propagation_deadlines: BTreeMap<(NodeId, Version), convergence::PropagationDeadline>,
    /// The longest pause of any node so far. A message for a paused node may be delayed by this much.
    longest_pause: Duration,
    /// The longest time to live that any node has reported for a death certificate.
    longest_death_certificate_ttl: Duration,
    /// When any node last emitted a membership event, or `None` if no node has done so yet.
    last_membership_change_at: Option<Moment>,
    /// When any node last changed its own state.
    last_own_update_at: Moment,
    node_faults: node_fault_history::NodeFaultHistory,
    /// When lookups and member states were last compared with the truth.
    detection_judged_at: Moment,
    /// The nodes that an operator has tried to remove.
    removed_nodes: BTreeSet<NodeId>,
    shared: shared_keys::SharedOracle,
    topic_oracle: topic_delivery::TopicOracle,
    /// Maps the exchange number of a SYN to its sender, for SYNs from nodes that had not joined yet.
    joining_nodes_by_exchange: BTreeMap<u32, NodeIndex>,
    /// All link faults injected so far, including those that have ended.
    link_faults: Vec<link_fault_history::LinkFaultRecord>,
    pending_transfers: replication_progress::PendingTransfers,
    /// How long each stale registration has been returned while its replacement could have arrived.
    stale_registrations: BTreeMap<health_changes::StaleRegistration, Duration>,
    first_violation: Option<Violation>,
    coverage_counters: BTreeMap<&'static str, u64>,
}

/// The checker's observations of one simulated node since that node last booted.
#[derive(Debug, Default)]
struct NodeObservations {
    node_id: Option<NodeId>,
    /// The node's own generation and heartbeat at the last check, or `None` before the first check.
    last_checked_heartbeat: Option<HeartbeatState>,
    own_max_version: Version,
    /// Whether the node's own state must be checked again, even if its heartbeat and version are unchanged.
    needs_own_state_check: bool,
    gossip_interval: Duration,
    observed_members: BTreeMap<NodeId, ObservedMember>,
    /// The forgotten nodes for which this node holds a death certificate.
    forgotten_nodes: Vec<NodeId>,
    /// The owners whose replicas at this node may have changed since the last check.
    replicas_to_recheck: Vec<NodeId>,
    /// The end of the grace period after the node resumed from a pause. Until then, it must not mark any peer
    /// as unreachable (promise F3).
    pause_grace_until: Option<Moment>,
    paused_at: Option<Moment>,
    /// Whether the node loses the datagrams that arrive during its current pause.
    is_pause_lossy: bool,
    /// When the node was last slowed down, or paused for so long that it could not be expected to probe.
    last_hindered_at: Moment,
    /// When the node was last paused or slowed down, or `None` if it never was.
    last_stalled_at: Option<Moment>,
    send_rates: resource_bounds::SendRateCounters,
    generation_claims: own_counters::PeerClaimsAboutNode,
    name_takeover: name_conflicts::NameTakeoverRecord,
    issued_change_requests: change_requests::IssuedChangeRequests,
    join_attempt: join_completion::JoinAttempt,
    /// The highest generation that the node has sent in a message. Tracked only for nodes with a disk.
    highest_sent_generation: tidings_core::Generation,
    /// Whether the node's simulated disk has lost saved data since the node last booted.
    has_lost_disk: bool,
    is_leaving: bool,
    has_left: bool,
}

impl Checker {
    pub(crate) fn new(assumptions: FaultAssumptions) -> Self {
        Self { assumptions, ..Self::default() }
    }

    /// Returns the first violation that was detected, if any.
    pub(crate) fn first_violation(&self) -> Option<&Violation> {
        self.first_violation.as_ref()
    }

    /// Returns the coverage counters, which show how often notable situations occurred during the run.
    pub(crate) fn coverage(&self) -> &BTreeMap<&'static str, u64> {
        &self.coverage_counters
    }

    fn increment_coverage_counter(&mut self, counter: &'static str) {
        *self.coverage_counters.entry(counter).or_default() += 1;
    }

    /// Records a violation of `promise`, unless an earlier violation is already recorded.
    pub(crate) fn record_violation(
        &mut self,
        promise: Promise,
        now: Moment,
        node_index: impl Into<Option<NodeIndex>>,
        description: fmt::Arguments<'_>,
    ) {
        if self.first_violation.is_none() {
            let elapsed = now.since(Moment::default());
            let node_index = node_index.into();
            let description = description.to_string();
            self.first_violation = Some(Violation { promise, at: elapsed, place: node_index, description });
        }
    }

    fn node_observations_mut(&mut self, node_index: NodeIndex) -> &mut NodeObservations {
        if self.node_observations.len() <= node_index.0 {
            self.node_observations.resize_with(node_index.0 + 1, NodeObservations::default);
        }
        &mut self.node_observations[node_index.0]
    }

    /// Checks a node after one step, that is, after the node has handled an input and all its output was
    /// polled.
    pub(crate) fn check_after_step(&mut self, now: Moment, node_index: NodeIndex, node: &SimNode) {
        let Some(core) = &node.core else { return };
        let previous_revision = (
            self.node_observations_mut(node_index)
                .last_checked_heartbeat
                .map(|heartbeat| heartbeat.generation),
            self.node_observations_mut(node_index).own_max_version,
        );
        self.check_own_state(now, node.local_monotonic_time(now), node_index, core);
        self.record_own_update_time(now, node_index, previous_revision);
        self.check_disk_bypassing_write_delay(now, node_index);
        self.check_replacement_keeps_name(now, node_index, core);
        self.refresh_death_certificate_expiries(now, node_index, node, core);
        let dirty_replicas = std::mem::take(&mut self.node_observations_mut(node_index).replicas_to_recheck);
        for &id in &dirty_replicas {
            self.check_replica(now, node_index, core, id);
        }
        let record = self.node_observations_mut(node_index);
        record.replicas_to_recheck = dirty_replicas;
        record.replicas_to_recheck.clear();
        self.check_rumor_budget_choice(now, node_index);
        self.check_memory_bounds(now, node_index, node, core);
        self.check_departure(now, node_index, core);
        self.check_join_not_premature(now, node_index, node, core);
    }

    /// Returns the name of node `id` for violation reports, or the id itself if the node is unknown.
    fn display_name(&self, id: NodeId) -> String {
        self.owner_histories.get(&id).map_or_else(|| format!("{id:?}"), |history| history.name.to_string())
    }

    /// Checks a node's entire state, including the replicas that have not changed since the last check.
    pub(crate) fn check_full_state(&mut self, now: Moment, node_index: NodeIndex, node: &SimNode) {
        let Some(core) = &node.core else { return };
        self.node_observations_mut(node_index).needs_own_state_check = true;
        self.check_own_state(now, node.local_monotonic_time(now), node_index, core);
        self.check_events_match_snapshot(now, node_index, node, core);
        for &id in core.node_ids() {
            self.check_replica(now, node_index, core, id);
            self.check_lookups_match_replica(now, node_index, core, id);
            self.check_expired_values_hidden(now, node_index, core, id);
        }
    }
}
