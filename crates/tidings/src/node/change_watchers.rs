//! The methods of [`Node`] that follow changes.
//!
//! The readers that they return are implemented in the modules `live_nodes`, `watch` and `events`.

use std::time::Duration;

use tidings_core::UnresponsiveNodes;
use tokio::sync::broadcast;

use super::Node;
use crate::driver::Command;
use crate::error::Error;
use crate::membership::live_keys::LiveKeys;
use crate::membership::live_nodes::LiveNodesWatcher;
use crate::readers::events::Events;
use crate::readers::snapshot::SnapshotReader;
use crate::readers::state_watch::{Watch, WatchSource};

/// # Watching for changes
///
/// Follow keys and membership as they change, instead of polling.
impl Node {
    /// Returns a watcher of the live nodes, with their addresses and keys.
    ///
    /// The watcher is always up to date. Any thread can read it cheaply and without `await`, or wait for it
    /// to change. See [`LiveNodesWatcher`] for more.
    ///
    /// # Examples
    /// ```
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), tidings::Error> {
    /// # let node = tidings::Node::builder("api-1").network(&tidings::testing::Network::new()).start().await?;
    /// node.set("service/web", "10.0.0.7:8080").await?;
    /// let watcher = node.live_nodes().await?;
    /// let nodes = watcher.nodes();
    /// let addresses: Vec<_> = nodes.iter().filter_map(|node| node.get("service/web")).collect();
    /// assert_eq!(*addresses[0], "10.0.0.7:8080");
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped. If this method or [`get`](Self::get) was called
    /// before the node stopped, the result may instead be a watcher that reports no live nodes.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub async fn live_nodes(&self) -> Result<LiveNodesWatcher, Error> {
        let receiver = self.live_snapshot().await?.clone();
        Ok(LiveNodesWatcher::new(SnapshotReader::new(receiver, self.runtime().clone())))
    }

    /// Returns a view of the keys that start with `prefix` on all live nodes, including this one. The view yields
    /// what was added, changed and removed. See [`LiveKeys`] for an example.
    ///
    /// # Errors
    /// Fails like [`live_nodes`](Self::live_nodes).
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub async fn live_keys(&self, prefix: impl Into<String>) -> Result<LiveKeys, Error> {
        Ok(LiveKeys::new(self.live_nodes().await?, prefix.into()))
    }

    /// Returns a reader that yields the current state and then every change, with nothing lost or repeated in
    /// between.
    ///
    /// The state arrives as events: for each known node, that it joined, whether it is live, and its keys
    /// that start with `prefix`. The changes cover those keys and the membership of all nodes. A reader that
    /// falls more than 4,096 events behind gets a [`Notice::Gap`](crate::Notice::Gap), followed by the whole
    /// state again.
    ///
    /// # Examples
    /// ```
    /// use tidings::{EventKind, Notice};
    ///
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), tidings::Error> {
    /// # let node = tidings::Node::builder("api-1").network(&tidings::testing::Network::new()).start().await?;
    /// node.set("config/color", "green").await?;
    /// let mut watch = node.watch("config/").await?;
    /// while let Some(notice) = watch.next().await {
    ///     match notice {
    ///         Notice::Event(event) => {
    ///             if let EventKind::Set { key, value, .. } = event.kind {
    ///                 assert_eq!((key.as_str(), value.as_str()), ("config/color", Some("green")));
    ///                 break;
    ///             }
    ///         }
    ///         Notice::Gap { missed } => println!("missed {missed} changes: the whole state follows"),
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub async fn watch(&self, prefix: impl Into<String>) -> Result<Watch, Error> {
        Watch::new(self.commands.downgrade(), prefix.into(), WatchSource::Replicas).await
    }

    /// Returns a reader of all events from now on: membership changes and writes, of every node.
    ///
    /// A reader that falls more than 4,096 events behind loses the oldest ones, and gets a
    /// [`Notice::Gap`](crate::Notice::Gap). See [`Events`] for an example.
    #[must_use]
    pub fn events(&self) -> Events {
        // A stopped node emits no more events, so its reader gets a channel that is already closed.
        let closed_receiver = || broadcast::channel(1).1;
        Events(self.shared.events.upgrade().map_or_else(closed_receiver, |events| events.subscribe()))
    }

    /// Returns the number of events that this node has emitted since it started.
    ///
    /// Once a watch [is synced](Watch::is_synced) and its [position](Watch::position) has reached this number,
    /// it has delivered every change that was visible before this call.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub async fn event_position(&self) -> Result<u64, Error> {
        self.inspect_state(|view| view.stats.emitted_event_count).await
    }

    /// Waits until a live node stops responding, and returns the
    /// [`unresponsive_nodes`](Self::unresponsive_nodes) at that moment.
    ///
    /// The node checks once per `check_interval`. To avoid an extra timer, it does so when it next wakes for
    /// its own work, which can be up to two seconds later. A node that is unresponsive only between two
    /// checks is missed.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub async fn wait_for_silent(&self, check_interval: Duration) -> Result<UnresponsiveNodes, Error> {
        self.call_driver(|reply| Command::WaitForSilentNode(check_interval, reply)).await
    }
}

/// Returns a [watch](Node::watch) that skips no change, for the agent's event log, which filters for each reader.
pub async fn watch_all_events(node: &Node) -> Result<Watch, Error> {
    Watch::new(node.commands.downgrade(), String::new(), WatchSource::AllEvents).await
}
