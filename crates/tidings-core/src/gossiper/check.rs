//! Answers those who ask how their datagrams arrive: `tidings doctor`, from a socket that is no node's.

use super::Gossiper;
use crate::state::outbox;
use crate::wire::message::{Body, Padding, Seen};
use crate::wire::padding_to;
use crate::wire::transport::{Received, Rejected};

impl Gossiper {
    /// Says how `received` arrived. The answer goes to where it came from, and is never longer than it. Nothing that the
    /// asker says of itself is heeded: not even a clock that is years ahead keeps the answer from it.
    pub(super) fn receive_check(&mut self, received: &Received) -> Result<(), Rejected> {
        let &Received { now, from, len, exchange, .. } = received;
        if !self.owner.is_announced {
            return Err(Rejected::Absent);
        }
        if !self.proofs.spend(from, 4, now.moment) {
            return Err(Rejected::Flood);
        }
        let seen = |padding| Body::Seen(Seen { clock: now.wall, from, padding });
        let bare = outbox::message(&self.cluster, exchange, seen(Padding(0)));
        let padding = padding_to(len.min(self.config.datagram), &bare).ok_or(Rejected::Unproved)?;
        self.transmit(from, exchange, seen(padding));
        Ok(())
    }
}
