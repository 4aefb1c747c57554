//! Pushes the writes of a busy node straight to all peers of a small cluster (rule M6 in
//! docs/protocol/rumors.md).
//!
//! The writes travel in unrequested ACK2 messages. Every release applies those, and does not count them towards
//! its limit on requests from one address, beyond which it would drop the writer's probes too.

use super::{RumorHandler, payload_capacity};
use crate::protocol::digest;
use crate::protocol::rumor::direct_pushes::{MAX_DIRECT_PEERS, PushPermit};
use crate::types::delta::Delta;
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::NodeId;
use crate::types::time::Time;
use crate::types::version::Version;
use crate::wire::message::{Body, DeltaBatch, Rumor};
use crate::wire::size;

impl RumorHandler<'_> {
    /// Sends the scheduled direct push, if the budget allows. Whatever it leaves out, the next offer covers.
    pub(super) fn send_direct_push(&mut self, now: Time) {
        let Some(base) = self.rumors.direct_pushes.take_due(now.moment) else { return };
        let peers = self.direct_push_targets(now);
        let datagram_size = peers.iter().map(|&peer| self.routes.max_datagram_bytes(Some(peer))).min();
        let Some(datagram_size) = datagram_size else { return };
        let Some(delta) = self.build_own_delta(now, base, datagram_size) else { return };
        self.rumors.direct_pushes.retain_peers(self.cluster.live_members());
        let bytes = size::MESSAGE_OVERHEAD + size::delta_len(&delta);
        for &peer in &peers {
            let Some(address) = self.routes.sendable_address(peer) else { continue };
            let permit = self.rumors.direct_pushes.admit(peer, peers.len(), delta.through, bytes, now.moment);
            if permit != PushPermit::Nothing {
                let batch = DeltaBatch { deltas: vec![delta.clone()], ..DeltaBatch::default() };
                self.outbox.send_datagram(self.cluster, address, 0, Body::Ack2(batch));
            }
            if permit == PushPermit::PushAndRequestReceipt {
                // The peer sends feedback if it has the last write, and an ASK if it lacks an earlier one. Both
                // state its version.
                let before_last_write = DigestEntry { max: Version(delta.through.0 - 1), ..base };
                let deltas = Vec::from_iter(self.build_own_delta(now, before_last_write, datagram_size));
                let rumor = Rumor { deltas, wants_feedback: true, ..Rumor::default() };
                let offer_token = self.address_validator.rumor_token(address, now.moment);
                self.outbox.send_datagram(self.cluster, address, offer_token, Body::Rumor(rumor));
            }
        }
    }

    /// Returns the peers that can probably apply a push now, or none if the cluster is too large.
    fn direct_push_targets(&self, now: Time) -> Vec<NodeId> {
        if self.cluster.live_members().len() > MAX_DIRECT_PEERS {
            return Vec::new();
        }
        let mut peers = self.routes.gossip_partners().into_owned();
        peers.retain(|&peer| {
            self.detection_rules.is_unsuspected(peer)
                && !self.rumors.is_peer_fetching(peer, now.moment)
                && !self.rtt_estimator.congestion.is_path_congested(peer)
        });
        peers
    }

    /// Builds the delta with all of this node's writes after `base`, or returns `None` if they do not fit.
    fn build_own_delta(&self, now: Time, base: DigestEntry, datagram_size: usize) -> Option<Delta> {
        let max_bytes = payload_capacity(datagram_size);
        let (mut batch, _) =
            digest::build_delta_batch(self.cluster, &[base], now.moment, max_bytes, datagram_size);
        batch.deltas.pop().filter(|delta| delta.generation == base.generation && delta.through == delta.max)
    }

    /// Opens the window of `peer` if `digest_entries`, which it has sent, state its version of this node.
    pub(super) fn record_push_receipt(&mut self, peer: NodeId, digest_entries: &[DigestEntry]) {
        let own_entry = self.cluster.digest_entry(self.cluster.local_id());
        for entry in digest_entries {
            if (entry.id, entry.generation) == (own_entry.id, own_entry.generation) {
                self.rumors.direct_pushes.on_receipt(peer, entry.max);
            }
        }
    }
}
