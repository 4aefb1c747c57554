//! The shared keys under a prefix, as a list that can be watched.

use std::cell::Cell;
use std::thread::sleep;
use std::time::Duration;

use tidings_api::likely_mistakes::print_warning;
use tidings_api::shared_keys::SharedListBody;

use super::{FetchError, Snapshot, WatchSource};
use crate::client::AgentClient;
use crate::key_and_status_commands::REQUEST_TIMEOUT;
use crate::output;
use crate::watch_command::RECONNECT_DELAY;

const WAIT: Duration = Duration::from_secs(30);

pub(super) struct SharedSource {
    pub(super) path: String,
    pub(super) index: Cell<u64>,
}

impl WatchSource for SharedSource {
    fn fetch(&self, client: &AgentClient) -> Result<Snapshot, FetchError> {
        let json = client.get(&self.path)?;
        let list: SharedListBody = output::parse_response(&json).map_err(FetchError::InvalidResponse)?;
        if let Some(warning) = &list.warning {
            print_warning(warning);
        }
        self.index.set(list.index);
        // The index is left out, because it also changes when the agent restarts.
        Ok(Snapshot { json, fingerprint: serde_json::json!(list.keys).to_string() })
    }

    fn includes_absent_member(&self, _: &str) -> bool {
        false
    }

    fn wait_for_change(&self, client: &AgentClient, _: &str) {
        let path = format!("{}&index={}&wait={}s", self.path, self.index.get(), WAIT.as_secs());
        if client.with_timeout(WAIT + REQUEST_TIMEOUT).get(&path).is_err() {
            sleep(RECONNECT_DELAY);
        }
    }
}
