//! Handles received rumors and pulls. `protocol::rumor` decides which rumors to send.

use super::Gossiper;
use crate::programs::query::ArrivalPath;
use crate::protocol::digest;
use crate::protocol::failure::detection_rules::DetectionRules;
use crate::protocol::rumor::handler::{RumorHandler, direct_push, max_digest_entries, payload_capacity};
use crate::protocol::rumor::{OfferingPeer, RumorClass};
use crate::types::delta::Delta;
use crate::types::digest_entry::DigestEntry;
use crate::types::version::Version;
use crate::wire::message::{Body, DeltaBatch, Rumor};
use crate::wire::size;
use crate::wire::transport::DatagramMetadata;

impl Gossiper {
    /// Returns the handler that queues, sends and pulls rumors.
    pub(super) fn rumor_handler(&mut self) -> RumorHandler<'_> {
        RumorHandler {
            config: &self.config,
            cluster: &self.cluster,
            address_book: &self.paths.address_book,
            detector: &self.detector,
            rtt_estimator: &self.paths.rtt_estimator,
            routes: self.paths.routes(self.rounds.now, &self.config, &self.cluster),
            detection_rules: DetectionRules {
                now: self.rounds.now,
                config: &self.config,
                cluster: &self.cluster,
                contacts: &self.paths.address_book,
                detector: &self.detector,
            },
            has_caught_up: self.exchanges.has_caught_up,
            new_node_counts: &mut self.rounds.new_node_counts,
            rumors: &mut self.rumors,
            needs: &mut self.transfers.needs,
            address_validator: &mut self.address_validator,
            rng: &mut self.rng,
            outbox: &mut self.outbox,
        }
    }

    /// Handles a rumor: applies its deltas, pulls the updates that it only advertises and that this node
    /// lacks, and tells the sender which updates this node already had, if the sender asked for such
    /// feedback.
    pub(super) fn receive_rumor(&mut self, received: &DatagramMetadata, rumor: &Rumor) {
        let &DatagramMetadata { now, source_address: from, sender, exchange_id: offer_token, .. } = received;
        self.on_direct_contact(now, sender);
        self.merge_failure_evidence(now, sender.id, &rumor.evidence);
        if let Some(crashed) = rumor.crashed {
            self.receive_crash_report(received, crashed);
        }
        self.check_own_digest_entry(now, &rumor.digest_entries);
        if let Some(version) = self.rumor_handler().record_push_receipt(sender.id, &rumor.digest_entries) {
            self.rumors.direct_pushes.uplink.on_receipt(version, now.moment);
        }
        let digest_entry_of =
            |delta: &Delta| DigestEntry { id: delta.owner, generation: delta.generation, max: delta.through };
        let delivered: Vec<DigestEntry> = rumor.deltas.iter().map(digest_entry_of).collect();
        let is_known = |digest_entry: &&DigestEntry| self.cluster.compare_digest_entry(digest_entry).is_ge();
        let mut already_known: Vec<DigestEntry> = delivered.iter().filter(is_known).copied().collect();
        self.raise_expected_cluster_size(now, &rumor.deltas, &[], !self.exchanges.has_caught_up);
        self.apply_deltas(now, sender.id, ArrivalPath::Rumor, &rumor.deltas);
        let sender_entry =
            DigestEntry { id: sender.id, generation: sender.heartbeat.generation, max: sender.max };
        let mut offered: Vec<DigestEntry> =
            rumor.digest_entries.iter().chain(&delivered).chain([&sender_entry]).copied().collect();
        // A request for a receipt may have overtaken the last write, of which an ASK would fetch a second copy.
        if direct_push::is_receipt_request(rumor) {
            offered = vec![DigestEntry { max: Version(sender.max.0.saturating_sub(1)), ..sender_entry }];
            already_known = vec![self.cluster.digest_entry(sender.id)];
        }
        // Feedback consists only of the digest entries of updates that the peer already had.
        let is_feedback = rumor.deltas.is_empty() && !rumor.wants_feedback;
        self.rumor_handler().record_peer_versions(
            sender.id,
            &offered,
            if is_feedback { &rumor.digest_entries } else { &[] },
        );
        let is_known_address =
            self.cluster.endpoint(sender.id).is_some_and(|endpoint| endpoint.address() == from);
        let is_validated = is_known_address || self.address_validator.is_validated(from, now.moment);
        let class = if rumor.is_of_topics { RumorClass::Topics } else { RumorClass::MembershipAndKeys };
        self.rumor_handler().pull_offered_updates(
            now,
            class,
            OfferingPeer { id: sender.id, address: from, offer_token, is_validated },
            &offered,
        );
        if class == RumorClass::Topics {
            self.fetch_planner().fetch_topic_backlogs(received, &offered);
        }
        already_known.truncate(max_digest_entries(self.config.datagram));
        let digest_bytes: usize = already_known.iter().map(size::digest_entry_len).sum();
        let can_send_feedback = rumor.wants_feedback
            && !already_known.is_empty()
            && self
                .rumors
                .queue_mut(class)
                .request_budget()
                .try_spend(now.moment, size::MESSAGE_OVERHEAD + digest_bytes);
        if can_send_feedback {
            self.rumors.peer_budget(from, now.moment).spend(now.moment, 0);
            let rumor = Rumor { digest_entries: already_known, ..Rumor::default() };
            self.send_datagram(from, 0, Body::Rumor(rumor));
        }
    }

    /// Responds to a peer's pull with the deltas that are newer than the peer's `digest_entries`. The pull
    /// echoes a token from the rumor that this node sent, which validates the peer's address.
    pub(super) fn receive_rumor_pull(&mut self, received: &DatagramMetadata, digest_entries: &[DigestEntry]) {
        let &DatagramMetadata { now, source_address: from, sender, exchange_id: offer_token, .. } = received;
        self.address_validator.validate_with_rumor_token(from, offer_token, now.moment);
        self.on_direct_contact(now, sender);
        self.check_own_digest_entry(now, digest_entries);
        self.rumor_handler().record_push_receipt(sender.id, digest_entries);
        let reply_allowance = self.address_validator.max_reply_bytes(received);
        let datagram_size = self.routes().max_datagram_bytes(Some(sender.id));
        let max_bytes = payload_capacity(datagram_size.min(reply_allowance));
        let (mut batch, _) =
            digest::build_delta_batch(&self.cluster, digest_entries, now.moment, max_bytes, datagram_size);
        // A peer that asks again without having started a fetch may be waiting for a stream that has stalled.
        if !self.rumors.is_peer_fetching(sender.id, now.moment)
            || self.transfers.streams.uploads.knows(sender.id)
        {
            self.fetch_server().refer_backlogs_to_fetches(&mut batch.deltas, &mut batch.oversized);
        }
        if batch == DeltaBatch::default() {
            return;
        }
        if !batch.oversized.is_empty() {
            self.rumors.record_fetching_peer(sender.id, now.moment);
        }
        let delta_bytes: usize = batch.deltas.iter().map(size::delta_len).sum();
        let mut entries = batch.deltas.iter().flat_map(|delta| &delta.entries).peekable();
        let is_topic_traffic =
            entries.peek().is_some() && entries.all(|(key, _)| key.is_topic_or_query_key());
        let class = if is_topic_traffic { RumorClass::Topics } else { RumorClass::MembershipAndKeys };
        let budget = self.rumors.queue_mut(class).request_budget();
        if !budget.try_spend(now.moment, size::MESSAGE_OVERHEAD + delta_bytes) {
            self.count_drop("rumor_budget");
            return;
        }
        self.paths.record_deltas_sent(now, sender, &batch.deltas, &mut self.outbox);
        for delta in &batch.deltas {
            self.rumors.record_informed_peer(delta.owner, sender.id);
        }
        self.send_datagram(from, offer_token, Body::Ack2(batch));
    }
}
