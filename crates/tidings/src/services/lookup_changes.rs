//! Tells the readers of service instances what has changed, including registrations that have overtaken their
//! owner's other writes. The node's ordinary events show those only when the replica catches up.

use std::sync::Arc;

use tidings_core::{Event, EventKind, Key, NodeName};
use tidings_services::Registration;

use crate::driver::Driver;
use crate::error::Error;
use crate::node::Node;
use crate::readers::state_watch::{Watch, WatchSource};

impl Driver {
    /// Reports the changes that the core has no event for.
    pub(crate) fn emit_lookup_changes(&mut self) {
        while let Some((node, key)) = self.core.poll_lookup_change() {
            if let Some(event) = self.current_lookup_event(&node, &key) {
                self.notify_lookup_readers(&event);
            }
        }
    }

    pub(crate) fn notify_lookup_readers(&mut self, event: &Event) {
        self.stats.shared_directory.record(event);
        if self.stats.lookup_watch_queues.is_empty() {
            return;
        }
        let event = if let EventKind::Set { key, .. } | EventKind::Deleted { key, .. } = &event.kind {
            if !key.starts_with(Registration::PREFIX) {
                return;
            }
            // The event may carry an older value than lookups already show.
            self.current_lookup_event(&event.node, key)
        } else {
            Some(event.clone())
        };
        if let Some(event) = event {
            self.stats.lookup_watch_queues.send(&[Arc::new(event)]);
        }
    }

    /// Returns an event with the value that lookups see for `node`'s `key`, or `None` if the node is unknown.
    fn current_lookup_event(&mut self, node: &NodeName, key: &Key) -> Option<Event> {
        let (generation, version) = self.core.health_revision(node.id())?;
        let key = key.clone();
        let kind = match self.core.lookup_value(node, &key) {
            Some((_, entry)) => EventKind::Set { key, value: entry.value, version: entry.version },
            None => EventKind::Deleted { key, version },
        };
        Some(Event { at: self.clock.now().wall, node: node.clone(), generation, kind })
    }
}

/// Returns a [watch](Node::watch) of the keys under `service/` as lookups see them, for the agent's Consul
/// catalog. It may repeat a value, and its [position](Watch::position) has no meaning.
pub async fn watch_registrations(node: &Node) -> Result<Watch, Error> {
    Watch::new(node.commands().downgrade(), Registration::PREFIX.to_owned(), WatchSource::Lookups).await
}
