//! Which names there are under `tidings.`, and their records.

use std::net::IpAddr;

use domain::base::iana::Rtype;
use domain::base::name::Name;
use tidings::{ClientKind, Error, Instance, Label, LookupError, MemberState, TrafficShare, ZonePreference};
use tidings_services::displaced_nodes;

use super::DnsServer;

/// The domain that the server answers for.
pub(super) const DOMAIN: &str = "tidings";

/// A record of an answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum DnsRecord {
    Address(IpAddr),
    Srv {
        weight: u16,
        port: u16,
        ip: IpAddr,
    },
    /// What the domain says of itself: who answers for it, and for how long a "no" holds.
    Soa,
    Ns,
}

/// The result of a search for a name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum DnsLookup {
    /// The name exists, and has these records.
    Records(Vec<DnsRecord>),
    /// Records of which at least one may lead nowhere.
    DoubtfulRecords(Vec<DnsRecord>),
    NoSuchName,
    OutsideZone,
    /// This agent can't say whether there is such a name. Clients ask another one then, if they know one.
    NotReady,
}

impl DnsServer {
    /// Looks for a name, given by its `labels`, and its records of a `kind`.
    pub(super) async fn resolve_name(&self, labels: &[String], kind: Rtype) -> DnsLookup {
        let labels: Vec<_> = labels.iter().map(String::as_str).collect();
        let Some((&DOMAIN, rest)) = labels.split_last() else { return DnsLookup::OutsideZone };
        let mut found = match rest {
            [] => DnsLookup::Records(vec![DnsRecord::Soa, DnsRecord::Ns]),
            // These have no records, and names below them. "No such name" would deny those, too.
            ["service" | "node" | "addr"] | ["_tcp" | "_udp", "service"] => DnsLookup::Records(Vec::new()),
            [name, "service"] => self.resolve_service(name, kind).await,
            [name, "_tcp" | "_udp", "service"] if name.starts_with('_') => {
                self.resolve_service(&name[1..], kind).await
            }
            [name @ .., "node"] => self.resolve_node(&name.join(".")).await.unwrap_or(DnsLookup::NotReady),
            [name, "addr"] => match parse_address_label(name) {
                Some(ip) => DnsLookup::Records(vec![DnsRecord::Address(ip)]),
                None => DnsLookup::NoSuchName,
            },
            _ => DnsLookup::NoSuchName,
        };
        if let DnsLookup::Records(records) | DnsLookup::DoubtfulRecords(records) = &mut found {
            records.retain(|record| kind == Rtype::ANY || kind == record.record_type());
        }
        found
    }

    /// The instances of a service, in random order. Who asks for addresses sends requests there, and gets those of one zone.
    /// Others take the answer for all that there is.
    async fn resolve_service(&self, name: &str, kind: Rtype) -> DnsLookup {
        let Ok(name) = Label::new(name) else { return DnsLookup::NoSuchName };
        let Ok(known) = self.catalog.ready_directory().await else { return DnsLookup::NotReady };
        let named = if kind == Rtype::SRV {
            known.lookup(ClientKind::Balancer, Some(&name), |_| true)
        } else {
            // A client of one version of IP has no use for a zone that has only the other one.
            let fits = |one: &Instance| match kind {
                Rtype::A => one.address.is_ipv4(),
                Rtype::AAAA => one.address.is_ipv6(),
                _ => true,
            };
            let portions = known.traffic_shares(&name, &ZonePreference::Near, fits);
            portions.map(|all| {
                TrafficShare::choose_weighted(&all, random_u64())
                    .map(|one| one.instances.clone())
                    .unwrap_or_default()
            })
        };
        let mut named = match named {
            Ok(named) => named,
            Err(LookupError::Unknown) => return DnsLookup::NotReady,
            Err(LookupError::NoSuchService) => return DnsLookup::NoSuchName,
            Err(_) => return DnsLookup::Records(Vec::new()),
        };
        shuffle(&mut named);
        let is_doubtful = named.iter().any(|instance| instance.is_doubtful);
        let mut records: Vec<DnsRecord> = Vec::new();
        for instance in named {
            let ip = instance.address.ip();
            let port = instance.address.port();
            let record = if kind == Rtype::SRV {
                DnsRecord::Srv { weight: instance.weight, port, ip }
            } else {
                DnsRecord::Address(ip)
            };
            // Two instances on one machine have the same address.
            if !records.contains(&record) {
                records.push(record);
            }
        }
        if is_doubtful { DnsLookup::DoubtfulRecords(records) } else { DnsLookup::Records(records) }
    }

    /// The address of a node, unless it has left or another node has taken that address.
    async fn resolve_node(&self, name: &str) -> Result<DnsLookup, Error> {
        // Asked first, because a member list from before the node joined may be incomplete.
        let has_joined = self.catalog.ensure_joined().await.is_ok();
        let members = self.node.members().await?;
        let found = members.iter().find(|member| member.name.as_str().eq_ignore_ascii_case(name));
        let Some(member) = found else {
            let below = format!(".{name}");
            let is_above = |name: &str| name.to_ascii_lowercase().ends_with(&below);
            return Ok(if members.iter().any(|member| is_above(member.name.as_str())) {
                DnsLookup::Records(Vec::new())
            } else if has_joined {
                DnsLookup::NoSuchName
            } else {
                DnsLookup::NotReady
            });
        };
        let address = vec![DnsRecord::Address(member.address.ip())];
        let silence = self.node.unresponsive_nodes().await?;
        if displaced_nodes(members.iter(), &silence).contains(&member.name) {
            return Ok(DnsLookup::Records(Vec::new()));
        }
        let is_silent = silence.excludes(&member.name);
        Ok(match member.standing {
            MemberState::Departed => DnsLookup::Records(Vec::new()),
            MemberState::Live if !is_silent => DnsLookup::Records(address),
            // It may run. Its name has no other address.
            MemberState::Live | MemberState::Unreachable => DnsLookup::DoubtfulRecords(address),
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

    /// The name that an SRV record points to, and its address. `None` for other records.
    pub(super) fn srv_target(&self) -> Option<(Name<Vec<u8>>, IpAddr)> {
        let Self::Srv { ip, .. } = self else { return None };
        let name = Name::vec_from_str(&format!("{}.addr.{DOMAIN}.", encode_address_label(*ip)));
        Some((name.ok()?, *ip))
    }
}

/// An address as a label: its bytes in hex.
fn encode_address_label(ip: IpAddr) -> String {
    match ip {
        IpAddr::V4(ip) => format!("{:08x}", ip.to_bits()),
        IpAddr::V6(ip) => format!("{:032x}", ip.to_bits()),
    }
}

fn parse_address_label(label: &str) -> Option<IpAddr> {
    match label.len() {
        8 => Some(IpAddr::V4(u32::from_str_radix(label, 16).ok()?.into())),
        32 => Some(IpAddr::V6(u128::from_str_radix(label, 16).ok()?.into())),
        _ => None,
    }
}

/// Random bits.
fn random_u64() -> u64 {
    use std::hash::{BuildHasher as _, RandomState};
    RandomState::new().hash_one(0)
}

/// Puts `items` in random order, since many clients take the first one.
fn shuffle<T>(items: &mut [T]) {
    use std::hash::{BuildHasher as _, RandomState};
    let random = RandomState::new();
    for last in (1..items.len()).rev() {
        let other = random.hash_one(last) % (last as u64 + 1);
        items.swap(last, usize::try_from(other).unwrap_or(last));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_labels() {
        for (ip, label) in [("10.0.0.7", "0a000007"), ("::1", "00000000000000000000000000000001")] {
            let ip: IpAddr = ip.parse().expect("an address");
            assert_eq!(encode_address_label(ip), label);
            assert_eq!(parse_address_label(label), Some(ip));
        }
        assert_eq!(parse_address_label("0a00000x"), None);
        assert_eq!(parse_address_label(""), None);
    }

    #[test]
    fn each_order_comes_up() {
        let orders: std::collections::BTreeSet<_> = (0..500)
            .map(|_| {
                let mut items = [1, 2, 3];
                shuffle(&mut items);
                items
            })
            .collect();
        assert_eq!(orders.len(), 6);
    }
}
