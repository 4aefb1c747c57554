//! What a program shows, for serde, under the names that it has over HTTP.

use std::fmt::Display;
use std::time::{Duration, Instant};

use serde::{Serialize, Serializer};
use tidings_core::{NodeName, Topic, Value};

use crate::node::KeyRecord;
use crate::queries::{ClusterViews, Query, Trace};
use crate::status::{DiskHealth, Encryption};
use crate::topics::Delivery;

/// A node that was asked about something.
#[derive(Serialize)]
struct NodeResponse<'a, T> {
    state: &'static str,
    #[serde(flatten)]
    told: ResponseContent<'a, T>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum ResponseContent<'a, T> {
    Answer(&'a T),
    Nothing { name: &'a NodeName },
}

/// The nodes that answered, and then the others.
fn node_responses<'a, T>(
    answers: &'a [T],
    silent: &'a [NodeName],
    older: &'a [NodeName],
) -> Vec<NodeResponse<'a, T>> {
    let answers =
        answers.iter().map(|told| NodeResponse { state: "answered", told: ResponseContent::Answer(told) });
    let others = |state, names: &'a [NodeName]| {
        names.iter().map(move |name| NodeResponse { state, told: ResponseContent::Nothing { name } })
    };
    answers.chain(others("silent", silent)).chain(others("older", older)).collect()
}

impl Serialize for ClusterViews {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct ViewsBody<T> {
            nodes: T,
        }
        ViewsBody { nodes: node_responses(&self.views, &self.silent, &self.older) }.serialize(to)
    }
}

impl Serialize for Trace {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct TraceBody<T> {
            generation: u64,
            version: u64,
            nodes: T,
        }
        let generation = self.revision.0.0;
        let version = self.revision.1.0;
        TraceBody { generation, version, nodes: node_responses(&self.arrivals, &self.silent, &self.older) }
            .serialize(to)
    }
}

impl Serialize for KeyRecord {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct ValueBody<'a> {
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
        ValueBody { value, version: version.0, generation: generation.0, ttl_ms, ephemeral }.serialize(to)
    }
}

impl Serialize for Delivery {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct QueryBody<'a> {
            topic: &'a Topic,
            node: &'a NodeName,
            query: &'a str,
            wait_ms: u64,
            value: &'a Value,
        }
        match self {
            Self::Message(message) => message.serialize(to),
            Self::Gap(gap) => gap.serialize(to),
            Self::Query(Query { node, id, topic, value, until, .. }) => {
                let wait_ms = saturating_millis(&until.saturating_duration_since(Instant::now()));
                QueryBody { topic, node, query: id, wait_ms, value }.serialize(to)
            }
        }
    }
}

impl Serialize for DiskHealth {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        text(self, to)
    }
}

impl Serialize for Encryption {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        text(self, to)
    }
}

pub(crate) fn text<S: Serializer>(shown: &impl Display, to: S) -> Result<S::Ok, S::Error> {
    to.collect_str(shown)
}

pub(crate) fn millis<S: Serializer>(time: &Duration, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_u64(saturating_millis(time))
}

fn saturating_millis(time: &Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
