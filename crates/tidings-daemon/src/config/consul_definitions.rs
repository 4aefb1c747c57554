//! Reads Consul's service definition files from the directory that `consul_config_dir` names.
//!
//! An invalid JSON file is an error. An HCL file that cannot be used is only skipped, because earlier releases
//! ignored such files, and an upgrade must not keep an agent from starting.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::{fs, io};

use tidings_api::error::{CliError, ExitKind};
use tidings_api::likely_mistakes::print_warning;
use tidings_api::user_input::{decode_text_file, read_file};
use tidings_consul::{DefinitionError, DefinitionOptions, Definitions, Instance};

use crate::config::{AgentConfig, node_name_from_hostname};

/// The text of each file, by path.
type Files = BTreeMap<String, String>;

/// The contents of a Consul configuration directory.
#[derive(Debug, Default)]
pub(crate) struct ConsulDefinitions {
    pub(crate) instances: Vec<Instance>,
    /// A warning for each file whose services or checks are not in effect.
    pub(crate) problems: Vec<String>,
    /// A warning for everything else that is ignored.
    pub(crate) notes: Vec<String>,
    /// The HCL files that are in effect. A reload falls back on this text if a file has become unusable.
    pub(crate) hcl_files: Files,
}

impl AgentConfig {
    /// Validates the files in `consul_config_dir`, and prints the warnings about them to stderr.
    pub fn check_consul_definitions(&self) -> Result<(), CliError> {
        for warning in ConsulDefinitions::read(self, Files::new())?.warnings() {
            print_warning(warning);
        }
        Ok(())
    }

    fn definition_options(&self) -> DefinitionOptions {
        let mut options = DefinitionOptions::default();
        options.allows_scripts = self.allows_consul_scripts;
        options.node_name = self.name.clone().or_else(node_name_from_hostname).unwrap_or_default();
        #[cfg(feature = "consul")]
        options.datacenter.clone_from(&self.consul_datacenter);
        options
    }
}

impl ConsulDefinitions {
    /// Reads the directory in `config`. `previous_hcl_files` are those that have been in effect so far.
    pub(crate) fn read(config: &AgentConfig, mut previous_hcl_files: Files) -> Result<Self, CliError> {
        let mut definitions = Self::default();
        let Some(dir) = &config.consul_config_dir else { return Ok(definitions) };
        let (mut files, mut unusable_files) = definitions.read_directory(dir)?;
        let options = config.definition_options();
        let mut reasons = BTreeMap::new();
        let parsed = loop {
            for UnusableFile { name, reason } in unusable_files.drain(..) {
                // A file with nothing but Consul's own settings is no loss.
                let is_loss = files.remove(&name).is_none_or(|text| may_define_services(&text));
                files.extend(previous_hcl_files.remove_entry(&name));
                reasons.entry(name).or_insert((reason, is_loss));
            }
            match Definitions::parse(&files, &options) {
                Ok(parsed) => break parsed,
                Err(error) if is_hcl(&error.file) => unusable_files.push(error.into()),
                Err(error) => {
                    // A check may lack its service because of an unusable HCL file.
                    let causes =
                        reasons.iter().map(|(name, (reason, _))| format!("; skipped {name}: {reason}"));
                    let message = format!("{error}{}", causes.collect::<String>());
                    return Err(CliError::new(ExitKind::Usage, message, error.fix));
                }
            }
        };
        for (name, (reason, is_loss)) in reasons {
            let action =
                if files.contains_key(&name) { "keeping the previous version of" } else { "skipping" };
            let warnings = if is_loss { &mut definitions.problems } else { &mut definitions.notes };
            warnings.push(format!("{action} {name}: {reason}"));
        }
        definitions.notes.extend(parsed.warnings);
        files.retain(|name, _| is_hcl(name));
        Ok(Self { instances: parsed.instances, hcl_files: files, ..definitions })
    }

    pub(crate) fn warnings(&self) -> impl Iterator<Item = &String> {
        self.problems.iter().chain(&self.notes)
    }

    /// Returns the text of the directory's definition files, and the HCL files that cannot be read.
    fn read_directory(&mut self, dir: &Path) -> Result<(Files, Vec<UnusableFile>), CliError> {
        let paths = list_directory(dir).map_err(|error| {
            let message = format!("cannot read the directory {}: {error}", dir.display());
            let fix = if error.kind() == io::ErrorKind::PermissionDenied {
                "let the agent's user read the directory: under the systemd unit, make it readable for the \
                 group `consul`, and add SupplementaryGroups=consul to the unit"
            } else {
                "set consul_config_dir to a directory that the agent's user can read"
            };
            CliError::new(ExitKind::Usage, message, fix)
        })?;
        let mut files = Files::new();
        let mut unusable_files = Vec::new();
        for path in paths.iter().filter(|path| !path.is_dir()) {
            let name = path.display().to_string();
            let extension = path.extension().and_then(OsStr::to_str).unwrap_or_default();
            if ["json", "hcl"].contains(&extension) {
                match read_text(path) {
                    Ok(text) => _ = files.insert(name, text),
                    Err((reason, fix)) if is_hcl(&name) => {
                        unusable_files.push(UnusableFile { name, reason: format!("{reason} ({fix})") });
                    }
                    Err((reason, fix)) => {
                        return Err(CliError::new(
                            ExitKind::Usage,
                            format!("cannot read {name}: {reason}"),
                            fix,
                        ));
                    }
                }
            } else if let extension @ ("json" | "hcl") = extension.to_ascii_lowercase().as_str() {
                self.notes.push(format!(
                    "skipping {name}, as Consul does: to load the file, change its extension to .{extension}"
                ));
            }
        }
        Ok((files, unusable_files))
    }
}

struct UnusableFile {
    name: String,
    /// What is wrong with the file, and how to fix that.
    reason: String,
}

impl From<DefinitionError> for UnusableFile {
    fn from(error: DefinitionError) -> Self {
        Self { name: error.file, reason: format!("{} ({})", error.message, error.fix) }
    }
}

fn is_hcl(name: &str) -> bool {
    name.ends_with(".hcl")
}

fn may_define_services(text: &str) -> bool {
    let mut words = text.split(|c: char| !c.is_alphanumeric() && c != '_');
    words.any(|word| {
        ["service", "services", "check", "checks"].iter().any(|key| key.eq_ignore_ascii_case(word))
    })
}

fn list_directory(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}

/// Reads a text file. The error is its cause and the fix.
fn read_text(path: &Path) -> Result<String, (String, &'static str)> {
    let bytes = read_file(path).map_err(|error| {
        (error.to_string(), "let the agent's user read the file, or move it out of the directory")
    })?;
    decode_text_file(bytes).map_err(|reason| (reason, "save the file as UTF-8"))
}
