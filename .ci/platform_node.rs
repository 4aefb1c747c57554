//! The library node that `.ci/platforms` builds for other targets, and runs beside two Linux agents.
//!
//!     platform-node DATA_DIR SEED    joins, writes its keys, and runs until it is killed
//!     platform-node DATA_DIR         rejoins through its saved peers, and leaves once `linux-2` has crashed

use std::time::Duration;

use tidings::{Builder, Error, Node};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [data_dir, seeds @ ..] = &args[..] else { panic!("usage: platform-node DATA_DIR [SEED]") };
    let node = builder(data_dir).seeds(seeds).start().await?;

    let second_node = builder(data_dir).start().await;
    assert!(matches!(second_node, Err(Error::DataDirInUse { .. })), "not locked: {second_node:?}");

    if seeds.is_empty() { after_restart(&node).await } else { first_run(&node).await }
}

fn builder(data_dir: &str) -> Builder {
    Node::builder("guest").listen(([127, 0, 0, 1], 0)).interval(Duration::from_millis(500)).data_dir(data_dir)
}

/// Copies a value that is too large for a datagram, so that it crosses the network in both directions.
async fn first_run(node: &Node) -> Result<(), Error> {
    let mut watcher = node.live_nodes().await?;
    watcher.wait_for(|nodes| nodes.get("linux-2").is_some_and(|peer| peer.get("large").is_some())).await?;
    let record = node.get("linux-2", "large").await?.expect("the key has arrived");
    node.set("large", record.value).await?;
    node.set("run", "first").await?;
    std::future::pending().await
}

async fn after_restart(node: &Node) -> Result<(), Error> {
    let record = node.get("guest", "run").await?.expect("the key survives a kill");
    assert_eq!(record.value.as_str(), Some("first"));

    let mut watcher = node.live_nodes().await?;
    watcher.wait_for(|nodes| nodes.len() == 3).await?;
    node.set("run", "second").await?;

    let live_nodes = watcher.wait_for(|nodes| nodes.get("linux-2").is_none()).await?;
    assert!(live_nodes.get("linux-1").is_some(), "a running agent was marked unreachable");
    node.leave().await
}
