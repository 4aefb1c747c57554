//! The serde implementations for the core's public types, behind the feature `serde`.
//!
//! Names, keys and topics are serialised as strings, and so are UTF-8 values in human-readable formats.
//! Publications and diagnostic results use the field names of the HTTP API.

use std::fmt;
use std::time::Duration;

use serde::de::{Error, SeqAccess, Visitor};
use serde::ser::SerializeStruct as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::gossiper::node_removal::RemovedNode;
use crate::programs::query::{ArrivalPath, NodeView, TraceArrival};
use crate::programs::topic::{Gap, Publication, Topic};
use crate::protocol::failure::unresponsive_nodes::UnresponsiveNodes;
use crate::types::key_value::{Key, Value};
use crate::types::node_name::NodeName;

macro_rules! impl_serde_as_str {
    ($($type:ident),*) => {$(
        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(self.as_str())
            }
        }

        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                Self::new(&String::deserialize(deserializer)?).map_err(D::Error::custom)
            }
        }
    )*};
}
impl_serde_as_str!(Key, NodeName, Topic);

macro_rules! impl_serialize_fields {
    ($($type:ident as $serde_name:literal: |$this:ident| { $($name:literal: $value:expr),+ })+) => {$(
        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let $this = self;
                let mut fields = serializer.serialize_struct($serde_name, [$($name),+].len())?;
                $(fields.serialize_field($name, &$value)?;)+
                fields.end()
            }
        }
    )+};
}
impl_serialize_fields! {
    Publication as "Publication": |publication| {
        "node": publication.node,
        "seq": publication.seq,
        "at": publication.at,
        "value": publication.value
    }
    Gap as "Gap": |gap| { "node": gap.node, "missed": gap.missed }
    NodeView as "View": |view| {
        "name": view.node,
        "agrees": view.agrees,
        "behind": view.behind,
        "not_live": view.not_live
    }
    TraceArrival as "Arrival": |arrival| {
        "name": arrival.node,
        "by": arrival.way,
        "after_ms": fractional_millis(arrival.after),
        "error_ms": fractional_millis(arrival.error),
        "copies": arrival.copies,
        "bytes": arrival.bytes
    }
    UnresponsiveNodes as "Silence": |unresponsive| {
        "nodes": unresponsive.nodes,
        "within_patience": unresponsive.within_patience,
        "one_way": unresponsive.one_way,
        "alone": unresponsive.is_alone
    }
    RemovedNode as "Removed": |removed| {
        "was": removed.was,
        "quiet_ms": crate::types::time::saturating_millis(removed.quiet),
        "keys": removed.keys,
        "remembered_for_ms": crate::types::time::saturating_millis(removed.remembered_for)
    }
}

/// Converts `duration` to milliseconds, keeping the fractional part.
fn fractional_millis(duration: Duration) -> f64 {
    1e3 * duration.as_secs_f64()
}

impl Serialize for ArrivalPath {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(match self {
            Self::Own => "own",
            Self::Rumor => "rumor",
            Self::Round => "round",
            Self::Stream => "stream",
        })
    }
}

/// Serialises a UTF-8 value as a string in human-readable formats. Every other value is serialised as bytes,
/// which JSON writes as an array of numbers.
impl Serialize for Value {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.as_str().filter(|_| serializer.is_human_readable()) {
            Some(text) => serializer.serialize_str(text),
            None => serializer.serialize_bytes(self.as_bytes()),
        }
    }
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            deserializer.deserialize_any(ValueVisitor)
        } else {
            deserializer.deserialize_byte_buf(ValueVisitor)
        }
    }
}

struct ValueVisitor;

impl<'de> Visitor<'de> for ValueVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("text or bytes")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Value, E> {
        Ok(Value::from(text))
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Value, E> {
        Ok(Value::from(bytes))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut sequence: A) -> Result<Value, A::Error> {
        let mut bytes = Vec::new();
        while let Some(byte) = sequence.next_element::<u8>()? {
            bytes.push(byte);
        }
        Ok(Value::from(bytes))
    }
}
