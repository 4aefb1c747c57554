//! Detects "displaced" nodes: nodes whose gossip address another node has taken over, as happens when a dead
//! pod's IP address is reused.
//!
//! An unreachable node may still be running, so its instances serve as fallbacks. A displaced node cannot be
//! running at that address any more, and requests to it would reach a different service.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use tidings_core::{Member, NodeName, UnresponsiveNodes};

use crate::service_instance::is_responsive;

/// Returns the names of the `members` that do not respond, and whose gossip address has been used more
/// recently by another member.
#[must_use]
pub fn displaced_nodes<'a>(
    members: impl Iterator<Item = &'a Member> + Clone,
    unresponsive: &UnresponsiveNodes,
) -> BTreeSet<&'a NodeName> {
    let unresponsive_members: Vec<_> =
        members.clone().filter(|member| !is_responsive(member, unresponsive)).collect();
    if unresponsive_members.is_empty() {
        return BTreeSet::new();
    }
    // The time until a node is forgotten shows how recent its last contact was.
    let recency =
        |member: &Member| (is_responsive(member, unresponsive), member.forgotten_in.unwrap_or(Duration::MAX));
    let mut latest_by_address: BTreeMap<SocketAddr, _> =
        unresponsive_members.iter().map(|member| (member.address, recency(member))).collect();
    for member in members {
        if let Some(latest) = latest_by_address.get_mut(&member.address) {
            *latest = recency(member).max(*latest);
        }
    }
    let displaced = unresponsive_members
        .into_iter()
        .filter(|member| recency(member) < latest_by_address[&member.address]);
    displaced.map(|member| &member.name).collect()
}
