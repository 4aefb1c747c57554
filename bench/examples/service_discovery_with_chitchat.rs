//! Service discovery with chitchat: prints the addresses of the live instances of `web` whenever they change.
//! The arguments are the node's address, the port of its instance, and its seeds.

use std::net::SocketAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use chitchat::transport::UdpTransport;
use chitchat::{ChitchatConfig, ChitchatId, FailureDetectorConfig, ProtocolVersion, spawn_chitchat};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut args = std::env::args().skip(1);
    let address: SocketAddr = args.next().unwrap_or_default().parse()?;
    let web_address = SocketAddr::new(address.ip(), args.next().unwrap_or_default().parse()?);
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
    let initial_keys = vec![("service/web".to_owned(), web_address.to_string())];
    let node = spawn_chitchat(config, initial_keys, &UdpTransport).await?;
    let mut live_nodes = node.with_chitchat(|chitchat| chitchat.live_nodes_watcher()).await;
    loop {
        live_nodes.changed().await?;
        let nodes = live_nodes.borrow_and_update();
        println!("{:?}", nodes.values().filter_map(|node| node.get("service/web")).collect::<Vec<_>>());
    }
}
