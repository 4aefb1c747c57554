//! Injects the faults of a plan, and records the conditions that they create.

use std::fs;
use std::io::Write as _;
use std::net::TcpStream;
use std::path::Path;
use std::thread;

use anyhow::Result;
use fastrand::Rng;
use rustix::process::Signal;

use crate::api::{CONSUL, Client, HTTP};
use crate::history::Condition::{
    self, Ballast, Degraded, Healthy, Isolated, MaybeHealthy, PacketLoss, Paused, PreviousRelease, Replaced,
    ReportedLoss,
};
use crate::history::{HOSTS, Node, Outcome, Port};
use crate::network::{Machine, drop_packets};
use crate::plan::{Fault, Service, Step};
use crate::process::{Agent, data_dir, signal};
use crate::run::{Run, sleep};
use crate::workload::{self, POD_SERVICES, send_until_acknowledged};

/// A shorter pause is well below the default patience of two seconds, so it must have no visible effect.
const HARMLESS_PAUSE: f64 = 1.5;
const BALLAST_KEYS: u32 = 40;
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
pub(crate) fn inject(run: &'static Run, step: &Step) -> Result<()> {
    let Step { duration, seed, .. } = *step;
    let mut rng = Rng::with_seed(seed);
    let wait = || sleep(duration);
    match step.fault {
        Fault::Crash { host, busy, repeats } => crash(run, host, duration, busy, repeats, &mut rng),
        Fault::Leave { host } => restart(run, host, Signal::TERM, || {
            wait();
            Ok(())
        }),
        Fault::Pause { host } => {
            pause(run, host, duration);
            Ok(())
        }
        Fault::Damage { host } => damage(run, host, duration, &mut rng),
        Fault::KillService { host, service } => {
            Machine::of_host(host).enter()?;
            let mut server = run.server(host, service);
            server.kill(run)?;
            wait();
            server.start(run)
        }
        Fault::PauseService { host, service } => {
            run.server(host, service).pause(run, duration);
            Ok(())
        }
        Fault::Drain { host, crashed } => drain(run, host, duration, crashed),
        Fault::Maintenance { host } => maintenance(run, host, duration),
        Fault::Waves { waves, pods } => {
            (0..waves).try_for_each(|_| wave(run, pods, duration / f64::from(waves), &mut rng))
        }
        Fault::Partition { ref hosts, blocks_outgoing, blocks_incoming } => {
            let side: Vec<_> =
                hosts.iter().map(|&host| Machine::of_host(host).address().to_string()).collect();
            let side = format!("{{ {} }}", side.join(", "));
            let outgoing = blocks_outgoing.then(|| format!("ip saddr {side} ip daddr != {side}"));
            let incoming = blocks_incoming.then(|| format!("ip daddr {side} ip saddr != {side}"));
            let rules: Vec<_> = outgoing.into_iter().chain(incoming).collect();
            during(run, hosts.iter().copied().map(Isolated), || drop_packets(seed, &rules, wait))
        }
        Fault::Loss { percent } => {
            let rule = format!("numgen random mod 100 < {percent}");
            during(run, [PacketLoss], || drop_packets(seed, &[rule], wait))
        }
        Fault::Narrow { host, max_packet } => {
            let address = Machine::of_host(host).address();
            let rules =
                ["saddr", "daddr"].map(|end| format!("ip {end} {address} meta length > {max_packet}"));
            during(run, [Degraded(host)], || drop_packets(seed, &rules, wait))
        }
        Fault::Slow { host, kbit } => during(run, [Degraded(host)], || {
            Machine::of_host(host).limit_bandwidth(Some(kbit))?;
            wait();
            Machine::of_host(host).limit_bandwidth(None)
        }),
        Fault::Ballast { host } => during(run, [Ballast(host)], || ballast(run, host, duration)),
        Fault::StalledReaders { host, count } => stall_readers(host, count, duration, &mut rng),
    }
}

/// Records that `conditions` hold while `action` runs.
fn during(
    run: &Run,
    conditions: impl IntoIterator<Item = Condition>,
    action: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let conditions: Vec<_> = conditions.into_iter().collect();
    for &condition in &conditions {
        run.recorder.begin(condition);
    }
    action()?;
    for condition in conditions {
        run.recorder.end(condition);
    }
    Ok(())
}

/// Stops a host's agent, runs `meanwhile`, and starts the agent again.
fn restart(run: &'static Run, host: Node, how: Signal, meanwhile: impl FnOnce() -> Result<()>) -> Result<()> {
    Machine::of_host(host).enter()?;
    let mut agent = run.agent(host);
    let is_upgrade = run.recorder.holds(PreviousRelease(host));
    agent.stop(run, how)?;
    if is_upgrade {
        // The previous release may not have saved the last heartbeat.
        run.recorder.end(Healthy(run.port(host, Service::Job)));
    }
    meanwhile()?;
    *agent = Agent::start(run, host, Machine::of_host(host), None)?;
    Ok(())
}

fn crash(
    run: &'static Run,
    host: Node,
    duration: f64,
    busy: bool,
    repeats: u32,
    rng: &mut Rng,
) -> Result<()> {
    Machine::of_host(host).enter()?;
    if busy && !run.recorder.holds(PreviousRelease(host)) {
        thread::spawn(move || workload::register_burst(run, host));
        sleep(rng.f64() * 0.1);
    }
    restart(run, host, Signal::KILL, || {
        sleep(duration);
        Ok(())
    })?;
    for _ in 0..repeats {
        sleep(rng.f64().powi(3) * 0.5);
        restart(run, host, Signal::KILL, || Ok(()))?;
    }
    Ok(())
}

fn pause(run: &Run, host: Node, duration: f64) {
    let agent = run.agent(host);
    let (time, ()) = run.recorder.timed(|| {
        signal(&agent.child, Signal::STOP);
        sleep(duration);
        signal(&agent.child, Signal::CONT);
    });
    let mut history = run.recorder.history();
    if time.end - time.start > HARMLESS_PAUSE {
        history.add(Paused(host), time.start, time.end);
    }
    // A paused agent could not have received a heartbeat, so it starts a running TTL again when it wakes.
    let job = MaybeHealthy(run.port(host, Service::Job));
    if history.ever(job, time) {
        history.add(job, time.start, time.end + f64::from(workload::job_ttl(host)));
    }
}

/// Damages a file while the agent is down. Like an operator, this repairs the damage only if the agent reports it.
fn damage(run: &'static Run, host: Node, duration: f64, rng: &mut Rng) -> Result<()> {
    if run.recorder.holds(PreviousRelease(host)) {
        // Files of the previous release have fewer checksums, so not all damage to them can be detected.
        return crash(run, host, duration, false, 0, rng);
    }
    let web = run.server(host, Service::Web);
    let file = DATA_FILES[rng.usize(..DATA_FILES.len())];
    let start = run.recorder.now();
    restart(run, host, Signal::KILL, || {
        let how = damage_file(&data_dir(run, host).join(file), rng)?;
        run.recorder.log(Some(host), format!("{file} of {host} {how}"));
        sleep(duration);
        Ok(())
    })?;
    let _no_restart = run.agent(host);
    send_until_acknowledged(run, host, "GET", HTTP, "/v1/status", "");
    let disk = Client::new().status().map_or_else(|error| error.to_string(), |status| status.disk);
    run.recorder.log(Some(host), format!("{host} reports its disk as {disk}"));
    if disk == "well" {
        return Ok(());
    }
    if file == "journal" {
        run.recorder.history().add(ReportedLoss(host), start, run.recorder.now());
    }
    run.recorder.end(Healthy(run.port(host, Service::Job)));
    for service in Service::ALL {
        workload::register(run, host, service, run.port(host, service));
    }
    set_maintenance(run, host, web.port, "off");
    delete_ballast(run, host);
    Ok(())
}

fn damage_file(path: &Path, rng: &mut Rng) -> Result<String> {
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
fn drain(run: &Run, host: Node, duration: f64, crashed: bool) -> Result<()> {
    Machine::of_host(host).enter()?;
    let mut server = run.server(host, Service::Web);
    if run.recorder.holds(PreviousRelease(host)) {
        // Whether a drain ends by itself is up to the instance's own agent.
        return Ok(());
    }
    run.recorder.end(Healthy(server.port));
    if crashed {
        server.kill(run)?;
    }
    let path = format!("/v1/services/web/{}/drain?wait=1s", server.port);
    if Client::new().send("POST", HTTP, &path, "") == Outcome::Acknowledged {
        run.recorder.end(MaybeHealthy(server.port));
    }
    sleep(duration);
    server.kill(run)?;
    server.start(run)
}

fn maintenance(run: &Run, host: Node, duration: f64) -> Result<()> {
    Machine::of_host(host).enter()?;
    let server = run.server(host, Service::Web);
    let end = run.recorder.now() + duration;
    run.recorder.end(Healthy(server.port));
    set_maintenance(run, host, server.port, "on");
    run.recorder.end(MaybeHealthy(server.port));
    sleep(end - run.recorder.now());
    run.recorder.begin(MaybeHealthy(server.port));
    set_maintenance(run, host, server.port, "off");
    server.record_up(run);
    Ok(())
}

fn set_maintenance(run: &Run, host: Node, port: Port, state: &str) {
    send_until_acknowledged(run, host, "PUT", HTTP, &format!("/v1/services/web/{port}/maintenance"), state);
}

/// Starts `count` pods on random machines, and stops them after `lifetime`. Most of them crash.
fn wave(run: &'static Run, count: usize, lifetime: f64, rng: &mut Rng) -> Result<()> {
    let mut machines: Vec<_> = (0..Machine::COUNT).skip(HOSTS.len()).map(Machine).collect();
    rng.shuffle(&mut machines);
    let service = POD_SERVICES[rng.usize(..POD_SERVICES.len())];
    let mut pods = run.pods();
    let mut agents = Vec::new();
    let mut replaced = Vec::new();
    for &machine in &machines[..count] {
        let pod = Node(HOSTS.len() + pods.len());
        replaced.extend(pods.iter().filter(|(_, used)| *used == machine).map(|&(dead, _)| Replaced(dead)));
        pods.push((pod, machine));
        machine.enter()?;
        agents.push(Agent::start(run, pod, machine, None)?);
        run.recorder.log(Some(pod), format!("{pod} starts at {}", machine.address()));
        let rng = rng.fork();
        thread::spawn(move || workload::look_up_services(run, pod, rng));
        thread::spawn(move || workload::register_pod(run, pod, service));
    }
    during(run, replaced, || {
        sleep(lifetime);
        Ok(())
    })?;
    let how = if rng.u32(..4) == 0 { Signal::TERM } else { Signal::KILL };
    agents.iter_mut().try_for_each(|agent| agent.stop(run, how))
}

fn ballast(run: &Run, host: Node, duration: f64) -> Result<()> {
    Machine::of_host(host).enter()?;
    let client = Client::new();
    for index in 0..BALLAST_KEYS {
        client.send("PUT", HTTP, &format!("/v1/kv/@self/ballast/{index}"), &"x".repeat(60_000));
    }
    sleep(duration);
    delete_ballast(run, host);
    Ok(())
}

/// Removes the ballast by letting it expire. Unlike a deletion, this succeeds whether or not a key exists.
fn delete_ballast(run: &Run, host: Node) {
    for index in 0..BALLAST_KEYS {
        send_until_acknowledged(run, host, "PUT", HTTP, &format!("/v1/kv/@self/ballast/{index}?ttl=1s"), "");
    }
}

fn stall_readers(host: Node, count: u32, duration: f64, rng: &mut Rng) -> Result<()> {
    const REQUESTS: [(&str, &str); 5] = [
        (HTTP, "/v1/events"),
        (HTTP, "/v1/events"),
        (HTTP, "/v1/kv"),
        (HTTP, "/v1/topics/news?since=1m"),
        (CONSUL, "/v1/health/state/any"),
    ];
    Machine::of_host(host).enter()?;
    let mut streams = Vec::new();
    for _ in 0..count {
        let (server, path) = REQUESTS[rng.usize(..REQUESTS.len())];
        // The agent may be down, or may close the connection at any time.
        if let Ok(mut stream) = TcpStream::connect(server) {
            let _ = stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n").as_bytes());
            streams.push(stream);
        }
        sleep(duration / 2.0 / f64::from(count));
    }
    sleep(duration / 2.0);
    Ok(())
}
