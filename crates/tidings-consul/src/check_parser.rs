//! Parses and validates the definition of a health check.
//!
//! Script checks are accepted only from local files, because anyone who can reach the API could use them to
//! run commands. Other unsupported options are rejected by name if ignoring them would lose a check.

use std::time::Duration;

use crate::error::RequestError;
use crate::health_check::{Check, CheckKind, CheckTls, GrpcTarget, HttpCheckRequest, Status};
use crate::json_fields::JsonFields;
use crate::unknown_fields;
use crate::warnings::Warnings;

/// The shortest allowed check interval or TTL. Shorter values are raised to it.
const MIN_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout of a check whose definition has no `Timeout`.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// The shortest allowed `DeregisterCriticalServiceAfter`. Shorter values are raised to it.
const MIN_DEREGISTER_AFTER: Duration = Duration::from_secs(60);
/// The timeout of a script check whose definition has no `Timeout`.
const DEFAULT_SCRIPT_TIMEOUT: Duration = Duration::from_secs(30);

const SCRIPT_FIELDS: [&str; 4] = ["Script", "Args", "ScriptArgs", "DockerContainerID"];
const ALIAS_FIELDS: [&str; 2] = ["AliasService", "AliasNode"];
/// The fields that name what a check probes. If a definition has several, Consul runs only the first.
const TARGET_FIELDS: [&str; 7] = ["HTTP", "TCP", "UDP", "GRPC", "OSService", "Args", "H2PING"];
const USE_A_SUPPORTED_KIND: &str = "use a TTL, HTTP, TCP or GRPC check";
/// The options that apply to only some kinds of check, or have no effect here. They need no warning.
const IRRELEVANT_FIELDS: [&str; 12] = [
    "body",
    "disableredirects",
    "grpcusetls",
    "h2pingusetls",
    "header",
    "method",
    "serviceid",
    "shell",
    "tcpusetls",
    "tlsservername",
    "tlsskipverify",
    "token",
];
/// The names that may stand for a port in a check's target, as in `localhost:ssh`. They are those of IANA.
const PORT_NAMES: [(&str, u16); 20] = [
    ("amqp", 5672),
    ("domain", 53),
    ("ftp", 21),
    ("http", 80),
    ("http-alt", 8080),
    ("https", 443),
    ("imap", 143),
    ("imaps", 993),
    ("ldap", 389),
    ("ldaps", 636),
    ("mysql", 3306),
    ("nfs", 2049),
    ("pop3", 110),
    ("pop3s", 995),
    ("postgresql", 5432),
    ("redis", 6379),
    ("smtp", 25),
    ("ssh", 22),
    ("submission", 587),
    ("telnet", 23),
];

/// Whether a definition may have script checks, which depends on where it comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ScriptPolicy {
    RefuseInRequest,
    RefuseInFile,
    Allow,
}

/// Validates the body of `PUT /v1/agent/check/register`, and returns a warning for each part that is ignored.
///
/// # Errors
/// Returns a 400 error if the body is malformed, or defines an invalid or unsupported check.
pub fn validate_check(body: &[u8]) -> Result<Vec<String>, RequestError> {
    let mut warnings = Warnings::default();
    let fields = JsonFields::from_body(body)?;
    if !["checkid", "id", "name"].iter().any(|name| fields.has_non_empty_field(name)) {
        warnings.push("the check has neither a name nor an ID, so it is named after its service");
    }
    parse_check(fields, "", "", ScriptPolicy::RefuseInRequest, &mut warnings)?;
    Ok(warnings.into_vec())
}

/// Parses a check definition. A definition without an ID gets `default_id`.
pub(crate) fn parse_check(
    mut fields: JsonFields,
    default_id: &str,
    service_name: &str,
    scripts: ScriptPolicy,
    warnings: &mut Warnings,
) -> Result<Check, RequestError> {
    reject_scripts_and_aliases(&fields, scripts)?;
    let notes = warnings.or_default(fields.take_string("notes"));
    let mut failures_before_warning = warnings.or_default(fields.take_positive("failuresbeforewarning"));
    let max_output_bytes = warnings.or_default(fields.take_positive("outputmaxsize"));
    let kind = take_kind(&mut fields, warnings)?;
    let name = fields.take_string("name")?;
    let id = fields.take_first_non_empty_string(&["checkid", "id"])?;
    let successes_before_passing = fields.take_positive("successbeforepassing")?.unwrap_or(1);
    let failures_before_critical = fields.take_positive("failuresbeforecritical")?.unwrap_or(1);
    if failures_before_warning.take_if(|failures| *failures > failures_before_critical).is_some() {
        warnings.push("ignoring FailuresBeforeWarning, because it exceeds FailuresBeforeCritical");
    }
    let deregister_after = fields.take_duration("deregistercriticalserviceafter", warnings)?;
    let default_timeout =
        if matches!(kind, CheckKind::Script(_)) { DEFAULT_SCRIPT_TIMEOUT } else { DEFAULT_TIMEOUT };
    let check = Check {
        id: if id.is_empty() { default_id.to_owned() } else { id },
        name: if name.is_empty() { format!("Service '{service_name}' check") } else { name },
        notes,
        interval: take_interval_or_ttl(&mut fields, &kind, warnings)?.max(MIN_INTERVAL),
        kind,
        timeout: fields.take_duration("timeout", warnings)?.unwrap_or(default_timeout),
        remove_after: deregister_after.map(|delay| delay.max(MIN_DEREGISTER_AFTER)),
        successes_before_passing,
        failures_before_warning,
        failures_before_critical,
        max_output_bytes,
        status: take_initial_status(&mut fields)?,
        output: String::new(),
        last_heartbeat_at: None,
    };
    fields.discard(&IRRELEVANT_FIELDS);
    unknown_fields::ignore_or_reject(fields, &[], warnings)?;
    Ok(check)
}

/// Returns why this agent cannot run the kind of check that `fields` define, if it cannot.
pub(crate) fn unsupported_reason(fields: &JsonFields, scripts: ScriptPolicy) -> Option<String> {
    let target = TARGET_FIELDS.into_iter().find(|name| fields.has_non_empty_field(&name.to_lowercase()));
    let unknown_target = target.filter(|name| !["HTTP", "TCP", "GRPC", "Args"].contains(name));
    let error = reject_scripts_and_aliases(fields, scripts).err().or(unknown_target.map(unsupported_kind))?;
    Some(error.reason().trim_start_matches("Invalid check: ").to_owned())
}

fn invalid_check(reason: &str) -> RequestError {
    RequestError::bad_request(format!("Invalid check: {reason}"))
}

fn unsupported_kind(field: &str) -> RequestError {
    invalid_check(&format!("Tidings does not support {field}: {USE_A_SUPPORTED_KIND}"))
}

fn reject_scripts_and_aliases(fields: &JsonFields, scripts: ScriptPolicy) -> Result<(), RequestError> {
    let is_set = |name: &&str| fields.has_non_empty_field(&name.to_lowercase());
    if let Some(name) = ALIAS_FIELDS.into_iter().find(is_set) {
        return Err(unsupported_kind(name));
    }
    for name in SCRIPT_FIELDS.into_iter().filter(is_set) {
        return Err(match (scripts, name) {
            (ScriptPolicy::RefuseInRequest, _) => invalid_check(&format!(
                "scripts are disabled on this agent's Consul API, because anyone who can reach it could \
                 run any command: remove {name} and {USE_A_SUPPORTED_KIND}, or define the check in a file \
                 in consul_config_dir"
            )),
            (ScriptPolicy::Allow, "Args") => continue,
            (ScriptPolicy::RefuseInFile, "Args") => invalid_check(
                "scripts are disabled on this agent: to run them, set `consul_local_script_checks` to on \
                 in the agent's own configuration",
            ),
            (_, "DockerContainerID") => unsupported_kind("container checks"),
            _ => invalid_check(&format!("{name} is obsolete: list the program and its arguments in `args`")),
        });
    }
    Ok(())
}

/// Parses the check's target, with the options that apply to that kind of check.
fn take_kind(fields: &mut JsonFields, warnings: &mut Warnings) -> Result<CheckKind, RequestError> {
    let targets: Vec<_> =
        TARGET_FIELDS.into_iter().filter(|name| fields.has_non_empty_field(&name.to_lowercase())).collect();
    let Some((&target_field, ignored_fields)) = targets.split_first() else { return Ok(CheckKind::Ttl) };
    for name in ignored_fields {
        fields.discard(&[&name.to_lowercase()]);
        warnings.push(format!(
            "ignoring {name} in a check that also has {target_field}, as Consul does: to run both, define \
             two separate checks"
        ));
    }
    match target_field {
        "HTTP" => take_http_request(fields, warnings).map(CheckKind::Http),
        "TCP" => {
            let tls = take_optional_tls(fields, "tcpusetls", warnings);
            let address = parse_host_port(&fields.take_string("tcp")?).ok_or_else(|| {
                invalid_check("the TCP field must have the form HOST:PORT, with the port as a number")
            })?;
            Ok(CheckKind::Tcp { address, tls })
        }
        "GRPC" => {
            let tls = take_optional_tls(fields, "grpcusetls", warnings);
            Ok(CheckKind::Grpc { target: parse_grpc_target(fields.take_string("grpc")?.trim())?, tls })
        }
        "Args" => fields.take_string_list("args").map(CheckKind::Script),
        _ => Err(unsupported_kind(target_field)),
    }
}

fn take_optional_tls(
    fields: &mut JsonFields,
    enabling_field: &str,
    warnings: &mut Warnings,
) -> Option<CheckTls> {
    warnings.or_default(fields.take_bool(enabling_field)).then(|| CheckTls {
        skip_verify: warnings.or_default(fields.take_bool("tlsskipverify")),
        server_name: warnings.or_default(fields.take_optional_string("tlsservername")),
    })
}

fn take_interval_or_ttl(
    fields: &mut JsonFields,
    kind: &CheckKind,
    warnings: &mut Warnings,
) -> Result<Duration, RequestError> {
    let ttl = fields.take_duration("ttl", warnings)?;
    let interval = fields.take_duration("interval", warnings)?;
    if *kind == CheckKind::Ttl {
        ttl.ok_or_else(|| invalid_check("TTL must be > 0 for TTL checks: set TTL, HTTP, TCP or GRPC"))
    } else if ttl.is_some() && interval.is_some() {
        Err(invalid_check("Interval and TTL cannot both be specified"))
    } else {
        interval.ok_or_else(|| {
            invalid_check("Interval must be > 0 for Script, HTTP, H2PING, TCP, UDP or OSService checks")
        })
    }
}

fn take_initial_status(fields: &mut JsonFields) -> Result<Status, RequestError> {
    let Some(name) = fields.take_optional_string("status")? else { return Ok(Status::Critical) };
    Status::from_name(&name)
        .ok_or_else(|| RequestError::bad_request("Status for checks must 'passing', 'warning', 'critical'"))
}

fn take_http_request(
    fields: &mut JsonFields,
    warnings: &mut Warnings,
) -> Result<HttpCheckRequest, RequestError> {
    let disable_redirects = warnings.or_default(fields.take_bool("disableredirects"));
    let server_name = warnings.or_default(fields.take_optional_string("tlsservername"));
    let url = fields.take_string("http")?;
    let lowercase_url = url.to_ascii_lowercase();
    if !lowercase_url.starts_with("http://") && !lowercase_url.starts_with("https://") {
        return Err(invalid_check("the HTTP field must be a URL that starts with http:// or https://"));
    }
    Ok(HttpCheckRequest {
        url,
        method: fields.take_optional_string("method")?.unwrap_or_else(|| "GET".to_owned()),
        headers: fields.take_string_multimap("header")?,
        body: fields.take_string("body")?,
        tls: CheckTls { skip_verify: fields.take_bool("tlsskipverify")?, server_name },
        disable_redirects,
    })
}

fn parse_grpc_target(text: &str) -> Result<GrpcTarget, RequestError> {
    let (address, service) = text.split_once('/').unwrap_or((text, ""));
    let address = parse_host_port(address)
        .ok_or_else(|| invalid_check("the GRPC field must have the form HOST:PORT or HOST:PORT/SERVICE"))?;
    Ok(GrpcTarget { address, service: service.to_owned() })
}

/// Validates a `HOST:PORT` with a non-zero port. As in Go, an empty host means localhost.
fn parse_host_port(text: &str) -> Option<String> {
    let (host, port) = text.trim().rsplit_once(':')?;
    let named_port = || Some(PORT_NAMES.iter().find(|(name, _)| name.eq_ignore_ascii_case(port))?.1);
    let port = port.parse::<u16>().ok().filter(|port| *port != 0).or_else(named_port)?;
    let host = if host.is_empty() { "localhost" } else { host };
    Some(format!("{host}:{port}"))
}
