//! A cache over several servers. Each key has its place on one of them, on which all clients agree. All of it runs in
//! this process, on loopback.
//!
//!     cargo run --example cache

use std::collections::HashSet;
use std::error::Error;
use std::time::Duration;

use tidings::{LiveService, Node, Registration, Ring};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

/// A server that works out the value of a key once, and then has it.
async fn cache(name: &str, seeds: &[String]) -> Result<Node, Box<dyn Error>> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let here = Registration::new(listener.local_addr()?.port());
    let own_name = name.to_owned();
    tokio::spawn(async move {
        let mut known = HashSet::new();
        while let Ok((mut client, _)) = listener.accept().await {
            let mut key = String::new();
            if client.read_to_string(&mut key).await.is_ok() {
                let how = if known.insert(key) { "worked out" } else { "found" };
                // The client may have gone.
                let _ = client.write_all(format!("{how} by {own_name}").as_bytes()).await;
            }
        }
    });
    let node = Node::builder(name).listen(([127, 0, 0, 1], 0)).seeds(seeds);
    let node = node.interval(Duration::from_millis(100)).register("cache", "1", here);
    Ok(node.start().await?)
}

/// Asks the server that has the place of `key`.
async fn get(caches: &LiveService, key: &str) -> Result<String, Box<dyn Error>> {
    // If you ask often, keep the ring until `caches.changed()` returns.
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
    let first = cache("cache-1", &[]).await?;
    let seeds = [first.address().to_string()];
    let _second = cache("cache-2", &seeds).await?;
    let third = cache("cache-3", &seeds).await?;
    let mut caches = first.live_service("cache").await?;
    caches.wait_for(|all| all.len() == 3).await?;
    for key in ["red", "green", "blue", "red", "green", "blue"] {
        println!("{key}: {}", get(&caches, key).await?);
    }
    // Only the keys of the one that leaves get another place.
    third.leave().await?;
    caches.wait_for(|all| all.len() == 2).await?;
    for key in ["red", "green", "blue"] {
        println!("{key}: {}", get(&caches, key).await?);
    }
    Ok(())
}
