//! Finds out why a node does not meet its cluster. It looks at this machine and asks the seeds, and needs no node that
//! runs here.

mod diagnosis;
mod probe_socket;
mod prober;
mod target;

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use tidings_core::{Config, Generation, NodeName};
use tokio::sync::watch;

use crate::builder::advertised_address;
use crate::disk;
use crate::encryption;
use crate::error::Error;
use crate::reservations::{self, Resource};
use crate::seeds::{self, ResolvedSeeds, Seed};

pub use diagnosis::{AddressDiagnosis, ClockDifference, Diagnosis, SeedDiagnosis, StreamDiagnosis};
use probe_socket::ProbeSocket;
use prober::Prober;
use target::ProbeTarget;

/// A node that is not started.
#[derive(Debug)]
pub(crate) struct NodeSettings {
    pub(crate) name: NodeName,
    pub(crate) former_name: Option<NodeName>,
    pub(crate) config: Config,
    pub(crate) listen: Option<SocketAddr>,
    pub(crate) advertise: Vec<SocketAddr>,
    pub(crate) seeds: Vec<Seed>,
    pub(crate) data_dir: Option<PathBuf>,
    pub(crate) key_file: Option<PathBuf>,
    pub(crate) accepts_plaintext: bool,
}

/// How long a name may take to be found.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);
/// How many addresses of a seed are asked.
const MAX_ADDRESSES_PER_SEED: usize = 16;

pub(crate) async fn diagnose(plan: NodeSettings) -> Result<Diagnosis, Error> {
    let NodeSettings { name, mut config, .. } = plan;
    config.check()?;
    let found = seeds::resolve_once(plan.seeds, RESOLVE_TIMEOUT).await;
    let listen = match plan.listen {
        Some(listen) => listen,
        None => default_listen_address(&found).await,
    };
    config.reach = seeds::socket_address_family(listen);
    let datagram = config.datagram;
    let mut faults = Vec::new();
    let port = ProbeSocket::open(listen)?;
    let advertised = advertised_address(&plan.advertise, port.listen_address).unwrap_or_else(|error| {
        faults.push(error);
        port.listen_address
    });
    let sealer =
        encryption::load_encryptor(plan.key_file.as_deref(), &mut config).await.unwrap_or_else(|error| {
            faults.push(error);
            None
        });
    if let Some(dir) = &plan.data_dir {
        let examine = || std::future::ready(disk::check_data_dir(dir, &name, plan.former_name.as_ref()));
        faults.extend(reservations::retry_while_in_use(Resource::directory(dir), examine).await.err());
    }

    let found: Vec<_> = found.into_iter().map(|(seed, all)| (seed, all.map(truncate_addresses))).collect();
    let addresses: BTreeSet<_> = found.iter().flat_map(|(_, all)| all.iter().flatten()).copied().collect();
    let mut doctor = Prober::new(&name, &config, datagram, sealer, plan.accepts_plaintext)?;
    addresses.into_iter().for_each(|address| doctor.add_target(ProbeTarget::for_seed(address)));
    // Whoever has the port is asked, too. It may be this very node.
    let here = port.bind_error.is_some().then(|| port.local_probe_address());
    if let Some(here) = here {
        doctor.add_target(ProbeTarget::for_name_conflict(here));
    }
    let own = port.bind_error.is_none().then_some(advertised);
    let all = doctor.probe_all(&port.socket, own).await;

    let life_at = |address| all.iter().find(|target| target.address == address)?.generation_if_named(&name);
    let life: Option<Generation> = here.and_then(life_at);
    faults.extend(port.bind_error);
    if life.is_some() {
        // This node itself has the port and the directory.
        faults.retain(|fault| !fault.is_in_use());
    }
    let is_other =
        |target: &&ProbeTarget| target.generation_if_named(&name).is_some_and(|other| Some(other) != life);
    let namesake = all.iter().find(is_other).map(|target| target.address);
    let of_address = |address: SocketAddr| {
        let target = all.iter().find(|target| target.address == address)?;
        Some(target.diagnosis(life.is_some() && target.generation_if_named(&name) == life))
    };
    let of_seed = |(seed, addresses): (String, io::Result<Vec<SocketAddr>>)| match addresses {
        Ok(all) => {
            SeedDiagnosis { seed, error: None, addresses: all.into_iter().filter_map(of_address).collect() }
        }
        Err(error) => SeedDiagnosis { seed, error: Some(error.to_string()), addresses: Vec::new() },
    };
    let seeds = found.into_iter().map(of_seed).collect();
    let listen = port.listen_address;
    let runs = life.is_some();
    Ok(Diagnosis { name, listen, advertised, runs, faults, namesake, datagram, seeds })
}

fn truncate_addresses(mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    addresses.truncate(MAX_ADDRESSES_PER_SEED);
    addresses
}

/// Where a node with these seeds listens, if the user does not say.
async fn default_listen_address(found: &[(String, io::Result<Vec<SocketAddr>>)]) -> SocketAddr {
    let known = found.iter().filter_map(|(seed, all)| Some((seed.clone(), all.as_ref().ok()?.clone())));
    let known = known.filter(|(_, all)| !all.is_empty()).collect();
    let (_keep, mut known) = watch::channel(ResolvedSeeds { seeds: known, is_complete: true });
    seeds::default_listen_address(&mut known, false).await
}
