//! Finds out that a drained instance has ended and is back, also if that took too little time for its check to fail.
//!
//! A program that starts again listens on new sockets. So the sockets that listen at the instance's port are noted when it
//! is drained. If none of them does so any more, and another one does, the instance is back. If none listened, the process had
//! already ended, and any socket is a new one.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use serde::{Deserialize, Serialize};
use tidings::net::has_address;

/// What was there when an instance was drained.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct DrainState {
    /// The system that ran. Another one has started all instances again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    boot: Option<String>,
    /// The sockets at the instance's port, by their numbers. There are none if it runs on another machine, or if the system does not
    /// tell.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    sockets: BTreeSet<u64>,
    /// Whether `sockets` is empty because nothing listened, rather than because the agent could not look.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    nothing_listened: bool,
    /// Whether its check has shown that the process is gone. The next check that passes then ends the drain.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_ended: bool,
}

impl DrainState {
    /// What is there now, for an instance at `place`. `is_down` says that its check is already failing.
    pub(super) fn capture(place: SocketAddr, is_down: bool) -> Self {
        let is_here = has_address(place) == Some(true);
        let seen = if is_here { listening_socket_inodes(place).ok() } else { None };
        let nothing_listened = seen.as_ref().is_some_and(BTreeSet::is_empty);
        let sockets = seen.unwrap_or_default();
        // A process that still listens may recover before it is stopped.
        let has_ended = is_down && sockets.is_empty();
        Self { boot: read_boot_id(), sockets, nothing_listened, has_ended }
    }

    /// Whether the system has started again since then.
    pub(super) fn is_from_earlier_boot(&self) -> bool {
        self.boot.is_some() && self.boot != read_boot_id()
    }

    /// Whether another process than then listens at `place`.
    pub(super) fn has_restarted(&self, place: SocketAddr) -> bool {
        let can_tell = self.nothing_listened || !self.sockets.is_empty();
        can_tell
            && listening_socket_inodes(place)
                .is_ok_and(|now| !now.is_empty() && now.is_disjoint(&self.sockets))
    }
}

fn read_boot_id() -> Option<String> {
    Some(fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?.trim().to_owned())
}

/// The sockets of this machine that accept connections at `place`. This fails on systems without `/proc`.
fn listening_socket_inodes(place: SocketAddr) -> io::Result<BTreeSet<u64>> {
    let mut all = read_listening_sockets("/proc/self/net/tcp")?;
    match read_listening_sockets("/proc/self/net/tcp6") {
        // The kernel has no IPv6.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        ipv6 => all.extend(ipv6?),
    }
    let accepts = |ip: IpAddr| ip.is_unspecified() || ip == place.ip().to_canonical();
    let those = all.into_iter().filter(|(at, _)| at.port() == place.port() && accepts(at.ip()));
    Ok(those.map(|(_, socket)| socket).collect())
}

fn read_listening_sockets(table: &str) -> io::Result<Vec<(SocketAddr, u64)>> {
    let mut all = Vec::new();
    for line in BufReader::new(File::open(table)?).lines().skip(1) {
        // Those that listen come first, and connections can be many.
        let Some(listener) = parse_proc_net_line(&line?) else { break };
        all.push(listener);
    }
    Ok(all)
}

/// The address and the number of a socket, in a line of the system's table. `None` if it does not listen.
fn parse_proc_net_line(line: &str) -> Option<(SocketAddr, u64)> {
    let mut words = line.split_ascii_whitespace().skip(1);
    let (address, port) = words.next()?.split_once(':')?;
    let _ = words.next()?;
    let state = words.next()?;
    if state != "0A" {
        return None;
    }
    // Each word of an address is written as a number of this machine.
    let bytes = (0..address.len() / 8)
        .map(|word| Some(u32::from_str_radix(address.get(8 * word..8 * word + 8)?, 16).ok()?.to_ne_bytes()))
        .collect::<Option<Vec<_>>>()?
        .concat();
    let ip = match <[u8; 4]>::try_from(bytes.as_slice()) {
        Ok(bytes) => IpAddr::from(Ipv4Addr::from(bytes)),
        Err(_) => IpAddr::from(Ipv6Addr::from(<[u8; 16]>::try_from(bytes.as_slice()).ok()?)).to_canonical(),
    };
    Some((SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?), words.nth(5)?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn an_instance_is_back_once_another_socket_listens() {
        for any in ["127.0.0.1:0", "0.0.0.0:0", "[::1]:0", "[::]:0"] {
            // Some machines have no IPv6.
            let Ok(first) = TcpListener::bind(any) else { continue };
            let place = first.local_addr().expect("an address");
            let asked = match place {
                SocketAddr::V4(_) => SocketAddr::new(Ipv4Addr::LOCALHOST.into(), place.port()),
                SocketAddr::V6(_) => SocketAddr::new(Ipv6Addr::LOCALHOST.into(), place.port()),
            };
            let drained = DrainState::capture(asked, true);
            assert!(!drained.has_ended, "it fails its check, but it still listens");
            assert_eq!(drained.sockets.len(), 1, "{any}");
            assert!(!drained.has_restarted(asked) && !drained.is_from_earlier_boot());
            drop(first);
            assert!(!drained.has_restarted(asked), "nothing listens");
            let crashed = DrainState::capture(asked, false);
            assert!(!crashed.has_restarted(asked));
            let again = TcpListener::bind(place).expect("the port is free again");
            assert!(drained.has_restarted(asked) && crashed.has_restarted(asked), "{any}");
            drop(again);
        }
    }

    #[test]
    fn nothing_is_concluded_of_other_machines() {
        let own = TcpListener::bind("0.0.0.0:0").expect("a free port");
        let port = own.local_addr().expect("an address").port();
        let elsewhere = SocketAddr::from(([192, 0, 2, 1], port));
        assert_eq!(DrainState::capture(elsewhere, false).sockets, BTreeSet::new());
        assert!(!DrainState::capture(elsewhere, false).has_restarted(elsewhere));
        let rebooted = DrainState { boot: Some("another".to_owned()), ..DrainState::default() };
        assert!(rebooted.is_from_earlier_boot() && !DrainState::default().is_from_earlier_boot());
    }
}
