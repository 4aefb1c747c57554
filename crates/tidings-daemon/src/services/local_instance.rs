//! A service instance of this node as it is registered and saved: everything that survives a restart of the
//! agent.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tidings::services::{Health, Label, Registration};

use crate::services::health_check::{CheckSchedule, HealthCheck};
use crate::services::restart_detection::DrainedProcessState;
use crate::services::ttl_heartbeat::{TtlHeartbeat, TtlHeartbeatState};

/// The service name and the ID that identify an instance on this node.
pub(crate) type InstanceKey = (Label, Label);

/// A service instance that is registered on this agent's node, with its health checks and drain state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalInstance {
    pub(crate) service: Label,
    pub(crate) id: Label,
    /// The address, tags and health as they were registered.
    ///
    /// The meaning of the health depends on the instance's health check. Without a check, the health is
    /// published unchanged. With a TTL check, it is the health that each TTL heartbeat reports. With any
    /// other check, it only says whether the instance is in maintenance.
    pub(crate) registration: Registration,
    /// The host name with which the instance was registered. The address in `registration` is then the one
    /// that this name last resolved to, or `None` if it has never resolved.
    pub(crate) hostname: Option<String>,
    pub(crate) checks: CheckDefinitions,
    /// Always [`Listener::Unseen`] if the instance has `checks`.
    pub(crate) listener: Listener,
    /// What is needed to detect the instance's restart while it is drained (out of service until its process
    /// restarts). `None` if the instance is not drained.
    pub(crate) drain_state: Option<DrainedProcessState>,
    pub(crate) source: RegistrationSource,
    /// Whether the instance is in maintenance because the configuration file says so. Unlike an operator's
    /// maintenance, this ends when the file no longer says so.
    pub(crate) is_maintenance_from_file: bool,
}

/// The health checks of an instance, in the form of the API that registered it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CheckDefinitions {
    None,
    Native {
        schedule: CheckSchedule,
        /// The last heartbeat of a TTL check. `None` for other checks, and before the first heartbeat.
        last_heartbeat: Option<TtlHeartbeat>,
    },
    /// The registration of a Consul client, with any number of checks and their latest results.
    Consul(Box<tidings_consul::Instance>),
}

/// What the agent has seen of the TCP listener at an instance's address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Listener {
    Unseen,
    Present,
    Gone,
}

/// The way in which an instance was registered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum RegistrationSource {
    /// Defined in the agent's configuration file. The instance is deregistered when it is removed from the
    /// file.
    File,
    /// Registered over HTTP, by a program or the command line.
    Api,
}

impl CheckDefinitions {
    /// Creates the definitions of a native instance that has had no heartbeat yet.
    pub(super) fn native(schedule: Option<CheckSchedule>) -> Self {
        schedule.map_or(Self::None, |schedule| Self::Native { schedule, last_heartbeat: None })
    }
}

impl LocalInstance {
    pub(super) fn key(&self) -> InstanceKey {
        (self.service.clone(), self.id.clone())
    }

    /// Returns the instance's native health check, if it has one.
    pub(crate) fn check_schedule(&self) -> Option<&CheckSchedule> {
        if let CheckDefinitions::Native { schedule, .. } = &self.checks { Some(schedule) } else { None }
    }

    /// Returns the Consul registration, if a Consul client registered the instance.
    pub(crate) fn consul_instance(&self) -> Option<&tidings_consul::Instance> {
        if let CheckDefinitions::Consul(instance) = &self.checks { Some(instance) } else { None }
    }

    /// Returns the TTL and the last heartbeat of a native TTL check that has had a heartbeat.
    pub(super) fn last_ttl_heartbeat(&self) -> Option<(Duration, TtlHeartbeat)> {
        let CheckDefinitions::Native { schedule, last_heartbeat } = &self.checks else { return None };
        schedule.ttl().zip(*last_heartbeat)
    }

    /// Returns whether an operator or the configuration file has put the instance into maintenance.
    pub(crate) fn is_in_maintenance(&self) -> bool {
        self.registration.health == Health::Maintenance
    }

    pub(super) fn set_maintenance(&mut self, enabled: bool) {
        if self.is_in_maintenance() != enabled {
            self.registration.health = if enabled { Health::Maintenance } else { Health::Passing };
            self.is_maintenance_from_file = false;
        }
    }

    /// Records the IP address that the instance's host name resolves to.
    pub(super) fn set_resolved_address(&mut self, ip: IpAddr) {
        if self.registration.address.replace(ip).is_some_and(|previous_ip| previous_ip != ip) {
            self.listener = Listener::Unseen;
        }
        if let CheckDefinitions::Consul(instance) = &mut self.checks {
            // The Consul instance remembers whether its host was found.
            instance.build_registration(Ok(Some(ip)));
        }
    }

    /// Returns whether the instance has a host name that has never resolved, and therefore no address.
    pub(super) fn lacks_address(&self) -> bool {
        self.hostname.is_some() && self.registration.address.is_none()
    }

    pub(super) fn has_same_address(&self, other: &Self) -> bool {
        let endpoint = |instance: &Self| {
            (instance.registration.address, instance.registration.port, instance.lacks_address())
        };
        endpoint(self) == endpoint(other)
    }

    /// Returns whether `other` is on the same host, given the IP address of the node.
    pub(super) fn has_same_host(&self, other: &Self, node_ip: IpAddr) -> bool {
        let own_ips = [node_ip.to_canonical(), Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
        let host = |instance: &Self| {
            let ip = instance.registration.address.map(|ip| ip.to_canonical());
            (ip.filter(|ip| !own_ips.contains(ip)), instance.lacks_address())
        };
        self.has_same_hostname(other) || host(self) == host(other)
    }

    pub(super) fn has_same_hostname(&self, other: &Self) -> bool {
        self.hostname.is_some() && self.hostname == other.hostname
    }

    /// Copies the saved state that outlives a registration from `previous`, the one being replaced.
    ///
    /// Maintenance is kept, unless the configuration file began it and now ends it. A drain and a TTL
    /// heartbeat are about one process, so they are kept only if the address is unchanged.
    pub(super) fn inherit_state_from(&mut self, previous: &Self, now_ms: u64) {
        if self.lacks_address()
            && self.has_same_hostname(previous)
            && let Some(last_known_ip) = previous.registration.address
        {
            self.set_resolved_address(last_known_ip);
        }
        let is_from_file = self.source == RegistrationSource::File;
        if !is_from_file && previous.drain_state.is_some() && self.is_in_maintenance() {
            // Responses show a drained instance as in maintenance, and a client may send such a response back
            // as its registration.
            self.registration.health = previous.registration.health;
        }
        if previous.is_in_maintenance() && !(is_from_file && previous.is_maintenance_from_file) {
            self.registration.health = Health::Maintenance;
            self.is_maintenance_from_file |= previous.is_maintenance_from_file;
        }
        if self.has_same_address(previous) {
            self.drain_state.clone_from(&previous.drain_state);
            self.inherit_ttl_heartbeat(previous, now_ms);
        }
    }

    fn inherit_ttl_heartbeat(&mut self, previous: &Self, now_ms: u64) {
        let has_file_changed_health = [self.source, previous.source] == [RegistrationSource::File; 2]
            && self.registration.health != previous.registration.health
            && !self.is_in_maintenance();
        let CheckDefinitions::Native { schedule, last_heartbeat } = &mut self.checks else { return };
        let Some((ttl, (previous_ttl, heartbeat))) = schedule.ttl().zip(previous.last_ttl_heartbeat()) else {
            return;
        };
        let mut heartbeat = heartbeat.adapt_to_new_ttl(previous_ttl, ttl, now_ms);
        if has_file_changed_health && !heartbeat.is_missed() {
            heartbeat.state = TtlHeartbeatState::reporting(self.registration.health);
        }
        *last_heartbeat = Some(heartbeat);
    }

    /// Returns the instance as JSON, with the fields of a `[[service]]` table in the configuration file.
    pub(crate) fn to_config_json(&self) -> Value {
        let Registration { address, port, tags, weight, zone, health, .. } = &self.registration;
        let address = match (&self.hostname, address) {
            (Some(hostname), _) => format!("{hostname}:{port}"),
            (None, Some(ip)) => SocketAddr::new(*ip, *port).to_string(),
            (None, None) => format!(":{port}"),
        };
        let mut table = json!({
            "name": self.service.as_str(), "id": self.id.as_str(), "address": address, "tags": tags, "weight": weight,
            "zone": zone, "health": health,
        });
        if let Some(CheckSchedule { check, interval, timeout, deregister_after_failing_for: remove_after }) =
            self.check_schedule()
        {
            table["check"] = json!(check.to_string());
            table["every"] = json!(humantime::format_duration(*interval).to_string());
            table["timeout"] = json!(humantime::format_duration(*timeout).to_string());
            if let Some(delay) = remove_after {
                table["remove_after"] = json!(humantime::format_duration(*delay).to_string());
            }
        }
        table
    }
}

#[cfg(feature = "consul")]
impl LocalInstance {
    /// Creates the instance that a Consul client registers. A host name in its address is not resolved yet.
    pub(crate) fn from_consul(mut instance: tidings_consul::Instance) -> Self {
        let hostname = consul_hostname(&instance);
        let address = match &hostname {
            Some(hostname) => Err(host_not_found_reason(hostname)),
            None => Ok(consul_ip(&instance)),
        };
        let registration = instance.build_registration(address);
        let (service, id) = instance.labels();
        Self {
            service,
            id,
            registration,
            hostname,
            checks: CheckDefinitions::Consul(Box::new(instance)),
            listener: Listener::Unseen,
            drain_state: None,
            source: RegistrationSource::Api,
            is_maintenance_from_file: false,
        }
    }
}

impl CheckSchedule {
    /// Returns how long a heartbeat stays valid, or `None` if this is not a TTL check.
    pub(super) fn ttl(&self) -> Option<Duration> {
        if let HealthCheck::Ttl(ttl) = self.check { Some(ttl) } else { None }
    }
}

/// Returns the address of a Consul instance if it is a host name.
pub(super) fn consul_hostname(instance: &tidings_consul::Instance) -> Option<String> {
    (!instance.host().is_empty() && consul_ip(instance).is_none()).then(|| instance.host().to_owned())
}

fn consul_ip(instance: &tidings_consul::Instance) -> Option<IpAddr> {
    instance.host().trim_start_matches('[').trim_end_matches(']').parse().ok()
}

/// Returns the published reason why an instance is failing while its `hostname` does not resolve.
pub(super) fn host_not_found_reason(hostname: &str) -> String {
    format!("its host {hostname} is not found")
}
