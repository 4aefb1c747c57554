//! Notes which nodes are suspected, and which no longer are.

use std::sync::Arc;
use std::time::Duration;

use tidings::{Node, NodeName, WallClock};
use tokio::time::sleep;

use super::changes::{ChangeSubject, TimelineChange};
use super::counts::FINE_BUCKET_WIDTH;
use super::evidence;
use super::{SubjectState, Timeline, TimelineState};

impl Timeline {
    /// Looks for suspected nodes from time to time, since no event tells of them. This ends with the node.
    pub(super) async fn monitor_suspected_nodes(self: Arc<Self>, node: Node) {
        loop {
            // While none is suspected, no timer of its own wakes the agent.
            let silence = if self.lock().node_changes.suspected_nodes().is_empty() {
                node.wait_for_silent(FINE_BUCKET_WIDTH).await
            } else {
                tokio::select! {
                    () = sleep(FINE_BUCKET_WIDTH) => node.unresponsive_nodes().await,
                    () = node.stopped() => return,
                }
            };
            let Ok(silence) = silence else { return };
            let suspected = if silence.nodes.is_empty() {
                Vec::new()
            } else {
                let Ok(contacts) = node.contacts().await else { return };
                let since =
                    |(name, contact): (NodeName, tidings::Contact)| Some((name, contact.suspected_for?));
                contacts.into_iter().filter_map(since).collect()
            };
            let changes = self.lock().diff_suspected_nodes(&suspected);
            for mut change in changes {
                if change.state == SubjectState::Suspected {
                    let against = evidence::fetch_evidence_against(&node, &change.subject.node).await;
                    change.evidence = Some(Box::new(against));
                }
                let mut inner = self.lock();
                // An event may have come meanwhile.
                if inner.node_changes.state(&change.subject) == change.previous_state {
                    inner.record_node_change(change);
                    self.node_changed.send_replace(());
                }
            }
        }
    }
}

impl TimelineState {
    /// Takes the nodes that are suspected now, and for how long they have been. The others no longer are. Returns what has changed.
    fn diff_suspected_nodes(&self, suspected: &[(NodeName, Duration)]) -> Vec<TimelineChange> {
        let now = tidings_api::time::unix_time_ms();
        let mut changes = Vec::new();
        for node in self.node_changes.suspected_nodes() {
            if !suspected.iter().any(|(name, _)| *name == node) {
                let subject = ChangeSubject { node, instance_key: None };
                let was = Some(SubjectState::Suspected);
                changes.push(TimelineChange {
                    previous_state: was,
                    ..TimelineChange::new(WallClock(now), subject, SubjectState::Live)
                });
            }
        }
        for (name, span) in suspected {
            let subject = ChangeSubject { node: name.clone(), instance_key: None };
            let Some(was) = self.node_changes.state(&subject).filter(|was| was.is_live()) else { continue };
            if was != SubjectState::Suspected {
                let at = WallClock(now.saturating_sub(tidings_api::time::saturating_millis(*span)));
                let at = self.node_changes.state_since(&subject).map_or(at, |since| at.max(since));
                changes.push(TimelineChange {
                    previous_state: Some(was),
                    ..TimelineChange::new(at, subject, SubjectState::Suspected)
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

    use tidings::Network;
    use tokio::time::timeout;

    use super::*;

    /// A node that is cut off is suspected for some intervals before it is unreachable. With this one, that spans several checks.
    const INTERVAL: Duration = Duration::from_secs(30);

    /// A node, its timeline, and another node.
    async fn cluster(network: &Network) -> (Node, Arc<Timeline>, Node) {
        let builder = |name| Node::builder(name).network(network).interval(INTERVAL).patience(100);
        let ann = builder("ann").start().await.unwrap();
        let bob = builder("bob").seeds(["ann"]).start().await.unwrap();
        ann.live_nodes().await.unwrap().wait_for(|nodes| nodes.len() == 2).await.unwrap();
        let state = ann.watch("").await.unwrap().take_state();
        let timeline = Timeline::start(&ann, &state, None).await;
        (ann, timeline, bob)
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_is_suspected_while_it_does_not_answer() {
        let network = Network::new();
        let (_ann, timeline, bob) = cluster(&network).await;
        let mut changed = timeline.node_changed.subscribe();
        let mut next = async || {
            timeout(20 * INTERVAL, changed.changed()).await.unwrap().unwrap();
            timeline
                .lock()
                .node_changes
                .state(&ChangeSubject { node: bob.name().clone(), instance_key: None })
        };
        network.cut(["ann"], ["bob"]);
        assert_eq!(next().await, Some(SubjectState::Suspected));
        network.heal();
        assert_eq!(next().await, Some(SubjectState::Live));
    }

    /// Waking is most of what an idle agent costs.
    #[tokio::test(start_paused = true)]
    async fn nothing_wakes_the_search_while_all_answer() {
        let (ann, timeline, _bob) = cluster(&Network::new()).await;
        let mut search = pin!(timeline.monitor_suspected_nodes(ann));
        let mut polls = 0;
        let counted = poll_fn(|context| {
            polls += 1;
            search.as_mut().poll(context)
        });
        assert!(timeout(30 * FINE_BUCKET_WIDTH, counted).await.is_err());
        assert_eq!(polls, 2, "at the start, and when the time is up");
    }
}
