//! The methods of [`Node`] that read keys and membership.
//!
//! `get` reads the snapshot that the driver publishes. The others run a closure in the driver task, which
//! copies the result out of the state machine.

use std::collections::BTreeMap;

use tidings_core::{ForgottenNode, Member, NodeName, NodeState, Snapshot, UnresponsiveNodes};
use tidings_services::NodeDescription;

use super::Node;
use crate::error::Error;
use crate::readers::key_record::KeyRecord;

/// # Reading state and members
///
/// Read this node's replicas and membership list. These methods send nothing over the network.
impl Node {
    /// Returns the value of `key` in this node's replica of the node `owner`, or `None` if the owner or the
    /// key is unknown. The replica may lag behind the owner.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub async fn get(&self, owner: &str, key: &str) -> Result<Option<KeyRecord>, Error> {
        let snapshot = self.live_snapshot().await?;
        let record = snapshot.borrow().get(owner, key);
        // A closed channel means that the driver has stopped, so the snapshot may be stale.
        if snapshot.has_changed().is_err() { Err(Error::Stopped) } else { Ok(record) }
    }

    /// Returns all known nodes, including this one, sorted by name. Unreachable and departed nodes are listed
    /// until they are forgotten.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub async fn members(&self) -> Result<Vec<Member>, Error> {
        self.inspect_state(|view| view.core.members(view.now.moment)).await
    }

    /// Returns the membership details and keys of the node `name`, or `None` if that node is unknown.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub async fn state(&self, name: &str) -> Result<Option<NodeState>, Error> {
        self.state_with_prefix(name, "").await
    }

    /// Returns the membership details of the node `name` and its keys that start with `prefix`, or `None` if
    /// that node is unknown.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub async fn state_with_prefix(&self, name: &str, prefix: &str) -> Result<Option<NodeState>, Error> {
        let Ok(name) = NodeName::new(name) else { return Ok(None) };
        let prefix = prefix.to_owned();
        self.inspect_state(move |view| view.core.state_with_prefix(&name, &prefix, view.now.moment)).await
    }

    /// Returns a snapshot of all known nodes and their keys.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub async fn snapshot(&self) -> Result<Snapshot, Error> {
        self.snapshot_with_prefix("").await
    }

    /// Returns a snapshot of all known nodes and their keys that start with `prefix`.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub async fn snapshot_with_prefix(&self, prefix: &str) -> Result<Snapshot, Error> {
        let prefix = prefix.to_owned();
        self.inspect_state(move |view| view.core.snapshot_with_prefix(&prefix, view.now.moment)).await
    }

    /// Returns the metadata that each node publishes about itself, such as its release, zone, weight and HTTP
    /// address. Nodes of older releases that publish none are left out.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub async fn descriptions(&self) -> Result<BTreeMap<NodeName, NodeDescription>, Error> {
        let encoded = self.inspect_state(|view| view.core.descriptions()).await?;
        Ok(encoded.into_iter().map(|(name, value)| (name, NodeDescription::from_value(&value))).collect())
    }

    /// Returns the nodes that still count as live but have stopped responding, and whether this node has lost
    /// contact with all others. A failing node is listed here before it is marked as unreachable.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub async fn unresponsive_nodes(&self) -> Result<UnresponsiveNodes, Error> {
        self.inspect_state(|view| view.core.unresponsive_nodes(view.now.moment)).await
    }

    /// Returns the members that this node or its peers remember from before a restart, but whose state it has not
    /// received, sorted by name. Their keys are unknown rather than absent. A member stays missing until it returns,
    /// is [removed](Self::remove), or has been absent for [`forget_after`](crate::Builder::forget_after).
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub async fn missing_members(&self) -> Result<Vec<NodeName>, Error> {
        self.inspect_state(|view| view.missing_members()).await
    }

    /// Returns the forgotten nodes for which this node still holds a death certificate, sorted by name. A
    /// node is forgotten after a long absence, or when it is [removed](Self::remove).
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub async fn forgotten_nodes(&self) -> Result<Vec<ForgottenNode>, Error> {
        self.inspect_state(|view| view.core.forgotten_nodes(view.now.moment)).await
    }
}
