//! Starts the counters of a node that has not used them, once no other node can keep the cluster's counts.

use std::time::Duration;

use tidings_core::{MemberState, NodeState};
use tokio::time::{Instant, sleep};

use super::PREFIX;
use crate::error::Error;
use crate::node::Node;

/// The shortest time between two looks at the cluster's pages.
const REVIEW_SPACING: Duration = Duration::from_millis(500);

/// How long after a node has joined its peers may begin to return the counts that it has lost in a restart.
pub const MAX_TAKEOVER_DELAY: Duration = Duration::from_secs(3);

/// Returns whether `node` has saved pages, which show that it has counted and kept its disk.
pub async fn has_pages(node: &Node) -> Result<bool, Error> {
    let state = node.state_with_prefix(node.name().as_str(), PREFIX).await?;
    Ok(state.is_some_and(|state| !state.entries.is_empty()))
}

/// Waits until `node` has pages of its own, or until counts exist and no live node has pages. Then starts the
/// counters. Until then, the node decodes and writes no page.
pub async fn stand_by(node: &Node) -> Result<(), Error> {
    // A restart or a removal erases a node's pages, so the previous look is kept. It shares their bytes.
    let mut previous: (Vec<NodeState>, Instant) = (Vec::new(), Instant::now());
    while !has_pages(node).await? {
        let mut watch = node.watch(PREFIX).await?;
        watch.take_state();
        let mut states = node.snapshot_with_prefix(PREFIX).await?.nodes;
        states.retain(|state| !state.entries.is_empty());
        if states.iter().all(|state| state.member.standing != MemberState::Live) {
            let age = previous.1.elapsed();
            let entries = previous.0.iter().flat_map(|state| state.entries.values());
            let pages: Vec<_> = entries
                .filter_map(|entry| Some((&entry.value, entry.lifetime.ttl?.checked_sub(age)?)))
                .collect();
            if !states.is_empty() || pages.iter().any(|(_, ttl)| *ttl > REVIEW_SPACING) {
                let counters = node.expiring_counters().await?;
                for (page, ttl) in pages {
                    counters.0.merge(page, Some(ttl), None);
                }
                return Ok(());
            }
        }
        previous = (states, Instant::now());
        sleep(REVIEW_SPACING).await;
        watch.next().await.ok_or(Error::Stopped)?;
    }
    node.expiring_counters().await.map(drop)
}
