//! Two chitchat nodes that know a large cluster, for measuring single exchanges between them.

use std::time::Duration;

use chitchat::{
    ChitchatConfig, ChitchatHandle, ChitchatId, DeletionStatus, FailureDetectorConfig, ProtocolVersion,
    VersionedValue, spawn_chitchat,
};
use tokio::runtime::{Builder, Runtime};
use tokio::task::yield_now;
use tokio::time::sleep;

use crate::peer_libraries::chitchat_network::{ChitchatNetwork, NetworkState};
use crate::synthetic_data;

/// The largest payload of a UDP datagram over IPv4, in bytes.
pub(crate) const MAX_UDP_PAYLOAD: usize = 65_507;

/// The traffic between the two nodes of a [`ChitchatPair`].
pub(crate) struct PairTraffic {
    /// The number of messages that the two nodes sent to each other.
    pub(crate) message_count: u64,
    /// The total bytes of the messages.
    pub(crate) total_bytes: u64,
}

/// Two chitchat nodes that never start a round on their own. The benchmark triggers each exchange.
pub(crate) struct ChitchatPair {
    runtime: Runtime,
    handles: [ChitchatHandle; 2],
    network: ChitchatNetwork,
    protocol_version: ProtocolVersion,
}

impl ChitchatPair {
    /// Starts nodes 0 and 1, each of which knows only itself.
    pub(crate) fn new(protocol_version: ProtocolVersion) -> Self {
        let runtime = paused_runtime();
        let network = ChitchatNetwork::new(MAX_UDP_PAYLOAD, NetworkState::new(0));
        let handles = runtime.block_on(async {
            let start_node = |number| {
                let config = node_config(number, protocol_version, NEVER_ELAPSING_GOSSIP_INTERVAL);
                spawn_chitchat(config, Vec::new(), &network)
            };
            [start_node(0).await.expect("the node starts"), start_node(1).await.expect("the node starts")]
        });
        let pair = Self { runtime, handles, network, protocol_version };
        pair.run_until_idle();
        pair
    }

    /// Loads the state of the members numbered `2..node_count`, with `keys_per_node` keys each, into one node
    /// of the pair. `side` (0 or 1) selects that node.
    ///
    /// `write_round(owner, key)` returns how many times the key has been rewritten, which determines its
    /// value and version.
    pub(crate) fn preload_members(
        &self,
        side: usize,
        node_count: usize,
        keys_per_node: usize,
        write_round: impl Fn(usize, usize) -> u64 + Copy,
    ) {
        self.runtime.block_on(self.handles[side].with_chitchat(|chitchat| {
            for owner in 2..node_count {
                let version = |key| keys_per_node as u64 * write_round(owner, key) + key as u64 + 1;
                let values = (0..keys_per_node).map(|key| {
                    let value = synthetic_data::generate_value(owner, key, write_round(owner, key));
                    (
                        synthetic_data::key_name(key),
                        VersionedValue { value, version: version(key), status: DeletionStatus::Set },
                    )
                });
                let values: Vec<_> = values.collect();
                let max_version = (0..keys_per_node).map(version).max().unwrap_or(1);
                // Preloaded members have no heartbeats. Varying their generations instead keeps compressed
                // digests realistically large.
                let id = ChitchatId {
                    generation_id: BASE_GENERATION + synthetic_data::start_offset_micros(owner),
                    ..chitchat_id(owner)
                };
                chitchat.reset_node_state_if_update(&id, values.into_iter(), max_version, 0);
            }
        }));
    }

    /// Makes node 1 learn the members numbered `2..node_count` by real gossip. Each member in turn starts,
    /// runs for `heartbeat_count` heartbeats, gossips with node 1, and stops.
    pub(crate) fn learn_members_by_gossip(
        &self,
        node_count: usize,
        keys_per_node: usize,
        heartbeat_count: u32,
    ) {
        let heartbeat_interval = Duration::from_millis(1);
        for owner in 2..node_count {
            let values = (0..keys_per_node)
                .map(|key| (synthetic_data::key_name(key), synthetic_data::generate_value(owner, key, 0)));
            let config = node_config(owner, self.protocol_version, heartbeat_interval);
            let handle = self.runtime.block_on(async {
                let handle =
                    spawn_chitchat(config, values.collect(), &self.network).await.expect("the node starts");
                sleep(heartbeat_count * heartbeat_interval).await;
                handle
            });
            handle.gossip(synthetic_data::node_address(1)).expect("the node is running");
            self.run_until_idle();
            handle.abort();
            self.run_until_idle();
        }
    }

    /// Makes node 0 start an exchange with node 1, and returns the resulting traffic. A complete exchange has
    /// three messages.
    pub(crate) fn run_exchange(&self) -> PairTraffic {
        let before = self.total_traffic();
        // This fails if the node's task has panicked, which the caller sees as missing messages.
        let _ = self.handles[0].gossip(synthetic_data::node_address(1));
        self.run_until_idle();
        let after = self.total_traffic();
        PairTraffic {
            message_count: after.message_count - before.message_count,
            total_bytes: after.total_bytes - before.total_bytes,
        }
    }

    /// Runs an exchange and returns whether it completed. With too many members, the digest exceeds a
    /// datagram and nothing is sent.
    pub(crate) fn try_exchange(&self) -> bool {
        self.run_exchange().message_count >= 3
    }

    /// Sums the highest known version of every member, as seen by node `side` (0 or 1). The sum grows with
    /// every update that this node receives.
    pub(crate) fn sum_of_max_versions(&self, side: usize) -> u64 {
        self.runtime.block_on(
            self.handles[side].with_chitchat(|chitchat| {
                chitchat.node_states().values().map(|state| state.max_version()).sum()
            }),
        )
    }

    /// Returns the number of nodes that node `side` knows, including itself.
    pub(crate) fn known_node_count(&self, side: usize) -> usize {
        self.runtime.block_on(self.handles[side].with_chitchat(|chitchat| chitchat.node_states().len()))
    }

    fn total_traffic(&self) -> PairTraffic {
        let state = self.network.state();
        PairTraffic { message_count: state.sent_message_count, total_bytes: state.sent_bytes }
    }

    /// Lets the tasks of both nodes process their pending messages, without advancing the clock.
    fn run_until_idle(&self) {
        self.runtime.block_on(async {
            for _ in 0..YIELDS_PER_EXCHANGE {
                yield_now().await;
            }
        });
    }
}

/// A gossip interval so long that no round starts during a benchmark.
const NEVER_ELAPSING_GOSSIP_INTERVAL: Duration = Duration::from_secs(1 << 30);

/// How many times to yield to the nodes' tasks for one exchange. Its three messages need fewer than ten
/// yields.
const YIELDS_PER_EXCHANGE: usize = 16;

/// Builds a single-threaded runtime whose clock is paused, and advances only when all tasks are idle.
pub(crate) fn paused_runtime() -> Runtime {
    Builder::new_current_thread().enable_time().start_paused(true).build().expect("the runtime builds")
}

/// Returns the chitchat id of node `number`.
pub(crate) fn chitchat_id(number: usize) -> ChitchatId {
    ChitchatId::new(synthetic_data::node_name(number), BASE_GENERATION, synthetic_data::node_address(number))
}

/// The base to which a node's start offset is added to give its chitchat generation id, in microseconds since
/// the Unix epoch.
const BASE_GENERATION: u64 = 1_800_000_000_000_000;

/// Returns the configuration of node `number`, without seeds and with the default failure detector.
pub(crate) fn node_config(
    number: usize,
    protocol_version: ProtocolVersion,
    interval: Duration,
) -> ChitchatConfig {
    ChitchatConfig {
        chitchat_id: chitchat_id(number),
        cluster_id: "bench".to_owned(),
        gossip_interval: interval,
        listen_addr: synthetic_data::node_address(number),
        seed_nodes: Vec::new(),
        failure_detector_config: FailureDetectorConfig::default(),
        marked_for_deletion_grace_period: Duration::from_secs(900),
        catchup_callback: None,
        extra_liveness_predicate: None,
        protocol_version,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exchange_takes_three_messages_and_transfers_the_difference() {
        let pair = ChitchatPair::new(ProtocolVersion::V0);
        pair.preload_members(0, 50, 10, |_, _| 0);
        pair.preload_members(1, 50, 10, |owner, key| u64::from(owner == 7 && key == 3));
        let behind_sum = pair.sum_of_max_versions(0);
        let ahead_sum = pair.sum_of_max_versions(1);
        assert!(behind_sum < ahead_sum);
        let PairTraffic { message_count: messages, total_bytes: bytes } = pair.run_exchange();
        assert!(messages == 3 && bytes > 4_000, "{messages} messages, {bytes} bytes");
        assert_eq!(pair.sum_of_max_versions(0), ahead_sum);
    }
}
