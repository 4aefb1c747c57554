//! An axum service whose instances share one rate limit (`server.rs`), and a tower client that balances its
//! requests over them (`client.rs`). This file restarts every instance under load, and then exceeds the
//! limit. All nodes run in this process, on loopback.
//!
//!     cargo run -p tidings --example axum_service

mod client;
mod server;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::{Request, header};
use tidings::services::BalancingStrategy;
use tidings::{Builder, Node};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tower::{BoxError, ServiceExt as _};

use crate::client::BalancedClient;
use crate::server::{SERVICE, Server};

const SERVER_NAMES: [&str; 3] = ["web-1", "web-2", "web-3"];
const LIMIT_PER_SECOND: f64 = 500.0;

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let mut cluster = Cluster::start(LIMIT_PER_SECOND).await?;

    println!("restarting every instance under load:");
    let outcomes = under_load(cluster.client.clone(), 2, cluster.rolling_restart()).await?;
    println!("{outcomes:#?}");

    println!("exceeding the limit of {LIMIT_PER_SECOND} requests a second, for two seconds:");
    let outcomes = under_load(cluster.client.clone(), 80, async {
        sleep(Duration::from_secs(2)).await;
        Ok(())
    });
    println!("{:#?}", outcomes.await?);
    Ok(())
}

/// Three servers and a client, each with its own node.
struct Cluster {
    client_node: Node,
    client: BalancedClient,
    servers: Vec<Server>,
    per_second: f64,
}

impl Cluster {
    async fn start(per_second: f64) -> Result<Self, BoxError> {
        let client_node = node_builder("client").start().await?;
        let client = client::new(client_node.balancer(SERVICE, BalancingStrategy::default()).await?);
        let mut cluster = Self { client_node, client, servers: Vec::new(), per_second };
        for name in SERVER_NAMES {
            cluster.add_server(name).await?;
        }
        Ok(cluster)
    }

    /// Starts a server, and waits until the client has discovered it.
    async fn add_server(&mut self, name: &str) -> Result<(), BoxError> {
        let node = node_builder(name).seeds([self.client_node.address().to_string()]).start().await?;
        self.servers.push(Server::start(node, self.per_second).await?);
        let mut service = self.client_node.live_service(SERVICE).await?;
        service.wait_for(|instances| instances.iter().any(|instance| instance.node.as_str() == name)).await?;
        Ok(())
    }

    async fn rolling_restart(&mut self) -> Result<(), BoxError> {
        for server in std::mem::take(&mut self.servers) {
            let name = server.node.name().to_string();
            server.shutdown().await?;
            self.add_server(&name).await?;
        }
        Ok(())
    }
}

fn node_builder(name: &str) -> Builder {
    // In production, use an address that the other machines can reach.
    Node::builder(name).listen(([127, 0, 0, 1], 0))
}

/// Sends requests from `concurrency` tasks until `work` is done, and counts how often each outcome occurs.
async fn under_load(
    client: BalancedClient,
    concurrency: usize,
    work: impl Future<Output = Result<(), BoxError>>,
) -> Result<BTreeMap<String, usize>, BoxError> {
    let done = Arc::new(AtomicBool::new(false));
    let mut tasks = JoinSet::new();
    for _ in 0..concurrency {
        let client = client.clone();
        let done = Arc::clone(&done);
        tasks.spawn(async move {
            let mut outcomes = Vec::new();
            while !done.load(Relaxed) {
                outcomes.push(send_request(&client).await.unwrap_or_else(|error| format!("failed: {error}")));
            }
            outcomes
        });
    }
    work.await?;
    done.store(true, Relaxed);

    let mut counts = BTreeMap::new();
    for outcome in tasks.join_all().await.into_iter().flatten() {
        *counts.entry(outcome).or_default() += 1;
    }
    Ok(counts)
}

/// Sends one request, and describes the response.
async fn send_request(client: &BalancedClient) -> Result<String, BoxError> {
    let response = client.clone().oneshot(Request::get("/").body(Body::empty())?).await?;
    let status = response.status();
    if let Some(seconds) = response.headers().get(header::RETRY_AFTER) {
        return Ok(format!("{status}, Retry-After: {}", seconds.to_str()?));
    }
    let body = to_bytes(response.into_body(), 1024).await?;
    Ok(format!("{status} from {}", str::from_utf8(&body)?))
}
