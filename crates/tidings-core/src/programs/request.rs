//! Requests to an owner to change its keys: the request, the outcome, and how both stand in gossiped state.
//!
//! A request is an entry of the requester's own state, under `tidings/req/SLOT`. The answer is an entry of the owner's
//! state, `tidings/ack/REQUESTER`. The owner writes it in the same version as the change itself (PROTOCOL.md, "Asking
//! the owner").

mod acknowledgement;
mod api;
mod incoming;
mod outgoing;
mod state;

use std::fmt;
use std::time::Duration;

use crate::state::replica::Replica;
use crate::types::entry::{Key, KeyError, Lifetime, Value, WriteError};
use crate::types::name::{NodeId, NodeName};
use crate::types::time::{Moment, saturating_millis};
use crate::types::version::{Generation, Revision, Version};
use crate::wire::{Reader, WireError, Writer};

pub(crate) use state::{RequestsState, remap_acknowledged_versions};

/// How many requests a node may have under way, to all owners together.
pub(crate) const MAX_PENDING_REQUESTS: usize = 64;
/// How many requesters an owner remembers.
pub(crate) const MAX_REQUESTERS: usize = 1_024;

/// The number of a request. A node's numbers rise from request to request, also over restarts, as long as the node
/// remembers its requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct RequestId {
    /// The highest generation that the node had when it asked.
    pub epoch: Generation,
    /// The place of the request among those of the epoch.
    pub sequence: u64,
}

/// A change that a node asks the owner of a key for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The key.
    pub key: Key,
    /// The value that the key should show. `None` deletes the key.
    pub value: Option<Value>,
    /// How long the value should stay, from when the owner grants the request.
    pub lifetime: Lifetime,
    /// The write that the key has to show until then, or [`ABSENT_REVISION`](crate::ABSENT_REVISION). `None` if that does not matter.
    /// It may be a write of an earlier incarnation of the owner, if the owner kept its state over the restart.
    pub expected: Option<Revision>,
}

/// The owner's answer to a request.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use = "the owner may have refused"]
pub enum RequestOutcome {
    /// The owner made the change, as this write.
    Applied(Revision),
    /// The owner did not make the change: its policy allows nobody to ask for changes of this key.
    NotAllowed,
    /// The owner did not make the change: there is no such key to delete.
    Absent,
    /// The owner did not make the change, for this reason.
    Refused(String),
    /// The owner did not make the change: the key does not show the expected write. It shows this write, or nothing.
    Conflict(Option<Revision>),
}

impl fmt::Display for RequestOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Applied((_, version)) => write!(f, "the owner made the change, as version {version}"),
            Self::NotAllowed => f.write_str("the owner takes no requests for this key"),
            Self::Absent => f.write_str("the owner has no such key to delete"),
            Self::Refused(why) => write!(f, "the owner refused: {why}"),
            Self::Conflict(Some((_, version))) => write!(f, "the key shows another write, version {version}"),
            Self::Conflict(None) => f.write_str("the key shows no write"),
        }
    }
}

/// Why a request has no outcome. The owner may have made the change all the same, or may still make it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnansweredReason {
    /// No outcome came in time, and the request was withdrawn.
    Late,
    /// No outcome came before this node left, and the request was withdrawn.
    Left,
    /// The request could not be saved, and was never sent.
    Unsaved,
}

/// A request of another node on which the user of this node decides: see [`RequestPolicy::Decided`](crate::RequestPolicy::Decided).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IncomingRequest {
    /// The node that asks.
    pub requester: NodeName,
    /// The number of its request.
    pub id: RequestId,
    /// The change that it asks for.
    pub request: Request,
}

/// Why a node does not send a request. Nothing was asked.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The owner is not known here.
    #[error("no other node {owner} is known")]
    UnknownOwner {
        /// The owner.
        owner: NodeName,
    },
    /// Too many requests are under way.
    #[error("this node waits for the answers to {MAX_PENDING_REQUESTS} requests: that is the limit")]
    TooMany,
    /// The request cannot be written.
    #[error(transparent)]
    Write(#[from] WriteError),
}

impl Request {
    /// Asks that `key` shows `value` until it is written again. `None` asks that the key is deleted.
    #[must_use]
    pub fn new(key: Key, value: Option<Value>) -> Self {
        Self { key, value, lifetime: Lifetime::default(), expected: None }
    }

    /// Asks that `key` shows `value`.
    ///
    /// ```
    /// use std::time::Duration;
    /// use tidings_core::{KeyError, Lifetime, NOTHING, Request};
    ///
    /// # fn example() -> Result<Request, KeyError> {
    /// // A lease of half a minute, if nobody has it.
    /// let half_a_minute = Lifetime::ttl(Duration::from_secs(30));
    /// Ok(Request::set("lease", "api-1")?.lasting(half_a_minute).expecting(NOTHING))
    /// # }
    /// ```
    ///
    /// # Errors
    /// The text is no key.
    pub fn set(key: impl AsRef<str>, value: impl Into<Value>) -> Result<Self, KeyError> {
        Ok(Self::new(Key::new(key.as_ref())?, Some(value.into())))
    }

    /// Asks that `key` is deleted.
    ///
    /// # Errors
    /// The text is no key.
    pub fn delete(key: impl AsRef<str>) -> Result<Self, KeyError> {
        Ok(Self::new(Key::new(key.as_ref())?, None))
    }

    /// Sets how long the value should stay.
    #[must_use]
    pub fn with_lifetime(self, lifetime: Lifetime) -> Self {
        Self { lifetime, ..self }
    }

    /// Asks for the change only if the key shows this write, or [`ABSENT_REVISION`](crate::ABSENT_REVISION).
    #[must_use]
    pub fn expecting(self, write: Revision) -> Self {
        Self { expected: Some(write), ..self }
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.epoch, self.sequence)
    }
}

impl RequestId {
    /// The number after this one, in a life of `generation`. An owner may claim that it heard of any number; numbers
    /// rise all the same.
    pub(crate) fn next(self, generation: Generation) -> Self {
        let later = Self { epoch: generation.max(Generation(self.epoch.0.saturating_add(1))), sequence: 1 };
        let goes_on = generation <= self.epoch && self.sequence < Self::MAX_SEQUENCE;
        if goes_on { Self { epoch: self.epoch, sequence: self.sequence + 1 } } else { later }
    }

    /// The highest valid sequence: no node asks that often.
    const MAX_SEQUENCE: u64 = 1 << 62;

    /// Whether a node can go on from this number, if an owner says that it heard of it. `highest` is the highest
    /// believable generation.
    pub(crate) fn is_plausible(self, highest: Generation) -> bool {
        self.epoch <= highest && self.sequence <= Self::MAX_SEQUENCE / 2
    }

    fn encode(self, out: &mut Writer) {
        out.write_varint(self.epoch.0);
        out.write_varint(self.sequence);
    }

    fn decode(bytes: &mut Reader<'_>) -> Result<Self, WireError> {
        let id = Self { epoch: Generation(bytes.read_varint()?), sequence: bytes.read_varint()? };
        if id.epoch > Generation(0) && (1..=Self::MAX_SEQUENCE).contains(&id.sequence) {
            Ok(id)
        } else {
            Err(WireError::Malformed("a request without a number"))
        }
    }
}

/// A request as an entry of its requester's state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RequestEntry {
    pub owner: NodeId,
    pub id: RequestId,
    pub request: Request,
}

const FLAG_DELETE: u8 = 0b01;
const FLAG_EXPECTED_REVISION: u8 = 0b10;
const FLAG_EPHEMERAL: u8 = 0b100;
const FLAG_TTL: u8 = 0b1000;

impl RequestEntry {
    /// The key of the entry in `slot`.
    pub(crate) fn slot_key(slot: u8) -> Key {
        Key::new_reserved(&format!("{}{slot:02}", Key::REQUEST_PREFIX))
    }

    /// The value of the entry.
    pub(crate) fn encode(&self) -> Value {
        let Request { key, value, lifetime, expected } = &self.request;
        let mut out = Writer::default();
        out.write_u64(self.owner.0);
        self.id.encode(&mut out);
        let flags = [
            (value.is_none(), FLAG_DELETE),
            (expected.is_some(), FLAG_EXPECTED_REVISION),
            (lifetime.is_ephemeral, FLAG_EPHEMERAL),
            (lifetime.ttl.is_some(), FLAG_TTL),
        ];
        out.write_u8(flags.iter().filter(|(is_so, _)| *is_so).map(|(_, flag)| flag).sum());
        out.write_length_prefixed(key.as_str().as_bytes());
        value.iter().for_each(|value| out.write_length_prefixed(value.as_bytes()));
        expected.iter().for_each(|stamp| write_revision(&mut out, *stamp));
        lifetime.ttl.iter().for_each(|ttl| out.write_varint(saturating_millis(*ttl)));
        Value::from(out.into_bytes())
    }

    /// The request in the value of an entry.
    pub(crate) fn decode(value: &Value) -> Result<Self, WireError> {
        let bytes = &mut Reader::new(value.as_bytes());
        let owner = NodeId(bytes.read_u64()?);
        let id = RequestId::decode(bytes)?;
        let flags = bytes.read_u8()?;
        if flags & !(FLAG_DELETE | FLAG_EXPECTED_REVISION | FLAG_EPHEMERAL | FLAG_TTL) != 0 {
            return Err(WireError::Malformed("an unknown kind of request"));
        }
        let key = Key::new(decode_utf8(bytes.read_length_prefixed()?)?)
            .map_err(|_| WireError::Malformed("a key out of bounds"))?;
        let value =
            if flags & FLAG_DELETE == 0 { Some(Value::from(bytes.read_length_prefixed()?)) } else { None };
        let expected = if flags & FLAG_EXPECTED_REVISION == 0 { None } else { Some(read_revision(bytes)?) };
        let ttl =
            if flags & FLAG_TTL == 0 { None } else { Some(Duration::from_millis(bytes.read_varint()?)) };
        let lifetime = Lifetime { ttl, is_ephemeral: flags & FLAG_EPHEMERAL != 0 };
        // An owner that granted such a life would send an entry that no node reads.
        lifetime.validate().map_err(|_| WireError::Malformed("a life out of bounds"))?;
        reject_trailing_bytes(bytes, Self { owner, id, request: Request { key, value, lifetime, expected } })
    }

    /// The requests in `replica`.
    pub(crate) fn occupied_slots(replica: &Replica) -> impl Iterator<Item = RequestSlot<'_>> {
        replica.entries_with_prefix(Key::REQUEST_PREFIX).take(MAX_PENDING_REQUESTS).filter_map(
            |(key, entry)| {
                let slot = key.as_str().strip_prefix(Key::REQUEST_PREFIX)?.parse().ok()?;
                let value = entry.value.as_ref()?;
                let bytes = &mut Reader::new(value.as_bytes());
                let owner = NodeId(bytes.read_u64().ok()?);
                let id = RequestId::decode(bytes).ok()?;
                Some(RequestSlot { slot, owner, id, expires_at: entry.expires, encoded_request: value })
            },
        )
    }
}

/// Where a request stands in its requester's state, and the part of it that is read before it is answered.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestSlot<'a> {
    pub slot: u8,
    pub owner: NodeId,
    pub id: RequestId,
    /// When it expires.
    pub expires_at: Moment,
    /// The whole request: see [`RequestEntry::decode`].
    pub encoded_request: &'a Value,
}

fn write_revision(out: &mut Writer, (generation, version): Revision) {
    out.write_varint(generation.0);
    out.write_varint(version.0);
}

fn read_revision(bytes: &mut Reader<'_>) -> Result<Revision, WireError> {
    Ok((Generation(bytes.read_varint()?), Version(bytes.read_varint()?)))
}

fn decode_utf8(bytes: &[u8]) -> Result<&str, WireError> {
    std::str::from_utf8(bytes).map_err(|_| WireError::Malformed("text that is not UTF-8"))
}

/// `read`, if no bytes are left.
fn reject_trailing_bytes<T>(bytes: &Reader<'_>, read: T) -> Result<T, WireError> {
    if bytes.is_empty() { Ok(read) } else { Err(WireError::Malformed("an entry with a rest")) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::entry::Entry;

    pub(super) fn id(epoch: u64, sequence: u64) -> RequestId {
        RequestId { epoch: Generation(epoch), sequence }
    }

    /// A request is read as it was written. Bytes that are shorter, longer or unknown are refused.
    #[test]
    fn a_request_is_read_as_it_was_written_or_not_at_all() {
        let key = Key::new("config/a").unwrap();
        let lasting = Lifetime::ttl(Duration::from_millis(1_500));
        for (value, lifetime, expected) in [
            (Some(Value::from("x")), Lifetime { is_ephemeral: true, ..lasting }, None),
            (Some(Value::from("x")), Lifetime::ephemeral(), None),
            (None, Lifetime::default(), Some((Generation(3), Version(4)))),
            (None, Lifetime::default(), None),
        ] {
            let request = Request { key: key.clone(), value, lifetime, expected };
            let posted = RequestEntry { owner: NodeId(7), id: id(9, 300), request };
            let bytes = posted.encode();
            assert_eq!(RequestEntry::decode(&bytes), Ok(posted));
            are_strict(bytes.as_bytes(), |value| RequestEntry::decode(value).is_ok());
        }
    }

    #[test]
    fn numbers_rise_whatever_was_heard_of() {
        let life = Generation(9);
        assert_eq!(RequestId::default().next(life), id(9, 1));
        assert_eq!(id(9, 1).next(life), id(9, 2));
        assert_eq!(id(8, 7).next(life), id(9, 1));
        assert_eq!(id(12, 7).next(life), id(12, 8));
        assert_eq!(id(12, RequestId::MAX_SEQUENCE).next(life), id(13, 1));
        assert_eq!(id(8, RequestId::MAX_SEQUENCE).next(life), id(9, 1));
    }

    #[test]
    fn a_number_is_read_if_somebody_can_have_it() {
        for (number, is_one, is_believable) in [
            (id(9, 1), true, true),
            (id(9, 1 << 61), true, true),
            (id(9, (1 << 61) + 1), true, false),
            (id(9, 1 << 62), true, false),
            (id(9, (1 << 62) + 1), false, false),
            (id(9, 0), false, true),
            (id(0, 1), false, true),
            (id(10, 1), true, false),
        ] {
            let mut bytes = Writer::default();
            number.encode(&mut bytes);
            let read = RequestId::decode(&mut Reader::new(&bytes.into_bytes()));
            assert_eq!(read.ok(), is_one.then_some(number), "{number}");
            assert_eq!(number.is_plausible(Generation(9)), is_believable, "{number}");
        }
        assert_eq!(id(9, 300).to_string(), "9:300");
    }

    /// Entries that stand where requests do, but are none, are passed over.
    #[test]
    fn a_replica_shows_the_requests_in_its_slots() {
        let request = Request::new(Key::new("config/a").unwrap(), Some(Value::from("x")));
        let posted = RequestEntry { owner: NodeId(7), id: id(9, 300), request };
        let mut replica = Replica::new(Generation(1));
        let until = Moment::from_micros(5);
        let entry = |value| Entry { expires: until, ..Entry::new(value, Version(0)) };
        let writes = [
            (RequestEntry::slot_key(3), entry(Some(posted.encode()))),
            (RequestEntry::slot_key(4), Entry::new_tombstone()),
            (RequestEntry::slot_key(5), entry(Some(Value::from("none")))),
            (Key::new("tidings/req/x").unwrap(), entry(Some(posted.encode()))),
            (Key::new("config/a").unwrap(), entry(Some(posted.encode()))),
        ];
        replica.write(replica.next_version(), writes);
        let places: Vec<_> = RequestEntry::occupied_slots(&replica).collect();
        let [place] = places[..] else { panic!("{places:?}") };
        assert_eq!((place.slot, place.owner, place.id, place.expires_at), (3, NodeId(7), id(9, 300), until));
        assert_eq!(RequestEntry::decode(place.encoded_request), Ok(posted));
    }

    pub(super) fn are_strict(bytes: &[u8], is_read: impl Fn(&Value) -> bool) {
        for len in 0..bytes.len() {
            assert!(!is_read(&Value::from(&bytes[..len])), "cut at {len}");
        }
        assert!(!is_read(&Value::from([bytes, &[0]].concat())), "a rest");
    }
}
