//! The methods of [`Node`] for operators: changing settings without a restart, and removing dead nodes.
//!
//! The settings correspond to methods of the builder, and last until the node stops.

use std::net::SocketAddr;

use tidings_core::{NodeName, RemovedNode, RequestPolicy};

use super::Node;
use crate::driver::Command;
use crate::error::Error;
use crate::seeds;

/// # Administration
///
/// Change the settings of a running node, and remove nodes that are gone for good.
impl Node {
    /// Adds seeds, or neighbours if this node was started with [neighbours](crate::Builder::neighbours). The
    /// node contacts them at once.
    ///
    /// A node that counts as [joined](Self::joined) only because it has no seeds stops doing so until a seed answers.
    /// Call [`found`](Self::found) first to keep it working meanwhile.
    ///
    /// # Errors
    /// Fails like [`set_seeds`](Self::set_seeds).
    ///
    /// # Cancel safety
    /// The change may still take effect if the future is dropped: see [`Node`](Node#cancel-safety).
    pub async fn add_seeds<S: AsRef<str>>(&self, seeds: impl IntoIterator<Item = S>) -> Result<(), Error> {
        let seeds = seeds::parse_seeds(seeds, self.shared.network.as_ref())?;
        self.call_driver(|reply| Command::UpdateSeeds(seeds, true, reply)).await
    }

    /// Replaces this node's seeds, or its neighbours if it was started with
    /// [neighbours](crate::Builder::neighbours).
    ///
    /// # Errors
    /// Returns [`Error::Seed`] if any seed is invalid, in which case nothing changes, and [`Error::Stopped`]
    /// if the node has stopped.
    ///
    /// # Cancel safety
    /// The change may still take effect if the future is dropped: see [`Node`](Node#cancel-safety).
    pub async fn set_seeds<S: AsRef<str>>(&self, seeds: impl IntoIterator<Item = S>) -> Result<(), Error> {
        let seeds = seeds::parse_seeds(seeds, self.shared.network.as_ref())?;
        self.call_driver(|reply| Command::UpdateSeeds(seeds, false, reply)).await
    }

    /// Changes the address at which other nodes reach this node, and gossips it to the cluster.
    /// [`Builder::advertise`](crate::Builder::advertise) sets the address at startup.
    ///
    /// # Errors
    /// Returns [`Error::Advertise`], [`Error::LinkLocal`] or [`Error::OtherFamily`] if no other node could
    /// reach this node at `address`, and [`Error::Stopped`] if the node has stopped. The address is then
    /// unchanged.
    ///
    /// # Cancel safety
    /// The change may still take effect if the future is dropped: see [`Node`](Node#cancel-safety).
    pub async fn advertise(&self, address: impl Into<SocketAddr>) -> Result<(), Error> {
        let address = address.into();
        self.call_driver(|reply| Command::Advertise(address, reply)).await?
    }

    /// Replaces the patterns of the keys that other nodes may ask this node to change: see
    /// [`Builder::allow_requests`](crate::Builder::allow_requests).
    ///
    /// The patterns apply to every request that arrives after this method returns. They also replace a
    /// callback set with [`Builder::decide_requests`](crate::Builder::decide_requests).
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// The change may still take effect if the future is dropped: see [`Node`](Node#cancel-safety).
    pub async fn set_allowed_requests<S: Into<String>>(
        &self,
        patterns: impl IntoIterator<Item = S>,
    ) -> Result<(), Error> {
        let patterns = patterns.into_iter().map(Into::into).collect();
        self.reconfigure_core(move |core| core.set_policy(RequestPolicy::Keys(patterns))).await
    }

    /// Sets for how many gossip intervals probes must fail before a node is marked as unreachable: see
    /// [`Builder::patience`](crate::Builder::patience).
    ///
    /// # Errors
    /// Returns [`Error::Config`] if `intervals` exceeds 1,000, in which case nothing changes, and
    /// [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// The change may still take effect if the future is dropped: see [`Node`](Node#cancel-safety).
    pub async fn set_patience(&self, intervals: u32) -> Result<(), Error> {
        self.reconfigure_core(move |core| core.set_patience(intervals)).await?.map_err(Error::from)
    }

    /// Removes a node that no longer runs from the cluster, together with its keys.
    ///
    /// This node forgets it at once, and the others when gossip reaches them. If the removed node is in fact
    /// still running, it joins again.
    ///
    /// # Errors
    /// Returns [`Error::Name`] if `name` is invalid, [`Error::Remove`] if that node is live, unknown or this
    /// node itself, and [`Error::Stopped`] if this node has stopped.
    ///
    /// # Cancel safety
    /// The change may still take effect if the future is dropped: see [`Node`](Node#cancel-safety).
    pub async fn remove(&self, name: &str) -> Result<RemovedNode, Error> {
        let name = NodeName::new(name)?;
        self.call_driver(|reply| Command::RemoveNode(name, reply)).await?
    }
}
