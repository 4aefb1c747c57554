//! Handles `GET /v1/kv/{owner}/{key}`, which returns a key's value, either at once or, as a blocking query,
//! once it changes.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use schemars::JsonSchema;
use serde::Deserialize;
use tidings::{KeyRecord, Node, Revision};
use tidings_api::bodies::KeyEntryBody;
use tidings_api::etag::ETag;
use tidings_api::timeouts::MAX_BLOCKING_WAIT;
use tokio::time::{Instant, timeout_at};

use crate::http::extractors::etag_preconditions::Preconditions;
use crate::http::extractors::{KeyPath, parse_query};
use crate::http::handlers::kv::write::optional_duration_serde;
use crate::http::problem_details::{Problem, ProblemKind};
use crate::http::state::AppState;

/// How often a blocking query with `live` looks at the owner. No event reports that a node is suspected.
const LIVENESS_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The query parameters for reading a key, for example `?wait=30s&raw=true`.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct ReadParams {
    /// How long to wait for the key to differ from the `ETag` in `If-None-Match` or, without that header, for
    /// the key to exist. For example `30s`; the maximum is one hour.
    #[serde(default, deserialize_with = "optional_duration_serde::deserialize")]
    #[schemars(with = "Option<String>")]
    wait: Option<Duration>,
    /// Whether to return only the raw bytes of the value instead of JSON.
    #[serde(default)]
    raw: bool,
    /// Whether to treat the key as absent unless its owner is live and responsive.
    #[serde(default)]
    live: bool,
}

/// Handles `GET /v1/kv/{owner}/{key}`.
pub(crate) async fn get_key(
    State(state): State<Arc<AppState>>,
    headers: HeaderMap,
    uri: Uri,
    key_path: KeyPath,
) -> Result<Response, Problem> {
    let params: ReadParams = parse_query(&uri)?;
    let wait = params.wait.unwrap_or_default();
    if wait > MAX_BLOCKING_WAIT {
        let detail = "the wait time exceeds the maximum of one hour";
        return Err(Problem::new(ProblemKind::BadRequest, detail, "use a wait time of 1h or less"));
    }
    let owner =
        if key_path.is_owned_by(state.node.name()) { state.node.name().as_str() } else { &key_path.owner };
    let preconditions = Preconditions::from_headers(&headers)?;
    let mut record = match wait_for_key_change(&state, owner, &key_path.key, &preconditions, &params).await? {
        WaitResult::Current(record) => record,
        WaitResult::ClientIsAhead(revision) => {
            let etag_header = [(header::ETAG, ETag(revision).to_header_value())];
            return Ok((StatusCode::NOT_MODIFIED, etag_header).into_response());
        }
    };
    if record.is_none() && owner != state.node.name().as_str() {
        state.require_joined().await?;
        // The node may have joined since the first read.
        record = state.node.get(owner, &key_path.key).await?;
    }
    let Some(record) = record else {
        return Err(match state.node.state(owner).await? {
            Some(_) => state.key_not_found(owner, &key_path.key, "get").await,
            None => state.node_not_found(owner).await,
        });
    };
    if params.live && !is_responsive(&state.node, owner).await? {
        let detail = format!("the key's owner, {owner}, is not live or does not answer");
        return Err(Problem::new(
            ProblemKind::NoSuchKey,
            detail,
            "remove `live` to read the last known value",
        ));
    }
    let etag_header = [(header::ETAG, ETag(record.revision()).to_header_value())];
    // The response for a key with a TTL differs every time, because it includes the remaining time. A
    // blocking query, however, only asks for a newer write.
    let may_be_not_modified = record.lifetime.ttl.is_none() || !wait.is_zero();
    Ok(if may_be_not_modified && preconditions.is_not_modified(record.revision()) {
        (StatusCode::NOT_MODIFIED, etag_header).into_response()
    } else if params.raw {
        // These headers keep a browser from rendering the value as a page of the agent.
        let content_headers =
            [(header::CONTENT_TYPE, "application/octet-stream"), (header::X_CONTENT_TYPE_OPTIONS, "nosniff")];
        (etag_header, content_headers, record.value.as_bytes().to_vec()).into_response()
    } else {
        let mut entry = KeyEntryBody::new(owner, &key_path.key, &record);
        state.event_log.add_receive_times([&mut entry]).await;
        (etag_header, Json(entry)).into_response()
    })
}

async fn is_responsive(node: &Node, name: &str) -> Result<bool, Problem> {
    Ok(node.membership().await?.nodes().get(name).is_some_and(|status| status.is_responsive))
}

/// The result of waiting for a key to change.
enum WaitResult {
    Current(Option<KeyRecord>),
    /// The client has this revision from another agent, and this agent has not received it yet.
    ClientIsAhead(Revision),
}

/// How this agent's replica of an owner compares with a revision that a client has seen.
#[derive(PartialEq, Eq)]
enum ReplicaProgress {
    UpToDate,
    Behind,
    /// This agent has not heard of the owner, possibly because it lags.
    Missing,
}

async fn compare_replica(
    node: &Node,
    owner: &str,
    key: &str,
    seen: Revision,
) -> Result<ReplicaProgress, Problem> {
    Ok(match node.state_with_prefix(owner, key).await?.map(|state| state.member) {
        Some(member) if member.is_self || (member.generation, member.max_version) >= seen => {
            ReplicaProgress::UpToDate
        }
        Some(_) => ReplicaProgress::Behind,
        None if node.forgotten_nodes().await?.iter().any(|forgotten| forgotten.name.as_str() == owner) => {
            ReplicaProgress::UpToDate
        }
        None => ReplicaProgress::Missing,
    })
}

/// Returns the key's record as soon as it is newer than what the client has, or after `wait`. A client that
/// sends no `If-None-Match` is waiting for the key to exist.
async fn wait_for_key_change(
    state: &AppState,
    owner: &str,
    key: &str,
    preconditions: &Preconditions,
    params: &ReadParams,
) -> Result<WaitResult, Problem> {
    let wait = params.wait.unwrap_or_default();
    let deadline = Instant::now() + wait;
    let mut subscription = None;
    let seen_revision = preconditions.latest_known_revision().filter(|_| !wait.is_zero());
    loop {
        // This comes first, so that the record is at least as new as the replica that was compared.
        let progress = match seen_revision {
            Some(seen) => compare_replica(&state.node, owner, key, seen).await?,
            None => ReplicaProgress::UpToDate,
        };
        let record = state.node.get(owner, key).await?;
        let is_hidden = params.live && !is_responsive(&state.node, owner).await?;
        let is_unchanged = match record.as_ref().filter(|_| !is_hidden) {
            Some(record) => preconditions.is_not_modified(record.revision()),
            None => preconditions.lacks_if_none_match(),
        };
        if (!is_unchanged && progress == ReplicaProgress::UpToDate) || Instant::now() >= deadline {
            return Ok(match (progress, seen_revision) {
                (ReplicaProgress::Behind, Some(seen)) => WaitResult::ClientIsAhead(seen),
                (ReplicaProgress::Missing, Some(seen)) if record.is_some() => WaitResult::ClientIsAhead(seen),
                _ => WaitResult::Current(record),
            });
        }
        let Some((_, changes)) = &mut subscription else {
            let permit = state
                .watcher_permits
                .try_acquire()
                .map_err(|_| Problem::too_many_watchers(state.max_watchers))?;
            let mut changes = state.node.watch(key).await?;
            changes.take_state();
            subscription = Some((permit, changes));
            // The key may have changed before the watch started, so it is read once more.
            continue;
        };
        let wake_at =
            if params.live { deadline.min(Instant::now() + LIVENESS_POLL_INTERVAL) } else { deadline };
        tokio::select! {
            biased;
            problem = state.wait_for_shutdown() => return Err(problem),
            // After a change, and when the time is up, the key is read again.
            _ = timeout_at(wake_at, changes.next()) => {}
        }
    }
}
