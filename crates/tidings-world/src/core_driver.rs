//! The simulator's driver for the sans-I/O core, which plays the role of the tokio driver in the library.
//!
//! It boots a node, feeds the core its timers, datagrams and disk results, and carries out the core's output:
//! events, saves and messages. Each step is also reported to the checker and the observer.

use std::net::SocketAddr;

use tidings_core::internal::SimulatorHooks;
use tidings_core::{
    BARE_SAVED_BYTES, Gossiper, Identity, Message, MessageSource, Moment, SavePayload, SaveRequest, Time,
    Transmit, decode_bare, encode_bare,
};
use tidings_encryption::{DATAGRAM_OVERHEAD_BYTES, DatagramCipher};

use crate::checker::Promise;
use crate::event_queue::SimEvent;
use crate::network::{DatagramFaultEffects, DatagramMetadata};
use crate::sim_node::{NodeIndex, PauseState, PausedDelivery, SimNode};
use crate::simulation::{CapturedDatagram, Simulation};
use crate::traffic_counts::message_type_name;

/// The number of transmissions in a single step at which the node is considered to be in a livelock.
const MAX_TRANSMITS_PER_STEP: u32 = 1_000_000;
/// The maximum size of an incremental save, in bytes. If more has changed, the core saves its whole state
/// instead.
const MAX_INCREMENTAL_SAVE_BYTES: usize = 1_000;

impl Simulation {
    pub(crate) fn boot(&mut self, node_index: NodeIndex) {
        self.trace.record_event_as_text(self.now, node_index, format_args!("start"));
        let rng_seed = self.rng.next_u64();
        let now = self.now;
        let node = &mut self.nodes[node_index.0];
        let mut config = node.config.clone();
        if let Some(keyring) = &self.keyring {
            config.datagram -= DATAGRAM_OVERHEAD_BYTES;
            let mut entropy = [0; 32];
            for chunk in entropy.chunks_mut(8) {
                chunk.copy_from_slice(&self.rng.next_u64().to_be_bytes());
            }
            let mut encryption = DatagramCipher::new(&config.cluster, keyring, entropy, config.max_nodes);
            encryption.set_accept_plaintext(self.accepts_plaintext);
            node.datagram_cipher = Some(encryption);
        } else {
            node.datagram_cipher = None;
        }
        node.boot_count += 1;
        node.is_machine_down = false;
        let saved = node.state_on_disk.clone();
        let address = node.advertised_address.unwrap_or(node.address);
        let identity = Identity { name: node.name.clone(), address, saved };
        let time = node.local_time(now);
        let is_legacy = self.legacy_nodes.contains(&node_index);
        if is_legacy {
            config.compression = false;
            config.health_notices = false;
        }
        let mut core = Gossiper::new(config, identity, rng_seed, time).expect("the configuration is valid");
        core.set_interner(self.node_record_interner.clone());
        if self.has_shared_keys && (!is_legacy || node.neighbours.is_some()) {
            core.enable_shared_keys(time, Some(node.shared_disk.load()));
            if let Some(count) = self.max_named_tombstones {
                core.limit_named_tombstones(count);
            }
            if let Some(checker) = &mut self.checker {
                checker.on_shared_boot(self.now, node_index, &core, &self.nodes);
            }
        }
        let node = &mut self.nodes[node_index.0];
        node.core = Some(core);
        node.cached_state_hash.take();
        node.next_timer_at = Moment::NEVER;
        self.set_seeds_and_neighbours(node_index);
        if let Some(checker) = &mut self.checker {
            checker.on_boot(now, node_index, &self.nodes[node_index.0]);
        }
        self.with_observer(|observer, sim| observer.on_node_start(sim, node_index));
        self.drain_core_output(node_index);
    }

    /// Passes the current addresses of a node's seeds and configured gossip neighbours to its protocol core.
    fn set_seeds_and_neighbours(&mut self, node_index: NodeIndex) {
        let node = &self.nodes[node_index.0];
        let reachable_address = |&node_index: &NodeIndex| {
            let address = self.address(node_index);
            let is_reachable = node.config.reach.covers(address);
            if is_reachable { address } else { node_index.address_in_family_of(node.address) }
        };
        let to_addresses = |node_indices: &[NodeIndex]| node_indices.iter().map(reachable_address).collect();
        let seeds = to_addresses(&node.seeds);
        let neighbours = node.neighbours.as_deref().map(to_addresses);
        let time = node.local_time(self.now);
        let Some(core) = self.nodes[node_index.0].core_mut() else { return };
        core.handle_seeds(time, seeds);
        if let Some(neighbours) = neighbours {
            core.handle_neighbours(time, neighbours);
        }
    }

    /// Resolves a running node's seeds and neighbours again, as a real driver does periodically.
    pub(crate) fn refresh_seeds_and_neighbours(&mut self, node_index: NodeIndex) {
        if self.nodes[node_index.0].pause.is_none() && self.is_up(node_index) {
            self.set_seeds_and_neighbours(node_index);
            self.drain_core_output(node_index);
        }
    }

    pub(crate) fn on_timer(&mut self, node_index: NodeIndex) {
        if self.nodes[node_index.0].pause.is_none() && self.is_up(node_index) {
            if let Some(encryption) = &mut self.nodes[node_index.0].datagram_cipher {
                encryption.handle_timeout(self.now);
                self.flush_encrypted_datagrams(node_index);
            }
            self.drive_core(node_index, Gossiper::handle_timeout);
        }
    }

    /// Completes a node's pending save, or reports it to the core as failed or overdue if the disk is faulty.
    pub(crate) fn on_save_completed(&mut self, node_index: NodeIndex) {
        if self.nodes[node_index.0].disk_hangs {
            self.on_save_overdue(node_index);
            return;
        }
        let node = &mut self.nodes[node_index.0];
        let Some(SaveRequest { mark, what: payload }) = node.pending_save.take() else { return };
        if node.disk_is_broken {
            if let Some(checker) = &mut self.checker {
                checker.on_save_failed(node_index);
            }
            self.drive_core(node_index, |core, now| core.handle_persist_failed(now, mark));
            return;
        }
        node.write_to_disk(match payload {
            SavePayload::Whole(saved) => saved,
            SavePayload::Changes(changes) => {
                node.state_on_disk.clone().unwrap_or_default().with_changes([changes])
            }
        });
        self.drive_core(node_index, |core, now| core.handle_persisted(now, mark));
    }

    /// Notifies the core that its pending save is overdue because the disk hangs, and schedules the next
    /// attempt to complete it.
    fn on_save_overdue(&mut self, node_index: NodeIndex) {
        let node = &mut self.nodes[node_index.0];
        let Some(mark) = node.pending_save.as_ref().map(|save| save.mark) else { return };
        let now = node.local_time(self.now);
        let boot_count = node.boot_count;
        let new_versions =
            node.core_mut().map(|core| core.handle_persist_late(now, mark)).unwrap_or_default();
        if let Some(checker) = &mut self.checker {
            checker.on_write_versions_reassigned(node_index, &new_versions);
        }
        self.schedule_event(
            self.now + SimNode::OVERDUE_SAVE_REMINDER_INTERVAL,
            node_index,
            SimEvent::SaveCompleted { boot_count },
        );
        self.mark_node_for_recheck(node_index);
        self.drain_core_output(node_index);
    }

    pub(crate) fn receive_datagram(&mut self, node_index: NodeIndex, from: SocketAddr, bytes: Vec<u8>) {
        let node = &mut self.nodes[node_index.0];
        node.received_bytes += bytes.len() as u64;
        match &mut node.pause {
            Some(PauseState { delivery: PausedDelivery::Wait, queued_datagrams }) => {
                queued_datagrams.push((from, bytes));
                return;
            }
            Some(PauseState { delivery: PausedDelivery::AreLost, .. }) => return,
            None => {}
        }
        if node.core.is_none() {
            return;
        }
        let Some(encryption) = &mut node.datagram_cipher else {
            match node.codec.decode(&bytes, 0) {
                Ok(message) => {
                    self.deliver_message(
                        node_index,
                        MessageSource::Datagram { from, len: bytes.len() },
                        message,
                    );
                }
                Err(_) => self.traffic_counts.refused += 1,
            }
            return;
        };
        let received = encryption.receive(self.now, from, &bytes);
        self.flush_encrypted_datagrams(node_index);
        match received
            .map(|plaintext| plaintext.map(|plaintext| (decode_bare(&plaintext, 0), plaintext.len())))
        {
            Ok(Some((Ok(message), len))) => {
                self.deliver_message(
                    node_index,
                    MessageSource::Datagram { from, len: len + BARE_SAVED_BYTES },
                    message,
                );
            }
            Ok(None) => {}
            Ok(Some((Err(_), _))) | Err(_) => self.traffic_counts.refused += 1,
        }
    }

    pub(crate) fn deliver_message(&mut self, node_index: NodeIndex, source: MessageSource, message: Message) {
        if let Some(checker) = &mut self.checker {
            checker.on_message_received(self.now, node_index, &message);
            checker.record_join_ack_received(self.now, node_index, &message);
        }
        self.with_observer(|observer, sim| {
            observer.is_handling_rumor = sim.core(node_index).is_rumor_delivery(&message);
        });
        let result = self.drive_core(node_index, |core, now| core.handle_message(now, source, message));
        self.with_observer(|observer, _| observer.is_handling_rumor = false);
        self.traffic_counts.refused += u64::from(result.is_err());
    }

    /// Calls `action` with a node's core and local time, and then carries out all the output that the core
    /// produced.
    pub(crate) fn drive_core<T>(
        &mut self,
        node_index: NodeIndex,
        action: impl FnOnce(&mut Gossiper, Time) -> T,
    ) -> T {
        let node = &mut self.nodes[node_index.0];
        let now = node.local_time(self.now);
        let result = action(node.core_mut().expect("the node is up"), now);
        self.mark_node_for_recheck(node_index);
        self.drain_core_output(node_index);
        result
    }

    /// Polls a node's core until it has no more output, carries that output out, and schedules the node's
    /// next timer.
    pub(crate) fn drain_core_output(&mut self, node_index: NodeIndex) {
        let now = self.now;
        let node = &mut self.nodes[node_index.0];
        let first_event = node.emitted_events.len();
        let core = node.core.as_mut().expect("the node is up");
        // One pass over each kind of output is enough, because polling never produces new output.
        while let Some(event) = core.poll_event() {
            self.trace.record_event_as_text(now, node_index, format_args!("{} {:?}", event.node, event.kind));
            if let Some(checker) = &mut self.checker {
                checker.on_event(now, node_index, core, &event);
            }
            node.emitted_events.push((now, event));
        }
        while let Some(answer) = core.poll_request_outcome() {
            if let Some(checker) = &mut self.checker {
                checker.on_request_outcome(now, node_index, core, &answer);
            }
            node.change_request_outcomes.push(answer);
        }
        self.with_observer(|observer, sim| observer.on_step(sim, node_index, first_event));
        self.deliver_publications(node_index);
        self.drain_shared_output(node_index);
        let Some(core) = self.nodes[node_index.0].core_mut() else { return };
        if let Some(save) = core.poll_save(MAX_INCREMENTAL_SAVE_BYTES) {
            self.trace.record_in_hash_only(now, node_index, format_args!("{save:?}"));
            let node = &mut self.nodes[node_index.0];
            node.pending_save = Some(save);
            let event = SimEvent::SaveCompleted { boot_count: node.boot_count };
            self.schedule_event(now + SimNode::SAVE_DURATION, node_index, event);
        }
        let mut transmit_count = 0_u32;
        while let Some(action) = self.nodes[node_index.0].core_mut().and_then(Gossiper::poll_transmit) {
            match action {
                Transmit::Datagram { to, message } => self.send_datagram(node_index, to, &message),
                Transmit::Open { stream, to } => self.open_stream(node_index, stream, to),
                Transmit::Frame { stream, message } => self.send_frame(node_index, stream, &message),
                Transmit::Close { stream } => self.close_stream(node_index, stream),
            }
            transmit_count += 1;
            if transmit_count == MAX_TRANSMITS_PER_STEP {
                self.report_livelock(node_index);
                return;
            }
        }
        while let Some(check) = self.nodes[node_index.0].core_mut().and_then(Gossiper::poll_port_check) {
            self.start_port_check(node_index, check);
        }
        if let Some(checker) = &mut self.checker {
            checker.check_after_step(now, node_index, &self.nodes[node_index.0]);
        }
        self.drain_lookup_changes(node_index);
        self.schedule_timer(node_index);
    }

    /// Reports changed lookups to the checker, which must already know the node's own writes of this step.
    fn drain_lookup_changes(&mut self, node_index: NodeIndex) {
        let Some(core) = &mut self.nodes[node_index.0].core else { return };
        while let Some((owner, key)) = core.poll_lookup_change() {
            if let Some(checker) = &mut self.checker {
                checker.on_lookup_change(self.now, node_index, core, &owner, &key);
            }
        }
    }

    /// Reports that a node's step does not terminate, as a violation of promise S10. Panics if the invariant
    /// checker is disabled.
    fn report_livelock(&mut self, node_index: NodeIndex) {
        let now = self.now;
        let checker = self.checker.as_mut().expect("a node's step must terminate");
        checker.record_violation(
            Promise::S10,
            now,
            node_index,
            format_args!("the node never stopped producing output within one step"),
        );
    }

    fn schedule_timer(&mut self, node_index: NodeIndex) {
        let now = self.now;
        let node = &mut self.nodes[node_index.0];
        let core_deadline = node.core.as_ref().map_or(Moment::NEVER, Gossiper::poll_timeout);
        let cipher_deadline =
            node.datagram_cipher.as_ref().map_or(Moment::NEVER, DatagramCipher::poll_timeout);
        let wake_at = node.to_simulation_moment(core_deadline).min(cipher_deadline).max(now);
        if wake_at != node.next_timer_at && wake_at < Moment::NEVER {
            node.next_timer_at = wake_at;
            let event = SimEvent::TimerFired { boot_count: node.boot_count };
            self.schedule_event(wake_at, node_index, event);
        }
    }

    fn send_datagram(&mut self, from: NodeIndex, to: SocketAddr, message: &Message) {
        let node = &self.nodes[from.0];
        let bytes = node.codec.encode(message);
        if let Some(checker) = &mut self.checker {
            checker.on_datagram_sent(self.now, from, node, message, bytes.len());
            checker.record_join_message_sent(from, node, message);
        } else {
            assert!(bytes.len() <= node.config.datagram, "a datagram of {} bytes", bytes.len());
        }
        self.traffic_counts.record_datagram(message, bytes.len());
        self.with_observer(|observer, _| observer.traffic_meter.on_send(message));
        match &mut self.nodes[from.0].datagram_cipher {
            None => self.route_datagram(from, to, bytes, message_type_name(message)),
            Some(encryption) => {
                encryption.send(self.now, to, encode_bare(message));
                self.flush_encrypted_datagrams(from);
            }
        }
    }

    /// Sends all datagrams that a node's cipher has queued.
    fn flush_encrypted_datagrams(&mut self, from: NodeIndex) {
        let poll_datagram =
            |node: &mut SimNode| node.datagram_cipher.as_mut().and_then(DatagramCipher::poll_datagram);
        while let Some((to, bytes)) = poll_datagram(&mut self.nodes[from.0]) {
            assert!(bytes.len() <= self.nodes[from.0].config.datagram, "a datagram of {} bytes", bytes.len());
            self.route_datagram(from, to, bytes, "sealed");
        }
    }

    /// Passes a datagram through the simulated network, which may drop, duplicate, delay or corrupt it, and
    /// schedules its arrival.
    fn route_datagram(&mut self, from: NodeIndex, to: SocketAddr, bytes: Vec<u8>, label: &str) {
        let source_address = self.source_address_for(from, to);
        let Some(to) = self.node_at_address(to) else { return };
        if let Some(captured) = &mut self.captured_datagrams {
            captured.push(CapturedDatagram { from: source_address, to, bytes: bytes.clone() });
        }
        let datagram = DatagramMetadata { sent_at: self.now(), from, to, len: bytes.len() };
        let effects = self.network.sample_link_effects(&mut self.rng, datagram);
        let copies = if effects.is_lost { 0 } else { 1 + usize::from(effects.is_duplicated) };
        // The word at offset 0 holds the message kind, and the word at offset 8 holds the checksum.
        let four_bytes_at = |offset: usize| bytes.get(offset..).and_then(|rest| rest.first_chunk());
        let word_at =
            |offset: usize| four_bytes_at(offset).map_or(0, |chunk| u64::from(u32::from_be_bytes(*chunk)));
        let trace_words = [to.0 as u64, bytes.len() as u64, word_at(0), word_at(8), copies as u64];
        let line = format_args!("-> {} {} {} bytes, {copies} arrive", to.0, label, bytes.len());
        self.trace.record_event_as_integers(self.now, from, trace_words, line);
        self.traffic_counts.record_link_effects(effects);
        let bytes = if effects.is_corrupted { self.corrupt_datagram(bytes) } else { bytes };
        if copies == 0 {
            return;
        }
        let arrival_at = self.sample_datagram_arrival_time(datagram, effects);
        for _ in 1..copies {
            let duplicate_arrival_at = self.sample_datagram_arrival_time(datagram, effects);
            self.schedule_event(
                duplicate_arrival_at,
                to,
                SimEvent::DatagramArrived { from: source_address, bytes: bytes.clone() },
            );
        }
        self.schedule_event(arrival_at, to, SimEvent::DatagramArrived { from: source_address, bytes });
    }

    /// Draws a random arrival time for a datagram that is sent now.
    fn sample_datagram_arrival_time(
        &mut self,
        datagram: DatagramMetadata,
        effects: DatagramFaultEffects,
    ) -> Moment {
        self.now
            + effects.extra_delay
            + self.network.sample_latency(&mut self.rng, datagram.from, Some(datagram.to))
    }

    /// Corrupts a datagram at a random offset, by flipping one bit, truncating it there, or replacing the
    /// rest with noise.
    fn corrupt_datagram(&mut self, mut bytes: Vec<u8>) -> Vec<u8> {
        let offset = self.rng.random_below(bytes.len());
        match self.rng.random_below(4) {
            0 => bytes.truncate(offset),
            1 => {
                for byte in &mut bytes[offset..] {
                    *byte ^= self.rng.next_u64().to_le_bytes()[0];
                }
            }
            _ => bytes[offset] ^= 1 << self.rng.random_below(8),
        }
        bytes
    }
}
