//! The file `owner`, which says which agent last ran in a data directory, so that the agent finds its data under a new
//! hostname.

use std::path::Path;
use std::{fs, io};

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Serialize};
use tidings::internal::saved_node_name;

use crate::durable_fs::replace_atomically;

const FILE_NAME: &str = "owner";

/// The contents of the file.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct DirectoryOwner {
    pub(super) name: String,
    /// Whether `name` was the hostname, as opposed to a setting.
    pub(super) is_hostname: bool,
    /// A hash of the machine ID, which several machines with one home directory do not share.
    pub(super) machine: Option<String>,
    /// The last component of the directory's path, which tells the directory from a backup beside it.
    pub(super) directory: String,
}

impl DirectoryOwner {
    /// Describes an agent of this machine that runs in `dir`.
    pub(crate) fn new(name: &str, is_hostname: bool, dir: &Path) -> Self {
        let directory = dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
        Self { name: name.to_owned(), is_hostname, machine: this_machine(), directory }
    }

    pub(super) fn load(dir: &Path) -> Option<Self> {
        let owner: Self = serde_json::from_slice(&fs::read(dir.join(FILE_NAME)).ok()?).ok()?;
        // A start that failed, for example because its name was taken, may have saved the state under that name.
        let saved_name = saved_node_name(dir).ok().flatten();
        Some(Self { name: saved_name.map_or(owner.name, |name| name.to_string()), ..owner })
    }

    pub(crate) fn save(&self, dir: &Path) -> io::Result<()> {
        let path = dir.join(FILE_NAME);
        let json = serde_json::to_vec(self)?;
        if fs::read(&path).is_ok_and(|old| old == json) { Ok(()) } else { replace_atomically(&path, &json) }
    }

    /// Returns whether this agent ran under the hostname of `machine`.
    pub(super) fn was_unnamed_on(&self, machine: &Option<String>) -> bool {
        self.is_hostname && self.machine == *machine
    }
}

/// Returns a hash of the machine ID, which is confidential itself. Containers often have none.
pub(super) fn this_machine() -> Option<String> {
    let id = machine_uid::get().ok().filter(|id| !id.is_empty())?;
    Some(BASE64_STANDARD.encode(digest(&SHA256, format!("tidings {id}").as_bytes())))
}
