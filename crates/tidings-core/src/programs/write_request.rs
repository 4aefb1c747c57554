//! Requests: one node asks the owner of a key to change it (docs/protocol/change-requests.md).
//!
//! Both directions travel by gossip. A request is an entry `tidings/req/SLOT` in the requester's state. Its
//! outcome is in the entry `tidings/ack/REQUESTER` of the owner's state, which the owner writes in the same
//! version as the change itself.

mod acknowledgement;
mod gossiper_methods;
mod incoming;
mod outgoing;
mod state;

use std::fmt;
use std::time::Duration;

use crate::state::replica::Replica;
use crate::types::key_value::{Key, KeyError, Lifetime, Value, WriteError};
use crate::types::node_name::{NodeId, NodeName};
use crate::types::time::{Moment, saturating_millis};
use crate::types::version::{Generation, Revision, Version};
use crate::wire::{Reader, WireError, Writer};

pub(crate) use state::{RequestsState, remap_acknowledged_versions};

/// The maximum number of requests that a node may have in progress, to all owners together.
pub(crate) const MAX_PENDING_REQUESTS: usize = 64;
/// The maximum number of requesters for which an owner keeps a record of answered requests (an
/// acknowledgement).
pub(crate) const MAX_REQUESTERS: usize = 1_024;

/// The id of a request. A node's ids increase with each request, even across restarts, as long as the node
/// remembers its earlier requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct RequestId {
    /// The highest generation that the requester had reached when it made the request.
    pub epoch: Generation,
    /// The request's number among the requester's requests with the same `epoch`, starting at 1.
    pub sequence: u64,
}

/// A change to one key, optionally conditional on the key's current revision. Send it to the key's owner with
/// [`Gossiper::request`](crate::Gossiper::request).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The key to change.
    pub key: Key,
    /// The new value, or `None` to delete the key.
    pub value: Option<Value>,
    /// The lifetime of the new value, counted from when the owner applies the request.
    pub lifetime: Lifetime,
    /// The revision that the key must have for the change to apply (compare-and-swap).
    /// [`ABSENT_REVISION`](crate::ABSENT_REVISION) requires the key to be absent, and `None` makes the change
    /// unconditional. A revision from an earlier incarnation of the owner still matches if the owner kept its
    /// state across the restart.
    pub expected: Option<Revision>,
}

/// The owner's response to a request.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use = "the owner may have refused"]
pub enum RequestOutcome {
    /// The owner applied the change, with this revision.
    Applied(Revision),
    /// The owner refused, because its policy does not allow requests for this key.
    NotAllowed,
    /// The owner refused, because the key to delete does not exist.
    Absent,
    /// The owner refused, for the given reason.
    Refused(String),
    /// The owner refused, because the key is not at the expected revision. Holds the current revision, or
    /// `None` if the key is absent.
    Conflict(Option<Revision>),
}

impl fmt::Display for RequestOutcome {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Applied((_, version)) => {
                write!(formatter, "the node that owns the key applied the change as version {version}")
            }
            Self::NotAllowed => {
                formatter.write_str("the node that owns the key does not allow change requests for that key")
            }
            Self::Absent => {
                formatter.write_str("the key cannot be deleted, because it does not exist on that node")
            }
            Self::Refused(reason) => {
                write!(formatter, "the node that owns the key refused the change request: {reason}")
            }
            Self::Conflict(Some((_, version))) => {
                write!(
                    formatter,
                    "the conditional change was not applied: the key is at version {version}, which is \
                     not the expected version"
                )
            }
            Self::Conflict(None) => formatter.write_str(
                "the conditional change was not applied: the key does not exist, so it is not at the \
                     expected version",
            ),
        }
    }
}

/// The reason why a request ended without an outcome. The owner may still have applied the change, or may
/// apply it later.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnansweredReason {
    /// No outcome arrived in time, and the request was withdrawn.
    Late,
    /// This node left before an outcome arrived, and the request was withdrawn.
    Left,
    /// The request could not be saved to disk, and was never sent.
    Unsaved,
}

/// Another node's request that the application must grant or refuse. See
/// [`RequestPolicy::Decided`](crate::RequestPolicy::Decided).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IncomingRequest {
    /// The node that sent the request.
    pub requester: NodeName,
    /// The id that the requester gave the request.
    pub id: RequestId,
    /// The requested change.
    pub request: Request,
}

/// The reason why [`Gossiper::request`](crate::Gossiper::request) did not send a request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The owner is unknown, or is this node itself.
    #[error("cannot send the change request: no other node is named {owner}")]
    UnknownOwner {
        /// The name that was given as the owner.
        owner: NodeName,
    },
    /// This node already has the maximum number of requests in progress.
    #[error(
        "this node already has {MAX_PENDING_REQUESTS} change requests waiting for a reply, which is the \
         limit"
    )]
    TooMany,
    /// The request could not be written to this node's state.
    #[error(transparent)]
    Write(#[from] WriteError),
}

impl Request {
    /// Creates an unconditional request to set `key` to `value` without expiry, or to delete it if `value` is
    /// `None`.
    #[must_use]
    pub fn new(key: Key, value: Option<Value>) -> Self {
        Self { key, value, lifetime: Lifetime::default(), expected: None }
    }

    /// Creates an unconditional request to set `key` to `value`.
    ///
    /// ```
    /// use std::time::Duration;
    /// use tidings_core::{ABSENT_REVISION, KeyError, Lifetime, Request};
    ///
    /// # fn example() -> Result<Request, KeyError> {
    /// // Acquire a 30-second lease, if no other node holds it.
    /// let lifetime = Lifetime::ttl(Duration::from_secs(30));
    /// Ok(Request::set("lease", "api-1")?.with_lifetime(lifetime).expecting(ABSENT_REVISION))
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns a [`KeyError`] if `key` is not a valid key.
    pub fn set(key: impl AsRef<str>, value: impl Into<Value>) -> Result<Self, KeyError> {
        Ok(Self::new(Key::new(key.as_ref())?, Some(value.into())))
    }

    /// Creates an unconditional request to delete `key`.
    ///
    /// # Errors
    /// Returns a [`KeyError`] if `key` is not a valid key.
    pub fn delete(key: impl AsRef<str>) -> Result<Self, KeyError> {
        Ok(Self::new(Key::new(key.as_ref())?, None))
    }

    /// Sets the lifetime of the new value.
    #[must_use]
    pub fn with_lifetime(self, lifetime: Lifetime) -> Self {
        Self { lifetime, ..self }
    }

    /// Makes the change conditional on the key being at `revision`. Pass
    /// [`ABSENT_REVISION`](crate::ABSENT_REVISION) to require that the key is absent.
    #[must_use]
    pub fn expecting(self, revision: Revision) -> Self {
        Self { expected: Some(revision), ..self }
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}:{}", self.epoch, self.sequence)
    }
}

impl RequestId {
    /// Returns the id that follows this one for a node in `generation`. The result is always greater than
    /// this id, even if `generation` is lower. That matters because this id may be an owner's watermark (the
    /// highest id that it has answered), which can be arbitrarily high.
    pub(crate) fn next(self, generation: Generation) -> Self {
        if generation <= self.epoch && self.sequence < Self::MAX_SEQUENCE {
            return Self { epoch: self.epoch, sequence: self.sequence + 1 };
        }
        let next_epoch = Generation(self.epoch.0.saturating_add(1));
        Self { epoch: generation.max(next_epoch), sequence: 1 }
    }

    /// The highest valid sequence number, which no node reaches in practice.
    const MAX_SEQUENCE: u64 = 1 << 62;

    /// Returns whether a requester can safely continue its numbering from this id, which an owner reports as
    /// the highest that it has answered. `max_generation` is the highest plausible generation.
    pub(crate) fn is_plausible(self, max_generation: Generation) -> bool {
        self.epoch <= max_generation && self.sequence <= Self::MAX_SEQUENCE / 2
    }

    fn encode(self, writer: &mut Writer) {
        writer.write_varint(self.epoch.0);
        writer.write_varint(self.sequence);
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, WireError> {
        let id = Self { epoch: Generation(reader.read_varint()?), sequence: reader.read_varint()? };
        if id.epoch > Generation(0) && (1..=Self::MAX_SEQUENCE).contains(&id.sequence) {
            Ok(id)
        } else {
            Err(WireError::Malformed("a request without a number"))
        }
    }
}

/// A request as it is stored under one of the requester's numbered request keys (slots).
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
    /// Returns the reserved key with the number `slot`, under which a node stores one of its requests in
    /// progress.
    pub(crate) fn slot_key(slot: u8) -> Key {
        Key::new_reserved(&format!("{}{slot:02}", Key::CHANGE_REQUEST_PREFIX))
    }

    /// Encodes the request as the value of an entry.
    pub(crate) fn encode(&self) -> Value {
        let Request { key, value, lifetime, expected } = &self.request;
        let mut writer = Writer::default();
        writer.write_u64(self.owner.0);
        self.id.encode(&mut writer);
        let flags = [
            (value.is_none(), FLAG_DELETE),
            (expected.is_some(), FLAG_EXPECTED_REVISION),
            (lifetime.is_ephemeral, FLAG_EPHEMERAL),
            (lifetime.ttl.is_some(), FLAG_TTL),
        ];
        writer.write_u8(flags.iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag).sum());
        writer.write_length_prefixed(key.as_str().as_bytes());
        if let Some(value) = value {
            writer.write_length_prefixed(value.as_bytes());
        }
        if let Some(revision) = expected {
            write_revision(&mut writer, *revision);
        }
        if let Some(ttl) = lifetime.ttl {
            writer.write_varint(saturating_millis(ttl));
        }
        Value::from(writer.into_bytes())
    }

    /// Decodes the value of a request entry.
    pub(crate) fn decode(value: &Value) -> Result<Self, WireError> {
        let reader = &mut Reader::new(value.as_bytes());
        let owner = NodeId(reader.read_u64()?);
        let id = RequestId::decode(reader)?;
        let flags = reader.read_u8()?;
        if flags & !(FLAG_DELETE | FLAG_EXPECTED_REVISION | FLAG_EPHEMERAL | FLAG_TTL) != 0 {
            return Err(WireError::Malformed("an unknown kind of request"));
        }
        let key = Key::new(decode_utf8(reader.read_length_prefixed()?)?)
            .map_err(|_| WireError::Malformed("a key out of bounds"))?;
        let value =
            if flags & FLAG_DELETE == 0 { Some(Value::from(reader.read_length_prefixed()?)) } else { None };
        let expected = if flags & FLAG_EXPECTED_REVISION == 0 { None } else { Some(read_revision(reader)?) };
        let ttl =
            if flags & FLAG_TTL == 0 { None } else { Some(Duration::from_millis(reader.read_varint()?)) };
        let lifetime = Lifetime { ttl, is_ephemeral: flags & FLAG_EPHEMERAL != 0 };
        // Granting an invalid lifetime would make the owner write an entry that no node can decode.
        lifetime.validate().map_err(|_| WireError::Malformed("a life out of bounds"))?;
        reject_trailing_bytes(reader, Self { owner, id, request: Request { key, value, lifetime, expected } })
    }

    /// Returns the requests in a requester's `replica`, with only their headers decoded. Malformed entries
    /// are skipped.
    pub(crate) fn occupied_slots(replica: &Replica) -> impl Iterator<Item = RequestSlot<'_>> {
        replica.entries_with_prefix(Key::CHANGE_REQUEST_PREFIX).take(MAX_PENDING_REQUESTS).filter_map(
            |(key, entry)| {
                let slot = key.as_str().strip_prefix(Key::CHANGE_REQUEST_PREFIX)?.parse().ok()?;
                let value = entry.value.as_ref()?;
                let reader = &mut Reader::new(value.as_bytes());
                let owner = NodeId(reader.read_u64().ok()?);
                let id = RequestId::decode(reader).ok()?;
                Some(RequestSlot { slot, owner, id, expires_at: entry.expires, encoded_request: value })
            },
        )
    }
}

/// One of a requester's numbered request keys (slots) that holds a request. Only the request's owner and id
/// are decoded.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestSlot<'a> {
    pub slot: u8,
    pub owner: NodeId,
    pub id: RequestId,
    /// When the request expires.
    pub expires_at: Moment,
    /// The whole encoded request, for [`RequestEntry::decode`].
    pub encoded_request: &'a Value,
}

fn write_revision(writer: &mut Writer, (generation, version): Revision) {
    writer.write_varint(generation.0);
    writer.write_varint(version.0);
}

fn read_revision(reader: &mut Reader<'_>) -> Result<Revision, WireError> {
    Ok((Generation(reader.read_varint()?), Version(reader.read_varint()?)))
}

fn decode_utf8(bytes: &[u8]) -> Result<&str, WireError> {
    std::str::from_utf8(bytes).map_err(|_| WireError::Malformed("text that is not UTF-8"))
}

/// Returns `decoded` if `reader` has been fully consumed, and an error otherwise.
fn reject_trailing_bytes<T>(reader: &Reader<'_>, decoded: T) -> Result<T, WireError> {
    if reader.is_empty() { Ok(decoded) } else { Err(WireError::Malformed("an entry with a rest")) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::key_value::Entry;

    pub(super) fn request_id(epoch: u64, sequence: u64) -> RequestId {
        RequestId { epoch: Generation(epoch), sequence }
    }

    #[test]
    fn request_entry_round_trips_and_rejects_wrong_lengths() {
        let key = Key::new("config/a").unwrap();
        let with_ttl = Lifetime::ttl(Duration::from_millis(1_500));
        for (value, lifetime, expected) in [
            (Some(Value::from("x")), Lifetime { is_ephemeral: true, ..with_ttl }, None),
            (Some(Value::from("x")), Lifetime::ephemeral(), None),
            (None, Lifetime::default(), Some((Generation(3), Version(4)))),
            (None, Lifetime::default(), None),
        ] {
            let request = Request { key: key.clone(), value, lifetime, expected };
            let request_entry = RequestEntry { owner: NodeId(7), id: request_id(9, 300), request };
            let encoded = request_entry.encode();
            assert_eq!(RequestEntry::decode(&encoded), Ok(request_entry));
            assert_rejects_truncated_and_extended(encoded.as_bytes(), |value| {
                RequestEntry::decode(value).is_ok()
            });
        }
    }

    #[test]
    fn next_request_id_always_increases() {
        let generation = Generation(9);
        assert_eq!(RequestId::default().next(generation), request_id(9, 1));
        assert_eq!(request_id(9, 1).next(generation), request_id(9, 2));
        assert_eq!(request_id(8, 7).next(generation), request_id(9, 1));
        assert_eq!(request_id(12, 7).next(generation), request_id(12, 8));
        assert_eq!(request_id(12, RequestId::MAX_SEQUENCE).next(generation), request_id(13, 1));
        assert_eq!(request_id(8, RequestId::MAX_SEQUENCE).next(generation), request_id(9, 1));
    }

    #[test]
    fn validates_the_bounds_of_request_ids() {
        for (id, is_valid, is_plausible) in [
            (request_id(9, 1), true, true),
            (request_id(9, 1 << 61), true, true),
            (request_id(9, (1 << 61) + 1), true, false),
            (request_id(9, 1 << 62), true, false),
            (request_id(9, (1 << 62) + 1), false, false),
            (request_id(9, 0), false, true),
            (request_id(0, 1), false, true),
            (request_id(10, 1), true, false),
        ] {
            let mut writer = Writer::default();
            id.encode(&mut writer);
            let decoded = RequestId::decode(&mut Reader::new(&writer.into_bytes()));
            assert_eq!(decoded.ok(), is_valid.then_some(id), "{id}");
            assert_eq!(id.is_plausible(Generation(9)), is_plausible, "{id}");
        }
        assert_eq!(request_id(9, 300).to_string(), "9:300");
    }

    /// Tombstones, malformed values and keys that are not request slots are skipped.
    #[test]
    fn lists_only_the_valid_requests_in_a_replica() {
        let request = Request::new(Key::new("config/a").unwrap(), Some(Value::from("x")));
        let request_entry = RequestEntry { owner: NodeId(7), id: request_id(9, 300), request };
        let mut replica = Replica::new(Generation(1));
        let expires_at = Moment::from_micros(5);
        let new_entry = |value| Entry { expires: expires_at, ..Entry::new(value, Version(0)) };
        let writes = [
            (RequestEntry::slot_key(3), new_entry(Some(request_entry.encode()))),
            (RequestEntry::slot_key(4), Entry::new_tombstone()),
            (RequestEntry::slot_key(5), new_entry(Some(Value::from("none")))),
            (Key::new("tidings/req/x").unwrap(), new_entry(Some(request_entry.encode()))),
            (Key::new("config/a").unwrap(), new_entry(Some(request_entry.encode()))),
        ];
        replica.write(replica.next_version(), writes);
        let slots: Vec<_> = RequestEntry::occupied_slots(&replica).collect();
        let [slot] = slots[..] else { panic!("{slots:?}") };
        assert_eq!(
            (slot.slot, slot.owner, slot.id, slot.expires_at),
            (3, NodeId(7), request_id(9, 300), expires_at)
        );
        assert_eq!(RequestEntry::decode(slot.encoded_request), Ok(request_entry));
    }

    /// Asserts that every proper prefix of `bytes`, and `bytes` with one more byte, fails to decode.
    pub(super) fn assert_rejects_truncated_and_extended(bytes: &[u8], is_decodable: impl Fn(&Value) -> bool) {
        for len in 0..bytes.len() {
            assert!(!is_decodable(&Value::from(&bytes[..len])), "cut at {len}");
        }
        assert!(!is_decodable(&Value::from([bytes, &[0]].concat())), "with a trailing byte");
    }
}
