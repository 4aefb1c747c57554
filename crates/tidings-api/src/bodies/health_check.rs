//! The JSON bodies that report the most recent health check of a service instance, and the wording of its
//! messages.
//!
//! Check results are not gossiped, so the agent fetches them from the instance's node on request.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Serialize};

use crate::bodies::InstanceBody;

/// The result of the most recent health check of a service instance.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "CheckBody")]
pub struct HealthCheckResultBody {
    /// The outcome of asking the instance's node for the result: `answered`; `none` if the instance has no
    /// check; `silent` if the node did not reply; or `older` if the node does not support the request,
    /// because it runs another program than the agent.
    pub state: String,
    /// When the check last ran. Absent before the first check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<String>,
    /// Whether the check passed. Absent if the check was inconclusive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub passed: Option<bool>,
    /// How long the health check took, in milliseconds. Absent for TTL checks, where the application reports
    /// its own health.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub took_ms: Option<u64>,
    /// The number of consecutive failed checks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failures: Option<u32>,
    /// The instance's response, or the reason why the check could not run, limited to 2 KiB. Absent if the
    /// check passed, or if it runs a command on another node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<String>,
    /// The definition of the check as it was registered, without a command's arguments or a URL's password and
    /// query string.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub what: Option<String>,
    /// The interval between health checks in milliseconds. For a TTL check, this is the longest time allowed
    /// between two reports from the application.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub every_ms: Option<u64>,
}

/// A service instance, with the result of its most recent health check if the request asked for it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct InstanceWithHealthCheck {
    #[serde(flatten)]
    pub instance: InstanceBody,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<HealthCheckResultBody>,
}

impl JsonSchema for InstanceWithHealthCheck {
    fn schema_name() -> Cow<'static, str> {
        "InstanceWithCheck".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let mut schema = InstanceBody::json_schema(generator);
        let check_schema = generator.subschema_for::<HealthCheckResultBody>();
        if let Some(properties) = schema.get_mut("properties").and_then(serde_json::Value::as_object_mut) {
            // Here `check` is the result, whereas in a plain `InstanceBody` it is the check's definition.
            properties.insert("check".to_owned(), check_schema.to_value());
        }
        schema
    }
}

impl HealthCheckResultBody {
    /// Creates a result in which only `state` is set.
    pub fn with_state(state: &str) -> Self {
        Self { state: state.to_owned(), ..Self::default() }
    }
}

/// Replacements for the start of a health check's failure message, as `(internal prefix, text shown to
/// users)`. Messages are reworded only for display, because the internal text is gossiped, saved and
/// compared, and so must not change.
const CHECK_MESSAGE_PREFIX_REWRITES: &[(&str, &str)] = &[
    ("it takes no connection", "the health check cannot connect"),
    ("it was not checked yet", "the health check has not run yet"),
    ("it answers with status", "the health check returned status"),
    ("its check was lost in a restart", "the health check was lost when the agent restarted"),
    ("no result within", "the check timed out after"),
    ("it was not registered again within", "no heartbeat arrived within the TTL of"),
    ("reported as failing", "the last heartbeat reported a failure"),
    ("the host of its check is not found", "cannot resolve the check's host name"),
    ("its check is not a valid HTTP request", "the check is not a valid HTTP request"),
    ("it redirects to", "the request was redirected to"),
    ("it redirects more than", "the request was redirected more than"),
    ("its TLS handshake fails", "the TLS handshake failed"),
    ("its answer is not HTTP", "the response is not valid HTTP"),
    ("its certificate can't be verified", "cannot verify the TLS certificate"),
    ("its command can't be run", "cannot run the check command"),
    ("its command ended with exit status:", "the check command exited with status"),
    ("its command ended with", "the check command ended with"),
    ("its command was lost", "cannot get the check command's exit status"),
    ("the agent stood still during the check", "the agent was paused during the check"),
    ("the machine has lost the address of its node", "this machine no longer has the node's IP address"),
    ("the agent was restarted without Consul's API", "the agent was restarted with its Consul API disabled"),
];

/// Rewords the message of a failed health check for display. Other text is returned unchanged.
pub fn reword_check_message(message: &str) -> String {
    let http_failure = message
        .strip_prefix("it answers with status ")
        .and_then(|rest| rest.strip_suffix(')')?.split_once(" ("));
    if let Some((status, url)) = http_failure {
        return format!("GET {url} returned {status}");
    }
    for (original, wording) in CHECK_MESSAGE_PREFIX_REWRITES {
        if let Some(rest) = message.strip_prefix(*original) {
            return format!("{wording}{rest}");
        }
    }
    message.to_owned()
}
