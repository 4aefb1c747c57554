//! What can be done to the machines of a simulation.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::OnceLock;
use std::time::Duration;

use tidings_core::{
    AddressFamily, Config, Gossiper, Key, Lifetime, MessageCodec, Moment, NodeName, PublishError, QueryReply,
    RemoveError, RemovedNode, Request, RequestError, RequestId, Time, Value, Version, WriteError,
};

use crate::checker::WriteBatch;
use crate::hosts::SchedulingState;
use crate::node::{DiskAfterCrash, NodeIndex, PauseState, PausedDelivery, SimNode};
use crate::simulation::Simulation;

impl Simulation {
    /// Starts a new node on an empty disk. Its `seeds` may be places that do not exist yet.
    ///
    /// # Panics
    /// If the name is not valid, or the configuration cannot work.
    pub fn start(&mut self, name: &str, config: Config, seeds: &[NodeIndex]) -> NodeIndex {
        let place = self.add_node(name, config, seeds);
        self.boot(place);
        place
    }

    pub(crate) fn add_node(&mut self, name: &str, config: Config, seeds: &[NodeIndex]) -> NodeIndex {
        let place = NodeIndex(self.nodes.len());
        let name = NodeName::new(name).expect("a simulated node has a proper name");
        self.nodes.push(SimNode {
            id: name.id(),
            name,
            seal: MessageCodec::new(&config.cluster),
            encryption: None,
            address: if config.reach == AddressFamily::V6 { place.address_v6() } else { place.address() },
            config,
            advertised_address: None,
            received_bytes: 0,
            seeds: seeds.to_vec(),
            neighbours: None,
            core: None,
            cached_digest: OnceLock::new(),
            disk: None,
            earlier_disk_states: VecDeque::new(),
            pending_save: None,
            disk_is_broken: false,
            disk_hangs: false,
            clock_skew_ms: 0,
            clock_drift_ppm: 0,
            processing_delay: Duration::ZERO,
            busy_until: Moment::default(),
            scheduling: SchedulingState::default(),
            has_yielded_name: false,
            boot_count: 0,
            next_timer_at: Moment::NEVER,
            pause: None,
            events: Vec::new(),
            request_answers: Vec::new(),
        });
        place
    }

    /// Lets a node gossip with `neighbours` alone, from now on. They may not exist yet.
    pub fn set_neighbours(&mut self, place: NodeIndex, neighbours: &[NodeIndex]) {
        self.nodes[place.0].neighbours = Some(neighbours.to_vec());
        let addresses = neighbours.iter().map(|&place| self.address(place)).collect();
        self.drive_core(place, |core, now| core.handle_neighbours(now, addresses));
    }

    /// Kills a node. What it had not saved is lost, and so is what waited for it.
    pub fn crash(&mut self, place: NodeIndex) {
        self.trace.record_line(self.now, place, format_args!("crash"));
        let mut is_crash = false;
        self.observe(|observer, sim| is_crash = observer.before_stop(sim, place));
        self.break_streams(place);
        self.end_subscriptions(place);
        let node = &mut self.nodes[place.0];
        node.core = None;
        node.pause = None;
        node.pending_save = None;
        if let Some(checker) = &mut self.checker {
            checker.on_crash(self.now, place);
        }
        self.observe(|observer, sim| observer.after_stop(sim, is_crash));
    }

    /// Starts a crashed node again. `disk` says what is left on its disk.
    ///
    /// # Panics
    /// If the node runs.
    pub fn restart(&mut self, place: NodeIndex, disk: DiskAfterCrash) {
        assert!(!self.is_up(place), "a node that runs is not started again");
        let is_lost = self.nodes[place.0].apply_disk_outcome(disk);
        if let Some(checker) = self.checker.as_mut().filter(|_| is_lost) {
            checker.on_disk_loss(place);
        }
        self.boot(place);
    }

    /// Sets the wall clock of a node `milliseconds` ahead of the world's, or behind it if they are negative.
    pub fn set_clock_skew(&mut self, place: NodeIndex, milliseconds: i64) {
        self.nodes[place.0].clock_skew_ms = milliseconds;
        if let Some(checker) = &mut self.checker {
            checker.on_clock_set();
        }
    }

    /// Lets all clocks of a node run too fast by `millionths`. Call this before the node starts: the clocks of a running
    /// node would jump.
    pub fn set_clock_drift(&mut self, place: NodeIndex, millionths: i32) {
        self.nodes[place.0].clock_drift_ppm = millionths;
    }

    /// Lets a node take `work` for each message, from now on. Whatever comes meanwhile waits.
    pub fn set_processing_delay(&mut self, place: NodeIndex, work: Duration) {
        self.trace.record_line(self.now, place, format_args!("slow {work:?}"));
        self.nodes[place.0].processing_delay = work;
    }

    /// Lets all saves of a node fail from now on, or succeed again.
    pub fn break_disk(&mut self, place: NodeIndex, is_broken: bool) {
        self.nodes[place.0].disk_is_broken = is_broken;
    }

    /// Lets all saves of a node take no end from now on, or go on.
    pub fn hang_disk(&mut self, place: NodeIndex, hangs: bool) {
        self.nodes[place.0].disk_hangs = hangs;
    }

    /// Stops the processor of a node. `arrivals` says whether datagrams for it wait or are lost.
    pub fn pause(&mut self, place: NodeIndex, arrivals: PausedDelivery) {
        self.trace.record_line(self.now, place, format_args!("pause"));
        self.nodes[place.0]
            .pause
            .get_or_insert(PauseState { delivery: arrivals, queued_datagrams: Vec::new() });
        if let Some(checker) = &mut self.checker {
            checker.on_pause(self.now, place);
        }
    }

    /// Lets a paused node run again. All datagrams that waited come in at once.
    pub fn resume(&mut self, place: NodeIndex) {
        self.trace.record_line(self.now, place, format_args!("resume"));
        let Some(PauseState { queued_datagrams: waiting, .. }) = self.nodes[place.0].pause.take() else {
            return;
        };
        if let Some(checker) = &mut self.checker {
            checker.on_resume(self.now, place);
        }
        for (from, bytes) in waiting {
            self.receive_datagram(place, from, bytes);
        }
        self.on_timer(place);
    }

    /// Sets a key of a node.
    ///
    /// # Panics
    /// If the node refuses the write, or is down.
    pub fn set(&mut self, place: NodeIndex, key: &str, value: &str) {
        self.set_many(place, &[(key, value)]);
    }

    /// Sets keys of a node in one version.
    ///
    /// # Panics
    /// If the node refuses the write, or is down.
    pub fn set_many(&mut self, place: NodeIndex, pairs: &[(&str, &str)]) {
        let pair = |(key, value): &(&str, &str)| (Key::new(key).expect("a proper key"), Value::from(value));
        let pairs: Vec<_> = pairs.iter().map(pair).collect();
        self.try_set(place, pairs).expect("the write is accepted");
    }

    /// Sets keys of a node in one version.
    ///
    /// # Errors
    /// The node refuses the write.
    ///
    /// # Panics
    /// If the node is down.
    pub fn try_set(&mut self, place: NodeIndex, pairs: Vec<(Key, Value)>) -> Result<Version, WriteError> {
        self.try_set_for(place, pairs, Lifetime::default())
    }

    /// Sets keys of a node in one version. `lifetime` says when the values end by themselves.
    ///
    /// # Errors
    /// The node refuses the write.
    ///
    /// # Panics
    /// If the node is down.
    pub fn try_set_for(
        &mut self,
        place: NodeIndex,
        pairs: Vec<(Key, Value)>,
        lifetime: Lifetime,
    ) -> Result<Version, WriteError> {
        let write = pairs.iter().map(|(key, value)| (key.clone(), Some(value.clone()))).collect();
        self.apply_write(place, (write, lifetime), false, |core, now| {
            core.set_with_lifetime(now, pairs, lifetime)
        })
    }

    /// Sets a key of a node. `lifetime` says when the value ends by itself.
    ///
    /// # Panics
    /// If the node refuses the write, or is down.
    pub fn set_for(&mut self, place: NodeIndex, key: &str, value: &str, lifetime: Lifetime) {
        let pair = (Key::new(key).expect("a proper key"), Value::from(value));
        self.try_set_for(place, vec![pair], lifetime).expect("the write is accepted");
    }

    /// Sets a key of a node, and lets it ask all nodes for `wait` how that came to them.
    ///
    /// # Panics
    /// If the node refuses the write, or is down.
    pub fn set_traced(&mut self, place: NodeIndex, key: &str, value: &str, wait: Duration) {
        let key = Key::new(key).expect("a proper key");
        let value = Value::from(value);
        let request = Request::new(key.clone(), Some(value.clone()));
        let write = vec![(key, Some(value))];
        let trace = |core: &mut Gossiper, now| match core.trace_write(now, request, wait) {
            Ok((_, version)) => Ok(version),
            Err(PublishError::Write(refused)) => Err(refused),
            Err(other) => panic!("{other}"),
        };
        self.apply_write(place, (write, Lifetime::default()), false, trace).expect("the write is accepted");
    }

    /// What came of the queries of a node since the last call.
    ///
    /// # Panics
    /// If the node is down.
    pub fn replies(&mut self, place: NodeIndex) -> Vec<QueryReply> {
        let core = self.nodes[place.0].core_mut().expect("the node is up");
        std::iter::from_fn(|| core.poll_reply()).map(|(_, reply)| reply).collect()
    }

    /// Deletes a key of a node.
    ///
    /// # Errors
    /// The node refuses the write, for example because there is no such key.
    ///
    /// # Panics
    /// If the node is down.
    pub fn try_delete(&mut self, place: NodeIndex, key: Key) -> Result<Version, WriteError> {
        let write = (vec![(key.clone(), None)], Lifetime::default());
        self.apply_write(place, write, false, |core, now| core.delete(now, key))
    }

    /// Lets a node say something of its present: sets a key, or deletes it.
    ///
    /// # Errors
    /// The node refuses the write.
    ///
    /// # Panics
    /// If the node is down.
    pub fn try_announce(
        &mut self,
        place: NodeIndex,
        key: &str,
        value: Option<&str>,
    ) -> Result<Version, WriteError> {
        let pair = (Key::new(key).expect("a proper key"), value.map(Value::from));
        let write = (vec![pair.clone()], Lifetime::default());
        self.apply_write(place, write, true, |core, now| core.announce(now, [pair]))
    }

    /// Lets a node write, as `command` says. The checker is told of the write before any other node can see it.
    fn apply_write(
        &mut self,
        place: NodeIndex,
        write: WriteBatch,
        is_announced: bool,
        command: impl FnOnce(&mut Gossiper, Time) -> Result<Version, WriteError>,
    ) -> Result<Version, WriteError> {
        let node = &mut self.nodes[place.0];
        let now = node.local_time(self.now);
        let written = command(node.core_mut().expect("the node is up"), now);
        if let (Ok(version), Some(checker)) = (&written, &mut self.checker) {
            checker.on_write(self.now, place, *version, write, is_announced);
        }
        self.mark_changed(place);
        self.drain_core_output(place);
        written
    }

    /// Lets a node ask `owner` for a change, and wait for the answer for `wait`.
    ///
    /// # Errors
    /// The node refuses to ask.
    ///
    /// # Panics
    /// If the node is down.
    pub fn request(
        &mut self,
        place: NodeIndex,
        owner: NodeIndex,
        request: Request,
        wait: Duration,
    ) -> Result<RequestId, RequestError> {
        let name = self.name(owner).clone();
        let asked = self.drive_core(place, |core, now| core.request(now, &name, request.clone(), wait));
        if let (Ok(id), Some(checker)) = (&asked, &mut self.checker) {
            checker.on_request_issued(place, name.id(), *id, request);
        }
        asked
    }

    /// Lets a node announce that it leaves.
    ///
    /// # Panics
    /// If the node is down.
    pub fn leave(&mut self, place: NodeIndex) {
        if let Some(checker) = &mut self.checker {
            checker.on_leave(place);
        }
        self.drive_core(place, Gossiper::leave);
    }

    /// Lets a node remove `subject`.
    ///
    /// # Errors
    /// The node refuses.
    ///
    /// # Panics
    /// If the node is down.
    pub fn remove(&mut self, place: NodeIndex, subject: NodeIndex) -> Result<RemovedNode, RemoveError> {
        let name = self.name(subject).clone();
        self.drive_core(place, |core, now| core.remove(now, &name))
    }

    /// Deletes a key of a node.
    ///
    /// # Panics
    /// If the node refuses, or is down.
    pub fn delete(&mut self, place: NodeIndex, key: &str) {
        self.try_delete(place, Key::new(key).expect("a proper key")).expect("the delete is accepted");
    }

    /// Gives a node a datagram, as if it had just come from `from`.
    pub fn inject(&mut self, place: NodeIndex, from: SocketAddr, bytes: &[u8]) {
        self.receive_datagram(place, from, bytes.to_vec());
    }

    /// Starts another machine with the name of a node and a copy of its disk.
    ///
    /// # Panics
    /// If the node has no disk.
    pub fn start_from_disk_copy(&mut self, of: NodeIndex, seeds: &[NodeIndex]) -> NodeIndex {
        let name = self.nodes[of.0].name.to_string();
        let config = self.nodes[of.0].config.clone();
        let disk = self.nodes[of.0].disk.clone();
        assert!(disk.is_some(), "there is nothing to copy");
        let place = self.add_node(&name, config, seeds);
        self.nodes[place.0].disk = disk;
        self.boot(place);
        place
    }

    /// Stops two nodes, and starts each of them at the address of the other one.
    pub fn swap_addresses(&mut self, one: NodeIndex, other: NodeIndex) {
        self.crash(one);
        self.crash(other);
        let addresses = [one, other].map(|place| self.nodes[place.0].address);
        self.move_to_address(one, addresses[1]);
        self.move_to_address(other, addresses[0]);
        self.boot(one);
        self.boot(other);
    }

    /// Starts a machine again, under another name and with an empty disk.
    ///
    /// # Panics
    /// If the machine runs, or the name is not valid.
    pub fn rename(&mut self, place: NodeIndex, name: &str) {
        let node = &mut self.nodes[place.0];
        node.name = NodeName::new(name).expect("a simulated node has a proper name");
        node.id = node.name.id();
        self.restart(place, DiskAfterCrash::Lost);
    }

    /// Starts a node again, which then says that it is at `address`, where it is not.
    pub fn restart_advertising(&mut self, place: NodeIndex, address: SocketAddr) {
        self.crash(place);
        self.nodes[place.0].advertised_address = Some(address);
        self.boot(place);
    }

    /// Delivers everything that is sent to `address` to a node, as port forwarding does. The node still sends from
    /// its own address.
    pub fn forward_address(&mut self, address: SocketAddr, place: NodeIndex) {
        self.address_overrides.insert(address, place);
    }

    /// Starts another node at the address of a node that is down. `config` may be of another cluster.
    ///
    /// # Panics
    /// If the node at that address runs, or the name is not valid.
    pub fn start_at_address_of(
        &mut self,
        place: NodeIndex,
        name: &str,
        config: Config,
        seeds: &[NodeIndex],
    ) -> NodeIndex {
        assert!(!self.is_up(place), "an address has one node");
        let address = self.nodes[place.0].address;
        let stranger = self.add_node(name, config, seeds);
        self.move_to_address(stranger, address);
        self.boot(stranger);
        stranger
    }

    /// Gives a node its address back. Another node had it, which is down now.
    pub fn reclaim_address(&mut self, place: NodeIndex) {
        let address = self.nodes[place.0].address;
        self.address_overrides.insert(address, place);
    }
}
