//! Measures the time from sending a write to one node until watchers on the other nodes are notified.

use std::collections::HashMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::etcd::EtcdCluster;
use super::load::{AcceptedWrite, Schedule, write_on_schedule};
use super::store::{Storage, Store, Watcher, Writer};
use super::system::System;
use super::valkey::ValkeyCluster;
use super::{as_millis_f64, wait_for};
use crate::statistics::SortedMeasurements;
use crate::tidings_nodes::agent_processes::{AgentCluster, AgentOptions};

/// The maximum number of writes in flight under load.
const CONCURRENT_WRITERS: usize = 32;

/// A cluster with a writer on one node and watchers on others.
pub(crate) struct WatchedStore {
    store: Box<dyn Store>,
    writer: Box<dyn Writer>,
    watchers: JoinSet<()>,
    notifications: UnboundedReceiver<Result<Notification>>,
    next_number: u32,
    /// The latency at each watcher in milliseconds, by key number.
    latencies: HashMap<u32, Vec<f64>>,
}

struct Notification {
    numbers: Vec<u32>,
    received_at: Instant,
}

impl WatchedStore {
    /// Starts a cluster of `count` nodes, of which the last `watcher_count` have a watcher, and checks that a
    /// write reaches all watchers.
    pub(crate) async fn start(
        system: System,
        program: &Path,
        count: usize,
        watcher_count: usize,
        storage: Storage,
    ) -> Result<Self> {
        let store: Box<dyn Store> = match system {
            System::Tidings | System::Baseline => {
                let options =
                    AgentOptions { has_data_dir: storage == Storage::Disk, ..AgentOptions::default() };
                Box::new(AgentCluster::start(program, "bench", count, &options)?)
            }
            System::Etcd => Box::new(EtcdCluster::start(program, count).await?),
            System::Valkey => Box::new(ValkeyCluster::start(program, count, storage).await?),
            System::Serf | System::Consul => bail!("there is no client for watching keys"),
        };
        Self::watch(store, watcher_count).await
    }

    /// Watches a running store on `watcher_count` of its nodes.
    pub(crate) async fn watch(store: Box<dyn Store>, watcher_count: usize) -> Result<Self> {
        let (sender, notifications) = mpsc::unbounded_channel();
        let mut watchers = JoinSet::new();
        for watcher in wait_for("the watches", store.watchers()).await?.into_iter().rev().take(watcher_count)
        {
            watchers.spawn(forward_notifications(watcher, sender.clone()));
        }
        let writer = store.writer().await?;
        let mut watched =
            Self { store, writer, watchers, notifications, next_number: 0, latencies: HashMap::new() };
        watched.measure_write().await?;
        watched.latencies.clear();
        Ok(watched)
    }

    /// Writes one key, and waits until all watchers have seen it.
    pub(crate) async fn measure_write(&mut self) -> Result<()> {
        let write = AcceptedWrite { number: self.next_number, started_at: Instant::now() };
        self.next_number += 1;
        ensure!(wait_for("a response", self.writer.write(write.number)).await?, "a write was refused");
        self.record_latencies(&[write]).await
    }

    /// Writes `count` keys on `schedule`, and returns the milliseconds that each took to reach each watcher. Fails
    /// if the cluster does not accept that rate, because the latencies would then be those of a lighter load.
    pub(crate) async fn measure_load(
        &mut self,
        count: u32,
        schedule: Schedule,
    ) -> Result<SortedMeasurements> {
        let mut writers = Vec::new();
        for _ in 0..CONCURRENT_WRITERS {
            writers.push(self.store.writer().await?);
        }
        let numbers = self.next_number..self.next_number + count;
        self.next_number = numbers.end;
        let writes = write_on_schedule(writers, numbers.clone(), schedule).await?;
        ensure!(
            writes.len() == numbers.len(),
            "only {} of {count} writes were accepted in time",
            writes.len()
        );
        self.latencies.clear();
        self.record_latencies(&writes).await?;
        Ok(self.latencies_to_each())
    }

    /// Returns the CPU time that all servers have used so far, if it is measured.
    pub(crate) fn cpu_time(&self) -> Option<Duration> {
        self.store.cpu_time()
    }

    /// Returns the milliseconds that each write took to reach each watcher.
    pub(crate) fn latencies_to_each(&self) -> SortedMeasurements {
        SortedMeasurements::new(self.latencies.values().flatten().copied())
    }

    /// Returns the milliseconds that each write took to reach the last watcher.
    pub(crate) fn latencies_to_all(&self) -> SortedMeasurements {
        SortedMeasurements::new(
            self.latencies.values().filter_map(|each| each.iter().copied().reduce(f64::max)),
        )
    }

    async fn record_latencies(&mut self, writes: &[AcceptedWrite]) -> Result<()> {
        let start_times: HashMap<_, _> =
            writes.iter().map(|write| (write.number, write.started_at)).collect();
        let expected = writes.len() * self.watchers.len();
        wait_for("the watchers", async {
            let mut received = 0;
            while received < expected {
                let notification = self.notifications.recv().await.context("the watchers stopped")??;
                for number in notification.numbers {
                    let started_at = start_times.get(&number).context("a watcher saw an old write again")?;
                    let latency = as_millis_f64(notification.received_at - *started_at);
                    self.latencies.entry(number).or_default().push(latency);
                    received += 1;
                }
            }
            Ok(())
        })
        .await
    }
}

/// Timestamps the notifications of `watcher` as they arrive, which may be before the writer has its response.
async fn forward_notifications(mut watcher: Box<dyn Watcher>, sender: UnboundedSender<Result<Notification>>) {
    loop {
        let outcome =
            watcher.next_writes().await.map(|numbers| Notification { numbers, received_at: Instant::now() });
        let has_failed = outcome.is_err();
        if sender.send(outcome).is_err() || has_failed {
            return;
        }
    }
}
