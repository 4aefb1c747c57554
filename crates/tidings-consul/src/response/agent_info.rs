//! Describes this agent and the cluster's members as if they were Consul client agents.

use std::net::SocketAddr;

use serde_json::{Value, json};

use crate::name_conversion;
use crate::request::ReadRequest;
use crate::response_items::NodeMeta;
use crate::service_catalog::{CatalogNode, Directory};

/// The Consul version that the agent reports. Clients compare it with the minimum version that they require.
const CONSUL_VERSION: &str = "1.15.0";
const REVISION: &str = concat!("tidings-", env!("CARGO_PKG_VERSION"));
const SERVER_PORT: u16 = 8300;
const SERF_PORT: u16 = 8301;
const SERF_STATUS_ALIVE: u8 = 1;
const SERF_STATUS_FAILED: u8 = 4;

/// Builds the response to `agent/version`.
pub(super) fn version_json() -> Value {
    json!({"SHA": REVISION, "BuildDate": "", "HumanVersion": CONSUL_VERSION, "FIPS": ""})
}

impl Directory {
    pub(super) fn leader_address(&self) -> Option<String> {
        self.hosts.get(&self.local_node).map(|host| SocketAddr::new(host.address, SERVER_PORT).to_string())
    }

    pub(super) fn agent_self_json(&self) -> Value {
        let member = self.hosts.get(&self.local_node).map(|host| self.member_json(&self.local_node, host));
        json!({
            "Config": {
                "Datacenter": self.datacenter,
                "PrimaryDatacenter": self.datacenter,
                "NodeName": self.local_node,
                "NodeID": name_conversion::node_uuid(&self.local_node),
                "Revision": REVISION,
                "Server": false,
                "Version": CONSUL_VERSION,
            },
            "DebugConfig": {},
            "Coord": null,
            "Stats": self.stats_json(),
            "Meta": NodeMeta::default(),
            "Member": member,
        })
    }

    /// Builds the statistics that `consul info` prints. Consul gives every value as a string.
    fn stats_json(&self) -> Value {
        let services = self.local_instances().count();
        let checks: usize = self.local_instances().map(|listed| listed.check_count()).sum();
        let failed_members = self.hosts.values().filter(|host| !host.is_up()).count();
        json!({
            "agent": {"checks": checks.to_string(), "services": services.to_string()},
            "build": {"prerelease": "", "revision": REVISION, "version": CONSUL_VERSION},
            "consul": {
                "acl": "disabled",
                "leader_addr": self.leader_address().unwrap_or_default(),
                "server": "false",
            },
            "serf_lan": {"failed": failed_members.to_string(), "members": self.hosts.len().to_string()},
        })
    }

    pub(super) fn members_json(&self, request: &ReadRequest) -> Value {
        let members = self.hosts.iter().map(|(name, host)| self.member_json(name, host));
        members.filter(|member| request.matches_filter(member)).collect()
    }

    fn member_json(&self, name: &str, host: &CatalogNode) -> Value {
        json!({
            "Name": name,
            "Addr": host.address,
            "Port": SERF_PORT,
            "Status": if host.is_up() { SERF_STATUS_ALIVE } else { SERF_STATUS_FAILED },
            "Tags": {
                "acls": "0",
                // Nomad reads the version from this tag to decide which check options it may use.
                "build": format!("{CONSUL_VERSION}:tidings"),
                "dc": self.datacenter,
                "id": host.id,
                "role": "node",
                "segment": "",
                "vsn": "2", "vsn_min": "2", "vsn_max": "3",
            },
            "ProtocolCur": 2, "ProtocolMin": 1, "ProtocolMax": 5,
            "DelegateCur": 4, "DelegateMin": 2, "DelegateMax": 5,
        })
    }
}
