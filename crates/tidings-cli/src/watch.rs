//! `tidings watch`: a line for each event, as it happens.

use std::collections::BTreeMap;
use std::io::BufRead;
use std::ops::ControlFlow;
use std::thread::sleep;
use std::time::Duration;

use tidings_api::body::MemberBody;
use tidings_api::error::CliError;
use tidings_api::event::EventBody;
use tidings_api::text::escape_for_terminal;

use crate::client::{Client, ClientArgs, EventStream, RequestError, percent_encode};
use crate::commands::{REQUEST_TIMEOUT, format_value_preview};
use crate::output::{self, OutputFormat};

/// Prints events until nobody reads the output any more, or until the agent ends and does not come back soon.
pub fn run(prefix: &str, only_changes: bool, to: &ClientArgs) -> Result<(), CliError> {
    let path = format!("/v1/events?prefix={}", percent_encode(prefix));
    let client = Client::new(to, REQUEST_TIMEOUT)?;
    let mut state = None;
    follow_events(&client, &path, |json| {
        let event: EventBody = output::parse_response(json)?;
        match to.print.output {
            // A key may be set to the value that it had.
            _ if only_changes && event.changed == Some(false) => {}
            OutputFormat::Table | OutputFormat::Wide => print_event(&event, &client, &mut state)?,
            OutputFormat::Json | OutputFormat::Jsonl => output::print_line(json)?,
        }
        Ok(ControlFlow::Continue(()))
    })
}

/// What a reader gets before the first change, and again if it missed some.
enum StreamPhase {
    /// What is so now. It has the times since when nodes are as they are, as far as the agent knows them.
    Snapshot(BTreeMap<String, String>),
    Changes,
}

/// Prints an event for people. What is so now stands apart from what changes.
fn print_event(event: &EventBody, client: &Client, part: &mut Option<StreamPhase>) -> Result<(), CliError> {
    if part.is_none() || event.kind == "gap" {
        if event.kind == "gap" {
            output::print_line(&format_event(event))?;
        }
        let members: Vec<MemberBody> = output::parse_response(&client.get("/v1/members")?)?;
        let since = members.into_iter().filter_map(|member| Some((member.name, member.since?)));
        *part = Some(StreamPhase::Snapshot(since.collect()));
        output::print_line("now:")?;
    }
    match part {
        _ if event.kind == "gap" => Ok(()),
        _ if event.kind == "synced" => {
            *part = Some(StreamPhase::Changes);
            output::print_line("changes:")
        }
        // What follows says how the node is.
        Some(StreamPhase::Snapshot(_)) if event.kind == "joined" => Ok(()),
        Some(StreamPhase::Snapshot(since)) => {
            let is_key = event.key.is_some();
            let at = since.get(&event.node).filter(|_| !is_key).cloned().unwrap_or_default();
            let kind = if is_key { "key".to_owned() } else { event.kind.clone() };
            let phi = None;
            let cause = None;
            output::print_line(&format_event(&EventBody { at, kind, phi, cause, ..event.clone() }))
        }
        Some(StreamPhase::Changes) | None => output::print_line(&format_event(event)),
    }
}

/// Hands each event that `GET path` answers with to `take`, as JSON, until that says to stop. Connects again whenever the
/// answer breaks off.
pub(crate) fn follow_events(
    client: &Client,
    path: &str,
    mut take: impl FnMut(&str) -> Result<ControlFlow<()>, CliError>,
) -> Result<(), CliError> {
    let mut last = String::new();
    let mut answer = client.open_event_stream(path, None)?;
    loop {
        if read_sse_events(answer, &mut last, &mut take)?.is_break() {
            return Ok(());
        }
        answer = reconnect(client, path, &last)?;
    }
}

/// Takes the events of `answer` until it breaks off. `last` is the id of the last one. An event with a name is
/// about the stream itself, and only its id counts.
fn read_sse_events(
    answer: impl BufRead,
    last: &mut String,
    take: &mut impl FnMut(&str) -> Result<ControlFlow<()>, CliError>,
) -> Result<ControlFlow<()>, CliError> {
    let mut id = None;
    let mut name = None;
    let mut data = None;
    for line in answer.lines() {
        let Ok(line) = line else { return Ok(ControlFlow::Continue(())) };
        if !line.is_empty() {
            let (field, value) = line.split_once(':').unwrap_or((&line, ""));
            let value = value.strip_prefix(' ').unwrap_or(value).to_owned();
            match field {
                "id" => id = Some(value),
                "event" => name = Some(value),
                "data" => data = Some(value),
                _ => {}
            }
            continue;
        }
        // An event counts only if it arrived whole. Otherwise it is sent again after the next connection.
        if let (None, Some(json)) = (name.take(), data.take())
            && take(&json)?.is_break()
        {
            return Ok(ControlFlow::Break(()));
        }
        *last = id.take().unwrap_or(std::mem::take(last));
    }
    Ok(ControlFlow::Continue(()))
}

/// Connects again, and goes on after the event `id`. Gives up after a while.
fn reconnect(client: &Client, path: &str, id: &str) -> Result<EventStream, RequestError> {
    let mut tries = 0;
    loop {
        // This waits before the first try, too. An agent that is about to end would answer, and end the answer at once.
        sleep(RECONNECT_DELAY);
        match client.open_event_stream(path, Some(id)) {
            Ok(answer) => return Ok(answer),
            Err(error) if tries == MAX_RECONNECT_ATTEMPTS => return Err(error),
            Err(_) => tries += 1,
        }
    }
}

/// An event as a line for people.
fn format_event(event: &EventBody) -> String {
    let mut parts = vec![
        format!("{:<24}", event.at),
        format!("{:<11}", escape_for_terminal(&event.kind)),
        escape_for_terminal(&event.node),
    ];
    parts.extend(event.key.as_deref().map(escape_for_terminal));
    parts.extend(event.value.as_ref().map(format_value_preview));
    parts.extend(event.changed.filter(|is_change| !is_change).map(|_| "(as before)".to_owned()));
    parts.extend(event.phi.map(|phi| format!("phi {phi:.1}")));
    parts.extend(event.cause.as_deref().map(escape_for_terminal));
    parts.extend(event.address.map(|address| address.to_string()));
    parts.extend(event.end.as_deref().map(escape_for_terminal));
    parts.extend(event.missed.map(|missed| format!("{missed} missed")));
    parts.join("  ")
}

/// How often to try to reach an agent that is gone, and how long to wait in between. Together this is ten seconds,
/// enough for a restart.
pub(crate) const MAX_RECONNECT_ATTEMPTS: u32 = 40;
pub(crate) const RECONNECT_DELAY: Duration = Duration::from_millis(250);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_with_a_name_tells_its_id_alone() {
        let named = ": here\n\nevent: here\nid: 7\ndata:\n\nevent: later\nid: 8\ndata: {}\n\n";
        let text = format!("{named}data: 1\n\nid: 9\ndata: 2");
        let mut last = String::new();
        let mut told = Vec::new();
        let mut take = |json: &str| {
            told.push(json.to_owned());
            Ok(ControlFlow::Continue(()))
        };
        assert!(read_sse_events(text.as_bytes(), &mut last, &mut take).is_ok_and(|flow| flow.is_continue()));
        assert_eq!((last.as_str(), told), ("8", vec!["1".to_owned()]), "the last event did not come whole");
    }
}
