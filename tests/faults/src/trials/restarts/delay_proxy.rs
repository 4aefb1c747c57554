//! A proxy in the router's namespace that delays all gossip, because not every kernel has netem.
//!
//! Each agent advertises the router's address on its link. The proxy forwards what arrives there, and sends
//! each datagram from its sender's advertised address, so the agents see a network without address translation.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, Shutdown, TcpListener, TcpStream, UdpSocket};
use std::sync::Arc;
use std::sync::mpsc::{self, Sender};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::cluster::network_namespaces::{GOSSIP_PORT, Machine};

const ONE_WAY_DELAY: Duration = Duration::from_millis(20);

/// Returns the address at which the proxy accepts traffic for `machine`.
pub(super) fn proxy_address(machine: Machine) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, machine.0, 1)
}

/// Starts forwarding to the first `machine_count` machines. The threads end with the process.
pub(super) fn start(machine_count: u8) -> Result<()> {
    let machines = || (0..machine_count).map(Machine);
    let sockets = machines().map(|machine| UdpSocket::bind((proxy_address(machine), GOSSIP_PORT)));
    let sockets: Arc<[UdpSocket]> = sockets.collect::<Result<_, _>>()?;
    for machine in machines() {
        let sockets = Arc::clone(&sockets);
        thread::spawn(move || forward_datagrams(&sockets, machine));
        let listener = TcpListener::bind((proxy_address(machine), GOSSIP_PORT))?;
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                thread::spawn(move || forward_stream(client, machine));
            }
        });
    }
    Ok(())
}

/// Returns a queue whose items are passed to `deliver` after [`ONE_WAY_DELAY`].
fn delay_line<T: Send + 'static>(mut deliver: impl FnMut(T) + Send + 'static) -> Sender<(Instant, T)> {
    let (sender, receiver) = mpsc::channel::<(Instant, T)>();
    thread::spawn(move || {
        for (sent_at, item) in receiver {
            thread::sleep(ONE_WAY_DELAY.saturating_sub(sent_at.elapsed()));
            deliver(item);
        }
    });
    sender
}

fn forward_datagrams(sockets: &Arc<[UdpSocket]>, destination: Machine) {
    let source_sockets = Arc::clone(sockets);
    let queue = delay_line(move |(source_index, datagram): (usize, Vec<u8>)| {
        // A datagram to a stopped agent is lost, as on any network.
        let _ = source_sockets[source_index].send_to(&datagram, (destination.address(), GOSSIP_PORT));
    });
    let mut buffer = vec![0; 65_536];
    while let Ok((len, source)) = sockets[usize::from(destination.0)].recv_from(&mut buffer) {
        if let IpAddr::V4(source_ip) = source.ip() {
            let _ = queue.send((Instant::now(), (source_ip.octets()[2].into(), buffer[..len].to_vec())));
        }
    }
}

fn forward_stream(client: TcpStream, destination: Machine) -> Result<()> {
    // The client's handshake with the proxy took no time.
    thread::sleep(2 * ONE_WAY_DELAY);
    let server = TcpStream::connect((destination.address(), GOSSIP_PORT))?;
    let (client_copy, server_copy) = (client.try_clone()?, server.try_clone()?);
    thread::spawn(move || copy_delayed(client_copy, server_copy));
    copy_delayed(server, client)
}

/// Copies `source` to `destination` until `source` ends, and then closes `destination`.
fn copy_delayed(mut source: TcpStream, mut destination: TcpStream) -> Result<()> {
    destination.set_nodelay(true)?;
    let queue = delay_line(move |chunk: Vec<u8>| {
        if chunk.is_empty() || destination.write_all(&chunk).is_err() {
            let _ = destination.shutdown(Shutdown::Both);
        }
    });
    let mut buffer = vec![0; 65_536];
    loop {
        let len = source.read(&mut buffer).unwrap_or(0);
        queue.send((Instant::now(), buffer[..len].to_vec()))?;
        if len == 0 {
            return Ok(());
        }
    }
}
