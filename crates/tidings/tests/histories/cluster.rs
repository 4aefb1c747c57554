//! Carries out the steps of a history on real nodes, and shows their answers to the checker.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tempfile::TempDir;
use tidings::Node;
use tidings::internal::with_wall_clock;
use tidings::services::Registration;
use tidings::testing::{Network, NetworkFaults};
use tokio::time::{Instant, sleep, sleep_until};

use crate::checker::{Checker, Violation};
use crate::history::{History, NodeSpec, Step};
use crate::process::{Answers, Names, Process, SERVICE, TOPIC};

const PROBE_INTERVAL: Duration = Duration::from_millis(700);
const UNIX_TIME: u64 = 1_800_000_000;

pub(crate) struct Cluster {
    history: History,
    network: Network,
    dir: TempDir,
    processes: Vec<Option<Process>>,
    clock_shifts: Vec<i64>,
    /// The number of steps so far, from which keys, counters and messages get their names.
    step_count: u64,
    /// A sample of the counters that have been incremented.
    counter_names: Names,
    pub checker: Checker,
}

pub(crate) fn name(node: usize) -> String {
    format!("n{node}")
}

impl Cluster {
    pub(crate) fn new(history: &History) -> Self {
        Self {
            history: history.clone(),
            network: Network::new(),
            // A disk in memory saves the time of thousands of syncs.
            dir: tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap(),
            processes: history.nodes.iter().map(|_| None).collect(),
            clock_shifts: vec![0; history.nodes.len()],
            step_count: 0,
            counter_names: Names::new(),
            checker: Checker::new(history),
        }
    }

    pub(crate) async fn run(&mut self, steps: &[Step]) -> Result<(), Violation> {
        for step in steps {
            self.step_count += 1;
            self.apply(*step).await?;
            self.probe().await?;
        }
        Ok(())
    }

    /// Ends all faults, and checks that every wait ends and all nodes agree.
    pub(crate) async fn heal(&mut self) -> Result<(), Violation> {
        let starts = (0..self.processes.len()).map(Step::Start);
        self.run(&Vec::from_iter([Step::Heal].into_iter().chain(starts))).await?;
        self.wait_for_agreement().await?;
        if self.checker.may_need_restore() {
            let shared = self.processes[0].as_ref().unwrap().node.shared().unwrap();
            self.checker.on_restore("restored");
            // The checker reports the consequence of a refusal.
            let _ = shared.import(vec![("restored".to_owned(), "1".into(), 0)]).await;
            self.wait_for_agreement().await?;
        }
        self.checker.check_agreement()
    }

    pub(crate) async fn answers(&self, node: usize) -> Answers {
        self.processes[node].as_ref().expect("the node runs").answers(&self.counter_names).await
    }

    async fn wait_for_agreement(&mut self) -> Result<(), Violation> {
        let deadline = Instant::now() + Duration::from_secs(90);
        while Instant::now() < deadline && self.checker.check_agreement().is_err() {
            self.wait(PROBE_INTERVAL).await?;
        }
        Ok(())
    }

    async fn apply(&mut self, step: Step) -> Result<(), Violation> {
        match step {
            Step::Wait { millis } => return self.wait(Duration::from_millis(millis)).await,
            Step::Start(node) if self.processes[node].is_none() => self.start(node).await,
            Step::Crash(node) | Step::Leave(node) => {
                let Some(process) = self.processes[node].take() else { return Ok(()) };
                self.checker.on_step(step);
                if step == Step::Crash(node) {
                    process.node.stop().await;
                } else {
                    process.node.leave().await.unwrap();
                }
            }
            Step::Sleep(node) => return self.sleep(node).await,
            Step::Unplug(node) => {
                let machine_of = |node: &usize| self.history.nodes[*node].machine;
                let (inside, outside): (Vec<_>, Vec<_>) =
                    (0..self.processes.len()).partition(|other| machine_of(other) == machine_of(&node));
                self.network.cut(inside.into_iter().map(name), outside.into_iter().map(name));
                self.checker.on_step(step);
            }
            Step::Heal => {
                self.network.heal();
                self.checker.on_step(step);
            }
            Step::LoseDisk(node)
            | Step::BackUpDisk(node)
            | Step::RestoreDisk(node)
            | Step::DamageStore(node)
                if self.processes[node].is_none() =>
            {
                change_disk(&self.data_dir(node), step);
                self.checker.on_step(step);
            }
            Step::ShiftClock { node, minutes } => self.clock_shifts[node] = 60 * minutes,
            Step::Remove { at: node, .. }
            | Step::Found(node)
            | Step::Write(node)
            | Step::Push(node)
            | Step::Count { node, .. }
            | Step::Publish(node) => return self.request(node, step).await,
            _ => {}
        }
        Ok(())
    }

    /// Makes the request that `step` stands for.
    async fn request(&mut self, node: usize, step: Step) -> Result<(), Violation> {
        let Some(process) = &self.processes[node] else { return Ok(()) };
        let label = format!("step-{}", self.step_count);
        match step {
            Step::Remove { node: removed, .. } => {
                let is_removed =
                    self.processes[removed].is_none() && process.node.remove(&name(removed)).await.is_ok();
                if is_removed {
                    self.checker.on_step(step);
                }
            }
            Step::Found(_) => {
                process.node.found().await.unwrap();
                self.checker.on_step(step);
            }
            Step::Write(_) | Step::Push(_) => {
                let before = Instant::now();
                let result = if step == Step::Write(node) {
                    process.write(&label).await
                } else {
                    process.push(&label).await
                };
                let stored_keys = self.answers(node).await.stored_keys;
                self.checker.on_write(node, &label, result.is_ok(), before, &stored_keys)?;
            }
            Step::Count { counters, .. } => {
                let names = Vec::from_iter((0..counters).map(|index| format!("{label}/{index}")));
                if process.count(&names) {
                    self.counter_names.extend(names.into_iter().step_by(counters.div_ceil(8)));
                }
            }
            Step::Publish(_) => {
                process.node.publish(TOPIC, label.as_str()).await.unwrap();
                self.checker.on_publish(node, &label);
            }
            _ => {}
        }
        Ok(())
    }

    async fn start(&mut self, node: usize) {
        let unix_time = Duration::from_secs(UNIX_TIME.saturating_add_signed(self.clock_shifts[node]));
        let mut builder = Node::builder(name(node))
            .network(&with_wall_clock(&self.network, unix_time))
            .listen(self.address(node))
            .seeds((0..self.history.seed_count).map(|seed| self.address(seed).to_string()))
            .rng_seed(self.step_count)
            .forget_after(Duration::from_secs(60))
            .shared_keys(true)
            .register(SERVICE, "1", Registration::new(80));
        if self.history.nodes[node].has_disk {
            builder = builder.data_dir(self.data_dir(node));
        }
        let started_at = Instant::now();
        let handle = builder.start().await.unwrap();
        let delay = Duration::from_millis(self.history.delay_millis);
        handle.inject_faults(&NetworkFaults::default().delay(delay)).await.unwrap();
        let process = Process::new(handle, started_at).await;
        self.checker.on_start(node, process.started_at);
        self.processes[node] = Some(process);
    }

    async fn sleep(&mut self, node: usize) -> Result<(), Violation> {
        let Some(process) = self.processes[node].take() else { return Ok(()) };
        let expected_ring = self.checker.settled_neighbours(node);
        self.checker.on_step(Step::Sleep(node));
        let guard = process.node.pause().await.unwrap();
        self.wait(Duration::from_secs(8)).await?;
        drop(guard);
        let ring: BTreeSet<_> =
            process.node.ring().await.unwrap().members().iter().map(ToString::to_string).collect();
        self.processes[node] = Some(process);
        self.checker.on_wake(node, &expected_ring, &ring)
    }

    async fn wait(&mut self, duration: Duration) -> Result<(), Violation> {
        let deadline = Instant::now() + duration;
        while Instant::now() + PROBE_INTERVAL <= deadline {
            sleep(PROBE_INTERVAL).await;
            self.probe().await?;
        }
        sleep_until(deadline).await;
        Ok(())
    }

    async fn probe(&mut self) -> Result<(), Violation> {
        let mut all_answers = Vec::new();
        for (node, process) in self.processes.iter().enumerate() {
            if let Some(process) = process {
                all_answers.push((node, process.answers(&self.counter_names).await));
            }
        }
        self.checker.check(all_answers)
    }

    fn address(&self, node: usize) -> SocketAddr {
        let NodeSpec { machine, .. } = self.history.nodes[node];
        SocketAddr::from(([10, 0, 0, machine], 7_000 + u16::try_from(node).unwrap()))
    }

    fn data_dir(&self, node: usize) -> PathBuf {
        self.dir.path().join(name(node))
    }
}

fn change_disk(dir: &Path, step: Step) {
    let backup = dir.with_extension("backup");
    match step {
        Step::BackUpDisk(_) => replace_dir(&backup, dir),
        Step::RestoreDisk(_) | Step::LoseDisk(_) => {
            replace_dir(dir, if matches!(step, Step::LoseDisk(_)) { Path::new("") } else { &backup });
        }
        _ => {
            for store in entries(dir).into_iter().map(|path| path.join("store")) {
                for file in entries(&store) {
                    fs::write(file, "damaged").unwrap();
                }
            }
        }
    }
}

/// Makes `dir` a copy of `source`, or removes it if `source` does not exist.
fn replace_dir(dir: &Path, source: &Path) {
    if dir.exists() {
        fs::remove_dir_all(dir).unwrap();
    }
    for path in entries(source) {
        fs::create_dir_all(dir).unwrap();
        let copy = dir.join(path.file_name().unwrap());
        if path.is_dir() {
            replace_dir(&copy, &path);
        } else {
            fs::copy(path, copy).unwrap();
        }
    }
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path()).collect()
}
