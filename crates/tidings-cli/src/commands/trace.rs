//! Implements `tidings trace`, which writes a key and reports when and how the write reached each node.
//!
//! The output compares the measured times with those that a model of gossip predicts.

use std::time::Duration;

use clap::Args;
use tidings::diagnostics::ArrivalPath;
use tidings_api::bodies::write_trace::{ExpectedSpreadBody, TraceBody, TracedNode, delivery_path_label};
use tidings_api::error::CliError;
use tidings_api::likely_mistakes::print_warning;
use tidings_api::text_format::{escape_for_terminal, format_count};

use crate::client::{ClientArgs, percent_encode};
use crate::commands::kv::{read_value_from_stdin, search};
use crate::commands::{REQUEST_TIMEOUT, new_client, parse_wait_duration};
use crate::output::{self, Column};

/// The arguments of `tidings trace`.
#[derive(Debug, Args)]
pub struct TraceArgs {
    /// The key to write on this node
    key: String,
    /// The value to write, or `-` to read it from stdin. If omitted, an existing key is rewritten with its
    /// current value, and a new key is set to the current time
    #[arg(allow_negative_numbers = true)]
    value: Option<String>,
    /// How long to wait for the nodes to report that they received the write
    #[arg(long, value_parser = parse_wait_duration, default_value = "5s")]
    wait: Duration,
    #[command(flatten)]
    client_args: ClientArgs,
}

/// The maximum number of nodes that the table lists in full. With more nodes, the table is truncated.
const MAX_ROWS_BEFORE_TRUNCATION: usize = 30;
/// The number of rows in a truncated table, which shows the nodes that received the write last.
const ROWS_WHEN_TRUNCATED: usize = 10;

/// Runs `tidings trace`.
pub fn run(args: TraceArgs) -> Result<(), CliError> {
    let TraceArgs { key, value, wait, client_args } = args;
    let (content, rewrite_param) = match value {
        Some(value) if value == "-" => (read_value_from_stdin(tidings::Value::MAX_LEN)?, ""),
        Some(value) => (value.into_bytes(), ""),
        None => (Vec::new(), "&again=true"),
    };
    let wait_text = humantime::format_duration(wait).to_string();
    let path =
        format!("/v1/trace/{}?wait={}{rewrite_param}", percent_encode(&key), percent_encode(&wait_text));
    let client = new_client(&client_args)?.with_timeout(REQUEST_TIMEOUT.saturating_add(wait));
    let body = client.post_bytes(&path, &content)?;
    if let Some(hint) = search::shared_key_hint(&client, &key, "set") {
        print_warning(&hint);
    }
    output::print_object(client_args.output_args.output, &body, |trace| Ok(format_trace_table(&trace)))
}

fn format_trace_table(trace: &TraceBody) -> String {
    let columns = [
        Column::LeftAligned("NODE"),
        Column::RightAligned("DELAY"),
        Column::LeftAligned("VIA"),
        Column::RightAligned("COPIES"),
    ];
    let reporting_nodes: Vec<_> = trace.nodes.iter().filter(|node| node.state == "answered").collect();
    let omitted_rows = if reporting_nodes.len() > MAX_ROWS_BEFORE_TRUNCATION {
        reporting_nodes.len() - ROWS_WHEN_TRUNCATED
    } else {
        0
    };
    let to_row = |node: &&TracedNode| {
        let after_ms = node.after_ms.unwrap_or_default();
        let error_ms = node.error_ms.unwrap_or_default();
        let is_writer = node.by.as_deref() == Some(delivery_path_label(ArrivalPath::Own));
        let delay = if is_writer {
            "0 ms".to_owned()
        } else {
            format!("{} ±{} ms", format_millis(after_ms), format_millis(error_ms))
        };
        let arrival_path = node.by.as_deref().map(describe_arrival_path).unwrap_or_default();
        vec![
            escape_for_terminal(&node.name),
            delay,
            arrival_path,
            node.copies.map_or_else(String::new, |copies| copies.to_string()),
        ]
    };
    let mut lines =
        vec![output::format_table(&columns, reporting_nodes.iter().skip(omitted_rows).map(to_row))];
    if omitted_rows > 0 {
        lines.push(format!(
            "not shown: {} that received the write earlier; use -o json to list all nodes",
            format_count(omitted_rows, "node")
        ));
    }
    let silent = trace.nodes.iter().filter(|node| node.state == "silent");
    let silent: Vec<_> = silent.map(|node| escape_for_terminal(&node.name)).collect();
    if !silent.is_empty() {
        lines.push(format!("did not reply: {}", silent.join(", ")));
    }
    let half_node_count = trace.nodes.len().div_ceil(2);
    for (label, node_count) in [
        (format!("half of the {} nodes", trace.nodes.len()), half_node_count),
        ("all nodes".to_owned(), trace.nodes.len()),
    ] {
        let measured_ms = reporting_nodes.get(node_count.wrapping_sub(1)).and_then(|node| node.after_ms);
        let expected = trace.expected.iter().find(|estimate| estimate.nodes >= node_count);
        if let (Some(measured_ms), Some(ExpectedSpreadBody { after_ms, .. })) = (measured_ms, expected) {
            lines.push(format!(
                "{label} had the write after {} ms; the gossip model predicts about {} ms",
                format_millis(measured_ms),
                format_millis(*after_ms)
            ));
        }
    }
    let other_node_count = reporting_nodes.len().saturating_sub(1);
    lines.push(match trace.nodes.len() - 1 {
        0 => format!(
            "{} is the only live node, so the write was not sent anywhere",
            escape_for_terminal(&trace.owner)
        ),
        _ => {
            let copies =
                if trace.copies == 1 { "1 copy".to_owned() } else { format!("{} copies", trace.copies) };
            format!(
                "{} received {copies} of the write, {} bytes in total",
                format_count(other_node_count, "other node"),
                trace.bytes
            )
        }
    });
    lines.join("\n")
}

/// Describes how a write reached a node, given the API's label for the delivery method, such as `rumor`.
fn describe_arrival_path(label: &str) -> String {
    let descriptions = [
        (ArrivalPath::Own, "local write"),
        (ArrivalPath::Rumor, "rumor"),
        (ArrivalPath::Round, "periodic gossip"),
        (ArrivalPath::Stream, "TCP stream"),
    ];
    let known = descriptions.into_iter().find(|(path, _)| delivery_path_label(*path) == label);
    escape_for_terminal(known.map_or(label, |(_, description)| description))
}

/// Formats milliseconds with one decimal place below 10, and with none otherwise.
fn format_millis(millis: f64) -> String {
    if millis < 10.0 { format!("{millis:.1}") } else { format!("{millis:.0}") }
}
