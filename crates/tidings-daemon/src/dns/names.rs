//! Which names there are under `tidings.`, and their records.

use std::net::IpAddr;

use domain::base::iana::Rtype;
use domain::base::name::Name;
use tidings::{Asker, Error, Instance, Label, MemberState, Portion, Unnamed, Within};
use tidings_services::displaced_nodes;

use super::Dns;

/// The domain that the server answers for.
pub(super) const DOMAIN: &str = "tidings";

/// A record of an answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Record {
    Address(IpAddr),
    Service {
        weight: u16,
        port: u16,
        ip: IpAddr,
    },
    /// What the domain says of itself: who answers for it, and for how long a "no" holds.
    Authority,
    NameServer,
}

/// The result of a search for a name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Found {
    /// The name exists, and has these records.
    Records(Vec<Record>),
    /// Records of which at least one may lead nowhere.
    Doubtful(Vec<Record>),
    NoSuchName,
    NotOurs,
    /// This agent can't say whether there is such a name. Clients ask another one then, if they know one.
    Unknown,
}

impl Dns {
    /// Looks for a name, given by its `labels`, and its records of a `kind`.
    pub(super) async fn find(&self, labels: &[String], kind: Rtype) -> Found {
        let labels: Vec<_> = labels.iter().map(String::as_str).collect();
        let Some((&DOMAIN, rest)) = labels.split_last() else { return Found::NotOurs };
        let mut found = match rest {
            [] => Found::Records(vec![Record::Authority, Record::NameServer]),
            // These have no records, and names below them. "No such name" would deny those, too.
            ["service" | "node" | "addr"] | ["_tcp" | "_udp", "service"] => Found::Records(Vec::new()),
            [name, "service"] => self.of_service(name, kind).await,
            [name, "_tcp" | "_udp", "service"] if name.starts_with('_') => {
                self.of_service(&name[1..], kind).await
            }
            [name @ .., "node"] => self.of_node(&name.join(".")).await.unwrap_or(Found::Unknown),
            [name, "addr"] => match read_address(name) {
                Some(ip) => Found::Records(vec![Record::Address(ip)]),
                None => Found::NoSuchName,
            },
            _ => Found::NoSuchName,
        };
        if let Found::Records(records) | Found::Doubtful(records) = &mut found {
            records.retain(|record| kind == Rtype::ANY || kind == record.kind());
        }
        found
    }

    /// The instances of a service, in random order. Who asks for addresses sends requests there, and gets those of one zone.
    /// Others take the answer for all that there is.
    async fn of_service(&self, name: &str, kind: Rtype) -> Found {
        let Ok(name) = Label::new(name) else { return Found::NoSuchName };
        let Ok(known) = self.catalog.directory().await else { return Found::Unknown };
        let named = if kind == Rtype::SRV {
            known.named(Asker::Balancer, Some(&name), |_| true)
        } else {
            // A client of one version of IP has no use for a zone that has only the other one.
            let fits = |one: &Instance| match kind {
                Rtype::A => one.address.is_ipv4(),
                Rtype::AAAA => one.address.is_ipv6(),
                _ => true,
            };
            let portions = known.portions(&name, &Within::Near, fits);
            portions
                .map(|all| Portion::draw(&all, random()).map(|one| one.instances.clone()).unwrap_or_default())
        };
        let mut named = match named {
            Ok(named) => named,
            Err(Unnamed::Unknown) => return Found::Unknown,
            Err(Unnamed::NoSuchService) => return Found::NoSuchName,
            Err(_) => return Found::Records(Vec::new()),
        };
        shuffle(&mut named);
        let is_doubtful = named.iter().any(|instance| instance.is_doubtful);
        let mut records: Vec<Record> = Vec::new();
        for instance in named {
            let ip = instance.address.ip();
            let port = instance.address.port();
            let record = if kind == Rtype::SRV {
                Record::Service { weight: instance.weight, port, ip }
            } else {
                Record::Address(ip)
            };
            // Two instances on one machine have the same address.
            if !records.contains(&record) {
                records.push(record);
            }
        }
        if is_doubtful { Found::Doubtful(records) } else { Found::Records(records) }
    }

    /// The address of a node, unless it has left or another node has taken that address.
    async fn of_node(&self, name: &str) -> Result<Found, Error> {
        // Asked first, because a member list from before the node joined may be incomplete.
        let has_joined = self.catalog.joined().await.is_ok();
        let members = self.node.members().await?;
        let found = members.iter().find(|member| member.name.as_str().eq_ignore_ascii_case(name));
        let Some(member) = found else {
            let below = format!(".{name}");
            let is_above = |name: &str| name.to_ascii_lowercase().ends_with(&below);
            return Ok(if members.iter().any(|member| is_above(member.name.as_str())) {
                Found::Records(Vec::new())
            } else if has_joined {
                Found::NoSuchName
            } else {
                Found::Unknown
            });
        };
        let address = vec![Record::Address(member.address.ip())];
        let silence = self.node.silent().await?;
        if displaced_nodes(members.iter(), &silence).contains(&member.name) {
            return Ok(Found::Records(Vec::new()));
        }
        let is_silent = silence.excludes(&member.name);
        Ok(match member.standing {
            MemberState::Departed => Found::Records(Vec::new()),
            MemberState::Live if !is_silent => Found::Records(address),
            // It may run. Its name has no other address.
            MemberState::Live | MemberState::Unreachable => Found::Doubtful(address),
        })
    }
}

impl Record {
    fn kind(&self) -> Rtype {
        match self {
            Self::Address(IpAddr::V4(_)) => Rtype::A,
            Self::Address(IpAddr::V6(_)) => Rtype::AAAA,
            Self::Service { .. } => Rtype::SRV,
            Self::Authority => Rtype::SOA,
            Self::NameServer => Rtype::NS,
        }
    }

    /// The name that an SRV record points to, and its address. `None` for other records.
    pub(super) fn target(&self) -> Option<(Name<Vec<u8>>, IpAddr)> {
        let Self::Service { ip, .. } = self else { return None };
        let name = Name::vec_from_str(&format!("{}.addr.{DOMAIN}.", write_address(*ip)));
        Some((name.ok()?, *ip))
    }
}

/// An address as a label: its bytes in hex.
fn write_address(ip: IpAddr) -> String {
    match ip {
        IpAddr::V4(ip) => format!("{:08x}", ip.to_bits()),
        IpAddr::V6(ip) => format!("{:032x}", ip.to_bits()),
    }
}

fn read_address(label: &str) -> Option<IpAddr> {
    match label.len() {
        8 => Some(IpAddr::V4(u32::from_str_radix(label, 16).ok()?.into())),
        32 => Some(IpAddr::V6(u128::from_str_radix(label, 16).ok()?.into())),
        _ => None,
    }
}

/// Random bits.
fn random() -> u64 {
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
            assert_eq!(write_address(ip), label);
            assert_eq!(read_address(label), Some(ip));
        }
        assert_eq!(read_address("0a00000x"), None);
        assert_eq!(read_address(""), None);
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
