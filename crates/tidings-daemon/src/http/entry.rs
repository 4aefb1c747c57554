//! `GET /v1/kv/{owner}/{key}`: what a key shows, now or once that changes.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use schemars::JsonSchema;
use serde::Deserialize;
use tidings::Found;
use tidings_api::body::EntryBody;
use tidings_api::stamp::Tag;
use tidings_api::timing::LONGEST_WAIT;
use tokio::time::{Instant, timeout_at};

use crate::http::condition::Conditions;
use crate::http::problem::{Kind, Problem};
use crate::http::state::Desk;
use crate::http::target::{Target, spelled_out};
use crate::http::write::humantime_text;

/// `?wait=30s&raw=true`, or one of them.
#[derive(Deserialize, JsonSchema)]
pub(super) struct Asked {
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
pub(super) async fn tell(
    State(desk): State<Arc<Desk>>,
    headers: HeaderMap,
    uri: Uri,
    target: Target,
) -> Result<Response, Problem> {
    let asked = Query::<Asked>::try_from_uri(&spelled_out(&uri));
    let Query(asked) = asked.map_err(|error| {
        let fix = "ask with ?wait=30s (500ms, 1m), ?raw=true, both with & between them, or neither";
        Problem::new(Kind::BadRequest, error.body_text(), fix)
    })?;
    let wait = asked.wait.unwrap_or_default();
    if wait > LONGEST_WAIT {
        let fact = "a change is waited for no longer than an hour";
        return Err(Problem::new(Kind::BadRequest, fact, "ask with ?wait=1h or less"));
    }
    let owner = if target.is_owned_by(desk.node.name()) { desk.node.name().as_str() } else { &target.owner };
    let conditions = Conditions::read(&headers)?;
    let Some(found) = look(&desk, owner, &target.key, &conditions, wait).await? else {
        return Err(match desk.node.state(owner).await? {
            Some(_) => desk.no_such_key(owner, &target.key).await,
            None => desk.no_such_node(owner).await,
        });
    };
    let tag = [(header::ETAG, Tag(found.stamp()).quoted())];
    // With a time to live, the answer is another one each time, since it says how much of the time is left. Who waits
    // asks for another write.
    let is_same = found.lifetime.ttl.is_none() || !wait.is_zero();
    Ok(if is_same && conditions.is_known(found.stamp()) {
        (StatusCode::NOT_MODIFIED, tag).into_response()
    } else if asked.raw {
        // No browser takes this for a page of the agent.
        let kind =
            [(header::CONTENT_TYPE, "application/octet-stream"), (header::X_CONTENT_TYPE_OPTIONS, "nosniff")];
        (tag, kind, found.value.as_bytes().to_vec()).into_response()
    } else {
        let mut entry = EntryBody::new(owner, &target.key, &found);
        desk.news.date([&mut entry]).await;
        (tag, Json(entry)).into_response()
    })
}

/// What a key shows, once the client does not know it, or after `wait`. A client that names no write knows that there is
/// no key.
async fn look(
    desk: &Desk,
    owner: &str,
    key: &str,
    conditions: &Conditions,
    wait: Duration,
) -> Result<Option<Found>, Problem> {
    let until = Instant::now() + wait;
    let mut waiting = None;
    loop {
        let found = desk.node.get(owner, key).await?;
        let is_known =
            found.as_ref().map_or(conditions.name_nothing(), |found| conditions.is_known(found.stamp()));
        if !is_known || Instant::now() >= until {
            return Ok(found);
        }
        let Some((_, changes)) = &mut waiting else {
            let seat = desk.seats.try_acquire().map_err(|_| Problem::too_many(desk.readers))?;
            let mut changes = desk.node.watch(key).await?;
            changes.take_state();
            waiting = Some((seat, changes));
            // The key may have changed before that, so it is read once more.
            continue;
        };
        tokio::select! {
            biased;
            why = desk.ended() => return Err(why),
            // After a change, and when the time is up, the key is read again.
            _ = timeout_at(until, changes.next()) => {}
        }
    }
}
