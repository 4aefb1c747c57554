//! Parses and resolves the addresses that a node contacts first: its seeds, or its fixed neighbours.
//!
//! A seed is an IP address, a hostname or the name of SRV records. A background task resolves the names
//! repeatedly for as long as the node runs, because a name may move to other machines. The seeds also
//! determine the default listen address.

#[cfg(feature = "srv")]
mod dns_srv;
pub(crate) mod join_attempt;
#[cfg(feature = "srv")]
mod system_dns_config;

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tidings_core::{Gossiper, Time};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use crate::error::Error;
use crate::net::{
    DEFAULT_PORT, canonical_address, is_local_ip, parse_address, socket_address_family, source_address,
};
use crate::transport::memory_network::Network;

/// A validated seed: an IP address or hostname with a port, or the name of SRV records.
///
/// Invariant: unless it is an SRV name, the string has the form `host:port` with a non-empty host and a
/// non-zero port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Seed(String);

impl Seed {
    pub(crate) fn new(text: &str) -> Result<Self, Error> {
        let invalid_seed = || Error::Seed { seed: text.to_owned() };
        if let Some(address) = parse_address(text, DEFAULT_PORT) {
            return if address.port() == 0 { Err(invalid_seed()) } else { Ok(Self(address.to_string())) };
        }
        let (host, port) = match text.rsplit_once(':') {
            Some((host, port)) => (host, port.parse().map_err(|_| invalid_seed())?),
            None => (text, DEFAULT_PORT),
        };
        // A host of only digits and dots is a mistyped IP address, never a hostname.
        if host.chars().all(|character| character.is_ascii_digit() || character == '.') {
            return Err(invalid_seed());
        }
        let is_srv_name = host == text && is_srv_name(host);
        if is_srv_name && !cfg!(feature = "srv") {
            return Err(Error::SrvDisabled { seed: text.to_owned() });
        }
        let is_host_character =
            |character: char| character.is_ascii_alphanumeric() || matches!(character, '.' | '-' | '_');
        if host.is_empty() || port == 0 || !host.chars().all(is_host_character) {
            return Err(invalid_seed());
        }
        Ok(Self(if is_srv_name { host.to_owned() } else { format!("{host}:{port}") }))
    }
}

/// Returns whether `name` has the form of an SRV name, such as `_tidings._udp.example.org`.
fn is_srv_name(name: &str) -> bool {
    let is_underscore_label = |label: &str| label.len() > 1 && label.starts_with('_');
    let labels: Vec<_> = name.splitn(3, '.').collect();
    matches!(labels[..], [service, protocol, domain] if is_underscore_label(service) && is_underscore_label(protocol) && !domain.is_empty())
}

/// Parses a list of seeds. On an in-memory `network`, a seed may be the name of a node.
pub(crate) fn parse_seeds<S: AsRef<str>>(
    seeds: impl IntoIterator<Item = S>,
    network: Option<&Network>,
) -> Result<Vec<Seed>, Error> {
    let parse_seed = |seed: &str| match network {
        Some(network) => Ok(Seed(network.resolve_seed(seed).to_string())),
        None => Seed::new(seed),
    };
    seeds.into_iter().map(|seed| parse_seed(seed.as_ref())).collect()
}

/// The current results of resolving the seeds.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct ResolvedSeeds {
    /// Each configured seed with its addresses. The list of addresses is empty while the name is unresolved.
    pub seeds: Vec<(String, Vec<SocketAddr>)>,
    /// Whether every seed has been looked up at least once, successfully or not.
    pub has_looked_up_all_seeds: bool,
}

/// The addresses that each seed had in the node's previous run.
pub(crate) type SavedAnswers = BTreeMap<String, Vec<SocketAddr>>;

impl ResolvedSeeds {
    fn fill_in(&mut self, mut saved_answers: SavedAnswers) {
        for (seed, addresses) in &mut self.seeds {
            if let Some(saved) = saved_answers.remove(seed) {
                *addresses = saved;
            }
        }
        self.has_looked_up_all_seeds |= self.seeds.iter().all(|(_, addresses)| !addresses.is_empty());
    }

    /// Returns the seeds as they were configured, without their addresses.
    pub(crate) fn configured_seeds(&self) -> Vec<Seed> {
        self.seeds.iter().map(|(seed, _)| Seed(seed.clone())).collect()
    }

    /// Returns the addresses of all seeds in order, up to [`MAX_SEED_ADDRESSES`].
    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        self.seeds.iter().flat_map(|(_, addresses)| addresses).copied().take(MAX_SEED_ADDRESSES).collect()
    }
}

/// The addresses that a node is configured to contact: either its seeds or its neighbours.
#[derive(Debug)]
pub(crate) struct ContactPoints {
    pub are_neighbours: bool,
    /// The resolver's latest results. `None` if the node has neither seeds nor neighbours.
    pub resolved: Option<watch::Receiver<ResolvedSeeds>>,
    pub is_node_isolated: NoLivePeersFlag,
}

/// A flag, shared with the resolver task, that is true while the node knows no other live node.
///
/// Names are then resolved more often, because other nodes may just be starting and appear in DNS one by one.
/// The driver can also ask for lookups at once.
#[derive(Debug, Clone)]
pub(crate) struct NoLivePeersFlag(Arc<AtomicBool>, Arc<Notify>);

impl Default for NoLivePeersFlag {
    fn default() -> Self {
        Self(Arc::new(AtomicBool::new(true)), Arc::default())
    }
}

impl NoLivePeersFlag {
    pub(crate) fn set(&self, is_alone: bool) {
        self.0.store(is_alone, Ordering::Relaxed);
    }

    pub(crate) fn request_lookups(&self) {
        self.1.notify_one();
    }

    fn get(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

impl ContactPoints {
    /// Passes `addresses` to `core` as its seeds or neighbours. Leaves out addresses of an IP version that
    /// the node's socket does not support.
    pub(crate) fn apply_to_core(&self, core: &mut Gossiper, now: Time, addresses: Vec<SocketAddr>) {
        let family = core.config().reach;
        let addresses = addresses.into_iter().filter(|address| family.covers(*address)).collect();
        if self.are_neighbours {
            core.handle_neighbours(now, addresses);
        } else {
            core.handle_seeds(now, addresses);
        }
    }
}

/// The maximum number of addresses that are used from all seeds together.
const MAX_SEED_ADDRESSES: usize = 1_024;
/// How long DNS may be silent about a seed before its saved addresses are used.
const SAVED_ANSWER_DELAY: Duration = Duration::from_millis(200);
/// How long a starting node waits for the first seed to resolve.
const FIRST_SEED_RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);
/// How much longer a starting node waits for the remaining seeds to resolve.
const REMAINING_SEEDS_RESOLVE_TIMEOUT: Duration = Duration::from_millis(200);
/// The interval between DNS lookups of a seed name that resolves. It also caps the backoff between failed
/// lookups.
const MAX_RESOLVE_INTERVAL: Duration = Duration::from_secs(30);
/// The initial delay before a seed's DNS name is looked up again, after a failure or while this node knows no
/// other live node. The delay doubles with each lookup, up to [`MAX_RESOLVE_INTERVAL`].
const MIN_RESOLVE_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum interval between two log warnings that a seed's DNS name does not resolve.
const RESOLVE_FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(3_600);
/// How long a node that is choosing its listen address waits for a seed on another machine. This applies
/// while all usable seeds are on the node's own machine.
const REMOTE_SEED_WAIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Waits briefly for the seeds to resolve at startup, and returns the addresses found. Before it takes part
/// in gossip, the node asks these addresses whether its name is in use.
///
/// An unresponsive DNS server delays the start by at most 2.2 seconds, and by less if another seed has an
/// address.
pub(crate) async fn wait_for_initial_addresses(
    resolved: &mut watch::Receiver<ResolvedSeeds>,
) -> Vec<SocketAddr> {
    let has_any_address = |seeds: &ResolvedSeeds| {
        seeds.has_looked_up_all_seeds || seeds.seeds.iter().any(|(_, addresses)| !addresses.is_empty())
    };
    // A timeout is not an error: the node starts with the addresses that were found by then.
    let _ = timeout(FIRST_SEED_RESOLVE_TIMEOUT, resolved.wait_for(has_any_address)).await;
    let _ =
        timeout(REMAINING_SEEDS_RESOLVE_TIMEOUT, resolved.wait_for(|seeds| seeds.has_looked_up_all_seeds))
            .await;
    resolved.borrow_and_update().addresses()
}

/// Spawns a task that resolves `seeds` repeatedly, until the returned receiver is dropped.
pub(crate) fn spawn_resolver(
    seeds: Vec<Seed>,
    saved_answers: SavedAnswers,
    isolation: &NoLivePeersFlag,
) -> watch::Receiver<ResolvedSeeds> {
    let (sender, receiver) = watch::channel(unresolved_seeds(&seeds));
    if !seeds.is_empty() {
        tokio::spawn(run_resolver(seeds, saved_answers, sender, isolation.clone(), resolve));
    }
    receiver
}

/// Resolves one seed to its addresses. The error is [`io::ErrorKind::NotFound`] if the name definitely has no
/// address.
async fn resolve(seed: String) -> io::Result<Vec<SocketAddr>> {
    #[cfg(feature = "srv")]
    if is_srv_name(&seed) && !seed.contains(':') {
        return dns_srv::resolve(&seed).await;
    }
    let lookup_result = tokio::net::lookup_host(seed).await;
    let classify_error = |error| {
        if is_name_not_found(&error) { io::Error::new(io::ErrorKind::NotFound, error) } else { error }
    };
    lookup_result.map(Iterator::collect).map_err(classify_error)
}

/// Returns whether `error` means that a name does not exist or has no address, as opposed to a DNS failure.
/// std exposes only the message, so this matches the wording of glibc, macOS, the BSDs and musl.
fn is_name_not_found(error: &io::Error) -> bool {
    const WSAHOST_NOT_FOUND: i32 = 11_001;
    const WSANO_DATA: i32 = 11_004;
    const NOT_FOUND_MESSAGES: [&str; 4] =
        ["not known", "No address associated", "does not resolve", "no usable address"];
    // Windows translates its messages, but has error codes for this.
    if cfg!(windows) {
        return matches!(error.raw_os_error(), Some(WSAHOST_NOT_FOUND | WSANO_DATA));
    }
    let text = error.to_string();
    NOT_FOUND_MESSAGES.iter().any(|message| text.contains(message))
}

/// Resolves all `seeds` once and concurrently, each within `lookup_timeout`. Returns each seed with its
/// result, in order.
pub(crate) async fn resolve_once(
    seeds: Vec<Seed>,
    lookup_timeout: Duration,
) -> Vec<(String, io::Result<Vec<SocketAddr>>)> {
    let lookups: Vec<_> = seeds
        .into_iter()
        .map(|Seed(seed)| (seed.clone(), tokio::spawn(timeout(lookup_timeout, resolve(seed)))))
        .collect();
    let mut results = Vec::with_capacity(lookups.len());
    for (seed, lookup) in lookups {
        let addresses = match lookup.await {
            Ok(Ok(addresses)) => addresses,
            Ok(Err(_)) => Err(io::Error::new(io::ErrorKind::TimedOut, "the DNS lookup timed out")),
            Err(error) => Err(error.into()),
        };
        results
            .push((seed, addresses.map(|addresses| addresses.into_iter().map(canonical_address).collect())));
    }
    results
}

/// Resolves all seeds repeatedly and concurrently, and publishes the results until the receiver is dropped.
/// When a lookup fails, a name keeps its previous addresses, unless the failure says that the name has none.
async fn run_resolver<R>(
    seeds: Vec<Seed>,
    mut saved_answers: SavedAnswers,
    resolved: watch::Sender<ResolvedSeeds>,
    isolation: NoLivePeersFlag,
    resolve: impl Fn(String) -> R,
) where
    R: Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
{
    let mut schedules: Vec<_> = seeds
        .iter()
        .map(|_| SeedLookupSchedule {
            next_lookup_at: Some(Instant::now()),
            retry_delay: MIN_RESOLVE_INTERVAL,
            next_lookup_delay_while_isolated: MIN_RESOLVE_INTERVAL,
            failure_logged_at: None,
        })
        .collect();
    let mut lookups = JoinSet::new();
    let saved_answers_apply_at = Instant::now() + SAVED_ANSWER_DELAY;
    let has_hostnames = seeds.iter().any(|Seed(seed)| seed.parse::<SocketAddr>().is_err());
    loop {
        if !has_hostnames && resolved.borrow().has_looked_up_all_seeds {
            // IP addresses never change, so no timer needs to wake the node for them.
            resolved.closed().await;
            return;
        }
        let now = Instant::now();
        for (index, schedule) in schedules.iter_mut().enumerate() {
            if schedule.next_lookup_at.is_none_or(|lookup_at| lookup_at > now) {
                continue;
            }
            schedule.next_lookup_at = None;
            let lookup = resolve(seeds[index].0.clone());
            lookups.spawn(async move { (index, lookup.await) });
        }
        let next_lookup_at = schedules
            .iter()
            .filter_map(|schedule| schedule.next_lookup_at)
            .min()
            .unwrap_or(now + MAX_RESOLVE_INTERVAL);
        tokio::select! {
            biased;
            Some(Ok((index, result))) = lookups.join_next() => {
                schedules[index].record_result(&seeds[index], &result, isolation.get());
                if result.as_ref().err().is_none_or(|error| error.kind() == io::ErrorKind::NotFound) {
                    saved_answers.remove(&seeds[index].0);
                }
                let is_complete = schedules.iter().all(|schedule| schedule.next_lookup_at.is_some());
                resolved.send_if_modified(|current| {
                    let previous = current.clone();
                    let seed_addresses = current.seeds.get_mut(index).map(|(_, addresses)| addresses);
                    match (result, seed_addresses) {
                        (Ok(new_addresses), Some(addresses)) => *addresses = new_addresses.into_iter().map(canonical_address).collect(),
                        (Err(error), Some(addresses)) if error.kind() == io::ErrorKind::NotFound => addresses.clear(),
                        _ => {}
                    }
                    current.has_looked_up_all_seeds |= is_complete;
                    *current != previous
                });
            }
            () = sleep_until(saved_answers_apply_at), if !saved_answers.is_empty() => {
                resolved.send_modify(|current| current.fill_in(std::mem::take(&mut saved_answers)));
            }
            () = sleep_until(next_lookup_at) => {}
            () = isolation.1.notified() => {
                for lookup_at in schedules.iter_mut().filter_map(|schedule| schedule.next_lookup_at.as_mut()) {
                    *lookup_at = now;
                }
            }
            () = resolved.closed() => return,
        }
    }
}

/// The DNS lookup schedule of one seed, and when a failed lookup of that seed was last logged.
struct SeedLookupSchedule {
    /// When the next lookup is due. `None` while a lookup is running.
    next_lookup_at: Option<Instant>,
    retry_delay: Duration,
    /// How long to wait after the seed's next successful DNS lookup, if this node then knows no other live
    /// node.
    next_lookup_delay_while_isolated: Duration,
    failure_logged_at: Option<Instant>,
}

impl SeedLookupSchedule {
    fn record_result(&mut self, Seed(seed): &Seed, result: &io::Result<Vec<SocketAddr>>, is_alone: bool) {
        let now = Instant::now();
        match result {
            Ok(_) if is_alone => {
                self.retry_delay = self.next_lookup_delay_while_isolated;
                self.next_lookup_delay_while_isolated =
                    (2 * self.next_lookup_delay_while_isolated).min(MAX_RESOLVE_INTERVAL);
                self.failure_logged_at = None;
            }
            Ok(_) => {
                self.retry_delay = MAX_RESOLVE_INTERVAL;
                self.next_lookup_delay_while_isolated = MIN_RESOLVE_INTERVAL;
                self.failure_logged_at = None;
            }
            Err(error) => {
                self.retry_delay =
                    if self.retry_delay == MAX_RESOLVE_INTERVAL && self.failure_logged_at.is_none() {
                        MIN_RESOLVE_INTERVAL
                    } else {
                        (2 * self.retry_delay).min(MAX_RESOLVE_INTERVAL)
                    };
                if self
                    .failure_logged_at
                    .is_none_or(|warned_at| now - warned_at >= RESOLVE_FAILURE_LOG_INTERVAL)
                {
                    tracing::warn!(
                        %seed, %error,
                        "cannot resolve a seed's hostname; the lookup will be retried"
                    );
                    self.failure_logged_at = Some(now);
                }
            }
        }
        self.next_lookup_at = Some(now + self.retry_delay);
    }
}

/// Returns the state of `seeds` before the first lookup, in which only seeds that are IP addresses have an
/// address.
fn unresolved_seeds(seeds: &[Seed]) -> ResolvedSeeds {
    let with_literal_address = |Seed(seed): &Seed| {
        (seed.clone(), seed.parse().into_iter().map(canonical_address).collect::<Vec<_>>())
    };
    ResolvedSeeds { seeds: seeds.iter().map(with_literal_address).collect(), has_looked_up_all_seeds: false }
}

/// Chooses the address to listen on: the source address of the route to the first seed on another machine.
///
/// If no seed is on another machine, returns a seed's IP address if that is a non-loopback address of this
/// machine, or else 127.0.0.1. Before it falls back to these, it waits for unresolved seed names to resolve.
/// With `wait_for_network`, also waits for a route to the seeds, because a machine may start its programs
/// before its network is up.
pub(crate) async fn default_listen_address(
    resolved: &mut watch::Receiver<ResolvedSeeds>,
    wait_for_network: bool,
) -> SocketAddr {
    let started_at = Instant::now();
    let mut has_warned = false;
    loop {
        let seeds = resolved.borrow_and_update().clone();
        let (own_addresses, remote_addresses): (Vec<_>, Vec<_>) = seeds
            .addresses()
            .into_iter()
            .filter(|to| !to.ip().is_loopback())
            .partition(|to| is_local_ip(to.ip()) == Some(true));
        if let Some(ip) = remote_addresses.iter().copied().find_map(source_address) {
            return (ip, DEFAULT_PORT).into();
        }
        let has_unresolved_names = seeds.seeds.iter().any(|(_, addresses)| addresses.is_empty());
        // For a secondary address, which may move to another machine, the route's source is the primary one.
        let own_ip = own_addresses.into_iter().find_map(source_address);
        let has_no_route = own_ip.is_none() && !remote_addresses.is_empty();
        let should_wait = has_unresolved_names || (wait_for_network && has_no_route);
        let has_waited_for_remote_seed = own_ip.is_some() && started_at.elapsed() >= REMOTE_SEED_WAIT_TIMEOUT;
        if !should_wait || has_waited_for_remote_seed {
            return (own_ip.unwrap_or(Ipv4Addr::LOCALHOST.into()), DEFAULT_PORT).into();
        }
        if !has_warned && started_at.elapsed() >= FIRST_SEED_RESOLVE_TIMEOUT {
            let wait_reason = if has_no_route {
                "there is no network route to the seeds"
            } else {
                "no seed's hostname has resolved"
            };
            tracing::warn!(
                "cannot choose a gossip address yet, because {wait_reason}; the node keeps trying, or you \
                 can set the address with `listen`"
            );
            has_warned = true;
        }
        let _ = timeout(Duration::from_secs(1), resolved.changed()).await;
    }
}

/// Returns whether `seed` is another address of the machine whose node has bound `listen`. A node on loopback has no
/// such alias, because it may have no encryption key.
pub(crate) fn is_alias(seed: SocketAddr, listen: SocketAddr) -> bool {
    seed != listen
        && seed.port() == listen.port()
        && socket_address_family(listen).covers(seed)
        && !(seed.ip().is_loopback() || seed.ip().is_unspecified() || listen.ip().is_loopback())
        && is_local_ip(seed.ip()) == Some(true)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU8;

    use super::*;

    /// Covers names that change or lose their addresses, DNS servers that fail or hang, and a name with
    /// thousands of addresses.
    #[tokio::test(start_paused = true)]
    async fn seeds_resolve_concurrently_and_survive_dns_failures() {
        let seeds: Vec<_> = ["silent:1", "moves:1", "fails:1", "many:1", "ends:1"]
            .map(|seed| Seed::new(seed).unwrap())
            .into();
        let address = |last_octet| SocketAddr::from(([10, 0, 0, last_octet], 1));
        let phase = Arc::new(AtomicU8::new(1));
        let resolver_phase = Arc::clone(&phase);
        let resolve = move |seed: String| {
            let phase = resolver_phase.load(Ordering::SeqCst);
            async move {
                match seed.as_str() {
                    "silent:1" => std::future::pending().await,
                    "moves:1" => Ok(vec![address(phase), "[::ffff:10.0.0.9]:1".parse().unwrap()]),
                    "fails:1" if phase > 1 => Err(io::Error::other("SERVFAIL")),
                    "ends:1" if phase > 1 => Err(io::ErrorKind::NotFound.into()),
                    "fails:1" | "ends:1" => Ok(vec![address(200)]),
                    _ => Ok((1..=2_000).map(|port| SocketAddr::from(([10, 0, 1, 1], port))).collect()),
                }
            }
        };
        let (sender, mut resolved) = watch::channel(unresolved_seeds(&seeds));
        tokio::spawn(run_resolver(seeds, SavedAnswers::new(), sender, NoLivePeersFlag::default(), resolve));
        let started_at = Instant::now();
        assert!(!wait_for_initial_addresses(&mut resolved).await.is_empty());
        assert!(started_at.elapsed() < Duration::from_secs(1), "a silent name delays nobody");
        for current_phase in 1..=2 {
            phase.store(current_phase, Ordering::SeqCst);
            let is_removal_applied =
                |seeds: &ResolvedSeeds| seeds.seeds[4].1.is_empty() == (current_phase > 1);
            let is_phase_applied = |seeds: &ResolvedSeeds| {
                seeds.seeds[1].1 == [address(current_phase), address(9)] && is_removal_applied(seeds)
            };
            let current = resolved.wait_for(is_phase_applied).await.unwrap().clone();
            assert_eq!((current.seeds[0].1.len(), current.seeds[2].1.as_slice()), (0, &[address(200)][..]));
            assert_eq!(current.addresses().len(), MAX_SEED_ADDRESSES);
        }
    }

    /// A node that knows no peers must repeat its seed lookups sooner. Starting nodes appear in DNS one by
    /// one, so the first lookup may return only the node itself.
    #[tokio::test(start_paused = true)]
    async fn an_isolated_node_resolves_seeds_more_often() {
        let started_at = Instant::now();
        let isolation = NoLivePeersFlag::default();
        let lookup_times = Arc::new(std::sync::Mutex::new(Vec::new()));
        let recorded_times = Arc::clone(&lookup_times);
        let resolve = move |_| {
            recorded_times.lock().unwrap().push(started_at.elapsed().as_secs());
            async { Ok(vec![SocketAddr::from(([10, 0, 0, 1], 1))]) }
        };
        let seeds = vec![Seed::new("all:1").unwrap()];
        let (sender, resolved) = watch::channel(unresolved_seeds(&seeds));
        tokio::spawn(run_resolver(seeds, SavedAnswers::new(), sender, isolation.clone(), resolve));
        tokio::time::sleep(Duration::from_secs(8)).await;
        isolation.set(false);
        tokio::time::sleep(Duration::from_secs(70)).await;
        assert_eq!(*lookup_times.lock().unwrap(), [0, 1, 3, 7, 15, 45, 75]);
        drop(resolved);
    }

    #[tokio::test(start_paused = true)]
    async fn request_ends_the_backoff_of_a_name_that_did_not_resolve() {
        let appears_at = Instant::now() + Duration::from_secs(100);
        let resolve = move |_| async move {
            let has_appeared = Instant::now() >= appears_at;
            has_appeared.then(|| vec![([10, 0, 0, 1], 1).into()]).ok_or(io::ErrorKind::NotFound.into())
        };
        let seeds = vec![Seed::new("late:1").unwrap()];
        let (sender, mut resolved) = watch::channel(unresolved_seeds(&seeds));
        let isolation = NoLivePeersFlag::default();
        tokio::spawn(run_resolver(seeds, SavedAnswers::new(), sender, isolation.clone(), resolve));
        sleep_until(appears_at).await;
        isolation.request_lookups();
        resolved.wait_for(|seeds| !seeds.addresses().is_empty()).await.unwrap();
        assert_eq!(Instant::now(), appears_at);
    }

    #[tokio::test(start_paused = true)]
    async fn resolves_only_once_if_all_seeds_are_ip_addresses() {
        for (seeds, expected_lookups) in [(["10.0.0.1:1", "[::1]:1"], 2), (["10.0.0.1:1", "name:1"], 4)] {
            let seeds = parse_seeds(seeds, None).unwrap();
            let lookup_count = Arc::new(AtomicU8::new(0));
            let recorded_count = Arc::clone(&lookup_count);
            let resolve = move |_| {
                recorded_count.fetch_add(1, Ordering::SeqCst);
                async { Ok(vec![SocketAddr::from(([10, 0, 0, 1], 1))]) }
            };
            let (sender, resolved) = watch::channel(unresolved_seeds(&seeds));
            let isolation = NoLivePeersFlag::default();
            isolation.set(false);
            let mut task = tokio::spawn(run_resolver(seeds, SavedAnswers::new(), sender, isolation, resolve));
            assert!(
                timeout(MAX_RESOLVE_INTERVAL + MIN_RESOLVE_INTERVAL, &mut task).await.is_err(),
                "it lasts as long as the receiver"
            );
            assert_eq!(
                (lookup_count.load(Ordering::SeqCst), resolved.borrow().has_looked_up_all_seeds),
                (expected_lookups, true)
            );
            drop(resolved);
            task.await.unwrap();
        }
    }

    /// Malformed seeds are rejected. In particular, a trailing comma is an error, and is not read as an extra
    /// seed on this machine.
    #[test]
    fn parses_valid_seeds_and_rejects_malformed_ones() {
        for (input, expected) in [
            ("10.0.0.7:8434", "10.0.0.7:8434"),
            ("10.0.0.7", "10.0.0.7:8434"),
            ("[10.0.0.7]:99", "10.0.0.7:99"),
            ("[::1]:99", "[::1]:99"),
            ("[::1]", "[::1]:8434"),
            ("tidings.default.svc:8434", "tidings.default.svc:8434"),
            ("my_host", "my_host:8434"),
            ("_tidings._udp.example.org", "_tidings._udp.example.org"),
            ("_tidings._udp.example.org:99", "_tidings._udp.example.org:99"),
            ("_tidings.example.org", "_tidings.example.org:8434"),
        ] {
            assert_eq!(Seed::new(input).unwrap(), Seed(expected.to_owned()));
        }
        for invalid_input in [
            "",
            "host:",
            ":8434",
            "a:1,",
            "a:1,b:2",
            "host:0",
            "1.2.3.4:0",
            "::1:x",
            "::1",
            "fd00::7:8434",
            "host:99999",
            "[::1",
        ] {
            assert!(Seed::new(invalid_input).is_err(), "{invalid_input:?}");
        }
    }

    #[tokio::test]
    async fn listens_on_loopback_if_all_seeds_are_on_loopback() {
        for seeds in [&[][..], &["127.0.0.1:1", "[::1]:1"]] {
            let seeds: Vec<_> = seeds.iter().map(|seed| Seed::new(seed).unwrap()).collect();
            let (_sender, mut resolved) = watch::channel(unresolved_seeds(&seeds));
            assert_eq!(
                default_listen_address(&mut resolved, true).await,
                SocketAddr::from((Ipv4Addr::LOCALHOST, DEFAULT_PORT))
            );
        }
    }

    /// Uses a seed with a link-local address and no scope ID. No machine has a route to such an address, so
    /// it simulates a network that is not up yet.
    #[tokio::test(start_paused = true)]
    async fn listen_address_selection_waits_for_a_route_to_seeds() {
        let unroutable_seeds = [Seed::new("[fe80::7]:1").unwrap()];
        let (sender, mut resolved) = watch::channel(unresolved_seeds(&unroutable_seeds));
        let pending_choice = timeout(Duration::from_secs(60), default_listen_address(&mut resolved, true));
        assert!(pending_choice.await.is_err());
        let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, DEFAULT_PORT));
        assert_eq!(default_listen_address(&mut resolved, false).await, loopback, "a diagnosis must not wait");
        sender.send_replace(unresolved_seeds(&[Seed::new("127.0.0.1:1").unwrap()]));
        assert_eq!(default_listen_address(&mut resolved, true).await, loopback);
    }

    #[tokio::test(start_paused = true)]
    async fn saved_answer_only_bridges_the_silence_of_dns() {
        let [saved, fresh] = [1, 2].map(|host| SocketAddr::from(([10, 0, 0, host], 1)));
        for (delay_ms, first) in [(100, fresh), (5_000, saved)] {
            let seeds = vec![Seed::new("seed.test:1").unwrap()];
            let (sender, mut resolved) = watch::channel(unresolved_seeds(&seeds));
            let resolve = move |_| async move {
                tokio::time::sleep(Duration::from_millis(delay_ms)).await;
                Ok(vec![fresh])
            };
            let saved_answers = [("seed.test:1".to_owned(), vec![saved])].into();
            tokio::spawn(run_resolver(seeds, saved_answers, sender, NoLivePeersFlag::default(), resolve));
            let started_at = Instant::now();
            assert_eq!(wait_for_initial_addresses(&mut resolved).await, [first]);
            assert!(started_at.elapsed() <= SAVED_ANSWER_DELAY);
            tokio::time::sleep(Duration::from_millis(delay_ms + 200)).await;
            assert_eq!(resolved.borrow().addresses(), [fresh]);
        }
    }
}
