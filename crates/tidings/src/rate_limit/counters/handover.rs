//! Keeps counts from being lost or denied when nodes stop and start (docs/protocol/counters.md, rule 9).

use std::time::Duration;

use tidings_core::internal::skips_takeover_wait;
use tidings_core::{MemberState, NodeName, Topic, Value};
use tidings_services::{LookupState, NodeDescription};

use super::outbox::Queue;
use super::{ExpiringCounters, PREFIX, Shared, tasks};
use crate::diagnostics::status_builder::DriverStateView;
use crate::error::Error;
use crate::node::Node;
use crate::services::drain::DRAIN_CONFIRMATION_TOPIC;

/// How long a stopping node may spend on handing over its counts.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl ExpiringCounters {
    /// Returns the counters of `node` once it has the cluster's counts.
    pub(crate) async fn get_when_whole(node: &Node) -> Result<Self, Error> {
        let counters = Self::get_or_start(node).await?;
        counters.0.whole.get_or_try_init(|| wait_until_whole(&counters.0, node)).await?;
        Ok(counters)
    }

    /// Saves the changes that are still waiting, and hands the counts over to a peer, before `node` stops.
    pub(crate) async fn hand_over(node: &Node) {
        let Some(counters) = node.started_counters().get().cloned() else { return };
        let handle = node.clone();
        let hand_over = async move { hand_over(&counters.0, &handle).await };
        // A failure must not prevent the node from stopping.
        let _ = node.runtime().run(async { tokio::time::timeout(HANDOVER_TIMEOUT, hand_over).await }).await;
    }
}

/// Waits until `node` has all counts that the cluster had when the node started.
async fn wait_until_whole(shared: &Shared, node: &Node) -> Result<(), Error> {
    while node.inspect_state(|view| view.state()).await? == LookupState::Starting {
        tokio::select! {
            biased;
            result = node.joined() => result?,
            result = node.runtime().sleep(POLL_INTERVAL) => result?,
        }
    }
    let delay = node.inspect_state(|view| view.time_until_takeovers_are_known()).await?;
    if let Some(delay) = delay.filter(|_| !skips_takeover_wait()) {
        node.runtime().sleep(delay).await?;
        let mut awaited = node.inspect_state(nodes_in_takeover).await?;
        while !awaited.is_empty() {
            node.runtime().sleep(POLL_INTERVAL).await?;
            let current = node.inspect_state(nodes_in_takeover).await?;
            awaited.retain(|name| current.contains(name));
        }
    }
    // The task that merges pages may not have come to the latest ones yet.
    for state in node.snapshot_with_prefix(PREFIX).await?.nodes.iter().filter(|state| !state.member.is_self) {
        shared.merge_pages_of(state);
    }
    Ok(())
}

fn nodes_in_takeover(view: &DriverStateView<'_>) -> Vec<NodeName> {
    let is_in_takeover = |(name, description): &(NodeName, Value)| {
        name != view.core.name()
            && view.core.member_state(name.id()) == Some(MemberState::Live)
            && NodeDescription::from_value(description).takeover
    };
    view.core.descriptions().into_iter().filter(is_in_takeover).map(|(name, _)| name).collect()
}

/// Publishes the counts that no live node publishes, and waits until a peer has all of this node's pages.
async fn hand_over(shared: &Shared, node: &Node) -> Result<(), Error> {
    for queue in [Queue::Changed, Queue::Orphaned] {
        while !tasks::save_page(shared, node, queue).await? {}
    }
    if shared.lock().outbox.has_pages() {
        // A query is a write, so a node that responds has the earlier ones.
        let topic = Topic::new(DRAIN_CONFIRMATION_TOPIC)?;
        let mut replies = node.start_query(topic, Value::from(b""), HANDOVER_TIMEOUT).await?;
        while replies.next_responder().await.is_some_and(|responder| responder == *node.name()) {}
    }
    Ok(())
}
