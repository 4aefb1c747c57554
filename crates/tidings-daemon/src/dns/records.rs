//! The zones, records and lookup results that name resolution hands to the message encoder.

use std::collections::HashSet;
use std::net::IpAddr;

use domain::base::iana::Rtype;
use domain::base::name::{Name, ToLabelIter as _};
use tidings::internal::net::is_local_ip;

pub(super) type DnsName = Name<Vec<u8>>;

/// A top-level domain that the server answers for.
#[derive(Clone, Copy)]
pub(super) struct Zone<'a> {
    pub(super) domain: &'static str,
    /// The label that precedes the domain in the names of hosts, as in `api-1.node.dc1.consul`.
    pub(super) datacenter: Option<&'a str>,
}

/// A DNS record for the answer section, before it is encoded.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum DnsRecord {
    Address(IpAddr),
    Srv {
        weight: u16,
        port: u16,
        target: Target,
    },
    /// An alias. The records after it belong to the name that it points to.
    #[cfg(feature = "consul")]
    Cname(DnsName),
    /// The zone's SOA record, which names its server and says how long negative responses may be cached.
    Soa,
    Ns,
}

/// The host that a record points to.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Target {
    pub(super) name: DnsName,
    /// The host's address, unless the instance was registered with a hostname.
    pub(super) ip: Option<IpAddr>,
}

/// The result of resolving a DNS name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum DnsLookupResult {
    /// The name exists, and has these records.
    Records(Vec<DnsRecord>),
    /// The name exists, but at least one of these records points to an instance or node that may be down.
    PossiblyStaleRecords(Vec<DnsRecord>),
    NoSuchName,
    /// This agent cannot tell whether the name exists. The response is SERVFAIL, so that clients try another
    /// server if they know one.
    NotReady,
}

impl DnsLookupResult {
    /// The name exists, but has no records.
    pub(super) const NO_DATA: Self = Self::Records(Vec::new());

    /// Returns the result for a name without records. NXDOMAIN would also deny its subdomains (RFC 8020).
    pub(super) fn without_records(has_subdomains: bool) -> Self {
        if has_subdomains { Self::NO_DATA } else { Self::NoSuchName }
    }

    /// Removes the records that would send a `client` on another machine to its own loopback interface.
    pub(super) fn hide_loopback_from(&mut self, client: IpAddr) {
        let (Self::Records(records) | Self::PossiblyStaleRecords(records)) = self else { return };
        if records.iter().any(DnsRecord::is_loopback) && is_local_ip(client.to_canonical()) == Some(false) {
            records.retain(|record| !record.is_loopback());
        }
    }
}

impl Zone<'_> {
    pub(super) fn apex(self) -> DnsName {
        Name::vec_from_str(self.domain).expect("the domain is a label")
    }

    /// Returns the mailbox for the SOA record (RFC 2142, section 7).
    pub(super) fn mailbox(self) -> DnsName {
        Name::vec_from_str(&format!("hostmaster.{}", self.domain)).expect("the domain is a label")
    }

    /// Returns the DNS name of `node`, or `None` if the node's name is not valid in DNS.
    pub(super) fn node_name(self, node: &str) -> Option<DnsName> {
        self.qualify(&format!("{node}.node"))
    }

    /// Returns a target whose name encodes `ip`.
    pub(super) fn address_target(self, ip: IpAddr) -> Target {
        let name = self.qualify(&format!("{}.addr", encode_hex_ip_label(ip)));
        Target { name: name.expect("the configuration accepts only labels as datacentres"), ip: Some(ip) }
    }

    fn qualify(self, host: &str) -> Option<DnsName> {
        let name = match self.datacenter {
            Some(datacenter) => format!("{host}.{datacenter}.{}", self.domain),
            None => format!("{host}.{}", self.domain),
        };
        Name::vec_from_str(&name).ok()
    }
}

impl DnsRecord {
    /// Returns whether the record belongs in the answer to a query of `query_type`.
    pub(super) fn answers(&self, query_type: Rtype) -> bool {
        let record_type = match self {
            Self::Address(IpAddr::V4(_)) => Rtype::A,
            Self::Address(IpAddr::V6(_)) => Rtype::AAAA,
            Self::Srv { .. } => Rtype::SRV,
            #[cfg(feature = "consul")]
            Self::Cname(_) => return true,
            Self::Soa => Rtype::SOA,
            Self::Ns => Rtype::NS,
        };
        query_type == Rtype::ANY || query_type == record_type
    }

    fn is_loopback(&self) -> bool {
        let is_localhost = |name: &DnsName| lowercase_labels(name) == ["localhost"];
        match self {
            Self::Address(ip) | Self::Srv { target: Target { ip: Some(ip), .. }, .. } => {
                ip.to_canonical().is_loopback()
            }
            Self::Srv { target, .. } => is_localhost(&target.name),
            #[cfg(feature = "consul")]
            Self::Cname(name) => is_localhost(name),
            Self::Soa | Self::Ns => false,
        }
    }

    /// Returns the target name of an SRV record with the target's address, if that is known.
    pub(super) fn srv_target(&self) -> Option<(&DnsName, IpAddr)> {
        let Self::Srv { target, .. } = self else { return None };
        Some((&target.name, target.ip?))
    }
}

/// Removes repeated records, such as the addresses of two instances on one machine, and keeps the order.
pub(super) fn deduplicate(mut records: Vec<DnsRecord>) -> Vec<DnsRecord> {
    let mut seen = HashSet::new();
    records.retain(|record| seen.insert(record.clone()));
    records
}

pub(super) fn lowercase_labels(name: &DnsName) -> Vec<String> {
    name.iter_labels()
        .filter(|label| !label.is_root())
        .map(|label| String::from_utf8_lossy(label.as_slice()).to_ascii_lowercase())
        .collect()
}

/// Encodes an IP address as a DNS label of hexadecimal digits, for example `0a000007` for 10.0.0.7.
fn encode_hex_ip_label(ip: IpAddr) -> String {
    match ip {
        IpAddr::V4(ip) => format!("{:08x}", ip.to_bits()),
        IpAddr::V6(ip) => format!("{:032x}", ip.to_bits()),
    }
}

pub(super) fn parse_hex_ip_label(label: &str) -> Option<IpAddr> {
    match label.len() {
        8 => Some(IpAddr::V4(u32::from_str_radix(label, 16).ok()?.into())),
        32 => Some(IpAddr::V6(u128::from_str_radix(label, 16).ok()?.into())),
        _ => None,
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
}
