//! Address and socket helpers that behave the same whatever the kernel's settings, such as `bindv6only` and
//! `ip_nonlocal_bind`.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};

use socket2::{Domain, SockRef, Socket, Type};
use tidings_core::AddressFamily;

/// The port that nodes listen on by default, and the port of seeds that are given without one.
pub(crate) const DEFAULT_PORT: u16 = 8434;

/// The maximum number of TCP connections that may wait to be accepted.
const TCP_LISTEN_BACKLOG: i32 = 1_024;

/// Binds a non-blocking UDP socket. A socket on `[::]` also handles IPv4.
///
/// # Errors
/// Fails if the operating system cannot create the socket or bind the address.
pub fn bind_udp(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = dual_stack_socket(address, Type::DGRAM)?;
    socket.bind(&address.into())?;
    Ok(socket.into())
}

/// Binds a non-blocking UDP socket to `address`, whose port `wildcard` has bound on all addresses.
pub(crate) fn bind_udp_beside(wildcard: &SockRef<'_>, address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = dual_stack_socket(address, Type::DGRAM)?;
    // Both sockets must allow this, but only for the moment, so that no other process can share the port.
    let set_reusable = |is_on| wildcard.set_reuse_address(is_on).and(socket.set_reuse_address(is_on));
    let bound = set_reusable(true).and_then(|()| socket.bind(&address.into()));
    set_reusable(false).and(bound)?;
    Ok(socket.into())
}

/// Binds a non-blocking TCP listener. A listener on `[::]` also accepts IPv4.
///
/// # Errors
/// Fails if the operating system cannot create the socket or bind the address.
pub fn bind_tcp(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = dual_stack_socket(address, Type::STREAM)?;
    // As std and tokio do, so that connections in TIME_WAIT don't block a restart. On Windows, it would allow
    // hijacking.
    #[cfg(not(windows))]
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    socket.listen(TCP_LISTEN_BACKLOG)?;
    Ok(socket.into())
}

fn dual_stack_socket(address: SocketAddr, socket_type: Type) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), socket_type, None)?;
    socket.set_nonblocking(true)?;
    // `IPV6_V6ONLY` is on by default on the BSDs, and on Linux with `net.ipv6.bindv6only`. OpenBSD refuses to
    // clear it, in which case an IPv6-only socket is better than none.
    if address.is_ipv6()
        && let Err(error) = socket.set_only_v6(false)
    {
        tracing::debug!(%address, %error, "cannot enable IPv4 on this IPv6 socket");
    }
    Ok(socket)
}

/// Returns the address from which this machine would send to `destination`, or `None` without a route. Sends
/// nothing.
#[must_use]
pub fn source_address(destination: SocketAddr) -> Option<IpAddr> {
    let wildcard_ip: IpAddr =
        if destination.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((wildcard_ip, 0)).ok()?;
    socket.connect(destination).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Formats `address` as a shell argument for `--listen` or `--seed`. The default port and port 0 are left
/// out.
#[must_use]
pub fn address_argument(address: SocketAddr) -> String {
    let port = match address.port() {
        0 | DEFAULT_PORT => String::new(),
        port => format!(":{port}"),
    };
    match address.ip() {
        IpAddr::V4(ip) => format!("{ip}{port}"),
        // A shell takes unquoted brackets for a glob.
        IpAddr::V6(ip) => format!("'[{ip}]{port}'"),
    }
}

/// Returns whether this machine has the IP of `address`, or `None` if the check fails, for example because
/// the process has run out of file descriptors.
#[must_use]
pub fn has_address(mut address: SocketAddr) -> Option<bool> {
    address.set_ip(address.ip().to_canonical());
    address.set_port(0);
    let socket = match UdpSocket::bind(address) {
        Ok(socket) => socket,
        Err(error) => return (error.kind() == io::ErrorKind::AddrNotAvailable).then_some(false),
    };
    // With `ip_nonlocal_bind`, Linux binds any address, and only its routes show which ones it has.
    if !cfg!(target_os = "linux") || address.ip().is_unspecified() || is_routed_locally(&socket)? {
        return Some(true);
    }
    let family = if address.is_ipv4() { "ipv4" } else { "ipv6" };
    match std::fs::read_to_string(format!("/proc/sys/net/{family}/ip_nonlocal_bind")) {
        Ok(setting) => Some(setting.trim() == "0"),
        Err(error) => {
            matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied).then_some(true)
        }
    }
}

/// Returns whether this machine has the address `ip`, or `None` if the check fails, for example because the
/// process has run out of file descriptors.
#[must_use]
pub fn is_local_ip(ip: IpAddr) -> Option<bool> {
    if ip.is_loopback() || ip.is_unspecified() {
        return Some(true);
    }
    has_address((ip, 0).into())
}

/// Returns whether Linux routes the address of `socket` to this machine, or `None` if the check fails. The
/// check connects a UDP socket, which looks up a route but sends nothing.
fn is_routed_locally(socket: &UdpSocket) -> Option<bool> {
    let address = socket.local_addr().ok()?;
    if address.is_ipv4() {
        // IPv4 has no route from a source address that the machine lacks.
        return Some(socket.connect(address).is_ok());
    }
    // IPv6 does have such routes. However, it picks the destination as the source address if the destination
    // is local (RFC 6724, section 5, rule 1).
    let wildcard_socket = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).ok()?;
    Some(wildcard_socket.connect(address).is_ok() && wildcard_socket.local_addr().ok()?.ip() == address.ip())
}

/// Parses an IP address with an optional port, using `default_port` if the port is missing. An IPv6 address
/// must be in brackets, and an IPv4 address may be. Returns `None` for any other text, such as a hostname.
///
/// ```
/// assert_eq!(tidings::config::parse_address("[10.0.0.7]:99", 8434), Some(([10, 0, 0, 7], 99).into()));
/// assert_eq!(tidings::config::parse_address("[::1]", 8434), "[::1]:8434".parse().ok());
/// ```
#[must_use]
pub fn parse_address(text: &str, default_port: u16) -> Option<SocketAddr> {
    if let Ok(address) = text.parse::<SocketAddr>() {
        return Some(address);
    }
    // Only IPv4 may omit the brackets, because in an IPv6 address the last group could be mistaken for a
    // port.
    if let Ok(ip) = text.parse::<Ipv4Addr>() {
        return Some((ip, default_port).into());
    }
    let (ip, after_bracket) = text.strip_prefix('[')?.split_once(']')?;
    let port = if after_bracket.is_empty() {
        default_port
    } else {
        after_bracket.strip_prefix(':')?.parse().ok()?
    };
    Some((ip.parse::<IpAddr>().ok()?, port).into())
}

fn with_canonical_ip(address: SocketAddr) -> SocketAddr {
    let ip = address.ip().to_canonical();
    // A real IPv6 address is returned as it is, which preserves its scope ID.
    if ip.is_ipv4() { SocketAddr::new(ip, address.port()) } else { address }
}

/// Converts an IPv4-mapped IPv6 address, as a dual-stack socket reports it, to plain IPv4. Other addresses
/// are unchanged.
pub(crate) fn canonical_address(address: SocketAddr) -> SocketAddr {
    if address.is_ipv4() { address } else { with_canonical_ip(address) }
}

/// Converts the destination `to` into the form that this node's socket needs. A dual-stack socket needs IPv4
/// addresses as IPv4-mapped IPv6 addresses.
pub(crate) fn map_to_socket_family(to: SocketAddr, family: AddressFamily) -> SocketAddr {
    match to {
        SocketAddr::V4(ipv4_address) if family == AddressFamily::All => {
            (ipv4_address.ip().to_ipv6_mapped(), ipv4_address.port()).into()
        }
        SocketAddr::V4(_) | SocketAddr::V6(_) => to,
    }
}

/// Returns the IP versions that a socket bound to `bind_address` can send to.
pub(crate) fn socket_address_family(bind_address: SocketAddr) -> AddressFamily {
    match bind_address {
        SocketAddr::V4(_) => AddressFamily::V4,
        SocketAddr::V6(ipv6_address) if ipv6_address.ip().is_unspecified() => AddressFamily::All,
        SocketAddr::V6(_) => AddressFamily::V6,
    }
}

/// Fails if this process could not listen on `address` even if the port were free. Returns the address that it would get.
pub fn try_address(address: SocketAddr) -> io::Result<SocketAddr> {
    match UdpSocket::bind(address) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => Ok(address),
        result => result?.local_addr(),
    }
}
