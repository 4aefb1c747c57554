//! The commands `topics`, `publish`, `subscribe` and `query`.

use std::io::{self, BufRead as _, Write as _};
use std::ops::ControlFlow;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use clap::{Args, value_parser};
use tidings_api::body::ValueBody;
use tidings_api::failure::{Exit, Failure};
use tidings_api::text::{count, some, span, visible};
use tidings_api::time::ago;
use tidings_api::topics::{AnswerBody, AnswersBody, DeliveryBody, PublishedBody, TopicBody};

use crate::client::{Client, To, escape};
use crate::commands::{PATIENCE, brief, client, patience, read_stdin};
use crate::output::{self, Column, Format};
use crate::watch::follow;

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
    to: To,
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
    to: To,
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
    #[arg(long, value_name = "DURATION", default_value = "3s", value_parser = patience)]
    wait: Duration,
    #[command(flatten)]
    to: To,
}

/// `tidings topics`.
pub fn list(to: &To) -> Result<(), Failure> {
    let body = client(to)?.get("/v1/topics")?;
    output::list(to.print.output, &body, |topics: Vec<TopicBody>| Ok(topics_table(&topics)))
}

/// How many publishers a row names.
const NAMED: usize = 3;

fn topics_table(topics: &[TopicBody]) -> String {
    let columns = [
        Column::Left("TOPIC"),
        Column::Left("LAST MESSAGE"),
        Column::Right("KEPT"),
        Column::Left("PUBLISHED BY"),
    ];
    let row = |TopicBody { topic, publishers }: &TopicBody| {
        let last = publishers.first().and_then(|one| ago(one.at.as_deref()?));
        let kept: usize = publishers.iter().map(|one| one.kept).sum();
        let names: Vec<_> = publishers.iter().map(|one| &one.node).collect();
        let last = last.map_or_else(|| "-".to_owned(), |last| format!("{} ago", span(last)));
        vec![visible(topic), last, kept.to_string(), some(&names, NAMED)]
    };
    format!("{}\n{}", output::table(&columns, topics.iter().map(row)), count(topics.len(), "topic"))
}

/// `tidings publish`.
pub fn publish(args: PublishArgs) -> Result<(), Failure> {
    let PublishArgs { topic, message, lines, to } = args;
    let client = client(&to)?;
    if !lines {
        let message = message.filter(|message| message != "-").map(String::into_bytes);
        let message = message.map_or_else(read_stdin, Ok)?;
        return publish_one(&client, &topic, &message, &to);
    }
    let mut input = io::stdin().lock();
    loop {
        let mut line = Vec::new();
        let unread = |error| {
            Failure::new(
                Exit::Refused,
                format!("stdin can't be read: {error}"),
                "give the message as an argument",
            )
        };
        if input.read_until(b'\n', &mut line).map_err(unread)? == 0 {
            return Ok(());
        }
        let line = line.strip_suffix(b"\n").unwrap_or(&line);
        publish_one(&client, &topic, line.strip_suffix(b"\r").unwrap_or(line), &to)?;
    }
}

fn publish_one(client: &Client, topic: &str, message: &[u8], to: &To) -> Result<(), Failure> {
    let body = client.post_bytes(&path(topic), message)?;
    output::one(to.print.output, &body, |published: PublishedBody| {
        Ok(format!("published on {}", visible(&published.topic)))
    })
}

/// `tidings subscribe`. Prints messages until nobody reads the output any more, or until the agent ends and does not come
/// back soon.
pub fn subscribe(args: &SubscribeArgs) -> Result<(), Failure> {
    let since = args.since.map_or_else(String::new, |since| {
        format!("&since={}", escape(&humantime::format_duration(since).to_string()))
    });
    let path = format!("{}?answer={}{since}", path(&args.topic), args.answer.is_some());
    let client = Arc::new(client(&args.to)?);
    let mut left = args.count;
    follow(&client, &path, |json| {
        let delivery: DeliveryBody = output::understand(json)?;
        if let (DeliveryBody::Query { .. }, Some(command)) = (&delivery, &args.answer) {
            let client = Arc::clone(&client);
            let command = command.clone();
            // Others may ask meanwhile.
            thread::spawn(move || {
                if let Err(error) = answer(&client, &delivery, &command) {
                    error.report();
                }
            });
            return Ok(ControlFlow::Continue(()));
        }
        match args.to.print.output {
            Format::Table | Format::Wide => output::line(&sentence(&delivery))?,
            Format::Json | Format::Jsonl => output::line(json)?,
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
fn answer(client: &Client, query: &DeliveryBody, command: &str) -> Result<(), Failure> {
    let DeliveryBody::Query { topic, node, query, value, .. } = query else { return Ok(()) };
    let failed = |fact: String| Failure::new(Exit::Refused, fact, "try the command of --answer by itself");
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
    client.post_bytes(&format!("{}/answers/{}", path(topic), escape(query)), answer)?;
    Ok(())
}

/// `tidings query`.
pub fn query(args: QueryArgs) -> Result<(), Failure> {
    let QueryArgs { topic, message, wait, to } = args;
    let question = if message == "-" { read_stdin()? } else { message.into_bytes() };
    let client = client(&to)?.with_patience(PATIENCE.saturating_add(wait));
    let wait = humantime::format_duration(wait).to_string();
    let body = client.post_bytes(&format!("{}/query?wait={}", path(&topic), escape(&wait)), &question)?;
    output::one(to.print.output, &body, |all| Ok(answers_table(&all)))
}

fn answers_table(all: &AnswersBody) -> String {
    let row = |answer: &AnswerBody| vec![answer.node.clone(), brief(&answer.value)];
    let table = output::table(&[Column::Left("NODE"), Column::Left("ANSWER")], all.answers.iter().map(row));
    let mut lines = vec![table, count(all.answers.len(), "answer")];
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

fn path(topic: &str) -> String {
    format!("/v1/topics/{}", escape(topic))
}

/// A message as a line for people.
fn sentence(delivery: &DeliveryBody) -> String {
    let text = |value: &ValueBody| match value {
        ValueBody::Text(text) => visible(text),
        ValueBody::Base64(text) => format!("(base64) {}", visible(text)),
    };
    match delivery {
        DeliveryBody::Message { node, at, value, .. } => format!("{at}  {}  {}", visible(node), text(value)),
        DeliveryBody::Query { node, value, .. } => format!("({} asks: {})", visible(node), text(value)),
        DeliveryBody::Gap { node, missed: Some(missed), .. } => {
            format!(
                "({} of {} missed)",
                count(usize::try_from(*missed).unwrap_or(usize::MAX), "message"),
                visible(node)
            )
        }
        DeliveryBody::Gap { node, missed: None, .. } => {
            format!("(messages of {} may be missing)", visible(node))
        }
    }
}
