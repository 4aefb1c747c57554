//! The checks behind `Builder::diagnose` and `tidings doctor`, which explain why a node cannot join its
//! cluster.
//!
//! They test the local port, key file and data directory as a start would, and then probe every address of
//! every seed. No node is started, and none needs to be running on this machine.

mod connectivity_prober;
mod diagnosis;
mod diagnostic_socket;
mod probe_target;

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tidings_core::{Config, Generation, NodeName};
use tokio::sync::watch;

use crate::encryption::key_file::KeySource;
use crate::error::Error;
use crate::net::socket_address_family;
use crate::runtime::clock::wall_clock_now;
use crate::runtime::resource_reservations::{self, ExclusiveResource};
use crate::seeds::{self, ResolvedSeeds, Seed};
use crate::transport::binding::choose_advertised_address;
use crate::{disk, encryption};

use connectivity_prober::Prober;
pub use diagnosis::{AddressDiagnosis, ClockDifference, Diagnosis, SeedDiagnosis, StreamDiagnosis};
use diagnostic_socket::ProbeSocket;
use probe_target::ProbeTarget;

/// The settings of the node to diagnose, taken from its builder.
#[derive(Debug)]
pub(crate) struct NodeSettings {
    pub(crate) name: NodeName,
    pub(crate) former_name: Option<NodeName>,
    pub(crate) config: Config,
    pub(crate) listen: Option<SocketAddr>,
    pub(crate) advertise: Vec<SocketAddr>,
    pub(crate) seeds: Vec<Seed>,
    pub(crate) data_dir: Option<PathBuf>,
    pub(crate) key_source: Option<KeySource>,
    pub(crate) accepts_plaintext: bool,
}

/// How long to wait for the seeds' names to resolve.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of addresses that are probed for one seed.
const MAX_ADDRESSES_PER_SEED: usize = 16;

/// Checks this machine and probes the seeds. Problems that would keep the node from starting are collected in
/// the result, so that one run reports all of them.
pub(crate) async fn diagnose(settings: NodeSettings) -> Result<Diagnosis, Error> {
    let NodeSettings { name, mut config, .. } = settings;
    config.check()?;
    let mut resolved_seeds = seeds::resolve_once(settings.seeds, RESOLVE_TIMEOUT).await;
    let listen = match settings.listen {
        Some(listen) => listen,
        None => default_listen_address(&resolved_seeds).await,
    };
    config.reach = socket_address_family(listen);
    let max_datagram_bytes = config.datagram;
    let mut startup_errors = Vec::new();
    let probe_socket = ProbeSocket::open(listen)?;
    let advertised = choose_advertised_address(&settings.advertise, probe_socket.listen_address)
        .unwrap_or_else(|error| {
            startup_errors.push(error);
            probe_socket.listen_address
        });
    let encryptor = encryption::load_encryptor(settings.key_source.as_ref(), &mut config, wall_clock_now())
        .await
        .unwrap_or_else(|error| {
            startup_errors.push(error);
            None
        });
    if let Some(dir) = &settings.data_dir {
        let check_dir = || std::future::ready(check_data_dir(dir, &name, settings.former_name.as_ref()));
        let resource = ExclusiveResource::directory(dir);
        startup_errors.extend(resource_reservations::retry_while_in_use(resource, check_dir).await.err());
    }

    let unbound_listen =
        Some(listen).filter(|_| settings.listen.is_none() && probe_socket.bind_error.is_none());
    select_addresses_to_probe(&mut resolved_seeds, unbound_listen);
    let addresses: BTreeSet<_> =
        resolved_seeds.iter().flat_map(|(_, addresses)| addresses.iter().flatten()).copied().collect();
    let mut prober = Prober::new(&name, &config, max_datagram_bytes, encryptor, settings.accepts_plaintext)?;
    for address in addresses {
        prober.add_target(ProbeTarget::for_seed(address));
    }
    // If the port is in use, probe its owner too, because that may be the node that is being diagnosed.
    let port_owner = probe_socket.bind_error.is_some().then(|| probe_socket.port_holder_address());
    if let Some(port_owner) = port_owner {
        prober.add_target(ProbeTarget::for_name_conflict(port_owner));
    }
    let own_address = probe_socket.bind_error.is_none().then_some(advertised);
    let targets = prober.probe_all(&probe_socket.socket, own_address).await;

    let generation_at = |address| {
        targets.iter().find(|target| target.address == address)?.responder_generation_if_name_matches(&name)
    };
    let running_generation: Option<Generation> = port_owner.and_then(generation_at);
    startup_errors.extend(probe_socket.bind_error);
    if running_generation.is_some() {
        // The node itself is running and holds the port and the data directory, so neither is a fault.
        startup_errors.retain(|fault| !fault.is_port_or_data_dir_in_use());
    }
    let is_name_conflict = |target: &&ProbeTarget| {
        target
            .responder_generation_if_name_matches(&name)
            .is_some_and(|generation| Some(generation) != running_generation)
    };
    let conflicting_address = targets.iter().find(is_name_conflict).map(|target| target.address);
    let diagnose_address = |address: SocketAddr| {
        let target = targets.iter().find(|target| target.address == address)?;
        let is_this_node = running_generation.is_some()
            && target.responder_generation_if_name_matches(&name) == running_generation;
        Some(target.to_diagnosis(is_this_node))
    };
    let seeds = resolved_seeds
        .into_iter()
        .map(|(seed, addresses)| diagnose_seed(seed, addresses, diagnose_address))
        .collect();
    Ok(Diagnosis {
        name,
        listen: probe_socket.listen_address,
        advertised,
        runs: running_generation.is_some(),
        faults: startup_errors,
        namesake: conflicting_address,
        datagram: max_datagram_bytes,
        seeds,
    })
}

fn check_data_dir(dir: &Path, name: &NodeName, former_name: Option<&NodeName>) -> Result<(), Error> {
    disk::check_data_dir_free(dir)?;
    disk::check_data_dir_usable(dir, name, former_name)
}

/// Combines the result of resolving `seed` with the diagnosis of each of its addresses.
fn diagnose_seed(
    seed: String,
    addresses: io::Result<Vec<SocketAddr>>,
    diagnose_address: impl Fn(SocketAddr) -> Option<AddressDiagnosis>,
) -> SeedDiagnosis {
    match addresses {
        Ok(addresses) => {
            let addresses = addresses.into_iter().filter_map(diagnose_address).collect();
            SeedDiagnosis { seed, error: None, addresses }
        }
        Err(error) => SeedDiagnosis { seed, error: Some(error.to_string()), addresses: Vec::new() },
    }
}

/// Limits the addresses of each seed. `unbound_listen` is the address that the node will choose, if it is not running.
/// That address is probed in place of its aliases, where nothing answers yet.
fn select_addresses_to_probe(
    resolved_seeds: &mut [(String, io::Result<Vec<SocketAddr>>)],
    unbound_listen: Option<SocketAddr>,
) {
    for addresses in resolved_seeds.iter_mut().flat_map(|(_, addresses)| addresses) {
        addresses.truncate(MAX_ADDRESSES_PER_SEED);
        for address in addresses {
            *address = unbound_listen.filter(|listen| seeds::is_alias(*address, *listen)).unwrap_or(*address);
        }
    }
}

/// Returns the address that a node with these seeds would listen on by default.
async fn default_listen_address(resolved_seeds: &[(String, io::Result<Vec<SocketAddr>>)]) -> SocketAddr {
    let usable_seeds = resolved_seeds
        .iter()
        .filter_map(|(seed, addresses)| Some((seed.clone(), addresses.as_ref().ok()?.clone())));
    let usable_seeds = usable_seeds.filter(|(_, addresses)| !addresses.is_empty()).collect();
    let (_sender, mut receiver) =
        watch::channel(ResolvedSeeds { seeds: usable_seeds, has_looked_up_all_seeds: true });
    seeds::default_listen_address(&mut receiver, false).await
}
