//! The reserved entries in which a participant states its role. Readers ignore unknown flags and further bytes.

use super::record::published_value;
use crate::state::replica::Replica;
use crate::types::key_value::{Key, Value};
use crate::types::node_name::NodeId;
use crate::types::version::Generation;

pub(super) const HEADER_KEY: &str = "tidings/map/role";
pub(super) const SEAL_KEY: &str = "tidings/map/seal";
pub(super) const ENDORSEMENTS_KEY: &str = "tidings/map/endorsed";

#[derive(Debug, Clone, Copy)]
pub(super) struct Announcement {
    /// `None` if the node has departed, or only relays the map.
    pub header: Option<Header>,
    pub mark: Option<Mark>,
    pub seal: Option<Seal>,
}

/// The entry by which a node says that it is a holder.
#[derive(Debug, Clone, Copy)]
pub(super) struct Mark {
    /// Whether the node has only a cluster's first writes, which its peers have yet to confirm.
    pub is_provisional: bool,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Header {
    pub has_disk: bool,
    pub is_keeper: bool,
    /// Whether the node is staying, and can save and publish the map.
    pub is_available: bool,
    /// Whether the node found its saved map damaged, and has no other copy yet.
    pub has_lost_map: bool,
}

/// The entry that follows a keeper's copy.
#[derive(Debug, Clone, Copy)]
pub(super) struct Seal {
    pub checksum: u64,
    /// Whether the copy has everything with which the keeper became a ready holder.
    pub is_ready: bool,
}

impl Announcement {
    pub(super) fn read(replica: &Replica) -> Self {
        Self {
            header: published_value(replica, HEADER_KEY).and_then(Header::decode),
            mark: published_value(replica, Key::SHARED_HOLDER_KEY).map(Mark::decode),
            seal: published_value(replica, SEAL_KEY).and_then(Seal::decode),
        }
    }
}

impl Header {
    /// Returns a key that is lowest for the node that should be a keeper first.
    pub(super) fn rank(self, id: NodeId) -> (bool, NodeId) {
        (!self.has_disk, id)
    }

    pub(super) fn encode(self) -> Value {
        let flags = u8::from(self.has_disk)
            | u8::from(self.is_keeper) << 1
            | u8::from(self.is_available) << 2
            | u8::from(self.has_lost_map) << 3;
        [flags].into()
    }

    fn decode(value: &Value) -> Option<Self> {
        let flags = value.first()?;
        Some(Self {
            has_disk: flags & 1 != 0,
            is_keeper: flags & 2 != 0,
            is_available: flags & 4 != 0,
            has_lost_map: flags & 8 != 0,
        })
    }
}

impl Mark {
    pub(super) fn encode(self) -> Value {
        [u8::from(self.is_provisional)].into()
    }

    fn decode(value: &Value) -> Self {
        Self { is_provisional: value.first().is_some_and(|flags| flags & 1 != 0) }
    }
}

impl Seal {
    pub(super) fn encode(self) -> Value {
        [&[u8::from(self.is_ready)][..], &self.checksum.to_be_bytes()].concat().into()
    }

    fn decode(value: &Value) -> Option<Self> {
        let (flags, checksum) = value.split_first()?;
        Some(Self { checksum: u64::from_be_bytes(*checksum.first_chunk()?), is_ready: flags & 1 != 0 })
    }
}

/// The ID and generation of a keeper, as they appear in a list of endorsements.
pub(super) type Incarnation = [u8; 16];

pub(super) fn incarnation(id: NodeId, generation: Generation) -> Incarnation {
    (u128::from(id.0) << 64 | u128::from(generation.0)).to_be_bytes()
}

pub(super) fn endorses(replica: &Replica, keeper: Incarnation) -> bool {
    published_value(replica, ENDORSEMENTS_KEY).is_some_and(|list| list.as_chunks().0.contains(&keeper))
}
