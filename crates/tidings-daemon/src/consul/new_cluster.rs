//! Decides when an agent that has never seen a shared key may tell Consul clients that the store is empty.
//!
//! An empty data directory shows only that this agent is new. The cluster counts as new once the seeds of all
//! live nodes have answered, and an existing cluster has then had time to contact this agent or its peers.

use std::time::Duration;

use tidings::shared::SharedScope;
use tidings::{Error, MemberState, Node};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::http::problem_details::{Problem, ProblemKind};

/// How long an existing cluster gets to make itself known, in gossip intervals.
const CONTACT_INTERVALS: u32 = 5;
/// How long a read waits for the conclusion, in gossip intervals.
const MAX_WAIT_INTERVALS: u32 = CONTACT_INTERVALS + 1;

/// Finds out in the background whether the node belongs to a new cluster.
pub(super) struct NewClusterCheck {
    node: Node,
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
        Self { node: node.clone(), interval, is_new }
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

    /// Fails with the names of the seeds that have never answered, if there are any.
    pub(super) async fn refuse_if_seeds_are_unheard(&self) -> Result<(), Problem> {
        let mut seeds = self.node.unheard_seeds().await?.join(", ");
        if seeds.is_empty() {
            let Some(seed) = unheard_seed_of_peer(&self.node).await? else { return Ok(()) };
            seeds = seed;
        }
        Err(Problem::new(
            ProblemKind::SharedKeysUnknown,
            format!(
                "this node knows of no shared key, but seeds that may have some have never answered ({seeds})"
            ),
            "start the agents there, or take them out of the seeds; only if the cluster is new, write any key once \
             with `consul kv put`",
        ))
    }
}

async fn wait_for_contact(node: &Node, interval: Duration) -> Result<(), Error> {
    node.joined().await?;
    while !node.unheard_seeds().await?.is_empty() {
        sleep(interval / 2).await;
    }
    sleep(CONTACT_INTERVALS * interval).await;
    while unheard_seed_of_peer(node).await?.is_some() {
        sleep(interval).await;
    }
    Ok(())
}

/// Returns a seed that has never answered a live peer, with the name of that peer.
async fn unheard_seed_of_peer(node: &Node) -> Result<Option<String>, Error> {
    let mut descriptions = node.descriptions().await?;
    descriptions.remove(node.name());
    let mut live = node.members().await?.into_iter().filter(|member| member.standing == MemberState::Live);
    Ok(live.find_map(|member| {
        let seed = descriptions.remove(&member.name)?.unheard_seed?;
        Some(format!("{seed}, which is a seed of {}", member.name))
    }))
}

async fn wait_for_first_key(node: &Node) -> Result<(), Error> {
    let shared = node.shared()?;
    let listing = shared.peek(SharedScope::Prefix(String::new())).await?;
    if listing.is_never_written {
        shared.changed("", listing.index).await?;
    }
    Ok(())
}
