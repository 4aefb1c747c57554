//! Leader election with a lease: the worker that holds the lease leads, and if it crashes, another takes over
//! when the lease expires. All nodes run in this process, on an in-memory network with a paused clock.
//!
//!     cargo run -p tidings --example leader

use std::time::Duration;

use tidings::requests::{ABSENT_REVISION, Request, RequestOutcome};
use tidings::testing::Network;
use tidings::{Error, Lifetime, Node};
use tokio::time::{Instant, sleep, timeout_at};

/// The node that stores the leadership lease as one of its keys. In production, give it a `data_dir` so that
/// the lease survives its restarts.
const LEASE_STORE_NODE: &str = "keeper";
/// How long a lease lasts. A crashed leader is replaced after this time.
const LEASE_TTL: Duration = Duration::from_secs(15);

/// Competes for the lease, and leads while holding it, until the node stops.
async fn compete_for_leadership(node: Node) -> Result<(), Error> {
    let mut lease_revision = ABSENT_REVISION;
    loop {
        let requested_at = Instant::now();
        // The compare-and-swap succeeds only if the key holds this worker's last lease, or does not exist.
        let request = Request::set("lease/leader", node.name().as_str())?;
        let request = request.with_lifetime(Lifetime::ttl(LEASE_TTL)).expecting(lease_revision);
        match node.request_change(LEASE_STORE_NODE, request, LEASE_TTL / 3).await {
            Ok(RequestOutcome::Applied(revision)) => {
                lease_revision = revision;
                // Stop well before the lease expires, so that two workers never lead at once, even if
                // messages are lost or delayed.
                let _ = timeout_at(requested_at + LEASE_TTL / 3, do_leader_work(&node)).await;
            }
            Err(Error::Stopped) => return Err(Error::Stopped),
            // Another worker holds the lease, or its owner did not respond.
            Ok(_) | Err(_) => {
                lease_revision = ABSENT_REVISION;
                sleep(LEASE_TTL / 3).await;
            }
        }
    }
}

/// Does the work that only one worker may do at a time. It must be cancel safe, because it is interrupted at
/// every lease renewal.
async fn do_leader_work(node: &Node) {
    println!("{} leads", node.name());
    std::future::pending::<()>().await;
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> Result<(), Error> {
    let network = Network::new();
    let lease_owner =
        Node::builder(LEASE_STORE_NODE).network(&network).allow_requests(["lease/*"]).start().await?;
    let mut watcher = lease_owner.live_nodes().await?;
    let mut workers = Vec::new();
    for (index, name) in ["ann", "bob"].into_iter().enumerate() {
        let worker = Node::builder(name).network(&network).seeds([LEASE_STORE_NODE]).start().await?;
        watcher.wait_for(|nodes| nodes.len() == index + 2).await?;
        tokio::spawn(compete_for_leadership(worker.clone()));
        workers.push(worker);
        sleep(Duration::from_secs(6)).await;
    }
    println!("ann crashes");
    workers[0].stop().await;
    sleep(Duration::from_secs(30)).await;
    Ok(())
}
