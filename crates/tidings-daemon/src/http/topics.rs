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
use tidings_api::timing::{KEEP_ALIVE, LONGEST_WAIT};
use tidings_api::topics::{AnswersBody, DeliveryBody, PublishedBody, TopicBody};
use tokio::sync::OwnedSemaphorePermit;

use crate::http::event_log::frame::{self, Frame, Source};
use crate::http::node::Well;
use crate::http::problem::{Kind, Problem};
use crate::http::state::Desk;
use crate::http::target::{Path, TopicTarget};
use crate::http::write::{humantime_text, whole};

/// Where to begin, and whether this client answers queries.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct How {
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
pub(super) struct Patience {
    /// How long subscribers have to answer, as `500ms` or `1m`: `3s` by default, and an hour at most.
    #[serde(default, deserialize_with = "humantime_text::deserialize")]
    #[schemars(with = "Option<String>")]
    wait: Option<Duration>,
}

const WAIT: Duration = Duration::from_secs(3);

/// `GET /v1/topics`.
pub(super) async fn all(State(desk): State<Arc<Desk>>) -> Result<Json<Vec<TopicBody>>, Problem> {
    Ok(Json(TopicBody::all(&desk.node.topics().await?)))
}

/// `POST /v1/topics/{topic}`.
pub(super) async fn publish(
    State(desk): State<Arc<Desk>>,
    TopicTarget(topic): TopicTarget,
    body: Body,
) -> Result<Json<PublishedBody>, Problem> {
    let message = whole(body).await?;
    let seq = desk.node.publish(&topic, message).await?;
    Ok(Json(PublishedBody { topic, node: desk.node.name().to_string(), seq }))
}

/// `GET /v1/topics/{topic}`.
pub(super) async fn subscribe(
    State(desk): State<Arc<Desk>>,
    TopicTarget(topic): TopicTarget,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let Query(How { since, answer }) = Query::try_from_uri(&uri).map_err(|error| {
        let fix = "ask with ?since=1m (10s, 500ms) or ?answer=true, with & between both, or without";
        Problem::new(Kind::BadRequest, error.body_text(), fix)
    })?;
    let seat = Arc::clone(&desk.seats).try_acquire_owned().map_err(|_| Problem::too_many(desk.readers))?;
    let subscription = match headers.get("last-event-id").filter(|id| !id.is_empty()) {
        Some(id) => {
            let position = URL_SAFE_NO_PAD.decode(id).map_err(|_| tidings::Error::Position)?;
            desk.node.resume(&topic, position).await?
        }
        None => desk.node.subscribe_since(&topic, since.unwrap_or_default()).await?,
    };
    if answer {
        subscription.answer_queries();
    }
    let node = desk.node.clone();
    Ok(frame::answer(Reader { subscription, node, _seat: seat, has_begun: false }))
}

/// `POST /v1/topics/{topic}/query`.
pub(super) async fn query(
    State(desk): State<Arc<Desk>>,
    TopicTarget(topic): TopicTarget,
    uri: Uri,
    body: Body,
) -> Result<Json<AnswersBody>, Problem> {
    let Query(Patience { wait }) = Query::try_from_uri(&uri).map_err(|error| {
        Problem::new(Kind::BadRequest, error.body_text(), "ask with ?wait=3s (500ms, 1m), or without")
    })?;
    let wait = wait.unwrap_or(WAIT);
    if wait > LONGEST_WAIT {
        let fact = "answers are waited for no longer than an hour";
        return Err(Problem::new(Kind::BadRequest, fact, "ask with ?wait=1h or less"));
    }
    let answers = desk.node.query(&topic, whole(body).await?, wait).await?;
    Ok(Json(AnswersBody::new(topic, &answers)))
}

/// `POST /v1/topics/{topic}/answers/{id}`.
pub(super) async fn answer(
    State(desk): State<Arc<Desk>>,
    Path((_, id)): Path<(String, String)>,
    body: Body,
) -> Result<Json<Well>, Problem> {
    if desk.node.answer(&id, whole(body).await?).await? {
        return Ok(Json(Well { ok: true }));
    }
    let fix = "answer within the wait_ms of the query";
    Err(Problem::new(Kind::QueryOver, format!("the query {id} is over"), fix))
}

/// A subscriber over HTTP.
struct Reader {
    subscription: Subscription,
    node: Node,
    _seat: OwnedSemaphorePermit,
    has_begun: bool,
}

impl Reader {
    fn frame(&self, delivery: &Delivery) -> Frame {
        Frame::event(&self.id(), &DeliveryBody::new(self.subscription.topic(), delivery))
    }

    fn id(&self) -> String {
        URL_SAFE_NO_PAD.encode(self.subscription.position())
    }
}

impl Source for Reader {
    async fn next(&mut self) -> Option<Frame> {
        let delivery = if std::mem::replace(&mut self.has_begun, true) {
            tokio::time::timeout(KEEP_ALIVE, self.subscription.next()).await.ok()
        } else {
            // The node answers in order, so that the first message that it keeps comes before its generation.
            tokio::select! {
                biased;
                delivery = self.subscription.next() => Some(delivery),
                _ = self.node.generation() => None,
            }
        };
        match delivery {
            Some(delivery) => Some(self.frame(&delivery?)),
            // The client would go on from here. The id also says when that was.
            None => Some(Frame::here(&self.id())),
        }
    }
}
