//! A cache that is sharded over several servers. All clients agree on the server for each key, by rendezvous
//! hashing. All nodes run in this process, on loopback.
//!
//!     cargo run -p tidings --example cache

use std::collections::HashSet;
use std::error::Error;
use std::time::Duration;

use tidings::Node;
use tidings::routing::Ring;
use tidings::services::{LiveService, Registration};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

/// Starts a server that computes each key's value once and caches it, and a node that registers the server.
async fn start_cache_server(name: &str, seeds: &[String]) -> Result<Node, Box<dyn Error>> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let registration = Registration::new(listener.local_addr()?.port());
    let own_name = name.to_owned();
    tokio::spawn(async move {
        let mut cached_keys = HashSet::new();
        while let Ok((mut client, _)) = listener.accept().await {
            let mut key = String::new();
            if client.read_to_string(&mut key).await.is_ok() {
                let cache_status = if cached_keys.insert(key) { "computed" } else { "found" };
                // The client may have disconnected.
                let _ = client.write_all(format!("{cache_status} by {own_name}").as_bytes()).await;
            }
        }
    });
    let builder = Node::builder(name).listen(([127, 0, 0, 1], 0)).seeds(seeds);
    let builder = builder.interval(Duration::from_millis(100)).register("cache", "1", registration);
    Ok(builder.start().await?)
}

/// Fetches the value of `key` from the server that the ring assigns the key to.
async fn fetch_value(caches: &LiveService, key: &str) -> Result<String, Box<dyn Error>> {
    // A busy client would keep the ring until `caches.changed()` returns.
    let ring = Ring::from_instances(&*caches.instances());
    let owner = *ring.owners(key, 1).first().ok_or("no cache is live")?;
    let mut server = TcpStream::connect(owner.address).await?;
    server.write_all(key.as_bytes()).await?;
    server.shutdown().await?;
    let mut value = String::new();
    server.read_to_string(&mut value).await?;
    Ok(value)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let first = start_cache_server("cache-1", &[]).await?;
    let seeds = [first.address().to_string()];
    let _second = start_cache_server("cache-2", &seeds).await?;
    let third = start_cache_server("cache-3", &seeds).await?;
    let mut caches = first.live_service("cache").await?;
    caches.wait_for(|instances| instances.len() == 3).await?;
    for key in ["red", "green", "blue", "red", "green", "blue"] {
        println!("{key}: {}", fetch_value(&caches, key).await?);
    }
    // Only the keys of the departing server move to other servers.
    third.leave().await?;
    caches.wait_for(|instances| instances.len() == 2).await?;
    for key in ["red", "green", "blue"] {
        println!("{key}: {}", fetch_value(&caches, key).await?);
    }
    Ok(())
}
