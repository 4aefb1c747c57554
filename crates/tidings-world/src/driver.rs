//! How a node runs: it starts, it is told things, and all that its core then asks for is done.

use std::net::SocketAddr;

use tidings_core::wire::{BARE_SAVED_BYTES, decode_bare, encode_bare};
use tidings_core::{
    Gossiper, Identity, Message, MessageSource, Moment, SavePayload, SaveRequest, Time, Transmit,
};
use tidings_encryption::{DATAGRAM_OVERHEAD_BYTES, DatagramCipher};

use crate::checker::Promise;
use crate::counts::trace_label;
use crate::network::{LinkEffects, SentDatagram};
use crate::node::{NodeIndex, PauseState, PausedDelivery, SimNode};
use crate::queue::SimEvent;
use crate::simulation::{CapturedDatagram, Simulation};

/// After how many messages in one step a node is taken to go on without end.
const MAX_TRANSMITS_PER_STEP: u32 = 1_000_000;
/// How many bytes of changes a disk takes. If there are more, it is told the whole state.
const MAX_INCREMENTAL_SAVE_BYTES: usize = 1_000;

impl Simulation {
    pub(crate) fn boot(&mut self, place: NodeIndex) {
        self.trace.record_line(self.now, place, format_args!("start"));
        let rng_seed = self.rng.next_u64();
        let now = self.now;
        let node = &mut self.nodes[place.0];
        let mut config = node.config.clone();
        if let Some(keys) = &self.keyring {
            config.datagram -= DATAGRAM_OVERHEAD_BYTES;
            let mut entropy = [0; 32];
            entropy.chunks_mut(8).for_each(|part| part.copy_from_slice(&self.rng.next_u64().to_be_bytes()));
            let mut encryption = DatagramCipher::new(&config.cluster, keys, entropy, config.max_nodes);
            encryption.set_accept_plaintext(self.accepts_plaintext);
            node.encryption = Some(encryption);
        } else {
            node.encryption = None;
        }
        node.boot_count += 1;
        let saved = node.disk.clone();
        let address = node.advertised_address.unwrap_or(node.address);
        let me = Identity { name: node.name.clone(), address, saved };
        let core = Gossiper::new(config, me, rng_seed, node.local_time(now));
        let mut core = core.expect("the configuration works");
        core.set_interner(self.interner.clone());
        node.core = Some(core);
        node.cached_digest.take();
        node.next_timer_at = Moment::NEVER;
        self.set_seeds_and_neighbours(place);
        if let Some(checker) = &mut self.checker {
            checker.on_boot(now, place, &self.nodes[place.0]);
        }
        self.observe(|observer, sim| observer.on_start(sim, place));
        self.drain_core_output(place);
    }

    /// Tells a node where its seeds and neighbours are now.
    fn set_seeds_and_neighbours(&mut self, place: NodeIndex) {
        let node = &self.nodes[place.0];
        let reached = |&place: &NodeIndex| {
            let address = self.address(place);
            let is_reached = node.config.reach.covers(address);
            if is_reached { address } else { place.address_in_family_of(node.address) }
        };
        let addresses = |places: &[NodeIndex]| places.iter().map(reached).collect();
        let seeds = addresses(&node.seeds);
        let neighbours = node.neighbours.as_deref().map(addresses);
        let time = node.local_time(self.now);
        let Some(core) = self.nodes[place.0].core_mut() else { return };
        core.handle_seeds(time, seeds);
        if let Some(neighbours) = neighbours {
            core.handle_neighbours(time, neighbours);
        }
    }

    /// A node looks up its seeds and neighbours again, as drivers do from time to time.
    pub(crate) fn refresh_seeds_and_neighbours(&mut self, place: NodeIndex) {
        if self.nodes[place.0].pause.is_none() && self.is_up(place) {
            self.set_seeds_and_neighbours(place);
            self.drain_core_output(place);
        }
    }

    pub(crate) fn on_timer(&mut self, place: NodeIndex) {
        if self.nodes[place.0].pause.is_none() && self.is_up(place) {
            if let Some(encryption) = &mut self.nodes[place.0].encryption {
                encryption.handle_timeout(self.now);
                self.flush_encrypted_datagrams(place);
            }
            self.drive_core(place, Gossiper::handle_timeout);
        }
    }

    /// The disk has done what it was asked to do.
    pub(crate) fn on_save_completed(&mut self, place: NodeIndex) {
        if self.nodes[place.0].disk_hangs {
            return self.on_save_overdue(place);
        }
        let node = &mut self.nodes[place.0];
        let Some(SaveRequest { mark, what }) = node.pending_save.take() else { return };
        if node.disk_is_broken {
            if let Some(checker) = &mut self.checker {
                checker.on_save_failed(place);
            }
            return self.drive_core(place, |core, now| core.handle_persist_failed(now, mark));
        }
        node.write_to_disk(match what {
            SavePayload::Whole(saved) => saved,
            SavePayload::Changes(changes) => node.disk.clone().unwrap_or_default().with_changes([changes]),
        });
        self.drive_core(place, |core, now| core.handle_persisted(now, mark));
    }

    /// The disk does not come to an end with what it was asked to do.
    fn on_save_overdue(&mut self, place: NodeIndex) {
        let node = &mut self.nodes[place.0];
        let Some(mark) = node.pending_save.as_ref().map(|persist| persist.mark) else { return };
        let now = node.local_time(self.now);
        let life = node.boot_count;
        let moved = node.core_mut().map(|core| core.handle_persist_late(now, mark)).unwrap_or_default();
        if let Some(checker) = &mut self.checker {
            checker.on_writes_renumbered(place, &moved);
        }
        self.schedule_event(
            self.now + SimNode::SAVE_OVERDUE_INTERVAL,
            place,
            SimEvent::SaveCompleted { boot_count: life },
        );
        self.mark_changed(place);
        self.drain_core_output(place);
    }

    pub(crate) fn receive_datagram(&mut self, place: NodeIndex, from: SocketAddr, bytes: Vec<u8>) {
        let node = &mut self.nodes[place.0];
        node.received_bytes += bytes.len() as u64;
        match &mut node.pause {
            Some(PauseState { delivery: PausedDelivery::Wait, queued_datagrams: waiting }) => {
                return waiting.push((from, bytes));
            }
            Some(PauseState { delivery: PausedDelivery::AreLost, .. }) => return,
            None => {}
        }
        if node.core.is_none() {
            return;
        }
        let Some(encryption) = &mut node.encryption else {
            return match node.seal.decode(&bytes) {
                Ok(message) => {
                    self.deliver_message(place, MessageSource::Datagram { from, len: bytes.len() }, message);
                }
                Err(_) => self.counts.refused += 1,
            };
        };
        let taken = encryption.receive(self.now, from, &bytes);
        self.flush_encrypted_datagrams(place);
        match taken.map(|content| content.map(|content| (decode_bare(&content), content.len()))) {
            Ok(Some((Ok(message), len))) => {
                self.deliver_message(
                    place,
                    MessageSource::Datagram { from, len: len + BARE_SAVED_BYTES },
                    message,
                );
            }
            Ok(None) => {}
            Ok(Some((Err(_), _))) | Err(_) => self.counts.refused += 1,
        }
    }

    pub(crate) fn deliver_message(&mut self, place: NodeIndex, peer: MessageSource, message: Message) {
        if let Some(checker) = &mut self.checker {
            checker.on_message_received(self.now, place, &message);
            checker.record_join_ack_received(self.now, place, &message);
        }
        self.observe(|observer, sim| {
            observer.is_handling_rumor = sim.core(place).is_rumor_delivery(&message);
        });
        let heard = self.drive_core(place, |core, now| core.handle_message(now, peer, message));
        self.observe(|observer, _| observer.is_handling_rumor = false);
        self.counts.refused += u64::from(heard.is_err());
    }

    /// Tells a core something, and does all that it then asks for.
    pub(crate) fn drive_core<T>(
        &mut self,
        place: NodeIndex,
        something: impl FnOnce(&mut Gossiper, Time) -> T,
    ) -> T {
        let node = &mut self.nodes[place.0];
        let now = node.local_time(self.now);
        let result = something(node.core_mut().expect("the node is up"), now);
        self.mark_changed(place);
        self.drain_core_output(place);
        result
    }

    /// Does all that a core asks for.
    pub(crate) fn drain_core_output(&mut self, place: NodeIndex) {
        let now = self.now;
        let node = &mut self.nodes[place.0];
        let first_event = node.events.len();
        let core = node.core.as_mut().expect("the node is up");
        // Polling never gives a core anything new to say.
        while let Some(event) = core.poll_event() {
            self.trace.record_line(now, place, format_args!("{} {:?}", event.node, event.kind));
            if let Some(checker) = &mut self.checker {
                checker.on_event(now, place, core, &event);
            }
            node.events.push((now, event));
        }
        while let Some(answer) = core.poll_request_outcome() {
            if let Some(checker) = &mut self.checker {
                checker.on_request_outcome(now, place, core, &answer);
            }
            node.request_answers.push(answer);
        }
        self.observe(|observer, sim| observer.on_step(sim, place, first_event));
        self.deliver_publications(place);
        let Some(core) = self.nodes[place.0].core_mut() else { return };
        if let Some(save) = core.poll_save(MAX_INCREMENTAL_SAVE_BYTES) {
            let node = &mut self.nodes[place.0];
            node.pending_save = Some(save);
            let what = SimEvent::SaveCompleted { boot_count: node.boot_count };
            self.schedule_event(now + SimNode::SAVE_DURATION, place, what);
        }
        let mut turns = 0_u32;
        while let Some(sent) = self.nodes[place.0].core_mut().and_then(Gossiper::poll_transmit) {
            match sent {
                Transmit::Datagram { to, message } => self.send_datagram(place, to, &message),
                Transmit::Open { stream, to } => self.open_stream(place, stream, to),
                Transmit::Frame { stream, message } => self.send_frame(place, stream, &message),
                Transmit::Close { stream } => self.close_stream(place, stream),
            }
            turns += 1;
            if turns == MAX_TRANSMITS_PER_STEP {
                return self.report_livelock(place);
            }
        }
        if let Some(checker) = &mut self.checker {
            checker.check_after_step(now, place, &self.nodes[place.0]);
        }
        self.schedule_timer(place);
    }

    /// S10: a step of a node goes on without end.
    fn report_livelock(&mut self, place: NodeIndex) {
        let now = self.now;
        let checker = self.checker.as_mut().expect("a node comes to an end");
        checker.record_violation(Promise::S10, now, place, format_args!("has always something more to say"));
    }

    fn schedule_timer(&mut self, place: NodeIndex) {
        let now = self.now;
        let node = &mut self.nodes[place.0];
        let wake = node.core.as_ref().map_or(Moment::NEVER, Gossiper::poll_timeout);
        let sealed = node.encryption.as_ref().map_or(Moment::NEVER, DatagramCipher::poll_timeout);
        let wake = node.to_global_moment(wake).min(sealed).max(now);
        if wake != node.next_timer_at && wake < Moment::NEVER {
            node.next_timer_at = wake;
            let what = SimEvent::TimerFired { boot_count: node.boot_count };
            self.schedule_event(wake, place, what);
        }
    }

    fn send_datagram(&mut self, from: NodeIndex, to: SocketAddr, message: &Message) {
        let node = &self.nodes[from.0];
        let bytes = node.seal.encode(message);
        if let Some(checker) = &mut self.checker {
            checker.on_datagram_sent(self.now, from, node, message, bytes.len());
            checker.record_join_message_sent(from, node, message);
        } else {
            assert!(bytes.len() <= node.config.datagram, "a datagram of {} bytes", bytes.len());
        }
        self.counts.record_datagram(message, bytes.len());
        self.observe(|observer, _| observer.traffic.on_send(message));
        match &mut self.nodes[from.0].encryption {
            None => self.route_datagram(from, to, bytes, trace_label(message)),
            Some(encryption) => {
                encryption.send(self.now, to, encode_bare(message));
                self.flush_encrypted_datagrams(from);
            }
        }
    }

    /// Sends what a node has sealed.
    fn flush_encrypted_datagrams(&mut self, from: NodeIndex) {
        let next = |node: &mut SimNode| node.encryption.as_mut().and_then(DatagramCipher::poll_datagram);
        while let Some((to, bytes)) = next(&mut self.nodes[from.0]) {
            assert!(bytes.len() <= self.nodes[from.0].config.datagram, "a datagram of {} bytes", bytes.len());
            self.route_datagram(from, to, bytes, "sealed");
        }
    }

    /// Lets the network do with a datagram what it does.
    fn route_datagram(&mut self, from: NodeIndex, to: SocketAddr, bytes: Vec<u8>, name: &str) {
        let address = self.source_address_for(from, to);
        let Some(to) = self.node_at_address(to) else { return };
        if let Some(captured) = &mut self.captured {
            captured.push(CapturedDatagram { from: address, to, bytes: bytes.clone() });
        }
        let sent = SentDatagram { sent_at: self.now(), from, to, len: bytes.len() };
        let verdict = self.network.sample_link_effects(&mut self.rng, sent);
        let copies = if verdict.is_lost { 0 } else { 1 + usize::from(verdict.is_duplicated) };
        // The bytes from 0 on hold the kind, and those from 8 on the checksum.
        let four = |at: usize| bytes.get(at..).and_then(|rest| rest.first_chunk());
        let word = |at: usize| four(at).map_or(0, |four| u64::from(u32::from_be_bytes(*four)));
        let what = [to.0 as u64, bytes.len() as u64, word(0), word(8), copies as u64];
        let line = format_args!("-> {} {} {} bytes, {copies} arrive", to.0, name, bytes.len());
        self.trace.record_words(self.now, from, what, line);
        self.counts.record_link_effects(verdict);
        let bytes = if verdict.is_corrupted { self.corrupt_datagram(bytes) } else { bytes };
        if copies == 0 {
            return;
        }
        let at = self.sample_arrival_time(verdict);
        for _ in 1..copies {
            let again = self.sample_arrival_time(verdict);
            self.schedule_event(again, to, SimEvent::DatagramArrived { from: address, bytes: bytes.clone() });
        }
        self.schedule_event(at, to, SimEvent::DatagramArrived { from: address, bytes });
    }

    /// When a datagram arrives that is sent now.
    fn sample_arrival_time(&mut self, verdict: LinkEffects) -> Moment {
        self.now + verdict.extra_delay + self.network.sample_latency(&mut self.rng)
    }

    /// Flips a bit of `bytes`, cuts off their end, or puts noise in the place of the end.
    fn corrupt_datagram(&mut self, mut bytes: Vec<u8>) -> Vec<u8> {
        let at = self.rng.random_below(bytes.len());
        match self.rng.random_below(4) {
            0 => bytes.truncate(at),
            1 => bytes[at..].iter_mut().for_each(|byte| *byte ^= self.rng.next_u64().to_le_bytes()[0]),
            _ => bytes[at] ^= 1 << self.rng.random_below(8),
        }
        bytes
    }
}
