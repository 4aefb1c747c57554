//! Messages on topics: publishes them, and sends them to subscribers as server-sent events.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use schemars::JsonSchema;
use serde::Deserialize;
use tidings::{Delivery, Node, Subscription};
use tidings_api::timeouts::{KEEP_ALIVE_INTERVAL, MAX_WAIT};
use tidings_api::topics::{DeliveryBody, PublishReceiptBody, QueryResultBody, TopicBody};
use tokio::sync::OwnedSemaphorePermit;

use crate::http::event_log::frame::{self, FrameSource, SseFrame};
use crate::http::extract::{PathParams, TopicPath};
use crate::http::kv_write::{humantime_text, read_body};
use crate::http::node::OkBody;
use crate::http::problem::{Problem, ProblemKind};
use crate::http::state::AppState;

/// Where to begin, and whether this client answers queries.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SubscribeParams {
    /// Begins with the messages of this time, as `1m`, as far as they are kept.
    #[serde(default, deserialize_with = "humantime_text::deserialize")]
    #[schemars(with = "Option<String>")]
    since: Option<Duration>,
    /// Whether this client answers queries.
    #[serde(default)]
    answer: bool,
}

/// How long to wait for answers.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct TopicQueryParams {
    /// How long subscribers have to answer, as `500ms` or `1m`: `3s` by default, and an hour at most.
    #[serde(default, deserialize_with = "humantime_text::deserialize")]
    #[schemars(with = "Option<String>")]
    wait: Option<Duration>,
}

const DEFAULT_QUERY_WAIT: Duration = Duration::from_secs(3);

/// `GET /v1/topics`.
pub(super) async fn list_topics(State(desk): State<Arc<AppState>>) -> Result<Json<Vec<TopicBody>>, Problem> {
    Ok(Json(TopicBody::group_by_topic(&desk.node.topics().await?)))
}

/// `POST /v1/topics/{topic}`.
pub(super) async fn publish(
    State(desk): State<Arc<AppState>>,
    TopicPath(topic): TopicPath,
    body: Body,
) -> Result<Json<PublishReceiptBody>, Problem> {
    let message = read_body(body).await?;
    let seq = desk.node.publish(&topic, message).await?;
    Ok(Json(PublishReceiptBody { topic, node: desk.node.name().to_string(), seq }))
}

/// `GET /v1/topics/{topic}`.
pub(super) async fn subscribe(
    State(desk): State<Arc<AppState>>,
    TopicPath(topic): TopicPath,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let Query(SubscribeParams { since, answer }) = Query::try_from_uri(&uri).map_err(|error| {
        let fix = "ask with ?since=1m (10s, 500ms) or ?answer=true, with & between both, or without";
        Problem::new(ProblemKind::BadRequest, error.body_text(), fix)
    })?;
    let seat = Arc::clone(&desk.reader_permits)
        .try_acquire_owned()
        .map_err(|_| Problem::too_many_readers(desk.max_readers))?;
    let subscription = match headers.get("last-event-id").filter(|id| !id.is_empty()) {
        Some(id) => {
            let position = URL_SAFE_NO_PAD.decode(id).map_err(|_| tidings::Error::Position)?;
            desk.node.resume_subscription(&topic, position).await?
        }
        None => desk.node.subscribe_since(&topic, since.unwrap_or_default()).await?,
    };
    if answer {
        subscription.answer_queries();
    }
    let node = desk.node.clone();
    Ok(frame::sse_response(TopicStreamReader { subscription, node, _reader_permit: seat, was_polled: false }))
}

/// `POST /v1/topics/{topic}/query`.
pub(super) async fn send_query(
    State(desk): State<Arc<AppState>>,
    TopicPath(topic): TopicPath,
    uri: Uri,
    body: Body,
) -> Result<Json<QueryResultBody>, Problem> {
    let Query(TopicQueryParams { wait }) = Query::try_from_uri(&uri).map_err(|error| {
        Problem::new(ProblemKind::BadRequest, error.body_text(), "ask with ?wait=3s (500ms, 1m), or without")
    })?;
    let wait = wait.unwrap_or(DEFAULT_QUERY_WAIT);
    if wait > MAX_WAIT {
        let fact = "answers are waited for no longer than an hour";
        return Err(Problem::new(ProblemKind::BadRequest, fact, "ask with ?wait=1h or less"));
    }
    let answers = desk.node.query(&topic, read_body(body).await?, wait).await?;
    Ok(Json(QueryResultBody::new(topic, &answers)))
}

/// `POST /v1/topics/{topic}/answers/{id}`.
pub(super) async fn answer_query(
    State(desk): State<Arc<AppState>>,
    PathParams((_, id)): PathParams<(String, String)>,
    body: Body,
) -> Result<Json<OkBody>, Problem> {
    if desk.node.answer_query(&id, read_body(body).await?).await? {
        return Ok(Json(OkBody { ok: true }));
    }
    let fix = "answer within the wait_ms of the query";
    Err(Problem::new(ProblemKind::QueryOver, format!("the query {id} is over"), fix))
}

/// A subscriber over HTTP.
struct TopicStreamReader {
    subscription: Subscription,
    node: Node,
    _reader_permit: OwnedSemaphorePermit,
    was_polled: bool,
}

impl TopicStreamReader {
    fn delivery_frame(&self, delivery: &Delivery) -> SseFrame {
        SseFrame::event(&self.event_id(), &DeliveryBody::new(self.subscription.topic(), delivery))
    }

    fn event_id(&self) -> String {
        URL_SAFE_NO_PAD.encode(self.subscription.position())
    }
}

impl FrameSource for TopicStreamReader {
    async fn next_frame(&mut self) -> Option<SseFrame> {
        let delivery = if std::mem::replace(&mut self.was_polled, true) {
            tokio::time::timeout(KEEP_ALIVE_INTERVAL, self.subscription.next()).await.ok()
        } else {
            // The node answers in order, so that the first message that it keeps comes before its generation.
            tokio::select! {
                biased;
                delivery = self.subscription.next() => Some(delivery),
                _ = self.node.generation() => None,
            }
        };
        match delivery {
            Some(delivery) => Some(self.delivery_frame(&delivery?)),
            // The client would go on from here. The id also says when that was.
            None => Some(SseFrame::position_marker(&self.event_id())),
        }
    }
}
