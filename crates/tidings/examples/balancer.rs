//! A client that spreads its requests over the live instances of a service, and goes on when one of them dies. All of it
//! runs in this process, on loopback.
//!
//!     cargo run --example balancer

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use tidings::{BalancingStrategy, Builder, Error, Node, Registration};

fn node(name: &str, seeds: &[String]) -> Builder {
    let interval = Duration::from_millis(100);
    Node::builder(name).listen(([127, 0, 0, 1], 0)).seeds(seeds).interval(interval)
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    // The client knows the service by name alone.
    let client = node("client", &[]).start().await?;
    let balancer = client.balancer("web", BalancingStrategy::RoundRobin).await?;

    // Three servers. The port is that of a real server beside each node.
    let seeds = [client.address().to_string()];
    let mut servers = Vec::new();
    for port in [8081, 8082, 8083] {
        let server =
            node(&format!("web-{port}"), &seeds).try_register("web", "1", Registration::new(port))?;
        servers.push(server.start().await?);
    }
    let mut live = client.live_nodes().await?;
    live.wait_for(|nodes| nodes.len() == 4).await?;

    let mut asked = BTreeMap::<SocketAddr, u32>::new();
    while asked.len() < 3 || asked.values().sum::<u32>() < 9 {
        if let Some(instance) = balancer.pick().await? {
            *asked.entry(instance.address).or_default() += 1;
            // Here the request would be sent. It is over when `instance` is dropped.
        }
    }
    println!("asked: {asked:?}");

    let dead = servers.remove(0);
    println!("{} crashes", dead.name());
    dead.stop().await;
    live.wait_for(|nodes| nodes.len() == 3).await?;
    let mut asked = BTreeMap::<SocketAddr, u32>::new();
    for _ in 0..8 {
        let instance = balancer.pick().await?.expect("two instances are live");
        *asked.entry(instance.address).or_default() += 1;
    }
    println!("asked: {asked:?}");
    Ok(())
}
