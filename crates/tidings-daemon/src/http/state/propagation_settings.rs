//! The gossip settings from which the API estimates how fast a write should spread.

use std::time::Duration;

use tidings::config::RumorSpread;

use crate::config::AgentConfig;

/// The gossip settings that determine how fast writes spread through the cluster. These are this node's
/// settings; the other nodes are assumed to use the same.
#[derive(Debug, Clone, Copy)]
pub struct GossipTiming {
    pub gossip_interval: Duration,
    pub fanout: usize,
    pub write_batch_delay: Duration,
    pub rumor_spread: RumorSpread,
}

impl From<&AgentConfig> for GossipTiming {
    fn from(config: &AgentConfig) -> Self {
        let &AgentConfig { gossip_interval, fanout, write_batch_delay, rumor_spread, .. } = config;
        Self { gossip_interval, fanout, write_batch_delay, rumor_spread }
    }
}
