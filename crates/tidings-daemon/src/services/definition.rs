//! Parses and validates service definitions from the configuration file, the command line and the HTTP API.
//!
//! A [`ServiceDefinition`] is the raw input. It becomes a [`LocalInstance`], which the registry checks, saves
//! and publishes.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

use schemars::JsonSchema;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tidings::services::{Health, Label, Registration};
use tidings_api::instance_address::{
    Host, InstanceDefinitionError, missing_port_error, parse_host_and_port, parse_port,
};
use tidings_api::likely_mistakes::{describe_lookalike_in_syntax, describe_month_unit};
use tidings_api::user_input::parse_tag;

use crate::services::health_check::{CheckSchedule, DEFAULT_CHECK_TIMEOUT, HealthCheck};
use crate::services::local_instance::{CheckDefinitions, Listener, LocalInstance, RegistrationSource};

/// The definition of a service instance to register. A client may send back an instance from an API response
/// unchanged, because the response's read-only fields are ignored.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "InstanceToRegister")]
pub(crate) struct ServiceDefinition {
    /// The name of the service. It is optional in a request, and must match the name in the path if given.
    #[serde(alias = "service")]
    #[schemars(with = "Option<String>")]
    name: Option<ScalarText>,
    #[schemars(with = "Option<String>")]
    id: Option<ScalarText>,
    /// The instance's address as `HOST:PORT`, `HOST` or `:PORT`. The host defaults to the node's own address.
    #[schemars(with = "Option<String>")]
    address: Option<ScalarText>,
    #[schemars(with = "Option<u16>")]
    port: Option<ScalarText>,
    #[schemars(with = "Option<BTreeMap<String, String>>")]
    tags: Option<TagsInput>,
    #[schemars(with = "Option<u16>")]
    weight: Option<ScalarText>,
    zone: Option<String>,
    /// The instance's health: `passing` (the default), `failing` or `maintenance`.
    #[schemars(with = "Option<String>")]
    health: Option<Health>,
    /// The health check, for example `http://:8080/health`, `grpc://:50051/SERVICE`, `tcp://:8080` or
    /// `ttl:15s`. For TLS, use `https://` or `grpcs://`, and optionally add the words `skip_verify` or
    /// `server_name=NAME` after the URL.
    check: Option<String>,
    /// The interval between health checks, for example `5s`.
    #[schemars(with = "Option<String>")]
    every: Option<ScalarText>,
    /// The timeout of a single health check, for example `2s`.
    #[schemars(with = "Option<String>")]
    timeout: Option<ScalarText>,
    /// How long the instance may keep failing before it is deregistered, for example `10m`. By default it is
    /// never deregistered.
    #[schemars(with = "Option<String>")]
    remove_after: Option<ScalarText>,
    /// This field and the following ones appear only in responses. They are accepted and ignored.
    #[serde(rename = "node")]
    #[schemars(skip)]
    _node: Option<IgnoredAny>,
    #[serde(rename = "original_name")]
    #[schemars(skip)]
    _original_name: Option<IgnoredAny>,
    #[serde(rename = "live")]
    #[schemars(skip)]
    _live: Option<IgnoredAny>,
    #[serde(rename = "reason")]
    #[schemars(skip)]
    _reason: Option<IgnoredAny>,
    #[serde(rename = "load")]
    #[schemars(skip)]
    _load: Option<IgnoredAny>,
    #[serde(rename = "error")]
    #[schemars(skip)]
    _error: Option<IgnoredAny>,
    #[serde(rename = "warning")]
    #[schemars(skip)]
    _warning: Option<IgnoredAny>,
    #[serde(rename = "checked")]
    #[schemars(skip)]
    _checked: Option<IgnoredAny>,
    #[serde(rename = "since")]
    #[schemars(skip)]
    _since: Option<IgnoredAny>,
}

/// A string field that also accepts a number or a boolean, for example `id = 7`.
#[derive(Debug, Clone, Deserialize)]
#[serde(untagged)]
enum ScalarText {
    Plain(String),
    Integer(i64),
    Number(f64),
    Flag(bool),
}

/// Tags, given either as an object or as a list of `KEY=VALUE` or `KEY` strings.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum TagsInput {
    Object(BTreeMap<String, ScalarText>),
    List(Vec<String>),
}

/// The tags of a request as they were written, so that the version `1.10` does not become `1.1`.
#[derive(Deserialize)]
struct RawTags {
    tags: BTreeMap<String, Box<RawValue>>,
}

/// The fields of a service definition, each with a description of its valid values for error messages.
const FIELD_HINTS: [(&str, &str); 12] = [
    ("name", LABEL_HINT),
    ("id", LABEL_HINT),
    ("address", "an address such as 10.0.0.7:8080, [::1]:8080 or :8080"),
    ("port", "a number from 1 to 65535"),
    ("tags", "tags in the form {\"version\": \"2\"} or [\"version=2\"]"),
    ("weight", "a number from 1 to 65535"),
    ("zone", "a string such as \"eu-1a\""),
    ("health", "passing, failing or maintenance"),
    ("check", "a string such as \"http://:8080/health\""),
    ("every", "a duration such as \"5s\""),
    ("timeout", "a duration such as \"2s\""),
    ("remove_after", "a duration such as \"10m\""),
];
const LABEL_HINT: &str = "1 to 63 characters from a-z, 0-9 and -";

/// The default interval between health checks.
const DEFAULT_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The valid range of a check's interval, timeout and `remove_after`.
const CHECK_DURATION_RANGE: RangeInclusive<Duration> =
    Duration::from_millis(100)..=Duration::from_secs(24 * 3_600);

impl fmt::Display for ScalarText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Plain(text) => f.write_str(text.trim()),
            Self::Integer(number) => number.fmt(f),
            Self::Number(number) => number.fmt(f),
            Self::Flag(flag) => flag.fmt(f),
        }
    }
}

impl ServiceDefinition {
    /// Parses the JSON body of a registration request.
    pub(crate) fn from_json(text: &str) -> Result<Self, InstanceDefinitionError> {
        let parsed = serde_json::from_str::<Self>(text);
        let mut definition = parsed.map_err(|error| match serde_json::from_str(text) {
            Ok(fields) => explain_deserialize_error(&fields, &error, Syntax::Json),
            Err(_) => InstanceDefinitionError::new(
                format!("the request body is not valid JSON ({error})"),
                describe_lookalike_in_syntax(text).unwrap_or_else(|| EXPECTED_OBJECT_HINT.to_owned()),
            ),
        })?;
        if let (Some(TagsInput::Object(tags)), Ok(raw)) = (&mut definition.tags, serde_json::from_str(text)) {
            let RawTags { tags: raw_tags } = raw;
            for (key, value) in tags.iter_mut().filter(|(_, value)| matches!(value, ScalarText::Number(_))) {
                *value = ScalarText::Plain(raw_tags[key].get().to_owned());
            }
        }
        Ok(definition)
    }

    /// Returns whether the definition names its ID, instead of leaving it to the request's path or to the port.
    pub(crate) fn has_id(&self) -> bool {
        non_empty_text(self.id.clone()).is_some()
    }

    /// Returns whether a definition has a field with this name.
    pub(crate) fn has_field(name: &str) -> bool {
        FIELD_HINTS.iter().any(|(field, _)| *field == name)
    }

    /// Parses a `[[service]]` table of the configuration file.
    fn from_config_table(table: &Value) -> Result<Self, InstanceDefinitionError> {
        Self::deserialize(table).map_err(|error| explain_deserialize_error(table, &error, Syntax::Toml))
    }

    /// Validates the definition, and converts it into an instance.
    ///
    /// `path_labels` holds the service name and the ID from a request's path. If the definition also has
    /// them, they must match. A host name in the address is not resolved yet.
    pub(crate) fn into_instance(
        self,
        path_labels: Option<(Label, Label)>,
        source: RegistrationSource,
    ) -> Result<LocalInstance, InstanceDefinitionError> {
        let address = non_empty_text(self.address).unwrap_or_default();
        let (host, port) = parse_host_and_port(&address)?;
        let port = match (port, non_empty_text(self.port).map(|port| parse_port(&port)).transpose()?) {
            (Some(port), Some(port_field)) if port != port_field => {
                return Err(InstanceDefinitionError::new(
                    format!(
                        "the address has port {port}, but the port is also given separately as {port_field}"
                    ),
                    "specify the port only once",
                ));
            }
            (port, port_field) => port.or(port_field).ok_or_else(|| missing_port_error(&address))?,
        };
        let parse_label = |text: String| Label::new(&text).map_err(InstanceDefinitionError::from);
        let name = non_empty_text(self.name).map(parse_label).transpose()?;
        let id = non_empty_text(self.id).map(parse_label).transpose()?;
        let (service, id) = match path_labels {
            Some((service, path_id)) => (
                ensure_body_matches_path(service, name, "service")?,
                ensure_body_matches_path(path_id, id, "ID")?,
            ),
            None => {
                let name = name.ok_or_else(|| {
                    InstanceDefinitionError::new("the service has no name", "add a `name` field")
                })?;
                (name, id.map_or_else(|| parse_label(port.to_string()), Ok)?)
            }
        };
        let mut registration = Registration::new(port);
        let mut hostname = None;
        match host {
            Some(Host::Ip(ip)) => registration.address = Some(ip),
            Some(Host::Hostname(name)) => hostname = Some(name),
            None => {}
        }
        registration.tags = self.tags.map(TagsInput::into_map).transpose()?.unwrap_or_default();
        registration.weight = self.weight.map_or(Ok(1), |weight| parse_weight(&weight.to_string()))?;
        registration.zone = self.zone.filter(|zone| !zone.trim().is_empty());
        registration.health = self.health.unwrap_or_default();
        registration.check()?;
        let durations = [self.every, self.timeout, self.remove_after].map(non_empty_text);
        let schedule = parse_check_schedule(self.check.as_deref(), durations)?;
        if let Some(CheckSchedule { check, .. }) = &schedule
            && !check.is_allowed_via_api()
            && source == RegistrationSource::Api
        {
            let fix = "define the instance in a [[service]] table in the agent's configuration file, or \
                 use an http://, grpc://, tcp:// or ttl: check";
            return Err(InstanceDefinitionError::new(
                format!(
                    "the health check {check} runs a command, which is allowed only in the \
                     agent's configuration file"
                ),
                fix,
            ));
        }
        let has_active_check =
            schedule.as_ref().is_some_and(|schedule| !matches!(schedule.check, HealthCheck::Ttl(_)));
        if has_active_check && registration.health == Health::Failing {
            // With an active check, only the check decides whether the instance is failing. With a TTL check,
            // the heartbeat may say so.
            registration.health = Health::Passing;
        }
        Ok(LocalInstance {
            service,
            id,
            is_maintenance_from_file: source == RegistrationSource::File
                && registration.health == Health::Maintenance,
            registration,
            hostname,
            checks: CheckDefinitions::native(schedule),
            listener: Listener::Unseen,
            drain_state: None,
            source,
        })
    }
}

fn parse_weight(text: &str) -> Result<u16, InstanceDefinitionError> {
    text.parse().map_err(|_| {
        InstanceDefinitionError::new(
            format!("invalid value {text:?} for `weight`"),
            "use a number from 1 to 65535",
        )
        .with_lookalike_fix(text)
    })
}

/// Converts an optional field to a string, and treats an empty string as absent.
fn non_empty_text(text: Option<ScalarText>) -> Option<String> {
    text.map(|text| text.to_string()).filter(|text| !text.is_empty())
}

/// Returns the service name or instance ID from the request's path, or an error if the body has a different
/// one.
fn ensure_body_matches_path(
    from_path: Label,
    from_body: Option<Label>,
    field_name: &str,
) -> Result<Label, InstanceDefinitionError> {
    match from_body {
        Some(from_body) if from_body != from_path => Err(InstanceDefinitionError::new(
            format!("the {field_name} is {from_path} in the URL path, but {from_body} in the request body"),
            "use the same value in both places, or omit the field from the body",
        )),
        _ => Ok(from_path),
    }
}

impl TagsInput {
    fn into_map(self) -> Result<BTreeMap<String, String>, InstanceDefinitionError> {
        let pairs: Vec<_> = match self {
            Self::Object(tags) => tags.into_iter().map(|(key, value)| (key, value.to_string())).collect(),
            Self::List(tags) => {
                let tags = tags.into_iter().filter(|tag| !tag.trim().is_empty());
                let split_tag = |tag: String| {
                    parse_tag(&tag)
                        .map_err(|fix| InstanceDefinitionError::new(format!("invalid tag {tag:?}"), fix))
                };
                tags.map(split_tag).collect::<Result<_, _>>()?
            }
        };
        let mut tag_map = BTreeMap::new();
        for (key, value) in pairs {
            if let Some(previous_value) = tag_map.insert(key.trim().to_owned(), value) {
                let key = key.trim();
                let message =
                    format!("the tag {key:?} is given twice (its first value is {previous_value:?})");
                return Err(InstanceDefinitionError::new(message, "give each tag only one value"));
            }
        }
        Ok(tag_map)
    }
}

/// Parses the `[[service]]` tables of the configuration file. An error includes the zero-based index of the
/// invalid table.
pub(crate) fn parse_service_tables(
    tables: &Value,
) -> Result<Vec<LocalInstance>, (usize, InstanceDefinitionError)> {
    let tables = tables.as_array().map_or_else(|| std::slice::from_ref(tables), Vec::as_slice);
    let mut instances: Vec<LocalInstance> = Vec::new();
    for (index, table) in tables.iter().enumerate() {
        let name = ["name", "service"].iter().find_map(|key| table.get(key)?.as_str());
        let name_suffix = name.map_or_else(String::new, |name_suffix| format!(" ({name_suffix})"));
        let with_table_context = |InstanceDefinitionError { message, suggested_fix: fix }| {
            (
                index,
                InstanceDefinitionError::new(
                    format!("[[service]] number {}{name_suffix}: {message}", index + 1),
                    fix,
                ),
            )
        };
        if !table.is_object() {
            return Err((
                index,
                InstanceDefinitionError::new(
                    "each service must be a TOML table",
                    "start each service with a [[service]] line",
                ),
            ));
        }
        let instance = ServiceDefinition::from_config_table(table)
            .and_then(|definition| definition.into_instance(None, RegistrationSource::File))
            .map_err(with_table_context)?;
        if instances.iter().any(|other| (&other.service, &other.id) == (&instance.service, &instance.id)) {
            let message = format!("the instance ID {} is used twice for this service", instance.id);
            return Err(with_table_context(InstanceDefinitionError::new(
                message,
                "give each instance its own `id`",
            )));
        }
        instances.push(instance);
    }
    Ok(instances)
}

/// The language in which a definition is written, and in which errors therefore give their examples.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Syntax {
    Json,
    Toml,
}

/// Explains why serde failed to deserialise the service definition in `fields`. The returned error names the
/// invalid or unknown field, and suggests a fix.
fn explain_deserialize_error(
    fields: &Value,
    error: &serde_json::Error,
    syntax: Syntax,
) -> InstanceDefinitionError {
    let Value::Object(object) = fields else {
        return InstanceDefinitionError::new(
            "the service definition must be a JSON object",
            EXPECTED_OBJECT_HINT,
        );
    };
    let is_invalid_field = |(key, value): &(&String, &Value)| {
        ServiceDefinition::deserialize(&json!({ key.as_str(): value })).is_err()
    };
    let Some((key, value)) = object.iter().find(is_invalid_field) else {
        return InstanceDefinitionError::new(error.to_string(), "specify each field only once");
    };
    if key == "tags" && syntax == Syntax::Toml {
        let has_dotted_key = value.as_object().is_some_and(|tags| tags.values().any(Value::is_object));
        let fix = if has_dotted_key {
            "put quotes around each key that contains dots, as in { \"traefik.enable\" = \"true\" }"
        } else {
            "use tags in the form { version = \"2\" } or [\"version=2\"]"
        };
        return InstanceDefinitionError::new("`tags` must be a flat table or a list of strings", fix);
    }
    let canonical_key = if key == "service" { "name" } else { key };
    if let Some((_, accepted_values)) = FIELD_HINTS.iter().find(|(field, _)| *field == canonical_key) {
        return InstanceDefinitionError::new(
            format!("invalid value {value} for `{key}`"),
            format!("use {accepted_values}"),
        );
    }
    let field_names = FIELD_HINTS.map(|(field, _)| field);
    let similarity = |name: &&str| strsim::jaro_winkler(name, key);
    let closest_field_name =
        field_names.into_iter().max_by(|a, b| similarity(a).total_cmp(&similarity(b))).unwrap_or_default();
    let fix = format!("did you mean {closest_field_name}? The valid fields are {}", field_names.join(", "));
    InstanceDefinitionError::new(format!("unknown field {key:?} in the service definition"), fix)
}

/// The suggested fix for a definition that is not a JSON object.
const EXPECTED_OBJECT_HINT: &str =
    "send a JSON object such as {\"address\": \":8080\", \"check\": \"http://:8080/health\"}";

fn parse_check_schedule(
    check: Option<&str>,
    [interval, timeout, remove_after]: [Option<String>; 3],
) -> Result<Option<CheckSchedule>, InstanceDefinitionError> {
    let parse_duration = |text: &str, description: &str| {
        let duration =
            humantime::parse_duration(text).ok().filter(|duration| CHECK_DURATION_RANGE.contains(duration));
        duration.ok_or_else(|| {
            InstanceDefinitionError::new(
                format!("invalid duration {text:?} for {description}"),
                describe_month_unit(text).unwrap_or_else(|| {
                    "use a duration from 100ms to 24h, including the unit, for example 5s".to_owned()
                }),
            )
            .with_lookalike_fix(text)
        })
    };
    let check = check.filter(|check| !check.trim().is_empty()).map(HealthCheck::parse).transpose()?;
    let Some(check) = check else {
        let missing_check_error = |field_name| {
            InstanceDefinitionError::new(
                format!("{field_name} applies to a health check, but the instance has no check"),
                "add a health check with `check`, or remove the setting",
            )
        };
        return match (interval, timeout, remove_after) {
            (Some(_), ..) => Err(missing_check_error("`every`")),
            (_, Some(_), _) => Err(missing_check_error("`timeout`")),
            (.., Some(_)) => Err(missing_check_error("`remove_after`")),
            (None, None, None) => Ok(None),
        };
    };
    let interval = interval
        .map_or(Ok(DEFAULT_CHECK_INTERVAL), |text| parse_duration(&text, "the health check interval"))?;
    let timeout = timeout.map_or(Ok(interval.min(DEFAULT_CHECK_TIMEOUT)), |text| {
        parse_duration(&text, "the health check timeout")
    })?;
    let remove_after = remove_after
        .map(|text| parse_duration(&text, "the delay before a failing instance is deregistered"))
        .transpose()?;
    Ok(Some(CheckSchedule { check, interval, timeout, deregister_after_failing_for: remove_after }))
}

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;

    use super::*;

    fn parse_service_table(table: Value) -> Result<LocalInstance, InstanceDefinitionError> {
        parse_service_tables(&json!([table]))
            .map(|mut instances| instances.remove(0))
            .map_err(|(_, error)| error)
    }

    #[test]
    fn parses_a_service_table_with_defaults_and_numeric_values() {
        let instance = parse_service_table(
            json!({"name": "Web", "address": ":8080", "tags": ["version=2", ""], "check": "http://:8080/health"}),
        );
        let instance = instance.expect("it is an instance");
        assert_eq!((instance.service.as_str(), instance.id.as_str()), ("web", "8080"));
        assert_eq!((instance.registration.address, instance.registration.port), (None, 8080));
        assert_eq!(instance.registration.tags.get("version").map(String::as_str), Some("2"));
        assert_eq!(instance.check_schedule().expect("a check").interval, DEFAULT_CHECK_INTERVAL);
        for address in [json!("10.0.0.7:80"), json!("10.0.0.7")] {
            let instance =
                parse_service_table(json!({"name": "web", "id": 7, "address": address, "port": 80}))
                    .expect("an instance");
            assert_eq!(
                (instance.id.as_str(), instance.registration.address),
                ("7", Some([10, 0, 0, 7].into()))
            );
        }
        assert_eq!(
            parse_service_table(json!({"name": "web", "address": 8080})).expect("a port").registration.port,
            8080
        );
    }

    #[test]
    fn explains_each_kind_of_invalid_definition() {
        for (table, expected_error) in [
            (json!({"address": ":1"}), "has no name"),
            (json!({"name": "web"}), "port is missing"),
            (json!({"name": "web", "address": ":1", "port": 2}), "also given separately as 2"),
            (json!({"name": "web", "address": "http://a:1/"}), "is a URL: use a:1"),
            (json!({"name": "web", "address": "10.0.0.7:70000"}), "invalid port \"70000\""),
            (json!({"name": "web", "address": ":99999"}), "invalid port \"99999\""),
            (json!({"name": "web", "address": ":0"}), "invalid port \"0\""),
            (json!({"name": "web", "address": "10.0.0.7:0"}), "invalid port \"0\""),
            (json!({"name": "web", "address": "10.0.0"}), "not a valid host"),
            (json!({"name": "web", "address": "a b:1"}), "not a valid host"),
            (json!({"name": "web", "address": "[::1]"}), "has no port"),
            (json!({"name": "web", "address": "::1:8080"}), "has no port: use [::1]:8080"),
            (json!({"name": "web", "address": "fd00::7:18080"}), "use [fd00::7]:18080"),
            (json!({"name": "web", "port": 1, "tags": ["a=b", "a=c"]}), "given twice"),
            (json!({"name": "web", "port": 1, "tags": "a=b"}), "use tags in the form"),
            (json!({"name": "web", "port": 1, "every": "5s"}), "has no check"),
            (json!({"name": "web", "port": 1, "tag": []}), "did you mean tags?"),
            (json!({"name": "web", "port": 1, "chek": "tcp://:1"}), "did you mean check?"),
            (json!({"name": "web", "port": 1, "weight": "a"}), "\"a\" for `weight`: use a number from 1"),
            (json!({"service": [], "port": 1}), "[] for `service`: use 1 to 63"),
            (json!({"name": "web", "service": "web", "port": 1}), "each field only once"),
            (json!(5), "with a [[service]] line"),
            (json!({"name": "web", "port": 1, "tags": ["a＝b"]}), "type `=` instead"),
            (json!({"name": "web", "port": 1, "check": "tcp://:1", "every": 5}), "including the unit"),
            (json!({"name": "a_b", "port": 1}), "cannot contain '_'"),
        ] {
            let error = parse_service_table(table.clone()).expect_err("it is wrong").to_string();
            assert!(error.contains(expected_error), "{table}: {error}");
        }
        let duplicate_tables = json!([{"name": "web", "port": 1}, {"name": "web", "port": 1}]);
        let (index, error) = parse_service_tables(&duplicate_tables).expect_err("it is there twice");
        assert_eq!(index, 1);
        assert!(
            error.message.contains("[[service]] number 2 (web): the instance ID 1 is used twice"),
            "{error}"
        );
        let command_definition = ServiceDefinition {
            check: Some("cmd:true".to_owned()),
            port: Some(ScalarText::Integer(1)),
            name: Some(ScalarText::Plain("a".to_owned())),
            ..ServiceDefinition::default()
        };
        assert!(
            command_definition
                .into_instance(None, RegistrationSource::Api)
                .expect_err("a command")
                .message
                .contains("configuration file")
        );
    }

    #[test]
    fn requires_a_json_object_and_ignores_response_only_fields() {
        for (text, expected_error) in [
            ("[]", "must be a JSON object"),
            ("\"web\"", "must be a JSON object"),
            ("{\"port\": }", "not valid JSON"),
            ("{\"port\": 1, \"port\": 2}", "duplicate field"),
        ] {
            let error = ServiceDefinition::from_json(text).expect_err("it is wrong");
            assert!(error.message.contains(expected_error), "{text}: {error}");
        }
        let response_json =
            r#"{"service": "web", "id": "1", "address": "::1", "port": 80, "live": true, "node": "a"}"#;
        let instance = ServiceDefinition::from_json(response_json)
            .and_then(|definition| definition.into_instance(None, RegistrationSource::Api))
            .expect("an instance");
        assert_eq!(
            instance.registration.address,
            Some(Ipv6Addr::LOCALHOST.into()),
            "what is shown can be sent back"
        );
    }
}
