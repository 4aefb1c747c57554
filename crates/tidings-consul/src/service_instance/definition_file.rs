//! Parses the service and check definitions in the JSON and HCL files of a Consul configuration directory.
//!
//! Each definition is translated to the body of a registration request, so files and the HTTP API support the
//! same features. As in Consul, an unknown key in a definition is an error, because a misspelt `check`
//! would leave the instance passing for ever.

mod agent_settings;
pub(crate) mod directory;
mod hcl;
mod unsupported;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;

use serde_json::{Map, Value, json};

use crate::check_parser::ScriptPolicy;
use crate::error::RequestError;
use crate::json_fields::parse_json;
use crate::service_instance::Instance;
use crate::warnings::Warnings;

type JsonObject = Map<String, Value>;

const SERVICE_KEYS: &str = "id name tags address port ports socket_path meta tagged_addresses weights check \
    checks enable_tag_override locality token kind connect proxy namespace partition";
const CHECK_KEYS: &str = "id check_id name notes service_id token status interval timeout ttl http header \
    method body disable_redirects tcp tcp_use_tls udp grpc grpc_use_tls h2ping h2ping_use_tls \
    tls_server_name tls_skip_verify args script script_args shell docker_container_id os_service alias_node \
    alias_service output_max_size success_before_passing failures_before_warning failures_before_critical \
    deregister_critical_service_after namespace partition";
const DURATION_KEYS: &str = "interval timeout ttl deregister_critical_service_after";
const INTEGER_KEYS: &str = "port passing warning output_max_size success_before_passing failures_before_warning \
    failures_before_critical";
/// The keys that hold one object. Converters from HCL wrap such an object in a list, which Consul accepts.
const OBJECT_KEYS: &str = "meta tagged_addresses weights locality header connect proxy";
/// The top-level keys whose objects may have a `name`.
const NAMED_OBJECT_KEYS: &str = "service services check checks watches segments node_meta";

/// The reason why a definition file is invalid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DefinitionError {
    /// The name of the file.
    pub file: String,
    /// What is wrong with the file.
    pub message: String,
    /// What to change in the file.
    pub fix: String,
}

impl fmt::Display for DefinitionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.file, self.message)
    }
}

impl std::error::Error for DefinitionError {}

/// What the agent allows in definition files, and the settings with which it compares Consul's.
#[derive(Debug, Clone, Default)]
pub struct DefinitionOptions {
    /// Whether checks may run scripts, as with Consul's `enable_local_script_checks`.
    pub allows_scripts: bool,
    /// The name of the agent's datacentre.
    pub datacenter: String,
    /// The name of the agent's node.
    pub node_name: String,
}

/// The definitions that have been parsed so far.
#[derive(Default)]
struct Collected {
    /// The instances by ID.
    instances: BTreeMap<String, Instance>,
    warnings: Vec<String>,
    /// A warning for each entry that is not in effect.
    problems: Vec<String>,
    /// The IDs of the services that are defined, but unsupported.
    skipped_ids: BTreeSet<String>,
    /// Stand-ins for the services that only checks refer to, by ID.
    undefined: BTreeMap<String, Instance>,
}

impl Collected {
    /// Parses `files`, a map from file name to text. A file whose name ends in `.hcl` is read as HCL, and any
    /// other as JSON. If several definitions have the same ID, the last one wins.
    fn parse(
        files: &BTreeMap<String, String>,
        options: &DefinitionOptions,
        has_unusable_files: bool,
    ) -> Result<Self, DefinitionError> {
        let scripts = if options.allows_scripts { ScriptPolicy::Allow } else { ScriptPolicy::RefuseInFile };
        let mut collected = Self::default();
        let mut standalone_checks = Vec::new();
        for (file, text) in files {
            let parser = FileParser { file, scripts, has_unusable_files };
            let (mut document, warnings) = parser.parse_document(text)?;
            collected.warnings.extend(warnings.into_vec().iter().map(|warning| format!("{file}: {warning}")));
            for definition in parser.take_definitions(&mut document, "service", SERVICE_KEYS)? {
                parser.add_service(definition, &mut collected)?;
            }
            for definition in parser.take_definitions(&mut document, "check", CHECK_KEYS)? {
                standalone_checks.push((parser, definition));
            }
            let ignored = agent_settings::ignored_settings(&document, options);
            collected.warnings.extend(ignored.iter().map(|warning| format!("{file}: {warning}")));
        }
        // A check may refer to a service in a later file.
        for (parser, definition) in standalone_checks {
            parser.add_standalone_check(&definition, &mut collected)?;
        }
        for instance in collected.instances.values_mut() {
            instance.finish_definition();
        }
        Ok(collected)
    }
}

/// Parses one file, and names that file in its errors.
#[derive(Clone, Copy)]
struct FileParser<'a> {
    file: &'a str,
    scripts: ScriptPolicy,
    /// Whether the directory has an unusable file, which may define the services that only checks refer to.
    has_unusable_files: bool,
}

impl FileParser<'_> {
    fn is_hcl(self) -> bool {
        self.file.ends_with(".hcl")
    }

    /// Returns whether an unsupported entry only causes a warning.
    fn skips_unsupported(self) -> bool {
        self.is_hcl()
    }

    fn parse_document(self, text: &str) -> Result<(JsonObject, Warnings), DefinitionError> {
        let layout_fix = r#"write definitions as {"service": {...}} or {"services": [...]}"#;
        // An empty file is valid HCL, and Consul accepts it in place of JSON too.
        let (document, mut warnings) = if self.is_hcl() || text.trim().is_empty() {
            hcl::to_json(text.trim_end())
                .map_err(|error| self.error(format!("invalid HCL: {error}"), "correct the syntax"))?
        } else {
            let warnings = hcl::repeated_json_keys(text);
            let document = parse_json(text.as_bytes()).map_err(|error| {
                let fix =
                    "correct the syntax: the file must be one JSON object, without comments or trailing commas";
                self.error(format!("invalid JSON: {error}"), fix)
            })?;
            (document, warnings)
        };
        if text.trim().is_empty() {
            warnings.push(
                "the file is empty, so any services and checks that it had are gone: restore or delete it",
            );
        }
        let Value::Object(document) = document else {
            return Err(self.error("the file is not a JSON object", layout_fix));
        };
        // Agent settings vary between Consul's releases, so only keys that look like definitions are refused.
        for (key, value) in &document {
            let first_object = value.get(0).unwrap_or(value).as_object();
            let has_name = first_object.is_some_and(|object| object.keys().any(|key| is_one_of(key, "name")));
            if is_one_of(key, "name") || (has_name && !is_one_of(key, NAMED_OBJECT_KEYS)) {
                return Err(self.error(format!("unknown top-level key {key:?}"), layout_fix));
            }
        }
        warn_of_respelt_keys(&document, &mut warnings);
        Ok((document.into_iter().map(|(key, value)| (normalize_key(&key), value)).collect(), warnings))
    }

    /// Removes the definitions under the plural and the singular of `kind`, and returns them in that order.
    /// The order determines the default check IDs, and is the reverse of the order in Consul's HTTP API.
    fn take_definitions(
        self,
        parent: &mut JsonObject,
        kind: &str,
        known_keys: &str,
    ) -> Result<Vec<JsonObject>, DefinitionError> {
        let mut definitions = Vec::new();
        for key in [&format!("{kind}s"), kind] {
            match parent.remove(key) {
                None | Some(Value::Null) => {}
                Some(Value::Array(items)) => definitions.extend(items),
                Some(item) => definitions.push(item),
            }
        }
        definitions.into_iter().map(|item| self.normalize_definition(item, kind, known_keys)).collect()
    }

    fn normalize_definition(
        self,
        definition: Value,
        kind: &str,
        known_keys: &str,
    ) -> Result<JsonObject, DefinitionError> {
        let Value::Object(definition) = definition else {
            let message = format!("a {kind} must be an object, not {definition}");
            return Err(self.error(message, r#"write the definition as {"name": "web", ...}"#));
        };
        let mut normalized = JsonObject::new();
        for (key, mut value) in definition {
            if !is_one_of(&key, known_keys) {
                let message = format!("unknown key {key:?} in a {kind}");
                return Err(self.error(message, "correct the key's spelling, or remove the key"));
            }
            // The HTTP API would read the number as nanoseconds.
            if is_one_of(&key, DURATION_KEYS) && value.is_number() && value != 0 {
                let message = format!("{key} is {value}, which has no unit");
                return Err(self.error(message, r#"write a duration such as "10s""#));
            }
            if is_one_of(&key, OBJECT_KEYS) {
                unwrap_objects(&mut value);
            }
            expand_exponents(&key, &mut value);
            // Consul reads an empty list as an absent value, whatever the key's type.
            if value.as_array().is_some_and(Vec::is_empty) {
                value = Value::Null;
            }
            normalized.insert(normalize_key(&key), value);
        }
        Ok(normalized)
    }

    fn add_service(
        self,
        mut definition: JsonObject,
        collected: &mut Collected,
    ) -> Result<(), DefinitionError> {
        let subject = describe("service", &definition);
        let mut checks = self.take_definitions(&mut definition, "check", CHECK_KEYS)?;
        checks.retain(|check| !check.is_empty());
        for check in &mut checks {
            self.replace_unsupported_check(check, &subject, collected);
        }
        let id =
            non_empty_string(&definition, "id").or(non_empty_string(&definition, "name")).map(str::to_owned);
        definition.insert("checks".to_owned(), checks.into());
        // Unlike a request, a file may leave out either weight.
        if let Some(Value::Object(weights)) = definition.get_mut("weights") {
            for status in ["passing", "warning"] {
                if !weights.keys().any(|key| is_one_of(key, status)) {
                    weights.insert(status.to_owned(), 1.into());
                }
            }
        }
        let mut warnings = Warnings::default();
        let body = Value::from(definition).to_string();
        let mut instance = match Instance::parse(body.as_bytes(), self.scripts, &mut warnings) {
            // This status stands for a feature that Tidings lacks.
            Err(error) if error.status == 403 && self.skips_unsupported() => {
                collected.skipped_ids.extend(id);
                collected.skip(&self.refusal(&subject, &error));
                return Ok(());
            }
            result => result.map_err(|error| self.refusal(&subject, &error))?,
        };
        instance.sources.service = Some(base_name(self.file));
        let registration = instance.clone().build_registration(Ok(instance.host().parse().ok()));
        registration
            .check()
            .map_err(|error| self.refusal(&subject, &RequestError::bad_request(error.to_string())))?;
        for check in &instance.checks {
            instance.sources.checks.insert(check.id.clone(), base_name(self.file));
        }
        collected.instances.insert(instance.id().to_owned(), instance);
        self.add_warnings(&subject, warnings, collected);
        Ok(())
    }

    fn add_standalone_check(
        self,
        definition: &JsonObject,
        collected: &mut Collected,
    ) -> Result<(), DefinitionError> {
        let subject = describe("check", definition);
        let fix =
            "set service_id to the ID of a service in one of the directory's files, or remove the check";
        let Some(service_id) = non_empty_string(definition, "serviceid") else {
            let error =
                self.error(format!("{subject} has no service_id, and node checks are not supported"), fix);
            collected.skip(&error);
            return if self.skips_unsupported() { Ok(()) } else { Err(error) };
        };
        let mut check = definition.clone();
        self.replace_unsupported_check(&mut check, &format!("service {service_id:?}"), collected);
        let instance = if let Some(instance) = collected.instances.get_mut(service_id) {
            instance
        } else {
            let error = self.error(format!("{subject} belongs to the unknown service {service_id:?}"), fix);
            if !self.has_unusable_files {
                collected.skip(&error);
                if !self.skips_unsupported() && !collected.skipped_ids.contains(service_id) {
                    return Err(error);
                }
            }
            let stand_in = Instance::from_register_body(json!({"name": service_id}).to_string().as_bytes());
            collected.undefined.entry(service_id.to_owned()).or_insert(stand_in.map_err(|_| error)?.0)
        };
        let body = Value::from(check).to_string();
        let mut warnings = Warnings::default();
        let check_id = instance
            .parse_and_add_check(body.as_bytes(), self.scripts, &mut warnings)
            .map_err(|error| self.refusal(&subject, &error))?;
        instance.sources.checks.insert(check_id.clone(), base_name(self.file));
        if ["id", "checkid", "name"].iter().all(|key| non_empty_string(definition, key).is_none()) {
            return Err(self.error("a check has neither an id nor a name", "give the check an id"));
        }
        self.add_warnings(&subject, warnings, collected);
        Ok(())
    }

    fn add_warnings(self, subject: &str, warnings: Warnings, collected: &mut Collected) {
        let with_context = |warning| format!("{}: {subject}: {warning}", self.file);
        collected.warnings.extend(warnings.into_vec().into_iter().map(with_context));
    }

    fn refusal(self, subject: &str, error: &RequestError) -> DefinitionError {
        let message = format!("{subject}: {}", error.reason());
        self.error(message, "correct that definition, or remove it from the file")
    }

    fn error(self, message: impl Into<String>, fix: &str) -> DefinitionError {
        DefinitionError { file: self.file.to_owned(), message: message.into(), fix: fix.to_owned() }
    }
}

/// Warns about the keys of a document and its definitions that differ only in letter case or underscores.
fn warn_of_respelt_keys(object: &JsonObject, warnings: &mut Warnings) {
    let mut spellings = BTreeMap::new();
    for (key, value) in object {
        if let Some(earlier) = spellings.insert(normalize_key(key), key) {
            warnings
                .push(format!("ignoring {earlier:?}, because {key:?} is the same key: write each key once"));
        }
        if is_one_of(key, "service services check checks") {
            let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
            for definition in items.iter().filter_map(Value::as_object) {
                warn_of_respelt_keys(definition, warnings);
            }
        }
    }
}

/// Writes integers such as `8e3` out in full.
fn expand_exponents(key: &str, value: &mut Value) {
    let number =
        value.as_str().filter(|text| text.contains(['e', 'E'])).and_then(|text| text.parse::<f64>().ok());
    if let Some(number) = number.filter(|_| is_one_of(key, INTEGER_KEYS)) {
        *value = number.to_string().into();
    } else if let Some(object) = value.as_object_mut().filter(|_| !is_one_of(key, "meta header")) {
        for (key, value) in object {
            expand_exponents(key, value);
        }
    }
}

/// Replaces each list of one object in `value` with that object.
fn unwrap_objects(value: &mut Value) {
    if let Some([Value::Object(_)]) = value.as_array().map(Vec::as_slice) {
        *value = value[0].take();
    }
    for inner in value.as_object_mut().into_iter().flat_map(Map::values_mut) {
        unwrap_objects(inner);
    }
}

/// Returns the name of a file without its directory, which may be spelt differently after a restart.
fn base_name(file: &str) -> String {
    Path::new(file).file_name().unwrap_or_default().to_string_lossy().into_owned()
}

fn normalize_key(key: &str) -> String {
    key.replace('_', "").to_lowercase()
}

/// Returns whether `key` is a spelling of one of the space-separated `known_keys`.
fn is_one_of(key: &str, known_keys: &str) -> bool {
    let key = normalize_key(key);
    normalize_key(known_keys).split(' ').any(|known_key| known_key == key)
}

fn non_empty_string<'a>(definition: &'a JsonObject, key: &str) -> Option<&'a str> {
    definition.get(key)?.as_str().filter(|text| !text.is_empty())
}

/// Names a definition for an error message, for example `service "web"`.
fn describe(kind: &str, definition: &JsonObject) -> String {
    let id = non_empty_string(definition, "id").or_else(|| non_empty_string(definition, "name"));
    id.map_or_else(|| format!("a {kind}"), |id| format!("{kind} {id:?}"))
}

impl Instance {
    /// Returns whether this instance came from a definition file, and is not among the `defined` instances.
    #[must_use]
    pub fn is_removed_from_files(&self, defined: &[Self]) -> bool {
        self.file_check_ids.is_some() && defined.iter().all(|instance| instance.id() != self.id())
    }

    /// Returns whether registering `definition`, which comes from a file, would leave this instance as it is,
    /// provided that its host still resolves in the same way.
    #[must_use]
    pub fn matches_file_definition(&self, definition: &Self) -> bool {
        let mut updated = definition.clone();
        updated.inherit_state_from(self, false);
        updated.unfit.clone_from(&self.unfit);
        updated == *self
    }

    /// Returns whether a definition file defines this instance.
    #[must_use]
    pub fn is_from_file(&self) -> bool {
        self.file_check_ids.is_some()
    }

    /// Returns whether a definition file gives this instance the check `check_id`.
    #[must_use]
    pub fn is_file_check(&self, check_id: &str) -> bool {
        self.file_check_ids.iter().flatten().any(|id| id == check_id)
    }

    /// Marks the instance and all its checks as defined by files.
    fn finish_definition(&mut self) {
        self.file_check_ids = Some(self.checks.iter().map(|check| check.id.clone()).collect());
        self.explain_unsupported_checks();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn parse_file(name: &str, text: &str) -> Collected {
        let files = [(name.to_owned(), text.to_owned())].into();
        Collected::parse(&files, &DefinitionOptions::default(), false).unwrap()
    }

    #[test]
    fn no_definition_is_lost_without_a_warning() {
        for (name, text, warning) in [
            (
                "a.json",
                r#"{"service": {"name": "a"}, "service": {"name": "b"}}"#,
                r#"last "service" up to line 1"#,
            ),
            (
                "a.json",
                r#"{"service": {"name": "b", "check": {"ttl": "1s"}, "check": {}}}"#,
                r#"last "check""#,
            ),
            ("a.json", r#"{"Service": {"name": "a"}, "service": {"name": "b"}}"#, r#"ignoring "Service""#),
            ("a.hcl", r#"service { name = "b" Check { ttl = "1s" } check {} }"#, r#"ignoring "Check""#),
            ("a.hcl", "service { name = \"b\" }\r# More\rservice { name = \"a\" }\r", "bare CR"),
        ] {
            let Collected { instances, warnings, .. } = parse_file(name, text);
            assert_eq!(Vec::from_iter(instances.keys()), ["b"], "{text}");
            assert!(matches!(&warnings[..], [only] if only.contains(warning)), "{text}: {warnings:?}");
        }
    }

    #[test]
    fn empty_file_loads_with_a_warning() {
        for (file, text) in [("a.json", ""), ("a.hcl", " \r\n")] {
            let warnings = parse_file(file, text).warnings;
            assert!(matches!(&warnings[..], [only] if only.contains("is empty")), "{warnings:?}");
        }
    }

    #[test]
    fn empty_lists_and_exponents_load() {
        let text =
            r#"{"service": {"name": "a", "port": 8e1, "meta": [], "weights": [], "tagged_addresses": []}}"#;
        let plain = r#"{"service": {"name": "a", "port": 80}}"#;
        assert_eq!(parse_file("a.json", text).instances, parse_file("a.json", plain).instances);
    }

    #[test]
    fn rereading_a_definition_does_not_restart_its_ttl() {
        let text = r#"{"service": {"name": "web", "check": {"ttl": "10s", "status": "passing"}}}"#;
        let mut definition = parse_file("web.json", text).instances["web"].clone();
        let mut running = definition.clone();
        running.start_ttls(1_000);
        assert!(running.matches_file_definition(&definition));
        definition.inherit_state_from(&running, false);
        definition.start_ttls(8_000);
        assert_eq!(definition.checks()[0].remaining_ttl(8_000), Duration::from_secs(3));
    }
}
