//! Fuzzes datagram encryption. The input is a script for two nodes, and for an attacker between them who
//! drops, replays, corrupts and injects datagrams.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use tidings_core::internal::{Body, DeltaBatch};
use tidings_core::{MessageCodec, Moment, encode_bare};
use tidings_encryption::{DatagramCipher, Key, Keyring, MAGIC};

use crate::node_harness::{CLUSTER_NAME, ipv4_address, message_from_peer};

/// The number of peers that each cipher can track. A fuzz run uses more addresses than this, so that it
/// reaches the limit.
const MAX_PEERS_PER_CIPHER: usize = 4;
/// The longest allowed `Debug` output of a cipher, in bytes. The output's length serves as a measure of the
/// memory that the cipher uses for addresses, sessions and queued messages.
const MAX_CIPHER_DEBUG_LEN: usize = 4 << 10;

/// The opcodes of the script that the fuzz input encodes. In the first byte of each step, the low three bits
/// are the opcode and the high five bits are its argument.
pub(crate) mod opcode {
    /// One node sends a new message to the other.
    pub(crate) const SEND: u8 = 0;
    /// The oldest datagram in flight is delivered.
    pub(crate) const DELIVER: u8 = 1;
    /// The oldest datagram in flight is lost.
    pub(crate) const LOSE: u8 = 2;
    /// An earlier datagram is delivered again, optionally from another address. The next input byte selects
    /// the datagram.
    pub(crate) const REPLAY: u8 = 3;
    /// An earlier datagram is delivered with one bit flipped. The next three input bytes select the datagram,
    /// the byte and the bit.
    pub(crate) const CORRUPT: u8 = 4;
    /// The clock advances by 100 milliseconds times the step's argument (the high five bits of its first
    /// byte).
    pub(crate) const WAIT: u8 = 5;
    /// One node starts a new encryption session.
    pub(crate) const RENEW_SESSION: u8 = 6;
    /// A simulated attacker sends an arbitrary datagram to a node, optionally repeating it from a hundred
    /// source addresses. The datagram's length and bytes follow this opcode in the fuzz input.
    pub(crate) const INJECT: u8 = 7;
}

/// A datagram, with its source address and the index of the node that receives it.
#[derive(Clone)]
struct Datagram {
    from: SocketAddr,
    receiver_index: usize,
    bytes: Vec<u8>,
}

/// Two nodes that exchange encrypted datagrams over a network that the fuzz input controls.
struct CipherAttackScenario {
    nodes: [DatagramCipher; 2],
    accepts_plaintext: [bool; 2],
    codec: MessageCodec,
    now: Moment,
    in_flight: Vec<Datagram>,
    /// Every datagram that one node has sent to the other, for replaying and corrupting.
    sent_datagrams: Vec<Datagram>,
    /// For each node, the plaintexts that were sent to that node and that it has not decrypted yet.
    undelivered_plaintexts: [BTreeSet<Vec<u8>>; 2],
    /// A counter that makes each message and the entropy of each session unique.
    unique_counter: u32,
    delivered_count: u32,
}

/// Runs `bytes` as a script for two encrypting nodes and an attacker, and returns whether any message was
/// delivered. The first byte selects which nodes accept plaintext. The remaining bytes are the steps.
///
/// # Panics
/// Panics if a node delivers a message that was not sent to it, or delivers a message twice. Plaintext
/// messages are exempt at a node that accepts plaintext. Also panics if the attacker gets back more bytes
/// than it sent, if a node's state grows too large, or if the nodes cannot reach each other afterwards.
pub fn fuzz_sealed(bytes: &[u8]) -> bool {
    let mut bytes = bytes.iter().copied();
    let Some(plaintext_flags) = bytes.next() else { return false };
    let mut scenario = CipherAttackScenario::new([plaintext_flags & 1 > 0, plaintext_flags & 2 > 0]);
    while let Some(step) = bytes.next() {
        scenario.run_step(step & 7, step >> 3, &mut bytes);
    }
    let delivered_count = scenario.delivered_count;
    for node in [0, 1] {
        let debug_len = format!("{:?}", scenario.nodes[node]).len();
        assert!(
            debug_len <= MAX_CIPHER_DEBUG_LEN,
            "the cipher's state has grown to {debug_len} bytes of debug output"
        );
        scenario.assert_message_reaches_peer(node);
    }
    delivered_count > 0
}

impl CipherAttackScenario {
    fn new(accepts_plaintext: [bool; 2]) -> Self {
        let keyring = Keyring::new([Key::new([7; 32])]).expect("the key is valid");
        let new_cipher = |index: u8| {
            let mut cipher = DatagramCipher::new(CLUSTER_NAME, &keyring, [index; 32], MAX_PEERS_PER_CIPHER);
            cipher.set_accept_plaintext(accepts_plaintext[usize::from(index)]);
            cipher
        };
        Self {
            nodes: [new_cipher(0), new_cipher(1)],
            accepts_plaintext,
            codec: MessageCodec::new(CLUSTER_NAME),
            now: Moment::default(),
            in_flight: Vec::new(),
            sent_datagrams: Vec::new(),
            undelivered_plaintexts: Default::default(),
            unique_counter: 0,
            delivered_count: 0,
        }
    }

    fn run_step(&mut self, step: u8, argument: u8, bytes: &mut impl Iterator<Item = u8>) {
        let node = usize::from(argument & 1);
        let other_address = ipv4_address(10 + argument);
        let mut next_byte = || usize::from(bytes.next().unwrap_or_default());
        match step {
            opcode::SEND => self.send(node),
            opcode::DELIVER if !self.in_flight.is_empty() => {
                let datagram = self.in_flight.remove(0);
                self.deliver(datagram);
            }
            opcode::LOSE if !self.in_flight.is_empty() => drop(self.in_flight.remove(0)),
            opcode::REPLAY | opcode::CORRUPT if !self.sent_datagrams.is_empty() => {
                let mut datagram = self.sent_datagrams[next_byte() % self.sent_datagrams.len()].clone();
                if step == opcode::CORRUPT {
                    let offset = next_byte() % datagram.bytes.len().max(1);
                    if let Some(byte) = datagram.bytes.get_mut(offset) {
                        *byte ^= 1 << (next_byte() % 8);
                    }
                } else if argument & 2 > 0 {
                    datagram = Datagram { from: other_address, receiver_index: node, ..datagram };
                }
                self.deliver(datagram);
            }
            opcode::WAIT => self.advance_time(Duration::from_millis(100) * argument.into()),
            opcode::RENEW_SESSION => {
                self.unique_counter += 1;
                let mut entropy = [argument; 32];
                entropy[..4].copy_from_slice(&self.unique_counter.to_be_bytes());
                self.nodes[node].renew_session(entropy);
            }
            opcode::INJECT => {
                let len = next_byte();
                let mut bytes: Vec<u8> = bytes.take(len).collect();
                if bytes.first() != Some(&MAGIC) {
                    self.codec.update_checksum(&mut bytes);
                }
                let is_spoofed = argument & 2 > 0;
                let from = if is_spoofed { node_address(1 - node) } else { other_address };
                let datagram = Datagram { from, receiver_index: node, bytes };
                if argument & 4 > 0 {
                    for last_octet in 100..200 {
                        self.advance_time(Duration::from_secs(1));
                        self.deliver(Datagram { from: ipv4_address(last_octet), ..datagram.clone() });
                    }
                }
                self.deliver(datagram);
            }
            _ => {}
        }
    }

    fn advance_time(&mut self, duration: Duration) {
        self.now = self.now + duration;
        for node in [0, 1] {
            self.nodes[node].handle_timeout(self.now);
            assert!(self.nodes[node].poll_timeout() > self.now, "the deadline must advance after a timeout");
            self.queue_outgoing_datagrams(node);
        }
    }

    /// Makes `node` send a new, unique message to the other node.
    fn send(&mut self, node: usize) {
        self.unique_counter += 1;
        let content = encode_bare(&message_from_peer(self.unique_counter, Body::Ack2(DeltaBatch::default())));
        self.undelivered_plaintexts[1 - node].insert(content.clone());
        self.nodes[node].send(self.now, node_address(1 - node), content);
        self.queue_outgoing_datagrams(node);
    }

    /// Puts the datagrams that `node` sends to the other node in flight. Returns the number of bytes that it
    /// sends to any other address.
    fn queue_outgoing_datagrams(&mut self, node: usize) -> usize {
        let mut third_party_bytes = 0;
        while let Some((to, bytes)) = self.nodes[node].poll_datagram() {
            if to == node_address(1 - node) {
                let datagram = Datagram { from: node_address(node), receiver_index: 1 - node, bytes };
                self.sent_datagrams.push(datagram.clone());
                self.in_flight.push(datagram);
            } else {
                third_party_bytes += bytes.len();
            }
        }
        while self.nodes[node].poll_dropped().is_some() {}
        third_party_bytes
    }

    fn deliver(&mut self, Datagram { from, receiver_index: to, bytes }: Datagram) {
        let result = self.nodes[to].receive(self.now, from, &bytes);
        let response_bytes = self.queue_outgoing_datagrams(to);
        assert!(response_bytes <= bytes.len(), "{response_bytes} bytes for {}", bytes.len());
        let Ok(Some(content)) = result else { return };
        self.delivered_count += 1;
        if bytes.first() == Some(&MAGIC) {
            assert!(
                self.undelivered_plaintexts[to].remove(&content),
                "the message was never sent, or was already delivered: {content:?}"
            );
        } else {
            assert!(self.accepts_plaintext[to], "plaintext was accepted: {content:?}");
            assert_eq!(self.codec.add_frame_header(&content), bytes);
            self.undelivered_plaintexts[to].remove(&content);
        }
    }

    /// Asserts that `node` can get a message to the other node within three attempts once the attacker stops
    /// interfering. The extra attempts leave time for a handshake or two.
    fn assert_message_reaches_peer(&mut self, node: usize) {
        self.in_flight.clear();
        for _ in 0..3 {
            self.advance_time(Duration::from_secs(2));
            self.undelivered_plaintexts[1 - node].clear();
            self.send(node);
            while !self.in_flight.is_empty() {
                let datagram = self.in_flight.remove(0);
                self.deliver(datagram);
            }
        }
        assert!(
            self.undelivered_plaintexts[1 - node].is_empty(),
            "the nodes can't reach each other any more"
        );
    }
}

fn node_address(node: usize) -> SocketAddr {
    [ipv4_address(1), ipv4_address(2)][node]
}
