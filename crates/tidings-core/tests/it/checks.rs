//! What a node says to those who ask how their datagrams arrive.

use std::net::SocketAddr;

use tidings_core::wire::{BARE_SAVED_BYTES, encode_bare, padding_to};
use tidings_core::{
    Body, Config, Generation, Gossiper, Heartbeat, HeartbeatState, Message, MessageCodec, MessageSource,
    NodeId, Padding, RejectedMessageError, Sender, Time, Transmit, Version, WallClock,
};

use crate::requests::{ann, at, begin};

fn asker() -> SocketAddr {
    "192.0.2.7:40000".parse().unwrap()
}

/// A question of `len` bytes, of somebody whose clock is beyond belief.
fn check(len: usize) -> Message {
    let head = HeartbeatState { generation: Generation(u64::MAX), heartbeat: Heartbeat(0) };
    let sender = Sender { id: NodeId(7), head, max: Version(0) };
    let mut message = Message { sender, exchange: 9, body: Body::Check(Padding(0)) };
    message.body = Body::Check(padding_to(len, &message).unwrap());
    message
}

/// Asks, and returns the answer.
fn ask(node: &mut Gossiper, now: Time, len: usize) -> Result<Message, RejectedMessageError> {
    let message = check(len);
    let len = MessageCodec::new("test").encode(&message).len();
    node.handle_message(now, MessageSource::Datagram { from: asker(), len }, message)?;
    let Some(Transmit::Datagram { to, message }) = node.poll_transmit() else { panic!("no answer") };
    assert_eq!((to, message.exchange, node.poll_transmit()), (asker(), 9, None));
    Ok(message)
}

#[test]
fn an_answer_has_the_address_that_was_seen_and_the_clock() {
    let mut node = ann();
    let answer = ask(&mut node, at(5), 200).unwrap();
    let Body::Seen(seen) = answer.body else { panic!("{answer:?}") };
    assert_eq!(
        (seen.from, seen.clock, answer.sender.id),
        (asker(), WallClock(1_800_000_005_000), node.name().id())
    );
}

/// The longest question fills the longest datagram; what would need a longer one is cut.
#[test]
fn an_answer_is_as_long_as_the_question_and_never_longer_nor_longer_than_a_datagram() {
    let mut node = ann();
    let seal = MessageCodec::new("test");
    let mut answered = 0;
    for (second, len) in (1..).zip((50..=300).chain([1_199, 1_200, 1_201, 20_000, 65_507])) {
        match ask(&mut node, at(second), len) {
            Ok(answer) => {
                let asked = seal.encode(&check(len)).len();
                let said = seal.encode(&answer).len();
                let most = asked.min(1_200);
                assert!((most - 2..=most).contains(&said), "{said} bytes for {asked}");
                answered += 1;
            }
            Err(refused) => assert_eq!((refused, answered), (RejectedMessageError::Unproved, 0), "{len}"),
        }
    }
    assert!((200..255).contains(&answered), "{answered}");
}

#[test]
fn a_padding_fills_a_message_to_the_byte_or_to_one_less() {
    let bare = Message { body: Body::Check(Padding(0)), ..check(100) };
    let least = encode_bare(&bare).len() + BARE_SAVED_BYTES;
    assert_eq!(padding_to(least - 1, &bare), None);
    assert_eq!(padding_to(least, &bare), Some(Padding(0)));
    for len in least + 3..least + 20_000 {
        let padded = Message { body: Body::Check(padding_to(len, &bare).unwrap()), ..bare.clone() };
        let is = encode_bare(&padded).len() + BARE_SAVED_BYTES;
        assert!(is == len || is + 1 == len, "{is} for {len}");
    }
}

/// The question says nothing of its asker that a node takes in, and its budget is that of all questions.
#[test]
fn asking_changes_nothing_and_a_flood_is_dropped() {
    let mut node = ann();
    let before = (node.state_hash(), node.members(at(1).moment).len());
    let answered = (0..100).filter(|_| ask(&mut node, at(1), 1_200).is_ok()).count();
    assert_eq!(answered, 64);
    assert_eq!(node.drop_counts().get("flood"), Some(&36));
    assert_eq!((node.state_hash(), node.members(at(1).moment).len()), before);
    assert!(ask(&mut node, at(2), 1_200).is_ok());
}

/// An answer has the node's generation, and no other node may hear of one that is not on disk.
#[test]
fn a_node_whose_life_is_not_on_disk_says_nothing() {
    let mut node = begin("ann", Vec::new(), Config { durable: true, ..Config::new("test") }, at(0));
    assert_eq!(ask(&mut node, at(1), 200), Err(RejectedMessageError::Absent));
    while let Some(persist) = node.poll_persist() {
        node.handle_persisted(at(1), persist.mark);
    }
    assert!(ask(&mut node, at(1), 200).is_ok());
}

/// Nobody who sends answers unasked gets anything for it.
#[test]
fn an_answer_to_a_node_is_unsolicited() {
    let mut node = ann();
    let mut other = begin("bob", Vec::new(), Config::new("test"), at(0));
    let seen = ask(&mut other, at(1), 200).unwrap();
    let heard = node.handle_message(at(1), MessageSource::Datagram { from: asker(), len: 200 }, seen);
    assert_eq!((heard, node.poll_transmit()), (Err(RejectedMessageError::Unsolicited), None));
}
