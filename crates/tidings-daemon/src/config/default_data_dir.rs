//! The data directory of an agent whose settings name none: one for each cluster and node, in the user's XDG state
//! directory.
//!
//! A directory is named after its node's first name, and never moves. After a rename, its [`DirectoryOwner`] leads the
//! node back to it.

use std::env;
use std::path::{Path, PathBuf};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use rustix::fs::{Access, access};
use tidings_api::error::{CliError, ExitKind};

use crate::config::directory_owner::{DirectoryOwner, this_machine};
use crate::config::{ResolvedConfig, node_name_from_hostname};

/// The Python package has `tidings`, in which any name may be that of a cluster.
const STATE_SUBDIRECTORY: &str = "tidings-agent";
const ESCAPED_CHARACTERS: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

impl ResolvedConfig {
    /// Fills in the default data directory, and the hostname under which an unnamed agent last used its directory.
    pub(super) fn resolve_data_dir(&mut self) {
        if self.setting_origin("data_dir").is_none() {
            self.config.data_dir = self.find_default_data_dir();
        }
        if self.config.name.is_none() {
            let owner = self.config.data_dir.as_deref().and_then(DirectoryOwner::load);
            let owner = owner.filter(|owner| owner.was_unnamed_on(&this_machine()));
            self.config.previous_hostname = owner.map(|owner| owner.name);
        }
    }

    fn find_default_data_dir(&self) -> Option<PathBuf> {
        let config = &self.config;
        let name = config.name.clone().or_else(node_name_from_hostname)?;
        let cluster_dir = cluster_dir(&config.cluster_name)?;
        let machine = this_machine().filter(|_| config.name.is_none());
        // The best directory is this machine's, then one of the present name, and then one of the former name.
        let rank = |owner: &DirectoryOwner| {
            let is_this_machines = machine.is_some() && owner.was_unnamed_on(&machine);
            [is_this_machines, owner.name == name, config.previous_node_name.as_ref() == Some(&owner.name)]
        };
        let candidates = list_owners(&cluster_dir).filter(|owner| rank(owner).contains(&true));
        let directory = candidates.max_by_key(rank).map_or_else(|| file_name(&name), |owner| owner.directory);
        Some(cluster_dir.join(directory))
    }

    /// Returns the other default directories that this agent may have used, each with the name of its node.
    pub(crate) fn rival_data_dirs(&self) -> Vec<(PathBuf, String)> {
        let default_dir =
            self.config.data_dir.as_deref().filter(|_| self.setting_origin("data_dir").is_none());
        let Some((dir, cluster_dir)) = default_dir.and_then(|dir| Some((dir, dir.parent()?))) else {
            return Vec::new();
        };
        let is_new = !dir.exists();
        let is_unnamed = self.config.name.is_none();
        let hostname = node_name_from_hostname();
        let is_rival = |(other_dir, owner): &(PathBuf, DirectoryOwner)| {
            if DirectoryOwner::load(other_dir).is_some() {
                return is_new && owner.was_unnamed_on(&this_machine());
            }
            // Without a record, only its name suggests that a directory was an unnamed agent's.
            let has_hostname = hostname.as_ref() == Some(&owner.name);
            if is_new { is_unnamed || has_hostname } else { is_unnamed && has_hostname && other_dir != dir }
        };
        let owners = list_owners(cluster_dir).map(|owner| (cluster_dir.join(&owner.directory), owner));
        owners.filter(is_rival).map(|(other_dir, owner)| (other_dir, owner.name)).collect()
    }

    /// Fails if the agent is meant to use its default data directory, and cannot.
    pub(crate) fn check_default_data_dir(&self) -> Result<(), CliError> {
        if self.setting_origin("data_dir").is_some() {
            return Ok(());
        }
        let refuse = |message: String| {
            let fix = "set `data_dir` to a directory that this user can write to, or to \"off\" if the agent may lose \
                       its keys and services when it stops";
            Err(CliError::new(ExitKind::Usage, message, fix))
        };
        let Some(dir) = &self.config.data_dir else {
            return refuse(
                "there is no default data directory, because this user has no home directory".to_owned(),
            );
        };
        if let Err(error) = check_creatable(dir) {
            return refuse(format!("cannot use the default data directory {}: {error}", dir.display()));
        }
        match DirectoryOwner::load(dir) {
            Some(owner) if self.config.name.is_none() && owner.machine != this_machine() => {
                Err(CliError::new(
                    ExitKind::Usage,
                    format!("the default data directory {} was last used on another machine", dir.display()),
                    format!(
                        "to take over that node, set `name = \"{}\"`; otherwise set another `name`",
                        owner.name
                    ),
                ))
            }
            _ => Ok(()),
        }
    }
}

fn cluster_dir(cluster: &str) -> Option<PathBuf> {
    let absolute = |path: PathBuf| path.is_absolute().then_some(path);
    let from_variable = env::var_os("XDG_STATE_HOME").map(PathBuf::from).and_then(absolute);
    let state_home = from_variable.or_else(|| Some(absolute(env::home_dir()?)?.join(".local/state")))?;
    Some(state_home.join(STATE_SUBDIRECTORY).join(file_name(cluster)))
}

/// Returns the owner of each directory in `cluster_dir`. A directory that has no record, or that was copied or moved
/// there, belongs to the node that it is named after.
fn list_owners(cluster_dir: &Path) -> impl Iterator<Item = DirectoryOwner> {
    cluster_dir.read_dir().into_iter().flatten().flatten().filter_map(|entry| {
        let directory = entry.file_name().into_string().ok()?;
        let recorded = DirectoryOwner::load(&entry.path()).filter(|owner| owner.directory == directory);
        let name = percent_decode_str(&directory).decode_utf8_lossy().into_owned();
        Some(recorded.unwrap_or(DirectoryOwner { name, is_hostname: false, machine: None, directory }))
    })
}

/// Turns any name into one path component. Different names give different components.
fn file_name(name: &str) -> String {
    let escaped = utf8_percent_encode(name, ESCAPED_CHARACTERS).to_string();
    escaped.strip_prefix('.').map_or_else(|| escaped.clone(), |rest| format!("%2E{rest}"))
}

fn check_creatable(dir: &Path) -> std::io::Result<()> {
    let nearest = dir.ancestors().find(|ancestor| ancestor.exists()).unwrap_or(dir);
    // The dot fails for a file.
    Ok(access(nearest.join("."), Access::WRITE_OK)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_cannot_leave_its_directory() {
        assert_eq!(file_name("api-1.example"), "api-1.example");
        assert_eq!(file_name(".."), "%2E.");
        assert_eq!(file_name("../a b%"), "%2E.%2Fa%20b%25");
    }
}
