//! Resolves names under `tidings.` to DNS records, from the service catalog and the member list. The parent
//! module lists the supported names.

use std::net::IpAddr;

use domain::base::iana::Rtype;
use domain::base::name::Name;
use tidings::services::{ClientKind, Instance, Label, LookupError, TrafficShare, ZonePreference};
use tidings::{Error, MemberState};
use tidings_services::displaced_nodes;

use super::DnsServer;

/// The domain that the server answers for.
pub(super) const DOMAIN: &str = "tidings";

/// A DNS record for the answer section, before it is encoded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum DnsRecord {
    Address(IpAddr),
    Srv {
        weight: u16,
        port: u16,
        ip: IpAddr,
    },
    /// The zone's SOA record, which names its server and says how long negative responses may be cached.
    Soa,
    Ns,
}

/// The result of resolving a DNS name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum DnsLookupResult {
    /// The name exists, and has these records.
    Records(Vec<DnsRecord>),
    /// The name exists, but at least one of these records points to an instance or node that may be down.
    PossiblyStaleRecords(Vec<DnsRecord>),
    NoSuchName,
    OutsideZone,
    /// This agent cannot yet tell whether the name exists. The response is SERVFAIL, so that clients try
    /// another server if they know one.
    NotReady,
}

impl DnsServer {
    /// Resolves the name that consists of `labels` to its records of type `query_type`.
    pub(super) async fn resolve_name(&self, labels: &[String], query_type: Rtype) -> DnsLookupResult {
        let labels: Vec<_> = labels.iter().map(String::as_str).collect();
        let Some((&DOMAIN, subdomain)) = labels.split_last() else { return DnsLookupResult::OutsideZone };
        let mut lookup = match subdomain {
            [] => DnsLookupResult::Records(vec![DnsRecord::Soa, DnsRecord::Ns]),
            // These names have no records but do have subdomains, whose existence NXDOMAIN would also deny.
            ["service" | "node" | "addr"] | ["_tcp" | "_udp", "service"] => {
                DnsLookupResult::Records(Vec::new())
            }
            [name, "service"] => self.resolve_service(name, query_type).await,
            [name, "_tcp" | "_udp", "service"] if name.starts_with('_') => {
                self.resolve_service(&name[1..], query_type).await
            }
            [name @ .., "node"] => {
                self.resolve_node(&name.join(".")).await.unwrap_or(DnsLookupResult::NotReady)
            }
            [name, "addr"] => match parse_hex_ip_label(name) {
                Some(ip) => DnsLookupResult::Records(vec![DnsRecord::Address(ip)]),
                None => DnsLookupResult::NoSuchName,
            },
            _ => DnsLookupResult::NoSuchName,
        };
        if let DnsLookupResult::Records(records) | DnsLookupResult::PossiblyStaleRecords(records) =
            &mut lookup
        {
            records.retain(|record| query_type == Rtype::ANY || query_type == record.record_type());
        }
        lookup
    }

    /// Resolves a service to its instances, in random order.
    ///
    /// An A or AAAA query gets the instances of one availability zone, because its client sends requests
    /// straight to the returned addresses. An SRV query gets the instances of all zones, because its client
    /// treats the response as the complete list.
    async fn resolve_service(&self, name: &str, query_type: Rtype) -> DnsLookupResult {
        let Ok(name) = Label::new(name) else { return DnsLookupResult::NoSuchName };
        let Ok(directory) = self.catalog.directory_if_ready().await else { return DnsLookupResult::NotReady };
        let lookup = if query_type == Rtype::SRV {
            directory.lookup(ClientKind::Balancer, Some(&name), |_| true)
        } else {
            // An IPv4 client has no use for a zone that has only IPv6 instances, and vice versa.
            let has_queried_ip_version = |instance: &Instance| match query_type {
                Rtype::A => instance.address.is_ipv4(),
                Rtype::AAAA => instance.address.is_ipv6(),
                _ => true,
            };
            let traffic_shares =
                directory.traffic_shares(&name, &ZonePreference::Near, has_queried_ip_version);
            traffic_shares.map(|shares| {
                TrafficShare::choose_weighted(&shares, random_u64())
                    .map(|share| share.instances.clone())
                    .unwrap_or_default()
            })
        };
        let mut instances = match lookup {
            Ok(named) => named,
            Err(LookupError::Unknown) => return DnsLookupResult::NotReady,
            Err(LookupError::NoSuchService) => return DnsLookupResult::NoSuchName,
            Err(_) => return DnsLookupResult::Records(Vec::new()),
        };
        shuffle(&mut instances);
        let is_doubtful = instances.iter().any(|instance| instance.is_doubtful);
        let mut records: Vec<DnsRecord> = Vec::new();
        for instance in instances {
            let ip = instance.address.ip();
            let port = instance.address.port();
            let record = if query_type == Rtype::SRV {
                DnsRecord::Srv { weight: instance.weight, port, ip }
            } else {
                DnsRecord::Address(ip)
            };
            // Two instances on one machine have the same address.
            if !records.contains(&record) {
                records.push(record);
            }
        }
        if is_doubtful {
            DnsLookupResult::PossiblyStaleRecords(records)
        } else {
            DnsLookupResult::Records(records)
        }
    }

    /// Resolves a node name to the node's address. The name has no records if the node has left, or if
    /// another node has taken over its address.
    async fn resolve_node(&self, name: &str) -> Result<DnsLookupResult, Error> {
        // This is checked first, because a member list from before the node joined may be incomplete.
        let has_joined = self.catalog.ensure_joined().await.is_ok();
        let members = self.node.members().await?;
        let found_member = members.iter().find(|member| member.name.as_str().eq_ignore_ascii_case(name));
        let Some(member) = found_member else {
            let suffix = format!(".{name}");
            let is_subdomain = |name: &str| name.to_ascii_lowercase().ends_with(&suffix);
            return Ok(if members.iter().any(|member| is_subdomain(member.name.as_str())) {
                DnsLookupResult::Records(Vec::new())
            } else if has_joined {
                DnsLookupResult::NoSuchName
            } else {
                DnsLookupResult::NotReady
            });
        };
        let address = vec![DnsRecord::Address(member.address.ip())];
        let unresponsive = self.node.unresponsive_nodes().await?;
        if displaced_nodes(members.iter(), &unresponsive).contains(&member.name) {
            return Ok(DnsLookupResult::Records(Vec::new()));
        }
        let is_silent = unresponsive.excludes(&member.name);
        Ok(match member.standing {
            MemberState::Departed => DnsLookupResult::Records(Vec::new()),
            MemberState::Live if !is_silent => DnsLookupResult::Records(address),
            // The node may still be running, and there is no other address to offer for its name.
            MemberState::Live | MemberState::Unreachable => DnsLookupResult::PossiblyStaleRecords(address),
        })
    }
}

impl DnsRecord {
    fn record_type(&self) -> Rtype {
        match self {
            Self::Address(IpAddr::V4(_)) => Rtype::A,
            Self::Address(IpAddr::V6(_)) => Rtype::AAAA,
            Self::Srv { .. } => Rtype::SRV,
            Self::Soa => Rtype::SOA,
            Self::Ns => Rtype::NS,
        }
    }

    /// Returns the target name of an SRV record and the target's address, or `None` for other records.
    pub(super) fn srv_target(&self) -> Option<(Name<Vec<u8>>, IpAddr)> {
        let Self::Srv { ip, .. } = self else { return None };
        let name = Name::vec_from_str(&format!("{}.addr.{DOMAIN}.", encode_hex_ip_label(*ip)));
        Some((name.ok()?, *ip))
    }
}

/// Encodes an IP address as a DNS label of hexadecimal digits, for example `0a000007` for 10.0.0.7.
fn encode_hex_ip_label(ip: IpAddr) -> String {
    match ip {
        IpAddr::V4(ip) => format!("{:08x}", ip.to_bits()),
        IpAddr::V6(ip) => format!("{:032x}", ip.to_bits()),
    }
}

fn parse_hex_ip_label(label: &str) -> Option<IpAddr> {
    match label.len() {
        8 => Some(IpAddr::V4(u32::from_str_radix(label, 16).ok()?.into())),
        32 => Some(IpAddr::V6(u128::from_str_radix(label, 16).ok()?.into())),
        _ => None,
    }
}

/// Returns a random number, derived from the standard library's random hash keys.
fn random_u64() -> u64 {
    use std::hash::{BuildHasher as _, RandomState};
    RandomState::new().hash_one(0)
}

/// Puts `items` in random order, because many clients use only the first record.
fn shuffle<T>(items: &mut [T]) {
    use std::hash::{BuildHasher as _, RandomState};
    let random = RandomState::new();
    for last in (1..items.len()).rev() {
        let swap_index = random.hash_one(last) % (last as u64 + 1);
        items.swap(last, usize::try_from(swap_index).unwrap_or(last));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hex_ip_labels_round_trip() {
        for (ip, label) in [("10.0.0.7", "0a000007"), ("::1", "00000000000000000000000000000001")] {
            let ip: IpAddr = ip.parse().expect("an address");
            assert_eq!(encode_hex_ip_label(ip), label);
            assert_eq!(parse_hex_ip_label(label), Some(ip));
        }
        assert_eq!(parse_hex_ip_label("0a00000x"), None);
        assert_eq!(parse_hex_ip_label(""), None);
    }

    #[test]
    fn shuffle_produces_every_permutation() {
        let permutations: std::collections::BTreeSet<_> = (0..500)
            .map(|_| {
                let mut items = [1, 2, 3];
                shuffle(&mut items);
                items
            })
            .collect();
        assert_eq!(permutations.len(), 6);
    }
}
