//! Socket helpers that behave the same whatever the kernel's settings, such as `bindv6only` and
//! `ip_nonlocal_bind`.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};

use socket2::{Domain, SockRef, Socket, Type};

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
    crate::seeds::source_ip_for(destination)
}

/// Formats `address` as a shell argument for `--listen` or `--seed`. The default port and port 0 are left
/// out.
#[must_use]
pub fn address_argument(address: SocketAddr) -> String {
    let port = match address.port() {
        0 | crate::seeds::DEFAULT_PORT => String::new(),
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
    let wildcard_socket = UdpSocket::bind((std::net::Ipv6Addr::UNSPECIFIED, 0)).ok()?;
    Some(wildcard_socket.connect(address).is_ok() && wildcard_socket.local_addr().ok()?.ip() == address.ip())
}
