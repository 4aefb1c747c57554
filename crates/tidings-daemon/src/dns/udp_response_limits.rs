//! Limits the size of a DNS response over UDP according to the client's network.
//!
//! The source address of a UDP query can be forged, so large responses could be used to flood a third party
//! (DNS amplification). Only clients on this machine or in one of its private subnets get large responses.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use if_addrs::{IfAddr, Interface};

/// The maximum response size for a client on this machine.
const MAX_SAME_HOST_RESPONSE_BYTES: u16 = 65_000;
/// The maximum UDP response size for a client that shares a private subnet with this machine. This is the
/// largest DNS response that HAProxy accepts.
const MAX_LAN_RESPONSE_BYTES: u16 = 8_192;
/// The maximum response size for all other clients. Nearly all networks carry datagrams of this size without
/// fragmenting them.
pub(super) const MAX_REMOTE_RESPONSE_BYTES: u16 = 1_232;

/// How long the list of this machine's network interfaces is cached.
const INTERFACE_CACHE_TTL: Duration = Duration::from_secs(1);

/// A cached list of this machine's network interfaces, used to tell how close a client is.
#[derive(Default)]
pub(super) struct LocalNetworks {
    interfaces: Vec<Interface>,
    refreshed_at: Option<Instant>,
}

impl LocalNetworks {
    /// Returns the maximum UDP response size for the client at `ip`.
    pub(super) fn max_response_bytes(&mut self, ip: IpAddr) -> u16 {
        let ip = ip.to_canonical();
        if ip.is_loopback() {
            return MAX_SAME_HOST_RESPONSE_BYTES;
        }
        if self.refreshed_at.is_none_or(|refreshed_at| refreshed_at.elapsed() > INTERFACE_CACHE_TTL) {
            // If the interfaces cannot be read, every client but loopback counts as remote.
            self.interfaces = if_addrs::get_if_addrs().unwrap_or_default();
            self.refreshed_at = Some(Instant::now());
        }
        max_response_bytes_for_interfaces(&self.interfaces, ip)
    }
}

fn max_response_bytes_for_interfaces(interfaces: &[Interface], ip: IpAddr) -> u16 {
    if interfaces.iter().any(|interface| interface.ip() == ip) {
        MAX_SAME_HOST_RESPONSE_BYTES
    } else if interfaces.iter().any(|interface| is_in_private_subnet(&interface.addr, ip)) {
        MAX_LAN_RESPONSE_BYTES
    } else {
        MAX_REMOTE_RESPONSE_BYTES
    }
}

/// Returns whether `ip` is a private IPv4 address in the subnet of `interface`. IPv6 never qualifies, because
/// large IPv6 datagrams are not fragmented.
fn is_in_private_subnet(interface: &IfAddr, ip: IpAddr) -> bool {
    let (IfAddr::V4(subnet), IpAddr::V4(ip)) = (interface, ip) else { return false };
    ip.is_private() && subnet.prefixlen > 0 && subnet.ip & subnet.netmask == ip & subnet.netmask
}

#[cfg(test)]
mod tests {
    use if_addrs::{IfOperStatus, Ifv4Addr, Ifv6Addr};

    use super::*;

    fn interface(addr: IfAddr) -> Interface {
        let name = "eth0".to_owned();
        Interface { name, addr, index: None, oper_status: IfOperStatus::Up, is_p2p: false, mac_addr: None }
    }

    fn ipv4_interface(ip: [u8; 4]) -> Interface {
        let netmask = [255, 255, 255, 0].into();
        interface(IfAddr::V4(Ifv4Addr { ip: ip.into(), netmask, prefixlen: 24, broadcast: None }))
    }

    #[test]
    fn allows_large_responses_only_for_local_and_lan_clients() {
        let ip = "fd09::1".parse().expect("an address");
        let netmask = "ffff:ffff:ffff:ffff::".parse().expect("a mask");
        let ipv6_interface = interface(IfAddr::V6(Ifv6Addr { ip, netmask, prefixlen: 64, broadcast: None }));
        let interfaces = [ipv4_interface([10, 0, 0, 7]), ipv4_interface([203, 0, 113, 7]), ipv6_interface];
        for (client, expected_max_bytes) in [
            ("10.0.0.7", MAX_SAME_HOST_RESPONSE_BYTES),
            ("203.0.113.7", MAX_SAME_HOST_RESPONSE_BYTES),
            ("fd09::1", MAX_SAME_HOST_RESPONSE_BYTES),
            ("10.0.0.8", MAX_LAN_RESPONSE_BYTES),
            ("10.0.1.8", MAX_REMOTE_RESPONSE_BYTES),
            // Other hosts in a public subnet are not trusted.
            ("203.0.113.8", MAX_REMOTE_RESPONSE_BYTES),
            ("fd09::2", MAX_REMOTE_RESPONSE_BYTES),
        ] {
            assert_eq!(
                max_response_bytes_for_interfaces(&interfaces, client.parse().expect("an address")),
                expected_max_bytes,
                "{client}"
            );
        }
        for client in ["127.0.0.2", "::1", "::ffff:127.0.0.1"] {
            let client = client.parse().expect("an address");
            assert_eq!(
                LocalNetworks::default().max_response_bytes(client),
                MAX_SAME_HOST_RESPONSE_BYTES,
                "{client}"
            );
        }
    }
}
