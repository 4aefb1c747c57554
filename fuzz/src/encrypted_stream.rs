//! Fuzzes the decryption of encrypted streams.

use tidings_encryption::{DecryptError, Key, Keyring, StreamCipher};

use crate::node_harness::CLUSTER_NAME;

/// The plaintext of each record in the valid stream that seeds the fuzzer. The side that opens the stream
/// sends these records.
const RECORD_PLAINTEXTS: [&[u8]; 4] = [b"one", b"", &[2; 300], b"three"];
/// A length in bytes that exceeds the longest valid record.
const OVERSIZED_RECORD_LEN: usize = 80 << 10;

/// Treats `bytes` as the input of an encrypted stream, and returns whether the handshake succeeds.
///
/// # Panics
/// Panics if the result depends on how the input is chunked, or if the receiver buffers without limit. Panics
/// if the decrypted data is not a prefix of what the genuine sender encrypted. Also panics if `bytes`, used
/// as plaintext, do not survive encryption and decryption.
pub fn fuzz_sealed_stream(bytes: &[u8]) -> bool {
    let plaintext = RECORD_PLAINTEXTS.concat();
    let chunk_len = 1 + crc32fast::hash(bytes) as usize % 97;
    let mut unchunked_receiver = stream_cipher(false);
    let mut chunked_receiver = stream_cipher(false);
    let unchunked = decrypt_in_chunks(&mut unchunked_receiver, bytes, bytes.len());
    let chunked = decrypt_in_chunks(&mut chunked_receiver, bytes, chunk_len);
    assert_eq!(unchunked.1, chunked.1, "chunks of {chunk_len} bytes give a different error");
    assert!(plaintext.starts_with(&chunked.0), "the opener never sent this plaintext: {:?}", chunked.0);
    if unchunked.1.is_none() {
        assert_eq!(unchunked.0, chunked.0, "chunks of {chunk_len} bytes give different output");
        assert!(
            decrypt_in_chunks(&mut unchunked_receiver, &[0; OVERSIZED_RECORD_LEN], OVERSIZED_RECORD_LEN / 8)
                .1
                .is_some(),
            "the receiver buffers without limit"
        );
    }

    let mut opener = stream_cipher(true);
    let mut acceptor = stream_cipher(false);
    opener.receive(&acceptor.hello()).expect("the hello is valid");
    let ciphertext = [opener.hello(), opener.seal(bytes)].concat();
    assert_eq!(decrypt_in_chunks(&mut acceptor, &ciphertext, chunk_len), (bytes.to_vec(), None));
    chunked_receiver.is_ready()
}

/// Returns the bytes sent by the side that opens the stream: its handshake message, followed by the encrypted
/// [`RECORD_PLAINTEXTS`].
pub(crate) fn valid_encrypted_stream() -> Vec<u8> {
    let mut opener = stream_cipher(true);
    opener.receive(&stream_cipher(false).hello()).expect("the hello is valid");
    let records: Vec<_> = RECORD_PLAINTEXTS.iter().flat_map(|record| opener.seal(record)).collect();
    [opener.hello(), records].concat()
}

fn stream_cipher(is_opener: bool) -> StreamCipher {
    let keyring = Keyring::new([Key::new([7; 32])]).expect("the key is valid");
    StreamCipher::new(CLUSTER_NAME, &keyring, is_opener, [is_opener.into(); 16])
}

/// Feeds `bytes` to `cipher` in chunks of `chunk_len`. Returns the plaintext, and the error that stopped
/// decryption, if any.
fn decrypt_in_chunks(
    cipher: &mut StreamCipher,
    bytes: &[u8],
    chunk_len: usize,
) -> (Vec<u8>, Option<DecryptError>) {
    let mut plaintext = Vec::new();
    for chunk in bytes.chunks(chunk_len.max(1)) {
        match cipher.receive(chunk) {
            Ok(decrypted) => plaintext.extend(decrypted),
            Err(error) => return (plaintext, Some(error)),
        }
    }
    (plaintext, None)
}
