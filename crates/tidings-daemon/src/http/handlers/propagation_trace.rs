//! Handles `POST /v1/trace/{key}`, which writes a key of this node and measures when each other node receives
//! the write.
//!
//! For comparison, the response also includes the propagation times that a model predicts from the cluster
//! size and the gossip settings.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, Uri};
use schemars::JsonSchema;
use serde::Deserialize;
use tidings::diagnostics::{Trace, TraceArrival};
use tidings::requests::{ABSENT_REVISION, Request};
use tidings::{Key, KeyRecord, Lifetime, NodeName, Revision, Value, WriteError};
use tidings_api::bodies::write_trace::{ExpectedSpreadBody, TraceBody, TracedNode, delivery_path_label};
use tidings_api::timeouts::MAX_BLOCKING_WAIT;
use tidings_services::spread_model::SpreadModel;

use crate::http::extractors::etag_preconditions::Preconditions;
use crate::http::extractors::{decode_path_suffix, parse_query};
use crate::http::handlers::kv::write::{check_owned_key, optional_duration_serde};
use crate::http::problem_details::{Problem, ProblemKind};
use crate::http::request_body::read_body;
use crate::http::state::AppState;
use crate::http::state::propagation_settings::GossipTiming;
use crate::http::state::shared_write_log::Writer;

/// The default time to wait for other nodes to report that they have received the traced write. Usually all
/// nodes have reported after little more than a second.
const DEFAULT_ARRIVAL_REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// The random seed of the model that predicts how fast a write spreads. The seed is fixed, so that equal
/// clusters get equal predictions.
const SPREAD_MODEL_RNG_SEED: u64 = 1;

/// The query parameters for tracing the propagation of a write, for example `?wait=5s&ttl=30s&ephemeral=true`
/// or `?wait=5s&again=true`.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct TraceParams {
    /// How long to wait for other nodes to report that they have received the write, for example `500ms` or
    /// `1m`. The default is `5s`, and the maximum is one hour.
    #[serde(default, deserialize_with = "optional_duration_serde::deserialize")]
    #[schemars(with = "Option<String>")]
    wait: Option<Duration>,
    /// The time after which the key expires on all nodes, for example `30s`. By default the key never
    /// expires.
    #[serde(default, deserialize_with = "optional_duration_serde::deserialize")]
    #[schemars(with = "Option<String>")]
    ttl: Option<Duration>,
    /// Whether the key is deleted when its owner restarts or leaves.
    #[serde(default)]
    ephemeral: bool,
    /// Whether to write the key's current value again, instead of the request body.
    #[serde(default)]
    again: bool,
}

/// Handles `POST /v1/trace/{key}`: writes a key of this node, and reports how long the write takes to reach
/// the other nodes.
pub(crate) async fn trace_write_propagation(
    State(state): State<Arc<AppState>>,
    writer: Writer,
    headers: HeaderMap,
    uri: Uri,
    body: Body,
) -> Result<Json<TraceBody>, Problem> {
    let bad_request = |detail: String, fix: &str| Problem::new(ProblemKind::BadRequest, detail, fix);
    let params: TraceParams = parse_query(&uri)?;
    let wait = params.wait.unwrap_or(DEFAULT_ARRIVAL_REPORT_TIMEOUT);
    if wait > MAX_BLOCKING_WAIT {
        return Err(bad_request(
            "the wait time exceeds the maximum of one hour".to_owned(),
            "use a wait time of 1h or less",
        ));
    }
    let key_text = decode_path_suffix(uri.path(), "/v1/trace/")?;
    check_owned_key(&writer, &key_text)?;
    let key = Key::new(&key_text).map_err(|error| tidings::Error::from(WriteError::Key(error)))?;
    let body = read_body(body).await?;
    let request = if params.again {
        if params.ttl.is_some() || params.ephemeral || !body.is_empty() {
            let fix = "either remove `again`, or remove the value, `ttl` and `ephemeral`";
            return Err(bad_request(
                "`again` rewrites the key unchanged, so it cannot be combined with a new value, \
                 `ttl` or `ephemeral`"
                    .to_owned(),
                fix,
            ));
        }
        state.build_same_value_write_request(key, &Preconditions::from_headers(&headers)?).await?
    } else {
        let expected_revision =
            state.expected_revision(&Preconditions::from_headers(&headers)?, &key).await?;
        let lifetime = Lifetime { ttl: params.ttl, is_ephemeral: params.ephemeral };
        Request { lifetime, expected: expected_revision, ..Request::new(key, Some(Value::from(body))) }
    };
    let trace = state.node.trace(request, wait).await?;
    let gossip_timing = state.gossip_timing;
    let timing_errors: Vec<_> = trace.arrivals.iter().skip(1).map(|arrival| arrival.error).collect();
    let node_count = trace.arrivals.len() + trace.silent.len();
    let link_latency = median(timing_errors);
    let predict = move || predict_write_propagation(node_count, link_latency, gossip_timing);
    let expected_spread = tokio::task::spawn_blocking(predict).await.unwrap_or_default();
    Ok(Json(build_trace_body(state.node.name(), key_text, &trace, link_latency, expected_spread)))
}

impl AppState {
    /// Returns the revision that a local key must have at the time of the write for `preconditions` to hold,
    /// or `None` if there are no preconditions.
    async fn expected_revision(
        &self,
        preconditions: &Preconditions,
        key: &Key,
    ) -> Result<Option<Revision>, Problem> {
        if let Some(expected) = preconditions.single_expected_revision() {
            return Ok(expected);
        }
        let record = self.node.get(self.node.name().as_str(), key.as_str()).await?;
        Ok(Some(check_preconditions(preconditions, key, record.as_ref())?))
    }

    /// Builds a write request that rewrites a local key with its current value and remaining TTL. If the key
    /// does not exist, the current time is used as its value. The write is conditional, so it does not
    /// overwrite a concurrent write.
    async fn build_same_value_write_request(
        &self,
        key: Key,
        preconditions: &Preconditions,
    ) -> Result<Request, Problem> {
        let record = self.node.get(self.node.name().as_str(), key.as_str()).await?;
        let expected_revision = Some(check_preconditions(preconditions, &key, record.as_ref())?);
        let (value, lifetime) = match record {
            // The remaining TTL may already be below the minimum.
            Some(KeyRecord { value, lifetime, .. }) => {
                (value, Lifetime { ttl: lifetime.ttl.map(|ttl| ttl.max(Lifetime::MIN_TTL)), ..lifetime })
            }
            None => {
                let timestamp = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
                (Value::from(timestamp.as_bytes()), Lifetime::default())
            }
        };
        Ok(Request { lifetime, expected: expected_revision, ..Request::new(key, Some(value)) })
    }
}

/// Returns the key's current revision if it satisfies `preconditions`, and a conflict error otherwise.
pub(super) fn check_preconditions(
    preconditions: &Preconditions,
    key: &Key,
    record: Option<&KeyRecord>,
) -> Result<Revision, tidings::Error> {
    let current = record.map_or(ABSENT_REVISION, KeyRecord::revision);
    if preconditions.are_satisfied_by(current) {
        return Ok(current);
    }
    let current = Some(current).filter(|current| *current != ABSENT_REVISION);
    Err(WriteError::Conflict { key: key.clone(), current }.into())
}

fn median(mut durations: Vec<Duration>) -> Duration {
    durations.sort_unstable();
    durations.get(durations.len() / 2).copied().unwrap_or_default()
}

/// Predicts how a write spreads through a cluster of `node_count` nodes: how many nodes have received the
/// write at each point in time. `link_latency` is the one-way latency between two nodes.
fn predict_write_propagation(
    node_count: usize,
    link_latency: Duration,
    gossip_timing: GossipTiming,
) -> Vec<ExpectedSpreadBody> {
    if node_count < 2 {
        return Vec::new();
    }
    let GossipTiming { gossip_interval: interval, fanout, write_batch_delay, rumor_spread: spread } =
        gossip_timing;
    let model = SpreadModel {
        nodes: node_count,
        link: link_latency,
        interval,
        fanout: u32::try_from(fanout).unwrap_or(1),
        hold: write_batch_delay,
        spread,
    };
    let estimates = model.estimate(SPREAD_MODEL_RNG_SEED);
    let to_body = |estimate: &tidings_services::spread_model::SpreadEstimate| ExpectedSpreadBody {
        nodes: estimate.nodes,
        after_ms: fractional_millis(estimate.after),
        least_ms: fractional_millis(estimate.least),
        most_ms: fractional_millis(estimate.most),
    };
    estimates.iter().map(to_body).collect()
}

fn build_trace_body(
    local_name: &NodeName,
    key: String,
    trace: &Trace,
    link_latency: Duration,
    expected_spread: Vec<ExpectedSpreadBody>,
) -> TraceBody {
    let (generation, version) = trace.revision;
    let answered_node = |arrival: &TraceArrival| TracedNode {
        name: arrival.node.to_string(),
        state: "answered".to_owned(),
        by: Some(delivery_path_label(arrival.way).to_owned()),
        after_ms: Some(fractional_millis(arrival.after)),
        error_ms: Some(fractional_millis(arrival.error)),
        copies: Some(arrival.copies),
        bytes: Some(arrival.bytes),
    };
    let silent_node = |name: &NodeName| TracedNode {
        name: name.to_string(),
        state: "silent".to_owned(),
        ..TracedNode::default()
    };
    let mut nodes: Vec<_> = trace.arrivals.iter().map(answered_node).collect();
    nodes.extend(trace.silent.iter().map(silent_node));
    TraceBody {
        owner: local_name.to_string(),
        key,
        generation: generation.0,
        version: version.0,
        copies: trace.arrivals.iter().map(|arrival| u64::from(arrival.copies)).sum(),
        bytes: trace.arrivals.iter().map(|arrival| arrival.bytes).sum(),
        link_ms: fractional_millis(link_latency),
        nodes,
        expected: expected_spread,
    }
}

/// Converts a duration to milliseconds, with three decimal places.
fn fractional_millis(duration: Duration) -> f64 {
    duration.as_micros() as f64 / 1e3
}
