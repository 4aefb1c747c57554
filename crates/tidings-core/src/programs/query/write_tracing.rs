//! Write tracing: measures when and by which path one write reached each node.
//!
//! Each node counts the copies of the write that it receives, and reports to the writer. The report says how
//! long the node had held the write when its first reply reached the writer. From that, the writer computes
//! the arrival time without synchronised clocks.

use std::time::Duration;

use super::outgoing_replies::FirstPartArrivalWindow;
use crate::types::key_value::Value;
use crate::types::node_name::NodeName;
use crate::types::time::Moment;
use crate::types::version::Version;
use crate::wire::{Reader, WireError, Writer};

/// The kind of message that first delivered a write to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum ArrivalPath {
    /// No message, because the node made the write itself.
    Own,
    /// A rumor, or the response to a pull that a rumor prompted.
    Rumor,
    /// An exchange of a gossip round.
    Round,
    /// A TCP stream, or a large delta that was split over several datagrams because streams do not work.
    Stream,
}

/// A report of when and how a traced write reached one node.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TraceArrival {
    /// The node that received the write.
    pub node: NodeName,
    /// The kind of message that first delivered the write.
    pub way: ArrivalPath,
    /// The time from the write becoming visible at the writer to its arrival at the node.
    pub after: Duration,
    /// The uncertainty of `after` in either direction, which is half the round-trip time between the two
    /// nodes.
    pub error: Duration,
    /// The number of copies of the write that the node received within a second of the first.
    pub copies: u32,
    /// The total encoded size of the written entry over all the copies counted in `copies`, in bytes.
    pub bytes: u64,
}

/// The copies of another node's traced write that have arrived at this node.
#[derive(Debug)]
pub(crate) struct TracedWrite {
    pub version: Version,
    /// When the first copy arrived.
    pub first_copy_at: Moment,
    /// When this node stops counting copies of the write, and is due to report them to the writer.
    pub report_due_at: Moment,
    /// The kind of message that delivered the first copy. `None` until that message, which also carries the
    /// trace query, has been counted.
    pub first_arrival_path: Option<ArrivalPath>,
    pub copies: u32,
    pub bytes: u64,
}

/// A node's report to the writer on how a traced write arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TraceReport {
    pub first_arrival_path: ArrivalPath,
    /// The time from the write's arrival at the reporting node until the writer received the first part of
    /// that node's reply to the trace query.
    pub age: Duration,
    /// The maximum error of `age` in either direction.
    pub uncertainty: Duration,
    pub copies: u32,
    pub bytes: u64,
}

const PATHS_BY_WIRE_CODE: [ArrivalPath; 4] =
    [ArrivalPath::Own, ArrivalPath::Rumor, ArrivalPath::Round, ArrivalPath::Stream];

impl TracedWrite {
    /// Counts one copy of `len` bytes that arrived by `arrival_path`.
    pub(crate) fn record_copy(&mut self, arrival_path: ArrivalPath, len: usize) {
        self.first_arrival_path.get_or_insert(arrival_path);
        self.copies = self.copies.saturating_add(1);
        self.bytes = self.bytes.saturating_add(len as u64);
    }

    /// Builds the report for the writer. `first_contact` is the time range in which the writer received this
    /// node's first reply. Returns `None` if no copy of the write has been counted.
    pub(crate) fn to_report(&self, first_contact: FirstPartArrivalWindow) -> Option<TraceReport> {
        let uncertainty = first_contact.latest.since(first_contact.earliest) / 2;
        let age = first_contact.earliest.since(self.first_copy_at) + uncertainty;
        Some(TraceReport {
            first_arrival_path: self.first_arrival_path?,
            age,
            uncertainty,
            copies: self.copies,
            bytes: self.bytes,
        })
    }
}

impl TraceReport {
    /// The report with which the node that made a traced write answers its own trace query.
    pub(crate) const WRITER_SELF_REPORT: Self = Self {
        first_arrival_path: ArrivalPath::Own,
        age: Duration::ZERO,
        uncertainty: Duration::ZERO,
        copies: 0,
        bytes: 0,
    };

    pub(crate) fn encode(&self) -> Value {
        let mut writer = Writer::default();
        let code =
            (0..).zip(PATHS_BY_WIRE_CODE).find(|(_, arrival_path)| *arrival_path == self.first_arrival_path);
        writer.write_u8(code.map_or(u8::MAX, |(code, _)| code));
        for duration in [self.age, self.uncertainty] {
            writer.write_varint(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX));
        }
        writer.write_varint(self.copies.into());
        writer.write_varint(self.bytes);
        Value::from(writer.into_bytes())
    }

    pub(crate) fn decode(value: &Value) -> Result<Self, WireError> {
        let reader = &mut Reader::new(value.as_bytes());
        let arrival_path = PATHS_BY_WIRE_CODE
            .get(usize::from(reader.read_u8()?))
            .ok_or(WireError::Malformed("an unknown delivery method in a trace report"))?;
        let age = Duration::from_micros(reader.read_varint()?);
        let uncertainty = Duration::from_micros(reader.read_varint()?);
        let copies = u32::try_from(reader.read_varint()?)
            .map_err(|_| WireError::Malformed("a number above 32 bits"))?;
        Ok(Self { first_arrival_path: *arrival_path, age, uncertainty, copies, bytes: reader.read_varint()? })
    }

    /// Converts the report of `node` into a [`TraceArrival`]. `first_reply_delay` is the time from the write
    /// to the node's first reply, on the writer's clock.
    pub(crate) fn into_arrival(self, node: NodeName, first_reply_delay: Duration) -> TraceArrival {
        let Self { first_arrival_path: first_path, age, uncertainty, copies, bytes } = self;
        TraceArrival {
            node,
            way: first_path,
            after: first_reply_delay.saturating_sub(age),
            error: uncertainty,
            copies,
            bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trace_report_round_trips_and_rejects_malformed_bytes() {
        let age = Duration::from_micros(70_001);
        let uncertainty = Duration::from_micros(250);
        for arrival_path in PATHS_BY_WIRE_CODE {
            let report =
                TraceReport { first_arrival_path: arrival_path, age, uncertainty, copies: 3, bytes: 900 };
            let value = report.encode();
            assert_eq!(TraceReport::decode(&value), Ok(report));
            for len in 0..value.as_bytes().len() {
                assert!(TraceReport::decode(&Value::from(&value.as_bytes()[..len])).is_err());
            }
        }
        assert!(TraceReport::decode(&Value::from([9, 0, 0, 0, 0])).is_err());
    }

    /// A node assumes that its first reply reached the writer halfway between sending the reply and receiving
    /// the acknowledgement.
    #[test]
    fn computes_the_arrival_time_on_the_writers_clock() {
        let at_millis = |millis| Moment::default() + Duration::from_millis(millis);
        let mut traced = TracedWrite {
            version: Version(3),
            first_copy_at: at_millis(100),
            report_due_at: at_millis(1_100),
            first_arrival_path: None,
            copies: 0,
            bytes: 0,
        };
        let first_contact = FirstPartArrivalWindow { earliest: at_millis(130), latest: at_millis(150) };
        assert_eq!(traced.to_report(first_contact), None);
        traced.record_copy(ArrivalPath::Rumor, 20);
        traced.record_copy(ArrivalPath::Round, 21);
        let report = traced.to_report(first_contact).unwrap();
        let arrival = report.into_arrival(NodeName::new("bob").unwrap(), Duration::from_millis(95));
        assert_eq!((arrival.way, arrival.copies, arrival.bytes), (ArrivalPath::Rumor, 2, 41));
        assert_eq!((arrival.after, arrival.error), (Duration::from_millis(55), Duration::from_millis(10)));
    }
}
