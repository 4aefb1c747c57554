//! How to test a program under a network partition. The program elects a primary among five nodes, and no
//! partition may produce two.
//!
//!     cargo run -p tidings --example split
//!
//! In your own tests, replace the attribute on `main` with `#[tokio::test(start_paused = true)]`.

use std::time::Duration;

use tidings::membership::LiveNodes;
use tidings::testing::Network;
use tidings::{Error, Node};
use tokio::time::timeout;

const NODE_NAMES: [&str; 5] = ["ann", "bob", "cyd", "dan", "eve"];

/// Returns the primary: the first live node by name, provided that a majority is live. This is the logic
/// under test.
fn elect_primary(live_nodes: &LiveNodes) -> Option<&str> {
    let is_majority = live_nodes.len() > NODE_NAMES.len() / 2;
    if !is_majority {
        return None;
    }
    live_nodes.iter().next().map(|node| node.name.as_str())
}

/// Waits until each of `nodes` sees `expected` as the primary. The timeout can be generous, because the clock
/// is paused.
async fn wait_for_primary(nodes: &[Node], expected: Option<&str>) -> Result<(), Error> {
    for node in nodes {
        let mut watcher = node.live_nodes().await?;
        let agreement = watcher.wait_for(|live_nodes| elect_primary(live_nodes) == expected);
        timeout(Duration::from_secs(300), agreement).await.expect("it agrees within five minutes")?;
        println!("{}: {expected:?}", node.name());
    }
    Ok(())
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> Result<(), Error> {
    let network = Network::new();
    let mut nodes = Vec::new();
    for name in NODE_NAMES {
        nodes.push(Node::builder(name).network(&network).seeds(["ann"]).start().await?);
    }
    wait_for_primary(&nodes, Some("ann")).await?;

    network.cut(["ann", "bob"], ["cyd", "dan", "eve"]);
    wait_for_primary(&nodes[..2], None).await?;
    wait_for_primary(&nodes[2..], Some("cyd")).await?;

    network.heal();
    wait_for_primary(&nodes, Some("ann")).await
}
