//! Service discovery with foca: prints the addresses of the live instances of `web` whenever they change. The
//! arguments are the node's address, the port of its instance, and its seeds.

mod foca_node;

use std::net::SocketAddr;

use foca::NoCustomBroadcast;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut args = std::env::args().skip(1);
    let address: SocketAddr = args.next().unwrap_or_default().parse()?;
    let web_address = SocketAddr::new(address.ip(), args.next().unwrap_or_default().parse()?);
    let id = foca_node::NodeIdentity::new(address, Some(web_address))?;
    foca_node::run(id, args, NoCustomBroadcast, |foca| {
        let other_instances = foca.iter_members().filter_map(|member| member.id().service);
        println!("{:?}", other_instances.chain(foca.identity().service).collect::<Vec<_>>());
    })
    .await
}
