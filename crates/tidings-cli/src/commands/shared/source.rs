//! Turns a folder or a settings file into shared keys, for `tidings shared import --into`.

mod document;
mod env;
mod folder;
mod json;
#[cfg(test)]
mod tests;
mod toml;
mod yaml;

use std::collections::HashSet;
use std::path::Path;

use clap::ValueEnum;
use tidings::internal::shared::{PackedKeys, SharedStore};
use tidings::shared::{SharedError, SharedRecord};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::shared_import;
use tidings_api::user_input::{check_toml_size, decode_text_file, read_file, read_limited};

const EXPORT_FIX: &str = "leave out --into, because an export has the whole names of its keys";

/// The format of a settings file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Format {
    Env,
    Json,
    Toml,
    #[value(alias = "yml")]
    Yaml,
}

/// Why a source is refused.
#[derive(Debug)]
struct Fault {
    line: Option<usize>,
    reason: String,
    fix: &'static str,
}

/// Collects the keys, and stops at the limits of a store.
struct Keys<'a> {
    prefix: &'a str,
    packed: PackedKeys,
    names: HashSet<String>,
    bytes: usize,
}

impl Format {
    /// Recognises an extension in any letter case, and names such as `.env.production`.
    fn of(path: &Path) -> Option<Self> {
        let name = path.file_name()?.to_str()?.to_ascii_lowercase();
        let by_extension = Self::from_str(name.rsplit_once('.')?.1, false).ok();
        by_extension.or(name.starts_with(".env.").then_some(Self::Env))
    }
}

impl Fault {
    fn new(reason: impl ToString, fix: &'static str) -> Self {
        Self { line: None, reason: reason.to_string(), fix }
    }

    fn at(self, line: usize) -> Self {
        Self { line: self.line.or(Some(line)), ..self }
    }

    fn syntax(line: usize, reason: impl ToString) -> Self {
        Self::new(reason, "correct the syntax").at(line)
    }

    fn duplicate(name: &str) -> Self {
        Self::new(format!("the name {name:?} occurs twice"), "remove or rename one of the two")
    }

    fn too_large(reason: impl ToString) -> Self {
        Self::new(reason, "remove what is no longer needed, and keep large data elsewhere")
    }

    fn unreadable(reason: impl ToString) -> Self {
        Self::new(reason, "check the path, and that this user may read it")
    }

    fn into_error(self, path: &Path) -> CliError {
        let line = self.line.map(|line| format!(":{line}")).unwrap_or_default();
        CliError::new(
            ExitKind::Failed,
            format!("cannot import {}{line}: {}", path.display(), self.reason),
            self.fix,
        )
    }
}

impl<'a> Keys<'a> {
    fn new(prefix: &'a str) -> Self {
        Self { prefix, packed: PackedKeys::default(), names: HashSet::new(), bytes: 0 }
    }

    /// Adds the key whose name follows the prefix.
    fn add(&mut self, name: &str, value: &[u8]) -> Result<(), Fault> {
        let name = [self.prefix, name].concat();
        SharedRecord::validate(&name, value).map_err(|error| {
            Fault::new(
                format!("the key {name:?} is refused, because {error}"),
                "rename the key, or split its value",
            )
        })?;
        self.bytes += name.len() + value.len();
        if self.names.len() >= SharedStore::MAX_KEYS || self.bytes > SharedStore::MAX_BYTES {
            let limits =
                SharedError::Full { max_keys: SharedStore::MAX_KEYS, max_bytes: SharedStore::MAX_BYTES };
            return Err(Fault::too_large(limits));
        }
        self.packed.push(&name, value, 0);
        self.names.replace(name).map_or(Ok(()), |name| Err(Fault::duplicate(&name)))
    }
}

/// Returns the keys of the folder or the file at `path`, each with `prefix` before its name.
pub(super) fn read(path: &Path, format: Option<Format>, prefix: &str) -> Result<PackedKeys, CliError> {
    let mut keys = Keys::new(prefix);
    if path.is_dir() && format.is_none() {
        folder::read(path, &mut keys)?;
    } else {
        read_settings_file(path, format, &mut keys).map_err(|fault| fault.into_error(path))?;
    }
    if keys.packed.is_empty() {
        let fix =
            "check the path; to delete all keys of a folder, run `tidings shared delete --prefix PREFIX`";
        return Err(Fault::new("it has no key", fix).into_error(path));
    }
    Ok(keys.packed)
}

fn read_settings_file(path: &Path, format: Option<Format>, keys: &mut Keys<'_>) -> Result<(), Fault> {
    let bytes = if path == Path::new("-") { read_limited(std::io::stdin()) } else { read_file(path) };
    let bytes = bytes.map_err(Fault::unreadable)?;
    if shared_import::parse(&bytes).is_ok_and(|export| !export.is_empty()) {
        return Err(Fault::new("it is an export", EXPORT_FIX));
    }
    let format = format.or_else(|| Format::of(path)).ok_or_else(|| {
        let fix = "add --format env, json, toml or yaml; to store it as one key, run `tidings shared set KEY - <FILE`";
        Fault::new("its name does not show its format", fix)
    })?;
    let text = decode_text_file(bytes).map_err(|reason| Fault::new(reason, "convert its encoding"))?;
    // Values that span lines must not depend on how the repository was checked out.
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let root = match format {
        Format::Env => return env::read(&text, keys),
        Format::Json => json::parse(&text)?,
        Format::Toml => {
            check_toml_size(path, &text).map_err(|_| Fault::too_large("it has too many items"))?;
            toml::parse(&text)?
        }
        Format::Yaml => yaml::parse(&text)?,
    };
    root.map_or(Ok(()), |root| document::add_keys(&root, keys))
}
