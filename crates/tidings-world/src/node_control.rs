//! The methods of [`Simulation`] that act on nodes.
//!
//! They start, crash, pause and restart nodes, inject disk, clock and address faults, and perform the writes
//! and requests of an application.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::OnceLock;
use std::time::Duration;

use tidings_core::{
    AddressFamily, Config, Gossiper, Key, Lifetime, MessageCodec, Moment, NodeName, PublishError, QueryReply,
    RemoveError, RemovedNode, Request, RequestError, RequestId, Time, Value, Version, WriteError,
};

use crate::checker::WriteBatch;
use crate::host_cpu_scheduler::NodeSchedulingState;
use crate::shared_keys::SharedDisk;
use crate::sim_node::{DiskAfterCrash, NodeIndex, PauseState, PausedDelivery, SimNode};
use crate::simulation::Simulation;

impl Simulation {
    /// Starts a new node with an empty disk, and returns its index. `seeds` may include nodes that do not
    /// exist yet.
    ///
    /// # Panics
    /// If the name or the configuration is invalid.
    pub fn start(&mut self, name: &str, config: Config, seeds: &[NodeIndex]) -> NodeIndex {
        let node_index = self.add_node(name, config, seeds);
        self.boot(node_index);
        node_index
    }

    pub(crate) fn add_node(&mut self, name: &str, config: Config, seeds: &[NodeIndex]) -> NodeIndex {
        let node_index = NodeIndex(self.nodes.len());
        let name = NodeName::new(name).expect("a simulated node has a proper name");
        self.nodes.push(SimNode {
            id: name.id(),
            name,
            codec: MessageCodec::new(&config.cluster),
            datagram_cipher: None,
            address: if config.reach == AddressFamily::V6 {
                node_index.address_v6()
            } else {
                node_index.address()
            },
            config,
            advertised_address: None,
            received_bytes: 0,
            seeds: seeds.to_vec(),
            neighbours: None,
            core: None,
            is_machine_down: false,
            cached_state_hash: OnceLock::new(),
            state_on_disk: None,
            earlier_disk_states: VecDeque::new(),
            pending_save: None,
            shared_disk: SharedDisk::default(),
            disk_is_broken: false,
            disk_hangs: false,
            clock_skew_ms: 0,
            clock_drift_ppm: 0,
            processing_delay: Duration::ZERO,
            busy_until: Moment::default(),
            cpu_scheduling: NodeSchedulingState::default(),
            has_lost_name_conflict: false,
            boot_count: 0,
            next_timer_at: Moment::NEVER,
            pause: None,
            emitted_events: Vec::new(),
            change_request_outcomes: Vec::new(),
        });
        node_index
    }

    /// Restricts a node to gossiping with `neighbours` only. The neighbours do not have to exist yet.
    pub fn set_neighbours(&mut self, node_index: NodeIndex, neighbours: &[NodeIndex]) {
        self.nodes[node_index.0].neighbours = Some(neighbours.to_vec());
        let addresses = neighbours.iter().map(|&node_index| self.address(node_index)).collect();
        self.drive_core(node_index, |core, now| core.handle_neighbours(now, addresses));
    }

    /// Kills a node's process. Its unsaved state and the datagrams queued during a pause are lost, and its
    /// streams break.
    pub fn crash(&mut self, node_index: NodeIndex) {
        self.trace.record_event_as_text(self.now, node_index, format_args!("crash"));
        let mut is_crash = false;
        self.with_observer(|observer, sim| is_crash = observer.before_node_stop(sim, node_index));
        self.break_streams(node_index);
        self.detach_subscribers(node_index);
        let node = &mut self.nodes[node_index.0];
        node.core = None;
        node.pause = None;
        node.pending_save = None;
        if let Some(checker) = &mut self.checker {
            checker.on_crash(self.now, node_index);
        }
        self.with_observer(|observer, sim| observer.after_node_stop(sim, is_crash));
    }

    /// Stops a node's whole machine, as a power cut does. Unlike after a [`crash`](Self::crash), its peers see
    /// no stream close, and nothing is refused at its address until the node restarts.
    pub fn lose_machine(&mut self, node_index: NodeIndex) {
        self.nodes[node_index.0].is_machine_down = true;
        self.streams.has_silent_failures = true;
        self.drop_streams_silently(node_index);
        self.crash(node_index);
    }

    /// Restarts a crashed node. `disk` selects what is left on its disk.
    ///
    /// # Panics
    /// If the node is running.
    pub fn restart(&mut self, node_index: NodeIndex, disk: DiskAfterCrash) {
        assert!(!self.is_up(node_index), "cannot restart a running node");
        let has_lost_data = self.nodes[node_index.0].apply_crash_to_disk(disk);
        if has_lost_data && let Some(checker) = &mut self.checker {
            checker.on_disk_loss(node_index);
        }
        self.boot(node_index);
    }

    /// Sets a node's wall clock `skew_ms` milliseconds ahead of the simulation's, or behind it if the value
    /// is negative.
    pub fn set_clock_skew(&mut self, node_index: NodeIndex, skew_ms: i64) {
        self.nodes[node_index.0].clock_skew_ms = skew_ms;
        if let Some(checker) = &mut self.checker {
            checker.on_wall_clock_changed();
        }
    }

    /// Makes all clocks of a node run fast by `drift_ppm` parts per million. Call this before the node
    /// starts, because the clocks of a running node would jump.
    pub fn set_clock_drift(&mut self, node_index: NodeIndex, drift_ppm: i32) {
        self.nodes[node_index.0].clock_drift_ppm = drift_ppm;
    }

    /// Makes a node spend `delay` on each incoming message. Messages and timers that come due meanwhile have
    /// to wait.
    pub fn set_processing_delay(&mut self, node_index: NodeIndex, delay: Duration) {
        self.trace.record_event_as_text(self.now, node_index, format_args!("slow {delay:?}"));
        self.nodes[node_index.0].processing_delay = delay;
    }

    /// Makes every save of a node fail if `is_broken` is true, or succeed again if it is false.
    pub fn break_disk(&mut self, node_index: NodeIndex, is_broken: bool) {
        self.nodes[node_index.0].disk_is_broken = is_broken;
    }

    /// Makes the saves of a node hang if `hangs` is true, or complete again if it is false.
    pub fn hang_disk(&mut self, node_index: NodeIndex, hangs: bool) {
        self.nodes[node_index.0].disk_hangs = hangs;
    }

    /// Pauses a node's process until [`resume`](Self::resume) is called. `delivery` selects whether incoming
    /// datagrams are queued or dropped.
    pub fn pause(&mut self, node_index: NodeIndex, delivery: PausedDelivery) {
        self.trace.record_event_as_text(self.now, node_index, format_args!("pause"));
        self.nodes[node_index.0].pause.get_or_insert(PauseState { delivery, queued_datagrams: Vec::new() });
        if let Some(checker) = &mut self.checker {
            checker.on_pause(self.now, node_index, delivery);
        }
    }

    /// Resumes a paused node, and immediately delivers all datagrams that were queued during the pause.
    pub fn resume(&mut self, node_index: NodeIndex) {
        self.trace.record_event_as_text(self.now, node_index, format_args!("resume"));
        let Some(PauseState { queued_datagrams, .. }) = self.nodes[node_index.0].pause.take() else {
            return;
        };
        if let Some(checker) = &mut self.checker {
            checker.on_resume(self.now, node_index);
        }
        for (from, bytes) in queued_datagrams {
            self.receive_datagram(node_index, from, bytes);
        }
        self.on_timer(node_index);
    }

    /// Sets a key of a node.
    ///
    /// # Panics
    /// If the node refuses the write, or is down.
    pub fn set(&mut self, node_index: NodeIndex, key: &str, value: &str) {
        self.set_many(node_index, &[(key, value)]);
    }

    /// Sets several keys of a node atomically, under one version.
    ///
    /// # Panics
    /// If the node refuses the write, or is down.
    pub fn set_many(&mut self, node_index: NodeIndex, pairs: &[(&str, &str)]) {
        let to_pair =
            |(key, value): &(&str, &str)| (Key::new(key).expect("a proper key"), Value::from(value));
        let pairs: Vec<_> = pairs.iter().map(to_pair).collect();
        self.try_set(node_index, pairs).expect("the write is accepted");
    }

    /// Sets several keys of a node atomically, and returns the version of the write.
    ///
    /// # Errors
    /// If the node refuses the write.
    ///
    /// # Panics
    /// If the node is down.
    pub fn try_set(
        &mut self,
        node_index: NodeIndex,
        pairs: Vec<(Key, Value)>,
    ) -> Result<Version, WriteError> {
        self.try_set_for(node_index, pairs, Lifetime::default())
    }

    /// Sets several keys of a node atomically, and returns the version of the write. `lifetime` determines
    /// when the values expire.
    ///
    /// # Errors
    /// If the node refuses the write.
    ///
    /// # Panics
    /// If the node is down.
    pub fn try_set_for(
        &mut self,
        node_index: NodeIndex,
        pairs: Vec<(Key, Value)>,
        lifetime: Lifetime,
    ) -> Result<Version, WriteError> {
        let changes = pairs.iter().map(|(key, value)| (key.clone(), Some(value.clone()))).collect();
        self.apply_write(node_index, (changes, lifetime), false, |core, now| {
            core.set_with_lifetime(now, pairs, lifetime)
        })
    }

    /// Sets a key of a node to a value that expires according to `lifetime`.
    ///
    /// # Panics
    /// If the node refuses the write, or is down.
    pub fn set_for(&mut self, node_index: NodeIndex, key: &str, value: &str, lifetime: Lifetime) {
        let pair = (Key::new(key).expect("a proper key"), Value::from(value));
        self.try_set_for(node_index, vec![pair], lifetime).expect("the write is accepted");
    }

    /// Sets a key of a node, and measures how the write spreads, as `tidings trace` does. The node asks all
    /// other nodes how the write reached them, and collects their [replies](Self::replies) for `timeout`.
    ///
    /// # Panics
    /// If the node refuses the write, or is down.
    pub fn set_traced(&mut self, node_index: NodeIndex, key: &str, value: &str, timeout: Duration) {
        let key = Key::new(key).expect("a proper key");
        let value = Value::from(value);
        let request = Request::new(key.clone(), Some(value.clone()));
        let changes = vec![(key, Some(value))];
        let traced_write = |core: &mut Gossiper, now| match core.trace_write(now, request, timeout) {
            Ok((_, version)) => Ok(version),
            Err(PublishError::Write(error)) => Err(error),
            Err(error) => panic!("{error}"),
        };
        self.apply_write(node_index, (changes, Lifetime::default()), false, traced_write)
            .expect("the write is accepted");
    }

    /// Returns the replies to a node's cluster-wide queries that have arrived since the last call.
    ///
    /// # Panics
    /// If the node is down.
    pub fn replies(&mut self, node_index: NodeIndex) -> Vec<QueryReply> {
        let core = self.nodes[node_index.0].core_mut().expect("the node is up");
        std::iter::from_fn(|| core.poll_reply()).map(|(_, reply)| reply).collect()
    }

    /// Deletes a key of a node.
    ///
    /// # Errors
    /// If the node refuses the write, for example because the key does not exist.
    ///
    /// # Panics
    /// If the node is down.
    pub fn try_delete(&mut self, node_index: NodeIndex, key: Key) -> Result<Version, WriteError> {
        let write = (vec![(key.clone(), None)], Lifetime::default());
        self.apply_write(node_index, write, false, |core, now| core.delete(now, key))
    }

    /// Sets a key of a node, or deletes it if `value` is `None`, as an announcement: the change becomes
    /// visible without waiting for the disk.
    ///
    /// # Errors
    /// If the node refuses the write.
    ///
    /// # Panics
    /// If the node is down.
    pub fn try_announce(
        &mut self,
        node_index: NodeIndex,
        key: &str,
        value: Option<&str>,
    ) -> Result<Version, WriteError> {
        let pair = (Key::new(key).expect("a proper key"), value.map(Value::from));
        let write = (vec![pair.clone()], Lifetime::default());
        self.apply_write(node_index, write, true, |core, now| core.announce(now, [pair]))
    }

    /// Performs a write by calling `command` on a node's core, and reports `write` to the checker before any
    /// peer can see it.
    fn apply_write(
        &mut self,
        node_index: NodeIndex,
        write: WriteBatch,
        is_announced: bool,
        command: impl FnOnce(&mut Gossiper, Time) -> Result<Version, WriteError>,
    ) -> Result<Version, WriteError> {
        let node = &mut self.nodes[node_index.0];
        let now = node.local_time(self.now);
        let result = command(node.core_mut().expect("the node is up"), now);
        if let (Ok(version), Some(checker)) = (&result, &mut self.checker) {
            checker.on_write(self.now, node_index, *version, write, is_announced);
        }
        self.mark_node_for_recheck(node_index);
        self.drain_core_output(node_index);
        result
    }

    /// Makes a node send a change request to `owner`, and wait up to `timeout` for the outcome.
    ///
    /// # Errors
    /// If the node refuses to send the request.
    ///
    /// # Panics
    /// If the node is down.
    pub fn request(
        &mut self,
        node_index: NodeIndex,
        owner: NodeIndex,
        request: Request,
        timeout: Duration,
    ) -> Result<RequestId, RequestError> {
        let name = self.name(owner).clone();
        let result =
            self.drive_core(node_index, |core, now| core.request(now, &name, request.clone(), timeout));
        if let (Ok(id), Some(checker)) = (&result, &mut self.checker) {
            checker.on_request_issued(node_index, name.id(), *id, request);
        }
        result
    }

    /// Makes a node start to leave the cluster gracefully.
    ///
    /// # Panics
    /// If the node is down.
    pub fn leave(&mut self, node_index: NodeIndex) {
        if let Some(checker) = &mut self.checker {
            checker.on_leave(node_index);
        }
        self.drive_core(node_index, Gossiper::leave);
    }

    /// Makes a node prepare to stop for a restart. [Crash](Self::crash) it once its core has left.
    ///
    /// # Panics
    /// If the node is down.
    pub fn stop_for_restart(&mut self, node_index: NodeIndex) {
        self.drive_core(node_index, Gossiper::stop_for_restart);
    }

    /// Makes a node remove `subject` from the cluster, as an operator would.
    ///
    /// # Errors
    /// If the node refuses, for example because it considers `subject` live.
    ///
    /// # Panics
    /// If the node is down.
    pub fn remove(&mut self, node_index: NodeIndex, subject: NodeIndex) -> Result<RemovedNode, RemoveError> {
        let name = self.name(subject).clone();
        if let Some(checker) = &mut self.checker {
            checker.on_removal(name.id());
        }
        self.drive_core(node_index, |core, now| core.remove(now, &name))
    }

    /// Deletes a key of a node.
    ///
    /// # Panics
    /// If the node refuses, or is down.
    pub fn delete(&mut self, node_index: NodeIndex, key: &str) {
        self.try_delete(node_index, Key::new(key).expect("a proper key")).expect("the delete is accepted");
    }

    /// Delivers a raw datagram to a node immediately, as if it had arrived from `from`.
    pub fn inject(&mut self, node_index: NodeIndex, from: SocketAddr, bytes: &[u8]) {
        self.receive_datagram(node_index, from, bytes.to_vec());
    }

    /// Starts a new node with the name, the configuration and a copy of the disk of `original`, as if its
    /// machine was cloned.
    ///
    /// # Panics
    /// If the disk of `original` is empty.
    pub fn start_from_disk_copy(&mut self, original: NodeIndex, seeds: &[NodeIndex]) -> NodeIndex {
        let name = self.nodes[original.0].name.to_string();
        let config = self.nodes[original.0].config.clone();
        let disk = self.nodes[original.0].state_on_disk.clone();
        assert!(disk.is_some(), "there is nothing to copy");
        let node_index = self.add_node(&name, config, seeds);
        self.nodes[node_index.0].state_on_disk = disk;
        self.nodes[node_index.0].shared_disk = self.nodes[original.0].shared_disk.clone();
        self.boot(node_index);
        node_index
    }

    /// Crashes two nodes, and restarts each at the other's address.
    pub fn swap_addresses(&mut self, first_node: NodeIndex, second_node: NodeIndex) {
        self.crash(first_node);
        self.crash(second_node);
        let addresses = [first_node, second_node].map(|node_index| self.nodes[node_index.0].address);
        self.move_to_address(first_node, addresses[1]);
        self.move_to_address(second_node, addresses[0]);
        self.boot(first_node);
        self.boot(second_node);
    }

    /// Restarts a crashed node under a new name and with an empty disk.
    ///
    /// # Panics
    /// If the node is running, or the name is invalid.
    pub fn rename(&mut self, node_index: NodeIndex, name: &str) {
        let node = &mut self.nodes[node_index.0];
        node.name = NodeName::new(name).expect("a simulated node has a proper name");
        node.id = node.name.id();
        self.restart(node_index, DiskAfterCrash::Lost);
    }

    /// Crashes a node, and restarts it so that it advertises `address` instead of its real address.
    pub fn restart_advertising(&mut self, node_index: NodeIndex, address: SocketAddr) {
        self.crash(node_index);
        self.nodes[node_index.0].advertised_address = Some(address);
        self.boot(node_index);
    }

    /// Delivers everything that is sent to `address` to a node, as port forwarding does. The node still sends
    /// from its own address.
    pub fn forward_address(&mut self, address: SocketAddr, node_index: NodeIndex) {
        self.address_overrides.insert(address, node_index);
    }

    /// Starts a new node at the address of the crashed node `node_index`. `config` may name a different
    /// cluster.
    ///
    /// # Panics
    /// If the node at that address is running, or the name is invalid.
    pub fn start_at_address_of(
        &mut self,
        node_index: NodeIndex,
        name: &str,
        config: Config,
        seeds: &[NodeIndex],
    ) -> NodeIndex {
        assert!(!self.is_up(node_index), "the address is still in use by a running node");
        let address = self.nodes[node_index.0].address;
        let new_node = self.add_node(name, config, seeds);
        self.move_to_address(new_node, address);
        self.boot(new_node);
        new_node
    }

    /// Starts a new node on the machine of the node `host`, that is, at another port of its IP address.
    ///
    /// # Panics
    /// If the name or the configuration is invalid.
    pub fn start_beside(
        &mut self,
        host: NodeIndex,
        name: &str,
        config: Config,
        seeds: &[NodeIndex],
    ) -> NodeIndex {
        let new_node = self.add_node(name, config, seeds);
        let port = u16::try_from(10_000 + new_node.0).expect("a machine has ports for its nodes");
        self.move_to_address(new_node, SocketAddr::new(self.address(host).ip(), port));
        self.boot(new_node);
        new_node
    }

    /// Makes traffic for a node's address reach that node again. Call this after stopping another node that
    /// had taken over the address.
    pub fn reclaim_address(&mut self, node_index: NodeIndex) {
        let address = self.nodes[node_index.0].address;
        self.address_overrides.insert(address, node_index);
    }
}
