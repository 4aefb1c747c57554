//! Membership with Tidings: calls a function whenever a node joins or is gone. The arguments are the node's
//! address and its seeds.

use std::net::SocketAddr;

use tidings::Node;

fn on_change(live_addresses: Vec<SocketAddr>) {
    println!("{live_addresses:?}");
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut args = std::env::args().skip(1);
    let address: SocketAddr = args.next().unwrap_or_default().parse()?;
    let name = format!("node-{}", address.port());
    let node = Node::builder(name).listen(address).seeds(args).start().await?;
    let mut live_nodes = node.live_nodes().await?;
    loop {
        on_change(live_nodes.changed().await?.iter().map(|node| node.address).collect());
    }
}
