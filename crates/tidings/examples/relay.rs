//! Nodes that reach only a relay, and each other through it: a transport of one's own, in the place of UDP and TCP. All of it
//! runs in this process, on loopback.
//!
//!     cargo run --example relay

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tidings::{Node, Transport};
use tokio::net::UdpSocket;

const LONGEST: usize = 65_535;

/// Passes datagrams on. Each has an address in front: of the node that gets it, and then of the one that sent it.
async fn relay(socket: UdpSocket) -> io::Result<()> {
    let mut nodes = BTreeSet::new();
    let mut buffer = vec![0; LONGEST];
    loop {
        let (len, from) = socket.recv_from(&mut buffer).await?;
        nodes.insert(from);
        // It sends to nobody who has not come by himself.
        if let Some((to, datagram)) = unpack(&buffer[..len]).filter(|(to, _)| nodes.contains(to)) {
            socket.send_to(&pack(from, datagram), to).await?;
        }
    }
}

fn pack(address: SocketAddr, datagram: &[u8]) -> Vec<u8> {
    [address.to_string().as_bytes(), b"\n", datagram].concat()
}

fn unpack(bytes: &[u8]) -> Option<(SocketAddr, &[u8])> {
    let end = bytes.iter().position(|byte| *byte == b'\n')?;
    Some((str::from_utf8(&bytes[..end]).ok()?.parse().ok()?, &bytes[end + 1..]))
}

/// The way to the others.
struct Relayed {
    socket: UdpSocket,
    address: SocketAddr,
}

impl Relayed {
    async fn through(relay: SocketAddr) -> io::Result<Self> {
        let socket = UdpSocket::bind("127.0.0.1:0").await?;
        socket.connect(relay).await?;
        socket.send(b"hello").await?;
        // Behind a NAT, the relay would have to say which address it sees.
        let address = socket.local_addr()?;
        Ok(Self { socket, address })
    }
}

impl Transport for Relayed {
    fn address(&self) -> SocketAddr {
        self.address
    }

    async fn send(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
        self.socket.send(&pack(to, datagram)).await.map(drop)
    }

    async fn receive(&self) -> io::Result<(Vec<u8>, SocketAddr)> {
        let mut buffer = vec![0; LONGEST];
        loop {
            let len = self.socket.recv(&mut buffer).await?;
            if let Some((from, datagram)) = unpack(&buffer[..len]) {
                return Ok((datagram.to_vec(), from));
            }
        }
    }
}

async fn node(name: &str, relay: SocketAddr, seeds: &[String]) -> Result<Node, Box<dyn std::error::Error>> {
    let transport = Relayed::through(relay).await?;
    let interval = Duration::from_millis(100);
    Ok(Node::builder(name).transport(transport).seeds(seeds).interval(interval).start().await?)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let socket = UdpSocket::bind("127.0.0.1:0").await?;
    let address = socket.local_addr()?;
    let relay = tokio::spawn(relay(socket));

    let ann = node("ann", address, &[]).await?;
    let bob = node("bob", address, &[ann.address().to_string()]).await?;
    bob.set("color", "green").await?;
    let mut live = ann.live_nodes().await?;
    let has_color = live.wait_for(|live| live.get("bob").is_some_and(|bob| bob.get("color").is_some()));
    println!("bob has {}", has_color.await?.get("bob").and_then(|bob| bob.get("color")).expect("a color"));

    relay.abort();
    live.wait_for(|live| live.len() == 1).await?;
    println!("without the relay, ann is alone");
    Ok(())
}
