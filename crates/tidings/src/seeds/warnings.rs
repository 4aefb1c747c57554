//! Whether the seeds answer, as the status and the log say it.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::Instant;

use super::ResolvedSeeds;
use crate::driver::local_address::is_local_ip;
use crate::net::address_argument;
use crate::status_report::{DriverView, ISOLATION_WARNING};

/// After this many rounds, and ten more for each known node, each seed should have answered once. A node that is alone tries
/// its seeds alone, and knows it sooner.
const SILENT_SEED_ROUNDS: u32 = 60;
const SILENT_SEED_ROUNDS_WHEN_ALONE: u32 = 10;
/// How often the log says that seeds do not answer.
const LOG_INTERVAL: Duration = Duration::from_secs(3_600);

/// When the log last said that seeds do not answer. `None` if they do.
#[derive(Debug, Default)]
pub(crate) struct SeedWarningLog(Option<Instant>);

impl SeedWarningLog {
    /// Logs what is wrong with the seeds: at once, and then once in an hour. Logs also that nothing is wrong any more.
    pub(crate) fn update(&mut self, trouble: Option<&str>) {
        match (trouble, self.0) {
            (Some(trouble), said) if said.is_none_or(|said| said.elapsed() >= LOG_INTERVAL) => {
                tracing::warn!("{trouble}");
                self.0 = Some(Instant::now());
            }
            (None, Some(_)) => {
                tracing::info!("the seeds answer");
                self.0 = None;
            }
            _ => {}
        }
    }
}

impl DriverView<'_> {
    /// Whether this node has joined its cluster: see [`Status::joined`](crate::Status::joined).
    pub(crate) fn has_joined(&self) -> bool {
        self.stats.seeds.is_none() || self.core.has_joined() || self.is_founder()
    }

    /// Whether this node starts a new cluster, so that newcomers may take its state for complete. A node that remembers
    /// other members does not, even without seeds: their state is missing until it has met them again.
    pub(crate) fn is_founder(&self) -> bool {
        let is_first = |seeds: &ResolvedSeeds| !self.stats.expects_others && self.is_the_only_seed(seeds);
        self.stats.missing_previous_members.is_empty()
            && self.stats.seeds.as_ref().is_none_or(|seeds| is_first(&seeds.borrow()))
    }

    /// Whether all addresses of the seeds are this node's own.
    fn is_the_only_seed(&self, found: &ResolvedSeeds) -> bool {
        let mut addresses = found.seeds.iter().map(|(_, addresses)| addresses);
        found.is_complete
            && addresses.all(|all| !all.is_empty() && all.iter().all(|address| self.is_own_address(*address)))
    }

    /// Whether `address` is this node's own.
    fn is_own_address(&self, address: SocketAddr) -> bool {
        let own = self.core.address();
        address == own
            || address.port() == own.port()
                && self.core.is_self_seed(address)
                && is_local_ip(address.ip()) != Some(false)
    }

    /// A warning if no other node answers.
    pub(crate) fn isolation_warning(&self) -> Option<String> {
        let [(_, live), (_, unreachable), _] = self.core.member_counts();
        if live <= 1 && unreachable > 0 {
            Some(ISOLATION_WARNING.into())
        } else {
            self.silent_seeds_warning()
        }
    }

    /// A warning if seeds do not answer, or have not for long.
    pub(crate) fn silent_seeds_warning(&self) -> Option<String> {
        let [(_, live), (_, unreachable), _] = self.core.member_counts();
        let seeds = self.stats.seeds.as_ref()?.borrow().clone();
        let waited = if live > 1 { u64::from(SILENT_SEED_ROUNDS) + 10 * live as u64 } else { 3 };
        if self.core.heartbeat().0 <= waited {
            return None;
        }
        if live <= 1 && self.is_the_only_seed(&seeds) {
            let text = "the seeds have only this node's own address: start the other nodes, or check what the name of the seeds resolves to";
            return (!self.has_joined()).then(|| text.into());
        }
        let others = u32::try_from(live + unreachable).unwrap_or(u32::MAX);
        let rounds = if live > 1 {
            SILENT_SEED_ROUNDS.saturating_add(others.saturating_mul(10))
        } else {
            SILENT_SEED_ROUNDS_WHEN_ALONE
        };
        let rounds =
            rounds.saturating_add(u32::try_from(seeds.seeds.len()).unwrap_or(u32::MAX).saturating_mul(4));
        let reasons = self.silent_seed_reasons(&seeds, self.core.config().interval.saturating_mul(rounds));
        let which = match live {
            0 | 1 if self.core.has_joined() => "no other node answers, and none of the seeds",
            0 | 1 => "no seed has answered",
            _ => "not all seeds are there",
        };
        (!reasons.is_empty()).then(|| format!("{which}: {}", reasons.join("; ")))
    }

    /// Why seeds do not answer. One that did not for `long` is silent, whatever it did before.
    fn silent_seed_reasons(&self, seeds: &ResolvedSeeds, long: Duration) -> Vec<String> {
        let of = |is_so: &dyn Fn(&[SocketAddr]) -> bool| {
            let names = seeds.seeds.iter().filter(|(_, addresses)| is_so(addresses));
            names.map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ")
        };
        let reach = self.core.config().reach;
        let now = self.now.moment;
        // The status tells of these in another way.
        let known: BTreeSet<_> = self.core.members(now).into_iter().map(|member| member.address).collect();
        let tried = |all: &[SocketAddr]| -> Vec<SocketAddr> {
            let to = all.iter().filter(|to| reach.covers(**to) && !self.core.is_self_seed(**to));
            to.copied().collect()
        };
        let since = |to: &SocketAddr| self.core.time_since_seed_answered(*to, now);
        let is_silent = |to: &SocketAddr| !known.contains(to) && since(to).is_none_or(|ago| ago >= long);
        let silent = |all: &[SocketAddr]| !tried(all).is_empty() && tried(all).iter().all(is_silent);
        let has_answered = |all: &[SocketAddr]| tried(all).iter().any(|to| since(to).is_some());
        let hint = |answered: bool| {
            let addresses = seeds.seeds.iter().map(|(_, addresses)| addresses);
            let affected = addresses.filter(|all| silent(all) && has_answered(all) == answered);
            loopback_hint(affected.flat_map(|all| tried(all)))
        };
        let never = of(&|all| silent(all) && !has_answered(all));
        let no_more = of(&|all| silent(all) && has_answered(all));
        let cluster = &self.core.config().cluster;
        [
            (of(&|all| all.is_empty()), "has no address: check the name".to_owned()),
            (
                of(&|all| !all.is_empty() && !all.iter().any(|to| reach.covers(*to))),
                "has only addresses of the other IP version: listen on [::]".to_owned(),
            ),
            (
                of(&|all| all.iter().any(|to| self.core.is_self_seed(*to) && !self.is_own_address(*to))),
                "is this node itself: give the address of another one".to_owned(),
            ),
            (
                never,
                format!(
                    "never answered: check that it runs, that its UDP port is open, and that its cluster is {cluster:?}{}",
                    hint(false)
                ),
            ),
            (no_more, format!("no longer answers: start it again, or give another seed{}", hint(true))),
        ]
        .into_iter()
        .filter(|(names, _)| !names.is_empty())
        .map(|(names, why)| format!("{names} {why}"))
        .collect()
    }
}

/// Names the most common reason why a running seed on another machine is silent. Empty if all `silent` seeds are local.
fn loopback_hint(silent: impl Iterator<Item = SocketAddr>) -> String {
    let remote: Vec<_> = silent.filter(|address| !address.ip().is_loopback()).collect();
    let argument = match remote[..] {
        [] => return String::new(),
        [address] => address_argument(address),
        _ => "and its own address".to_owned(),
    };
    format!(
        ". If an agent there was started without a seed, it listens on loopback only; restart it on that machine \
         with --listen {argument}"
    )
}
