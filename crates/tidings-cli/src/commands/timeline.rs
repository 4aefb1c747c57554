//! Implements `tidings timeline`, which lists the recent changes of nodes, service instances and shared keys.
//!
//! `tidings why` uses the same descriptions for the history of a single node.

use std::ops::RangeInclusive;
use std::time::Duration;

use clap::Args;
use tidings_api::bodies::timeline::{EvidenceBody, SharedChangeBody, TimelineBody, TimelineChangeBody};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::likely_mistakes::parse_duration_arg;
use tidings_api::text_format::{escape_for_terminal, format_count, format_duration};
use tidings_api::timestamps::elapsed_since;

use crate::client::{ClientArgs, percent_encode};
use crate::commands::new_client;
use crate::output::service_health::{health_label, reason_suffix};
use crate::output::{self, Column};

#[derive(Debug, Args)]
pub struct TimelineArgs {
    /// How far back to look, for example 10m (at most 24h)
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = parse_duration_arg)]
    since: Duration,
    #[command(flatten)]
    client_args: ClientArgs,
}

/// The values of `--since` that the agent accepts.
const SINCE_RANGE: RangeInclusive<Duration> = Duration::from_millis(1)..=Duration::from_secs(24 * 3_600);

/// Runs `tidings timeline`.
pub fn run(args: &TimelineArgs) -> Result<(), CliError> {
    if !SINCE_RANGE.contains(&args.since) {
        return Err(CliError::new(
            ExitKind::Failed,
            "--since is out of range: the agent keeps its timeline for 24 hours",
            "use a duration from 1ms to 24h, for example --since 10m",
        ));
    }
    let since = humantime::format_duration(args.since).to_string();
    let body =
        new_client(&args.client_args)?.get(&format!("/v1/timeline?since={}", percent_encode(&since)))?;
    output::print_object(args.client_args.output_args.output, &body, |timeline| {
        Ok(format_timeline_table(&timeline, args.since))
    })
}

fn format_timeline_table(timeline: &TimelineBody, since: Duration) -> String {
    let columns = ["TIME", "NODE", "INSTANCE", "CHANGE"].map(Column::LeftAligned);
    let rows = timeline.changes.iter().map(|change| {
        let service = change.original_name.as_ref().or(change.service.as_ref());
        let instance =
            service.into_iter().chain(&change.id).map(|name| escape_for_terminal(name)).collect::<Vec<_>>();
        let instance = if instance.is_empty() { "-".to_owned() } else { instance.join(" ") };
        vec![change.at.clone(), escape_for_terminal(&change.node), instance, describe_change(change)]
    });
    let mut rows: Vec<_> = rows.chain(timeline.shared_changes.iter().map(shared_change_row)).collect();
    rows.sort_by(|one, other| one[0].cmp(&other[0]));
    let change_count = format_count(rows.len(), "change");
    let mut lines = Vec::new();
    if let Some(time) = &timeline.shared_omitted_until {
        lines.push(format!(
            "this agent knows the changes of shared keys only since {}, and the writers' logs have the earlier ones",
            escape_for_terminal(time)
        ));
    }
    if !rows.is_empty() {
        lines.push(output::format_table(&columns, rows));
    }
    let shared_keys =
        timeline.shared_changes.iter().flat_map(|change| change.set.iter().chain(&change.deleted));
    let owned_writes = timeline.counts.values.iter().map(|bucket| bucket.writes as usize);
    let writes = owned_writes.chain(shared_keys.map(|keys| keys.count)).sum();
    // The timeline does not reach back beyond the start of the agent.
    let covered_duration =
        elapsed_since(&timeline.began).map_or(since, |agent_uptime| agent_uptime.min(since));
    let omitted_suffix = if timeline.omitted == 0 {
        String::new()
    } else {
        format!(" ({} more no longer stored)", timeline.omitted)
    };
    lines.push(format!(
        "{change_count}{omitted_suffix} and {} in the last {}",
        format_count(writes, "key write"),
        format_duration(covered_duration)
    ));
    lines.join("\n")
}

fn shared_change_row(SharedChangeBody { at, writer, set, deleted }: &SharedChangeBody) -> Vec<String> {
    let set = set.iter().map(|keys| format!("set {}", keys.with_names()));
    let parts: Vec<_> =
        set.chain(deleted.iter().map(|keys| format!("deleted {}", keys.with_names()))).collect();
    [at, writer.as_deref().unwrap_or("(unknown)"), "-", &parts.join("; ")].map(escape_for_terminal).into()
}

/// Describes a change of a node's state or of a service instance's health as text for the user.
fn describe_change(change: &TimelineChangeBody) -> String {
    let TimelineChangeBody { node, state, was, health, checked, reason, evidence, .. } = change;
    if let Some(state) = state {
        return describe_node_change(node, state, was.as_deref(), evidence, false);
    }
    let label = health_label(health.as_deref().unwrap_or("-"), *checked, reason.as_deref());
    format!("{label}{}", reason_suffix(reason.as_deref()))
}

/// Describes the change of `node` from `previous_state` to `state`, with the failure detector's reasons for
/// the change. If `verbose` is true, phi and the cause (failed probes or missed heartbeats) are included
/// unless the crash watch decided.
pub(crate) fn describe_node_change(
    node: &str,
    state: &str,
    previous_state: Option<&str>,
    evidence: &EvidenceBody,
    verbose: bool,
) -> String {
    let description = match (state, previous_state) {
        ("live", Some("suspected")) => "live, no longer suspected".to_owned(),
        ("live", Some("unreachable" | "departed")) => "live again".to_owned(),
        _ => escape_for_terminal(state),
    };
    let evidence = evidence.describe(node, verbose);
    if evidence.is_empty() { description } else { format!("{description}: {}", evidence.join("; ")) }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use tidings_api::bodies::timeline::{CountBucketBody, CountSeriesBody};

    #[test]
    fn timeline_table_describes_each_change() {
        let some_string = |text: &str| Some(text.to_owned());
        let node_change = |second: u8, state: &str, previous_state: Option<&str>| TimelineChangeBody {
            at: format!("2020-01-01T00:00:{second:02}.000Z"),
            node: "api-3".to_owned(),
            state: some_string(state),
            was: previous_state.map(str::to_owned),
            ..TimelineChangeBody::default()
        };
        let instance_change = |second: u8, health: &str, reason: Option<&str>| TimelineChangeBody {
            service: some_string("pay"),
            id: some_string("80"),
            health: some_string(health),
            state: None,
            checked: Some(reason.is_some()),
            reason: reason.map(str::to_owned),
            ..node_change(second, "", None)
        };
        let bucket = CountBucketBody { at: String::new(), writes: 7, live: 2, suspected: 0, unreachable: 0 };
        let timeline = TimelineBody {
            at: String::new(),
            began: "2019-01-01T00:00:00.000Z".to_owned(),
            changes: vec![
                node_change(1, "joined", None),
                node_change(2, "unreachable", Some("joined")),
                node_change(3, "live", Some("unreachable")),
                instance_change(4, "passing", None),
                instance_change(5, "failing", Some("it takes no connection")),
                node_change(6, "departed", Some("live")),
            ],
            omitted: 3,
            counts: CountSeriesBody { every_ms: 10_000, values: vec![bucket] },
            shared_changes: Vec::new(),
            shared_omitted_until: None,
        };
        expect![[r#"
            TIME                      NODE   INSTANCE  CHANGE
            2020-01-01T00:00:01.000Z  api-3  -         joined
            2020-01-01T00:00:02.000Z  api-3  -         unreachable
            2020-01-01T00:00:03.000Z  api-3  -         live again
            2020-01-01T00:00:04.000Z  api-3  pay 80    no check
            2020-01-01T00:00:05.000Z  api-3  pay 80    failing: the health check cannot connect
            2020-01-01T00:00:06.000Z  api-3  -         departed
            6 changes (3 more no longer stored) and 7 key writes in the last 1h"#]]
        .assert_eq(&format_timeline_table(&timeline, Duration::from_secs(3_600)));
    }
}
