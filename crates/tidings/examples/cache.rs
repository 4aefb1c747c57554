//! A cache that is sharded over several servers. All clients agree on the server for each key, by rendezvous
//! hashing. All nodes run in this process, on loopback.
//!
//!     cargo run -p tidings --example cache

use std::collections::HashSet;
use std::error::Error;
use std::net::SocketAddr;
use std::time::Duration;

use tidings::Node;
use tidings::services::{Label, Registration, Services};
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

/// Returns the server that the ring assigns `key` to. A node that is cut off keeps its last mapping.
async fn find_server(services: &mut Services, key: &str) -> Result<SocketAddr, Box<dyn Error>> {
    // A busy client would keep the ring until `services.changed()` returns.
    let ring = services.directory().await?.ring(&Label::new("cache")?, |_| true)?;
    Ok(ring.owners(key, 1).first().ok_or("no cache is live")?.address)
}

/// Fetches the value of `key` from its server.
async fn fetch_value(services: &mut Services, key: &str) -> Result<String, Box<dyn Error>> {
    let mut server = TcpStream::connect(find_server(services, key).await?).await?;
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
    let mut services = first.services().await?;
    let mut caches = first.live_service("cache").await?;
    caches.wait_for(|instances| instances.len() == 3).await?;
    for key in ["red", "green", "blue", "red", "green", "blue"] {
        println!("{key}: {}", fetch_value(&mut services, key).await?);
    }
    // Only the keys of the departing server move to other servers.
    third.leave().await?;
    caches.wait_for(|instances| instances.len() == 2).await?;
    for key in ["red", "green", "blue"] {
        println!("{key}: {}", fetch_value(&mut services, key).await?);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use tidings::testing::Network;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn server_that_is_cut_off_keeps_its_mapping() {
        let network = Network::new();
        let mut nodes = Vec::new();
        for name in ["a", "b", "c"] {
            let builder = Node::builder(name).network(&network).seeds(["a"]);
            nodes.push(builder.register("cache", "1", Registration::new(80)).start().await.unwrap());
        }
        let mut services = nodes[0].services().await.unwrap();
        for _ in 0..2 {
            tokio::time::sleep(Duration::from_secs(30)).await;
            let mut servers = HashSet::new();
            for key in 0..50 {
                servers.insert(find_server(&mut services, &key.to_string()).await.unwrap());
            }
            assert_eq!(servers.len(), 3);
            network.cut(["a"], ["b", "c"]);
        }
    }
}
