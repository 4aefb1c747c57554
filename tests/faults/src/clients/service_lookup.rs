//! Looks up service instances through each interface of an agent, and reduces the answers to one form.

use std::collections::BTreeMap;
use std::fmt;
use std::net::UdpSocket;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use domain::base::iana::{Rcode, Rtype};
use domain::base::{Message, MessageBuilder, Name};
use domain::rdata::Srv;
use serde::Deserialize;

use crate::clients::agent_api::{AgentClient, CONSUL_ADDRESS, DNS_ADDRESS, HTTP_ADDRESS};
use crate::results::run_history::{ListedHealth, LookupInterface, Port};

/// An instance in a response of the native API, or in the value of a service key.
#[derive(Deserialize)]
pub(crate) struct NativeInstance {
    pub(crate) port: Port,
    /// Absent from a service key, which says nothing about the instance's node.
    live: Option<bool>,
    health: Option<String>,
    #[serde(default)]
    doubtful: bool,
}

impl NativeInstance {
    pub(crate) fn listed_health(&self) -> ListedHealth {
        let health = self.health.as_deref().unwrap_or("passing");
        if self.live.unwrap_or(health == "passing" && !self.doubtful) {
            ListedHealth::Live
        } else if self.doubtful && (self.live.is_some() || health == "passing") {
            // A service key keeps this mark during maintenance, where it does not make the instance usable.
            ListedHealth::Doubtful
        } else if health == "failing" {
            ListedHealth::Failing
        } else {
            ListedHealth::NotLive
        }
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ConsulHealthEntry {
    service: ConsulService,
    checks: Vec<ConsulCheck>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ConsulService {
    port: Port,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ConsulCheck {
    #[serde(rename = "CheckID")]
    check_id: String,
    status: String,
}

impl ConsulHealthEntry {
    /// A warning of the node's check is how Consul's API says that the agent cannot tell whether the node runs.
    /// Consul's clients use an instance whose own check has a warning, so that instance counts as live.
    fn listed_health(&self) -> ListedHealth {
        if self.checks.iter().any(|check| check.status == "critical") {
            ListedHealth::NotLive
        } else if self.checks.iter().any(|check| check.check_id == "serfHealth" && check.status == "warning")
        {
            ListedHealth::Doubtful
        } else {
            ListedHealth::Live
        }
    }
}

/// Returns the health of each listed instance by port. The interfaces that list all services ignore `service`.
pub(crate) fn lookup_instances(
    client: &AgentClient,
    interface: LookupInterface,
    service: impl fmt::Display,
) -> Result<BTreeMap<Port, ListedHealth>> {
    match interface {
        LookupInterface::HttpCatalog => list_native(client, "/v1/services"),
        LookupInterface::HttpLive => list_native(client, &format!("/v1/services/{service}?live=true")),
        LookupInterface::Dns => resolve_srv(&format!("_{service}._tcp.service.tidings")),
        LookupInterface::ConsulDns => resolve_srv(&format!("{service}.service.consul")),
        LookupInterface::ConsulHealth => {
            let entries: Vec<ConsulHealthEntry> =
                client.get_json(CONSUL_ADDRESS, &format!("/v1/health/service/{service}"))?;
            Ok(entries.iter().map(|entry| (entry.service.port, entry.listed_health())).collect())
        }
        LookupInterface::ConsulPassing => {
            let entries: Vec<ConsulHealthEntry> =
                client.get_json(CONSUL_ADDRESS, &format!("/v1/health/service/{service}?passing"))?;
            Ok(entries.iter().map(|entry| (entry.service.port, ListedHealth::Live)).collect())
        }
        LookupInterface::ConsulAgent => {
            let services: BTreeMap<String, ConsulService> =
                client.get_json(CONSUL_ADDRESS, "/v1/agent/services")?;
            Ok(services.values().map(|service| (service.port, ListedHealth::NotLive)).collect())
        }
        LookupInterface::Events => bail!("an event stream cannot be polled"),
    }
}

fn list_native(client: &AgentClient, path: &str) -> Result<BTreeMap<Port, ListedHealth>> {
    let instances: Vec<NativeInstance> = client.get_json(HTTP_ADDRESS, path)?;
    Ok(instances.iter().map(|instance| (instance.port, instance.listed_health())).collect())
}

fn resolve_srv(name: &str) -> Result<BTreeMap<Port, ListedHealth>> {
    const MAX_RESPONSE_BYTES: u16 = 65_000;
    let mut question = MessageBuilder::new_vec().question();
    question.push((Name::vec_from_str(name)?, Rtype::SRV))?;
    let mut query = question.additional();
    query.opt(|options| {
        options.set_udp_payload_size(MAX_RESPONSE_BYTES);
        Ok(())
    })?;

    let socket = UdpSocket::bind("127.0.0.1:0")?;
    socket.connect(DNS_ADDRESS)?;
    socket.set_read_timeout(Some(Duration::from_secs(5)))?;
    socket.send(query.as_slice())?;
    let mut buffer = vec![0; MAX_RESPONSE_BYTES.into()];
    let response_len = socket.recv(&mut buffer)?;
    parse_srv_response(&buffer[..response_len])
}

/// Reads NXDOMAIN as an empty list, as HAProxy does, so that the checker judges it like any other answer.
fn parse_srv_response(bytes: &[u8]) -> Result<BTreeMap<Port, ListedHealth>> {
    let response = Message::from_octets(bytes)?;
    let header = response.header();
    ensure!(
        [Rcode::NOERROR, Rcode::NXDOMAIN].contains(&header.rcode()) && !header.tc(),
        "{}",
        header.rcode()
    );
    // The agent adds an Extended DNS Error to an answer that contains doubtful instances.
    let is_doubtful = response.opt().is_some_and(|options| options.opt().extended_error().is_some());
    let listed_health = if is_doubtful { ListedHealth::Doubtful } else { ListedHealth::Live };
    response.answer()?.limit_to::<Srv<_>>().map(|record| Ok((record?.data().port(), listed_health))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nxdomain_is_an_empty_list_and_servfail_an_error() {
        let parse = |rcode| {
            let mut response = MessageBuilder::new_vec();
            response.header_mut().set_rcode(rcode);
            parse_srv_response(response.as_slice()).map_err(|error| error.to_string())
        };
        assert_eq!(parse(Rcode::NXDOMAIN), Ok(BTreeMap::new()));
        assert_eq!(parse(Rcode::SERVFAIL), Err("SERVFAIL".to_owned()));
    }
}
