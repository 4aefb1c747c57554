//! Membership with foca: calls a function whenever a node joins or is gone. The arguments are the node's
//! address and its seeds.

mod foca_node;

use std::net::SocketAddr;

use foca::NoCustomBroadcast;

fn on_change(live_addresses: Vec<SocketAddr>) {
    println!("{live_addresses:?}");
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut args = std::env::args().skip(1);
    let id = foca_node::NodeIdentity::new(args.next().unwrap_or_default().parse()?, None)?;
    foca_node::run(id, args, NoCustomBroadcast, |foca| {
        let other_addresses = foca.iter_members().map(|member| member.id().address);
        on_change(other_addresses.chain([foca.identity().address]).collect());
    })
    .await
}
