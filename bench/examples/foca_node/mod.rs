//! What every program with foca needs: an identity, and a loop with its socket and its timers.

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

/// A node in one of its lives. A node that was declared down comes back in its next one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Id {
    pub(crate) address: SocketAddr,
    pub(crate) life: u64,
    pub(crate) service: Option<SocketAddr>,
}

impl Id {
    pub(crate) fn new(address: SocketAddr, service: Option<SocketAddr>) -> anyhow::Result<Self> {
        let life = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
        Ok(Self { address, life, service })
    }
}

impl Identity for Id {
    type Addr = SocketAddr;

    fn renew(&self) -> Option<Self> {
        Some(Self { life: self.life + 1, ..self.clone() })
    }

    fn addr(&self) -> SocketAddr {
        self.address
    }

    fn win_addr_conflict(&self, other: &Self) -> bool {
        self.life > other.life
    }
}

/// Runs a node. Calls `changed` whenever another one comes or goes.
pub(crate) async fn run<B: BroadcastHandler<Id>>(
    id: Id,
    seeds: impl Iterator<Item = String>,
    broadcasts: B,
    mut changed: impl FnMut(&mut Foca<Id, PostcardCodec, StdRng, B>),
) -> anyhow::Result<()> {
    let socket = UdpSocket::bind(id.address).await?;
    let config = Config::new_lan(NonZeroU32::new(5).expect("some nodes"));
    let mut foca = Foca::with_custom_broadcast(id, config, rand::make_rng(), PostcardCodec, broadcasts);
    let mut runtime = AccumulatingRuntime::<Id>::new();
    let mut timers = BinaryHeap::new();
    let mut buffer = [0; 65_535];
    let seeds = seeds.map(|seed| Id::new(seed.parse()?, None)).collect::<anyhow::Result<Vec<_>>>()?;
    let mut again = interval(Duration::from_secs(1));
    changed(&mut foca);
    loop {
        while let Some((to, datagram)) = runtime.to_send() {
            // What is lost is sent again, or another way.
            let _ = socket.send_to(&datagram, to.address).await;
        }
        while let Some((after, timer)) = runtime.to_schedule() {
            timers.push(Reverse((Instant::now() + after, timer)));
        }
        if std::iter::from_fn(|| runtime.to_notify()).count() > 0 {
            changed(&mut foca);
        }
        let next = timers.peek().map(|Reverse((at, _))| *at);
        let handled = tokio::select! {
            Ok((len, _)) = socket.recv_from(&mut buffer) => foca.handle_data(&buffer[..len], &mut runtime),
            () = sleep_until(next.unwrap_or_else(Instant::now)), if next.is_some() => {
                let Some(Reverse((_, timer))) = timers.pop() else { continue };
                foca.handle_timer(timer, &mut runtime)
            }
            // A seed may start later than this node.
            _ = again.tick(), if foca.num_members() == 0 => {
                seeds.iter().try_for_each(|seed| foca.announce(seed.clone(), &mut runtime))
            }
        };
        if let Err(error) = handled {
            eprintln!("{error}");
        }
    }
}
