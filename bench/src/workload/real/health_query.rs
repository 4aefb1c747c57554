//! The `real-consul` workload: how many Consul health queries a second one agent answers.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use async_trait::async_trait;
use serde_json::json;

use crate::process_usage::ProcessUsage;
use crate::real_systems::comparison::{Comparison, Metric};
use crate::real_systems::consul::ConsulServer;
use crate::real_systems::http_client::HttpConnection;
use crate::real_systems::load::saturate;
use crate::real_systems::store::Requester;
use crate::real_systems::system::System;
use crate::real_systems::{block_on, poll_until, wait_for};
use crate::result_row::{BetterDirection, Row};
use crate::statistics::SortedMeasurements;
use crate::tidings_nodes::agent_processes::{AgentCluster, AgentOptions};
use crate::workload::{BenchContext, Workload};

/// Registers ten instances with a TTL check each, and queries the passing ones as fast as the server answers.
/// Tidings and Consul get the same requests, and nothing changes between the queries.
pub(crate) const WORKLOAD: Workload = Workload { name: "real-consul", run: |bench| block_on(compare(bench)) };

const INSTANCES: usize = 10;
const CONNECTIONS: usize = 8;
const QUERY_PATH: &str = "/v1/health/service/web?passing=true";

/// A server that has the Consul API.
pub(super) enum Server {
    Tidings(AgentCluster),
    Consul(ConsulServer),
}

/// A server with registered instances, and the request rate of each run so far.
struct QueriedServer {
    server: Server,
    rates: Vec<f64>,
}

async fn compare(bench: &BenchContext<'_>) -> Vec<Row> {
    let runs = bench.full_or_quick(5, 1);
    let duration = Duration::from_millis(bench.full_or_quick(1_000, 200));
    bench.report_progress(&format!("real-consul, {INSTANCES} instances"));
    let mut servers = Comparison::start(bench, &[System::Consul], QueriedServer::start).await;
    for _ in 0..runs {
        servers.take_turns(async |server| server.measure(duration).await).await;
    }
    let metric = Metric::new("real-consul", "requests/s", BetterDirection::More)
        .with_relative_goal(System::Consul, 3.0);
    let rows = servers.rows(&metric, |server| SortedMeasurements::new(server.rates.iter().copied()).median());
    rows.into_iter()
        .map(|row| row.with_param("instances", INSTANCES).with_param("connections", CONNECTIONS))
        .collect()
}

impl Server {
    pub(super) async fn start(system: System, program: &Path) -> Result<Self> {
        if system == System::Consul {
            return Ok(Self::Consul(ConsulServer::start(program).await?));
        }
        let options = AgentOptions { flags: &["--consul", "127.0.0.1:0"], ..AgentOptions::default() };
        Ok(Self::Tidings(AgentCluster::start(program, "bench", 1, &options)?))
    }

    pub(super) fn usage(&self) -> ProcessUsage {
        match self {
            Self::Tidings(cluster) => cluster.usage(0),
            Self::Consul(server) => server.usage(),
        }
    }

    pub(super) fn address(&self) -> Result<SocketAddr> {
        match self {
            Self::Tidings(cluster) => cluster.agents()[0].consul.context("the agent has no Consul API"),
            Self::Consul(server) => Ok(server.address),
        }
    }
}

impl QueriedServer {
    async fn start(system: System, program: &Path) -> Result<Self> {
        let server = Server::start(system, program).await?;
        wait_for("the registrations", register_instances(server.address()?)).await?;
        Ok(Self { server, rates: Vec::new() })
    }

    async fn measure(&mut self, duration: Duration) -> Result<()> {
        let mut clients: Vec<Box<dyn Requester>> = Vec::new();
        for _ in 0..CONNECTIONS {
            clients.push(Box::new(HealthClient(HttpConnection::connect(self.server.address()?).await?)));
        }
        let started_at = Instant::now();
        let responses = saturate(clients, duration).await?;
        self.rates.push(responses as f64 / started_at.elapsed().as_secs_f64());
        Ok(())
    }
}

/// Registers the instances, and waits until the query returns all of them.
async fn register_instances(address: SocketAddr) -> Result<()> {
    let mut connection = HttpConnection::connect(address).await?;
    for index in 0..INSTANCES {
        let instance = json!({
            "ID": format!("web-{index}"),
            "Name": "web",
            "Address": "127.0.0.1",
            "Port": 8000 + index,
            "Check": { "TTL": "10m", "Status": "passing" },
        });
        let body = instance.to_string();
        connection.request("PUT", "/v1/agent/service/register", body.as_bytes()).await?.success()?;
    }
    poll_until("all instances to pass", async || {
        Ok(connection.get_json(QUERY_PATH).await?.as_array().map(Vec::len) == Some(INSTANCES))
    })
    .await
}

struct HealthClient(HttpConnection);

#[async_trait]
impl Requester for HealthClient {
    async fn send_request(&mut self) -> Result<bool> {
        self.0.request("GET", QUERY_PATH, b"").await?.success()?;
        Ok(true)
    }
}
