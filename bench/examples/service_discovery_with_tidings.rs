//! Service discovery with Tidings: prints the addresses of the live instances of `web` whenever they change.
//! The arguments are the node's address, the port of its instance, and its seeds.

use std::net::SocketAddr;

use tidings::Node;
use tidings::services::Registration;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut args = std::env::args().skip(1);
    let address: SocketAddr = args.next().unwrap_or_default().parse()?;
    let web = Registration::new(args.next().unwrap_or_default().parse()?);
    let name = format!("node-{}", address.port());
    let node = Node::builder(name).listen(address).seeds(args).register("web", "1", web).start().await?;
    let mut web = node.live_service("web").await?;
    loop {
        println!("{:?}", web.changed().await?.iter().map(|instance| instance.address).collect::<Vec<_>>());
    }
}
