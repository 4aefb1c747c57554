//! Shared settings with chitchat: prints each node's settings whenever they change. The arguments are the
//! node's address, the value of its own setting, and its seeds.

use std::net::SocketAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use chitchat::transport::UdpTransport;
use chitchat::{ChitchatConfig, ChitchatId, FailureDetectorConfig, ProtocolVersion, spawn_chitchat};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut args = std::env::args().skip(1);
    let address: SocketAddr = args.next().unwrap_or_default().parse()?;
    let color = args.next().unwrap_or_default();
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
    node.with_chitchat(|chitchat| {
        let print_setting = |event: chitchat::KeyChangeEvent<'_>| {
            println!("{} {} {}", event.node.node_id, event.key, event.value);
        };
        chitchat.subscribe_event("settings/", print_setting).forever();
        chitchat.self_node_state().set("settings/color", &color);
    })
    .await;
    node.termination_watcher().await
}
