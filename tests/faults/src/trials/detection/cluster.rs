//! Agents on loopback addresses, and the verdicts that their event streams report.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use rustix::process::Signal;
use serde::Deserialize;

use super::{Detection, TIME_LIMIT, WARM_UP};
use crate::clients::agent_api::AgentClient;
use crate::cluster::agent::{Agent, signal_all};

pub(super) struct Cluster {
    pub(super) agents: Vec<Agent>,
    binary: PathBuf,
    verdicts: Arc<Mutex<Vec<Verdict>>>,
}

/// An event in which the agent `observer` marked the agent `subject` as unreachable.
#[derive(Debug, Clone, Copy)]
struct Verdict {
    observer: usize,
    subject: usize,
    received_at: Instant,
}

#[derive(Deserialize)]
struct Event {
    #[serde(rename = "type")]
    kind: String,
    node: String,
}

impl Cluster {
    /// Starts `count` agents, follows their events, and waits until they have settled.
    pub(super) fn start(binary: &Path, count: usize) -> Result<Self> {
        let mut cluster = Self { agents: Vec::new(), binary: binary.to_owned(), verdicts: Arc::default() };
        for _ in 0..count {
            cluster.add_agent()?;
        }
        cluster.wait_for_members(count)?;
        for observer in 0..count {
            let verdicts = Arc::clone(&cluster.verdicts);
            thread::spawn(move || follow_verdicts(observer, &verdicts));
        }
        thread::sleep(WARM_UP);
        Ok(cluster)
    }

    pub(super) fn ip_of(index: usize) -> Ipv4Addr {
        Ipv4Addr::new(127, 0, 1, u8::try_from(index + 1).expect("a trial has few agents"))
    }

    /// Starts another agent, and returns its index.
    pub(super) fn add_agent(&mut self) -> Result<usize> {
        let index = self.agents.len();
        let mut agent = Agent::without_machine(&self.binary, index.to_string(), Self::ip_of(index));
        agent.env.push(("TIDINGS_API", api_address(index)));
        if index > 0 {
            agent.add_flag("--seed", Self::ip_of(0).to_string());
        }
        agent.start()?;
        self.agents.push(agent);
        Ok(index)
    }

    /// Waits until each of the first `count` agents has exactly `count` live members.
    pub(super) fn wait_for_members(&self, count: usize) -> Result<()> {
        for agent in &self.agents[..count] {
            agent.wait(&["--members", &count.to_string(), "--timeout", "2m"])?;
        }
        Ok(())
    }

    /// Sends `signal` to the agent `first` and all later ones, and returns the time just before.
    pub(super) fn signal_from(&self, first: usize, signal: Signal) -> Instant {
        let sent_at = Instant::now();
        signal_all(&self.agents[first..], signal);
        sent_at
    }

    fn verdicts(&self) -> MutexGuard<'_, Vec<Verdict>> {
        self.verdicts.lock().expect("a panic ends the process")
    }

    /// Returns the result once all agents before `first_victim` have marked all others as unreachable since
    /// `failed_at`, or the time limit has passed.
    pub(super) fn detection(&self, first_victim: usize, failed_at: Instant) -> Option<Detection> {
        let wrong_verdicts = self.wrong_verdict_count(first_victim);
        let verdicts = self.verdicts();
        let right_verdicts = verdicts.iter().filter(|verdict| {
            verdict.observer < first_victim
                && verdict.subject >= first_victim
                && verdict.received_at >= failed_at
        });
        let pairs: BTreeSet<_> =
            right_verdicts.clone().map(|verdict| (verdict.observer, verdict.subject)).collect();
        let delay = if pairs.len() == first_victim * (self.agents.len() - first_victim) {
            right_verdicts.map(|verdict| verdict.received_at - failed_at).max()
        } else {
            (failed_at.elapsed() >= TIME_LIMIT).then_some(TIME_LIMIT)
        };
        Some(Detection { delay: delay?, wrong_verdicts })
    }

    pub(super) fn wait_for_detection(&self, first_victim: usize, failed_at: Instant) -> Detection {
        loop {
            if let Some(detection) = self.detection(first_victim, failed_at) {
                return detection;
            }
            thread::sleep(Duration::from_millis(100));
        }
    }

    /// Returns how often one of the first `running_count` agents has marked another of them as unreachable.
    pub(super) fn wrong_verdict_count(&self, running_count: usize) -> usize {
        self.verdicts().iter().filter(|verdict| verdict.observer.max(verdict.subject) < running_count).count()
    }

    /// Returns how long after `failed_at` each verdict on the agent `subject` arrived.
    pub(super) fn verdict_delays(&self, subject: usize, failed_at: Instant) -> Vec<Duration> {
        let verdicts = self.verdicts();
        let about_subject = verdicts.iter().filter(|verdict| verdict.subject == subject);
        about_subject.map(|verdict| verdict.received_at - failed_at).collect()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.signal_from(0, Signal::KILL);
        for agent in &mut self.agents {
            let _ = agent.stop(Signal::KILL);
        }
    }
}

fn api_address(index: usize) -> String {
    format!("{}:8435", Cluster::ip_of(index))
}

/// Records the verdicts of the agent `observer` until it is killed.
fn follow_verdicts(observer: usize, verdicts: &Mutex<Vec<Verdict>>) {
    let _ =
        AgentClient::new().read_events(&api_address(observer), "/v1/events", &mut String::new(), |data| {
            if let Ok(Event { kind, node }) = serde_json::from_str(data)
                && let ("unreachable", Ok(subject)) = (kind.as_str(), node.parse())
            {
                let verdict = Verdict { observer, subject, received_at: Instant::now() };
                verdicts.lock().expect("a panic ends the process").push(verdict);
            }
        });
}
