//! The commands `topics`, `publish`, `subscribe` and `query`.

use std::io::{self, BufRead as _, Write as _};
use std::ops::ControlFlow;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use clap::{Args, value_parser};
use tidings_api::body::ValueBody;
use tidings_api::error::{CliError, ExitKind};
use tidings_api::text::{escape_for_terminal, format_count, format_duration, format_truncated_list};
use tidings_api::time::elapsed_since;
use tidings_api::topics::{DeliveryBody, PublishReceiptBody, QueryAnswerBody, QueryResultBody, TopicBody};

use crate::client::{Client, ClientArgs, percent_encode};
use crate::commands::{
    REQUEST_TIMEOUT, format_value_preview, new_client, parse_wait_duration, read_value_from_stdin,
};
use crate::output::{self, Column, OutputFormat};
use crate::watch::follow_events;

/// What to publish.
#[derive(Debug, Args)]
pub struct PublishArgs {
    /// The topic: 1 to 128 bytes
    topic: String,
    /// The message. Without it, or with `-`, it is read from stdin
    #[arg(allow_negative_numbers = true)]
    message: Option<String>,
    /// Publish each line of stdin as a message
    #[arg(long, conflicts_with = "message")]
    lines: bool,
    #[command(flatten)]
    to: ClientArgs,
}

/// What to read.
#[derive(Debug, Args)]
pub struct SubscribeArgs {
    /// The topic
    topic: String,
    /// Begin with messages that are at most this old, as 5m, if they are still kept
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    since: Option<Duration>,
    /// Exit after this many messages
    #[arg(short = 'n', long, value_name = "NUMBER", value_parser = value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Answer queries with the output of this shell command. It gets the question on stdin, and the name of the asking node
    /// as TIDINGS_NODE
    #[arg(long, value_name = "COMMAND")]
    answer: Option<String>,
    #[command(flatten)]
    to: ClientArgs,
}

/// What to ask.
#[derive(Debug, Args)]
pub struct QueryArgs {
    /// The topic
    topic: String,
    /// The question; `-` reads it from stdin
    #[arg(allow_negative_numbers = true, default_value = "")]
    message: String,
    /// How long to wait for answers
    #[arg(long, value_name = "DURATION", default_value = "3s", value_parser = parse_wait_duration)]
    wait: Duration,
    #[command(flatten)]
    to: ClientArgs,
}

/// `tidings topics`.
pub fn run_topics(to: &ClientArgs) -> Result<(), CliError> {
    let body = new_client(to)?.get("/v1/topics")?;
    output::print_list(to.print.output, &body, |topics: Vec<TopicBody>| Ok(format_topics_table(&topics)))
}

/// How many publishers a row names.
const MAX_LISTED_PUBLISHERS: usize = 3;

fn format_topics_table(topics: &[TopicBody]) -> String {
    let columns = [
        Column::LeftAligned("TOPIC"),
        Column::LeftAligned("LAST MESSAGE"),
        Column::RightAligned("KEPT"),
        Column::LeftAligned("PUBLISHED BY"),
    ];
    let row = |TopicBody { topic, publishers }: &TopicBody| {
        let last = publishers.first().and_then(|one| elapsed_since(one.at.as_deref()?));
        let kept: usize = publishers.iter().map(|one| one.kept).sum();
        let names: Vec<_> = publishers.iter().map(|one| &one.node).collect();
        let last = last.map_or_else(|| "-".to_owned(), |last| format!("{} ago", format_duration(last)));
        vec![
            escape_for_terminal(topic),
            last,
            kept.to_string(),
            format_truncated_list(&names, MAX_LISTED_PUBLISHERS),
        ]
    };
    format!(
        "{}\n{}",
        output::format_table(&columns, topics.iter().map(row)),
        format_count(topics.len(), "topic")
    )
}

/// `tidings publish`.
pub fn run_publish(args: PublishArgs) -> Result<(), CliError> {
    let PublishArgs { topic, message, lines, to } = args;
    let client = new_client(&to)?;
    if !lines {
        let message = message.filter(|message| message != "-").map(String::into_bytes);
        let message = message.map_or_else(read_value_from_stdin, Ok)?;
        return publish_message(&client, &topic, &message, &to);
    }
    let mut input = io::stdin().lock();
    loop {
        let mut line = Vec::new();
        let unread = |error| {
            CliError::new(
                ExitKind::Failed,
                format!("stdin can't be read: {error}"),
                "give the message as an argument",
            )
        };
        if input.read_until(b'\n', &mut line).map_err(unread)? == 0 {
            return Ok(());
        }
        let line = line.strip_suffix(b"\n").unwrap_or(&line);
        publish_message(&client, &topic, line.strip_suffix(b"\r").unwrap_or(line), &to)?;
    }
}

fn publish_message(client: &Client, topic: &str, message: &[u8], to: &ClientArgs) -> Result<(), CliError> {
    let body = client.post_bytes(&topic_path(topic), message)?;
    output::print_object(to.print.output, &body, |published: PublishReceiptBody| {
        Ok(format!("published on {}", escape_for_terminal(&published.topic)))
    })
}

/// `tidings subscribe`. Prints messages until nobody reads the output any more, or until the agent ends and does not come
/// back soon.
pub fn run_subscribe(args: &SubscribeArgs) -> Result<(), CliError> {
    let since = args.since.map_or_else(String::new, |since| {
        format!("&since={}", percent_encode(&humantime::format_duration(since).to_string()))
    });
    let path = format!("{}?answer={}{since}", topic_path(&args.topic), args.answer.is_some());
    let client = Arc::new(new_client(&args.to)?);
    let mut left = args.count;
    follow_events(&client, &path, |json| {
        let delivery: DeliveryBody = output::parse_response(json)?;
        if let (DeliveryBody::Query { .. }, Some(command)) = (&delivery, &args.answer) {
            let client = Arc::clone(&client);
            let command = command.clone();
            // Others may ask meanwhile.
            thread::spawn(move || {
                if let Err(error) = answer_query_with_command(&client, &delivery, &command) {
                    error.report();
                }
            });
            return Ok(ControlFlow::Continue(()));
        }
        match args.to.print.output {
            OutputFormat::Table | OutputFormat::Wide => output::print_line(&format_delivery(&delivery))?,
            OutputFormat::Json | OutputFormat::Jsonl => output::print_line(json)?,
        }
        if let (DeliveryBody::Message { .. }, Some(left)) = (delivery, &mut left) {
            *left -= 1;
            if *left == 0 {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    })
}

/// Answers a query with what `command` prints.
fn answer_query_with_command(client: &Client, query: &DeliveryBody, command: &str) -> Result<(), CliError> {
    let DeliveryBody::Query { topic, node, query, value, .. } = query else { return Ok(()) };
    let failed =
        |fact: String| CliError::new(ExitKind::Failed, fact, "try the command of --answer by itself");
    let no_command = |error: io::Error| failed(format!("{command:?} can't be run: {error}"));
    let mut child = Command::new("sh")
        .args(["-c", command])
        .env("TIDINGS_TOPIC", topic)
        .env("TIDINGS_NODE", node)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .map_err(no_command)?;
    let question = value.to_bytes().unwrap_or_default();
    let input = child.stdin.take();
    // It need not read the question.
    let writing = thread::spawn(move || input.map(|mut input| input.write_all(&question)));
    let done = child.wait_with_output().map_err(no_command)?;
    drop(writing.join());
    if !done.status.success() {
        return Err(failed(format!("{command:?} ended with {}, so {node} gets no answer", done.status)));
    }
    let answer = done.stdout.strip_suffix(b"\n").unwrap_or(&done.stdout);
    client.post_bytes(&format!("{}/answers/{}", topic_path(topic), percent_encode(query)), answer)?;
    Ok(())
}

/// `tidings query`.
pub fn run_query(args: QueryArgs) -> Result<(), CliError> {
    let QueryArgs { topic, message, wait, to } = args;
    let question = if message == "-" { read_value_from_stdin()? } else { message.into_bytes() };
    let client = new_client(&to)?.with_timeout(REQUEST_TIMEOUT.saturating_add(wait));
    let wait = humantime::format_duration(wait).to_string();
    let body = client
        .post_bytes(&format!("{}/query?wait={}", topic_path(&topic), percent_encode(&wait)), &question)?;
    output::print_object(to.print.output, &body, |all| Ok(format_answers_table(&all)))
}

fn format_answers_table(all: &QueryResultBody) -> String {
    let row = |answer: &QueryAnswerBody| vec![answer.node.clone(), format_value_preview(&answer.value)];
    let table = output::format_table(
        &[Column::LeftAligned("NODE"), Column::LeftAligned("ANSWER")],
        all.answers.iter().map(row),
    );
    let mut lines = vec![table, format_count(all.answers.len(), "answer")];
    let missing = all.missing.iter().map(|(node, number)| format!("{number} at {node}"));
    for (fact, nodes) in [
        ("subscribers that did not answer", missing.collect::<Vec<_>>()),
        ("live nodes that did not answer", all.silent.clone()),
        ("live nodes of a release without queries", all.older.clone()),
    ] {
        if !nodes.is_empty() {
            lines.push(format!("{fact}: {}", nodes.join(", ")));
        }
    }
    lines.join("\n")
}

fn topic_path(topic: &str) -> String {
    format!("/v1/topics/{}", percent_encode(topic))
}

/// A message as a line for people.
fn format_delivery(delivery: &DeliveryBody) -> String {
    let text = |value: &ValueBody| match value {
        ValueBody::Text(text) => escape_for_terminal(text),
        ValueBody::Base64(text) => format!("(base64) {}", escape_for_terminal(text)),
    };
    match delivery {
        DeliveryBody::Message { node, at, value, .. } => {
            format!("{at}  {}  {}", escape_for_terminal(node), text(value))
        }
        DeliveryBody::Query { node, value, .. } => {
            format!("({} asks: {})", escape_for_terminal(node), text(value))
        }
        DeliveryBody::Gap { node, missed: Some(missed), .. } => {
            format!(
                "({} of {} missed)",
                format_count(usize::try_from(*missed).unwrap_or(usize::MAX), "message"),
                escape_for_terminal(node)
            )
        }
        DeliveryBody::Gap { node, missed: None, .. } => {
            format!("(messages of {} may be missing)", escape_for_terminal(node))
        }
    }
}
