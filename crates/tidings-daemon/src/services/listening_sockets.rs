//! Reads from `/proc` which TCP sockets listen on this machine, without connecting to them.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use tidings::internal::net::has_address;

/// The listening sockets of the agent's network namespace at one moment, with their inodes, sorted by port.
#[derive(Debug, Default)]
pub(super) struct ListeningSockets(Vec<(SocketAddr, u64)>);

impl ListeningSockets {
    /// Fails on systems without `/proc`.
    pub(super) fn read() -> io::Result<Self> {
        let mut listeners = read_listening_sockets("/proc/self/net/tcp")?;
        match read_listening_sockets("/proc/self/net/tcp6") {
            // The kernel has no IPv6.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            ipv6 => listeners.extend(ipv6?),
        }
        listeners.sort_by_key(|(bound, _)| bound.port());
        Ok(Self(listeners))
    }

    /// Iterates over the inodes of the sockets that accept connections at `address`, if this machine has it.
    pub(super) fn inodes_at(&self, address: SocketAddr) -> impl Iterator<Item = u64> {
        let start = self.0.partition_point(|(bound, _)| bound.port() < address.port());
        let on_port = self.0[start..].iter().take_while(move |(bound, _)| bound.port() == address.port());
        let wanted_ip = address.ip().to_canonical();
        // The wildcard of IPv6 usually accepts IPv4 too, but not the other way round.
        let accepts_ip =
            move |ip: IpAddr| ip == wanted_ip || ip.is_unspecified() && (ip.is_ipv6() || wanted_ip.is_ipv4());
        on_port.filter(move |(bound, _)| accepts_ip(bound.ip())).map(|(_, inode)| *inode)
    }

    pub(super) fn has_listener(&self, address: SocketAddr) -> bool {
        self.inodes_at(address).next().is_some()
    }

    /// Returns whether a socket listens at `address`, or `None` if the address is not this machine's.
    pub(super) fn observe(&self, address: SocketAddr) -> Option<bool> {
        has_address(address)?.then(|| self.has_listener(address))
    }

    /// Like [`observe`](Self::observe) on a new reading, which is skipped for another machine's address.
    pub(super) fn observe_now(address: SocketAddr) -> Option<bool> {
        has_address(address).filter(|is_local| *is_local)?;
        Some(Self::read().ok()?.has_listener(address))
    }
}

fn read_listening_sockets(table_path: &str) -> io::Result<Vec<(SocketAddr, u64)>> {
    let mut listeners = Vec::new();
    for line in BufReader::new(File::open(table_path)?).lines().skip(1) {
        // The kernel lists listening sockets first. Stop after them, because there can be very many
        // connections.
        let Some(listener) = parse_proc_net_line(&line?) else { break };
        listeners.push(listener);
    }
    Ok(listeners)
}

/// Parses a line of `/proc/net/tcp` or `/proc/net/tcp6` into the socket's local address and inode. Returns
/// `None` if the socket is not listening.
fn parse_proc_net_line(line: &str) -> Option<(SocketAddr, u64)> {
    let mut fields = line.split_ascii_whitespace().skip(1);
    let (address_hex, port_hex) = fields.next()?.split_once(':')?;
    let _ = fields.next()?;
    let state = fields.next()?;
    // `0A` is `TCP_LISTEN`.
    if state != "0A" {
        return None;
    }
    // The kernel prints each 32-bit word of the address as a hexadecimal number in native byte order.
    let bytes = (0..address_hex.len() / 8)
        .map(|word| {
            Some(u32::from_str_radix(address_hex.get(8 * word..8 * word + 8)?, 16).ok()?.to_ne_bytes())
        })
        .collect::<Option<Vec<_>>>()?
        .concat();
    let ip = match <[u8; 4]>::try_from(bytes.as_slice()) {
        Ok(bytes) => IpAddr::from(Ipv4Addr::from(bytes)),
        Err(_) => IpAddr::from(Ipv6Addr::from(<[u8; 16]>::try_from(bytes.as_slice()).ok()?)).to_canonical(),
    };
    let port = u16::from_str_radix(port_hex, 16).ok()?;
    let inode = fields.nth(5)?.parse().ok()?;
    Some((SocketAddr::new(ip, port), inode))
}
