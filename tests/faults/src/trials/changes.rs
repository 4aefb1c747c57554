//! The second part of the fault test: restarts and joins that coincide with other changes.
//!
//! The checker of the first part assumes that hosts keep their addresses and files. Here, each random step knows what
//! it has changed, and judges the answers itself while it lasts.

mod restart;

use std::collections::BTreeSet;
use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use anyhow::Result;
use fastrand::Rng;
use rustix::process::Signal;
use serde_json::Value;

use self::restart::{Restart, Subject};
use super::agent::{secs_until, wait_for, while_cut_off};
use crate::cluster::agent::Agent;
use crate::cluster::name_resolver::{host_name, replace_system_resolver};
use crate::cluster::network_namespaces::{Machine, create_namespaces};
use crate::results::finding_class::{FindingClass, describe_outcome};
use crate::results::late_shares::LateShares;
use crate::results::run_history::HOSTS;

/// The file in this part's output directory that says which of its rules had late results.
pub(crate) const LATE_SHARES_FILE: &str = "late-shares.json";
const STEP_COUNT: usize = 8;
const SLOW_KBIT_PER_SEC: u32 = 256;

struct Cluster {
    seed: Agent,
    /// The agent behind a link that is sometimes slow.
    observer: Agent,
    subject: Subject,
    /// An agent without a data directory, which runs only during some steps.
    pod: Agent,
    /// The wrong answers of the current step.
    violations: BTreeSet<String>,
    worst_class: Option<FindingClass>,
    late_shares: LateShares,
}

/// Runs the steps of `seed`. The observer runs `previous`, if that is given.
pub(crate) fn run(binary: &Path, previous: Option<&Path>, seed: u64, output_dir: &Path) -> Result<ExitCode> {
    let mut cluster = Cluster::start(binary, previous, output_dir)?;
    let mut rng = Rng::with_seed(seed);
    for _ in 0..STEP_COUNT {
        cluster.settle()?;
        match rng.u32(..8) {
            0 => cluster.rewrite_ttl_key(&mut rng)?,
            1 => cluster.join_after_withdrawal()?,
            _ => cluster.restart_subject(&Restart::random(&mut rng))?,
        }
        for violation in std::mem::take(&mut cluster.violations) {
            cluster.report(FindingClass::Wrong, &violation);
        }
    }
    cluster.late_shares.save(&output_dir.join(LATE_SHARES_FILE))?;
    println!("seed {seed}, restarts with changes: {}", describe_outcome(cluster.worst_class));
    Ok(super::exit_code(!cluster.worst_class.is_some_and(FindingClass::fails_run)))
}

impl Cluster {
    fn start(binary: &Path, previous: Option<&Path>, output_dir: &Path) -> Result<Self> {
        create_namespaces(4)?;
        replace_system_resolver(output_dir)?;
        let seed_address = Machine::from_host(HOSTS[0]).address().to_string();
        let new_agent = |binary, name: &str, index, seed: &str| {
            let mut agent = Agent::new(binary, name.to_owned(), Machine(index));
            agent.add_flag("--seed", seed);
            agent.log = Some(output_dir.join(format!("{name}.log")));
            agent
        };
        let mut seed = new_agent(binary, "seed", 0, &seed_address);
        seed.start()?;
        seed.send("PUT", "/v1/kv/@self/config/rate", "100")?;
        let mut observer = new_agent(previous.unwrap_or(binary), "observer", 1, &seed_address);
        observer.start()?;
        let subject = Subject::start(new_agent(binary, "subject", 2, &host_name(HOSTS[0])), output_dir)?;
        let pod = new_agent(binary, "pod", 3, &seed_address);
        Ok(Self {
            seed,
            observer,
            subject,
            pod,
            violations: BTreeSet::new(),
            worst_class: None,
            late_shares: LateShares::default(),
        })
    }

    fn report(&mut self, class: FindingClass, description: &str) {
        println!("  {class}: {description}");
        self.worst_class = self.worst_class.max(Some(class));
    }

    /// Judges a result that took `secs`.
    fn check_deadline(&mut self, rule: &str, secs: f64, deadline_secs: f64) {
        let class = FindingClass::of_duration(secs, deadline_secs);
        self.late_shares.record_result(rule, class == Some(FindingClass::Late));
        if let Some(class) = class {
            self.report(class, &format!("{rule}: {secs:.1} s instead of {deadline_secs} s"));
        }
    }

    /// Waits until the peers have all of the subject's state, and trust it.
    fn settle(&self) -> Result<()> {
        let subject = &self.subject.agent;
        let marker = format!("marker/{}", fastrand::u64(..));
        subject.send("PUT", &format!("/v1/kv/@self/{marker}"), "")?;
        for peer in [&self.seed, &self.observer] {
            wait_for("the cluster to converge", || {
                peer.has_key(subject, &marker) && is_live(peer, "plain") == Some(true)
            })?;
        }
        wait_for("the subject to join", || subject.has_key(&self.seed, "config/rate"))
    }

    /// Starts the pod several times, so that it writes the same version of a key with different lifetimes.
    fn rewrite_ttl_key(&mut self, rng: &mut Rng) -> Result<()> {
        println!("the pod restarts, and writes the same key with another TTL");
        let mut lifetimes = ["", "?ttl=1m", "?ttl=1h"];
        rng.shuffle(&mut lifetimes);
        for lifetime in lifetimes {
            // The key has to arrive together with the new generation.
            while_cut_off(self.pod.machine(), || {
                self.pod.start()?;
                self.pod.send("PUT", &format!("/v1/kv/@self/role{lifetime}"), "primary")
            })??;
            let generation = self.pod.get("/v1/status")?["generation"].take();
            let mut listed = Value::Null;
            wait_for("the pod's key", || {
                listed = self.seed.get("/v1/kv?owner=pod&prefix=role").unwrap_or_default()[0]["entries"][0]
                    .clone();
                listed["generation"] == generation
            })?;
            let read = self.seed.get("/v1/kv/pod/role").unwrap_or_default();
            let [listed_ms, read_ms] =
                [&listed, &read].map(|entry| entry["ttl_ms"].as_u64().unwrap_or(u64::MAX));
            if listed["value"] != read["value"] || listed_ms.abs_diff(read_ms) > 5_000 {
                self.violations.insert(format!("the seed lists a key as {listed}, but returns it as {read}"));
            }
            self.pod.stop(Signal::TERM)?;
        }
        Ok(())
    }

    fn join_after_withdrawal(&mut self) -> Result<()> {
        println!("the pod joins after a withdrawal has overtaken the subject's backlog");
        let subject = &self.subject.agent;
        subject.machine().limit_bandwidth(Some(SLOW_KBIT_PER_SEC))?;
        self.subject.write_ballast()?;
        subject.send("PUT", "/v1/services/plain/1/maintenance", "on")?;
        wait_for("the withdrawal", || is_live(&self.seed, "plain") == Some(false))?;
        self.pod.start()?;
        if secs_until(Instant::now(), 3.0, || is_live(&self.pod, "plain") == Some(true)).is_some() {
            self.violations
                .insert("the pod reports an instance as live that its seed knew to be withdrawn".to_owned());
        }
        subject.machine().limit_bandwidth(None)?;
        self.pod.stop(Signal::TERM)?;
        subject.send("PUT", "/v1/services/plain/1/maintenance", "off")
    }
}

/// Returns the subject's instance of `service`, which is null if there is none, or `None` without an answer.
fn instance(viewer: &Agent, service: &str) -> Option<Value> {
    Some(viewer.get(&format!("/v1/services/{service}?node=subject")).ok()?[0].clone())
}

fn is_live(viewer: &Agent, service: &str) -> Option<bool> {
    Some(instance(viewer, service)?["live"] == true)
}
