//! What strangers' bytes must not do.

use std::sync::LazyLock;
use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use tidings_cassandra::{Framing, Initiate, MAX_MEMBERS, Observer, encode_frame};

use crate::captured::{captured, messages};
use crate::observer::connected;
use crate::ring::node;

/// The bytes that go out, but for the rounds.
fn sent(observer: &mut Observer) -> usize {
    std::iter::from_fn(|| observer.poll_send())
        .map(|(_, message)| encode_frame(&message.encode(13)).len())
        .sum()
}

static CAPTURED: LazyLock<Vec<(&str, Vec<u8>)>> =
    LazyLock::new(|| captured(&["crc", "lz4", "message", "initiate", "probe"]));

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, failure_persistence: None, rng_seed: RngSeed::Fixed(43), ..ProptestConfig::default() })]

    /// A captured message with other bytes in it, from a member and from a stranger.
    #[test]
    fn bytes_neither_break_the_observer_nor_make_it_talk(
        which in any::<prop::sample::Index>(),
        changes in vec((any::<prop::sample::Index>(), any::<u8>()), 0..6),
        from in prop_oneof![Just(1_u16), Just(77)],
        framing in prop_oneof![Just(Framing::Crc), Just(Framing::Lz4), Just(Framing::Unprotected)],
    ) {
        let (_, mut bytes) = which.get(&CAPTURED).clone();
        for (at, byte) in changes {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        // A wrong handshake is an error, and no panic.
        let _ = Initiate::decode(&bytes);
        let _ = messages(framing, &bytes);
        // With the right checksums, the content is reached.
        let framed = encode_frame(&bytes);
        let mut observer = connected();
        observer.handle_timeout(Duration::from_secs(1));
        sent(&mut observer);
        for message in messages(Framing::Crc, &framed).unwrap_or_default() {
            let again = messages(Framing::Crc, &encode_frame(&message.encode(13))).expect("it was written here");
            prop_assert_eq!(&again[..], std::slice::from_ref(&message));
            observer.handle_message(Duration::from_secs(1), node(from), message);
        }
        prop_assert_eq!(sent(&mut observer), 0);
        prop_assert!(observer.members().len() <= MAX_MEMBERS);
    }
}
