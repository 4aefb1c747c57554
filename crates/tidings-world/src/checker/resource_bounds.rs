//! Checks the bounds on what nodes send and store: memory (B1), message size (B2), send rate (B3) and queue
//! length (B5).
//!
//! Because this module inspects every outgoing message, it also checks that a generation is saved before it
//! is sent (S9).

use std::time::Duration;

use tidings_core::internal::{Body, MessageParts, Rumor, SimulatorHooks};
use tidings_core::{Config, Generation, Gossiper, Message, Moment, RumorSpread, Version};

use super::{Checker, Promise};
use crate::sim_node::{NodeIndex, SimNode};

/// Counters of the messages that one node has sent recently, for checking the limits on its send rate
/// (promise B3).
#[derive(Debug, Default)]
pub(super) struct SendRateCounters {
    /// Counts the gossip exchanges that the node has started in the current interval.
    exchanges_started: WindowedCounter,
    /// The number of exchanges started since the cluster converged and its membership last changed.
    pub exchanges_since_convergence: u32,
    /// When the node's memory and queue bounds were last checked.
    memory_bounds_checked_at: Moment,
    /// Counts the RUMOR messages sent in the current second, except those flagged as topic (pub/sub) traffic.
    rumors_sent: WindowedCounter,
    /// Counts the RUMOR messages sent in the current second that are flagged as topic (pub/sub) traffic.
    topic_rumors_sent: WindowedCounter,
    /// Counts the direct pushes, and the requests for their receipts, sent in the current second.
    direct_pushes_sent: WindowedCounter,
    /// Counts the ASK messages sent in the current second. An ASK requests the updates that a RUMOR
    /// advertised.
    update_requests_sent: WindowedCounter,
    /// The number of RUMOR messages that carried only topic messages, but counted against the general rate
    /// limit instead of the one for topics.
    topic_rumors_on_general_budget: u32,
    /// The RUMOR messages of the current step that counted against the general rate limit.
    general_rumors_in_step: Vec<Rumor>,
    /// Counts the datagrams sent in the current gossip interval to broadcast failed probes to other nodes.
    failure_reports_sent: WindowedCounter,
    /// Counts the datagrams sent in the current second to report that a peer's ports are closed.
    crash_reports_sent: WindowedCounter,
}

/// How many RUMOR messages that carry only topic messages may count against the general rate limit, instead
/// of the one for topics.
///
/// A few are legitimate. If a publisher recently also wrote ordinary keys, rumors about it keep counting
/// against the general limit for a while. The same happens if an owner's first topic message was overwritten
/// before it arrived, because the receiver cannot tell what kind of write it was.
const MAX_TOPIC_RUMORS_ON_GENERAL_BUDGET: u32 = 8;

impl SendRateCounters {
    /// Counts a RUMOR that carried only topic messages but counted against the rate limit for ordinary
    /// updates instead of the one for topics. Returns whether the node has now sent too many of those.
    fn record_topic_rumor_on_general_budget(&mut self) -> bool {
        self.topic_rumors_on_general_budget += 1;
        self.topic_rumors_on_general_budget > MAX_TOPIC_RUMORS_ON_GENERAL_BUDGET
    }
}

/// A counter that resets at the start of each fixed-length time window.
#[derive(Debug, Default)]
struct WindowedCounter {
    window_start: Moment,
    count: u32,
}

impl WindowedCounter {
    /// Counts one occurrence at `now` and returns the total for the current window. Starts a new window if
    /// the current one is at least `window_length` old.
    fn increment(&mut self, now: Moment, window_length: Duration) -> u32 {
        if now.since(self.window_start) >= window_length {
            *self = Self { window_start: now, count: 0 };
        }
        self.count += 1;
        self.count
    }
}

/// The maximum number of times per gossip interval that a node may broadcast its failed probes to other
/// nodes.
const MAX_FAILURE_BROADCASTS_PER_INTERVAL: u32 = 10;
/// The maximum number of crash checks that a node runs at a time. Each lasts a second, and broadcasts at most
/// one report.
const MAX_CONCURRENT_CRASH_CHECKS: u32 = 8;

/// The limits on how many gossip exchanges a node may start (promise B3).
#[derive(Debug, Clone, Copy)]
pub(super) struct ExchangeLimits {
    /// The maximum number of exchanges that one gossip round starts.
    max_per_round: u32,
    /// The maximum number of extra exchanges between two rounds: retries, repeated exchanges and repairs.
    max_extra_between_rounds: u32,
}

impl ExchangeLimits {
    /// Returns the limits for a node with `config` that knows `known_nodes` nodes.
    pub(super) fn from_config(config: &Config, known_nodes: usize) -> Self {
        let fanout = u32::try_from(config.fanout).unwrap_or(u32::MAX);
        // A node retries its suspects. If several peers are silent, it sends as many probes again to find out
        // which peers are still reachable.
        let max_retries = u32::try_from(known_nodes.clamp(8, 64)).unwrap_or(u32::MAX);
        // A round contacts `fanout` peers, one unreachable node and one seed.
        Self { max_per_round: fanout.saturating_add(2), max_extra_between_rounds: 2 * max_retries + 4 + 4 }
    }

    /// Returns the maximum number of exchanges in one simulated gossip interval, which may contain two
    /// rounds.
    fn max_per_interval(self) -> u32 {
        2 * (self.max_per_round + self.max_extra_between_rounds)
    }

    /// Returns the maximum number of exchanges in `intervals` intervals after convergence, allowing for a
    /// slightly fast clock.
    pub(super) fn max_after_convergence(self, intervals: u32) -> u32 {
        self.max_per_round * (intervals + 2) + self.max_extra_between_rounds
    }
}

/// The maximum number of extra messages that a leaving node may send until a peer confirms its departure.
const MAX_LEAVE_MESSAGES: u32 = 48;
/// The maximum number of exchanges that a node may have in progress.
const MAX_PENDING_EXCHANGES: usize = 256;
/// The number of RUMOR messages by which one burst may exceed the rate limit. A node sends a rumor to several
/// peers at once: to peers before and after itself in the circular order of all members, or to all its
/// configured neighbours.
const RUMOR_BURST_ALLOWANCE: u32 = 64;
/// The largest number of peers that get a direct push (M6).
const MAX_DIRECT_PEERS: u32 = 64;
/// The maximum number of outgoing streams that a node may have open at once.
const MAX_OUTGOING_STREAMS: usize = 16;
/// The maximum number of incoming streams that a node may serve at once.
const MAX_INCOMING_STREAMS: usize = 16;
/// The maximum number of peers with which a node may have watch connections: its successor on the ring, and
/// four nodes that have connected to it.
const MAX_WATCHED_NODES: usize = 5;

/// Returns whether `message` is an ACK2 that answers no request, or asks for the receipt of such messages.
fn is_part_of_direct_push(config: &Config, message: &Message) -> bool {
    let is_ring = matches!(config.mongering, RumorSpread::Ring { .. });
    matches!(message.body(), Body::Ack2(batch) if message.exchange() == 0 && !batch.deltas.is_empty())
        || matches!(message.body(), Body::Rumor(rumor) if is_ring && rumor.wants_feedback)
}

impl Checker {
    /// Checks the size, content and rate of a datagram of `len` bytes that a node sends.
    pub(crate) fn on_datagram_sent(
        &mut self,
        now: Moment,
        node_index: NodeIndex,
        node: &SimNode,
        message: &Message,
        len: usize,
    ) {
        if len > node.config.datagram {
            let description = format_args!(
                "the node sent a datagram of {len} bytes, but the limit is {}",
                node.config.datagram
            );
            self.record_violation(Promise::B2, now, node_index, description);
        }
        self.check_sent_heartbeats(now, node_index, message);
        self.check_generation_saved(now, node_index, node, message);
        if matches!(message.body(), Body::Rumor(rumor) if !rumor.evidence.is_empty()) {
            self.check_failure_broadcast_rate(now, node_index, node);
        } else if matches!(message.body(), Body::Rumor(rumor) if rumor.crashed.is_some()) {
            self.check_crash_report_rate(now, node_index);
        } else if is_part_of_direct_push(&node.config, message) {
            self.check_direct_push_rate(now, node_index, node);
        } else if matches!(message.body(), Body::Rumor(_) | Body::RumorRequest(_)) {
            self.check_rumor_rate_limits(now, node_index, node, message);
        }
        if matches!(message.body(), Body::Syn(_) | Body::Push(_)) {
            let interval = node.config.interval;
            let leave_allowance =
                if self.node_observations_mut(node_index).is_leaving { MAX_LEAVE_MESSAGES } else { 0 };
            let max_exchanges = ExchangeLimits::from_config(&node.config, self.node_observations.len())
                .max_per_interval()
                + leave_allowance;
            let rates = &mut self.node_observations_mut(node_index).send_rates;
            rates.exchanges_since_convergence += 1;
            let started_exchanges = rates.exchanges_started.increment(now, interval);
            if started_exchanges > max_exchanges {
                let description = format_args!(
                    "the node started {started_exchanges} gossip exchanges in one interval, but the limit is \
                     {max_exchanges}"
                );
                self.record_violation(Promise::B3, now, node_index, description);
            }
        }
    }

    /// Checks that a node's direct pushes stay within their budget, plus the fiftieth that it may spend in advance,
    /// plus the last push, which goes to every peer with a request for a receipt (promise B3).
    fn check_direct_push_rate(&mut self, now: Moment, node_index: NodeIndex, node: &SimNode) {
        let budget = node.config.push_datagrams;
        let peer_count = u32::try_from(self.node_observations.len() - 1).unwrap_or(u32::MAX);
        let last_push = 2 * peer_count.min(MAX_DIRECT_PEERS);
        let max_datagrams = if budget == 0 { 0 } else { budget + budget / 50 + last_push };
        let rates = &mut self.node_observations_mut(node_index).send_rates;
        let sent_count = rates.direct_pushes_sent.increment(now, Duration::from_secs(1));
        if sent_count > max_datagrams {
            let description = format_args!(
                "the node sent {sent_count} direct pushes in one second, but the limit is {max_datagrams}"
            );
            self.record_violation(Promise::B3, now, node_index, description);
        }
    }

    /// Checks that a node broadcasts its failed probes at most ten times per gossip interval (promise B3).
    fn check_failure_broadcast_rate(&mut self, now: Moment, node_index: NodeIndex, node: &SimNode) {
        let interval = node.config.interval;
        let max_datagrams = (2 * MAX_FAILURE_BROADCASTS_PER_INTERVAL + 1) * self.recipients_per_broadcast();
        let sent_count =
            self.node_observations_mut(node_index).send_rates.failure_reports_sent.increment(now, interval);
        if sent_count > max_datagrams {
            let description = format_args!(
                "the node sent {sent_count} alarms about unresponsive nodes in one interval, but the limit \
                 is {max_datagrams}"
            );
            self.record_violation(Promise::B3, now, node_index, description);
        }
    }

    /// Checks that a node broadcasts no more crash reports than its crash checks can produce (promise B3).
    fn check_crash_report_rate(&mut self, now: Moment, node_index: NodeIndex) {
        // The checks that began in the previous second may also report in this one.
        let max_datagrams = 2 * MAX_CONCURRENT_CRASH_CHECKS * self.recipients_per_broadcast();
        let rates = &mut self.node_observations_mut(node_index).send_rates;
        let sent_count = rates.crash_reports_sent.increment(now, Duration::from_secs(1));
        if sent_count > max_datagrams {
            let description = format_args!(
                "the node sent {sent_count} crash reports in one second, but the limit is {max_datagrams}"
            );
            self.record_violation(Promise::B3, now, node_index, description);
        }
    }

    /// Returns the number of datagrams that one broadcast is assumed to take: eight, or about log2 of the
    /// cluster size if that is more.
    fn recipients_per_broadcast(&self) -> u32 {
        (usize::BITS - self.node_observations.len().leading_zeros()).max(8)
    }

    /// Checks that a node's RUMOR and ASK messages stay within their per-second rate limits (promise B3).
    ///
    /// A RUMOR advertises or carries updates, and an ASK requests advertised updates. The check raises each
    /// limit by 25%, because a node may spend that much in advance, and doubles the RUMOR limits to allow for
    /// RUMORs sent as replies. Updates that consist only of topic messages have a separate limit.
    fn check_rumor_rate_limits(
        &mut self,
        now: Moment,
        node_index: NodeIndex,
        node: &SimNode,
        message: &Message,
    ) {
        let rumor_budget = node.config.rumor_datagrams;
        let topic_budget = node.config.topic_datagrams;
        let rates = &mut self.node_observations_mut(node_index).send_rates;
        let (counter, budget) = if let Body::Rumor(rumor) = message.body() {
            if rumor.is_of_topics {
                (&mut rates.topic_rumors_sent, 2 * topic_budget)
            } else {
                (&mut rates.rumors_sent, 2 * rumor_budget)
            }
        } else {
            (&mut rates.update_requests_sent, rumor_budget + topic_budget)
        };
        let sent_count = counter.increment(now, Duration::from_secs(1));
        let max_datagrams = budget * 5 / 4 + RUMOR_BURST_ALLOWANCE;
        if sent_count > max_datagrams {
            let description = format_args!(
                "the node sent or requested {sent_count} rumors in one second, but the limit is \
                 {max_datagrams}"
            );
            self.record_violation(Promise::B3, now, node_index, description);
        } else if let Body::Rumor(rumor) = message.body()
            && !rumor.is_of_topics
            && message.exchange() != 0
        {
            self.node_observations_mut(node_index).send_rates.general_rumors_in_step.push(rumor.clone());
        }
    }

    /// Checks that the rumors of the last step did not spend the general budget on topic messages (promise B3).
    /// This has to wait until the step's updates are recorded, because a node may push an update in the same
    /// step in which it writes or receives it.
    pub(super) fn check_rumor_budget_choice(&mut self, now: Moment, node_index: NodeIndex) {
        while let Some(rumor) = self.node_observations_mut(node_index).send_rates.general_rumors_in_step.pop()
        {
            if self.carries_only_publications(now, node_index, &rumor)
                && self.node_observations_mut(node_index).send_rates.record_topic_rumor_on_general_budget()
            {
                let description = format_args!(
                    "the node sent topic messages from the rumor budget that is meant for other updates"
                );
                self.record_violation(Promise::B3, now, node_index, description);
            }
        }
    }

    /// Records the time at which a node updated its own state, if its generation or version differs from
    /// `previous_revision`. Topic messages and other updates are recorded separately, because their rumors
    /// have different rate limits.
    pub(super) fn record_own_update_time(
        &mut self,
        now: Moment,
        node_index: NodeIndex,
        previous_revision: (Option<Generation>, Version),
    ) {
        let record = self.node_observations_mut(node_index);
        let (previous_generation, previous_version) = previous_revision;
        let generation = record.last_checked_heartbeat.map(|heartbeat| heartbeat.generation);
        let version = record.own_max_version;
        let Some(own_id) = record.node_id else { return };
        if (generation, version) == previous_revision {
            return;
        }
        self.last_own_update_at = now;
        let incarnation =
            generation.and_then(|generation| self.owner_history(own_id)?.incarnations.get(&generation));
        let only_published = incarnation
            .is_some_and(|incarnation| incarnation.has_only_publications_between(previous_version, version));
        let is_other_update = generation != previous_generation || !only_published;
        let observed = self.node_observations_mut(node_index).observed_members.entry(own_id).or_default();
        let last_update_at = if is_other_update {
            &mut observed.last_non_topic_write_at
        } else {
            &mut observed.last_publication_at
        };
        *last_update_at = Some(now);
    }

    /// Returns whether `rumor` spreads only topic messages. That is the case if, for every owner in `rumor`,
    /// the sender has recently learned of no other kind of update. "Recently" covers the time for which a
    /// node keeps spreading an update.
    fn carries_only_publications(&mut self, now: Moment, node_index: NodeIndex, rumor: &Rumor) -> bool {
        // A digest entry for a forgotten node is a death certificate, not a publication.
        if rumor.digest_entries.iter().any(|digest_entry| digest_entry.max.0 >= 1 << 63) {
            return false;
        }
        let record = self.node_observations_mut(node_index);
        let offered_owners = rumor.digest_entries.iter().map(|digest_entry| digest_entry.id);
        let mut owners: Vec<_> = offered_owners.chain(rumor.deltas.iter().map(|delta| delta.owner)).collect();
        if owners.is_empty() {
            owners.extend(record.node_id);
        }
        // An update is spread as a rumor for four intervals, and longer if the node is paused meanwhile.
        let hot_duration = (10 * record.gossip_interval).max(Duration::from_secs(3));
        if record.last_stalled_at.is_some_and(|stalled_at| now.since(stalled_at) <= hot_duration) {
            return false;
        }
        owners.iter().all(|id| {
            let Some(observed) = record.observed_members.get(id) else { return false };
            let is_hot = |updated_at: Moment| now.since(updated_at) <= hot_duration;
            observed.last_publication_at.is_some_and(is_hot)
                && observed.last_non_topic_write_at.is_some_and(|updated_at| !is_hot(updated_at))
        })
    }

    /// Checks the size and generation of a message of `len` bytes that a node sends on a stream.
    pub(crate) fn on_stream_frame_sent(
        &mut self,
        now: Moment,
        node_index: NodeIndex,
        node: &SimNode,
        message: &Message,
        len: usize,
    ) {
        let max_len = node.config.max_stream_message_len();
        if len > max_len {
            let description =
                format_args!("the node sent a stream frame of {len} bytes, but the limit is {max_len}");
            self.record_violation(Promise::B2, now, node_index, description);
        }
        self.check_generation_saved(now, node_index, node, message);
    }

    /// Checks S9 (a durable generation): a node with a disk saves its generation before sending it.
    fn check_generation_saved(
        &mut self,
        now: Moment,
        node_index: NodeIndex,
        node: &SimNode,
        message: &Message,
    ) {
        if !node.config.durable {
            return;
        }
        let generation = message.sender().heartbeat.generation;
        let highest_sent = &mut self.node_observations_mut(node_index).highest_sent_generation;
        *highest_sent = (*highest_sent).max(generation);
        let saved_generation = node.state_on_disk.as_ref().map(|disk| disk.generation).unwrap_or_default();
        if generation > saved_generation {
            let description = format_args!(
                "the node announced generation {generation}, but its disk still has generation \
                 {saved_generation}"
            );
            self.record_violation(Promise::S9, now, node_index, description);
        }
    }

    /// Checks that a node's member list, replicas and other tables (promise B1) and its queues (promise B5)
    /// are within their size limits. Runs at most twice per gossip interval for each node.
    pub(super) fn check_memory_bounds(
        &mut self,
        now: Moment,
        node_index: NodeIndex,
        node: &SimNode,
        core: &Gossiper,
    ) {
        let record = self.node_observations_mut(node_index);
        let interval = record.gossip_interval;
        if now.since(record.send_rates.memory_bounds_checked_at) < interval / 2 {
            return;
        }
        record.send_rates.memory_bounds_checked_at = now;
        self.check_propagation_deadlines(now);
        self.check_watch_count(now, node_index, core);
        let record = self.node_observations_mut(node_index);
        let max_exchange_age = 12 * interval.max(Duration::from_millis(100));
        let was_undisturbed = record.paused_at.is_none()
            && record.last_stalled_at.is_none_or(|stalled_at| now.since(stalled_at) > 2 * max_exchange_age);
        let stats = core.bookkeeping_stats(node.local_monotonic_time(now));
        let known_nodes = core.node_ids().len();
        let max_nodes = node.config.max_nodes;
        if known_nodes > max_nodes {
            self.record_violation(
                Promise::B1,
                now,
                node_index,
                format_args!("the node knows {known_nodes} nodes, but the limit is {max_nodes}"),
            );
        }
        if stats.certificates > max_nodes {
            let description = format_args!(
                "the node keeps {} records of forgotten nodes (death certificates), but the limit is \
                 {max_nodes}",
                stats.certificates
            );
            self.record_violation(Promise::B1, now, node_index, description);
        }
        if stats.recent > known_nodes + stats.certificates {
            let description = format_args!(
                "the node keeps {} recent changes, which is too many for {known_nodes} known nodes",
                stats.recent
            );
            self.record_violation(Promise::B1, now, node_index, description);
        }
        let has_stale_exchange = was_undisturbed && stats.oldest_exchange > max_exchange_age;
        if stats.exchanges > MAX_PENDING_EXCHANGES || has_stale_exchange {
            let description = format_args!(
                "the node has {} unfinished gossip exchanges, the oldest for {:?}, which is too many or too \
                 long",
                stats.exchanges, stats.oldest_exchange
            );
            self.record_violation(Promise::B5, now, node_index, description);
        }
        if stats.fetching > MAX_OUTGOING_STREAMS || stats.serving > MAX_INCOMING_STREAMS || stats.queued > 0 {
            self.record_violation(
                Promise::B5,
                now,
                node_index,
                format_args!("the node has too many open streams or unsent output: {stats:?}"),
            );
        }
        if stats.accused > known_nodes || stats.acquitted > known_nodes {
            self.record_violation(
                Promise::B5,
                now,
                node_index,
                format_args!(
                    "the node tracks probe results for more nodes than the {known_nodes} it knows: {stats:?}"
                ),
            );
        }
    }

    fn check_watch_count(&mut self, now: Moment, node_index: NodeIndex, core: &Gossiper) {
        let count = core.watched_nodes().len();
        if count > MAX_WATCHED_NODES {
            let description =
                format_args!("the node watches {count} nodes, but the limit is {MAX_WATCHED_NODES}");
            self.record_violation(Promise::B5, now, node_index, description);
        }
    }

    /// Resets every node's count of exchanges since convergence. From this point on, only gossip rounds
    /// should start exchanges.
    pub(super) fn reset_exchange_counts(&mut self) {
        for record in &mut self.node_observations {
            record.send_rates.exchanges_since_convergence = 0;
        }
    }

    /// Checks that a node has started at most `max_exchanges` gossip exchanges since the cluster converged
    /// and became idle (promise B3).
    pub(super) fn check_idle_exchange_rate(
        &mut self,
        now: Moment,
        node_index: NodeIndex,
        max_exchanges: u32,
    ) {
        let started_exchanges = self.node_observations_mut(node_index).send_rates.exchanges_since_convergence;
        if started_exchanges > max_exchanges {
            let description = format_args!(
                "the node started {started_exchanges} gossip exchanges while the cluster was idle, but the \
                 limit is {max_exchanges}"
            );
            self.record_violation(Promise::B3, now, node_index, description);
        }
    }
}
