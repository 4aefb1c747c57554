//! Traces: how one write came to each node, and how that is told to the node that wrote.

use std::time::Duration;

use super::outgoing_replies::FirstContactWindow;
use crate::types::entry::Value;
use crate::types::name::NodeName;
use crate::types::time::Moment;
use crate::types::version::Version;
use crate::wire::{Reader, WireError, Writer};

/// Which kind of message brought a write to a node first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum ArrivalPath {
    /// None: the node wrote it.
    Own,
    /// A rumor, or the answer to a node that asked for what a rumor offered.
    Rumor,
    /// An exchange of a round.
    Round,
    /// A stream, or the pieces that come in its place where no stream works.
    Stream,
}

/// How a traced write came to a node.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TraceArrival {
    /// The node.
    pub node: NodeName,
    /// Which kind of message brought the write first.
    pub way: ArrivalPath,
    /// How long after the writer the node had it, by the writer's clock.
    pub after: Duration,
    /// By how much `after` may be wrong, both ways: half the round trip between the two nodes.
    pub error: Duration,
    /// How many copies of the write came there within a second of the first one.
    pub copies: u32,
    /// The bytes of these copies, as far as they are of the key and its value.
    pub bytes: u64,
}

/// A write of another node that it traces, and what of it came here.
#[derive(Debug)]
pub(crate) struct TracedWrite {
    pub version: Version,
    /// When the first copy came, and until when copies are counted.
    pub first_copy_at: Moment,
    pub count_until: Moment,
    /// `None` until the message that brought the question is counted, too.
    pub first_path: Option<ArrivalPath>,
    pub copies: u32,
    pub bytes: u64,
}

/// What a node tells the writer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TraceReport {
    pub first_path: ArrivalPath,
    /// How long the node had the write when the writer first had a message from it, and by how much that may be wrong.
    pub age: Duration,
    pub uncertainty: Duration,
    pub copies: u32,
    pub bytes: u64,
}

const PATHS_BY_WIRE_CODE: [ArrivalPath; 4] =
    [ArrivalPath::Own, ArrivalPath::Rumor, ArrivalPath::Round, ArrivalPath::Stream];

impl TracedWrite {
    /// Counts a copy that came by `way`.
    pub(crate) fn record_copy(&mut self, way: ArrivalPath, len: usize) {
        self.first_path.get_or_insert(way);
        self.copies = self.copies.saturating_add(1);
        self.bytes = self.bytes.saturating_add(len as u64);
    }

    /// What to tell the writer, which first heard from this node at a moment that `heard` encloses.
    pub(crate) fn to_report(&self, heard: FirstContactWindow) -> Option<TraceReport> {
        let error = heard.latest.since(heard.earliest) / 2;
        let age = heard.earliest.since(self.first_copy_at) + error;
        Some(TraceReport {
            first_path: self.first_path?,
            age,
            uncertainty: error,
            copies: self.copies,
            bytes: self.bytes,
        })
    }
}

impl TraceReport {
    /// What the writer tells itself.
    pub(crate) const FOR_WRITER: Self = Self {
        first_path: ArrivalPath::Own,
        age: Duration::ZERO,
        uncertainty: Duration::ZERO,
        copies: 0,
        bytes: 0,
    };

    pub(crate) fn encode(&self) -> Value {
        let mut out = Writer::default();
        let code = (0..).zip(PATHS_BY_WIRE_CODE).find(|(_, way)| *way == self.first_path);
        out.write_u8(code.map_or(u8::MAX, |(code, _)| code));
        for span in [self.age, self.uncertainty] {
            out.write_varint(u64::try_from(span.as_micros()).unwrap_or(u64::MAX));
        }
        out.write_varint(self.copies.into());
        out.write_varint(self.bytes);
        Value::from(out.into_bytes())
    }

    pub(crate) fn decode(value: &Value) -> Result<Self, WireError> {
        let bytes = &mut Reader::new(value.as_bytes());
        let way = PATHS_BY_WIRE_CODE
            .get(usize::from(bytes.read_u8()?))
            .ok_or(WireError::Malformed("an unknown way"))?;
        let age = Duration::from_micros(bytes.read_varint()?);
        let error = Duration::from_micros(bytes.read_varint()?);
        let copies = u32::try_from(bytes.read_varint()?)
            .map_err(|_| WireError::Malformed("a number above 32 bits"))?;
        Ok(Self { first_path: *way, age, uncertainty: error, copies, bytes: bytes.read_varint()? })
    }

    /// How the write came to `node`, from which the first word came `after` the writer had it.
    pub(crate) fn into_arrival(self, node: NodeName, after: Duration) -> TraceArrival {
        let Self { first_path: way, age, uncertainty: error, copies, bytes } = self;
        TraceArrival { node, way, after: after.saturating_sub(age), error, copies, bytes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_is_read_as_it_was_written_or_refused() {
        let age = Duration::from_micros(70_001);
        let error = Duration::from_micros(250);
        for way in PATHS_BY_WIRE_CODE {
            let report = TraceReport { first_path: way, age, uncertainty: error, copies: 3, bytes: 900 };
            let value = report.encode();
            assert_eq!(TraceReport::decode(&value), Ok(report));
            for len in 0..value.as_bytes().len() {
                assert!(TraceReport::decode(&Value::from(&value.as_bytes()[..len])).is_err());
            }
        }
        assert!(TraceReport::decode(&Value::from([9, 0, 0, 0, 0])).is_err());
    }

    /// The first word came to the writer between the moment when this node sent it and the one when it was confirmed.
    #[test]
    fn an_arrival_is_told_on_the_clock_of_the_writer() {
        let at = |millis| Moment::default() + Duration::from_millis(millis);
        let mut traced = TracedWrite {
            version: Version(3),
            first_copy_at: at(100),
            count_until: at(1_100),
            first_path: None,
            copies: 0,
            bytes: 0,
        };
        let heard = FirstContactWindow { earliest: at(130), latest: at(150) };
        assert_eq!(traced.to_report(heard), None);
        traced.record_copy(ArrivalPath::Rumor, 20);
        traced.record_copy(ArrivalPath::Round, 21);
        let report = traced.to_report(heard).unwrap();
        let arrival = report.into_arrival(NodeName::new("bob").unwrap(), Duration::from_millis(95));
        assert_eq!((arrival.way, arrival.copies, arrival.bytes), (ArrivalPath::Rumor, 2, 41));
        assert_eq!((arrival.after, arrival.error), (Duration::from_millis(55), Duration::from_millis(10)));
    }
}
