//! Decides which definitions are in effect while some HCL files of a directory are unusable.
//!
//! An unusable file is not an empty one: whatever it may have defined stays as it is registered.

use std::collections::BTreeMap;

use super::{Collected, DefinitionError, DefinitionOptions, base_name};
use crate::health_check::Check;
use crate::service_instance::Instance;

/// The usable contents of a Consul configuration directory.
///
/// Invalid HCL files, and unsupported entries in HCL files, are reported but do not keep the rest from being used.
#[derive(Debug, Clone, Default)]
pub struct DefinitionDirectory {
    /// The error of each invalid HCL file.
    pub errors: Vec<DefinitionError>,
    /// A warning for each unsupported entry.
    pub problems: Vec<String>,
    /// A warning for each ignored setting or field that matters.
    pub warnings: Vec<String>,
    defined: BTreeMap<String, Instance>,
    undefined: BTreeMap<String, Instance>,

    /// The text of each unusable file, by its base name.
    unusable: BTreeMap<String, String>,
    allows_scripts: bool,
}

impl DefinitionDirectory {
    /// Parses `files`, a map from file name to text. `unusable` has the files that could not be read or decoded,
    /// with as much of their text as is known.
    ///
    /// # Errors
    /// Fails if a JSON file is invalid, or has an unsupported entry.
    pub fn parse(
        mut files: BTreeMap<String, String>,
        mut unusable: BTreeMap<String, String>,
        options: &DefinitionOptions,
    ) -> Result<Self, DefinitionError> {
        let mut errors = Vec::new();
        loop {
            match Collected::parse(&files, options, !unusable.is_empty()) {
                Ok(Collected { instances: defined, warnings, problems, undefined, .. }) => {
                    let unusable =
                        unusable.into_iter().map(|(file, text)| (base_name(&file), text)).collect();
                    let allows_scripts = options.allows_scripts;
                    return Ok(Self {
                        errors,
                        problems,
                        warnings,
                        defined,
                        undefined,
                        unusable,
                        allows_scripts,
                    });
                }
                Err(error) if error.file.ends_with(".hcl") => {
                    unusable.extend(files.remove_entry(&error.file));
                    errors.push(error);
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns the definitions that are in effect for an agent that has the `registered` instances, sorted by ID.
    ///
    /// A new instance is withheld if an unusable file names it, because that file may have a check for it.
    pub fn instances<'a>(&self, registered: impl IntoIterator<Item = &'a Instance>) -> Vec<Instance> {
        let registered: BTreeMap<_, _> =
            registered.into_iter().map(|instance| (instance.id(), instance)).collect();
        let mut instances = self.defined.clone();
        instances.retain(|id, _| registered.contains_key(id.as_str()) || !self.is_named_in_unusable_file(id));
        for (id, saved) in registered.into_iter().filter(|(_, saved)| saved.is_from_file()) {
            instances.extend(self.redefine(saved).map(|instance| (id.to_owned(), instance)));
        }
        instances.into_values().collect()
    }

    /// Returns the IDs of the defined instances that are withheld unless they are registered already.
    pub fn ids_in_unusable_files(&self) -> impl Iterator<Item = &str> {
        self.defined.keys().map(String::as_str).filter(|id| self.is_named_in_unusable_file(id))
    }

    /// Combines the usable definitions of `saved` with those of its parts that may come from an unusable file.
    fn redefine(&self, saved: &Instance) -> Option<Instance> {
        let id = saved.id();
        let source = saved.sources.service.as_ref();
        let unusable_source = match source {
            Some(file) => self.unusable.contains_key(file).then_some(file),
            // An earlier release did not record the file.
            None => self.unusable_files_quoting(id).max(),
        };
        // Of several definitions, the one in the last file counts.
        let defined = self.defined.get(id).filter(|defined| {
            unusable_source.is_none() || defined.sources.service.as_ref() > unusable_source
        });
        let mut instance = match defined {
            Some(defined) => defined.clone(),
            None if self.may_be_in_unusable_file(id, source) => self.keep_service(saved),
            None => return None,
        };
        for check in saved.checks.iter().filter(|check| saved.is_file_check(&check.id)) {
            if instance.find_check(&check.id).is_none()
                && self.may_be_in_unusable_file(&check.id, saved.sources.checks.get(&check.id))
            {
                instance.copy_check(saved, check);
            }
        }
        if !self.allows_scripts {
            instance.disable_scripts();
        }
        instance.finish_definition();
        Some(instance)
    }

    /// Returns `saved` with the checks from its own file, and with those that usable files add.
    fn keep_service(&self, saved: &Instance) -> Instance {
        let mut kept = saved.clone();
        for check in &saved.checks {
            if !saved.is_file_check(&check.id)
                || saved.sources.checks.get(&check.id) != saved.sources.service.as_ref()
            {
                kept.remove_check(&check.id);
                kept.sources.checks.remove(&check.id);
            }
        }
        if let Some(holder) = self.undefined.get(saved.id()).or(self.defined.get(saved.id())) {
            for check in holder.checks.iter().filter(|check| !holder.has_default_id(check)) {
                kept.copy_check(holder, check);
            }
        }
        kept
    }

    /// Returns whether an unusable file may define the service or check `id`, which last came from `source`.
    fn may_be_in_unusable_file(&self, id: &str, source: Option<&String>) -> bool {
        source.map_or(!self.unusable.is_empty(), |file| self.unusable.contains_key(file))
            || self.unusable_files_quoting(id).next().is_some()
    }

    fn unusable_files_quoting(&self, id: &str) -> impl Iterator<Item = &String> {
        let quoted_id = format!("\"{id}\"");
        self.unusable.iter().filter(move |(_, text)| text.contains(&quoted_id)).map(|(file, _)| file)
    }

    fn is_named_in_unusable_file(&self, id: &str) -> bool {
        let is_word_character = |c: char| c.is_alphanumeric() || matches!(c, '-' | '_');
        self.unusable.values().any(|text| {
            text.match_indices(id).any(|(start, _)| {
                !text[..start].ends_with(is_word_character)
                    && !text[start + id.len()..].starts_with(is_word_character)
            })
        })
    }
}

impl Instance {
    fn copy_check(&mut self, holder: &Self, check: &Check) {
        self.upsert_check(check.clone());
        self.sources
            .checks
            .extend(holder.sources.checks.get(&check.id).map(|file| (check.id.clone(), file.clone())));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broken_file_still_overrides_for_an_instance_of_an_earlier_release() {
        let parse = |suffix| {
            let text = |port| format!(r#"service {{ name = "web", port = {port} }}"#);
            let files = [("b.hcl".to_owned(), text(80)), ("z.hcl".to_owned(), text(81) + suffix)];
            DefinitionDirectory::parse(files.into(), BTreeMap::new(), &DefinitionOptions::default()).unwrap()
        };
        let mut saved = parse("").instances([]).remove(0);
        saved.sources.service = None;
        assert_eq!(parse("{").instances([&saved])[0].service.port, 81);
    }
}
