//! Seeds and neighbours. Their names are looked up again as long as the node runs, since other machines may take over a
//! name.

pub(crate) mod attempts;
mod resolver_files;
mod srv;
pub(crate) mod warnings;

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tidings_core::{AddressFamily, Gossiper, Time};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use crate::error::Error;
use crate::memory_network::Network;

/// The port that nodes listen on by default, and the port of seeds that are given without one.
pub(crate) const DEFAULT_PORT: u16 = 8434;

/// The name or the address of a seed.
///
/// Invariant: it has the form `host:port`, where the host is not empty and the port is not zero, or it is the name of
/// SRV records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Seed(String);

impl Seed {
    pub(crate) fn new(text: &str) -> Result<Self, Error> {
        let refuse = || Error::Seed { seed: text.to_owned() };
        if let Some(address) = parse_address(text, DEFAULT_PORT) {
            return if address.port() == 0 { Err(refuse()) } else { Ok(Self(address.to_string())) };
        }
        let (host, port) = match text.rsplit_once(':') {
            Some((host, port)) => (host, port.parse().map_err(|_| refuse())?),
            None => (text, DEFAULT_PORT),
        };
        // Numbers and dots alone are an IP address with a mistake. No host has such a name.
        if host.chars().all(|c| c.is_ascii_digit() || c == '.') {
            return Err(refuse());
        }
        let is_service = host == text && srv::is_srv_name(host);
        let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
        if host.is_empty() || port == 0 || !host.chars().all(plain) {
            return Err(refuse());
        }
        Ok(Self(if is_service { host.to_owned() } else { format!("{host}:{port}") }))
    }
}

/// Reads an IP address with a port, or without one: then `port` takes its place. An IP address may stand in brackets,
/// and one of IPv6 has to. Returns `None` for any other text, such as the name of a host.
///
/// ```
/// assert_eq!(tidings::read_address("[10.0.0.7]:99", 8434), Some(([10, 0, 0, 7], 99).into()));
/// assert_eq!(tidings::read_address("[::1]", 8434), "[::1]:8434".parse().ok());
/// ```
#[must_use]
pub fn parse_address(text: &str, port: u16) -> Option<SocketAddr> {
    if let Ok(address) = text.parse::<SocketAddr>() {
        return Some(address);
    }
    // This is for IPv4 alone. An IPv6 address without brackets could end with a port or not.
    if let Ok(ip) = text.parse::<Ipv4Addr>() {
        return Some((ip, port).into());
    }
    let (ip, after) = text.strip_prefix('[')?.split_once(']')?;
    let port = if after.is_empty() { port } else { after.strip_prefix(':')?.parse().ok()? };
    Some((ip.parse::<IpAddr>().ok()?, port).into())
}

/// Reads seeds. In a `network` in memory, they may be names of nodes.
pub(crate) fn parse_seeds<S: AsRef<str>>(
    seeds: impl IntoIterator<Item = S>,
    network: Option<&Network>,
) -> Result<Vec<Seed>, Error> {
    let read = |seed: &str| match network {
        Some(network) => Ok(Seed(network.resolve_seed(seed).to_string())),
        None => Seed::new(seed),
    };
    seeds.into_iter().map(|seed| read(seed.as_ref())).collect()
}

/// What is known of the seeds.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct ResolvedSeeds {
    /// Each seed as it was given, with its addresses. It has none while its name is unknown.
    pub seeds: Vec<(String, Vec<SocketAddr>)>,
    /// Whether each seed was looked up at least once, with or without success.
    pub is_complete: bool,
}

impl ResolvedSeeds {
    /// The seeds as they were given.
    pub(crate) fn configured_seeds(&self) -> Vec<Seed> {
        self.seeds.iter().map(|(seed, _)| Seed(seed.clone())).collect()
    }

    /// The addresses of all seeds, in order, and as many as count.
    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        self.seeds.iter().flat_map(|(_, addresses)| addresses).copied().take(MAX_SEED_ADDRESSES).collect()
    }
}

/// The seeds or the neighbours of a node.
#[derive(Debug)]
pub(crate) struct ContactPoints {
    pub are_neighbours: bool,
    /// Their addresses, which are looked up again and again. `None` if there are no seeds and no neighbours.
    pub resolved: Option<watch::Receiver<ResolvedSeeds>>,
    pub isolation: IsolationFlag,
}

/// Whether the node knows no other one that runs. Then names are looked up more often: others may just be starting, and the
/// name server learns of them one by one.
#[derive(Debug, Clone)]
pub(crate) struct IsolationFlag(Arc<AtomicBool>);

impl Default for IsolationFlag {
    fn default() -> Self {
        Self(Arc::new(AtomicBool::new(true)))
    }
}

impl IsolationFlag {
    pub(crate) fn set(&self, is_alone: bool) {
        self.0.store(is_alone, Ordering::Relaxed);
    }

    fn get(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

impl ContactPoints {
    /// Tells `core` their addresses, as far as its socket can send there.
    pub(crate) fn apply_to_core(&self, core: &mut Gossiper, now: Time, addresses: Vec<SocketAddr>) {
        let reach = core.config().reach;
        let addresses = addresses.into_iter().filter(|address| reach.covers(*address)).collect();
        if self.are_neighbours {
            core.handle_neighbours(now, addresses);
        } else {
            core.handle_seeds(now, addresses);
        }
    }
}

/// How many addresses count at most.
const MAX_SEED_ADDRESSES: usize = 1_024;
/// How long a start waits for the first name, and how long it then waits for the others.
const FIRST_SEED_TIMEOUT: Duration = Duration::from_secs(2);
const REMAINING_SEEDS_TIMEOUT: Duration = Duration::from_millis(200);
/// How long to wait before a name that was found is looked up again, and before a name that was not, or that did not lead a
/// node to others. The second time doubles from look-up to look-up, until it is as long as the first.
const MAX_RESOLVE_INTERVAL: Duration = Duration::from_secs(30);
const MIN_RESOLVE_INTERVAL: Duration = Duration::from_secs(1);
/// How often the log says that a name is not found.
const LOG_INTERVAL: Duration = Duration::from_secs(3_600);
/// How long a node that looks for its own address waits for more names, once it has found a seed that is itself.
const REMOTE_SEED_TIMEOUT: Duration = Duration::from_secs(10);

/// The addresses of the seeds at the start. The node asks them about its own name before it takes part. A name server
/// that does not answer delays that by 2.2 seconds at most, and by less if another seed is known.
pub(crate) async fn initial_addresses(found: &mut watch::Receiver<ResolvedSeeds>) -> Vec<SocketAddr> {
    let any = |found: &ResolvedSeeds| {
        found.is_complete || found.seeds.iter().any(|(_, addresses)| !addresses.is_empty())
    };
    // The addresses that were found in this time count.
    let _ = timeout(FIRST_SEED_TIMEOUT, found.wait_for(any)).await;
    let _ = timeout(REMAINING_SEEDS_TIMEOUT, found.wait_for(|found| found.is_complete)).await;
    found.borrow_and_update().addresses()
}

/// Looks up the seeds from now on, until the receiver is dropped.
pub(crate) fn spawn_resolver(seeds: Vec<Seed>, alone: &IsolationFlag) -> watch::Receiver<ResolvedSeeds> {
    let (sender, found) = watch::channel(unresolved_seeds(&seeds));
    if !seeds.is_empty() {
        tokio::spawn(run_resolver(seeds, sender, alone.clone(), resolve));
    }
    found
}

/// The addresses of a seed. If it has none for certain, the error is [`io::ErrorKind::NotFound`].
async fn resolve(seed: String) -> io::Result<Vec<SocketAddr>> {
    if srv::is_srv_name(&seed) && !seed.contains(':') {
        return srv::resolve(&seed).await;
    }
    let found = tokio::net::lookup_host(seed).await;
    let kind = |error| {
        if is_name_not_found(&error) { io::Error::new(io::ErrorKind::NotFound, error) } else { error }
    };
    found.map(Iterator::collect).map_err(kind)
}

/// Whether the system says that a name does not exist, or has no address. A name server that does not answer says
/// nothing. There is only the text to go by: that of glibc, macOS and the BSDs, or musl.
fn is_name_not_found(error: &io::Error) -> bool {
    const NOT_FOUND_MESSAGES: [&str; 4] =
        ["not known", "No address associated", "does not resolve", "no usable address"];
    let text = error.to_string();
    NOT_FOUND_MESSAGES.iter().any(|no| text.contains(no))
}

/// Looks up `seeds` once, side by side, for as long as `patience`. Returns what came of each, in order.
pub(crate) async fn resolve_once(
    seeds: Vec<Seed>,
    patience: Duration,
) -> Vec<(String, io::Result<Vec<SocketAddr>>)> {
    let all: Vec<_> = seeds
        .into_iter()
        .map(|Seed(seed)| (seed.clone(), tokio::spawn(timeout(patience, resolve(seed)))))
        .collect();
    let mut found = Vec::with_capacity(all.len());
    for (seed, looked_up) in all {
        let addresses = match looked_up.await {
            Ok(Ok(addresses)) => addresses,
            Ok(Err(_)) => Err(io::Error::new(io::ErrorKind::TimedOut, "no name server answers")),
            Err(error) => Err(error.into()),
        };
        found.push((seed, addresses.map(|all| all.into_iter().map(canonical_address).collect())));
    }
    found
}

/// Looks up all seeds again and again, side by side, and publishes what it finds, until the receiver is dropped. A name
/// keeps its last addresses while nobody says which it has, or that it has none.
async fn run_resolver<R>(
    seeds: Vec<Seed>,
    found: watch::Sender<ResolvedSeeds>,
    alone: IsolationFlag,
    resolve: impl Fn(String) -> R,
) where
    R: Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
{
    let mut names: Vec<_> = seeds
        .iter()
        .map(|_| ResolveSchedule {
            next_lookup_at: Some(Instant::now()),
            retry_delay: MIN_RESOLVE_INTERVAL,
            next_delay_while_alone: MIN_RESOLVE_INTERVAL,
            warned_at: None,
        })
        .collect();
    let mut running = JoinSet::new();
    let has_names = seeds.iter().any(|Seed(seed)| seed.parse::<SocketAddr>().is_err());
    loop {
        if !has_names && found.borrow().is_complete {
            // Addresses stay what they are. No timer has to wake the node for them.
            return found.closed().await;
        }
        let now = Instant::now();
        for (place, name) in
            names.iter_mut().enumerate().filter(|(_, name)| name.next_lookup_at.is_some_and(|due| due <= now))
        {
            name.next_lookup_at = None;
            let looked_up = resolve(seeds[place].0.clone());
            running.spawn(async move { (place, looked_up.await) });
        }
        let next =
            names.iter().filter_map(|name| name.next_lookup_at).min().unwrap_or(now + MAX_RESOLVE_INTERVAL);
        tokio::select! {
            Some(Ok((place, result))) = running.join_next() => {
                names[place].record_result(&seeds[place], &result, alone.get());
                let is_complete = names.iter().all(|name| name.next_lookup_at.is_some());
                found.send_if_modified(|known| {
                    let before = known.clone();
                    let known_of = known.seeds.get_mut(place).map(|(_, known)| known);
                    match (result, known_of) {
                        (Ok(found), Some(known)) => *known = found.into_iter().map(canonical_address).collect(),
                        (Err(error), Some(known)) if error.kind() == io::ErrorKind::NotFound => known.clear(),
                        _ => {}
                    }
                    known.is_complete |= is_complete;
                    *known != before
                });
            }
            () = sleep_until(next) => {}
            () = found.closed() => return,
        }
    }
}

/// When a name is looked up next, and when the log last said that it is not found.
struct ResolveSchedule {
    /// `None` while it is being looked up.
    next_lookup_at: Option<Instant>,
    retry_delay: Duration,
    /// How long to wait next after a look-up that succeeds while the node is alone.
    next_delay_while_alone: Duration,
    warned_at: Option<Instant>,
}

impl ResolveSchedule {
    fn record_result(&mut self, Seed(seed): &Seed, result: &io::Result<Vec<SocketAddr>>, is_alone: bool) {
        let now = Instant::now();
        match result {
            Ok(_) if is_alone => {
                self.retry_delay = self.next_delay_while_alone;
                self.next_delay_while_alone = (2 * self.next_delay_while_alone).min(MAX_RESOLVE_INTERVAL);
                self.warned_at = None;
            }
            Ok(_) => {
                (self.retry_delay, self.next_delay_while_alone, self.warned_at) =
                    (MAX_RESOLVE_INTERVAL, MIN_RESOLVE_INTERVAL, None);
            }
            Err(error) => {
                self.retry_delay = if self.retry_delay == MAX_RESOLVE_INTERVAL && self.warned_at.is_none() {
                    MIN_RESOLVE_INTERVAL
                } else {
                    (2 * self.retry_delay).min(MAX_RESOLVE_INTERVAL)
                };
                if self.warned_at.is_none_or(|said| now - said >= LOG_INTERVAL) {
                    tracing::warn!(%seed, %error, "the name of a seed was not found: it is looked up again later");
                    self.warned_at = Some(now);
                }
            }
        }
        self.next_lookup_at = Some(now + self.retry_delay);
    }
}

/// What is known of `seeds` before the first look-up: the addresses that were given as such.
fn unresolved_seeds(seeds: &[Seed]) -> ResolvedSeeds {
    let known = |Seed(seed): &Seed| {
        (seed.clone(), seed.parse().into_iter().map(canonical_address).collect::<Vec<_>>())
    };
    ResolvedSeeds { seeds: seeds.iter().map(known).collect(), is_complete: false }
}

/// The address, in the form of IPv4 if it is one. A socket for both kinds of IP shows it in the form of IPv6.
pub(crate) fn canonical_address(address: SocketAddr) -> SocketAddr {
    if address.is_ipv4() { address } else { with_canonical_ip(address) }
}

/// The address `to` in the form that this node's socket takes. A socket for both kinds of IP needs IPv4 addresses in
/// the form of IPv6.
pub(crate) fn to_socket_family(to: SocketAddr, reach: AddressFamily) -> SocketAddr {
    match to {
        SocketAddr::V4(v4) if reach == AddressFamily::All => (v4.ip().to_ipv6_mapped(), v4.port()).into(),
        SocketAddr::V4(_) | SocketAddr::V6(_) => to,
    }
}

fn with_canonical_ip(address: SocketAddr) -> SocketAddr {
    let ip = address.ip().to_canonical();
    // An IPv6 address may also name a network interface. That is kept.
    if ip.is_ipv4() { SocketAddr::new(ip, address.port()) } else { address }
}

/// The address at which other nodes reach this machine: the one from which it sends to the first seed on another
/// machine. Waits for names that are not known yet. If no seed is on another machine, this is the address of this
/// machine that a seed names, or else 127.0.0.1. If it `waits`, it also waits for a way to the seeds: a machine may
/// start its programs before its network.
pub(crate) async fn default_listen_address(
    found: &mut watch::Receiver<ResolvedSeeds>,
    waits: bool,
) -> SocketAddr {
    let begun = Instant::now();
    let mut is_told = false;
    loop {
        let known = found.borrow_and_update().clone();
        let elsewhere: Vec<_> = known.addresses().into_iter().filter(|to| !to.ip().is_loopback()).collect();
        if let Some(ip) = elsewhere.iter().find_map(|to| source_ip_for(*to).filter(|from| *from != to.ip())) {
            return (ip, DEFAULT_PORT).into();
        }
        let has_names = known.seeds.iter().any(|(_, addresses)| addresses.is_empty());
        // If a seed's address is the one from which this machine sends there, the seed is on this machine.
        let myself = elsewhere.iter().find(|to| source_ip_for(**to) == Some(to.ip()));
        let has_no_way = !elsewhere.is_empty() && elsewhere.iter().all(|to| source_ip_for(*to).is_none());
        let is_waiting = has_names || waits && has_no_way;
        if !is_waiting || myself.is_some() && begun.elapsed() >= REMOTE_SEED_TIMEOUT {
            return myself
                .map_or((Ipv4Addr::LOCALHOST, DEFAULT_PORT).into(), |to| (to.ip(), DEFAULT_PORT).into());
        }
        if !is_told && begun.elapsed() >= FIRST_SEED_TIMEOUT {
            let what = if has_no_way { "a network that leads to the seeds" } else { "the name of a seed" };
            tracing::warn!(
                "waiting for {what}, to find the address at which others reach this node; `listen` can set it"
            );
            is_told = true;
        }
        let _ = timeout(Duration::from_secs(1), found.changed()).await;
    }
}

/// The address from which this machine sends to `to`. Nothing is sent to find that out.
pub(crate) fn source_ip_for(to: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(to).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// The addresses that a socket at `local` can send to.
pub(crate) fn socket_address_family(local: SocketAddr) -> AddressFamily {
    match local {
        SocketAddr::V4(_) => AddressFamily::V4,
        SocketAddr::V6(v6) if v6.ip().is_unspecified() => AddressFamily::All,
        SocketAddr::V6(_) => AddressFamily::V6,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU8;

    use super::*;

    /// R37: names get other addresses or lose theirs, name servers fail or do not answer, and some names have a thousand
    /// addresses.
    #[tokio::test(start_paused = true)]
    async fn r37_names_are_looked_up_side_by_side_and_what_was_known_stays_while_the_server_is_silent() {
        let seeds: Vec<_> = ["silent:1", "moves:1", "fails:1", "many:1", "ends:1"]
            .map(|seed| Seed::new(seed).unwrap())
            .into();
        let at = |last| SocketAddr::from(([10, 0, 0, last], 1));
        let turn = Arc::new(AtomicU8::new(1));
        let now = Arc::clone(&turn);
        let resolve = move |seed: String| {
            let turn = now.load(Ordering::SeqCst);
            async move {
                match seed.as_str() {
                    "silent:1" => std::future::pending().await,
                    "moves:1" => Ok(vec![at(turn), "[::ffff:10.0.0.9]:1".parse().unwrap()]),
                    "fails:1" if turn > 1 => Err(io::Error::other("SERVFAIL")),
                    "ends:1" if turn > 1 => Err(io::ErrorKind::NotFound.into()),
                    "fails:1" | "ends:1" => Ok(vec![at(200)]),
                    _ => Ok((1..=2_000).map(|port| SocketAddr::from(([10, 0, 1, 1], port))).collect()),
                }
            }
        };
        let (sender, mut found) = watch::channel(unresolved_seeds(&seeds));
        tokio::spawn(run_resolver(seeds, sender, IsolationFlag::default(), resolve));
        let begun = Instant::now();
        assert!(!initial_addresses(&mut found).await.is_empty());
        assert!(begun.elapsed() < Duration::from_secs(1), "a silent name delays nobody");
        for round in 1..=2 {
            turn.store(round, Ordering::SeqCst);
            let has_ended = |found: &ResolvedSeeds| found.seeds[4].1.is_empty() == (round > 1);
            let moved = |found: &ResolvedSeeds| found.seeds[1].1 == [at(round), at(9)] && has_ended(found);
            let known = found.wait_for(moved).await.unwrap().clone();
            assert_eq!((known.seeds[0].1.len(), known.seeds[2].1.as_slice()), (0, &[at(200)][..]));
            assert_eq!(known.addresses().len(), MAX_SEED_ADDRESSES);
        }
    }

    /// A name server that lists a service one by one may know this node alone at first.
    #[tokio::test(start_paused = true)]
    async fn a_node_that_is_alone_soon_looks_up_its_seeds_again() {
        let begun = Instant::now();
        let alone = IsolationFlag::default();
        let asked = Arc::new(std::sync::Mutex::new(Vec::new()));
        let noted = Arc::clone(&asked);
        let resolve = move |_| {
            noted.lock().unwrap().push(begun.elapsed().as_secs());
            async { Ok(vec![SocketAddr::from(([10, 0, 0, 1], 1))]) }
        };
        let seeds = vec![Seed::new("all:1").unwrap()];
        let (sender, found) = watch::channel(unresolved_seeds(&seeds));
        tokio::spawn(run_resolver(seeds, sender, alone.clone(), resolve));
        tokio::time::sleep(Duration::from_secs(8)).await;
        alone.set(false);
        tokio::time::sleep(Duration::from_secs(70)).await;
        assert_eq!(*asked.lock().unwrap(), [0, 1, 3, 7, 15, 45, 75]);
        drop(found);
    }

    #[tokio::test(start_paused = true)]
    async fn seeds_that_are_all_addresses_are_looked_up_once() {
        for (seeds, times) in [(["10.0.0.1:1", "[::1]:1"], 2), (["10.0.0.1:1", "name:1"], 4)] {
            let seeds = parse_seeds(seeds, None).unwrap();
            let asked = Arc::new(AtomicU8::new(0));
            let noted = Arc::clone(&asked);
            let resolve = move |_| {
                noted.fetch_add(1, Ordering::SeqCst);
                async { Ok(vec![SocketAddr::from(([10, 0, 0, 1], 1))]) }
            };
            let (sender, found) = watch::channel(unresolved_seeds(&seeds));
            let alone = IsolationFlag::default();
            alone.set(false);
            let mut task = tokio::spawn(run_resolver(seeds, sender, alone, resolve));
            assert!(
                timeout(MAX_RESOLVE_INTERVAL + MIN_RESOLVE_INTERVAL, &mut task).await.is_err(),
                "it lasts as long as the receiver"
            );
            assert_eq!((asked.load(Ordering::SeqCst), found.borrow().is_complete), (times, true));
            drop(found);
            task.await.unwrap();
        }
    }

    /// R37: a comma after the last seed does not make another seed on this machine.
    #[test]
    fn r37_a_seed_is_host_and_port() {
        for (good, seed) in [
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
            assert_eq!(Seed::new(good).unwrap(), Seed(seed.to_owned()));
        }
        for bad in [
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
            assert!(Seed::new(bad).is_err(), "{bad:?}");
        }
    }

    #[tokio::test]
    async fn a_node_whose_seeds_are_all_here_is_on_loopback() {
        for seeds in [&[][..], &["127.0.0.1:1", "[::1]:1"]] {
            let seeds: Vec<_> = seeds.iter().map(|seed| Seed::new(seed).unwrap()).collect();
            let (_sender, mut found) = watch::channel(unresolved_seeds(&seeds));
            assert_eq!(
                default_listen_address(&mut found, true).await,
                SocketAddr::from((Ipv4Addr::LOCALHOST, DEFAULT_PORT))
            );
        }
    }

    /// An address that no machine has a way to stands for all seeds of one that has no network yet.
    #[tokio::test(start_paused = true)]
    async fn a_node_without_a_network_waits_for_it() {
        let nowhere = [Seed::new("[fe80::7]:1").unwrap()];
        let (sender, mut found) = watch::channel(unresolved_seeds(&nowhere));
        let asked = timeout(Duration::from_secs(60), default_listen_address(&mut found, true));
        assert!(asked.await.is_err());
        let here = SocketAddr::from((Ipv4Addr::LOCALHOST, DEFAULT_PORT));
        assert_eq!(default_listen_address(&mut found, false).await, here, "the doctor tells it");
        sender.send_replace(unresolved_seeds(&[Seed::new("127.0.0.1:1").unwrap()]));
        assert_eq!(default_listen_address(&mut found, true).await, here);
    }
}
