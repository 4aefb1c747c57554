//! Injects the planned faults into the test cluster, and records in the run's history when each fault is
//! active.

use std::io::Write as _;
use std::net::TcpStream;
use std::path::Path;
use std::{fs, slice, thread};

use anyhow::Result;
use fastrand::Rng;
use rustix::process::Signal;

use crate::clients::agent_api::{AgentClient, CONSUL_ADDRESS, HTTP_ADDRESS};
use crate::clients::ballast::{
    BURST_MESSAGE_BYTES, BURST_MESSAGE_COUNT, FILLER_KEY_COUNT, FILLER_VALUE_BYTES, incompressible_text,
};
use crate::clients::workload::send_until_acknowledged;
use crate::clients::{service_polling, service_registration};
use crate::cluster::child_processes::{AgentProcess, data_dir};
use crate::cluster::network_namespaces::{Machine, with_packets_dropped, with_tcp_rejected};
use crate::cluster::service_layout::Service;
use crate::cluster::stalls::Stalls;
use crate::fault_plan::{Fault, PlannedFault};
use crate::results::run_history::ClusterCondition::{
    Ballast, BallastWrite, CutOff, Degraded, IncomingBlocked, Isolated, LossPercent, LostRegistrations,
    MessageBurst, OutgoingBlocked, PacketLoss, Paused, Replaced, ReportedLoss, SlowLink, SlowPath, Throttled,
};
use crate::results::run_history::{HOSTS, Node};
use crate::test_run::{TestRun, sleep_secs};

mod service_faults;

/// How long an agent stays paused after its connections were reset, in seconds. This is the time that the
/// crash watch has to reach a verdict.
const PAUSE_AFTER_RESET_SECS: f64 = 1.0;
const MAX_SECS_BETWEEN_RESETS: f64 = 5.0;
const DATA_FILES: [&str; 10] = [
    "state-0",
    "state-1",
    "journal",
    "journal.count",
    "services",
    "services.journal",
    "services.count",
    "peers",
    "members",
    "history",
];

/// Injects one planned fault, and returns once the fault has ended. This may move the calling thread into
/// another network namespace.
pub(crate) fn inject_fault(run: &'static TestRun, planned_fault: &PlannedFault) -> Result<()> {
    let PlannedFault { duration_secs, seed, .. } = *planned_fault;
    let mut rng = Rng::with_seed(seed);
    let wait_for_fault_end = || sleep_secs(duration_secs);
    match planned_fault.fault {
        Fault::CrashAgent { host, under_load, kills_during_startup } => {
            crash_agent(run, host, duration_secs, under_load, kills_during_startup, &mut rng)
        }
        Fault::RestartAgent { host } => restart_agent(run, host, Signal::INT, || Ok(())),
        Fault::StopAgentGracefully { host } => restart_agent(run, host, Signal::TERM, || {
            wait_for_fault_end();
            Ok(())
        }),
        Fault::ThrottleAgent { host } => {
            let process = run.lock_agent(host);
            let ends_at = run.recorder.now() + duration_secs;
            run.recorder.record_during(&[Throttled(host)], || {
                Stalls::CPU_QUOTA
                    .apply_until(slice::from_ref(&process.agent), || run.recorder.now() >= ends_at);
                Ok(())
            })
        }
        Fault::PauseAgent { host } => pause_agent(run, host, duration_secs, || Ok(())),
        Fault::CorruptDataFile { host } => corrupt_data_dir(run, host, duration_secs, &mut rng),
        Fault::KillService { host, service } => {
            service_faults::kill_service(run, host, service, duration_secs)
        }
        Fault::PauseService { host, service } => {
            run.service(host, service).lock_process().pause(run, duration_secs);
            Ok(())
        }
        Fault::DrainService { host, crashes_first } => {
            service_faults::drain_web_service(run, host, duration_secs, crashes_first)
        }
        Fault::Maintenance { host, service, stops_services } => {
            service_faults::run_maintenance(run, host, service, stops_services, duration_secs, &mut rng)
        }
        Fault::EditCheck { host, service } => service_faults::edit_check(run, host, service, duration_secs),
        Fault::BreakNames { host, killed_service } => {
            service_faults::break_names(run, host, killed_service, duration_secs, &mut rng)
        }
        Fault::MessageBurst { host } => publish_message_burst(run, host, &mut rng),
        Fault::PodChurn { waves, pods_per_wave } => {
            for _ in 0..waves {
                run_short_lived_pods(run, pods_per_wave, duration_secs / f64::from(waves), &mut rng)?;
            }
            Ok(())
        }
        Fault::Partition { ref hosts, blocks_outgoing, blocks_incoming } => {
            partition_network(run, hosts, blocks_outgoing, blocks_incoming, planned_fault)
        }
        Fault::PacketLoss { percent } => {
            let rule = format!("numgen random mod 100 < {percent}");
            run.recorder.record_during(&[PacketLoss, LossPercent(percent)], || {
                with_packets_dropped(seed, &[rule], wait_for_fault_end)
            })
        }
        Fault::LowMtu { host, max_packet_bytes } => {
            let address = Machine::from_host(host).address();
            let rules = ["saddr", "daddr"].map(|address_field| {
                format!("ip {address_field} {address} meta length > {max_packet_bytes}")
            });
            run.recorder
                .record_during(&[Degraded(host)], || with_packets_dropped(seed, &rules, wait_for_fault_end))
        }
        Fault::LowBandwidth { host, kbit_per_sec } => limit_link(run, host, kbit_per_sec, duration_secs),
        Fault::SlowPath { from, to, kbit_per_sec } => limit_path(run, from, to, kbit_per_sec, duration_secs),
        Fault::ResetConnections { host } => run.recorder.record_during(&[Degraded(host)], || {
            reset_connections_repeatedly(run, host, duration_secs, &mut rng)
        }),
        Fault::RejectTcp { host, pauses_agent } => run
            .recorder
            .record_during(&[Degraded(host)], || reject_tcp(run, host, planned_fault, pauses_agent)),
        Fault::OversizedState { host } => run.recorder.record_during(&[Ballast(host)], || {
            inflate_state_with_filler_keys(run, host, duration_secs, &mut rng)
        }),
        Fault::StalledReaders { host, count } => {
            open_stalled_reader_connections(host, count, duration_secs, &mut rng)
        }
    }
}

fn limit_link(run: &TestRun, node: Node, kbit_per_sec: u32, duration_secs: f64) -> Result<()> {
    run.recorder.record_during(&[SlowLink { node, kbit_per_sec }], || {
        Machine::from_host(node).limit_bandwidth(Some(kbit_per_sec))?;
        sleep_secs(duration_secs);
        Machine::from_host(node).limit_bandwidth(None)
    })
}

fn limit_path(run: &TestRun, from: Node, to: Node, kbit_per_sec: u32, duration_secs: f64) -> Result<()> {
    let set_limit = |limit| Machine::from_host(to).limit_bandwidth_from(Machine::from_host(from), limit);
    run.recorder.record_during(&[SlowPath { from, to, kbit_per_sec }], || {
        set_limit(Some(kbit_per_sec))?;
        sleep_secs(duration_secs);
        set_limit(None)
    })
}

fn partition_network(
    run: &TestRun,
    hosts: &[Node],
    blocks_outgoing: bool,
    blocks_incoming: bool,
    planned_fault: &PlannedFault,
) -> Result<()> {
    let rules = partition_rules(hosts, blocks_outgoing, blocks_incoming);
    let possible: Vec<_> = hosts.iter().copied().map(Isolated).collect();
    let directions = [blocks_outgoing.then_some(OutgoingBlocked), blocks_incoming.then_some(IncomingBlocked)];
    let certain: Vec<_> = hosts.iter().copied().map(CutOff).chain(directions.into_iter().flatten()).collect();
    let hurry_clients = |secs| {
        for &host in hosts {
            run.poll_pace(host).hurry(secs);
        }
    };
    run.recorder.record_during(&possible, || {
        with_packets_dropped(planned_fault.seed, &rules, || {
            // An agent gives up on its peers one by one, about three seconds into the partition.
            hurry_clients(planned_fault.duration_secs.min(5.0));
            run.recorder.record_during(&certain, || sleep_secs(planned_fault.duration_secs));
            hurry_clients(1.5);
        })
    })
}

/// Returns the nftables expressions that match the packets between `hosts` and all other nodes.
fn partition_rules(hosts: &[Node], blocks_outgoing: bool, blocks_incoming: bool) -> Vec<String> {
    let isolated_addresses: Vec<_> =
        hosts.iter().map(|&host| Machine::from_host(host).address().to_string()).collect();
    let isolated_set = format!("{{ {} }}", isolated_addresses.join(", "));
    let outgoing_rule =
        blocks_outgoing.then(|| format!("ip saddr {isolated_set} ip daddr != {isolated_set}"));
    let incoming_rule =
        blocks_incoming.then(|| format!("ip daddr {isolated_set} ip saddr != {isolated_set}"));
    outgoing_rule.into_iter().chain(incoming_rule).collect()
}

fn reset_connections(run: &TestRun, host: Node) -> Result<()> {
    let count = Machine::from_host(host).reset_gossip_connections()?;
    if count > 0 {
        run.recorder.log_event(Some(host), format!("{count} of {host}'s TCP connections are reset"));
    }
    Ok(())
}

fn reset_connections_repeatedly(run: &TestRun, host: Node, duration_secs: f64, rng: &mut Rng) -> Result<()> {
    let ends_at = run.recorder.now() + duration_secs;
    while run.recorder.now() < ends_at {
        reset_connections(run, host)?;
        sleep_secs((rng.f64() * MAX_SECS_BETWEEN_RESETS).min(ends_at - run.recorder.now()));
    }
    Ok(())
}

fn reject_tcp(run: &TestRun, host: Node, planned_fault: &PlannedFault, pauses_agent: bool) -> Result<()> {
    let PlannedFault { duration_secs, seed, .. } = *planned_fault;
    let ends_at = run.recorder.now() + duration_secs;
    with_tcp_rejected(seed, Machine::from_host(host), || {
        let reset = || reset_connections(run, host);
        if pauses_agent {
            pause_agent(run, host, duration_secs.min(PAUSE_AFTER_RESET_SECS), reset)?;
        } else {
            reset()?;
        }
        sleep_secs(ends_at - run.recorder.now());
        Ok(())
    })
}

/// Stops a host's agent with `signal`, runs `while_stopped`, and starts the agent again with the binary under
/// test.
fn restart_agent(
    run: &'static TestRun,
    host: Node,
    signal: Signal,
    while_stopped: impl FnOnce() -> Result<()>,
) -> Result<()> {
    Machine::from_host(host).enter_namespace()?;
    let mut agent = run.lock_agent(host);
    agent.stop(run, signal)?;
    while_stopped()?;
    *agent = AgentProcess::start(run, host, Machine::from_host(host), None)?;
    Ok(())
}

fn crash_agent(
    run: &'static TestRun,
    host: Node,
    duration_secs: f64,
    under_load: bool,
    kills_during_startup: u32,
    rng: &mut Rng,
) -> Result<()> {
    Machine::from_host(host).enter_namespace()?;
    if under_load {
        thread::spawn(move || service_registration::register_instance_burst(run, host));
        sleep_secs(rng.f64() * 0.1);
    }
    restart_agent(run, host, Signal::KILL, || {
        sleep_secs(duration_secs);
        Ok(())
    })?;
    for _ in 0..kills_during_startup {
        sleep_secs(rng.f64().powi(3) * 0.5);
        restart_agent(run, host, Signal::KILL, || Ok(()))?;
    }
    Ok(())
}

/// Suspends a host's agent, runs `while_paused`, and resumes the agent `duration_secs` later.
fn pause_agent(
    run: &TestRun,
    host: Node,
    duration_secs: f64,
    while_paused: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let process = run.lock_agent(host);
    run.recorder.record_during(&[Paused(host)], || {
        process.agent.signal(Signal::STOP);
        let result = while_paused();
        sleep_secs(duration_secs);
        process.agent.signal(Signal::CONT);
        run.poll_pace(host).hurry(1.5);
        result
    })
}

/// Kills a host's agent, damages one file in its data directory, and restarts it. Like an operator, the test
/// registers the host's services again only if the agent reports the damage.
fn corrupt_data_dir(run: &'static TestRun, host: Node, duration_secs: f64, rng: &mut Rng) -> Result<()> {
    let _maintenance_guard = run.lock_maintenance(host);
    let file_name = DATA_FILES[rng.usize(..DATA_FILES.len())];
    let killed_at = run.recorder.now();
    restart_agent(run, host, Signal::KILL, || {
        let damage = corrupt_file(&data_dir(run, host).join(file_name), rng)?;
        run.recorder.log_event(Some(host), format!("{file_name} of {host} {damage}"));
        sleep_secs(duration_secs);
        Ok(())
    })?;
    let _agent_guard = run.lock_agent(host);
    send_until_acknowledged(run, host, "GET", HTTP_ADDRESS, "/v1/status", "");
    let disk_status =
        AgentClient::new().status().map_or_else(|error| error.to_string(), |status| status.disk);
    run.recorder.log_event(Some(host), format!("{host} reports its disk as {disk_status}"));
    if disk_status == "well" {
        return Ok(());
    }
    if file_name == "journal" {
        run.recorder.lock_history().add_span(ReportedLoss(host), killed_at, run.recorder.now());
    }
    for instance in run.services_on(host) {
        service_registration::register_until_acknowledged(run, instance);
        service_faults::set_instance_maintenance(run, instance, false);
    }
    service_faults::set_node_maintenance(run, host, false, rng);
    run.recorder.lock_history().add_span(LostRegistrations(host), killed_at, run.recorder.now());
    expire_filler_keys(run, host);
    Ok(())
}

fn corrupt_file(path: &Path, rng: &mut Rng) -> Result<String> {
    let Ok(mut bytes) = fs::read(path) else { return Ok("does not exist".to_owned()) };
    // The journal is preallocated, and damage to its unused part would test nothing.
    let used_bytes = bytes.iter().rposition(|&byte| byte != 0).map_or(0, |last_index| last_index + 1);
    let offset = rng.usize(..used_bytes.max(1));
    let damage = match rng.u32(..5) {
        0 => {
            fs::remove_file(path)?;
            return Ok("is deleted".to_owned());
        }
        1 => {
            bytes.clear();
            "is emptied".to_owned()
        }
        2 | 3 if used_bytes > 0 => {
            bytes[offset] ^= 1 << rng.u8(..8);
            format!("has a bit flipped at byte {offset} of {used_bytes}")
        }
        _ => {
            bytes.truncate(offset);
            format!("is truncated at byte {offset} of {used_bytes}")
        }
    };
    fs::write(path, bytes)?;
    Ok(damage)
}

fn publish_message_burst(run: &TestRun, host: Node, rng: &mut Rng) -> Result<()> {
    Machine::from_host(host).enter_namespace()?;
    let client = AgentClient::new();
    run.recorder.record_during(&[MessageBurst(host)], || {
        for _ in 0..BURST_MESSAGE_COUNT {
            client.send_request(
                "POST",
                HTTP_ADDRESS,
                "/v1/topics/bulk",
                &incompressible_text(BURST_MESSAGE_BYTES, rng),
            );
        }
    });
    Ok(())
}

/// Starts `pod_count` short-lived agents (pods) on random machines, and stops them after `lifetime_secs`.
/// They are stopped with SIGKILL in three of four cases, and otherwise with SIGTERM.
fn run_short_lived_pods(
    run: &'static TestRun,
    pod_count: usize,
    lifetime_secs: f64,
    rng: &mut Rng,
) -> Result<()> {
    let mut machines: Vec<_> = (0..Machine::COUNT).skip(HOSTS.len()).map(Machine).collect();
    rng.shuffle(&mut machines);
    let service = Service::ON_PODS[rng.usize(..Service::ON_PODS.len())];
    let mut pods = run.lock_pods();
    let mut agents = Vec::new();
    let mut replaced_conditions = Vec::new();
    for &machine in &machines[..pod_count] {
        let pod = Node(HOSTS.len() + pods.len());
        replaced_conditions.extend(
            pods.iter()
                .filter(|(_, pod_machine)| *pod_machine == machine)
                .map(|&(dead_pod, _)| Replaced(dead_pod)),
        );
        pods.push((pod, machine));
        machine.enter_namespace()?;
        agents.push(AgentProcess::start(run, pod, machine, None)?);
        run.recorder.log_event(Some(pod), format!("{pod} starts at {}", machine.address()));
        let rng = rng.fork();
        thread::spawn(move || service_polling::poll_pod(run, pod, rng));
        thread::spawn(move || service_registration::register_pod_instance(run, pod, service));
    }
    run.recorder.record_during(&replaced_conditions, || sleep_secs(lifetime_secs));
    let signal = if rng.u32(..4) == 0 { Signal::TERM } else { Signal::KILL };
    for agent in &mut agents {
        agent.stop(run, signal)?;
    }
    Ok(())
}

fn inflate_state_with_filler_keys(
    run: &TestRun,
    host: Node,
    duration_secs: f64,
    rng: &mut Rng,
) -> Result<()> {
    Machine::from_host(host).enter_namespace()?;
    let client = AgentClient::new();
    for index in 0..FILLER_KEY_COUNT {
        let path = format!("/v1/kv/@self/ballast/{index}");
        let value = incompressible_text(FILLER_VALUE_BYTES, rng);
        run.recorder
            .record_during(&[BallastWrite(host)], || client.send_request("PUT", HTTP_ADDRESS, &path, &value));
    }
    sleep_secs(duration_secs);
    expire_filler_keys(run, host);
    Ok(())
}

/// Removes the host's ballast keys (filler that exists only to create load) by overwriting them with a short
/// TTL. Unlike a deletion, this succeeds whether or not a key exists.
fn expire_filler_keys(run: &TestRun, host: Node) {
    for index in 0..FILLER_KEY_COUNT {
        send_until_acknowledged(
            run,
            host,
            "PUT",
            HTTP_ADDRESS,
            &format!("/v1/kv/@self/ballast/{index}?ttl=1s"),
            "",
        );
    }
}

fn open_stalled_reader_connections(
    host: Node,
    reader_count: u32,
    duration_secs: f64,
    rng: &mut Rng,
) -> Result<()> {
    const STALLED_READER_REQUESTS: [(&str, &str); 5] = [
        (HTTP_ADDRESS, "/v1/events"),
        (HTTP_ADDRESS, "/v1/events"),
        (HTTP_ADDRESS, "/v1/kv"),
        (HTTP_ADDRESS, "/v1/topics/news?since=1m"),
        (CONSUL_ADDRESS, "/v1/health/state/any"),
    ];
    Machine::from_host(host).enter_namespace()?;
    let mut streams = Vec::new();
    for _ in 0..reader_count {
        let (server_address, path) = STALLED_READER_REQUESTS[rng.usize(..STALLED_READER_REQUESTS.len())];
        // The agent may be down, or may close the connection at any time.
        if let Ok(mut stream) = TcpStream::connect(server_address) {
            let _ = stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n").as_bytes());
            streams.push(stream);
        }
        sleep_secs(duration_secs / 2.0 / f64::from(reader_count));
    }
    sleep_secs(duration_secs / 2.0);
    Ok(())
}
