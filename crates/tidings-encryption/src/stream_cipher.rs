//! Encrypts a TCP stream as a sequence of length-prefixed records.
//!
//! Each side first sends a hello, which holds the fingerprint of its encryption key and some random bytes.
//! The stream's ciphers are derived from the random bytes of both sides, so records cannot be replayed on
//! another stream. The record number is the nonce, so records cannot be reordered.

use aws_lc_rs::aead::{Aad, LessSafeKey, Nonce};

use crate::keyring::{Fingerprint, Key, Keyring};
use crate::{DecryptError, MAGIC};

/// The kind byte that follows [`MAGIC`] at the start of an encrypted stream.
const KIND_STREAM: u8 = 4;
/// The length of the hello that each side sends first: the magic and kind bytes, the key fingerprint and 16
/// random bytes.
const HELLO_LEN: usize = 2 + 4 + 16;
/// The maximum content of one record, in bytes. This limits how much an unauthenticated peer can make a node
/// buffer.
const MAX_RECORD_BYTES: usize = 64 << 10;
const TAG_LEN: usize = 16;
/// The size in bytes of the big-endian length that precedes each record.
const LENGTH_PREFIX_LEN: usize = 3;

/// Encrypts and decrypts one TCP stream. Each side first sends its [`hello`](Self::hello), and can encrypt
/// once it has received the peer's.
#[derive(Debug)]
pub struct StreamCipher {
    cluster_name: String,
    keys: Keyring,
    is_initiator: bool,
    hello_random: [u8; 16],
    /// The ciphers for sending and for receiving, in that order. `None` until the peer's hello has arrived.
    send_and_receive_ciphers: Option<(LessSafeKey, LessSafeKey)>,
    records_sent: u64,
    records_received: u64,
    /// The received bytes that do not form a complete record yet.
    receive_buffer: Vec<u8>,
}

impl StreamCipher {
    /// Creates the cipher for one stream in the cluster named `cluster`. `is_initiator` is true if this node
    /// opened the connection. `hello_random` must be freshly random for each stream.
    #[must_use]
    pub fn new(cluster: &str, keys: &Keyring, is_initiator: bool, hello_random: [u8; 16]) -> Self {
        let cluster = cluster.to_owned();
        let keys = keys.clone();
        Self {
            cluster_name: cluster,
            keys,
            is_initiator,
            hello_random,
            send_and_receive_ciphers: None,
            records_sent: 0,
            records_received: 0,
            receive_buffer: Vec::new(),
        }
    }

    /// Returns this side's handshake message (the hello), with its key fingerprint and random bytes. It must
    /// be the first data sent on the stream.
    #[must_use]
    pub fn hello(&self) -> Vec<u8> {
        let fingerprint = self.keys.keys()[0].fingerprint();
        [&[MAGIC, KIND_STREAM][..], &fingerprint.0, &self.hello_random].concat()
    }

    /// Returns whether the peer's handshake message ([`hello`](Self::hello)) has arrived, so that
    /// [`seal`](Self::seal) can be called.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.send_and_receive_ciphers.is_some()
    }

    /// Encrypts `content` into one or more records, and returns the bytes to send.
    ///
    /// # Panics
    /// Panics if the peer's hello has not arrived yet. See [`is_ready`](Self::is_ready).
    #[must_use]
    pub fn seal(&mut self, content: &[u8]) -> Vec<u8> {
        let (send_cipher, _) = self.send_and_receive_ciphers.as_ref().expect("the other side has said hello");
        let mut records = Vec::with_capacity(
            content.len() + (content.len() / MAX_RECORD_BYTES + 1) * (LENGTH_PREFIX_LEN + TAG_LEN),
        );
        for chunk in content.chunks(MAX_RECORD_BYTES) {
            let [_, length_prefix @ ..] =
                u32::try_from(chunk.len()).expect("a record is short").to_be_bytes();
            records.extend(length_prefix);
            let record_start = records.len();
            records.extend(chunk);
            let tag = send_cipher.seal_in_place_separate_tag(
                record_nonce(self.records_sent),
                Aad::from(length_prefix),
                &mut records[record_start..],
            );
            records.extend(tag.expect("a record is short").as_ref());
            self.records_sent += 1;
        }
        records
    }

    /// Processes bytes received from the peer, and returns the decrypted content of all records that are now
    /// complete. An incomplete record is buffered for the next call.
    ///
    /// # Errors
    /// Returns an error if the bytes are malformed, or were not encrypted for this stream with a key in the
    /// keyring. The stream cannot be used after an error.
    pub fn receive(&mut self, bytes: &[u8]) -> Result<Vec<u8>, DecryptError> {
        self.receive_buffer.extend(bytes);
        let mut content = Vec::new();
        let mut consumed = 0;
        if self.send_and_receive_ciphers.is_none() {
            if self.receive_buffer.first().is_some_and(|first_byte| *first_byte != MAGIC) {
                return Err(DecryptError::Plain);
            }
            let Some(hello) = self.receive_buffer.first_chunk::<HELLO_LEN>().copied() else {
                return Ok(content);
            };
            self.on_hello(&hello)?;
            consumed = HELLO_LEN;
        }
        let (_, receive_cipher) = self.send_and_receive_ciphers.as_ref().expect("the hello came in");
        while let Some((&length_prefix, rest)) =
            self.receive_buffer[consumed..].split_first_chunk::<LENGTH_PREFIX_LEN>()
        {
            let record_len =
                length_prefix.iter().fold(0, |record_len, byte| record_len << 8 | usize::from(*byte));
            if record_len > MAX_RECORD_BYTES {
                return Err(DecryptError::Malformed);
            }
            let Some(sealed) = rest.get(..record_len + TAG_LEN) else { break };
            let record_start = content.len();
            content.extend(sealed);
            let decrypted = receive_cipher.open_in_place(
                record_nonce(self.records_received),
                Aad::from(length_prefix),
                &mut content[record_start..],
            );
            decrypted.map_err(|_| DecryptError::Unauthentic)?;
            content.truncate(record_start + record_len);
            self.records_received += 1;
            consumed = consumed + LENGTH_PREFIX_LEN + record_len + TAG_LEN;
        }
        self.receive_buffer.drain(..consumed);
        Ok(content)
    }

    fn on_hello(&mut self, hello: &[u8; HELLO_LEN]) -> Result<(), DecryptError> {
        let [MAGIC, KIND_STREAM, a, b, c, d, peer_random @ ..] = hello else {
            return Err(DecryptError::Malformed);
        };
        let fingerprint = Fingerprint([*a, *b, *c, *d]);
        let peer_key = self
            .keys
            .keys()
            .iter()
            .find(|key| key.fingerprint() == fingerprint)
            .ok_or(DecryptError::Key(fingerprint))?;
        let (initiator_random, responder_random) = if self.is_initiator {
            (&self.hello_random, peer_random)
        } else {
            (peer_random, &self.hello_random)
        };
        // Each direction of each stream gets its own cipher, so that a record is valid nowhere else.
        let derive_cipher = |key: &Key, is_from_initiator: bool| {
            key.derive_cipher(&[
                b"tidings stream ",
                &[u8::from(is_from_initiator)],
                initiator_random,
                responder_random,
                self.cluster_name.as_bytes(),
            ])
        };
        self.send_and_receive_ciphers = Some((
            derive_cipher(&self.keys.keys()[0], self.is_initiator),
            derive_cipher(peer_key, !self.is_initiator),
        ));
        Ok(())
    }
}

/// Returns the nonce for the record with `record_number`. The nonce is unique, because each cipher uses each
/// record number once.
fn record_nonce(record_number: u64) -> Nonce {
    let mut nonce = [0; 12];
    nonce[4..].copy_from_slice(&record_number.to_be_bytes());
    Nonce::assume_unique_for_key(nonce)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn new_cipher(is_initiator: bool, random: u8, keys: &[u8]) -> StreamCipher {
        let keys = Keyring::new(keys.iter().map(|&byte| Key::new([byte; 32]))).expect("keys");
        StreamCipher::new("test", &keys, is_initiator, [random; 16])
    }

    #[test]
    fn stream_decrypts_with_any_chunk_size() {
        let contents = [b"one".to_vec(), vec![7; 150_000], b"three".to_vec()];
        for chunk_len in [1, 5, 4_096, 100_000, 1 << 20] {
            // The two sides have different primary keys, as happens during key rotation.
            let mut initiator = new_cipher(true, 1, &[7, 8]);
            let mut responder = new_cipher(false, 2, &[8, 7]);
            assert_eq!(initiator.receive(&responder.hello()), Ok(vec![]));
            let mut sent = initiator.hello();
            for content in &contents {
                sent.extend(initiator.seal(content));
            }
            let received: Vec<u8> = sent
                .chunks(chunk_len)
                .flat_map(|chunk| responder.receive(chunk).expect("it is for this side"))
                .collect();
            assert!(received == contents.concat() && responder.receive_buffer.is_empty());
            let reply = responder.seal(b"back");
            assert_eq!(initiator.receive(&reply), Ok(b"back".to_vec()));
        }
    }

    #[test]
    fn rejects_reordered_reflected_and_cross_stream_records() {
        let mut initiator = new_cipher(true, 1, &[7]);
        let mut responder = new_cipher(false, 2, &[7]);
        let hello = initiator.hello();
        initiator.receive(&responder.hello()).expect("a hello");
        let first_record = initiator.seal(b"first");
        let second_record = initiator.seal(b"second");
        responder.receive(&hello).expect("a hello");
        assert_eq!(responder.receive(&second_record), Err(DecryptError::Unauthentic), "out of order");
        let mut other_stream = new_cipher(false, 3, &[7]);
        other_stream.receive(&hello).expect("a hello");
        assert_eq!(other_stream.receive(&first_record), Err(DecryptError::Unauthentic), "on another stream");
        assert_eq!(initiator.receive(&first_record), Err(DecryptError::Unauthentic), "sent back");
    }

    #[test]
    fn rejects_plaintext_unknown_keys_and_oversized_records() {
        let mut responder = new_cipher(false, 1, &[7]);
        assert_eq!(responder.receive(&[0, 0, 0, 9]), Err(DecryptError::Plain));
        let mut responder = new_cipher(false, 1, &[7]);
        let unknown_fingerprint = Key::new([8; 32]).fingerprint();
        assert_eq!(
            responder.receive(&new_cipher(true, 2, &[8]).hello()),
            Err(DecryptError::Key(unknown_fingerprint))
        );
        let mut responder = new_cipher(false, 1, &[7]);
        responder.receive(&new_cipher(true, 2, &[7]).hello()).expect("a hello that anybody can send again");
        assert_eq!(responder.receive(&[0xff; 3]), Err(DecryptError::Malformed), "no record is that long");
    }
}
