//! Handlers for `/v1/topics`: publishing messages, subscribing to them as server-sent events, and sending and
//! answering queries.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures_util::FutureExt as _;
use schemars::JsonSchema;
use serde::Deserialize;
use tidings::internal::{PublishReceipt, publish_with_receipt};
use tidings::topics::{Delivery, Subscription};
use tidings_api::bodies::topics::{
    CUT_OFF_EVENT, DeliveryBody, IN_CONTACT_EVENT, PublishReceiptBody, QueryResultBody, TopicBody,
};
use tidings_api::timeouts::{KEEP_ALIVE_INTERVAL, MAX_BLOCKING_WAIT};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep_until};

use crate::http::event_log::sse_frame::{self, FrameSource, SseFrame};
use crate::http::extractors::{PathParams, TopicPath, parse_query};
use crate::http::handlers::agent::OkBody;
use crate::http::handlers::kv::write::optional_duration_serde;
use crate::http::problem_details::{Problem, ProblemKind};
use crate::http::request_body::read_body;
use crate::http::state::AppState;

/// The query parameters for listing topics.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct TopicFilter {
    /// Considers only what the given node has published. Takes a node name or `@self`.
    node: Option<String>,
    /// Lists only the topics that start with this prefix.
    #[serde(default)]
    prefix: String,
    /// Lists only the topic with exactly this name.
    topic: Option<String>,
}

/// The query parameters for subscribing to a topic.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct SubscribeParams {
    /// How far back to start, for example `1m`. Earlier messages are delivered only if they are still
    /// retained.
    #[serde(default, deserialize_with = "optional_duration_serde::deserialize")]
    #[schemars(with = "Option<String>")]
    since: Option<Duration>,
    /// Whether this subscriber answers queries on the topic. A query is a message to which the sender expects
    /// replies.
    #[serde(default)]
    answer: bool,
}

/// The query parameters for sending a query to a topic's subscribers.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct TopicQueryParams {
    /// How long to wait for the subscribers' answers, for example `500ms` or `1m`. The default is `3s`, and
    /// the maximum is one hour.
    #[serde(default, deserialize_with = "optional_duration_serde::deserialize")]
    #[schemars(with = "Option<String>")]
    wait: Option<Duration>,
}

/// How often an idle subscription looks whether the agent is cut off.
const CONTACT_POLL_INTERVAL: Duration = Duration::from_secs(1);
const DEFAULT_QUERY_WAIT: Duration = Duration::from_secs(3);
/// How long a busy subscription collects events before it writes them. A write per event would cost more
/// than publishing the message did.
const BATCH_WINDOW: Duration = Duration::from_millis(5);
/// The number of events within one [`BATCH_WINDOW`] from which a subscription counts as busy.
const BUSY_EVENT_COUNT: usize = 16;
/// The size from which no further events are added to a batch.
const MAX_BATCH_BYTES: usize = 16 << 10;

/// Handles `GET /v1/topics`: lists the topics on which nodes have published.
pub(crate) async fn list_topics(
    State(state): State<Arc<AppState>>,
    uri: Uri,
) -> Result<Json<Vec<TopicBody>>, Problem> {
    let TopicFilter { node, prefix, topic } = parse_query(&uri)?;
    let mut summaries = state.node.topics().await?;
    summaries.retain(|summary| {
        state.selects_node(node.as_deref(), summary.node.as_str())
            && summary.topic.as_str().starts_with(&prefix)
            && topic.as_ref().is_none_or(|topic| topic == summary.topic.as_str())
    });
    Ok(Json(TopicBody::group_by_topic(&summaries)))
}

/// Handles `POST /v1/topics/{topic}`: publishes the request body as a message.
pub(crate) async fn publish(
    State(state): State<Arc<AppState>>,
    TopicPath(topic): TopicPath,
    body: Body,
) -> Result<Json<PublishReceiptBody>, Problem> {
    let message = read_body(body).await?;
    let cut_off = !state.catalog.life_cycle().await?.is_in_contact();
    let result = publish_with_receipt(&state.node, &topic, message).await;
    let PublishReceipt { seq, last_dropped_seq } = result
        .inspect_err(|error| state.publish_refusals.record(error))
        .map_err(Problem::from_publish_error)?;
    Ok(Json(PublishReceiptBody {
        topic,
        node: state.node.name().to_string(),
        seq,
        cut_off,
        last_dropped_seq,
    }))
}

/// Handles `GET /v1/topics/{topic}`: streams the topic's messages, resuming after `Last-Event-ID` if the
/// client sends that header.
pub(crate) async fn subscribe(
    State(state): State<Arc<AppState>>,
    TopicPath(topic): TopicPath,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let SubscribeParams { since, answer: answers_queries } = parse_query(&uri)?;
    let permit = Arc::clone(&state.watcher_permits)
        .try_acquire_owned()
        .map_err(|_| Problem::too_many_watchers(state.max_watchers))?;
    let subscription = match headers.get("last-event-id").filter(|id| !id.is_empty()) {
        Some(id) => {
            let position = URL_SAFE_NO_PAD.decode(id).map_err(|_| tidings::Error::Position)?;
            state.node.resume_subscription(&topic, position).await?
        }
        None => state.node.subscribe_since(&topic, since.unwrap_or_default()).await?,
    };
    if answers_queries {
        subscription.answer_queries();
    }
    Ok(sse_frame::sse_response(TopicStreamReader {
        subscription,
        state,
        is_cut_off: false,
        _watcher_permit: permit,
        was_first_frame_requested: false,
        window_ends_at: Instant::now(),
        events_in_window: 0,
    }))
}

/// Handles `POST /v1/topics/{topic}/query`: sends the request body as a query to all subscribers, and returns
/// their answers.
pub(crate) async fn send_query(
    State(state): State<Arc<AppState>>,
    TopicPath(topic): TopicPath,
    uri: Uri,
    body: Body,
) -> Result<Json<QueryResultBody>, Problem> {
    let TopicQueryParams { wait } = parse_query(&uri)?;
    let wait = wait.unwrap_or(DEFAULT_QUERY_WAIT);
    if wait > MAX_BLOCKING_WAIT {
        let detail = "the wait time exceeds the maximum of one hour";
        return Err(Problem::new(ProblemKind::BadRequest, detail, "use a wait time of 1h or less"));
    }
    let answers = state.node.query(&topic, read_body(body).await?, wait).await?;
    Ok(Json(QueryResultBody::new(topic, &answers)))
}

/// Handles `POST /v1/topics/{topic}/answers/{query}`: sends a subscriber's answer to a query.
pub(crate) async fn answer_query(
    State(state): State<Arc<AppState>>,
    PathParams((_, query_id)): PathParams<(String, String)>,
    body: Body,
) -> Result<Json<OkBody>, Problem> {
    if state.node.answer_query(&query_id, read_body(body).await?).await? {
        return Ok(Json(OkBody { ok: true }));
    }
    let fix = "reply within the time given in the query's `wait_ms` field";
    Err(Problem::new(
        ProblemKind::QueryExpired,
        format!("query {query_id} is no longer accepting replies"),
        fix,
    ))
}

/// The state of one HTTP client's subscription to a topic.
struct TopicStreamReader {
    subscription: Subscription,
    state: Arc<AppState>,
    /// Whether the client was last told that the agent is cut off.
    is_cut_off: bool,
    _watcher_permit: OwnedSemaphorePermit,
    was_first_frame_requested: bool,
    /// The end of the current [`BATCH_WINDOW`].
    window_ends_at: Instant,
    events_in_window: usize,
}

impl TopicStreamReader {
    /// Encodes `first` together with the deliveries that are ready after it.
    fn encode_batch(&mut self, first: &Delivery) -> SseFrame {
        let first_frame = self.delivery_frame(first);
        let mut batch_bytes = first_frame.len();
        let mut frames = vec![first_frame];
        while batch_bytes < MAX_BATCH_BYTES
            && let Some(delivery) = self.subscription.next().now_or_never().flatten()
        {
            let frame = self.delivery_frame(&delivery);
            batch_bytes += frame.len();
            frames.push(frame);
        }
        let now = Instant::now();
        if now >= self.window_ends_at {
            self.window_ends_at = now + BATCH_WINDOW;
            self.events_in_window = 0;
        }
        // A full batch means that there is a backlog, which must not wait for the window to end.
        self.events_in_window =
            if batch_bytes < MAX_BATCH_BYTES { self.events_in_window + frames.len() } else { 0 };
        SseFrame::concat(&frames)
    }

    /// Returns a notice if the agent has lost or regained contact with its cluster.
    async fn contact_notice(&mut self) -> Option<SseFrame> {
        let is_cut_off = !self.state.catalog.life_cycle().await.ok()?.is_in_contact();
        let has_changed = std::mem::replace(&mut self.is_cut_off, is_cut_off) != is_cut_off;
        has_changed.then(|| SseFrame::notice(if is_cut_off { CUT_OFF_EVENT } else { IN_CONTACT_EVENT }))
    }

    fn delivery_frame(&self, delivery: &Delivery) -> SseFrame {
        SseFrame::event(&self.event_id(), &DeliveryBody::new(self.subscription.topic(), delivery))
    }

    fn event_id(&self) -> String {
        URL_SAFE_NO_PAD.encode(self.subscription.position())
    }
}

impl FrameSource for TopicStreamReader {
    async fn next_frame(&mut self) -> Option<SseFrame> {
        if self.events_in_window >= BUSY_EVENT_COUNT {
            sleep_until(self.window_ends_at).await;
        }
        let delivery = if std::mem::replace(&mut self.was_first_frame_requested, true) {
            let keep_alive_at = Instant::now() + KEEP_ALIVE_INTERVAL;
            loop {
                if let Some(notice) = self.contact_notice().await {
                    return Some(notice);
                }
                let wake_at = keep_alive_at.min(Instant::now() + CONTACT_POLL_INTERVAL);
                let delivery = tokio::time::timeout_at(wake_at, self.subscription.next()).await.ok();
                if delivery.is_some() || wake_at == keep_alive_at {
                    break delivery;
                }
            }
        } else {
            // The node handles commands in order, so a retained message arrives before the reply to
            // `generation`. If that reply comes first, there is no such message.
            tokio::select! {
                biased;
                delivery = self.subscription.next() => Some(delivery),
                _ = self.state.node.generation() => None,
            }
        };
        match delivery {
            Some(delivery) => Some(self.encode_batch(&delivery?)),
            // The marker tells the client where to resume. Its ID also encodes the time of that position.
            None => Some(SseFrame::event_id_update(&self.event_id())),
        }
    }
}
