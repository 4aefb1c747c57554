//! A cluster's shared encryption keys, the keyring that holds them, and the key file format.
//!
//! As in Consul and Serf, the first key of a keyring encrypts and every key decrypts, which allows keys to be
//! rotated without downtime. The actual ciphers are derived from a key with HKDF, one for each purpose.

use std::fmt;
use std::str::FromStr;

use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::hkdf::{HKDF_SHA256, KeyType, Prk};
use base64::Engine as _;
use base64::alphabet::{STANDARD, URL_SAFE};
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};

/// A cluster's shared encryption key: 32 random bytes. The `Debug` output shows only the fingerprint.
#[derive(Clone, PartialEq, Eq)]
pub struct Key([u8; 32]);

/// A public identifier of a [`Key`] that does not reveal the key: four bytes, displayed as eight hexadecimal
/// digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Fingerprint(pub [u8; 4]);

/// A node's encryption keys. The first (primary) key encrypts, and all keys are accepted for decryption.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Keyring(Vec<Key>);

/// The error returned when a string is not a valid [`Key`] or [`Fingerprint`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The string is not valid base64 or, for a fingerprint, not eight hexadecimal digits.
    #[error(
        "invalid encoding: an encryption key must be base64, and a fingerprint must be eight hexadecimal \
         digits"
    )]
    Text,
    /// The string decodes to this number of bytes instead of 32.
    #[error("the text decodes to {0} bytes, but an encryption key must be 32 bytes")]
    Length(usize),
}

/// The error returned when a key file or a list of keys does not make a valid [`Keyring`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyringError {
    /// There are no keys.
    #[error("no encryption key was found")]
    Empty,
    /// A line of the key file is not a valid key.
    #[error("line {line} is not a valid encryption key: {}", describe_invalid_key(error))]
    Line {
        /// The line number, starting at 1.
        line: usize,
        /// The reason why the line is not a valid key.
        error: KeyError,
    },
    /// There are this many keys, which is more than [`Keyring::MAX_KEYS`].
    #[error("there are {0} encryption keys, but the limit is 16")]
    TooMany(usize),
}

/// Describes why a line of a key file is invalid. The usual message of [`KeyError::Text`] is replaced,
/// because it also mentions fingerprints, which a key file never contains.
fn describe_invalid_key(error: &KeyError) -> String {
    match error {
        KeyError::Text => "the text is not base64".to_owned(),
        KeyError::Length(_) => error.to_string(),
    }
}

impl Key {
    /// The length of a key, in bytes.
    pub const LEN: usize = 32;

    /// Creates a key from `bytes`, which must come from a secure random source.
    #[must_use]
    pub fn new(bytes: [u8; Self::LEN]) -> Self {
        Self(bytes)
    }

    /// Parses a key from standard or URL-safe base64, with or without padding.
    ///
    /// # Errors
    /// Returns an error if `text` is not base64, or does not decode to 32 bytes.
    pub fn from_base64(text: &str) -> Result<Self, KeyError> {
        let config = GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);
        let alphabet = if text.contains(['-', '_']) { &URL_SAFE } else { &STANDARD };
        let bytes = GeneralPurpose::new(alphabet, config).decode(text).map_err(|_| KeyError::Text)?;
        let len = bytes.len();
        bytes.try_into().map(Self).map_err(|_| KeyError::Length(len))
    }

    /// Encodes the key as base64. The result is secret, and should be written only to a key file.
    #[must_use]
    pub fn to_base64(&self) -> String {
        BASE64.encode(self.0)
    }

    /// Returns the key's fingerprint, which identifies the key without revealing it.
    #[must_use]
    pub fn fingerprint(&self) -> Fingerprint {
        let mut fingerprint = [0; 4];
        self.derive_bytes(&[b"tidings fingerprint"], &mut fingerprint);
        Fingerprint(fingerprint)
    }

    /// Derives a cipher from this key with HKDF. `context` names the purpose and the cluster, so that each
    /// use gets an independent cipher.
    pub(crate) fn derive_cipher(&self, context: &[&[u8]]) -> LessSafeKey {
        let mut bytes = [0; Self::LEN];
        self.derive_bytes(context, &mut bytes);
        LessSafeKey::new(
            UnboundKey::new(&AES_256_GCM_SIV, &bytes).expect("32 bytes are a key of this cipher"),
        )
    }

    fn derive_bytes(&self, context: &[&[u8]], output: &mut [u8]) {
        let secret = Prk::new_less_safe(HKDF_SHA256, &self.0);
        let derived =
            secret.expand(context, HkdfOutputLen(output.len())).and_then(|derived| derived.fill(output));
        derived.expect("a key is short enough to be derived");
    }
}

/// The number of bytes that HKDF should produce.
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

/// The HKDF label for the cipher that encrypts keyrings.
const KEYRING_HKDF_LABEL: &[u8] = b"tidings keyring ";

/// The prefix of the comment line in a key file that records when the keys last changed.
const TIMESTAMP_LINE_PREFIX: &str = "# Since ";

const BASE64: GeneralPurpose = base64::engine::general_purpose::STANDARD;

/// Returns the nonce for encrypting a keyring that changed at `timestamp`. Two nodes may change the keys in
/// the same millisecond, which is safe because AES-GCM-SIV tolerates a repeated nonce.
fn keyring_nonce(timestamp: u64) -> Nonce {
    let mut nonce = [0; 12];
    nonce[4..].copy_from_slice(&timestamp.to_be_bytes());
    Nonce::assume_unique_for_key(nonce)
}

impl Keyring {
    /// The maximum number of keys in a keyring.
    pub const MAX_KEYS: usize = 16;

    /// Creates a keyring from `keys`, with the first as the primary key. Duplicates are ignored.
    ///
    /// # Errors
    /// Returns an error if there are no keys, or more than [`MAX_KEYS`](Self::MAX_KEYS).
    pub fn new(keys: impl IntoIterator<Item = Key>) -> Result<Self, KeyringError> {
        let mut unique_keys: Vec<Key> = Vec::new();
        for key in keys {
            if !unique_keys.contains(&key) {
                unique_keys.push(key);
            }
        }
        match unique_keys.len() {
            0 => Err(KeyringError::Empty),
            len if len > Self::MAX_KEYS => Err(KeyringError::TooMany(len)),
            _ => Ok(Self(unique_keys)),
        }
    }

    /// Parses a key file, which has one base64 key per line. Empty lines and lines that start with `#` are
    /// skipped.
    ///
    /// # Errors
    /// Returns an error if a line is not a valid key, or if there are no keys or too many. The error gives
    /// the line number but never the line's text, which could be secret.
    pub fn parse(text: &str) -> Result<Self, KeyringError> {
        let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim).zip(1..);
        let lines = lines.filter(|(text, _)| !text.is_empty() && !text.starts_with('#'));
        let parse_line =
            |(text, line)| Key::from_base64(text).map_err(|error| KeyringError::Line { line, error });
        Self::new(lines.map(parse_line).collect::<Result<Vec<_>, _>>()?)
    }

    /// Returns a keyring with this keyring's keys followed by those of `other`. The primary key stays the
    /// same.
    ///
    /// # Errors
    /// Returns an error if the result would have more than [`MAX_KEYS`](Self::MAX_KEYS) keys.
    pub fn merged_with(&self, other: &Self) -> Result<Self, KeyringError> {
        Self::new(self.0.iter().chain(&other.0).cloned())
    }

    /// Returns a copy in which the key with `fingerprint` is the primary key, or `None` if there is no such
    /// key.
    #[must_use]
    pub fn with_primary(&self, fingerprint: Fingerprint) -> Option<Self> {
        let (primary, others): (Vec<_>, Vec<_>) =
            self.0.iter().cloned().partition(|key| key.fingerprint() == fingerprint);
        (!primary.is_empty()).then(|| Self(primary.into_iter().chain(others).collect()))
    }

    /// Returns a copy without the key that has `fingerprint`, or `None` if no key would remain.
    #[must_use]
    pub fn without(&self, fingerprint: Fingerprint) -> Option<Self> {
        let remaining: Vec<_> =
            self.0.iter().filter(|key| key.fingerprint() != fingerprint).cloned().collect();
        (!remaining.is_empty()).then_some(Self(remaining))
    }

    /// Formats the keyring as the contents of a key file. `timestamp` is when the keys last changed, in Unix
    /// milliseconds.
    #[must_use]
    pub fn to_key_file(&self, timestamp: u64) -> String {
        let keys = self.0.iter().map(|key| key.to_base64() + "\n").collect::<String>();
        format!(
            "# The keys of a cluster of Tidings. The first one encrypts.\n{TIMESTAMP_LINE_PREFIX}{timestamp}\n{keys}"
        )
    }

    /// Returns when the keys in a key file last changed, in Unix milliseconds. Returns `None` if the file has
    /// no timestamp, for example because it was written by hand.
    #[must_use]
    pub fn parse_file_timestamp(text: &str) -> Option<u64> {
        text.lines().find_map(|line| line.trim().strip_prefix(TIMESTAMP_LINE_PREFIX)?.parse().ok())
    }

    /// Encrypts this keyring with `encryption_key` for distribution to the other nodes of `cluster`, and
    /// returns it as base64. `timestamp` is when the keys last changed, and is authenticated too.
    #[must_use]
    pub fn seal(&self, encryption_key: &Key, cluster: &str, timestamp: u64) -> String {
        let header = [&timestamp.to_be_bytes()[..], &encryption_key.fingerprint().0].concat();
        let mut keys: Vec<u8> = self.0.iter().flat_map(|key| key.0).collect();
        let cipher = encryption_key.derive_cipher(&[KEYRING_HKDF_LABEL, cluster.as_bytes()]);
        let result = cipher.seal_in_place_append_tag(keyring_nonce(timestamp), Aad::from(&header), &mut keys);
        result.expect("some keys are short enough");
        BASE64.encode([header, keys].concat())
    }

    /// Decrypts the output of [`seal`](Self::seal) with a key from this keyring, and returns the decrypted
    /// keyring and its timestamp. Returns `None` if this keyring lacks the key that sealed `text`, or if
    /// `text` is invalid or belongs to another cluster.
    #[must_use]
    pub fn open(&self, cluster: &str, text: &str) -> Option<(Self, u64)> {
        let bytes = BASE64.decode(text).ok()?;
        let (header, sealed) = bytes.split_first_chunk::<12>()?;
        let (timestamp, fingerprint) = header.split_first_chunk::<8>()?;
        let timestamp = u64::from_be_bytes(*timestamp);
        let encryption_key = self.0.iter().find(|key| key.fingerprint().0 == fingerprint)?;
        let mut keys = sealed.to_vec();
        let decrypted = encryption_key
            .derive_cipher(&[KEYRING_HKDF_LABEL, cluster.as_bytes()])
            .open_in_place(keyring_nonce(timestamp), Aad::from(header), &mut keys)
            .ok()?;
        let (keys, trailing_bytes) = decrypted.as_chunks::<{ Key::LEN }>();
        if !trailing_bytes.is_empty() {
            return None;
        }
        let keyring = Self::new(keys.iter().copied().map(Key)).ok()?;
        Some((keyring, timestamp))
    }

    /// Returns all keys, with the primary key first.
    #[must_use]
    pub fn keys(&self) -> &[Key] {
        &self.0
    }

    /// Returns whether `key` is one of the keys. The time that this takes reveals nothing about their bytes.
    #[must_use]
    pub fn contains(&self, key: &Key) -> bool {
        self.0.iter().any(|own_key| verify_slices_are_equal(&own_key.0, &key.0).is_ok())
    }

    /// Returns the fingerprints of all keys, with the primary key's first.
    #[must_use]
    pub fn fingerprints(&self) -> Vec<Fingerprint> {
        self.0.iter().map(Key::fingerprint).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_expected_encoding() {
        let fingerprint_error = "not-hex!".parse::<Fingerprint>().unwrap_err().to_string();
        assert!(
            fingerprint_error.contains("a fingerprint must be eight hexadecimal digits"),
            "{fingerprint_error}"
        );
        assert_eq!(
            Keyring::parse("!").unwrap_err().to_string(),
            "line 1 is not a valid encryption key: the text is not base64"
        );
    }

    #[test]
    fn parses_key_files_with_a_bom_crlf_comments_and_duplicates() {
        let first_key = Key::new([1; 32]);
        let second_key = Key::new([0xff; 32]);
        let text = format!(
            "\u{feff}# the keys\r\n\r\n  {}  \r\n{}\r\n",
            first_key.to_base64(),
            second_key.to_base64()
        );
        let keyring = Keyring::parse(&text).expect("two keys");
        assert_eq!(keyring.keys(), [first_key.clone(), second_key.clone()]);
        let url_safe =
            second_key.to_base64().replace('/', "_").replace('+', "-").trim_end_matches('=').to_owned();
        assert_eq!(Key::from_base64(&url_safe), Ok(second_key));
        assert_eq!(
            Keyring::parse(&format!("{0}\n{0}", first_key.to_base64())).map(|keyring| keyring.keys().len()),
            Ok(1)
        );
    }

    #[test]
    fn parse_errors_reveal_only_the_line_number() {
        for (text, error) in [
            ("", "no encryption key was found"),
            ("# none\n", "no encryption key was found"),
            ("\nsecret!\n", "line 2 is not a valid encryption key: the text is not base64"),
            (
                "c2hvcnQ=\n",
                "line 1 is not a valid encryption key: the text decodes to 5 bytes, but an encryption key \
                 must be 32 bytes",
            ),
        ] {
            assert_eq!(Keyring::parse(text).expect_err(text).to_string(), error);
        }
        let too_many_keys: String = (0..17).map(|byte| Key::new([byte; 32]).to_base64() + "\n").collect();
        assert_eq!(Keyring::parse(&too_many_keys), Err(KeyringError::TooMany(17)));
    }

    #[test]
    fn keyring_round_trips_through_sealing_and_the_key_file() {
        let [first_key, second_key, third_key] = [1, 2, 3].map(|byte| Key::new([byte; 32]));
        let old_keyring = Keyring::new([first_key.clone()]).expect("a key");
        let new_keyring =
            old_keyring.merged_with(&Keyring::new([second_key.clone()]).expect("a key")).expect("two keys");
        let sealed = new_keyring.seal(&first_key, "test", 77);
        assert_eq!(old_keyring.open("test", &sealed), Some((new_keyring.clone(), 77)));
        assert_eq!(old_keyring.open("other", &sealed), None);
        assert_eq!(Keyring::new([third_key]).expect("a key").open("test", &sealed), None);
        assert!(["", "AAAA", &sealed[..40]].iter().all(|text| old_keyring.open("test", text).is_none()));
        let rotated = new_keyring.with_primary(second_key.fingerprint()).expect("it is there");
        assert_eq!(rotated.keys(), [second_key.clone(), first_key.clone()]);
        assert_eq!(
            (
                old_keyring.with_primary(second_key.fingerprint()),
                old_keyring.without(first_key.fingerprint())
            ),
            (None, None)
        );
        assert_eq!(rotated.without(first_key.fingerprint()), Keyring::new([second_key]).ok());
        let file = rotated.to_key_file(78);
        assert_eq!((Keyring::parse(&file), Keyring::parse_file_timestamp(&file)), (Ok(rotated), Some(78)));
        assert_eq!(Keyring::parse_file_timestamp(&first_key.to_base64()), None);
    }

    /// Fingerprints are sent between nodes, so every release must compute the same ones.
    #[test]
    fn fingerprint_is_stable_and_debug_output_hides_the_key() {
        let key = Key::new([7; 32]);
        assert_eq!(format!("{key:?}"), format!("Key({})", key.fingerprint()));
        assert_eq!(key.fingerprint().to_string(), "1f007390");
        assert_ne!(key.fingerprint(), Key::new([8; 32]).fingerprint());
    }
}
