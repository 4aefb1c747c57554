//! Runs the programs of this folder, five nodes each, and kills one. Prints their lines of code, and how long it took until the
//! others knew: the table in docs/comparison.md. It takes some four minutes.
//!
//!     cargo build --manifest-path bench/Cargo.toml --examples
//!     cargo run --manifest-path bench/Cargo.toml --example programs

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::net::{TcpListener, UdpSocket};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::Context as _;

const NODES: usize = 5;
const RUNS: usize = 3;
/// How long nodes run before one is killed: failure detectors learn from what they see.
const CALM: Duration = Duration::from_secs(60);
/// How long it may take until the others know.
const MOST: Duration = Duration::from_secs(60);

const LIBRARIES: [&str; 3] = ["tidings", "chitchat", "foca"];
const TASKS: [&str; 3] = ["members", "settings", "services"];

/// A node of a program, killed when dropped.
struct Node {
    child: Child,
    lines: Receiver<String>,
    /// What it tells the others: its address, the value of its setting, or the port of its instance.
    mark: String,
}

impl Drop for Node {
    fn drop(&mut self) {
        // It may be dead already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A port that is free for UDP and TCP.
fn port() -> anyhow::Result<u16> {
    loop {
        let port = UdpSocket::bind("127.0.0.1:0")?.local_addr()?.port();
        if TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return Ok(port);
        }
    }
}

impl Node {
    /// Starts a node of `program` that knows `seed`. Returns it with its address.
    fn start(program: &str, seed: Option<&str>) -> anyhow::Result<(Self, String)> {
        let path = std::env::current_exe()?.with_file_name(program);
        let address = format!("127.0.0.1:{}", port()?);
        let mark = port()?.to_string();
        let has_mark = !program.starts_with("members");
        let args = [Some(address.as_str()), has_mark.then_some(&mark), seed];
        let mut child = Command::new(&path)
            .args(args.into_iter().flatten())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .with_context(|| format!("{} is not built", path.display()))?;
        let out = BufReader::new(child.stdout.take().context("it is piped")?);
        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || out.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
        let mark = if has_mark { mark } else { address.clone() };
        Ok((Self { child, lines, mark }, address))
    }

    /// Waits for a line of which `wanted` is true. Returns when it came, or `None` if it did not come in time.
    fn prints(&self, mut wanted: impl FnMut(&str) -> bool) -> anyhow::Result<Option<Instant>> {
        let until = Instant::now() + MOST;
        loop {
            match self.lines.recv_timeout(until.saturating_duration_since(Instant::now())) {
                Ok(line) if wanted(&line) => return Ok(Some(Instant::now())),
                Ok(_) => {}
                Err(RecvTimeoutError::Timeout) => return Ok(None),
                Err(RecvTimeoutError::Disconnected) => anyhow::bail!("a node ended"),
            }
        }
    }
}

/// Kills one of the nodes, and returns how long it took until the last other one knew. Of settings, this is how long it takes
/// until a new node has that of the killed one.
fn kill(program: &str) -> anyhow::Result<Option<Duration>> {
    let (first, seed) = Node::start(program, None)?;
    let mut nodes = vec![first];
    for _ in 1..NODES {
        nodes.push(Node::start(program, Some(&seed))?.0);
    }
    let marks: Vec<_> = nodes.iter().map(|node| node.mark.clone()).collect();
    let has_settings = program.starts_with("settings");
    for node in &nodes {
        // Settings have a line each. All else is in one line.
        let mut missing = BTreeSet::new();
        missing.extend(marks.iter().filter(|mark| **mark != node.mark));
        let has_all = |line: &str| {
            if !has_settings {
                missing.extend(&marks);
            }
            missing.retain(|mark| !line.contains(mark.as_str()));
            missing.is_empty()
        };
        node.prints(has_all)?.context("not all nodes came together")?;
    }
    std::thread::sleep(CALM);
    nodes.iter().for_each(|node| while node.lines.try_recv().is_ok() {});
    let killed = nodes.pop().context("there are some")?;
    let mark = killed.mark.clone();
    drop(killed);
    let begun = Instant::now();
    if has_settings {
        let (new, _) = Node::start(program, Some(&seed))?;
        return Ok(new.prints(|line| line.contains(&mark))?.map(|at| at - begun));
    }
    let mut last = Some(begun);
    for node in &nodes {
        let knows = node.prints(|line| !line.contains(&mark))?;
        last = last.zip(knows).map(|(last, knows)| last.max(knows));
    }
    Ok(last.map(|last| last - begun))
}

/// The lines of code in a file, without comments and empty ones.
fn lines(file: &str) -> anyhow::Result<usize> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples").join(file);
    let text = fs::read_to_string(&path).with_context(|| path.display().to_string())?;
    Ok(text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with("//")).count())
}

fn main() -> anyhow::Result<()> {
    // Settings arrive in any order, so each program runs by itself, and all of them at the same time.
    let programs = TASKS.iter().flat_map(|task| LIBRARIES.map(|library| format!("{task}_{library}")));
    let runs: Vec<_> = programs
        .map(|program| {
            let run = program.clone();
            let runs =
                std::thread::spawn(move || (0..RUNS).map(|_| kill(&run)).collect::<Result<Vec<_>, _>>());
            (program, runs)
        })
        .collect();
    println!("lines of the part that all programs with foca share: {}", lines("foca_node/mod.rs")?);
    println!("| program | lines | seconds, shortest to longest |\n|---|---|---|");
    for (program, runs) in runs {
        let mut took = runs.join().expect("it does not panic").with_context(|| program.clone())?;
        took.sort_unstable_by_key(|took| took.unwrap_or(Duration::MAX));
        let seconds =
            took.iter().map(|took| took.map_or("never".into(), |took| format!("{:.1}", took.as_secs_f64())));
        println!(
            "| {program} | {} | {} |",
            lines(&format!("{program}.rs"))?,
            seconds.collect::<Vec<_>>().join(", ")
        );
    }
    Ok(())
}
