//! The command `trace`: when each node had a write, and by which way.

use std::time::Duration;

use clap::Args;
use tidings::Way;
use tidings_api::failure::Failure;
use tidings_api::text::{count, visible};
use tidings_api::trace::{ExpectedBody, TraceBody, TracedNode, word};

use crate::client::{To, escape};
use crate::commands::{PATIENCE, client, patience, read_stdin};
use crate::output::{self, Column};

/// What to write, and how long to wait.
#[derive(Debug, Args)]
pub struct TraceArgs {
    /// The key; it is written at the agent's node
    key: String,
    /// The value; `-` reads bytes from stdin. Without it, the key keeps its value, or gets the present time
    #[arg(allow_negative_numbers = true)]
    value: Option<String>,
    /// How long to wait for the answers of the nodes
    #[arg(long, value_parser = patience, default_value = "5s")]
    wait: Duration,
    #[command(flatten)]
    to: To,
}

/// Up to so many nodes, all are listed.
const FEW: usize = 30;
/// How many are listed of more.
const LAST: usize = 10;

/// `tidings trace`.
pub fn run(args: TraceArgs) -> Result<(), Failure> {
    let TraceArgs { key, value, wait, to } = args;
    let (content, again) = match value {
        Some(value) if value == "-" => (read_stdin()?, ""),
        Some(value) => (value.into_bytes(), ""),
        None => (Vec::new(), "&again=true"),
    };
    let wait_text = humantime::format_duration(wait).to_string();
    let path = format!("/v1/trace/{}?wait={}{again}", escape(&key), escape(&wait_text));
    let client = client(&to)?.with_patience(PATIENCE.saturating_add(wait));
    let body = client.post_bytes(&path, &content)?;
    output::one(to.print.output, &body, |trace| Ok(table(&trace)))
}

fn table(trace: &TraceBody) -> String {
    let columns = [Column::Left("NODE"), Column::Right("AFTER"), Column::Left("BY"), Column::Right("COPIES")];
    let answered: Vec<_> = trace.nodes.iter().filter(|node| node.state == "answered").collect();
    let left_out = if answered.len() > FEW { answered.len() - LAST } else { 0 };
    let row = |node: &&TracedNode| {
        let after = node.after_ms.unwrap_or_default();
        let error = node.error_ms.unwrap_or_default();
        let is_own = node.by.as_deref() == Some(word(Way::Own));
        let after =
            if is_own { "0 ms".to_owned() } else { format!("{} ±{} ms", short(after), short(error)) };
        let by = node.by.as_deref().map(visible).unwrap_or_default();
        vec![
            visible(&node.name),
            after,
            by,
            node.copies.map_or_else(String::new, |copies| copies.to_string()),
        ]
    };
    let mut lines = vec![output::table(&columns, answered.iter().skip(left_out).map(row))];
    if left_out > 0 {
        lines.push(format!("and {} before them; -o json has all", count(left_out, "node")));
    }
    for (state, fact) in [("silent", "did not answer"), ("older", "have a release that can't be asked")] {
        let nodes = trace.nodes.iter().filter(|node| node.state == state).map(|node| visible(&node.name));
        let nodes: Vec<_> = nodes.collect();
        if !nodes.is_empty() {
            lines.push(format!("{fact}: {}", nodes.join(", ")));
        }
    }
    let half = trace.nodes.len().div_ceil(2);
    for (who, number) in
        [(format!("half of {} nodes", trace.nodes.len()), half), ("all".to_owned(), trace.nodes.len())]
    {
        let had = answered.get(number.wrapping_sub(1)).and_then(|node| node.after_ms);
        let expected = trace.expected.iter().find(|at| at.nodes >= number);
        if let (Some(had), Some(ExpectedBody { after_ms, .. })) = (had, expected) {
            lines.push(format!(
                "{who} had it after {} ms; theory expects about {}",
                short(had),
                short(*after_ms)
            ));
        }
    }
    let others = answered.len().saturating_sub(1);
    lines.push(match trace.nodes.len() - 1 {
        0 => format!("{} is alone: no other node has it", visible(&trace.owner)),
        _ => {
            let copies =
                if trace.copies == 1 { "1 copy".to_owned() } else { format!("{} copies", trace.copies) };
            format!("{} received {copies}, {} bytes in all", count(others, "other node"), trace.bytes)
        }
    });
    lines.join("\n")
}

/// Milliseconds with as many digits as say something.
fn short(ms: f64) -> String {
    if ms < 10.0 { format!("{ms:.1}") } else { format!("{ms:.0}") }
}
