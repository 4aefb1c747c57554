//! The `real-checks` workload: what a list of all health checks costs, and how long other lookups wait for it.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::json;
use tokio::time::sleep;

use super::health_query::Server;
use crate::real_systems::comparison::{Comparison, Metric};
use crate::real_systems::http_client::HttpConnection;
use crate::real_systems::system::System;
use crate::real_systems::{as_millis_f64, block_on, poll_until};
use crate::result_row::{BetterDirection, Row};
use crate::statistics::SortedMeasurements;
use crate::workload::{BenchContext, Workload};

/// Requests `health/state/any`, as Fabio and Telegraf do, from a server whose instances have one check each.
pub(crate) const WORKLOAD: Workload = Workload { name: "real-checks", run: |bench| block_on(compare(bench)) };

const LIST_PATH: &str = "/v1/health/state/any";
const LOOKUP_PATH: &str = "/v1/health/service/web-0";
const LISTS_PER_RUN: u32 = 10;
/// How long after the request for a list the lookup follows, so that it finds the server busy.
const LOOKUP_DELAY: Duration = Duration::from_millis(1);

struct ListingServer {
    server: Server,
    /// The CPU time per list in each run, in milliseconds.
    cpu_millis: Vec<f64>,
    lookup_millis: Vec<f64>,
}

async fn compare(bench: &BenchContext<'_>) -> Vec<Row> {
    let instances = bench.full_or_quick(6_000, 20);
    bench.report_progress(&format!("real-checks, {instances} instances"));
    let start = async |system, program: &Path| ListingServer::start(system, program, instances).await;
    let mut servers = Comparison::start(bench, &[System::Consul], start).await;
    for _ in 0..bench.full_or_quick(5, 1) {
        servers.take_turns(ListingServer::measure).await;
    }
    let median = |values: &[f64]| SortedMeasurements::new(values.iter().copied()).median();
    let cpu =
        Metric::new("real-checks/cpu", "ms", BetterDirection::Less).with_relative_goal(System::Consul, 1.0);
    let lookup = Metric::new("real-checks/lookup", "ms", BetterDirection::Less);
    let mut rows = servers.rows(&cpu, |server| median(&server.cpu_millis));
    rows.extend(servers.rows(&lookup, |server| median(&server.lookup_millis)));
    rows.into_iter().map(|row| row.with_param("instances", instances)).collect()
}

impl ListingServer {
    async fn start(system: System, program: &Path, instances: usize) -> Result<Self> {
        let server = Server::start(system, program).await?;
        let mut connection = HttpConnection::connect(server.address()?).await?;
        for index in 0..instances {
            let (id, name) = (format!("instance-{index}"), format!("web-{}", index / 10));
            // Consul's agent would take minutes to copy its registrations into the catalog.
            let (path, body) = if system == System::Consul {
                let service = json!({"ID": id, "Service": name, "Port": 80});
                let check_name = format!("Service '{name}' check");
                let check = json!({"CheckID": format!("service:{id}"), "Name": check_name, "ServiceID": id, "Status": "passing"});
                (
                    "catalog/register",
                    json!({"Node": "owner", "Address": "127.0.0.1", "Service": service, "Check": check}),
                )
            } else {
                let check = json!({"TTL": "1h", "Status": "passing"});
                ("agent/service/register", json!({"ID": id, "Name": name, "Port": 80, "Check": check}))
            };
            connection
                .request("PUT", &format!("/v1/{path}"), body.to_string().as_bytes())
                .await?
                .success()?;
        }
        poll_until("all checks", async || {
            Ok(connection
                .get_json(LIST_PATH)
                .await?
                .as_array()
                .is_some_and(|checks| checks.len() > instances))
        })
        .await?;
        Ok(Self { server, cpu_millis: Vec::new(), lookup_millis: Vec::new() })
    }

    async fn measure(&mut self) -> Result<()> {
        let mut lister = HttpConnection::connect(self.server.address()?).await?;
        let mut looker = HttpConnection::connect(self.server.address()?).await?;
        let usage = self.server.usage();
        let cpu_before = usage.cpu_time()?;
        for _ in 0..LISTS_PER_RUN {
            let list = async { lister.request("GET", LIST_PATH, b"").await?.success().map(drop) };
            let lookup = async {
                sleep(LOOKUP_DELAY).await;
                let started_at = Instant::now();
                ensure!(
                    looker.request("GET", LOOKUP_PATH, b"").await?.success()? != b"[]",
                    "instances are missing"
                );
                Ok(started_at.elapsed())
            };
            let ((), lookup_time) = futures_util::future::try_join(list, lookup).await?;
            self.lookup_millis.push(as_millis_f64(lookup_time));
        }
        self.cpu_millis.push(as_millis_f64(usage.cpu_time()?.saturating_sub(cpu_before) / LISTS_PER_RUN));
        Ok(())
    }
}
