//! Parses and validates the definition of a health check.
//!
//! Script and Docker checks are rejected, because anyone who can reach the API could use them to run
//! commands. Other unsupported options are rejected by name if ignoring them could change a result.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::check_options::{CheckOptions, GrpcTarget};
use crate::error::RequestError;
use crate::health_check::{Check, CheckKind, HttpCheckRequest, Status};
use crate::json_fields::JsonFields;
use crate::unknown_fields;

/// The shortest allowed check interval or TTL. Shorter values are raised to it.
const MIN_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout of a check whose definition has no `Timeout`.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// The shortest allowed `DeregisterCriticalServiceAfter`. Shorter values are raised to it.
const MIN_DEREGISTER_AFTER: Duration = Duration::from_secs(60);

const SCRIPT_FIELDS: [&str; 4] = ["Script", "Args", "ScriptArgs", "DockerContainerID"];
const UNSUPPORTED_KIND_FIELDS: [&str; 5] = ["AliasService", "AliasNode", "H2PING", "UDP", "OSService"];
const USE_A_SUPPORTED_KIND: &str = "use a TTL, HTTP, TCP or GRPC check";
/// The options that apply to only some kinds of check. The other kinds ignore them.
const KIND_SPECIFIC_FIELDS: [&str; 8] = [
    "body",
    "disableredirects",
    "grpcusetls",
    "header",
    "method",
    "tcpusetls",
    "tlsservername",
    "tlsskipverify",
];
/// The optional fields that affect the result of any kind of check.
const COMMON_RESULT_FIELDS: [&str; 6] = [
    "deregistercriticalserviceafter",
    "failuresbeforecritical",
    "failuresbeforewarning",
    "status",
    "successbeforepassing",
    "timeout",
];

/// Validates the body of `PUT /v1/agent/check/register`, and returns the ID of the check that it defines.
///
/// # Errors
/// Returns a 400 error if the body is malformed, has neither a `Name` nor an ID, or defines an invalid or
/// unsupported check.
pub fn parse_check_id(body: &[u8]) -> Result<String, RequestError> {
    let fields = JsonFields::from_body(body)?;
    let name = fields.clone().take_string("name")?;
    let (check, _) = parse_check(fields, &name, "")?;
    if check.id.is_empty() {
        return Err(RequestError::bad_request("Missing check name"));
    }
    Ok(check.id)
}

/// Parses a check definition. A definition without an ID gets `default_id`.
pub(crate) fn parse_check(
    mut fields: JsonFields,
    default_id: &str,
    service_name: &str,
) -> Result<(Check, CheckOptions), RequestError> {
    reject_unsupported_kinds(&fields)?;
    let mut options = CheckOptions {
        notes: fields.take_string("notes")?,
        failures_before_warning: fields.take_positive("failuresbeforewarning")?,
        max_output_bytes: fields.take_positive("outputmaxsize")?,
        ..CheckOptions::default()
    };
    let kind = take_kind(&mut fields, &mut options)?;
    let name = fields.take_string("name")?;
    let id = fields.take_first_non_empty_string(&["checkid", "id"])?;
    let successes_before_passing = fields.take_positive("successbeforepassing")?.unwrap_or(1);
    let failures_before_critical = fields.take_positive("failuresbeforecritical")?.unwrap_or(1);
    if options.failures_before_warning.is_some_and(|failures| failures > failures_before_critical) {
        return Err(invalid_check("FailuresBeforeWarning must not exceed FailuresBeforeCritical"));
    }
    let deregister_after = fields.take_duration("deregistercriticalserviceafter")?;
    let check = Check {
        id: if id.is_empty() { default_id.to_owned() } else { id },
        name: if name.is_empty() { format!("Service '{service_name}' check") } else { name },
        every: take_interval_or_ttl(&mut fields, &kind)?.max(MIN_INTERVAL),
        kind,
        limit: fields.take_duration("timeout")?.unwrap_or(DEFAULT_TIMEOUT),
        remove_after: deregister_after.map(|delay| delay.max(MIN_DEREGISTER_AFTER)),
        needed: (successes_before_passing, failures_before_critical),
        status: take_initial_status(&mut fields)?,
        output: String::new(),
        heard: None,
    };
    fields.discard(&KIND_SPECIFIC_FIELDS);
    unknown_fields::reject_significant(
        fields,
        &[KIND_SPECIFIC_FIELDS.as_slice(), &COMMON_RESULT_FIELDS].concat(),
    )?;
    Ok((check, options))
}

fn invalid_check(reason: &str) -> RequestError {
    RequestError::bad_request(format!("Invalid check: {reason}"))
}

fn reject_unsupported_kinds(fields: &JsonFields) -> Result<(), RequestError> {
    let is_set = |name: &&str| fields.has_non_empty_field(&name.to_lowercase());
    if let Some(name) = SCRIPT_FIELDS.into_iter().find(is_set) {
        return Err(invalid_check(&format!(
            "scripts are disabled on this agent, because anyone who can reach its Consul API could run \
             any command: remove {name}, and {USE_A_SUPPORTED_KIND}"
        )));
    }
    if let Some(name) = UNSUPPORTED_KIND_FIELDS.into_iter().find(is_set) {
        return Err(invalid_check(&format!("Tidings does not support {name}: {USE_A_SUPPORTED_KIND}")));
    }
    Ok(())
}

/// Parses the check's target, and fills in the options that apply to that kind of check.
fn take_kind(fields: &mut JsonFields, options: &mut CheckOptions) -> Result<CheckKind, RequestError> {
    let http = fields.take_optional_string("http")?;
    let tcp = fields.take_optional_string("tcp")?;
    let grpc = fields.take_optional_string("grpc")?;
    match (http, tcp, grpc) {
        (None, None, None) => Ok(CheckKind::Ttl),
        (Some(url), None, None) => {
            options.disable_redirects = fields.take_bool("disableredirects")?;
            options.tls_server_name = fields.take_optional_string("tlsservername")?;
            take_http_request(url, fields).map(CheckKind::Http)
        }
        (None, Some(target), None) => {
            take_tls_options(fields, "tcpusetls", options)?;
            parse_host_port(&target)
                .map(CheckKind::Tcp)
                .ok_or_else(|| invalid_check("the TCP field must have the form HOST:PORT"))
        }
        (None, None, Some(target)) => {
            take_tls_options(fields, "grpcusetls", options)?;
            let target = options.grpc.insert(parse_grpc_target(target.trim())?);
            Ok(CheckKind::Http(HttpCheckRequest {
                url: format!("grpc://{}/{}", target.address, target.service),
                method: "POST".to_owned(),
                headers: BTreeMap::new(),
                body: String::new(),
                is_any_certificate: options.tls_skip_verify,
            }))
        }
        _ => Err(invalid_check("set only one of HTTP, TCP and GRPC, or list several checks in Checks")),
    }
}

fn take_tls_options(
    fields: &mut JsonFields,
    enabling_field: &str,
    options: &mut CheckOptions,
) -> Result<(), RequestError> {
    options.use_tls = fields.take_bool(enabling_field)?;
    if options.use_tls {
        options.tls_skip_verify = fields.take_bool("tlsskipverify")?;
        options.tls_server_name = fields.take_optional_string("tlsservername")?;
    }
    Ok(())
}

fn take_interval_or_ttl(fields: &mut JsonFields, kind: &CheckKind) -> Result<Duration, RequestError> {
    let ttl = fields.take_duration("ttl")?;
    let interval = fields.take_duration("interval")?;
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

fn take_http_request(url: String, fields: &mut JsonFields) -> Result<HttpCheckRequest, RequestError> {
    let lowercase_url = url.to_ascii_lowercase();
    if !lowercase_url.starts_with("http://") && !lowercase_url.starts_with("https://") {
        return Err(invalid_check("the HTTP field must be a URL that starts with http:// or https://"));
    }
    Ok(HttpCheckRequest {
        url,
        method: fields.take_optional_string("method")?.unwrap_or_else(|| "GET".to_owned()),
        headers: fields.take_string_multimap("header")?,
        body: fields.take_string("body")?,
        is_any_certificate: fields.take_bool("tlsskipverify")?,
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
    port.parse::<u16>().ok().filter(|port| *port != 0)?;
    let host = if host.is_empty() { "localhost" } else { host };
    Some(format!("{host}:{port}"))
}
