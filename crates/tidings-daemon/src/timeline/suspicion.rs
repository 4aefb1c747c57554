//! Notes which nodes are suspected, and which no longer are.

use std::sync::Arc;
use std::time::Duration;

use tidings::{Node, NodeName, WallClock};
use tokio::time::sleep;

use super::changes::{Change, Subject};
use super::counts::FINE;
use super::evidence;
use super::{Inner, State, Timeline};

impl Timeline {
    /// Looks for suspected nodes from time to time, since no event tells of them. This ends with the node.
    pub(super) async fn look_for_suspected(self: Arc<Self>, node: Node) {
        loop {
            // While none is suspected, no timer of its own wakes the agent.
            let silence = if self.lock().nodes.suspected().is_empty() {
                node.wait_for_silent(FINE).await
            } else {
                tokio::select! {
                    () = sleep(FINE) => node.silent().await,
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
            let changes = self.lock().suspect(&suspected);
            for mut change in changes {
                if change.state == State::Suspected {
                    let against = evidence::against(&node, &change.subject.node).await;
                    change.evidence = Some(Box::new(against));
                }
                let mut inner = self.lock();
                // An event may have come meanwhile.
                if inner.nodes.state(&change.subject) == change.was {
                    inner.change_node(change);
                    self.changed.send_replace(());
                }
            }
        }
    }
}

impl Inner {
    /// Takes the nodes that are suspected now, and for how long they have been. The others no longer are. Returns what has changed.
    fn suspect(&self, suspected: &[(NodeName, Duration)]) -> Vec<Change> {
        let now = tidings_api::time::wall();
        let mut changes = Vec::new();
        for node in self.nodes.suspected() {
            if !suspected.iter().any(|(name, _)| *name == node) {
                let subject = Subject { node, key: None };
                let was = Some(State::Suspected);
                changes.push(Change { was, ..Change::new(WallClock(now), subject, State::Live) });
            }
        }
        for (name, span) in suspected {
            let subject = Subject { node: name.clone(), key: None };
            let Some(was) = self.nodes.state(&subject).filter(|was| was.is_live()) else { continue };
            if was != State::Suspected {
                let at = WallClock(now.saturating_sub(tidings_api::time::millis(*span)));
                let at = self.nodes.since(&subject).map_or(at, |since| at.max(since));
                changes.push(Change { was: Some(was), ..Change::new(at, subject, State::Suspected) });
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
        ann.live().await.unwrap().wait_for(|nodes| nodes.len() == 2).await.unwrap();
        let state = ann.watch("").await.unwrap().take_state();
        let timeline = Timeline::begin(&ann, &state, None).await;
        (ann, timeline, bob)
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_is_suspected_while_it_does_not_answer() {
        let network = Network::new();
        let (_ann, timeline, bob) = cluster(&network).await;
        let mut changed = timeline.changed.subscribe();
        let mut next = async || {
            timeout(20 * INTERVAL, changed.changed()).await.unwrap().unwrap();
            timeline.lock().nodes.state(&Subject { node: bob.name().clone(), key: None })
        };
        network.cut(["ann"], ["bob"]);
        assert_eq!(next().await, Some(State::Suspected));
        network.heal();
        assert_eq!(next().await, Some(State::Live));
    }

    /// Waking is most of what an idle agent costs.
    #[tokio::test(start_paused = true)]
    async fn nothing_wakes_the_search_while_all_answer() {
        let (ann, timeline, _bob) = cluster(&Network::new()).await;
        let mut search = pin!(timeline.look_for_suspected(ann));
        let mut polls = 0;
        let counted = poll_fn(|context| {
            polls += 1;
            search.as_mut().poll(context)
        });
        assert!(timeout(30 * FINE, counted).await.is_err());
        assert_eq!(polls, 2, "at the start, and when the time is up");
    }
}
