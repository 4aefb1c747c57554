//! The command `trace`: when each node had a write, and by which way.

use std::time::Duration;

use clap::Args;
use tidings::diagnostics::ArrivalPath;
use tidings_api::error::CliError;
use tidings_api::text::{escape_for_terminal, format_count};
use tidings_api::trace::{ExpectedSpreadBody, TraceBody, TracedNode, delivery_path_label};

use crate::client::{ClientArgs, percent_encode};
use crate::commands::{REQUEST_TIMEOUT, new_client, parse_wait_duration, read_value_from_stdin};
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
    #[arg(long, value_parser = parse_wait_duration, default_value = "5s")]
    wait: Duration,
    #[command(flatten)]
    to: ClientArgs,
}

/// Up to so many nodes, all are listed.
const MAX_ROWS_BEFORE_TRUNCATION: usize = 30;
/// How many are listed of more.
const ROWS_WHEN_TRUNCATED: usize = 10;

/// `tidings trace`.
pub fn run(args: TraceArgs) -> Result<(), CliError> {
    let TraceArgs { key, value, wait, to } = args;
    let (content, again) = match value {
        Some(value) if value == "-" => (read_value_from_stdin()?, ""),
        Some(value) => (value.into_bytes(), ""),
        None => (Vec::new(), "&again=true"),
    };
    let wait_text = humantime::format_duration(wait).to_string();
    let path = format!("/v1/trace/{}?wait={}{again}", percent_encode(&key), percent_encode(&wait_text));
    let client = new_client(&to)?.with_timeout(REQUEST_TIMEOUT.saturating_add(wait));
    let body = client.post_bytes(&path, &content)?;
    output::print_object(to.print.output, &body, |trace| Ok(format_trace_table(&trace)))
}

fn format_trace_table(trace: &TraceBody) -> String {
    let columns = [
        Column::LeftAligned("NODE"),
        Column::RightAligned("AFTER"),
        Column::LeftAligned("BY"),
        Column::RightAligned("COPIES"),
    ];
    let answered: Vec<_> = trace.nodes.iter().filter(|node| node.state == "answered").collect();
    let left_out =
        if answered.len() > MAX_ROWS_BEFORE_TRUNCATION { answered.len() - ROWS_WHEN_TRUNCATED } else { 0 };
    let row = |node: &&TracedNode| {
        let after = node.after_ms.unwrap_or_default();
        let error = node.error_ms.unwrap_or_default();
        let is_own = node.by.as_deref() == Some(delivery_path_label(ArrivalPath::Own));
        let after = if is_own {
            "0 ms".to_owned()
        } else {
            format!("{} ±{} ms", format_millis(after), format_millis(error))
        };
        let by = node.by.as_deref().map(escape_for_terminal).unwrap_or_default();
        vec![
            escape_for_terminal(&node.name),
            after,
            by,
            node.copies.map_or_else(String::new, |copies| copies.to_string()),
        ]
    };
    let mut lines = vec![output::format_table(&columns, answered.iter().skip(left_out).map(row))];
    if left_out > 0 {
        lines.push(format!("and {} before them; -o json has all", format_count(left_out, "node")));
    }
    for (state, fact) in [("silent", "did not answer"), ("older", "have a release that can't be asked")] {
        let nodes =
            trace.nodes.iter().filter(|node| node.state == state).map(|node| escape_for_terminal(&node.name));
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
        if let (Some(had), Some(ExpectedSpreadBody { after_ms, .. })) = (had, expected) {
            lines.push(format!(
                "{who} had it after {} ms; theory expects about {}",
                format_millis(had),
                format_millis(*after_ms)
            ));
        }
    }
    let others = answered.len().saturating_sub(1);
    lines.push(match trace.nodes.len() - 1 {
        0 => format!("{} is alone: no other node has it", escape_for_terminal(&trace.owner)),
        _ => {
            let copies =
                if trace.copies == 1 { "1 copy".to_owned() } else { format!("{} copies", trace.copies) };
            format!("{} received {copies}, {} bytes in all", format_count(others, "other node"), trace.bytes)
        }
    });
    lines.join("\n")
}

/// Milliseconds with as many digits as say something.
fn format_millis(ms: f64) -> String {
    if ms < 10.0 { format!("{ms:.1}") } else { format!("{ms:.0}") }
}
