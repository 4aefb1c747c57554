//! [`DirectoryReader`], the handle through which lookups, balancers and watchers read the node's directory.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidings_core::{Member, NodeName, NodeState, UnresponsiveNodes, Value};
use tidings_services::{Directory, Isolation, Label, Membership, NodeDescription};
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use crate::diagnostics::status_builder::DriverStateView;
use crate::driver::Command;
use crate::error::Error;
use crate::node::{Node, WeakNode};
use crate::services::shared_directory::{Scope, SharedDirectory};

/// A handle to a node's service directory, which does not keep the node running.
#[derive(Debug, Clone)]
pub struct DirectoryReader {
    node: WeakNode,
    shared: Arc<SharedDirectory>,
}

/// Reports when a lookup may have a new result. Created by [`DirectoryReader::subscribe`].
#[derive(Debug)]
pub struct DirectorySubscription {
    reader: DirectoryReader,
    scope: Scope,
    receiver: watch::Receiver<()>,
}

impl DirectoryReader {
    /// Creates a reader for `node`, unless the node has stopped.
    pub async fn new(node: &Node) -> Result<Self, Error> {
        let shared = node.inspect_state(|view| Arc::clone(&view.stats.shared_directory)).await?;
        Ok(Self { node: node.downgrade(), shared })
    }

    /// Returns the current directory, unless the node has stopped.
    pub async fn directory(&self) -> Result<Arc<Directory>, Error> {
        if let Some(directory) = self.cached() {
            return Ok(directory);
        }
        // The refresh happens even if this call is cancelled, so that the next call finds its result.
        let refresh = |reply: oneshot::Sender<_>| {
            Command::Inspect(Box::new(|view| _ = reply.send(view.current_directory())))
        };
        self.node.upgrade().ok_or(Error::Stopped)?.call_driver(refresh).await
    }

    /// Returns whether the node was cut off in its latest round, without waiting for the node.
    #[must_use]
    pub fn was_cut_off(&self) -> bool {
        self.shared.was_cut_off()
    }

    /// Returns the directory if it needs no refresh.
    pub(crate) fn cached(&self) -> Option<Arc<Directory>> {
        self.shared.current().filter(|_| !self.node.runtime().has_stopped())
    }

    /// Subscribes to the changes of `service`, or of all services if it is `None`. Read the directory after
    /// this call, so that no change is missed in between.
    #[must_use]
    pub fn subscribe(&self, service: Option<Label>) -> DirectorySubscription {
        let (receiver, needs_task) = self.shared.subscribe(service.clone());
        if needs_task {
            self.node.runtime().spawn(self.clone().refresh_for_subscribers());
        }
        DirectorySubscription { reader: self.clone(), scope: service, receiver }
    }

    /// Keeps the directory current for as long as there are subscribers, because only a refresh wakes them.
    async fn refresh_for_subscribers(self) {
        while self.shared.keep_refreshing() && self.directory().await.is_ok() {
            let _ = timeout(self.shared.remaining_lifetime(), self.shared.invalidated.notified()).await;
        }
    }
}

impl DirectorySubscription {
    /// Waits for the next change, or fails once the node has stopped. This method is cancel safe.
    pub async fn changed(&mut self) -> Result<(), Error> {
        tokio::select! {
            biased;
            () = self.reader.node.runtime().stopped() => Err(Error::Stopped),
            result = self.receiver.changed() => result.map_err(|_| Error::Stopped),
        }
    }
}

impl Drop for DirectorySubscription {
    fn drop(&mut self) {
        self.reader.shared.unsubscribe(&self.scope);
    }
}

impl DriverStateView<'_> {
    pub(crate) fn current_directory(&self) -> Arc<Directory> {
        let build_partial = |nodes: &[NodeState], had_joined: bool| {
            let members = nodes.iter().map(|state| &state.member);
            let mut inputs = MembershipInputs::read(self, members.clone());
            // A node that has joined still counts as joined if its seeds change.
            inputs.has_joined |= had_joined && !self.lacks_other_machines();
            Directory::with_membership(nodes, &inputs.unresponsive, inputs.build(members))
        };
        // Another reader may have refreshed the directory while this one waited for the driver.
        let shared = &self.stats.shared_directory;
        shared.current().unwrap_or_else(|| shared.refresh(self.core, self.now.moment, build_partial))
    }
}

/// What a [`Membership`] needs besides the members.
pub(crate) struct MembershipInputs {
    unresponsive: UnresponsiveNodes,
    encoded_descriptions: BTreeMap<NodeName, Value>,
    has_joined: bool,
    isolation: Isolation,
}

impl MembershipInputs {
    pub(crate) fn read<'a>(
        view: &DriverStateView<'_>,
        members: impl Iterator<Item = &'a Member> + Clone,
    ) -> Self {
        let unresponsive = view.core.unresponsive_nodes(view.now.moment);
        Self {
            isolation: view.isolation(members, &unresponsive),
            unresponsive,
            encoded_descriptions: view.core.descriptions(),
            has_joined: view.has_joined() && !view.lacks_other_machines(),
        }
    }

    pub(crate) fn read_with_members(view: &DriverStateView<'_>) -> (Vec<Member>, Self) {
        let members = view.core.members(view.now.moment);
        let inputs = Self::read(view, members.iter());
        (members, inputs)
    }

    pub(crate) fn build<'a>(&self, members: impl Iterator<Item = &'a Member> + Clone) -> Membership {
        let encoded = self.encoded_descriptions.iter();
        let descriptions =
            encoded.map(|(name, value)| (name.clone(), NodeDescription::from_value(value))).collect();
        Membership::new(members, &self.unresponsive, &descriptions, self.has_joined, &self.isolation)
    }
}
