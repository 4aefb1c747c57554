//! Reads Consul's service definition files from the directory that `consul_config_dir` names.
//!
//! An invalid JSON file is an error. An HCL file that cannot be used is only skipped, because earlier releases
//! ignored such files, and an upgrade must not keep an agent from starting.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::{fs, io};

use tidings_api::error::{CliError, ExitKind};
use tidings_api::text_format::format_truncated_list;
use tidings_api::user_input::{decode_text_file, read_file};
use tidings_consul::{DefinitionDirectory, DefinitionOptions};

use crate::config::{AgentConfig, node_name_from_hostname};

const KEPT_NOTE: &str = "; whatever the file defined before stays in effect";

/// The text of each file, by path.
type Files = BTreeMap<String, String>;

/// The contents of a Consul configuration directory.
#[derive(Debug, Default)]
pub struct ConsulDefinitions {
    pub(crate) directory: DefinitionDirectory,
    /// A warning for each file whose services or checks are not in effect.
    pub(crate) problems: Vec<String>,
    /// A warning for everything else that is ignored.
    pub(crate) notes: Vec<String>,
    /// Why the first invalid HCL file is invalid, and the fix.
    first_error: Option<(String, String)>,
}

impl AgentConfig {
    fn definition_options(&self) -> DefinitionOptions {
        DefinitionOptions {
            allows_scripts: self.allows_consul_scripts,
            #[cfg(feature = "consul")]
            datacenter: self.consul_datacenter.clone(),
            #[cfg(not(feature = "consul"))]
            datacenter: String::new(),
            node_name: self.name.clone().or_else(node_name_from_hostname).unwrap_or_default(),
        }
    }
}

impl ConsulDefinitions {
    /// Reads the directory in `config`.
    pub(crate) fn read(config: &AgentConfig) -> Result<Self, CliError> {
        let mut definitions = Self::default();
        let Some(dir) = &config.consul_config_dir else { return Ok(definitions) };
        let (files, unusable_files) = definitions.read_directory(dir)?;
        let mut directory =
            DefinitionDirectory::parse(files.clone(), unusable_files, &config.definition_options())
                .map_err(|error| CliError::new(ExitKind::Usage, error.to_string(), error.fix))?;
        for error in &directory.errors {
            // A file with nothing but Consul's own settings is no loss.
            let is_loss = files.get(&error.file).is_none_or(|text| may_define_services(text));
            let warnings = if is_loss { &mut definitions.problems } else { &mut definitions.notes };
            warnings.push(format!("skipping {error} ({}){KEPT_NOTE}", error.fix));
            definitions.first_error.get_or_insert_with(|| (error.to_string(), error.fix.clone()));
        }
        let named_ids = Vec::from_iter(directory.ids_in_unusable_files());
        definitions.problems.extend((!named_ids.is_empty()).then(|| {
            let ids = format_truncated_list(&named_ids, 5);
            format!(
                "a skipped file may have checks for these services, so any that are new are withheld: {ids}"
            )
        }));
        definitions.problems.append(&mut directory.problems);
        definitions.notes.append(&mut directory.warnings);
        Ok(Self { directory, ..definitions })
    }

    /// Fails if an HCL file is invalid, as opposed to unreadable or partly unsupported.
    pub fn require_valid_files(&self) -> Result<(), CliError> {
        self.first_error
            .as_ref()
            .map_or(Ok(()), |(message, fix)| Err(CliError::new(ExitKind::Usage, message, fix)))
    }

    pub fn warnings(&self) -> impl Iterator<Item = &String> {
        self.problems.iter().chain(&self.notes)
    }

    /// Returns the text of the directory's definition files, and the HCL files that cannot be read.
    fn read_directory(&mut self, dir: &Path) -> Result<(Files, Files), CliError> {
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
        let mut unusable_files = Files::new();
        for path in paths.iter().filter(|path| !path.is_dir()) {
            let name = path.display().to_string();
            let extension = path.extension().and_then(OsStr::to_str).unwrap_or_default();
            if ["json", "hcl"].contains(&extension) {
                match read_text(path) {
                    Ok(text) => _ = files.insert(name, text),
                    Err((reason, fix)) if is_hcl(&name) => {
                        self.problems.push(format!("skipping {name}: {reason} ({fix}){KEPT_NOTE}"));
                        // A file in another encoding still names its services.
                        let bytes = read_file(path).unwrap_or_default();
                        if !bytes.is_empty() {
                            self.first_error
                                .get_or_insert_with(|| (format!("{name}: {reason}"), fix.to_owned()));
                        }
                        unusable_files.insert(name, String::from_utf8_lossy(&bytes).replace('\0', ""));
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
