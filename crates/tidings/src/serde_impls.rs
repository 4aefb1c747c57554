//! Hand-written `Serialize` implementations for public types, behind the `serde` feature.
//!
//! They produce the same JSON as the agent's HTTP API, where that differs from the shape of the Rust type.

use std::fmt::Display;
use std::time::{Duration, Instant};

use serde::{Serialize, Serializer};
use tidings_core::{NodeName, Topic, Value};

use crate::diagnostics::status::DiskHealth;
use crate::encryption::mode::Encryption;
use crate::readers::key_record::KeyRecord;
use crate::topics::Delivery;
use crate::topics::cluster_queries::{ClusterViews, Query, Trace};

/// One node's entry in the result of a cluster-wide query.
#[derive(Serialize)]
struct NodeResponse<'a, T> {
    /// `answered`, or `silent` if no answer came in time.
    state: &'static str,
    #[serde(flatten)]
    content: ResponseContent<'a, T>,
}

/// A node's answer, or only its name if it gave none.
#[derive(Serialize)]
#[serde(untagged)]
enum ResponseContent<'a, T> {
    Answer(&'a T),
    Nothing { name: &'a NodeName },
}

/// Builds the per-node entries of a query result. Nodes that answered come first, then nodes that did not
/// answer in time.
fn node_responses<'a, T>(answers: &'a [T], silent: &'a [NodeName]) -> Vec<NodeResponse<'a, T>> {
    let answers = answers
        .iter()
        .map(|answer| NodeResponse { state: "answered", content: ResponseContent::Answer(answer) });
    let silent = silent
        .iter()
        .map(|name| NodeResponse { state: "silent", content: ResponseContent::Nothing { name } });
    answers.chain(silent).collect()
}

impl Serialize for ClusterViews {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct ClusterViewsJson<T> {
            nodes: T,
        }
        ClusterViewsJson { nodes: node_responses(&self.views, &self.silent) }.serialize(serializer)
    }
}

impl Serialize for Trace {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct WriteTraceJson<T> {
            generation: u64,
            version: u64,
            nodes: T,
        }
        let generation = self.revision.0.0;
        let version = self.revision.1.0;
        WriteTraceJson { generation, version, nodes: node_responses(&self.arrivals, &self.silent) }
            .serialize(serializer)
    }
}

impl Serialize for KeyRecord {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct KeyRecordJson<'a> {
            value: &'a Value,
            version: u64,
            generation: u64,
            #[serde(skip_serializing_if = "Option::is_none")]
            ttl_ms: Option<u64>,
            #[serde(skip_serializing_if = "std::ops::Not::not")]
            ephemeral: bool,
        }
        let Self { generation, version, value, lifetime } = self;
        let ttl_ms = lifetime.ttl.as_ref().map(saturating_millis);
        let ephemeral = lifetime.is_ephemeral;
        KeyRecordJson { value, version: version.0, generation: generation.0, ttl_ms, ephemeral }
            .serialize(serializer)
    }
}

impl Serialize for Delivery {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct TopicQueryJson<'a> {
            topic: &'a Topic,
            node: &'a NodeName,
            query: &'a str,
            wait_ms: u64,
            value: &'a Value,
        }
        match self {
            Self::Message(message) => message.serialize(serializer),
            Self::Gap(gap) => gap.serialize(serializer),
            Self::Query(Query { node, id, topic, value, until, .. }) => {
                let wait_ms = saturating_millis(&until.saturating_duration_since(Instant::now()));
                TopicQueryJson { topic, node, query: id, wait_ms, value }.serialize(serializer)
            }
        }
    }
}

impl Serialize for DiskHealth {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        text(self, serializer)
    }
}

impl Serialize for Encryption {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        text(self, serializer)
    }
}

/// Serialises a value as its `Display` string.
pub(crate) fn text<S: Serializer>(value: &impl Display, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(value)
}

/// Serialises a duration as whole milliseconds.
pub(crate) fn millis<S: Serializer>(duration: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_u64(saturating_millis(duration))
}

fn saturating_millis(duration: &Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
