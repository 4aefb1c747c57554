//! What each kind of message does.

use std::cmp::Ordering;
use std::net::SocketAddr;

use super::learn::Brought;
use super::{Budget, Gossiper};
use crate::programs::query::Way;
use crate::protocol::digest::{self, Answer, Room};
use crate::protocol::peers::pending::Exchange;
use crate::protocol::transfer::streams::Scope;
use crate::state::phi::LEAST_APART;
use crate::types::bounds;
use crate::types::config::Mode;
use crate::types::delta::Delta;
use crate::types::digest_entry::DigestEntry;
use crate::types::name::NodeId;
use crate::types::summary::Summary;
use crate::types::time::Time;
use crate::wire::message::{Ack, Body, Message, News, Push, Refusal, Sender, Syn};
use crate::wire::size;
use crate::wire::transport::{Peer, Received, Rejected};

impl Gossiper {
    /// Takes `message`, which came from `peer`. Answers to it go there, and nowhere else.
    ///
    /// # Errors
    /// The message was refused as a whole. Nothing has changed, and the message was counted.
    pub fn handle_message(&mut self, now: Time, peer: Peer, message: Message) -> Result<(), Rejected> {
        self.enter(now);
        let refused = match peer {
            Peer::Datagram { from, len } => {
                let Message { sender, exchange, body } = message;
                let taken = self.receive(&Received { now, from, len, sender, exchange }, body);
                self.name_checker().look_into_claims(now, from);
                taken
            }
            Peer::Stream { stream, len } => self.receive_frame(now, stream, len, message),
        };
        if let Err(rejected) = refused {
            self.drop_for(rejected.reason());
        }
        self.join().check_join_targets();
        self.settle(now);
        refused
    }

    fn receive(&mut self, received: &Received, body: Body) -> Result<(), Rejected> {
        // A node answers these even before its own life begins.
        if let Body::Who(instance) = body {
            return self.name_checker().receive_who(received, instance);
        }
        if let Body::Namesake(namesake) = body {
            return self.name_checker().receive_namesake(received, namesake);
        }
        if let Body::Check(_) = body {
            return self.receive_check(received);
        }
        if !self.is_present() {
            return Err(Rejected::Absent);
        }
        if received.sender.id == self.cluster.me() {
            // The refusal may come from another process of this name. Its clock counts all the same.
            if let Body::Refusal(refusal) = body {
                return self.receive_refusal(received, refusal);
            }
            return Err(self.meet_own_name(received, &body));
        }
        self.receive_from_other(received, body)
    }

    fn receive_from_other(&mut self, received: &Received, body: Body) -> Result<(), Rejected> {
        let &Received { now, from, sender, .. } = received;
        let answered = self.exchanges.get(received.exchange).filter(|_| matches!(body, Body::Ack(_)));
        self.backlog.check(now.moment, answered, &self.config)?;
        let quarters = quarters(&body);
        if quarters > 0 && !self.proofs.spend(from, quarters, now.moment) {
            return Err(Rejected::Flood);
        }
        if !bounds::is_believable(now.wall, sender.head, sender.max) {
            self.refuse_if_beyond_belief(received, &body);
            return Err(Rejected::Unbelievable);
        }
        self.addresses().see_at(sender, from);
        self.detection(now).hear_any();
        match body {
            Body::Syn(syn) => self.receive_syn(received, &syn),
            Body::Ack(mut ack) => self.receive_ack(received, &mut ack)?,
            Body::Ack2(news) => self.receive_ack2(received, &news),
            Body::Push(push) => self.receive_push(received, &push),
            Body::Rumor(rumor) => self.receive_rumor(received, &rumor),
            Body::Ask(lines) => self.receive_ask(received, &lines),
            Body::Refusal(refusal) => self.receive_refusal(received, refusal)?,
            Body::Help(evidence) => self.receive_help(received, evidence),
            Body::Report(evidence) => self.receive_report(received, evidence),
            Body::FetchPieces(fetch) => self.receive_fetch_pieces(received, fetch)?,
            Body::Piece(piece) => self.receive_piece(received, &piece)?,
            Body::Reply(_) | Body::Receipt(_) => self.receive_for_programs(received, body)?,
            Body::Fetch(_) | Body::Who(_) | Body::Namesake(_) => return Err(Rejected::Unsolicited),
            Body::Check(_) | Body::Seen(_) => return Err(Rejected::Unsolicited),
        }
        self.compare_with_owner(now, line_of(sender));
        Ok(())
    }

    /// Refuses a SYN whose generation no node can have by now, and names this node's clock. Returns whether it did.
    fn refuse_if_beyond_belief(&mut self, received: &Received, body: &Body) -> bool {
        let &Received { now, from, sender, exchange, .. } = received;
        let refuses =
            matches!(body, Body::Syn(_)) && sender.head.generation > bounds::highest_generation(now.wall);
        if refuses {
            let others = self.partner_chooser().some_live_addresses(3);
            self.transmit(from, exchange, Body::Refusal(Refusal { clock: now.wall, others }));
        }
        refuses
    }

    /// A message came in this node's own name. Either this node sent it to a seed's address that is its own, or another
    /// process has the name.
    fn meet_own_name(&mut self, received: &Received, body: &Body) -> Rejected {
        let &Received { now, from, .. } = received;
        let Some(exchange) = self.exchanges.end(received.exchange) else {
            if !self.proofs.spend(from, 4, now.moment) {
                return Rejected::Flood;
            }
            // One of the two, not both: together they might exceed what an address gets before it has shown that it is
            // there.
            if !self.refuse_if_beyond_belief(received, body) {
                self.name_checker().look_for_namesake(now, from);
            }
            return Rejected::OwnName;
        };
        self.contacts.shun(exchange.to, now.moment + 30 * self.config.interval);
        // This node has the address now, so the node that was expected there did not answer.
        self.fail_probe(now, &exchange);
        Rejected::Echo
    }

    /// How many bytes an answer to `received` may have.
    pub(super) fn allowance(&self, received: &Received) -> usize {
        self.proofs.allowance(received.from, received.len, received.now.moment)
    }

    fn receive_syn(&mut self, received: &Received, syn: &Syn) {
        let &Received { now, from, sender, exchange, .. } = received;
        if let Some(cookie) = syn.cookie {
            self.proofs.check(from, cookie, now.moment);
        }
        self.hear(now, sender);
        self.hear_heads(now, &syn.heads);
        self.hear_evidence(now, sender.id, &syn.evidence);
        self.hear_lines(now, &syn.lines);
        let window = syn.window.iter().flat_map(|window| &window.lines);
        self.staleness_tracker().compare_with_peer(now, sender.id, window.chain(&syn.lines));
        self.on_reported_rejections(now, &syn.rejected);
        self.compare_summaries(sender.id, syn.summary);
        if !syn.sketch.is_empty() {
            self.keep_sketch();
        }
        // A partner that relays heartbeats waits for some, too.
        let is_idle = syn.summary == self.cluster.summary() && syn.heads.is_empty();
        let mut signs =
            if is_idle { self.signs_for_equal(now, sender) } else { self.signs(now, Some(sender)) };
        signs.evidence.splice(..0, self.rules(now.moment).missed(&syn.unreachable));
        let is_proved = self.proofs.is_proved(from, now.moment);
        let is_peer = is_proved && self.routes().is_live_at(sender.id, from);
        if is_peer {
            signs.share = self.flow.share_with(syn.share, now.moment);
        }
        let line = line_of(sender);
        let datagram = self.routes().room_to(Some(sender.id));
        let allowed = if is_proved { usize::MAX } else { self.allowance(received) };
        // A node that knows no other one and was never answered cannot tell two cases apart: no node runs, or none
        // believes its generation (G3).
        let is_alone = self.cluster.live().is_empty() && !self.is_accepted();
        // This node may have to ask the sender in turn. Both messages together must not exceed the allowance.
        let asks = syn.is_pull || is_alone;
        let room = datagram.min(if asks { allowed - allowed / 3 } else { allowed });
        let before = if is_proved { self.budget.parts } else { 0 };
        let (outdated, remaining) = self.gaps().outdated_to_report(now.moment, room);
        let sizes = Room { ack: remaining, datagram, before };
        let Answer { before, mut ack, is_behind, is_cut, is_late } =
            digest::ack(&self.cluster, &line, syn, signs, &mut self.rng, now.moment, sizes);
        if (is_cut || !ack.large.is_empty()) && room < datagram {
            ack.cookie = Some(self.proofs.cookie(from, now.moment));
        }
        // The room kept for the greeting is an upper bound that leaves enough for this section.
        ack.newcomer = self.join().newcomer_section(now);
        ack.outdated = outdated;
        if is_peer {
            self.flow.told(sender.id, is_late);
        }
        self.note_told(now, sender.id, &ack.deltas);
        self.budget.parts -= before.len();
        before.into_iter().for_each(|news| self.transmit(from, exchange, Body::Ack2(news)));
        self.transmit(from, exchange, Body::Ack(ack));
        let is_new = || self.cluster.line(sender.id).generation < sender.head.generation;
        let pulls = syn.is_pull && (is_new() || self.config.mode == Mode::Push);
        if is_behind && (pulls || is_alone) {
            self.repair(now, from, sender.id, datagram.min(allowed / 3));
        }
    }

    /// Whether this node has forgotten the node that `line` is of, and `line` does not show that it is back.
    pub(super) fn has_forgotten(&self, line: &DigestEntry) -> bool {
        self.cluster.certificates().get(line.id).is_some() && self.cluster.compare(line) == Ordering::Greater
    }

    /// Compares the summary of `id` with this node's. Returns whether both nodes hold the same.
    fn compare_summaries(&mut self, id: NodeId, theirs: Summary) -> bool {
        let equal = theirs == self.cluster.summary();
        self.cluster.compared(id, equal);
        self.is_settled |= equal;
        equal
    }

    /// Pulls, beside the rounds, state that a message showed to be missing here and did not bring.
    fn repair(&mut self, now: Time, from: SocketAddr, id: NodeId, room: usize) {
        if self.budget.repairs == 0 || room < size::GREETING {
            return;
        }
        self.budget.repairs -= 1;
        self.clock.repaired += 1;
        // If `from` is not the known address of `id`, a missing answer does not make `id` suspected.
        let known = self.cluster.endpoint(id).filter(|known| known.address() == from);
        let with = known.map(|_| id);
        self.ask(now, from, with, None, room);
    }

    fn receive_push(&mut self, received: &Received, push: &Push) {
        let &Received { now, from, sender, .. } = received;
        self.hear(now, sender);
        self.hear_heads(now, &push.heads);
        self.hear_evidence(now, sender.id, &push.evidence);
        self.hear_lines(now, &push.lines);
        self.expect_strangers(now, &push.deltas, &[], !self.is_settled);
        let Brought { gap, .. } = self.apply(now, sender.id, Way::Round, &push.deltas);
        let is_proved = self.proofs.is_proved(from, now.moment);
        let own = line_of(sender);
        let allowed = self.config.datagram.min(self.allowance(received));
        let is_outdone = self.cluster.line(sender.id).generation > own.generation || self.has_forgotten(&own);
        if is_outdone && self.budget.repairs > 0 && allowed >= size::GREETING {
            // If no node knows that the sender is here, no other one tells it of the later life of its name.
            self.budget.repairs -= 1;
            self.push(now, from, Some(sender), allowed);
        }
        let shown = push.window.iter().flat_map(|window| &window.lines).chain(&push.lines).chain([&own]);
        let is_large = |line: &DigestEntry| push.large.iter().any(|large| large.id == line.id);
        let lacks = |line: &&DigestEntry| {
            let is_mine =
                line.id == self.cluster.me() || self.streams.is_futile((line.id, Scope::Owner), now.moment);
            !is_mine && self.cluster.compare(line) == Ordering::Less && !(is_proved && is_large(line))
        };
        let lacking: Vec<DigestEntry> = shown.filter(lacks).copied().collect();
        self.staleness_tracker().compare_with_peer(now, sender.id, &lacking);
        self.compare_summaries(sender.id, push.summary);
        if gap || !lacking.is_empty() {
            lacking.iter().for_each(|line| self.ask_later(line));
            self.repair(now, from, sender.id, if is_outdone { 0 } else { allowed });
        } else if self.config.mode == Mode::Push {
            self.clock.caught_up = now.moment;
        }
        if is_proved {
            self.transfers().fetch(now, from, sender.id, &push.large, false);
        }
    }

    fn receive_ack(&mut self, received: &Received, ack: &mut Ack) -> Result<(), Rejected> {
        let &Received { now, sender, .. } = received;
        let ended = self.exchanges.end(received.exchange);
        assert!(!flaw!(Fatal) || ended.is_some(), "an answer to nothing that was asked");
        let exchange = ended.ok_or(Rejected::Unsolicited)?;
        ack.lines.extend(digest::missing(&self.cluster, exchange.summary, ack));
        // A node that knows the number got what was sent to that address, even if it answers from another one.
        self.proofs.prove(exchange.to, now.moment);
        self.contacts.meet(exchange.to, sender.id);
        self.owner.hear_acceptance(exchange.generation);
        self.answered(now, sender.id, &exchange);
        self.hear(now, sender);
        self.hear_heads(now, &ack.heads);
        if let Some(beats) = ack.beats.as_ref().filter(|_| ack.summary == self.cluster.summary()) {
            self.hear_beats(now, beats);
        }
        self.hear_evidence(now, sender.id, &ack.evidence);
        self.hear_lines(now, &ack.lines);
        self.staleness_tracker().compare_with_peer(now, sender.id, ack.lines.iter().chain(&ack.large));
        self.flow.hear_share(ack.share, now.moment);
        let besides = self.explain(&exchange, &line_of(sender), ack);
        self.is_settled |= !self.wide;
        let needs_everything = self.join().on_join_answer(now, sender, &exchange, ack);
        self.rejections.on_owner_answer(&line_of(sender));
        if !self.wide {
            self.sketched = 0;
        }
        if self.config.mode == Mode::PushPull || self.farewell.is_some() {
            // The deltas may show that the sender lacks something, too: what was written since, or of a forgotten node.
            let told: Vec<_> = ack.deltas.iter().map(Delta::line).collect();
            let lines = [ack.lines.as_slice(), &besides, &told].concat();
            self.end_exchange(received, &lines);
        }
        self.expect_strangers(now, &ack.deltas, &ack.lines, ack.has_much);
        let Brought { gap, .. } = self.apply(now, sender.id, Way::Round, &ack.deltas);
        self.staleness_tracker().on_reported_outdated(now, &ack.outdated);
        for line in ack.lines.iter().chain([&line_of(sender)]) {
            self.ask_later(line);
        }
        self.departure().hear_confirmation(&line_of(sender), &exchange, ack);
        let large = self.gaps().large_or_rejected(ack);
        let fetches =
            self.transfers().fetch(now, exchange.to, sender.id, &large, ack.has_much || needs_everything);
        // Of several datagrams, the last may come first. In the modes push and pull, it may take many rounds until this
        // node asks there again.
        let is_left = |line: &DigestEntry| self.cluster.compare(line) == Ordering::Less;
        let lacks = gap || ack.lines.iter().any(is_left);
        if !lacks && !self.wide && !ack.has_much {
            self.clock.caught_up = now.moment;
        }
        let is_cut = self.wide || self.config.mode != Mode::PushPull && lacks;
        let has_more = ack.cookie.is_some() || (is_cut && !ack.deltas.is_empty() && !fetches);
        if has_more && self.budget.repeats > 0 {
            self.budget.repeats -= 1;
            self.ask(now, exchange.to, exchange.with, ack.cookie, self.routes().room_to(exchange.with));
        }
        Ok(())
    }

    fn receive_ack2(&mut self, received: &Received, news: &News) {
        let &Received { now, from, sender, exchange, .. } = received;
        self.hear(now, sender);
        let owner = news.deltas.first().map(|delta| delta.owner);
        let is_offered = owner.is_some_and(|id| self.rumors.is_offered(id, exchange));
        self.expect_strangers(now, &news.deltas, &[], !self.is_settled);
        let way = if is_offered { Way::Rumor } else { Way::Round };
        self.apply(now, sender.id, way, &news.deltas);
        news.large.iter().for_each(|line| self.rumors.forget(line.id));
        if self.proofs.is_proved(from, now.moment) {
            let has_much = news.has_much
                && self.routes().is_live_at(sender.id, from)
                && self.proofs.spend(from, 4, now.moment);
            self.transfers().fetch(now, from, sender.id, &news.large, has_much);
        } else if self.budget.repairs > 0
            && news.large.iter().any(|line| self.transfers().wants(now, line))
            && self.proofs.spend(from, 4, now.moment)
        {
            // The answer to this repair will show that the sender is at its address. The repair is charged like a
            // question of the sender's own.
            let allowed = self.allowance(received);
            self.repair(now, from, sender.id, self.config.datagram.min(allowed));
        }
    }

    /// Notes that `id` is sent `deltas`. If it lacks the same next time, they did not arrive.
    pub(super) fn note_told(&mut self, now: Time, id: NodeId, deltas: &[Delta]) {
        let apart = self.round_trips.smoothed().unwrap_or_default() * 2;
        self.paths.tell(id, deltas, now.moment, apart.max(LEAST_APART / 5));
    }

    /// Finds out whether both nodes hold the same once all that `ack` names is settled. If not, the next SYN has to go
    /// deeper. Returns digest entries of what the responder lacks besides.
    fn explain(&mut self, exchange: &Exchange, sender: &DigestEntry, ack: &Ack) -> Vec<DigestEntry> {
        let equal = self.compare_summaries(sender.id, ack.summary);
        // It is as good if the summary equals that of this node's SYN. What changed since is young, and is listed next
        // time.
        if equal || ack.summary == exchange.summary {
            self.wide = false;
            return Vec::new();
        }
        let listed = exchange.listed.filter(|_| self.config.mode == Mode::PushPull);
        let besides = digest::besides(&self.cluster, sender, ack, listed);
        self.wide = besides.is_none();
        besides.unwrap_or_default()
    }

    /// Sends what the responder lacks, which is at `lines`.
    fn end_exchange(&mut self, received: &Received, lines: &[DigestEntry]) {
        let &Received { now, from: to, sender: Sender { id: with, .. }, exchange, .. } = received;
        if lines.is_empty() {
            return self.flow.told(with, false); // As mostly: both hold the same.
        }
        // The node that is to confirm the departure of this one gets all that it lacks.
        let confirms = self.farewell.as_ref().is_some_and(|farewell| farewell.is_nearest(with));
        let parts = if confirms { Budget::OF_A_ROUND.parts } else { self.budget.parts };
        let more = if self.proofs.is_proved(to, now.moment) { parts } else { 0 };
        let room = self.routes().room_to(Some(with));
        let (all, is_late) = digest::ack2s(&self.cluster, lines, now.moment, room, 1 + more);
        all.last().into_iter().for_each(|news| self.note_told(now, with, &news.deltas));
        self.flow.told(with, is_late);
        self.budget.parts = self.budget.parts.saturating_sub(all.len().saturating_sub(1));
        all.into_iter().for_each(|news| self.transmit(to, exchange, Body::Ack2(news)));
    }

    fn receive_refusal(&mut self, received: &Received, refusal: Refusal) -> Result<(), Rejected> {
        let now = received.now;
        let exchange = self.exchanges.end(received.exchange).ok_or(Rejected::Unsolicited)?;
        self.contacts.remember(self.routes().others(refusal.others));
        // Two nodes have to agree on it, or all that can be asked if there are fewer.
        let enough =
            self.contacts.neighbour_count().unwrap_or_else(|| self.routes().askable(exchange.to)).min(2);
        let own = self.cluster.own().generation();
        if exchange.generation != own {
            return Ok(());
        }
        let believable = self.owner.hear_refusal(exchange.to, refusal.clock, enough, own, now);
        self.take_generation(now, believable);
        Ok(())
    }

    /// Lists an owner in the next exchange, if `theirs` shows that there is more of it than came.
    pub(super) fn ask_later(&mut self, theirs: &DigestEntry) {
        if self.cluster.compare(theirs) != Ordering::Less || theirs.id == self.cluster.me() {
            return;
        }
        match self.cluster.line(theirs.id).known() {
            Some((_, max)) => self.cluster.touch(theirs.id, max),
            None => self.wide = true,
        }
    }
}

/// What a message takes from the budget of its sender's address, in quarters. Answers cost nothing. Otherwise a stranger
/// could use up the budget of a node by speaking in its name.
fn quarters(body: &Body) -> u32 {
    match body {
        Body::Syn(_) | Body::Push(_) | Body::Help(_) => 4,
        Body::FetchPieces(_) | Body::Rumor(_) | Body::Ask(_) => 1,
        Body::Ack(_) | Body::Ack2(_) | Body::Refusal(_) | Body::Report(_) | Body::Piece(_) => 0,
        Body::Reply(_) | Body::Receipt(_) => 0,
        Body::Fetch(_) | Body::Who(_) | Body::Namesake(_) => 4,
        Body::Check(_) | Body::Seen(_) => 4,
    }
}

pub(super) fn line_of(sender: Sender) -> DigestEntry {
    DigestEntry { id: sender.id, generation: sender.head.generation, max: sender.max }
}
