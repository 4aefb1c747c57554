//! Runs the `real-catalog` workload on a Consul server.

use std::path::Path;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{
    CHANGES, Figures, INSTANCES_PER_SERVICE, OWNERS, PROPAGATION_TIME, instance_ip, mean_cpu_millis,
};
use crate::real_systems::consul::ConsulServer;
use crate::real_systems::http_client::HttpConnection;

/// The number of services that one transaction registers. Consul allows 64 operations in each.
const SERVICES_PER_TRANSACTION: usize = 6;

struct Client {
    connection: HttpConnection,
    /// The version tag that the changing instance has now.
    version: u32,
}

/// Registers `services`, and measures the server `runs` times. Only the first run measures the first memory.
pub(super) async fn measure(program: &Path, services: usize, runs: usize) -> Result<Vec<Figures>> {
    let server = ConsulServer::start(program).await?;
    let usage = server.usage();
    let mut client = Client { connection: HttpConnection::connect(server.address).await?, version: 0 };
    for owner in 0..OWNERS {
        client.register_node(&format!("owner-{owner}")).await?;
    }
    for batch in Vec::from_iter(0..services).chunks(SERVICES_PER_TRANSACTION) {
        let operations = batch.iter().flat_map(|&service| {
            (0..INSTANCES_PER_SERVICE).map(move |instance| set_instance(service, instance, 0))
        });
        client.put("/v1/txn", &operations.collect()).await?;
    }
    client.look_up(1).await?;
    let first_memory = usage.private_mib()?;

    let mut results = Vec::new();
    for _ in 0..runs {
        let mut figures = Figures { first_memory, ..Figures::default() };
        let change = async || {
            client.change().await?;
            client.look_up(1).await
        };
        figures.change = mean_cpu_millis(&usage, CHANGES, change).await?;
        let change_and_list = async || {
            client.change().await?;
            client.connection.request("GET", "/v1/catalog/services", b"").await?.success().map(drop)
        };
        figures.change_and_list = mean_cpu_millis(&usage, CHANGES, change_and_list).await?;
        client.register_node("empty").await?;
        let deregister = async || {
            client.put("/v1/catalog/deregister", &json!({"Node": "empty"})).await?;
            client.look_up(1).await
        };
        figures.crash = mean_cpu_millis(&usage, 1, deregister).await?;
        for service in 0..services {
            client.look_up(service).await?;
        }
        figures.final_memory = usage.private_mib()?;
        results.push(figures);
    }
    Ok(results)
}

/// Returns the operation of a transaction that registers one instance.
fn set_instance(service: usize, instance: usize, version: u32) -> Value {
    let definition = json!({
        "ID": format!("service-{service}:instance-{instance}"),
        "Service": format!("service-{service}"),
        "Address": instance_ip(service, instance),
        "Port": 8080,
        "Tags": ["environment=production", "team=payments", format!("version={version}")],
    });
    json!({"Service": {"Verb": "set", "Node": format!("owner-{}", service % OWNERS), "Service": definition}})
}

impl Client {
    async fn put(&mut self, path: &str, body: &Value) -> Result<()> {
        self.connection.request("PUT", path, body.to_string().as_bytes()).await?.success().map(drop)
    }

    async fn register_node(&mut self, name: &str) -> Result<()> {
        self.put("/v1/catalog/register", &json!({"Node": name, "Address": "127.0.0.1"})).await
    }

    async fn look_up(&mut self, service: usize) -> Result<()> {
        let instances = self.connection.get_json(&format!("/v1/health/service/service-{service}")).await?;
        ensure!(instances.as_array().map(Vec::len) == Some(INSTANCES_PER_SERVICE), "instances are missing");
        Ok(())
    }

    async fn change(&mut self) -> Result<()> {
        self.version += 1;
        self.put("/v1/txn", &json!([set_instance(0, 0, self.version)])).await?;
        sleep(PROPAGATION_TIME).await;
        Ok(())
    }
}
