//! Rumors: news that is told at once, to nodes on the ring that may lack it, or to random nodes.

use std::time::Duration;

use super::addresses::RouteTable;
use super::{Gossiper, NewNodeCounts};
use crate::programs::query::ArrivalPath;
use crate::protocol::digest;
use crate::protocol::failure::detector::DetectorState;
use crate::protocol::failure::rules::DetectionRules;
use crate::protocol::peers::address_book::AddressBook;
use crate::protocol::peers::address_validation::AddressValidator;
use crate::protocol::peers::rtt::RttEstimator;
use crate::protocol::rumor::{MAX_RELAY_DELAY, MIN_RELAY_DELAY, Offerer, RumorClass, Rumors, ring};
use crate::state::cluster::Cluster;
use crate::state::outbox::Outbox;
use crate::types::config::Config;
use crate::types::config::rumors::{RumorSpread, RumorStopRule};
use crate::types::delta::Delta;
use crate::types::digest_entry::DigestEntry;
use crate::types::name::NodeId;
use crate::types::plausibility;
use crate::types::rng::Rng;
use crate::types::time::Time;
use crate::types::version::Version;
use crate::wire::message::{Body, DeltaBatch, Rumor};
use crate::wire::size;
use crate::wire::transport::Envelope;

/// How long an answer to a request may take at least, before another node is asked.
const MIN_PULL_TIMEOUT: Duration = Duration::from_millis(10);
/// The same while no round trip is known.
const INITIAL_PULL_TIMEOUT: Duration = Duration::from_millis(100);
/// How much longer than it was late this node waits until it tells more.
const LATENESS_BACKOFF_FACTOR: u32 = 20;
/// How often this node asks for news that was offered.
const MAX_PULL_ATTEMPTS: u32 = 12;
/// How many nodes that are met in an interval are told of by rumors, at most and at least. If there are more, rounds
/// tell of the others.
const JOIN_RUMOR_RATE_LIMITS: (u32, u32) = (16, 8);
/// How many nodes hear of those by rumors, all in all. So a rumor of each newcomer costs a large cluster no more than a
/// small one.
const JOIN_RUMOR_RECIPIENT_BUDGET: u32 = 4096;
/// For how many intervals an owner stays hot at most, if there is no room to tell its news.
const MAX_HOT_INTERVALS: u32 = 4;

impl Gossiper {
    /// Borrows what rumor mongering may change.
    pub(super) fn rumor_handler(&mut self) -> RumorHandler<'_> {
        RumorHandler {
            config: &self.config,
            cluster: &self.cluster,
            contacts: &self.contacts,
            detector: &self.detector,
            round_trips: &self.round_trips,
            routes: RouteTable {
                now: self.schedule.now,
                config: &self.config,
                cluster: &self.cluster,
                contacts: &self.contacts,
                displaced_addresses: &self.displaced_addresses,
                path_mtus: &self.path_mtus,
            },
            rules: DetectionRules {
                now: self.schedule.now,
                config: &self.config,
                cluster: &self.cluster,
                contacts: &self.contacts,
                detector: &self.detector,
            },
            has_caught_up: self.has_caught_up,
            new_nodes: &mut self.schedule.new_nodes,
            rumors: &mut self.rumors,
            address_validator: &mut self.address_validator,
            rng: &mut self.rng,
            outbox: &mut self.outbox,
        }
    }

    /// `sender` tells a rumor. This node takes what it brings, and asks for what it offers and is missing here.
    pub(super) fn receive_rumor(&mut self, received: &Envelope, rumor: &Rumor) {
        let &Envelope { now, from, sender, exchange_id: number, .. } = received;
        self.on_direct_contact(now, sender);
        self.merge_evidence(now, sender.id, &rumor.evidence);
        self.check_digest_for_self(now, &rumor.lines);
        let line_of =
            |delta: &Delta| DigestEntry { id: delta.owner, generation: delta.generation, max: delta.through };
        let brought: Vec<DigestEntry> = rumor.deltas.iter().map(line_of).collect();
        let known = |line: &&DigestEntry| self.cluster.compare_digest_entry(line).is_ge();
        let mut knew: Vec<DigestEntry> = brought.iter().filter(known).copied().collect();
        self.anticipate_unknown_nodes(now, &rumor.deltas, &[], !self.has_caught_up);
        self.apply_deltas(now, sender.id, ArrivalPath::Rumor, &rumor.deltas);
        let own = DigestEntry { id: sender.id, generation: sender.head.generation, max: sender.max };
        let offered: Vec<DigestEntry> = rumor.lines.iter().chain(&brought).chain([&own]).copied().collect();
        // A node that knew everything says so with digest entries alone.
        let is_feedback = rumor.deltas.is_empty() && !rumor.wants_feedback;
        self.rumor_handler().record_peer_knowledge(
            sender.id,
            &offered,
            if is_feedback { &rumor.lines } else { &[] },
        );
        let known = self.cluster.endpoint(sender.id).is_some_and(|endpoint| endpoint.address() == from);
        let is_there = known || self.address_validator.is_validated(from, now.moment);
        let subject = if rumor.is_of_topics { RumorClass::Topics } else { RumorClass::State };
        self.rumor_handler().pull_offered_updates(
            now,
            subject,
            Offerer { address: from, offer_token: number, is_validated: is_there },
            &offered,
        );
        knew.truncate(max_digest_entries(self.config.datagram));
        let of_lines: usize = knew.iter().map(size::digest_entry_len).sum();
        let answers = rumor.wants_feedback && !knew.is_empty();
        let answers = answers && {
            let budget = self.rumors.queue_mut(subject).request_budget();
            budget.try_spend(now.moment, size::MESSAGE_OVERHEAD + of_lines)
        };
        if answers {
            let rumor = Rumor { lines: knew, ..Rumor::default() };
            self.send_datagram(from, 0, Body::Rumor(rumor));
        }
    }

    /// `sender` asks for what it lacks above `lines`. The `number` is that of an offer to its address, which shows that
    /// it is there.
    pub(super) fn receive_rumor_pull(&mut self, received: &Envelope, lines: &[DigestEntry]) {
        let &Envelope { now, from, sender, exchange_id: number, .. } = received;
        self.address_validator.validate_with_offer_token(from, number, now.moment);
        self.on_direct_contact(now, sender);
        self.check_digest_for_self(now, lines);
        let allowed = self.max_reply_bytes(received);
        let datagram = self.routes().max_datagram_bytes(Some(sender.id));
        let room = payload_capacity(datagram.min(allowed));
        let (news, _) = digest::build_delta_batch(&self.cluster, lines, now.moment, room, datagram);
        if news == DeltaBatch::default() {
            return;
        }
        let deltas: usize = news.deltas.iter().map(size::delta_len).sum();
        let mut entries = news.deltas.iter().flat_map(|delta| &delta.entries).peekable();
        let published = entries.peek().is_some() && entries.all(|(key, _)| key.is_topic_or_query_key());
        let subject = if published { RumorClass::Topics } else { RumorClass::State };
        if !self
            .rumors
            .queue_mut(subject)
            .request_budget()
            .try_spend(now.moment, size::MESSAGE_OVERHEAD + deltas)
        {
            return self.count_drop("rumor_budget");
        }
        self.record_deltas_sent(now, sender.id, &news.deltas);
        for delta in &news.deltas {
            self.rumors.record_informed_peer(delta.owner, sender.id);
        }
        self.send_datagram(from, number, Body::Ack2(news));
    }
}

impl RumorStopRule {
    fn threshold(self) -> u32 {
        match self {
            Self::Counter(k) | Self::Coin(k) => k,
        }
    }

    /// Whether a node loses interest, after `count` sends that count.
    fn is_reached(self, count: u32, rng: &mut Rng) -> bool {
        match self {
            Self::Counter(k) => count >= k,
            Self::Coin(k) => rng.random_ratio(1, k as usize),
        }
    }
}

/// How many digest entries fit a datagram of `datagram` bytes, however long they are.
fn max_digest_entries(datagram: usize) -> usize {
    payload_capacity(datagram) / size::MAX_DIGEST_ENTRY_LEN
}

/// The room for digest entries and deltas in a message of `len` bytes.
fn payload_capacity(len: usize) -> usize {
    len.saturating_sub(size::MESSAGE_OVERHEAD + 3 * size::LIST_OVERHEAD + 2 * size::SECTION_OVERHEAD)
}

/// Decides which updates become rumors, sends them, and requests the ones that others offer.
pub(super) struct RumorHandler<'a> {
    config: &'a Config,
    cluster: &'a Cluster,
    contacts: &'a AddressBook,
    detector: &'a DetectorState,
    round_trips: &'a RttEstimator,
    routes: RouteTable<'a>,
    rules: DetectionRules<'a>,
    has_caught_up: bool,
    new_nodes: &'a mut NewNodeCounts,
    rumors: &'a mut Rumors,
    address_validator: &'a mut AddressValidator,
    rng: &'a mut Rng,
    outbox: &'a mut Outbox,
}

impl RumorHandler<'_> {
    /// There is news of an owner that was at `before` here, and the node `from` has it, too. A node that has not caught
    /// up with the cluster yet passes on only news that it got as a rumor. All else that it learns is news to no other
    /// node.
    pub(super) fn queue_rumor(&mut self, now: Time, before: &DigestEntry, from: NodeId) {
        let line = self.cluster.digest_entry(before.id);
        let is_rumor = self.rumors.is_awaited(line.id);
        self.rumors.on_update_applied(&line, now.moment);
        let is_own = line.id == self.cluster.local_id();
        self.new_nodes.this_round += u32::from(before.known_revision().is_none());
        // Under strain, what came by a round or a stream goes on by rounds.
        let passes_all = self.has_caught_up && self.detector.local_health.backoff_level() == 0;
        if self.config.mongering == RumorSpread::Off || !(passes_all || is_rumor || is_own) {
            return;
        }
        // Many that come at once are news in most exchanges. So rounds tell of all of them together.
        if !is_own
            && before.known_revision().is_none()
            && self.new_nodes.this_round.max(self.new_nodes.last_round)
                > self.detector.local_health.scale_budget(self.max_join_rumors())
        {
            return;
        }
        let since = if before.generation == line.generation { before.max } else { Version(0) };
        let subject = self.classify_update(before, since);
        let relay = self.relay_delay();
        let wait = if is_own { self.config.hold } else { self.rng.random_fraction_of(relay) };
        let due = (now.moment + wait).max(self.rumors.queue_mut(subject).earliest_send_at(relay));
        self.rumors.queue_rumor(subject, line.id, since, Some(from).filter(|_| !is_own), now.moment, due);
    }

    /// How many new nodes are told of by rumors in an interval.
    fn max_join_rumors(&self) -> u32 {
        let nodes = u32::try_from(self.cluster.endpoints().len()).unwrap_or(u32::MAX);
        (JOIN_RUMOR_RECIPIENT_BUDGET / nodes.max(1)).clamp(JOIN_RUMOR_RATE_LIMITS.1, JOIN_RUMOR_RATE_LIMITS.0)
    }

    /// What the news is about that came after `before`, which is above version `since`.
    fn classify_update(&self, before: &DigestEntry, since: Version) -> RumorClass {
        let known = self.cluster.endpoint(before.id);
        let goes_on = known.filter(|known| known.generation() == before.generation);
        // What a publisher wrote may be gone already, since it uses its slots again. An update without entries can wait.
        let published = goes_on.is_some_and(|known| {
            known.replica().unordered_entries_after(since).all(|(key, _)| key.is_topic_or_query_key())
        });
        if published && !planted!(TopicsShareRumorBudget) { RumorClass::Topics } else { RumorClass::State }
    }

    /// How long relays wait for more news. With random rumors, all nodes wait as long as each other, as in the cycles
    /// of Demers et al.
    fn relay_delay(&self) -> Duration {
        match self.config.mongering {
            RumorSpread::Random { .. } => self.config.hold.max(MIN_RELAY_DELAY),
            RumorSpread::Ring { .. } | RumorSpread::Off => MIN_RELAY_DELAY,
        }
    }

    /// If it is time: tells what is hot, and asks again for news that was offered and did not come.
    pub(super) fn spread_rumors(&mut self, now: Time) {
        self.retry_pulls(now);
        self.spread_subject(now, RumorClass::State);
        self.spread_subject(now, RumorClass::Topics);
    }

    fn spread_subject(&mut self, now: Time, subject: RumorClass) {
        let behind = now.moment.since(self.rumors.queue_mut(subject).next_send_at());
        if self.rumors.queue_mut(subject).next_send_at() > now.moment {
            return;
        }
        self.rumors.expire(now.moment - MAX_HOT_INTERVALS * self.config.interval);
        let next = now.moment + self.config.hold.max(MIN_RELAY_DELAY);
        let interval = self.config.interval;
        let lane = self.rumors.queue_mut(subject);
        let free_at = lane.offer_budget().earliest_send_at();
        if free_at > now.moment {
            return lane.schedule_send(free_at);
        }
        // Long links delay news anyhow. So it may wait for as long as one of them takes.
        let link = self.round_trips.smoothed_rtt().unwrap_or_default() / 2;
        lane.record_send(now.moment, link.max(MAX_RELAY_DELAY));
        // A busy machine is late with everything. It is less so if more is told at a time.
        lane.raise_relay_delay(LATENESS_BACKOFF_FACTOR * behind, interval);
        lane.schedule_send(next);
        match self.config.mongering {
            RumorSpread::Off => {}
            // An offer and a request take a round trip more. On long links, messages are told without them.
            RumorSpread::Ring { .. } if subject == RumorClass::Topics && link > MAX_RELAY_DELAY => {
                self.offer_to_ring_targets(now, subject, usize::MAX);
            }
            RumorSpread::Ring { eager } => self.offer_to_ring_targets(now, subject, eager),
            RumorSpread::Random { partners, feedback, stop } => {
                self.push_to_random_peers(now, subject, partners, feedback, stop);
            }
        }
    }

    /// Digest entries of hot owners, as nodes have them that have not heard the news. The owners that became hot first
    /// come first. There are as many as fit a datagram.
    fn hot_digest_entries(&mut self, subject: RumorClass) -> Vec<DigestEntry> {
        let mut hot: Vec<_> = self
            .rumors
            .queue_mut(subject)
            .hot_rumors()
            .iter()
            .map(|(&id, hot)| (hot.queued_at, id, hot.base_version))
            .collect();
        hot.sort_unstable();
        let behind = |(_, id, since)| match since {
            Version(0) => DigestEntry::unknown(id),
            max => DigestEntry { max, ..self.cluster.digest_entry(id) },
        };
        hot.into_iter().take(max_digest_entries(self.config.datagram)).map(behind).collect()
    }

    fn offer_to_ring_targets(&mut self, now: Time, subject: RumorClass, eager: usize) {
        let lines = self.hot_digest_entries(subject);
        for (nth, target) in self.rumor_targets().into_iter().rev().enumerate() {
            let is_told = |line: &&DigestEntry| {
                let known =
                    self.rumors.hot_rumor(line.id).is_some_and(|hot| hot.informed_peers.contains(&target));
                line.id != target && !known
            };
            let told: Vec<DigestEntry> = lines.iter().filter(is_told).copied().collect();
            if !told.is_empty() {
                let is_first = told
                    .iter()
                    .all(|line| self.rumors.hot_rumor(line.id).is_some_and(|hot| hot.send_count == 0));
                let rumor = if nth < eager && is_first {
                    self.build_eager_rumor(now, &told)
                } else {
                    self.build_lazy_rumor(told)
                };
                self.send_rumor(now, target, subject, rumor);
            }
        }
        // Where many messages are lost, offers are lost, too.
        let again = self.detector.probe_loss.is_lossy();
        for line in &lines {
            let Some(hot) = self.rumors.hot_rumor_mut(line.id) else { continue };
            hot.send_count += 1;
            if !again || hot.send_count > 1 {
                self.rumors.retire_rumor(line.id);
            }
        }
        let next = now.moment + 2 * self.pull_timeout();
        self.rumors.queue_mut(subject).schedule_send(next);
    }

    /// The nodes to which this one offers news, the nearest first.
    pub(super) fn rumor_targets(&mut self) -> Vec<NodeId> {
        if self.contacts.has_neighbours() {
            let mut neighbours = self.routes.gossip_partners().into_owned();
            self.rng.shuffle(&mut neighbours);
            neighbours.truncate(usize::BITS as usize / 2);
            return neighbours;
        }
        // A suspected node would most likely not pass the rumor on. If it runs, the probes bring it up to date.
        let rules = self.rules;
        ring::linked_nodes(self.cluster.endpoints().ids(), self.cluster.local_id(), |id| {
            rules.is_unsuspected(id)
        })
    }

    /// A rumor that offers what this node has of the owners in `lines`. It need not list this node's own state, since
    /// the message's sender tells its version.
    fn build_lazy_rumor(&self, lines: Vec<DigestEntry>) -> Rumor {
        let others = lines.into_iter().filter(|line| line.id != self.cluster.local_id());
        Rumor { lines: others.map(|line| self.cluster.digest_entry(line.id)).collect(), ..Rumor::default() }
    }

    /// A rumor that brings what a node at `lines` lacks, and offers what it has no room for.
    fn build_eager_rumor(&self, now: Time, lines: &[DigestEntry]) -> Rumor {
        let of_lines: usize =
            lines.iter().map(|line| size::digest_entry_len(&self.cluster.digest_entry(line.id))).sum();
        let room = payload_capacity(self.config.datagram).saturating_sub(of_lines);
        let (DeltaBatch { deltas, .. }, left) =
            digest::build_delta_batch(self.cluster, lines, now.moment, room, self.config.datagram);
        Rumor { deltas, ..self.build_lazy_rumor(left) }
    }

    fn push_to_random_peers(
        &mut self,
        now: Time,
        subject: RumorClass,
        partners: usize,
        feedback: bool,
        stop: RumorStopRule,
    ) {
        let lines = self.hot_digest_entries(subject);
        let live = self.routes.gossip_partners().into_owned();
        let most = 4 * (usize::BITS - live.len().leading_zeros()) + stop.threshold();
        for _ in 0..partners.min(live.len()) {
            let Some(&target) = self.rng.pick(&live) else { break };
            let told: Vec<DigestEntry> = lines.iter().filter(|line| line.id != target).copied().collect();
            if !told.is_empty() {
                let rumor = Rumor { wants_feedback: feedback, ..self.build_eager_rumor(now, &told) };
                self.send_rumor(now, target, subject, rumor);
            }
            for line in &lines {
                let Some(hot) = self.rumors.hot_rumor_mut(line.id) else { continue };
                hot.send_count += 1;
                if (!feedback && stop.is_reached(hot.send_count, self.rng)) || hot.send_count > most {
                    self.rumors.retire_rumor(line.id);
                }
            }
        }
        if live.is_empty() {
            lines.iter().for_each(|line| self.rumors.retire_rumor(line.id));
        }
    }

    pub(super) fn send_rumor(&mut self, now: Time, to: NodeId, subject: RumorClass, mut rumor: Rumor) {
        rumor.is_of_topics = subject == RumorClass::Topics;
        let Some(address) = self.routes.sendable_address(to) else { return };
        let lines: usize = rumor.lines.iter().map(size::digest_entry_len).sum();
        let deltas: usize = rumor.deltas.iter().map(size::delta_len).sum();
        let evidence: usize = rumor.evidence.iter().map(size::evidence_len).sum();
        self.rumors
            .queue_mut(subject)
            .offer_budget()
            .spend(now.moment, size::MESSAGE_OVERHEAD + evidence + lines + deltas);
        let number = self.address_validator.offer_token(address, now.moment);
        self.outbox.send_datagram(self.cluster, address, number, Body::Rumor(rumor));
    }

    /// `who` is at `lines`. It need not be told hot news that it has already. It had the news of the owners in `knew`
    /// before this node told it.
    fn record_peer_knowledge(&mut self, who: NodeId, lines: &[DigestEntry], knew: &[DigestEntry]) {
        for line in lines {
            if self.rumors.hot_rumor(line.id).is_some() && self.cluster.compare_digest_entry(line).is_le() {
                self.rumors.record_informed_peer(line.id, who);
            }
        }
        for line in knew {
            let Some(hot) = self.rumors.hot_rumor_mut(line.id) else { continue };
            if self.cluster.compare_digest_entry(line).is_gt() {
                continue;
            }
            hot.redundant_sends += 1;
            let misses = hot.redundant_sends;
            if let RumorSpread::Random { feedback: true, stop, .. } = self.config.mongering
                && stop.is_reached(misses, self.rng)
            {
                self.rumors.retire_rumor(line.id);
            }
        }
    }

    /// Asks for offered news that is missing here, unless another node was asked just now.
    fn pull_offered_updates(
        &mut self,
        now: Time,
        subject: RumorClass,
        from: Offerer,
        offered: &[DigestEntry],
    ) {
        let next = now.moment + self.pull_timeout();
        let mut ids = Vec::new();
        for line in offered {
            let is_lacking = line.id != self.cluster.local_id()
                && self.cluster.compare_digest_entry(line).is_lt()
                && plausibility::is_plausible_digest_entry(now.wall, line);
            if is_lacking && self.rumors.record_offer(subject, line, from, next) {
                ids.push(line.id);
            }
        }
        if !ids.is_empty() {
            self.send_rumor_pull(now, subject, from, &ids);
        }
    }

    fn send_rumor_pull(&mut self, now: Time, subject: RumorClass, to: Offerer, ids: &[NodeId]) {
        for ids in ids.chunks(max_digest_entries(self.config.datagram)) {
            // What is not asked for now is asked for later.
            if self.rumors.queue_mut(subject).request_budget().earliest_send_at() > now.moment {
                return;
            }
            let lines: Vec<_> = ids.iter().map(|&id| self.cluster.digest_entry(id)).collect();
            let of_lines: usize = lines.iter().map(size::digest_entry_len).sum();
            self.rumors
                .queue_mut(subject)
                .request_budget()
                .spend(now.moment, size::MESSAGE_OVERHEAD + of_lines);
            self.outbox.send_datagram(self.cluster, to.address, to.offer_token, Body::Ask(lines));
        }
    }

    fn pull_timeout(&self) -> Duration {
        self.round_trips
            .smoothed_rtt()
            .map_or(INITIAL_PULL_TIMEOUT, |round_trip| (2 * round_trip).max(MIN_PULL_TIMEOUT))
    }

    /// Asks other nodes for news that was offered and did not come. News that was asked for often enough is left to the
    /// rounds.
    fn retry_pulls(&mut self, now: Time) {
        if self.rumors.hot_and_awaited_counts().1 == 0 {
            return;
        }
        let wait = self.pull_timeout();
        for ((to, subject), ids) in self.rumors.poll_due_requests(now.moment, wait, MAX_PULL_ATTEMPTS) {
            self.send_rumor_pull(now, subject, to, &ids);
        }
    }
}
