//! Compares the counters with one central table, while processes and hosts come and go at random.
//!
//! A host is a directory with a slot for each process, as in the Python package. Each step waits for the cluster to
//! settle, which rules out the inaccuracies of simultaneous requests.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tempfile::TempDir;
use tidings::internal::counters::merge_saved;
use tidings::rate_limit::ExpiringCounters;
use tidings::testing::Network;
use tidings::{Error, MemberState, Node};
use tidings_core::Rng;
use tokio::time::{Instant, sleep};

use super::{HOUR, MILLISECOND, MINUTE, SECOND};

const DAY: Duration = Duration::from_secs(86_400);
const MONTH: Duration = Duration::from_secs(30 * 86_400);
const WINDOWS: [Duration; 6] = [SECOND, MINUTE, HOUR, DAY, MONTH, MONTH];
const CLIENTS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
/// How far the ends of a window may differ between nodes.
const TOLERANCE: Duration = Duration::from_millis(200);
const MAX_HOSTS: usize = 3;

pub(super) fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        if entry.path().is_dir() {
            copy_dir(&entry.path(), &to.join(entry.file_name()));
        } else {
            fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
        }
    }
}

struct Host {
    name: String,
    dir: TempDir,
    /// An earlier copy of `dir`.
    backup: Option<TempDir>,
    processes: BTreeMap<usize, (Node, ExpiringCounters)>,
}

struct Cluster {
    network: Network,
    rng: Rng,
    hosts: Vec<Host>,
    host_count: usize,
    /// The expected value and end of each counter.
    model: BTreeMap<&'static str, (u64, Instant)>,
    history: Vec<String>,
}

impl Cluster {
    fn processes(&self) -> Vec<(Node, ExpiringCounters)> {
        self.hosts.iter().flat_map(|host| host.processes.values().cloned()).collect()
    }

    fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.rng.random_below(items.len())].clone()
    }

    async fn add_host(&mut self, dir: TempDir) {
        self.host_count += 1;
        let name = format!("host{}", self.host_count);
        self.hosts.push(Host { name, dir, backup: None, processes: BTreeMap::new() });
        self.start_processes(self.hosts.len() - 1).await;
    }

    /// Starts one or two processes in the lowest free slots.
    async fn start_processes(&mut self, index: usize) {
        for _ in 0..=self.rng.random_below(2) {
            let seeds: Vec<_> = self.processes().iter().map(|(node, _)| node.name().to_string()).collect();
            let host = &mut self.hosts[index];
            let slot = (0..=host.processes.len()).find(|slot| !host.processes.contains_key(slot)).unwrap();
            let data_dir = host.dir.path().join(slot.to_string());
            let builder = Node::builder(format!("{}-{slot}", host.name))
                .network(&self.network)
                .seeds(seeds)
                .remember_peers(false)
                .data_dir(&data_dir);
            let node = match builder.clone().start().await {
                Err(Error::DataDirOfAnother { owner, .. }) => builder.renamed_from(owner).start().await,
                result => result,
            };
            let node = node.unwrap();
            let counters = node.expiring_counters().await.unwrap();
            let mut slots: Vec<PathBuf> =
                fs::read_dir(&host.dir).unwrap().map(|slot| slot.unwrap().path()).collect();
            slots.sort();
            for other in slots.into_iter().filter(|other| *other != data_dir) {
                merge_saved(&counters, &node, other).await.unwrap();
            }
            host.processes.insert(slot, (node, counters));
        }
        sleep(5 * SECOND).await;
    }

    async fn stop_processes(&mut self, index: usize, slots: Vec<usize>) {
        let crashes = self.rng.random_ratio(1, 4);
        for slot in slots {
            let (node, _) = self.hosts[index].processes.remove(&slot).unwrap();
            if crashes {
                node.stop().await;
            } else {
                node.leave().await.unwrap();
            }
        }
        if crashes {
            sleep(30 * SECOND).await;
        }
    }

    async fn disrupt(&mut self) {
        let index = self.rng.random_below(self.hosts.len());
        let slots: Vec<_> = self.hosts[index].processes.keys().copied().collect();
        let has_other_hosts = self.hosts.len() > 1;
        let kind =
            self.pick(&["reload", "scale down", "clone", "restore", "replace", "forget", "switch off"]);
        self.history.push(format!("{kind} {}", self.hosts[index].name));
        match kind {
            "reload" => {
                self.start_processes(index).await;
                self.stop_processes(index, slots).await;
            }
            "scale down" if has_other_hosts && slots.len() == 1 => {
                self.stop_processes(index, slots).await;
                self.hosts.remove(index);
            }
            "scale down" => self.stop_processes(index, slots[1..].to_vec()).await,
            "clone" => {
                let [clone, backup] = [(); 2].map(|()| tempfile::tempdir().unwrap());
                copy_dir(self.hosts[index].dir.path(), clone.path());
                copy_dir(clone.path(), backup.path());
                self.hosts[index].backup = Some(backup);
                if self.hosts.len() < MAX_HOSTS {
                    self.add_host(clone).await;
                }
            }
            "restore" if has_other_hosts => {
                self.stop_processes(index, slots).await;
                let host = &mut self.hosts[index];
                host.dir = host.backup.take().unwrap_or_else(|| tempfile::tempdir().unwrap());
                self.start_processes(index).await;
            }
            "replace" | "restore" => {
                self.add_host(tempfile::tempdir().unwrap()).await;
                self.stop_processes(index, slots).await;
                self.hosts.remove(index);
            }
            "forget" => {
                let (node, _) = self.pick(&self.processes());
                for member in node.members().await.unwrap() {
                    if member.standing != MemberState::Live {
                        node.remove(member.name.as_str()).await.unwrap();
                    }
                }
            }
            _ => self.switch_off().await,
        }
        sleep(5 * SECOND).await;
    }

    /// Cuts the power of all hosts, and starts them again after a while.
    async fn switch_off(&mut self) {
        for host in &mut self.hosts {
            for (node, _) in std::mem::take(&mut host.processes).into_values() {
                node.stop().await;
            }
        }
        sleep(self.pick(&[SECOND, HOUR, 2 * DAY, 12 * DAY])).await;
        for index in 0..self.hosts.len() {
            self.start_processes(index).await;
        }
    }

    /// Waits until no window is about to end, and drops those that have.
    async fn expire(&mut self) {
        let is_ending = |end: Instant| Instant::now() + TOLERANCE > end && Instant::now() < end + TOLERANCE;
        while self.model.values().any(|(_, end)| is_ending(*end)) {
            sleep(TOLERANCE).await;
        }
        self.model.retain(|_, (_, end)| *end > Instant::now());
    }

    async fn count(&mut self) {
        self.expire().await;
        let (node, counters) = self.pick(&self.processes());
        let client = self.pick(&CLIENTS);
        if self.rng.random_ratio(1, 8) {
            self.history.push(format!("clear {client} at {}", node.name()));
            counters.clear(client).unwrap();
            self.model.remove(client);
        } else {
            let window = self.pick(&WINDOWS);
            self.history.push(format!("increment {client} for {window:?} at {}", node.name()));
            let (value, _) = self.model.entry(client).or_insert((0, Instant::now() + window));
            *value += 1;
            assert_eq!(counters.increment(client, 1, window).unwrap().value, *value, "{:#?}", self.history);
        }
        sleep(100 * MILLISECOND).await;
    }

    async fn check(&mut self) {
        self.expire().await;
        for (node, counters) in self.processes() {
            for client in CLIENTS {
                let (value, end) = self.model.get(client).copied().unwrap_or((0, Instant::now()));
                let count = counters.get(client).unwrap();
                assert!(
                    count.value == value && count.expires_in.abs_diff(end - Instant::now()) < TOLERANCE,
                    "{client} is {count:?} at {}, instead of {value} for {:?}, after {:#?}",
                    node.name(),
                    end - Instant::now(),
                    self.history
                );
            }
        }
    }
}

async fn run(seed: u64) {
    let mut cluster = Cluster {
        network: Network::new(),
        rng: Rng::new(seed),
        hosts: Vec::new(),
        host_count: 0,
        model: BTreeMap::new(),
        history: vec![format!("seed {seed}")],
    };
    cluster.add_host(tempfile::tempdir().unwrap()).await;
    for _ in 0..25 {
        for _ in 0..5 {
            cluster.count().await;
        }
        // A crash may lose the last second.
        sleep(2 * SECOND).await;
        cluster.disrupt().await;
        cluster.check().await;
    }
}

#[tokio::test(start_paused = true)]
async fn counts_match_a_central_table_while_hosts_come_and_go() {
    for seed in 0..8 {
        run(seed).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "takes minutes"]
async fn stress_counts_match_a_central_table() {
    for seed in 8..200 {
        run(seed).await;
    }
}
