//! Passes the core's events to their readers, and keeps the live snapshot in step with them.

use std::sync::Arc;

use tidings_core::{Event, EventKind, Time};
use tokio::sync::watch;
use tokio::time::Instant;

use super::Driver;
use crate::membership::live_nodes::LiveSnapshot;
use crate::membership::missing_members::adopt_missing_members;
use crate::readers::watch_queues::matches_prefix;

impl Driver {
    /// Passes the core's events to their readers. Readers of the snapshot see all of them take effect at once,
    /// because they may belong to one atomic write, or to the state with which a node starts.
    pub(crate) fn emit_events(&mut self) {
        let events: Vec<Event> = std::iter::from_fn(|| self.core.poll_event()).collect();
        for event in &events {
            self.record_event(event);
        }
        if !events.is_empty() {
            self.publish_events(events);
        }
        self.emit_lookup_changes();
    }

    /// Updates the driver's own records with `event`.
    fn record_event(&mut self, event: &Event) {
        let history = &mut self.stats.life_cycle.contact_history;
        history.record_event(event, self.clock.now().moment);
        // A datagram that was still in flight may have cancelled the record of the closed ports.
        if matches!(event.kind, EventKind::Unreachable { .. })
            && self.core.crash_evidence(&event.node).is_some()
        {
            history.record_closed_ports(event.node.id());
        }
        tracing::debug!(node = %event.node, generation = %event.generation, kind = ?event.kind, "event");
        self.notify_lookup_readers(event);
        if self.needs_maintenance_sync(event) {
            self.maintenance_sync_at = Some(Instant::now());
        }
        if matches!(event.kind, EventKind::Live | EventKind::Departed | EventKind::Forgotten { .. }) {
            self.state_saver().save_peers_if_first_or_last();
        }
        if matches!(event.kind, EventKind::Live) {
            adopt_missing_members(&self.core, &mut self.stats, &event.node);
        }
        if matches!(event.kind, EventKind::Forgotten { .. }) {
            self.saved_key_fingerprints_by_node.remove(&event.node);
            self.stats.nodes_with_disk.remove(&event.node);
        }
        self.stats.emitted_event_count += 1;
    }

    fn publish_events(&self, events: Vec<Event>) {
        let events: Vec<_> = events.into_iter().map(Arc::new).collect();
        let send_all = |events: Vec<Arc<Event>>| {
            self.stats.watch_queues.send(&events);
            for event in events.into_iter().filter(|event| matches_prefix(event, "")) {
                // Sending fails only if there is no reader.
                let _ = self.events.send(event);
            }
        };
        let Some(snapshot_sender) = &self.live_snapshot_sender else { return send_all(events) };
        // The snapshot is updated in a cheap copy, so that a large batch does not block its readers.
        let mut next_snapshot = snapshot_sender.borrow().clone();
        let mut has_changed = false;
        for event in &events {
            has_changed |= next_snapshot.apply_event(&self.core, event);
        }
        // The events are sent while the snapshot is locked, so that a reader of both never sees one ahead of
        // the other.
        snapshot_sender.send_if_modified(|snapshot| {
            std::mem::swap(snapshot, &mut next_snapshot);
            send_all(events);
            has_changed
        });
    }

    /// Copies the new addresses of nodes whose address changed into the cluster snapshot that the driver
    /// shares with readers.
    pub(super) fn update_snapshot_addresses(&mut self) {
        while let Some(name) = self.core.poll_address_change() {
            if let Some(snapshot_sender) = &self.live_snapshot_sender {
                snapshot_sender.send_if_modified(|snapshot| snapshot.update_address(&self.core, &name));
            }
        }
    }

    /// Returns a receiver of the live snapshot of the cluster. The first call creates the snapshot.
    pub(super) fn subscribe_to_live_snapshot(&mut self, now: Time) -> watch::Receiver<LiveSnapshot> {
        self.expire_values_and_emit_events(now);
        let create_sender = || watch::Sender::new(LiveSnapshot::from_core(&self.core, now));
        self.live_snapshot_sender.get_or_insert_with(create_sender).subscribe()
    }

    /// Runs the protocol core's timers, which expire the values whose TTL has passed, and then sends all
    /// pending events to their readers.
    ///
    /// Call this before a read. The read then returns no expired value, and no later event repeats a change
    /// that the read already showed.
    pub(super) fn expire_values_and_emit_events(&mut self, now: Time) {
        self.core.handle_timeout(now);
        self.emit_events();
    }
}
