//! Turns a seed into a cluster configuration and a schedule of faults.

use std::collections::BTreeMap;
use std::fmt;

use fastrand::Rng;

use crate::history::{ElapsedSecs, HOSTS, Node};

/// The host that may have lower limits than the others. It never gets ballast, which would not fit.
pub(crate) const LOW_LIMITS_HOST: Node = HOSTS[4];
/// The host that may start on the previous release. Its first restart upgrades it.
pub(crate) const PREVIOUS_RELEASE_HOST: Node = HOSTS[3];
/// The host whose agent is never restarted in a soak test, along with all lower ones.
const LAST_NEVER_RESTARTED_HOST: Node = HOSTS[1];

/// The services that every host runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TestService {
    /// Has an HTTP check.
    Web,
    /// Is registered through the Consul API, with an HTTP check.
    Pay,
    /// Has a TTL check, and is kept alive by heartbeats.
    Job,
}

impl TestService {
    pub(crate) const ALL: [Self; 3] = [Self::Web, Self::Pay, Self::Job];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Web => "web",
            Self::Pay => "pay",
            Self::Job => "job",
        }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Fault {
    /// `kill -9`, perhaps in the middle of a burst of requests, and then several times more while the agent starts.
    Crash {
        host: Node,
        under_load: bool,
        kills_during_startup: u32,
    },
    /// SIGTERM.
    Leave {
        host: Node,
    },
    /// SIGSTOP.
    PauseAgent {
        host: Node,
    },
    /// `kill -9`, then damage to one file of the data directory.
    CorruptDataFile {
        host: Node,
    },
    KillService {
        host: Node,
        service: TestService,
    },
    PauseService {
        host: Node,
        service: TestService,
    },
    /// Drains and restarts the web service, which may have crashed beforehand.
    Drain {
        host: Node,
        crashes_first: bool,
    },
    Maintenance {
        host: Node,
    },
    /// Groups of pods that start, register a service and die, one group after another.
    PodWaves {
        waves: u32,
        pods_per_wave: usize,
    },
    /// Cuts the hosts off from all others. In a one-way partition, they can only send or only receive.
    Partition {
        hosts: Vec<Node>,
        blocks_outgoing: bool,
        blocks_incoming: bool,
    },
    PacketLoss {
        percent: u32,
    },
    LowMtu {
        host: Node,
        max_packet_bytes: u32,
    },
    LowBandwidth {
        host: Node,
        kbit_per_sec: u32,
    },
    /// Megabytes of extra keys, which exceed the limits of the small host.
    Ballast {
        host: Node,
    },
    /// Clients that send a request and never read the response.
    StalledReaders {
        host: Node,
        count: u32,
    },
}

/// Something that only one fault can use at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ExclusiveResource {
    Agent(Node),
    TestService(Node, TestService),
    Link(Node),
    Pods,
    Partition,
    PacketLoss,
    Ballast,
    Readers(Node),
}

impl Fault {
    const KIND_COUNT: usize = 15;

    fn random(kind: usize, rng: &mut Rng) -> Self {
        let host = HOSTS[rng.usize(..HOSTS.len())];
        let service = TestService::ALL[rng.usize(..TestService::ALL.len())];
        match kind {
            0 => Self::Crash {
                host,
                under_load: rng.bool(),
                kills_during_startup: rng.u32(0..6).saturating_sub(2),
            },
            1 => Self::Leave { host },
            2 => Self::PauseAgent { host },
            3 => Self::CorruptDataFile { host },
            4 => Self::KillService { host, service },
            5 => Self::PauseService { host, service },
            6 => Self::Drain { host, crashes_first: rng.bool() },
            7 => Self::Maintenance { host },
            8 => Self::PodWaves { waves: rng.u32(1..=4), pods_per_wave: rng.usize(1..=10) },
            9 => {
                let mut hosts = HOSTS.to_vec();
                rng.shuffle(&mut hosts);
                hosts.truncate(rng.usize(1..=2));
                let direction = rng.u32(0..4);
                Self::Partition { hosts, blocks_outgoing: direction != 0, blocks_incoming: direction != 1 }
            }
            10 => Self::PacketLoss { percent: rng.u32(1..=20) },
            11 => Self::LowMtu { host, max_packet_bytes: rng.u32(600..=1_400) },
            12 => Self::LowBandwidth { host, kbit_per_sec: rng.u32(200..=2_000) },
            13 => Self::Ballast { host: HOSTS[rng.usize(..LOW_LIMITS_HOST.0)] },
            _ => Self::StalledReaders { host, count: rng.u32(20..=80) },
        }
    }

    fn exclusive_resources(&self) -> Vec<ExclusiveResource> {
        match *self {
            Self::Crash { host, .. } | Self::Leave { host } | Self::PauseAgent { host } => {
                vec![ExclusiveResource::Agent(host)]
            }
            // Damage may undo a drain or maintenance, after which the expected health would be unknown.
            Self::CorruptDataFile { host } => {
                vec![ExclusiveResource::Agent(host), ExclusiveResource::TestService(host, TestService::Web)]
            }
            Self::KillService { host, service } | Self::PauseService { host, service } => {
                vec![ExclusiveResource::TestService(host, service)]
            }
            Self::Drain { host, .. } | Self::Maintenance { host } => {
                vec![ExclusiveResource::TestService(host, TestService::Web)]
            }
            Self::PodWaves { .. } => vec![ExclusiveResource::Pods],
            Self::Partition { .. } => vec![ExclusiveResource::Partition],
            Self::PacketLoss { .. } => vec![ExclusiveResource::PacketLoss],
            Self::LowMtu { host, .. } | Self::LowBandwidth { host, .. } => {
                vec![ExclusiveResource::Link(host)]
            }
            Self::Ballast { .. } => vec![ExclusiveResource::Ballast],
            Self::StalledReaders { host, .. } => vec![ExclusiveResource::Readers(host)],
        }
    }

    /// Returns the host that the fault is confined to, or `None` if it can affect every node.
    pub(crate) fn affected_host(&self) -> Option<Node> {
        match self.exclusive_resources()[0] {
            ExclusiveResource::Agent(host)
            | ExclusiveResource::TestService(host, _)
            | ExclusiveResource::Link(host)
            | ExclusiveResource::Readers(host) => Some(host),
            ExclusiveResource::Pods
            | ExclusiveResource::Partition
            | ExclusiveResource::PacketLoss
            | ExclusiveResource::Ballast => None,
        }
    }

    fn restarts_stable_host(&self) -> bool {
        matches!(self, Self::Crash { host, .. } | Self::Leave { host } | Self::CorruptDataFile { host } if *host <= LAST_NEVER_RESTARTED_HOST)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Crash { host, under_load: busy, kills_during_startup: repeats } => {
                let load = if *busy { " under load" } else { "" };
                write!(f, "{host} is killed{load}, and {repeats} more times while it starts")
            }
            Self::Leave { host } => write!(f, "{host} is stopped with SIGTERM"),
            Self::PauseAgent { host } => write!(f, "{host} is paused"),
            Self::CorruptDataFile { host } => write!(f, "{host} is killed, and one of its files is damaged"),
            Self::KillService { host, service } => write!(f, "{} on {host} is killed", service.name()),
            Self::PauseService { host, service } => write!(f, "{} on {host} is paused", service.name()),
            Self::Drain { host, crashes_first: false } => {
                write!(f, "web on {host} is drained, and then restarted")
            }
            Self::Drain { host, crashes_first: true } => {
                write!(f, "web on {host} is killed, drained, and then restarted")
            }
            Self::Maintenance { host } => write!(f, "web on {host} is in maintenance"),
            Self::PodWaves { waves, pods_per_wave: pods } => {
                write!(f, "{waves} waves of {pods} pods come and go")
            }
            Self::Partition { hosts, blocks_outgoing, blocks_incoming } => {
                let hosts: Vec<_> = hosts.iter().map(Node::to_string).collect();
                let verb = match (blocks_outgoing, blocks_incoming) {
                    (true, true) => "send to or receive from",
                    (true, false) => "send to",
                    (false, _) => "receive from",
                };
                write!(f, "{} cannot {verb} the other nodes", hosts.join(" and "))
            }
            Self::PacketLoss { percent } => write!(f, "{percent}% of all packets are lost"),
            Self::LowMtu { host, max_packet_bytes: max_packet } => {
                write!(f, "{host}'s link drops packets over {max_packet} bytes")
            }
            Self::LowBandwidth { host, kbit_per_sec: kbit } => {
                write!(f, "{host}'s link carries {kbit} kbit/s")
            }
            Self::Ballast { host } => write!(f, "{host} owns megabytes of extra keys"),
            Self::StalledReaders { host, count } => write!(f, "{count} clients of {host} never read"),
        }
    }
}

/// A fault, with its start and length in seconds.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct PlannedFault {
    pub(crate) start_at: ElapsedSecs,
    pub(crate) duration_secs: f64,
    pub(crate) fault: Fault,
    /// Seeds the remaining choices, such as which file to damage.
    pub(crate) seed: u64,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct FaultPlan {
    /// Whether tombstones, dead members and messages expire during the run.
    pub(crate) has_short_retention: bool,
    /// Whether [`LOW_LIMITS_HOST`] has lower limits.
    pub(crate) has_unequal_limits: bool,
    /// Whether [`PREVIOUS_RELEASE_HOST`] starts on the previous release, if there is one.
    pub(crate) has_mixed_releases: bool,
    pub(crate) steps: Vec<PlannedFault>,
}

impl FaultPlan {
    /// Plans faults for `duration` seconds. A soak test uses every kind of fault, and keeps two agents running throughout.
    pub(crate) fn generate(seed: u64, duration: f64, soak: bool) -> Self {
        let mut rng = Rng::with_seed(seed);
        let mut plan = Self {
            has_short_retention: rng.bool() || soak,
            has_unequal_limits: rng.bool(),
            has_mixed_releases: rng.bool(),
            steps: Vec::new(),
        };
        // Each seed uses only some kinds of fault, so that particular combinations occur often enough.
        let mut kinds: Vec<_> = (0..Fault::KIND_COUNT).collect();
        rng.shuffle(&mut kinds);
        if !soak {
            kinds.truncate(rng.usize(5..=10));
        }
        let mut busy_until = BTreeMap::new();
        let mut at = 0.0;
        while at < duration {
            let fault = Fault::random(kinds[rng.usize(..kinds.len())], &mut rng);
            let length = random_duration_secs(&mut rng).min(duration - at);
            let resources = fault.exclusive_resources();
            let is_free =
                resources.iter().all(|resource| busy_until.get(resource).is_none_or(|&until| until < at));
            if is_free && !(soak && fault.restarts_stable_host()) {
                // The margin keeps two short pauses from adding up to a long one.
                busy_until.extend(resources.into_iter().map(|resource| (resource, at + length + 3.0)));
                plan.steps.push(PlannedFault {
                    start_at: at,
                    duration_secs: length,
                    fault,
                    seed: rng.u64(..),
                });
            }
            at += rng.f64() * 6.0;
        }
        plan
    }
}

/// Returns how long a fault lasts, in seconds.
fn random_duration_secs(rng: &mut Rng) -> f64 {
    let (min, max) = match rng.u32(0..10) {
        // Too short for the failure detector.
        0..3 => (0.05, 1.2),
        // Ends while the cluster is reacting.
        3..6 => (2.0, 10.0),
        // Outlasts the time that the checker allows for a reaction.
        6..9 => (22.0, 40.0),
        // Outlasts `forget_after` in a run with ageing.
        _ => (65.0, 90.0),
    };
    min + rng.f64() * (max - min)
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::mem::discriminant;

    use super::*;

    #[test]
    fn the_seed_determines_the_plan() {
        assert_eq!(FaultPlan::generate(7, 180.0, false), FaultPlan::generate(7, 180.0, false));
        assert_ne!(FaultPlan::generate(7, 180.0, false), FaultPlan::generate(8, 180.0, false));
    }

    #[test]
    fn twenty_seeds_use_every_kind_of_fault_and_end_on_time() {
        let steps: Vec<_> = (0..20).flat_map(|seed| FaultPlan::generate(seed, 180.0, false).steps).collect();
        let kinds: HashSet<_> = steps.iter().map(|step| discriminant(&step.fault)).collect();
        assert_eq!(kinds.len(), Fault::KIND_COUNT);
        assert!(steps.iter().all(|step| step.start_at + step.duration_secs < 180.001));
    }

    #[test]
    fn a_soak_test_never_restarts_the_stable_hosts() {
        let restarts = |soak| {
            FaultPlan::generate(1, 3_600.0, soak).steps.iter().any(|step| step.fault.restarts_stable_host())
        };
        assert!(restarts(false));
        assert!(!restarts(true));
    }
}
