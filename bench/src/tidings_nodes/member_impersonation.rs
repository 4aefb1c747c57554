//! Lets two running nodes stand in for a whole cluster, so that an exchange in a large cluster can be
//! measured without running every member.

use tidings_core::internal::MessageParts;
use tidings_core::{Message, NodeId, Rng};

use crate::tidings_nodes::prebuilt_cluster;

/// The state with which two nodes impersonate all members of a cluster towards each other.
///
/// Whichever member one node contacts, the other node responds under that member's id, and each node starts
/// its exchanges under the id of a random member. Each node therefore sees as many heartbeats advance as it
/// would in the real cluster. The impersonated members have the generation, heartbeat and version of the two
/// real nodes.
#[derive(Debug)]
pub(crate) struct MemberImpersonation {
    /// The id of each member, by node number.
    member_ids: Vec<NodeId>,
    /// The number of the member that each of the two nodes impersonates in the current exchange.
    impersonated_members: [usize; 2],
    rng: Rng,
}

impl MemberImpersonation {
    /// Creates the state for nodes 0 and 1 of a cluster of `node_count` members.
    pub(crate) fn new(node_count: usize) -> Self {
        let member_ids = (0..node_count).map(|number| prebuilt_cluster::node_name(number).id()).collect();
        Self { member_ids, impersonated_members: [0, 1], rng: Rng::new(1) }
    }

    /// Rewrites the sender of `message`, which the real node `from` sends to member `to`. The new sender is
    /// the member that `from` currently impersonates. Returns the number of that member and the number of the
    /// real node that receives the message.
    pub(crate) fn rewrite_sender(
        &mut self,
        from: usize,
        to: usize,
        is_syn: bool,
        message: &mut Message,
    ) -> (usize, usize) {
        let receiver = 1 - from;
        if is_syn {
            self.impersonated_members[receiver] = to;
            self.impersonated_members[from] = 2 + self.rng.random_below(self.member_ids.len() - 2);
        }
        let apparent_sender = self.impersonated_members[from];
        message.sender_mut().id = self.member_ids[apparent_sender];
        (apparent_sender, receiver)
    }
}
