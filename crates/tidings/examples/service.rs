//! Servers that register a service, and discover each other by its name. All nodes run in this process, on
//! loopback.
//!
//!     cargo run -p tidings --example service

use std::error::Error;
use std::time::Duration;

use tidings::Node;
use tidings::services::Registration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

/// Starts a server that greets its clients, and a node that registers the server.
async fn start_greeter(name: &str, seeds: &[String]) -> Result<Node, Box<dyn Error>> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let registration = Registration::new(listener.local_addr()?.port()).with_tag("version", "2");
    let greeting = format!("hello from {name}");
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            // The client may have disconnected.
            let _ = client.write_all(greeting.as_bytes()).await;
        }
    });
    let node = Node::builder(name)
        .listen(([127, 0, 0, 1], 0)) // In production, use an address that the other machines can reach.
        .seeds(seeds)
        .interval(Duration::from_millis(100))
        .register("greeter", "1", registration)
        .start()
        .await?;
    Ok(node)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let ann = start_greeter("ann", &[]).await?;
    let seeds = [ann.address().to_string()];
    let bob = start_greeter("bob", &seeds).await?;
    let _cyd = start_greeter("cyd", &seeds).await?;

    let mut greeters = ann.live_service("greeter").await?;
    for instance in &*greeters.wait_for(|instances| instances.len() == 3).await? {
        let mut greeting = String::new();
        TcpStream::connect(instance.address).await?.read_to_string(&mut greeting).await?;
        println!("{greeting}");
    }

    // A server that leaves disappears from the list at once. One that crashes does so after a few intervals.
    bob.leave().await?;
    let remaining = greeters.wait_for(|instances| instances.len() == 2).await?;
    println!("still live: {} and {}", remaining[0].node, remaining[1].node);
    Ok(())
}
