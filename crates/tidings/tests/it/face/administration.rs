//! How released programs join clusters and use node maintenance: a release adds lines here, and changes none.

use std::net::SocketAddr;

use tidings::membership::{JoinAttempt, JoinOutcome};
use tidings::{Node, NodeName, services::Registration};

use super::{Caught, gives, tries};

released! {
    #[has(Caught, Clone, Eq)]
    struct JoinAttempt { target: String, address: Option<SocketAddr>, outcome: JoinOutcome, .. }

    #[has(Caught, Clone, Eq)]
    enum JoinOutcome {
        Joined(NodeName), Incomplete, OwnAddress, NameTaken(SocketAddr), UnknownKey(String), Ignored,
        NoAnswer, Unresolved(String), OtherFamily, LoopbackOnly, FixedNeighbours, Skipped,
        ..
    }
}

fn join(node: &Node) {
    gives::<usize>(Node::MAX_JOIN_ADDRESSES);
    tries::<Vec<JoinAttempt>>(node.join(["10.0.0.7"]));
}

fn maintain(node: &Node) {
    gives::<usize>(Node::MAX_MAINTENANCE_REASON_BYTES);
    tries::<()>(node.set_maintenance(Some("reboot")));
    tries::<Option<String>>(node.maintenance());
    tries::<Option<Registration>>(node.own_registration("web", "1"));
}
