//! Pushes the writes of a busy node straight to all peers of a small cluster (rule M6 in
//! docs/protocol/rumors.md).
//!
//! The writes travel in unrequested ACK2 messages. Every release applies those, and does not count them towards
//! its limit on requests from one address, beyond which it would drop the writer's probes too.

use std::time::Duration;

use super::{RumorHandler, payload_capacity};
use crate::protocol::digest;
use crate::protocol::rumor::direct_pushes::{MAX_DIRECT_PEERS, SentPush};
use crate::types::delta::{Delta, DeltaSpan};
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::NodeId;
use crate::types::time::Time;
use crate::types::version::Version;
use crate::wire::message::{Body, DeltaBatch, Rumor};
use crate::wire::size;

/// The time for which a write waits for its batch on average, with the default `hold`.
const MEAN_BATCH_DELAY: Duration = Duration::from_millis(10);

impl RumorHandler<'_> {
    /// Sends the scheduled direct push, if the budget allows. Whatever it leaves out, the next offer covers. That
    /// offer goes out early if peers have to fetch a write that exceeds a datagram.
    pub(super) fn send_direct_push(&mut self, now: Time) {
        let Some(base) = self.rumors.direct_pushes.take_due(now.moment) else { return };
        let mut peers = self.direct_push_targets();
        let datagram_size = peers.iter().map(|&peer| self.routes.max_datagram_bytes(Some(peer))).min();
        let Some(datagram_size) = datagram_size else { return };
        let max_bytes = payload_capacity(datagram_size);
        let (mut batch, _) =
            digest::build_delta_batch(self.cluster, &[base], now.moment, max_bytes, datagram_size);
        if !batch.oversized.is_empty() {
            // A node that has to relay offers would batch them again if they were less than a `hold` apart.
            let divisor = if self.rumor_targets().len() < peers.len() { 1 } else { 2 };
            self.rumors.send_early(base.id, self.config.hold / divisor, now.moment);
        }
        let is_complete = |delta: &Delta| delta.generation == base.generation && delta.through == delta.max;
        let Some(delta) = batch.deltas.pop().filter(is_complete) else { return };
        self.rumors.direct_pushes.retain_peers(self.cluster.live_members());
        let push =
            SentPush { through: delta.through, bytes: size::MESSAGE_OVERHEAD + size::delta_len(&delta) };
        // A batch also costs a round trip for its request. A push that queues for longer than both gains nothing.
        let rtt = peers.first().map(|&peer| self.rtt_estimator.peer_rtt(peer)).unwrap_or_default();
        let timeout = rtt + self.rtt_estimator.congestion.base_rtt().unwrap_or_default() + MEAN_BATCH_DELAY;
        let wants_receipts = self.rumors.direct_pushes.admit(&mut peers, push, timeout, now.moment);
        let addresses: Vec<_> = peers.iter().filter_map(|&peer| self.routes.sendable_address(peer)).collect();
        for &address in &addresses {
            let batch = DeltaBatch { deltas: vec![delta.clone()], ..DeltaBatch::default() };
            self.outbox.send_datagram(self.cluster, address, 0, Body::Ack2(batch));
        }
        for &address in addresses.iter().filter(|_| wants_receipts) {
            self.rumors.peer_budget(address, now.moment).spend(now.moment, 0);
            let offer_token = self.address_validator.rumor_token(address, now.moment);
            self.outbox.send_datagram(
                self.cluster,
                address,
                offer_token,
                Body::Rumor(receipt_request(&delta)),
            );
        }
    }

    /// Returns the peers that a push would probably reach, or none if the cluster is too large.
    fn direct_push_targets(&self) -> Vec<NodeId> {
        if self.cluster.live_members().len() > MAX_DIRECT_PEERS {
            return Vec::new();
        }
        let mut peers = self.routes.gossip_partners().into_owned();
        peers.retain(|&peer| {
            self.detection_rules.is_unsuspected(peer)
                && !self.rtt_estimator.congestion.is_path_congested(peer)
        });
        peers
    }

    /// Opens the window of `peer` if `digest_entries`, which it has sent, state its version of this node. Returns
    /// that version.
    pub(crate) fn record_push_receipt(
        &mut self,
        peer: NodeId,
        digest_entries: &[DigestEntry],
    ) -> Option<Version> {
        let own_entry = self.cluster.digest_entry(self.cluster.local_id());
        let is_own =
            |entry: &&DigestEntry| (entry.id, entry.generation) == (own_entry.id, own_entry.generation);
        let version = digest_entries.iter().find(is_own)?.max;
        self.rumors.direct_pushes.on_receipt(peer, version);
        Some(version)
    }
}

pub(crate) fn is_receipt_request(rumor: &Rumor) -> bool {
    let [delta] = &rumor.deltas[..] else { return false };
    rumor.wants_feedback && delta.introduction.is_none() && delta.span == DeltaSpan::After(delta.through)
}

/// Builds the request for a receipt of `push`, which the receiver recognises by its empty delta.
fn receipt_request(push: &Delta) -> Rumor {
    let delta =
        Delta { introduction: None, span: DeltaSpan::After(push.through), entries: Vec::new(), ..*push };
    let is_of_topics = push.entries.iter().all(|(key, _)| key.is_topic_or_query_key());
    Rumor { deltas: vec![delta], wants_feedback: true, is_of_topics, ..Rumor::default() }
}
