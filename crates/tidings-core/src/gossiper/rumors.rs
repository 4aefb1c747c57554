//! Rumors: news that is told at once, to nodes on the ring that may lack it, or to random nodes.

use std::time::Duration;

use super::addresses::Routes;
use super::{Gossiper, NodesMet};
use crate::programs::query::Way;
use crate::protocol::digest;
use crate::protocol::failure::detector::Detector;
use crate::protocol::failure::rules::Rules;
use crate::protocol::peers::contacts::Contacts;
use crate::protocol::peers::proof::Proofs;
use crate::protocol::peers::round_trips::RoundTrips;
use crate::protocol::rumor::{LONGEST_RELAY, Offerer, RELAY, Rumors, Subject, ring};
use crate::state::cluster::Cluster;
use crate::state::outbox::Outbox;
use crate::types::bounds;
use crate::types::config::Config;
use crate::types::config::rumors::{RumorSpread, Stop};
use crate::types::delta::Delta;
use crate::types::digest_entry::DigestEntry;
use crate::types::name::NodeId;
use crate::types::rng::Rng;
use crate::types::time::Time;
use crate::types::version::Version;
use crate::wire::message::{Body, News, Rumor};
use crate::wire::size;
use crate::wire::transport::Received;

/// How long an answer to a request may take at least, before another node is asked.
const LEAST_WAIT: Duration = Duration::from_millis(10);
/// The same while no round trip is known.
const FIRST_WAIT: Duration = Duration::from_millis(100);
/// How much longer than it was late this node waits until it tells more.
const BUSY: u32 = 20;
/// How often this node asks for news that was offered.
const ASKS: u32 = 12;
/// How many nodes that are met in an interval are told of by rumors, at most and at least. If there are more, rounds
/// tell of the others.
const WAVE: (u32, u32) = (16, 8);
/// How many nodes hear of those by rumors, all in all. So a rumor of each newcomer costs a large cluster no more than a
/// small one.
const HEARERS: u32 = 4096;
/// For how many intervals an owner stays hot at most, if there is no room to tell its news.
const HOT: u32 = 4;

impl Gossiper {
    /// Borrows what rumor mongering may change.
    pub(super) fn rumor_handler(&mut self) -> RumorHandler<'_> {
        RumorHandler {
            config: &self.config,
            cluster: &self.cluster,
            contacts: &self.contacts,
            detector: &self.detector,
            round_trips: &self.round_trips,
            routes: Routes {
                now: self.clock.now,
                config: &self.config,
                cluster: &self.cluster,
                contacts: &self.contacts,
                displaced: &self.displaced,
                paths: &self.paths,
            },
            rules: Rules {
                now: self.clock.now,
                config: &self.config,
                cluster: &self.cluster,
                contacts: &self.contacts,
                detector: &self.detector,
            },
            is_settled: self.is_settled,
            met: &mut self.clock.met,
            rumors: &mut self.rumors,
            proofs: &mut self.proofs,
            rng: &mut self.rng,
            outbox: &mut self.outbox,
        }
    }

    /// `sender` tells a rumor. This node takes what it brings, and asks for what it offers and is missing here.
    pub(super) fn receive_rumor(&mut self, received: &Received, rumor: &Rumor) {
        let &Received { now, from, sender, exchange: number, .. } = received;
        self.hear(now, sender);
        self.hear_evidence(now, sender.id, &rumor.evidence);
        self.hear_lines(now, &rumor.lines);
        let line_of =
            |delta: &Delta| DigestEntry { id: delta.owner, generation: delta.generation, max: delta.through };
        let brought: Vec<DigestEntry> = rumor.deltas.iter().map(line_of).collect();
        let known = |line: &&DigestEntry| self.cluster.compare(line).is_ge();
        let mut knew: Vec<DigestEntry> = brought.iter().filter(known).copied().collect();
        self.expect_strangers(now, &rumor.deltas, &[], !self.is_settled);
        self.apply(now, sender.id, Way::Rumor, &rumor.deltas);
        let own = DigestEntry { id: sender.id, generation: sender.head.generation, max: sender.max };
        let offered: Vec<DigestEntry> = rumor.lines.iter().chain(&brought).chain([&own]).copied().collect();
        // A node that knew everything says so with digest entries alone.
        let is_feedback = rumor.deltas.is_empty() && !rumor.wants_feedback;
        self.rumor_handler().note_knower(sender.id, &offered, if is_feedback { &rumor.lines } else { &[] });
        let known = self.cluster.endpoint(sender.id).is_some_and(|endpoint| endpoint.address() == from);
        let is_there = known || self.proofs.is_proved(from, now.moment);
        let subject = if rumor.is_of_topics { Subject::Topics } else { Subject::State };
        self.rumor_handler().ask_for_offered(
            now,
            subject,
            Offerer { address: from, number, is_there },
            &offered,
        );
        knew.truncate(most_lines(self.config.datagram));
        let of_lines: usize = knew.iter().map(size::line).sum();
        let answers = rumor.wants_feedback && !knew.is_empty();
        let answers = answers && {
            let budget = self.rumors.about(subject).answers();
            budget.pays(now.moment, size::GREETING + of_lines)
        };
        if answers {
            let rumor = Rumor { lines: knew, ..Rumor::default() };
            self.transmit(from, 0, Body::Rumor(rumor));
        }
    }

    /// `sender` asks for what it lacks above `lines`. The `number` is that of an offer to its address, which shows that
    /// it is there.
    pub(super) fn receive_ask(&mut self, received: &Received, lines: &[DigestEntry]) {
        let &Received { now, from, sender, exchange: number, .. } = received;
        self.proofs.check_number(from, number, now.moment);
        self.hear(now, sender);
        self.hear_lines(now, lines);
        let allowed = self.allowance(received);
        let datagram = self.routes().room_to(Some(sender.id));
        let room = room_for(datagram.min(allowed));
        let (news, _) = digest::news(&self.cluster, lines, now.moment, room, datagram);
        if news == News::default() {
            return;
        }
        let deltas: usize = news.deltas.iter().map(size::delta).sum();
        let mut entries = news.deltas.iter().flat_map(|delta| &delta.entries).peekable();
        let published = entries.peek().is_some() && entries.all(|(key, _)| key.is_of_topics());
        let subject = if published { Subject::Topics } else { Subject::State };
        if !self.rumors.about(subject).answers().pays(now.moment, size::GREETING + deltas) {
            return self.drop_for("rumor_budget");
        }
        self.note_told(now, sender.id, &news.deltas);
        for delta in &news.deltas {
            self.rumors.knows(delta.owner, sender.id);
        }
        self.transmit(from, number, Body::Ack2(news));
    }
}

impl Stop {
    fn number(self) -> u32 {
        match self {
            Self::Counter(k) | Self::Coin(k) => k,
        }
    }

    /// Whether a node loses interest, after `count` sends that count.
    fn is_reached(self, count: u32, rng: &mut Rng) -> bool {
        match self {
            Self::Counter(k) => count >= k,
            Self::Coin(k) => rng.chance(1, k as usize),
        }
    }
}

/// How many digest entries fit a datagram of `datagram` bytes, however long they are.
fn most_lines(datagram: usize) -> usize {
    room_for(datagram) / size::LONGEST_LINE
}

/// The room for digest entries and deltas in a message of `len` bytes.
fn room_for(len: usize) -> usize {
    len.saturating_sub(size::GREETING + 3 * size::LIST + 2 * size::SECTION)
}

/// Decides which updates become rumors, sends them, and requests the ones that others offer.
pub(super) struct RumorHandler<'a> {
    config: &'a Config,
    cluster: &'a Cluster,
    contacts: &'a Contacts,
    detector: &'a Detector,
    round_trips: &'a RoundTrips,
    routes: Routes<'a>,
    rules: Rules<'a>,
    is_settled: bool,
    met: &'a mut NodesMet,
    rumors: &'a mut Rumors,
    proofs: &'a mut Proofs,
    rng: &'a mut Rng,
    outbox: &'a mut Outbox,
}

impl RumorHandler<'_> {
    /// There is news of an owner that was at `before` here, and the node `from` has it, too. A node that has not caught
    /// up with the cluster yet passes on only news that it got as a rumor. All else that it learns is news to no other
    /// node.
    pub(super) fn heat(&mut self, now: Time, before: &DigestEntry, from: NodeId) {
        let line = self.cluster.line(before.id);
        let is_rumor = self.rumors.is_wanted(line.id);
        self.rumors.learned(&line, now.moment);
        let is_own = line.id == self.cluster.me();
        self.met.this_round += u32::from(before.known().is_none());
        // Under strain, what came by a round or a stream goes on by rounds.
        let passes_all = self.is_settled && self.detector.strain.halved() == 0;
        if self.config.mongering == RumorSpread::Off || !(passes_all || is_rumor || is_own) {
            return;
        }
        // Many that come at once are news in most exchanges. So rounds tell of all of them together.
        if !is_own
            && before.known().is_none()
            && self.met.this_round.max(self.met.last_round) > self.detector.strain.of(self.wave())
        {
            return;
        }
        let since = if before.generation == line.generation { before.max } else { Version(0) };
        let subject = self.subject_of(before, since);
        let relay = self.relay();
        let wait = if is_own { self.config.hold } else { self.rng.part_of(relay) };
        let due = (now.moment + wait).max(self.rumors.about(subject).free_at(relay));
        self.rumors.heat(subject, line.id, since, Some(from).filter(|_| !is_own), now.moment, due);
    }

    /// How many new nodes are told of by rumors in an interval.
    fn wave(&self) -> u32 {
        let nodes = u32::try_from(self.cluster.endpoints().len()).unwrap_or(u32::MAX);
        (HEARERS / nodes.max(1)).clamp(WAVE.1, WAVE.0)
    }

    /// What the news is about that came after `before`, which is above version `since`.
    fn subject_of(&self, before: &DigestEntry, since: Version) -> Subject {
        let known = self.cluster.endpoint(before.id);
        let goes_on = known.filter(|known| known.generation() == before.generation);
        // What a publisher wrote may be gone already, since it uses its slots again. An update without entries can wait.
        let published =
            goes_on.is_some_and(|known| known.replica().news_since(since).all(|(key, _)| key.is_of_topics()));
        if published && !flaw!(OneBudget) { Subject::Topics } else { Subject::State }
    }

    /// How long relays wait for more news. With random rumors, all nodes wait as long as each other, as in the cycles
    /// of Demers et al.
    fn relay(&self) -> Duration {
        match self.config.mongering {
            RumorSpread::Random { .. } => self.config.hold.max(RELAY),
            RumorSpread::Ring { .. } | RumorSpread::Off => RELAY,
        }
    }

    /// If it is time: tells what is hot, and asks again for news that was offered and did not come.
    pub(super) fn spread_rumors(&mut self, now: Time) {
        self.ask_again(now);
        self.spread(now, Subject::State);
        self.spread(now, Subject::Topics);
    }

    fn spread(&mut self, now: Time, subject: Subject) {
        let behind = now.moment.since(self.rumors.about(subject).due());
        if self.rumors.about(subject).due() > now.moment {
            return;
        }
        self.rumors.expire(now.moment - HOT * self.config.interval);
        let next = now.moment + self.config.hold.max(RELAY);
        let interval = self.config.interval;
        let lane = self.rumors.about(subject);
        let free_at = lane.offers().free_at();
        if free_at > now.moment {
            return lane.tell_at(free_at);
        }
        // Long links delay news anyhow. So it may wait for as long as one of them takes.
        let link = self.round_trips.smoothed().unwrap_or_default() / 2;
        lane.tell(now.moment, link.max(LONGEST_RELAY));
        // A busy machine is late with everything. It is less so if more is told at a time.
        lane.slow_down(BUSY * behind, interval);
        lane.tell_at(next);
        match self.config.mongering {
            RumorSpread::Off => {}
            // An offer and a request take a round trip more. On long links, messages are told without them.
            RumorSpread::Ring { .. } if subject == Subject::Topics && link > LONGEST_RELAY => {
                self.offer_along_the_ring(now, subject, usize::MAX);
            }
            RumorSpread::Ring { eager } => self.offer_along_the_ring(now, subject, eager),
            RumorSpread::Random { partners, feedback, stop } => {
                self.push_at_random(now, subject, partners, feedback, stop);
            }
        }
    }

    /// Digest entries of hot owners, as nodes have them that have not heard the news. The owners that became hot first
    /// come first. There are as many as fit a datagram.
    fn hot_lines(&mut self, subject: Subject) -> Vec<DigestEntry> {
        let mut hot: Vec<_> =
            self.rumors.about(subject).hot().iter().map(|(&id, hot)| (hot.born, id, hot.since)).collect();
        hot.sort_unstable();
        let behind = |(_, id, since)| match since {
            Version(0) => DigestEntry::unknown(id),
            max => DigestEntry { max, ..self.cluster.line(id) },
        };
        hot.into_iter().take(most_lines(self.config.datagram)).map(behind).collect()
    }

    fn offer_along_the_ring(&mut self, now: Time, subject: Subject, eager: usize) {
        let lines = self.hot_lines(subject);
        for (nth, target) in self.offered_to().into_iter().rev().enumerate() {
            let is_told = |line: &&DigestEntry| {
                let known = self.rumors.hot(line.id).is_some_and(|hot| hot.knowers.contains(&target));
                line.id != target && !known
            };
            let told: Vec<DigestEntry> = lines.iter().filter(is_told).copied().collect();
            if !told.is_empty() {
                let is_first =
                    told.iter().all(|line| self.rumors.hot(line.id).is_some_and(|hot| hot.pushes == 0));
                let rumor = if nth < eager && is_first { self.carry(now, &told) } else { self.offer(told) };
                self.tell_rumor(now, target, subject, rumor);
            }
        }
        // Where many messages are lost, offers are lost, too.
        let again = self.detector.probe_loss.is_lossy();
        for line in &lines {
            let Some(hot) = self.rumors.hot_mut(line.id) else { continue };
            hot.pushes += 1;
            if !again || hot.pushes > 1 {
                self.rumors.cool(line.id);
            }
        }
        let next = now.moment + 2 * self.wait_for_what_was_offered();
        self.rumors.about(subject).tell_at(next);
    }

    /// The nodes to which this one offers news, the nearest first.
    pub(super) fn offered_to(&mut self) -> Vec<NodeId> {
        if self.contacts.has_neighbours() {
            let mut neighbours = self.routes.partners().into_owned();
            self.rng.shuffle(&mut neighbours);
            neighbours.truncate(usize::BITS as usize / 2);
            return neighbours;
        }
        // A suspected node would most likely not pass the rumor on. If it runs, the probes bring it up to date.
        let rules = self.rules;
        ring::around(self.cluster.endpoints().ids(), self.cluster.me(), |id| rules.is_unsuspected(id))
    }

    /// A rumor that offers what this node has of the owners in `lines`. It need not list this node's own state, since
    /// the message's sender tells its version.
    fn offer(&self, lines: Vec<DigestEntry>) -> Rumor {
        let others = lines.into_iter().filter(|line| line.id != self.cluster.me());
        Rumor { lines: others.map(|line| self.cluster.line(line.id)).collect(), ..Rumor::default() }
    }

    /// A rumor that brings what a node at `lines` lacks, and offers what it has no room for.
    fn carry(&self, now: Time, lines: &[DigestEntry]) -> Rumor {
        let of_lines: usize = lines.iter().map(|line| size::line(&self.cluster.line(line.id))).sum();
        let room = room_for(self.config.datagram).saturating_sub(of_lines);
        let (News { deltas, .. }, left) =
            digest::news(self.cluster, lines, now.moment, room, self.config.datagram);
        Rumor { deltas, ..self.offer(left) }
    }

    fn push_at_random(&mut self, now: Time, subject: Subject, partners: usize, feedback: bool, stop: Stop) {
        let lines = self.hot_lines(subject);
        let live = self.routes.partners().into_owned();
        let most = 4 * (usize::BITS - live.len().leading_zeros()) + stop.number();
        for _ in 0..partners.min(live.len()) {
            let Some(&target) = self.rng.pick(&live) else { break };
            let told: Vec<DigestEntry> = lines.iter().filter(|line| line.id != target).copied().collect();
            if !told.is_empty() {
                let rumor = Rumor { wants_feedback: feedback, ..self.carry(now, &told) };
                self.tell_rumor(now, target, subject, rumor);
            }
            for line in &lines {
                let Some(hot) = self.rumors.hot_mut(line.id) else { continue };
                hot.pushes += 1;
                if (!feedback && stop.is_reached(hot.pushes, self.rng)) || hot.pushes > most {
                    self.rumors.cool(line.id);
                }
            }
        }
        if live.is_empty() {
            lines.iter().for_each(|line| self.rumors.cool(line.id));
        }
    }

    pub(super) fn tell_rumor(&mut self, now: Time, to: NodeId, subject: Subject, mut rumor: Rumor) {
        rumor.is_of_topics = subject == Subject::Topics;
        let Some(address) = self.routes.address_of(to) else { return };
        let lines: usize = rumor.lines.iter().map(size::line).sum();
        let deltas: usize = rumor.deltas.iter().map(size::delta).sum();
        let evidence: usize = rumor.evidence.iter().map(size::evidence).sum();
        self.rumors.about(subject).offers().spend(now.moment, size::GREETING + evidence + lines + deltas);
        let number = self.proofs.number(address, now.moment);
        self.outbox.send(self.cluster, address, number, Body::Rumor(rumor));
    }

    /// `who` is at `lines`. It need not be told hot news that it has already. It had the news of the owners in `knew`
    /// before this node told it.
    fn note_knower(&mut self, who: NodeId, lines: &[DigestEntry], knew: &[DigestEntry]) {
        for line in lines {
            if self.rumors.hot(line.id).is_some() && self.cluster.compare(line).is_le() {
                self.rumors.knows(line.id, who);
            }
        }
        for line in knew {
            let Some(hot) = self.rumors.hot_mut(line.id) else { continue };
            if self.cluster.compare(line).is_gt() {
                continue;
            }
            hot.misses += 1;
            let misses = hot.misses;
            if let RumorSpread::Random { feedback: true, stop, .. } = self.config.mongering
                && stop.is_reached(misses, self.rng)
            {
                self.rumors.cool(line.id);
            }
        }
    }

    /// Asks for offered news that is missing here, unless another node was asked just now.
    fn ask_for_offered(&mut self, now: Time, subject: Subject, from: Offerer, offered: &[DigestEntry]) {
        let next = now.moment + self.wait_for_what_was_offered();
        let mut ids = Vec::new();
        for line in offered {
            let is_lacking = line.id != self.cluster.me()
                && self.cluster.compare(line).is_lt()
                && bounds::is_believable_line(now.wall, line);
            if is_lacking && self.rumors.want(subject, line, from, next) {
                ids.push(line.id);
            }
        }
        if !ids.is_empty() {
            self.send_ask(now, subject, from, &ids);
        }
    }

    fn send_ask(&mut self, now: Time, subject: Subject, to: Offerer, ids: &[NodeId]) {
        for ids in ids.chunks(most_lines(self.config.datagram)) {
            // What is not asked for now is asked for later.
            if self.rumors.about(subject).answers().free_at() > now.moment {
                return;
            }
            let lines: Vec<_> = ids.iter().map(|&id| self.cluster.line(id)).collect();
            let of_lines: usize = lines.iter().map(size::line).sum();
            self.rumors.about(subject).answers().spend(now.moment, size::GREETING + of_lines);
            self.outbox.send(self.cluster, to.address, to.number, Body::Ask(lines));
        }
    }

    fn wait_for_what_was_offered(&self) -> Duration {
        self.round_trips.smoothed().map_or(FIRST_WAIT, |round_trip| (2 * round_trip).max(LEAST_WAIT))
    }

    /// Asks other nodes for news that was offered and did not come. News that was asked for often enough is left to the
    /// rounds.
    fn ask_again(&mut self, now: Time) {
        if self.rumors.len().1 == 0 {
            return;
        }
        let wait = self.wait_for_what_was_offered();
        for ((to, subject), ids) in self.rumors.asks(now.moment, wait, ASKS) {
            self.send_ask(now, subject, to, &ids);
        }
    }
}
