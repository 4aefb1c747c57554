//! The result of a run in plain sentences, one per line.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_api::text::{escape_for_terminal, format_count};
use tidings_core::{RequestOutcome as Answer, UnansweredReason};
use tidings_sim::NodeIndex;
use tidings_sim::checker::Promise;
use tidings_sim::scenario::{
    CrashDetection, Disturbance, Measurements, Outcome, RequestResult, Scenario, Traffic, WriteSpread,
};

use crate::sim::join_with_and;

/// Up to this many writes, requests, crashes or islands are described one by one. More are summarised.
const MAX_ITEMS_LISTED: usize = 3;

/// The first paragraph of the report: what happened to the cluster.
pub(super) fn summarise_outcome(
    scenario: &Scenario,
    outcome: &Outcome,
    measured: &Measurements,
) -> Vec<String> {
    let mut lines = vec![describe_convergence(outcome, measured)];
    lines.extend(describe_islands(&measured.islands));
    lines.extend(describe_writes(&measured.writes, scenario.interval));
    // The traffic during a write only shows its cost if little else is going on.
    if let ([write], [], []) = (&measured.writes[..], &measured.requests[..], &measured.crashes[..]) {
        lines.extend(write.traffic.as_ref().map(describe_traffic_during_write));
    }
    lines.extend(describe_requests(&measured.requests));
    lines.extend(describe_crashes(&measured.crashes));
    match measured.marked_while_running {
        0 if measured.crashes.is_empty() => {}
        0 => lines.push("No running node was marked as unreachable.".to_owned()),
        1 => lines.push("1 running node was marked as unreachable at some point.".to_owned()),
        marked => lines.push(format!("{marked} running nodes were marked as unreachable at some point.")),
    }
    lines
}

/// The second paragraph of the report: what the nodes sent.
pub(super) fn summarise_traffic(measured: &Measurements) -> Vec<String> {
    let total = &measured.traffic;
    let targets = total.targets;
    let mut lines = vec![
        format!(
            "Targets: Of {} rounds, {} contacted a live node, {} an unreachable node and {} a seed.",
            targets.rounds, targets.live, targets.unreachable, targets.seed
        ),
        format!("Messages: The nodes sent {}.", format_message_counts(total)),
    ];
    lines.extend(
        format_rates(total).map(|rates| format!("Cost: Over the whole run, each node sent {rates}.")),
    );
    let at_rest = measured.at_rest.as_ref().and_then(format_rates);
    lines.extend(
        at_rest.map(|rates| format!("At rest: Once nothing changed any more, each node sent {rates}.")),
    );
    lines
}

fn describe_convergence(outcome: &Outcome, measured: &Measurements) -> String {
    if let Some(broken) = &outcome.broken {
        let stop = format!(
            "stopped after {} because promise {} was broken",
            format_duration(broken.at),
            broken.promise
        );
        return if matches!(broken.promise, Promise::L1 | Promise::L2 | Promise::L3) {
            format!("The cluster did not converge. The run {stop}.")
        } else {
            format!("The run {stop}.")
        };
    }
    let cluster = format!("The cluster of {}", format_count(measured.running, "node"));
    let Some(convergence) = measured.convergence else {
        return match measured.running {
            0 => "No node was running at the end.".to_owned(),
            _ => format!("{cluster} did not converge, although the network was working at the end."),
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
        format!("{cluster} was already in agreement right after {event}.")
    } else {
        format!("{cluster} converged {} after {event}.", format_duration(convergence.took))
    }
}

fn describe_islands(islands: &[Vec<NodeIndex>]) -> Option<String> {
    let members = |island: &Vec<NodeIndex>| {
        let mut names: Vec<_> =
            island.iter().take(MAX_ITEMS_LISTED).map(|place| place.0.to_string()).collect();
        if island.len() > MAX_ITEMS_LISTED {
            names.push(format!("{} more", island.len() - MAX_ITEMS_LISTED));
        }
        format!("{} {}", if island.len() == 1 { "node" } else { "nodes" }, join_with_and(&names))
    };
    let mut listed: Vec<_> = islands.iter().take(MAX_ITEMS_LISTED).map(members).collect();
    if islands.len() > MAX_ITEMS_LISTED {
        listed.push(format!("{} more", islands.len() - MAX_ITEMS_LISTED));
    }
    (!islands.is_empty()).then(|| {
        format!(
            "It remains split into {} islands that do not know each other: {}.",
            islands.len(),
            listed.join("; ")
        )
    })
}

fn describe_writes(writes: &[WriteSpread], interval: Duration) -> Vec<String> {
    let mut lines = Vec::new();
    if writes.len() <= MAX_ITEMS_LISTED {
        lines.extend(writes.iter().map(|write| describe_write(write, interval)));
    } else {
        let times: Vec<_> = writes.iter().filter_map(|write| write.took).collect();
        let share = format!("Of {} writes, {} reached all other running nodes", writes.len(), times.len());
        lines.push(match times.iter().max() {
            Some(&slowest) => {
                format!("{share}. The slowest took {}.", format_duration_with_intervals(slowest, interval))
            }
            None => format!("{share}."),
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
    let reached = write.by_rumor + write.by_anti_entropy;
    match write.took {
        Some(took) => {
            format!(
                "{subject} reached {} in {}.",
                format_all_others(reached),
                format_duration_with_intervals(took, interval)
            )
        }
        None if write.missing == 0 => format!("{subject} had no other running node to reach."),
        None => {
            format!(
                "{subject} reached only {reached} of {}.",
                format_count(reached + write.missing, "other node")
            )
        }
    }
}

fn describe_requests(requests: &[RequestResult]) -> Vec<String> {
    if requests.len() <= MAX_ITEMS_LISTED {
        let describe = |request: &RequestResult| {
            let requester = request.requester.0;
            let owner = request.owner.0;
            let key = escape_for_terminal(&request.key);
            format!(
                "Node {requester}'s request to change \"{key}\" on node {owner} {}.",
                describe_request_result(request)
            )
        };
        return requests.iter().map(describe).collect();
    }
    let mut tally = BTreeMap::<_, usize>::new();
    for request in requests {
        *tally.entry(describe_request_result(request)).or_default() += 1;
    }
    let describe = |(result, number): (&str, usize)| {
        let result = if number == 1 { result.to_owned() } else { result.replacen("was ", "were ", 1) };
        format!("{number} of {} change requests {result}.", requests.len())
    };
    tally.into_iter().map(describe).collect()
}

fn describe_request_result(request: &RequestResult) -> &'static str {
    match &request.answer {
        Some(Ok(Answer::Applied(_))) => "was granted",
        Some(Ok(Answer::Conflict(_))) => "was refused for being based on a stale version",
        Some(Ok(Answer::NotAllowed)) => "was refused because the owner allows no requests for the key",
        Some(Ok(Answer::Absent)) => "was refused because the key did not exist",
        Some(Ok(Answer::Refused(_))) => "was refused by the owner",
        Some(Err(UnansweredReason::Late)) => "timed out",
        Some(Err(UnansweredReason::Left)) => "was withdrawn because the requester left",
        Some(Err(UnansweredReason::Unsaved)) => "could not be saved by the requester",
        None => "got no answer before the requester or the run stopped",
    }
}

fn describe_crashes(crashes: &[CrashDetection]) -> Vec<String> {
    if crashes.len() <= MAX_ITEMS_LISTED {
        return crashes.iter().map(describe_crash).collect();
    }
    let times: Vec<_> = crashes.iter().filter_map(|crash| crash.took).collect();
    let share = format!(
        "Of {} crashes, {} lasted long enough for all other nodes to detect",
        crashes.len(),
        times.len()
    );
    vec![match times.iter().max() {
        Some(&slowest) => format!("{share}. The slowest took {}.", format_duration(slowest)),
        None => format!("{share}."),
    }]
}

fn describe_crash(crash: &CrashDetection) -> String {
    let subject = format!("Node {} crashed, and", crash.node.0);
    match (crash.took, crash.detected_by) {
        (Some(took), nodes) => {
            format!(
                "{subject} {} marked it as unreachable within {}.",
                format_all_others(nodes),
                format_duration(took)
            )
        }
        (None, 0) => format!("{subject} no node marked it as unreachable while it was down."),
        (None, nodes) => {
            format!(
                "{subject} only {} marked it as unreachable while it was down.",
                format_count(nodes, "node")
            )
        }
    }
}

fn format_all_others(nodes: usize) -> String {
    match nodes {
        1 => "the other node".to_owned(),
        2 => "both other nodes".to_owned(),
        _ => format!("all {nodes} other nodes"),
    }
}

/// The datagrams by kind, under the names that PROTOCOL.md uses.
pub(super) fn message_counts(traffic: &Traffic) -> [(&'static str, u64); 8] {
    let counts = traffic.counts;
    let gossip = counts.syns + counts.acks + counts.ack2s + counts.pushes + counts.rumors + counts.asks;
    [
        ("PUSH", counts.pushes),
        ("PULL", traffic.pulls),
        ("SYN", counts.syns - traffic.pulls),
        ("ACK", counts.acks),
        ("ACK2", counts.ack2s),
        ("RUMOR", counts.rumors),
        ("ASK", counts.asks),
        ("other", counts.messages() - gossip),
    ]
}

fn format_message_counts(traffic: &Traffic) -> String {
    let sent = message_counts(traffic).into_iter().filter(|(_, count)| *count > 0);
    let kinds: Vec<_> = sent.map(|(kind, count)| format!("{count} {kind}")).collect();
    match traffic.counts.messages() {
        0 => "no messages".to_owned(),
        1 => format!("{} message", join_with_and(&kinds)),
        _ => format!("{} messages", join_with_and(&kinds)),
    }
}

fn format_rates(traffic: &Traffic) -> Option<String> {
    let messages = traffic.messages_per_node_second()?;
    let bytes = traffic.bytes_per_node_second()?;
    Some(format!("{messages:.1} messages and {bytes:.0} bytes per second"))
}

fn format_duration(time: Duration) -> String {
    match time.as_millis() {
        0 => "less than 1 ms".to_owned(),
        millis @ 1..1_000 => format!("{millis} ms"),
        _ => format!("{:.1} s", time.as_secs_f64()),
    }
}

fn format_duration_with_intervals(took: Duration, interval: Duration) -> String {
    let intervals = took.div_duration_f64(interval);
    let decimals = if intervals < 1.0 { 2 } else { 1 };
    format!("{} ({intervals:.decimals$} gossip intervals)", format_duration(took))
}
