//! Traces: one write, and when each node had it.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use axum::Json;
use axum::body::Body;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, Uri};
use schemars::JsonSchema;
use serde::Deserialize;
use tidings::{
    Arrival, Found, Key, Lifetime, NOTHING, NodeName, Request, Revision, Trace, Value, WriteError,
};
use tidings_api::timing::LONGEST_WAIT;
use tidings_api::trace::{ExpectedBody, TraceBody, TracedNode, word};
use tidings_services::wave::Wave;

use crate::http::condition::Conditions;
use crate::http::pace::Pace;
use crate::http::problem::{Kind, Problem};
use crate::http::state::Desk;
use crate::http::target::{rest_of, spelled_out};
use crate::http::write::{humantime_text, whole};

/// How long nodes have to answer by default. Mostly all have answered after little more than a second.
const WAIT: Duration = Duration::from_secs(5);
/// What the random choices of the model begin with, so that equal clusters get equal expectations.
const SEED: u64 = 1;

/// `?wait=5s&ttl=30s&ephemeral=true`, or `?wait=5s&again=true`, or some of it.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Asked {
    /// How long nodes have to answer, as `500ms` or `1m`: `5s` by default, and an hour at most.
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
    /// Whether to write what the key shows, and not the body.
    #[serde(default)]
    again: bool,
}

/// `POST /v1/trace/{key}`.
pub(super) async fn trace(
    State(desk): State<Arc<Desk>>,
    headers: HeaderMap,
    uri: Uri,
    body: Body,
) -> Result<Json<TraceBody>, Problem> {
    let bad = |detail: String, fix: &str| Problem::new(Kind::BadRequest, detail, fix);
    let Query(asked) = Query::<Asked>::try_from_uri(&spelled_out(&uri)).map_err(|error| {
        let fix = "say it as ?wait=5s, ?ttl=30s, ?ephemeral=true or ?again=true, with & between several";
        bad(error.body_text(), fix)
    })?;
    let wait = asked.wait.unwrap_or(WAIT);
    if wait > LONGEST_WAIT {
        return Err(bad(
            "answers are waited for no longer than an hour".to_owned(),
            "ask with ?wait=1h or less",
        ));
    }
    let key = rest_of(uri.path(), "/v1/trace/")?;
    let name = Key::new(&key).map_err(|error| tidings::Error::from(WriteError::Key(error)))?;
    let body = whole(body).await?;
    let request = if asked.again {
        if asked.ttl.is_some() || asked.ephemeral || !body.is_empty() {
            let fix = "leave ?again=true out, or the body, ttl and ephemeral";
            return Err(bad(
                "a key that is written again keeps its value and its time to live".to_owned(),
                fix,
            ));
        }
        desk.again(name, &Conditions::read(&headers)?).await?
    } else {
        let expected = desk.expected(&Conditions::read(&headers)?, &name).await?;
        let lifetime = Lifetime { ttl: asked.ttl, is_ephemeral: asked.ephemeral };
        Request { lifetime, expected, ..Request::new(name, Some(Value::from(body))) }
    };
    let trace = desk.node.trace(request, wait).await?;
    let pace = desk.pace;
    let others = trace.silent.len() + trace.older.len();
    let errors: Vec<_> = trace.arrivals.iter().skip(1).map(|arrival| arrival.error).collect();
    let nodes = trace.arrivals.len() + others;
    let link = median(errors);
    let reckon = move || expected_of(nodes, link, pace);
    let expected = tokio::task::spawn_blocking(reckon).await.unwrap_or_default();
    Ok(Json(body_of(desk.node.name(), key, &trace, link, expected)))
}

impl Desk {
    /// The write that an own key has to show, so that the conditions hold. `None` if there are none.
    async fn expected(&self, conditions: &Conditions, key: &Key) -> Result<Option<Revision>, Problem> {
        if let Some(expected) = conditions.only() {
            return Ok(expected);
        }
        let found = self.node.get(self.node.name().as_str(), key.as_str()).await?;
        Ok(Some(hold(conditions, key, found.as_ref())?))
    }

    /// Writes what an own key shows, for as long as that still stays. A key that does not exist gets the time of day.
    /// If somebody else writes it first, that write stays.
    async fn again(&self, key: Key, conditions: &Conditions) -> Result<Request, Problem> {
        let found = self.node.get(self.node.name().as_str(), key.as_str()).await?;
        let expected = Some(hold(conditions, &key, found.as_ref())?);
        let (value, lifetime) = match found {
            // The last millisecond may have begun.
            Some(Found { value, lifetime, .. }) => {
                (value, Lifetime { ttl: lifetime.ttl.map(|ttl| ttl.max(Lifetime::SHORTEST)), ..lifetime })
            }
            None => {
                let time = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
                (Value::from(time.as_bytes()), Lifetime::default())
            }
        };
        Ok(Request { lifetime, expected, ..Request::new(key, Some(value)) })
    }
}

/// The write that the key shows, if the conditions allow that.
pub(super) fn hold(
    conditions: &Conditions,
    key: &Key,
    found: Option<&Found>,
) -> Result<Revision, tidings::Error> {
    let current = found.map_or(NOTHING, Found::stamp);
    if conditions.hold(current) {
        return Ok(current);
    }
    let current = Some(current).filter(|current| *current != NOTHING);
    Err(WriteError::Conflict { key: key.clone(), current }.into())
}

fn median(mut all: Vec<Duration>) -> Duration {
    all.sort_unstable();
    all.get(all.len() / 2).copied().unwrap_or_default()
}

/// When how many nodes should have a write, if a datagram takes as long as `link` from one to another.
fn expected_of(nodes: usize, link: Duration, pace: Pace) -> Vec<ExpectedBody> {
    if nodes < 2 {
        return Vec::new();
    }
    let Pace { interval, fanout, hold, rumors: spread } = pace;
    let wave = Wave { nodes, link, interval, fanout: u32::try_from(fanout).unwrap_or(1), hold, spread };
    let times = wave.expected(SEED);
    let body = |at: &tidings_services::wave::Expected| ExpectedBody {
        nodes: at.nodes,
        after_ms: millis(at.after),
        least_ms: millis(at.least),
        most_ms: millis(at.most),
    };
    times.iter().map(body).collect()
}

fn body_of(
    me: &NodeName,
    key: String,
    trace: &Trace,
    link: Duration,
    expected: Vec<ExpectedBody>,
) -> TraceBody {
    let (generation, version) = trace.revision;
    let arrived = |arrival: &Arrival| TracedNode {
        name: arrival.node.to_string(),
        state: "answered".to_owned(),
        by: Some(word(arrival.way).to_owned()),
        after_ms: Some(millis(arrival.after)),
        error_ms: Some(millis(arrival.error)),
        copies: Some(arrival.copies),
        bytes: Some(arrival.bytes),
    };
    let unheard = |state: &str| {
        let state = state.to_owned();
        move |name: &NodeName| TracedNode {
            name: name.to_string(),
            state: state.clone(),
            ..TracedNode::default()
        }
    };
    let mut nodes: Vec<_> = trace.arrivals.iter().map(arrived).collect();
    nodes.extend(trace.silent.iter().map(unheard("silent")));
    nodes.extend(trace.older.iter().map(unheard("older")));
    TraceBody {
        owner: me.to_string(),
        key,
        generation: generation.0,
        version: version.0,
        copies: trace.arrivals.iter().map(|arrival| u64::from(arrival.copies)).sum(),
        bytes: trace.arrivals.iter().map(|arrival| arrival.bytes).sum(),
        link_ms: millis(link),
        nodes,
        expected,
    }
}

/// In milliseconds, with three digits after the point.
fn millis(span: Duration) -> f64 {
    span.as_micros() as f64 / 1e3
}
