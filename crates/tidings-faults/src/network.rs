//! The test network: one namespace per machine, each linked to a router that injects the network faults.
//!
//! The router is the test's own network namespace, which has no link to the outside.

use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::os::fd::AsFd as _;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::history::Node;

/// A network namespace with one address. Hosts have their own machine, and pods take turns on the others.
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

    /// Moves the calling thread to this machine. Sockets, threads and processes that it creates afterwards are there too.
    pub(crate) fn enter_namespace(self) -> Result<()> {
        let namespace = File::open(format!("/run/netns/m{}", self.0))?;
        Ok(move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?)
    }

    /// Limits the machine's bandwidth in both directions, or removes the limit.
    pub(crate) fn limit_bandwidth(self, kbit: Option<u32>) -> Result<()> {
        let (verb, queue) = match kbit {
            Some(kbit) => ("add", format!("tbf rate {kbit}kbit burst 16k latency 200ms")),
            None => ("del", String::new()),
        };
        let n = self.0;
        run_shell(&format!(
            "tc qdisc {verb} dev port{n} root {queue}; tc -n m{n} qdisc {verb} dev eth0 root {queue}"
        ))
    }
}

/// Creates all machines. Must run in private network and mount namespaces.
pub(crate) fn create_namespaces() -> Result<()> {
    run_shell("mkdir -p /run/netns; mount -t tmpfs tmpfs /run/netns")?;
    fs::write("/proc/sys/net/ipv4/ip_forward", "1")?;
    for n in 0..Machine::COUNT {
        run_shell(&format!(
            "ip netns add m{n}
             ip link add port{n} type veth peer name eth0 netns m{n}
             ip addr add 10.0.{n}.1/24 dev port{n}
             ip link set port{n} up
             ip -n m{n} addr add 10.0.{n}.2/24 dev eth0
             ip -n m{n} link set lo up
             ip -n m{n} link set eth0 up
             ip -n m{n} route add default via 10.0.{n}.1"
        ))?;
    }
    Ok(())
}

/// Makes the router drop packets that match any of the nftables `expressions` while `action` runs.
///
/// `id` must differ from that of every other active filter.
pub(crate) fn with_packets_dropped(id: u64, expressions: &[String], action: impl FnOnce()) -> Result<()> {
    let rules: String = expressions.iter().map(|expression| format!("{expression} drop; ")).collect();
    run_shell(&format!(
        "nft 'table ip f{id} {{ chain c {{ type filter hook forward priority 0; {rules}}}; }}'"
    ))?;
    action();
    run_shell(&format!("nft delete table ip f{id}"))
}

fn run_shell(script: &str) -> Result<()> {
    let output = Command::new("sh").args(["-ec", script]).output().context("could not run sh")?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`{script}` failed (are iproute2 and nftables installed?): {errors}");
    Ok(())
}
