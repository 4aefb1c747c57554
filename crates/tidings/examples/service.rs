//! Servers that register their service, and find each other by its name. All of them run in this process, on loopback.
//!
//!     cargo run --example service

use std::error::Error;
use std::time::Duration;

use tidings::{Node, Registration};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

/// A server that greets, and the node that tells the others of it.
async fn greeter(name: &str, seeds: &[String]) -> Result<Node, Box<dyn Error>> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let here = Registration::new(listener.local_addr()?.port()).with_tag("version", "2");
    let greeting = format!("hello from {name}");
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            // The client may have gone.
            let _ = client.write_all(greeting.as_bytes()).await;
        }
    });
    let node = Node::builder(name)
        .listen(([127, 0, 0, 1], 0)) // an address of this machine that the others reach
        .seeds(seeds)
        .interval(Duration::from_millis(100))
        .register("greeter", "1", here)
        .start()
        .await?;
    Ok(node)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let ann = greeter("ann", &[]).await?;
    let seeds = [ann.address().to_string()];
    let bob = greeter("bob", &seeds).await?;
    let _cyd = greeter("cyd", &seeds).await?;

    let mut greeters = ann.live_service("greeter").await?;
    for instance in &*greeters.wait_for(|all| all.len() == 3).await? {
        let mut greeting = String::new();
        TcpStream::connect(instance.address).await?.read_to_string(&mut greeting).await?;
        println!("{greeting}");
    }

    // Nobody asks a server that has left. One that crashes is gone after some intervals.
    bob.leave().await?;
    let left = greeters.wait_for(|all| all.len() == 2).await?;
    println!("still there: {} and {}", left[0].node, left[1].node);
    Ok(())
}
