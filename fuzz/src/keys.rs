//! Key files, and keys that nodes tell each other.

use tidings_encryption::{Key, Keyring};

use crate::world::CLUSTER;

/// Since when the keys that are told are so.
const SINCE: u64 = 1_799_999_000_000;

/// `bytes` are a key file, or keys that somebody tells. A file that can be read is read as the same keys once it was
/// written anew, and these can be told. Nothing is believed but what was sealed with a key of the cluster.
pub fn keys(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    let _ = Keyring::parse_file_timestamp(&text);
    let told = ring().open(CLUSTER, &text);
    if let Some((keys, since)) = &told {
        assert_eq!((keys, *since), (&other_ring(), SINCE), "nobody told that");
        assert_eq!(text, sealed_keys(), "it is told in another form");
    }
    let read = Keyring::parse(&text);
    if let Ok(keys) = &read {
        assert!((1..=Keyring::MAX_KEYS).contains(&keys.keys().len()));
        let file = keys.to_key_file(SINCE);
        assert_eq!(
            (Keyring::parse(&file).as_ref(), Keyring::parse_file_timestamp(&file)),
            (Ok(keys), Some(SINCE))
        );
        let sealed = keys.seal(&ring().keys()[0], CLUSTER, SINCE);
        assert_eq!(ring().open(CLUSTER, &sealed).as_ref(), Some(&(keys.clone(), SINCE)));
    }
    told.is_some() || read.is_ok()
}

/// The keys here.
pub(crate) fn ring() -> Keyring {
    Keyring::new([Key::new([7; 32])]).expect("a key")
}

/// The keys that others tell.
pub(crate) fn other_ring() -> Keyring {
    Keyring::new([[0xfb; 32], [7; 32]].map(Key::new)).expect("two keys")
}

pub(crate) fn sealed_keys() -> String {
    other_ring().seal(&ring().keys()[0], CLUSTER, SINCE)
}
