//! The test network: one namespace per machine, each linked to a router that injects the network faults.
//!
//! The router is the test's own network namespace, which has no link to the outside.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use crate::results::run_history::Node;

pub(crate) const GOSSIP_PORT: u16 = 8434;

/// A simulated machine: a network namespace with one IP address. Each permanent node (host) has its own
/// machine. Short-lived nodes (pods) take turns on the remaining machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Machine(pub(crate) u8);

impl Machine {
    pub(crate) const COUNT: u8 = 17;

    pub(crate) fn from_host(host: Node) -> Self {
        Self(u8::try_from(host.0).expect("there are few hosts"))
    }

    pub(crate) fn address(self) -> Ipv4Addr {
        Ipv4Addr::new(10, 0, self.0, 2)
    }

    /// Moves the calling thread into this machine's network namespace. Sockets, threads and processes that
    /// the thread creates afterwards inherit the namespace.
    #[cfg(target_os = "linux")]
    pub(crate) fn enter_namespace(self) -> Result<()> {
        use std::os::fd::AsFd as _;

        use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

        let namespace = fs::File::open(format!("/run/netns/m{}", self.0))?;
        Ok(move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?)
    }

    #[cfg(not(target_os = "linux"))]
    pub(crate) fn enter_namespace(self) -> Result<()> {
        anyhow::bail!("machine {} needs a network namespace, which only Linux has", self.0)
    }

    /// Runs `action` in this machine's network namespace, while the calling thread stays in its own.
    pub(crate) fn run_inside<T: Send>(self, action: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        std::thread::scope(|scope| {
            let thread = scope.spawn(|| self.enter_namespace().and_then(|()| action()));
            thread.join().expect("a panic ends the process")
        })
    }

    /// Returns the bytes that the machine's link has carried in both directions, including packet headers.
    pub(crate) fn traffic_bytes(self) -> Result<u64> {
        let devices = self.run_inside(|| Ok(fs::read_to_string("/proc/thread-self/net/dev")?))?;
        let (_, counters) = devices.split_once("eth0:").context("the machine has no link")?;
        // Each direction has eight counters, of which the first counts bytes.
        counters.split_whitespace().step_by(8).take(2).map(|bytes| Ok(bytes.parse::<u64>()?)).sum()
    }

    /// Resets the TCP connections between this machine's agent and other nodes, and returns their number. The
    /// number is always zero on a kernel without `CONFIG_INET_DIAG_DESTROY`.
    pub(crate) fn reset_gossip_connections(self) -> Result<usize> {
        let reset_sockets = read_shell_output(&format!(
            "ip netns exec m{} ss --kill --tcp --numeric --no-header state established \
             '( sport = :{GOSSIP_PORT} or dport = :{GOSSIP_PORT} )'",
            self.0
        ))?;
        Ok(reset_sockets.lines().count())
    }

    /// Limits the machine's bandwidth in both directions to `kbit_per_sec`, or removes the limit for `None`.
    pub(crate) fn limit_bandwidth(self, kbit_per_sec: Option<u32>) -> Result<()> {
        let (action, qdisc) = match kbit_per_sec {
            Some(kbit_per_sec) => ("add", link_qdisc(kbit_per_sec)),
            None => ("del", String::new()),
        };
        let index = self.0;
        run_shell(&format!(
            "tc qdisc {action} dev port{index} root {qdisc}; tc -n m{index} qdisc {action} dev eth0 root {qdisc}"
        ))
    }

    /// Limits only what the machine sends. The machine must have no other limit.
    pub(crate) fn limit_uplink(self, kbit_per_sec: u32) -> Result<()> {
        run_shell(&format!("tc -n m{} qdisc add dev eth0 root {}", self.0, link_qdisc(kbit_per_sec)))
    }

    /// Limits only the path from `source` to this machine, or removes the limit for `None`. The machine must
    /// have no other limit.
    pub(crate) fn limit_bandwidth_from(self, source: Self, kbit_per_sec: Option<u32>) -> Result<()> {
        let device = format!("dev port{}", self.0);
        let Some(kbit_per_sec) = kbit_per_sec else {
            return run_shell(&format!("tc qdisc del {device} root"));
        };
        // HTB only classifies. Packets that match no filter bypass its classes.
        run_shell(&format!(
            "tc qdisc add {device} root handle 1: htb
             tc class add {device} parent 1: classid 1:1 htb rate 1gbit quantum 1514
             tc qdisc add {device} parent 1:1 tbf rate {kbit_per_sec}kbit burst 2k limit 16k
             tc filter add {device} parent 1: protocol ip u32 match ip src {} flowid 1:1",
            source.address()
        ))
    }
}

fn link_qdisc(kbit_per_sec: u32) -> String {
    format!("tbf rate {kbit_per_sec}kbit burst 16k latency 200ms")
}

/// Creates the network namespace of every machine, and links it to the router. The caller must be in private
/// network and mount namespaces.
pub(crate) fn create_namespaces(machine_count: u8) -> Result<()> {
    run_shell("mkdir -p /run/netns; mount -t tmpfs tmpfs /run/netns")?;
    // faketime names its shared memory after a process ID, which other runs have too.
    run_shell("mount -t tmpfs tmpfs /dev/shm")?;
    fs::write("/proc/sys/net/ipv4/ip_forward", "1")?;
    for index in 0..machine_count {
        run_shell(&format!(
            "ip netns add m{index}
             ip link add port{index} type veth peer name eth0 netns m{index}
             ip addr add 10.0.{index}.1/24 dev port{index}
             ip link set port{index} up
             ip -n m{index} addr add 10.0.{index}.2/24 dev eth0
             ip -n m{index} link set lo up
             ip -n m{index} link set eth0 up
             ip -n m{index} route add default via 10.0.{index}.1"
        ))?;
    }
    Ok(())
}

/// Shows the file `replacement` at the path `target`, only to the processes of the test. The caller must be in
/// a private mount namespace.
pub(crate) fn shadow_file(target: &str, replacement: &Path) -> Result<()> {
    let status = Command::new("mount").arg("--bind").arg(replacement).arg(target).status()?;
    ensure!(status.success(), "could not mount {} on {target}", replacement.display());
    Ok(())
}

/// Makes the router drop packets that match any of the nftables `expressions` while `action` runs.
///
/// `filter_id` names the nftables table, so it must differ from that of every other active filter.
pub(crate) fn with_packets_dropped<T>(
    filter_id: u64,
    expressions: &[String],
    action: impl FnOnce() -> T,
) -> Result<T> {
    let rules: String = expressions.iter().map(|expression| format!("{expression} drop; ")).collect();
    with_router_rules(filter_id, &rules, action)
}

/// Makes the router refuse new TCP connections to and from `machine` while `action` runs. `filter_id` must
/// differ from that of every other active filter.
pub(crate) fn with_tcp_rejected(
    filter_id: u64,
    machine: Machine,
    action: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let address = machine.address();
    let rules =
        ["saddr", "daddr"].map(|field| format!("ip {field} {address} tcp flags syn reject with tcp reset; "));
    with_router_rules(filter_id, &rules.concat(), action)?
}

/// Makes the router refuse all new TCP connections for the rest of the test.
pub(crate) fn refuse_all_tcp() -> Result<()> {
    add_router_table("no_tcp", "tcp flags syn reject with tcp reset; ")
}

fn add_router_table(name: &str, rules: &str) -> Result<()> {
    run_shell(&format!(
        "nft 'table ip {name} {{ chain c {{ type filter hook forward priority 0; {rules}}}; }}'"
    ))
}

fn with_router_rules<T>(filter_id: u64, rules: &str, action: impl FnOnce() -> T) -> Result<T> {
    add_router_table(&format!("f{filter_id}"), rules)?;
    let result = action();
    run_shell(&format!("nft delete table ip f{filter_id}"))?;
    Ok(result)
}

pub(crate) fn run_shell(script: &str) -> Result<()> {
    read_shell_output(script).map(drop)
}

fn read_shell_output(script: &str) -> Result<String> {
    let output = Command::new("sh").args(["-ec", script]).output().context("could not run sh")?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`{script}` failed (are iproute2 and nftables installed?): {stderr}");
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
