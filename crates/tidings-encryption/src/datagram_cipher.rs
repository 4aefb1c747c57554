//! Encrypts each datagram for one receiving process, and accepts each datagram at most once.
//!
//! [`DatagramCipher`] is a state machine without I/O. It also runs the handshakes that exchange session ids,
//! and can fall back to plaintext while a cluster is migrating to encryption. The crate documentation
//! describes the format.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use aws_lc_rs::aead::{Aad, LessSafeKey, Nonce};
use aws_lc_rs::digest::{Context, SHA256};
use tidings_core::{MessageCodec, Moment};

use crate::handshake_queues::HandshakeQueues;
use crate::keyring::{Fingerprint, Keyring};
use crate::replay_filter::ReplayFilter;
use crate::{DecryptError, MAGIC};

/// A random identifier of one process's encryption session. Handshake challenges use the same type.
type SessionId = [u8; 8];

/// A socket address packed into integers. Every datagram needs a lookup by address, and comparing
/// `SocketAddr` values is several times slower.
type PackedSocketAddr = (u128, u64);

fn pack_socket_addr(address: SocketAddr) -> PackedSocketAddr {
    let port = u64::from(address.port());
    match address {
        SocketAddr::V4(v4) => (v4.ip().to_ipv6_mapped().to_bits(), port),
        SocketAddr::V6(v6) => (v6.ip().to_bits(), u64::from(v6.scope_id()) << 16 | port),
    }
}

/// The kind byte of a datagram that carries an encrypted message.
const KIND_MESSAGE: u8 = 1;
/// The kind byte of a handshake datagram. A handshake carries a challenge: a value that the peer must echo to
/// prove that its response is fresh. The response has the same kind byte.
const KIND_HANDSHAKE: u8 = 2;
/// The kind byte of a key hint: an unencrypted datagram with the fingerprint of this node's primary
/// encryption key. A key hint is sent to a peer that used an unknown key or no encryption.
const KIND_KEY_HINT: u8 = 3;

/// The length of the unencrypted header: magic and kind bytes, key fingerprint, session id and packet number.
const HEADER_LEN: usize = 2 + 4 + 8 + 8;
const TAG_LEN: usize = 16;
const KEY_HINT_LEN: usize = 2 + 4;
const HANDSHAKE_LEN: usize = HEADER_LEN + 16 + TAG_LEN;

/// The number of bytes by which an encrypted datagram is longer than the same message in plaintext.
/// Encryption adds a header and an authentication tag, but omits the plaintext format's checksum and cluster
/// identifier, which authentication makes redundant.
pub const DATAGRAM_OVERHEAD_BYTES: usize = HEADER_LEN + TAG_LEN - 9;

/// How long a node that accepts plaintext waits for a handshake response before it sends to that address
/// unencrypted.
const PLAINTEXT_FALLBACK_TIMEOUT: Duration = Duration::from_millis(200);
/// How often this node retries the encryption handshake with a peer to which it sends plaintext.
const PLAINTEXT_REHANDSHAKE_INTERVAL: Duration = Duration::from_secs(10);
/// How long a peer's encryption session stays valid without traffic from the peer, if this node also accepts
/// plaintext. The time is short because the peer may have been replaced by a process that cannot decrypt.
const SESSION_TTL_WHEN_PLAINTEXT_ACCEPTED: Duration = Duration::from_secs(1);
/// The rate limits for replies to received datagrams, as a pair: (per address, in total). The replies are
/// handshakes and key hints (messages that name this node's encryption key).
const MAX_REPLIES_PER_SECOND: (u32, u32) = (8, 4_096);
/// How often this node changes its handshake challenges (the values that peers must echo to prove that a
/// response is fresh). A challenge stays valid for at least this long.
const CHALLENGE_ROTATION_INTERVAL: Duration = Duration::from_secs(60);

/// Encrypts a node's outgoing datagrams and decrypts its incoming ones.
///
/// Pass outgoing messages to [`send`](Self::send) and received datagrams to [`receive`](Self::receive). Then
/// transmit whatever [`poll_datagram`](Self::poll_datagram) returns, which includes handshakes.
#[derive(Debug)]
pub struct DatagramCipher {
    cluster_name: String,
    /// The ciphers derived from the keyring, with their fingerprints. The first one encrypts, and all of them
    /// decrypt.
    keys: Vec<(Fingerprint, LessSafeKey)>,
    hash_secret: [u8; 32],
    session_id: SessionId,
    /// The random input from which session ids are derived, together with `hash_secret` and
    /// `started_session_count`.
    session_id_entropy: [u8; 32],
    /// The number of encryption sessions that this process has started.
    started_session_count: u64,
    /// The packet number of the most recently encrypted datagram.
    last_packet_number: u64,
    /// The encryption session id of the peer at each address, and when this node last accepted a message or a
    /// handshake response with that id.
    peer_sessions: BTreeMap<PackedSocketAddr, (SessionId, Moment)>,
    /// The packet numbers that were already accepted, for each sender's session.
    replay_filter: ReplayFilter,
    /// The maximum number of entries in each per-peer table: sessions, plaintext peers and the replay filter.
    max_peers: usize,
    handshake_queues: HandshakeQueues,
    /// Whether this node also accepts unencrypted datagrams, and sends plaintext to peers that cannot
    /// decrypt.
    accepts_plaintext: bool,
    plaintext_codec: MessageCodec,
    /// The peers to which this node sends plaintext, each with the time at which this node last sent the peer
    /// a handshake.
    plaintext_peers: BTreeMap<SocketAddr, Moment>,
    reply_limiter: ReplyRateLimiter,
    key_hint: Option<KeyHint>,
    outbox: VecDeque<(SocketAddr, Vec<u8>)>,
}

/// A peer's report that the cluster uses an encryption key that this node does not have. The report is not
/// authenticated, so use it only for diagnostics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyHint {
    /// The fingerprint of the key that the peer encrypts with.
    pub key: Fingerprint,
    /// The address that the hint came from.
    pub from: SocketAddr,
    /// When the hint was last received.
    pub at: Moment,
}

/// A rate limiter for handshake responses and key hints (messages that name this node's encryption key). It
/// counts them in windows of one second.
#[derive(Debug, Default)]
struct ReplyRateLimiter {
    window_start: Moment,
    total_replies: u32,
    replies_by_address: BTreeMap<SocketAddr, u32>,
}

impl ReplyRateLimiter {
    /// Counts one reply to `peer` and returns true, unless that would exceed `max_per_address` or the total
    /// limit for the current second.
    fn try_acquire(&mut self, peer: SocketAddr, max_per_address: u32, now: Moment) -> bool {
        if now.since(self.window_start) >= Duration::from_secs(1) {
            *self = Self { window_start: now, ..Self::default() };
        }
        let reply_count = self.replies_by_address.entry(peer).or_default();
        if *reply_count >= max_per_address || self.total_replies >= MAX_REPLIES_PER_SECOND.1 {
            return false;
        }
        *reply_count += 1;
        self.total_replies += 1;
        true
    }
}

impl KeyHint {
    /// Parses `bytes` as a key hint (a peer's report of the encryption key that it uses), or returns `None`
    /// if they are something else. Hints are unencrypted, so a node without encryption keys can parse them
    /// too.
    #[must_use]
    pub fn parse(bytes: &[u8], peer: SocketAddr, received_at: Moment) -> Option<Self> {
        let &[MAGIC, KIND_KEY_HINT, a, b, c, d] = bytes else { return None };
        Some(Self { key: Fingerprint([a, b, c, d]), from: peer, at: received_at })
    }
}

impl DatagramCipher {
    /// Creates the cipher for a node of the cluster named `cluster`. `entropy` must be random, and different
    /// for each process. `max_peers` limits the number of peers whose sessions are tracked.
    #[must_use]
    pub fn new(cluster: &str, keys: &Keyring, entropy: [u8; 32], max_peers: usize) -> Self {
        let mut datagram_cipher = Self {
            cluster_name: cluster.to_owned(),
            keys: Vec::new(),
            hash_secret: entropy,
            session_id: SessionId::default(),
            session_id_entropy: entropy,
            started_session_count: 0,
            last_packet_number: 0,
            peer_sessions: BTreeMap::new(),
            replay_filter: ReplayFilter::default(),
            max_peers,
            handshake_queues: HandshakeQueues::default(),
            accepts_plaintext: false,
            plaintext_codec: MessageCodec::new(cluster),
            plaintext_peers: BTreeMap::new(),
            reply_limiter: ReplyRateLimiter::default(),
            key_hint: None,
            outbox: VecDeque::new(),
        };
        datagram_cipher.change_keys(keys);
        datagram_cipher.start_new_session();
        datagram_cipher
    }

    /// Replaces the keyring. Existing sessions stay valid.
    pub fn change_keys(&mut self, keys: &Keyring) {
        let derive_cipher = |key: &crate::Key| {
            (key.fingerprint(), key.derive_cipher(&[b"tidings datagrams ", self.cluster_name.as_bytes()]))
        };
        self.keys = keys.keys().iter().map(derive_cipher).collect();
        self.key_hint = None;
    }

    /// Sets whether this node also accepts unencrypted datagrams, and sends plaintext to peers that cannot
    /// decrypt. This is off by default.
    pub fn set_accept_plaintext(&mut self, accepts_plaintext: bool) {
        self.accepts_plaintext = accepts_plaintext;
        self.plaintext_peers.clear();
    }

    /// Returns whether datagrams to `peer` are known to be encrypted. This is always true unless the node
    /// accepts plaintext.
    #[must_use]
    pub fn is_encrypted_to(&self, peer: SocketAddr) -> bool {
        !self.accepts_plaintext || self.peer_sessions.contains_key(&pack_socket_addr(peer))
    }

    /// Starts a new encryption session. Call this after the process may have been cloned or rolled back, for
    /// example from a virtual machine snapshot. `entropy` must be freshly random, because a clone shares all
    /// other state with this process.
    ///
    /// A peer learns the new session id from the next datagram that this node sends to it. Until then, this
    /// node cannot decrypt the peer's datagrams, and answers them with a handshake. Messages that are already
    /// queued here are still sent.
    pub fn renew_session(&mut self, entropy: [u8; 32]) {
        self.session_id_entropy = entropy;
        self.start_new_session();
    }

    fn start_new_session(&mut self) {
        self.started_session_count += 1;
        self.session_id =
            self.keyed_hash(&[b"start", &self.session_id_entropy, &self.started_session_count.to_be_bytes()]);
        self.replay_filter.clear();
    }

    /// Queues `content` for sending to `peer`. If there is no session with that peer yet, the message waits
    /// for a handshake.
    pub fn send(&mut self, now: Moment, peer: SocketAddr, content: Vec<u8>) {
        // In mixed mode, the peer may since have been replaced by a process that cannot decrypt, so sessions
        // expire.
        let is_fresh = |confirmed_at: Moment| {
            !self.accepts_plaintext || now.since(confirmed_at) < SESSION_TTL_WHEN_PLAINTEXT_ACCEPTED
        };
        if let Some(&(peer_session_id, _)) = self
            .peer_sessions
            .get(&pack_socket_addr(peer))
            .filter(|(_, confirmed_at)| is_fresh(*confirmed_at))
        {
            let bytes = self.seal(KIND_MESSAGE, peer_session_id, &content);
            self.outbox.push_back((peer, bytes));
            return;
        }
        if let Some(last_handshake_at) = self.plaintext_peers.get_mut(&peer) {
            if now.since(*last_handshake_at) >= PLAINTEXT_REHANDSHAKE_INTERVAL {
                *last_handshake_at = now;
                let challenge = self.compute_challenge(peer, challenge_epoch(now));
                self.send_handshake(peer, challenge, NO_CHALLENGE);
            }
            self.outbox.push_back((peer, self.plaintext_codec.add_frame_header(&content)));
            return;
        }
        if self.handshake_queues.push(now, peer, content) {
            let challenge = self.compute_challenge(peer, challenge_epoch(now));
            self.send_handshake(peer, challenge, NO_CHALLENGE);
        }
    }

    /// Returns when to call [`handle_timeout`](Self::handle_timeout) next, or [`Moment::NEVER`] if there is
    /// no deadline.
    #[must_use]
    pub fn poll_timeout(&self) -> Moment {
        if !self.accepts_plaintext {
            return Moment::NEVER;
        }
        self.handshake_queues
            .oldest_message_times()
            .map(|(_, queued_at)| queued_at + PLAINTEXT_FALLBACK_TIMEOUT)
            .min()
            .unwrap_or(Moment::NEVER)
    }

    /// Handles handshakes that have timed out. If this node accepts plaintext, it falls back to plaintext for
    /// the peers that did not answer. Messages that have been queued for too long are dropped.
    pub fn handle_timeout(&mut self, now: Moment) {
        if self.accepts_plaintext {
            let overdue_peers = self
                .handshake_queues
                .oldest_message_times()
                .filter(|(_, queued_at)| *queued_at + PLAINTEXT_FALLBACK_TIMEOUT <= now);
            let overdue_peers: Vec<_> = overdue_peers.map(|(peer, _)| peer).collect();
            for peer in overdue_peers {
                self.fall_back_to_plaintext(now, peer, now);
            }
        }
        self.handshake_queues.expire(now);
    }

    /// Returns a reason why queued messages were dropped unsent, with the number of such drops, and resets
    /// that number. Call this until it returns `None`.
    pub fn poll_dropped(&mut self) -> Option<(&'static str, u64)> {
        self.handshake_queues.poll_dropped()
    }

    /// Switches to plaintext for `peer`, and sends the messages that are queued for it. `last_handshake_at`
    /// determines when the peer is next offered a handshake.
    fn fall_back_to_plaintext(&mut self, now: Moment, peer: SocketAddr, last_handshake_at: Moment) {
        if self.plaintext_peers.len() >= self.max_peers && !self.plaintext_peers.contains_key(&peer) {
            self.plaintext_peers.pop_first();
        }
        self.plaintext_peers.insert(peer, last_handshake_at);
        for content in self.handshake_queues.take_messages(now, peer) {
            self.send(now, peer, content);
        }
    }

    /// Returns the next datagram to transmit, with its destination.
    pub fn poll_datagram(&mut self) -> Option<(SocketAddr, Vec<u8>)> {
        self.outbox.pop_front()
    }

    /// Decrypts a datagram received from `peer`, and returns its content. Returns `Ok(None)` for handshakes
    /// and [`KeyHint`]s, which are handled internally.
    ///
    /// # Errors
    /// Returns an error if the datagram is malformed or replayed, or was not encrypted for this session with
    /// a key in the keyring. A plaintext datagram is an error unless this node accepts plaintext.
    pub fn receive(
        &mut self,
        now: Moment,
        peer: SocketAddr,
        bytes: &[u8],
    ) -> Result<Option<Vec<u8>>, DecryptError> {
        if bytes.first() != Some(&MAGIC) {
            if self.accepts_plaintext {
                let content = self.plaintext_codec.strip_frame_header(bytes)?;
                if !self.plaintext_peers.contains_key(&peer) {
                    // The peer may support encryption after all, so backdate the last handshake to send one
                    // with the next message.
                    self.peer_sessions.remove(&pack_socket_addr(peer));
                    self.fall_back_to_plaintext(now, peer, now - PLAINTEXT_REHANDSHAKE_INTERVAL);
                }
                return Ok(Some(content));
            }
            self.send_key_hint(now, peer, bytes);
            return Err(DecryptError::Plain);
        }
        if let Some(hint) = KeyHint::parse(bytes, peer, now) {
            // A peer that sends key hints does not accept plaintext.
            self.plaintext_peers.remove(&peer);
            let has_hinted_key = self.keys.iter().any(|(fingerprint, _)| *fingerprint == hint.key);
            if !has_hinted_key {
                self.key_hint = Some(hint);
            }
            return Ok(None);
        }
        let (header, ciphertext) = bytes.split_first_chunk::<HEADER_LEN>().ok_or(DecryptError::Malformed)?;
        let kind = header[1];
        let fingerprint = Fingerprint([header[2], header[3], header[4], header[5]]);
        let peer_session_id = eight_bytes_at(header, 6);
        let packet_number = u64::from_be_bytes(eight_bytes_at(header, 14));
        if !self.keys.iter().any(|(own_fingerprint, _)| *own_fingerprint == fingerprint) {
            self.send_key_hint(now, peer, bytes);
            return Err(DecryptError::Key(fingerprint));
        }
        match kind {
            KIND_MESSAGE => {
                let replay_key = u64::from_be_bytes(peer_session_id);
                if !self.replay_filter.is_new(replay_key, packet_number) {
                    return Err(DecryptError::Replayed);
                }
                let Some(content) = self.open(header, self.session_id, ciphertext) else {
                    // The datagram may be meant for an earlier session, so let the sender learn the current
                    // session id.
                    if bytes.len() >= HANDSHAKE_LEN
                        && self.reply_limiter.try_acquire(peer, MAX_REPLIES_PER_SECOND.0, now)
                    {
                        let challenge = self.compute_challenge(peer, challenge_epoch(now));
                        self.send_handshake(peer, challenge, NO_CHALLENGE);
                    }
                    return Err(DecryptError::Unauthentic);
                };
                if self.replay_filter.len() >= self.max_peers && !self.replay_filter.has_session(replay_key) {
                    // Evicting a sender from the filter would allow replays. A new session makes all captured
                    // datagrams useless instead.
                    self.start_new_session();
                } else {
                    self.replay_filter.record_packet(replay_key, packet_number);
                }
                self.record_peer_session(now, peer, peer_session_id);
                Ok(Some(content))
            }
            KIND_HANDSHAKE => {
                let content =
                    self.open(header, SessionId::default(), ciphertext).ok_or(DecryptError::Unauthentic)?;
                let content: [u8; 16] = content.try_into().map_err(|_| DecryptError::Malformed)?;
                self.on_handshake(
                    now,
                    peer,
                    peer_session_id,
                    eight_bytes_at(&content, 0),
                    eight_bytes_at(&content, 8),
                )
                .map(|()| None)
            }
            _ => Err(DecryptError::Malformed),
        }
    }

    /// Returns the latest report from a peer that it uses an encryption key that this node does not have, if
    /// any.
    #[must_use]
    pub fn key_hint(&self) -> Option<KeyHint> {
        self.key_hint
    }

    /// Handles a decrypted handshake. If `echo` matches a challenge that this node issued, records the peer's
    /// session id. If the peer sent a `challenge`, responds to it.
    fn on_handshake(
        &mut self,
        now: Moment,
        peer: SocketAddr,
        peer_session_id: SessionId,
        challenge: SessionId,
        echo: SessionId,
    ) -> Result<(), DecryptError> {
        let valid_epochs = [challenge_epoch(now), challenge_epoch(now).wrapping_sub(1)];
        let is_echo_valid = echo != NO_CHALLENGE
            && valid_epochs.iter().any(|&epoch| self.compute_challenge(peer, epoch) == echo);
        if is_echo_valid {
            self.record_peer_session(now, peer, peer_session_id);
        }
        if challenge == NO_CHALLENGE {
            return Ok(());
        }
        if !self.reply_limiter.try_acquire(peer, MAX_REPLIES_PER_SECOND.0, now) {
            return Err(DecryptError::Greetings);
        }
        let is_known = self
            .peer_sessions
            .get(&pack_socket_addr(peer))
            .is_some_and(|(known_session_id, _)| *known_session_id == peer_session_id);
        let own_challenge =
            if is_known { NO_CHALLENGE } else { self.compute_challenge(peer, challenge_epoch(now)) };
        self.send_handshake(peer, own_challenge, challenge);
        Ok(())
    }

    /// Records the session id of `peer`, and sends the messages that were waiting for it.
    fn record_peer_session(&mut self, now: Moment, peer: SocketAddr, peer_session_id: SessionId) {
        let peer_key = pack_socket_addr(peer);
        if self.peer_sessions.len() >= self.max_peers && !self.peer_sessions.contains_key(&peer_key) {
            self.peer_sessions.pop_first();
        }
        self.peer_sessions.insert(peer_key, (peer_session_id, now));
        self.plaintext_peers.remove(&peer);
        for content in self.handshake_queues.take_messages(now, peer) {
            self.send(now, peer, content);
        }
    }

    fn send_handshake(&mut self, peer: SocketAddr, challenge: SessionId, echo: SessionId) {
        let bytes = self.seal(KIND_HANDSHAKE, SessionId::default(), &[challenge, echo].concat());
        self.outbox.push_back((peer, bytes));
    }

    /// Sends the fingerprint of this node's primary encryption key to `peer`, whose datagram `bytes` used an
    /// unknown key or no encryption. To prevent amplification attacks, the reply is never longer than
    /// `bytes`, and is sent at most once per second.
    fn send_key_hint(&mut self, now: Moment, peer: SocketAddr, bytes: &[u8]) {
        if bytes.len() >= KEY_HINT_LEN && self.reply_limiter.try_acquire(peer, 1, now) {
            let Fingerprint([a, b, c, d]) = self.keys[0].0;
            self.outbox.push_back((peer, vec![MAGIC, KIND_KEY_HINT, a, b, c, d]));
        }
    }

    fn seal(&mut self, kind: u8, receiver_session_id: SessionId, content: &[u8]) -> Vec<u8> {
        self.last_packet_number += 1;
        let (fingerprint, key) = &self.keys[0];
        let mut bytes = Vec::with_capacity(HEADER_LEN + content.len() + TAG_LEN);
        bytes.extend(
            [MAGIC, kind]
                .iter()
                .chain(&fingerprint.0)
                .chain(&self.session_id)
                .chain(&self.last_packet_number.to_be_bytes()),
        );
        let nonce = nonce_from_header(&bytes);
        let header = associated_data(&bytes, receiver_session_id);
        bytes.extend(content);
        let tag = key.seal_in_place_separate_tag(nonce, Aad::from(header), &mut bytes[HEADER_LEN..]);
        bytes.extend(tag.expect("a datagram is short enough").as_ref());
        bytes
    }

    /// Decrypts `ciphertext`. Returns `None` unless it was encrypted for `receiver_session_id` with a key in
    /// the keyring.
    fn open(
        &self,
        header: &[u8; HEADER_LEN],
        receiver_session_id: SessionId,
        ciphertext: &[u8],
    ) -> Option<Vec<u8>> {
        let mut content = ciphertext.to_vec();
        let keys = self.keys.iter().filter(|(fingerprint, _)| fingerprint.0 == header[2..6]);
        for (_, key) in keys {
            if let Ok(opened) = key.open_in_place(
                nonce_from_header(header),
                Aad::from(associated_data(header, receiver_session_id)),
                &mut content,
            ) {
                let len = opened.len();
                content.truncate(len);
                return Some(content);
            }
            // A failed attempt overwrites the buffer, so restore it for the next key.
            content.clear();
            content.extend(ciphertext);
        }
        None
    }

    /// Computes the handshake challenge that `peer` must echo during `epoch`, a period of
    /// [`CHALLENGE_ROTATION_INTERVAL`]. Like a SYN cookie, the challenge is a keyed hash, so no state is
    /// stored for it.
    fn compute_challenge(&self, peer: SocketAddr, epoch: u64) -> SessionId {
        let port = peer.port().to_be_bytes();
        let challenge = match peer.ip() {
            IpAddr::V4(ip) => self.keyed_hash(&[b"to", &ip.octets(), &port, &epoch.to_be_bytes()]),
            IpAddr::V6(ip) => self.keyed_hash(&[b"to", &ip.octets(), &port, &epoch.to_be_bytes()]),
        };
        if challenge == NO_CHALLENGE { [1; 8] } else { challenge }
    }

    fn keyed_hash(&self, parts: &[&[u8]]) -> SessionId {
        let mut hasher = Context::new(&SHA256);
        hasher.update(&self.hash_secret);
        for part in parts {
            hasher.update(part);
        }
        eight_bytes_at(hasher.finish().as_ref(), 0)
    }
}

/// The all-zero value that marks a field of a handshake datagram as unused. A handshake has two fields: a
/// challenge for the peer to echo, and the echo of the peer's challenge.
const NO_CHALLENGE: SessionId = [0; 8];

fn challenge_epoch(now: Moment) -> u64 {
    now.since(Moment::default()).as_secs() / CHALLENGE_ROTATION_INTERVAL.as_secs()
}

/// Returns the eight bytes that start at `offset`. Panics if `bytes` is too short.
fn eight_bytes_at(bytes: &[u8], offset: usize) -> [u8; 8] {
    *bytes[offset..].first_chunk().expect("there are eight")
}

/// Builds a datagram's nonce from its `header`: the first half of the sender's session id, followed by the
/// packet number.
fn nonce_from_header(header: &[u8]) -> Nonce {
    let mut nonce = [0; 12];
    nonce[..4].copy_from_slice(&header[6..10]);
    nonce[4..].copy_from_slice(&header[14..HEADER_LEN]);
    Nonce::assume_unique_for_key(nonce)
}

/// Returns the associated data that a datagram's tag authenticates: the header and the receiver's session id.
fn associated_data(header: &[u8], receiver_session_id: SessionId) -> [u8; HEADER_LEN + 8] {
    let mut data = [0; HEADER_LEN + 8];
    data[..HEADER_LEN].copy_from_slice(&header[..HEADER_LEN]);
    data[HEADER_LEN..].copy_from_slice(&receiver_session_id);
    data
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tidings_core::Rng;

    use super::*;
    use crate::Key;
    use crate::handshake_queues::{MAX_MESSAGES_PER_ADDRESS, MAX_PENDING_ADDRESSES};

    fn moment_at_millis(millis: u64) -> Moment {
        Moment::default() + Duration::from_millis(millis)
    }

    fn local_address(port: u16) -> SocketAddr {
        ([127, 0, 0, 1], port).into()
    }

    fn new_cipher(entropy: u8, keys: &[u8]) -> DatagramCipher {
        let keyring = Keyring::new(keys.iter().map(|&byte| Key::new([byte; 32]))).expect("keys");
        DatagramCipher::new("test", &keyring, [entropy; 32], 100)
    }

    type ReceivedPayloads = Vec<Vec<u8>>;

    /// Delivers all pending datagrams between two nodes at ports 1 and 2. Returns the contents that each node
    /// received, and every datagram with its destination port.
    fn deliver_pending_datagrams(
        nodes: &mut [DatagramCipher; 2],
        now: Moment,
    ) -> ([ReceivedPayloads; 2], Vec<(u16, Vec<u8>)>) {
        let mut contents = [Vec::new(), Vec::new()];
        let mut datagrams = Vec::new();
        loop {
            let next = (0..2).find_map(|sender| Some((sender, nodes[sender].poll_datagram()?)));
            let Some((sender, (destination, bytes))) = next else { return (contents, datagrams) };
            let receiver = usize::from(destination.port()) - 1;
            let port = u16::try_from(sender).expect("one of two") + 1;
            if let Ok(Some(content)) = nodes[receiver].receive(now, local_address(port), &bytes) {
                contents[receiver].push(content);
            }
            datagrams.push((destination.port(), bytes));
        }
    }

    #[test]
    fn only_the_first_message_waits_for_a_handshake() {
        let mut nodes = [new_cipher(1, &[7]), new_cipher(2, &[8, 7])];
        nodes[1].change_keys(&Keyring::new([Key::new([7; 32])]).expect("a key"));
        nodes[0].send(moment_at_millis(0), local_address(2), b"one".to_vec());
        let (contents, datagrams) = deliver_pending_datagrams(&mut nodes, moment_at_millis(0));
        assert_eq!((contents, datagrams.len()), ([vec![], vec![b"one".to_vec()]], 4));
        nodes[1].send(moment_at_millis(1), local_address(1), b"two".to_vec());
        let (contents, datagrams) = deliver_pending_datagrams(&mut nodes, moment_at_millis(1));
        assert_eq!((contents, datagrams.len()), ([vec![b"two".to_vec()], vec![]], 1));
        assert_eq!(datagrams[0].1.len(), HEADER_LEN + 3 + TAG_LEN);
    }

    #[test]
    fn every_node_rejects_replayed_datagrams_even_after_a_restart() {
        let mut nodes = [new_cipher(1, &[7]), new_cipher(2, &[7])];
        let mut captured = Vec::new();
        for number in 0..50_u8 {
            nodes[0].send(moment_at_millis(number.into()), local_address(2), vec![number]);
            nodes[1].send(moment_at_millis(number.into()), local_address(1), vec![number]);
            captured.extend(deliver_pending_datagrams(&mut nodes, moment_at_millis(number.into())).1);
        }
        assert!(captured.len() > 100);
        let third_node = new_cipher(3, &[7]);
        let restarted = new_cipher(4, &[7]);
        let [sender, original_receiver] = nodes;
        for mut receiver in [sender, original_receiver, third_node, restarted] {
            for (_, bytes) in &captured {
                for from in [local_address(1), local_address(2), local_address(3)] {
                    assert!(!matches!(receiver.receive(moment_at_millis(60), from, bytes), Ok(Some(_))));
                }
            }
        }
    }

    #[test]
    fn reestablishes_the_session_after_a_peer_restarts() {
        let mut nodes = [new_cipher(1, &[7]), new_cipher(2, &[7])];
        nodes[0].send(moment_at_millis(0), local_address(2), b"one".to_vec());
        deliver_pending_datagrams(&mut nodes, moment_at_millis(0));
        nodes[1] = new_cipher(3, &[7]);
        nodes[0].send(moment_at_millis(10), local_address(2), b"a longer one that is lost".to_vec());
        assert_eq!(
            deliver_pending_datagrams(&mut nodes, moment_at_millis(10)).0,
            [Vec::<Vec<u8>>::new(), vec![]]
        );
        nodes[0].send(moment_at_millis(20), local_address(2), b"two".to_vec());
        assert_eq!(deliver_pending_datagrams(&mut nodes, moment_at_millis(20)).0[1], [b"two".to_vec()]);
    }

    #[test]
    fn cloned_processes_get_distinct_sessions_after_renewal() {
        let mut nodes = [new_cipher(1, &[7]), new_cipher(2, &[7])];
        nodes[0].send(moment_at_millis(0), local_address(2), b"one".to_vec());
        deliver_pending_datagrams(&mut nodes, moment_at_millis(0));
        nodes[0].send(moment_at_millis(1), local_address(2), b"two".to_vec());
        let (_, captured) = nodes[0].poll_datagram().expect("a message");
        // The same entropy makes this an exact clone of the node at port 2.
        let clone_process = || {
            let mut copy = new_cipher(2, &[7]);
            assert!(
                copy.session_id == nodes[1].session_id
                    && copy.receive(moment_at_millis(2), local_address(1), &captured).is_ok()
            );
            copy
        };
        let mut clones = [clone_process(), clone_process()];
        for (entropy, copy) in (8..).zip(&mut clones) {
            copy.renew_session([entropy; 32]);
            assert_eq!(
                copy.receive(moment_at_millis(3), local_address(1), &captured),
                Err(DecryptError::Unauthentic)
            );
        }
        assert_ne!(clones[0].session_id, clones[1].session_id);
        for copy in &mut clones {
            copy.start_new_session();
        }
        assert_ne!(clones[0].session_id, clones[1].session_id, "also after their replay filters filled up");
    }

    /// Checks which datagrams a session renewal loses: only those that a peer sends before it learns the new
    /// session id. The peer learns the id from a message or a handshake.
    #[test]
    fn renewing_the_session_costs_at_most_one_handshake() {
        let mut nodes = [new_cipher(1, &[7]), new_cipher(2, &[7])];
        nodes[0].send(moment_at_millis(0), local_address(2), b"waits".to_vec());
        let (_, handshake) = nodes[0].poll_datagram().expect("a handshake");
        nodes[0].renew_session([8; 32]);
        assert_eq!(nodes[1].receive(moment_at_millis(1), local_address(1), &handshake), Ok(None));
        assert_eq!(
            deliver_pending_datagrams(&mut nodes, moment_at_millis(1)).0[1],
            [b"waits".to_vec()],
            "the earlier challenge is still valid"
        );
        // The node with the new session sends first.
        nodes[0].renew_session([9; 32]);
        nodes[0].send(moment_at_millis(2), local_address(2), b"ask".to_vec());
        assert_eq!(deliver_pending_datagrams(&mut nodes, moment_at_millis(2)).0[1], [b"ask".to_vec()]);
        nodes[1].send(moment_at_millis(3), local_address(1), b"answer".to_vec());
        assert_eq!(deliver_pending_datagrams(&mut nodes, moment_at_millis(3)).0[0], [b"answer".to_vec()]);
        // The peer sends first.
        nodes[0].renew_session([10; 32]);
        nodes[1].send(moment_at_millis(4), local_address(1), b"a longer one that is lost".to_vec());
        assert_eq!(
            deliver_pending_datagrams(&mut nodes, moment_at_millis(4)).0,
            [ReceivedPayloads::new(), vec![]]
        );
        nodes[1].send(moment_at_millis(5), local_address(1), b"next".to_vec());
        assert_eq!(deliver_pending_datagrams(&mut nodes, moment_at_millis(5)).0[0], [b"next".to_vec()]);
    }

    #[test]
    fn key_rotation_loses_no_messages() {
        let mut nodes = [new_cipher(1, &[7]), new_cipher(2, &[7])];
        let keyrings = [[7, 8], [8, 7]]
            .map(|key_bytes| Keyring::new(key_bytes.map(|byte| Key::new([byte; 32]))).expect("keys"));
        for (step, (node_index, keyring_index)) in [(0, 0), (1, 0), (0, 1), (1, 1)].into_iter().enumerate() {
            nodes[node_index].change_keys(&keyrings[keyring_index]);
            nodes[0].send(moment_at_millis(step as u64), local_address(2), vec![1]);
            nodes[1].send(moment_at_millis(step as u64), local_address(1), vec![2]);
            assert_eq!(
                deliver_pending_datagrams(&mut nodes, moment_at_millis(step as u64)).0,
                [vec![vec![2]], vec![vec![1]]]
            );
        }
    }

    #[test]
    fn peer_without_the_key_receives_the_key_fingerprint() {
        let mut member = new_cipher(1, &[7]);
        let mut node_without_key = new_cipher(2, &[9]);
        node_without_key.send(moment_at_millis(0), local_address(1), b"hello".to_vec());
        let (_, handshake) = node_without_key.poll_datagram().expect("a handshake");
        let key = Key::new([9; 32]).fingerprint();
        assert_eq!(
            member.receive(moment_at_millis(0), local_address(2), &handshake),
            Err(DecryptError::Key(key))
        );
        let (_, hint) = member.poll_datagram().expect("a key hint");
        assert!(hint.len() < handshake.len());
        assert_eq!(node_without_key.receive(moment_at_millis(0), local_address(1), &hint), Ok(None));
        assert_eq!(node_without_key.key_hint().map(|hint| hint.key), Some(Key::new([7; 32]).fingerprint()));
        assert_eq!(
            member.receive(moment_at_millis(0), local_address(3), b"T plain message"),
            Err(DecryptError::Plain)
        );
        assert!(member.poll_datagram().is_some());
        assert_eq!(
            member.receive(moment_at_millis(0), local_address(3), b"T plain message"),
            Err(DecryptError::Plain)
        );
        assert_eq!(member.poll_datagram(), None, "at most one key hint per second");
    }

    /// Checks that a node that accepts plaintext can reach both peers that encrypt and peers that do not. A
    /// cluster has both kinds while it migrates to encryption.
    #[test]
    fn plaintext_accepting_node_reaches_encrypting_and_plaintext_peers() {
        let codec = MessageCodec::new("test");
        let unframed = tidings_core::encode_bare(&sample_gossip_message());
        let mut nodes = [new_cipher(1, &[7]), new_cipher(2, &[7])];
        for node in &mut nodes {
            node.set_accept_plaintext(true);
        }
        nodes[0].send(moment_at_millis(0), local_address(2), unframed.clone());
        let (contents, datagrams) = deliver_pending_datagrams(&mut nodes, moment_at_millis(0));
        assert_eq!(contents[1], std::slice::from_ref(&unframed));
        assert!(
            datagrams.iter().all(|(_, bytes)| bytes[0] == MAGIC)
                && nodes[0].is_encrypted_to(local_address(2))
        );
        // No node at port 3 responds to the handshake.
        let [mut cipher, _] = nodes;
        cipher.send(moment_at_millis(10), local_address(3), unframed.clone());
        assert!(
            cipher.poll_datagram().is_some_and(|(_, bytes)| bytes[0] == MAGIC)
                && cipher.poll_datagram().is_none()
        );
        assert_eq!(cipher.poll_timeout(), moment_at_millis(210));
        cipher.handle_timeout(moment_at_millis(210));
        assert_eq!(cipher.poll_datagram(), Some((local_address(3), codec.encode(&sample_gossip_message()))));
        assert_eq!(
            cipher.receive(moment_at_millis(300), local_address(3), &codec.encode(&sample_gossip_message())),
            Ok(Some(unframed.clone()))
        );
        cipher.send(moment_at_millis(301), local_address(3), unframed.clone());
        assert_eq!(cipher.poll_datagram(), Some((local_address(3), codec.encode(&sample_gossip_message()))));
        // The node at port 2 is downgraded to a release without encryption.
        assert_eq!(
            cipher.receive(moment_at_millis(400), local_address(2), &codec.encode(&sample_gossip_message())),
            Ok(Some(unframed.clone()))
        );
        cipher.send(moment_at_millis(401), local_address(2), unframed);
        let sent: Vec<_> = std::iter::from_fn(|| cipher.poll_datagram()).map(|(_, bytes)| bytes[0]).collect();
        assert_eq!(sent, [MAGIC, b'T']);
        assert!(!cipher.is_encrypted_to(local_address(2)));
    }

    fn sample_gossip_message() -> tidings_core::Message {
        use tidings_core::internal::{Body, HeartbeatState, MessageParts, ProcessId, Sender};
        use tidings_core::{Generation, Heartbeat, Message, NodeId, Version};

        let heartbeat_state = HeartbeatState { generation: Generation(1), heartbeat: Heartbeat(1) };
        let sender = Sender { id: NodeId(1), heartbeat: heartbeat_state, max: Version(1) };
        Message::new(sender, 7, Body::NameQuery(ProcessId(7)))
    }

    #[test]
    fn queues_and_replies_stay_bounded_with_many_addresses() {
        let mut node = new_cipher(1, &[7]);
        for port in 1..10_000 {
            node.send(moment_at_millis(0), local_address(port), vec![0; 100]);
            node.send(moment_at_millis(0), local_address(1), vec![0; 100]);
            let _ = node.receive(moment_at_millis(0), local_address(port), b"T plain message");
        }
        assert_eq!(node.handshake_queues.oldest_message_times().count(), MAX_PENDING_ADDRESSES);
        let dropped: Vec<_> = std::iter::from_fn(|| node.poll_dropped()).collect();
        // Port 1 gets two messages in the first iteration.
        let over_address_limit = 9_999 - MAX_PENDING_ADDRESSES as u64;
        let over_queue_limit = 10_000 - MAX_MESSAGES_PER_ADDRESS as u64;
        assert_eq!(dropped, [("crowded", over_address_limit), ("displaced", over_queue_limit)]);
        assert!(
            node.reply_limiter.replies_by_address.len() <= 10_000
                && node.reply_limiter.total_replies == MAX_REPLIES_PER_SECOND.1
        );
        node.send(moment_at_millis(5_000), local_address(10_001), vec![0]);
        assert_eq!(
            node.handshake_queues.oldest_message_times().count(),
            1,
            "what waited too long is dropped"
        );
        node.handle_timeout(moment_at_millis(7_000));
        let timed_out = (MAX_PENDING_ADDRESSES + MAX_MESSAGES_PER_ADDRESS) as u64;
        assert_eq!(
            (node.handshake_queues.oldest_message_times().count(), node.poll_dropped()),
            (0, Some(("ungreeted", timed_out)))
        );
    }

    #[test]
    fn a_full_replay_filter_renews_the_session_and_still_rejects_replays() {
        let mut receiver = new_cipher(1, &[7]);
        receiver.max_peers = 3;
        let mut captured = Vec::new();
        for entropy in 2..20 {
            let mut nodes = [receiver, new_cipher(entropy, &[7])];
            for round in 0..3 {
                let now = moment_at_millis(u64::from(entropy) * 1_000 + round);
                nodes[1].send(now, local_address(1), vec![entropy; 40]);
                let (contents, datagrams) = deliver_pending_datagrams(&mut nodes, now);
                assert!(round < 2 || !contents[0].is_empty(), "the sender learns the new session id");
                captured.extend(datagrams.into_iter().filter(|(port, _)| *port == 1).map(|(_, bytes)| bytes));
            }
            [receiver, _] = nodes;
            assert!(receiver.replay_filter.len() <= 3);
            assert!(captured.iter().all(|bytes| !matches!(
                receiver.receive(moment_at_millis(9), local_address(2), bytes),
                Ok(Some(_))
            )));
            while receiver.poll_datagram().is_some() {}
        }
    }

    /// Returns a receiving cipher and a valid datagram for it. The datagram is a message with `content_len`
    /// bytes of content, or a handshake if `content_len` is `None`.
    fn new_receiver_and_valid_datagram(
        rng: &mut Rng,
        content_len: Option<usize>,
    ) -> (DatagramCipher, Vec<u8>) {
        let mut random_byte = || u8::try_from(rng.random_below(256)).expect("a byte");
        let key = random_byte();
        let entropy = random_byte();
        let mut nodes = [new_cipher(entropy, &[key]), new_cipher(entropy.wrapping_add(1), &[key])];
        if let Some(len) = content_len {
            nodes[0].send(moment_at_millis(0), local_address(2), vec![]);
            deliver_pending_datagrams(&mut nodes, moment_at_millis(0));
            nodes[0].send(moment_at_millis(0), local_address(2), (0..len).map(|_| random_byte()).collect());
        } else {
            nodes[0].send(moment_at_millis(0), local_address(2), vec![]);
        }
        let (_, bytes) = nodes[0].poll_datagram().expect("a datagram");
        let [_, receiver] = nodes;
        (receiver, bytes)
    }

    #[test]
    fn rejects_every_datagram_with_a_flipped_bit() {
        let mut rng = Rng::new(1);
        let mut flipped_count = 0;
        while flipped_count < 1_000_000 {
            for content_len in [None, Some(0), Some(1), Some(16), Some(100), Some(rng.random_below(1_400))] {
                let (mut receiver, mut bytes) = new_receiver_and_valid_datagram(&mut rng, content_len);
                for bit in 0..bytes.len() * 8 {
                    bytes[bit / 8] ^= 1 << (bit % 8);
                    let result = receiver.receive(moment_at_millis(0), local_address(1), &bytes);
                    let is_rejected = result.as_ref().is_err_and(|error| *error != DecryptError::Greetings);
                    assert!(is_rejected, "bit {bit} of {content_len:?}: {result:?}");
                    bytes[bit / 8] ^= 1 << (bit % 8);
                    flipped_count += 1;
                }
                let received = receiver
                    .receive(moment_at_millis(0), local_address(1), &bytes)
                    .expect("it is as it was sent");
                assert_eq!(received.map(|content| content.len()), content_len);
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn arbitrary_bytes_never_panic_or_decrypt(bytes in proptest::collection::vec(any::<u8>(), 0..100), kind in 0..5_u8) {
            let mut node = new_cipher(1, &[7]);
            let _ = node.receive(moment_at_millis(0), local_address(2), &bytes);
            let fingerprint = node.keys[0].0.0;
            let datagram = [&[MAGIC, kind][..], &fingerprint, &bytes].concat();
            prop_assert!(!matches!(node.receive(moment_at_millis(0), local_address(2), &datagram), Ok(Some(_))));
        }
    }
}
