//! What each kind of message does.

use std::cmp::Ordering;
use std::net::SocketAddr;

use super::merge::MergeSummary;
use super::{Gossiper, RoundBudget};
use crate::programs::query::ArrivalPath;
use crate::protocol::digest::{self, AckLimits, SynResponse};
use crate::protocol::peers::pending_exchanges::PendingExchange;
use crate::protocol::transfer::streams::FetchScope;
use crate::state::phi::MIN_PROBE_SPACING;
use crate::types::config::Mode;
use crate::types::delta::Delta;
use crate::types::digest_entry::DigestEntry;
use crate::types::name::NodeId;
use crate::types::plausibility;
use crate::types::summary::Summary;
use crate::types::time::Time;
use crate::wire::message::{Ack, Body, DeltaBatch, GenerationRefusal, Message, Push, Sender, Syn};
use crate::wire::size;
use crate::wire::transport::{Envelope, MessageSource, RejectedMessageError};

impl Gossiper {
    /// Takes `message`, which came from `peer`. Answers to it go there, and nowhere else.
    ///
    /// # Errors
    /// The message was refused as a whole. Nothing has changed, and the message was counted.
    pub fn handle_message(
        &mut self,
        now: Time,
        peer: MessageSource,
        message: Message,
    ) -> Result<(), RejectedMessageError> {
        self.begin_call(now);
        let refused = match peer {
            MessageSource::Datagram { from, len } => {
                let Message { sender, exchange, body } = message;
                let taken =
                    self.receive_datagram(&Envelope { now, from, len, sender, exchange_id: exchange }, body);
                self.name_checker().query_name_before_refuting(now, from);
                taken
            }
            MessageSource::Stream { stream, len } => self.receive_frame(now, stream, len, message),
        };
        if let Err(rejected) = refused {
            self.count_drop(rejected.reason());
        }
        self.join_tracker().join_if_caught_up();
        self.end_call(now);
        refused
    }

    fn receive_datagram(&mut self, received: &Envelope, body: Body) -> Result<(), RejectedMessageError> {
        // A node answers these even before its own life begins.
        if let Body::Who(instance) = body {
            return self.name_checker().receive_name_query(received, instance);
        }
        if let Body::Namesake(namesake) = body {
            return self.name_checker().receive_name_reply(received, namesake);
        }
        if let Body::Check(_) = body {
            return self.receive_diagnostic_check(received);
        }
        if !self.is_active() {
            return Err(RejectedMessageError::Absent);
        }
        if received.sender.id == self.cluster.local_id() {
            // The refusal may come from another process of this name. Its clock counts all the same.
            if let Body::Refusal(refusal) = body {
                return self.receive_refusal(received, refusal);
            }
            return Err(self.on_message_with_own_name(received, &body));
        }
        self.receive_from_peer(received, body)
    }

    fn receive_from_peer(&mut self, received: &Envelope, body: Body) -> Result<(), RejectedMessageError> {
        let &Envelope { now, from, sender, .. } = received;
        let answered = self.exchanges.get(received.exchange_id).filter(|_| matches!(body, Body::Ack(_)));
        self.socket_backlog.check_datagram(now.moment, answered, &self.config)?;
        let quarters = rate_limit_cost(&body);
        if quarters > 0 && !self.address_validator.try_spend_budget(from, quarters, now.moment) {
            return Err(RejectedMessageError::Flood);
        }
        if !plausibility::is_plausible(now.wall, sender.head, sender.max) {
            self.refuse_implausible_generation(received, &body);
            return Err(RejectedMessageError::Unbelievable);
        }
        self.address_tracker().record_source_address(sender, from);
        self.detection(now).on_any_message();
        match body {
            Body::Syn(syn) => self.receive_syn(received, &syn),
            Body::Ack(mut ack) => self.receive_ack(received, &mut ack)?,
            Body::Ack2(news) => self.receive_ack2(received, &news),
            Body::Push(push) => self.receive_push(received, &push),
            Body::Rumor(rumor) => self.receive_rumor(received, &rumor),
            Body::Ask(lines) => self.receive_rumor_pull(received, &lines),
            Body::Refusal(refusal) => self.receive_refusal(received, refusal)?,
            Body::Help(evidence) => self.receive_indirect_probe_request(received, evidence),
            Body::Report(evidence) => self.receive_probe_report(received, evidence),
            Body::FetchPieces(fetch) => self.receive_fetch_pieces(received, fetch)?,
            Body::Piece(piece) => self.receive_piece(received, &piece)?,
            Body::Reply(_) | Body::Receipt(_) => self.dispatch_program_message(received, body)?,
            Body::Fetch(_) | Body::Who(_) | Body::Namesake(_) => {
                return Err(RejectedMessageError::Unsolicited);
            }
            Body::Check(_) | Body::Seen(_) => return Err(RejectedMessageError::Unsolicited),
        }
        self.compare_with_owner(now, sender_digest_entry(sender));
        Ok(())
    }

    /// Refuses a SYN whose generation no node can have by now, and names this node's clock. Returns whether it did.
    fn refuse_implausible_generation(&mut self, received: &Envelope, body: &Body) -> bool {
        let &Envelope { now, from, sender, exchange_id: exchange, .. } = received;
        let refuses = matches!(body, Body::Syn(_))
            && sender.head.generation > plausibility::max_plausible_generation(now.wall);
        if refuses {
            let others = self.partner_chooser().sample_live_addresses(3);
            self.send_datagram(from, exchange, Body::Refusal(GenerationRefusal { clock: now.wall, others }));
        }
        refuses
    }

    /// A message came in this node's own name. Either this node sent it to a seed's address that is its own, or another
    /// process has the name.
    fn on_message_with_own_name(&mut self, received: &Envelope, body: &Body) -> RejectedMessageError {
        let &Envelope { now, from, .. } = received;
        let Some(exchange) = self.exchanges.remove(received.exchange_id) else {
            if !self.address_validator.try_spend_budget(from, 4, now.moment) {
                return RejectedMessageError::Flood;
            }
            // One of the two, not both: together they might exceed what an address gets before it has shown that it is
            // there.
            if !self.refuse_implausible_generation(received, body) {
                self.name_checker().query_name_at(now, from);
            }
            return RejectedMessageError::OwnName;
        };
        self.contacts.block_address(exchange.peer_address, now.moment + 30 * self.config.interval);
        // This node has the address now, so the node that was expected there did not answer.
        self.record_failed_probe(now, &exchange);
        RejectedMessageError::Echo
    }

    /// How many bytes an answer to `received` may have.
    pub(super) fn max_reply_bytes(&self, received: &Envelope) -> usize {
        self.address_validator.max_response_bytes(received.from, received.len, received.now.moment)
    }

    fn receive_syn(&mut self, received: &Envelope, syn: &Syn) {
        let &Envelope { now, from, sender, exchange_id: exchange, .. } = received;
        if let Some(cookie) = syn.cookie {
            self.address_validator.validate_with_cookie(from, cookie, now.moment);
        }
        self.on_direct_contact(now, sender);
        self.merge_heartbeats(now, &syn.heads);
        self.merge_evidence(now, sender.id, &syn.evidence);
        self.check_digest_for_self(now, &syn.lines);
        let window = syn.window.iter().flat_map(|window| &window.lines);
        self.staleness_tracker().compare_with_peer(now, sender.id, window.chain(&syn.lines));
        self.on_reported_rejections(now, &syn.rejected);
        self.compare_summaries(sender.id, syn.summary);
        if !syn.sketch.is_empty() {
            self.maintain_sketch();
        }
        // A partner that relays heartbeats waits for some, too.
        let is_idle = syn.summary == self.cluster.summary() && syn.heads.is_empty();
        let mut signs = if is_idle {
            self.in_sync_piggyback(now, sender)
        } else {
            self.liveness_piggyback(now, Some(sender))
        };
        signs
            .evidence
            .splice(..0, self.detection_rules(now.moment).evidence_missed_by_peer(&syn.unreachable));
        let is_proved = self.address_validator.is_validated(from, now.moment);
        let is_peer = is_proved && self.routes().is_live_at(sender.id, from);
        if is_peer {
            signs.write_quota = self.flow_control.exchange_quotas(syn.share, now.moment);
        }
        let line = sender_digest_entry(sender);
        let datagram = self.routes().max_datagram_bytes(Some(sender.id));
        let allowed = if is_proved { usize::MAX } else { self.max_reply_bytes(received) };
        // A node that knows no other one and was never answered cannot tell two cases apart: no node runs, or none
        // believes its generation (G3).
        let is_alone = self.cluster.live_members().is_empty() && !self.is_generation_accepted();
        // This node may have to ask the sender in turn. Both messages together must not exceed the allowance.
        let asks = syn.is_pull || is_alone;
        let room = datagram.min(if asks { allowed - allowed / 3 } else { allowed });
        let before = if is_proved { self.round_budget.extra_datagrams } else { 0 };
        let (outdated, remaining) = self.missing_updates().outdated_to_report(now.moment, room);
        let sizes =
            AckLimits { max_ack_bytes: remaining, datagram_size: datagram, max_preceding_datagrams: before };
        let SynResponse {
            preceding_batches: before,
            mut ack,
            is_responder_behind: is_behind,
            is_truncated: is_cut,
            is_initiator_lagging: is_late,
        } = digest::build_ack(&self.cluster, &line, syn, signs, &mut self.rng, now.moment, sizes);
        if (is_cut || !ack.large.is_empty()) && room < datagram {
            ack.cookie = Some(self.address_validator.cookie(from, now.moment));
        }
        // The room kept for the greeting is an upper bound that leaves enough for this section.
        ack.newcomer = self.join_tracker().join_status_for_ack(now);
        ack.outdated = outdated;
        if is_peer {
            self.flow_control.record_delivery(sender.id, is_late);
        }
        self.record_deltas_sent(now, sender.id, &ack.deltas);
        self.round_budget.extra_datagrams -= before.len();
        before.into_iter().for_each(|news| self.send_datagram(from, exchange, Body::Ack2(news)));
        self.send_datagram(from, exchange, Body::Ack(ack));
        let is_new = || self.cluster.digest_entry(sender.id).generation < sender.head.generation;
        let pulls = syn.is_pull && (is_new() || self.config.mode == Mode::Push);
        if is_behind && (pulls || is_alone) {
            self.send_repair_syn(now, from, sender.id, datagram.min(allowed / 3));
        }
    }

    /// Whether this node has forgotten the node that `line` is of, and `line` does not show that it is back.
    pub(super) fn has_forgotten(&self, line: &DigestEntry) -> bool {
        self.cluster.certificates().get(line.id).is_some()
            && self.cluster.compare_digest_entry(line) == Ordering::Greater
    }

    /// Compares the summary of `id` with this node's. Returns whether both nodes hold the same.
    fn compare_summaries(&mut self, id: NodeId, theirs: Summary) -> bool {
        let equal = theirs == self.cluster.summary();
        self.cluster.record_summary_comparison(id, equal);
        self.has_caught_up |= equal;
        equal
    }

    /// Pulls, beside the rounds, state that a message showed to be missing here and did not bring.
    fn send_repair_syn(&mut self, now: Time, from: SocketAddr, id: NodeId, room: usize) {
        if self.round_budget.repair_pulls == 0 || room < size::MESSAGE_OVERHEAD {
            return;
        }
        self.round_budget.repair_pulls -= 1;
        self.schedule.repair_count += 1;
        // If `from` is not the known address of `id`, a missing answer does not make `id` suspected.
        let known = self.cluster.endpoint(id).filter(|known| known.address() == from);
        let with = known.map(|_| id);
        self.send_syn(now, from, with, None, room);
    }

    fn receive_push(&mut self, received: &Envelope, push: &Push) {
        let &Envelope { now, from, sender, .. } = received;
        self.on_direct_contact(now, sender);
        self.merge_heartbeats(now, &push.heads);
        self.merge_evidence(now, sender.id, &push.evidence);
        self.check_digest_for_self(now, &push.lines);
        self.anticipate_unknown_nodes(now, &push.deltas, &[], !self.has_caught_up);
        let MergeSummary { has_gap: gap, .. } =
            self.apply_deltas(now, sender.id, ArrivalPath::Round, &push.deltas);
        let is_proved = self.address_validator.is_validated(from, now.moment);
        let own = sender_digest_entry(sender);
        let allowed = self.config.datagram.min(self.max_reply_bytes(received));
        let is_outdone =
            self.cluster.digest_entry(sender.id).generation > own.generation || self.has_forgotten(&own);
        if is_outdone && self.round_budget.repair_pulls > 0 && allowed >= size::MESSAGE_OVERHEAD {
            // If no node knows that the sender is here, no other one tells it of the later life of its name.
            self.round_budget.repair_pulls -= 1;
            self.send_push(now, from, Some(sender), allowed);
        }
        let shown = push.window.iter().flat_map(|window| &window.lines).chain(&push.lines).chain([&own]);
        let is_large = |line: &DigestEntry| push.large.iter().any(|large| large.id == line.id);
        let lacks = |line: &&DigestEntry| {
            let is_mine = line.id == self.cluster.local_id()
                || self.streams.is_fetch_backed_off((line.id, FetchScope::Owner), now.moment);
            !is_mine
                && self.cluster.compare_digest_entry(line) == Ordering::Less
                && !(is_proved && is_large(line))
        };
        let lacking: Vec<DigestEntry> = shown.filter(lacks).copied().collect();
        self.staleness_tracker().compare_with_peer(now, sender.id, &lacking);
        self.compare_summaries(sender.id, push.summary);
        if gap || !lacking.is_empty() {
            lacking.iter().for_each(|line| self.schedule_pull_if_behind(line));
            self.send_repair_syn(now, from, sender.id, if is_outdone { 0 } else { allowed });
        } else if self.config.mode == Mode::Push {
            self.schedule.last_caught_up_at = now.moment;
        }
        if is_proved {
            self.transfer_handler().start_fetch(now, from, sender.id, &push.large, false);
        }
    }

    fn receive_ack(&mut self, received: &Envelope, ack: &mut Ack) -> Result<(), RejectedMessageError> {
        let &Envelope { now, sender, .. } = received;
        let ended = self.exchanges.remove(received.exchange_id);
        assert!(!planted!(PanicsOnUnsolicitedAck) || ended.is_some(), "an answer to nothing that was asked");
        let exchange = ended.ok_or(RejectedMessageError::Unsolicited)?;
        ack.lines.extend(digest::resolve_missing_fingerprints(&self.cluster, exchange.summary, ack));
        // A node that knows the number got what was sent to that address, even if it answers from another one.
        self.address_validator.mark_validated(exchange.peer_address, now.moment);
        self.contacts.record_neighbour_id(exchange.peer_address, sender.id);
        self.owner.on_generation_accepted(exchange.own_generation);
        self.on_exchange_answered(now, sender.id, &exchange);
        self.on_direct_contact(now, sender);
        self.merge_heartbeats(now, &ack.heads);
        if let Some(beats) = ack.beats.as_ref().filter(|_| ack.summary == self.cluster.summary()) {
            self.merge_short_heartbeats(now, beats);
        }
        self.merge_evidence(now, sender.id, &ack.evidence);
        self.check_digest_for_self(now, &ack.lines);
        self.staleness_tracker().compare_with_peer(now, sender.id, ack.lines.iter().chain(&ack.large));
        self.flow_control.on_quota_reply(ack.share, now.moment);
        let besides = self.reconcile_summaries(&exchange, &sender_digest_entry(sender), ack);
        self.has_caught_up |= !self.needs_deep_digest;
        let needs_everything = self.join_tracker().on_ack(now, sender, &exchange, ack);
        self.rejections.on_owner_answer(&sender_digest_entry(sender));
        if !self.needs_deep_digest {
            self.deep_digest_attempts = 0;
        }
        if self.config.mode == Mode::PushPull || self.leave_state.is_some() {
            // The deltas may show that the sender lacks something, too: what was written since, or of a forgotten node.
            let told: Vec<_> = ack.deltas.iter().map(Delta::digest_entry).collect();
            let lines = [ack.lines.as_slice(), &besides, &told].concat();
            self.send_ack2(received, &lines);
        }
        self.anticipate_unknown_nodes(now, &ack.deltas, &ack.lines, ack.has_much);
        let MergeSummary { has_gap: gap, .. } =
            self.apply_deltas(now, sender.id, ArrivalPath::Round, &ack.deltas);
        self.staleness_tracker().on_reported_outdated(now, &ack.outdated);
        for line in ack.lines.iter().chain([&sender_digest_entry(sender)]) {
            self.schedule_pull_if_behind(line);
        }
        self.leave_handler().check_leave_confirmation(&sender_digest_entry(sender), &exchange, ack);
        let large = self.missing_updates().owners_to_stream(ack);
        let fetches = self.transfer_handler().start_fetch(
            now,
            exchange.peer_address,
            sender.id,
            &large,
            ack.has_much || needs_everything,
        );
        // Of several datagrams, the last may come first. In the modes push and pull, it may take many rounds until this
        // node asks there again.
        let is_left = |line: &DigestEntry| self.cluster.compare_digest_entry(line) == Ordering::Less;
        let lacks = gap || ack.lines.iter().any(is_left);
        if !lacks && !self.needs_deep_digest && !ack.has_much {
            self.schedule.last_caught_up_at = now.moment;
        }
        let is_cut = self.needs_deep_digest || self.config.mode != Mode::PushPull && lacks;
        let has_more = ack.cookie.is_some() || (is_cut && !ack.deltas.is_empty() && !fetches);
        if has_more && self.round_budget.repeat_exchanges > 0 {
            self.round_budget.repeat_exchanges -= 1;
            self.send_syn(
                now,
                exchange.peer_address,
                exchange.expected_peer,
                ack.cookie,
                self.routes().max_datagram_bytes(exchange.expected_peer),
            );
        }
        Ok(())
    }

    fn receive_ack2(&mut self, received: &Envelope, news: &DeltaBatch) {
        let &Envelope { now, from, sender, exchange_id: exchange, .. } = received;
        self.on_direct_contact(now, sender);
        let owner = news.deltas.first().map(|delta| delta.owner);
        let is_offered = owner.is_some_and(|id| self.rumors.has_offer(id, exchange));
        self.anticipate_unknown_nodes(now, &news.deltas, &[], !self.has_caught_up);
        let way = if is_offered { ArrivalPath::Rumor } else { ArrivalPath::Round };
        self.apply_deltas(now, sender.id, way, &news.deltas);
        news.large.iter().for_each(|line| self.rumors.stop_awaiting(line.id));
        if self.address_validator.is_validated(from, now.moment) {
            let has_much = news.has_much
                && self.routes().is_live_at(sender.id, from)
                && self.address_validator.try_spend_budget(from, 4, now.moment);
            self.transfer_handler().start_fetch(now, from, sender.id, &news.large, has_much);
        } else if self.round_budget.repair_pulls > 0
            && news.large.iter().any(|line| self.transfer_handler().should_fetch(now, line))
            && self.address_validator.try_spend_budget(from, 4, now.moment)
        {
            // The answer to this repair will show that the sender is at its address. The repair is charged like a
            // question of the sender's own.
            let allowed = self.max_reply_bytes(received);
            self.send_repair_syn(now, from, sender.id, self.config.datagram.min(allowed));
        }
    }

    /// Notes that `id` is sent `deltas`. If it lacks the same next time, they did not arrive.
    pub(super) fn record_deltas_sent(&mut self, now: Time, id: NodeId, deltas: &[Delta]) {
        let apart = self.round_trips.smoothed_rtt().unwrap_or_default() * 2;
        self.path_mtus.on_deltas_sent(id, deltas, now.moment, apart.max(MIN_PROBE_SPACING / 5));
    }

    /// Finds out whether both nodes hold the same once all that `ack` names is settled. If not, the next SYN has to go
    /// deeper. Returns digest entries of what the responder lacks besides.
    fn reconcile_summaries(
        &mut self,
        exchange: &PendingExchange,
        sender: &DigestEntry,
        ack: &Ack,
    ) -> Vec<DigestEntry> {
        let equal = self.compare_summaries(sender.id, ack.summary);
        // It is as good if the summary equals that of this node's SYN. What changed since is young, and is listed next
        // time.
        if equal || ack.summary == exchange.summary {
            self.needs_deep_digest = false;
            return Vec::new();
        }
        let listed = exchange.last_listed_owner.filter(|_| self.config.mode == Mode::PushPull);
        let besides = digest::infer_unlisted_differences(&self.cluster, sender, ack, listed);
        self.needs_deep_digest = besides.is_none();
        besides.unwrap_or_default()
    }

    /// Sends what the responder lacks, which is at `lines`.
    fn send_ack2(&mut self, received: &Envelope, lines: &[DigestEntry]) {
        let &Envelope { now, from: to, sender: Sender { id: with, .. }, exchange_id: exchange, .. } =
            received;
        if lines.is_empty() {
            return self.flow_control.record_delivery(with, false); // As mostly: both hold the same.
        }
        // The node that is to confirm the departure of this one gets all that it lacks.
        let confirms = self.leave_state.as_ref().is_some_and(|farewell| farewell.is_most_current_peer(with));
        let parts =
            if confirms { RoundBudget::FULL.extra_datagrams } else { self.round_budget.extra_datagrams };
        let more = if self.address_validator.is_validated(to, now.moment) { parts } else { 0 };
        let room = self.routes().max_datagram_bytes(Some(with));
        let (all, is_late) = digest::build_ack2s(&self.cluster, lines, now.moment, room, 1 + more);
        all.last().into_iter().for_each(|news| self.record_deltas_sent(now, with, &news.deltas));
        self.flow_control.record_delivery(with, is_late);
        self.round_budget.extra_datagrams =
            self.round_budget.extra_datagrams.saturating_sub(all.len().saturating_sub(1));
        all.into_iter().for_each(|news| self.send_datagram(to, exchange, Body::Ack2(news)));
    }

    fn receive_refusal(
        &mut self,
        received: &Envelope,
        refusal: GenerationRefusal,
    ) -> Result<(), RejectedMessageError> {
        let now = received.now;
        let exchange =
            self.exchanges.remove(received.exchange_id).ok_or(RejectedMessageError::Unsolicited)?;
        self.contacts.remember_addresses(self.routes().dedup_without_self(refusal.others));
        // Two nodes have to agree on it, or all that can be asked if there are fewer.
        let enough = self
            .contacts
            .neighbour_count()
            .unwrap_or_else(|| self.routes().count_known_addresses(exchange.peer_address))
            .min(2);
        let own = self.cluster.own_endpoint().generation();
        if exchange.own_generation != own {
            return Ok(());
        }
        let believable =
            self.owner.on_generation_refused(exchange.peer_address, refusal.clock, enough, own, now);
        self.stage_generation(now, believable);
        Ok(())
    }

    /// Lists an owner in the next exchange, if `theirs` shows that there is more of it than came.
    pub(super) fn schedule_pull_if_behind(&mut self, theirs: &DigestEntry) {
        if self.cluster.compare_digest_entry(theirs) != Ordering::Less || theirs.id == self.cluster.local_id()
        {
            return;
        }
        match self.cluster.digest_entry(theirs.id).known_revision() {
            Some((_, max)) => self.cluster.mark_changed(theirs.id, max),
            None => self.needs_deep_digest = true,
        }
    }
}

/// What a message takes from the budget of its sender's address, in quarters. Answers cost nothing. Otherwise a stranger
/// could use up the budget of a node by speaking in its name.
fn rate_limit_cost(body: &Body) -> u32 {
    match body {
        Body::Syn(_) | Body::Push(_) | Body::Help(_) => 4,
        Body::FetchPieces(_) | Body::Rumor(_) | Body::Ask(_) => 1,
        Body::Ack(_) | Body::Ack2(_) | Body::Refusal(_) | Body::Report(_) | Body::Piece(_) => 0,
        Body::Reply(_) | Body::Receipt(_) => 0,
        Body::Fetch(_) | Body::Who(_) | Body::Namesake(_) => 4,
        Body::Check(_) | Body::Seen(_) => 4,
    }
}

pub(super) fn sender_digest_entry(sender: Sender) -> DigestEntry {
    DigestEntry { id: sender.id, generation: sender.head.generation, max: sender.max }
}
