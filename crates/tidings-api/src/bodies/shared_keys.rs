//! The JSON bodies of `/v1/shared`, and the part of the status that describes the shared keys.

use std::num::NonZeroUsize;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidings::NodeName;
use tidings::shared::{SharedError, SharedRecord, SharedStatus};

use crate::bodies::ValueBody;
use crate::timestamps::format_timestamp;

/// The `index` of a prefix under which an agent has never seen a key. A deletion leaves a higher one, so a reader
/// that had keys and then gets this index knows that they were lost.
pub const UNWRITTEN_INDEX: u64 = 1;

/// The maximum size of an import. It allows for a full store whose values are in base64.
pub const MAX_IMPORT_BYTES: usize = 128 << 20;

/// The number of changed keys that the result of an import names.
pub const MAX_LISTED_CHANGES: usize = 100;

/// A key that belongs to the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SharedKeyBody {
    /// The name of the key.
    pub key: String,
    #[serde(flatten)]
    pub value: ValueBody,
    /// The number that orders the writes of this key. It is the same on all nodes.
    pub stamp: u64,
    /// The node at which the value was written.
    pub writer: String,
    /// When the value was written, by the writer's clock, in RFC 3339 format.
    pub written_at: String,
    /// The number that the writer stored with the value. Absent if it is 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub flags: Option<u64>,
    /// Why the value may be out of date. Absent normally, and in a list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// The shared keys under a prefix.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct SharedListBody {
    /// Send this number to the same agent as `index` to wait for the next change. It is 1 if the agent has never seen
    /// a key under the prefix, not even a deleted one.
    pub index: u64,
    /// The keys, sorted by name.
    pub keys: Vec<SharedKeyBody>,
    /// The folders, sorted by prefix. Absent if there is none, and without `separator`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub folders: Vec<SharedFolderBody>,
    /// Present if `limit` has cut the listing short. Send it as `start` to get the rest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// Why the keys may be out of date. Absent normally.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// Present if this agent has never seen any shared key, so that the store is either new or lost.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub never_written: bool,
    /// Present if the agent's disk has a map that it cannot use, so that this list is no reliable backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unusable_map: Option<String>,
    /// Why the list may not be what the reader expects. Absent normally.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
}

/// The keys of a listing that have the same prefix up to its `separator`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct SharedFolderBody {
    /// That prefix, which ends with the separator.
    pub prefix: String,
    /// The number of keys under it, at any depth.
    pub keys: usize,
}

/// Shared keys to set in one step. A list of shared keys has this form too, and its other fields are ignored.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "SharedImportBody")]
pub struct SharedImportBody<Keys = Vec<ImportedKeyBody>> {
    /// The keys. A name may occur twice only with the same value and flags.
    pub keys: Keys,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub index: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub never_written: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unusable_map: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
}

/// One key of an import. Its `stamp`, `writer`, `written_at` and `warning` are ignored.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportedKeyBody {
    /// The name of the key.
    pub key: String,
    /// The value as text. Give either this or `value_base64`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// The value encoded as base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_base64: Option<String>,
    /// A number to store with the value.
    #[serde(default)]
    pub flags: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stamp: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub writer: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub written_at: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// The result of an import.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct SharedImportResultBody {
    /// The number of keys in the import, including those that it left unchanged.
    pub imported: usize,
    /// The number of further keys that were ignored, because they are outside the pruned prefix. Absent if it is 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ignored: Option<NonZeroUsize>,
    #[serde(flatten)]
    pub counts: SharedEffectCountsBody,
    /// Present only in a dry run: the keys that would change, sorted by name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changes: Option<Vec<SharedEffectBody>>,
    /// The first hundred keys that the import has changed, sorted by name. Absent if there is none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub applied: Vec<SharedEffectBody>,
    /// Whether another node keeps each key. It is false in a dry run.
    pub confirmed: bool,
    /// Present with the status 202, which means that the wait for a confirmation timed out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// Why the import may be a mistake. Absent normally.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
}

/// How many keys an import has changed, or would change.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, JsonSchema)]
pub struct SharedEffectCountsBody {
    /// The number of new keys.
    pub added: usize,
    /// The number of keys with another value or other flags.
    pub changed: usize,
    /// The number of pruned keys.
    pub deleted: usize,
}

/// What an import does to one key.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct SharedEffectBody {
    /// The name of the key.
    pub key: String,
    /// `add`, `change` or `delete`.
    pub action: String,
}

/// Which live nodes have the same shared keys under a prefix as this one. Nodes without shared keys are left out.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct SharedSpreadBody {
    /// The number of keys under the prefix, or null if this node has never seen one, not even a deleted one.
    pub keys: Option<usize>,
    /// The nodes that have the same keys, including this one.
    pub same: Vec<String>,
    /// The nodes that lack a write, have one that this node lacks, or are still downloading the keys.
    pub different: Vec<String>,
    /// The nodes that did not answer within two seconds.
    pub silent: Vec<String>,
    /// The nodes of release 0.2.0, which cannot answer.
    pub unknown: Vec<String>,
}

/// The result of deleting the shared keys under a prefix.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct SharedPrefixDeletionBody {
    /// The number of keys that were deleted.
    pub deleted: usize,
    /// Whether another node keeps the deletions. It is false if no other node could, or if nothing was written.
    pub confirmed: bool,
    /// Present with the status 202, which means that the wait for a confirmation timed out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// Why nothing was deleted. Absent normally.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
}

/// The result of setting or deleting a shared key.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct SharedWriteBody {
    /// The name of the key.
    pub key: String,
    /// The stamp of the write, or null after deleting a name that this agent has never seen.
    pub stamp: Option<u64>,
    /// Whether another node keeps the write. It is false if no other node could, or if nothing was written.
    pub confirmed: bool,
    /// Present with the status 202, which means that the wait for a confirmation timed out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// Why the write may be a mistake, for example because a node owns a key of the same name. Absent normally.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
}

/// The state of the shared keys at one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SharedStatusBody {
    /// Whether this node has the cluster's shared keys.
    pub ready: bool,
    /// The nodes or seeds from which this node expects the keys, if it has joined but is not ready.
    pub waiting_for: Vec<String>,
    /// A number that changes whenever a shared key does.
    pub index: u64,
    /// Up to three nodes that have the whole store and can save it.
    pub keepers: Vec<String>,
    /// How many more such nodes the live nodes should provide.
    pub missing_copies: usize,
    /// The number of this node's writes that no other node has confirmed, but at most one for each name.
    pub unconfirmed_writes: usize,
    /// The number of keys that exist.
    pub keys: usize,
    /// The limit on `keys`.
    pub max_keys: usize,
    /// The length of their names and values.
    pub bytes: usize,
    /// The limit on `bytes`.
    pub max_bytes: usize,
    /// The number of names that the store has ever had, including deleted ones.
    #[serde(default)]
    pub names: usize,
    /// The limit on `names`.
    #[serde(default)]
    pub max_names: usize,
    /// Whether the `shared_writes` setting lets this agent accept writes.
    pub writable: bool,
}

impl From<&SharedRecord> for SharedKeyBody {
    fn from(record: &SharedRecord) -> Self {
        Self {
            key: record.name().to_owned(),
            value: ValueBody::from(record.value()),
            stamp: record.stamp(),
            writer: record.writer().to_owned(),
            written_at: format_timestamp(record.written_at()),
            flags: Some(record.flags()).filter(|flags| *flags != 0),
            warning: None,
        }
    }
}

impl ImportedKeyBody {
    /// Encodes the value in base64, because escaped text can be six times as long.
    pub fn new(name: &str, value: &[u8], flags: u64) -> Self {
        Self {
            key: name.to_owned(),
            value_base64: Some(BASE64_STANDARD.encode(value)),
            flags,
            ..Self::default()
        }
    }
}

impl SharedStatusBody {
    pub fn new(status: &SharedStatus, writable: bool) -> Self {
        let names = |nodes: &[NodeName]| nodes.iter().map(ToString::to_string).collect();
        Self {
            ready: status.not_ready.is_none(),
            waiting_for: match &status.not_ready {
                Some(SharedError::NotReady { awaited }) => names(awaited),
                Some(SharedError::SilentSeeds { seeds }) => seeds.clone(),
                _ => Vec::new(),
            },
            index: status.index,
            keepers: names(&status.keepers),
            missing_copies: status.missing_copies,
            unconfirmed_writes: status.unconfirmed_writes,
            keys: status.size.keys,
            max_keys: status.limit.keys,
            bytes: status.size.bytes,
            max_bytes: status.limit.bytes,
            names: status.names,
            max_names: status.max_names,
            writable,
        }
    }
}
