//! [`Node::join`], which merges the cluster of a running node with the cluster at another address, and
//! [`Node::joined`], which waits for a cluster's state.

use std::hash::{BuildHasher as _, RandomState};
use std::net::SocketAddr;
use std::time::Duration;

use tidings_core::internal::NameHolder;
use tidings_core::{MemberState, NodeId, NodeName};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::driver::Command;
use crate::driver::own_description::publish_own_description;
use crate::error::Error;
use crate::membership::join_probes::{JoinProbe, JoinProbeReply};
use crate::net::is_local_ip;
use crate::node::Node;
use crate::seeds::join_attempt::{JoinAttempt, JoinOutcome};
use crate::seeds::{self, Seed};

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long each of the three steps may take: identifying the other node, checking the name, and merging.
const STEP_TIMEOUT: Duration = Duration::from_secs(3);
const RESEND_INTERVAL: Duration = Duration::from_millis(250);
/// How long the TCP test of an address that does not answer datagrams may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long `join` waits for the disk to save the new peers.
const SAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// # Joining
///
/// Wait until the node has joined its cluster, or join one after the node has started.
impl Node {
    /// Waits until this node has [joined](crate::diagnostics::Status::joined) its cluster. Until then it may
    /// not know all nodes and keys, so an absent key or a [ring](Self::ring) means little.
    ///
    /// The wait does not end while no seed can be reached, so consider a timeout. A node with a data directory also
    /// waits for the peers of its previous run, even if it has no seeds. If they are all gone for good,
    /// [`remove`](Self::remove) them, or call [`found`](Self::found).
    ///
    /// # Examples
    /// ```
    /// use tidings::testing::Network;
    /// use tidings::Node;
    ///
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), tidings::Error> {
    /// let network = Network::new();
    /// let _ann = Node::builder("ann").network(&network).start().await?;
    /// let bob = Node::builder("bob").network(&network).seeds(["ann"]).start().await?;
    /// bob.joined().await?;
    /// assert_eq!(bob.ring().await?.members().len(), 2);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node stops first.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub async fn joined(&self) -> Result<(), Error> {
        self.call_driver(|reply| Command::Run(Box::new(|driver, _| driver.add_join_waiter(reply)))).await
    }

    /// Declares this node the first of its cluster, for a program that knows so, for example from a file lock.
    ///
    /// From now on the node counts as [joined](Self::joined), whatever happens to its seeds. It keeps contacting them
    /// and the peers of its previous run, and merges with any cluster that answers.
    ///
    /// The [shared keys](crate::shared) become ready at once, with what the node has saved. A node without saved keys
    /// still waits if its map is damaged, or if it knows of a node that has the keys. If the declaration is wrong, the
    /// node serves stale or no keys until it meets its cluster. Nodes that join it no longer wait for silent seeds either.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// The change may still take effect if the future is dropped: see [`Node`](Node#cancel-safety).
    pub async fn found(&self) -> Result<(), Error> {
        self.run_in_driver(|driver, now| {
            driver.own_description.founder = true;
            publish_own_description(&mut driver.core, now, &driver.own_description);
        })
        .await?;
        found_on_own_machine(self).await
    }

    /// The maximum number of addresses that one call of [`join`](Self::join) contacts.
    pub const MAX_JOIN_ADDRESSES: usize = 32;

    /// Contacts `targets`, which are written like [seeds](crate::Builder::seeds), and merges this node's
    /// cluster with the cluster of each node that answers. Returns the result for each address, in order,
    /// within 15 seconds. The other cluster's state may still be arriving at that time.
    ///
    /// Unlike [`add_seeds`](Self::add_seeds), this method does not retry the targets later. A node with a data
    /// directory saves the nodes that answered before the method returns, and finds them again after a restart.
    ///
    /// # Errors
    /// Returns [`Error::Seed`] if any target is invalid, in which case none is contacted, and
    /// [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// The clusters may still merge if the future is dropped.
    pub async fn join<S: AsRef<str>>(
        &self,
        targets: impl IntoIterator<Item = S>,
    ) -> Result<Vec<JoinAttempt>, Error> {
        let targets = seeds::parse_seeds(targets, self.network())?;
        let node = self.clone();
        self.runtime().run(async move { node.join_targets(targets).await }).await?
    }

    /// Implements [`join`](Self::join). It must run on the node's runtime.
    async fn join_targets(&self, targets: Vec<Seed>) -> Result<Vec<JoinAttempt>, Error> {
        let mut attempts = Vec::new();
        let mut contacts = JoinSet::new();
        for (target, lookup) in seeds::resolve_once(targets, LOOKUP_TIMEOUT).await {
            let addresses = match lookup {
                Ok(addresses) if !addresses.is_empty() => addresses,
                failure => {
                    let cause = failure.map_or_else(|error| error.to_string(), |_| "no address found".into());
                    attempts.push(JoinAttempt {
                        target,
                        address: None,
                        outcome: JoinOutcome::Unresolved(cause),
                    });
                    continue;
                }
            };
            for address in addresses {
                let target = target.clone();
                if contacts.len() == Self::MAX_JOIN_ADDRESSES {
                    attempts.push(JoinAttempt { target, address: None, outcome: JoinOutcome::Skipped });
                    break;
                }
                let index = attempts.len();
                attempts.push(JoinAttempt { target, address: Some(address), outcome: JoinOutcome::NoAnswer });
                let node = self.clone();
                contacts.spawn(async move { (index, node.join_address(address).await) });
            }
        }
        while let Some(contact) = contacts.join_next().await {
            // The runtime cancels the contacts when it shuts down.
            let (index, outcome) = contact.map_err(|_| Error::Stopped)?;
            attempts[index].outcome = outcome?;
        }
        if attempts.iter().any(|attempt| matches!(attempt.outcome, JoinOutcome::Joined(_))) {
            // A disk that hangs or fails is reported in the status, and does not undo the join.
            let _ = timeout(SAVE_TIMEOUT, self.call_driver(Command::SavePeers)).await;
        }
        Ok(attempts)
    }

    async fn join_address(&self, address: SocketAddr) -> Result<JoinOutcome, Error> {
        if let Some(obstacle) = self.find_join_obstacle(address).await? {
            return Ok(obstacle);
        }
        let local_id = self.name().id();
        // The first query is anonymous, so that a process with this node's name does not see a rival.
        let peer_id = match self.query_name_holder(address, NodeId(random_u64())).await? {
            Some(JoinProbeReply::Answer(peer_id, _)) => peer_id,
            Some(JoinProbeReply::Echo) => return Ok(JoinOutcome::OwnAddress),
            Some(JoinProbeReply::UnknownKey(fingerprint)) => return Ok(JoinOutcome::UnknownKey(fingerprint)),
            None => return self.diagnose_silence(address).await,
        };
        // Merging with a cluster that uses this node's name would stop one of the two processes.
        if peer_id == local_id {
            return Ok(JoinOutcome::NameTaken(address));
        }
        if self.live_member_name(peer_id).await?.is_none() {
            let Some(JoinProbeReply::Answer(_, holder)) = self.query_name_holder(address, local_id).await?
            else {
                return Ok(JoinOutcome::Incomplete);
            };
            if let NameHolder::At(holder_address) = holder
                && holder_address != self.address()
            {
                return Ok(JoinOutcome::NameTaken(holder_address));
            }
        }
        let deadline = Instant::now() + STEP_TIMEOUT;
        while Instant::now() < deadline {
            self.send_command(Command::Run(Box::new(move |driver, now| {
                driver.core.handle_join(now, address);
            })))
            .await?;
            sleep(RESEND_INTERVAL).await;
            if let Some(name) = self.live_member_name(peer_id).await? {
                return Ok(JoinOutcome::Joined(name));
            }
        }
        Ok(JoinOutcome::Incomplete)
    }

    /// Returns the reason why this node's own settings rule out a join through `address`, if they do.
    async fn find_join_obstacle(&self, address: SocketAddr) -> Result<Option<JoinOutcome>, Error> {
        let family = self.inspect_state(|view| view.core.config().reach).await?;
        let is_remote = || !address.ip().is_loopback() && is_local_ip(address.ip()) == Some(false);
        Ok(if self.run_in_driver(|driver, _| driver.contact_points.are_neighbours).await? {
            Some(JoinOutcome::FixedNeighbours)
        } else if address == self.address() {
            Some(JoinOutcome::OwnAddress)
        } else if self.address().ip().is_loopback() && is_remote() {
            Some(JoinOutcome::LoopbackOnly)
        } else if !family.covers(address) {
            Some(JoinOutcome::OtherFamily)
        } else {
            None
        })
    }

    /// Asks `address` which process holds the name with the id `subject`. Returns `None` on a timeout.
    async fn query_name_holder(
        &self,
        address: SocketAddr,
        subject: NodeId,
    ) -> Result<Option<JoinProbeReply>, Error> {
        let (replies, mut receiver) = mpsc::channel(1);
        let probe = JoinProbe { address, subject, exchange_id: (random_u64() >> 32) as u32, replies };
        let deadline = Instant::now() + STEP_TIMEOUT;
        while Instant::now() < deadline {
            self.send_command(Command::SendJoinProbe(probe.clone())).await?;
            if let Ok(reply) = timeout(RESEND_INTERVAL, receiver.recv()).await {
                return Ok(reply);
            }
        }
        Ok(None)
    }

    /// Tests whether anything listens at an address that answers no datagrams. Nodes never reply to other
    /// clusters, so an open TCP port is the only sign of such a node.
    async fn diagnose_silence(&self, address: SocketAddr) -> Result<JoinOutcome, Error> {
        let uses_tcp = self.inspect_state(|view| !view.stats.has_custom_transport).await?;
        let is_open =
            uses_tcp && matches!(timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await, Ok(Ok(_)));
        Ok(if is_open { JoinOutcome::Ignored } else { JoinOutcome::NoAnswer })
    }

    async fn live_member_name(&self, id: NodeId) -> Result<Option<NodeName>, Error> {
        self.inspect_state(move |view| {
            if view.core.member_state(id) != Some(MemberState::Live) {
                return None;
            }
            view.core
                .members(view.now.moment)
                .into_iter()
                .map(|member| member.name)
                .find(|name| name.id() == id)
        })
        .await
    }
}

/// Returns an unpredictable number. Unlike a read of the system's entropy, this has no error to handle.
fn random_u64() -> u64 {
    RandomState::new().hash_one(())
}

/// Like [`Node::found`], but without telling the cluster, because each machine does so for its own workers.
pub async fn found_on_own_machine(node: &Node) -> Result<(), Error> {
    node.run_in_driver(|driver, now| {
        driver.core.found(now);
        driver.end_seed_check();
        driver.shared_keys.flush(&mut driver.core, &driver.clock);
    })
    .await
}
