//! Indexers that each publish the list of tasks that they run, and a control plane that follows the tasks of the
//! whole cluster. All nodes run in this process, on loopback.
//!
//!     cargo run -p tidings --example tasks

use tidings::membership::{LiveKey, LiveKeys};
use tidings::{Error, Node};

const TASK_PREFIX: &str = "task/";

async fn start_node(name: &str, seed: Option<&Node>) -> Result<Node, Error> {
    let node = Node::builder(name)
        .listen(([127, 0, 0, 1], 0))
        .seeds(seed.map(|seed| seed.address().to_string()))
        // Indexing keeps the application's runtime busy, which must not make the node look dead.
        .dedicated_thread(true)
        .start()
        .await?;
    node.joined().await?;
    Ok(node)
}

/// Publishes all tasks of `indexer`, each as its ID and its state. Only the difference is gossiped.
async fn publish_tasks(indexer: &Node, tasks: &[(&str, &str)]) -> Result<(), Error> {
    let pairs = tasks.iter().map(|(id, state)| (format!("{TASK_PREFIX}{id}"), *state));
    indexer.replace_prefix(TASK_PREFIX, pairs).await?;
    Ok(())
}

/// Waits for the next change to the cluster's tasks, and prints it. A real control plane does this in a loop.
async fn print_next_change(tasks: &mut LiveKeys) -> Result<(), Error> {
    let diff = tasks.next().await.ok_or(Error::Stopped)?;
    for (verb, keys) in [("added", diff.added), ("changed", diff.changed), ("removed", diff.removed)] {
        for LiveKey { node, key, value, .. } in keys {
            println!("{verb} {key} on {node}: {value}");
        }
    }
    println!("tasks in the cluster: {}", tasks.iter().count());
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let control_plane = start_node("control-plane", None).await?;
    let first_indexer = start_node("indexer-1", Some(&control_plane)).await?;
    let second_indexer = start_node("indexer-2", Some(&control_plane)).await?;
    let mut tasks = control_plane.live_keys(TASK_PREFIX).await?;
    print_next_change(&mut tasks).await?;

    publish_tasks(&first_indexer, &[("logs", "running"), ("traces", "starting")]).await?;
    print_next_change(&mut tasks).await?;

    // The first list has not changed, so the control plane sees only the second.
    publish_tasks(&first_indexer, &[("logs", "running"), ("traces", "starting")]).await?;
    publish_tasks(&second_indexer, &[("metrics", "running")]).await?;
    print_next_change(&mut tasks).await?;

    publish_tasks(&first_indexer, &[("traces", "running")]).await?;
    print_next_change(&mut tasks).await?;

    // The tasks of a crashed indexer leave the view.
    second_indexer.stop().await;
    print_next_change(&mut tasks).await
}
