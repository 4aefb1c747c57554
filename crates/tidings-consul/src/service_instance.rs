//! A service instance that a Consul client registered with this agent, together with its health checks.
//!
//! This module parses Consul's registration requests, and converts an instance to a Tidings `Registration`.
//! Consul-specific data is gossiped in the registration's `consul` field. On every node, `service_catalog.rs`
//! reads that field back.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tidings_services::{Health, Label, Registration};

use crate::check_parser::{ScriptPolicy, parse_check};
use crate::error::RequestError;
use crate::health_check::{Check, Status, truncate_output};
use crate::json_fields::JsonFields;
use crate::warnings::Warnings;
use crate::{name_conversion, unknown_fields};
use saved::SavedInstance;

pub(crate) mod definition_file;
mod inheritance;
mod parser;
mod saved;

/// A service instance's definition, exactly as a Consul client registered it. It is gossiped to all nodes in
/// the `consul` field of the instance's registration.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct ConsulService {
    #[serde(rename = "ID")]
    pub(crate) id: String,
    #[serde(rename = "Service")]
    pub(crate) name: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) tags: Vec<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) meta: BTreeMap<String, String>,
    /// The instance's IP address or host name. Empty if the instance uses its node's address.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) address: String,
    /// The instance's port, or 0 if it has none.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) port: u16,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) ports: Vec<ServicePort>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) socket_path: String,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) tagged_addresses: BTreeMap<String, TaggedAddress>,
    #[serde(default, skip_serializing_if = "Weights::is_default")]
    pub(crate) weights: Weights,
    /// This flag is only reported back, because nothing but the instance's own agent can change its tags.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) enable_tag_override: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) locality: Option<Locality>,
    /// The reason given for maintenance mode. It is ignored while the instance is not in maintenance.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) reason: String,
}

/// A named port of an instance that listens on several.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct ServicePort {
    pub(crate) name: String,
    pub(crate) port: u16,
    pub(crate) default: bool,
}

/// The cloud region and zone in which an instance runs.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct Locality {
    pub(crate) region: String,
    pub(crate) zone: String,
}

/// An additional address of an instance, for one network or protocol, for example `wan` or `grpc`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct TaggedAddress {
    pub(crate) address: String,
    #[serde(default)]
    pub(crate) port: u16,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Weights {
    pub(crate) passing: u16,
    pub(crate) warning: u16,
}

/// A service instance that a Consul client registered with this agent, with its checks and their latest
/// results.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "SavedInstance", into = "SavedInstance")]
pub struct Instance {
    pub(crate) service: ConsulService,
    checks: Vec<Check>,
    /// Why clients of the native Tidings API cannot use the instance even if its health checks pass, for
    /// example because it has no port. `None` if they can use it.
    unfit: Option<String>,
    /// The IDs of the checks that definition files give the instance. `None` unless a file defines it.
    file_check_ids: Option<Vec<String>>,
    sources: SourceFiles,
}

/// The names of the files that define an instance and its checks. Earlier releases did not save them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
struct SourceFiles {
    service: Option<String>,
    /// The file of each check, by check ID.
    checks: BTreeMap<String, String>,
}

/// The default text that explains an instance's maintenance mode when the user gave no reason. Consul clients
/// see it in the notes of the maintenance health check.
const DEFAULT_MAINTENANCE_REASON: &str =
    "Maintenance mode is enabled for this service, but no reason was provided. This is a default message.";

#[allow(clippy::trivially_copy_pass_by_ref)] // Serde passes a reference.
fn is_zero(port: &u16) -> bool {
    *port == 0
}

impl Weights {
    #[allow(clippy::trivially_copy_pass_by_ref)] // Serde passes a reference.
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl Default for Weights {
    fn default() -> Self {
        Self { passing: 1, warning: 1 }
    }
}

impl Instance {
    /// Parses the body of `PUT /v1/agent/service/register`. Also returns a warning for each part of `body` that is
    /// ignored.
    ///
    /// # Errors
    /// Returns a 400 error if the body is malformed, lacks a name, or has an invalid or misspelt field.
    /// Returns a 403 error if it asks for service mesh features.
    pub fn from_register_body(body: &[u8]) -> Result<(Self, Vec<String>), RequestError> {
        let mut warnings = Warnings::default();
        let instance = Self::parse(body, ScriptPolicy::RefuseInRequest, &mut warnings)?;
        Ok((instance, warnings.into_vec()))
    }

    fn parse(body: &[u8], scripts: ScriptPolicy, warnings: &mut Warnings) -> Result<Self, RequestError> {
        let mut fields = JsonFields::from_body(body)?;
        // If one of these is misspelt, clients would be sent to the wrong place.
        let mut missing_fields = vec!["address", "port"];
        missing_fields.retain(|name| !fields.has_non_empty_field(name));
        let service = parser::take_service(&mut fields, warnings)?;
        let mut check_definitions =
            Vec::from_iter(fields.take_object("check")?.filter(|check| !check.is_empty()));
        check_definitions.extend(fields.take_object_list("checks")?);
        unknown_fields::ignore_or_reject(fields, &missing_fields, warnings)?;
        let has_single_check = check_definitions.len() == 1;
        let mut instance = Self {
            service,
            checks: Vec::new(),
            unfit: None,
            file_check_ids: None,
            sources: SourceFiles::default(),
        };
        for (index, definition) in check_definitions.into_iter().enumerate() {
            let suffix = if has_single_check { String::new() } else { format!(":{}", index + 1) };
            let default_id = format!("service:{}{suffix}", instance.service.id);
            let check = parse_check(definition, &default_id, &instance.service.name, scripts, warnings)?;
            instance.upsert_check(check);
        }
        Ok(instance)
    }

    /// Adds a check, replacing any existing check with the same ID.
    fn upsert_check(&mut self, check: Check) {
        self.remove_check(&check.id);
        self.checks.push(check);
    }

    /// Adds the check defined in the body of `PUT /v1/agent/check/register`, and returns its ID. Use
    /// [`parse_check_service_id`] to find the instance that the body refers to.
    ///
    /// # Errors
    /// Returns a 400 error if the body is malformed, or defines an invalid or unsupported check.
    pub fn add_check(&mut self, body: &[u8]) -> Result<String, RequestError> {
        self.parse_and_add_check(body, ScriptPolicy::RefuseInRequest, &mut Warnings::default())
    }

    fn parse_and_add_check(
        &mut self,
        body: &[u8],
        scripts: ScriptPolicy,
        warnings: &mut Warnings,
    ) -> Result<String, RequestError> {
        let fields = JsonFields::from_body(body)?;
        let mut check = parse_check(fields, "", &self.service.name, scripts, warnings)?;
        if check.id.is_empty() {
            check.id.clone_from(&check.name);
        }
        let id = check.id.clone();
        check.inherit_result_from(self.find_check(&id));
        self.upsert_check(check);
        Ok(id)
    }

    /// Returns the TTL check that a heartbeat for `check_id` is meant for.
    ///
    /// Releases differ in how they number an instance's checks. A default ID such as `service:web:2` therefore
    /// stands for the instance's only TTL check, if the check with that ID is of another kind.
    #[must_use]
    pub fn heartbeat_target(&self, check_id: &str) -> Option<&Check> {
        let check = self.find_check(check_id).filter(|check| !check.is_unsupported())?;
        if check.is_ttl() {
            return Some(check);
        }
        let number = check_id.strip_prefix(&format!("service:{}:", self.service.id))?;
        let mut ttl_checks = self.checks.iter().filter(|check| check.is_ttl());
        ttl_checks.next().filter(|_| number.parse::<u16>().is_ok() && ttl_checks.next().is_none())
    }

    /// Removes the check with the given ID, if the instance has one.
    pub fn remove_check(&mut self, id: &str) {
        self.checks.retain(|check| check.id != id);
    }

    /// Returns the instance's Consul service ID, which is unique on its node.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.service.id
    }

    /// Returns the name of the instance's service, as it was registered.
    #[must_use]
    pub fn service_name(&self) -> &str {
        &self.service.name
    }

    /// Returns the instance's IP address or host name. The result is empty if the instance uses its node's
    /// address.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.service.address
    }

    /// Returns the instance's health checks.
    #[must_use]
    pub fn checks(&self) -> &[Check] {
        &self.checks
    }

    /// Returns the check with the given ID, if the instance has one.
    #[must_use]
    pub fn find_check(&self, check_id: &str) -> Option<&Check> {
        self.checks.iter().find(|check| check.id == check_id)
    }

    /// Records a result for the check `check_id`, received at `now_ms` (milliseconds since the Unix epoch).
    /// Returns whether the check's status changed, or `None` if there is no such check.
    pub fn record_check_result(
        &mut self,
        check_id: &str,
        status: Status,
        output: &str,
        now_ms: u64,
    ) -> Option<bool> {
        let check = self.checks.iter_mut().find(|check| check.id == check_id)?;
        if check.is_unsupported() {
            return Some(false);
        }
        let max_bytes = check.max_output_bytes.unwrap_or(usize::MAX);
        if output.len() > max_bytes {
            let kept = truncate_output(output, max_bytes);
            let output = format!("{kept} ... (captured {} of {} bytes)", kept.len(), output.len());
            return Some(check.record_result(status, &output, now_ms));
        }
        Some(check.record_result(status, output, now_ms))
    }

    /// Starts the TTL countdown at `now_ms` (milliseconds since the Unix epoch) for each newly registered TTL
    /// check that is not critical.
    pub fn start_ttls(&mut self, now_ms: u64) {
        for check in self.checks.iter_mut().filter(|check| check.has_active_ttl_countdown()) {
            check.last_heartbeat_at.get_or_insert(now_ms);
        }
    }

    /// Gives each TTL check that is not critical its full TTL again, counted from `now_ms` (milliseconds
    /// since the Unix epoch).
    pub fn renew_ttls(&mut self, now_ms: u64) {
        for check in self.checks.iter_mut().filter(|check| check.has_active_ttl_countdown()) {
            check.last_heartbeat_at = Some(now_ms);
        }
    }

    /// Updates the checks loaded from disk after the agent restarts at `now_ms`. A TTL check keeps its
    /// remaining time. Other checks are critical until they have run again.
    pub fn resume_after_restart(&mut self, now_ms: u64) {
        for check in &mut self.checks {
            check.resume_after_restart(now_ms);
        }
    }

    /// Sets the reason shown while the instance is in maintenance. This does not turn maintenance on: the
    /// `health` field of the Tidings registration controls that.
    pub fn set_maintenance_reason(&mut self, reason: &str) {
        reason.clone_into(&mut self.service.reason);
    }

    /// Returns the service name and the instance ID, converted to the DNS labels under which Tidings
    /// registers the instance.
    #[must_use]
    pub fn labels(&self) -> (Label, Label) {
        (Label::from_lossy(&self.service.name), name_conversion::service_id_to_label(&self.service.id))
    }

    /// Builds the Tidings registration for this instance.
    ///
    /// `address` is the caller's result of resolving the [host](Self::host): `Ok(None)` to use the node's
    /// address, or `Err` with the reason for a failed lookup. If the lookup failed or the instance has no
    /// port, [`Self::health`] reports it as failing from then on.
    pub fn build_registration(&mut self, address: Result<Option<IpAddr>, String>) -> Registration {
        // Tidings requires a port, so port 1 is a placeholder. The instance is marked as failing, so no
        // client is sent there.
        let mut registration = Registration::new(if self.service.port == 0 { 1 } else { self.service.port });
        self.unfit = (self.service.port == 0).then(|| "it has no port".to_owned());
        match address {
            Ok(address) => registration.address = address,
            Err(reason) => self.unfit = Some(reason),
        }
        registration.tags = name_conversion::to_tidings_tags(&self.service.tags);
        registration.weight = self.service.weights.passing.max(1);
        let zone = self.service.meta.get("zone");
        registration.zone =
            zone.filter(|zone| (1..=63).contains(&zone.len()) && !zone.contains(char::is_control)).cloned();
        registration
    }

    /// Returns the instance's health for Tidings clients, and the reason if it is failing.
    ///
    /// The instance fails if any check is critical, or if it has no usable address or port. A warning counts
    /// as passing.
    #[must_use]
    pub fn health(&self) -> (Health, Option<String>) {
        let critical_check = self.checks.iter().find(|check| check.status == Status::Critical);
        let reason = critical_check.map(|check| {
            let first_line = check.public_output().lines().map(str::trim).find(|line| !line.is_empty());
            first_line.map_or_else(|| format!("{} is critical", check.name), str::to_owned)
        });
        let reason = reason.or_else(|| self.unfit.clone());
        (if reason.is_some() { Health::Failing } else { Health::Passing }, reason)
    }

    /// Returns the `consul` field of the instance's registration: the service definition and the latest check
    /// results.
    #[must_use]
    pub fn consul_field_json(&self) -> Value {
        let mut field = serde_json::to_value(&self.service).unwrap_or_default();
        if !self.checks.is_empty() {
            field["Checks"] = self.checks.iter().map(gossiped_check).collect();
            // The types have a field of their own, because 0.1.5 reads them from there.
            field["CheckTypes"] = self.checks.iter().map(|check| check.kind.as_str()).collect();
        }
        field
    }
}

fn gossiped_check(check: &Check) -> Value {
    match check.notes.as_str() {
        "" => json!([check.id, check.name, check.status, check.public_output()]),
        notes => json!([check.id, check.name, check.status, check.public_output(), notes]),
    }
}

/// Returns the `ServiceID` in the body of `PUT /v1/agent/check/register`, which names the instance to check.
///
/// # Errors
/// Returns a 400 error if the body is malformed or has no `ServiceID`, because node-level checks are not
/// supported.
pub fn parse_check_service_id(body: &[u8]) -> Result<String, RequestError> {
    let id = JsonFields::from_body(body)?.take_string("serviceid")?;
    if id.is_empty() {
        return Err(RequestError::bad_request(
            "Invalid check: ServiceID is required, because Tidings supports only service checks, \
             not node checks",
        ));
    }
    Ok(id)
}

/// Returns the instance's maintenance reason, or a default text if none was given.
pub(crate) fn maintenance_reason(service: &ConsulService) -> &str {
    if service.reason.is_empty() { DEFAULT_MAINTENANCE_REASON } else { &service.reason }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KRATOS_REGISTER_BODY: &str = r#"{
        "ID": "user.rpc-1", "Name": "user.rpc", "Address": "10.0.0.7", "Port": 9000, "Tags": ["primary", "version=2"],
        "Meta": {"kind": "tour", "zone": "a"}, "TaggedAddresses": {"grpc": {"Address": "grpc://10.0.0.7:9000", "Port": 9000}},
        "Weights": {"Passing": 3, "Warning": 1},
        "Checks": [
            {"TCP": "10.0.0.7:9000", "Interval": "10s", "Timeout": "5s", "DeregisterCriticalServiceAfter": "5s"},
            {"CheckID": "service:user.rpc-1", "TTL": "20s", "Status": "passing"}
        ]
    }"#;

    fn parse_instance(body: &str) -> Instance {
        Instance::from_register_body(body.as_bytes()).expect("an instance").0
    }

    fn health_after_check_result(
        instance: &mut Instance,
        check_id: &str,
        status: Status,
    ) -> (Health, Option<String>) {
        instance.record_check_result(check_id, status, "\n it is late \n", 7).expect("a check");
        instance.health()
    }

    #[test]
    fn converts_a_consul_registration_to_a_tidings_registration() {
        let mut instance = parse_instance(KRATOS_REGISTER_BODY);
        let (service, id) = instance.labels();
        assert!("user-rpc" == service && id.starts_with("user-rpc-1-"), "{id}");
        let registration = instance.build_registration(Ok(Some([10, 0, 0, 7].into())));
        assert_eq!(
            (registration.port, registration.weight, registration.zone.as_deref()),
            (9000, 3, Some("a"))
        );
        assert_eq!(registration.tags.len(), 2);
        assert_eq!(
            instance.checks().iter().map(|check| check.id.as_str()).collect::<Vec<_>>(),
            ["service:user.rpc-1:1", "service:user.rpc-1"]
        );
        assert_eq!(
            instance.checks()[0].remove_after,
            Some(std::time::Duration::from_secs(60)),
            "a minute at least"
        );
    }

    #[test]
    fn only_a_critical_check_makes_an_instance_fail() {
        let mut instance = parse_instance(KRATOS_REGISTER_BODY);
        assert_eq!(
            instance.health(),
            (Health::Failing, Some("Service 'user.rpc' check is critical".to_owned()))
        );
        assert_eq!(
            health_after_check_result(&mut instance, "service:user.rpc-1:1", Status::Warning),
            (Health::Passing, None)
        );
        assert_eq!(
            health_after_check_result(&mut instance, "service:user.rpc-1", Status::Critical).1.as_deref(),
            Some("it is late")
        );
        assert_eq!(instance.record_check_result("other", Status::Passing, "", 7), None);
    }

    #[test]
    fn portless_instance_is_failing_only_in_the_native_api() {
        let mut instance = parse_instance(
            r#"{"name": "ssh", "check": {}, "connect": {"native": false, "sidecar_service": null}}"#,
        );
        assert_eq!(instance.build_registration(Ok(None)).port, 1);
        assert_eq!(instance.health(), (Health::Failing, Some("it has no port".to_owned())));
        assert_eq!(
            instance.consul_field_json(),
            json!({"ID": "ssh", "Service": "ssh"}),
            "Consul's clients see no check, and no port"
        );
    }

    #[test]
    fn reregistration_keeps_check_results_and_the_maintenance_reason() {
        let mut previous = parse_instance(KRATOS_REGISTER_BODY);
        previous.record_check_result("service:user.rpc-1:1", Status::Passing, "fine", 7);
        previous.set_maintenance_reason("upgrade");
        let mut merged = parse_instance(
            r#"{"Name": "user.rpc", "ID": "user.rpc-1", "Check": {"CheckID": "service:user.rpc-1:1", "TTL": "5s"}}"#,
        );
        let mut with_replaced_checks = merged.clone();
        merged.inherit_state_from(&previous, false);
        with_replaced_checks.inherit_state_from(&previous, true);
        assert_eq!((merged.checks().len(), with_replaced_checks.checks().len()), (2, 1));
        assert_eq!((merged.checks()[0].status, merged.service.reason.as_str()), (Status::Passing, "upgrade"));
        merged.build_registration(Ok(None)).check().expect("a registration");
        let text = serde_json::to_string(&merged).expect("text and numbers are JSON");
        assert_eq!(serde_json::from_str::<Instance>(&text).ok(), Some(merged), "it is saved as it is");
    }

    #[test]
    fn initial_status_applies_only_to_a_new_check() {
        for (initial_status, latest_status) in [("passing", Status::Critical), ("critical", Status::Passing)]
        {
            let check =
                json!({"CheckID": "c", "TCP": "127.0.0.1:9", "Interval": "30s", "Status": initial_status});
            let body = json!({"Name": "pay", "Check": check}).to_string();
            let mut previous = parse_instance(&body);
            assert_eq!(previous.checks()[0].status.as_str(), initial_status);
            previous.record_check_result("c", latest_status, "the result", 7);
            let mut reregistered = parse_instance(&body);
            reregistered.inherit_state_from(&previous, true);
            assert_eq!(reregistered, previous);
            reregistered.add_check(check.to_string().as_bytes()).expect("a check");
            assert_eq!(reregistered.checks()[0].status, latest_status);
        }
    }

    #[test]
    fn agent_restart_resumes_ttl_checks_and_reruns_other_checks() {
        let mut saved = parse_instance(KRATOS_REGISTER_BODY);
        saved.start_ttls(100_000);
        saved.record_check_result("service:user.rpc-1:1", Status::Passing, "connected", 100_000);
        let checks_after_restart_at = |now_ms| {
            let mut instance = saved.clone();
            instance.resume_after_restart(now_ms);
            instance.checks
        };
        let before_expiry = checks_after_restart_at(115_000);
        assert!(before_expiry[0].awaits_recheck());
        assert_eq!(
            (before_expiry[1].status, before_expiry[1].remaining_ttl(115_000).as_secs()),
            (Status::Passing, 5)
        );
        let after_expiry = checks_after_restart_at(120_000);
        assert_eq!(
            (after_expiry[1].status, after_expiry[1].output.as_str()),
            (Status::Critical, "TTL expired")
        );
    }

    #[test]
    fn rejects_invalid_registrations_with_the_expected_messages() {
        for (body, expected_text) in [
            (r#"{"ID": "a"}"#, "Missing service name"),
            (r#"{"Name": "a", "Address": "0.0.0.0"}"#, "Invalid service address"),
            (r#"{"Name": "a", "Address": "::"}"#, "Invalid service address"),
            (r#"{"Name": "a", "Check": {"Interval": "5s"}}"#, "Invalid check"),
            (r#"{"Name": "a", "Check": {"Args": ["sh"], "Interval": "5s"}}"#, "scripts are disabled"),
            (r#"{"Name": "a", "Check": {"HTTP": "http://a/"}}"#, "Interval must be > 0"),
            (r#"{"Name": "a", "Check": {"HTTP": "a/health", "Interval": "5s"}}"#, "must be a URL"),
            (r#"{"Name": "a", "Check": {"TCP": "a", "Interval": "5s"}}"#, "form HOST:PORT"),
            (r#"{"Name": "a", "Check": {"TTL": "5s", "Status": "good"}}"#, "Status for checks must"),
            (r#"{"Name": "a", "Port": 70000}"#, "port must be a number"),
            (r#"{"Name": "a", "Kind": "connect-proxy"}"#, "Permission denied"),
            (r#"{"Name": "a", "Connect": {"SidecarService": {}}}"#, "Permission denied"),
        ] {
            let error = Instance::from_register_body(body.as_bytes()).expect_err(body);
            assert!(error.text.contains(expected_text), "{body}: {error}");
        }
    }
}
