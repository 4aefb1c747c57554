//! Records in the timeline when nodes become suspected, and when they stop being suspected.
//!
//! The node emits no event for either, so a task polls its failure detector.

use std::sync::Arc;
use std::time::Duration;

use tidings::topics::WallClock;
use tidings::{Node, NodeName};
use tokio::time::sleep;

use super::activity_counts::FINE_BUCKET_WIDTH;
use super::change_history::{ChangeSubject, TimelineChange};
use super::liveness_evidence;
use super::{NodeOrInstanceState, Timeline, TimelineState};

impl Timeline {
    /// Polls for suspected nodes, and records the start and end of each suspicion in the timeline, until the
    /// local node stops.
    pub(super) async fn monitor_suspected_nodes(self: Arc<Self>, node: Node) {
        loop {
            // While no node is suspected, this task sets no timer, so that it does not wake an idle agent.
            let unresponsive = if self.lock().node_changes.suspected_nodes().is_empty() {
                node.wait_for_silent(FINE_BUCKET_WIDTH).await
            } else {
                tokio::select! {
                    () = sleep(FINE_BUCKET_WIDTH) => node.unresponsive_nodes().await,
                    () = node.stopped() => return,
                }
            };
            let Ok(unresponsive) = unresponsive else { return };
            let suspected = if unresponsive.nodes.is_empty() {
                Vec::new()
            } else {
                let Ok(contacts) = node.contacts().await else { return };
                let with_suspicion_duration = |(name, contact): (NodeName, tidings::diagnostics::Contact)| {
                    Some((name, contact.suspected_for?))
                };
                contacts.into_iter().filter_map(with_suspicion_duration).collect()
            };
            let changes = self.lock().diff_suspected_nodes(&suspected);
            for mut change in changes {
                if change.state == NodeOrInstanceState::Suspected {
                    let evidence_against =
                        liveness_evidence::fetch_failure_evidence(&node, &change.subject.node).await;
                    change.liveness_evidence = Some(Box::new(evidence_against));
                }
                let mut inner = self.lock();
                // An event may have changed the node's state in the meantime.
                if inner.node_changes.state(&change.subject) == change.previous_state {
                    inner.record_node_change(change);
                    self.node_change_sender.send_replace(());
                }
            }
        }
    }
}

impl TimelineState {
    /// Compares the node states in the timeline with `suspected`, which lists each currently suspected node
    /// and how long it has been suspected. Returns a change for each suspicion that has started or ended.
    fn diff_suspected_nodes(&self, suspected: &[(NodeName, Duration)]) -> Vec<TimelineChange> {
        let now_ms = tidings_api::timestamps::unix_time_ms();
        let mut changes = Vec::new();
        for node in self.node_changes.suspected_nodes() {
            if !suspected.iter().any(|(name, _)| *name == node) {
                let subject = ChangeSubject { node, instance_key: None };
                let previous_state = Some(NodeOrInstanceState::Suspected);
                changes.push(TimelineChange {
                    previous_state,
                    ..TimelineChange::new(WallClock(now_ms), subject, NodeOrInstanceState::Live)
                });
            }
        }
        for (name, suspected_for) in suspected {
            let subject = ChangeSubject { node: name.clone(), instance_key: None };
            let Some(previous_state) =
                self.node_changes.state(&subject).filter(|previous_state| previous_state.is_live())
            else {
                continue;
            };
            if previous_state != NodeOrInstanceState::Suspected {
                let suspected_at = WallClock(
                    now_ms.saturating_sub(tidings_api::timestamps::saturating_millis(*suspected_for)),
                );
                let suspected_at = self
                    .node_changes
                    .state_since(&subject)
                    .map_or(suspected_at, |since| suspected_at.max(since));
                changes.push(TimelineChange {
                    previous_state: Some(previous_state),
                    ..TimelineChange::new(suspected_at, subject, NodeOrInstanceState::Suspected)
                });
            }
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::pin::pin;

    use tidings::testing::Network;
    use tokio::time::timeout;

    use super::*;

    /// The gossip interval in these tests. A disconnected node is suspected for several gossip intervals
    /// before it becomes unreachable. With this value, the monitor polls several times during that suspicion.
    const GOSSIP_INTERVAL: Duration = Duration::from_secs(30);

    /// Starts two nodes, and returns the first node, its timeline and the second node.
    async fn two_node_cluster(network: &Network) -> (Node, Arc<Timeline>, Node) {
        let builder = |name| Node::builder(name).network(network).interval(GOSSIP_INTERVAL).patience(100);
        let ann = builder("ann").start().await.unwrap();
        let bob = builder("bob").seeds(["ann"]).start().await.unwrap();
        ann.live_nodes().await.unwrap().wait_for(|nodes| nodes.len() == 2).await.unwrap();
        let state = ann.watch("").await.unwrap().take_state();
        let timeline = Timeline::start(&ann, &state, None).await;
        (ann, timeline, bob)
    }

    #[tokio::test(start_paused = true)]
    async fn timeline_records_an_unresponsive_node_as_suspected() {
        let network = Network::new();
        let (_ann, timeline, bob) = two_node_cluster(&network).await;
        let mut node_changed = timeline.node_change_sender.subscribe();
        let mut next_state = async || {
            timeout(20 * GOSSIP_INTERVAL, node_changed.changed()).await.unwrap().unwrap();
            timeline
                .lock()
                .node_changes
                .state(&ChangeSubject { node: bob.name().clone(), instance_key: None })
        };
        network.cut(["ann"], ["bob"]);
        assert_eq!(next_state().await, Some(NodeOrInstanceState::Suspected));
        network.heal();
        assert_eq!(next_state().await, Some(NodeOrInstanceState::Live));
    }

    /// The monitor must stay asleep, because wake-ups account for most of an idle agent's CPU use.
    #[tokio::test(start_paused = true)]
    async fn monitor_is_not_woken_while_all_nodes_respond() {
        let (ann, timeline, _bob) = two_node_cluster(&Network::new()).await;
        let mut monitor = pin!(timeline.monitor_suspected_nodes(ann));
        let mut poll_count = 0;
        let counting_monitor = poll_fn(|context| {
            poll_count += 1;
            monitor.as_mut().poll(context)
        });
        assert!(timeout(30 * FINE_BUCKET_WIDTH, counting_monitor).await.is_err());
        assert_eq!(poll_count, 2, "at the start, and when the time is up");
    }
}
