//! Membership with Tidings: calls a function whenever a node comes or goes. The arguments are an address and seeds.

use std::net::SocketAddr;

use tidings::Node;

fn changed(live: Vec<SocketAddr>) {
    println!("{live:?}");
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut args = std::env::args().skip(1);
    let address: SocketAddr = args.next().unwrap_or_default().parse()?;
    let name = format!("node-{}", address.port());
    let node = Node::builder(name).listen(address).seeds(args).start().await?;
    let mut live = node.live_nodes().await?;
    loop {
        changed(live.changed().await?.iter().map(|node| node.address).collect());
    }
}
