//! The shared keys under a prefix, as a list that can be watched.

use std::cell::Cell;
use std::thread::sleep;
use std::time::Duration;

use tidings_api::bodies::shared_keys::{SharedListBody, UNWRITTEN_INDEX};
use tidings_api::likely_mistakes::print_warning;

use super::{FetchError, Snapshot, WatchSource};
use crate::client::AgentClient;
use crate::commands::REQUEST_TIMEOUT;
use crate::commands::watch::RECONNECT_DELAY;
use crate::output;

const WAIT: Duration = Duration::from_secs(30);

pub(super) struct SharedSource {
    path: String,
    /// The index of the last list, or 0 before the first.
    index: Cell<u64>,
    /// Whether the last list had any keys.
    had_keys: Cell<bool>,
    /// Whether the last list came with a warning.
    had_warning: Cell<bool>,
}

impl SharedSource {
    pub(super) fn new(path: String) -> Self {
        Self { path, index: Cell::new(0), had_keys: Cell::new(false), had_warning: Cell::new(false) }
    }
}

impl WatchSource for SharedSource {
    fn fetch(&self, client: &AgentClient) -> Result<Snapshot, FetchError> {
        let json = client.get(&self.path)?;
        let list: SharedListBody = output::parse_response(&json).map_err(FetchError::InvalidResponse)?;
        if list.index == UNWRITTEN_INDEX && self.had_keys.get() {
            return Err(FetchError::incomplete(
                "the agent has lost the shared keys; start a node that has them, or run `tidings shared import`",
            ));
        }
        self.had_keys.set(!list.keys.is_empty());
        let is_new = self.index.replace(list.index) != list.index;
        let hint = list.unusable_map.or(list.hint).filter(|_| is_new);
        // Each retry of a failing handler fetches the same list again.
        let had_warning = self.had_warning.replace(list.warning.is_some());
        let warning = list.warning.filter(|_| is_new || !had_warning);
        for warning in warning.iter().chain(&hint) {
            print_warning(warning);
        }
        // The index also changes when the agent restarts, and a stamp when the same value is written again.
        let content: Vec<_> = list.keys.iter().map(|entry| (&entry.key, &entry.value, entry.flags)).collect();
        Ok(Snapshot { json, fingerprint: serde_json::json!(content).to_string(), members: Vec::new() })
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
