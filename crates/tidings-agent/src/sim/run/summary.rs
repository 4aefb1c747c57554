//! Summarises the result of `tidings sim run` in plain sentences, one per line.
//!
//! The first paragraph covers convergence, writes, change requests and crashes. The second covers traffic.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_api::text_format::{escape_for_terminal, format_count};
use tidings_core::{RequestOutcome, UnansweredReason};
use tidings_sim::NodeIndex;
use tidings_sim::internal::Promise;
use tidings_sim::scenario::{
    CrashDetection, Disturbance, Measurements, Outcome, RequestResult, Scenario, Traffic, WriteSpread,
};

use crate::sim::join_with_and;

/// The maximum number of writes, requests to change another node's key, crashes or disconnected groups of
/// nodes that the summary describes one by one. If there are more, it gives an overview.
const MAX_ITEMS_LISTED: usize = 3;

/// Returns the sentences that describe what happened to the cluster, which form the report's first paragraph.
pub(super) fn summarise_outcome(
    scenario: &Scenario,
    outcome: &Outcome,
    measurements: &Measurements,
) -> Vec<String> {
    let mut lines = vec![describe_convergence(outcome, measurements)];
    lines.extend(describe_disconnected_groups(&measurements.islands));
    lines.extend(describe_writes(&measurements.writes, scenario.interval));
    // The traffic during a write only shows its cost if little else is going on.
    if let ([write], [], []) =
        (&measurements.writes[..], &measurements.requests[..], &measurements.crashes[..])
    {
        lines.extend(write.traffic.as_ref().map(describe_traffic_during_write));
    }
    lines.extend(describe_change_requests(&measurements.requests));
    lines.extend(describe_crashes(&measurements.crashes));
    match measurements.marked_while_running {
        0 if measurements.crashes.is_empty() => {}
        0 => lines.push("No running node was marked as unreachable.".to_owned()),
        1 => lines.push("1 running node was marked as unreachable at some point.".to_owned()),
        marked_count => {
            lines.push(format!("{marked_count} running nodes were marked as unreachable at some point."));
        }
    }
    lines
}

/// Returns the sentences that describe the nodes' traffic, which form the report's second paragraph.
pub(super) fn summarise_traffic(measurements: &Measurements) -> Vec<String> {
    let traffic = &measurements.traffic;
    let targets = traffic.targets;
    let mut lines = vec![
        format!(
            "Targets: Of {} gossip rounds, {} contacted a live node, {} an unreachable node and {} a seed.",
            targets.rounds, targets.live, targets.unreachable, targets.seed
        ),
        format!("Messages: The nodes sent {}.", format_message_counts(traffic)),
    ];
    lines.extend(
        format_traffic_rates(traffic)
            .map(|rates| format!("Cost: Over the whole run, each node sent {rates}.")),
    );
    let idle_rates = measurements.at_rest.as_ref().and_then(format_traffic_rates);
    lines.extend(
        idle_rates.map(|rates| format!("At rest: Once the cluster was idle, each node sent {rates}.")),
    );
    lines
}

fn describe_convergence(outcome: &Outcome, measurements: &Measurements) -> String {
    if let Some(violation) = &outcome.violation {
        let stop_reason = format!(
            "stopped after {} because promise {} was broken",
            format_duration(violation.at),
            violation.promise
        );
        return if matches!(violation.promise, Promise::L1 | Promise::L2 | Promise::L3) {
            format!("The cluster did not converge. The run {stop_reason}.")
        } else {
            format!("The run {stop_reason}.")
        };
    }
    let subject = format!("The cluster of {}", format_count(measurements.running, "node"));
    let Some(convergence) = measurements.convergence else {
        return match measurements.running {
            0 => "No node was running at the end.".to_owned(),
            _ => format!("{subject} did not converge, although the network was working at the end."),
        };
    };
    let event = match convergence.after {
        Disturbance::Start => "the last node started",
        Disturbance::Crash => "the last crash",
        Disturbance::Departure => "the last departure",
        Disturbance::Write => "the last write",
        Disturbance::Request => "the last change request",
        Disturbance::FaultEnd => "the last fault ended",
        _ => "the last change",
    };
    if convergence.took.is_zero() {
        format!("{subject} was already in agreement right after {event}.")
    } else {
        format!("{subject} converged {} after {event}.", format_duration(convergence.took))
    }
}

fn describe_disconnected_groups(islands: &[Vec<NodeIndex>]) -> Option<String> {
    let describe_members = |island: &Vec<NodeIndex>| {
        let mut names: Vec<_> =
            island.iter().take(MAX_ITEMS_LISTED).map(|node_index| node_index.0.to_string()).collect();
        if island.len() > MAX_ITEMS_LISTED {
            names.push(format!("{} more", island.len() - MAX_ITEMS_LISTED));
        }
        format!("{} {}", if island.len() == 1 { "node" } else { "nodes" }, join_with_and(&names))
    };
    let mut descriptions: Vec<_> = islands.iter().take(MAX_ITEMS_LISTED).map(describe_members).collect();
    if islands.len() > MAX_ITEMS_LISTED {
        descriptions.push(format!("{} more", islands.len() - MAX_ITEMS_LISTED));
    }
    (!islands.is_empty()).then(|| {
        format!(
            "It remains split into {} islands that do not know each other: {}.",
            islands.len(),
            descriptions.join("; ")
        )
    })
}

fn describe_writes(writes: &[WriteSpread], interval: Duration) -> Vec<String> {
    let mut lines = Vec::new();
    if writes.len() <= MAX_ITEMS_LISTED {
        lines.extend(writes.iter().map(|write| describe_write(write, interval)));
    } else {
        let durations: Vec<_> = writes.iter().filter_map(|write| write.took).collect();
        let overview =
            format!("Of {} writes, {} reached all other running nodes", writes.len(), durations.len());
        lines.push(match durations.iter().max() {
            Some(&slowest) => {
                format!("{overview}. The slowest took {}.", format_duration_with_intervals(slowest, interval))
            }
            None => format!("{overview}."),
        });
    }
    let by_rumor: usize = writes.iter().map(|write| write.by_rumor).sum();
    let by_anti_entropy: usize = writes.iter().map(|write| write.by_anti_entropy).sum();
    let subject = if writes.len() == 1 { "It" } else { "They" };
    match (by_rumor, by_anti_entropy) {
        (0, 0) => {}
        (_, 0) => lines.push(format!("{subject} spread by rumor alone.")),
        (0, _) => lines.push(format!("{subject} spread by anti-entropy alone.")),
        _ => lines.push(format!(
            "Rumors made {by_rumor} of the deliveries, and anti-entropy made {by_anti_entropy}."
        )),
    }
    lines
}

fn describe_traffic_during_write(traffic: &Traffic) -> String {
    let rounds = format_count(usize::try_from(traffic.targets.rounds).unwrap_or(usize::MAX), "round");
    format!("Meanwhile, the nodes ran {rounds} and sent {}.", format_message_counts(traffic))
}

fn describe_write(write: &WriteSpread, interval: Duration) -> String {
    let subject = format!("Node {}'s write of \"{}\"", write.owner.0, escape_for_terminal(&write.key));
    let reached_count = write.by_rumor + write.by_anti_entropy;
    match write.took {
        Some(duration) => {
            format!(
                "{subject} reached {} in {}.",
                format_other_nodes_phrase(reached_count),
                format_duration_with_intervals(duration, interval)
            )
        }
        None if write.missing == 0 => format!("{subject} had no other running node to reach."),
        None => {
            format!(
                "{subject} reached only {reached_count} of {}.",
                format_count(reached_count + write.missing, "other node")
            )
        }
    }
}

fn describe_change_requests(requests: &[RequestResult]) -> Vec<String> {
    if requests.len() <= MAX_ITEMS_LISTED {
        let describe = |request: &RequestResult| {
            let requester = request.requester.0;
            let owner = request.owner.0;
            let key = escape_for_terminal(&request.key);
            format!(
                "Node {requester}'s request to change \"{key}\" on node {owner} {}.",
                describe_change_request_result(request)
            )
        };
        return requests.iter().map(describe).collect();
    }
    let mut counts_by_result = BTreeMap::<_, usize>::new();
    for request in requests {
        *counts_by_result.entry(describe_change_request_result(request)).or_default() += 1;
    }
    let describe = |(result, count): (&str, usize)| {
        let result = if count == 1 { result.to_owned() } else { result.replacen("was ", "were ", 1) };
        format!("{count} of {} change requests {result}.", requests.len())
    };
    counts_by_result.into_iter().map(describe).collect()
}

fn describe_change_request_result(request: &RequestResult) -> &'static str {
    match &request.answer {
        Some(Ok(RequestOutcome::Applied(_))) => "was granted",
        Some(Ok(RequestOutcome::Conflict(_))) => "was refused for being based on a stale version",
        Some(Ok(RequestOutcome::NotAllowed)) => {
            "was refused because the owner allows no requests for the key"
        }
        Some(Ok(RequestOutcome::Absent)) => "was refused because the key did not exist",
        Some(Ok(RequestOutcome::Refused(_))) => "was refused by the owner",
        Some(Err(UnansweredReason::Late)) => "timed out",
        Some(Err(UnansweredReason::Left)) => "was withdrawn because the requester departed",
        Some(Err(UnansweredReason::Unsaved)) => "could not be saved by the requester",
        None => "got no reply before the requester or the run stopped",
    }
}

fn describe_crashes(crashes: &[CrashDetection]) -> Vec<String> {
    if crashes.len() <= MAX_ITEMS_LISTED {
        return crashes.iter().map(describe_crash).collect();
    }
    let durations: Vec<_> = crashes.iter().filter_map(|crash| crash.took).collect();
    let overview = format!(
        "Of {} crashes, {} lasted long enough for all other nodes to detect",
        crashes.len(),
        durations.len()
    );
    vec![match durations.iter().max() {
        Some(&slowest) => format!("{overview}. The slowest took {}.", format_duration(slowest)),
        None => format!("{overview}."),
    }]
}

fn describe_crash(crash: &CrashDetection) -> String {
    let subject = format!("Node {} crashed, and", crash.node.0);
    match (crash.took, crash.detected_by) {
        (Some(duration), node_count) => {
            format!(
                "{subject} {} marked it as unreachable within {}.",
                format_other_nodes_phrase(node_count),
                format_duration(duration)
            )
        }
        (None, 0) => format!("{subject} no node marked it as unreachable while it was down."),
        (None, node_count) => {
            format!(
                "{subject} only {} marked it as unreachable while it was down.",
                format_count(node_count, "node")
            )
        }
    }
}

fn format_other_nodes_phrase(node_count: usize) -> String {
    match node_count {
        1 => "the other node".to_owned(),
        2 => "both other nodes".to_owned(),
        _ => format!("all {node_count} other nodes"),
    }
}

/// Returns the number of datagrams sent of each message kind, under the names that
/// docs/protocol/wire-format.md uses.
pub(super) fn datagram_counts_by_kind(traffic: &Traffic) -> [(&'static str, u64); 8] {
    let counts = traffic.counts;
    let gossip_count = counts.syns + counts.acks + counts.ack2s + counts.pushes + counts.rumors + counts.asks;
    [
        ("PUSH", counts.pushes),
        ("PULL", traffic.pulls),
        ("SYN", counts.syns - traffic.pulls),
        ("ACK", counts.acks),
        ("ACK2", counts.ack2s),
        ("RUMOR", counts.rumors),
        ("ASK", counts.asks),
        ("other", counts.messages() - gossip_count),
    ]
}

fn format_message_counts(traffic: &Traffic) -> String {
    let nonzero_counts = datagram_counts_by_kind(traffic).into_iter().filter(|(_, count)| *count > 0);
    let kinds: Vec<_> = nonzero_counts.map(|(kind, count)| format!("{count} {kind}")).collect();
    match traffic.counts.messages() {
        0 => "no messages".to_owned(),
        1 => format!("{} message", join_with_and(&kinds)),
        _ => format!("{} messages", join_with_and(&kinds)),
    }
}

fn format_traffic_rates(traffic: &Traffic) -> Option<String> {
    let messages = traffic.messages_per_node_second()?;
    let bytes = traffic.bytes_per_node_second()?;
    Some(format!("{messages:.1} messages and {bytes:.0} bytes per second"))
}

fn format_duration(duration: Duration) -> String {
    match duration.as_millis() {
        0 => "less than 1 ms".to_owned(),
        millis @ 1..1_000 => format!("{millis} ms"),
        _ => format!("{:.1} s", duration.as_secs_f64()),
    }
}

fn format_duration_with_intervals(duration: Duration, interval: Duration) -> String {
    let intervals = duration.div_duration_f64(interval);
    let decimals = if intervals < 1.0 { 2 } else { 1 };
    format!("{} ({intervals:.decimals$} gossip intervals)", format_duration(duration))
}
