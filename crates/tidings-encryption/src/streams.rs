//! Streams: seals what one side sends in numbered records.

use aws_lc_rs::aead::{Aad, LessSafeKey, Nonce};

use crate::keys::{Fingerprint, Key, Keyring};
use crate::{DecryptError, MAGIC};

/// The second byte of a stream.
const KIND_STREAM: u8 = 4;
/// What each side sends first: the two first bytes, the fingerprint of its key, and random bytes.
const HELLO_LEN: usize = 2 + 4 + 16;
/// The most bytes of content in a record. So nobody without a key makes a node hold more.
const MAX_RECORD_BYTES: usize = 64 << 10;
const TAG_LEN: usize = 16;
/// The bytes of a record's length.
const LENGTH_PREFIX_LEN: usize = 3;

/// The cipher of one stream. Each side sends a hello first. After the other one's hello came in, it can seal.
#[derive(Debug)]
pub struct StreamCipher {
    cluster_name: String,
    keys: Keyring,
    is_initiator: bool,
    hello_random: [u8; 16],
    /// The ciphers of this side and of the other one, once both are known.
    ciphers: Option<(LessSafeKey, LessSafeKey)>,
    records_sent: u64,
    records_received: u64,
    /// What came in and is no whole record yet.
    receive_buffer: Vec<u8>,
}

impl StreamCipher {
    /// For a stream in the cluster named `cluster`. `random` has to be random. `is_opener` says whether this node opened
    /// the stream.
    #[must_use]
    pub fn new(cluster: &str, keys: &Keyring, is_opener: bool, random: [u8; 16]) -> Self {
        let cluster = cluster.to_owned();
        let keys = keys.clone();
        Self {
            cluster_name: cluster,
            keys,
            is_initiator: is_opener,
            hello_random: random,
            ciphers: None,
            records_sent: 0,
            records_received: 0,
            receive_buffer: Vec::new(),
        }
    }

    /// The first bytes to send.
    #[must_use]
    pub fn hello(&self) -> Vec<u8> {
        let print = self.keys.keys()[0].fingerprint();
        [&[MAGIC, KIND_STREAM][..], &print.0, &self.hello_random].concat()
    }

    /// Whether the other side's hello came in, so that [`seal`](Self::seal) can be called.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.ciphers.is_some()
    }

    /// `content` as records.
    ///
    /// # Panics
    /// If the other side's hello has not come in: see [`is_ready`](Self::is_ready).
    #[must_use]
    pub fn seal(&mut self, content: &[u8]) -> Vec<u8> {
        let (own, _) = self.ciphers.as_ref().expect("the other side has said hello");
        let mut all = Vec::with_capacity(
            content.len() + (content.len() / MAX_RECORD_BYTES + 1) * (LENGTH_PREFIX_LEN + TAG_LEN),
        );
        for part in content.chunks(MAX_RECORD_BYTES) {
            let [_, len @ ..] = u32::try_from(part.len()).expect("a record is short").to_be_bytes();
            all.extend(len);
            let from = all.len();
            all.extend(part);
            let tag = own.seal_in_place_separate_tag(
                record_nonce(self.records_sent),
                Aad::from(len),
                &mut all[from..],
            );
            all.extend(tag.expect("a record is short").as_ref());
            self.records_sent += 1;
        }
        all
    }

    /// Takes bytes that came in. Returns the content that is whole by now.
    ///
    /// # Errors
    /// Nobody with a key of this node sealed them for this stream. Nothing sensible can follow.
    pub fn receive(&mut self, bytes: &[u8]) -> Result<Vec<u8>, DecryptError> {
        self.receive_buffer.extend(bytes);
        let mut content = Vec::new();
        let mut from = 0;
        if self.ciphers.is_none() {
            if self.receive_buffer.first().is_some_and(|first| *first != MAGIC) {
                return Err(DecryptError::Plain);
            }
            let Some(hello) = self.receive_buffer.first_chunk::<HELLO_LEN>().copied() else {
                return Ok(content);
            };
            self.on_hello(&hello)?;
            from = HELLO_LEN;
        }
        let (_, other) = self.ciphers.as_ref().expect("the hello came in");
        while let Some((&len, rest)) = self.receive_buffer[from..].split_first_chunk::<LENGTH_PREFIX_LEN>() {
            let size = len.iter().fold(0, |size, byte| size << 8 | usize::from(*byte));
            if size > MAX_RECORD_BYTES {
                return Err(DecryptError::Malformed);
            }
            let Some(sealed) = rest.get(..size + TAG_LEN) else { break };
            let start = content.len();
            content.extend(sealed);
            let opened = other.open_in_place(
                record_nonce(self.records_received),
                Aad::from(len),
                &mut content[start..],
            );
            opened.map_err(|_| DecryptError::Unauthentic)?;
            content.truncate(start + size);
            self.records_received += 1;
            from = from + LENGTH_PREFIX_LEN + size + TAG_LEN;
        }
        self.receive_buffer.drain(..from);
        Ok(content)
    }

    fn on_hello(&mut self, hello: &[u8; HELLO_LEN]) -> Result<(), DecryptError> {
        let [MAGIC, KIND_STREAM, a, b, c, d, random @ ..] = hello else {
            return Err(DecryptError::Malformed);
        };
        let print = Fingerprint([*a, *b, *c, *d]);
        let theirs =
            self.keys.keys().iter().find(|key| key.fingerprint() == print).ok_or(DecryptError::Key(print))?;
        let (opener, accepter) =
            if self.is_initiator { (&self.hello_random, random) } else { (random, &self.hello_random) };
        // Each direction of each stream has a cipher of its own, so a record fits no other place.
        let cipher = |key: &Key, of_opener: bool| {
            key.derive_cipher(&[
                b"tidings stream ",
                &[u8::from(of_opener)],
                opener,
                accepter,
                self.cluster_name.as_bytes(),
            ])
        };
        self.ciphers =
            Some((cipher(&self.keys.keys()[0], self.is_initiator), cipher(theirs, !self.is_initiator)));
        Ok(())
    }
}

/// The nonce of a record. No cipher seals two records of one number.
fn record_nonce(number: u64) -> Nonce {
    let mut nonce = [0; 12];
    nonce[4..].copy_from_slice(&number.to_be_bytes());
    Nonce::assume_unique_for_key(nonce)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn side(is_opener: bool, random: u8, keys: &[u8]) -> StreamCipher {
        let keys = Keyring::new(keys.iter().map(|&byte| Key::new([byte; 32]))).expect("keys");
        StreamCipher::new("test", &keys, is_opener, [random; 16])
    }

    #[test]
    fn contents_come_out_whole_however_the_bytes_are_cut() {
        let contents = [b"one".to_vec(), vec![7; 150_000], b"three".to_vec()];
        for cut in [1, 5, 4_096, 100_000, 1 << 20] {
            // The sides seal with different keys, as they do while keys are changed.
            let mut one = side(true, 1, &[7, 8]);
            let mut other = side(false, 2, &[8, 7]);
            assert_eq!(one.receive(&other.hello()), Ok(vec![]));
            let mut sent = one.hello();
            contents.iter().for_each(|content| sent.extend(one.seal(content)));
            let taken: Vec<u8> =
                sent.chunks(cut).flat_map(|part| other.receive(part).expect("it is for this side")).collect();
            assert!(taken == contents.concat() && other.receive_buffer.is_empty());
            let back = other.seal(b"back");
            assert_eq!(one.receive(&back), Ok(b"back".to_vec()));
        }
    }

    #[test]
    fn records_fit_no_other_place() {
        let mut one = side(true, 1, &[7]);
        let mut other = side(false, 2, &[7]);
        let hello = one.hello();
        one.receive(&other.hello()).expect("a hello");
        let first = one.seal(b"first");
        let second = one.seal(b"second");
        other.receive(&hello).expect("a hello");
        assert_eq!(other.receive(&second), Err(DecryptError::Unauthentic), "out of order");
        let mut later = side(false, 3, &[7]);
        later.receive(&hello).expect("a hello");
        assert_eq!(later.receive(&first), Err(DecryptError::Unauthentic), "on another stream");
        assert_eq!(one.receive(&first), Err(DecryptError::Unauthentic), "sent back");
    }

    #[test]
    fn whoever_has_no_key_gets_no_further_than_the_hello() {
        let mut here = side(false, 1, &[7]);
        assert_eq!(here.receive(&[0, 0, 0, 9]), Err(DecryptError::Plain));
        let mut here = side(false, 1, &[7]);
        let other = Key::new([8; 32]).fingerprint();
        assert_eq!(here.receive(&side(true, 2, &[8]).hello()), Err(DecryptError::Key(other)));
        let mut here = side(false, 1, &[7]);
        here.receive(&side(true, 2, &[7]).hello()).expect("a hello that anybody can send again");
        assert_eq!(here.receive(&[0xff; 3]), Err(DecryptError::Malformed), "no record is that long");
    }
}
