//! The keys of a cluster, and the file that they are in.

use std::fmt;
use std::str::FromStr;

use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::hkdf::{HKDF_SHA256, KeyType, Prk};
use base64::Engine as _;
use base64::alphabet::{STANDARD, URL_SAFE};
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};

/// A key of a cluster: 32 random bytes. Its debug text shows the fingerprint alone.
#[derive(Clone, PartialEq, Eq)]
pub struct Key([u8; 32]);

/// What names a key without telling it: four bytes, written as eight hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Fingerprint(pub [u8; 4]);

/// The keys of a node. The first one seals, and all of them open.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Keyring(Vec<Key>);

/// Why a text is no key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// It is not base64.
    #[error("it is not base64")]
    Text,
    /// It has another length.
    #[error("it has {0} bytes, and a key has 32")]
    Length(usize),
}

/// Why a file has no keys to use.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyringError {
    /// It has no key.
    #[error("there is no key in it")]
    Empty,
    /// A line has no key.
    #[error("line {line} has no key: {error}")]
    Line {
        /// The number of the line, from one on.
        line: usize,
        /// What is wrong with it.
        error: KeyError,
    },
    /// It has too many keys.
    #[error("it has {0} keys, and 16 are the most")]
    TooMany(usize),
}

impl Key {
    /// How many bytes a key has.
    pub const LEN: usize = 32;

    /// The key with these bytes. They have to be random.
    #[must_use]
    pub fn new(bytes: [u8; Self::LEN]) -> Self {
        Self(bytes)
    }

    /// Reads a key as base64, of either alphabet, with or without the padding.
    ///
    /// # Errors
    /// The text is no key.
    pub fn from_base64(text: &str) -> Result<Self, KeyError> {
        let config = GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);
        let alphabet = if text.contains(['-', '_']) { &URL_SAFE } else { &STANDARD };
        let bytes = GeneralPurpose::new(alphabet, config).decode(text).map_err(|_| KeyError::Text)?;
        let len = bytes.len();
        bytes.try_into().map(Self).map_err(|_| KeyError::Length(len))
    }

    /// The key as base64, for its file. Nothing else should ever have it.
    #[must_use]
    pub fn to_base64(&self) -> String {
        BASE64.encode(self.0)
    }

    /// What names the key without telling it.
    #[must_use]
    pub fn fingerprint(&self) -> Fingerprint {
        let mut print = [0; 4];
        self.derive_bytes(&[b"tidings fingerprint"], &mut print);
        Fingerprint(print)
    }

    /// The cipher for `use_of` in the cluster named `cluster`. Each use has another one.
    pub(crate) fn derive_cipher(&self, use_of: &[&[u8]]) -> LessSafeKey {
        let mut bytes = [0; Self::LEN];
        self.derive_bytes(use_of, &mut bytes);
        LessSafeKey::new(
            UnboundKey::new(&AES_256_GCM_SIV, &bytes).expect("32 bytes are a key of this cipher"),
        )
    }

    fn derive_bytes(&self, use_of: &[&[u8]], out: &mut [u8]) {
        let secret = Prk::new_less_safe(HKDF_SHA256, &self.0);
        let derived = secret.expand(use_of, HkdfOutputLen(out.len())).and_then(|derived| derived.fill(out));
        derived.expect("a key is short enough to be derived");
    }
}

/// How many bytes to derive.
struct HkdfOutputLen(usize);

impl KeyType for HkdfOutputLen {
    fn len(&self) -> usize {
        self.0
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({})", self.fingerprint())
    }
}

impl FromStr for Fingerprint {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        let number = u32::from_str_radix(text.trim(), 16).ok().filter(|_| text.trim().len() == 8);
        number.map(|number| Self(number.to_be_bytes())).ok_or(KeyError::Text)
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", u32::from_be_bytes(self.0))
    }
}

/// What the ciphers for sealed keyrings are for.
const KEYRING_HKDF_LABEL: &[u8] = b"tidings keyring ";

/// What the line in a key file begins with that says since when the keys are so.
const TIMESTAMP_LINE_PREFIX: &str = "# Since ";

const BASE64: GeneralPurpose = base64::engine::general_purpose::STANDARD;

/// The nonce of a keyring. Should two nodes change the keys in the same millisecond, the cipher stays safe.
fn keyring_nonce(time: u64) -> Nonce {
    let mut nonce = [0; 12];
    nonce[4..].copy_from_slice(&time.to_be_bytes());
    Nonce::assume_unique_for_key(nonce)
}

impl Keyring {
    /// How many keys there may be.
    pub const MAX_KEYS: usize = 16;

    /// The ring with `keys`. A key that is there twice counts once.
    ///
    /// # Errors
    /// There is no key, or there are too many.
    pub fn new(keys: impl IntoIterator<Item = Key>) -> Result<Self, KeyringError> {
        let mut all: Vec<Key> = Vec::new();
        keys.into_iter().for_each(|key| {
            if !all.contains(&key) {
                all.push(key);
            }
        });
        match all.len() {
            0 => Err(KeyringError::Empty),
            len if len > Self::MAX_KEYS => Err(KeyringError::TooMany(len)),
            _ => Ok(Self(all)),
        }
    }

    /// Reads the text of a key file: a key a line. Empty lines and those that begin with `#` are skipped.
    ///
    /// # Errors
    /// The error names the line, and has nothing of its text.
    pub fn parse(text: &str) -> Result<Self, KeyringError> {
        let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim).zip(1..);
        let lines = lines.filter(|(text, _)| !text.is_empty() && !text.starts_with('#'));
        let key = |(text, line)| Key::from_base64(text).map_err(|error| KeyringError::Line { line, error });
        Self::new(lines.map(key).collect::<Result<Vec<_>, _>>()?)
    }

    /// This ring with the keys of `other` behind its own.
    ///
    /// # Errors
    /// There would be too many.
    pub fn merged_with(&self, other: &Self) -> Result<Self, KeyringError> {
        Self::new(self.0.iter().chain(&other.0).cloned())
    }

    /// This ring with the key named `print` in front, so that it seals. `None` if the key is not there.
    #[must_use]
    pub fn with_primary(&self, print: Fingerprint) -> Option<Self> {
        let (first, rest): (Vec<_>, Vec<_>) =
            self.0.iter().cloned().partition(|key| key.fingerprint() == print);
        (!first.is_empty()).then(|| Self(first.into_iter().chain(rest).collect()))
    }

    /// This ring without the key named `print`. `None` if no key would be left.
    #[must_use]
    pub fn without(&self, print: Fingerprint) -> Option<Self> {
        let rest: Vec<_> = self.0.iter().filter(|key| key.fingerprint() != print).cloned().collect();
        (!rest.is_empty()).then_some(Self(rest))
    }

    /// The text of a key file with these keys, as they are since `time`.
    #[must_use]
    pub fn to_key_file(&self, time: u64) -> String {
        let keys = self.0.iter().map(|key| key.to_base64() + "\n").collect::<String>();
        format!(
            "# The keys of a cluster of Tidings. The first one encrypts.\n{TIMESTAMP_LINE_PREFIX}{time}\n{keys}"
        )
    }

    /// Since when the keys in the text of a key file are as they are. `None` if somebody else than a node wrote it.
    #[must_use]
    pub fn parse_file_timestamp(text: &str) -> Option<u64> {
        text.lines().find_map(|line| line.trim().strip_prefix(TIMESTAMP_LINE_PREFIX)?.parse().ok())
    }

    /// These keys as they are since `time`, for all nodes of `cluster` that have the key `by`.
    #[must_use]
    pub fn seal(&self, by: &Key, cluster: &str, time: u64) -> String {
        let head = [&time.to_be_bytes()[..], &by.fingerprint().0].concat();
        let mut keys: Vec<u8> = self.0.iter().flat_map(|key| key.0).collect();
        let cipher = by.derive_cipher(&[KEYRING_HKDF_LABEL, cluster.as_bytes()]);
        let sealed = cipher.seal_in_place_append_tag(keyring_nonce(time), Aad::from(&head), &mut keys);
        sealed.expect("some keys are short enough");
        BASE64.encode([head, keys].concat())
    }

    /// Opens what [`seal`](Self::seal) made, with the keys of this ring. Returns the keys, and since when they are so.
    #[must_use]
    pub fn open(&self, cluster: &str, text: &str) -> Option<(Self, u64)> {
        let bytes = BASE64.decode(text).ok()?;
        let (head, sealed) = bytes.split_first_chunk::<12>()?;
        let (time, print) = head.split_first_chunk::<8>()?;
        let time = u64::from_be_bytes(*time);
        let by = self.0.iter().find(|key| key.fingerprint().0 == print)?;
        let mut keys = sealed.to_vec();
        let opened = by
            .derive_cipher(&[KEYRING_HKDF_LABEL, cluster.as_bytes()])
            .open_in_place(keyring_nonce(time), Aad::from(head), &mut keys)
            .ok()?;
        let (keys, rest) = opened.as_chunks::<{ Key::LEN }>();
        let ring = Self::new(keys.iter().copied().map(Key)).ok().filter(|_| rest.is_empty())?;
        Some((ring, time))
    }

    /// The keys, the one that seals first.
    #[must_use]
    pub fn keys(&self) -> &[Key] {
        &self.0
    }

    /// The fingerprints of all keys, in the same order.
    #[must_use]
    pub fn fingerprints(&self) -> Vec<Fingerprint> {
        self.0.iter().map(Key::fingerprint).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_file_is_read_as_people_save_it() {
        let one = Key::new([1; 32]);
        let other = Key::new([0xff; 32]);
        let text = format!("\u{feff}# the keys\r\n\r\n  {}  \r\n{}\r\n", one.to_base64(), other.to_base64());
        let ring = Keyring::parse(&text).expect("two keys");
        assert_eq!(ring.keys(), [one.clone(), other.clone()]);
        let safe = other.to_base64().replace('/', "_").replace('+', "-").trim_end_matches('=').to_owned();
        assert_eq!(Key::from_base64(&safe), Ok(other));
        assert_eq!(
            Keyring::parse(&format!("{0}\n{0}", one.to_base64())).map(|ring| ring.keys().len()),
            Ok(1)
        );
    }

    #[test]
    fn what_is_no_key_is_named_by_its_line_alone() {
        for (text, error) in [
            ("", "there is no key in it"),
            ("# none\n", "there is no key in it"),
            ("\nsecret!\n", "line 2 has no key: it is not base64"),
            ("c2hvcnQ=\n", "line 1 has no key: it has 5 bytes, and a key has 32"),
        ] {
            assert_eq!(Keyring::parse(text).expect_err(text).to_string(), error);
        }
        let many: String = (0..17).map(|byte| Key::new([byte; 32]).to_base64() + "\n").collect();
        assert_eq!(Keyring::parse(&many), Err(KeyringError::TooMany(17)));
    }

    #[test]
    fn a_keyring_travels_sealed_and_is_saved() {
        let [one, two, three] = [1, 2, 3].map(|byte| Key::new([byte; 32]));
        let old = Keyring::new([one.clone()]).expect("a key");
        let new = old.merged_with(&Keyring::new([two.clone()]).expect("a key")).expect("two keys");
        let sealed = new.seal(&one, "test", 77);
        assert_eq!(old.open("test", &sealed), Some((new.clone(), 77)));
        assert_eq!(old.open("other", &sealed), None);
        assert_eq!(Keyring::new([three]).expect("a key").open("test", &sealed), None);
        assert!(["", "AAAA", &sealed[..40]].iter().all(|text| old.open("test", text).is_none()));
        let led = new.with_primary(two.fingerprint()).expect("it is there");
        assert_eq!(led.keys(), [two.clone(), one.clone()]);
        assert_eq!((old.with_primary(two.fingerprint()), old.without(one.fingerprint())), (None, None));
        assert_eq!(led.without(one.fingerprint()), Keyring::new([two]).ok());
        let file = led.to_key_file(78);
        assert_eq!((Keyring::parse(&file), Keyring::parse_file_timestamp(&file)), (Ok(led), Some(78)));
        assert_eq!(Keyring::parse_file_timestamp(&one.to_base64()), None);
    }

    /// Nodes of later releases have to name the same keys by the same fingerprints.
    #[test]
    fn a_fingerprint_tells_nothing_and_stays_the_same() {
        let key = Key::new([7; 32]);
        assert_eq!(format!("{key:?}"), format!("Key({})", key.fingerprint()));
        assert_eq!(key.fingerprint().to_string(), "1f007390");
        assert_ne!(key.fingerprint(), Key::new([8; 32]).fingerprint());
    }
}
