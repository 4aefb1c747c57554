//! Groups of faults that put bulk data, a bad link and an urgent need in the same place. Faults that are drawn
//! one by one rarely meet like this, or for long enough to outlast a deadline.

use fastrand::Rng;

use super::{Fault, LOW_SIZE_LIMIT_HOST, PlannedFault};
use crate::cluster::service_layout::Service;
use crate::results::run_history::{HOSTS, Node};
use crate::results::time_set::ElapsedSecs;

#[derive(Debug, Clone, Copy)]
pub(super) enum Combination {
    /// An instance is withdrawn behind bulk data, while the path from its owner to one other host is slow.
    SlowPath,
    /// The same while the whole link of another host, or of the owner, is slow.
    Backlog,
    /// Pods join megabytes of state, while up to three of their seeds have bad links.
    BadSeeds,
}

impl Combination {
    pub(super) const ALL: [Self; 3] = [Self::SlowPath, Self::Backlog, Self::BadSeeds];

    pub(super) fn random_faults(self, start_at: ElapsedSecs, rng: &mut Rng) -> Vec<PlannedFault> {
        let owner = HOSTS[rng.usize(..LOW_SIZE_LIMIT_HOST.0)];
        let other = HOSTS[(owner.0 + rng.usize(1..HOSTS.len())) % HOSTS.len()];
        let mut group =
            FaultGroup { start_at, secs: 36.0 + rng.f64() * 14.0, faults: Vec::new(), rng: rng.fork() };
        match self {
            Self::SlowPath => {
                group.add(0.0, Fault::SlowPath { from: owner, to: other, kbit_per_sec: rng.u32(32..=256) });
                group.add_withdrawal_behind_bulk_data(owner);
            }
            Self::Backlog => {
                let host = if rng.u32(..4) == 0 { owner } else { other };
                group.add(0.0, Fault::LowBandwidth { host, kbit_per_sec: rng.u32(200..=600) });
                group.add_withdrawal_behind_bulk_data(owner);
            }
            Self::BadSeeds => {
                group.add(0.0, Fault::OversizedState { host: owner });
                let mut seeds = HOSTS;
                rng.shuffle(&mut seeds);
                for &host in &seeds[..rng.usize(1..=3)] {
                    let fault = if rng.u32(..4) == 0 {
                        Fault::LowMtu { host, max_packet_bytes: 1_300 }
                    } else {
                        Fault::LowBandwidth { host, kbit_per_sec: rng.u32(128..=512) }
                    };
                    // The state has spread by now, so the good seeds have it too.
                    group.add(8.0, fault);
                }
                group.add(10.0, Fault::PodChurn { waves: 1, pods_per_wave: rng.usize(3..=6) });
            }
        }
        group.faults
    }
}

struct FaultGroup {
    start_at: ElapsedSecs,
    secs: f64,
    faults: Vec<PlannedFault>,
    rng: Rng,
}

impl FaultGroup {
    /// Adds a fault that lasts from `offset_secs` until the end of the group.
    fn add(&mut self, offset_secs: f64, fault: Fault) {
        self.add_for(offset_secs, self.secs - offset_secs, fault);
    }

    fn add_for(&mut self, offset_secs: f64, duration_secs: f64, fault: Fault) {
        let start_at = self.start_at + offset_secs;
        self.faults.push(PlannedFault { start_at, duration_secs, fault, seed: self.rng.u64(..) });
    }

    fn add_withdrawal_behind_bulk_data(&mut self, host: Node) {
        let is_burst = self.rng.u32(..4) == 0;
        self.add(1.0, if is_burst { Fault::MessageBurst { host } } else { Fault::OversizedState { host } });
        let service = self.rng.choice(Service::on_host(host)).expect("every host has services");
        let withdrawal = match self.rng.u32(..4) {
            0 => Fault::KillService { host, service },
            1 => Fault::Maintenance { host, service: None, stops_services: false },
            _ if service == Service::Web => Fault::DrainService { host, crashes_first: false },
            _ => Fault::Maintenance { host, service: Some(service), stops_services: false },
        };
        // The recovery is behind the backlog too.
        self.add_for(3.0, self.secs / 2.0, withdrawal);
    }
}
