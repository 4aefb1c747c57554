//! The services of the test cluster, and how each of their instances is registered and checked.

use std::fmt;

use fastrand::Rng;
use serde::{Deserialize, Serialize};

use crate::results::run_history::{HOSTS, Node};

/// How often an HTTP check runs, in seconds.
pub(crate) const CHECK_INTERVAL_SECS: f64 = 2.0;
pub(crate) const CHECK_TIMEOUT_SECS: f64 = 2.0;
/// How long a slow service takes to respond, in seconds. The wait for a first check result is then long
/// enough for clients to see.
pub(crate) const SLOW_RESPONSE_SECS: f64 = 0.3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Service {
    Web,
    Db,
    Pay,
    Mail,
    /// Has a TTL check, which the test keeps passing by sending heartbeats.
    Job,
    /// Runs on pods, without a check. Because pods come and go, it often has no live instance.
    Blue,
    /// Like `Blue`.
    Green,
    /// Is registered in bursts, and never renews its TTL.
    Batch,
}

impl Service {
    pub(crate) const ON_HOSTS: [Self; 5] = [Self::Web, Self::Db, Self::Pay, Self::Mail, Self::Job];
    pub(crate) const ON_PODS: [Self; 2] = [Self::Blue, Self::Green];
    pub(crate) const ALL: [Self; 8] =
        [Self::Web, Self::Db, Self::Pay, Self::Mail, Self::Job, Self::Blue, Self::Green, Self::Batch];

    /// Returns the services that `host` runs. Each host lacks a different one, so that some of its lookups
    /// depend entirely on other nodes.
    pub(crate) fn on_host(host: Node) -> Vec<Self> {
        let mut services = Self::ON_HOSTS.to_vec();
        services.remove(host.0);
        services
    }
}

impl fmt::Display for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

/// The way in which an instance is registered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum DefinitionSource {
    NativeApi,
    /// A `[[service]]` table in the agent's configuration file.
    NativeFile,
    ConsulApi,
    /// A definition in the agent's `consul_config_dir`.
    ConsulFile,
}

/// Where the registration of an instance uses host names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum HostNames {
    None,
    /// The instance and its check name the same host, whose last address the agent keeps.
    AddressAndCheck,
    /// Only the check names a host, which the agent resolves for each run.
    CheckOnly,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum CheckKind {
    None,
    Http,
    Ttl,
}

/// The definition of a service instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Instance {
    pub(crate) node: Node,
    pub(crate) service: Service,
    pub(crate) source: DefinitionSource,
    pub(crate) check: CheckKind,
    pub(crate) host_names: HostNames,
    /// Whether the agent deregisters the instance once it has been failing for `remove_after_secs`.
    pub(crate) is_removable: bool,
    /// Whether the service takes [`SLOW_RESPONSE_SECS`] to respond.
    pub(crate) is_slow: bool,
}

impl Instance {
    /// Returns an instance that is registered through the native API, without host names or removal.
    pub(crate) fn plain(node: Node, service: Service, check: CheckKind) -> Self {
        Self {
            node,
            service,
            source: DefinitionSource::NativeApi,
            check,
            host_names: HostNames::None,
            is_removable: false,
            is_slow: false,
        }
    }

    /// Returns the instances of all hosts, with random definitions.
    pub(crate) fn random_layout(rng: &mut Rng) -> Vec<Self> {
        let placements = HOSTS
            .into_iter()
            .flat_map(|host| Service::on_host(host).into_iter().map(move |service| (host, service)));
        placements.map(|(host, service)| Self::random(host, service, rng)).collect()
    }

    fn random(host: Node, service: Service, rng: &mut Rng) -> Self {
        if service == Service::Job {
            let source = if rng.bool() { DefinitionSource::NativeApi } else { DefinitionSource::NativeFile };
            return Self { source, ..Self::plain(host, service, CheckKind::Ttl) };
        }
        let source = if service == Service::Web {
            DefinitionSource::NativeApi
        } else if service == Service::Db {
            DefinitionSource::NativeFile
        } else if service == Service::Pay {
            DefinitionSource::ConsulApi
        } else {
            DefinitionSource::ConsulFile
        };
        Self {
            source,
            host_names: [HostNames::None, HostNames::AddressAndCheck, HostNames::CheckOnly][rng.usize(..3)],
            is_removable: rng.bool(),
            is_slow: rng.bool(),
            ..Self::plain(host, service, CheckKind::Http)
        }
    }

    pub(crate) fn is_consul(self) -> bool {
        matches!(self.source, DefinitionSource::ConsulApi | DefinitionSource::ConsulFile)
    }

    /// Returns how long the instance may fail before its agent deregisters it. The Consul API accepts nothing
    /// below a minute.
    pub(crate) fn remove_after_secs(self) -> Option<f64> {
        self.is_removable.then_some(if self.is_consul() { 60.0 } else { 10.0 })
    }

    /// Returns the TTL of the instance's check, in seconds.
    ///
    /// Half of the hosts use a long TTL. If an agent loses a heartbeat during a restart, its answers then stay
    /// wrong long enough for the checker to notice.
    pub(crate) fn ttl_secs(self) -> f64 {
        if self.service == Service::Batch {
            1.0
        } else if self.node.0.is_multiple_of(2) {
            60.0
        } else {
            5.0
        }
    }
}
