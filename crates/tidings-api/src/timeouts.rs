//! The timeouts of the HTTP API on which the agent and its clients must agree.
//!
//! They apply to long-running requests, such as blocking queries and event streams.

use std::time::Duration;

/// The longest `wait` that a client may request, for example in a blocking query.
pub const MAX_BLOCKING_WAIT: Duration = Duration::from_secs(3_600);

/// How often the agent sends a keep-alive on an idle event stream. Some proxies close connections that are
/// idle for a minute.
pub const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
