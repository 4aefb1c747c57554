//! The settings that decide how fast a write should spread.

use std::time::Duration;

use tidings::RumorSpread;

use crate::config::AgentConfig;

/// How the nodes of the cluster spread news, as far as this one knows: as it does.
#[derive(Debug, Clone, Copy)]
pub struct Pace {
    pub interval: Duration,
    pub fanout: usize,
    pub hold: Duration,
    pub rumors: RumorSpread,
}

impl From<&AgentConfig> for Pace {
    fn from(config: &AgentConfig) -> Self {
        let &AgentConfig { interval, fanout, hold, rumors, .. } = config;
        Self { interval, fanout, hold, rumors }
    }
}
