//! Streams: seals what one side sends in numbered records.

use aws_lc_rs::aead::{Aad, LessSafeKey, Nonce};

use crate::keys::{Fingerprint, Key, Keyring};
use crate::{MAGIC, Refused};

/// The second byte of a stream.
const STREAM: u8 = 4;
/// What each side sends first: the two first bytes, the fingerprint of its key, and random bytes.
const HELLO: usize = 2 + 4 + 16;
/// The most bytes of content in a record. So nobody without a key makes a node hold more.
const RECORD: usize = 64 << 10;
const TAG: usize = 16;
/// The bytes of a record's length.
const LEN: usize = 3;

/// The cipher of one stream. Each side sends a hello first. After the other one's hello came in, it can seal.
#[derive(Debug)]
pub struct StreamCipher {
    cluster: String,
    keys: Keyring,
    is_opener: bool,
    random: [u8; 16],
    /// The ciphers of this side and of the other one, once both are known.
    ciphers: Option<(LessSafeKey, LessSafeKey)>,
    sent: u64,
    received: u64,
    /// What came in and is no whole record yet.
    bytes: Vec<u8>,
}

impl StreamCipher {
    /// For a stream in the cluster named `cluster`. `random` has to be random. `is_opener` says whether this node opened
    /// the stream.
    #[must_use]
    pub fn new(cluster: &str, keys: &Keyring, is_opener: bool, random: [u8; 16]) -> Self {
        let cluster = cluster.to_owned();
        let keys = keys.clone();
        Self { cluster, keys, is_opener, random, ciphers: None, sent: 0, received: 0, bytes: Vec::new() }
    }

    /// The first bytes to send.
    #[must_use]
    pub fn hello(&self) -> Vec<u8> {
        let print = self.keys.keys()[0].fingerprint();
        [&[MAGIC, STREAM][..], &print.0, &self.random].concat()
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
        let mut all = Vec::with_capacity(content.len() + (content.len() / RECORD + 1) * (LEN + TAG));
        for part in content.chunks(RECORD) {
            let [_, len @ ..] = u32::try_from(part.len()).expect("a record is short").to_be_bytes();
            all.extend(len);
            let from = all.len();
            all.extend(part);
            let tag = own.seal_in_place_separate_tag(nonce(self.sent), Aad::from(len), &mut all[from..]);
            all.extend(tag.expect("a record is short").as_ref());
            self.sent += 1;
        }
        all
    }

    /// Takes bytes that came in. Returns the content that is whole by now.
    ///
    /// # Errors
    /// Nobody with a key of this node sealed them for this stream. Nothing sensible can follow.
    pub fn take(&mut self, bytes: &[u8]) -> Result<Vec<u8>, Refused> {
        self.bytes.extend(bytes);
        let mut content = Vec::new();
        let mut from = 0;
        if self.ciphers.is_none() {
            if self.bytes.first().is_some_and(|first| *first != MAGIC) {
                return Err(Refused::Plain);
            }
            let Some(hello) = self.bytes.first_chunk::<HELLO>().copied() else { return Ok(content) };
            self.hear_hello(&hello)?;
            from = HELLO;
        }
        let (_, other) = self.ciphers.as_ref().expect("the hello came in");
        while let Some((&len, rest)) = self.bytes[from..].split_first_chunk::<LEN>() {
            let size = len.iter().fold(0, |size, byte| size << 8 | usize::from(*byte));
            if size > RECORD {
                return Err(Refused::Malformed);
            }
            let Some(sealed) = rest.get(..size + TAG) else { break };
            let start = content.len();
            content.extend(sealed);
            let opened = other.open_in_place(nonce(self.received), Aad::from(len), &mut content[start..]);
            opened.map_err(|_| Refused::Unauthentic)?;
            content.truncate(start + size);
            self.received += 1;
            from = from + LEN + size + TAG;
        }
        self.bytes.drain(..from);
        Ok(content)
    }

    fn hear_hello(&mut self, hello: &[u8; HELLO]) -> Result<(), Refused> {
        let [MAGIC, STREAM, a, b, c, d, random @ ..] = hello else { return Err(Refused::Malformed) };
        let print = Fingerprint([*a, *b, *c, *d]);
        let theirs =
            self.keys.keys().iter().find(|key| key.fingerprint() == print).ok_or(Refused::Key(print))?;
        let (opener, accepter) = if self.is_opener { (&self.random, random) } else { (random, &self.random) };
        // Each direction of each stream has a cipher of its own, so a record fits no other place.
        let cipher = |key: &Key, of_opener: bool| {
            key.cipher(&[
                b"tidings stream ",
                &[u8::from(of_opener)],
                opener,
                accepter,
                self.cluster.as_bytes(),
            ])
        };
        self.ciphers = Some((cipher(&self.keys.keys()[0], self.is_opener), cipher(theirs, !self.is_opener)));
        Ok(())
    }
}

/// The nonce of a record. No cipher seals two records of one number.
fn nonce(number: u64) -> Nonce {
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
            assert_eq!(one.take(&other.hello()), Ok(vec![]));
            let mut sent = one.hello();
            contents.iter().for_each(|content| sent.extend(one.seal(content)));
            let taken: Vec<u8> =
                sent.chunks(cut).flat_map(|part| other.take(part).expect("it is for this side")).collect();
            assert!(taken == contents.concat() && other.bytes.is_empty());
            let back = other.seal(b"back");
            assert_eq!(one.take(&back), Ok(b"back".to_vec()));
        }
    }

    #[test]
    fn records_fit_no_other_place() {
        let mut one = side(true, 1, &[7]);
        let mut other = side(false, 2, &[7]);
        let hello = one.hello();
        one.take(&other.hello()).expect("a hello");
        let first = one.seal(b"first");
        let second = one.seal(b"second");
        other.take(&hello).expect("a hello");
        assert_eq!(other.take(&second), Err(Refused::Unauthentic), "out of order");
        let mut later = side(false, 3, &[7]);
        later.take(&hello).expect("a hello");
        assert_eq!(later.take(&first), Err(Refused::Unauthentic), "on another stream");
        assert_eq!(one.take(&first), Err(Refused::Unauthentic), "sent back");
    }

    #[test]
    fn whoever_has_no_key_gets_no_further_than_the_hello() {
        let mut here = side(false, 1, &[7]);
        assert_eq!(here.take(&[0, 0, 0, 9]), Err(Refused::Plain));
        let mut here = side(false, 1, &[7]);
        let other = Key::new([8; 32]).fingerprint();
        assert_eq!(here.take(&side(true, 2, &[8]).hello()), Err(Refused::Key(other)));
        let mut here = side(false, 1, &[7]);
        here.take(&side(true, 2, &[7]).hello()).expect("a hello that anybody can send again");
        assert_eq!(here.take(&[0xff; 3]), Err(Refused::Malformed), "no record is that long");
    }
}
