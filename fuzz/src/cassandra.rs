//! Messages to an observer of a Cassandra cluster, from a member and from a stranger.

use std::net::SocketAddr;
use std::time::Duration;

use tidings_cassandra::{
    Body, DecodeError, FrameDecoder, Framing, Identity, Initiate, MAX_MEMBERS, Message, Observer,
    encode_frame,
};

/// What real nodes sent.
const CAPTURED: &str = include_str!("../../crates/tidings-cassandra/tests/it/captured.txt");
/// Which of it the seeds are.
const SEEDS: [&str; 10] = [
    "node_ack_full_state",
    "node_ack_to_observer_2",
    "node_gossip_digest_syn_0",
    "node_gossip_digest_ack2_1",
    "node_echo_req_0",
    "node_schema_version_req",
    "node_gossip_shutdown_v12",
    "node_gossip_shutdown_v13",
    "node_forged_shutdown_state",
    "malformed_two_msgs_one_frame",
];
const LAST: usize = 1 << 17;

/// `bytes` are what is in a frame. However a connection is cut, the messages are the same. What was understood is written as
/// it is read. Whoever sends it, the observer does not answer, sends nothing but SYNs, and keeps no more members than it
/// may.
pub fn cassandra(bytes: &[u8]) -> bool {
    let _ = Initiate::decode(bytes);
    for framing in [Framing::Lz4, Framing::Crc, Framing::Unprotected] {
        let _ = read(framing, bytes, 1 + bytes.len() / 3);
    }
    let framed = encode_frame(&bytes[..bytes.len().min(LAST - 1)]);
    let whole = read(Framing::Crc, &framed, framed.len());
    assert_eq!(whole, read(Framing::Crc, &framed, 1 + crc32fast::hash(bytes) as usize % 13));
    let messages = whole.0;
    for message in &messages {
        let again = encode_frame(&message.encode(13));
        assert_eq!(&read(Framing::Crc, &again, again.len()).0[..], std::slice::from_ref(message));
    }
    for from in [1, 77] {
        let mut observer = connected();
        let now = Duration::from_secs(3);
        for message in &messages {
            observer.handle_message(now, node(from), message.clone());
        }
        assert_eq!(drain_syns(&mut observer), 0, "the observer answered");
        for second in 4..40 {
            observer.handle_timeout(Duration::from_secs(second));
            drain_syns(&mut observer);
        }
        while observer.poll_event().is_some() {}
        assert!(observer.members().len() <= MAX_MEMBERS);
    }
    !messages.is_empty()
}

/// The seeds by name.
pub(crate) fn seeds() -> Vec<(String, Vec<u8>)> {
    SEEDS.iter().map(|name| ((*name).to_owned(), captured(name))).collect()
}

/// The content of a captured frame.
fn captured(name: &str) -> Vec<u8> {
    let line = CAPTURED.lines().find(|line| line.split(' ').next() == Some(name)).expect("it was captured");
    let hex = line.rsplit(' ').next().unwrap_or_default();
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hex");
    let frame: Vec<_> = (0..hex.len()).step_by(2).map(byte).collect();
    frame[6..frame.len() - 4].to_vec()
}

fn node(last: u8) -> SocketAddr {
    ([127, 0, 0, last], 7000).into()
}

/// An observer that knows three nodes.
fn connected() -> Observer {
    let partitioner = "org.apache.cassandra.dht.Murmur3Partitioner".to_owned();
    let identity = Identity::new(node(9), "Test Cluster".to_owned(), partitioner, 1_795_420_000);
    let mut observer = Observer::new(identity, vec![node(1)], Duration::ZERO);
    observer.handle_timeout(Duration::ZERO);
    let state = encode_frame(&captured("node_ack_full_state"));
    for message in read(Framing::Crc, &state, state.len()).0 {
        observer.handle_message(Duration::ZERO, node(1), message);
    }
    observer.handle_timeout(Duration::from_secs(2));
    drain_syns(&mut observer);
    observer
}

/// Takes the observer's outgoing messages, which must be SYNs that fit in a frame. Returns their size.
fn drain_syns(observer: &mut Observer) -> usize {
    let mut bytes = 0;
    while let Some((_, message)) = observer.poll_send() {
        assert!(matches!(message.body, Body::Syn { .. }), "{message:?}");
        bytes += encode_frame(&message.encode(13)).len();
    }
    bytes
}

/// The messages that come out if the bytes come in parts, and what ends them.
fn read(framing: Framing, bytes: &[u8], part: usize) -> (Vec<Message>, Option<DecodeError>) {
    let mut frames = FrameDecoder::new(framing);
    let mut all = Vec::new();
    for part in bytes.chunks(part) {
        frames.push(part);
        loop {
            match frames.next_message() {
                Ok(Some(message)) => all.push(message),
                Ok(None) => break,
                Err(error) => return (all, Some(error)),
            }
        }
    }
    (all, None)
}
