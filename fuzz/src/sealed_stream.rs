//! Streams that are encrypted.

use tidings_encryption::{DecryptError, Key, Keyring, StreamCipher};

use crate::world::CLUSTER;

/// What the opener says in each record.
const RECORDS: [&[u8]; 4] = [b"one", b"", &[2; 300], b"three"];
/// More than the longest record.
const LONG: usize = 80 << 10;

/// `bytes` are what comes on a stream. However they are cut, nothing comes out but what the opener said, in its order, and
/// what is kept has an end. And as content, `bytes` come out as they went in.
pub fn sealed_stream(bytes: &[u8]) -> bool {
    let said = RECORDS.concat();
    let size = 1 + crc32fast::hash(bytes) as usize % 97;
    let mut whole = side(false);
    let mut cut = side(false);
    let at_once = take(&mut whole, bytes, bytes.len());
    let in_parts = take(&mut cut, bytes, size);
    assert_eq!(at_once.1, in_parts.1, "cut into parts of {size}, it ends otherwise");
    assert!(said.starts_with(&in_parts.0), "nobody said that: {:?}", in_parts.0);
    if at_once.1.is_none() {
        assert_eq!(at_once.0, in_parts.0, "cut into parts of {size}, it brings something else");
        assert!(take(&mut whole, &[0; LONG], LONG / 8).1.is_some(), "it waits without end");
    }

    let mut opener = side(true);
    let mut accepter = side(false);
    opener.receive(&accepter.hello()).expect("a hello");
    let sent = [opener.hello(), opener.seal(bytes)].concat();
    assert_eq!(take(&mut accepter, &sent, size), (bytes.to_vec(), None));
    cut.is_ready()
}

/// All that the opener says, as it sends it.
pub(crate) fn sent() -> Vec<u8> {
    let mut opener = side(true);
    opener.receive(&side(false).hello()).expect("a hello");
    let records: Vec<_> = RECORDS.iter().flat_map(|record| opener.seal(record)).collect();
    [opener.hello(), records].concat()
}

fn side(is_opener: bool) -> StreamCipher {
    let keys = Keyring::new([Key::new([7; 32])]).expect("a key");
    StreamCipher::new(CLUSTER, &keys, is_opener, [is_opener.into(); 16])
}

/// What comes out of `bytes` in parts of `size`, and why there is no more.
fn take(side: &mut StreamCipher, bytes: &[u8], size: usize) -> (Vec<u8>, Option<DecryptError>) {
    let mut content = Vec::new();
    for part in bytes.chunks(size.max(1)) {
        match side.receive(part) {
            Ok(more) => content.extend(more),
            Err(refused) => return (content, Some(refused)),
        }
    }
    (content, None)
}
