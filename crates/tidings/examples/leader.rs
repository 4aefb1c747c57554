//! Workers of which one leads at a time: the one that has the lease. If it crashes, another one leads once the lease has
//! run out. All of it runs in this process, in a network in memory, where a minute takes no time.
//!
//!     cargo run --example leader

use std::time::Duration;

use tidings::{ABSENT_REVISION, Error, Lifetime, Network, Node, Request, RequestOutcome};
use tokio::time::{Instant, sleep, timeout_at};

/// The node that has the lease among its keys. Give it a `data_dir`, so that leases outlive its restarts.
const KEEPER: &str = "keeper";
/// How long a lease holds. A leader that crashed is replaced after this time.
const LEASE: Duration = Duration::from_secs(15);

/// Leads whenever no other worker does, until the node stops.
async fn work(node: Node) -> Result<(), Error> {
    let mut lease = ABSENT_REVISION;
    loop {
        let asked = Instant::now();
        // It is granted if the key still shows this worker's lease, or nothing.
        let request = Request::set("lease/leader", node.name().as_str())?;
        let request = request.with_lifetime(Lifetime::ttl(LEASE)).expecting(lease);
        match node.request_change(KEEPER, request, LEASE / 3).await {
            Ok(RequestOutcome::Applied(write)) => {
                lease = write;
                // The lease holds for longer than this. So no two workers lead at a time, whatever becomes of messages.
                let _ = timeout_at(asked + LEASE / 3, lead(&node)).await;
            }
            Err(Error::Stopped) => return Err(Error::Stopped),
            // Another worker leads, or the keeper does not answer.
            Ok(_) | Err(_) => {
                lease = ABSENT_REVISION;
                sleep(LEASE / 3).await;
            }
        }
    }
}

/// What only one worker may do at a time. It ends or goes on where it was, since it is interrupted.
async fn lead(node: &Node) {
    println!("{} leads", node.name());
    std::future::pending::<()>().await;
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> Result<(), Error> {
    let network = Network::new();
    let keeper = Node::builder(KEEPER).network(&network).allow_requests(["lease/*"]).start().await?;
    let mut live = keeper.live_nodes().await?;
    let mut workers = Vec::new();
    for (number, name) in ["ann", "bob"].into_iter().enumerate() {
        let worker = Node::builder(name).network(&network).seeds([KEEPER]).start().await?;
        live.wait_for(|nodes| nodes.len() == number + 2).await?;
        tokio::spawn(work(worker.clone()));
        workers.push(worker);
        sleep(Duration::from_secs(6)).await;
    }
    println!("ann crashes");
    workers[0].stop().await;
    sleep(Duration::from_secs(30)).await;
    Ok(())
}
