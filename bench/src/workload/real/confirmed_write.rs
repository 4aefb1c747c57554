//! The `real-confirm` workload: how long a client waits for each of its consecutive writes of a shared key.

use std::any::Any;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use async_trait::async_trait;
use futures_util::future::try_join_all;
use tokio::time::sleep;

use crate::real_systems::comparison::{Comparison, Metric};
use crate::real_systems::consul::ConsulServer;
use crate::real_systems::etcd::EtcdCluster;
use crate::real_systems::http_client::HttpConnection;
use crate::real_systems::store::{PAYLOAD, Store as _, Writer, numbered_payload};
use crate::real_systems::system::System;
use crate::real_systems::{as_millis_f64, block_on, wait_for};
use crate::result_row::{BetterDirection, Row};
use crate::statistics::SortedMeasurements;
use crate::tidings_nodes::agent_processes::{AgentCluster, AgentOptions};
use crate::workload::{BenchContext, Workload};

/// Each client sends its next write as soon as the last one is confirmed. Three agents have data directories, so a
/// confirmed write is on two disks, whereas 24 have none. etcd has three members. Consul does less, because it is a single server.
pub(crate) const WORKLOAD: Workload = Workload { name: "real-confirm", run };

#[derive(Clone, Copy)]
struct Case {
    nodes: usize,
    bytes: usize,
    clients: usize,
    has_data_dirs: bool,
    peer: System,
    /// The goal, as a multiple of the peer's time.
    goal: f64,
}

struct WrittenStore {
    _servers: Box<dyn Any>,
    clients: Vec<Box<dyn Writer>>,
    /// The latencies of each run, in milliseconds.
    runs: Vec<SortedMeasurements>,
}

/// A client that overwrites one key over HTTP.
struct PutClient {
    connection: HttpConnection,
    path: String,
    bytes: usize,
}

fn run(bench: &BenchContext<'_>) -> Vec<Row> {
    let small = Case {
        nodes: 3,
        bytes: PAYLOAD.len(),
        clients: 1,
        has_data_dirs: true,
        peer: System::Consul,
        goal: 0.5,
    };
    let cases = [
        Case { bytes: 2_000, goal: 1.0, ..small },
        Case { clients: 16, ..small },
        Case { nodes: bench.full_or_quick(24, 4), has_data_dirs: false, peer: System::Etcd, ..small },
    ];
    cases.into_iter().flat_map(|case| block_on(compare(bench, case))).collect()
}

async fn compare(bench: &BenchContext<'_>, case: Case) -> Vec<Row> {
    let Case { nodes, bytes, clients, peer, goal, .. } = case;
    bench.report_progress(&format!("real-confirm, {nodes} nodes, {bytes} bytes, {clients} clients"));
    let mut stores = Comparison::start(bench, &[peer], async |system, program| {
        WrittenStore::start(system, program, case).await
    })
    .await;
    sleep(bench.settling_time()).await;
    let duration = Duration::from_millis(bench.full_or_quick(2_000, 200));
    for _ in 0..bench.full_or_quick(5, 1) {
        stores.take_turns(async |store| store.measure(duration).await).await;
    }
    let median =
        Metric::new("real-confirm/median", "ms", BetterDirection::Less).with_relative_goal(peer, goal);
    let p99 = Metric::new("real-confirm/p99", "ms", BetterDirection::Less);
    let mut rows = Vec::new();
    for (metric, percent) in [(median, 50), (p99, 99)] {
        rows.extend(stores.rows(&metric, |store| {
            SortedMeasurements::new(store.runs.iter().filter_map(|run| run.percentile(percent))).median()
        }));
    }
    let with_params =
        |row: Row| row.with_param("nodes", nodes).with_param("bytes", bytes).with_param("clients", clients);
    rows.into_iter().map(with_params).collect()
}

impl WrittenStore {
    async fn start(system: System, program: &Path, case: Case) -> Result<Self> {
        let (servers, mut clients): (Box<dyn Any>, _) = if system == System::Etcd {
            let cluster = EtcdCluster::start(program, 3).await?;
            let clients = try_join_all((0..case.clients).map(|_| cluster.writer())).await?;
            (Box::new(cluster), clients)
        } else if system == System::Consul {
            let server = ConsulServer::start(program).await?;
            let clients = connect(server.address, "/v1/kv", case).await?;
            (Box::new(server), clients)
        } else {
            let options = AgentOptions { has_data_dir: case.has_data_dirs, ..AgentOptions::default() };
            let cluster = AgentCluster::start(program, "bench", case.nodes, &options)?;
            let clients = connect(cluster.agents()[0].api, "/v1/shared", case).await?;
            (Box::new(cluster), clients)
        };
        // The first write makes every other agent pull the store.
        wait_for("the first write", clients[0].write(0)).await?;
        Ok(Self { _servers: servers, clients, runs: Vec::new() })
    }

    async fn measure(&mut self, duration: Duration) -> Result<()> {
        let end = Instant::now() + duration;
        let clients = self.clients.iter_mut().map(async |client| {
            let mut latencies = Vec::new();
            for number in (1..).take_while(|_| Instant::now() < end) {
                let started_at = Instant::now();
                client.write(number).await?;
                latencies.push(as_millis_f64(started_at.elapsed()));
            }
            anyhow::Ok(latencies)
        });
        let latencies = wait_for("the last responses", try_join_all(clients)).await?;
        self.runs.push(SortedMeasurements::new(latencies.into_iter().flatten()));
        Ok(())
    }
}

async fn connect(address: SocketAddr, prefix: &str, case: Case) -> Result<Vec<Box<dyn Writer>>> {
    let mut clients: Vec<Box<dyn Writer>> = Vec::new();
    for index in 0..case.clients {
        let connection = HttpConnection::connect(address).await?;
        clients.push(Box::new(PutClient {
            connection,
            path: format!("{prefix}/bench/{index}"),
            bytes: case.bytes,
        }));
    }
    Ok(clients)
}

#[async_trait]
impl Writer for PutClient {
    async fn write(&mut self, number: u32) -> Result<bool> {
        let value = numbered_payload(number, self.bytes);
        self.connection.request("PUT", &self.path, value.as_bytes()).await?.success()?;
        Ok(true)
    }
}
