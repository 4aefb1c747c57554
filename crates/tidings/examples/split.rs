//! A test of a program under a network split. The program chooses a primary among five nodes. No split may give it two.
//!
//!     cargo run --example split
//!
//! In your tests, replace the line above `main` by `#[tokio::test(start_paused = true)]`.

use std::time::Duration;

use tidings::{Error, LiveNodes, Network, Node};
use tokio::time::timeout;

const NAMES: [&str; 5] = ["ann", "bob", "cyd", "dan", "eve"];

/// The program: the first live node is the primary, if this node is on the side with most nodes.
fn primary(live: &LiveNodes) -> Option<&str> {
    let is_majority = live.len() > NAMES.len() / 2;
    live.iter().next().filter(|_| is_majority).map(|node| node.name.as_str())
}

/// Waits until each of `nodes` has this primary. Minutes take no time here, so be generous.
async fn agree(nodes: &[Node], expected: Option<&str>) -> Result<(), Error> {
    for node in nodes {
        let mut live = node.live_nodes().await?;
        let agrees = live.wait_for(|live| primary(live) == expected);
        timeout(Duration::from_secs(300), agrees).await.expect("it agrees within five minutes")?;
        println!("{}: {expected:?}", node.name());
    }
    Ok(())
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> Result<(), Error> {
    let network = Network::new();
    let mut nodes = Vec::new();
    for name in NAMES {
        nodes.push(Node::builder(name).network(&network).seeds(["ann"]).start().await?);
    }
    agree(&nodes, Some("ann")).await?;

    network.cut(["ann", "bob"], ["cyd", "dan", "eve"]);
    agree(&nodes[..2], None).await?;
    agree(&nodes[2..], Some("cyd")).await?;

    network.heal();
    agree(&nodes, Some("ann")).await
}
