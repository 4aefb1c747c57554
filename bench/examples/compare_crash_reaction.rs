//! Measures the example programs for the table in docs/performance/libraries.md.
//! It runs five nodes of each program,
//! kills one, and prints the program's lines of code and how long the other nodes took to notice. A run takes
//! about four minutes.
//!
//!     cargo build --manifest-path bench/Cargo.toml --examples
//!     cargo run --manifest-path bench/Cargo.toml --example compare_crash_reaction

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::net::{TcpListener, UdpSocket};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::Context as _;

const NODE_COUNT: usize = 5;
const RUN_COUNT: usize = 3;
/// How long the nodes run before one is killed, so that the failure detectors can learn the normal heartbeat
/// intervals.
const WARM_UP: Duration = Duration::from_secs(60);
/// How long to wait for a node to print an expected line.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(60);

const LIBRARIES: [&str; 3] = ["tidings", "chitchat", "foca"];
const USE_CASES: [&str; 3] = ["membership", "shared_settings", "service_discovery"];

/// The process of one node of an example program. Dropping this value kills the process.
struct NodeProcess {
    child: Child,
    stdout_lines: Receiver<String>,
    /// The text that identifies this node in the output of the others: its address (`membership_*`),
    /// the value that it shares (`shared_settings_*`), or the port of its instance (`service_discovery_*`).
    marker_in_peer_output: String,
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns a loopback port that is currently free for both UDP and TCP.
fn free_port() -> anyhow::Result<u16> {
    loop {
        let port = UdpSocket::bind("127.0.0.1:0")?.local_addr()?.port();
        if TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return Ok(port);
        }
    }
}

impl NodeProcess {
    /// Starts a node of `program` that joins through `seed`. Returns the process and its gossip address.
    fn start(program: &str, seed: Option<&str>) -> anyhow::Result<(Self, String)> {
        let path = std::env::current_exe()?.with_file_name(program);
        let address = format!("127.0.0.1:{}", free_port()?);
        let marker = free_port()?.to_string();
        let takes_marker_arg = !program.starts_with("membership");
        let args = [Some(address.as_str()), takes_marker_arg.then_some(&marker), seed];
        let mut child = Command::new(&path)
            .args(args.into_iter().flatten())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .with_context(|| format!("{} is not built", path.display()))?;
        let stdout = BufReader::new(child.stdout.take().context("it is piped")?);
        let (sender, stdout_lines) = mpsc::channel();
        std::thread::spawn(move || {
            stdout.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        let marker = if takes_marker_arg { marker } else { address.clone() };
        Ok((Self { child, stdout_lines, marker_in_peer_output: marker }, address))
    }

    /// Waits until the node prints a line for which `is_expected` is true. Returns the time at which the line
    /// was read, or `None` after [`OUTPUT_TIMEOUT`].
    fn wait_for_line(&self, mut is_expected: impl FnMut(&str) -> bool) -> anyhow::Result<Option<Instant>> {
        let deadline = Instant::now() + OUTPUT_TIMEOUT;
        loop {
            match self.stdout_lines.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
                Ok(line) if is_expected(&line) => return Ok(Some(Instant::now())),
                Ok(_) => {}
                Err(RecvTimeoutError::Timeout) => return Ok(None),
                Err(RecvTimeoutError::Disconnected) => anyhow::bail!("a node ended"),
            }
        }
    }
}

/// Starts a cluster of `program`, kills one node, and returns the time until the last of the others stops
/// listing it. For the `shared_settings_*` examples, in which each node shares a key-value setting, returns the time
/// until a new node has the killed node's setting. `None` means a timeout.
fn measure_kill_detection_time(program: &str) -> anyhow::Result<Option<Duration>> {
    let (seed_node, seed) = NodeProcess::start(program, None)?;
    let mut nodes = vec![seed_node];
    for _ in 1..NODE_COUNT {
        nodes.push(NodeProcess::start(program, Some(&seed))?.0);
    }
    let markers: Vec<_> = nodes.iter().map(|node| node.marker_in_peer_output.clone()).collect();
    let is_settings_program = program.starts_with("shared_settings");
    for node in &nodes {
        // The settings programs print one line per setting. The others print all nodes on one line.
        let mut missing = BTreeSet::new();
        missing.extend(markers.iter().filter(|marker| **marker != node.marker_in_peer_output));
        let has_all_markers = |line: &str| {
            if !is_settings_program {
                missing.extend(&markers);
            }
            missing.retain(|marker| !line.contains(marker.as_str()));
            missing.is_empty()
        };
        if node.wait_for_line(has_all_markers)?.is_none() {
            eprintln!("{program}: in one run, some node never learned of all the others");
            return Ok(None);
        }
    }
    std::thread::sleep(WARM_UP);
    for node in &nodes {
        // Discard the output of the warm-up.
        while node.stdout_lines.try_recv().is_ok() {}
    }
    let killed = nodes.pop().context("there are some")?;
    let marker = killed.marker_in_peer_output.clone();
    drop(killed);
    let killed_at = Instant::now();
    if is_settings_program {
        let (new_node, _) = NodeProcess::start(program, Some(&seed))?;
        return Ok(new_node
            .wait_for_line(|line| line.contains(&marker))?
            .map(|printed_at| printed_at - killed_at));
    }
    let mut last_detected_at = Some(killed_at);
    for node in &nodes {
        let detected_at = node.wait_for_line(|line| !line.contains(&marker))?;
        last_detected_at = match (last_detected_at, detected_at) {
            (Some(latest), Some(detected_at)) => Some(latest.max(detected_at)),
            _ => None,
        };
    }
    Ok(last_detected_at.map(|last_detected_at| last_detected_at - killed_at))
}

/// Counts the lines of code in the example `file`, without comments and blank lines.
fn count_code_lines(file: &str) -> anyhow::Result<usize> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples").join(file);
    let text = fs::read_to_string(&path).with_context(|| path.display().to_string())?;
    Ok(text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with("//")).count())
}

fn main() -> anyhow::Result<()> {
    // Each program has its own cluster and its own thread, and all programs run at the same time.
    let programs =
        USE_CASES.iter().flat_map(|task| LIBRARIES.map(|library| format!("{task}_with_{library}")));
    let threads: Vec<_> = programs
        .map(|program| {
            let thread_program = program.clone();
            let thread = std::thread::spawn(move || {
                (0..RUN_COUNT)
                    .map(|_| measure_kill_detection_time(&thread_program))
                    .collect::<Result<Vec<_>, _>>()
            });
            (program, thread)
        })
        .collect();
    println!(
        "lines of the part that all programs with foca share: {}",
        count_code_lines("foca_node/mod.rs")?
    );
    println!("| program | lines | seconds, shortest to longest |\n|---|---|---|");
    for (program, thread) in threads {
        let mut durations =
            thread.join().expect("the thread does not panic").with_context(|| program.clone())?;
        durations.sort_unstable_by_key(|duration| duration.unwrap_or(Duration::MAX));
        let seconds = durations.iter().map(|duration| {
            duration.map_or("never".into(), |duration| format!("{:.1}", duration.as_secs_f64()))
        });
        println!(
            "| {program} | {} | {} |",
            count_code_lines(&format!("{program}.rs"))?,
            seconds.collect::<Vec<_>>().join(", ")
        );
    }
    Ok(())
}
