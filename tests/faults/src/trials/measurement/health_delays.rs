//! How long a change of an instance's health takes to reach an observer behind the owner's bulk data.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Instant;

use anyhow::Result;
use fastrand::Rng;
use serde_json::{Value, json};

use super::cluster::{Cluster, OBSERVER_MACHINE};
use crate::clients::agent_api::{AgentClient, HTTP_ADDRESS};
use crate::clients::ballast::incompressible_text;
use crate::cluster::agent::Agent;
use crate::cluster::network_namespaces::with_packets_dropped;
use crate::results::run_history::RequestOutcome;
use crate::test_run::sleep_secs;
use crate::trials::agent::{MEASUREMENT_TIMEOUT_SECS, secs_until, wait_for};
use crate::trials::summary::{Goal, Sample};

const INSTANCE_PATH: &str = "/v1/services/web/8080";
/// How long a trial waits for the observer's status to report its lag, in seconds.
const LAG_WARNING_TIMEOUT_SECS: f64 = 70.0;

pub(super) fn slow_path(cluster: &Cluster<'_>) -> Result<Vec<Sample>> {
    let instance = ObservedInstance::start(cluster)?;
    let ObservedInstance { owner, observer } = &instance;
    observer.machine().limit_bandwidth_from(owner.machine(), Some(32))?;
    owner.write_ballast(1, 60_000)?;
    let written_at = Instant::now();
    sleep_secs(0.3);
    let withdrawal_secs = instance.time_withdrawal()?;
    let value_secs =
        secs_until(written_at, MEASUREMENT_TIMEOUT_SECS, || observer.has_key(owner, "ballast/0"));
    Ok(vec![
        Sample::new("withdrawal", withdrawal_secs, "s", Goal::Worst(5.0)),
        Sample::new("withdrawal and value", value_secs, "s", Goal::Worst(5.0)),
    ])
}

pub(super) fn write_backlog(cluster: &Cluster<'_>) -> Result<Vec<Sample>> {
    let instance = ObservedInstance::start(cluster)?;
    instance.observer.machine().limit_bandwidth(Some(256))?;
    let lagging_since = Instant::now();
    instance.owner.write_ballast(60, 60_000)?;
    thread::scope(|scope| {
        let warnings = scope.spawn(|| instance.time_lag_warning(lagging_since));
        // In every other run, the transfer has had the time to fill the link's queue.
        if cluster.run_index() % 2 == 1 {
            sleep_secs(5.0);
        }
        let mut samples = vec![Sample::new("withdrawal", instance.time_withdrawal()?, "s", Goal::Worst(5.0))];
        samples.extend(warnings.join().expect("a panic ends the process"));
        Ok(samples)
    })
}

pub(super) fn message_backlog(cluster: &Cluster<'_>) -> Result<Vec<Sample>> {
    let instance = ObservedInstance::start(cluster)?;
    instance.observer.machine().limit_bandwidth(Some(1_000))?;
    instance.time_changes_behind(MessageLoad { per_sec: 200.0, message_bytes: 1_000 })
}

pub(super) fn message_backlog_without_tcp(cluster: &Cluster<'_>) -> Result<Vec<Sample>> {
    let address = OBSERVER_MACHINE.address();
    let rules = ["saddr", "daddr"].map(|field| format!("ip {field} {address} ip protocol tcp"));
    with_packets_dropped(0, &rules, || {
        ObservedInstance::start(cluster)?
            .time_changes_behind(MessageLoad { per_sec: 1_000.0, message_bytes: 200 })
    })?
}

struct MessageLoad {
    per_sec: f64,
    message_bytes: usize,
}

impl MessageLoad {
    /// Publishes through the agent in the calling thread's namespace until `is_done`. Returns the rate of
    /// accepted messages, which shows whether the trial had its intended load.
    fn publish_until(&self, is_done: &AtomicBool) -> f64 {
        let client = AgentClient::for_polling();
        let mut rng = Rng::with_seed(0);
        let started_at = Instant::now();
        let mut sent_count = 0_u32;
        let mut accepted_count = 0;
        while !is_done.load(Ordering::Relaxed) {
            let message = incompressible_text(self.message_bytes, &mut rng);
            let outcome = client.send_request("POST", HTTP_ADDRESS, "/v1/topics/bulk", &message);
            sent_count += 1;
            accepted_count += u32::from(outcome == RequestOutcome::Acknowledged);
            sleep_secs(f64::from(sent_count) / self.per_sec - started_at.elapsed().as_secs_f64());
        }
        f64::from(accepted_count) / started_at.elapsed().as_secs_f64()
    }
}

/// A service instance in a cluster of three: its owner, the observer, and a bystander that can relay.
struct ObservedInstance {
    owner: Agent,
    observer: Agent,
}

impl ObservedInstance {
    fn start(cluster: &Cluster<'_>) -> Result<Self> {
        let mut seeds = cluster.start_seeds(2, &["--topic-overflow", "drop-oldest"])?;
        let observer = cluster.start_observer(&seeds)?;
        register(&seeds[0], "passing")?;
        cluster.settle(&seeds)?;
        let instance = Self { owner: seeds.remove(0), observer };
        wait_for("the instance to become live", || instance.is_listed_as("passing"))?;
        Ok(instance)
    }

    /// A merely doubtful instance matches no `health`, so an observer cannot meet a goal by losing contact.
    fn is_listed_as(&self, health: &str) -> bool {
        self.observer.get("/v1/services/web").is_ok_and(|instances| {
            let is_live = instances[0]["live"] == true;
            if health == "passing" { is_live } else { !is_live && instances[0]["health"] == health }
        })
    }

    fn time_withdrawal(&self) -> Result<Option<f64>> {
        let start = Instant::now();
        self.owner.send("PUT", &format!("{INSTANCE_PATH}/maintenance"), "on")?;
        Ok(secs_until(start, MEASUREMENT_TIMEOUT_SECS, || self.is_listed_as("maintenance")))
    }

    fn time_change_to(&self, health: &str) -> Result<Option<f64>> {
        let start = Instant::now();
        register(&self.owner, health)?;
        Ok(secs_until(start, MEASUREMENT_TIMEOUT_SECS, || self.is_listed_as(health)))
    }

    /// Returns `None` unless both peers confirm the drain, and the observer has really applied it.
    fn time_drain(&self) -> Result<Option<f64>> {
        let start = Instant::now();
        let path = format!("{INSTANCE_PATH}/drain?wait=10s");
        let result: Value = self.owner.machine().run_inside(|| self.owner.client.post_json(&path))?;
        let secs = start.elapsed().as_secs_f64();
        Ok((result["known_by"] == 2 && !self.is_listed_as("passing")).then_some(secs))
    }

    fn time_changes_behind(&self, load: MessageLoad) -> Result<Vec<Sample>> {
        let is_done = AtomicBool::new(false);
        thread::scope(|scope| {
            let publisher =
                scope.spawn(|| self.owner.machine().run_inside(|| Ok(load.publish_until(&is_done))));
            sleep_secs(10.0);
            let changes = self.time_changes();
            is_done.store(true, Ordering::Relaxed);
            let rate = publisher.join().expect("a panic ends the process")?;
            let mut samples = changes?;
            samples.push(Sample::new("messages published", Some(rate), "/s", Goal::None));
            Ok(samples)
        })
    }

    fn time_changes(&self) -> Result<Vec<Sample>> {
        let goal = Goal::Worst(3.0);
        let failure = Sample::new("failure", self.time_change_to("failing")?, "s", goal);
        sleep_secs(1.3);
        let recovery = Sample::new("recovery", self.time_change_to("passing")?, "s", goal);
        sleep_secs(1.3);
        Ok(vec![failure, recovery, Sample::new("confirmed drain", self.time_drain()?, "s", goal)])
    }

    fn time_lag_warning(&self, lagging_since: Instant) -> [Sample; 2] {
        let mut fails_after = None;
        let names_owner_after = secs_until(lagging_since, LAG_WARNING_TIMEOUT_SECS, || {
            // Each check starts a process.
            sleep_secs(0.5);
            if !self.observer.fails_status_check() {
                return false;
            }
            fails_after.get_or_insert(lagging_since.elapsed().as_secs_f64());
            let status = self.observer.get("/v1/status");
            status.is_ok_and(|status| status["reasons"].to_string().contains(&self.owner.name))
        });
        [
            Sample::new("status --check fails", fails_after, "s", Goal::Worst(40.0)),
            Sample::new("status names the owner", names_owner_after, "s", Goal::Worst(40.0)),
        ]
    }
}

fn register(owner: &Agent, health: &str) -> Result<()> {
    owner.send("PUT", INSTANCE_PATH, &json!({"address": ":8080", "health": health}).to_string())
}
