//! The reserved entries in which a participant states its role. Readers ignore unknown flags and further bytes.

use crate::state::replica::Replica;
use crate::types::key_value::{Entry, Key, Lifetime, Value};
use crate::types::node_name::NodeId;
use crate::types::time::Moment;

pub(super) const HEADER_KEY: &str = "tidings/map/role";

const HAS_DISK: u8 = 1;
const HAS_LOST_MAP: u8 = 8;
const CAN_PULL: u8 = 16;
const IS_READY_HOLDER: u8 = 32;
const IS_AVAILABLE: u8 = 64;

#[derive(Debug, Clone, Copy)]
pub(super) struct Announcement {
    /// `None` if the node has departed, or only relays offers.
    pub header: Option<Header>,
    pub mark: Option<Mark>,
}

/// The entry by which a node says that it is a holder.
#[derive(Debug, Clone, Copy)]
pub(super) struct Mark {
    /// Whether the node has only a cluster's first writes, which its peers have yet to confirm.
    pub is_provisional: bool,
    /// Whether the node's store ends with its process.
    pub lacks_disk: bool,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Header {
    pub has_disk: bool,
    /// Whether the node has only a damaged store or a part of one.
    pub has_lost_map: bool,
    /// Whether the node understands the store's messages. Release 0.2.0 takes a node without this for 0.1.5.
    pub can_pull: bool,
    pub is_ready_holder: bool,
    /// Whether the node is staying, and can save.
    pub is_available: bool,
    /// A recent digest of a node that is not ready, unless its store is empty.
    pub digest: Option<u64>,
}

impl Announcement {
    pub(super) fn read(replica: &Replica) -> Self {
        Self {
            header: published_value(replica, HEADER_KEY).and_then(Header::decode),
            mark: published_value(replica, Key::SHARED_HOLDER_KEY).map(Mark::decode),
        }
    }
}

impl Header {
    /// Returns a key that is lowest for the node that should confirm writes first.
    pub(super) fn rank(self, id: NodeId) -> (bool, NodeId) {
        (!self.has_disk, id)
    }

    pub(super) fn can_confirm(self) -> bool {
        self.is_ready_holder && self.is_available
    }

    pub(super) fn encode(self) -> Value {
        let flags = [
            (HAS_DISK, self.has_disk),
            (HAS_LOST_MAP, self.has_lost_map),
            (CAN_PULL, self.can_pull),
            (IS_READY_HOLDER, self.is_ready_holder),
            (IS_AVAILABLE, self.is_available),
        ];
        let mut bytes = vec![flags.into_iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag).sum()];
        bytes.extend(self.digest.into_iter().flat_map(u64::to_be_bytes));
        bytes.into()
    }

    pub(super) fn decode(value: &Value) -> Option<Self> {
        let (flags, rest) = value.split_first()?;
        Some(Self {
            has_disk: flags & HAS_DISK != 0,
            has_lost_map: flags & HAS_LOST_MAP != 0,
            can_pull: flags & CAN_PULL != 0,
            is_ready_holder: flags & IS_READY_HOLDER != 0,
            is_available: flags & IS_AVAILABLE != 0,
            digest: rest.first_chunk().map(|bytes| u64::from_be_bytes(*bytes)),
        })
    }
}

impl Mark {
    pub(super) fn encode(self) -> Value {
        [u8::from(self.is_provisional) | u8::from(self.lacks_disk) << 1].into()
    }

    fn decode(value: &Value) -> Self {
        let flags = value.first().copied().unwrap_or_default();
        Self { is_provisional: flags & 1 != 0, lacks_disk: flags & 2 != 0 }
    }
}

pub(super) fn published_value<'a>(replica: &'a Replica, key: &str) -> Option<&'a Value> {
    replica.entry(key)?.value.as_ref()
}

/// Builds an entry about this node's role. Only the mark survives a departure.
pub(super) fn role_entry(key: &str, value: Option<Value>, now: Moment) -> (Key, Entry) {
    let lifetime = Lifetime { ttl: None, is_ephemeral: key != Key::SHARED_HOLDER_KEY };
    (Key::new_reserved(key), Entry::new_unversioned(value, lifetime, now))
}
