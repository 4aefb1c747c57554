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
    ABSENT_REVISION, Key, KeyRecord, Lifetime, NodeName, Request, Revision, Trace, TraceArrival, Value,
    WriteError,
};
use tidings_api::timeouts::MAX_WAIT;
use tidings_api::trace::{ExpectedSpreadBody, TraceBody, TracedNode, delivery_path_label};
use tidings_services::wave::SpreadModel;

use crate::http::extract::{decode_path_suffix, normalize_flags};
use crate::http::gossip_timing::GossipTiming;
use crate::http::kv_write::{humantime_text, read_body};
use crate::http::preconditions::Preconditions;
use crate::http::problem::{Problem, ProblemKind};
use crate::http::state::AppState;

/// How long nodes have to answer by default. Mostly all have answered after little more than a second.
const DEFAULT_WAIT: Duration = Duration::from_secs(5);
/// What the random choices of the model begin with, so that equal clusters get equal expectations.
const MODEL_RNG_SEED: u64 = 1;

/// `?wait=5s&ttl=30s&ephemeral=true`, or `?wait=5s&again=true`, or some of it.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct TraceParams {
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
pub(super) async fn trace_write(
    State(desk): State<Arc<AppState>>,
    headers: HeaderMap,
    uri: Uri,
    body: Body,
) -> Result<Json<TraceBody>, Problem> {
    let bad = |detail: String, fix: &str| Problem::new(ProblemKind::BadRequest, detail, fix);
    let Query(asked) = Query::<TraceParams>::try_from_uri(&normalize_flags(&uri)).map_err(|error| {
        let fix = "say it as ?wait=5s, ?ttl=30s, ?ephemeral=true or ?again=true, with & between several";
        bad(error.body_text(), fix)
    })?;
    let wait = asked.wait.unwrap_or(DEFAULT_WAIT);
    if wait > MAX_WAIT {
        return Err(bad(
            "answers are waited for no longer than an hour".to_owned(),
            "ask with ?wait=1h or less",
        ));
    }
    let key = decode_path_suffix(uri.path(), "/v1/trace/")?;
    let name = Key::new(&key).map_err(|error| tidings::Error::from(WriteError::Key(error)))?;
    let body = read_body(body).await?;
    let request = if asked.again {
        if asked.ttl.is_some() || asked.ephemeral || !body.is_empty() {
            let fix = "leave ?again=true out, or the body, ttl and ephemeral";
            return Err(bad(
                "a key that is written again keeps its value and its time to live".to_owned(),
                fix,
            ));
        }
        desk.build_rewrite_request(name, &Preconditions::from_headers(&headers)?).await?
    } else {
        let expected = desk.expected_revision(&Preconditions::from_headers(&headers)?, &name).await?;
        let lifetime = Lifetime { ttl: asked.ttl, is_ephemeral: asked.ephemeral };
        Request { lifetime, expected, ..Request::new(name, Some(Value::from(body))) }
    };
    let trace = desk.node.trace(request, wait).await?;
    let pace = desk.gossip_timing;
    let others = trace.silent.len() + trace.older.len();
    let errors: Vec<_> = trace.arrivals.iter().skip(1).map(|arrival| arrival.error).collect();
    let nodes = trace.arrivals.len() + others;
    let link = median(errors);
    let reckon = move || predict_spread(nodes, link, pace);
    let expected = tokio::task::spawn_blocking(reckon).await.unwrap_or_default();
    Ok(Json(build_trace_body(desk.node.name(), key, &trace, link, expected)))
}

impl AppState {
    /// The write that an own key has to show, so that the conditions hold. `None` if there are none.
    async fn expected_revision(
        &self,
        conditions: &Preconditions,
        key: &Key,
    ) -> Result<Option<Revision>, Problem> {
        if let Some(expected) = conditions.single_expected_revision() {
            return Ok(expected);
        }
        let found = self.node.get(self.node.name().as_str(), key.as_str()).await?;
        Ok(Some(check_preconditions(conditions, key, found.as_ref())?))
    }

    /// Writes what an own key shows, for as long as that still stays. A key that does not exist gets the time of day.
    /// If somebody else writes it first, that write stays.
    async fn build_rewrite_request(&self, key: Key, conditions: &Preconditions) -> Result<Request, Problem> {
        let found = self.node.get(self.node.name().as_str(), key.as_str()).await?;
        let expected = Some(check_preconditions(conditions, &key, found.as_ref())?);
        let (value, lifetime) = match found {
            // The last millisecond may have begun.
            Some(KeyRecord { value, lifetime, .. }) => {
                (value, Lifetime { ttl: lifetime.ttl.map(|ttl| ttl.max(Lifetime::MIN_TTL)), ..lifetime })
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
pub(super) fn check_preconditions(
    conditions: &Preconditions,
    key: &Key,
    found: Option<&KeyRecord>,
) -> Result<Revision, tidings::Error> {
    let current = found.map_or(ABSENT_REVISION, KeyRecord::stamp);
    if conditions.are_satisfied_by(current) {
        return Ok(current);
    }
    let current = Some(current).filter(|current| *current != ABSENT_REVISION);
    Err(WriteError::Conflict { key: key.clone(), current }.into())
}

fn median(mut all: Vec<Duration>) -> Duration {
    all.sort_unstable();
    all.get(all.len() / 2).copied().unwrap_or_default()
}

/// When how many nodes should have a write, if a datagram takes as long as `link` from one to another.
fn predict_spread(nodes: usize, link: Duration, pace: GossipTiming) -> Vec<ExpectedSpreadBody> {
    if nodes < 2 {
        return Vec::new();
    }
    let GossipTiming { gossip_interval: interval, fanout, write_batch_delay: hold, rumor_spread: spread } =
        pace;
    let wave =
        SpreadModel { nodes, link, interval, fanout: u32::try_from(fanout).unwrap_or(1), hold, spread };
    let times = wave.estimate(MODEL_RNG_SEED);
    let body = |at: &tidings_services::wave::SpreadEstimate| ExpectedSpreadBody {
        nodes: at.nodes,
        after_ms: fractional_millis(at.after),
        least_ms: fractional_millis(at.least),
        most_ms: fractional_millis(at.most),
    };
    times.iter().map(body).collect()
}

fn build_trace_body(
    me: &NodeName,
    key: String,
    trace: &Trace,
    link: Duration,
    expected: Vec<ExpectedSpreadBody>,
) -> TraceBody {
    let (generation, version) = trace.revision;
    let arrived = |arrival: &TraceArrival| TracedNode {
        name: arrival.node.to_string(),
        state: "answered".to_owned(),
        by: Some(delivery_path_label(arrival.way).to_owned()),
        after_ms: Some(fractional_millis(arrival.after)),
        error_ms: Some(fractional_millis(arrival.error)),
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
        link_ms: fractional_millis(link),
        nodes,
        expected,
    }
}

/// In milliseconds, with three digits after the point.
fn fractional_millis(span: Duration) -> f64 {
    span.as_micros() as f64 / 1e3
}
