//! Implements the publish/subscribe commands `topics`, `publish`, `subscribe` and `query`.
//!
//! A query is a message that subscribers answer, as in Serf. `subscribe --answer` produces the answers with a
//! shell command.

use std::io::{self, BufRead as _, Read as _, Write as _};
use std::ops::ControlFlow;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use clap::{Args, value_parser};
use tidings::Value;
use tidings_api::bodies::topics::{
    DeliveryBody, PublishReceiptBody, QueryAnswerBody, QueryResultBody, TopicBody,
};
use tidings_api::bodies::{ProblemBody, ValueBody};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::likely_mistakes::{parse_duration_arg, print_warning};
use tidings_api::text_format::{escape_for_terminal, format_count, format_duration, format_truncated_list};
use tidings_api::timestamps::elapsed_since;

use crate::client::{AgentClient, ClientArgs, percent_encode};
use crate::commands::kv::{format_value_preview, read_value_from_stdin};
use crate::commands::watch::follow_events;
use crate::commands::{REQUEST_TIMEOUT, new_client, parse_wait_duration};
use crate::output::{self, Column, OutputFormat};

/// How much of a line or of a reply is read. That is enough for the largest value and a line ending, and shows
/// whether there is more.
const MAX_READ_BYTES: u64 = Value::MAX_LEN as u64 + 3;

/// The arguments of `tidings publish`.
#[derive(Debug, Args)]
pub struct PublishArgs {
    /// The topic to publish on (1 to 128 bytes)
    topic: String,
    /// The message to publish. If omitted or `-`, the message is read from stdin
    #[arg(allow_negative_numbers = true)]
    message: Option<String>,
    /// Publish each line of stdin as a separate message, wait whenever the node has no room for more, and
    /// warn if it drops some of these messages early
    #[arg(long, conflicts_with = "message")]
    lines: bool,
    #[command(flatten)]
    client_args: ClientArgs,
}

/// The arguments of `tidings subscribe`.
#[derive(Debug, Args)]
pub struct SubscribeArgs {
    /// The topic name
    topic: String,
    /// First print the messages published within this period, for example 5m, if they are still stored
    #[arg(long, value_name = "DURATION", value_parser = parse_duration_arg)]
    since: Option<Duration>,
    /// Exit after receiving this many messages
    #[arg(short = 'n', long, value_name = "NUMBER", value_parser = value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Reply to each `tidings query` on the topic with the output of this shell command. The command receives
    /// the query's payload on stdin, and the sender's node name in TIDINGS_NODE
    #[arg(long, value_name = "COMMAND")]
    answer: Option<String>,
    #[command(flatten)]
    client_args: ClientArgs,
}

/// The arguments of `tidings query`.
#[derive(Debug, Args)]
pub struct QueryArgs {
    /// The topic name
    topic: String,
    /// The payload to send with the query. Use `-` to read the payload from stdin
    #[arg(allow_negative_numbers = true, default_value = "")]
    message: String,
    /// How long to wait for the subscribers' replies
    #[arg(long, value_name = "DURATION", default_value = "3s", value_parser = parse_wait_duration)]
    wait: Duration,
    #[command(flatten)]
    client_args: ClientArgs,
}

/// Runs `tidings topics`, which lists the topics on which nodes have published.
pub fn run_topics(client_args: &ClientArgs) -> Result<(), CliError> {
    let body = new_client(client_args)?.get("/v1/topics")?;
    output::print_list(client_args.output_args.output, &body, |topics: Vec<TopicBody>| {
        Ok(format_topics_table(&topics))
    })
}

/// The number of publishers that a table row lists by name before it truncates the list.
const MAX_LISTED_PUBLISHERS: usize = 3;

fn format_topics_table(topics: &[TopicBody]) -> String {
    let columns = [
        Column::LeftAligned("TOPIC"),
        Column::LeftAligned("LAST MESSAGE"),
        Column::RightAligned("STORED"),
        Column::LeftAligned("PUBLISHED BY"),
    ];
    let to_row = |TopicBody { topic, publishers }: &TopicBody| {
        let last_message_age =
            publishers.first().and_then(|publisher| elapsed_since(publisher.at.as_deref()?));
        let retained_message_count: usize = publishers.iter().map(|publisher| publisher.kept).sum();
        let names: Vec<_> = publishers.iter().map(|publisher| &publisher.node).collect();
        let last_message =
            last_message_age.map_or_else(|| "-".to_owned(), |age| format!("{} ago", format_duration(age)));
        vec![
            escape_for_terminal(topic),
            last_message,
            retained_message_count.to_string(),
            format_truncated_list(&names, MAX_LISTED_PUBLISHERS),
        ]
    };
    format!(
        "{}\n{}",
        output::format_table(&columns, topics.iter().map(to_row)),
        format_count(topics.len(), "topic")
    )
}

/// Runs `tidings publish`, which publishes one message, or each line of stdin with `--lines`.
pub fn run_publish(args: PublishArgs) -> Result<(), CliError> {
    let PublishArgs { topic, message, lines, client_args } = args;
    let client = new_client(&client_args)?;
    if !lines {
        let message = match message {
            Some(message) if message != "-" => message.into_bytes(),
            _ => read_value_from_stdin(Value::MAX_LEN)?,
        };
        let receipt = client.post_bytes(&topic_url_path(&topic), &message)?;
        ReceiptWarnings::default().print_new(&receipt)?;
        return print_receipt(&receipt, &client_args);
    }
    if matches!(client_args.output_args.output, OutputFormat::Json | OutputFormat::Jsonl) {
        return publish_lines(&client, &topic, |receipt| print_receipt(receipt, &client_args));
    }
    let mut count = 0;
    let result = publish_lines(&client, &topic, |_| {
        count += 1;
        Ok(())
    });
    if result.is_err() && count == 0 {
        return result;
    }
    // After an error, the count says where to continue.
    let summary =
        format!("published {} to topic {}", format_count(count, "message"), escape_for_terminal(&topic));
    result.and(output::print_line(&summary))
}

fn publish_lines(
    client: &AgentClient,
    topic: &str,
    mut on_receipt: impl FnMut(&str) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let mut has_explained_wait = false;
    let mut report_wait = |problem: &ProblemBody, delay: Duration| {
        let mut note = format!("waiting {} for the agent to accept more messages", format_duration(delay));
        if !std::mem::replace(&mut has_explained_wait, true) {
            note = format!("{note}, because {}\nto avoid this: {}", problem.detail, problem.fix);
        }
        // The note is best effort, because stderr may be closed.
        let _ = writeln!(io::stderr(), "{note}");
    };
    let mut warnings = ReceiptWarnings::default();
    let mut stdin = io::stdin().lock();
    loop {
        let mut line = Vec::new();
        let read_error = |error| {
            CliError::new(
                ExitKind::Failed,
                format!("cannot read stdin: {error}"),
                "give the message as an argument",
            )
        };
        if stdin.by_ref().take(MAX_READ_BYTES).read_until(b'\n', &mut line).map_err(read_error)? == 0 {
            return Ok(());
        }
        let line = line.strip_suffix(b"\n").unwrap_or(&line);
        let message = line.strip_suffix(b"\r").unwrap_or(line);
        if message.len() > Value::MAX_LEN {
            let message = format!("a line on stdin is too long: the limit is {} bytes", Value::MAX_LEN);
            return Err(CliError::new(ExitKind::Failed, message, "publish shorter lines"));
        }
        let receipt = client.post_bytes_patiently(&topic_url_path(topic), message, &mut report_wait)?;
        warnings.print_new(&receipt)?;
        on_receipt(&receipt)?;
    }
}

/// Warns about what the receipts of one command reveal, without repeating a warning for every message.
#[derive(Default)]
struct ReceiptWarnings {
    was_cut_off: bool,
    /// The sequence number of the command's first message. Earlier messages belong to someone else.
    first_seq: Option<u64>,
    has_reported_drop: bool,
}

impl ReceiptWarnings {
    fn print_new(&mut self, receipt: &str) -> Result<(), CliError> {
        let PublishReceiptBody { seq, cut_off, last_dropped_seq, .. } = output::parse_response(receipt)?;
        if !std::mem::replace(&mut self.was_cut_off, cut_off) && cut_off {
            print_warning("the agent is cut off from its cluster, so other nodes may not get the message");
        }
        let first_seq = *self.first_seq.get_or_insert(seq);
        if !self.has_reported_drop && last_dropped_seq.is_some_and(|dropped_seq| dropped_seq >= first_seq) {
            self.has_reported_drop = true;
            print_warning(
                "the agent has dropped the oldest of these messages early to make room, so a subscriber that \
                 falls behind or starts later misses them: to keep more, raise `topic_keys` and \
                 `topic_bytes`, or set `topic_overflow` to `refuse`",
            );
        }
        Ok(())
    }
}

fn print_receipt(body: &str, client_args: &ClientArgs) -> Result<(), CliError> {
    output::print_object(client_args.output_args.output, body, |receipt: PublishReceiptBody| {
        Ok(format!("published to topic {}", escape_for_terminal(&receipt.topic)))
    })
}

/// Runs `tidings subscribe`. Prints messages until `--count` is reached, stdout is closed, or the agent stops
/// and is not back within about ten seconds.
pub fn run_subscribe(args: &SubscribeArgs) -> Result<(), CliError> {
    let since = args.since.map_or_else(String::new, |since| {
        format!("&since={}", percent_encode(&humantime::format_duration(since).to_string()))
    });
    let path = format!("{}?answer={}{since}", topic_url_path(&args.topic), args.answer.is_some());
    let client = Arc::new(new_client(&args.client_args)?);
    let mut remaining_messages = args.count;
    follow_events(&client, &path, |json| {
        let delivery: DeliveryBody = output::parse_response(json)?;
        if let (DeliveryBody::Query { .. }, Some(command)) = (&delivery, &args.answer) {
            let client = Arc::clone(&client);
            let command = command.clone();
            // Answer on another thread, so that a slow command does not delay further queries.
            thread::spawn(move || {
                if let Err(error) = answer_query_with_command(&client, &delivery, &command) {
                    error.report();
                }
            });
            return Ok(ControlFlow::Continue(()));
        }
        match args.client_args.output_args.output {
            OutputFormat::Table | OutputFormat::Wide => output::print_line(&format_delivery(&delivery))?,
            OutputFormat::Json | OutputFormat::Jsonl => output::print_line(json)?,
        }
        if let (DeliveryBody::Message { .. }, Some(remaining_messages)) = (delivery, &mut remaining_messages)
        {
            *remaining_messages -= 1;
            if *remaining_messages == 0 {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    })
}

/// Runs the shell `command` with the query's payload on stdin, and sends its stdout as the answer.
fn answer_query_with_command(
    client: &AgentClient,
    delivery: &DeliveryBody,
    command: &str,
) -> Result<(), CliError> {
    let DeliveryBody::Query { topic, node, query: query_id, value, .. } = delivery else { return Ok(()) };
    let command_error = |message: String| {
        CliError::new(
            ExitKind::Failed,
            message,
            "run the --answer command in a shell to find out why it fails",
        )
    };
    let run_error = |error: io::Error| command_error(format!("cannot run {command:?}: {error}"));
    let mut child = Command::new("sh")
        .args(["-c", command])
        .env("TIDINGS_TOPIC", topic)
        .env("TIDINGS_NODE", node)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .map_err(run_error)?;
    let payload = value.to_bytes().unwrap_or_default();
    let child_stdin = child.stdin.take();
    // Write on another thread and ignore errors, because the command does not have to read its stdin.
    let stdin_writer =
        thread::spawn(move || child_stdin.map(|mut child_stdin| child_stdin.write_all(&payload)));
    let mut output = Vec::new();
    // Closing the pipe afterwards ends a command that would write for ever.
    let read_result = child.stdout.take().map(|stdout| stdout.take(MAX_READ_BYTES).read_to_end(&mut output));
    let status = child.wait().map_err(run_error)?;
    read_result.transpose().map_err(run_error)?;
    drop(stdin_writer.join());
    let answer = output.strip_suffix(b"\n").unwrap_or(&output);
    if answer.len() > Value::MAX_LEN {
        let limit = Value::MAX_LEN;
        return Err(command_error(format!(
            "{command:?} printed more than {limit} bytes, so no reply was sent"
        )));
    }
    if !status.success() {
        return Err(command_error(format!("{command:?} failed ({status}), so no reply was sent to {node}")));
    }
    client.post_bytes(&format!("{}/answers/{}", topic_url_path(topic), percent_encode(query_id)), answer)?;
    Ok(())
}

/// Runs `tidings query`, which sends a query to the subscribers of a topic and prints their answers.
pub fn run_query(args: QueryArgs) -> Result<(), CliError> {
    let QueryArgs { topic, message, wait, client_args } = args;
    let payload = if message == "-" { read_value_from_stdin(Value::MAX_LEN)? } else { message.into_bytes() };
    let client = new_client(&client_args)?.with_timeout(REQUEST_TIMEOUT.saturating_add(wait));
    let wait = humantime::format_duration(wait).to_string();
    let body = client
        .post_bytes(&format!("{}/query?wait={}", topic_url_path(&topic), percent_encode(&wait)), &payload)?;
    output::print_object(client_args.output_args.output, &body, |result| Ok(format_answers_table(&result)))
}

fn format_answers_table(result: &QueryResultBody) -> String {
    let to_row = |answer: &QueryAnswerBody| vec![answer.node.clone(), format_value_preview(&answer.value)];
    let table = output::format_table(
        &[Column::LeftAligned("NODE"), Column::LeftAligned("REPLY")],
        result.answers.iter().map(to_row),
    );
    let reply_count = match result.answers.len() {
        1 => "1 reply".to_owned(),
        count => format!("{count} replies"),
    };
    let mut lines = vec![table, reply_count];
    let missing = result.missing.iter().map(|(node, count)| format!("{count} on {node}"));
    for (label, nodes) in [
        ("subscribers that did not reply", missing.collect::<Vec<_>>()),
        ("live nodes that did not reply", result.silent.clone()),
    ] {
        if !nodes.is_empty() {
            lines.push(format!("{label}: {}", nodes.join(", ")));
        }
    }
    lines.join("\n")
}

fn topic_url_path(topic: &str) -> String {
    format!("/v1/topics/{}", percent_encode(topic))
}

/// Formats one item of a subscription as a human-readable line: a message, a topic query, or a notice of
/// missed messages.
fn format_delivery(delivery: &DeliveryBody) -> String {
    let format_value = |value: &ValueBody| match value {
        ValueBody::Text(text) => escape_for_terminal(text),
        ValueBody::Base64(text) => format!("(base64) {}", escape_for_terminal(text)),
    };
    match delivery {
        DeliveryBody::Message { node, at, value, .. } => {
            format!("{at}  {}  {}", escape_for_terminal(node), format_value(value))
        }
        DeliveryBody::Query { node, value, .. } => {
            format!("(query from {}: {})", escape_for_terminal(node), format_value(value))
        }
        DeliveryBody::Gap { node, missed: Some(missed), .. } => {
            format!(
                "(missed {} from {})",
                format_count(usize::try_from(*missed).unwrap_or(usize::MAX), "message"),
                escape_for_terminal(node)
            )
        }
        DeliveryBody::Gap { node, missed: None, .. } => {
            format!("(some messages from {} may have been missed)", escape_for_terminal(node))
        }
    }
}
