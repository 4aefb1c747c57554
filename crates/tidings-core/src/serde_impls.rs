//! Names, keys, topics and values for serde: as text wherever they are text. And what nodes tell each other on request,
//! under the names that it has over HTTP.

use std::fmt;
use std::time::Duration;

use serde::de::{Error, SeqAccess, Visitor};
use serde::ser::SerializeStruct as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::gossiper::removal::RemovedNode;
use crate::programs::query::{ArrivalPath, NodeView, TraceArrival};
use crate::programs::topic::{Gap, Publication, Topic};
use crate::protocol::failure::unresponsive::UnresponsiveNodes;
use crate::types::entry::{Key, Value};
use crate::types::name::NodeName;

macro_rules! impl_serde_as_str {
    ($($type:ident),*) => {$(
        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                to.serialize_str(self.as_str())
            }
        }

        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                Self::new(&String::deserialize(from)?).map_err(D::Error::custom)
            }
        }
    )*};
}
impl_serde_as_str!(Key, NodeName, Topic);

macro_rules! impl_serialize_fields {
    ($($type:ident as $serde_name:literal: |$it:ident| { $($name:literal: $value:expr),+ })+) => {$(
        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                let $it = self;
                let mut all = to.serialize_struct($serde_name, [$($name),+].len())?;
                $(all.serialize_field($name, &$value)?;)+
                all.end()
            }
        }
    )+};
}
impl_serialize_fields! {
    Publication as "Publication": |it| { "node": it.node, "seq": it.seq, "at": it.at, "value": it.value }
    Gap as "Gap": |it| { "node": it.node, "missed": it.missed }
    NodeView as "View": |it| { "name": it.node, "agrees": it.agrees, "behind": it.behind, "not_live": it.not_live }
    TraceArrival as "Arrival": |it| {
        "name": it.node, "by": it.way, "after_ms": fractional_millis(it.after), "error_ms": fractional_millis(it.error),
        "copies": it.copies, "bytes": it.bytes
    }
    UnresponsiveNodes as "Silence": |it| { "nodes": it.nodes, "within_patience": it.within_patience, "one_way": it.one_way, "alone": it.is_alone }
    RemovedNode as "Removed": |it| {
        "was": it.was, "quiet_ms": crate::types::time::saturating_millis(it.quiet), "keys": it.keys,
        "remembered_for_ms": crate::types::time::saturating_millis(it.remembered_for)
    }
}

/// A short time, as milliseconds.
fn fractional_millis(time: Duration) -> f64 {
    1e3 * time.as_secs_f64()
}

impl Serialize for ArrivalPath {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(match self {
            Self::Own => "own",
            Self::Rumor => "rumor",
            Self::Round => "round",
            Self::Stream => "stream",
        })
    }
}

/// In formats for people, a value is text if it is UTF-8, and otherwise a list of numbers. In others, it is bytes.
impl Serialize for Value {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self.as_str().filter(|_| to.is_human_readable()) {
            Some(text) => to.serialize_str(text),
            None => to.serialize_bytes(self.as_bytes()),
        }
    }
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        if from.is_human_readable() {
            from.deserialize_any(ValueVisitor)
        } else {
            from.deserialize_byte_buf(ValueVisitor)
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

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut bytes = Vec::new();
        while let Some(byte) = items.next_element::<u8>()? {
            bytes.push(byte);
        }
        Ok(Value::from(bytes))
    }
}
