//! Resolves names under `tidings.` to DNS records, from the service catalog and the member list. The parent
//! module lists the supported names.

use std::collections::BTreeSet;

use domain::base::iana::Rtype;
use tidings::services::{ClientKind, Instance, LookupError, ServiceName, TrafficShare, ZonePreference};

use super::DnsServer;
use super::records::{
    DnsLookupResult, DnsName, DnsRecord, Zone, deduplicate, lowercase_labels, parse_hex_ip_label,
};
use crate::services::NotReadyError;

pub(super) const DOMAIN: &str = "tidings";
pub(super) const ZONE: Zone<'static> = Zone { domain: DOMAIN, datacenter: None };

/// How a query spells the name of a service.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NameForm {
    /// `web.service`, which exists even without a usable instance, because NXDOMAIN would deny its subdomains too.
    Plain,
    /// `_web._tcp.service`, which has no subdomains, and is NXDOMAIN without a usable instance. `HAProxy` would
    /// take an empty answer for a failure, and keep its last servers.
    Rfc2782,
}

impl DnsServer {
    /// Resolves a name under `tidings.`. The result may include records of other types than `query_type`.
    pub(super) async fn resolve_name(&self, name: &DnsName, query_type: Rtype) -> DnsLookupResult {
        let labels = lowercase_labels(name);
        let labels: Vec<_> = labels.iter().map(String::as_str).collect();
        let Some((&DOMAIN, subdomain)) = labels.split_last() else { return DnsLookupResult::NoSuchName };
        match subdomain {
            [] => DnsLookupResult::Records(vec![DnsRecord::Soa, DnsRecord::Ns]),
            // These names have no records but do have subdomains, whose existence NXDOMAIN would also deny.
            ["service" | "node" | "addr"] => DnsLookupResult::NO_DATA,
            // Whether any instance has this tag is not checked, because that would read every service.
            [tag, "service"] if tag.starts_with('_') => DnsLookupResult::NO_DATA,
            [name, "service"] => self.resolve_service(name, None, query_type, NameForm::Plain).await,
            [name, protocol, "service"] if name.starts_with('_') && protocol.starts_with('_') => {
                self.resolve_rfc2782_name(&name[1..], &protocol[1..], query_type).await
            }
            [tag @ .., name, "service"] => {
                self.resolve_service(name, Some(&tag.join(".")), query_type, NameForm::Plain).await
            }
            [name @ .., "node"] => {
                self.resolve_node(&name.join(".")).await.unwrap_or(DnsLookupResult::NotReady)
            }
            [label, "addr"] => resolve_hex_address(label),
            _ => DnsLookupResult::NoSuchName,
        }
    }

    /// Resolves `_name._protocol.service`, where the protocol may be a tag.
    async fn resolve_rfc2782_name(&self, name: &str, protocol: &str, query_type: Rtype) -> DnsLookupResult {
        let tag = Some(protocol).filter(|tag| !matches!(*tag, "tcp" | "udp"));
        let result = self.resolve_service(name, tag, query_type, NameForm::Rfc2782).await;
        let key = format!("{name}.{protocol}");
        match &result {
            DnsLookupResult::Records(records) | DnsLookupResult::PossiblyStaleRecords(records) => {
                if !records.is_empty() {
                    self.served_names.insert(key);
                }
            }
            // NXDOMAIN would make a proxy drop the servers of a missing member, which may be running.
            DnsLookupResult::NoSuchName if !self.served_names.contains(&key) => {
                if !self.catalog.life_cycle().await.is_ok_and(|status| status.is_complete()) {
                    return DnsLookupResult::NotReady;
                }
            }
            DnsLookupResult::NoSuchName | DnsLookupResult::NotReady => {}
        }
        result
    }

    /// Resolves a service to its instances, or to those with `tag`, in random order.
    ///
    /// An A or AAAA query gets the instances of one availability zone, because its client sends requests
    /// straight to the returned addresses. An SRV query gets the instances of all zones, because its client
    /// treats the response as the complete list.
    async fn resolve_service(
        &self,
        name: &str,
        tag: Option<&str>,
        query_type: Rtype,
        form: NameForm,
    ) -> DnsLookupResult {
        let Ok(name) = ServiceName::new(name) else { return DnsLookupResult::NoSuchName };
        let Ok(directory) = self.catalog.directory_if_ready().await else { return DnsLookupResult::NotReady };
        let matches_tag = |instance: &Instance| tag.is_none_or(|tag| has_tag(instance, tag));
        let lookup = if query_type == Rtype::SRV {
            directory.lookup_named(ClientKind::Balancer, Some(&name), matches_tag)
        } else {
            // A doubtful instance is no fallback for a live one of the other IP version, because a dual-stack
            // client asks for both, and may prefer the dead address.
            let usable =
                directory.lookup_named(ClientKind::Caller, Some(&name), matches_tag).unwrap_or_default();
            let usable: BTreeSet<_> =
                usable.into_iter().map(|instance| (&instance.node, &instance.id)).collect();
            // An IPv4 client has no use for a zone that has only IPv6 instances, and vice versa.
            let has_queried_ip_version = |instance: &Instance| match query_type {
                Rtype::A => instance.address.is_ipv4(),
                Rtype::AAAA => instance.address.is_ipv6(),
                _ => true,
            };
            let filter = |instance: &Instance| {
                usable.contains(&(&instance.node, &instance.id)) && has_queried_ip_version(instance)
            };
            let traffic_shares = directory.traffic_shares_named(&name, &ZonePreference::Near, filter);
            traffic_shares.map(|shares| {
                TrafficShare::choose_weighted(&shares, random_u64())
                    .map(|share| share.instances.clone())
                    .unwrap_or_default()
            })
        };
        let all_instances = directory.instances_named(&name).unwrap_or_default();
        let mut instances = match lookup {
            Ok(named) => named,
            Err(LookupError::Unknown | LookupError::Ambiguous) => return DnsLookupResult::NotReady,
            Err(LookupError::NoSuchService) => return DnsLookupResult::NoSuchName,
            Err(_) if form == NameForm::Rfc2782 => {
                // The name exists if only the queried IP version has no instance.
                let usable = directory.lookup_named(ClientKind::Balancer, Some(&name), matches_tag);
                return if usable.is_ok() { DnsLookupResult::NO_DATA } else { DnsLookupResult::NoSuchName };
            }
            Err(_) if all_instances.iter().any(matches_tag) => {
                return DnsLookupResult::NO_DATA;
            }
            Err(_) => {
                let mut all_tags = all_instances.iter().flat_map(tag_names);
                let has_subdomains =
                    tag.is_some_and(|tag| all_tags.any(|candidate| is_subdomain_of(&candidate, tag)));
                return DnsLookupResult::without_records(has_subdomains);
            }
        };
        shuffle(&mut instances);
        let is_doubtful = instances.iter().any(|instance| instance.is_doubtful);
        let mut records: Vec<DnsRecord> = Vec::new();
        for instance in instances {
            let ip = instance.address.ip();
            let port = instance.address.port();
            let record = if query_type == Rtype::SRV {
                DnsRecord::Srv { weight: instance.weight, port, target: ZONE.address_target(ip) }
            } else {
                DnsRecord::Address(ip)
            };
            records.push(record);
        }
        let records = deduplicate(records);
        if is_doubtful {
            DnsLookupResult::PossiblyStaleRecords(records)
        } else {
            DnsLookupResult::Records(records)
        }
    }

    /// Resolves a node name to the node's address. The name has no records if the node has left, or if
    /// another node has taken over its address.
    async fn resolve_node(&self, name: &str) -> Result<DnsLookupResult, NotReadyError> {
        let directory = self.catalog.directory_unless_stopping().await?;
        let nodes = directory.membership().nodes();
        let Some((_, status)) = nodes.iter().find(|(node, _)| node.as_str().eq_ignore_ascii_case(name))
        else {
            return Ok(if nodes.keys().any(|node| is_subdomain_of(node.as_str(), name)) {
                DnsLookupResult::NO_DATA
            } else if directory.has_joined() && !self.catalog.life_cycle().await?.is_missing(name) {
                DnsLookupResult::NoSuchName
            } else {
                DnsLookupResult::NotReady
            });
        };
        let address = vec![DnsRecord::Address(status.address.ip())];
        Ok(if status.has_left || status.is_displaced {
            DnsLookupResult::NO_DATA
        } else if status.is_responsive {
            DnsLookupResult::Records(address)
        } else {
            // The node may still be running, and there is no other address to offer for its name.
            DnsLookupResult::PossiblyStaleRecords(address)
        })
    }
}

/// Returns an instance's tags as DNS names spell them: `KEY=VALUE`, or `KEY` if the value is empty.
fn tag_names(instance: &Instance) -> impl Iterator<Item = String> {
    instance
        .tags
        .iter()
        .map(|(key, value)| if value.is_empty() { key.clone() } else { format!("{key}={value}") })
}

fn has_tag(instance: &Instance, tag: &str) -> bool {
    tag_names(instance).any(|candidate| candidate.eq_ignore_ascii_case(tag))
}

/// Returns whether `name` lies below `parent`, which must be in lower case.
pub(super) fn is_subdomain_of(name: &str, parent: &str) -> bool {
    name.to_ascii_lowercase().strip_suffix(parent).is_some_and(|prefix| prefix.ends_with('.'))
}

/// Resolves the first label of a name such as `0a000007.addr.tidings`.
pub(super) fn resolve_hex_address(label: &str) -> DnsLookupResult {
    match parse_hex_ip_label(label) {
        Some(ip) => DnsLookupResult::Records(vec![DnsRecord::Address(ip)]),
        None => DnsLookupResult::NoSuchName,
    }
}

/// Returns a random number, derived from the standard library's random hash keys.
fn random_u64() -> u64 {
    use std::hash::{BuildHasher as _, RandomState};
    RandomState::new().hash_one(0)
}

/// Puts `items` in random order, because many clients use only the first record.
pub(super) fn shuffle<T>(items: &mut [T]) {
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
    fn shuffle_produces_every_permutation() {
        let permutations: BTreeSet<_> = (0..500)
            .map(|_| {
                let mut items = [1, 2, 3];
                shuffle(&mut items);
                items
            })
            .collect();
        assert_eq!(permutations.len(), 6);
    }
}
