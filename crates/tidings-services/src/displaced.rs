//! Nodes whose gossip address another node has taken, as happens when a dead pod's IP address is reused.
//!
//! An unreachable node may still run, so its instances serve as fallbacks. A displaced node can't run at that address
//! any more, and requests to it would reach somebody else's service.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use tidings_core::{Member, NodeName, UnresponsiveNodes};

use crate::instance::is_responsive;

/// Returns the names of the `members` that don't answer, and at whose gossip address another member was heard of later.
#[must_use]
pub fn displaced_nodes<'a>(
    members: impl Iterator<Item = &'a Member> + Clone,
    silence: &UnresponsiveNodes,
) -> BTreeSet<&'a NodeName> {
    let missing: Vec<_> = members.clone().filter(|member| !is_responsive(member, silence)).collect();
    if missing.is_empty() {
        return BTreeSet::new();
    }
    // The later a node was heard of, the longer it takes until it is forgotten.
    let recency =
        |member: &Member| (is_responsive(member, silence), member.forgotten_in.unwrap_or(Duration::MAX));
    let mut latest: BTreeMap<SocketAddr, _> =
        missing.iter().map(|member| (member.address, recency(member))).collect();
    for member in members {
        if let Some(latest) = latest.get_mut(&member.address) {
            *latest = recency(member).max(*latest);
        }
    }
    let displaced = missing.into_iter().filter(|member| recency(member) < latest[&member.address]);
    displaced.map(|member| &member.name).collect()
}
