//! Lets one node of a machine make a large pull from another machine, and the rest copy from that node (SK12).

use super::survey::Peer;
use crate::protocol::transfer::store_link::StoreLink;
use crate::types::node_name::NodeId;
use crate::types::time::Moment;
use crate::wire::store_message::StoreBody;

/// The size of the pages beyond which a pull from another machine needs a claim.
pub(super) const MAX_UNCLAIMED_LEN: usize = 32 << 10;
/// The gossip intervals for which a claim holds. Its node renews it in every round.
const LIFETIME_INTERVALS: u32 = 3;

#[derive(Debug, Default)]
pub(super) enum Claims {
    #[default]
    None,
    /// This node has the claim, and has last said so in that round.
    Own {
        round: u64,
    },
    Other {
        id: NodeId,
        until: Moment,
    },
}

impl Claims {
    /// Claims the running pull, and returns whether it may continue.
    pub(super) fn claim(&mut self, link: &mut StoreLink<'_>, contacts: &[Peer]) -> bool {
        match *self {
            Self::Other { until, .. } if until > link.now => return false,
            Self::Own { .. } => {}
            Self::None | Self::Other { .. } => self.announce(link, contacts),
        }
        true
    }

    /// Takes in the claim of `peer`. Of two nodes that claim at once, the lower ID continues.
    pub(super) fn on_claim(&mut self, link: &StoreLink<'_>, peer: NodeId) {
        let holder = match *self {
            Self::Own { .. } => link.cluster.local_id(),
            Self::Other { id, until } if until > link.now => id,
            Self::None | Self::Other { .. } => peer,
        };
        if peer <= holder && link.is_local(peer) && !planted!(IgnoresClaims) {
            *self = Self::Other { id: peer, until: link.now + LIFETIME_INTERVALS * link.config.interval };
        }
    }

    /// Ends the claim of `peer`, which sends its digest once it has merged.
    pub(super) fn on_digest(&mut self, peer: NodeId, now: Moment) {
        if let Self::Other { id, until } = self
            && *id == peer
        {
            *until = now;
        }
    }

    /// Lets this node's claim lapse, so that it keeps the others waiting if the pull resumes soon.
    pub(super) fn on_pull_interrupted(&mut self) {
        if let Self::Own { .. } = self {
            *self = Self::None;
        }
    }

    /// Renews this node's claim, or ends it once the pull is merged into a store with `merged_digest`.
    pub(super) fn maintain(
        &mut self,
        link: &mut StoreLink<'_>,
        contacts: &[Peer],
        merged_digest: Option<u64>,
    ) {
        let Self::Own { round } = *self else { return };
        if let Some(digest) = merged_digest {
            *self = Self::None;
            send_to_machine(
                link,
                contacts,
                &StoreBody::Digest { digest, wants_response: false, unconfirmed: None },
            );
        } else if round != link.cluster.round() {
            self.announce(link, contacts);
        }
    }

    pub(super) fn is_held_by_other(&self) -> bool {
        matches!(self, Self::Other { .. })
    }

    /// Returns the node whose claim has just ended, and which may now have what this one lacks.
    pub(super) fn take_ended(&mut self, now: Moment) -> Option<NodeId> {
        let Self::Other { id, until } = *self else { return None };
        (until <= now).then(|| {
            *self = Self::None;
            id
        })
    }

    fn announce(&mut self, link: &mut StoreLink<'_>, contacts: &[Peer]) {
        *self = Self::Own { round: link.cluster.round() };
        send_to_machine(link, contacts, &StoreBody::Claim);
    }
}

fn send_to_machine(link: &mut StoreLink<'_>, contacts: &[Peer], body: &StoreBody) {
    for peer in contacts {
        if link.is_local(peer.id) {
            link.send(peer.id, body.clone());
        }
    }
}
