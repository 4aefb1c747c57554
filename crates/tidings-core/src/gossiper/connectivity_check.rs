//! Responds to the CHECK message, with which `tidings doctor` tests connectivity.
//!
//! The requester need not be a node. The response carries this node's wall clock and the source address that
//! it saw, and is padded to the size of the request so that it also tests the return path.

use super::Gossiper;
use crate::state::outbox;
use crate::wire::message::{Body, ConnectivityResponse, Padding};
use crate::wire::padding::padding_to;
use crate::wire::transport::{DatagramMetadata, RejectedMessageError};

impl Gossiper {
    /// Responds to a connectivity check (CHECK) at its source address, with a datagram no longer than the
    /// request. The sender's id and generation in the header are ignored, so the sender gets a response even
    /// if its clock is years ahead.
    pub(super) fn receive_connectivity_check(
        &mut self,
        received: &DatagramMetadata,
    ) -> Result<(), RejectedMessageError> {
        let &DatagramMetadata { now, source_address: from, datagram_len: len, exchange_id, .. } = received;
        if !self.local.owner.is_generation_durable {
            return Err(RejectedMessageError::Absent);
        }
        if !self.address_validator.try_charge_rate_limit(from, 4, now.moment) {
            return Err(RejectedMessageError::Flood);
        }
        let response_with_padding =
            |padding| Body::ConnectivityResponse(ConnectivityResponse { clock: now.wall, from, padding });
        let unpadded = outbox::build_message(&self.cluster, exchange_id, response_with_padding(Padding(0)));
        let padding =
            padding_to(len.min(self.config.datagram), &unpadded).ok_or(RejectedMessageError::Unproved)?;
        self.send_datagram(from, exchange_id, response_with_padding(padding));
        Ok(())
    }
}
