//! The settings that decide how fast a write should spread.

use std::time::Duration;

use tidings::RumorSpread;

use crate::config::AgentConfig;

/// How the nodes of the cluster spread news, as far as this one knows: as it does.
#[derive(Debug, Clone, Copy)]
pub struct GossipTiming {
    pub gossip_interval: Duration,
    pub fanout: usize,
    pub write_batch_delay: Duration,
    pub rumor_spread: RumorSpread,
}

impl From<&AgentConfig> for GossipTiming {
    fn from(config: &AgentConfig) -> Self {
        let &AgentConfig {
            gossip_interval: interval,
            fanout,
            write_batch_delay: hold,
            rumor_spread: rumors,
            ..
        } = config;
        Self { gossip_interval: interval, fanout, write_batch_delay: hold, rumor_spread: rumors }
    }
}
