//! Datagrams: seals them for the process that they are for, and takes each of them once.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use aws_lc_rs::aead::{Aad, LessSafeKey, Nonce};
use aws_lc_rs::digest::{Context, SHA256};
use tidings_core::{MessageCodec, Moment};

use crate::handshake_queues::HandshakeQueues;
use crate::keys::{Fingerprint, Keyring};
use crate::replay_filter::ReplayFilter;
use crate::{DecryptError, MAGIC};

/// What tells the lives of all processes apart.
type SessionId = [u8; 8];

/// An address as numbers. Each datagram takes a look-up by it, and comparing socket addresses takes several times as long.
type AddressKey = (u128, u64);

fn address_key(address: SocketAddr) -> AddressKey {
    let port = u64::from(address.port());
    match address {
        SocketAddr::V4(v4) => (v4.ip().to_ipv6_mapped().to_bits(), port),
        SocketAddr::V6(v6) => (v6.ip().to_bits(), u64::from(v6.scope_id()) << 16 | port),
    }
}

/// A content sealed for its receiver.
const KIND_MESSAGE: u8 = 1;
/// A challenge, and the challenge of the receiver if this is an answer.
const KIND_HANDSHAKE: u8 = 2;
/// The fingerprint of the key that is in use here, for a node that does not seal with a known one. It is not sealed.
const KIND_KEY_HINT: u8 = 3;

/// The bytes before the sealed part.
const HEADER_LEN: usize = 2 + 4 + 8 + 8;
const TAG_LEN: usize = 16;
const KEY_HINT_LEN: usize = 2 + 4;
const HANDSHAKE_LEN: usize = HEADER_LEN + 16 + TAG_LEN;

/// By how many bytes a sealed message is longer than a plain one. The checksum and the cluster's tag are left out, since
/// the seal does more than both.
pub const DATAGRAM_OVERHEAD_BYTES: usize = HEADER_LEN + TAG_LEN - 9;

/// A node that accepts what is not encrypted sends without encryption to an address that answers no greeting for so
/// long, and greets it again after that.
const PLAINTEXT_FALLBACK_TIMEOUT: Duration = Duration::from_millis(200);
const PLAINTEXT_REHANDSHAKE_INTERVAL: Duration = Duration::from_secs(10);
/// For how long such a node relies on what another one could open.
const MIXED_MODE_SESSION_TTL: Duration = Duration::from_secs(1);
/// How many greetings and notes are sent in a second in answer to what came in: to one address, and in all.
const MAX_REPLIES_PER_SECOND: (u32, u32) = (8, 4_096);
/// How long a challenge is good at least.
const CHALLENGE_EPOCH: Duration = Duration::from_secs(60);

/// Seals what a node sends as datagrams, and opens what comes in.
#[derive(Debug)]
pub struct DatagramCipher {
    cluster_name: String,
    /// The first one seals.
    keys: Vec<(Fingerprint, LessSafeKey)>,
    hash_secret: [u8; 32],
    session_id: SessionId,
    /// What the starts are made of, beside the secret and their number.
    entropy: [u8; 32],
    /// How many starts there were, and how many datagrams were sealed.
    session_count: u64,
    last_packet_number: u64,
    /// The starts of the processes at these addresses, and when each process last showed it.
    peer_sessions: BTreeMap<AddressKey, (SessionId, Moment)>,
    /// What was taken, by the starts of the processes that sent it.
    replay_filter: ReplayFilter,
    /// How many addresses and starts are kept.
    max_peers: usize,
    handshake_queues: HandshakeQueues,
    /// Whether this node also takes what is not encrypted, and sends so to nodes that can't open anything else.
    accepts_plaintext: bool,
    plaintext_codec: MessageCodec,
    /// Those nodes, and when each was last greeted.
    plaintext_peers: BTreeMap<SocketAddr, Moment>,
    reply_limiter: ReplyRateLimiter,
    key_hint: Option<KeyHint>,
    outbox: VecDeque<(SocketAddr, Vec<u8>)>,
}

/// What another node said, without proof: that the others use a key that this one does not have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyHint {
    /// The key that is in use there.
    pub key: Fingerprint,
    /// Who said it.
    pub from: SocketAddr,
    /// When it last came in.
    pub at: Moment,
}

/// What was answered in the present second.
#[derive(Debug, Default)]
struct ReplyRateLimiter {
    window_start: Moment,
    total_replies: u32,
    replies_by_address: BTreeMap<SocketAddr, u32>,
}

impl ReplyRateLimiter {
    /// Whether `to` may get another answer, of `most` in a second. Counts it if so.
    fn try_acquire(&mut self, to: SocketAddr, most: u32, now: Moment) -> bool {
        if now.since(self.window_start) >= Duration::from_secs(1) {
            *self = Self { window_start: now, ..Self::default() };
        }
        let sent = self.replies_by_address.entry(to).or_default();
        if *sent >= most || self.total_replies >= MAX_REPLIES_PER_SECOND.1 {
            return false;
        }
        *sent += 1;
        self.total_replies += 1;
        true
    }
}

impl KeyHint {
    /// Reads a note, if `bytes` are one. A node without keys can do that, too.
    #[must_use]
    pub fn parse(bytes: &[u8], from: SocketAddr, at: Moment) -> Option<Self> {
        let &[MAGIC, KIND_KEY_HINT, a, b, c, d] = bytes else { return None };
        Some(Self { key: Fingerprint([a, b, c, d]), from, at })
    }
}

impl DatagramCipher {
    /// For a node of the cluster named `cluster`. `entropy` has to be random, and another one for each process. `most`
    /// is how many nodes there may be.
    #[must_use]
    pub fn new(cluster: &str, keys: &Keyring, entropy: [u8; 32], most: usize) -> Self {
        let mut all = Self {
            cluster_name: cluster.to_owned(),
            keys: Vec::new(),
            hash_secret: entropy,
            session_id: SessionId::default(),
            entropy,
            session_count: 0,
            last_packet_number: 0,
            peer_sessions: BTreeMap::new(),
            replay_filter: ReplayFilter::default(),
            max_peers: most,
            handshake_queues: HandshakeQueues::default(),
            accepts_plaintext: false,
            plaintext_codec: MessageCodec::new(cluster),
            plaintext_peers: BTreeMap::new(),
            reply_limiter: ReplyRateLimiter::default(),
            key_hint: None,
            outbox: VecDeque::new(),
        };
        all.change_keys(keys);
        all.start_new_session();
        all
    }

    /// Uses `keys` from now on.
    pub fn change_keys(&mut self, keys: &Keyring) {
        let cipher = |key: &crate::Key| {
            (key.fingerprint(), key.derive_cipher(&[b"tidings datagrams ", self.cluster_name.as_bytes()]))
        };
        self.keys = keys.keys().iter().map(cipher).collect();
        self.key_hint = None;
    }

    /// Sets whether this node also takes what is not encrypted, and sends so to nodes that can't open anything else. By
    /// default it does not.
    pub fn set_accept_plaintext(&mut self, accepts: bool) {
        self.accepts_plaintext = accepts;
        self.plaintext_peers.clear();
    }

    /// Whether all that is sent to `to` is encrypted, as far as this node knows by now.
    #[must_use]
    pub fn is_encrypted_to(&self, to: SocketAddr) -> bool {
        !self.accepts_plaintext || self.peer_sessions.contains_key(&address_key(to))
    }

    /// Takes a new start. Call this after the process may have been copied or put back to an earlier state, as a virtual
    /// machine can be. `entropy` has to be random: a copy has all else in common with this process.
    ///
    /// Another node learns the new start from what this one next sends to it. What it sends before that can't be opened
    /// here, and is answered by a greeting. What waits here is still sent.
    pub fn renew_session(&mut self, entropy: [u8; 32]) {
        self.entropy = entropy;
        self.start_new_session();
    }

    fn start_new_session(&mut self) {
        self.session_count += 1;
        self.session_id = self.keyed_hash(&[b"start", &self.entropy, &self.session_count.to_be_bytes()]);
        self.replay_filter.clear();
    }

    /// Sends `content` to the process at `to`, at once or after a greeting.
    pub fn send(&mut self, now: Moment, to: SocketAddr, content: Vec<u8>) {
        // If the node accepts both, the process there may be another one by now, that can't open this.
        let is_fresh = |at: Moment| !self.accepts_plaintext || now.since(at) < MIXED_MODE_SESSION_TTL;
        if let Some(&(start, _)) = self.peer_sessions.get(&address_key(to)).filter(|(_, at)| is_fresh(*at)) {
            let bytes = self.seal(KIND_MESSAGE, start, &content);
            return self.outbox.push_back((to, bytes));
        }
        if let Some(greeted) = self.plaintext_peers.get_mut(&to) {
            if now.since(*greeted) >= PLAINTEXT_REHANDSHAKE_INTERVAL {
                *greeted = now;
                let challenge = self.compute_challenge(to, challenge_epoch(now));
                self.send_handshake(to, challenge, NO_CHALLENGE);
            }
            return self.outbox.push_back((to, self.plaintext_codec.add_frame_header(&content)));
        }
        if self.handshake_queues.push(now, to, content) {
            let challenge = self.compute_challenge(to, challenge_epoch(now));
            self.send_handshake(to, challenge, NO_CHALLENGE);
        }
    }

    /// When to call [`handle_timeout`](Self::handle_timeout) next.
    #[must_use]
    pub fn poll_timeout(&self) -> Moment {
        if !self.accepts_plaintext {
            return Moment::NEVER;
        }
        self.handshake_queues
            .oldest_queued_at()
            .map(|(_, at)| at + PLAINTEXT_FALLBACK_TIMEOUT)
            .min()
            .unwrap_or(Moment::NEVER)
    }

    /// Sends without encryption what nobody answered a greeting for, if this node does that. Drops what waited too long.
    pub fn handle_timeout(&mut self, now: Moment) {
        if self.accepts_plaintext {
            let late = self
                .handshake_queues
                .oldest_queued_at()
                .filter(|(_, at)| *at + PLAINTEXT_FALLBACK_TIMEOUT <= now);
            let late: Vec<_> = late.map(|(to, _)| to).collect();
            late.into_iter().for_each(|to| self.fall_back_to_plaintext(now, to, now));
        }
        self.handshake_queues.expire(now);
    }

    /// Why messages were dropped before they could be sent, and how many since the last call. Call it until it returns
    /// `None`.
    pub fn poll_dropped(&mut self) -> Option<(&'static str, u64)> {
        self.handshake_queues.poll_dropped()
    }

    /// Sends without encryption to the process at `to` from now on, and also what waits for it. It was last greeted at
    /// `greeted`.
    fn fall_back_to_plaintext(&mut self, now: Moment, to: SocketAddr, greeted: Moment) {
        if self.plaintext_peers.len() >= self.max_peers && !self.plaintext_peers.contains_key(&to) {
            self.plaintext_peers.pop_first();
        }
        self.plaintext_peers.insert(to, greeted);
        self.handshake_queues.take_messages(now, to).for_each(|content| self.send(now, to, content));
    }

    /// The next datagram to send.
    pub fn poll_datagram(&mut self) -> Option<(SocketAddr, Vec<u8>)> {
        self.outbox.pop_front()
    }

    /// Takes a datagram that came in. Returns its content, unless it is for this layer alone.
    ///
    /// # Errors
    /// It was not encrypted for this process with a key of this node, or it was received before.
    pub fn receive(
        &mut self,
        now: Moment,
        from: SocketAddr,
        bytes: &[u8],
    ) -> Result<Option<Vec<u8>>, DecryptError> {
        if bytes.first() != Some(&MAGIC) {
            if self.accepts_plaintext {
                let content = self.plaintext_codec.strip_frame_header(bytes)?;
                if !self.plaintext_peers.contains_key(&from) {
                    // It may be able to do more. So it is greeted with the next message.
                    self.peer_sessions.remove(&address_key(from));
                    self.fall_back_to_plaintext(now, from, now - PLAINTEXT_REHANDSHAKE_INTERVAL);
                }
                return Ok(Some(content));
            }
            self.send_key_hint(now, from, bytes);
            return Err(DecryptError::Plain);
        }
        if let Some(note) = KeyHint::parse(bytes, from, now) {
            // Whoever says that does not take what is not encrypted.
            self.plaintext_peers.remove(&from);
            self.key_hint = Some(note)
                .filter(|note| !self.keys.iter().any(|(print, _)| *print == note.key))
                .or(self.key_hint);
            return Ok(None);
        }
        let (head, sealed) = bytes.split_first_chunk::<HEADER_LEN>().ok_or(DecryptError::Malformed)?;
        let form = head[1];
        let print = Fingerprint([head[2], head[3], head[4], head[5]]);
        let start = eight_bytes_at(head, 6);
        let number = u64::from_be_bytes(eight_bytes_at(head, 14));
        if !self.keys.iter().any(|(known, _)| *known == print) {
            self.send_key_hint(now, from, bytes);
            return Err(DecryptError::Key(print));
        }
        match form {
            KIND_MESSAGE => {
                let process = u64::from_be_bytes(start);
                if !self.replay_filter.is_new(process, number) {
                    return Err(DecryptError::Replayed);
                }
                let Some(content) = self.open(head, self.session_id, sealed) else {
                    // It may be for the process that was here before. Its sender learns the new start.
                    if bytes.len() >= HANDSHAKE_LEN
                        && self.reply_limiter.try_acquire(from, MAX_REPLIES_PER_SECOND.0, now)
                    {
                        let challenge = self.compute_challenge(from, challenge_epoch(now));
                        self.send_handshake(from, challenge, NO_CHALLENGE);
                    }
                    return Err(DecryptError::Unauthentic);
                };
                if self.replay_filter.len() >= self.max_peers && !self.replay_filter.has_session(process) {
                    // Whoever is forgotten could be replayed. With another start of this process, nobody can.
                    self.start_new_session();
                } else {
                    self.replay_filter.record_packet(process, number);
                }
                self.record_peer_session(now, from, start);
                Ok(Some(content))
            }
            KIND_HANDSHAKE => {
                let content =
                    self.open(head, SessionId::default(), sealed).ok_or(DecryptError::Unauthentic)?;
                let content: [u8; 16] = content.try_into().map_err(|_| DecryptError::Malformed)?;
                self.on_handshake(now, from, start, eight_bytes_at(&content, 0), eight_bytes_at(&content, 8))
                    .map(|()| None)
            }
            _ => Err(DecryptError::Malformed),
        }
    }

    /// What another node last said of a key that this one does not have.
    #[must_use]
    pub fn key_hint(&self) -> Option<KeyHint> {
        self.key_hint
    }

    /// Takes a greeting, and answers it if it asks for that.
    fn on_handshake(
        &mut self,
        now: Moment,
        from: SocketAddr,
        start: SessionId,
        challenge: SessionId,
        echo: SessionId,
    ) -> Result<(), DecryptError> {
        let now_and_before = [challenge_epoch(now), challenge_epoch(now).wrapping_sub(1)];
        if echo != NO_CHALLENGE
            && now_and_before.iter().any(|&epoch| self.compute_challenge(from, epoch) == echo)
        {
            self.record_peer_session(now, from, start);
        }
        if challenge == NO_CHALLENGE {
            return Ok(());
        }
        if !self.reply_limiter.try_acquire(from, MAX_REPLIES_PER_SECOND.0, now) {
            return Err(DecryptError::Greetings);
        }
        let is_known = self.peer_sessions.get(&address_key(from)).is_some_and(|(known, _)| *known == start);
        let own = if is_known { NO_CHALLENGE } else { self.compute_challenge(from, challenge_epoch(now)) };
        self.send_handshake(from, own, challenge);
        Ok(())
    }

    /// The process at `from` has this `start`. Sends what waited for that.
    fn record_peer_session(&mut self, now: Moment, from: SocketAddr, start: SessionId) {
        let place = address_key(from);
        if self.peer_sessions.len() >= self.max_peers && !self.peer_sessions.contains_key(&place) {
            self.peer_sessions.pop_first();
        }
        self.peer_sessions.insert(place, (start, now));
        self.plaintext_peers.remove(&from);
        self.handshake_queues.take_messages(now, from).for_each(|content| self.send(now, from, content));
    }

    fn send_handshake(&mut self, to: SocketAddr, challenge: SessionId, echo: SessionId) {
        let bytes = self.seal(KIND_HANDSHAKE, SessionId::default(), &[challenge, echo].concat());
        self.outbox.push_back((to, bytes));
    }

    /// Tells `to` which key is in use here, since it used none or another one. That takes fewer bytes than `bytes`, and
    /// happens once a second at most.
    fn send_key_hint(&mut self, now: Moment, to: SocketAddr, bytes: &[u8]) {
        if bytes.len() >= KEY_HINT_LEN && self.reply_limiter.try_acquire(to, 1, now) {
            let Fingerprint([a, b, c, d]) = self.keys[0].0;
            self.outbox.push_back((to, vec![MAGIC, KIND_KEY_HINT, a, b, c, d]));
        }
    }

    fn seal(&mut self, form: u8, receiver: SessionId, content: &[u8]) -> Vec<u8> {
        self.last_packet_number += 1;
        let (print, key) = &self.keys[0];
        let mut bytes = Vec::with_capacity(HEADER_LEN + content.len() + TAG_LEN);
        bytes.extend(
            [MAGIC, form]
                .iter()
                .chain(&print.0)
                .chain(&self.session_id)
                .chain(&self.last_packet_number.to_be_bytes()),
        );
        let nonce = nonce_from_header(&bytes);
        let head = associated_data(&bytes, receiver);
        bytes.extend(content);
        let sealed = key.seal_in_place_separate_tag(nonce, Aad::from(head), &mut bytes[HEADER_LEN..]);
        bytes.extend(sealed.expect("a datagram is short enough").as_ref());
        bytes
    }

    /// The content of `sealed`, if a node with one of this node's keys sealed it for `receiver`.
    fn open(&self, head: &[u8; HEADER_LEN], receiver: SessionId, sealed: &[u8]) -> Option<Vec<u8>> {
        let mut content = sealed.to_vec();
        let keys = self.keys.iter().filter(|(print, _)| print.0 == head[2..6]);
        for (_, key) in keys {
            if let Ok(opened) = key.open_in_place(
                nonce_from_header(head),
                Aad::from(associated_data(head, receiver)),
                &mut content,
            ) {
                let len = opened.len();
                content.truncate(len);
                return Some(content);
            }
            // What did not open is overwritten.
            content.clear();
            content.extend(sealed);
        }
        None
    }

    /// What the process at `to` has to return. Nothing is stored for it.
    fn compute_challenge(&self, to: SocketAddr, epoch: u64) -> SessionId {
        let port = to.port().to_be_bytes();
        let challenge = match to.ip() {
            IpAddr::V4(ip) => self.keyed_hash(&[b"to", &ip.octets(), &port, &epoch.to_be_bytes()]),
            IpAddr::V6(ip) => self.keyed_hash(&[b"to", &ip.octets(), &port, &epoch.to_be_bytes()]),
        };
        if challenge == NO_CHALLENGE { [1; 8] } else { challenge }
    }

    fn keyed_hash(&self, parts: &[&[u8]]) -> SessionId {
        let mut hash = Context::new(&SHA256);
        hash.update(&self.hash_secret);
        parts.iter().for_each(|part| hash.update(part));
        eight_bytes_at(hash.finish().as_ref(), 0)
    }
}

/// No challenge.
const NO_CHALLENGE: SessionId = [0; 8];

fn challenge_epoch(now: Moment) -> u64 {
    now.since(Moment::default()).as_secs() / CHALLENGE_EPOCH.as_secs()
}

/// The eight bytes from `at` on.
fn eight_bytes_at(bytes: &[u8], at: usize) -> [u8; 8] {
    *bytes[at..].first_chunk().expect("there are eight")
}

/// The nonce of the datagram that begins with `head`: half of the sender's start, and the number.
fn nonce_from_header(head: &[u8]) -> Nonce {
    let mut nonce = [0; 12];
    nonce[..4].copy_from_slice(&head[6..10]);
    nonce[4..].copy_from_slice(&head[14..HEADER_LEN]);
    Nonce::assume_unique_for_key(nonce)
}

/// What the seal also covers.
fn associated_data(head: &[u8], receiver: SessionId) -> [u8; HEADER_LEN + 8] {
    let mut all = [0; HEADER_LEN + 8];
    all[..HEADER_LEN].copy_from_slice(&head[..HEADER_LEN]);
    all[HEADER_LEN..].copy_from_slice(&receiver);
    all
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tidings_core::Rng;

    use super::*;
    use crate::Key;
    use crate::handshake_queues::{MAX_MESSAGES_PER_ADDRESS, MAX_PENDING_ADDRESSES};

    fn at(millis: u64) -> Moment {
        Moment::default() + Duration::from_millis(millis)
    }

    fn place(port: u16) -> SocketAddr {
        ([127, 0, 0, 1], port).into()
    }

    fn node(entropy: u8, keys: &[u8]) -> DatagramCipher {
        let ring = Keyring::new(keys.iter().map(|&byte| Key::new([byte; 32]))).expect("keys");
        DatagramCipher::new("test", &ring, [entropy; 32], 100)
    }

    type Contents = Vec<Vec<u8>>;

    /// Carries all datagrams between two nodes at the ports 1 and 2. Returns the contents that came in at each, and all
    /// datagrams with the port that they went to.
    fn carry(nodes: &mut [DatagramCipher; 2], now: Moment) -> ([Contents; 2], Vec<(u16, Vec<u8>)>) {
        let mut contents = [Vec::new(), Vec::new()];
        let mut all = Vec::new();
        loop {
            let next = (0..2).find_map(|from| Some((from, nodes[from].poll_datagram()?)));
            let Some((from, (to, bytes))) = next else { return (contents, all) };
            let receiver = usize::from(to.port()) - 1;
            let port = u16::try_from(from).expect("one of two") + 1;
            if let Ok(Some(content)) = nodes[receiver].receive(now, place(port), &bytes) {
                contents[receiver].push(content);
            }
            all.push((to.port(), bytes));
        }
    }

    #[test]
    fn a_message_waits_for_a_greeting_and_the_next_one_does_not() {
        let mut nodes = [node(1, &[7]), node(2, &[8, 7])];
        nodes[1].change_keys(&Keyring::new([Key::new([7; 32])]).expect("a key"));
        nodes[0].send(at(0), place(2), b"one".to_vec());
        let (contents, all) = carry(&mut nodes, at(0));
        assert_eq!((contents, all.len()), ([vec![], vec![b"one".to_vec()]], 4));
        nodes[1].send(at(1), place(1), b"two".to_vec());
        let (contents, all) = carry(&mut nodes, at(1));
        assert_eq!((contents, all.len()), ([vec![b"two".to_vec()], vec![]], 1));
        assert_eq!(all[0].1.len(), HEADER_LEN + 3 + TAG_LEN);
    }

    #[test]
    fn what_is_sent_again_is_taken_nowhere_also_after_a_restart() {
        let mut nodes = [node(1, &[7]), node(2, &[7])];
        let mut captured = Vec::new();
        for number in 0..50_u8 {
            nodes[0].send(at(number.into()), place(2), vec![number]);
            nodes[1].send(at(number.into()), place(1), vec![number]);
            captured.extend(carry(&mut nodes, at(number.into())).1);
        }
        assert!(captured.len() > 100);
        let other = node(3, &[7]);
        let restarted = node(4, &[7]);
        let [one, two] = nodes;
        for mut receiver in [one, two, other, restarted] {
            for (_, bytes) in &captured {
                for from in [place(1), place(2), place(3)] {
                    assert!(!matches!(receiver.receive(at(60), from, bytes), Ok(Some(_))));
                }
            }
        }
    }

    #[test]
    fn a_node_that_restarts_is_found_again() {
        let mut nodes = [node(1, &[7]), node(2, &[7])];
        nodes[0].send(at(0), place(2), b"one".to_vec());
        carry(&mut nodes, at(0));
        nodes[1] = node(3, &[7]);
        nodes[0].send(at(10), place(2), b"a longer one that is lost".to_vec());
        assert_eq!(carry(&mut nodes, at(10)).0, [Vec::<Vec<u8>>::new(), vec![]]);
        nodes[0].send(at(20), place(2), b"two".to_vec());
        assert_eq!(carry(&mut nodes, at(20)).0[1], [b"two".to_vec()]);
    }

    #[test]
    fn a_process_and_its_copy_part() {
        let mut nodes = [node(1, &[7]), node(2, &[7])];
        nodes[0].send(at(0), place(2), b"one".to_vec());
        carry(&mut nodes, at(0));
        nodes[0].send(at(1), place(2), b"two".to_vec());
        let (_, captured) = nodes[0].poll_datagram().expect("a message");
        // A process is copied as it is: this one has all in common with the node at the port 2.
        let copy = || {
            let mut copy = node(2, &[7]);
            assert!(
                copy.session_id == nodes[1].session_id && copy.receive(at(2), place(1), &captured).is_ok()
            );
            copy
        };
        let mut copies = [copy(), copy()];
        for (entropy, copy) in (8..).zip(&mut copies) {
            copy.renew_session([entropy; 32]);
            assert_eq!(copy.receive(at(3), place(1), &captured), Err(DecryptError::Unauthentic));
        }
        assert_ne!(copies[0].session_id, copies[1].session_id);
        copies.iter_mut().for_each(DatagramCipher::start_new_session);
        assert_ne!(copies[0].session_id, copies[1].session_id, "also after their memories were full");
    }

    /// What is lost are the datagrams that others send before they hear of the new start: from them, or by a greeting.
    #[test]
    fn a_new_start_costs_one_greeting_at_most() {
        let mut nodes = [node(1, &[7]), node(2, &[7])];
        nodes[0].send(at(0), place(2), b"waits".to_vec());
        let (_, greeting) = nodes[0].poll_datagram().expect("a greeting");
        nodes[0].renew_session([8; 32]);
        assert_eq!(nodes[1].receive(at(1), place(1), &greeting), Ok(None));
        assert_eq!(carry(&mut nodes, at(1)).0[1], [b"waits".to_vec()], "it was asked before");
        // The one with the new start speaks first.
        nodes[0].renew_session([9; 32]);
        nodes[0].send(at(2), place(2), b"ask".to_vec());
        assert_eq!(carry(&mut nodes, at(2)).0[1], [b"ask".to_vec()]);
        nodes[1].send(at(3), place(1), b"answer".to_vec());
        assert_eq!(carry(&mut nodes, at(3)).0[0], [b"answer".to_vec()]);
        // The other one does.
        nodes[0].renew_session([10; 32]);
        nodes[1].send(at(4), place(1), b"a longer one that is lost".to_vec());
        assert_eq!(carry(&mut nodes, at(4)).0, [Contents::new(), vec![]]);
        nodes[1].send(at(5), place(1), b"next".to_vec());
        assert_eq!(carry(&mut nodes, at(5)).0[0], [b"next".to_vec()]);
    }

    #[test]
    fn keys_are_changed_while_messages_flow() {
        let mut nodes = [node(1, &[7]), node(2, &[7])];
        let rings =
            [[7, 8], [8, 7]].map(|ring| Keyring::new(ring.map(|byte| Key::new([byte; 32]))).expect("keys"));
        for (step, (changed, ring)) in [(0, 0), (1, 0), (0, 1), (1, 1)].into_iter().enumerate() {
            nodes[changed].change_keys(&rings[ring]);
            nodes[0].send(at(step as u64), place(2), vec![1]);
            nodes[1].send(at(step as u64), place(1), vec![2]);
            assert_eq!(carry(&mut nodes, at(step as u64)).0, [vec![vec![2]], vec![vec![1]]]);
        }
    }

    #[test]
    fn a_node_without_the_key_is_told_which_one_is_in_use() {
        let mut inside = node(1, &[7]);
        let mut outside = node(2, &[9]);
        outside.send(at(0), place(1), b"hello".to_vec());
        let (_, greeting) = outside.poll_datagram().expect("a greeting");
        let key = Key::new([9; 32]).fingerprint();
        assert_eq!(inside.receive(at(0), place(2), &greeting), Err(DecryptError::Key(key)));
        let (_, note) = inside.poll_datagram().expect("a note");
        assert!(note.len() < greeting.len());
        assert_eq!(outside.receive(at(0), place(1), &note), Ok(None));
        assert_eq!(outside.key_hint().map(|note| note.key), Some(Key::new([7; 32]).fingerprint()));
        assert_eq!(inside.receive(at(0), place(3), b"T plain message"), Err(DecryptError::Plain));
        assert!(inside.poll_datagram().is_some());
        assert_eq!(inside.receive(at(0), place(3), b"T plain message"), Err(DecryptError::Plain));
        assert_eq!(inside.poll_datagram(), None, "one note a second");
    }

    /// A cluster that begins to encrypt has nodes of all kinds for a while.
    #[test]
    fn a_node_that_accepts_both_reaches_all() {
        let seal = MessageCodec::new("test");
        let bare = tidings_core::wire::encode_bare(&message());
        let mut nodes = [node(1, &[7]), node(2, &[7])];
        nodes.iter_mut().for_each(|node| node.set_accept_plaintext(true));
        nodes[0].send(at(0), place(2), bare.clone());
        let (contents, all) = carry(&mut nodes, at(0));
        assert_eq!(contents[1], std::slice::from_ref(&bare));
        assert!(all.iter().all(|(_, bytes)| bytes[0] == MAGIC) && nodes[0].is_encrypted_to(place(2)));
        // Nobody at port 3 answers a greeting.
        let [mut one, _] = nodes;
        one.send(at(10), place(3), bare.clone());
        assert!(
            one.poll_datagram().is_some_and(|(_, bytes)| bytes[0] == MAGIC) && one.poll_datagram().is_none()
        );
        assert_eq!(one.poll_timeout(), at(210));
        one.handle_timeout(at(210));
        assert_eq!(one.poll_datagram(), Some((place(3), seal.encode(&message()))));
        assert_eq!(one.receive(at(300), place(3), &seal.encode(&message())), Ok(Some(bare.clone())));
        one.send(at(301), place(3), bare.clone());
        assert_eq!(one.poll_datagram(), Some((place(3), seal.encode(&message()))));
        // The node at port 2 is put back to an earlier release.
        assert_eq!(one.receive(at(400), place(2), &seal.encode(&message())), Ok(Some(bare.clone())));
        one.send(at(401), place(2), bare);
        let sent: Vec<_> = std::iter::from_fn(|| one.poll_datagram()).map(|(_, bytes)| bytes[0]).collect();
        assert_eq!(sent, [MAGIC, b'T']);
        assert!(!one.is_encrypted_to(place(2)));
    }

    fn message() -> tidings_core::Message {
        use tidings_core::{
            Body, Generation, Heartbeat, HeartbeatState, Message, NodeId, ProcessId, Sender, Version,
        };

        let head = HeartbeatState { generation: Generation(1), heartbeat: Heartbeat(1) };
        let sender = Sender { id: NodeId(1), head, max: Version(1) };
        Message { sender, exchange: 7, body: Body::Who(ProcessId(7)) }
    }

    #[test]
    fn nothing_grows_without_bound() {
        let mut node = node(1, &[7]);
        for port in 1..10_000 {
            node.send(at(0), place(port), vec![0; 100]);
            node.send(at(0), place(1), vec![0; 100]);
            let _ = node.receive(at(0), place(port), b"T plain message");
        }
        assert_eq!(node.handshake_queues.oldest_queued_at().count(), MAX_PENDING_ADDRESSES);
        let dropped: Vec<_> = std::iter::from_fn(|| node.poll_dropped()).collect();
        // The port 1 gets a message twice in the first turn.
        let crowded = 9_999 - MAX_PENDING_ADDRESSES as u64;
        let displaced = 10_000 - MAX_MESSAGES_PER_ADDRESS as u64;
        assert_eq!(dropped, [("crowded", crowded), ("displaced", displaced)]);
        assert!(
            node.reply_limiter.replies_by_address.len() <= 10_000
                && node.reply_limiter.total_replies == MAX_REPLIES_PER_SECOND.1
        );
        node.send(at(5_000), place(10_001), vec![0]);
        assert_eq!(node.handshake_queues.oldest_queued_at().count(), 1, "what waited too long is dropped");
        node.handle_timeout(at(7_000));
        let late = (MAX_PENDING_ADDRESSES + MAX_MESSAGES_PER_ADDRESS) as u64;
        assert_eq!(
            (node.handshake_queues.oldest_queued_at().count(), node.poll_dropped()),
            (0, Some(("ungreeted", late)))
        );
    }

    #[test]
    fn a_full_memory_makes_a_new_start_and_opens_no_door() {
        let mut receiver = node(1, &[7]);
        receiver.max_peers = 3;
        let mut captured = Vec::new();
        for entropy in 2..20 {
            let mut nodes = [receiver, node(entropy, &[7])];
            for round in 0..3 {
                let now = at(u64::from(entropy) * 1_000 + round);
                nodes[1].send(now, place(1), vec![entropy; 40]);
                let (contents, all) = carry(&mut nodes, now);
                assert!(round < 2 || !contents[0].is_empty(), "it learns the new start");
                captured.extend(all.into_iter().filter(|(to, _)| *to == 1).map(|(_, bytes)| bytes));
            }
            [receiver, _] = nodes;
            assert!(receiver.replay_filter.len() <= 3);
            assert!(
                captured.iter().all(|bytes| !matches!(receiver.receive(at(9), place(2), bytes), Ok(Some(_))))
            );
            while receiver.poll_datagram().is_some() {}
        }
    }

    /// Two nodes that know each other, and a datagram from the first one for the second one: a message with so many bytes
    /// of content, or a greeting.
    fn sealed(rng: &mut Rng, content: Option<usize>) -> (DatagramCipher, Vec<u8>) {
        let mut random = || u8::try_from(rng.random_below(256)).expect("a byte");
        let key = random();
        let entropy = random();
        let mut nodes = [node(entropy, &[key]), node(entropy.wrapping_add(1), &[key])];
        if let Some(len) = content {
            nodes[0].send(at(0), place(2), vec![]);
            carry(&mut nodes, at(0));
            nodes[0].send(at(0), place(2), (0..len).map(|_| random()).collect());
        } else {
            nodes[0].send(at(0), place(2), vec![]);
        }
        let (_, bytes) = nodes[0].poll_datagram().expect("a datagram");
        let [_, receiver] = nodes;
        (receiver, bytes)
    }

    #[test]
    fn of_a_million_datagrams_with_a_flipped_bit_none_is_taken() {
        let mut rng = Rng::new(1);
        let mut tried = 0;
        while tried < 1_000_000 {
            for content in [None, Some(0), Some(1), Some(16), Some(100), Some(rng.random_below(1_400))] {
                let (mut receiver, mut bytes) = sealed(&mut rng, content);
                for bit in 0..bytes.len() * 8 {
                    bytes[bit / 8] ^= 1 << (bit % 8);
                    let taken = receiver.receive(at(0), place(1), &bytes);
                    let is_refused = taken.as_ref().is_err_and(|error| *error != DecryptError::Greetings);
                    assert!(is_refused, "bit {bit} of {content:?}: {taken:?}");
                    bytes[bit / 8] ^= 1 << (bit % 8);
                    tried += 1;
                }
                let taken = receiver.receive(at(0), place(1), &bytes).expect("it is as it was sent");
                assert_eq!(taken.map(|taken| taken.len()), content);
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn no_bytes_make_it_panic(bytes in proptest::collection::vec(any::<u8>(), 0..100), form in 0..5_u8) {
            let mut node = node(1, &[7]);
            let _ = node.receive(at(0), place(2), &bytes);
            let print = node.keys[0].0.0;
            let known = [&[MAGIC, form][..], &print, &bytes].concat();
            prop_assert!(!matches!(node.receive(at(0), place(2), &known), Ok(Some(_))));
        }
    }
}
