//! Measures how long many agents on one machine take to discover each other, and how much CPU they use
//! afterwards. Usage: `agents PROGRAM [COUNT]`, where `COUNT` defaults to 1000. Linux only.
//!
//! Agent i gossips on loopback port 10000 + i and serves its API on port 20000 + i. The first agent is the
//! seed of all others. Every five seconds, five agents are asked how many live nodes they know. Once the
//! cluster is idle, a busy loop occupies one core for a minute, to show how the cluster copes with less CPU.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

/// The time between two measurements of CPU use and of the agents' live node counts. It is also the read
/// timeout of a status request to an agent.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How long to wait for the agents to converge and become idle.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(600);
/// How long this program keeps one CPU core busy after the agents have become idle, to put them under load.
const CPU_LOAD_DURATION: Duration = Duration::from_secs(60);
/// The agents count as idle when the whole machine uses fewer CPU cores than this.
const MAX_IDLE_CORES: f64 = 0.5;

/// The running agent processes, which are killed on drop.
struct AgentProcesses(Vec<Child>);

impl Drop for AgentProcesses {
    fn drop(&mut self) {
        for agent in &mut self.0 {
            // The agent may have exited already, which is not an error.
            let _ = agent.kill();
            let _ = agent.wait();
        }
    }
}

fn main() {
    let mut args = std::env::args().skip(1);
    let program = args.next().expect("the first argument is the program `tidings`");
    let agent_count: u16 =
        args.next().map_or(1_000, |agent_count| agent_count.parse().expect("COUNT is a number"));
    assert!((2..=10_000).contains(&agent_count), "COUNT is from 2 to 10000");

    let started_at = Instant::now();
    let agents = AgentProcesses((0..agent_count).map(|index| spawn_agent(&program, index)).collect());
    println!("{agent_count} started within {} s", started_at.elapsed().as_secs());

    if !wait_until_converged_and_idle(agent_count, "the last one started") {
        return;
    }
    println!("another program takes a processor for {} s", CPU_LOAD_DURATION.as_secs());
    let deadline = Instant::now() + CPU_LOAD_DURATION;
    let load_thread = std::thread::spawn(move || while Instant::now() < deadline {});
    while !load_thread.is_finished() {
        std::thread::sleep(POLL_INTERVAL);
        println!("live nodes known: {:?}", sample_live_node_counts(agent_count));
    }
    wait_until_converged_and_idle(agent_count, "it ended");
    drop(agents);
}

/// Waits until a sample of five agents sees all nodes as live and the machine is idle. Returns `false` on
/// timeout.
///
/// Prints how long that took. In that message, `start_event` names the event from which the time is counted.
fn wait_until_converged_and_idle(agent_count: u16, start_event: &str) -> bool {
    let started_at = Instant::now();
    while started_at.elapsed() < CONVERGENCE_TIMEOUT {
        let busy_seconds_before = total_busy_cpu_seconds();
        let sample_started_at = Instant::now();
        std::thread::sleep(POLL_INTERVAL);
        let busy_cores =
            (total_busy_cpu_seconds() - busy_seconds_before) / sample_started_at.elapsed().as_secs_f64();
        let live_counts = sample_live_node_counts(agent_count);
        let elapsed_seconds = started_at.elapsed().as_secs();
        println!(
            "{elapsed_seconds:>4} s: {busy_cores:.2} processors busy, live nodes known: {live_counts:?}"
        );
        if live_counts.iter().all(|live_count| *live_count == Some(agent_count.into()))
            && busy_cores < MAX_IDLE_CORES
        {
            println!(
                "{agent_count} know each other, and are at rest, {elapsed_seconds} s after {start_event}"
            );
            return true;
        }
    }
    println!("they did not come to rest within {} s", CONVERGENCE_TIMEOUT.as_secs());
    false
}

/// Returns the number of live nodes that each of five evenly spaced agents reports.
fn sample_live_node_counts(agent_count: u16) -> Vec<Option<u64>> {
    (0..5).map(|quartile| fetch_live_node_count(quartile * (agent_count - 1) / 4)).collect()
}

fn spawn_agent(program: &str, index: u16) -> Child {
    let mut command = Command::new(program);
    command.args(["agent", "--name", &format!("agent-{index}"), "--data-dir", "off"]);
    command.args(["--listen", &format!("127.0.0.1:{}", 10_000 + index)]);
    command.args(["--api", &format!("127.0.0.1:{}", 20_000 + index)]);
    if index > 0 {
        command.args(["--seed", "127.0.0.1:10000"]);
    }
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command.spawn().expect("the program runs")
}

/// Asks agent number `index` how many live nodes it knows. Returns `None` if the agent does not respond.
fn fetch_live_node_count(index: u16) -> Option<u64> {
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, 20_000 + index)).ok()?;
    stream.set_read_timeout(Some(POLL_INTERVAL)).ok()?;
    stream.write_all(b"GET /v1/status HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n\r\n").ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    let status: Value = serde_json::from_str(response.split_once("\r\n\r\n")?.1).ok()?;
    status["live"].as_u64()
}

/// Returns the user, nice and system time of all of this machine's cores since boot, in seconds.
fn total_busy_cpu_seconds() -> f64 {
    let stat = std::fs::read_to_string("/proc/stat").expect("a Linux machine");
    let ticks = stat.lines().next().unwrap_or_default().split_whitespace().skip(1).take(3);
    ticks.filter_map(|ticks| ticks.parse::<f64>().ok()).sum::<f64>() / 100.0
}
