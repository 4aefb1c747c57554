//! A simulated Cassandra ring with an observer, in virtual time.
//!
//! Gossip between the nodes is instant, so they share one view unless a test overrides it. Replies follow Cassandra's
//! `examineGossiper` and `examineShadowState`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use tidings_cassandra::{
    Body, Change, Digest, Identity, JavaString, Member, Message, Observer, SILENCE_TIMEOUT, State,
    encode_frame, value,
};

/// The wall clock at the start of a test. The captured nodes ran shortly before.
pub(crate) const WALL: i32 = 1_795_420_000;
const TICK: Duration = Duration::from_millis(250);

pub(crate) fn node(number: u16) -> SocketAddr {
    (Ipv4Addr::from_bits(0x7f00_0000 + u32::from(number)), 7000).into()
}

pub(crate) fn identity() -> Identity {
    let partitioner = "org.apache.cassandra.dht.Murmur3Partitioner".to_owned();
    Identity::new(([127, 1, 0, 9], 7400).into(), "Test Cluster".to_owned(), partitioner, WALL)
}

/// A SYN that the observer sent.
#[derive(Debug)]
pub(crate) struct SentSyn {
    pub(crate) to: SocketAddr,
    pub(crate) is_full_fetch: bool,
    pub(crate) bytes: usize,
    pub(crate) reply_bytes: usize,
}

pub(crate) struct Ring {
    pub(crate) observer: Observer,
    pub(crate) now: Duration,
    /// What the nodes know.
    pub(crate) gossip: BTreeMap<SocketAddr, State>,
    /// What a node (first) knows of another one (second), where that differs from `gossip`.
    pub(crate) overrides: BTreeMap<(SocketAddr, SocketAddr), Option<State>>,
    pub(crate) running: BTreeSet<SocketAddr>,
    /// The nodes that the observer cannot reach.
    pub(crate) cut_off: BTreeSet<SocketAddr>,
    /// How many of the next full fetches get no reply.
    pub(crate) lost_full_fetches: usize,
    pub(crate) sent: Vec<SentSyn>,
    tokens_per_node: u16,
}

impl Ring {
    /// A ring of the nodes 1 to `size`, which started an hour ago. Node 1 is the seed. The observer has not run yet.
    pub(crate) fn new(size: u16, tokens_per_node: u16) -> Self {
        let mut ring = Self {
            observer: Observer::new(identity(), vec![node(1)], Duration::ZERO),
            now: Duration::ZERO,
            gossip: BTreeMap::new(),
            overrides: BTreeMap::new(),
            running: BTreeSet::new(),
            cut_off: BTreeSet::new(),
            lost_full_fetches: 0,
            sent: Vec::new(),
            tokens_per_node,
        };
        for number in 1..=size {
            ring.start(number, number, "NORMAL,1");
            let state = ring.state(number);
            state.generation -= 3_600;
            state.heartbeat += 3_600;
        }
        ring
    }

    /// A ring that the observer has followed for a few seconds. Its events so far are discarded.
    pub(crate) fn observed(size: u16) -> Self {
        let mut ring = Self::new(size, 1);
        ring.run(5);
        ring
    }

    pub(crate) fn state(&mut self, number: u16) -> &mut State {
        self.gossip.get_mut(&node(number)).expect("the node is in gossip")
    }

    pub(crate) fn member(&self, number: u16) -> &Member {
        &self.observer.members()[&node(number)]
    }

    pub(crate) fn is_up(&self, number: u16) -> Option<bool> {
        self.member(number).is_up(self.now, SILENCE_TIMEOUT)
    }

    /// Starts a new generation of a node that has announced nothing yet.
    pub(crate) fn start_without_status(&mut self, number: u16) {
        let generation = WALL + i32::try_from(self.now.as_secs()).expect("a short test");
        self.gossip.insert(node(number), State { generation, heartbeat: 1, values: Vec::new() });
        self.running.insert(node(number));
    }

    /// Starts a new generation of a node, with the tokens of the node `tokens_of`.
    pub(crate) fn start(&mut self, number: u16, tokens_of: u16, status: &str) {
        self.start_without_status(number);
        let tokens = self.tokens(tokens_of);
        self.set(number, value::TOKENS, &tokens);
        self.set_status(number, status);
    }

    pub(crate) fn set_status(&mut self, number: u16, status: &str) {
        self.set(number, value::STATUS_WITH_PORT, status);
    }

    fn set(&mut self, number: u16, key: i32, text: &str) {
        let state = self.state(number);
        state.heartbeat += 1;
        state.values.retain(|(other, ..)| *other != key);
        state.values.push((key, JavaString::from(text), state.heartbeat));
    }

    /// Eight-byte tokens, each with its length in front.
    fn tokens(&self, number: u16) -> String {
        let tokens = (0..self.tokens_per_node).map(|index| format!("\0\0\0\u{8}{number:04}{index:04}"));
        tokens.collect::<String>() + "\0\0\0\0"
    }

    pub(crate) fn kill(&mut self, number: u16) {
        self.running.remove(&node(number));
    }

    /// Stops a node in order. As in messaging version 12, its peers record the status with a version of their own.
    pub(crate) fn shut_down(&mut self, number: u16) {
        self.kill(number);
        let state = self.state(number);
        state.heartbeat = i32::MAX;
        state.values.retain(|(key, ..)| *key != value::STATUS_WITH_PORT);
        state.values.push((value::STATUS_WITH_PORT, JavaString::from("shutdown,true"), 1));
    }

    /// Leaves only the placeholder that restarted nodes have for a peer that is down.
    pub(crate) fn lose_state(&mut self, number: u16) {
        self.kill(number);
        *self.state(number) = self.placeholder(number);
    }

    pub(crate) fn placeholder(&self, number: u16) -> State {
        let tokens = (value::TOKENS, JavaString::from(self.tokens(number).as_str()), 500);
        State { generation: 0, heartbeat: -1, values: vec![tokens] }
    }

    /// Runs for some seconds, and returns the observer's events.
    pub(crate) fn run(&mut self, seconds: u64) -> Vec<(SocketAddr, Change)> {
        let end = self.now + Duration::from_secs(seconds);
        while self.now < end {
            if self.now.subsec_nanos() == 0 {
                for node in &self.running {
                    self.gossip.get_mut(node).expect("a running node is in gossip").heartbeat += 1;
                }
            }
            self.observer.handle_timeout(self.now);
            while let Some((to, message)) = self.observer.poll_send() {
                self.deliver(to, &message);
            }
            self.now += TICK;
        }
        std::iter::from_fn(|| self.observer.poll_event()).map(|event| (event.node, event.change)).collect()
    }

    fn deliver(&mut self, to: SocketAddr, message: &Message) {
        // Every test checks this: only a state, which a SYN cannot carry, could make the observer a member.
        let Body::Syn { digests, .. } = &message.body else { panic!("the observer sent {message:?}") };
        assert!(digests.iter().all(|digest| digest.node != identity().address), "it lists itself");

        let is_full_fetch = digests.is_empty();
        let mut syn =
            SentSyn { to, is_full_fetch, bytes: encode_frame(&message.encode(13)).len(), reply_bytes: 0 };
        if is_full_fetch && self.lost_full_fetches > 0 {
            self.lost_full_fetches -= 1;
        } else if self.running.contains(&to) && !self.cut_off.contains(&to) {
            let reply = Message::new(1, self.reply(to, digests));
            syn.reply_bytes = reply.encode(13).len();
            self.observer.handle_message(self.now, to, reply);
        }
        self.sent.push(syn);
    }

    fn known_to(&self, responder: SocketAddr, subject: SocketAddr) -> Option<&State> {
        self.overrides.get(&(responder, subject)).map_or(self.gossip.get(&subject), Option::as_ref)
    }

    fn reply(&self, responder: SocketAddr, digests: &[Digest]) -> Body {
        let mut requests = Vec::new();
        let mut states = Vec::new();
        if digests.is_empty() {
            let known = |node: &SocketAddr| Some((*node, self.known_to(responder, *node)?.clone()));
            states.extend(self.gossip.keys().filter_map(known));
        }
        for digest in digests {
            let known = self.known_to(responder, digest.node);
            let Some(state) = known.filter(|state| state.generation >= digest.generation) else {
                requests.push(Digest { version: 0, ..*digest });
                continue;
            };
            let version = if state.generation == 0 { -1 } else { state.version() };
            let since = if state.generation == digest.generation { digest.version } else { -1 };
            if since > version {
                requests.push(Digest { version, ..*digest });
            } else if since < version {
                let values = state.values.iter().filter(|(.., version)| *version > since).cloned().collect();
                states.push((digest.node, State { values, ..*state }));
            }
        }
        Body::Ack { requests, states }
    }
}
