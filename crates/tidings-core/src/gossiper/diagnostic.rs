//! Answers those who ask how their datagrams arrive: `tidings doctor`, from a socket that is no node's.

use super::Gossiper;
use crate::state::outbox;
use crate::wire::message::{Body, CheckResponse, Padding};
use crate::wire::padding_to;
use crate::wire::transport::{Envelope, RejectedMessageError};

impl Gossiper {
    /// Says how `received` arrived. The answer goes to where it came from, and is never longer than it. Nothing that the
    /// asker says of itself is heeded: not even a clock that is years ahead keeps the answer from it.
    pub(super) fn receive_diagnostic_check(
        &mut self,
        received: &Envelope,
    ) -> Result<(), RejectedMessageError> {
        let &Envelope { now, from, len, exchange_id: exchange, .. } = received;
        if !self.owner.is_generation_durable {
            return Err(RejectedMessageError::Absent);
        }
        if !self.address_validator.try_spend_budget(from, 4, now.moment) {
            return Err(RejectedMessageError::Flood);
        }
        let seen = |padding| Body::Seen(CheckResponse { clock: now.wall, from, padding });
        let bare = outbox::build_message(&self.cluster, exchange, seen(Padding(0)));
        let padding =
            padding_to(len.min(self.config.datagram), &bare).ok_or(RejectedMessageError::Unproved)?;
        self.send_datagram(from, exchange, seen(padding));
        Ok(())
    }
}
