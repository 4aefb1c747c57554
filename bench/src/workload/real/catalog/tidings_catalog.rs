//! Runs the `real-catalog` workload on Tidings agents.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use serde_json::json;
use tokio::time::sleep;

use super::{
    CHANGES, Figures, INSTANCES_PER_SERVICE, OWNERS, PROPAGATION_TIME, instance_ip, mean_cpu_millis,
};
use crate::process_usage::ProcessUsage;
use crate::real_systems::http_client::HttpConnection;
use crate::real_systems::poll_until;
use crate::tidings_nodes::agent_processes::{AgentCluster, AgentOptions};

const CLUSTER_NAME: &str = "bench";
/// The number of clients that wait on services that do not change.
const WAITERS: usize = 400;
/// The number of services over which the memory of a balancer is averaged.
const FIRST_PICKS: usize = 8;

/// The connections of one run.
struct Clients {
    owner: HttpConnection,
    native: HttpConnection,
    consul: HttpConnection,
    /// The version tag that the changing instance has now.
    version: u32,
}

/// Registers `services`, and measures a new agent in each of `runs`.
pub(super) async fn measure(program: &Path, services: usize, runs: usize) -> Result<Vec<Figures>> {
    let mut cluster = AgentCluster::start(program, CLUSTER_NAME, OWNERS, &AgentOptions::default())?;
    try_join_all(cluster.agents().iter().enumerate().map(async |(index, agent)| {
        let mut owner = HttpConnection::connect(agent.api).await?;
        for service in (index..services).step_by(OWNERS) {
            for instance in 0..INSTANCES_PER_SERVICE {
                register(&mut owner, service, instance, 0).await?;
            }
        }
        anyhow::Ok(())
    }))
    .await?;
    let mut results = Vec::new();
    for _ in 0..runs {
        results.push(measure_new_agent(&mut cluster, program, services).await?);
    }
    Ok(results)
}

async fn register(owner: &mut HttpConnection, service: usize, instance: usize, version: u32) -> Result<()> {
    let path = format!("/v1/services/service-{service}/instance-{instance}");
    let address = format!("{}:8080", instance_ip(service, instance));
    let tags = json!({"environment": "production", "team": "payments", "version": version.to_string()});
    let body = json!({"address": address, "tags": tags}).to_string();
    owner.request("PUT", &path, body.as_bytes()).await?.success()?;
    Ok(())
}

async fn measure_new_agent(cluster: &mut AgentCluster, program: &Path, services: usize) -> Result<Figures> {
    let options = AgentOptions { flags: &["--consul", "127.0.0.1:0"], ..AgentOptions::default() };
    let victim = cluster.add_agent(program, CLUSTER_NAME, &AgentOptions::default())?;
    let server = cluster.add_agent(program, CLUSTER_NAME, &options)?;
    let usage = cluster.usage(server);
    let api = cluster.agents()[server].api;
    // An agent closes the connection after it has refused a request.
    poll_until("readiness", async || {
        Ok(HttpConnection::connect(api).await?.request("GET", "/readyz", b"").await?.status == 200)
    })
    .await?;
    let mut clients = Clients {
        owner: HttpConnection::connect(cluster.agents()[0].api).await?,
        native: HttpConnection::connect(api).await?,
        consul: HttpConnection::connect(cluster.agents()[server].consul.context("no Consul API")?).await?,
        version: 0,
    };
    clients.look_up(1).await?;
    let mut figures = Figures { first_memory: usage.private_mib()?, ..Figures::default() };

    figures.change = clients.measure_change(&usage).await?;
    let mut waiters = Vec::new();
    for service in (1..services).take(WAITERS) {
        let mut waiter = HttpConnection::connect(api).await?;
        waiter.start_long_poll(&format!("/v1/services/service-{service}")).await?;
        waiters.push(waiter);
    }
    figures.change_with_waiters = Some(clients.measure_change(&usage).await?);
    ensure!(waiters.iter().all(HttpConnection::is_waiting), "a long-poll has ended");
    drop(waiters);
    figures.change_and_list = clients.measure_change_and_list(&usage).await?;

    let check_path = format!("/v1/health/node/{}", cluster.agents()[victim].name);
    let crash = async || {
        cluster.kill(victim)?;
        // The crash watch needs two of these periods, unless the machine is busy.
        sleep(4 * PROPAGATION_TIME).await;
        poll_until("the crash", async || {
            Ok(clients.consul.get_json(&check_path).await?[0]["Status"] == "critical")
        })
        .await?;
        clients.look_up(1).await
    };
    figures.crash = mean_cpu_millis(&usage, 1, crash).await?;

    let memory_before_picks = usage.private_mib()?;
    for service in 0..services {
        clients.native.get_json(&format!("/v1/services/service-{service}/pick")).await?;
        if service + 1 == FIRST_PICKS {
            let memory_per_pick = (usage.private_mib()? - memory_before_picks).max(0.0) / FIRST_PICKS as f64;
            figures.memory_per_pick = Some(memory_per_pick);
            // An earlier release that copies the catalog for each balancer would exhaust the machine's memory.
            if memory_per_pick > 1.0 {
                break;
            }
        }
    }
    for service in 0..services {
        clients.look_up(service).await?;
    }
    figures.final_memory = usage.private_mib()?;
    cluster.kill(server)?;
    Ok(figures)
}

impl Clients {
    /// Looks up a service on both APIs.
    async fn look_up(&mut self, service: usize) -> Result<()> {
        let native = self.native.get_json(&format!("/v1/services/service-{service}")).await?;
        let consul = self.consul.get_json(&format!("/v1/health/service/service-{service}")).await?;
        for instances in [native, consul] {
            ensure!(
                instances.as_array().map(Vec::len) == Some(INSTANCES_PER_SERVICE),
                "instances are missing"
            );
        }
        Ok(())
    }

    /// Gives one instance of the first service another tag.
    async fn change(&mut self) -> Result<()> {
        self.version += 1;
        register(&mut self.owner, 0, 0, self.version).await?;
        sleep(PROPAGATION_TIME).await;
        Ok(())
    }

    async fn measure_change(&mut self, server: &ProcessUsage) -> Result<f64> {
        let step = async || {
            self.change().await?;
            self.look_up(1).await
        };
        let millis = mean_cpu_millis(server, CHANGES, step).await?;
        let expected_version = self.version.to_string();
        poll_until("the last change", async || {
            let instances = self.native.get_json("/v1/services/service-0").await?;
            Ok(instances[0]["tags"]["version"] == expected_version)
        })
        .await?;
        Ok(millis)
    }

    async fn measure_change_and_list(&mut self, server: &ProcessUsage) -> Result<f64> {
        self.consul.get_json("/v1/catalog/services").await?;
        let step = async || {
            self.change().await?;
            self.consul.request("GET", "/v1/catalog/services", b"").await?.success().map(drop)
        };
        mean_cpu_millis(server, CHANGES, step).await
    }
}
