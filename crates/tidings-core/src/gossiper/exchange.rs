//! Dispatches incoming messages, and handles the messages of a gossip exchange.
//!
//! An exchange is Scuttlebutt's three-way handshake, named as in Cassandra: SYN, ACK and ACK2. Unlike in
//! Cassandra, a SYN carries a hash of the whole state and only part of the digest. If that part does not
//! explain why the hashes differ, the next SYN carries more of the digest. The messages also piggyback
//! heartbeats and reports of failed probes. Responses to unvalidated addresses are limited in size, as in
//! QUIC, to prevent amplification.

use std::cmp::Ordering;
use std::net::SocketAddr;

use super::Gossiper;
use super::merge::MergeSummary;
use crate::programs::query::ArrivalPath;
use crate::protocol::digest::sender_digest_entry;
use crate::protocol::digest::{self, AckSizeLimits, SynResponse};
use crate::protocol::exchange::pending::PendingExchange;
use crate::protocol::exchange::rounds::RoundBudget;
use crate::protocol::transfer::needs::fetches::Bulk;
use crate::protocol::transfer::scheduler::Subject;
use crate::protocol::transfer::tcp_streams::FetchScope;
use crate::types::config::Mode;
use crate::types::counter_plausibility;
use crate::types::delta::Delta;
use crate::types::digest_entry::DigestEntry;
use crate::types::digest_summary::Summary;
use crate::types::node_name::NodeId;
use crate::types::time::Time;
use crate::wire::message::{Ack, Body, DeltaBatch, GenerationRefusal, Push, Sender, Syn};
use crate::wire::size;
use crate::wire::transport::{DatagramMetadata, RejectedMessageError};

impl Gossiper {
    /// Handles a message that arrived as a datagram, or returns the reason for dropping it.
    pub(super) fn receive_datagram(
        &mut self,
        received: &DatagramMetadata,
        body: Body,
    ) -> Result<(), RejectedMessageError> {
        // Name checks and diagnostic checks are handled even before this node has started.
        if let Body::NameQuery(process_id) = body {
            return self.name_checker().receive_name_query(received, process_id);
        }
        if let Body::NameQueryResponse(name_holder) = body {
            return self.name_checker().receive_name_reply(received, name_holder);
        }
        if let Body::ConnectivityCheck(_) = body {
            return self.receive_connectivity_check(received);
        }
        if !self.is_active() {
            return Err(RejectedMessageError::Absent);
        }
        if received.sender.id == self.cluster.local_id() {
            // The refusal may come from another process with this name. Its clock reading is still valid.
            if let Body::Refusal(refusal) = body {
                return self.receive_generation_refusal(received, refusal);
            }
            return Err(self.reject_own_name_message(received, &body));
        }
        self.receive_from_peer(received, body)
    }

    fn receive_from_peer(
        &mut self,
        received: &DatagramMetadata,
        body: Body,
    ) -> Result<(), RejectedMessageError> {
        let &DatagramMetadata { now, source_address: from, sender, .. } = received;
        let answered_exchange =
            self.exchanges.pending.get(received.exchange_id).filter(|_| matches!(body, Body::Ack(_)));
        self.socket_backlog.check_datagram(now.moment, answered_exchange, &self.config)?;
        let cost = rate_limit_cost(&body);
        if cost > 0 && !self.address_validator.try_charge_rate_limit(from, cost, now.moment) {
            return Err(RejectedMessageError::Flood);
        }
        if !counter_plausibility::are_counters_plausible(now.wall, sender.heartbeat, sender.max) {
            self.refuse_implausible_generation(received, &body);
            // Nodes that shared a wrong clock refuse each other. The clock reading is valid all the same.
            if let Body::Refusal(refusal) = body {
                return self.receive_generation_refusal(received, refusal);
            }
            return Err(RejectedMessageError::Unbelievable);
        }
        self.forget_implausible_incarnation(now, sender);
        self.address_tracker().record_source_address(sender, from);
        self.detection_handler(now).on_any_message();
        self.exchange_congestion_notices(received, &body);
        match body {
            Body::Syn(syn) => self.receive_syn(received, &syn),
            Body::Ack(mut ack) => self.receive_ack(received, &mut ack)?,
            Body::Ack2(batch) => self.receive_ack2(received, &batch),
            Body::Push(push) => self.receive_push(received, &push),
            Body::Rumor(rumor) => self.receive_rumor(received, &rumor),
            Body::RumorRequest(digest_entries) => self.receive_rumor_pull(received, &digest_entries),
            Body::Refusal(refusal) => self.receive_generation_refusal(received, refusal)?,
            Body::IndirectProbe(evidence) => self.receive_indirect_probe_request(received, evidence),
            Body::ProbeReport(evidence) => self.receive_probe_report(received, evidence),
            Body::FetchPieces(fetch) => self.fetch_server().receive_fetch_pieces(received, &fetch)?,
            // Both are empty ACK2s on the wire, and say as much about their sender.
            Body::HealthNotice(_) => self.receive_ack2(received, &DeltaBatch::default()),
            Body::Transfer(section) => {
                self.receive_ack2(received, &DeltaBatch::default());
                self.receive_transfer_report(received, section);
            }
            Body::Piece(piece) => self.receive_piece(received, &piece)?,
            Body::Reply(_) | Body::Receipt(_) => self.dispatch_program_message(received, body)?,
            Body::Fetch(_)
            | Body::Watch
            | Body::Unwatch
            | Body::NameQuery(_)
            | Body::NameQueryResponse(_) => {
                return Err(RejectedMessageError::Unsolicited);
            }
            Body::ConnectivityCheck(_) | Body::ConnectivityResponse(_) => {
                return Err(RejectedMessageError::Unsolicited);
            }
        }
        self.lag_tracker().compare_replica_with_owner(now, sender_digest_entry(sender));
        Ok(())
    }

    /// Refuses a SYN whose generation is implausibly high, by sending a refusal that contains this node's
    /// wall clock time. Returns whether `body` was refused.
    fn refuse_implausible_generation(&mut self, received: &DatagramMetadata, body: &Body) -> bool {
        let &DatagramMetadata { now, source_address: from, sender, exchange_id, .. } = received;
        let should_refuse = matches!(body, Body::Syn(_))
            && sender.heartbeat.generation > counter_plausibility::max_plausible_generation(now.wall);
        if should_refuse {
            let other_addresses = self.partner_chooser().sample_live_addresses(3);
            self.send_datagram(
                from,
                exchange_id,
                Body::Refusal(GenerationRefusal { clock: now.wall, others: other_addresses }),
            );
        }
        should_refuse
    }

    /// Handles a message whose sender has this node's name, and returns the reason for rejecting it. Either
    /// this node sent the message to a seed address that leads back to itself, or another process uses the
    /// name.
    fn reject_own_name_message(&mut self, received: &DatagramMetadata, body: &Body) -> RejectedMessageError {
        let &DatagramMetadata { now, source_address: from, .. } = received;
        let Some(exchange) = self.exchanges.pending.remove(received.exchange_id) else {
            if !self.address_validator.try_charge_rate_limit(from, 4, now.moment) {
                return RejectedMessageError::Flood;
            }
            // Send a refusal or a name query, but not both: together they might exceed the allowance of an
            // unvalidated address.
            if !self.refuse_implausible_generation(received, body) {
                self.name_checker().query_name_holder(now, from);
            }
            return RejectedMessageError::OwnName;
        };
        self.paths
            .address_book
            .block_self_address(exchange.peer_address, now.moment + 30 * self.config.interval);
        // The address now belongs to this node, so the node that was expected there did not respond.
        self.record_failed_probe(now, &exchange);
        RejectedMessageError::Echo
    }

    fn piggyback_for_ack(&mut self, now: Time, sender: Sender, syn: &Syn) -> digest::LivenessPiggyback {
        // A peer that relays heartbeats expects heartbeats in return.
        let mut piggyback = if syn.summary == self.cluster.summary() && syn.heartbeats.is_empty() {
            self.piggyback_for_in_sync_peer(now, sender)
        } else {
            self.liveness_piggyback(now, Some(sender))
        };
        piggyback
            .evidence
            .splice(..0, self.detection_rules(now.moment).evidence_missed_by_peer(&syn.unreachable));
        piggyback
    }

    /// Records what `syn` says about its sender and about other nodes.
    fn learn_from_syn(&mut self, now: Time, sender: Sender, syn: &Syn) {
        self.on_direct_contact(now, sender);
        self.merge_heartbeats(now, &syn.heartbeats);
        self.merge_failure_evidence(now, sender.id, &syn.evidence);
        self.check_own_digest_entry(now, &syn.digest_entries);
        let window_entries = syn.window.iter().flat_map(|window_entries| &window_entries.digest_entries);
        self.lag_tracker().record_newer_peer_versions(
            now,
            sender.id,
            window_entries.chain(&syn.digest_entries),
        );
        self.on_reported_over_limit_updates(now, &syn.rejected);
        self.compare_summaries(sender.id, syn.summary);
    }

    fn receive_syn(&mut self, received: &DatagramMetadata, syn: &Syn) {
        let &DatagramMetadata { now, source_address: from, sender, exchange_id, .. } = received;
        if let Some(cookie) = syn.cookie {
            self.address_validator.validate_with_cookie(from, cookie, now.moment);
        }
        self.learn_from_syn(now, sender, syn);
        if !syn.sketch.is_empty() {
            digest::maintain_sketch(&mut self.cluster, &self.config);
        }
        let mut piggyback = self.piggyback_for_ack(now, sender, syn);
        let is_validated = self.address_validator.is_validated(from, now.moment);
        let is_trusted_peer = is_validated && self.routes().is_live_at(sender.id, from);
        if is_trusted_peer {
            piggyback.write_quota = self.local.flow_control.exchange_quotas(syn.write_quota, now.moment);
        }
        let sender_entry = sender_digest_entry(sender);
        let datagram_size = self.routes().max_datagram_bytes(Some(sender.id));
        let reply_allowance =
            if is_validated { usize::MAX } else { self.address_validator.max_reply_bytes(received) };
        // A node that knows no peer and has never had a response cannot tell whether no node is running or
        // none accepts its generation (rule G3: a clock that is ahead).
        let is_alone =
            self.cluster.live_members().is_empty() && !self.local.is_generation_accepted(&self.cluster, now);
        // If this node may send a SYN of its own, the ACK must leave part of the allowance for it.
        let may_send_syn = syn.is_pull || is_alone;
        let syn_allowance = if may_send_syn { reply_allowance / 3 } else { 0 };
        let max_bytes = datagram_size.min(reply_allowance - syn_allowance);
        let max_preceding_datagrams =
            if is_validated { self.rounds.extra_datagrams_for(&self.paths, sender.id) } else { 0 };
        let (outdated, max_ack_bytes) =
            self.missing_updates().missing_versions_to_report(now.moment, max_bytes);
        let (health_notice, max_ack_bytes) = self.health_notice_handler().notice_for_ack(max_ack_bytes);
        if syn.summary == self.cluster.summary() {
            self.heartbeat_relay().fill_ack_after_sleep(now.moment, &mut piggyback, max_ack_bytes);
        }
        let limits =
            AckSizeLimits { max_ack_bytes, datagram_size, max_datagrams_before_ack: max_preceding_datagrams };
        let SynResponse {
            batches_before_ack: preceding_batches,
            mut ack,
            is_local_node_behind: is_responder_behind,
            is_truncated,
            is_initiator_lagging,
        } = digest::build_ack(
            &self.cluster,
            &sender_entry,
            syn,
            piggyback,
            &mut self.rng,
            now.moment,
            limits,
        );
        if self.transfers.streams.uploads.has_waiting_peers() {
            self.fetch_server().refer_backlogs_to_fetches(&mut ack.deltas, &mut ack.oversized);
        }
        if (is_truncated || !ack.oversized.is_empty()) && max_bytes < datagram_size {
            ack.cookie = Some(self.address_validator.cookie(from, now.moment));
        }
        // The space reserved for the message header is an upper bound, which leaves enough for the next
        // two sections.
        ack.newcomer = self.newcomer_section(now);
        ack.accepts_watch = self.is_crash_watch_active() && self.watches.has_capacity_for(sender.id);
        ack.outdated = outdated;
        ack.health_notice = health_notice;
        if is_trusted_peer {
            self.local.flow_control.record_delivery(sender.id, is_initiator_lagging);
        }
        let first_deltas = preceding_batches.first().map_or(&ack.deltas, |batch| &batch.deltas);
        self.paths.record_deltas_sent(now, sender, first_deltas, &mut self.outbox);
        self.rounds.budget.extra_datagrams -= preceding_batches.len();
        for batch in preceding_batches {
            self.send_datagram(from, exchange_id, Body::Ack2(batch));
        }
        self.send_datagram(from, exchange_id, Body::Ack(ack));
        let is_new_incarnation =
            || self.cluster.digest_entry(sender.id).generation < sender.heartbeat.generation;
        let should_pull = syn.is_pull && (is_new_incarnation() || self.config.mode == Mode::Push);
        if is_responder_behind && (should_pull || is_alone) {
            self.send_repair_syn(now, from, sender.id, datagram_size.min(reply_allowance / 3));
        }
    }

    /// Compares the summary (state hash) of peer `id` with this node's summary, and records the result.
    /// Returns whether the summaries are equal.
    fn compare_summaries(&mut self, id: NodeId, peer_summary: Summary) -> bool {
        let is_in_sync = peer_summary == self.cluster.summary();
        self.cluster.record_summary_comparison(id, is_in_sync);
        self.exchanges.has_caught_up |= is_in_sync;
        self.lifecycle.join_progress.is_unsynced_founder &= !is_in_sync;
        self.lifecycle.join_progress.has_matched_long_running_peer |=
            is_in_sync && self.retention_rules().has_run_for_forget_after(id);
        is_in_sync
    }

    /// Sends an extra SYN, outside the regular rounds, after a message has revealed that this node lacks some
    /// state. Does nothing if the round's budget for such SYNs is used up or `max_bytes` is too small.
    fn send_repair_syn(&mut self, now: Time, from: SocketAddr, id: NodeId, max_bytes: usize) {
        if self.rounds.budget.repair_pulls == 0 || max_bytes < size::MESSAGE_OVERHEAD {
            return;
        }
        self.rounds.budget.repair_pulls -= 1;
        self.rounds.repair_count += 1;
        // If `from` is not the known address of `id`, a missing response must not make `id` suspected.
        let is_known_address = self.cluster.endpoint(id).is_some_and(|endpoint| endpoint.address() == from);
        let expected_peer = is_known_address.then_some(id);
        self.send_syn(now, from, expected_peer, None, max_bytes);
    }

    fn receive_push(&mut self, received: &DatagramMetadata, push: &Push) {
        let &DatagramMetadata { now, source_address: from, sender, .. } = received;
        self.on_direct_contact(now, sender);
        self.merge_heartbeats(now, &push.heartbeats);
        self.merge_failure_evidence(now, sender.id, &push.evidence);
        self.check_own_digest_entry(now, &push.digest_entries);
        self.check_own_digest_entry(now, &push.oversized);
        self.raise_expected_cluster_size(now, &push.deltas, &[], !self.exchanges.has_caught_up);
        let MergeSummary { has_version_gap: has_gap, .. } =
            self.apply_deltas(now, sender.id, ArrivalPath::Round, &push.deltas);
        let is_validated = self.address_validator.is_validated(from, now.moment);
        let sender_entry = sender_digest_entry(sender);
        let reply_allowance = self.config.datagram.min(self.address_validator.max_reply_bytes(received));
        let is_sender_superseded = self.cluster.digest_entry(sender.id).generation > sender_entry.generation
            || self.cluster.has_forgotten(&sender_entry);
        if is_sender_superseded
            && self.rounds.budget.repair_pulls > 0
            && reply_allowance >= size::MESSAGE_OVERHEAD
        {
            // No other node may know the sender's address, so only this one can tell the sender that it has
            // been superseded.
            self.rounds.budget.repair_pulls -= 1;
            self.send_push(now, from, Some(sender), reply_allowance);
        }
        let listed_entries = push
            .window
            .iter()
            .flat_map(|window| &window.digest_entries)
            .chain(&push.digest_entries)
            .chain([&sender_entry]);
        let is_large = |digest_entry: &DigestEntry| {
            push.oversized.iter().any(|large_entry| large_entry.id == digest_entry.id)
        };
        let is_missing = |digest_entry: &&DigestEntry| {
            let is_skipped = digest_entry.id == self.cluster.local_id()
                || self
                    .transfers
                    .streams
                    .is_fetch_backed_off((digest_entry.id, FetchScope::SingleOwner), now.moment);
            !is_skipped
                && self.cluster.compare_digest_entry(digest_entry) == Ordering::Less
                && !(is_validated && is_large(digest_entry))
        };
        let missing_entries: Vec<DigestEntry> = listed_entries.filter(is_missing).copied().collect();
        self.lag_tracker().record_newer_peer_versions(now, sender.id, &missing_entries);
        self.compare_summaries(sender.id, push.summary);
        if has_gap || !missing_entries.is_empty() {
            for digest_entry in &missing_entries {
                self.exchanges.schedule_pull_if_behind(&mut self.cluster, digest_entry);
            }
            self.send_repair_syn(
                now,
                from,
                sender.id,
                if is_sender_superseded { 0 } else { reply_allowance },
            );
        } else if self.config.mode == Mode::Push {
            self.rounds.last_caught_up_at = now.moment;
        }
        if is_validated {
            self.fetch_planner().request_fetches(now, from, sender.id, &push.oversized, Bulk::Oversized);
        }
    }

    fn receive_ack(
        &mut self,
        received: &DatagramMetadata,
        ack: &mut Ack,
    ) -> Result<(), RejectedMessageError> {
        let &DatagramMetadata { now, sender, .. } = received;
        let pending_exchange = self.exchanges.pending.remove(received.exchange_id);
        assert!(
            !planted!(PanicsOnUnsolicitedAck) || pending_exchange.is_some(),
            "a response that matches no pending request"
        );
        let exchange = pending_exchange.ok_or(RejectedMessageError::Unsolicited)?;
        self.confirm_long_absences(sender.id, &ack.digest_entries);
        ack.digest_entries.extend(digest::resolve_missing_fingerprints(&self.cluster, exchange.summary, ack));
        // Knowing the exchange id proves that the peer received the SYN at that address, even if it responds
        // from another one.
        self.address_validator.mark_validated(exchange.peer_address, now.moment);
        self.paths.address_book.record_neighbour_id(exchange.peer_address, sender.id);
        self.paths.path_mtus.on_syn_answered(sender.id, exchange.sent_at);
        self.local.owner.on_generation_accepted(exchange.own_generation);
        self.on_exchange_answered(now, sender, &exchange);
        self.on_direct_contact(now, sender);
        if ack.accepts_watch {
            self.on_watch_offered(sender);
        }
        self.merge_heartbeats(now, &ack.heartbeats);
        if let Some(short_heartbeats) =
            ack.short_heartbeats.as_ref().filter(|_| ack.summary == self.cluster.summary())
        {
            self.merge_short_heartbeats(now, short_heartbeats);
        }
        self.merge_failure_evidence(now, sender.id, &ack.evidence);
        self.check_own_digest_entry(now, &ack.digest_entries);
        self.check_own_digest_entry(now, &ack.oversized);
        self.lag_tracker().record_newer_peer_versions(
            now,
            sender.id,
            ack.digest_entries.iter().chain(&ack.oversized),
        );
        self.local.flow_control.on_quota_reply(ack.write_quota, now.moment);
        let unlisted_entries = self.reconcile_summaries(&exchange, &sender_digest_entry(sender), ack);
        self.exchanges.has_caught_up |= !self.exchanges.needs_deep_digest;
        let needs_everything = self.join_tracker().on_ack(now, sender, &exchange, ack);
        self.transfers.needs.on_rejected_owner_response(&sender_digest_entry(sender));
        if !self.exchanges.needs_deep_digest {
            self.exchanges.deep_digest_attempts = 0;
        }
        if self.config.mode == Mode::PushPull || self.lifecycle.is_leaving() {
            // The deltas may also show that the sender is behind: on later writes, or on a node that has been
            // forgotten.
            let delta_entries: Vec<_> = ack.deltas.iter().map(Delta::digest_entry).collect();
            let digest_entries = [ack.digest_entries.as_slice(), &unlisted_entries, &delta_entries].concat();
            self.send_ack2(received, &digest_entries);
        }
        self.raise_expected_cluster_size(now, &ack.deltas, &ack.digest_entries, ack.is_far_behind);
        let MergeSummary { has_version_gap: has_gap, .. } =
            self.apply_deltas(now, sender.id, ArrivalPath::Round, &ack.deltas);
        self.lag_tracker().on_reported_missing_versions(now, &ack.outdated);
        for digest_entry in ack.digest_entries.iter().chain([&sender_digest_entry(sender)]) {
            self.exchanges.schedule_pull_if_behind(&mut self.cluster, digest_entry);
        }
        self.leave_handler().check_leave_confirmation(&sender_digest_entry(sender), &exchange, ack);
        let large_owners = self.missing_updates().owners_to_stream(ack);
        let from = exchange.peer_address;
        self.fetch_planner().request_fetches(now, from, sender.id, &large_owners, Bulk::Oversized);
        if ack.cookie.is_none() {
            self.fetch_planner().fetch_declined_deltas(now, from, sender.id, &ack.deltas);
        }
        if ack.is_far_behind || needs_everything {
            self.fetch_planner().request_full_fetch(now, from, sender);
        }
        // The last of several datagrams may overtake the others. In push mode and pull mode, many rounds may
        // pass before this node asks the same peer again.
        let is_still_missing =
            |digest_entry: &DigestEntry| self.cluster.compare_digest_entry(digest_entry) == Ordering::Less;
        let is_behind = has_gap || ack.digest_entries.iter().any(is_still_missing);
        if !is_behind && !self.exchanges.needs_deep_digest && !ack.is_far_behind {
            self.rounds.last_caught_up_at = now.moment;
            if ack.oversized.is_empty() && !needs_everything {
                self.lifecycle.join_progress.is_unsynced_founder &=
                    ack.deltas.iter().any(|delta| delta.through < delta.max);
                self.fetch_planner().on_caught_up_with(sender.id);
            }
        }
        self.continue_catching_up(received, &exchange, ack, is_behind);
        Ok(())
    }

    /// Repeats `exchange`, or turns to a stream, if its `ack` has not brought everything.
    fn continue_catching_up(
        &mut self,
        received: &DatagramMetadata,
        exchange: &PendingExchange,
        ack: &Ack,
        is_behind: bool,
    ) {
        let &DatagramMetadata { now, sender, .. } = received;
        // Further exchanges would only duplicate a fetch of everything, so the scheduler decides first.
        let is_initial_fetch_running =
            !self.has_joined() && self.transfers.scheduler.is_fetching(Subject::Everything);
        self.schedule_fetches(now);
        let has_started_fetch = self.transfers.scheduler.is_fetching(Subject::Everything);
        let is_incomplete =
            self.exchanges.needs_deep_digest || (self.config.mode != Mode::PushPull && is_behind);
        let has_more = (ack.cookie.is_some() && !is_initial_fetch_running)
            || (is_incomplete && !ack.deltas.is_empty() && !has_started_fetch);
        if has_more && self.rounds.budget.repeat_exchanges > 0 {
            self.rounds.budget.repeat_exchanges -= 1;
            self.send_syn(
                now,
                exchange.peer_address,
                exchange.expected_peer,
                ack.cookie,
                self.config.datagram,
            );
        } else if self.exchanges.needs_deep_digest
            && self.lifecycle.join_progress.sync_peer(sender.id).is_some()
            && ack.newcomer.is_none()
            && self.transfers.scheduler.is_idle()
        {
            // Otherwise the join would have to wait for further rounds.
            self.fetch_planner().request_full_fetch(now, exchange.peer_address, sender);
        }
    }

    fn receive_ack2(&mut self, received: &DatagramMetadata, batch: &DeltaBatch) {
        let &DatagramMetadata { now, source_address: from, sender, exchange_id, .. } = received;
        self.on_direct_contact(now, sender);
        let owner = batch.deltas.first().map(|delta| delta.owner);
        let is_offered =
            owner.is_some_and(|id| self.transfers.needs.is_update_awaited_from_rumor(id, exchange_id));
        self.raise_expected_cluster_size(now, &batch.deltas, &[], !self.exchanges.has_caught_up);
        // Only a direct push belongs to no exchange.
        let is_rumor = is_offered || exchange_id == 0;
        let arrival_path = if is_rumor { ArrivalPath::Rumor } else { ArrivalPath::Round };
        self.apply_deltas(now, sender.id, arrival_path, &batch.deltas);
        for digest_entry in &batch.oversized {
            self.transfers.needs.stop_awaiting_update(digest_entry.id);
        }
        let backlogs = self.fetch_planner().remaining_topic_backlogs(received, &batch.deltas);
        if self.address_validator.is_validated(from, now.moment) {
            let is_far_behind = batch.is_far_behind
                && self.routes().is_live_at(sender.id, from)
                && self.address_validator.try_charge_rate_limit(from, 4, now.moment);
            self.fetch_planner().request_fetches(now, from, sender.id, &backlogs, Bulk::Backlog);
            self.fetch_planner().request_fetches(now, from, sender.id, &batch.oversized, Bulk::Oversized);
            self.fetch_planner().fetch_declined_deltas(now, from, sender.id, &batch.deltas);
            if is_far_behind {
                self.fetch_planner().request_full_fetch(now, from, sender);
            }
        } else if self.rounds.budget.repair_pulls > 0
            && backlogs.iter().chain(&batch.oversized).any(|entry| {
                self.fetch_planner().should_fetch(now, entry)
                    && !self.transfers.scheduler.is_fetching(Subject::Owner(entry.id))
            })
            && self.address_validator.try_charge_rate_limit(from, 4, now.moment)
        {
            // The response to this repair will validate the sender's address. The repair is charged to that
            // address like a request from it.
            let reply_allowance = self.address_validator.max_reply_bytes(received);
            self.send_repair_syn(now, from, sender.id, self.config.datagram.min(reply_allowance));
        }
    }

    /// Checks whether the digest entries and deltas in `ack` fully explain why its sender's summary (digest
    /// hash) differs from this node's. If they do not, the next SYN describes more of this node's digest than
    /// the recent changes.
    ///
    /// The responder may be behind on owners that its ACK does not list. Returns the responder's digest
    /// entries for these owners, as far as they can be inferred.
    fn reconcile_summaries(
        &mut self,
        exchange: &PendingExchange,
        sender: &DigestEntry,
        ack: &Ack,
    ) -> Vec<DigestEntry> {
        let is_in_sync = self.compare_summaries(sender.id, ack.summary);
        // Matching the summary of this node's SYN is enough: anything that has changed since is recent, so
        // the next SYN lists it.
        if is_in_sync || ack.summary == exchange.summary {
            self.exchanges.needs_deep_digest = false;
            return Vec::new();
        }
        let last_listed_owner = exchange.last_owner_in_syn.filter(|_| self.config.mode == Mode::PushPull);
        let unlisted_entries =
            digest::infer_unlisted_differences(&self.cluster, sender, ack, last_listed_owner);
        self.exchanges.needs_deep_digest = unlisted_entries.is_none();
        unlisted_entries.unwrap_or_default()
    }

    /// Sends the peer that answered this node's SYN the deltas that it lacks, given its `digest_entries`.
    fn send_ack2(&mut self, received: &DatagramMetadata, digest_entries: &[DigestEntry]) {
        let &DatagramMetadata {
            now,
            source_address: to,
            sender: Sender { id: peer_id, .. },
            exchange_id,
            ..
        } = received;
        if digest_entries.is_empty() {
            self.local.flow_control.record_delivery(peer_id, false);
            return;
        }
        // The peer that is to confirm this node's departure gets the full budget, so that it can catch up.
        let is_confirming_leave =
            self.lifecycle.leave_state.as_ref().is_some_and(|leave| leave.is_most_current_peer(peer_id));
        let datagram_budget = if is_confirming_leave {
            RoundBudget::FULL.extra_datagrams
        } else {
            self.rounds.extra_datagrams_for(&self.paths, peer_id)
        };
        let extra_datagrams =
            if self.address_validator.is_validated(to, now.moment) { datagram_budget } else { 0 };
        let max_bytes = self.routes().max_datagram_bytes(Some(peer_id));
        let (batches, is_peer_lagging) =
            digest::build_ack2s(&self.cluster, digest_entries, now.moment, max_bytes, 1 + extra_datagrams);
        if let Some(first_batch) = batches.first() {
            self.paths.record_deltas_sent(now, received.sender, &first_batch.deltas, &mut self.outbox);
        }
        self.local.flow_control.record_delivery(peer_id, is_peer_lagging);
        self.rounds.budget.extra_datagrams =
            self.rounds.budget.extra_datagrams.saturating_sub(batches.len().saturating_sub(1));
        for batch in batches {
            self.send_datagram(to, exchange_id, Body::Ack2(batch));
        }
    }

    fn receive_generation_refusal(
        &mut self,
        received: &DatagramMetadata,
        refusal: GenerationRefusal,
    ) -> Result<(), RejectedMessageError> {
        let now = received.now;
        let exchange =
            self.exchanges.pending.remove(received.exchange_id).ok_or(RejectedMessageError::Unsolicited)?;
        self.paths.address_book.remember_addresses(self.routes().dedup_without_self(refusal.others));
        // Two peers must refuse the generation, unless only one can be asked.
        let required_refusals = self
            .paths
            .address_book
            .neighbour_count()
            .unwrap_or_else(|| self.routes().count_known_addresses(exchange.peer_address))
            .min(2);
        let own_generation = self.cluster.own_endpoint().generation();
        if exchange.own_generation != own_generation {
            return Ok(());
        }
        let plausible_generation = self.local.owner.on_generation_refused(
            exchange.peer_address,
            refusal.clock,
            required_refusals,
            own_generation,
            now,
        );
        self.stage_generation(now, plausible_generation);
        Ok(())
    }
}

/// Returns the cost that a message is charged against the rate limit of its source address. Rumors, rumor
/// pulls and requests for pieces of a large delta cost 1. Other requests, such as SYNs, cost 4, as do
/// responses to name queries and connectivity checks. All other responses are free, because otherwise an
/// attacker could use up a node's budget by spoofing its address.
fn rate_limit_cost(body: &Body) -> u32 {
    match body {
        Body::Syn(_) | Body::Push(_) | Body::IndirectProbe(_) => 4,
        Body::FetchPieces(_) | Body::Rumor(_) | Body::RumorRequest(_) => 1,
        Body::Ack(_) | Body::Ack2(_) | Body::Refusal(_) | Body::ProbeReport(_) | Body::Piece(_) => 0,
        Body::Reply(_) | Body::Receipt(_) | Body::HealthNotice(_) | Body::Transfer(_) => 0,
        Body::Fetch(_) | Body::Watch | Body::Unwatch | Body::NameQuery(_) | Body::NameQueryResponse(_) => 4,
        Body::ConnectivityCheck(_) | Body::ConnectivityResponse(_) => 4,
    }
}
