//! Finds out that a drained instance has ended and is back, also if that took too little time for its check to fail.
//!
//! A program that starts again listens on new sockets. So the sockets that listen at the instance's port are noted when it
//! is drained. If none of them does so any more, and another one does, the instance is back.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use serde::{Deserialize, Serialize};

use crate::machine::has_address;

/// What was there when an instance was drained.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Drained {
    /// The system that ran. Another one has started all instances again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    boot: Option<String>,
    /// The sockets at the instance's port, by their numbers. There are none if it runs on another machine, or if the system does not
    /// tell.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    sockets: BTreeSet<u64>,
}

impl Drained {
    /// What is there now, for an instance at `place`.
    pub(super) fn now(place: SocketAddr) -> Self {
        let is_here = has_address(place) == Some(true);
        Self { boot: boot(), sockets: if is_here { listening(place) } else { BTreeSet::new() } }
    }

    /// Whether the system has started again since then.
    pub(super) fn is_of_another_boot(&self) -> bool {
        self.boot.is_some() && self.boot != boot()
    }

    /// Whether another process than then listens at `place`.
    pub(super) fn is_back(&self, place: SocketAddr) -> bool {
        if self.sockets.is_empty() {
            return false;
        }
        let now = listening(place);
        !now.is_empty() && now.is_disjoint(&self.sockets)
    }
}

fn boot() -> Option<String> {
    Some(fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?.trim().to_owned())
}

/// The sockets of this machine that accept connections at `place`.
fn listening(place: SocketAddr) -> BTreeSet<u64> {
    let of = |table: &str| {
        // On other systems, there is no such file.
        let lines = File::open(table).map(|file| BufReader::new(file).lines()).into_iter().flatten();
        // Those that listen come first, and connections can be many.
        let lines = lines.map_while(Result::ok).skip(1);
        lines.map_while(|line| read(&line)).collect::<Vec<_>>()
    };
    let all = ["/proc/self/net/tcp", "/proc/self/net/tcp6"].map(of).into_iter().flatten();
    let accepts = |ip: IpAddr| ip.is_unspecified() || ip == place.ip().to_canonical();
    let those = all.filter(|(at, _)| at.port() == place.port() && accepts(at.ip()));
    those.map(|(_, socket)| socket).collect()
}

/// The address and the number of a socket, in a line of the system's table. `None` if it does not listen.
fn read(line: &str) -> Option<(SocketAddr, u64)> {
    let mut words = line.split_ascii_whitespace().skip(1);
    let (address, port) = words.next()?.split_once(':')?;
    let (_, state) = (words.next()?, words.next()?);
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
            let drained = Drained::now(asked);
            assert_eq!(drained.sockets.len(), 1, "{any}");
            assert!(!drained.is_back(asked) && !drained.is_of_another_boot());
            drop(first);
            assert!(!drained.is_back(asked), "nothing listens");
            let again = TcpListener::bind(place).expect("the port is free again");
            assert!(drained.is_back(asked), "{any}");
            drop(again);
        }
    }

    #[test]
    fn nothing_is_concluded_of_other_machines() {
        let own = TcpListener::bind("0.0.0.0:0").expect("a free port");
        let port = own.local_addr().expect("an address").port();
        let elsewhere = SocketAddr::from(([192, 0, 2, 1], port));
        assert_eq!(Drained::now(elsewhere).sockets, BTreeSet::new());
        let rebooted = Drained { boot: Some("another".to_owned()), ..Drained::default() };
        assert!(rebooted.is_of_another_boot() && !Drained::default().is_of_another_boot());
    }
}
