//! What encryption costs agents in which nothing happens.

use std::io;
use std::thread;
use std::time::{Duration, Instant};

use crate::ours::agents::{Agents, new_key};
use crate::row::{Better, Row};
use crate::stopwatch::micros;
use crate::work::{Bench, Work};

/// Agents on loopback in which nothing happens, half of them in clusters with a key file and half in clusters
/// without, eight in each, at the same time: processor time of an agent in each second, system calls
/// included, and how many times as much it is with keys. The agents are processes of the program that `cargo
/// build --release` makes. Where that was not done, there is no figure. No peer is beside them.
///
/// The goal is not reached. An idle agent sends two datagrams in each second and takes two. Less than half of
/// what is added is the cipher. The rest looks up to whom a datagram goes, who sent one, and whether it came
/// before.
pub(crate) const WORK: Work = Work { name: "encryption", run };

/// How many agents a cluster has.
const EACH: usize = 8;

fn run(bench: &Bench<'_>) -> Vec<Row> {
    let clusters = bench.size(5, 1);
    let span = Duration::from_secs(bench.size(60, 1));
    let agents = clusters * EACH;
    bench.tell(&format!("encryption, {agents} agents with keys and {agents} without"));
    let figures = measure(clusters, span, bench.size(Duration::from_secs(15), Duration::ZERO));
    let row = |work, unit, figure: Option<f64>| {
        let row = Row::new(work, unit, Better::Less, figure).with("agents", agents);
        let row = row.with("seconds", span.as_secs());
        match &figures {
            Ok(_) => row,
            Err(why) => row.note(format!("no agents could be measured: {why}")),
        }
    };
    let [plain, encrypted] = [0, 1].map(|at| figures.as_ref().ok().map(|figures| figures[at]));
    let ratio = plain.zip(encrypted).map(|(plain, encrypted)| encrypted / plain);
    vec![
        row("encryption/cpu", "µs/agent-s", plain).with("keys", false),
        row("encryption/cpu", "µs/agent-s", encrypted).with("keys", true),
        row("encryption/ratio", "x without keys", ratio).goal(Some(1.05)),
    ]
}

/// What an agent takes in a second, without keys and with them, measured over `span`. Before that, all run for `calm`, in
/// which nearly all agents of a cluster meet each other.
fn measure(clusters: usize, span: Duration, calm: Duration) -> io::Result<[f64; 2]> {
    let key = new_key()?;
    let mut pairs = Vec::new();
    for number in 0..clusters {
        // They take turns, so that neither kind is started later than the other.
        let plain = Agents::start(&format!("plain-{number}"), EACH, None)?;
        pairs.push([plain, Agents::start(&format!("encrypted-{number}"), EACH, Some(&key))?]);
    }
    thread::sleep(calm);
    let time = |at: usize| pairs.iter().map(|pair| pair[at].processor_time()).sum::<io::Result<Duration>>();
    let begun = Instant::now();
    let before = [time(0)?, time(1)?];
    thread::sleep(span);
    let passed = begun.elapsed();
    let after = [time(0)?, time(1)?];
    let each = (clusters * EACH) as f64 * passed.as_secs_f64();
    Ok([0, 1].map(|at| micros(after[at] - before[at]) / each))
}
