//! Fuzzes the parsers for encryption key files and for the encrypted ("sealed") keyrings that nodes send each
//! other.

use tidings_encryption::{Key, Keyring};

use crate::node_harness::CLUSTER_NAME;

/// The fixed "keys last changed" timestamp that this fuzz target gives its keyrings, in milliseconds since
/// the Unix epoch.
const KEYRING_TIMESTAMP: u64 = 1_799_999_000_000;

/// Treats `bytes` as a key file and as a sealed keyring (one that was encrypted for sending to peers), and
/// returns whether they are valid as either.
///
/// # Panics
/// Panics if a parsed keyring does not round-trip through a key file or through sealing, or if a keyring is
/// accepted that was not sealed with a key of the cluster.
pub fn fuzz_keys(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    let _ = Keyring::parse_file_timestamp(&text);
    let decrypted_keyring = local_keyring().open(CLUSTER_NAME, &text);
    if let Some((keyring, timestamp)) = &decrypted_keyring {
        assert_eq!(
            (keyring, *timestamp),
            (&peer_keyring(), KEYRING_TIMESTAMP),
            "a forged keyring was accepted"
        );
        assert_eq!(text, sealed_peer_keyring(), "a second encoding of the keyring was accepted");
    }
    let parsed = Keyring::parse(&text);
    if let Ok(keyring) = &parsed {
        assert!((1..=Keyring::MAX_KEYS).contains(&keyring.keys().len()));
        let key_file = keyring.to_key_file(KEYRING_TIMESTAMP);
        assert_eq!(
            (Keyring::parse(&key_file).as_ref(), Keyring::parse_file_timestamp(&key_file)),
            (Ok(keyring), Some(KEYRING_TIMESTAMP))
        );
        let sealed = keyring.seal(&local_keyring().keys()[0], CLUSTER_NAME, KEYRING_TIMESTAMP);
        assert_eq!(
            local_keyring().open(CLUSTER_NAME, &sealed).as_ref(),
            Some(&(keyring.clone(), KEYRING_TIMESTAMP))
        );
    }
    decrypted_keyring.is_some() || parsed.is_ok()
}

/// Returns the keyring of the node under test, which decrypts the keyrings that peers send.
pub(crate) fn local_keyring() -> Keyring {
    Keyring::new([Key::new([7; 32])]).expect("the key is valid")
}

/// Returns the keyring that a peer distributes: a new key, and the key of [`local_keyring`].
pub(crate) fn peer_keyring() -> Keyring {
    Keyring::new([[0xfb; 32], [7; 32]].map(Key::new)).expect("the keys are valid")
}

/// Returns [`peer_keyring`], encrypted ("sealed") with the key that it shares with [`local_keyring`].
pub(crate) fn sealed_peer_keyring() -> String {
    peer_keyring().seal(&local_keyring().keys()[0], CLUSTER_NAME, KEYRING_TIMESTAMP)
}
