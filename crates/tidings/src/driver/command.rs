//! The commands that `Node` handles send to the driver, and their execution.

use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use tidings_core::{
    Gossiper, Key, Lifetime, NodeName, QueryId, RemoveError, RemovedNode, Request, SharedRecord, Time, Topic,
    UnresponsiveNodes, Value,
};
use tokio::sync::{mpsc, oneshot, watch};

use super::join_probes::JoinProbe;
use super::{ChangeRequestReplySender, Driver, WriteReplyReceiver, WriteReplySender, respond};
use crate::diagnostics::gossip_exchange_log::Exchange;
use crate::diagnostics::status_builder::DriverStateView;
use crate::disk::installation::Installation;
use crate::encryption::key_file::KeyChange;
use crate::encryption::{KeyFileReload, ReloadedKeys};
use crate::error::Error;
use crate::membership::live_nodes::LiveSnapshot;
use crate::seeds::{self, Seed};
use crate::shared::link::{WriteFn, WriteResult};
use crate::testing::fault_injection::FaultInjector;
use crate::topics::cluster_queries::QueryReplyReceiver;
use crate::topics::publish_receipt::PublishReceipt;
use crate::topics::{StartPosition, SubscriptionInboxAndWakeup};

/// A command from a `Node` handle to the driver. Most variants end with the channel for their reply.
pub(crate) enum Command {
    /// Sets keys of this node. Replies once the write is visible, which means that it can be read and
    /// gossiped.
    Set(Vec<(Key, Value)>, Lifetime, WriteReplySender),
    /// Sets keys like `Set`, and deletes this node's other keys with the given prefix.
    ReplacePrefix(String, Vec<(Key, Value)>, WriteReplySender),
    /// Sets keys, or deletes those whose value is `None`, without waiting for the disk.
    Announce(Vec<(Key, Option<Value>)>, WriteReplySender),
    /// Replies once all writes that can already be read are also saved to disk. Replies earlier if the disk
    /// fails or is too slow.
    WaitUntilSaved(oneshot::Sender<()>),
    /// Sets or deletes a key of this node, provided that the request's expected revision, if any, matches.
    ChangeKey(Request, WriteReplySender),
    /// Asks the named node to change one of its keys, and waits up to the given timeout for the outcome.
    RequestChange(NodeName, Request, Duration, ChangeRequestReplySender),
    /// Turns node maintenance on with the given reason, or off.
    SetMaintenance(Option<Value>, oneshot::Sender<Result<(), Error>>),
    /// Removes another node that is no longer live from the cluster.
    RemoveNode(NodeName, oneshot::Sender<Result<RemovedNode, Error>>),
    /// Runs a closure with read-only access to the core and the driver's statistics.
    Inspect(Box<dyn FnOnce(&DriverStateView<'_>) + Send>),
    /// Checks at the given interval for live nodes that have stopped responding, and replies once there is at
    /// least one.
    WaitForSilentNode(Duration, oneshot::Sender<UnresponsiveNodes>),
    /// Changes the address that this node advertises to other nodes.
    Advertise(SocketAddr, oneshot::Sender<Result<(), Error>>),
    /// Replaces the application's own status warnings for the given subject.
    SetWarnings(String, Vec<String>),
    /// Subscribes to a snapshot of the cluster, which the driver keeps up to date from then on.
    WatchSnapshot(oneshot::Sender<watch::Receiver<LiveSnapshot>>),
    /// Publishes a message on a topic, and replies with the message's sequence number.
    Publish(Topic, Value, oneshot::Sender<Result<PublishReceipt, Error>>),
    /// Subscribes to a topic, starting at the given position.
    Subscribe(Topic, StartPosition, oneshot::Sender<Result<SubscriptionInboxAndWakeup, Error>>),
    /// Sends a query to the subscribers of a topic, and collects their replies until the given timeout.
    Query(Topic, Value, Duration, oneshot::Sender<Result<QueryReplyReceiver, Error>>),
    /// Asks every node which state it sees for each other node, and collects the replies until the given
    /// timeout.
    QueryViews(Duration, oneshot::Sender<Result<QueryReplyReceiver, Error>>),
    /// Changes a key of this node, and asks all nodes how the write reached them. Collects the replies until
    /// the given timeout.
    Trace(Request, Duration, oneshot::Sender<Result<(QueryReplyReceiver, WriteReplyReceiver), Error>>),
    /// Answers a query on behalf of the local subscriber with the given index. The reply says whether the
    /// querying node was still waiting.
    AnswerQuery(QueryId, u32, Value, oneshot::Sender<Result<bool, Error>>),
    /// Runs a closure that changes a setting of the running core.
    Reconfigure(Box<dyn FnOnce(&mut Gossiper) + Send>),
    /// Asks these nodes up to which revision their lookups have this node's registrations.
    RequestHealthReceipts(Vec<NodeName>),
    /// Sets or deletes shared keys. Replies before the write is saved.
    WriteShared(WriteFn, oneshot::Sender<WriteResult>),
    /// Merges the shared keys that another node has saved.
    MergeSavedShared(Vec<SharedRecord>, oneshot::Sender<()>),
    /// Prepares the shared keys for leaving. Replies whether the node should wait for its peers.
    BeginSharedHandover(oneshot::Sender<bool>),
    /// Starts a reload of the key file. The reply is `None` if the node has no key file.
    BeginKeyReload(oneshot::Sender<Option<KeyFileReload>>),
    /// Returns the record of the encryption keys in the data directory, if the node has one.
    Installation(oneshot::Sender<Option<Arc<Installation>>>),
    /// Applies the keys that a reload read from the key file. The reply says whether the keys changed.
    FinishKeyReload(ReloadedKeys, oneshot::Sender<bool>),
    /// Changes the encryption keys of the cluster. If the flag is true, the change is made even if some nodes
    /// could then no longer communicate.
    ChangeKeyring(KeyChange, bool, oneshot::Sender<Result<(), Error>>),
    /// Sets whether all nodes must use encryption. The reply lists the nodes that this would lock out; if
    /// there are any, nothing has changed.
    RequireEncryption(bool, oneshot::Sender<Vec<NodeName>>),
    /// Replaces the seeds, or the neighbours if the node was started with neighbours. If the flag is true,
    /// the existing ones are kept as well.
    UpdateSeeds(Vec<Seed>, bool, oneshot::Sender<()>),
    /// Replies whether the node gossips only with a fixed list of neighbours.
    HasFixedNeighbours(oneshot::Sender<bool>),
    /// Sends a name query to an address through which the node is about to join.
    SendJoinProbe(JoinProbe),
    /// Starts one gossip exchange with the given address.
    Join(SocketAddr),
    /// Declares the node the first of its cluster.
    Found(oneshot::Sender<()>),
    /// Replies once the node has joined its cluster.
    WaitUntilJoined(oneshot::Sender<()>),
    /// Saves the addresses of the known nodes. Replies once they are on disk, or the save has failed.
    SavePeers(oneshot::Sender<()>),
    /// Replies with the gossip exchanges that this node started recently.
    ListExchanges(oneshot::Sender<Vec<Exchange>>),
    /// Replaces the network faults, such as packet loss and delay, that are injected into outgoing traffic.
    InjectFaults(Box<FaultInjector>, oneshot::Sender<()>),
    /// Pauses the driver until the sender of the first channel is dropped. Replies once the driver is paused.
    Pause(oneshot::Receiver<()>, oneshot::Sender<()>),
    /// Announces the departure to the cluster, and then stops the node.
    Leave,
    /// Hands the last writes to a peer, and then stops the node without a departure.
    StopForRestart,
    /// Stops the node without announcing it.
    Stop,
}

/// A read of the driver's state that survives the cancellation of the future that started it.
///
/// A reader in a `select!` loop may be cancelled before every answer. If each call asked again, the reader would
/// never get one, and its requests would keep the driver busy.
#[derive(Debug)]
pub(crate) struct ResumableRead<T> {
    commands: mpsc::WeakSender<Command>,
    response: AssertUnwindSafe<Option<oneshot::Receiver<T>>>,
}

impl<T: Send + 'static> ResumableRead<T> {
    pub(crate) fn new(commands: mpsc::WeakSender<Command>) -> Self {
        Self { commands, response: AssertUnwindSafe(None) }
    }

    /// Returns whether the next [`read`](Self::read) takes over the request of a cancelled call.
    pub(crate) fn is_pending(&self) -> bool {
        self.response.is_some()
    }

    pub(crate) fn abandon(&mut self) {
        *self.response = None;
    }

    /// Runs `read` in the driver, unless a request is still pending, and returns the answer.
    pub(crate) async fn read(
        &mut self,
        read: impl FnOnce(&DriverStateView<'_>) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let response = match &mut *self.response {
            Some(response) => response,
            slot @ None => {
                let (reply, response) = oneshot::channel();
                let commands = self.commands.upgrade().ok_or(Error::Stopped)?;
                commands.send(Command::inspect(read, reply)).await.map_err(|_| Error::Stopped)?;
                slot.insert(response)
            }
        };
        let result = response.await.map_err(|_| Error::Stopped);
        self.abandon();
        result
    }
}

impl Command {
    /// Creates a command that replies with the result of `read`. It costs nothing if its caller has gone.
    pub(crate) fn inspect<T: Send + 'static>(
        read: impl FnOnce(&DriverStateView<'_>) -> T + Send + 'static,
        reply: oneshot::Sender<T>,
    ) -> Self {
        Self::Inspect(Box::new(move |view| {
            if !reply.is_closed() {
                respond(reply, read(view));
            }
        }))
    }
}

impl std::fmt::Debug for Command {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Set(..) => "Set",
            Self::ReplacePrefix(..) => "ReplacePrefix",
            Self::Announce(..) => "Announce",
            Self::WaitUntilSaved(_) => "WaitUntilSaved",
            Self::ChangeKey(..) => "ChangeKey",
            Self::RequestChange(..) => "RequestChange",
            Self::SetMaintenance(..) => "SetMaintenance",
            Self::RemoveNode(..) => "RemoveNode",
            Self::Inspect(_) => "Inspect",
            Self::WaitForSilentNode(..) => "WaitForSilentNode",
            Self::Advertise(..) => "Advertise",
            Self::SetWarnings(..) => "SetWarnings",
            Self::WatchSnapshot(_) => "WatchSnapshot",
            Self::Publish(..) => "Publish",
            Self::Subscribe(..) => "Subscribe",
            Self::Query(..) => "Query",
            Self::QueryViews(..) => "QueryViews",
            Self::Trace(..) => "Trace",
            Self::AnswerQuery(..) => "AnswerQuery",
            Self::Reconfigure(_) => "Reconfigure",
            Self::RequestHealthReceipts(_) => "RequestHealthReceipts",
            Self::WriteShared(..) => "WriteShared",
            Self::MergeSavedShared(..) => "MergeSavedShared",
            Self::BeginSharedHandover(_) => "BeginSharedHandover",
            Self::BeginKeyReload(_) => "BeginKeyReload",
            Self::Installation(_) => "Installation",
            Self::FinishKeyReload(..) => "FinishKeyReload",
            Self::ChangeKeyring(..) => "ChangeKeyring",
            Self::RequireEncryption(..) => "RequireEncryption",
            Self::UpdateSeeds(..) => "UpdateSeeds",
            Self::HasFixedNeighbours(_) => "HasFixedNeighbours",
            Self::SendJoinProbe(_) => "SendJoinProbe",
            Self::Join(_) => "Join",
            Self::Found(_) => "Found",
            Self::WaitUntilJoined(_) => "WaitUntilJoined",
            Self::SavePeers(_) => "SavePeers",
            Self::ListExchanges(_) => "ListExchanges",
            Self::InjectFaults(..) => "InjectFaults",
            Self::Pause(..) => "Pause",
            Self::Leave => "Leave",
            Self::StopForRestart => "StopForRestart",
            Self::Stop => "Stop",
        })
    }
}

impl Driver {
    /// Executes a command from a `Node` handle.
    #[expect(clippy::too_many_lines, reason = "this is a flat table with one arm for each command")]
    pub(super) fn handle_command(&mut self, command: Command) {
        let now = self.clock.now();
        match self.mask_registrations(command) {
            Command::Set(key_values, lifetime, reply) => {
                let result = self.core.set_with_lifetime(now, key_values, lifetime);
                self.replies.reply_when_write_visible(result, reply);
            }
            Command::ReplacePrefix(prefix, key_values, reply) => {
                let result = self.core.replace_prefix(now, &prefix, key_values);
                self.replies.reply_when_write_visible(result, reply);
            }
            Command::Announce(key_values, reply) => {
                let result = self.core.announce(now, key_values);
                self.replies.reply_when_write_visible(result, reply);
            }
            Command::WaitUntilSaved(reply) => self.state_saver().reply_when_saved(reply),
            Command::ChangeKey(request, reply) => {
                let result = self.core.compare_and_write(now, request);
                self.replies.reply_when_write_visible(result, reply);
            }
            Command::RequestChange(owner, request, timeout, reply) => {
                self.request_change(now, owner, request, timeout, reply);
            }
            Command::SetMaintenance(reason, reply) => respond(reply, self.set_maintenance(now, reason)),
            Command::RemoveNode(name, reply) => respond(reply, self.remove_node(now, &name)),
            Command::Inspect(inspect) => inspect(&self.up_to_date_view(now)),
            Command::WaitForSilentNode(check_interval, reply) => {
                self.replies.unresponsive_node_waiters.add(now.moment, check_interval, reply);
            }
            Command::Advertise(address, reply) => respond(reply, self.address_updater().advertise(address)),
            Command::SetWarnings(subject, warnings) => {
                self.stats.custom_warnings.insert(subject, warnings);
            }
            Command::WatchSnapshot(reply) => respond(reply, self.subscribe_to_live_snapshot(now)),
            Command::Publish(topic, value, reply) => {
                let receipt = self
                    .core
                    .publish(now, &topic, value)
                    .map(|seq| PublishReceipt { seq, last_dropped_seq: self.core.last_dropped_seq(&topic) });
                respond(reply, receipt.map_err(Error::from));
            }
            Command::Subscribe(topic, start_position, reply) => {
                respond(reply, self.subscriptions.add(&self.core, now, topic, start_position));
            }
            Command::Query(topic, value, timeout, reply) => {
                respond(reply, self.replies.queries.start_query(&mut self.core, now, &topic, value, timeout));
            }
            Command::QueryViews(timeout, reply) => {
                let result = self.replies.queries.start_membership_views_query(&mut self.core, now, timeout);
                respond(reply, result);
            }
            Command::Trace(request, timeout, reply) => {
                respond(reply, self.start_write_trace(now, request, timeout));
            }
            Command::AnswerQuery(query, subscriber_index, value, reply) => {
                let result = self.core.answer_query(now, query, subscriber_index, value);
                respond(reply, result.map_err(Error::from));
            }
            Command::Reconfigure(reconfigure) => reconfigure(&mut self.core),
            Command::RequestHealthReceipts(peers) => self.core.request_health_receipts(now, &peers),
            Command::WriteShared(write, reply) => respond(reply, write(&mut self.core, now)),
            Command::MergeSavedShared(records, reply) => {
                self.core.merge_saved_shared(now, &records);
                // The caller may use a synchronous reader next.
                self.shared_keys.flush(&mut self.core);
                respond(reply, ());
            }
            Command::BeginSharedHandover(reply) => respond(reply, self.core.begin_shared_handover(now)),
            Command::BeginKeyReload(reply) => respond(reply, self.keyring_manager().begin_key_file_reload()),
            Command::Installation(reply) => respond(reply, self.installation.clone()),
            Command::FinishKeyReload(keys, reply) => {
                respond(reply, self.keyring_manager().finish_key_file_reload(keys));
            }
            Command::ChangeKeyring(change, is_forced, reply) => {
                respond(reply, self.keyring_manager().change_keys(&change, is_forced));
            }
            Command::RequireEncryption(is_required, reply) => {
                respond(reply, self.keyring_manager().require_encryption(is_required));
            }
            Command::UpdateSeeds(seeds, keep_existing, reply) => {
                self.update_seeds(seeds, keep_existing);
                respond(reply, ());
            }
            Command::HasFixedNeighbours(reply) => respond(reply, self.contact_points.are_neighbours),
            Command::Join(address) => self.core.handle_join(now, address),
            Command::Found(reply) => {
                self.core.found(now);
                self.end_seed_check();
                self.shared_keys.flush(&mut self.core);
                respond(reply, ());
            }
            Command::WaitUntilJoined(reply) => self.replies.add_join_waiter(reply),
            Command::SavePeers(reply) => self.state_saver().reply_when_peers_saved(reply),
            Command::ListExchanges(reply) => respond(reply, self.recent_exchanges()),
            Command::InjectFaults(fault_injector, reply) => {
                self.fault_injector = Some(fault_injector);
                respond(reply, ());
            }
            Command::Leave => self.core.leave(now),
            Command::StopForRestart => self.core.stop_for_restart(now),
            Command::Pause(..) | Command::SendJoinProbe(_) | Command::Stop => {
                unreachable!("see `event_loop`")
            }
        }
    }

    /// Asks the node `owner` to change one of its keys, and keeps the `reply` channel until the outcome is
    /// known.
    fn request_change(
        &mut self,
        now: Time,
        owner: NodeName,
        request: Request,
        timeout: Duration,
        reply: ChangeRequestReplySender,
    ) {
        if (DriverStateView { core: &self.core, now, stats: &self.stats }).has_failing_disk(&owner) {
            return respond(reply, Err(Error::OwnerDiskFailing { owner }));
        }
        match self.core.request(now, &owner, request, timeout) {
            Ok(request_id) => {
                self.replies.change_requests.insert(request_id, (owner, timeout, reply));
            }
            Err(error) => respond(reply, Err(error.into())),
        }
    }

    /// Removes a node that is no longer live from the cluster. The node may also be a member from before this
    /// node's restart that has not been seen since.
    fn remove_node(&mut self, now: Time, name: &NodeName) -> Result<RemovedNode, Error> {
        let address = self.core.address_and_generation(name).map(|(address, _)| address);
        let result = self.core.remove(now, name);
        if result.is_ok() {
            self.on_node_removed(address);
        }
        if matches!(result, Err(RemoveError::Unknown { .. }))
            && self.stats.missing_previous_members.contains(name)
        {
            // No node has known this member since the restart, so the list of missing members is its only
            // trace.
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

    /// Returns the state for a read, after [expiring values](Self::expire_values_and_emit_events).
    fn up_to_date_view(&mut self, now: Time) -> DriverStateView<'_> {
        self.stats.runtime_stalls.on_wakeup();
        self.expire_values_and_emit_events(now);
        // A synchronous reader must not lag behind what this read shows.
        self.shared_keys.flush(&mut self.core);
        DriverStateView { core: &self.core, now, stats: &self.stats }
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
