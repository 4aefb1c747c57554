//! Membership with chitchat: calls a function whenever a node joins or is gone. The arguments are the node's
//! address and its seeds.

use std::net::SocketAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use chitchat::transport::UdpTransport;
use chitchat::{ChitchatConfig, ChitchatId, FailureDetectorConfig, ProtocolVersion, spawn_chitchat};

fn on_change(live_addresses: Vec<SocketAddr>) {
    println!("{live_addresses:?}");
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut args = std::env::args().skip(1);
    let address: SocketAddr = args.next().unwrap_or_default().parse()?;
    let generation = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    let config = ChitchatConfig {
        chitchat_id: ChitchatId::new(format!("node-{}", address.port()), generation, address),
        cluster_id: "example".to_owned(),
        gossip_interval: Duration::from_secs(1),
        listen_addr: address,
        seed_nodes: args.collect(),
        failure_detector_config: FailureDetectorConfig::default(),
        marked_for_deletion_grace_period: Duration::from_secs(3_600),
        catchup_callback: None,
        extra_liveness_predicate: None,
        protocol_version: ProtocolVersion::V1,
    };
    let node = spawn_chitchat(config, Vec::new(), &UdpTransport).await?;
    let mut live_nodes = node.with_chitchat(|chitchat| chitchat.live_nodes_watcher()).await;
    loop {
        live_nodes.changed().await?;
        on_change(live_nodes.borrow_and_update().keys().map(|node| node.gossip_advertise_addr).collect());
    }
}
