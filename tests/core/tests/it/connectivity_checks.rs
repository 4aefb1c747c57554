//! Tests how a node responds to connectivity checks.
//!
//! A `Check` message asks a node how the datagram arrived. Its sender need not be a member. The `Seen`
//! response reports the source address that the node observed, and the node's wall clock.

use std::net::SocketAddr;

use tidings_core::internal::{Body, HeartbeatState, MessageParts, Padding, Sender, padding_to};
use tidings_core::{
    BARE_SAVED_BYTES, Config, Generation, Gossiper, Heartbeat, Message, MessageCodec, MessageSource, NodeId,
    RejectedMessageError, Time, Transmit, Version, WallClock, encode_bare,
};

use crate::network::time_at_second;
use crate::write_request_limits::{start_node, start_requester_ann};

fn client_address() -> SocketAddr {
    "192.0.2.7:40000".parse().unwrap()
}

/// Builds a connectivity check (a diagnostic client's ping) that is padded to `len` bytes. The sender's
/// generation is implausibly high, which must not keep a node from responding.
fn padded_check_message(len: usize) -> Message {
    let heartbeat_state = HeartbeatState { generation: Generation(u64::MAX), heartbeat: Heartbeat(0) };
    let sender = Sender { id: NodeId(7), heartbeat: heartbeat_state, max: Version(0) };
    let mut message = Message::new(sender, 9, Body::ConnectivityCheck(Padding(0)));
    *message.body_mut() = Body::ConnectivityCheck(padding_to(len, &message).unwrap());
    message
}

/// Sends `node` a connectivity check of `len` bytes. Returns the response, or the reason why the node
/// rejected the check.
fn send_check(node: &mut Gossiper, now: Time, len: usize) -> Result<Message, RejectedMessageError> {
    let message = padded_check_message(len);
    let len = MessageCodec::new("test").encode(&message).len();
    node.handle_message(now, MessageSource::Datagram { from: client_address(), len }, message)?;
    let Some(Transmit::Datagram { to, message }) = node.poll_transmit() else { panic!("no answer") };
    assert_eq!((to, message.exchange(), node.poll_transmit()), (client_address(), 9, None));
    Ok(message)
}

#[test]
fn response_reports_the_observed_address_and_the_wall_clock() {
    let mut node = start_requester_ann();
    let response = send_check(&mut node, time_at_second(5), 200).unwrap();
    let Body::ConnectivityResponse(report) = response.body() else { panic!("{response:?}") };
    assert_eq!(
        (report.from, report.clock, response.sender().id),
        (client_address(), WallClock(1_800_000_005_000), node.name().id())
    );
}

/// A response is padded to the length of the check, but never beyond the node's datagram size of 1,200 bytes.
/// A check that is shorter than the shortest response is rejected.
#[test]
fn response_matches_the_request_length_up_to_the_datagram_limit() {
    let mut node = start_requester_ann();
    let codec = MessageCodec::new("test");
    let mut response_count = 0;
    for (second, len) in (1..).zip((50..=300).chain([1_199, 1_200, 1_201, 20_000, 65_507])) {
        match send_check(&mut node, time_at_second(second), len) {
            Ok(response) => {
                let request_len = codec.encode(&padded_check_message(len)).len();
                let response_len = codec.encode(&response).len();
                let max_len = request_len.min(1_200);
                assert!(
                    (max_len - 2..=max_len).contains(&response_len),
                    "{response_len} bytes for {request_len}"
                );
                response_count += 1;
            }
            Err(error) => assert_eq!((error, response_count), (RejectedMessageError::Unproved, 0), "{len}"),
        }
    }
    assert!((200..255).contains(&response_count), "{response_count}");
}

#[test]
fn padding_reaches_the_target_length_or_one_byte_less() {
    let unpadded = Message::new(padded_check_message(100).sender(), 9, Body::ConnectivityCheck(Padding(0)));
    let min_len = encode_bare(&unpadded).len() + BARE_SAVED_BYTES;
    assert_eq!(padding_to(min_len - 1, &unpadded), None);
    assert_eq!(padding_to(min_len, &unpadded), Some(Padding(0)));
    for len in min_len + 3..min_len + 20_000 {
        let padded = padded_check_message(len);
        let padded_len = encode_bare(&padded).len() + BARE_SAVED_BYTES;
        assert!(padded_len == len || padded_len + 1 == len, "{padded_len} for {len}");
    }
}

/// A node learns nothing about the sender from a check, and checks count against the same rate limit as other
/// incoming requests.
#[test]
fn connectivity_checks_are_stateless_and_rate_limited() {
    let mut node = start_requester_ann();
    let state_before = (node.state_hash(), node.members(time_at_second(1).moment).len());
    let response_count = (0..100).filter(|_| send_check(&mut node, time_at_second(1), 1_200).is_ok()).count();
    assert_eq!(response_count, 64);
    assert_eq!(node.drop_counts().get("flood"), Some(&36));
    assert_eq!((node.state_hash(), node.members(time_at_second(1).moment).len()), state_before);
    assert!(send_check(&mut node, time_at_second(2), 1_200).is_ok());
}

/// A response contains the node's generation, and no other node may learn a generation that is not yet on
/// disk.
#[test]
fn node_responds_only_after_saving_the_generation() {
    let mut node =
        start_node("ann", Vec::new(), Config { durable: true, ..Config::new("test") }, time_at_second(0));
    assert_eq!(send_check(&mut node, time_at_second(1), 200), Err(RejectedMessageError::Absent));
    while let Some(persist) = node.poll_save(0) {
        node.handle_persisted(time_at_second(1), persist.mark);
    }
    assert!(send_check(&mut node, time_at_second(1), 200).is_ok());
}

/// Only diagnostic clients send connectivity checks, so a node rejects every response to one and sends
/// nothing back.
#[test]
fn node_rejects_a_check_response_as_unsolicited() {
    let mut node = start_requester_ann();
    let mut bob = start_node("bob", Vec::new(), Config::new("test"), time_at_second(0));
    let response = send_check(&mut bob, time_at_second(1), 200).unwrap();
    let result = node.handle_message(
        time_at_second(1),
        MessageSource::Datagram { from: client_address(), len: 200 },
        response,
    );
    assert_eq!((result, node.poll_transmit()), (Err(RejectedMessageError::Unsolicited), None));
}
