//! Decides when an agent that has never seen a shared key may tell Consul clients that the store is empty.
//!
//! Consul's clients replace their configuration after a 404, which has no room for a warning. So once the seeds have
//! answered, an existing cluster that none of them knows still gets time to contact this agent or its peers.

use std::time::Duration;

use tidings::internal::shared::peek;
use tidings::shared::SharedError;
use tidings::{Error, Node};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// How long an existing cluster gets to make itself known, in gossip intervals.
const CONTACT_INTERVALS: u32 = 5;
/// How long a read waits for the conclusion, in gossip intervals.
const MAX_WAIT_INTERVALS: u32 = CONTACT_INTERVALS + 1;

/// Finds out in the background whether the node belongs to a new cluster.
pub(super) struct NewClusterCheck {
    interval: Duration,
    is_new: watch::Receiver<bool>,
}

impl NewClusterCheck {
    /// Starts the check, which ends with its conclusion or with the first shared key. `interval` is the gossip
    /// interval.
    pub(super) fn spawn(node: &Node, interval: Duration) -> Self {
        let (sender, is_new) = watch::channel(false);
        let task_node = node.clone();
        tokio::spawn(async move {
            tokio::select! {
                Ok(()) = wait_for_contact(&task_node, interval) => sender.send_replace(true),
                _ = wait_for_first_key(&task_node) => false,
            }
        });
        Self { interval, is_new }
    }

    pub(super) fn is_new(&self) -> bool {
        *self.is_new.borrow()
    }

    /// Returns until when a read that begins now may wait for the check.
    pub(super) fn deadline(&self) -> Instant {
        Instant::now() + MAX_WAIT_INTERVALS * self.interval
    }

    /// Waits until the cluster has turned out to be new, or to have shared keys.
    pub(super) async fn ended(&self) {
        // The task drops the sender when a key arrives.
        let _ = self.is_new.clone().wait_for(|is_new| *is_new).await;
    }
}

async fn wait_for_contact(node: &Node, interval: Duration) -> Result<(), Error> {
    node.joined().await?;
    while matches!(node.shared()?.status().await?.not_ready, Some(SharedError::SilentSeeds { .. })) {
        sleep(interval / 2).await;
    }
    sleep(CONTACT_INTERVALS * interval).await;
    Ok(())
}

async fn wait_for_first_key(node: &Node) -> Result<(), Error> {
    let shared = node.shared()?;
    let store = peek(&shared)?;
    if store.is_empty() {
        shared.changed("", store.prefix_index("")).await?;
    }
    Ok(())
}
