//! Finds out why a node does not meet its cluster. It looks at this machine and asks the seeds, and needs no node that
//! runs here.

mod ask;
mod diagnosis;
mod port;
mod target;

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use tidings_core::{Config, Generation, NodeName};
use tokio::sync::watch;

use crate::builder::reachable_at;
use crate::disk;
use crate::encryption;
use crate::error::Error;
use crate::held::{self, Thing};
use crate::seeds::{self, Found, Seed};

use ask::Doctor;
pub use diagnosis::{AddressDiagnosis, ClockDifference, Diagnosis, SeedDiagnosis, StreamDiagnosis};
use port::Port;
use target::Target;

/// A node that is not started.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) name: NodeName,
    pub(crate) former: Option<NodeName>,
    pub(crate) config: Config,
    pub(crate) listen: Option<SocketAddr>,
    pub(crate) advertise: Vec<SocketAddr>,
    pub(crate) seeds: Vec<Seed>,
    pub(crate) data_dir: Option<PathBuf>,
    pub(crate) keys: Option<PathBuf>,
    pub(crate) accepts_plain: bool,
}

/// How long a name may take to be found.
const LOOK_UP: Duration = Duration::from_secs(2);
/// How many addresses of a seed are asked.
const MOST: usize = 16;

pub(crate) async fn diagnose(plan: Plan) -> Result<Diagnosis, Error> {
    let Plan { name, mut config, .. } = plan;
    config.check()?;
    let found = seeds::look_up_once(plan.seeds, LOOK_UP).await;
    let listen = match plan.listen {
        Some(listen) => listen,
        None => own_address(&found).await,
    };
    config.reach = seeds::reach_of(listen);
    let datagram = config.datagram;
    let mut faults = Vec::new();
    let port = Port::open(listen)?;
    let advertised = reachable_at(&plan.advertise, port.listens).unwrap_or_else(|error| {
        faults.push(error);
        port.listens
    });
    let sealer = encryption::open(plan.keys.as_deref(), &mut config).await.unwrap_or_else(|error| {
        faults.push(error);
        None
    });
    if let Some(dir) = &plan.data_dir {
        let examine = || std::future::ready(disk::examine(dir, &name, plan.former.as_ref()));
        faults.extend(held::taking(Thing::directory(dir), examine).await.err());
    }

    let found: Vec<_> = found.into_iter().map(|(seed, all)| (seed, all.map(first))).collect();
    let addresses: BTreeSet<_> = found.iter().flat_map(|(_, all)| all.iter().flatten()).copied().collect();
    let mut doctor = Doctor::new(&name, &config, datagram, sealer, plan.accepts_plain)?;
    addresses.into_iter().for_each(|address| doctor.add(Target::seed(address)));
    // Whoever has the port is asked, too. It may be this very node.
    let here = port.fault.is_some().then(|| port.here());
    if let Some(here) = here {
        doctor.add(Target::named(here));
    }
    let own = port.fault.is_none().then_some(advertised);
    let all = doctor.ask_all(&port.socket, own).await;

    let life_at = |address| all.iter().find(|target| target.address == address)?.life_of(&name);
    let life: Option<Generation> = here.and_then(life_at);
    faults.extend(port.fault);
    if life.is_some() {
        // This node itself has the port and the directory.
        faults.retain(|fault| !fault.is_in_use());
    }
    let is_other = |target: &&Target| target.life_of(&name).is_some_and(|other| Some(other) != life);
    let namesake = all.iter().find(is_other).map(|target| target.address);
    let of_address = |address: SocketAddr| {
        let target = all.iter().find(|target| target.address == address)?;
        Some(target.diagnosis(life.is_some() && target.life_of(&name) == life))
    };
    let of_seed = |(seed, addresses): (String, io::Result<Vec<SocketAddr>>)| match addresses {
        Ok(all) => {
            SeedDiagnosis { seed, error: None, addresses: all.into_iter().filter_map(of_address).collect() }
        }
        Err(error) => SeedDiagnosis { seed, error: Some(error.to_string()), addresses: Vec::new() },
    };
    let seeds = found.into_iter().map(of_seed).collect();
    let listen = port.listens;
    let runs = life.is_some();
    Ok(Diagnosis { name, listen, advertised, runs, faults, namesake, datagram, seeds })
}

fn first(mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    addresses.truncate(MOST);
    addresses
}

/// Where a node with these seeds listens, if the user does not say.
async fn own_address(found: &[(String, io::Result<Vec<SocketAddr>>)]) -> SocketAddr {
    let known = found.iter().filter_map(|(seed, all)| Some((seed.clone(), all.as_ref().ok()?.clone())));
    let known = known.filter(|(_, all)| !all.is_empty()).collect();
    let (_keep, mut known) = watch::channel(Found { seeds: known, is_complete: true });
    seeds::own_address(&mut known, false).await
}
