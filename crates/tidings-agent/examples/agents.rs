//! How soon many agents on one machine know each other, and what they take then: `agents PROGRAM [COUNT]`, by default
//! 1000.
//!
//! Linux only. Agent i listens on port 10000 + i of the loopback address, and its API on 20000 + i. The first one is the seed of
//! all others. Every five seconds, five of them are asked how many live nodes they know. Once they are at rest, another
//! program takes a processor for a minute.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

const PAUSE: Duration = Duration::from_secs(5);
/// How long to wait for them.
const PATIENCE: Duration = Duration::from_secs(600);
/// For how long another program takes a processor, once they are at rest.
const TAKEN: Duration = Duration::from_secs(60);
/// As a part of a processor: below this, they are at rest.
const REST: f64 = 0.5;

/// The agents end with this program.
struct Agents(Vec<Child>);

impl Drop for Agents {
    fn drop(&mut self) {
        for agent in &mut self.0 {
            // One that has ended already is no fault.
            let _ = agent.kill();
            let _ = agent.wait();
        }
    }
}

fn main() {
    let mut args = std::env::args().skip(1);
    let program = args.next().expect("the first argument is the program `tidings`");
    let count: u16 = args.next().map_or(1_000, |count| count.parse().expect("COUNT is a number"));
    assert!((2..=10_000).contains(&count), "COUNT is from 2 to 10000");

    let began = Instant::now();
    let agents = Agents((0..count).map(|place| start(&program, place)).collect());
    println!("{count} started within {} s", began.elapsed().as_secs());

    if !come_to_rest(count, "the last one started") {
        return;
    }
    println!("another program takes a processor for {} s", TAKEN.as_secs());
    let until = Instant::now() + TAKEN;
    let other = std::thread::spawn(move || while Instant::now() < until {});
    while !other.is_finished() {
        std::thread::sleep(PAUSE);
        println!("live nodes known: {:?}", five(count));
    }
    come_to_rest(count, "it ended");
    drop(agents);
}

/// Waits until the agents know each other and are at rest, and says how long that took since `what`. Returns whether they did.
fn come_to_rest(count: u16, what: &str) -> bool {
    let began = Instant::now();
    while began.elapsed() < PATIENCE {
        let before = busy();
        let since = Instant::now();
        std::thread::sleep(PAUSE);
        let cores = (busy() - before) / since.elapsed().as_secs_f64();
        let live = five(count);
        let after = began.elapsed().as_secs();
        println!("{after:>4} s: {cores:.2} processors busy, live nodes known: {live:?}");
        if live.iter().all(|live| *live == Some(count.into())) && cores < REST {
            println!("{count} know each other, and are at rest, {after} s after {what}");
            return true;
        }
    }
    println!("they did not come to rest within {} s", PATIENCE.as_secs());
    false
}

/// How many live nodes five of the agents know.
fn five(count: u16) -> Vec<Option<u64>> {
    (0..5).map(|part| known(part * (count - 1) / 4)).collect()
}

fn start(program: &str, place: u16) -> Child {
    let mut agent = Command::new(program);
    agent.args(["agent", "--name", &format!("agent-{place}")]);
    agent.args(["--listen", &format!("127.0.0.1:{}", 10_000 + place)]);
    agent.args(["--api", &format!("127.0.0.1:{}", 20_000 + place)]);
    if place > 0 {
        agent.args(["--seed", "127.0.0.1:10000"]);
    }
    agent.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    agent.spawn().expect("the program runs")
}

/// How many live nodes the agent at `place` knows. `None` if it does not answer.
fn known(place: u16) -> Option<u64> {
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, 20_000 + place)).ok()?;
    stream.set_read_timeout(Some(PAUSE)).ok()?;
    stream.write_all(b"GET /v1/status HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n\r\n").ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    let status: Value = serde_json::from_str(answer.split_once("\r\n\r\n")?.1).ok()?;
    status["live"].as_u64()
}

/// For how many seconds all processors of this machine were busy so far.
fn busy() -> f64 {
    let stat = std::fs::read_to_string("/proc/stat").expect("a Linux machine");
    let ticks = stat.lines().next().unwrap_or_default().split_whitespace().skip(1).take(3);
    ticks.filter_map(|ticks| ticks.parse::<f64>().ok()).sum::<f64>() / 100.0
}
