use super::*;
use crate::types::node_name::NodeName;
use crate::types::time::WallClock;

fn samples() -> Vec<(StoreBody, Vec<u8>)> {
    let writer = NodeName::new("ann").unwrap();
    let record = SharedRecord::new("color", Some(b"red"), 7, &writer, None, WallClock(258)).into();
    let record_bytes = b"\x05color\x20\0\0\0\0\0\0\x01\x02\0\0\0\0\0\0\0\x01\x02\0\0\0\0\0\0\0\x07\x03annred";
    let compact = SharedEntry::Compact(CompactTombstone::new(NameHash(*b"twelve bytes"), 9));
    let buckets = vec![(Bucket::ROOT, 1), (Bucket::new(3, 0xabc).unwrap(), 2)];
    let bucket_bytes = b"\x02\x00\0\0\0\0\0\0\0\x01\x03\x0a\xbc\0\0\0\0\0\0\0\x02";
    let writes = WriteRange { after: 1, last: 300 };
    let request = PageRequest {
        pull: 1,
        step: 2,
        cookie: 3,
        accepts_compression: true,
        page_len: 4,
        offset: 5,
        burst_len: 6,
        piece_len: 7,
        buckets: buckets.clone(),
    };
    let page = Page {
        store_digest: 1,
        is_whole: true,
        unconfirmed: None,
        answered: 2,
        children: buckets,
        entries: vec![compact],
    };
    let piece = StorePiece { token: 1, checksum: 2, total_len: 4, offset: 3, bytes: b"x".to_vec() };
    let digest = StoreBody::Digest { digest: 1, wants_response: true, unconfirmed: Some(2) };
    vec![
        (digest, b"\x01\0\0\0\0\0\0\0\x01\x01\x02".to_vec()),
        (
            StoreBody::Push { writes, entries: vec![record] },
            [&b"\x02\x01\xac\x02"[..], record_bytes].concat(),
        ),
        (StoreBody::Receipt(writes), b"\x03\x01\xac\x02".to_vec()),
        (
            StoreBody::Request(request),
            [&b"\x04\0\0\0\0\0\0\0\x01\x02\0\0\0\0\0\0\0\x03\x01\x04\x05\x06\x07"[..], bucket_bytes].concat(),
        ),
        (
            StoreBody::Page(page),
            [&b"\x05\0\0\0\0\0\0\0\x01\x01\x00\x02"[..], bucket_bytes, b"\0twelve bytes\0\0\0\0\0\0\0\x09"]
                .concat(),
        ),
        (StoreBody::Piece(piece), b"\x06\0\0\0\0\0\0\0\x01\0\0\0\x02\x04\x03x".to_vec()),
        (StoreBody::Retry { pull: 1, cookie: 2 }, b"\x07\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02".to_vec()),
        (StoreBody::Busy { pull: 1 }, b"\x08\0\0\0\0\0\0\0\x01".to_vec()),
        (StoreBody::Claim, b"\x08\0\0\0\0\0\0\0\0".to_vec()),
    ]
}

#[test]
fn messages_match_golden_bytes() {
    for (body, golden) in samples() {
        assert_eq!(body.encode(), golden, "{body:?}");
        assert_eq!(StoreBody::decode(&golden), Ok(body));
    }
}

#[test]
fn damaged_message_is_refused_or_encodes_to_the_same_bytes() {
    for (_, golden) in samples() {
        for (index, byte) in (0..golden.len()).flat_map(|index| (0..=u8::MAX).map(move |byte| (index, byte)))
        {
            let mut changed = golden.clone();
            changed[index] = byte;
            for bytes in [&changed[..], &changed[..index]] {
                assert!(StoreBody::decode(bytes).ok().is_none_or(|body| body.encode() == bytes), "{bytes:?}");
            }
        }
    }
}
