//! Turns a random seed into a cluster configuration and a schedule of faults.
//!
//! Planning is deterministic and does no I/O, so the same seed and duration always give the same faults.
//! Faults may overlap unless they need the same resource, such as one host's agent. The `fault_injection`
//! module carries them out.

use std::collections::BTreeMap;
use std::fmt;

use fastrand::Rng;

use crate::cluster::service_layout::{Instance, Service};
use crate::results::run_history::{HOSTS, Node};
use crate::results::time_set::ElapsedSecs;
use combinations::Combination;

mod combinations;

/// The host that, in some test runs, has a lower limit on state size than the others. The test never loads it
/// with large filler keys, because they would exceed its own limit.
pub(crate) const LOW_SIZE_LIMIT_HOST: Node = HOSTS[4];
/// The host whose agent may start on the previous release of Tidings, to test upgrades. Its first restart
/// switches it to the binary under test.
pub(crate) const PREVIOUS_RELEASE_HOST: Node = HOSTS[3];
/// In a soak test, the agents on this host and on all hosts with a lower number are never restarted.
const LAST_STABLE_SOAK_HOST: Node = HOSTS[1];
/// The host that, in some test runs, has no seeds, like the first node of many real clusters.
pub(crate) const SEEDLESS_HOST: Node = HOSTS[2];
/// The agents' `forget_after` in a run with short retention, in seconds.
pub(crate) const SHORT_FORGET_AFTER_SECS: f64 = 60.0;
/// The agents' `grace` in a run with short retention, in seconds.
pub(crate) const SHORT_GRACE_SECS: f64 = 5.0;
/// The agents' `retention` in a run with short retention, in seconds.
pub(crate) const SHORT_RETENTION_SECS: f64 = 10.0;
/// The agents' `retention` in all other runs, in seconds.
pub(crate) const DEFAULT_RETENTION_SECS: f64 = 60.0;

/// A fault to inject, with its target and parameters.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Fault {
    /// Kills the agent with SIGKILL, optionally during a burst of requests, and then `kills_during_startup`
    /// more times while it restarts.
    CrashAgent {
        host: Node,
        under_load: bool,
        kills_during_startup: u32,
    },
    /// Stops the agent gracefully with SIGTERM, and restarts it later.
    StopAgentGracefully {
        host: Node,
    },
    /// Stops the agent for a restart with SIGINT, and starts it again at once.
    RestartAgent {
        host: Node,
    },
    /// Suspends the agent with SIGSTOP, and resumes it later.
    PauseAgent {
        host: Node,
    },
    /// Stops the agent again and again, as a CPU quota does.
    ThrottleAgent {
        host: Node,
    },
    /// Kills the agent with SIGKILL, and damages one file in its data directory before restarting the agent.
    CorruptDataFile {
        host: Node,
    },
    KillService {
        host: Node,
        service: Service,
    },
    PauseService {
        host: Node,
        service: Service,
    },
    /// Drains the host's `web` service (takes it out of rotation), and restarts its process. With
    /// `crashes_first`, the service's process is killed before the drain.
    DrainService {
        host: Node,
        crashes_first: bool,
    },
    /// Puts one instance in maintenance, or the whole node if `service` is `None`. With `stops_services`, the
    /// processes of those instances are stopped meanwhile.
    Maintenance {
        host: Node,
        service: Option<Service>,
        stops_services: bool,
    },
    /// Changes an instance's check a few times, without affecting whether the check passes.
    EditCheck {
        host: Node,
        service: Service,
    },
    /// Makes the host's resolver answer SERVFAIL. With `killed_service`, that service dies meanwhile.
    BreakNames {
        host: Node,
        killed_service: Option<Service>,
    },
    /// Publishes a few hundred kilobytes of messages at once.
    MessageBurst {
        host: Node,
    },
    /// Runs successive groups of short-lived agents (pods) that start, register a service and stop.
    PodChurn {
        waves: u32,
        pods_per_wave: usize,
    },
    /// Cuts `hosts` off from all other nodes. In a one-way partition, those hosts can only send or only
    /// receive.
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
    /// Limits only the packets from one host to another.
    SlowPath {
        from: Node,
        to: Node,
        kbit_per_sec: u32,
    },
    /// Resets the host's TCP connections to other nodes again and again, as a restarting proxy would.
    ResetConnections {
        host: Node,
    },
    /// Resets the host's TCP connections to other nodes, and refuses new ones. With `pauses_agent`, the reset
    /// happens during a short pause, so that only the agent's open UDP port shows that it has not crashed.
    RejectTcp {
        host: Node,
        pauses_agent: bool,
    },
    /// Makes the host own megabytes of filler keys (ballast), which exceed the size limit of
    /// [`LOW_SIZE_LIMIT_HOST`].
    OversizedState {
        host: Node,
    },
    /// Opens `count` connections to the agent that each send a request and never read the response.
    StalledReaders {
        host: Node,
        count: u32,
    },
}

/// A part of the test cluster that only one fault can use at a time, such as a host's agent or link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ExclusiveResource {
    Agent(Node),
    Service(Node, Service),
    Maintenance(Node),
    Definitions(Node),
    Resolver(Node),
    MessageBurst,
    Link(Node),
    Pods,
    Partition,
    PacketLoss,
    OversizedState,
    StalledReaders(Node),
}

impl Fault {
    const KIND_COUNT: usize = 23;

    fn random(kind_index: usize, rng: &mut Rng) -> Self {
        let host = HOSTS[rng.usize(..HOSTS.len())];
        let services = Service::on_host(host);
        let service = services[rng.usize(..services.len())];
        match kind_index {
            0 => Self::CrashAgent {
                host,
                under_load: rng.bool(),
                kills_during_startup: rng.u32(0..6).saturating_sub(2),
            },
            1 => Self::StopAgentGracefully { host },
            2 => Self::PauseAgent { host },
            3 => Self::CorruptDataFile { host },
            4 => Self::KillService { host, service },
            5 => Self::PauseService { host, service },
            // The first host has no `web` instance.
            6 => Self::DrainService { host: HOSTS[rng.usize(1..HOSTS.len())], crashes_first: rng.bool() },
            7 => Self::Maintenance { host, service: Some(service), stops_services: rng.bool() },
            8 => Self::PodChurn { waves: rng.u32(1..=4), pods_per_wave: rng.usize(1..=10) },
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
            13 => Self::OversizedState { host: HOSTS[rng.usize(..LOW_SIZE_LIMIT_HOST.0)] },
            14 => Self::ResetConnections { host },
            15 => Self::RejectTcp { host, pauses_agent: rng.bool() },
            16 => Self::Maintenance { host, service: None, stops_services: rng.u32(..4) > 0 },
            17 => Self::EditCheck { host, service },
            18 => Self::BreakNames { host, killed_service: rng.bool().then_some(service) },
            19 => Self::MessageBurst { host: HOSTS[rng.usize(..LOW_SIZE_LIMIT_HOST.0)] },
            20 => Self::RestartAgent { host },
            21 => Self::ThrottleAgent { host },
            _ => Self::StalledReaders { host, count: rng.u32(20..=80) },
        }
    }

    fn exclusive_resources(&self) -> Vec<ExclusiveResource> {
        match *self {
            Self::CrashAgent { host, .. }
            | Self::StopAgentGracefully { host }
            | Self::RestartAgent { host }
            | Self::ThrottleAgent { host }
            | Self::PauseAgent { host } => {
                vec![ExclusiveResource::Agent(host)]
            }
            // Damage may undo a drain or maintenance, after which the expected health would be unknown.
            Self::CorruptDataFile { host } => {
                vec![ExclusiveResource::Agent(host), ExclusiveResource::Maintenance(host)]
            }
            Self::KillService { host, service } | Self::PauseService { host, service } => {
                vec![ExclusiveResource::Service(host, service)]
            }
            Self::DrainService { host, .. } => {
                vec![ExclusiveResource::Maintenance(host), ExclusiveResource::Service(host, Service::Web)]
            }
            Self::Maintenance { host, service, stops_services } => {
                let services = service.map_or_else(|| Service::on_host(host), |service| vec![service]);
                let stopped = services.into_iter().filter(|_| stops_services);
                let processes = stopped.map(|service| ExclusiveResource::Service(host, service));
                [ExclusiveResource::Maintenance(host)].into_iter().chain(processes).collect()
            }
            Self::EditCheck { host, .. } => vec![ExclusiveResource::Definitions(host)],
            Self::BreakNames { host, killed_service } => {
                let process = killed_service.map(|service| ExclusiveResource::Service(host, service));
                [ExclusiveResource::Resolver(host)].into_iter().chain(process).collect()
            }
            Self::MessageBurst { .. } => vec![ExclusiveResource::MessageBurst],
            Self::PodChurn { .. } => vec![ExclusiveResource::Pods],
            Self::Partition { .. } => vec![ExclusiveResource::Partition],
            Self::PacketLoss { .. } => vec![ExclusiveResource::PacketLoss],
            Self::RejectTcp { host, pauses_agent: true } => {
                vec![ExclusiveResource::Link(host), ExclusiveResource::Agent(host)]
            }
            Self::LowMtu { host, .. }
            | Self::LowBandwidth { host, .. }
            | Self::SlowPath { to: host, .. }
            | Self::ResetConnections { host }
            | Self::RejectTcp { host, pauses_agent: false } => {
                vec![ExclusiveResource::Link(host)]
            }
            Self::OversizedState { .. } => vec![ExclusiveResource::OversizedState],
            Self::StalledReaders { host, .. } => vec![ExclusiveResource::StalledReaders(host)],
        }
    }

    /// Returns the host that the fault is confined to, or `None` if it can affect every node.
    pub(crate) fn affected_host(&self) -> Option<Node> {
        match self.exclusive_resources()[0] {
            ExclusiveResource::Agent(host)
            | ExclusiveResource::Service(host, _)
            | ExclusiveResource::Maintenance(host)
            | ExclusiveResource::Definitions(host)
            | ExclusiveResource::Resolver(host)
            | ExclusiveResource::Link(host)
            | ExclusiveResource::StalledReaders(host) => Some(host),
            ExclusiveResource::Pods
            | ExclusiveResource::Partition
            | ExclusiveResource::PacketLoss
            | ExclusiveResource::MessageBurst
            | ExclusiveResource::OversizedState => None,
        }
    }

    /// Returns for how many seconds after this fault its resources stay reserved.
    fn cooldown_secs(&self) -> f64 {
        // Two retained bursts could exceed the size limit of `LOW_SIZE_LIMIT_HOST`, and two short pauses could
        // add up to a long one.
        if matches!(self, Self::MessageBurst { .. }) { DEFAULT_RETENTION_SECS } else { 3.0 }
    }

    fn restarts_agent_under_leak_check(&self) -> bool {
        matches!(self, Self::CrashAgent { host, .. } | Self::StopAgentGracefully { host } | Self::RestartAgent { host } | Self::CorruptDataFile { host } if *host <= LAST_STABLE_SOAK_HOST)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CrashAgent { host, under_load, kills_during_startup } => {
                let load_suffix = if *under_load { " under load" } else { "" };
                write!(
                    f,
                    "{host} is killed{load_suffix}, and then killed {kills_during_startup} more times during startup"
                )
            }
            Self::StopAgentGracefully { host } => write!(f, "{host} is stopped with SIGTERM"),
            Self::RestartAgent { host } => write!(f, "{host} makes a planned restart"),
            Self::ThrottleAgent { host } => write!(f, "{host} is under a CPU quota"),
            Self::PauseAgent { host } => write!(f, "{host} is paused"),
            Self::CorruptDataFile { host } => {
                write!(f, "{host} is killed, and a file in its data directory is damaged")
            }
            Self::KillService { host, service } => write!(f, "{service} on {host} is killed"),
            Self::PauseService { host, service } => write!(f, "{service} on {host} is paused"),
            Self::DrainService { host, crashes_first: false } => {
                write!(f, "web on {host} is drained, and then restarted")
            }
            Self::DrainService { host, crashes_first: true } => {
                write!(f, "web on {host} is killed, drained, and then restarted")
            }
            Self::Maintenance { host, service, stops_services } => {
                let subject =
                    service.map_or_else(|| "every service".to_owned(), |service| service.to_string());
                let stop_suffix = if *stops_services { ", and is stopped meanwhile" } else { "" };
                write!(f, "{subject} on {host} is in maintenance{stop_suffix}")
            }
            Self::EditCheck { host, service } => write!(f, "the check of {service} on {host} is edited"),
            Self::BreakNames { host, killed_service: None } => write!(f, "{host} cannot resolve names"),
            Self::BreakNames { host, killed_service: Some(service) } => {
                write!(f, "{host} cannot resolve names, and {service} is killed meanwhile")
            }
            Self::MessageBurst { host } => write!(f, "{host} publishes a burst of large messages"),
            Self::PodChurn { waves, pods_per_wave } => {
                write!(f, "{waves} waves of {pods_per_wave} short-lived agents start and stop")
            }
            Self::Partition { hosts, blocks_outgoing, blocks_incoming } => {
                let host_names: Vec<_> = hosts.iter().map(Node::to_string).collect();
                let verb = match (blocks_outgoing, blocks_incoming) {
                    (true, true) => "send to or receive from",
                    (true, false) => "send to",
                    (false, _) => "receive from",
                };
                write!(f, "{} cannot {verb} the other nodes", host_names.join(" and "))
            }
            Self::PacketLoss { percent } => write!(f, "{percent}% of all packets are lost"),
            Self::LowMtu { host, max_packet_bytes } => {
                write!(f, "{host}'s link drops packets over {max_packet_bytes} bytes")
            }
            Self::LowBandwidth { host, kbit_per_sec } => {
                write!(f, "{host}'s link carries {kbit_per_sec} kbit/s")
            }
            Self::SlowPath { from, to, kbit_per_sec } => {
                write!(f, "the path from {from} to {to} carries {kbit_per_sec} kbit/s")
            }
            Self::ResetConnections { host } => write!(f, "{host}'s TCP connections are reset repeatedly"),
            Self::RejectTcp { host, pauses_agent } => {
                let pause_suffix = if *pauses_agent { " during a short pause" } else { "" };
                write!(f, "{host}'s TCP connections are reset{pause_suffix}, and new ones are refused")
            }
            Self::OversizedState { host } => write!(f, "{host} writes megabytes of extra keys"),
            Self::StalledReaders { host, count } => {
                write!(f, "{count} clients of {host} never read their responses")
            }
        }
    }
}

/// A fault together with its start time and duration, in seconds.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct PlannedFault {
    pub(crate) start_at: ElapsedSecs,
    pub(crate) duration_secs: f64,
    pub(crate) fault: Fault,
    /// The random seed for the choices made during injection, such as which file to damage.
    pub(crate) seed: u64,
}

impl PlannedFault {
    /// The fault that precedes every plan. Random faults rarely leave the cluster calm enough to judge the crash watch.
    pub(crate) const OPENING_CRASH: Self = Self {
        start_at: 0.0,
        duration_secs: 3.0,
        fault: Fault::CrashAgent { host: HOSTS[4], under_load: false, kills_during_startup: 0 },
        seed: 0,
    };
}

/// The cluster configuration and the faults of one run.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct FaultPlan {
    /// Whether tombstones, dead members and messages expire during the run.
    pub(crate) has_short_retention: bool,
    /// Whether [`LOW_SIZE_LIMIT_HOST`] has a lower limit on state size than the other hosts.
    pub(crate) has_unequal_size_limits: bool,
    /// Whether [`PREVIOUS_RELEASE_HOST`] starts on the previous release, provided that `--previous` was
    /// given.
    pub(crate) has_mixed_releases: bool,
    /// Whether [`SEEDLESS_HOST`] runs without seeds.
    pub(crate) has_seedless_host: bool,
    /// Whether the traffic between nodes is encrypted.
    pub(crate) has_encryption: bool,
    pub(crate) instances: Vec<Instance>,
    pub(crate) planned_faults: Vec<PlannedFault>,
}

impl FaultPlan {
    /// Generates the plan for `seed`, with faults that end within `duration_secs`. A soak test uses every
    /// kind of fault, and keeps two agents running throughout.
    pub(crate) fn generate(seed: u64, duration_secs: f64, is_soak: bool) -> Self {
        let mut rng = Rng::with_seed(seed);
        let mut plan = Self {
            has_short_retention: rng.bool() || is_soak,
            has_unequal_size_limits: rng.bool(),
            has_mixed_releases: rng.bool(),
            has_seedless_host: rng.bool(),
            has_encryption: rng.bool(),
            instances: Instance::random_layout(&mut rng),
            planned_faults: Vec::new(),
        };
        // Each seed uses only some kinds of fault, so that particular combinations occur often enough.
        let mut fault_kinds: Vec<_> = (0..Fault::KIND_COUNT + Combination::ALL.len()).collect();
        rng.shuffle(&mut fault_kinds);
        if !is_soak {
            fault_kinds.truncate(rng.usize(6..=12));
        }
        let mut busy_until = BTreeMap::<ExclusiveResource, ElapsedSecs>::new();
        let mut start_at = 0.0;
        while start_at < duration_secs {
            let kind_index = fault_kinds[rng.usize(..fault_kinds.len())];
            let mut group = random_fault_group(kind_index, start_at, &mut rng);
            let is_possible = |step: &PlannedFault| {
                let is_free =
                    |resource| busy_until.get(&resource).is_none_or(|&free_at| free_at < step.start_at);
                step.start_at < duration_secs
                    && step.fault.exclusive_resources().into_iter().all(is_free)
                    && !(is_soak && step.fault.restarts_agent_under_leak_check())
            };
            if group.iter().all(is_possible) {
                for step in &mut group {
                    step.duration_secs = step.duration_secs.min(duration_secs - step.start_at);
                    let free_at = step.start_at + step.duration_secs + step.fault.cooldown_secs();
                    busy_until.extend(
                        step.fault.exclusive_resources().into_iter().map(|resource| (resource, free_at)),
                    );
                }
                plan.planned_faults.extend(group);
            }
            start_at += rng.f64() * 6.0;
        }
        plan.planned_faults.sort_by(|left, right| left.start_at.total_cmp(&right.start_at));
        plan
    }
}

/// Returns one fault, or a [`Combination`] if `kind_index` is beyond the kinds of single faults.
fn random_fault_group(kind_index: usize, start_at: ElapsedSecs, rng: &mut Rng) -> Vec<PlannedFault> {
    if let Some(index) = kind_index.checked_sub(Fault::KIND_COUNT) {
        return Combination::ALL[index].random_faults(start_at, rng);
    }
    let fault = Fault::random(kind_index, rng);
    vec![PlannedFault { start_at, duration_secs: random_duration_secs(rng), fault, seed: rng.u64(..) }]
}

/// Returns a random duration for a fault, in seconds.
fn random_duration_secs(rng: &mut Rng) -> f64 {
    let (min_secs, max_secs) = match rng.u32(0..10) {
        // Too short for the failure detector.
        0..3 => (0.05, 1.2),
        // Ends while the cluster is reacting.
        3..6 => (2.0, 10.0),
        // Outlasts the time that the checker allows for a reaction.
        6..9 => (22.0, 40.0),
        // Outlasts `forget_after` in a run with short retention.
        _ => (65.0, 90.0),
    };
    min_secs + rng.f64() * (max_secs - min_secs)
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::mem::discriminant;

    use super::*;

    #[test]
    fn same_random_seed_gives_the_same_plan() {
        assert_eq!(FaultPlan::generate(7, 180.0, false), FaultPlan::generate(7, 180.0, false));
        assert_ne!(FaultPlan::generate(7, 180.0, false), FaultPlan::generate(8, 180.0, false));
    }

    #[test]
    fn random_plans_cover_every_fault_kind_within_the_duration() {
        let steps: Vec<_> =
            (0..20).flat_map(|seed| FaultPlan::generate(seed, 180.0, false).planned_faults).collect();
        let fault_kinds: HashSet<_> = steps.iter().map(|step| discriminant(&step.fault)).collect();
        // Instance maintenance and node maintenance are two kinds with one variant, and a slow path only
        // occurs in a combination.
        assert_eq!(fault_kinds.len(), Fault::KIND_COUNT);
        assert!(steps.iter().all(|step| step.start_at + step.duration_secs < 180.001));
    }

    #[test]
    fn a_soak_test_never_restarts_the_stable_hosts() {
        let restarts_stable_host = |is_soak| {
            (0..10)
                .flat_map(|seed| FaultPlan::generate(seed, 3_600.0, is_soak).planned_faults)
                .any(|step| step.fault.restarts_agent_under_leak_check())
        };
        assert!(restarts_stable_host(false));
        assert!(!restarts_stable_host(true));
    }
}
