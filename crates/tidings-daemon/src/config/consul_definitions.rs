//! Reads Consul's service definition files from the directory that `consul_config_dir` names.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use tidings_api::error::{CliError, ExitKind};
use tidings_api::user_input::decode_text_file;
use tidings_consul::{Instance, parse_definition_files};

use crate::config::AgentConfig;

/// The contents of a Consul configuration directory.
#[derive(Default)]
struct ConsulDefinitions {
    instances: Vec<Instance>,
    /// A warning for each skipped file that may contain definitions.
    warnings: Vec<String>,
}

impl AgentConfig {
    /// Returns the instances that `consul_config_dir` defines, and logs a warning for each HCL file.
    pub(crate) fn load_consul_definitions(&self) -> Result<Vec<Instance>, CliError> {
        let definitions = ConsulDefinitions::read(self)?;
        for warning in definitions.warnings {
            tracing::warn!("{warning}");
        }
        Ok(definitions.instances)
    }

    /// Validates the files in `consul_config_dir`, and prints a warning to stderr for each HCL file.
    pub fn check_consul_definitions(&self) -> Result<(), CliError> {
        for warning in ConsulDefinitions::read(self)?.warnings {
            // If stderr is closed, the warning can't be shown anywhere.
            let _ = writeln!(io::stderr(), "warning: {warning}");
        }
        Ok(())
    }
}

impl ConsulDefinitions {
    fn read(config: &AgentConfig) -> Result<Self, CliError> {
        let Some(dir) = &config.consul_config_dir else { return Ok(Self::default()) };
        let paths = list_directory(dir).map_err(|error| {
            let message = format!("cannot read the directory {}: {error}", dir.display());
            let fix = "set consul_config_dir to a directory that the agent's user can read";
            CliError::new(ExitKind::Usage, message, fix)
        })?;
        let mut files = BTreeMap::new();
        let mut warnings = Vec::new();
        for path in paths.iter().filter(|path| !path.is_dir()) {
            let name = path.display();
            match path.extension().and_then(OsStr::to_str) {
                Some("json") => {
                    files.insert(name.to_string(), read_text(path)?);
                }
                Some("hcl") => warnings.push(format!(
                    "skipping {name}, because Tidings does not read HCL: if the file defines services, \
                     convert it to JSON, or run `consul services register {name}` against this agent's \
                     Consul API"
                )),
                Some(extension) if extension.eq_ignore_ascii_case("json") => warnings.push(format!(
                    "skipping {name}, as Consul does: to load the file, change its extension to .json"
                )),
                Some(_) | None => {}
            }
        }
        let instances = parse_definition_files(&files)
            .map_err(|error| CliError::new(ExitKind::Usage, error.to_string(), error.fix))?;
        Ok(Self { instances, warnings })
    }
}

fn list_directory(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}

fn read_text(path: &Path) -> Result<String, CliError> {
    let read_error = |reason: String, fix| {
        CliError::new(ExitKind::Usage, format!("cannot read {}: {reason}", path.display()), fix)
    };
    let bytes = fs::read(path).map_err(|error| {
        read_error(error.to_string(), "let the agent's user read the file, or move it out of the directory")
    })?;
    decode_text_file(bytes).map_err(|reason| read_error(reason, "save the file as UTF-8"))
}
