//! The actions that the demo's web page can perform on the cluster after the walkthrough.
//!
//! The user can kill, restart, pause or slow down nodes, partition the network, drop datagrams, make a service
//! instance fail, write a key, and undo all faults. Network faults are injected with `Node::inject_faults`,
//! so the host's network is not touched.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde::Deserialize;
use tidings::Node;
use tidings::testing::{NetworkFaults, PauseGuard};
use tidings_api::text_format::format_count;
use tidings_daemon::http::problem_details::{Problem, ProblemKind};

use crate::demo::cluster::{DemoCluster, SERVICE_NAME};
use crate::demo::web_page_state::InjectedFaultsBody;

/// An action requested by the demo's web page. If a variant's `node` is `None`, the demo picks the last of
/// the nodes to which the action can apply.
#[derive(Debug, Deserialize)]
#[serde(tag = "act", rename_all = "lowercase", deny_unknown_fields)]
pub(super) enum DemoAction {
    Kill {
        node: Option<String>,
    },
    Start {
        node: Option<String>,
    },
    Pause {
        node: Option<String>,
    },
    Resume {
        node: Option<String>,
    },
    Slow {
        node: Option<String>,
    },
    /// Marks a node's instance of the demo's service as failing.
    Fail {
        node: Option<String>,
    },
    Write {
        node: Option<String>,
    },
    /// Partitions the network into two halves.
    Cut {},
    /// Drops the given fraction of all datagrams, from 0 to 0.9.
    Lose {
        share: f64,
    },
    /// Removes all injected faults and restarts the killed nodes.
    Heal {},
}

/// The faults that are currently injected into running nodes.
#[derive(Default)]
pub(super) struct InjectedFaults {
    paused_nodes: BTreeMap<String, PauseGuard>,
    slow_nodes: BTreeSet<String>,
    /// The nodes whose instance of the demo's service is failing.
    pub(super) nodes_with_failing_instance: BTreeSet<String>,
    /// The nodes that a partition separates from the seed. Empty if there is no partition.
    partitioned_nodes: BTreeSet<String>,
}

/// The extra delay of a slow node's outgoing datagrams, in gossip rounds.
const SLOW_NODE_DELAY_ROUNDS: u32 = 3;

/// The advice in the error that the web page gets when its requested action applies to no node.
const NO_CANDIDATE_HINT: &str = "choose another action, or undo all faults first";

/// The key that [`DemoAction::Write`] sets.
const COLOUR_KEY: &str = "color";
const COLOUR_VALUES: [&str; 5] = ["green", "blue", "yellow", "red", "white"];

/// Returns the message that announces that the node `name` is killed.
pub(super) fn kill_announcement(name: &str) -> String {
    format!("{name} is killed without warning, as if by a power cut.")
}
/// Returns the message that announces that the node `name` restarts.
pub(super) fn restart_announcement(name: &str) -> String {
    format!("{name} restarts with the same name, on a different port.")
}

impl DemoCluster {
    /// Performs an action requested by the web page, and returns a sentence that describes it to the user.
    pub(super) async fn perform_action(&mut self, action: DemoAction) -> Result<String, Problem> {
        let description = match action {
            DemoAction::Kill { node } => self.kill_node(node).await?,
            DemoAction::Start { node } => self.restart_node(node).await?,
            DemoAction::Pause { node } => self.pause_node(node).await?,
            DemoAction::Resume { node } => self.resume_node(node)?,
            DemoAction::Slow { node } => self.slow_down_node(node)?,
            DemoAction::Fail { node } => self.fail_instance(node).await?,
            DemoAction::Write { node } => self.write_colour_key(node).await?,
            DemoAction::Cut {} => self.partition_network(),
            DemoAction::Lose { share } => self.set_loss_rate(share)?,
            DemoAction::Heal {} => self.heal_all_faults().await?,
        };
        self.apply_faults().await?;
        Ok(description)
    }

    async fn kill_node(&mut self, requested: Option<String>) -> Result<String, Problem> {
        let candidates = self.responsive_non_seed_names().collect();
        let name =
            self.choose_target_node(requested, candidates, "is running and does not serve this page")?;
        self.clear_node_faults(&name);
        self.kill(&name).await;
        Ok(kill_announcement(&name))
    }

    async fn restart_node(&mut self, requested: Option<String>) -> Result<String, Problem> {
        let name = self.choose_target_node(requested, self.killed_node_names(), "was killed")?;
        self.restart(&name).await?;
        Ok(restart_announcement(&name))
    }

    async fn pause_node(&mut self, requested: Option<String>) -> Result<String, Problem> {
        let candidates = self.responsive_non_seed_names().collect();
        let name =
            self.choose_target_node(requested, candidates, "is running and does not serve this page")?;
        let Some(node) = self.node(&name) else { return Err(tidings::Error::Stopped.into()) };
        let pause_guard = node.pause().await?;
        self.injected_faults.paused_nodes.insert(name.clone(), pause_guard);
        Ok(format!("{name} is paused. To the other nodes, a pause looks like a crash."))
    }

    fn resume_node(&mut self, requested: Option<String>) -> Result<String, Problem> {
        let candidates = self.injected_faults.paused_nodes.keys().cloned().collect();
        let name = self.choose_target_node(requested, candidates, "is paused")?;
        // Dropping the pause guard resumes the node.
        self.injected_faults.paused_nodes.remove(&name);
        Ok(format!("{name} resumes."))
    }

    fn slow_down_node(&mut self, requested: Option<String>) -> Result<String, Problem> {
        let candidates = self
            .responsive_non_seed_names()
            .filter(|name| !self.injected_faults.slow_nodes.contains(name))
            .collect();
        let name = self.choose_target_node(
            requested,
            candidates,
            "is running at normal speed and does not serve this page",
        )?;
        self.injected_faults.slow_nodes.insert(name.clone());
        Ok(format!(
            "Everything that {name} sends is now delayed by {} ms.",
            self.slow_node_delay().as_millis()
        ))
    }

    async fn fail_instance(&mut self, requested: Option<String>) -> Result<String, Problem> {
        let failing_nodes = &self.injected_faults.nodes_with_failing_instance;
        let candidates = self
            .responsive_non_seed_names()
            .filter(|name| self.has_service_instance(name) && !failing_nodes.contains(name))
            .collect();
        let name = self.choose_target_node(
            requested,
            candidates,
            "has a healthy service instance and does not serve this page",
        )?;
        self.injected_faults.nodes_with_failing_instance.insert(name.clone());
        self.publish_instance_health(&name).await?;
        Ok(format!("Service {SERVICE_NAME:?} on {name} is now failing, so lookups skip that instance."))
    }

    async fn write_colour_key(&mut self, requested: Option<String>) -> Result<String, Problem> {
        let name = self.choose_target_node(requested, self.responsive_node_names(), "is running")?;
        self.web_page_write_count += 1;
        let colour = COLOUR_VALUES[self.web_page_write_count % COLOUR_VALUES.len()];
        self.set_key(&name, COLOUR_KEY, colour).await?;
        Ok(format!("{name} sets {COLOUR_KEY} = {colour}."))
    }

    fn partition_network(&mut self) -> String {
        let names = self.responsive_node_names();
        // Rounding up leaves the seed on the smaller side, so that its page explains the partition even with
        // five nodes.
        let far_side_count = names.len().div_ceil(2);
        self.injected_faults.partitioned_nodes = names.iter().rev().take(far_side_count).cloned().collect();
        let seed_side = format_count(names.len() - far_side_count, "node");
        format!("The network is split, with {seed_side} on this side and {far_side_count} on the other.")
    }

    fn set_loss_rate(&mut self, share: f64) -> Result<String, Problem> {
        if !(0.0..=0.9).contains(&share) {
            let message = format!("the packet loss rate {share} is out of range");
            return Err(Problem::new(
                ProblemKind::BadRequest,
                message,
                "set \"share\" to a fraction from 0 to 0.9",
            ));
        }
        self.loss_rate = share;
        Ok(format!("The network now drops {:.0}% of all datagrams.", share * 100.0))
    }

    async fn heal_all_faults(&mut self) -> Result<String, Problem> {
        let failing_nodes = std::mem::take(&mut self.injected_faults.nodes_with_failing_instance);
        // This resumes the paused nodes, which could not publish their instances otherwise.
        self.injected_faults = InjectedFaults::default();
        self.loss_rate = 0.0;
        for name in failing_nodes {
            self.publish_instance_health(&name).await?;
        }
        for name in self.killed_node_names() {
            self.restart(&name).await?;
        }
        Ok("All faults are undone, and all nodes are running.".to_owned())
    }

    /// Returns the nodes that are running and not paused, with their names.
    pub(super) fn responsive_nodes(&self) -> impl Iterator<Item = (&String, &Node)> {
        self.running_nodes().filter(|(name, _)| !self.injected_faults.paused_nodes.contains_key(*name))
    }

    /// Returns the currently injected faults in the form that the web page displays.
    pub(super) fn injected_faults_body(&self) -> InjectedFaultsBody {
        let InjectedFaults { paused_nodes, slow_nodes, nodes_with_failing_instance, partitioned_nodes } =
            &self.injected_faults;
        let to_list = |names: &BTreeSet<String>| names.iter().cloned().collect();
        let paused = paused_nodes.keys().cloned().collect();
        InjectedFaultsBody {
            killed: self.killed_node_names(),
            paused,
            slow: to_list(slow_nodes),
            failing: to_list(nodes_with_failing_instance),
            cut: to_list(partitioned_nodes),
            loss: self.loss_rate,
        }
    }

    fn responsive_node_names(&self) -> Vec<String> {
        self.responsive_nodes().map(|(name, _)| name.clone()).collect()
    }

    /// Returns the names of the nodes that are running and not paused. The seed is left out, because it
    /// serves the web page.
    fn responsive_non_seed_names(&self) -> impl Iterator<Item = String> {
        self.responsive_nodes()
            .map(|(name, _)| name.clone())
            .filter(|name| Some(name) != self.node_names().first())
    }

    fn killed_node_names(&self) -> Vec<String> {
        self.node_names()
            .iter()
            .take(self.started_node_count())
            .filter(|name| self.node(name).is_none())
            .cloned()
            .collect()
    }

    fn slow_node_delay(&self) -> Duration {
        self.gossip_interval() * SLOW_NODE_DELAY_ROUNDS
    }

    /// Returns the node that an action applies to: `requested`, or the last of `candidates` if no node was
    /// requested.
    ///
    /// Fails if `requested` is not a candidate, or if there are no candidates. `requirement` describes the
    /// candidates in that error, for example "is paused".
    fn choose_target_node(
        &self,
        requested: Option<String>,
        mut candidates: Vec<String>,
        requirement: &str,
    ) -> Result<String, Problem> {
        let Some(name) = requested else {
            let hint = NO_CANDIDATE_HINT;
            return candidates.pop().ok_or_else(|| {
                Problem::new(
                    ProblemKind::InvalidState,
                    format!(
                        "cannot apply this action: it needs a node that {requirement}, and there is none"
                    ),
                    hint,
                )
            });
        };
        if candidates.contains(&name) {
            return Ok(name);
        }
        let hint = if candidates.is_empty() {
            NO_CANDIDATE_HINT.to_owned()
        } else {
            format!("choose one of these nodes: {}", candidates.join(", "))
        };
        let kind = if self.node_names().contains(&name) {
            ProblemKind::InvalidState
        } else {
            ProblemKind::NoSuchNode
        };
        Err(Problem::new(
            kind,
            format!("cannot apply this action to {name:?}: the action needs a node that {requirement}"),
            hint,
        ))
    }

    /// Forgets a node's faults, so that it restarts without them after being killed.
    fn clear_node_faults(&mut self, name: &str) {
        self.injected_faults.slow_nodes.remove(name);
        self.injected_faults.nodes_with_failing_instance.remove(name);
        self.injected_faults.partitioned_nodes.remove(name);
    }

    /// Configures every running, unpaused node with the current loss rate, delay and partition for its
    /// outgoing traffic.
    async fn apply_faults(&self) -> Result<(), tidings::Error> {
        let InjectedFaults { slow_nodes, partitioned_nodes, .. } = &self.injected_faults;
        let addresses_on_side = |is_far_side: bool| -> Arc<BTreeSet<SocketAddr>> {
            let nodes = self.running_nodes().filter(|(name, _)| {
                !partitioned_nodes.is_empty() && partitioned_nodes.contains(*name) == is_far_side
            });
            Arc::new(nodes.map(|(_, node)| node.address()).collect())
        };
        let seed_side = addresses_on_side(false);
        let far_side = addresses_on_side(true);
        let inject_faults = async |(name, node): (&String, &Node)| {
            let blocked_addresses = if partitioned_nodes.contains(name) { &seed_side } else { &far_side };
            let delay = if slow_nodes.contains(name) { self.slow_node_delay() } else { Duration::ZERO };
            node.inject_faults(
                &NetworkFaults::default()
                    .loss(self.loss_rate)
                    .delay(delay)
                    .cut(Arc::clone(blocked_addresses)),
            )
            .await
        };
        join_all(self.responsive_nodes().map(inject_faults)).await.into_iter().collect()
    }
}
