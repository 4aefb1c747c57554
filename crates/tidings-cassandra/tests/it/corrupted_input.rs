//! Property test with corrupted captures: arbitrary input must not make the observer panic, reply, or exceed
//! its member limit.

use std::sync::LazyLock;
use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use tidings_cassandra::{Framing, Initiate, MAX_MEMBERS, Observer, encode_frame};

use crate::captured_traffic::{captures_of_kinds, decode_messages};
use crate::observer::connected_observer;
use crate::simulated_ring::node_address;

/// Drains the observer's outgoing messages, and returns their total size in bytes when framed.
fn drain_outbox_and_count_bytes(observer: &mut Observer) -> usize {
    std::iter::from_fn(|| observer.poll_send())
        .map(|(_, message)| encode_frame(&message.encode(13)).len())
        .sum()
}

static CAPTURES: LazyLock<Vec<(&str, Vec<u8>)>> =
    LazyLock::new(|| captures_of_kinds(&["crc", "lz4", "message", "initiate", "probe"]));

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, failure_persistence: None, rng_seed: RngSeed::Fixed(43), ..ProptestConfig::default() })]

    /// Overwrites some bytes of captured Cassandra traffic, and delivers the result to an observer as if a
    /// known member or an unknown node had sent it.
    #[test]
    fn corrupted_input_causes_no_panic_and_no_reply(
        capture_index in any::<prop::sample::Index>(),
        mutations in vec((any::<prop::sample::Index>(), any::<u8>()), 0..6),
        sender in prop_oneof![Just(1_u16), Just(77)],
        framing in prop_oneof![Just(Framing::Crc), Just(Framing::Lz4), Just(Framing::Unprotected)],
    ) {
        let (_, mut bytes) = capture_index.get(&CAPTURES).clone();
        for (position, byte) in mutations {
            let position = position.index(bytes.len());
            bytes[position] = byte;
        }
        // Decoding may fail, but must not panic.
        let _ = Initiate::decode(&bytes);
        let _ = decode_messages(framing, &bytes);
        // Frame the bytes with valid checksums, so that they reach the message decoder.
        let framed = encode_frame(&bytes);
        let mut observer = connected_observer();
        observer.handle_timeout(Duration::from_secs(1));
        drain_outbox_and_count_bytes(&mut observer);
        for message in decode_messages(Framing::Crc, &framed).unwrap_or_default() {
            let round_tripped = decode_messages(Framing::Crc, &encode_frame(&message.encode(13))).expect("an encoded message can be decoded");
            prop_assert_eq!(&round_tripped[..], std::slice::from_ref(&message));
            observer.handle_message(Duration::from_secs(1), node_address(sender), message);
        }
        prop_assert_eq!(drain_outbox_and_count_bytes(&mut observer), 0);
        prop_assert!(observer.members().len() <= MAX_MEMBERS);
    }
}
