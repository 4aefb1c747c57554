//! Reads an instance as users give it: in the agent's file, on the command line, or over HTTP.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

use schemars::JsonSchema;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tidings::services::{Health, Label, Registration};
use tidings_api::instance::{DefinitionError, Host, missing_port_error, parse_host_and_port, parse_port};

use crate::services::check::{CheckSchedule, DEFAULT_CHECK_TIMEOUT, HealthCheck};
use crate::services::heartbeat::TtlHeartbeat;
use crate::services::restart_detection::DrainState;

/// An instance as a user gives it. A client can also send back what an answer shows.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "InstanceToRegister")]
pub(crate) struct ServiceDefinition {
    /// The service, if it is given here, too.
    #[serde(alias = "service")]
    #[schemars(with = "Option<String>")]
    name: Option<ScalarText>,
    #[schemars(with = "Option<String>")]
    id: Option<ScalarText>,
    /// `HOST:PORT`, `HOST_LOOKUP_INTERVAL` or `:PORT`. Without a host, it is the node's own.
    #[schemars(with = "Option<String>")]
    address: Option<ScalarText>,
    #[schemars(with = "Option<u16>")]
    port: Option<ScalarText>,
    #[schemars(with = "Option<BTreeMap<String, String>>")]
    tags: Option<TagsInput>,
    weight: Option<u16>,
    zone: Option<String>,
    /// `passing` (the default), `failing` or `maintenance`.
    #[schemars(with = "Option<String>")]
    health: Option<Health>,
    /// How to check it, as `http://:8080/health`, `tcp://:8080` or `ttl:15s`.
    check: Option<String>,
    /// The time between two checks, as `5s`.
    #[schemars(with = "Option<String>")]
    every: Option<ScalarText>,
    /// The time limit of a check, as `2s`.
    #[schemars(with = "Option<String>")]
    timeout: Option<ScalarText>,
    /// For how long it may fail before it is deregistered, as `10m`: for ever by default.
    #[schemars(with = "Option<String>")]
    remove_after: Option<ScalarText>,
    /// Fields that only answers have. They are ignored.
    #[serde(rename = "node")]
    #[schemars(skip)]
    _node: Option<IgnoredAny>,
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

/// A text that may be written as a number or a boolean.
#[derive(Debug, Clone, Deserialize)]
#[serde(untagged)]
enum ScalarText {
    Plain(String),
    Integer(i64),
    Number(f64),
    Flag(bool),
}

/// Tags as an object, or as `KEY=VALUE`.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum TagsInput {
    Object(BTreeMap<String, ScalarText>),
    List(Vec<String>),
}

/// An instance of this agent's node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalInstance {
    pub(crate) service: Label,
    pub(crate) id: Label,
    /// Its health counts if the instance has no check, and is a word of its heartbeats. With another check, it only says
    /// whether the instance is in maintenance.
    pub(crate) registration: Registration,
    pub(crate) check_schedule: Option<CheckSchedule>,
    /// The last heartbeat, if the check is `ttl:` and there has been one.
    pub(crate) heartbeat: Option<TtlHeartbeat>,
    /// Is there while the instance is drained.
    pub(crate) drain_state: Option<DrainState>,
    pub(crate) source: RegistrationSource,
    /// What one of Consul's clients registered, with its checks. Tidings does not check it then.
    pub(crate) consul_instance: Option<Box<tidings_consul::Instance>>,
}

/// Who registered an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum RegistrationSource {
    /// The agent's file. An instance that is gone from the file is deregistered.
    File,
    /// A program or the command line, over HTTP.
    Api,
}

/// The fields that an instance is registered with, and what each accepts.
const FIELD_HINTS: [(&str, &str); 12] = [
    ("name", LABEL_HINT),
    ("id", LABEL_HINT),
    ("address", "an address as 10.0.0.7:8080, [::1]:8080 or :8080"),
    ("port", "1 to 65535"),
    ("tags", "tags as {\"version\": \"2\"} or [\"version=2\"]"),
    ("weight", "a number from 1 to 65535"),
    ("zone", "a text"),
    ("health", "passing, failing or maintenance"),
    ("check", "a text as http://:8080/health"),
    ("every", "a text as 5s"),
    ("timeout", "a text as 2s"),
    ("remove_after", "a text as 10m"),
];
const LABEL_HINT: &str = "1 to 63 of a-z, 0-9 and -";

/// How often an instance is checked by default.
const DEFAULT_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The shortest and the longest time between two checks. The same holds for the time limit of a check.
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
    /// Reads the body of a request.
    pub(crate) fn from_json(text: &str) -> Result<Self, DefinitionError> {
        serde_json::from_str(text).map_err(|error| match serde_json::from_str(text) {
            Ok(fields) => explain_deserialize_error(&fields, &error),
            Err(_) => DefinitionError::new(format!("the body is no JSON ({error})"), EXPECTED_OBJECT_HINT),
        })
    }

    /// Reads a table of the agent's file.
    fn from_config_table(table: &Value) -> Result<Self, DefinitionError> {
        Self::deserialize(table).map_err(|error| explain_deserialize_error(table, &error))
    }

    /// Checks the fields, and returns the instance. `path` has the service and the ID from the path of a request. If
    /// the fields give them, too, they have to be the same. If the address has a host name, it is looked up, which can
    /// take a while.
    pub(crate) fn into_instance(
        self,
        path: Option<(Label, Label)>,
        source: RegistrationSource,
    ) -> Result<LocalInstance, DefinitionError> {
        let address = non_empty_text(self.address).unwrap_or_default();
        let (host, port) = parse_host_and_port(&address)?;
        let port = match (port, non_empty_text(self.port).map(|port| parse_port(&port)).transpose()?) {
            (Some(port), Some(other)) if port != other => {
                return Err(DefinitionError::new(
                    format!("there are two ports, {port} and {other}"),
                    "give one",
                ));
            }
            (port, other) => port.or(other).ok_or_else(|| missing_port_error(&address))?,
        };
        let label = |text: String| Label::new(&text).map_err(DefinitionError::from);
        let name = non_empty_text(self.name).map(label).transpose()?;
        let id = non_empty_text(self.id).map(label).transpose()?;
        let (service, id) = match path {
            Some((service, other)) => (
                ensure_body_matches_path(service, name, "service")?,
                ensure_body_matches_path(other, id, "ID")?,
            ),
            None => {
                let name =
                    name.ok_or_else(|| DefinitionError::new("the service has no name", "give it as `name`"))?;
                (name, id.map_or_else(|| label(port.to_string()), Ok)?)
            }
        };
        let mut registration = Registration::new(port);
        registration.address = host.map(Host::resolve).transpose()?;
        registration.tags = self.tags.map(TagsInput::into_map).transpose()?.unwrap_or_default();
        registration.weight = self.weight.unwrap_or(1);
        registration.zone = self.zone.filter(|zone| !zone.trim().is_empty());
        registration.health = self.health.unwrap_or_default();
        registration.check()?;
        let spans = [self.every, self.timeout, self.remove_after].map(non_empty_text);
        let checked = parse_check_schedule(self.check.as_deref(), spans)?;
        if let Some(CheckSchedule { check, .. }) =
            checked.as_ref().filter(|checked| !checked.check.is_allowed_via_api())
            && source == RegistrationSource::Api
        {
            let fix =
                "put the instance into a table [[service]] of that file, or use http://, tcp:// or ttl:";
            return Err(DefinitionError::new(
                format!("{check} is a command, which only the agent's own file may have"),
                fix,
            ));
        }
        let is_asked = checked.as_ref().is_some_and(|checked| !matches!(checked.check, HealthCheck::Ttl(_)));
        if is_asked && registration.health == Health::Failing {
            // Only the check decides whether the instance fails. Who sends heartbeats says it with them.
            registration.health = Health::Passing;
        }
        Ok(LocalInstance {
            service,
            id,
            registration,
            check_schedule: checked,
            heartbeat: None,
            drain_state: None,
            source,
            consul_instance: None,
        })
    }
}

/// What was given, if it is not empty.
fn non_empty_text(text: Option<ScalarText>) -> Option<String> {
    text.map(|text| text.to_string()).filter(|text| !text.is_empty())
}

/// The name in the path. It is an error if the body has another one.
fn ensure_body_matches_path(path: Label, body: Option<Label>, what: &str) -> Result<Label, DefinitionError> {
    match body {
        Some(body) if body != path => Err(DefinitionError::new(
            format!("the path has the {what} {path}, and the body {body}"),
            "give the same one, or leave it out of the body",
        )),
        _ => Ok(path),
    }
}

impl TagsInput {
    fn into_map(self) -> Result<BTreeMap<String, String>, DefinitionError> {
        let pairs: Vec<_> = match self {
            Self::Object(tags) => tags.into_iter().map(|(key, value)| (key, value.to_string())).collect(),
            Self::List(tags) => {
                let tags = tags.into_iter().filter(|tag| !tag.trim().is_empty());
                let pair = |tag: String| {
                    let (key, value) = tag.split_once('=').ok_or_else(|| {
                        DefinitionError::new(
                            format!("the tag {tag:?} is not KEY=VALUE"),
                            "give it as version=2",
                        )
                    })?;
                    Ok((key.to_owned(), value.trim().to_owned()))
                };
                tags.map(pair).collect::<Result<_, DefinitionError>>()?
            }
        };
        let mut all = BTreeMap::new();
        for (key, value) in pairs {
            if let Some(other) = all.insert(key.trim().to_owned(), value) {
                let key = key.trim();
                let fact = format!("the tag {key:?} is there twice, once as {other:?}");
                return Err(DefinitionError::new(fact, "give one of them: a tag has one value"));
            }
        }
        Ok(all)
    }
}

impl LocalInstance {
    /// Whether an operator took it out of service.
    pub(crate) fn is_in_maintenance(&self) -> bool {
        self.registration.health == Health::Maintenance
    }

    pub(crate) fn set_maintenance(&mut self, is_on: bool) {
        if self.is_in_maintenance() != is_on {
            self.registration.health = if is_on { Health::Maintenance } else { Health::Passing };
        }
    }

    /// For how long a heartbeat is valid, if the check is `ttl:`.
    pub(super) fn ttl(&self) -> Option<Duration> {
        if let HealthCheck::Ttl(ttl) = self.check_schedule.as_ref()?.check { Some(ttl) } else { None }
    }

    /// The instance as the agent's file has it.
    pub(crate) fn to_config_json(&self) -> Value {
        let Registration { address, port, tags, weight, zone, health, .. } = &self.registration;
        let address = address.map_or_else(|| format!(":{port}"), |ip| SocketAddr::new(ip, *port).to_string());
        let mut shown = json!({
            "name": self.service.as_str(), "id": self.id.as_str(), "address": address, "tags": tags, "weight": weight,
            "zone": zone, "health": health,
        });
        if let Some(CheckSchedule { check, interval: every, timeout: limit, remove_after }) =
            &self.check_schedule
        {
            shown["check"] = json!(check.to_string());
            shown["every"] = json!(humantime::format_duration(*every).to_string());
            shown["timeout"] = json!(humantime::format_duration(*limit).to_string());
            if let Some(span) = remove_after {
                shown["remove_after"] = json!(humantime::format_duration(*span).to_string());
            }
        }
        shown
    }
}

/// The instances in the agent's file. The error has the place of the wrong table, from 0.
pub(crate) fn parse_service_tables(tables: &Value) -> Result<Vec<LocalInstance>, (usize, DefinitionError)> {
    let tables = tables.as_array().map_or_else(|| std::slice::from_ref(tables), Vec::as_slice);
    let mut all: Vec<LocalInstance> = Vec::new();
    for (place, table) in tables.iter().enumerate() {
        let name = ["name", "service"].iter().find_map(|key| table.get(key)?.as_str());
        let name = name.map_or_else(String::new, |name| format!(" ({name})"));
        let wrong = |DefinitionError { message: fact, fix }| {
            (place, DefinitionError::new(format!("[[service]] number {}{name}: {fact}", place + 1), fix))
        };
        if !table.is_object() {
            return Err((place, DefinitionError::new("services are tables", "begin each with [[service]]")));
        }
        let own = ServiceDefinition::from_config_table(table)
            .and_then(|wanted| wanted.into_instance(None, RegistrationSource::File))
            .map_err(wrong)?;
        if all.iter().any(|other| (&other.service, &other.id) == (&own.service, &own.id)) {
            let fact = format!("the ID {} is there twice", own.id);
            return Err(wrong(DefinitionError::new(fact, "give each instance its own `id`")));
        }
        all.push(own);
    }
    Ok(all)
}

/// Why these are not the fields of an instance. `error` is what the parser says of them.
fn explain_deserialize_error(fields: &Value, error: &serde_json::Error) -> DefinitionError {
    let Value::Object(all) = fields else {
        return DefinitionError::new(
            "an instance is an object, and this is something else",
            EXPECTED_OBJECT_HINT,
        );
    };
    let is_wrong = |(key, value): &(&String, &Value)| {
        ServiceDefinition::deserialize(&json!({ key.as_str(): value })).is_err()
    };
    let Some((key, value)) = all.iter().find(is_wrong) else {
        return DefinitionError::new(error.to_string(), "give each field once");
    };
    let known = if key == "service" { "name" } else { key };
    if let Some((_, accepts)) = FIELD_HINTS.iter().find(|(field, _)| *field == known) {
        return DefinitionError::new(format!("{key} can't be {value}"), format!("give {accepts}"));
    }
    let names = FIELD_HINTS.map(|(field, _)| field);
    let likeness = |name: &&str| strsim::jaro_winkler(name, key);
    let nearest = names.into_iter().max_by(|a, b| likeness(a).total_cmp(&likeness(b))).unwrap_or_default();
    let fix = format!("did you mean {nearest}? The fields are {}", names.join(", "));
    DefinitionError::new(format!("{key:?} is an unknown field"), fix)
}

/// What to do about something that is no instance.
const EXPECTED_OBJECT_HINT: &str =
    "give its fields, as {\"address\": \":8080\", \"check\": \"http://:8080/health\"}";

fn parse_check_schedule(
    check: Option<&str>,
    [every, limit, remove_after]: [Option<String>; 3],
) -> Result<Option<CheckSchedule>, DefinitionError> {
    let span = |text: &str, what: &str| {
        let span = humantime::parse_duration(text).ok().filter(|span| CHECK_DURATION_RANGE.contains(span));
        span.ok_or_else(|| {
            DefinitionError::new(format!("{text:?} can't be {what}"), "give 100ms to 24h, with the unit")
        })
    };
    let check = check.filter(|check| !check.trim().is_empty()).map(HealthCheck::parse).transpose()?;
    let Some(check) = check else {
        let without = |what| {
            DefinitionError::new(
                format!("{what} is a setting of a check, and there is none"),
                "give `check`, too",
            )
        };
        return match (every, limit, remove_after) {
            (Some(_), ..) => Err(without("`every`")),
            (_, Some(_), _) => Err(without("`timeout`")),
            (.., Some(_)) => Err(without("`remove_after`")),
            (None, None, None) => Ok(None),
        };
    };
    let every =
        every.map_or(Ok(DEFAULT_CHECK_INTERVAL), |text| span(&text, "the time between two checks"))?;
    let limit = limit
        .map_or(Ok(every.min(DEFAULT_CHECK_TIMEOUT)), |text| span(&text, "the time limit of a check"))?;
    let remove_after =
        remove_after.map(|text| span(&text, "the time that an instance may fail")).transpose()?;
    Ok(Some(CheckSchedule { check, interval: every, timeout: limit, remove_after }))
}

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;

    use super::*;

    fn read(table: Value) -> Result<LocalInstance, DefinitionError> {
        parse_service_tables(&json!([table])).map(|mut all| all.remove(0)).map_err(|(_, wrong)| wrong)
    }

    #[test]
    fn an_instance_is_read_as_people_write_it() {
        let own = read(
            json!({"name": "Web", "address": ":8080", "tags": ["version=2", ""], "check": "http://:8080/health"}),
        );
        let own = own.expect("it is an instance");
        assert_eq!((own.service.as_str(), own.id.as_str()), ("web", "8080"));
        assert_eq!((own.registration.address, own.registration.port), (None, 8080));
        assert_eq!(own.registration.tags.get("version").map(String::as_str), Some("2"));
        assert_eq!(own.check_schedule.expect("a check").interval, DEFAULT_CHECK_INTERVAL);
        for address in [json!("10.0.0.7:80"), json!("10.0.0.7")] {
            let own =
                read(json!({"name": "web", "id": 7, "address": address, "port": 80})).expect("an instance");
            assert_eq!((own.id.as_str(), own.registration.address), ("7", Some([10, 0, 0, 7].into())));
        }
        assert_eq!(read(json!({"name": "web", "address": 8080})).expect("a port").registration.port, 8080);
    }

    #[test]
    fn what_is_wrong_is_said() {
        for (table, why) in [
            (json!({"address": ":1"}), "has no name"),
            (json!({"name": "web"}), "port is missing"),
            (json!({"name": "web", "address": ":1", "port": 2}), "two ports"),
            (json!({"name": "web", "address": "no-such-host.invalid:1"}), "not found"),
            (json!({"name": "web", "address": "http://a:1/"}), "no scheme: give a:1"),
            (json!({"name": "web", "address": "10.0.0.7:70000"}), "\"70000\" is no port"),
            (json!({"name": "web", "address": ":99999"}), "\"99999\" is no port"),
            (json!({"name": "web", "address": ":0"}), "\"0\" is no port"),
            (json!({"name": "web", "address": "10.0.0.7:0"}), "\"0\" is no port"),
            (json!({"name": "web", "address": "10.0.0"}), "is no host"),
            (json!({"name": "web", "address": "a b:1"}), "is no host"),
            (json!({"name": "web", "address": "[::1]"}), "has no port"),
            (json!({"name": "web", "address": "::1:8080"}), "has no port: give [::1]:8080"),
            (json!({"name": "web", "address": "fd00::7:18080"}), "give [fd00::7]:18080"),
            (json!({"name": "web", "port": 1, "tags": ["a=b", "a=c"]}), "there twice"),
            (json!({"name": "web", "port": 1, "tags": "a=b"}), "give tags as"),
            (json!({"name": "web", "port": 1, "every": "5s"}), "there is none"),
            (json!({"name": "web", "port": 1, "tag": []}), "unknown field: did you mean tags?"),
            (json!({"name": "web", "port": 1, "chek": "tcp://:1"}), "did you mean check?"),
            (json!({"name": "web", "port": 1, "weight": "a"}), "weight can't be \"a\": give a number from 1"),
            (json!({"service": [], "port": 1}), "service can't be []: give 1 to 63"),
            (json!({"name": "web", "service": "web", "port": 1}), "give each field once"),
            (json!(5), "begin each with [[service]]"),
            (json!({"name": "web", "port": 1, "tags": ["a"]}), "not KEY=VALUE"),
            (json!({"name": "web", "port": 1, "check": "tcp://:1", "every": 5}), "with the unit"),
            (json!({"name": "a_b", "port": 1}), "can't have '_'"),
        ] {
            let error = read(table.clone()).expect_err("it is wrong").to_string();
            assert!(error.contains(why), "{table}: {error}");
        }
        let twice = json!([{"name": "web", "port": 1}, {"name": "web", "port": 1}]);
        let (place, wrong) = parse_service_tables(&twice).expect_err("it is there twice");
        assert_eq!(place, 1);
        assert!(wrong.message.contains("[[service]] number 2 (web): the ID 1 is there twice"), "{wrong}");
        let command = ServiceDefinition {
            check: Some("cmd:true".to_owned()),
            port: Some(ScalarText::Integer(1)),
            name: Some(ScalarText::Plain("a".to_owned())),
            ..ServiceDefinition::default()
        };
        assert!(
            command
                .into_instance(None, RegistrationSource::Api)
                .expect_err("a command")
                .message
                .contains("own file")
        );
    }

    #[test]
    fn a_body_is_an_object() {
        for (text, why) in [
            ("[]", "an instance is an object"),
            ("\"web\"", "an instance is an object"),
            ("{\"port\": }", "is no JSON"),
            ("{\"port\": 1, \"port\": 2}", "duplicate field"),
        ] {
            let wrong = ServiceDefinition::from_json(text).expect_err("it is wrong");
            assert!(wrong.message.contains(why), "{text}: {wrong}");
        }
        let shown =
            r#"{"service": "web", "id": "1", "address": "::1", "port": 80, "live": true, "node": "a"}"#;
        let own = ServiceDefinition::from_json(shown)
            .and_then(|wanted| wanted.into_instance(None, RegistrationSource::Api))
            .expect("an instance");
        assert_eq!(
            own.registration.address,
            Some(Ipv6Addr::LOCALHOST.into()),
            "what is shown can be sent back"
        );
    }
}
