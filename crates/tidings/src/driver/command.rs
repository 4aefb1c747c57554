//! The commands that `Node` handles send to the driver, and their execution.

use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use tidings_core::{Key, Lifetime, Request, Time, UnresponsiveNodes, Value};
use tokio::sync::{mpsc, oneshot, watch};

use super::{Driver, WriteReplySender, respond};
use crate::diagnostics::status_builder::DriverStateView;
use crate::error::Error;
use crate::membership::join_probes::JoinProbe;
use crate::membership::live_nodes::LiveSnapshot;
use crate::services::restart_marker;

type DriverWork = Box<dyn FnOnce(&mut Driver, Time) + Send>;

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
    /// Runs a closure with read-only access to the core and the driver's statistics.
    Inspect(Box<dyn FnOnce(&DriverStateView<'_>) + Send>),
    /// Runs a closure that may change the driver. The features send their commands in this way, so that each is
    /// written in its feature's folder.
    Run(DriverWork),
    /// Checks at the given interval for live nodes that have stopped responding, and replies once there is at
    /// least one.
    WaitForSilentNode(Duration, oneshot::Sender<UnresponsiveNodes>),
    /// Changes the address that this node advertises to other nodes.
    Advertise(SocketAddr, oneshot::Sender<Result<(), Error>>),
    /// Subscribes to a snapshot of the cluster, which the driver keeps up to date from then on.
    WatchSnapshot(oneshot::Sender<watch::Receiver<LiveSnapshot>>),
    /// Sends a name query to an address through which the node is about to join.
    SendJoinProbe(JoinProbe),
    /// Saves the addresses of the known nodes. Replies once they are on disk, or the save has failed.
    SavePeers(oneshot::Sender<()>),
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

    /// Creates a command that runs `work`, even if its caller has gone, and replies with the result.
    pub(crate) fn run<T: Send + 'static>(
        work: impl FnOnce(&mut Driver, Time) -> T + Send + 'static,
        reply: oneshot::Sender<T>,
    ) -> Self {
        Self::Run(Box::new(move |driver, now| respond(reply, work(driver, now))))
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
            Self::Inspect(_) => "Inspect",
            Self::Run(_) => "Run",
            Self::WaitForSilentNode(..) => "WaitForSilentNode",
            Self::Advertise(..) => "Advertise",
            Self::WatchSnapshot(_) => "WatchSnapshot",
            Self::SendJoinProbe(_) => "SendJoinProbe",
            Self::SavePeers(_) => "SavePeers",
            Self::Pause(..) => "Pause",
            Self::Leave => "Leave",
            Self::StopForRestart => "StopForRestart",
            Self::Stop => "Stop",
        })
    }
}

impl Driver {
    /// Executes a command from a `Node` handle.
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
            Command::Inspect(inspect) => inspect(&self.up_to_date_view(now)),
            Command::Run(work) => work(self, now),
            Command::WaitForSilentNode(check_interval, reply) => {
                self.replies.unresponsive_node_waiters.add(now.moment, check_interval, reply);
            }
            Command::Advertise(address, reply) => respond(reply, self.address_updater().advertise(address)),
            Command::WatchSnapshot(reply) => respond(reply, self.subscribe_to_live_snapshot(now)),
            Command::SavePeers(reply) => self.state_saver().reply_when_peers_saved(reply),
            Command::Leave => self.core.leave(now),
            Command::StopForRestart => {
                if self.serves_own_instances {
                    restart_marker::write(&mut self.core, now);
                }
                self.core.stop_for_restart(now);
            }
            Command::Pause(..) | Command::SendJoinProbe(_) | Command::Stop => {
                unreachable!("see `event_loop`")
            }
        }
    }

    /// Returns the state for a read, after [expiring values](Self::expire_values_and_emit_events).
    fn up_to_date_view(&mut self, now: Time) -> DriverStateView<'_> {
        self.stats.runtime_stalls.on_wakeup();
        self.expire_values_and_emit_events(now);
        // A synchronous reader must not lag behind what this read shows.
        self.shared_keys.flush(&mut self.core, &self.clock);
        DriverStateView { core: &self.core, now, stats: &self.stats }
    }
}
