//! The code that every foca example needs: an identity, and an event loop that drives foca with a socket and
//! timers.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use foca::{AccumulatingRuntime, BroadcastHandler, Config, Foca, Identity, PostcardCodec};
use rand::rngs::StdRng;
use serde::{Deserialize, Serialize};
use tokio::net::UdpSocket;
use tokio::time::{Instant, interval, sleep_until};

/// The identity of one incarnation of a node. A node that is declared down rejoins with the next generation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeIdentity {
    pub(crate) address: SocketAddr,
    pub(crate) generation: u64,
    pub(crate) service: Option<SocketAddr>,
}

impl NodeIdentity {
    pub(crate) fn new(address: SocketAddr, service: Option<SocketAddr>) -> anyhow::Result<Self> {
        let generation = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
        Ok(Self { address, generation, service })
    }
}

impl Identity for NodeIdentity {
    type Addr = SocketAddr;

    fn renew(&self) -> Option<Self> {
        Some(Self { generation: self.generation + 1, ..self.clone() })
    }

    fn addr(&self) -> SocketAddr {
        self.address
    }

    fn win_addr_conflict(&self, other: &Self) -> bool {
        self.generation > other.generation
    }
}

/// Runs a foca node forever. Calls `on_members_changed` at the start, and whenever a member joins or is gone.
pub(crate) async fn run<B: BroadcastHandler<NodeIdentity>>(
    id: NodeIdentity,
    seeds: impl Iterator<Item = String>,
    broadcasts: B,
    mut on_members_changed: impl FnMut(&mut Foca<NodeIdentity, PostcardCodec, StdRng, B>),
) -> anyhow::Result<()> {
    let socket = UdpSocket::bind(id.address).await?;
    let config = Config::new_lan(NonZeroU32::new(5).expect("some nodes"));
    let mut foca = Foca::with_custom_broadcast(id, config, rand::make_rng(), PostcardCodec, broadcasts);
    let mut runtime = AccumulatingRuntime::<NodeIdentity>::new();
    let mut timers = BinaryHeap::new();
    let mut buffer = [0; 65_535];
    let seeds =
        seeds.map(|seed| NodeIdentity::new(seed.parse()?, None)).collect::<anyhow::Result<Vec<_>>>()?;
    let mut announce_timer = interval(Duration::from_secs(1));
    on_members_changed(&mut foca);
    loop {
        while let Some((to, datagram)) = runtime.to_send() {
            // The protocol tolerates lost datagrams, so a failed send is ignored.
            let _ = socket.send_to(&datagram, to.address).await;
        }
        while let Some((delay, timer)) = runtime.to_schedule() {
            timers.push(Reverse((Instant::now() + delay, timer)));
        }
        if std::iter::from_fn(|| runtime.to_notify()).count() > 0 {
            on_members_changed(&mut foca);
        }
        let deadline = timers.peek().map(|Reverse((due_at, _))| *due_at);
        let result = tokio::select! {
            Ok((len, _)) = socket.recv_from(&mut buffer) => foca.handle_data(&buffer[..len], &mut runtime),
            () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {
                let Some(Reverse((_, timer))) = timers.pop() else { continue };
                foca.handle_timer(timer, &mut runtime)
            }
            // A seed may start later than this node.
            _ = announce_timer.tick(), if foca.num_members() == 0 => {
                seeds.iter().try_for_each(|seed| foca.announce(seed.clone(), &mut runtime))
            }
        };
        if let Err(error) = result {
            eprintln!("{error}");
        }
    }
}
