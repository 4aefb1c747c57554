//! Traces: how one write came to each node, and how that is told to the node that wrote.

use std::time::Duration;

use super::outgoing::FirstContact;
use crate::types::entry::Value;
use crate::types::name::NodeName;
use crate::types::time::Moment;
use crate::types::version::Version;
use crate::wire::{Reader, WireError, Writer};

/// Which kind of message brought a write to a node first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Way {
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
pub struct Arrival {
    /// The node.
    pub node: NodeName,
    /// Which kind of message brought the write first.
    pub way: Way,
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
pub(crate) struct CopyCount {
    pub version: Version,
    /// When the first copy came, and until when copies are counted.
    pub since: Moment,
    pub until: Moment,
    /// `None` until the message that brought the question is counted, too.
    pub way: Option<Way>,
    pub copies: u32,
    pub bytes: u64,
}

/// What a node tells the writer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Report {
    pub way: Way,
    /// How long the node had the write when the writer first had a message from it, and by how much that may be wrong.
    pub age: Duration,
    pub error: Duration,
    pub copies: u32,
    pub bytes: u64,
}

const WAYS: [Way; 4] = [Way::Own, Way::Rumor, Way::Round, Way::Stream];

impl CopyCount {
    /// Counts a copy that came by `way`.
    pub(crate) fn count(&mut self, way: Way, len: usize) {
        self.way.get_or_insert(way);
        self.copies = self.copies.saturating_add(1);
        self.bytes = self.bytes.saturating_add(len as u64);
    }

    /// What to tell the writer, which first heard from this node at a moment that `heard` encloses.
    pub(crate) fn report(&self, heard: FirstContact) -> Option<Report> {
        let error = heard.until.since(heard.since) / 2;
        let age = heard.since.since(self.since) + error;
        Some(Report { way: self.way?, age, error, copies: self.copies, bytes: self.bytes })
    }
}

impl Report {
    /// What the writer tells itself.
    pub(crate) const OWN: Self =
        Self { way: Way::Own, age: Duration::ZERO, error: Duration::ZERO, copies: 0, bytes: 0 };

    pub(crate) fn encode(&self) -> Value {
        let mut out = Writer::default();
        let code = (0..).zip(WAYS).find(|(_, way)| *way == self.way);
        out.byte(code.map_or(u8::MAX, |(code, _)| code));
        for span in [self.age, self.error] {
            out.varint(u64::try_from(span.as_micros()).unwrap_or(u64::MAX));
        }
        out.varint(self.copies.into());
        out.varint(self.bytes);
        Value::from(out.into_bytes())
    }

    pub(crate) fn decode(value: &Value) -> Result<Self, WireError> {
        let bytes = &mut Reader::new(value.as_bytes());
        let way = WAYS.get(usize::from(bytes.byte()?)).ok_or(WireError::Malformed("an unknown way"))?;
        let age = Duration::from_micros(bytes.varint()?);
        let error = Duration::from_micros(bytes.varint()?);
        let copies =
            u32::try_from(bytes.varint()?).map_err(|_| WireError::Malformed("a number above 32 bits"))?;
        Ok(Self { way: *way, age, error, copies, bytes: bytes.varint()? })
    }

    /// How the write came to `node`, from which the first word came `after` the writer had it.
    pub(crate) fn arrival(self, node: NodeName, after: Duration) -> Arrival {
        let Self { way, age, error, copies, bytes } = self;
        Arrival { node, way, after: after.saturating_sub(age), error, copies, bytes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_is_read_as_it_was_written_or_refused() {
        let age = Duration::from_micros(70_001);
        let error = Duration::from_micros(250);
        for way in WAYS {
            let report = Report { way, age, error, copies: 3, bytes: 900 };
            let value = report.encode();
            assert_eq!(Report::decode(&value), Ok(report));
            for len in 0..value.as_bytes().len() {
                assert!(Report::decode(&Value::from(&value.as_bytes()[..len])).is_err());
            }
        }
        assert!(Report::decode(&Value::from([9, 0, 0, 0, 0])).is_err());
    }

    /// The first word came to the writer between the moment when this node sent it and the one when it was confirmed.
    #[test]
    fn an_arrival_is_told_on_the_clock_of_the_writer() {
        let at = |millis| Moment::default() + Duration::from_millis(millis);
        let mut traced = CopyCount {
            version: Version(3),
            since: at(100),
            until: at(1_100),
            way: None,
            copies: 0,
            bytes: 0,
        };
        let heard = FirstContact { since: at(130), until: at(150) };
        assert_eq!(traced.report(heard), None);
        traced.count(Way::Rumor, 20);
        traced.count(Way::Round, 21);
        let report = traced.report(heard).unwrap();
        let arrival = report.arrival(NodeName::new("bob").unwrap(), Duration::from_millis(95));
        assert_eq!((arrival.way, arrival.copies, arrival.bytes), (Way::Rumor, 2, 41));
        assert_eq!((arrival.after, arrival.error), (Duration::from_millis(55), Duration::from_millis(10)));
    }
}
