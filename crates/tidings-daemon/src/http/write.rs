//! Writes over HTTP: to the agent's own node, or by asking the owner.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::{Body, Bytes, to_bytes};
use axum::extract::{FromRequestParts, Query, State};
use axum::http::header::{self, HeaderName};
use axum::http::request::Parts;
use schemars::JsonSchema;
use serde::Deserialize;
use tidings::{
    Error, Generation, Key, Lifetime, NOTHING, Outcome, Request, RequestError, Value, Version, WriteError,
};
use tidings_api::body::WrittenBody;
use tidings_api::stamp::Tag;
use tidings_api::timing::LONGEST_WAIT;

use crate::http::condition::Conditions;
use crate::http::problem::{Kind, Problem};
use crate::http::state::Desk;
use crate::http::target::{Target, spelled_out};

/// The conditions and the options of a write.
pub(super) struct Terms {
    /// Which write the key has to show before.
    conditions: Conditions,
    /// How long an owner has to answer.
    wait: Duration,
    /// How long the value stays.
    lifetime: Lifetime,
}

/// `?wait=10s&ttl=30s&ephemeral=true`, or some of it.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Asked {
    /// How long another owner has to answer, as `500ms` or `1m`: `10s` by default, and an hour at most.
    #[serde(default, deserialize_with = "humantime_text::deserialize")]
    #[schemars(with = "Option<String>")]
    wait: Option<Duration>,
    /// After how long the key expires everywhere, as `30s`: never by default.
    #[serde(default, deserialize_with = "humantime_text::deserialize")]
    #[schemars(with = "Option<String>")]
    ttl: Option<Duration>,
    /// Whether the key ends when its owner restarts or leaves.
    #[serde(default)]
    ephemeral: bool,
}

/// How often a write is tried if others write the key at the same time.
const LOOKS: usize = 5;

/// A full event queue of values up to this size takes 16 MiB.
const LARGE_VALUE: usize = 4 << 10;

/// How long to wait for the answer of an owner by default.
const WAIT: Duration = Duration::from_secs(10);

/// `PUT /v1/kv/{owner}/{key}`.
pub(super) async fn set(
    State(desk): State<Arc<Desk>>,
    target: Target,
    terms: Terms,
    body: Body,
) -> Result<Written, Problem> {
    let value = whole(body).await?;
    let is_large = value.len() > LARGE_VALUE;
    let written = desk.change(target, Some(Value::from(value)), terms).await?;
    if is_large {
        // Backpressure: the node queues events by count, so a fast writer could otherwise pile up thousands of values.
        desk.news.catch_up().await;
    }
    Ok(written)
}

/// All of `body`, unless it is too long for any value.
pub(super) async fn whole(body: Body) -> Result<Bytes, Problem> {
    to_bytes(body, BODY_LIMIT).await.map_err(|_| {
        Problem::new(
            Kind::TooLarge,
            format!("the body did not arrive whole, or has more than {BODY_LIMIT} bytes"),
            format!("send {} bytes at most", Value::MAX_LEN),
        )
    })
}

/// `DELETE /v1/kv/{owner}/{key}`.
pub(super) async fn delete(
    State(desk): State<Arc<Desk>>,
    target: Target,
    terms: Terms,
) -> Result<Written, Problem> {
    if terms.lifetime != Lifetime::default() {
        let fix = "leave ttl and ephemeral out: they are for values";
        return Err(Problem::new(Kind::BadRequest, "a deleted key has no time to live".to_owned(), fix));
    }
    desk.change(target, None, terms).await
}

/// What was written, with the entity tag that it has now.
type Written = ([(HeaderName, String); 1], Json<WrittenBody>);

impl Desk {
    async fn change(
        &self,
        target: Target,
        value: Option<Value>,
        Terms { conditions, wait, lifetime }: Terms,
    ) -> Result<Written, Problem> {
        let me = self.node.name();
        let owner = if target.is_owned_by(me) { me.to_string() } else { target.owner };
        let key = target.key;
        let asked = match Key::new(&key) {
            Ok(key) => {
                let request = Request { lifetime, ..Request::new(key, value) };
                self.change_if(&conditions, wait, &owner, request).await
            }
            Err(error) => Err(WriteError::Key(error).into()),
        };
        match asked {
            Ok(Outcome::Applied(stamp)) => {
                let (Generation(generation), Version(version)) = stamp;
                Ok((
                    [(header::ETAG, Tag(stamp).quoted())],
                    Json(WrittenBody { owner, key, version, generation }),
                ))
            }
            Ok(Outcome::NotAllowed) => Err(Problem::new(
                Kind::Refused,
                format!("{owner} does not allow other nodes to change {key:?}"),
                format!(
                    "start the agent of {owner} with --allow-requests {key}, or write the key on its machine"
                ),
            )),
            Ok(Outcome::Absent) | Err(Error::Write(WriteError::Absent { .. })) => {
                Err(self.no_such_key(&owner, &key).await)
            }
            Ok(Outcome::Refused(why)) => Err(Problem::new(
                Kind::Refused,
                format!("{owner} refused the write: {why}"),
                format!("see its health with `tidings status` on the machine of {owner}"),
            )),
            Ok(Outcome::Conflict(current)) => {
                let fact = match current {
                    None => format!("{owner} has no {key:?}, and another version was expected"),
                    Some(stamp) if conditions.only() == Some(Some(NOTHING)) => {
                        format!("{owner} has {key:?} already, at {}", Tag(stamp))
                    }
                    Some(stamp) => {
                        format!(
                            "{key:?} of {owner} is at {}, and not at the version that was expected",
                            Tag(stamp)
                        )
                    }
                };
                let fix = format!("see its present version with `tidings get {owner} {key} -o json`");
                Err(Problem::new(Kind::Conflict, fact, fix))
            }
            Err(Error::Name(_) | Error::Request(RequestError::UnknownOwner { .. })) => {
                Err(self.no_such_node(&owner).await)
            }
            Err(error) => Err(error.into()),
        }
    }
}

impl Desk {
    /// Changes a key of `owner` if the conditions hold. If they allow several writes, this reads which one the key
    /// shows, and asks the owner to change exactly that one. If the key was written meanwhile, it tries again.
    async fn change_if(
        &self,
        conditions: &Conditions,
        wait: Duration,
        owner: &str,
        request: Request,
    ) -> Result<Outcome, Error> {
        if let Some(expected) = conditions.only() {
            return self.node.request_within(wait, owner, Request { expected, ..request }).await;
        }
        let found = self.node.get(owner, request.key.as_str()).await?;
        let mut current = found.map_or(NOTHING, |found| found.stamp());
        for _ in 0..LOOKS {
            if !conditions.hold(current) {
                break;
            }
            let request = Request { expected: Some(current), ..request.clone() };
            let outcome = self.node.request_within(wait, owner, request).await?;
            let Outcome::Conflict(now) = outcome else { return Ok(outcome) };
            current = now.unwrap_or(NOTHING);
        }
        Ok(Outcome::Conflict(Some(current).filter(|current| *current != NOTHING)))
    }
}

impl<S: Sync> FromRequestParts<S> for Terms {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        let bad = |detail: String, fix: &str| Problem::new(Kind::BadRequest, detail, fix);
        let Query(Asked { wait, ttl, ephemeral }) =
            Query::try_from_uri(&spelled_out(&parts.uri)).map_err(|error| {
                let fix =
                    "say it as ?wait=10s, ?ttl=30s (500ms, 1h) or ?ephemeral=true, with & between several";
                bad(error.body_text(), fix)
            })?;
        if wait.is_some_and(|wait| wait > LONGEST_WAIT) {
            return Err(bad(
                "an answer is waited for no longer than an hour".to_owned(),
                "ask with ?wait=1h or less",
            ));
        }
        let conditions = Conditions::read(&parts.headers)?;
        let lifetime = Lifetime { ttl, is_ephemeral: ephemeral };
        Ok(Self { conditions, wait: wait.unwrap_or(WAIT), lifetime })
    }
}

/// How much of a body is read. Above the limit for values, so that a value a little too large is refused with an answer
/// and not with a broken connection.
const BODY_LIMIT: usize = 4 * Value::MAX_LEN;

/// A duration as `10s`.
pub(super) mod humantime_text {
    use std::time::Duration;

    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer};

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(text: D) -> Result<Option<Duration>, D::Error> {
        let text = String::deserialize(text)?;
        humantime::parse_duration(&text).map(Some).map_err(D::Error::custom)
    }
}
