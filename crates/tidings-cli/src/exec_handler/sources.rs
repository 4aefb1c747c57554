//! The two lists that `--exec` can watch: service instances, and nodes with their keys.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::ops::ControlFlow;
use std::sync::mpsc::{self, Receiver, SyncSender, TrySendError};
use std::thread::{self, sleep};

use serde_json::Value;
use tidings_api::bodies::NodeStateBody;
use tidings_api::bodies::event::EventBody;

use super::{FetchError, ListedMember, Snapshot, WatchSource};
use crate::client::{AgentClient, percent_encode};
use crate::commands::REQUEST_TIMEOUT;
use crate::commands::watch::{BLOCKING_QUERY_WAIT, KeyFilter, RECONNECT_DELAY, follow_events};
use crate::output;

/// A list of service instances, watched with blocking queries. Its fingerprint is the entity tag.
pub(super) struct InstanceSource {
    /// The list's URL path, which must include a query string.
    pub(super) path: String,
}

impl WatchSource for InstanceSource {
    fn fetch(&self, client: &AgentClient) -> Result<Snapshot, FetchError> {
        let response = client.get_if_changed(&self.path, None)?;
        let (json, fingerprint) = response.ok_or(FetchError::incomplete("the agent sent no list"))?;
        Ok(Snapshot { json, fingerprint, members: Vec::new() })
    }

    fn includes_absent_member(&self, _name: &str) -> bool {
        true
    }

    fn wait_for_change(&self, client: &AgentClient, fingerprint: &str) {
        let client = client.with_timeout(BLOCKING_QUERY_WAIT + REQUEST_TIMEOUT);
        let path = format!("{}&wait={}s", self.path, BLOCKING_QUERY_WAIT.as_secs());
        // The next fetch reports the error if it persists.
        if client.get_if_changed(&path, Some(fingerprint)).is_err() {
            sleep(RECONNECT_DELAY);
        }
    }
}

/// All nodes with their keys under a prefix, watched through the event stream.
pub(super) struct KeySource {
    path: String,
    /// The only node to list. It is selected here, because the agent would refuse a node that it does not know.
    owner: Option<String>,
    /// Whether to ignore writes that leave a key's value as it was.
    only_changes: bool,
    /// Holds at most one wakeup, however many events have arrived.
    wakeups: Receiver<()>,
}

impl KeySource {
    /// Starts a thread that follows the events, because the agent disconnects a client that stops reading.
    pub(super) fn start(client: AgentClient, filter: &KeyFilter) -> Self {
        let only_changes = filter.only_changes;
        let prefix = percent_encode(&filter.prefix);
        // Without `partial`, an agent that restarts and cannot join would stay silent, and nobody would be warned.
        let events_path = format!("/v1/events?partial&prefix={prefix}");
        let (sender, wakeups) = mpsc::sync_channel(1);
        thread::spawn(move || wake_on_events(&client, &events_path, only_changes, &sender));
        Self { path: format!("/v1/kv?prefix={prefix}"), owner: filter.owner.clone(), only_changes, wakeups }
    }
}

impl WatchSource for KeySource {
    const WAITS_FOR_MEMBERS: bool = true;

    fn fetch(&self, client: &AgentClient) -> Result<Snapshot, FetchError> {
        let mut json = client.get(&self.path)?;
        let mut nodes: Vec<NodeStateBody> =
            output::parse_response(&json).map_err(FetchError::InvalidResponse)?;
        let to_member = |node: &NodeStateBody| ListedMember {
            name: node.name.clone(),
            generation: node.generation,
            is_awaited: !node.entries.is_empty() && self.includes_absent_member(&node.name),
        };
        let members = nodes.iter().map(to_member).collect();
        if let Some(owner) = &self.owner {
            nodes.retain(|node| node.name == *owner);
            let mut nodes: Vec<Value> = output::parse_response(&json).map_err(FetchError::InvalidResponse)?;
            nodes.retain(|node| node["name"] == **owner);
            json = Value::Array(nodes).to_string();
        }
        let mut hasher = DefaultHasher::new();
        for node in &nodes {
            let state = node.state.as_str();
            (&node.name, node.generation, state, node.entries.len()).hash(&mut hasher);
            for entry in &node.entries {
                let version = (!self.only_changes).then_some(entry.version);
                (&entry.key, entry.value.to_bytes().ok(), version).hash(&mut hasher);
            }
        }
        Ok(Snapshot { json, fingerprint: hasher.finish().to_string(), members })
    }

    fn includes_absent_member(&self, name: &str) -> bool {
        self.owner.as_ref().is_none_or(|owner| owner == name)
    }

    fn wait_for_change(&self, _client: &AgentClient, _fingerprint: &str) {
        self.wakeups.recv().expect("the event thread runs for as long as the receiver exists");
    }
}

/// Sends a wakeup for each event at `path`, until the receiver is dropped.
fn wake_on_events(client: &AgentClient, path: &str, only_changes: bool, sender: &SyncSender<()>) {
    let wake = || match sender.try_send(()) {
        Ok(()) | Err(TrySendError::Full(())) => ControlFlow::Continue(()),
        Err(TrySendError::Disconnected(())) => ControlFlow::Break(()),
    };
    let on_event = |json: &str| {
        let is_skipped = only_changes && output::parse_response::<EventBody>(json)?.changed == Some(false);
        Ok(if is_skipped { ControlFlow::Continue(()) } else { wake() })
    };
    // An error causes a wakeup too, so that the next fetch reports it if it persists.
    while follow_events(client, path, on_event).is_err() && wake().is_continue() {
        sleep(RECONNECT_DELAY);
    }
}
