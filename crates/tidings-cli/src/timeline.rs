//! The command `timeline`.

use std::time::Duration;

use clap::Args;
use tidings_api::failure::Failure;
use tidings_api::text::{count, span, visible};
use tidings_api::time::ago;
use tidings_api::timeline::{ChangedBody, EvidenceBody, TimelineBody};

use crate::client::{To, escape};
use crate::commands::client;
use crate::output::{self, Column};

#[derive(Debug, Args)]
pub struct TimelineArgs {
    /// How far to look back: 24h at most
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = humantime::parse_duration)]
    since: Duration,
    #[command(flatten)]
    to: To,
}

/// `tidings timeline`.
pub fn run(args: &TimelineArgs) -> Result<(), Failure> {
    let since = humantime::format_duration(args.since).to_string();
    let body = client(&args.to)?.get(&format!("/v1/timeline?since={}", escape(&since)))?;
    output::one(args.to.print.output, &body, |timeline| Ok(table(&timeline, args.since)))
}

fn table(timeline: &TimelineBody, since: Duration) -> String {
    let columns = ["AT", "NODE", "INSTANCE", "CHANGE"].map(Column::Left);
    let rows = timeline.changes.iter().map(|change| {
        let instance = change.service.iter().chain(&change.id).map(|name| visible(name)).collect::<Vec<_>>();
        let instance = if instance.is_empty() { "-".to_owned() } else { instance.join(" ") };
        vec![change.at.clone(), visible(&change.node), instance, words(change)]
    });
    let mut lines = Vec::new();
    if !timeline.changes.is_empty() {
        lines.push(output::table(&columns, rows));
    }
    let writes = timeline.counts.values.iter().map(|value| value.writes as usize).sum();
    // An agent that started later knows less.
    let known = ago(&timeline.began).map_or(since, |began| began.min(since));
    let more = if timeline.omitted == 0 {
        String::new()
    } else {
        format!(", and {} more that are no longer kept", timeline.omitted)
    };
    let changes = count(timeline.changes.len(), "change");
    lines.push(format!("{changes}{more}; {} in the last {}", count(writes, "write"), span(known)));
    lines.join("\n")
}

/// What happened, in the words of the manual.
fn words(change: &ChangedBody) -> String {
    let ChangedBody { node, state, was, health, checked, reason, evidence, .. } = change;
    if let Some(state) = state {
        return node_in_words(node, state, was.as_deref(), evidence, false);
    }
    let said = match health.as_deref() {
        Some("passing") if *checked == Some(false) => "passing, without a check".to_owned(),
        Some("maintenance") => "in maintenance".to_owned(),
        health => visible(health.unwrap_or("-")),
    };
    reason.as_ref().map_or(said.clone(), |reason| format!("{said}: {}", visible(reason)))
}

/// What became of `node`, and what spoke for that. If it is to be `whole`, the measures of the protocol are in it.
pub(crate) fn node_in_words(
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
        _ => visible(state),
    };
    let evidence = evidence.in_words(node, whole);
    if evidence.is_empty() { said } else { format!("{said}: {}", evidence.join("; ")) }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use tidings_api::timeline::{CountBody, CountsBody};

    #[test]
    fn a_timeline_says_what_happened_in_words() {
        let text = |text: &str| Some(text.to_owned());
        let node = |second: u8, state: &str, was: Option<&str>| ChangedBody {
            at: format!("2020-01-01T00:00:{second:02}.000Z"),
            node: "api-3".to_owned(),
            state: text(state),
            was: was.map(str::to_owned),
            ..ChangedBody::default()
        };
        let instance = |second: u8, health: &str, reason: Option<&str>| ChangedBody {
            service: text("pay"),
            id: text("80"),
            health: text(health),
            state: None,
            checked: Some(reason.is_some()),
            reason: reason.map(str::to_owned),
            ..node(second, "", None)
        };
        let value = CountBody { at: String::new(), writes: 7, live: 2, suspected: 0, unreachable: 0 };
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
            counts: CountsBody { every_ms: 10_000, values: vec![value] },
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
        .assert_eq(&table(&timeline, Duration::from_secs(3_600)));
    }
}
