//! What the page can do to the cluster of the demo after the story.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde::Deserialize;
use tidings::{Node, Paused, Trouble};
use tidings_api::text::count;
use tidings_daemon::http::problem::{Kind, Problem};

use crate::demo::board::TroubleBody;
use crate::demo::stage::Stage;

/// Something to do. Without a node, it happens to the last one that it can happen to.
#[derive(Debug, Deserialize)]
#[serde(tag = "act", rename_all = "lowercase", deny_unknown_fields)]
pub(super) enum Act {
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
pub(super) struct Troubles {
    paused: BTreeMap<String, Paused>,
    slow: BTreeSet<String>,
    /// The nodes on the other side of a cut than the seed.
    cut: BTreeSet<String>,
}

/// How much later than usual the datagrams of a slow node arrive, in rounds.
const SLOW: u32 = 3;

/// The key that the page writes.
const KEY: &str = "color";
const COLORS: [&str; 5] = ["green", "blue", "yellow", "red", "white"];

/// What is said when a node is killed, and when it starts again.
pub(super) fn killed(name: &str) -> String {
    format!("{name} is killed without notice, as by SIGKILL.")
}
pub(super) fn started(name: &str) -> String {
    format!("{name} restarts: with the same name, on another port.")
}

impl Stage {
    /// Does it, and says what was done.
    pub(super) async fn act(&mut self, act: Act) -> Result<String, Problem> {
        let said = match act {
            Act::Kill { node } => {
                let name = self.one_of(node, self.others().collect(), "runs beside the one of this page")?;
                self.forget_trouble(&name);
                self.kill(&name).await;
                killed(&name)
            }
            Act::Start { node } => {
                let name = self.one_of(node, self.killed(), "was killed")?;
                self.restart(&name).await?;
                started(&name)
            }
            Act::Pause { node } => {
                let name = self.one_of(node, self.others().collect(), "runs beside the one of this page")?;
                let Some(node) = self.node(&name) else { return Err(tidings::Error::Stopped.into()) };
                let paused = node.pause().await?;
                self.troubles.paused.insert(name.clone(), paused);
                format!("{name} is paused. To the others, that looks like a crash.")
            }
            Act::Resume { node } => {
                let name = self.one_of(node, self.troubles.paused.keys().cloned().collect(), "is paused")?;
                self.troubles.paused.remove(&name);
                format!("{name} resumes.")
            }
            Act::Slow { node } => {
                let quick = self.others().filter(|name| !self.troubles.slow.contains(name)).collect();
                let name = self.one_of(node, quick, "is as quick as usual, beside the one of this page")?;
                self.troubles.slow.insert(name.clone());
                format!("All that {name} sends arrives {} ms later.", self.delay().as_millis())
            }
            Act::Write { node } => {
                let name = self.one_of(node, self.running(), "runs")?;
                self.writes += 1;
                let color = COLORS[self.writes % COLORS.len()];
                self.set(&name, KEY, color).await?;
                format!("{name} sets {KEY} = {color}.")
            }
            Act::Cut {} => {
                let running = self.running();
                // This side is the smaller one, so that the page says what a partition is also among five nodes.
                let there = running.len().div_ceil(2);
                self.troubles.cut = running.iter().rev().take(there).cloned().collect();
                let here = count(running.len() - there, "node");
                format!("The network is cut: {here} here, and {there} there. Neither side reaches the other.")
            }
            Act::Lose { share } => {
                if !(0.0..=0.9).contains(&share) {
                    let fact = format!("a share of {share} can't be lost");
                    return Err(Problem::new(Kind::BadRequest, fact, "give a share from 0 to 0.9"));
                }
                self.loss = share;
                format!("Of all datagrams, {:.0} % are lost.", share * 100.0)
            }
            Act::Heal {} => {
                self.troubles = Troubles::default();
                self.loss = 0.0;
                for name in self.killed() {
                    self.restart(&name).await?;
                }
                "The network is whole again, and all nodes run.".to_owned()
            }
        };
        self.apply().await?;
        Ok(said)
    }

    /// The nodes that answer, with their names.
    pub(super) fn answering(&self) -> impl Iterator<Item = (&String, &Node)> {
        self.nodes().filter(|(name, _)| !self.troubles.paused.contains_key(*name))
    }

    /// What was done to the cluster, for the page.
    pub(super) fn trouble(&self) -> TroubleBody {
        let Troubles { paused, slow, cut } = &self.troubles;
        let all = |names: &BTreeSet<String>| names.iter().cloned().collect();
        let paused = paused.keys().cloned().collect();
        TroubleBody { killed: self.killed(), paused, slow: all(slow), cut: all(cut), loss: self.loss }
    }

    fn running(&self) -> Vec<String> {
        self.answering().map(|(name, _)| name.clone()).collect()
    }

    /// The nodes that answer, without the one that serves the page.
    fn others(&self) -> impl Iterator<Item = String> {
        self.answering().map(|(name, _)| name.clone()).filter(|name| Some(name) != self.names().first())
    }

    fn killed(&self) -> Vec<String> {
        self.names().iter().take(self.started()).filter(|name| self.node(name).is_none()).cloned().collect()
    }

    fn delay(&self) -> Duration {
        self.interval() * SLOW
    }

    /// The node `wanted`, or the last one `of` those that it can happen to.
    fn one_of(&self, wanted: Option<String>, mut of: Vec<String>, what: &str) -> Result<String, Problem> {
        let Some(name) = wanted else {
            let fix = "do something else, or heal all";
            return of.pop().ok_or_else(|| Problem::new(Kind::NotNow, format!("no node {what}"), fix));
        };
        if of.contains(&name) {
            return Ok(name);
        }
        let fix = format!(
            "name one that {what}: {}",
            if of.is_empty() { "there is none now".to_owned() } else { of.join(", ") }
        );
        let kind = if self.names().contains(&name) { Kind::NotNow } else { Kind::NoSuchNode };
        Err(Problem::new(kind, format!("that can't be done to {name:?}"), fix))
    }

    /// What was done to a node ends with it.
    fn forget_trouble(&mut self, name: &str) {
        self.troubles.slow.remove(name);
        self.troubles.cut.remove(name);
    }

    /// Tells the nodes what goes wrong with what they send.
    async fn apply(&self) -> Result<(), tidings::Error> {
        let Troubles { slow, cut, .. } = &self.troubles;
        let side = |is_there: bool| -> Arc<BTreeSet<SocketAddr>> {
            let all = self.nodes().filter(|(name, _)| !cut.is_empty() && cut.contains(*name) == is_there);
            Arc::new(all.map(|(_, node)| node.address()).collect())
        };
        let here = side(false);
        let there = side(true);
        let tell = async |(name, node): (&String, &Node)| {
            let far = if cut.contains(name) { &here } else { &there };
            let delay = if slow.contains(name) { self.delay() } else { Duration::ZERO };
            node.trouble(&Trouble::default().loss(self.loss).delay(delay).cut(Arc::clone(far))).await
        };
        join_all(self.answering().map(tell)).await.into_iter().collect()
    }
}
