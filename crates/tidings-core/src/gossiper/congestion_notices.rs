//! Sends and receives the notices with which a node on a full link asks its peers to send less.

use super::Gossiper;
use crate::wire::message::Body;
use crate::wire::transfer_section::TransferSection;
use crate::wire::transport::DatagramMetadata;

impl Gossiper {
    /// Records a notice in the `received` datagram, or answers the datagram with one if its sender could send less.
    pub(super) fn exchange_congestion_notices(&mut self, received: &DatagramMetadata, body: &Body) {
        let &DatagramMetadata { now, source_address: from, sender, .. } = received;
        if !matches!(
            body,
            Body::Rumor(_)
                | Body::RumorRequest(_)
                | Body::Ack2(_)
                | Body::HealthNotice(_)
                | Body::Transfer(_)
        ) || !self.routes().is_live_at(sender.id, from)
        {
            return;
        }
        self.paths.rtt_estimator.congestion.on_rumor_bytes(received.datagram_len);
        if *body == Body::Transfer(TransferSection::Congested) {
            self.paths.rtt_estimator.congestion.on_notice(sender.id);
        } else if (matches!(body, Body::Rumor(_)) || self.address_validator.is_validated(from, now.moment))
            && self.paths.rtt_estimator.congestion.try_notify(sender.id)
        {
            self.outbox.send_transfer_section(&self.cluster, from, TransferSection::Congested);
        }
    }
}
