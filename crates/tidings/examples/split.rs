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

/// Returns the primary: the first live candidate, provided that a majority of the candidates is live. Other
/// members of the cluster, such as agents, do not count. This is the logic under test.
fn elect_primary(live_nodes: &LiveNodes) -> Option<&str> {
    let live_names = live_nodes.iter().map(|node| node.name.as_str());
    let candidates: Vec<_> = live_names.filter(|name| NODE_NAMES.contains(name)).collect();
    let is_majority = candidates.len() > NODE_NAMES.len() / 2;
    is_majority.then(|| candidates[0])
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
    let _agent = Node::builder("agent").network(&network).seeds(["ann"]).start().await?;
    wait_for_primary(&nodes, Some("ann")).await?;

    network.cut(["agent", "ann", "bob"], ["cyd", "dan", "eve"]);
    wait_for_primary(&nodes[..2], None).await?;
    wait_for_primary(&nodes[2..], Some("cyd")).await?;

    network.heal();
    wait_for_primary(&nodes, Some("ann")).await
}
