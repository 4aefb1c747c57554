//! The `real-store` workload: what 100,000 shared keys cost in memory, time and traffic.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use serde_json::{Value, json};
use tidings_core::Rng;
use tokio::time::sleep;

use crate::real_systems::comparison::{Comparison, Metric};
use crate::real_systems::consul::ConsulServer;
use crate::real_systems::http_client::HttpConnection;
use crate::real_systems::system::System;
use crate::real_systems::{block_on, poll_until};
use crate::result_row::{BetterDirection, Row};
use crate::tidings_nodes::agent_processes::{AgentCluster, AgentOptions};
use crate::workload::{BenchContext, Workload};

/// Three agents with data directories import the keys. Consul does less, because it is a single server.
pub(crate) const WORKLOAD: Workload = Workload { name: "real-store", run };

const NODES: usize = 3;
const VALUE_LEN: usize = 500;
const MISSED_WRITES: usize = 100;
/// The most operations that Consul takes in one transaction.
const TRANSACTION_LEN: usize = 64;
const BASE64_DIGITS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
const OPTIONS: AgentOptions<'static> = AgentOptions { key: None, has_data_dir: true, flags: &[] };

/// Traffic is in megabytes on the loopback interface, so the machine must be idle.
#[derive(Default)]
struct Figures {
    import_seconds: f64,
    private_mib: f64,
    join_traffic: Option<f64>,
    restart_traffic: Option<f64>,
    death_traffic: Option<f64>,
}

struct Agents {
    cluster: AgentCluster,
    program: PathBuf,
    key_count: usize,
    /// How long the cluster gets to notice a death, or to finish saving.
    pause: Duration,
}

fn run(bench: &BenchContext<'_>) -> Vec<Row> {
    let key_count = bench.full_or_quick(100_000, 200);
    let pause = Duration::from_secs(bench.full_or_quick(20, 1));
    let figures = block_on(Comparison::start(bench, &[System::Consul], async |system, program| {
        bench.report_progress(&format!("real-store, {}", system.name()));
        if system == System::Consul {
            return measure_consul(program, key_count, pause).await;
        }
        let cluster = AgentCluster::start(program, "bench", NODES, &OPTIONS)?;
        Agents { cluster, program: program.to_owned(), key_count, pause }.measure().await
    }));
    let metric = |name, unit| Metric::new(name, unit, BetterDirection::Less);
    let half_of_consul = |name, unit| metric(name, unit).with_relative_goal(System::Consul, 0.5);
    let key_megabytes = (key_count * (name_of(0).len() + VALUE_LEN)) as f64 / 1e6;
    let rows = [
        figures.rows(&half_of_consul("real-store/memory", "MiB"), |run| Some(run.private_mib)),
        figures.rows(&half_of_consul("real-store/import", "s"), |run| Some(run.import_seconds)),
        figures.rows(&metric("real-store/join", "MB").with_goal(1.5 * key_megabytes), |run| run.join_traffic),
        figures.rows(&metric("real-store/restart", "MB").with_goal(1.0), |run| run.restart_traffic),
        figures.rows(&metric("real-store/death", "MB"), |run| run.death_traffic),
    ];
    rows.into_iter().flatten().map(|row| row.with_param("keys", key_count)).collect()
}

impl Agents {
    async fn measure(mut self) -> Result<Figures> {
        let mut rng = Rng::new(1);
        let key = |index| json!({"key": name_of(index), "value_base64": random_base64(&mut rng)});
        let import = json!({"keys": Vec::from_iter((0..self.key_count).map(key))}).to_string();
        let mut writer = HttpConnection::connect(self.cluster.agents()[0].api).await?;
        poll_until("the first read", async || {
            Ok(writer.request("GET", "/v1/shared", b"").await?.status == 200)
        })
        .await?;
        let started_at = Instant::now();
        writer.request("POST", "/v1/shared?wait=1m", import.as_bytes()).await?.success()?;
        for index in 0..NODES {
            self.wait_for_store(index).await?;
        }
        let mut figures =
            Figures { import_seconds: started_at.elapsed().as_secs_f64(), ..Figures::default() };
        sleep(self.pause).await;
        for index in 0..NODES {
            figures.private_mib = figures.private_mib.max(self.cluster.usage(index).private_mib()?);
        }

        let before = loopback_megabytes()?;
        let newcomer = self.cluster.add_agent(&self.program, "bench", &OPTIONS)?;
        self.wait_for_store(newcomer).await?;
        figures.join_traffic = Some(loopback_megabytes()? - before);

        let at_rest = self.traffic_during_pause().await?;
        self.cluster.kill(newcomer)?;
        figures.death_traffic = Some((self.traffic_during_pause().await? - at_rest).max(0.0));

        let mut writer = HttpConnection::connect(self.cluster.agents()[0].api).await?;
        for _ in 0..MISSED_WRITES {
            let path = format!("/v1/shared/{}", name_of(rng.random_below(self.key_count)));
            writer
                .request("PUT", &path, &random_base64(&mut rng).as_bytes()[..VALUE_LEN])
                .await?
                .success()?;
        }
        let before = loopback_megabytes()?;
        self.cluster.restart(newcomer, &self.program, "bench", &OPTIONS)?;
        self.wait_for_store(newcomer).await?;
        figures.restart_traffic = Some(loopback_megabytes()? - before);
        Ok(figures)
    }

    async fn wait_for_store(&self, index: usize) -> Result<()> {
        let mut connection = HttpConnection::connect(self.cluster.agents()[index].api).await?;
        poll_until("the store", async || {
            let shared = connection.get_json("/v1/status").await?["shared"].take();
            Ok(shared["ready"] == true && shared["keys"] == self.key_count)
        })
        .await
    }

    async fn traffic_during_pause(&self) -> Result<f64> {
        let before = loopback_megabytes()?;
        sleep(self.pause).await;
        Ok(loopback_megabytes()? - before)
    }
}

async fn measure_consul(program: &Path, key_count: usize, pause: Duration) -> Result<Figures> {
    let server = ConsulServer::start(program).await?;
    let mut rng = Rng::new(1);
    let operation =
        |index| json!({"KV": {"Verb": "set", "Key": name_of(index), "Value": random_base64(&mut rng)}});
    let operations: Vec<Value> = (0..key_count).map(operation).collect();
    let transactions: Vec<_> =
        operations.chunks(TRANSACTION_LEN).map(|chunk| json!(chunk).to_string()).collect();
    let mut connection = HttpConnection::connect(server.address).await?;
    let started_at = Instant::now();
    for transaction in &transactions {
        connection.request("PUT", "/v1/txn", transaction.as_bytes()).await?.success()?;
    }
    let import_seconds = started_at.elapsed().as_secs_f64();
    sleep(pause).await;
    Ok(Figures { import_seconds, private_mib: server.usage().private_mib()?, ..Figures::default() })
}

fn name_of(index: usize) -> String {
    format!("config/environment-{:04}/setting-{:04}", index / 100, index % 100)
}

/// Returns a value that does not compress, in base64.
fn random_base64(rng: &mut Rng) -> String {
    // The last two bytes of the value are zero.
    let digits = (0..VALUE_LEN / 3 * 4).map(|_| char::from(BASE64_DIGITS[rng.random_below(64)]));
    digits.chain("AAA=".chars()).collect()
}

fn loopback_megabytes() -> Result<f64> {
    let table = fs::read_to_string("/proc/net/dev")?;
    let counters =
        table.lines().find_map(|line| line.trim().strip_prefix("lo:")).context("no loopback interface")?;
    Ok(counters.split_whitespace().next().unwrap_or_default().parse::<f64>()? / 1e6)
}
