//! The measurements of a run as JSON. `null` means that something did not happen or was not measured.

use std::time::Duration;

use serde_json::{Value, json};
use tidings_core::{Outcome, Unanswered};
use tidings_sim::scenario::{CrashDetection, Disturbance, Measurements, RequestResult, Traffic, WriteSpread};

use super::summary::message_counts;

pub(super) fn measurements(measured: &Measurements) -> Value {
    let convergence = measured.convergence.map(
        |convergence| json!({ "after": disturbance(convergence.after), "took_ms": millis(convergence.took) }),
    );
    let islands: Vec<Vec<_>> =
        measured.islands.iter().map(|island| island.iter().map(|place| place.0).collect()).collect();
    json!({
        "convergence": convergence,
        "islands": islands,
        "running": measured.running,
        "writes": measured.writes.iter().map(write).collect::<Vec<_>>(),
        "requests": measured.requests.iter().map(request).collect::<Vec<_>>(),
        "crashes": measured.crashes.iter().map(crash).collect::<Vec<_>>(),
        "marked_while_running": measured.marked_while_running,
        "traffic": traffic(&measured.traffic),
        "at_rest": measured.at_rest.as_ref().map(traffic),
    })
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn disturbance(disturbance: Disturbance) -> &'static str {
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

fn write(write: &WriteSpread) -> Value {
    json!({
        "node": write.owner.0,
        "key": write.key,
        "at_ms": millis(write.at),
        "took_ms": write.took.map(millis),
        "by_rumor": write.by_rumor,
        "by_anti_entropy": write.by_anti_entropy,
        "missing": write.missing,
        "traffic": write.traffic.as_ref().map(traffic),
    })
}

fn request(request: &RequestResult) -> Value {
    let result = request.answer.as_ref().map(|answer| match answer {
        Ok(Outcome::Applied(_)) => "granted",
        Ok(Outcome::Conflict(_)) => "conflict",
        Ok(Outcome::NotAllowed) => "not_allowed",
        Ok(Outcome::Absent) => "absent",
        Ok(Outcome::Refused(_)) => "refused",
        Err(Unanswered::Late) => "timed_out",
        Err(Unanswered::Left) => "withdrawn",
        Err(Unanswered::Unsaved) => "unsaved",
    });
    json!({ "node": request.requester.0, "owner": request.owner.0, "key": request.key, "result": result })
}

fn crash(crash: &CrashDetection) -> Value {
    json!({
        "node": crash.node.0,
        "at_ms": millis(crash.at),
        "detected_by": crash.detected_by,
        "took_ms": crash.took.map(millis),
    })
}

fn traffic(traffic: &Traffic) -> Value {
    let messages = message_counts(traffic).map(|(kind, count)| (kind.to_lowercase(), Value::from(count)));
    let targets = traffic.targets;
    json!({
        "rounds": targets.rounds,
        "targets": { "live": targets.live, "unreachable": targets.unreachable, "seed": targets.seed },
        "messages": Value::Object(messages.into_iter().collect()),
        "messages_per_node_second": traffic.messages_per_node_second(),
        "bytes_per_node_second": traffic.bytes_per_node_second(),
    })
}
