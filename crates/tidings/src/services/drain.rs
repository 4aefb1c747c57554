//! Draining: taking service instances out of service, and waiting until the cluster knows.
//!
//! A drained instance stays registered, but lookups no longer return it. To learn which nodes have applied
//! that write, the node sends a query after it, as a barrier: nodes apply an owner's writes in order, so a
//! node that responds to the query also has the write. On a slow link, the query waits behind the node's
//! other writes, whereas the drain overtakes them. Nodes that are slow to respond are therefore also asked
//! for a receipt of the health keys alone.

use std::collections::BTreeSet;
use std::time::Duration;

use tidings_core::{Key, Lifetime, MemberState, NodeName, Topic, Value};
use tidings_services::{Health, Registration, mark_drained};
use tokio::sync::Mutex;

use crate::driver::Command;
use crate::error::Error;
use crate::node::{Node, WRITE_RETRY_TIMEOUT};
use crate::topics::cluster_queries;

/// Which nodes have confirmed that an instance is out of service. Returned by [`Node::drain`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[cfg_attr(feature = "serde", serde(rename = "Drained"))]
#[non_exhaustive]
pub struct DrainReport {
    /// The other nodes that confirmed that the instance is out of service.
    pub known_by: Vec<NodeName>,
    /// The live nodes that did not respond in time, and those from which this node is cut off. They may still
    /// send requests to the instance.
    pub silent: Vec<NodeName>,
    /// Always empty, because every supported release answers queries.
    pub older: Vec<NodeName>,
}

/// The topic of the query that confirms that a drain has reached all nodes. The topic needs no subscribers: a
/// node's response proves that it has received the query, and therefore every earlier write of the querying
/// node.
pub(crate) const DRAIN_CONFIRMATION_TOPIC: &str = "tidings/known";
/// How long a leaving node waits for the others to confirm that its instances are out of service.
pub(crate) const DRAIN_ON_LEAVE_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of nodes that a drain asks for a receipt at once.
const MAX_RECEIPT_REQUESTS: usize = 64;

/// The nodes that have confirmed a drain in either way.
pub(crate) type ConfirmedNodes = Mutex<BTreeSet<NodeName>>;

impl Node {
    /// Takes all of this node's healthy service instances out of service before the node leaves. Returns once
    /// all live nodes have confirmed the change, or after [`DRAIN_ON_LEAVE_TIMEOUT`].
    pub(crate) async fn drain_all_instances(&self) -> Result<(), Error> {
        let name = self.name().clone();
        let own_state = self.inspect_state(move |view| view.core.state(&name, view.now.moment)).await?;
        let mut to_drain = Vec::new();
        let mut has_drained_instances = false;
        for (key, entry) in own_state.into_iter().flat_map(|own_state| own_state.entries) {
            let registration =
                Registration::parse_key(key.as_str()).and_then(|_| Registration::from_value(&entry.value));
            let Some(registration) = registration else { continue };
            has_drained_instances |= registration.is_drained();
            if registration.health == Health::Passing
                && let Some(drained_value) = mark_drained(&entry.value)
            {
                to_drain.push((key, drained_value, entry.lifetime));
            }
        }
        if to_drain.is_empty() && !has_drained_instances {
            return Ok(());
        }
        self.write_drained_registrations(to_drain).await?;
        wait_for_write_propagation(self, DRAIN_ON_LEAVE_TIMEOUT).await.map(drop)
    }

    /// Publishes the registrations that mark service instances as drained (out of service). Each keeps the
    /// remaining lifetime of the registration that it replaces.
    pub(crate) async fn write_drained_registrations(
        &self,
        instances: Vec<(Key, Value, Lifetime)>,
    ) -> Result<(), Error> {
        let (permanent, expiring): (Vec<_>, Vec<_>) =
            instances.into_iter().partition(|(.., lifetime)| *lifetime == Lifetime::default());
        for (key, drained_value, lifetime) in expiring {
            // The remaining time to live may have dropped below the minimum that a write accepts.
            let ttl = lifetime.ttl.map(|ttl| ttl.max(Lifetime::MIN_TTL));
            self.set_with_lifetime([(key.as_str(), drained_value)], Lifetime { ttl, ..lifetime }).await?;
        }
        if permanent.is_empty() {
            return Ok(());
        }
        let pairs: Vec<_> =
            permanent.into_iter().map(|(key, drained_value, _)| (key, Some(drained_value))).collect();
        self.retry_write_while_throttled(WRITE_RETRY_TIMEOUT, |reply| Command::Announce(pairs.clone(), reply))
            .await
            .map(drop)
    }

    /// Returns the peers that may well be running, although this node has not joined them or is isolated.
    async fn peers_out_of_reach(&self) -> Result<Vec<NodeName>, Error> {
        let membership = self.membership().await?;
        if !membership.has_joined() {
            return self.missing_members().await;
        }
        let lost = membership.nodes().iter().filter(|(_, status)| status.is_lost_in_isolation);
        Ok(lost.map(|(name, _)| name.clone()).collect())
    }

    /// Adds the nodes that respond to a query to `confirmed`, until all have or `timeout` has passed.
    pub(crate) async fn confirm_by_query(
        &self,
        confirmed: &ConfirmedNodes,
        timeout: Duration,
    ) -> Result<(), Error> {
        let topic = Topic::new(DRAIN_CONFIRMATION_TOPIC)?;
        let mut replies = self.start_query(topic, Value::from(b""), timeout).await?;
        while let Some(node) = replies.next_responder().await {
            confirmed.lock().await.insert(node);
        }
        Ok(())
    }

    /// Keeps asking the live nodes that are not `confirmed` for a receipt, and returns when none is left.
    async fn confirm_by_receipts(&self, confirmed: &ConfirmedNodes) -> Result<(), Error> {
        let (revision, interval) = self
            .inspect_state(|view| {
                ((view.core.generation(), view.core.own_version()), view.core.config().interval)
            })
            .await?;
        let mut request_count = 0;
        loop {
            self.runtime().sleep(interval / 4).await?;
            let (informed, mut pending): (Vec<_>, Vec<_>) = self
                .inspect_state(move |view| {
                    let members = view.core.members(view.now.moment).into_iter();
                    members
                        .filter(|member| member.standing == MemberState::Live)
                        .map(|member| member.name)
                        .partition(|name| view.core.health_receipt(name) >= Some(revision))
                })
                .await?;
            let mut confirmed = confirmed.lock().await;
            confirmed.extend(informed);
            pending.retain(|name| !confirmed.contains(name));
            drop(confirmed);
            if pending.is_empty() {
                return Ok(());
            }
            let first = request_count % pending.len();
            pending.rotate_left(first);
            pending.truncate(MAX_RECEIPT_REQUESTS);
            request_count += pending.len();
            self.send_command(Command::Run(Box::new(move |driver, now| {
                driver.core.request_health_receipts(now, &pending);
            })))
            .await?;
        }
    }
}

/// Waits up to `timeout` until lookups on all live nodes show this node's current registrations, and
/// reports which ones do. The agent, which publishes its drains itself, uses this in place of
/// [`drain`](Node::drain).
pub async fn wait_for_write_propagation(node: &Node, timeout: Duration) -> Result<DrainReport, Error> {
    let confirmed = ConfirmedNodes::new(BTreeSet::from([node.name().clone()]));
    tokio::select! {
        biased;
        result = node.confirm_by_receipts(&confirmed) => result?,
        result = node.confirm_by_query(&confirmed, timeout) => result?,
    }
    let confirmed = confirmed.into_inner();
    let known_by = confirmed.iter().filter(|name| *name != node.name()).cloned().collect();
    let mut unreached = node.peers_out_of_reach().await?;
    unreached.retain(|name| !confirmed.contains(name));
    let mut silent = node
        .inspect_state(move |view| cluster_queries::silent_nodes(view.core, view.now, &confirmed))
        .await?;
    silent.extend(unreached);
    silent.sort_unstable();
    silent.dedup();
    Ok(DrainReport { known_by, silent, older: Vec::new() })
}
