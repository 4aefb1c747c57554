//! How long an answer over UDP may be, by where its client is. Anybody can ask in the name of another machine,
//! which then gets the answer. So only clients that are near get long ones.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use if_addrs::{IfAddr, Interface};

/// The most bytes for a client on this machine.
const MAX_SAME_HOST_RESPONSE_BYTES: u16 = 65_000;
/// The most bytes for a client in a private network of this machine. HAProxy accepts no more.
const MAX_LAN_RESPONSE_BYTES: u16 = 8_192;
/// The most bytes for all others. Nearly all networks pass datagrams of this size without fragmenting them.
pub(super) const MAX_REMOTE_RESPONSE_BYTES: u16 = 1_232;

/// For how long the addresses of this machine are taken for the present ones.
const INTERFACE_CACHE_TTL: Duration = Duration::from_secs(1);

/// The networks of this machine.
#[derive(Default)]
pub(super) struct LocalNetworks {
    interfaces: Vec<Interface>,
    refreshed_at: Option<Instant>,
}

impl LocalNetworks {
    /// The most bytes for the client at `ip`.
    pub(super) fn max_response_bytes(&mut self, ip: IpAddr) -> u16 {
        let ip = ip.to_canonical();
        if ip.is_loopback() {
            return MAX_SAME_HOST_RESPONSE_BYTES;
        }
        if self.refreshed_at.is_none_or(|read| read.elapsed() > INTERFACE_CACHE_TTL) {
            // If they can't be read, no client is near.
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

/// Whether `ip` is in the private network of an interface. Over IPv6, long datagrams are not fragmented.
fn is_in_private_subnet(interface: &IfAddr, ip: IpAddr) -> bool {
    let (IfAddr::V4(own), IpAddr::V4(ip)) = (interface, ip) else { return false };
    ip.is_private() && own.prefixlen > 0 && own.ip & own.netmask == ip & own.netmask
}

#[cfg(test)]
mod tests {
    use if_addrs::{IfOperStatus, Ifv4Addr, Ifv6Addr};

    use super::*;

    fn interface(addr: IfAddr) -> Interface {
        let name = "eth0".to_owned();
        Interface { name, addr, index: None, oper_status: IfOperStatus::Up, is_p2p: false, mac_addr: None }
    }

    fn v4(ip: [u8; 4]) -> Interface {
        let netmask = [255, 255, 255, 0].into();
        interface(IfAddr::V4(Ifv4Addr { ip: ip.into(), netmask, prefixlen: 24, broadcast: None }))
    }

    #[test]
    fn only_clients_that_are_near_get_long_answers() {
        let ip = "fd09::1".parse().expect("an address");
        let netmask = "ffff:ffff:ffff:ffff::".parse().expect("a mask");
        let v6 = interface(IfAddr::V6(Ifv6Addr { ip, netmask, prefixlen: 64, broadcast: None }));
        let all = [v4([10, 0, 0, 7]), v4([203, 0, 113, 7]), v6];
        for (client, longest) in [
            ("10.0.0.7", MAX_SAME_HOST_RESPONSE_BYTES),
            ("203.0.113.7", MAX_SAME_HOST_RESPONSE_BYTES),
            ("fd09::1", MAX_SAME_HOST_RESPONSE_BYTES),
            ("10.0.0.8", MAX_LAN_RESPONSE_BYTES),
            ("10.0.1.8", MAX_REMOTE_RESPONSE_BYTES),
            // Its neighbours are strangers.
            ("203.0.113.8", MAX_REMOTE_RESPONSE_BYTES),
            ("fd09::2", MAX_REMOTE_RESPONSE_BYTES),
        ] {
            assert_eq!(
                max_response_bytes_for_interfaces(&all, client.parse().expect("an address")),
                longest,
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
