//! The data directory of an agent whose settings name none: one for each cluster and node, in the user's XDG state
//! directory.

use std::env;
use std::path::{Path, PathBuf};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use rustix::fs::{Access, access};
use tidings_api::error::{CliError, ExitKind};

use crate::config::{ResolvedConfig, node_name_from_hostname};

/// The Python package has `tidings`, in which any name may be that of a cluster.
const STATE_SUBDIRECTORY: &str = "tidings-agent";
const ESCAPED_CHARACTERS: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

impl ResolvedConfig {
    pub(super) fn resolve_data_dir(&mut self) {
        if self.setting_origin("data_dir").is_none() {
            let name = self.config.name.clone().or_else(node_name_from_hostname);
            self.config.data_dir = name.and_then(|name| default_data_dir(&self.config.cluster_name, &name));
        }
    }

    /// Fails if the agent is meant to use its default data directory, and cannot.
    pub(super) fn check_default_data_dir(&self) -> Result<(), CliError> {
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
        let former_name = self.config.previous_node_name.as_deref();
        match former_name.and_then(|name| default_data_dir(&self.config.cluster_name, name)) {
            Some(former_dir) if former_dir.exists() && !dir.exists() => Err(CliError::new(
                ExitKind::Usage,
                format!(
                    "the node's data is in {}, the default directory of its former name",
                    former_dir.display()
                ),
                format!(
                    "set `data_dir` to that directory, or stop the agent and move it to {}",
                    dir.display()
                ),
            )),
            _ => Ok(()),
        }
    }
}

fn default_data_dir(cluster: &str, node: &str) -> Option<PathBuf> {
    let absolute = |path: PathBuf| path.is_absolute().then_some(path);
    let from_variable = env::var_os("XDG_STATE_HOME").map(PathBuf::from).and_then(absolute);
    let state_home = from_variable.or_else(|| Some(absolute(env::home_dir()?)?.join(".local/state")))?;
    Some(state_home.join(STATE_SUBDIRECTORY).join(file_name(cluster)).join(file_name(node)))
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
