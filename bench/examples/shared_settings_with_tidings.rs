//! Shared settings with Tidings: prints each node's settings whenever they change. The arguments are the
//! node's address, the value of its own setting, and its seeds.

use std::net::SocketAddr;

use tidings::{EventKind, Node, Notice};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut args = std::env::args().skip(1);
    let address: SocketAddr = args.next().unwrap_or_default().parse()?;
    let color = args.next().unwrap_or_default();
    let name = format!("node-{}", address.port());
    let node = Node::builder(name).listen(address).seeds(args).set("settings/color", color).start().await?;
    let mut settings = node.watch("settings/").await?;
    while let Some(notice) = settings.next().await {
        if let Notice::Event(event) = notice
            && let EventKind::Set { key, value, .. } = event.kind
        {
            println!("{} {key} {value}", event.node);
        }
    }
    Ok(())
}
