//! Converts the measurements of a simulated run to the JSON that `tidings sim run` prints.
//!
//! `null` means that something did not happen or was not measured.

use std::time::Duration;

use serde_json::{Value, json};
use tidings_core::{RequestOutcome, UnansweredReason};
use tidings_sim::scenario::{CrashDetection, Disturbance, Measurements, RequestResult, Traffic, WriteSpread};

use super::summary::datagram_counts_by_kind;

pub(super) fn measurements_json(measurements: &Measurements) -> Value {
    let convergence = measurements.convergence.map(
        |convergence| json!({ "after": disturbance_name(convergence.after), "took_ms": to_millis(convergence.took) }),
    );
    let islands: Vec<Vec<_>> = measurements
        .islands
        .iter()
        .map(|island| island.iter().map(|node_index| node_index.0).collect())
        .collect();
    json!({
        "convergence": convergence,
        "islands": islands,
        "running": measurements.running,
        "writes": measurements.writes.iter().map(write_spread_json).collect::<Vec<_>>(),
        "requests": measurements.requests.iter().map(request_result_json).collect::<Vec<_>>(),
        "crashes": measurements.crashes.iter().map(crash_detection_json).collect::<Vec<_>>(),
        "marked_while_running": measurements.marked_while_running,
        "traffic": traffic_json(&measurements.traffic),
        "at_rest": measurements.at_rest.as_ref().map(traffic_json),
    })
}

fn to_millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn disturbance_name(disturbance: Disturbance) -> &'static str {
    match disturbance {
        Disturbance::Start => "start",
        Disturbance::Crash => "crash",
        Disturbance::Departure => "departure",
        Disturbance::Write => "write",
        Disturbance::Request => "request",
        Disturbance::FaultEnd => "fault_end",
        _ => "other",
    }
}

fn write_spread_json(write: &WriteSpread) -> Value {
    json!({
        "node": write.owner.0,
        "key": write.key,
        "at_ms": to_millis(write.at),
        "took_ms": write.took.map(to_millis),
        "by_rumor": write.by_rumor,
        "by_anti_entropy": write.by_anti_entropy,
        "missing": write.missing,
        "traffic": write.traffic.as_ref().map(traffic_json),
    })
}

fn request_result_json(request: &RequestResult) -> Value {
    let result = request.answer.as_ref().map(|outcome| match outcome {
        Ok(RequestOutcome::Applied(_)) => "granted",
        Ok(RequestOutcome::Conflict(_)) => "conflict",
        Ok(RequestOutcome::NotAllowed) => "not_allowed",
        Ok(RequestOutcome::Absent) => "absent",
        Ok(RequestOutcome::Refused(_)) => "refused",
        Err(UnansweredReason::Late) => "timed_out",
        Err(UnansweredReason::Left) => "withdrawn",
        Err(UnansweredReason::Unsaved) => "unsaved",
    });
    json!({ "node": request.requester.0, "owner": request.owner.0, "key": request.key, "result": result })
}

fn crash_detection_json(crash: &CrashDetection) -> Value {
    json!({
        "node": crash.node.0,
        "at_ms": to_millis(crash.at),
        "detected_by": crash.detected_by,
        "took_ms": crash.took.map(to_millis),
    })
}

fn traffic_json(traffic: &Traffic) -> Value {
    let messages =
        datagram_counts_by_kind(traffic).map(|(kind, count)| (kind.to_lowercase(), Value::from(count)));
    let targets = traffic.targets;
    json!({
        "rounds": targets.rounds,
        "targets": { "live": targets.live, "unreachable": targets.unreachable, "seed": targets.seed },
        "messages": Value::Object(messages.into_iter().collect()),
        "messages_per_node_second": traffic.messages_per_node_second(),
        "bytes_per_node_second": traffic.bytes_per_node_second(),
    })
}
