//! Handles `POST /v1/join`, which merges this node's cluster with the cluster at other addresses.

use std::sync::Arc;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use serde_json::Value;
use tidings::membership::{JoinAttempt, JoinOutcome};
use tidings::{Error, Node};
use tidings_api::bodies::agent_control::{JoinAttemptBody, JoinBody, JoinRequestBody};
use tidings_api::likely_mistakes::describe_lookalike;
use tidings_api::user_input::{parse_list, trim_and_unquote};

use crate::http::problem_details::{Problem, ProblemKind};
use crate::http::request_body::{decode_body, read_body};
use crate::http::state::AppState;

pub(crate) async fn join_cluster(
    State(state): State<Arc<AppState>>,
    body: Body,
) -> Result<Json<JoinBody>, Problem> {
    let targets = parse_targets(&read_body(body).await?)?;
    let result = tokio::select! {
        biased;
        problem = state.wait_for_shutdown() => return Err(problem),
        result = state.node.join(targets) => result,
    };
    if let Err(Error::Seed { seed }) = &result {
        let fix = "write each address as HOST or HOST:PORT, for example 10.0.0.7 or [fd00::7]:8434";
        let fix = describe_lookalike(seed).unwrap_or_else(|| fix.to_owned());
        return Err(Problem::new(ProblemKind::BadRequest, format!("invalid address {seed:?}"), fix));
    }
    let attempts: Vec<_> =
        result?.into_iter().map(|attempt| attempt_body(attempt, state.node.cluster())).collect();
    for attempt in &attempts {
        tracing::info!("asked to join {}: {}", attempt.target, attempt.detail);
    }
    Ok(Json(JoinBody { joined: attempts.iter().any(|attempt| attempt.node.is_some()), attempts }))
}

/// Returns the addresses in a request body. As in the setting `seed`, commas also separate addresses.
fn parse_targets(body: &[u8]) -> Result<Vec<String>, Problem> {
    let JoinRequestBody { addresses } = serde_json::from_str(&decode_body(body)?).map_err(|error| {
        let fix = r#"send JSON such as {"addresses": ["10.0.0.7:8434"]}"#;
        Problem::new(ProblemKind::BadRequest, format!("invalid request body: {error}"), fix)
    })?;
    let list: Value = addresses.iter().map(|address| trim_and_unquote(address)).collect();
    let targets = parse_list(&list).unwrap_or_default();
    if !(1..=Node::MAX_JOIN_ADDRESSES).contains(&targets.len()) {
        let detail = format!("the join request has {} addresses", targets.len());
        let fix =
            format!("give 1 to {} addresses; one node of a cluster is enough", Node::MAX_JOIN_ADDRESSES);
        return Err(Problem::new(ProblemKind::BadRequest, detail, fix));
    }
    Ok(targets.into_iter().map(str::to_owned).collect())
}

#[allow(clippy::wildcard_enum_match_arm)]
fn attempt_body(JoinAttempt { target, address, outcome, .. }: JoinAttempt, cluster: &str) -> JoinAttemptBody {
    let body = |outcome: &str, detail: &str| JoinAttemptBody {
        target: target.clone(),
        address,
        outcome: outcome.to_owned(),
        node: None,
        detail: detail.to_owned(),
        fix: None,
    };
    let failure = |outcome: &str, detail: &str, fix: &str| JoinAttemptBody {
        fix: Some(fix.to_owned()),
        ..body(outcome, detail)
    };
    match outcome {
        JoinOutcome::Joined(name) => {
            JoinAttemptBody { node: Some(name.to_string()), ..body("joined", &format!("joined {name}")) }
        }
        JoinOutcome::OwnAddress => {
            failure("self", "leads to this node itself", "give the address of another node")
        }
        JoinOutcome::NameTaken(holder) => failure(
            "name-taken",
            &format!("that cluster already has a node with this node's name, at {holder}"),
            "restart one of the two nodes with another --name; if the other has just stopped, try again",
        ),
        JoinOutcome::UnknownKey(fingerprint) => failure(
            "unknown-key",
            &format!("uses the encryption key {fingerprint}, which this node does not have"),
            "give both agents the same --key-file",
        ),
        JoinOutcome::Ignored => failure(
            "ignored",
            &format!("accepts TCP connections, but does not answer as a node of the cluster {cluster:?}"),
            "check that both nodes have the same cluster name and key file, that this is the gossip port, \
             and that UDP is not blocked",
        ),
        JoinOutcome::NoAnswer => failure(
            "no-answer",
            "no answer",
            "check that an agent runs there and that no firewall blocks it; an agent without a seed or \
             --listen is reachable on loopback only",
        ),
        JoinOutcome::Unresolved(cause) => failure(
            "unresolved",
            &format!("does not resolve: {cause}"),
            "check the name, or give an IP address",
        ),
        JoinOutcome::OtherFamily => failure(
            "other-ip-version",
            "not contacted, because this node does not listen on that IP version",
            "restart this agent with --listen [::] and --advertise to use both IPv4 and IPv6",
        ),
        JoinOutcome::LoopbackOnly => failure(
            "loopback-only",
            "not contacted, because this node gossips on loopback only",
            &format!("restart this agent with --seed {target}, and without a loopback address in --listen"),
        ),
        JoinOutcome::FixedNeighbours => failure(
            "fixed-neighbours",
            "not contacted, because this node gossips only with its neighbours",
            "add the address to `neighbour` in the configuration file, and run `tidings reload`",
        ),
        JoinOutcome::Skipped => failure(
            "skipped",
            &format!("addresses beyond the limit of {} were not contacted", Node::MAX_JOIN_ADDRESSES),
            "give fewer addresses at a time",
        ),
        // `Incomplete` is the only other outcome, but the enum is non-exhaustive.
        _ => failure(
            "incomplete",
            "a node answered, but has not become a live member yet",
            "try again, and run `tidings status` on both nodes if that does not help",
        ),
    }
}
