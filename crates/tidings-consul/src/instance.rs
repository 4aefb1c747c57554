//! An instance of this agent, as one of Consul's clients registered it, with its checks.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tidings_services::{Health, Label, Registration};

use crate::check::{Check, Status};
use crate::error::RequestError;
use crate::fields::JsonFields;
use crate::names;

/// What Consul's clients know of an instance, exactly as they wrote it. All nodes are told, in the field `consul` of its
/// registration.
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
    /// An IP address or a host name. Empty if it is that of its node.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) address: String,
    /// 0 if it has none.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) port: u16,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) tagged_addresses: BTreeMap<String, TaggedAddress>,
    #[serde(default, skip_serializing_if = "Weights::is_default")]
    pub(crate) weights: Weights,
    /// Why it was taken out of service. It only counts while it is in maintenance.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) reason: String,
}

/// An address for one kind of clients.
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

/// An instance of this agent, as one of Consul's clients registered it, with its checks and their results.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instance {
    #[serde(flatten)]
    pub(crate) service: ConsulService,
    #[serde(default)]
    checks: Vec<Check>,
    /// Why clients of Tidings can't use it, although it may pass its checks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    unfit: Option<String>,
}

/// What an instance in maintenance says if nobody gave a reason.
const DEFAULT_MAINTENANCE_REASON: &str =
    "Maintenance mode is enabled for this service, but no reason was provided.";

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
    /// Reads the body of `PUT /v1/agent/service/register`.
    ///
    /// # Errors
    /// It can't be registered so.
    pub fn from_register_body(body: &[u8]) -> Result<Self, RequestError> {
        let mut fields = JsonFields::from_body(body)?;
        let name = fields.take_string("name")?;
        if name.trim().is_empty() {
            return Err(RequestError::bad_request("Missing service name"));
        }
        let kind = fields.take_string("kind")?;
        if !["", "typical"].contains(&kind.as_str())
            || ["connect", "proxy"].iter().any(|name| fields.has_non_empty(name))
        {
            let why = "Tidings has no service mesh: register the service without Kind, Connect and Proxy";
            return Err(RequestError::permission_denied(why));
        }
        let id = Some(fields.take_string("id")?).filter(|id| !id.is_empty()).unwrap_or_else(|| name.clone());
        let address = fields.take_string("address")?;
        if address.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified() || ip.is_multicast()) {
            return Err(RequestError::bad_request("Invalid service address"));
        }
        let place = |(kind, mut fields): (String, JsonFields)| {
            Ok((
                kind,
                TaggedAddress { address: fields.take_string("address")?, port: fields.take_u16("port", 0)? },
            ))
        };
        let places = fields.take_object_map("taggedaddresses")?.into_iter().map(place);
        let mut weights = fields.take_object("weights")?.unwrap_or_default();
        let service = ConsulService {
            tags: fields.take_string_list("tags")?,
            meta: fields.take_string_map("meta")?,
            port: fields.take_u16("port", 0)?,
            tagged_addresses: places.collect::<Result<_, RequestError>>()?,
            weights: Weights {
                passing: weights.take_u16("passing", 1)?,
                warning: weights.take_u16("warning", 1)?,
            },
            reason: String::new(),
            id,
            name,
            address,
        };
        let mut given = fields.take_object_list("checks")?;
        given.extend(fields.take_object("check")?.filter(|check| !check.is_empty()));
        let is_one = given.len() == 1;
        let check = |(place, check): (usize, JsonFields)| {
            let number = if is_one { String::new() } else { format!(":{}", place + 1) };
            Check::from_fields(check, &format!("service:{}{number}", service.id), &service.name)
        };
        let checks = given.into_iter().enumerate().map(check).collect::<Result<Vec<_>, _>>()?;
        let mut instance = Self { service, checks: Vec::new(), unfit: None };
        checks.into_iter().for_each(|check| instance.upsert_check(check));
        Ok(instance)
    }

    /// Takes the place of the `former` instance with the same ID: keeps the reason of its maintenance, the results of checks
    /// with the same IDs, and all other checks unless they are `replaced`.
    pub fn inherit_state_from(&mut self, former: &Self, replaced: bool) {
        self.service.reason.clone_from(&former.service.reason);
        for check in &mut self.checks {
            check.inherit_result_from(former.checks.iter().find(|old| old.id == check.id));
        }
        let is_there = |old: &&Check| self.checks.iter().any(|new| new.id == old.id);
        let others: Vec<_> =
            former.checks.iter().filter(|old| !replaced && !is_there(old)).cloned().collect();
        self.checks.extend(others);
    }

    /// Adds a check, in the place of one with the same ID.
    fn upsert_check(&mut self, check: Check) {
        self.checks.retain(|old| old.id != check.id);
        self.checks.push(check);
    }

    /// Adds the check in the body of `PUT /v1/agent/check/register`. [`parse_check_service_id`] says for which instance it is.
    ///
    /// # Errors
    /// It can't be registered so.
    pub fn add_check(&mut self, body: &[u8]) -> Result<(), RequestError> {
        let mut check = Check::from_fields(JsonFields::from_body(body)?, "", &self.service.name)?;
        if check.id.is_empty() {
            check.id.clone_from(&check.name);
        }
        check.inherit_result_from(self.checks.iter().find(|old| old.id == check.id));
        self.upsert_check(check);
        Ok(())
    }

    /// Removes a check.
    pub fn remove_check(&mut self, id: &str) {
        self.checks.retain(|check| check.id != id);
    }

    /// Its ID, which no other instance of the node has.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.service.id
    }

    /// The host that clients ask. Empty if it is that of its node.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.service.address
    }

    /// Its checks.
    #[must_use]
    pub fn checks(&self) -> &[Check] {
        &self.checks
    }

    /// Takes the result of a check, which came at `now`: in milliseconds of the clock on the wall. Returns whether its status is
    /// another one, or `AlwaysEmptyList` if there is no such check.
    pub fn record_check_result(
        &mut self,
        check: &str,
        status: Status,
        output: &str,
        now: u64,
    ) -> Option<bool> {
        let check = self.checks.iter_mut().find(|one| one.id == check)?;
        Some(check.record_result(status, output, now))
    }

    /// Starts the TTL of each check that was just registered, at `now`.
    pub fn start_ttls(&mut self, now: u64) {
        for check in self.checks.iter_mut().filter(|check| check.has_running_ttl()) {
            check.heard.get_or_insert(now);
        }
    }

    /// Gives each check that has not expired a whole TTL from `now`.
    pub fn renew_ttls(&mut self, now: u64) {
        for check in self.checks.iter_mut().filter(|check| check.has_running_ttl()) {
            check.heard = Some(now);
        }
    }

    /// Brings saved checks up to date after a restart of the agent at `now`. A TTL keeps what remains of it. Other checks are
    /// critical until they have run again.
    pub fn resume_after_restart(&mut self, now: u64) {
        for check in &mut self.checks {
            check.resume_after_restart(now);
        }
    }

    /// Sets why it is taken out of service. Tidings' own field says whether it is.
    pub fn set_maintenance_reason(&mut self, reason: &str) {
        reason.clone_into(&mut self.service.reason);
    }

    /// The names under which Tidings has it: of its service, and its ID.
    #[must_use]
    pub fn labels(&self) -> (Label, Label) {
        (names::service_label(&self.service.name), names::instance_label(&self.service.id))
    }

    /// Its registration at Tidings. The caller has looked up the [host](Self::host), and says why if it has no address.
    pub fn build_registration(&mut self, address: Result<Option<IpAddr>, String>) -> Registration {
        // Tidings has no instance without a port. Nobody is sent to this one.
        let mut registration = Registration::new(if self.service.port == 0 { 1 } else { self.service.port });
        self.unfit = (self.service.port == 0).then(|| "it has no port".to_owned());
        match address {
            Ok(address) => registration.address = address,
            Err(why) => self.unfit = Some(why),
        }
        registration.tags = names::to_tidings_tags(&self.service.tags);
        registration.weight = self.service.weights.passing.max(1);
        let zone = self.service.meta.get("zone");
        registration.zone =
            zone.filter(|zone| (1..=63).contains(&zone.len()) && !zone.contains(char::is_control)).cloned();
        registration
    }

    /// How Tidings sees it: passing unless a check is critical, and why it fails. A warning is no failure for Tidings.
    #[must_use]
    pub fn health(&self) -> (Health, Option<String>) {
        let failing = self.checks.iter().find(|check| check.status == Status::Critical);
        let reason = failing.map(|check| {
            let line = check.output.lines().map(str::trim).find(|line| !line.is_empty());
            line.map_or_else(|| format!("{} is critical", check.name), str::to_owned)
        });
        let reason = reason.or_else(|| self.unfit.clone());
        (if reason.is_some() { Health::Failing } else { Health::Passing }, reason)
    }

    /// The field `consul` of its registration.
    #[must_use]
    pub fn consul_field_json(&self) -> Value {
        let mut told = serde_json::to_value(&self.service).unwrap_or_default();
        if !self.checks.is_empty() {
            told["Checks"] =
                self.checks.iter().map(|one| json!([one.id, one.name, one.status, one.output])).collect();
        }
        told
    }
}

/// The instance that the check in this body is for.
///
/// # Errors
/// It names none, or is not understood.
pub fn parse_check_service_id(body: &[u8]) -> Result<String, RequestError> {
    let id = JsonFields::from_body(body)?.take_string("serviceid")?;
    if id.is_empty() {
        return Err(RequestError::bad_request(
            "Invalid check: give ServiceID: this agent only checks services",
        ));
    }
    Ok(id)
}

/// The notes of an instance in maintenance.
pub(crate) fn maintenance_reason(service: &ConsulService) -> &str {
    if service.reason.is_empty() { DEFAULT_MAINTENANCE_REASON } else { &service.reason }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KRATOS: &str = r#"{
        "ID": "user.rpc-1", "Name": "user.rpc", "Address": "10.0.0.7", "Port": 9000, "Tags": ["primary", "version=2"],
        "Meta": {"kind": "tour", "zone": "a"}, "TaggedAddresses": {"grpc": {"Address": "grpc://10.0.0.7:9000", "Port": 9000}},
        "Weights": {"Passing": 3, "Warning": 1},
        "Checks": [
            {"TCP": "10.0.0.7:9000", "Interval": "10s", "Timeout": "5s", "DeregisterCriticalServiceAfter": "5s"},
            {"CheckID": "service:user.rpc-1", "TTL": "20s", "Status": "passing"}
        ]
    }"#;

    fn from_register_body(body: &str) -> Instance {
        Instance::from_register_body(body.as_bytes()).expect("an instance")
    }

    fn status(instance: &mut Instance, check: &str, status: Status) -> (Health, Option<String>) {
        instance.record_check_result(check, status, "\n it is late \n", 7).expect("a check");
        instance.health()
    }

    #[test]
    fn a_registration_becomes_one_of_tidings() {
        let mut one = from_register_body(KRATOS);
        let (service, id) = one.labels();
        assert!("user-rpc" == service && id.starts_with("user-rpc-1-"), "{id}");
        let registration = one.build_registration(Ok(Some([10, 0, 0, 7].into())));
        assert_eq!(
            (registration.port, registration.weight, registration.zone.as_deref()),
            (9000, 3, Some("a"))
        );
        assert_eq!(registration.tags.len(), 2);
        assert_eq!(
            one.checks().iter().map(|check| check.id.as_str()).collect::<Vec<_>>(),
            ["service:user.rpc-1:1", "service:user.rpc-1"]
        );
        assert_eq!(
            one.checks()[0].remove_after,
            Some(std::time::Duration::from_secs(60)),
            "a minute at least"
        );
    }

    #[test]
    fn one_critical_check_is_enough_to_fail_and_a_warning_is_not() {
        let mut one = from_register_body(KRATOS);
        assert_eq!(one.health(), (Health::Failing, Some("Service 'user.rpc' check is critical".to_owned())));
        assert_eq!(status(&mut one, "service:user.rpc-1:1", Status::Warning), (Health::Passing, None));
        assert_eq!(status(&mut one, "service:user.rpc-1", Status::Critical).1.as_deref(), Some("it is late"));
        assert_eq!(one.record_check_result("other", Status::Passing, "", 7), None);
    }

    #[test]
    fn what_tidings_clients_can_not_use_fails_there() {
        let mut one = from_register_body(
            r#"{"name": "ssh", "check": {}, "connect": {"native": false, "sidecar_service": null}}"#,
        );
        assert_eq!(one.build_registration(Ok(None)).port, 1);
        assert_eq!(one.health(), (Health::Failing, Some("it has no port".to_owned())));
        assert_eq!(
            one.consul_field_json(),
            json!({"ID": "ssh", "Service": "ssh"}),
            "Consul's clients see no check, and no port"
        );
    }

    #[test]
    fn another_registration_keeps_what_it_does_not_say() {
        let mut former = from_register_body(KRATOS);
        former.record_check_result("service:user.rpc-1:1", Status::Passing, "fine", 7);
        former.set_maintenance_reason("upgrade");
        let mut next = from_register_body(
            r#"{"Name": "user.rpc", "ID": "user.rpc-1", "Check": {"CheckID": "service:user.rpc-1:1", "TTL": "5s"}}"#,
        );
        let mut replacing = next.clone();
        next.inherit_state_from(&former, false);
        replacing.inherit_state_from(&former, true);
        assert_eq!((next.checks().len(), replacing.checks().len()), (2, 1));
        assert_eq!((next.checks()[0].status, next.service.reason.as_str()), (Status::Passing, "upgrade"));
        next.build_registration(Ok(None)).check().expect("a registration");
        let text = serde_json::to_string(&next).expect("text and numbers are JSON");
        assert_eq!(serde_json::from_str::<Instance>(&text).ok(), Some(next), "it is saved as it is");
    }

    #[test]
    fn a_given_status_applies_only_to_a_new_check() {
        for (given, actual) in [("passing", Status::Critical), ("critical", Status::Passing)] {
            let check = json!({"CheckID": "c", "TCP": "127.0.0.1:9", "Interval": "30s", "Status": given});
            let body = json!({"Name": "pay", "Check": check}).to_string();
            let mut former = from_register_body(&body);
            assert_eq!(former.checks()[0].status.as_str(), given);
            former.record_check_result("c", actual, "the result", 7);
            let mut again = from_register_body(&body);
            again.inherit_state_from(&former, true);
            assert_eq!(again, former);
            again.add_check(check.to_string().as_bytes()).expect("a check");
            assert_eq!(again.checks()[0].status, actual);
        }
    }

    #[test]
    fn a_restart_keeps_what_remains_of_a_ttl_and_repeats_other_checks() {
        let mut saved = from_register_body(KRATOS);
        saved.start_ttls(100_000);
        saved.record_check_result("service:user.rpc-1:1", Status::Passing, "connected", 100_000);
        let resumed = |now| {
            let mut instance = saved.clone();
            instance.resume_after_restart(now);
            instance.checks
        };
        let soon = resumed(115_000);
        assert!(soon[0].awaits_recheck());
        assert_eq!((soon[1].status, soon[1].remaining_ttl(115_000).as_secs()), (Status::Passing, 5));
        let late = resumed(120_000);
        assert_eq!((late[1].status, late[1].output.as_str()), (Status::Critical, "TTL expired"));
    }

    #[test]
    fn what_can_not_be_registered_is_refused_in_known_words() {
        for (body, text) in [
            (r#"{"ID": "a"}"#, "Missing service name"),
            (r#"{"Name": "a", "Address": "0.0.0.0"}"#, "Invalid service address"),
            (r#"{"Name": "a", "Address": "::"}"#, "Invalid service address"),
            (r#"{"Name": "a", "Check": {"Interval": "5s"}}"#, "Invalid check"),
            (r#"{"Name": "a", "Check": {"Args": ["sh"], "Interval": "5s"}}"#, "scripts are disabled"),
            (r#"{"Name": "a", "Check": {"HTTP": "http://a/"}}"#, "Interval must be > 0"),
            (r#"{"Name": "a", "Check": {"HTTP": "a/health", "Interval": "5s"}}"#, "no URL"),
            (r#"{"Name": "a", "Check": {"TCP": "a", "Interval": "5s"}}"#, "no HOST:PORT"),
            (r#"{"Name": "a", "Check": {"TTL": "5s", "Status": "good"}}"#, "Status for checks must"),
            (r#"{"Name": "a", "Port": 70000}"#, "port is no number"),
            (r#"{"Name": "a", "Kind": "connect-proxy"}"#, "Permission denied"),
            (r#"{"Name": "a", "Connect": {"SidecarService": {}}}"#, "Permission denied"),
        ] {
            let refusal = Instance::from_register_body(body.as_bytes()).expect_err(body);
            assert!(refusal.text.contains(text), "{body}: {refusal}");
        }
    }
}
