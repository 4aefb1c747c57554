//! The methods of [`Node`] for operators: changing settings without a restart, and removing dead nodes.
//!
//! The settings correspond to methods of the builder, and last until the node stops.

use std::net::SocketAddr;
use std::time::Duration;

use tidings_core::internal::is_same_machine;
use tidings_core::{Member, MemberState, NodeName, RemoveError, RemovedNode, Time};
use tidings_services::NodeDescription;

use crate::driver::{Command, Driver};
use crate::error::Error;
use crate::node::Node;
use crate::seeds::{self, Seed};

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
        let seeds = seeds::parse_seeds(seeds, self.network())?;
        self.run_in_driver(move |driver, _| driver.update_seeds(seeds, true)).await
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
        let seeds = seeds::parse_seeds(seeds, self.network())?;
        self.run_in_driver(move |driver, _| driver.update_seeds(seeds, false)).await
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
        self.run_in_driver(move |driver, _| driver.core.set_patience(intervals)).await?.map_err(Error::from)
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
        self.run_in_driver(move |driver, now| driver.remove_node(now, &name)).await?
    }
}

/// Returns `web-1a2b3c` for the Python worker `web-1a2b3c-0`. Of a missing member, only the name is known.
fn host_of_worker(name: &NodeName) -> Option<&str> {
    let (host, slot) = name.as_str().rsplit_once('-')?;
    let (_, tag) = host.rsplit_once('-')?;
    let is_tag = tag.len() == 6 && tag.bytes().all(|byte| byte.is_ascii_hexdigit());
    (is_tag && slot.parse::<u16>().is_ok()).then_some(host)
}

impl Driver {
    /// Removes the Python workers of the machine with this `address`, unless they are live.
    fn remove_workers(&mut self, now: Time, address: Option<SocketAddr>) {
        let Some(address) = address else { return };
        for Member { name, address: other, standing, .. } in self.core.members(now.moment) {
            // A node that has left has no description.
            let is_worker = self.core.description_of(&name).map_or_else(
                || host_of_worker(&name).is_some(),
                |value| NodeDescription::from_value(&value).python,
            );
            if is_worker
                && standing != MemberState::Live
                && is_same_machine(other.ip(), address.ip())
                && self.core.remove(now, &name).is_ok()
            {
                self.on_node_removed(Some(other));
            }
        }
    }

    /// Removes a node that is no longer live from the cluster. The node may also be a member from before this
    /// node's restart that has not been seen since.
    fn remove_node(&mut self, now: Time, name: &NodeName) -> Result<RemovedNode, Error> {
        let address = self.core.address_and_generation(name).map(|(address, _)| address);
        let result = self.core.remove(now, name);
        if result.is_ok() {
            self.remove_workers(now, address);
            self.on_node_removed(address);
        }
        if matches!(result, Err(RemoveError::Unknown { .. }))
            && (self.stats.missing_previous_members.contains(name)
                || self.stats.removed_workers.contains(name))
        {
            // No node has known this member since the restart, so the list of missing members is its only
            // trace.
            let host = host_of_worker(name);
            let is_on_host = |missing: &mut NodeName| host.is_some() && host_of_worker(missing) == host;
            self.stats.removed_workers.extend(self.stats.missing_previous_members.extract_if(.., is_on_host));
            self.stats.missing_previous_members.retain(|missing| missing != name);
            let departed = &self.stats.previously_departed;
            self.stats.remembers_peers &=
                self.stats.missing_previous_members.iter().any(|missing| !departed.contains(missing));
            self.missing_member_sync.on_member_removed();
            self.on_node_removed(None);
            return Ok(RemovedNode {
                was: None,
                quiet: Duration::ZERO,
                keys: 0,
                remembered_for: Duration::ZERO,
            });
        }
        Ok(result?)
    }

    /// Replaces the seeds (or the neighbours) with `seeds`. With `keep_existing`, the current ones are kept
    /// as well.
    fn update_seeds(&mut self, mut seeds: Vec<Seed>, keep_existing: bool) {
        if keep_existing && let Some(current_seeds) = &self.contact_points.resolved {
            seeds.extend(current_seeds.borrow().configured_seeds());
        }
        let resolved_seeds = if seeds.is_empty() {
            None
        } else {
            Some(seeds::spawn_resolver(
                seeds,
                seeds::SavedAnswers::new(),
                &self.contact_points.is_node_isolated,
            ))
        };
        self.stats.seeds.clone_from(&resolved_seeds);
        self.stats.has_seed_news = true;
        let addresses =
            resolved_seeds.as_ref().map_or_else(Vec::new, |receiver| receiver.borrow().addresses());
        self.contact_points.resolved = resolved_seeds;
        let now = self.clock.now();
        self.contact_points.apply_to_core(&mut self.core, now, addresses);
    }
}
