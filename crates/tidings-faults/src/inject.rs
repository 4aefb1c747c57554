//! Injects the faults of a plan, and records the conditions that they create.

use std::fs;
use std::io::Write as _;
use std::net::TcpStream;
use std::path::Path;
use std::thread;

use anyhow::Result;
use fastrand::Rng;
use rustix::process::Signal;

use crate::client::{AgentClient, CONSUL_ADDRESS, HTTP_ADDRESS};
use crate::history::Condition::{
    self, Ballast, Degraded, Healthy, Isolated, MaybeHealthy, PacketLoss, Paused, PreviousRelease, Replaced,
    ReportedLoss,
};
use crate::history::{HOSTS, Node, Port, RequestOutcome};
use crate::network::{Machine, with_packets_dropped};
use crate::plan::{Fault, PlannedFault, TestService};
use crate::process::{AgentProcess, data_dir, send_signal};
use crate::run::{TestRun, sleep_secs};
use crate::workload::{self, POD_SERVICES, send_until_acknowledged};

/// A shorter pause is well below the default patience of two seconds, so it must have no visible effect.
const MAX_HARMLESS_PAUSE_SECS: f64 = 1.5;
const BALLAST_KEY_COUNT: u32 = 40;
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

/// Runs one step from beginning to end. The calling thread may be moved to another machine.
pub(crate) fn inject_fault(run: &'static TestRun, step: &PlannedFault) -> Result<()> {
    let PlannedFault { duration_secs: duration, seed, .. } = *step;
    let mut rng = Rng::with_seed(seed);
    let wait = || sleep_secs(duration);
    match step.fault {
        Fault::Crash { host, under_load: busy, kills_during_startup: repeats } => {
            crash_agent(run, host, duration, busy, repeats, &mut rng)
        }
        Fault::Leave { host } => restart_agent(run, host, Signal::TERM, || {
            wait();
            Ok(())
        }),
        Fault::PauseAgent { host } => {
            pause_agent(run, host, duration);
            Ok(())
        }
        Fault::CorruptDataFile { host } => corrupt_data_dir(run, host, duration, &mut rng),
        Fault::KillService { host, service } => {
            Machine::from_host(host).enter_namespace()?;
            let mut server = run.lock_service(host, service);
            server.kill(run)?;
            wait();
            server.start(run)
        }
        Fault::PauseService { host, service } => {
            run.lock_service(host, service).pause(run, duration);
            Ok(())
        }
        Fault::Drain { host, crashes_first: crashed } => drain_web_service(run, host, duration, crashed),
        Fault::Maintenance { host } => run_maintenance_window(run, host, duration),
        Fault::PodWaves { waves, pods_per_wave: pods } => {
            (0..waves).try_for_each(|_| run_pod_wave(run, pods, duration / f64::from(waves), &mut rng))
        }
        Fault::Partition { ref hosts, blocks_outgoing, blocks_incoming } => {
            let side: Vec<_> =
                hosts.iter().map(|&host| Machine::from_host(host).address().to_string()).collect();
            let side = format!("{{ {} }}", side.join(", "));
            let outgoing = blocks_outgoing.then(|| format!("ip saddr {side} ip daddr != {side}"));
            let incoming = blocks_incoming.then(|| format!("ip daddr {side} ip saddr != {side}"));
            let rules: Vec<_> = outgoing.into_iter().chain(incoming).collect();
            with_conditions(run, hosts.iter().copied().map(Isolated), || {
                with_packets_dropped(seed, &rules, wait)
            })
        }
        Fault::PacketLoss { percent } => {
            let rule = format!("numgen random mod 100 < {percent}");
            with_conditions(run, [PacketLoss], || with_packets_dropped(seed, &[rule], wait))
        }
        Fault::LowMtu { host, max_packet_bytes: max_packet } => {
            let address = Machine::from_host(host).address();
            let rules =
                ["saddr", "daddr"].map(|end| format!("ip {end} {address} meta length > {max_packet}"));
            with_conditions(run, [Degraded(host)], || with_packets_dropped(seed, &rules, wait))
        }
        Fault::LowBandwidth { host, kbit_per_sec: kbit } => with_conditions(run, [Degraded(host)], || {
            Machine::from_host(host).limit_bandwidth(Some(kbit))?;
            wait();
            Machine::from_host(host).limit_bandwidth(None)
        }),
        Fault::Ballast { host } => {
            with_conditions(run, [Ballast(host)], || hold_ballast_keys(run, host, duration))
        }
        Fault::StalledReaders { host, count } => open_stalled_readers(host, count, duration, &mut rng),
    }
}

/// Records that `conditions` hold while `action` runs.
fn with_conditions(
    run: &TestRun,
    conditions: impl IntoIterator<Item = Condition>,
    action: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let conditions: Vec<_> = conditions.into_iter().collect();
    for &condition in &conditions {
        run.recorder.begin_condition(condition);
    }
    action()?;
    for condition in conditions {
        run.recorder.end_condition(condition);
    }
    Ok(())
}

/// Stops a host's agent, runs `meanwhile`, and starts the agent again.
fn restart_agent(
    run: &'static TestRun,
    host: Node,
    how: Signal,
    meanwhile: impl FnOnce() -> Result<()>,
) -> Result<()> {
    Machine::from_host(host).enter_namespace()?;
    let mut agent = run.lock_agent(host);
    let is_upgrade = run.recorder.is_active(PreviousRelease(host));
    agent.stop(run, how)?;
    if is_upgrade {
        // The previous release may not have saved the last heartbeat.
        run.recorder.end_condition(Healthy(run.service_port(host, TestService::Job)));
    }
    meanwhile()?;
    *agent = AgentProcess::start(run, host, Machine::from_host(host), None)?;
    Ok(())
}

fn crash_agent(
    run: &'static TestRun,
    host: Node,
    duration: f64,
    busy: bool,
    repeats: u32,
    rng: &mut Rng,
) -> Result<()> {
    Machine::from_host(host).enter_namespace()?;
    if busy && !run.recorder.is_active(PreviousRelease(host)) {
        thread::spawn(move || workload::register_burst(run, host));
        sleep_secs(rng.f64() * 0.1);
    }
    restart_agent(run, host, Signal::KILL, || {
        sleep_secs(duration);
        Ok(())
    })?;
    for _ in 0..repeats {
        sleep_secs(rng.f64().powi(3) * 0.5);
        restart_agent(run, host, Signal::KILL, || Ok(()))?;
    }
    Ok(())
}

fn pause_agent(run: &TestRun, host: Node, duration: f64) {
    let agent = run.lock_agent(host);
    let (time, ()) = run.recorder.run_timed(|| {
        send_signal(&agent.child, Signal::STOP);
        sleep_secs(duration);
        send_signal(&agent.child, Signal::CONT);
    });
    let mut history = run.recorder.lock_history();
    if time.end - time.start > MAX_HARMLESS_PAUSE_SECS {
        history.add_span(Paused(host), time.start, time.end);
    }
    // A paused agent could not have received a heartbeat, so it starts a running TTL again when it wakes.
    let job = MaybeHealthy(run.service_port(host, TestService::Job));
    if history.was_true_during(job, time) {
        history.add_span(job, time.start, time.end + f64::from(workload::job_ttl_secs(host)));
    }
}

/// Damages a file while the agent is down. Like an operator, this repairs the damage only if the agent reports it.
fn corrupt_data_dir(run: &'static TestRun, host: Node, duration: f64, rng: &mut Rng) -> Result<()> {
    if run.recorder.is_active(PreviousRelease(host)) {
        // Files of the previous release have fewer checksums, so not all damage to them can be detected.
        return crash_agent(run, host, duration, false, 0, rng);
    }
    let web = run.lock_service(host, TestService::Web);
    let file = DATA_FILES[rng.usize(..DATA_FILES.len())];
    let start = run.recorder.now();
    restart_agent(run, host, Signal::KILL, || {
        let how = corrupt_file(&data_dir(run, host).join(file), rng)?;
        run.recorder.log_event(Some(host), format!("{file} of {host} {how}"));
        sleep_secs(duration);
        Ok(())
    })?;
    let _no_restart = run.lock_agent(host);
    send_until_acknowledged(run, host, "GET", HTTP_ADDRESS, "/v1/status", "");
    let disk = AgentClient::new().status().map_or_else(|error| error.to_string(), |status| status.disk);
    run.recorder.log_event(Some(host), format!("{host} reports its disk as {disk}"));
    if disk == "well" {
        return Ok(());
    }
    if file == "journal" {
        run.recorder.lock_history().add_span(ReportedLoss(host), start, run.recorder.now());
    }
    run.recorder.end_condition(Healthy(run.service_port(host, TestService::Job)));
    for service in TestService::ALL {
        workload::register_service(run, host, service, run.service_port(host, service));
    }
    set_maintenance(run, host, web.port, "off");
    expire_ballast_keys(run, host);
    Ok(())
}

fn corrupt_file(path: &Path, rng: &mut Rng) -> Result<String> {
    let Ok(mut bytes) = fs::read(path) else { return Ok("does not exist".to_owned()) };
    // The journal is preallocated, and damage to its unused part would test nothing.
    let used = bytes.iter().rposition(|&byte| byte != 0).map_or(0, |last| last + 1);
    let offset = rng.usize(..used.max(1));
    let how = match rng.u32(..5) {
        0 => {
            fs::remove_file(path)?;
            return Ok("is deleted".to_owned());
        }
        1 => {
            bytes.clear();
            "is emptied".to_owned()
        }
        2 | 3 if used > 0 => {
            bytes[offset] ^= 1 << rng.u8(..8);
            format!("has a bit flipped at byte {offset} of {used}")
        }
        _ => {
            bytes.truncate(offset);
            format!("is truncated at byte {offset} of {used}")
        }
    };
    fs::write(path, bytes)?;
    Ok(how)
}

/// Drains the web service and restarts its process, which must put it back in service.
fn drain_web_service(run: &TestRun, host: Node, duration: f64, crashed: bool) -> Result<()> {
    Machine::from_host(host).enter_namespace()?;
    let mut server = run.lock_service(host, TestService::Web);
    if run.recorder.is_active(PreviousRelease(host)) {
        // Whether a drain ends by itself is up to the instance's own agent.
        return Ok(());
    }
    run.recorder.end_condition(Healthy(server.port));
    if crashed {
        server.kill(run)?;
    }
    let path = format!("/v1/services/web/{}/drain?wait=1s", server.port);
    if AgentClient::new().send_request("POST", HTTP_ADDRESS, &path, "") == RequestOutcome::Acknowledged {
        run.recorder.end_condition(MaybeHealthy(server.port));
    }
    sleep_secs(duration);
    server.kill(run)?;
    server.start(run)
}

fn run_maintenance_window(run: &TestRun, host: Node, duration: f64) -> Result<()> {
    Machine::from_host(host).enter_namespace()?;
    let server = run.lock_service(host, TestService::Web);
    let end = run.recorder.now() + duration;
    run.recorder.end_condition(Healthy(server.port));
    set_maintenance(run, host, server.port, "on");
    run.recorder.end_condition(MaybeHealthy(server.port));
    sleep_secs(end - run.recorder.now());
    run.recorder.begin_condition(MaybeHealthy(server.port));
    set_maintenance(run, host, server.port, "off");
    server.record_healthy(run);
    Ok(())
}

fn set_maintenance(run: &TestRun, host: Node, port: Port, state: &str) {
    send_until_acknowledged(
        run,
        host,
        "PUT",
        HTTP_ADDRESS,
        &format!("/v1/services/web/{port}/maintenance"),
        state,
    );
}

/// Starts `count` pods on random machines, and stops them after `lifetime`. Most of them crash.
fn run_pod_wave(run: &'static TestRun, count: usize, lifetime: f64, rng: &mut Rng) -> Result<()> {
    let mut machines: Vec<_> = (0..Machine::COUNT).skip(HOSTS.len()).map(Machine).collect();
    rng.shuffle(&mut machines);
    let service = POD_SERVICES[rng.usize(..POD_SERVICES.len())];
    let mut pods = run.lock_pods();
    let mut agents = Vec::new();
    let mut replaced = Vec::new();
    for &machine in &machines[..count] {
        let pod = Node(HOSTS.len() + pods.len());
        replaced.extend(pods.iter().filter(|(_, used)| *used == machine).map(|&(dead, _)| Replaced(dead)));
        pods.push((pod, machine));
        machine.enter_namespace()?;
        agents.push(AgentProcess::start(run, pod, machine, None)?);
        run.recorder.log_event(Some(pod), format!("{pod} starts at {}", machine.address()));
        let rng = rng.fork();
        thread::spawn(move || workload::run_service_lookups(run, pod, rng));
        thread::spawn(move || workload::register_pod(run, pod, service));
    }
    with_conditions(run, replaced, || {
        sleep_secs(lifetime);
        Ok(())
    })?;
    let how = if rng.u32(..4) == 0 { Signal::TERM } else { Signal::KILL };
    agents.iter_mut().try_for_each(|agent| agent.stop(run, how))
}

fn hold_ballast_keys(run: &TestRun, host: Node, duration: f64) -> Result<()> {
    Machine::from_host(host).enter_namespace()?;
    let client = AgentClient::new();
    for index in 0..BALLAST_KEY_COUNT {
        client.send_request(
            "PUT",
            HTTP_ADDRESS,
            &format!("/v1/kv/@self/ballast/{index}"),
            &"x".repeat(60_000),
        );
    }
    sleep_secs(duration);
    expire_ballast_keys(run, host);
    Ok(())
}

/// Removes the ballast by letting it expire. Unlike a deletion, this succeeds whether or not a key exists.
fn expire_ballast_keys(run: &TestRun, host: Node) {
    for index in 0..BALLAST_KEY_COUNT {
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

fn open_stalled_readers(host: Node, count: u32, duration: f64, rng: &mut Rng) -> Result<()> {
    const REQUESTS: [(&str, &str); 5] = [
        (HTTP_ADDRESS, "/v1/events"),
        (HTTP_ADDRESS, "/v1/events"),
        (HTTP_ADDRESS, "/v1/kv"),
        (HTTP_ADDRESS, "/v1/topics/news?since=1m"),
        (CONSUL_ADDRESS, "/v1/health/state/any"),
    ];
    Machine::from_host(host).enter_namespace()?;
    let mut streams = Vec::new();
    for _ in 0..count {
        let (server, path) = REQUESTS[rng.usize(..REQUESTS.len())];
        // The agent may be down, or may close the connection at any time.
        if let Ok(mut stream) = TcpStream::connect(server) {
            let _ = stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n").as_bytes());
            streams.push(stream);
        }
        sleep_secs(duration / 2.0 / f64::from(count));
    }
    sleep_secs(duration / 2.0);
    Ok(())
}
