//! A custom transport instead of UDP and TCP, for nodes that can reach each other only through a relay. All
//! nodes run in this process, on loopback.
//!
//!     cargo run -p tidings --example relay

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tidings::Node;
use tidings::transport::Transport;
use tokio::net::UdpSocket;

const MAX_DATAGRAM_BYTES: usize = 65_535;

/// Forwards datagrams between nodes. Each is prefixed with an address: the recipient's on the way in, and the
/// sender's on the way out.
async fn run_relay(socket: UdpSocket) -> io::Result<()> {
    let mut known_nodes = BTreeSet::new();
    let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
    loop {
        let (len, from) = socket.recv_from(&mut buffer).await?;
        known_nodes.insert(from);
        // Forward only to nodes that have contacted the relay themselves.
        if let Some((to, datagram)) =
            split_off_address(&buffer[..len]).filter(|(to, _)| known_nodes.contains(to))
        {
            socket.send_to(&prepend_address(from, datagram), to).await?;
        }
    }
}

fn prepend_address(address: SocketAddr, datagram: &[u8]) -> Vec<u8> {
    [address.to_string().as_bytes(), b"\n", datagram].concat()
}

fn split_off_address(bytes: &[u8]) -> Option<(SocketAddr, &[u8])> {
    let newline = bytes.iter().position(|byte| *byte == b'\n')?;
    Some((str::from_utf8(&bytes[..newline]).ok()?.parse().ok()?, &bytes[newline + 1..]))
}

/// A transport that sends every datagram through the relay.
struct RelayTransport {
    socket: UdpSocket,
    address: SocketAddr,
}

impl RelayTransport {
    async fn connect_to(relay: SocketAddr) -> io::Result<Self> {
        let socket = UdpSocket::bind("127.0.0.1:0").await?;
        socket.connect(relay).await?;
        socket.send(b"hello").await?;
        // Behind a NAT, the relay would have to report the address that it sees.
        let address = socket.local_addr()?;
        Ok(Self { socket, address })
    }
}

impl Transport for RelayTransport {
    fn address(&self) -> SocketAddr {
        self.address
    }

    async fn send(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
        self.socket.send(&prepend_address(to, datagram)).await.map(drop)
    }

    async fn receive(&self) -> io::Result<(Vec<u8>, SocketAddr)> {
        let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
        loop {
            let len = self.socket.recv(&mut buffer).await?;
            if let Some((from, datagram)) = split_off_address(&buffer[..len]) {
                return Ok((datagram.to_vec(), from));
            }
        }
    }
}

async fn start_node(
    name: &str,
    relay: SocketAddr,
    seeds: &[String],
) -> Result<Node, Box<dyn std::error::Error>> {
    let transport = RelayTransport::connect_to(relay).await?;
    let interval = Duration::from_millis(100);
    Ok(Node::builder(name).transport(transport).seeds(seeds).interval(interval).start().await?)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let socket = UdpSocket::bind("127.0.0.1:0").await?;
    let address = socket.local_addr()?;
    let relay_task = tokio::spawn(run_relay(socket));

    let ann = start_node("ann", address, &[]).await?;
    let bob = start_node("bob", address, &[ann.address().to_string()]).await?;
    bob.set("color", "green").await?;
    let mut watcher = ann.live_nodes().await?;
    let has_color = watcher.wait_for(|nodes| nodes.get("bob").is_some_and(|bob| bob.get("color").is_some()));
    println!("bob has {}", has_color.await?.get("bob").and_then(|bob| bob.get("color")).expect("a color"));

    relay_task.abort();
    watcher.wait_for(|nodes| nodes.len() == 1).await?;
    println!("without the relay, ann is alone");
    Ok(())
}
