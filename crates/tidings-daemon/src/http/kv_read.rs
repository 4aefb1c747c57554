//! `GET /v1/kv/{owner}/{key}`: what a key shows, now or once that changes.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use schemars::JsonSchema;
use serde::Deserialize;
use tidings::KeyRecord;
use tidings_api::body::KeyEntryBody;
use tidings_api::etag::ETag;
use tidings_api::timeouts::MAX_WAIT;
use tokio::time::{Instant, timeout_at};

use crate::http::extract::{KeyPath, normalize_flags};
use crate::http::kv_write::humantime_text;
use crate::http::preconditions::Preconditions;
use crate::http::problem::{Problem, ProblemKind};
use crate::http::state::AppState;

/// `?wait=30s&raw=true`, or one of them.
#[derive(Deserialize, JsonSchema)]
pub(super) struct ReadParams {
    /// How long to wait for another write than that in `If-None-Match`, or, without one, for the key to be there: as
    /// `30s`, and an hour at most.
    #[serde(default, deserialize_with = "humantime_text::deserialize")]
    #[schemars(with = "Option<String>")]
    wait: Option<Duration>,
    /// Whether to answer with the value alone, byte by byte.
    #[serde(default)]
    raw: bool,
}

/// Answers the route.
pub(super) async fn get_key(
    State(desk): State<Arc<AppState>>,
    headers: HeaderMap,
    uri: Uri,
    target: KeyPath,
) -> Result<Response, Problem> {
    let asked = Query::<ReadParams>::try_from_uri(&normalize_flags(&uri));
    let Query(asked) = asked.map_err(|error| {
        let fix = "ask with ?wait=30s (500ms, 1m), ?raw=true, both with & between them, or neither";
        Problem::new(ProblemKind::BadRequest, error.body_text(), fix)
    })?;
    let wait = asked.wait.unwrap_or_default();
    if wait > MAX_WAIT {
        let fact = "a change is waited for no longer than an hour";
        return Err(Problem::new(ProblemKind::BadRequest, fact, "ask with ?wait=1h or less"));
    }
    let owner = if target.is_owned_by(desk.node.name()) { desk.node.name().as_str() } else { &target.owner };
    let conditions = Preconditions::from_headers(&headers)?;
    let Some(found) = wait_for_key_change(&desk, owner, &target.key, &conditions, wait).await? else {
        return Err(match desk.node.state(owner).await? {
            Some(_) => desk.key_not_found(owner, &target.key).await,
            None => desk.node_not_found(owner).await,
        });
    };
    let tag = [(header::ETAG, ETag(found.stamp()).to_header_value())];
    // With a time to live, the answer is another one each time, since it says how much of the time is left. Who waits
    // asks for another write.
    let is_same = found.lifetime.ttl.is_none() || !wait.is_zero();
    Ok(if is_same && conditions.is_not_modified(found.stamp()) {
        (StatusCode::NOT_MODIFIED, tag).into_response()
    } else if asked.raw {
        // No browser takes this for a page of the agent.
        let kind =
            [(header::CONTENT_TYPE, "application/octet-stream"), (header::X_CONTENT_TYPE_OPTIONS, "nosniff")];
        (tag, kind, found.value.as_bytes().to_vec()).into_response()
    } else {
        let mut entry = KeyEntryBody::new(owner, &target.key, &found);
        desk.event_log.add_receive_times([&mut entry]).await;
        (tag, Json(entry)).into_response()
    })
}

/// What a key shows, once the client does not know it, or after `wait`. A client that names no write knows that there is
/// no key.
async fn wait_for_key_change(
    desk: &AppState,
    owner: &str,
    key: &str,
    conditions: &Preconditions,
    wait: Duration,
) -> Result<Option<KeyRecord>, Problem> {
    let until = Instant::now() + wait;
    let mut waiting = None;
    loop {
        let found = desk.node.get(owner, key).await?;
        let is_known = found
            .as_ref()
            .map_or(conditions.lacks_if_none_match(), |found| conditions.is_not_modified(found.stamp()));
        if !is_known || Instant::now() >= until {
            return Ok(found);
        }
        let Some((_, changes)) = &mut waiting else {
            let seat =
                desk.reader_permits.try_acquire().map_err(|_| Problem::too_many_readers(desk.max_readers))?;
            let mut changes = desk.node.watch(key).await?;
            changes.take_state();
            waiting = Some((seat, changes));
            // The key may have changed before that, so it is read once more.
            continue;
        };
        tokio::select! {
            biased;
            why = desk.wait_for_shutdown() => return Err(why),
            // After a change, and when the time is up, the key is read again.
            _ = timeout_at(until, changes.next()) => {}
        }
    }
}
