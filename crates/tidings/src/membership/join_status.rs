//! Decides whether the node has joined a cluster or is the first node of a new one. Also builds the warnings
//! that explain why seeds do not answer.
//!
//! The warnings appear in the status and, at most once an hour, in the log.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tidings_core::Heartbeat;
use tidings_services::NodeDescription;
use tokio::time::Instant;

use crate::diagnostics::status_builder::{DriverStateView, ISOLATION_WARNING};
use crate::net::{address_argument, is_local_ip};
use crate::seeds::ResolvedSeeds;

/// The base number of gossip rounds that a seed may go without answering before the status warns. Ten rounds
/// are added per known node, because gossip is then spread over more peers.
const SEED_ANSWER_TIMEOUT_ROUNDS: u32 = 60;
/// The number of gossip rounds that a seed may go without answering before the status warns, while this node
/// knows no other live node. The limit is lower then, because the node contacts only its seeds.
const SEED_ANSWER_TIMEOUT_ROUNDS_WHEN_ALONE: u32 = 10;
/// The round until which the new holder of a floating seed waits for a cluster. The members contact a seed at random,
/// which can take them ten rounds.
const INHERITED_SEED_ROUNDS: Heartbeat = Heartbeat(30);
/// How often the warning that seeds do not answer is repeated in the log.
const LOG_INTERVAL: Duration = Duration::from_secs(3_600);

/// The seeds that have never answered.
#[derive(Debug, Default)]
pub(crate) struct UnheardSeeds {
    pub(crate) names: Vec<String>,
    /// Their silent addresses that this node can contact.
    pub(crate) addresses: BTreeSet<SocketAddr>,
}

/// The time at which a warning about silent seeds was last logged. `None` while the seeds answer.
#[derive(Debug, Default)]
pub(crate) struct SeedWarningLogThrottle(Option<Instant>);

impl SeedWarningLogThrottle {
    /// Logs `warning` when it first appears, and then once an hour. Also logs when the warning has ended.
    pub(crate) fn log_if_due(&mut self, warning: Option<&str>) {
        match (warning, self.0) {
            (Some(warning), logged_at)
                if logged_at.is_none_or(|logged_at| logged_at.elapsed() >= LOG_INTERVAL) =>
            {
                tracing::warn!("{warning}");
                self.0 = Some(Instant::now());
            }
            (None, Some(_)) => {
                tracing::info!("the seeds are answering again");
                self.0 = None;
            }
            _ => {}
        }
    }
}

impl DriverStateView<'_> {
    /// Returns whether this node has joined its cluster. See
    /// [`Status::joined`](crate::diagnostics::Status::joined).
    pub(crate) fn has_joined(&self) -> bool {
        self.core.has_joined() || self.is_first_node_of_cluster()
    }

    /// Returns whether this node is the first node of a new cluster, so that joining nodes may treat its
    /// state as complete.
    ///
    /// This is false for a node that remembers other members from before a restart, even if it has no seeds.
    /// Such a node lacks those members' state until it meets them again, or they are all removed.
    pub(crate) fn is_first_node_of_cluster(&self) -> bool {
        self.stats.is_last_member || !self.stats.life_cycle.is_searching && self.has_nobody_to_contact()
    }

    /// Returns whether this node knows of no other node, neither from its seeds nor from an earlier run.
    pub(crate) fn has_nobody_to_contact(&self) -> bool {
        let is_first_node = |seeds: &ResolvedSeeds| {
            !self.stats.expects_other_nodes
                && self.all_seeds_resolve_to_self(seeds)
                && !self.may_have_inherited_a_seed(seeds)
        };
        !self.stats.remembers_peers
            && self.stats.seeds.as_ref().is_none_or(|seeds| is_first_node(&seeds.borrow()))
    }

    /// Returns whether a seed may be a floating address from another machine, whose cluster has yet to contact it.
    fn may_have_inherited_a_seed(&self, seeds: &ResolvedSeeds) -> bool {
        !self.stats.life_cycle.has_run_before
            && self.core.heartbeat() < INHERITED_SEED_ROUNDS
            && seeds.seeds.iter().any(|(_, addresses)| !addresses.contains(&self.core.address()))
    }

    /// Returns whether every seed has resolved, and only to this node's own addresses.
    fn all_seeds_resolve_to_self(&self, seeds: &ResolvedSeeds) -> bool {
        let mut address_lists = seeds.seeds.iter().map(|(_, address_lists)| address_lists);
        seeds.has_looked_up_all_seeds
            && address_lists.all(|addresses| {
                !addresses.is_empty() && addresses.iter().all(|address| self.is_own_address(*address))
            })
    }

    /// Returns whether `address` is the advertised address of this node, or another local address that leads
    /// to it.
    fn is_own_address(&self, address: SocketAddr) -> bool {
        let own_address = self.core.address();
        if address == own_address {
            return true;
        }
        address.port() == own_address.port()
            && self.core.is_self_seed(address)
            && is_local_ip(address.ip()) != Some(false)
    }

    /// Returns this machine's other IP addresses that a seed's name lists beside this node's own.
    pub(crate) fn seed_aliases(&self) -> BTreeSet<IpAddr> {
        let Some(seeds) = &self.stats.seeds else { return BTreeSet::new() };
        let own_ip = self.core.address().ip();
        let seeds = seeds.borrow();
        let own_names =
            seeds.seeds.iter().filter(|(_, addresses)| addresses.iter().any(|to| to.ip() == own_ip));
        let ips: BTreeSet<_> = own_names.flat_map(|(_, addresses)| addresses).map(SocketAddr::ip).collect();
        // Each loopback address can have a node of its own.
        ips.into_iter()
            .filter(|ip| *ip != own_ip && !ip.is_loopback() && is_local_ip(*ip) == Some(true))
            .collect()
    }

    /// Returns the addresses of all members, also with the aliases that they have published.
    fn member_addresses(&self) -> Vec<SocketAddr> {
        let descriptions = self.core.descriptions();
        let mut addresses = Vec::new();
        for member in self.core.members(self.now.moment) {
            let description =
                descriptions.get(&member.name).map(NodeDescription::from_value).unwrap_or_default();
            let ips = description.seed_aliases.into_iter().chain([member.address.ip()]);
            addresses.extend(ips.map(|ip| SocketAddr::new(ip, member.address.port())));
        }
        addresses
    }

    /// Returns the seeds behind which a cluster may exist that this node has not met.
    ///
    /// A name can stand for several nodes, so each of its addresses must have answered or belong to a member. One IP
    /// version is enough, because a machine with both has two addresses but one node.
    pub(crate) fn unheard_seeds(&self) -> UnheardSeeds {
        let none = BTreeSet::new();
        self.unheard_seeds_except(if self.stats.is_last_member { &self.stats.gone_seeds } else { &none })
    }

    pub(crate) fn unheard_seeds_except(&self, gone: &BTreeSet<SocketAddr>) -> UnheardSeeds {
        let mut unheard = UnheardSeeds::default();
        let Some(seeds) = &self.stats.seeds else { return unheard };
        let seeds = seeds.borrow();
        let own = self.core.address();
        let identify =
            |address: SocketAddr| (address.ip(), (!self.stats.are_seeds_hosts).then_some(address.port()));
        let has_answered = |address: &SocketAddr| {
            // Many machines resolve their own name to a loopback address, on which this node does not listen.
            let is_own_name = address.ip().is_loopback()
                && !own.ip().is_loopback()
                && identify(*address).1 == identify(own).1;
            is_own_name || self.core.has_seed_answered(*address) || self.core.is_self_seed(*address)
        };
        let answered = seeds.seeds.iter().flat_map(|(_, addresses)| addresses).copied().filter(has_answered);
        let heard: BTreeSet<_> = answered.chain(gone.iter().copied()).map(identify).collect();
        // A joining node asks after every message, and listing the members takes long in a large cluster.
        let members =
            LazyCell::new(|| BTreeSet::from_iter(self.member_addresses().into_iter().map(identify)));
        let is_heard = |address: &SocketAddr| {
            heard.contains(&identify(*address)) || members.contains(&identify(*address))
        };
        let are_all_heard = |addresses: &[SocketAddr], is_ipv4: bool| {
            let mut of_version = addresses.iter().filter(|address| address.is_ipv4() == is_ipv4).peekable();
            of_version.peek().is_some() && of_version.all(is_heard)
        };
        let mut named_hosts = BTreeSet::new();
        for (name, addresses) in &seeds.seeds {
            let host = name.rsplit_once(':').map_or(name.as_str(), |(host, _)| host);
            if are_all_heard(addresses, true)
                || are_all_heard(addresses, false)
                || self.stats.are_seeds_hosts && !named_hosts.insert(host)
            {
                continue;
            }
            unheard.names.push(name.clone());
            let family = self.core.config().reach;
            unheard.addresses.extend(addresses.iter().filter(|to| family.covers(**to) && !is_heard(to)));
        }
        unheard
    }

    /// Returns a warning if all other nodes are unreachable. Otherwise, returns any warning about seeds that
    /// do not answer.
    pub(crate) fn isolation_warning(&self) -> Option<String> {
        let [(_, live_count), (_, unreachable_count), _] = self.core.member_counts();
        if live_count <= 1 && unreachable_count > 0 {
            Some(ISOLATION_WARNING.into())
        } else if self.is_told_of_missing_machine() {
            Some("this node is cut off, because a node of its machine misses another machine: see that node's warnings".into())
        } else {
            self.silent_seeds_warning()
        }
    }

    /// Returns a warning if some seeds have never answered, or have not answered for a long time.
    pub(crate) fn silent_seeds_warning(&self) -> Option<String> {
        let [(_, live_count), (_, unreachable_count), _] = self.core.member_counts();
        let seeds = self.stats.seeds.as_ref()?.borrow().clone();
        let grace_rounds =
            if live_count > 1 { u64::from(SEED_ANSWER_TIMEOUT_ROUNDS) + 10 * live_count as u64 } else { 3 };
        if self.core.heartbeat().0 <= grace_rounds {
            return None;
        }
        if live_count <= 1 && self.all_seeds_resolve_to_self(&seeds) {
            let warning = "the seeds resolve only to this node's own address: start the other nodes, or \
                           check the DNS records of the seeds";
            return (!self.has_joined() && !self.has_nobody_to_contact()).then(|| warning.into());
        }
        let node_count = u32::try_from(live_count + unreachable_count).unwrap_or(u32::MAX);
        let rounds = if live_count > 1 {
            SEED_ANSWER_TIMEOUT_ROUNDS.saturating_add(node_count.saturating_mul(10))
        } else {
            SEED_ANSWER_TIMEOUT_ROUNDS_WHEN_ALONE
        };
        let rounds =
            rounds.saturating_add(u32::try_from(seeds.seeds.len()).unwrap_or(u32::MAX).saturating_mul(4));
        let reasons = self.silent_seed_reasons(&seeds, self.core.config().interval.saturating_mul(rounds));
        let summary = match live_count {
            0 | 1 if self.core.has_joined() => {
                "this node has lost contact with all other nodes, including the seeds"
            }
            0 | 1 => "no seed has answered",
            _ => "some seeds cannot be reached",
        };
        let last_resort = if live_count > 1 || self.has_joined() {
            ""
        } else if self.missing_members().is_empty() {
            " (if all other nodes are gone for good, take them out of the seeds, and reload or restart this node)"
        } else {
            " (if all other nodes are gone for good, remove each missing one)"
        };
        (!reasons.is_empty()).then(|| format!("{summary}: {}{last_resort}", reasons.join("; ")))
    }

    /// Returns the reasons why seeds do not answer, each with the affected seeds. A seed counts as silent if
    /// it has not answered within `silence_threshold`, even if it answered earlier.
    fn silent_seed_reasons(&self, seeds: &ResolvedSeeds, silence_threshold: Duration) -> Vec<String> {
        let seeds_where = |predicate: &dyn Fn(&[SocketAddr]) -> bool| {
            let names = seeds.seeds.iter().filter(|(_, addresses)| predicate(addresses));
            names.map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ")
        };
        let family = self.core.config().reach;
        let now = self.now.moment;
        // Seeds that are known members are left out, because other warnings cover them.
        let member_addresses: BTreeSet<_> =
            self.core.members(now).into_iter().map(|member| member.address).collect();
        let contactable_addresses = |addresses: &[SocketAddr]| -> Vec<SocketAddr> {
            let usable = addresses
                .iter()
                .filter(|usable| family.covers(**usable) && !self.core.is_self_seed(**usable));
            usable.copied().collect()
        };
        let time_since_answer = |to: &SocketAddr| self.core.time_since_seed_answered(*to, now);
        let is_silent = |to: &SocketAddr| {
            !member_addresses.contains(to)
                && time_since_answer(to).is_none_or(|elapsed| elapsed >= silence_threshold)
        };
        let are_all_silent = |addresses: &[SocketAddr]| {
            !contactable_addresses(addresses).is_empty()
                && contactable_addresses(addresses).iter().all(is_silent)
        };
        let has_answered = |addresses: &[SocketAddr]| {
            contactable_addresses(addresses).iter().any(|to| time_since_answer(to).is_some())
        };
        let hint = |answered_before: bool| {
            let address_lists = seeds.seeds.iter().map(|(_, address_lists)| address_lists);
            let affected = address_lists
                .filter(|addresses| are_all_silent(addresses) && has_answered(addresses) == answered_before);
            loopback_only_seed_hint(affected.flat_map(|addresses| contactable_addresses(addresses)))
        };
        let never_answered = seeds_where(&|addresses| are_all_silent(addresses) && !has_answered(addresses));
        let stopped_answering =
            seeds_where(&|addresses| are_all_silent(addresses) && has_answered(addresses));
        let cluster = &self.core.config().cluster;
        [
            (
                seeds_where(&|addresses| addresses.is_empty()),
                "did not resolve to any address: check the hostname".to_owned(),
            ),
            (
                seeds_where(&|addresses| {
                    !addresses.is_empty() && !addresses.iter().any(|to| family.covers(*to))
                }),
                "resolved only to addresses of an IP version that this node does not listen on: listen on \
                 [::] to use both IPv4 and IPv6"
                    .to_owned(),
            ),
            (
                seeds_where(&|addresses| {
                    addresses.iter().any(|to| self.core.is_self_seed(*to) && !self.is_own_address(*to))
                }),
                "turned out to be this node itself: use the address of another node as the seed".to_owned(),
            ),
            (
                never_answered,
                format!(
                    "never answered: check that a node is running there, that its gossip port is open for \
                     UDP, and that its cluster name is {cluster:?}{}",
                    hint(false)
                ),
            ),
            (
                stopped_answering,
                format!("stopped answering: restart the node there, or configure another seed{}", hint(true)),
            ),
        ]
        .into_iter()
        .filter(|(names, _)| !names.is_empty())
        .map(|(names, reason)| format!("{names} {reason}"))
        .collect()
    }
}

/// Returns a hint that a seed on another machine may be listening on loopback only, which is the most common
/// reason why a running seed does not answer. The hint is empty if all `silent_addresses` are loopback
/// addresses.
fn loopback_only_seed_hint(silent_addresses: impl Iterator<Item = SocketAddr>) -> String {
    let remote_addresses: Vec<_> = silent_addresses.filter(|address| !address.ip().is_loopback()).collect();
    let advice = match remote_addresses[..] {
        [] => return String::new(),
        [address] => format!("restart it on that machine with --listen {}", address_argument(address)),
        _ => "restart each such agent with --listen set to the IP address of its machine".to_owned(),
    };
    format!(". If an agent there was started without a seed, it listens on loopback only; {advice}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn loopback_hint_for(addresses: &[&str]) -> String {
        loopback_only_seed_hint(addresses.iter().map(|address| address.parse().unwrap()))
    }

    #[test]
    fn loopback_hint_shows_a_flag_value_only_for_a_single_remote_seed() {
        assert_eq!(loopback_hint_for(&["127.0.0.1:8434"]), "");
        assert!(loopback_hint_for(&["10.0.0.7:8434"]).ends_with("with --listen 10.0.0.7"));
        assert!(
            loopback_hint_for(&["10.0.0.7:8434", "10.0.0.8:8434"])
                .ends_with("with --listen set to the IP address of its machine")
        );
    }
}
