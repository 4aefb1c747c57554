//! Starts and stops real Cassandra nodes on loopback, using `tests/cassandra.sh`.
//!
//! Nodes are identified by number, and node `K` has the address 127.0.0.K.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};

use tempfile::TempDir;

use crate::cql_client::CqlConnection;
use crate::{assert_eventually_eq, send_signal};

const MAX_NODES: u8 = 4;

/// The lock that a ring holds while it exists. The nodes use Cassandra's standard ports, so only one ring can
/// run at a time.
static PORTS_LOCK: Mutex<()> = Mutex::new(());

pub(crate) fn node_ip(node: u8) -> Ipv4Addr {
    Ipv4Addr::new(127, 0, 0, node)
}

/// A cluster of real Cassandra nodes in a temporary directory. The nodes are killed on drop.
pub(crate) struct CassandraRing {
    directory: TempDir,
    _ports_guard: MutexGuard<'static, ()>,
}

impl CassandraRing {
    /// Creates a ring without nodes, after waiting for any other test's ring to be dropped.
    pub(crate) fn new() -> Self {
        let ports_guard = PORTS_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        Self { directory: tempfile::tempdir().expect("a directory"), _ports_guard: ports_guard }
    }

    /// Starts a node, and waits until it serves clients.
    pub(crate) fn start_node(&self, node: u8) {
        self.run_script(&["start", &node.to_string()], "");
    }

    pub(crate) fn start_replacement_node(&self, node: u8, dead_node: u8) {
        self.run_script(
            &["start", &node.to_string()],
            &format!("-Dcassandra.replace_address_first_boot={}", node_ip(dead_node)),
        );
    }

    pub(crate) fn nodetool(&self, node: u8, args: &[&str]) -> String {
        self.run_script(&[&["tool", &node.to_string()], args].concat(), "")
    }

    pub(crate) fn connect_cql(&self, node: u8) -> CqlConnection {
        CqlConnection::open(SocketAddr::from((node_ip(node), 9042)))
    }

    pub(crate) fn signal_nodes(&self, nodes: &[u8], signal_nodes: &str) {
        for pid in nodes.iter().filter_map(|node| self.pid(*node)) {
            send_signal(pid, signal_nodes);
        }
    }

    /// Sends a signal to some nodes, and waits until they have exited.
    pub(crate) fn stop_nodes(&self, nodes: &[u8], signal: &str) {
        self.signal_nodes(nodes, signal);
        for node in nodes {
            let Some(pid) = self.pid(*node) else { continue };
            // A zombie has an empty command line.
            let is_running = || {
                fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|command_line| !command_line.is_empty())
            };
            assert_eventually_eq("the node exits", false, is_running);
            fs::remove_file(self.directory.path().join(format!("{node}/pid"))).expect("the file exists");
        }
    }

    pub(crate) fn read_log(&self, node: u8) -> String {
        fs::read_to_string(self.directory.path().join(format!("{node}/log"))).expect("the node has a log")
    }

    fn pid(&self, node: u8) -> Option<u32> {
        fs::read_to_string(self.directory.path().join(format!("{node}/pid"))).ok()?.trim().parse().ok()
    }

    fn run_script(&self, args: &[&str], java_options: &str) -> String {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cassandra.sh");
        let mut command = Command::new("bash");
        command.arg(script).arg(self.directory.path()).args(args).env("OPTIONS", java_options);
        let output = command.stderr(Stdio::inherit()).output().expect("bash runs");
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(output.status.success(), "{args:?}: {}: {stdout}", output.status);
        stdout
    }
}

impl Drop for CassandraRing {
    fn drop(&mut self) {
        self.stop_nodes(&Vec::from_iter(1..=MAX_NODES), "KILL");
    }
}
