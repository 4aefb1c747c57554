//! The golden bytes of transfer sections, and the sections that the decoder must reject.

use expect_test::expect_file;

use super::*;
use crate::internal::{
    Body, DigestEntry, Fetch, FetchPieces, HeartbeatState, Introduction, MessageParts, Replica, Sender,
};
use crate::wire::size;
use crate::{Entry, Generation, Heartbeat, Message, MessageCodec, Moment, NodeName, Value};

const GENERATION: Generation = Generation(1_799_999_000_000);
const FETCH: FetchId = FetchId(1);

/// Returns the two chunks of a reset whose keys each have `value`.
fn chunks(value: &str) -> [DeltaChunk; 2] {
    let name = NodeName::new("eve").unwrap();
    let owner = name.id();
    let address = ([10, 0, 0, 9], 8_434).into();
    let introduction =
        Introduction { name, address, heartbeat: Heartbeat(100), age: Duration::ZERO, is_unreachable: true };
    let entries =
        ["a", "b"].map(|key| (Key::new(key).unwrap(), Entry::new(Some(Value::from(value)), Version(2))));
    let replica = Replica::restored(GENERATION, Version(3), Version(2), entries);
    let mut request = ChunkRequest::default();
    std::array::from_fn(|_| {
        let chunk = replica.build_chunk(owner, &introduction, None, &request, Moment::default(), 0).unwrap();
        request.cursors.extend(chunk.end());
        chunk
    })
}

fn message(body: Body) -> Message {
    let heartbeat = HeartbeatState { generation: GENERATION, heartbeat: Heartbeat(1_000) };
    let sender = Sender { id: NodeName::new("carl").unwrap().id(), heartbeat, max: Version(9) };
    Message::new(sender, 0, body)
}

fn response(section: TransferSection) -> Message {
    message(Body::Transfer(section))
}

fn chunk_frame(chunk: DeltaChunk) -> Message {
    response(TransferSection::Chunk(Box::new(chunk)))
}

/// Returns a FETCH and a FETCH_PIECES, each with `cursor_count` cursors.
fn requests(cursor_count: usize) -> [Message; 2] {
    let digest_entry = DigestEntry::unknown(NodeName::new("me").unwrap().id());
    let cursor = ChunkCursor { owner: digest_entry.id, ..chunks("v")[0].end().unwrap() };
    let chunks = ChunkRequest { wants_whole_deltas: true, cursors: vec![cursor; cursor_count] };
    let transfer = TransferRequest { fetch: FETCH, chunks };
    let fetch = Fetch {
        digest_entries: vec![digest_entry],
        window: None,
        accepts_compression: false,
        transfer: transfer.clone(),
    };
    [Body::Fetch(fetch), Body::FetchPieces(FetchPieces { digest_entry, offset: 0, count: 2, transfer })]
        .map(message)
}

/// Returns the offset of the transfer section in an encoded message.
fn section_offset(bytes: &[u8]) -> usize {
    let mut sections = Reader::new(&bytes[size::FRAME_HEADER_LEN..]);
    while sections.read_u8().unwrap() != TAG_TRANSFER {
        sections.read_length_prefixed().unwrap();
    }
    bytes.len() - sections.len() - 1
}

#[test]
fn sections_encode_to_and_decode_from_the_golden_bytes() {
    let codec = MessageCodec::new("golden");
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(" ");
    let [first_chunk, last_chunk] = chunks("v").map(chunk_frame);
    let [_, mut after_collection] = chunks("v");
    after_collection.partial_delta.gc = Version(3);
    after_collection.after = Some((Version(2), Key::new("a").unwrap()));
    after_collection.unchanged_keys.insert(Key::new("a").unwrap());
    let [fetch, fetch_pieces] = requests(1);
    let progress = Progress { fetch: FETCH, bytes: 70_000, is_complete: false };
    for (name, message) in [
        ("fetch", fetch),
        ("fetch_pieces", fetch_pieces),
        ("first_chunk", first_chunk),
        ("last_chunk", last_chunk),
        ("chunk_after_collection", chunk_frame(after_collection)),
        ("progress", response(TransferSection::Progress(progress))),
        ("wait", response(TransferSection::Wait { fetch: FETCH, delay: Duration::from_secs(2) })),
        ("congested", response(TransferSection::Congested)),
    ] {
        let bytes = codec.encode(&message);
        let (start, section) = bytes.split_at(section_offset(&bytes));
        let dump = format!("# transfer_{name}\n{} # the message\n{} # transfer\n", hex(start), hex(section));
        expect_file![format!("../../../tests/golden/transfer_{name}.hex")].assert_eq(&dump);
        assert_eq!(codec.decode(&bytes, 0), Ok(message));
    }
}

#[test]
fn chunks_are_compressed() {
    let codec = MessageCodec::new("golden");
    let [chunk, _] = chunks(&"v".repeat(5_000));
    let message = Message { is_compressed: true, ..chunk_frame(chunk) };
    let bytes = codec.encode(&message);
    assert!(bytes.len() < 500, "{}", bytes.len());
    assert_eq!(codec.decode(&bytes, 6_000), Ok(message));
}

#[test]
fn sections_out_of_bounds_are_malformed() {
    let codec = MessageCodec::new("golden");
    let [first, last] = chunks("v");
    let after = |version, key| Some((Version(version), Key::new(key).unwrap()));
    let too_many_keys = (0..20_000).map(|index| Key::new(&format!("{index:08}")).unwrap()).collect();
    let chunks = [
        DeltaChunk { last_key: first.last_key.clone(), ..last.clone() },
        DeltaChunk { after: after(1, "a"), unchanged_keys: too_many_keys, ..last.clone() },
        DeltaChunk { after: after(4, "a"), ..last },
        DeltaChunk { after: after(3, "b"), ..first },
    ];
    for message in chunks.map(chunk_frame).into_iter().chain(requests(MAX_CURSORS + 1)) {
        let decoded = codec.decode(&codec.encode(&message), 0);
        assert!(matches!(decoded, Err(WireError::Malformed(_))), "{decoded:?}");
    }
}
