//! Settings for many nodes: an operator asks each of them to change one, and each decides for itself. All of it runs in
//! this process, on loopback.
//!
//!     cargo run --example settings

use std::time::Duration;

use tidings::{Builder, Error, IncomingRequest, Node, Request, RequestOutcome};

fn node(name: &str, seeds: &[String]) -> Builder {
    let interval = Duration::from_millis(100);
    Node::builder(name).listen(([127, 0, 0, 1], 0)).seeds(seeds).interval(interval)
}

/// What a node lets others set: how many requests it serves at a time.
fn decide(question: &IncomingRequest) -> Result<(), String> {
    let Request { key, value, .. } = &question.request;
    let number = value.as_ref().and_then(|value| value.as_str()?.parse::<u32>().ok());
    match number {
        _ if *key != "config/workers" => Err(format!("{key} is no setting")),
        Some(1..=64) => Ok(()),
        _ => Err("give a number from 1 to 64".to_owned()),
    }
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let operator = node("operator", &[]).start().await?;
    let seeds = [operator.address().to_string()];
    let mut nodes = Vec::new();
    for name in ["api-1", "api-2"] {
        nodes.push(node(name, &seeds).decide_requests(decide).start().await?);
    }
    let mut live = operator.live_nodes().await?;
    let live = live.wait_for(|nodes| nodes.len() == 3).await?;

    for node in live.iter().filter(|node| node.name != *operator.name()) {
        for text in ["8", "1000"] {
            let outcome = operator.request_set(&node.name, "config/workers", text).await?;
            let said = match &outcome {
                RequestOutcome::Applied((_, version)) => {
                    format!("{text} workers, version {version}")
                }
                RequestOutcome::Refused(why) => format!("not {text}: {why}"),
                RequestOutcome::NotAllowed | RequestOutcome::Absent | RequestOutcome::Conflict(_) => {
                    format!("{outcome:?}")
                }
            };
            println!("{}: {said}", node.name);
        }
    }

    // Of two who change a setting at the same time, one is told that the other was faster.
    let found = operator.get("api-1", "config/workers").await?.expect("it was set just now");
    for text in ["16", "32"] {
        let request = Request::set("config/workers", text)?.expecting(found.revision());
        let outcome = operator.request_change("api-1", request, Duration::from_secs(5)).await?;
        println!(
            "api-1: {text} instead of {}: {}",
            found.value,
            matches!(outcome, RequestOutcome::Applied(_))
        );
    }
    Ok(())
}
