//! How a node runs: it starts, it is told things, and all that its core then asks for is done.

use std::net::SocketAddr;

use tidings_core::wire::{BARE, decode_bare, encode_bare};
use tidings_core::{Gossiper, Identity, Message, Moment, Peer, Save, SaveWhat, Time, Transmit};
use tidings_encryption::{Datagrams, MORE};

use crate::checker::Promise;
use crate::counts::name;
use crate::network::{Sent, Verdict};
use crate::node::{Arrivals, Pause, Place, SimNode};
use crate::queue::What;
use crate::simulation::{Captured, Simulation};

/// After how many messages in one step a node is taken to go on without end.
const ENDLESS: u32 = 1_000_000;
/// How many bytes of changes a disk takes. If there are more, it is told the whole state.
const DISK_ROOM: usize = 1_000;

impl Simulation {
    pub(crate) fn boot(&mut self, place: Place) {
        self.trace.line(self.now, place, format_args!("start"));
        let rng_seed = self.rng.word();
        let now = self.now;
        let node = &mut self.nodes[place.0];
        let mut config = node.config.clone();
        if let Some(keys) = &self.keys {
            config.datagram -= MORE;
            let mut entropy = [0; 32];
            entropy.chunks_mut(8).for_each(|part| part.copy_from_slice(&self.rng.word().to_be_bytes()));
            let mut encryption = Datagrams::new(&config.cluster, keys, entropy, config.max_nodes);
            encryption.accept_plain(self.accepts_plain);
            node.encryption = Some(encryption);
        } else {
            node.encryption = None;
        }
        node.life += 1;
        let saved = node.disk.clone();
        let address = node.advertised.unwrap_or(node.address);
        let me = Identity { name: node.name.clone(), address, saved };
        let core = Gossiper::new(config, me, rng_seed, node.time(now));
        let mut core = core.expect("the configuration works");
        core.share(self.interner.clone());
        node.core = Some(core);
        node.digest.take();
        node.wake = Moment::NEVER;
        self.tell_contacts(place);
        if let Some(checker) = &mut self.checker {
            checker.booted(now, place, &self.nodes[place.0]);
        }
        self.observe(|observer, sim| observer.on_start(sim, place));
        self.drain(place);
    }

    /// Tells a node where its seeds and neighbours are now.
    fn tell_contacts(&mut self, place: Place) {
        let node = &self.nodes[place.0];
        let reached = |&place: &Place| {
            let address = self.address(place);
            let is_reached = node.config.reach.covers(address);
            if is_reached { address } else { place.address_beside(node.address) }
        };
        let addresses = |places: &[Place]| places.iter().map(reached).collect();
        let seeds = addresses(&node.seeds);
        let neighbours = node.neighbours.as_deref().map(addresses);
        let time = node.time(self.now);
        let Some(core) = self.nodes[place.0].core_mut() else { return };
        core.handle_seeds(time, seeds);
        if let Some(neighbours) = neighbours {
            core.handle_neighbours(time, neighbours);
        }
    }

    /// A node looks up its seeds and neighbours again, as drivers do from time to time.
    pub(crate) fn look_up(&mut self, place: Place) {
        if self.nodes[place.0].paused.is_none() && self.is_up(place) {
            self.tell_contacts(place);
            self.drain(place);
        }
    }

    pub(crate) fn wake(&mut self, place: Place) {
        if self.nodes[place.0].paused.is_none() && self.is_up(place) {
            if let Some(encryption) = &mut self.nodes[place.0].encryption {
                encryption.handle_timeout(self.now);
                self.send_sealed(place);
            }
            self.tell(place, Gossiper::handle_timeout);
        }
    }

    /// The disk has done what it was asked to do.
    pub(crate) fn saved(&mut self, place: Place) {
        if self.nodes[place.0].disk_hangs {
            return self.be_late(place);
        }
        let node = &mut self.nodes[place.0];
        let Some(Save { mark, what }) = node.saving.take() else { return };
        if node.disk_is_broken {
            if let Some(checker) = &mut self.checker {
                checker.save_failed(place);
            }
            return self.tell(place, |core, now| core.handle_persist_failed(now, mark));
        }
        node.save(match what {
            SaveWhat::Whole(saved) => saved,
            SaveWhat::Changes(changes) => node.disk.clone().unwrap_or_default().after([changes]),
        });
        self.tell(place, |core, now| core.handle_persisted(now, mark));
    }

    /// The disk does not come to an end with what it was asked to do.
    fn be_late(&mut self, place: Place) {
        let node = &mut self.nodes[place.0];
        let Some(mark) = node.saving.as_ref().map(|persist| persist.mark) else { return };
        let now = node.time(self.now);
        let life = node.life;
        let moved = node.core_mut().map(|core| core.handle_persist_late(now, mark)).unwrap_or_default();
        if let Some(checker) = &mut self.checker {
            checker.moved(place, &moved);
        }
        self.put(self.now + SimNode::LATE, place, What::Saved { life });
        self.touch(place);
        self.drain(place);
    }

    pub(crate) fn arrive(&mut self, place: Place, from: SocketAddr, bytes: Vec<u8>) {
        let node = &mut self.nodes[place.0];
        node.received += bytes.len() as u64;
        match &mut node.paused {
            Some(Pause { arrivals: Arrivals::Wait, waiting }) => return waiting.push((from, bytes)),
            Some(Pause { arrivals: Arrivals::AreLost, .. }) => return,
            None => {}
        }
        if node.core.is_none() {
            return;
        }
        let Some(encryption) = &mut node.encryption else {
            return match node.seal.decode(&bytes) {
                Ok(message) => self.hear(place, Peer::Datagram { from, len: bytes.len() }, message),
                Err(_) => self.counts.refused += 1,
            };
        };
        let taken = encryption.take(self.now, from, &bytes);
        self.send_sealed(place);
        match taken.map(|content| content.map(|content| (decode_bare(&content), content.len()))) {
            Ok(Some((Ok(message), len))) => {
                self.hear(place, Peer::Datagram { from, len: len + BARE }, message);
            }
            Ok(None) => {}
            Ok(Some((Err(_), _))) | Err(_) => self.counts.refused += 1,
        }
    }

    pub(crate) fn hear(&mut self, place: Place, peer: Peer, message: Message) {
        if let Some(checker) = &mut self.checker {
            checker.hears(self.now, place, &message);
            checker.track_answer(self.now, place, &message);
        }
        self.observe(|observer, sim| {
            observer.is_handling_rumor = sim.core(place).is_rumor_delivery(&message);
        });
        let heard = self.tell(place, |core, now| core.handle_message(now, peer, message));
        self.observe(|observer, _| observer.is_handling_rumor = false);
        self.counts.refused += u64::from(heard.is_err());
    }

    /// Tells a core something, and does all that it then asks for.
    pub(crate) fn tell<T>(&mut self, place: Place, something: impl FnOnce(&mut Gossiper, Time) -> T) -> T {
        let node = &mut self.nodes[place.0];
        let now = node.time(self.now);
        let result = something(node.core_mut().expect("the node is up"), now);
        self.touch(place);
        self.drain(place);
        result
    }

    /// Does all that a core asks for.
    pub(crate) fn drain(&mut self, place: Place) {
        let now = self.now;
        let node = &mut self.nodes[place.0];
        let first_event = node.events.len();
        let core = node.core.as_mut().expect("the node is up");
        // Polling never gives a core anything new to say.
        while let Some(event) = core.poll_event() {
            self.trace.line(now, place, format_args!("{} {:?}", event.node, event.kind));
            if let Some(checker) = &mut self.checker {
                checker.says(now, place, core, &event);
            }
            node.events.push((now, event));
        }
        while let Some(answer) = core.poll_answer() {
            if let Some(checker) = &mut self.checker {
                checker.answered(now, place, core, &answer);
            }
            node.answers.push(answer);
        }
        self.observe(|observer, sim| observer.on_step(sim, place, first_event));
        self.read_published(place);
        let Some(core) = self.nodes[place.0].core_mut() else { return };
        if let Some(save) = core.poll_save(DISK_ROOM) {
            let node = &mut self.nodes[place.0];
            node.saving = Some(save);
            let what = What::Saved { life: node.life };
            self.put(now + SimNode::SAVING, place, what);
        }
        let mut turns = 0_u32;
        while let Some(sent) = self.nodes[place.0].core_mut().and_then(Gossiper::poll_transmit) {
            match sent {
                Transmit::Datagram { to, message } => self.send(place, to, &message),
                Transmit::Open { stream, to } => self.open_stream(place, stream, to),
                Transmit::Frame { stream, message } => self.send_frame(place, stream, &message),
                Transmit::Close { stream } => self.close_stream(place, stream),
            }
            turns += 1;
            if turns == ENDLESS {
                return self.goes_on(place);
            }
        }
        if let Some(checker) = &mut self.checker {
            checker.look(now, place, &self.nodes[place.0]);
        }
        self.plan_wake(place);
    }

    /// S10: a step of a node goes on without end.
    fn goes_on(&mut self, place: Place) {
        let now = self.now;
        let checker = self.checker.as_mut().expect("a node comes to an end");
        checker.break_promise(Promise::S10, now, place, format_args!("has always something more to say"));
    }

    fn plan_wake(&mut self, place: Place) {
        let now = self.now;
        let node = &mut self.nodes[place.0];
        let wake = node.core.as_ref().map_or(Moment::NEVER, Gossiper::poll_timeout);
        let sealed = node.encryption.as_ref().map_or(Moment::NEVER, Datagrams::poll_timeout);
        let wake = node.world(wake).min(sealed).max(now);
        if wake != node.wake && wake < Moment::NEVER {
            node.wake = wake;
            let what = What::Wake { life: node.life };
            self.put(wake, place, what);
        }
    }

    fn send(&mut self, from: Place, to: SocketAddr, message: &Message) {
        let node = &self.nodes[from.0];
        let bytes = node.seal.encode(message);
        if let Some(checker) = &mut self.checker {
            checker.sends(self.now, from, node, message, bytes.len());
            checker.track_join(from, node, message);
        } else {
            assert!(bytes.len() <= node.config.datagram, "a datagram of {} bytes", bytes.len());
        }
        self.counts.sent(message, bytes.len());
        self.observe(|observer, _| observer.traffic.on_send(message));
        match &mut self.nodes[from.0].encryption {
            None => self.carry(from, to, bytes, name(message)),
            Some(encryption) => {
                encryption.send(self.now, to, encode_bare(message));
                self.send_sealed(from);
            }
        }
    }

    /// Sends what a node has sealed.
    fn send_sealed(&mut self, from: Place) {
        let next = |node: &mut SimNode| node.encryption.as_mut().and_then(Datagrams::poll_datagram);
        while let Some((to, bytes)) = next(&mut self.nodes[from.0]) {
            assert!(bytes.len() <= self.nodes[from.0].config.datagram, "a datagram of {} bytes", bytes.len());
            self.carry(from, to, bytes, "sealed");
        }
    }

    /// Lets the network do with a datagram what it does.
    fn carry(&mut self, from: Place, to: SocketAddr, bytes: Vec<u8>, name: &str) {
        let address = self.address_towards(from, to);
        let Some(to) = self.at(to) else { return };
        if let Some(captured) = &mut self.captured {
            captured.push(Captured { from: address, to, bytes: bytes.clone() });
        }
        let sent = Sent { at: self.now(), from, to, len: bytes.len() };
        let verdict = self.network.judge(&mut self.rng, sent);
        let copies = if verdict.lost { 0 } else { 1 + usize::from(verdict.twice) };
        // The bytes from 0 on hold the kind, and those from 8 on the checksum.
        let four = |at: usize| bytes.get(at..).and_then(|rest| rest.first_chunk());
        let word = |at: usize| four(at).map_or(0, |four| u64::from(u32::from_be_bytes(*four)));
        let what = [to.0 as u64, bytes.len() as u64, word(0), word(8), copies as u64];
        let line = format_args!("-> {} {} {} bytes, {copies} arrive", to.0, name, bytes.len());
        self.trace.note(self.now, from, what, line);
        self.counts.met(verdict);
        let bytes = if verdict.damaged { self.damage(bytes) } else { bytes };
        if copies == 0 {
            return;
        }
        let at = self.arrival(verdict);
        for _ in 1..copies {
            let again = self.arrival(verdict);
            self.put(again, to, What::Arrival { from: address, bytes: bytes.clone() });
        }
        self.put(at, to, What::Arrival { from: address, bytes });
    }

    /// When a datagram arrives that is sent now.
    fn arrival(&mut self, verdict: Verdict) -> Moment {
        self.now + verdict.late + self.network.travel(&mut self.rng)
    }

    /// Flips a bit of `bytes`, cuts off their end, or puts noise in the place of the end.
    fn damage(&mut self, mut bytes: Vec<u8>) -> Vec<u8> {
        let at = self.rng.below(bytes.len());
        match self.rng.below(4) {
            0 => bytes.truncate(at),
            1 => bytes[at..].iter_mut().for_each(|byte| *byte ^= self.rng.word().to_le_bytes()[0]),
            _ => bytes[at] ^= 1 << self.rng.below(8),
        }
        bytes
    }
}
