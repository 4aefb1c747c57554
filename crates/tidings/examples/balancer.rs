//! A client that balances its requests over the live instances of a service, and carries on when one of them
//! crashes. All nodes run in this process, on loopback.
//!
//!     cargo run -p tidings --example balancer

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use tidings::services::{BalancingStrategy, Registration};
use tidings::{Builder, Error, Node};

fn node_builder(name: &str, seeds: &[String]) -> Builder {
    let interval = Duration::from_millis(100);
    Node::builder(name).listen(([127, 0, 0, 1], 0)).seeds(seeds).interval(interval)
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    // The client knows only the service's name.
    let client = node_builder("client", &[]).start().await?;
    let balancer = client.balancer("web", BalancingStrategy::RoundRobin).await?;

    // Each node registers the port on which a real server would listen.
    let seeds = [client.address().to_string()];
    let mut servers = Vec::new();
    for port in [8081, 8082, 8083] {
        let server =
            node_builder(&format!("web-{port}"), &seeds).try_register("web", "1", Registration::new(port))?;
        servers.push(server.start().await?);
    }
    let mut watcher = client.live_nodes().await?;
    watcher.wait_for(|nodes| nodes.len() == 4).await?;

    let mut request_counts = BTreeMap::<SocketAddr, u32>::new();
    while request_counts.len() < 3 || request_counts.values().sum::<u32>() < 9 {
        if let Some(instance) = balancer.pick().await? {
            *request_counts.entry(instance.address).or_default() += 1;
            // A real client would send its request here. The request counts as finished when `instance` is
            // dropped.
        }
    }
    println!("requests per instance: {request_counts:?}");

    let crashed = servers.remove(0);
    println!("{} crashes", crashed.name());
    crashed.stop().await;
    watcher.wait_for(|nodes| nodes.len() == 3).await?;
    let mut request_counts = BTreeMap::<SocketAddr, u32>::new();
    for _ in 0..8 {
        let instance = balancer.pick().await?.expect("two instances are live");
        *request_counts.entry(instance.address).or_default() += 1;
    }
    println!("requests per instance: {request_counts:?}");
    Ok(())
}
