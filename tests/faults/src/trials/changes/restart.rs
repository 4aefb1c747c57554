//! One restart of the subject, during which its address, its files, its resolver and its network may change.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::Instant;
use std::{fs, thread};

use anyhow::Result;
use fastrand::Rng;
use rustix::process::Signal;

use super::{Cluster, SLOW_KBIT_PER_SEC, instance, is_live};
use crate::clients::agent_api::{AgentClient, CONSUL_ADDRESS, HTTP_ADDRESS};
use crate::cluster::agent::Agent;
use crate::cluster::name_resolver::{self, Failure};
use crate::cluster::network_namespaces::{Machine, run_shell};
use crate::results::finding_class::stuck_after_secs;
use crate::test_run::sleep_secs;
use crate::trials::agent::{wait_for, while_cut_off};

/// The default `patience`, within which a restart has to end.
const PATIENCE_SECS: f64 = 2.0;
/// The time after which peers must have noticed that nothing answers at the subject's old address.
const NOTICE_SECS: f64 = 4.0;
const WATCH_SECS: f64 = 8.0;
/// The HCL files. Nothing listens on the port of `db`, which a JSON file defines.
const DEFINITIONS: [(&str, &str); 2] = [
    ("web.hcl", r#"services = [{ name = "web" port = 80 }, { name = "api" port = 81 }]"#),
    ("check.hcl", r#"check { id = "port" service_id = "db" tcp = "127.0.0.1:9" interval = "1s" }"#),
];

static IS_DNS_SILENT: AtomicBool = AtomicBool::new(false);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Change {
    Address,
    BrokenFiles,
    SilentDns,
    Partition,
    SlowObserver,
}

pub(super) struct Restart {
    signal: Signal,
    changes: Vec<Change>,
}

impl Restart {
    pub(super) fn random(rng: &mut Rng) -> Self {
        let mut changes = vec![Change::Address, Change::BrokenFiles, Change::SilentDns, Change::SlowObserver];
        changes.retain(|_| rng.bool());
        changes.extend((rng.u32(..4) == 0).then_some(Change::Partition));
        Self { signal: [Signal::INT, Signal::INT, Signal::TERM, Signal::KILL][rng.usize(..4)], changes }
    }

    fn has(&self, change: Change) -> bool {
        self.changes.contains(&change)
    }
}

/// The agent that restarts.
pub(super) struct Subject {
    pub(super) agent: Agent,
    /// The machine's addresses. The agent listens on the first.
    addresses: [Ipv4Addr; 2],
    config_dir: PathBuf,
    fresh_port: u16,
}

impl Subject {
    pub(super) fn start(mut agent: Agent, output_dir: &Path) -> Result<Self> {
        let machine = agent.machine();
        let addresses = [machine.address(), Ipv4Addr::from_bits(machine.address().to_bits() + 1)];
        run_shell(&format!("ip -n m{} addr add {}/24 dev eth0", machine.0, addresses[1]))?;
        machine.run_inside(|| name_resolver::start(&IS_DNS_SILENT, Failure::Silence))?;
        let config_dir = output_dir.join("consul.d");
        fs::create_dir(&config_dir)?;
        fs::write(config_dir.join("db.json"), r#"{"service": {"name": "db", "port": 9}}"#)?;
        agent.add_flag("--consul-config-dir", &config_dir);
        agent.add_flag("--data-dir", output_dir.join("data"));
        agent.add_args([
            "--consul",
            CONSUL_ADDRESS,
            "--leave-on-interrupt",
            "off",
            "--ready-alone-after",
            "1s",
        ]);
        let mut subject = Self { agent, addresses, config_dir, fresh_port: 1_000 };
        subject.write_definitions("")?;
        subject.agent.start()?;
        subject.agent.send("PUT", "/v1/services/plain/1", r#"{"port": 82}"#)?;
        subject.write_ballast()?;
        Ok(subject)
    }

    /// Writes as much as a slow link carries in twenty seconds.
    pub(super) fn write_ballast(&self) -> Result<()> {
        self.agent.write_ballast(12, 50_000)
    }

    fn write_definitions(&self, stray_text: &str) -> Result<()> {
        for (name, text) in DEFINITIONS {
            fs::write(self.config_dir.join(name), [text, stray_text].concat())?;
        }
        Ok(())
    }
}

impl Cluster {
    pub(super) fn restart_subject(&mut self, restart: &Restart) -> Result<()> {
        println!("the subject restarts after {:?}, with the changes {:?}", restart.signal, restart.changes);
        let subject = &mut self.subject;
        subject.agent.send("PUT", "/v1/services/api/api/maintenance", "on")?;
        subject.agent.send("PUT", "/v1/services/beat/1", r#"{"port": 83, "check": "ttl:1h"}"#)?;
        if restart.has(Change::Address) {
            subject.addresses.reverse();
            subject.agent.move_to(subject.addresses[0]);
        }
        if restart.has(Change::BrokenFiles) {
            subject.write_definitions("}")?;
        }
        IS_DNS_SILENT.store(restart.has(Change::SilentDns), Ordering::SeqCst);
        let slow_machine = restart.has(Change::SlowObserver).then(|| self.observer.machine());
        slow_machine.map_or(Ok(()), |machine| machine.limit_bandwidth(Some(SLOW_KBIT_PER_SEC)))?;
        if restart.has(Change::Partition) {
            while_cut_off(subject.agent.machine(), || self.watch_restart(restart))??;
        } else {
            self.watch_restart(restart)?;
        }
        slow_machine.map_or(Ok(()), |machine| machine.limit_bandwidth(None))?;
        IS_DNS_SILENT.store(false, Ordering::SeqCst);
        self.subject.write_definitions("")?;
        self.subject.agent.send("POST", "/v1/reload", "")?;
        self.check_own_instances(restart);
        Ok(())
    }

    fn watch_restart(&mut self, restart: &Restart) -> Result<()> {
        let agent = &mut self.subject.agent;
        let stopped_at = Instant::now();
        agent.stop(restart.signal)?;
        agent.start()?;
        wait_for("the subject to start", || agent.get("/v1/status").is_ok())?;
        let secs = stopped_at.elapsed().as_secs_f64();
        // A node that gets no answer has to wait before it may assume that its name is free.
        let is_answered = !restart.has(Change::Partition) && !restart.has(Change::Address);
        if restart.signal == Signal::INT && is_answered {
            self.check_deadline("PlannedRestartEnds", secs, PATIENCE_SECS);
        }
        // No instance had this port before the restart, so no peer may ever report it at an old address.
        self.subject.fresh_port += 1;
        let agent = &self.subject.agent;
        agent.send("PUT", "/v1/services/fresh/1", &format!(r#"{{"port": {}}}"#, self.subject.fresh_port))?;
        let early_syncs = restart.has(Change::Partition).then(|| watch_for_early_sync(agent.machine()));
        let started_at = Instant::now();
        let mut outdated_secs = 0.0;
        let mut is_outdated = true;
        while started_at.elapsed().as_secs_f64() < WATCH_SECS
            || (is_outdated && outdated_secs <= stuck_after_secs(NOTICE_SECS))
        {
            self.check_own_instances(restart);
            let listing = self.subject.agent.get("/v1/kv?prefix=config/");
            if listing.is_ok_and(|keys| !keys.to_string().contains("config/rate")) {
                self.violations.insert("the subject lists the cluster's keys without the seed's".to_owned());
            }
            if self.is_live_at_old_address("fresh", self.subject.fresh_port) {
                self.violations.insert("a peer reports a new instance as live at an old address".to_owned());
            }
            let was_outdated = is_outdated;
            is_outdated = !restart.has(Change::Partition) && self.is_live_at_old_address("plain", 82);
            if is_outdated {
                outdated_secs = started_at.elapsed().as_secs_f64();
                if !was_outdated && outdated_secs > NOTICE_SECS {
                    self.violations.insert("a peer revives an instance at its old address".to_owned());
                }
            }
            sleep_secs(0.2);
        }
        if !restart.has(Change::Partition) {
            self.check_deadline("OldAddressNotLive", outdated_secs, NOTICE_SECS);
        }
        if early_syncs.is_some_and(|syncs| syncs.try_recv().is_ok()) {
            self.violations.insert("the subject sends `synced` without the seed's keys".to_owned());
        }
        Ok(())
    }

    fn check_own_instances(&mut self, restart: &Restart) {
        for (service, should_be_live) in
            [("web", true), ("api", false), ("db", false), ("beat", !restart.has(Change::Address))]
        {
            if is_live(&self.subject.agent, service) != Some(should_be_live) {
                let state = if should_be_live { "not live" } else { "live" };
                self.violations.insert(format!("the subject's instance of {service} is {state}"));
            }
        }
    }

    fn is_live_at_old_address(&self, service: &str, port: u16) -> bool {
        let address = self.subject.addresses[0].to_string();
        [&self.seed, &self.observer]
            .into_iter()
            .filter(|peer| peer.binary == self.seed.binary)
            .filter_map(|peer| instance(peer, service))
            .any(|seen| seen["live"] == true && seen["port"] == port && seen["address"] != address)
    }
}

/// Reports each `synced` that precedes the seed's key. The stream stays open, and must not delay the next restart.
fn watch_for_early_sync(machine: Machine) -> mpsc::Receiver<()> {
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || {
        machine.enter_namespace()?;
        let mut has_key = false;
        AgentClient::new().read_events(
            HTTP_ADDRESS,
            "/v1/events?prefix=config/",
            &mut String::new(),
            |event| {
                has_key |= event.contains("config/rate");
                if event.contains("synced") && !has_key {
                    // The step may be over.
                    let _ = sender.send(());
                }
            },
        )
    });
    receiver
}
