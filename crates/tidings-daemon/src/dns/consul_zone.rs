//! Resolves names under `consul.` by Consul's rules, from the catalog that the Consul API serves.
//!
//! Unlike under `tidings.`, availability zones play no part, there is no fallback to doubtful instances, and
//! a service without a usable instance is NXDOMAIN.

use std::net::IpAddr;

use domain::base::iana::Rtype;
use tidings::services::Label;
use tidings_consul::{ServiceEndpoint, Status};

use super::consul_names::ConsulName;
use super::name_resolution::{is_subdomain_of, resolve_hex_address, shuffle};
use super::records::{DnsLookupResult, DnsName, DnsRecord, Target, Zone, deduplicate, lowercase_labels};
use super::{DnsServer, name_resolution};
use crate::consul::DnsCatalog;
use crate::services::NotReadyError;

pub(super) const DOMAIN: &str = "consul";

/// The longest chain of CNAME records that is followed. Services that name each other form an endless one.
const MAX_CNAME_CHAIN: usize = 4;

/// Answers one question about a name under `consul.`.
pub(super) struct ConsulResolver<'a> {
    pub(super) server: &'a DnsServer,
    pub(super) catalog: &'a DnsCatalog,
    pub(super) zone: Zone<'a>,
    pub(super) query_type: Rtype,
}

impl ConsulResolver<'_> {
    /// Resolves `name`, and follows CNAME records as long as they stay in this server's zones.
    pub(super) async fn resolve(&self, name: &DnsName) -> DnsLookupResult {
        let mut name = name.clone();
        let mut chain = Vec::new();
        while chain.len() <= MAX_CNAME_CHAIN {
            let mut lookup = self.resolve_once(&name).await.unwrap_or(DnsLookupResult::NotReady);
            match &mut lookup {
                DnsLookupResult::Records(records) | DnsLookupResult::PossiblyStaleRecords(records) => {
                    if let [DnsRecord::Cname(target)] = records.as_slice()
                        && self.query_type != Rtype::CNAME
                    {
                        name = target.clone();
                        chain.append(records);
                        continue;
                    }
                    records.splice(..0, chain);
                }
                DnsLookupResult::NoSuchName if !chain.is_empty() => return DnsLookupResult::Records(chain),
                DnsLookupResult::NoSuchName | DnsLookupResult::NotReady => {}
            }
            return lookup;
        }
        DnsLookupResult::NotReady
    }

    async fn resolve_once(&self, name: &DnsName) -> Result<DnsLookupResult, NotReadyError> {
        let labels = lowercase_labels(name);
        let labels: Vec<_> = labels.iter().map(String::as_str).collect();
        let subdomain = match labels.as_slice() {
            [DOMAIN] => return Ok(DnsLookupResult::Records(vec![DnsRecord::Soa, DnsRecord::Ns])),
            [subdomain @ .., DOMAIN] => subdomain,
            [.., name_resolution::DOMAIN] => {
                return Ok(self.server.resolve_name(name, self.query_type).await);
            }
            // The client's resolver follows a CNAME into another domain.
            _ => return Ok(DnsLookupResult::NO_DATA),
        };
        Ok(match ConsulName::parse(subdomain, self.catalog.datacenter()) {
            Some(ConsulName::Service { service, tag, port }) => {
                self.resolve_service(name, service, tag.as_deref(), port).await?
            }
            Some(ConsulName::Node(node)) => self.resolve_node(&node).await?,
            Some(ConsulName::Address(label)) => resolve_hex_address(label),
            Some(ConsulName::EmptyNonTerminal) => DnsLookupResult::NO_DATA,
            Some(ConsulName::OtherDatacenter) => DnsLookupResult::NotReady,
            None => DnsLookupResult::NoSuchName,
        })
    }

    async fn resolve_node(&self, node: &str) -> Result<DnsLookupResult, NotReadyError> {
        let is_complete = self.catalog.is_complete().await;
        let address = self.catalog.node_address(node);
        let directory = self.server.catalog.directory_unless_stopping().await?;
        if let Some(address) = address {
            return Ok(DnsLookupResult::Records(vec![DnsRecord::Address(address)]));
        }
        if !is_complete || self.server.catalog.life_cycle().await?.is_missing(node) {
            return Ok(DnsLookupResult::NotReady);
        }
        let has_subdomains =
            directory.membership().nodes().keys().any(|name| is_subdomain_of(name.as_str(), node));
        Ok(DnsLookupResult::without_records(has_subdomains))
    }

    /// Resolves `name` to the instances of `service` that have `tag` and the named `port`, and are not critical.
    async fn resolve_service(
        &self,
        name: &DnsName,
        service: &str,
        tag: Option<&str>,
        port: Option<&str>,
    ) -> Result<DnsLookupResult, NotReadyError> {
        let covers_cluster = self.catalog.is_complete().await;
        let mut endpoints = self.catalog.service_endpoints(service);
        if let Some(port) = port {
            endpoints.retain_mut(|endpoint| select_port(endpoint, port));
        }
        let directory = self.server.catalog.directory_if_ready().await?;
        if !covers_cluster && directory.has_joined() {
            // The node joined after the endpoints were read, so they may be only some of the service's.
            return Err(NotReadyError::NotJoined);
        }
        let is_pending = Label::new(service).is_ok_and(|service| directory.is_pending(&service));
        let is_complete = covers_cluster && !is_pending;
        if endpoints.is_empty() && service == "consul" && tag.is_none() {
            // Clients use this name to find the Consul API, which this agent serves.
            return self.resolve_node(self.server.node.name().as_str()).await;
        }

        let has_tag = |endpoint: &&ServiceEndpoint| {
            tag.is_none_or(|tag| endpoint.tags.iter().any(|candidate| candidate.eq_ignore_ascii_case(tag)))
        };
        let (critical, mut usable): (Vec<_>, Vec<_>) =
            endpoints.iter().filter(has_tag).partition(|endpoint| endpoint.status == Status::Critical);
        shuffle(&mut usable);
        let records = self.service_records(name, &usable);
        if !records.is_empty() {
            return Ok(DnsLookupResult::Records(records));
        }
        if !usable.is_empty() && is_complete {
            return Ok(DnsLookupResult::NO_DATA);
        }

        if !is_complete || critical.iter().any(|endpoint| endpoint.is_lost_in_isolation) {
            return Ok(DnsLookupResult::NotReady);
        }
        let mut all_tags = endpoints.iter().flat_map(|endpoint| &endpoint.tags);
        let has_subdomains = match tag {
            Some(tag) => all_tags.any(|candidate| is_subdomain_of(candidate, tag)),
            // `_tcp.service.consul` is the parent of `_web._tcp.service.consul`.
            None => service.starts_with('_'),
        };
        Ok(DnsLookupResult::without_records(has_subdomains))
    }

    /// Returns the records of the queried type for `endpoints`.
    fn service_records(&self, name: &DnsName, endpoints: &[&ServiceEndpoint]) -> Vec<DnsRecord> {
        let mut records = Vec::new();
        let mut cname = None;
        for endpoint in endpoints {
            let Some(target) = self.target(name, endpoint) else { continue };
            if self.query_type == Rtype::SRV {
                records.push(DnsRecord::Srv { weight: endpoint.weight, port: endpoint.port, target });
                continue;
            }
            // The tagged addresses `lan_ipv4` and `lan_ipv6` take precedence, each for its IP version.
            let lan_addresses = &endpoint.lan_addresses;
            let untagged =
                target.ip.filter(|ip| lan_addresses.iter().all(|lan| lan.is_ipv4() != ip.is_ipv4()));
            records.extend(lan_addresses.iter().copied().chain(untagged).map(DnsRecord::Address));
            if target.ip.is_none() {
                cname = Some(DnsRecord::Cname(target.name));
            }
        }
        records.retain(|record| record.answers(self.query_type));
        // A CNAME must be the only record of its name (RFC 1034, 3.6.2).
        if records.is_empty() {
            records.extend(cname);
        }
        deduplicate(records)
    }

    /// Returns the host of an instance, or `None` if its address is neither an IP address nor a DNS name.
    fn target(&self, queried_name: &DnsName, endpoint: &ServiceEndpoint) -> Option<Target> {
        if let Ok(ip) = endpoint.address.trim_matches(['[', ']']).parse::<IpAddr>() {
            return Some(self.zone.address_target(ip));
        }
        if !endpoint.address.is_empty() {
            let name = DnsName::vec_from_str(&endpoint.address).ok()?;
            // An instance that advertises its service's own DNS name runs at its node's address.
            if name != *queried_name {
                return Some(Target { name, ip: None });
            }
        }
        let ip = endpoint.node_address;
        // DNS cannot tell apart nodes whose names differ only in case.
        let is_unambiguous = self.catalog.node_address(&endpoint.node.to_ascii_lowercase()) == Some(ip);
        Some(match self.zone.node_name(&endpoint.node) {
            Some(name) if is_unambiguous => Target { name, ip: Some(ip) },
            _ => self.zone.address_target(ip),
        })
    }
}

/// Makes `endpoint` use its port with the given `name`. Returns `false` if it has no such port.
fn select_port(endpoint: &mut ServiceEndpoint, name: &str) -> bool {
    let named_port = endpoint.named_ports.iter().find(|(candidate, _)| candidate.eq_ignore_ascii_case(name));
    endpoint.port = named_port.map_or(0, |(_, port)| *port);
    named_port.is_some()
}
