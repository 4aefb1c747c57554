//! Datagrams that two nodes seal for each other, and a stranger between them who loses, repeats, changes and makes up
//! others.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use tidings_core::wire::encode_bare;
use tidings_core::{Body, DeltaBatch, MessageCodec, Moment};
use tidings_encryption::{DatagramCipher, Key, Keyring, MAGIC};

use crate::world::{CLUSTER, from_friend, v4};

/// How many nodes there may be. It is less than there are addresses here.
const MOST: usize = 4;
/// The longest text that tells all that a node keeps: some addresses, starts, and messages that wait.
const KEPT: usize = 4 << 10;

/// The steps of a story. The five upper bits of a step say more.
pub(crate) mod step {
    /// A node sends a message to the other one.
    pub(crate) const SEND: u8 = 0;
    /// The next datagram arrives.
    pub(crate) const ARRIVE: u8 = 1;
    /// The next datagram is lost.
    pub(crate) const LOSE: u8 = 2;
    /// An earlier datagram comes again, maybe from elsewhere. The next byte says which one.
    pub(crate) const REPEAT: u8 = 3;
    /// An earlier datagram comes with another byte in it. The next bytes say which one, where, and what is changed.
    pub(crate) const CHANGE: u8 = 4;
    /// Time passes.
    pub(crate) const WAIT: u8 = 5;
    /// A node takes a new start.
    pub(crate) const RENEW: u8 = 6;
    /// A stranger sends a datagram, maybe from many addresses. Its length and its bytes follow.
    pub(crate) const INVENT: u8 = 7;
}

/// A datagram on its way.
#[derive(Clone)]
struct Sent {
    from: SocketAddr,
    to: usize,
    bytes: Vec<u8>,
}

struct Story {
    nodes: [DatagramCipher; 2],
    accept_plain: [bool; 2],
    seal: MessageCodec,
    now: Moment,
    on_their_way: Vec<Sent>,
    past: Vec<Sent>,
    /// The contents that were sent to each node, and did not come out there yet.
    expected: [BTreeSet<Vec<u8>>; 2],
    sent: u32,
    taken: u32,
}

/// `bytes` say which of two nodes accept what is not encrypted, and then what happens, in steps. Each content that comes
/// out was sent to that node and comes out once, unless it is not encrypted, and that is accepted. A stranger gets no
/// more bytes than it sent. No node keeps more than it may. And afterwards, the nodes reach each other.
pub fn sealed(bytes: &[u8]) -> bool {
    let mut bytes = bytes.iter().copied();
    let Some(modes) = bytes.next() else { return false };
    let mut story = Story::new([modes & 1 > 0, modes & 2 > 0]);
    while let Some(step) = bytes.next() {
        story.go_on(step & 7, step >> 3, &mut bytes);
    }
    let taken = story.taken;
    for node in [0, 1] {
        let kept = format!("{:?}", story.nodes[node]).len();
        assert!(kept <= KEPT, "a node keeps what takes {kept} bytes to tell");
        story.is_heard(node);
    }
    taken > 0
}

impl Story {
    fn new(accept_plain: [bool; 2]) -> Self {
        let keys = Keyring::new([Key::new([7; 32])]).expect("a key");
        let node = |index: u8| {
            let mut node = DatagramCipher::new(CLUSTER, &keys, [index; 32], MOST);
            node.set_accept_plaintext(accept_plain[usize::from(index)]);
            node
        };
        Self {
            nodes: [node(0), node(1)],
            accept_plain,
            seal: MessageCodec::new(CLUSTER),
            now: Moment::default(),
            on_their_way: Vec::new(),
            past: Vec::new(),
            expected: Default::default(),
            sent: 0,
            taken: 0,
        }
    }

    fn go_on(&mut self, step: u8, more: u8, bytes: &mut impl Iterator<Item = u8>) {
        let node = usize::from(more & 1);
        let elsewhere = v4(10 + more);
        let mut next = || usize::from(bytes.next().unwrap_or_default());
        match step {
            step::SEND => self.send(node),
            step::ARRIVE if !self.on_their_way.is_empty() => {
                let sent = self.on_their_way.remove(0);
                self.take(sent);
            }
            step::LOSE if !self.on_their_way.is_empty() => drop(self.on_their_way.remove(0)),
            step::REPEAT | step::CHANGE if !self.past.is_empty() => {
                let mut sent = self.past[next() % self.past.len()].clone();
                if step == step::CHANGE {
                    let at = next() % sent.bytes.len().max(1);
                    sent.bytes.get_mut(at).into_iter().for_each(|byte| *byte ^= 1 << (next() % 8));
                } else if more & 2 > 0 {
                    sent = Sent { from: elsewhere, to: node, ..sent };
                }
                self.take(sent);
            }
            step::WAIT => self.wait(Duration::from_millis(100) * more.into()),
            step::RENEW => {
                self.sent += 1;
                let mut entropy = [more; 32];
                entropy[..4].copy_from_slice(&self.sent.to_be_bytes());
                self.nodes[node].renew_session(entropy);
            }
            step::INVENT => {
                let len = next();
                let mut bytes: Vec<u8> = bytes.take(len).collect();
                if bytes.first() != Some(&MAGIC) {
                    self.seal.update_checksum(&mut bytes);
                }
                let is_forged = more & 2 > 0;
                let from = if is_forged { place(1 - node) } else { elsewhere };
                let sent = Sent { from, to: node, bytes };
                if more & 4 > 0 {
                    for last in 100..200 {
                        self.wait(Duration::from_secs(1));
                        self.take(Sent { from: v4(last), ..sent.clone() });
                    }
                }
                self.take(sent);
            }
            _ => {}
        }
    }

    fn wait(&mut self, span: Duration) {
        self.now = self.now + span;
        for node in [0, 1] {
            self.nodes[node].handle_timeout(self.now);
            assert!(self.nodes[node].poll_timeout() > self.now, "what is due is done");
            self.collect(node);
        }
    }

    /// A node sends something new to the other one.
    fn send(&mut self, node: usize) {
        self.sent += 1;
        let content = encode_bare(&from_friend(self.sent, Body::Ack2(DeltaBatch::default())));
        self.expected[1 - node].insert(content.clone());
        self.nodes[node].send(self.now, place(1 - node), content);
        self.collect(node);
    }

    /// Puts what `node` sends on its way. Returns how many bytes go elsewhere than to the other node.
    fn collect(&mut self, node: usize) -> usize {
        let mut elsewhere = 0;
        while let Some((to, bytes)) = self.nodes[node].poll_datagram() {
            if to == place(1 - node) {
                let sent = Sent { from: place(node), to: 1 - node, bytes };
                self.past.push(sent.clone());
                self.on_their_way.push(sent);
            } else {
                elsewhere += bytes.len();
            }
        }
        while self.nodes[node].poll_dropped().is_some() {}
        elsewhere
    }

    fn take(&mut self, Sent { from, to, bytes }: Sent) {
        let taken = self.nodes[to].receive(self.now, from, &bytes);
        let answered = self.collect(to);
        assert!(answered <= bytes.len(), "{answered} bytes for {}", bytes.len());
        let Ok(Some(content)) = taken else { return };
        self.taken += 1;
        if bytes.first() == Some(&MAGIC) {
            assert!(
                self.expected[to].remove(&content),
                "nobody sent that, or it was taken before: {content:?}"
            );
        } else {
            assert!(self.accept_plain[to], "it was not encrypted: {content:?}");
            assert_eq!(self.seal.add_frame_header(&content), bytes);
            self.expected[to].remove(&content);
        }
    }

    /// Nobody disturbs the nodes any more. Then what `node` sends comes in, after a greeting or two.
    fn is_heard(&mut self, node: usize) {
        self.on_their_way.clear();
        for _ in 0..3 {
            self.wait(Duration::from_secs(2));
            self.expected[1 - node].clear();
            self.send(node);
            while !self.on_their_way.is_empty() {
                let sent = self.on_their_way.remove(0);
                self.take(sent);
            }
        }
        assert!(self.expected[1 - node].is_empty(), "the nodes can't reach each other any more");
    }
}

fn place(node: usize) -> SocketAddr {
    [v4(1), v4(2)][node]
}
