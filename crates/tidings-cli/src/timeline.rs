//! The command `timeline`.

use std::time::Duration;

use clap::Args;
use tidings_api::error::CliError;
use tidings_api::text::{escape_for_terminal, format_count, format_duration};
use tidings_api::time::elapsed_since;
use tidings_api::timeline::{EvidenceBody, TimelineBody, TimelineChangeBody};

use crate::client::{ClientArgs, percent_encode};
use crate::commands::new_client;
use crate::output::{self, Column};

#[derive(Debug, Args)]
pub struct TimelineArgs {
    /// How far to look back: 24h at most
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = humantime::parse_duration)]
    since: Duration,
    #[command(flatten)]
    to: ClientArgs,
}

/// `tidings timeline`.
pub fn run(args: &TimelineArgs) -> Result<(), CliError> {
    let since = humantime::format_duration(args.since).to_string();
    let body = new_client(&args.to)?.get(&format!("/v1/timeline?since={}", percent_encode(&since)))?;
    output::print_object(args.to.print.output, &body, |timeline| {
        Ok(format_timeline_table(&timeline, args.since))
    })
}

fn format_timeline_table(timeline: &TimelineBody, since: Duration) -> String {
    let columns = ["AT", "NODE", "INSTANCE", "CHANGE"].map(Column::LeftAligned);
    let rows = timeline.changes.iter().map(|change| {
        let instance =
            change.service.iter().chain(&change.id).map(|name| escape_for_terminal(name)).collect::<Vec<_>>();
        let instance = if instance.is_empty() { "-".to_owned() } else { instance.join(" ") };
        vec![change.at.clone(), escape_for_terminal(&change.node), instance, describe_change(change)]
    });
    let mut lines = Vec::new();
    if !timeline.changes.is_empty() {
        lines.push(output::format_table(&columns, rows));
    }
    let writes = timeline.counts.values.iter().map(|value| value.writes as usize).sum();
    // An agent that started later knows less.
    let known = elapsed_since(&timeline.began).map_or(since, |began| began.min(since));
    let more = if timeline.omitted == 0 {
        String::new()
    } else {
        format!(", and {} more that are no longer kept", timeline.omitted)
    };
    let changes = format_count(timeline.changes.len(), "change");
    lines.push(format!(
        "{changes}{more}; {} in the last {}",
        format_count(writes, "write"),
        format_duration(known)
    ));
    lines.join("\n")
}

/// What happened, in the words of the manual.
fn describe_change(change: &TimelineChangeBody) -> String {
    let TimelineChangeBody { node, state, was, health, checked, reason, evidence, .. } = change;
    if let Some(state) = state {
        return describe_node_change(node, state, was.as_deref(), evidence, false);
    }
    let said = match health.as_deref() {
        Some("passing") if *checked == Some(false) => "passing, without a check".to_owned(),
        Some("maintenance") => "in maintenance".to_owned(),
        health => escape_for_terminal(health.unwrap_or("-")),
    };
    reason.as_ref().map_or(said.clone(), |reason| format!("{said}: {}", escape_for_terminal(reason)))
}

/// What became of `node`, and what spoke for that. If it is to be `whole`, the measures of the protocol are in it.
pub(crate) fn describe_node_change(
    node: &str,
    state: &str,
    was: Option<&str>,
    evidence: &EvidenceBody,
    whole: bool,
) -> String {
    let said = match (state, was) {
        ("departed", _) => "left".to_owned(),
        ("live", Some("suspected")) => "live, no longer suspected".to_owned(),
        ("live", Some("unreachable" | "departed")) => "returned".to_owned(),
        _ => escape_for_terminal(state),
    };
    let evidence = evidence.describe(node, whole);
    if evidence.is_empty() { said } else { format!("{said}: {}", evidence.join("; ")) }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use tidings_api::timeline::{CountBucketBody, CountSeriesBody};

    #[test]
    fn a_timeline_says_what_happened_in_words() {
        let text = |text: &str| Some(text.to_owned());
        let node = |second: u8, state: &str, was: Option<&str>| TimelineChangeBody {
            at: format!("2020-01-01T00:00:{second:02}.000Z"),
            node: "api-3".to_owned(),
            state: text(state),
            was: was.map(str::to_owned),
            ..TimelineChangeBody::default()
        };
        let instance = |second: u8, health: &str, reason: Option<&str>| TimelineChangeBody {
            service: text("pay"),
            id: text("80"),
            health: text(health),
            state: None,
            checked: Some(reason.is_some()),
            reason: reason.map(str::to_owned),
            ..node(second, "", None)
        };
        let value = CountBucketBody { at: String::new(), writes: 7, live: 2, suspected: 0, unreachable: 0 };
        let timeline = TimelineBody {
            at: String::new(),
            began: "2019-01-01T00:00:00.000Z".to_owned(),
            changes: vec![
                node(1, "joined", None),
                node(2, "unreachable", Some("joined")),
                node(3, "live", Some("unreachable")),
                instance(4, "passing", None),
                instance(5, "failing", Some("it takes no connection")),
                node(6, "departed", Some("live")),
            ],
            omitted: 3,
            counts: CountSeriesBody { every_ms: 10_000, values: vec![value] },
        };
        expect![[r#"
            AT                        NODE   INSTANCE  CHANGE
            2020-01-01T00:00:01.000Z  api-3  -         joined
            2020-01-01T00:00:02.000Z  api-3  -         unreachable
            2020-01-01T00:00:03.000Z  api-3  -         returned
            2020-01-01T00:00:04.000Z  api-3  pay 80    passing, without a check
            2020-01-01T00:00:05.000Z  api-3  pay 80    failing: it takes no connection
            2020-01-01T00:00:06.000Z  api-3  -         left
            6 changes, and 3 more that are no longer kept; 7 writes in the last 1h"#]]
        .assert_eq(&format_timeline_table(&timeline, Duration::from_secs(3_600)));
    }
}
