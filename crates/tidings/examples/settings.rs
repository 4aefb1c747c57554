//! Remote configuration: an operator asks each node to change a setting, and each node validates the request
//! itself. All nodes run in this process, on loopback.
//!
//!     cargo run -p tidings --example settings

use std::time::Duration;

use tidings::requests::{IncomingRequest, Request, RequestOutcome};
use tidings::{Builder, Error, Node};

fn node_builder(name: &str, seeds: &[String]) -> Builder {
    let interval = Duration::from_millis(100);
    Node::builder(name).listen(([127, 0, 0, 1], 0)).seeds(seeds).interval(interval)
}

/// Grants only requests that set the number of workers to a value from 1 to 64.
fn validate_request(incoming: &IncomingRequest) -> Result<(), String> {
    let Request { key, value, .. } = &incoming.request;
    let worker_count = value.as_ref().and_then(|value| value.as_str()?.parse::<u32>().ok());
    match worker_count {
        _ if *key != "config/workers" => Err(format!("{key} is not a setting")),
        Some(1..=64) => Ok(()),
        _ => Err("use a number from 1 to 64".to_owned()),
    }
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let operator = node_builder("operator", &[]).start().await?;
    let seeds = [operator.address().to_string()];
    let mut nodes = Vec::new();
    for name in ["api-1", "api-2"] {
        nodes.push(node_builder(name, &seeds).decide_requests(validate_request).start().await?);
    }
    let mut watcher = operator.live_nodes().await?;
    let live_nodes = watcher.wait_for(|nodes| nodes.len() == 3).await?;

    for node in live_nodes.iter().filter(|node| node.name != *operator.name()) {
        for value in ["8", "1000"] {
            let outcome = operator.request_set(&node.name, "config/workers", value).await?;
            let summary = match &outcome {
                RequestOutcome::Applied((_, version)) => {
                    format!("{value} workers, version {version}")
                }
                RequestOutcome::Refused(reason) => format!("refused {value}: {reason}"),
                RequestOutcome::NotAllowed | RequestOutcome::Absent | RequestOutcome::Conflict(_) => {
                    format!("{outcome:?}")
                }
            };
            println!("{}: {summary}", node.name);
        }
    }

    // Two compare-and-swap requests expect the same revision, so the second one gets a conflict.
    let record = operator.get("api-1", "config/workers").await?.expect("it was set just now");
    for value in ["16", "32"] {
        let request = Request::set("config/workers", value)?.expecting(record.revision());
        let outcome = operator.request_change("api-1", request, Duration::from_secs(5)).await?;
        println!(
            "api-1: {value} instead of {}: {}",
            record.value,
            matches!(outcome, RequestOutcome::Applied(_))
        );
    }
    Ok(())
}
