//! The time limits on which the agent and its clients agree.

use std::time::Duration;

/// How long a client may ask the agent to wait at most.
pub const MAX_WAIT: Duration = Duration::from_secs(3_600);

/// How long a connection may be silent. Some proxies close connections that are silent for a minute.
pub const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
