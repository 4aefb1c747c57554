//! What the page can do to the cluster of the demo after the story.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde::Deserialize;
use tidings::Node;
use tidings::testing::{NetworkFaults, PauseGuard};
use tidings_api::text::format_count;
use tidings_daemon::http::problem::{Problem, ProblemKind};

use crate::demo::cluster::DemoCluster;
use crate::demo::page_state::InjectedFaultsBody;

/// Something to do. Without a node, it happens to the last one that it can happen to.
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
    Write {
        node: Option<String>,
    },
    /// Cuts the network in two.
    Cut {},
    /// Loses a share of all datagrams.
    Lose {
        share: f64,
    },
    /// Ends all of this.
    Heal {},
}

/// What was done to the nodes that run.
#[derive(Default)]
pub(super) struct InjectedFaults {
    paused_nodes: BTreeMap<String, PauseGuard>,
    slow_nodes: BTreeSet<String>,
    /// The nodes on the other side of a cut than the seed.
    partitioned_nodes: BTreeSet<String>,
}

/// How much later than usual the datagrams of a slow node arrive, in rounds.
const SLOW_NODE_DELAY_ROUNDS: u32 = 3;

/// The key that the page writes.
const COLOUR_KEY: &str = "color";
const COLOUR_VALUES: [&str; 5] = ["green", "blue", "yellow", "red", "white"];

/// What is said when a node is killed, and when it starts again.
pub(super) fn killed_message(name: &str) -> String {
    format!("{name} is killed without notice, as by SIGKILL.")
}
pub(super) fn restarted_message(name: &str) -> String {
    format!("{name} restarts: with the same name, on another port.")
}

impl DemoCluster {
    /// Does it, and says what was done.
    pub(super) async fn perform_action(&mut self, act: DemoAction) -> Result<String, Problem> {
        let said = match act {
            DemoAction::Kill { node } => {
                let name = self.choose_target_node(
                    node,
                    self.responsive_non_seed_names().collect(),
                    "runs beside the one of this page",
                )?;
                self.clear_node_faults(&name);
                self.kill(&name).await;
                killed_message(&name)
            }
            DemoAction::Start { node } => {
                let name = self.choose_target_node(node, self.killed_node_names(), "was killed")?;
                self.restart(&name).await?;
                restarted_message(&name)
            }
            DemoAction::Pause { node } => {
                let name = self.choose_target_node(
                    node,
                    self.responsive_non_seed_names().collect(),
                    "runs beside the one of this page",
                )?;
                let Some(node) = self.node(&name) else { return Err(tidings::Error::Stopped.into()) };
                let paused = node.pause().await?;
                self.injected_faults.paused_nodes.insert(name.clone(), paused);
                format!("{name} is paused. To the others, that looks like a crash.")
            }
            DemoAction::Resume { node } => {
                let name = self.choose_target_node(
                    node,
                    self.injected_faults.paused_nodes.keys().cloned().collect(),
                    "is paused",
                )?;
                self.injected_faults.paused_nodes.remove(&name);
                format!("{name} resumes.")
            }
            DemoAction::Slow { node } => {
                let quick = self
                    .responsive_non_seed_names()
                    .filter(|name| !self.injected_faults.slow_nodes.contains(name))
                    .collect();
                let name = self.choose_target_node(
                    node,
                    quick,
                    "is as quick as usual, beside the one of this page",
                )?;
                self.injected_faults.slow_nodes.insert(name.clone());
                format!("All that {name} sends arrives {} ms later.", self.slow_node_delay().as_millis())
            }
            DemoAction::Write { node } => {
                let name = self.choose_target_node(node, self.responsive_node_names(), "runs")?;
                self.page_write_count += 1;
                let color = COLOUR_VALUES[self.page_write_count % COLOUR_VALUES.len()];
                self.set_key(&name, COLOUR_KEY, color).await?;
                format!("{name} sets {COLOUR_KEY} = {color}.")
            }
            DemoAction::Cut {} => {
                let running = self.responsive_node_names();
                // This side is the smaller one, so that the page says what a partition is also among five nodes.
                let there = running.len().div_ceil(2);
                self.injected_faults.partitioned_nodes = running.iter().rev().take(there).cloned().collect();
                let here = format_count(running.len() - there, "node");
                format!("The network is cut: {here} here, and {there} there. Neither side reaches the other.")
            }
            DemoAction::Lose { share } => {
                if !(0.0..=0.9).contains(&share) {
                    let fact = format!("a share of {share} can't be lost");
                    return Err(Problem::new(ProblemKind::BadRequest, fact, "give a share from 0 to 0.9"));
                }
                self.loss_rate = share;
                format!("Of all datagrams, {:.0} % are lost.", share * 100.0)
            }
            DemoAction::Heal {} => {
                self.injected_faults = InjectedFaults::default();
                self.loss_rate = 0.0;
                for name in self.killed_node_names() {
                    self.restart(&name).await?;
                }
                "The network is whole again, and all nodes run.".to_owned()
            }
        };
        self.apply_faults().await?;
        Ok(said)
    }

    /// The nodes that answer, with their names.
    pub(super) fn responsive_nodes(&self) -> impl Iterator<Item = (&String, &Node)> {
        self.running_nodes().filter(|(name, _)| !self.injected_faults.paused_nodes.contains_key(*name))
    }

    /// What was done to the cluster, for the page.
    pub(super) fn injected_faults_body(&self) -> InjectedFaultsBody {
        let InjectedFaults { paused_nodes: paused, slow_nodes: slow, partitioned_nodes: cut } =
            &self.injected_faults;
        let all = |names: &BTreeSet<String>| names.iter().cloned().collect();
        let paused = paused.keys().cloned().collect();
        InjectedFaultsBody {
            killed: self.killed_node_names(),
            paused,
            slow: all(slow),
            cut: all(cut),
            loss: self.loss_rate,
        }
    }

    fn responsive_node_names(&self) -> Vec<String> {
        self.responsive_nodes().map(|(name, _)| name.clone()).collect()
    }

    /// The nodes that answer, without the one that serves the page.
    fn responsive_non_seed_names(&self) -> impl Iterator<Item = String> {
        self.responsive_nodes()
            .map(|(name, _)| name.clone())
            .filter(|name| Some(name) != self.node_names().first())
    }

    fn killed_node_names(&self) -> Vec<String> {
        self.node_names()
            .iter()
            .take(self.started_count())
            .filter(|name| self.node(name).is_none())
            .cloned()
            .collect()
    }

    fn slow_node_delay(&self) -> Duration {
        self.gossip_interval() * SLOW_NODE_DELAY_ROUNDS
    }

    /// The node `wanted`, or the last one `of` those that it can happen to.
    fn choose_target_node(
        &self,
        wanted: Option<String>,
        mut of: Vec<String>,
        what: &str,
    ) -> Result<String, Problem> {
        let Some(name) = wanted else {
            let fix = "do something else, or heal all";
            return of.pop().ok_or_else(|| Problem::new(ProblemKind::NotNow, format!("no node {what}"), fix));
        };
        if of.contains(&name) {
            return Ok(name);
        }
        let fix = format!(
            "name one that {what}: {}",
            if of.is_empty() { "there is none now".to_owned() } else { of.join(", ") }
        );
        let kind =
            if self.node_names().contains(&name) { ProblemKind::NotNow } else { ProblemKind::NoSuchNode };
        Err(Problem::new(kind, format!("that can't be done to {name:?}"), fix))
    }

    /// What was done to a node ends with it.
    fn clear_node_faults(&mut self, name: &str) {
        self.injected_faults.slow_nodes.remove(name);
        self.injected_faults.partitioned_nodes.remove(name);
    }

    /// Tells the nodes what goes wrong with what they send.
    async fn apply_faults(&self) -> Result<(), tidings::Error> {
        let InjectedFaults { slow_nodes: slow, partitioned_nodes: cut, .. } = &self.injected_faults;
        let side = |is_there: bool| -> Arc<BTreeSet<SocketAddr>> {
            let all =
                self.running_nodes().filter(|(name, _)| !cut.is_empty() && cut.contains(*name) == is_there);
            Arc::new(all.map(|(_, node)| node.address()).collect())
        };
        let here = side(false);
        let there = side(true);
        let tell = async |(name, node): (&String, &Node)| {
            let far = if cut.contains(name) { &here } else { &there };
            let delay = if slow.contains(name) { self.slow_node_delay() } else { Duration::ZERO };
            node.inject_faults(
                &NetworkFaults::default().loss(self.loss_rate).delay(delay).cut(Arc::clone(far)),
            )
            .await
        };
        join_all(self.responsive_nodes().map(tell)).await.into_iter().collect()
    }
}
