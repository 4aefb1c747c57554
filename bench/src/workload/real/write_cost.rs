//! The `real-cost` workload: the traffic and CPU time of 30 agents, at rest and at several write rates.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde::Deserialize;
use tokio::time::sleep;

use crate::cpu_time::as_micros_f64;
use crate::real_systems::comparison::{Comparison, Metric};
use crate::real_systems::http_client::HttpConnection;
use crate::real_systems::load::{Schedule, write_on_schedule};
use crate::real_systems::store::Writer;
use crate::real_systems::{as_millis_f64, block_on, poll_until, wait_for};
use crate::result_row::{BetterDirection, Row};
use crate::tidings_nodes::agent_processes::{AgentCluster, AgentOptions};
use crate::workload::{BenchContext, Workload};

/// Measures the gossip bytes and CPU time per agent and second, while one agent takes all writes, and while
/// all agents take them in rotation. The only peer is the baseline.
///
/// An overloaded cluster would look cheap if it throttled the writers or postponed its work. At high rates,
/// further rows therefore give the accepted rate, and the time that the agents needed to agree afterwards.
pub(crate) const WORKLOAD: Workload = Workload { name: "real-cost", run: |bench| block_on(compare(bench)) };

/// The write rate from which clusters take turns, because they would compete for the processors.
const HIGH_RATE: u32 = 100;

/// The offset between clusters that are measured at once, which keeps their writes apart at the low rates.
const OFFSET: Duration = Duration::from_millis(50);

#[derive(Clone, Copy)]
struct Case {
    /// The writes per second in the whole cluster.
    rate: u32,
    /// The number of agents that take writes.
    writers: usize,
}

#[derive(Default)]
struct Cost {
    bytes_per_agent_second: f64,
    cpu_micros_per_agent_second: f64,
    accepted_rate: f64,
    catch_up: Duration,
}

struct MeteredCluster {
    agents: AgentCluster,
    status_connections: Vec<HttpConnection>,
    next_number: u32,
    last_cost: Cost,
}

/// The response of `/v1/status`.
#[derive(Deserialize)]
struct Status {
    digest: String,
    sent: Traffic,
}

#[derive(Deserialize)]
struct Traffic {
    datagram_bytes: u64,
    stream_bytes: u64,
}

async fn compare(bench: &BenchContext<'_>) -> Vec<Row> {
    let nodes = bench.full_or_quick(30, 3);
    let rates: &[u32] = bench.full_or_quick(&[1, 10, 100, 1_000], &[100]);
    let mut cases = vec![Case { rate: 0, writers: 0 }];
    cases.extend(rates.iter().flat_map(|&rate| [1, nodes].map(|writers| Case { rate, writers })));
    bench.report_progress(&format!("real-cost, starting {nodes} agents"));
    let mut clusters =
        Comparison::start(bench, &[], async |_, program| MeteredCluster::start(program, nodes).await).await;
    // Traffic at rest is so low that the last effects of joining would show in it.
    sleep(bench.settling_time() * 4).await;
    let mut rows = Vec::new();
    for case in cases {
        bench.report_progress(&format!("real-cost, rate {}, writers {}", case.rate, case.writers));
        let seconds = bench.full_or_quick(if case.rate < HIGH_RATE { 10 } else { 4 }, 1);
        let measure = async |cluster: &mut MeteredCluster| cluster.measure(case, seconds).await;
        if case.rate < HIGH_RATE {
            clusters.overlap(OFFSET, measure).await;
        } else {
            clusters.take_turns(measure).await;
        }
        rows.extend(case_rows(&clusters, case).into_iter().map(|row| row.with_param("nodes", nodes)));
    }
    rows
}

fn case_rows(clusters: &Comparison<MeteredCluster>, case: Case) -> Vec<Row> {
    let mut rows = Vec::new();
    let mut add = |name, unit, better, figure: fn(&Cost) -> f64| {
        rows.extend(
            clusters.rows(&Metric::new(name, unit, better), |cluster| Some(figure(&cluster.last_cost))),
        );
    };
    add("real-cost/bytes", "B/agent-s", BetterDirection::Less, |cost| cost.bytes_per_agent_second);
    add("real-cost/cpu", "µs/agent-s", BetterDirection::Less, |cost| cost.cpu_micros_per_agent_second);
    if case.rate >= HIGH_RATE {
        add("real-cost/accepted", "writes/s", BetterDirection::More, |cost| cost.accepted_rate);
        add("real-cost/catch-up", "ms", BetterDirection::Less, |cost| as_millis_f64(cost.catch_up));
    }
    rows.into_iter()
        .map(|row| row.with_param("rate", case.rate).with_param("writers", case.writers))
        .collect()
}

impl MeteredCluster {
    async fn start(program: &Path, nodes: usize) -> Result<Self> {
        let agents = AgentCluster::start(program, "bench", nodes, &AgentOptions::default())?;
        let mut status_connections = Vec::new();
        for agent in agents.agents() {
            status_connections.push(HttpConnection::connect(agent.api).await?);
        }
        Ok(Self { agents, status_connections, next_number: 0, last_cost: Cost::default() })
    }

    /// Runs `case` for `seconds`, waits until the agents agree, and stores the result in `last_cost`.
    async fn measure(&mut self, case: Case, seconds: u32) -> Result<()> {
        let nodes = self.agents.agents().len();
        let mut writers: Vec<Box<dyn Writer>> = Vec::new();
        for agent in self.agents.agents()[..case.writers].iter().cycle().take(nodes) {
            writers.push(Box::new(HttpConnection::connect(agent.api).await?));
        }
        let numbers = self.next_number..self.next_number + case.rate * seconds;
        self.next_number = numbers.end;

        // The CPU time is read between the status requests, so that it does not include them.
        let bytes_before = self.bytes_sent().await?;
        let cpu_before = self.agents.cpu_time()?;
        let started_at = Instant::now();
        let accepted = if case.rate == 0 {
            sleep(Duration::from_secs(seconds.into())).await;
            0
        } else {
            write_on_schedule(writers, numbers, Schedule::steady(case.rate)).await?.len()
        };
        let ended_at = Instant::now();
        let cpu = self.agents.cpu_time()?.checked_sub(cpu_before).context("a busy thread has exited")?;
        let bytes = self.bytes_sent().await? - bytes_before;

        poll_until("the agents to agree", async || {
            Ok(self.statuses().await?.windows(2).all(|pair| pair[0].digest == pair[1].digest))
        })
        .await?;
        let elapsed = (ended_at - started_at).as_secs_f64();
        let agent_seconds = nodes as f64 * elapsed;
        self.last_cost = Cost {
            bytes_per_agent_second: bytes as f64 / agent_seconds,
            cpu_micros_per_agent_second: as_micros_f64(cpu) / agent_seconds,
            accepted_rate: accepted as f64 / elapsed,
            catch_up: ended_at.elapsed(),
        };
        Ok(())
    }

    async fn bytes_sent(&mut self) -> Result<u64> {
        let statuses = self.statuses().await?;
        Ok(statuses.iter().map(|status| status.sent.datagram_bytes + status.sent.stream_bytes).sum())
    }

    async fn statuses(&mut self) -> Result<Vec<Status>> {
        let mut statuses = Vec::new();
        for connection in &mut self.status_connections {
            let status = wait_for("an agent's status", connection.get_json("/v1/status")).await?;
            statuses.push(serde_json::from_value(status)?);
        }
        Ok(statuses)
    }
}
