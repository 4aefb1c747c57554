//! Generates the fuzzer's seed corpus: the reference wire encodings ("golden messages") from `tidings-core`,
//! and a few valid inputs for each of the other targets.

use std::io;
use std::path::Path;

use tidings_core::internal::{Body, DeltaBatch, DigestEntry, Fetch, MessageParts, TransferRequest};
use tidings_core::{
    Entry, Generation, Key, MessageCodec, NodeName, SavedChanges, SavedState, Value, Version, WallClock,
    frame,
};

use crate::encrypted_datagram::opcode;
use crate::key_files::{local_keyring, peer_keyring, sealed_peer_keyring};
use crate::node_harness::{CLUSTER_NAME, ipv4_address, message_from_peer, new_member_delta};
use crate::{cassandra, counter_pages, encrypted_stream, format, shared_store};

/// Returns the initial inputs (seed corpus) for the fuzz target `target_name`, each with its file name.
///
/// # Errors
/// Fails if the files with the golden messages (reference encodings of the wire format) cannot be read or
/// parsed.
pub fn generate_seeds(target_name: &str) -> io::Result<Vec<(String, Vec<u8>)>> {
    match target_name {
        "datagram" => golden_messages(),
        "stream" => stream_seeds(),
        "sealed" => Ok(encrypted_datagram_seeds()),
        "sealed_stream" => Ok(vec![("records".to_owned(), encrypted_stream::valid_encrypted_stream())]),
        "keys" => Ok(keyring_seeds()),
        "cassandra" => Ok(cassandra::seed_corpus()),
        "counters" => Ok(counter_pages::seed_corpus()),
        "store" => Ok(shared_store::seed_corpus()),
        "state" => Ok(state_file_seeds()),
        // The other targets read formats that are not ours, so their seeds never change.
        _ => Ok(Vec::new()),
    }
}

/// Reads the name and the bytes of each golden message (a reference wire encoding in `tidings-core`).
fn golden_messages() -> io::Result<Vec<(String, Vec<u8>)>> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates/tidings-core/tests/golden");
    let mut messages = Vec::new();
    for entry in dir.read_dir()? {
        let path = entry?.path();
        let text = std::fs::read_to_string(&path)?;
        let hex_lines = text.lines().flat_map(|line| line.split('#').next());
        let bytes = hex_lines.flat_map(str::split_whitespace).map(|byte| u8::from_str_radix(byte, 16));
        let bytes = bytes.collect::<Result<_, _>>().map_err(io::Error::other)?;
        messages.push((path.file_stem().unwrap_or_default().to_string_lossy().into_owned(), bytes));
    }
    messages.sort();
    Ok(messages)
}

/// Returns the seed inputs for the stream target: a request for missing state and the response to it, each
/// plain, compressed and in chunks, and all reference ("golden") messages in a row.
fn stream_seeds() -> io::Result<Vec<(String, Vec<u8>)>> {
    let golden = golden_messages()?;
    let framed = |name: &str| {
        let message = golden.iter().find(|(golden_name, _)| golden_name == name);
        message.map_or_else(Vec::new, |(_, bytes)| frame(bytes))
    };
    let final_frame = frame(
        &MessageCodec::new(CLUSTER_NAME).encode(&message_from_peer(0, Body::Ack2(DeltaBatch::default()))),
    );
    let [compressed_ask, compressed_answer] = compressed_transfer();
    Ok(vec![
        ("ask_compressed".to_owned(), compressed_ask),
        ("answer_compressed".to_owned(), [compressed_answer, final_frame.clone()].concat()),
        ("ask_chunks".to_owned(), framed("transfer_fetch")),
        (
            "answer_chunks".to_owned(),
            ["transfer_first_chunk", "transfer_last_chunk", "transfer_wait"].map(framed).concat(),
        ),
        ("ask".to_owned(), framed("fetch")),
        ("answer".to_owned(), [framed("ack2"), framed("ack2"), final_frame].concat()),
        ("everything".to_owned(), golden.iter().flat_map(|(_, bytes)| frame(bytes)).collect()),
    ])
}

/// Returns the frames of a FETCH that accepts compression, and of a compressed response.
fn compressed_transfer() -> [Vec<u8>; 2] {
    let own_id = NodeName::new("me").expect("the name is valid").id();
    let fetch = Fetch {
        digest_entries: vec![DigestEntry::unknown(own_id)],
        window: None,
        accepts_compression: true,
        transfer: TransferRequest::default(),
    };
    let request = message_from_peer(0, Body::Fetch(fetch));

    let mut delta = new_member_delta(("eve", ipv4_address(9)));
    delta.entries[0].1.value = Some(Value::from("compressible ".repeat(40)));
    let batch = DeltaBatch { deltas: vec![delta], ..DeltaBatch::default() };
    let response = message_from_peer(0, Body::Ack2(batch)).compressed();
    [request, response].map(|message| frame(&MessageCodec::new(CLUSTER_NAME).encode(&message)))
}

/// Returns seed inputs in the formats of an agent's data files: an incremental change to a node's saved
/// state, a saved state with keys, an empty saved state, and a list of peer addresses.
fn state_file_seeds() -> Vec<(String, Vec<u8>)> {
    let name = NodeName::new("me").expect("the name is valid");
    let entry = |key, value: Option<&str>, version| {
        let entry = Entry::new(value.map(Value::from), Version(version));
        (Key::new(key).expect("the key is valid"), entry)
    };
    let full_state = SavedState {
        generation: Generation(1_799_999_000_000),
        accepted: Generation(1_799_998_000_000),
        max: Version(300),
        gc: Version(2),
        entries: vec![entry("a", Some("one"), 3), entry("b", None, 299), entry("c", Some(""), 300)],
        wall: WallClock(0),
    };
    let addresses = [([10, 0, 0, 7], 8_434).into(), ([0xfd00, 0, 0, 0, 0, 0, 1, 7], 8_435).into()];
    let encode_file = |saved| format::encode_checksummed_file(&format::encode_state(&name, saved));
    let dropped = vec![Key::new("d").expect("the key is valid")];
    let changes = SavedChanges {
        state: SavedState { wall: WallClock(1_799_999_000_000), ..full_state.clone() },
        dropped,
    };
    vec![
        ("changes".to_owned(), format::encode_checksummed_file(&format::encode_changes(&name, &changes))),
        ("full".to_owned(), encode_file(&full_state)),
        ("fresh".to_owned(), encode_file(&SavedState::default())),
        ("peers".to_owned(), format::encode_checksummed_file(&format::encode_peer_addresses(&addresses))),
    ]
}

/// Returns the initial inputs for the encrypted-datagram fuzz target. Each is a script in which two nodes
/// connect, a simulated attacker interferes, and the nodes connect again. The scripts differ in which nodes
/// accept plaintext.
fn encrypted_datagram_seeds() -> Vec<(String, Vec<u8>)> {
    let with_argument = |step: u8, argument: u8| step | argument << 3;
    let handshake =
        [&[opcode::SEND][..], &[opcode::DELIVER; 4], &[with_argument(opcode::SEND, 1), opcode::DELIVER]]
            .concat();
    let inject = |bytes: &[u8]| {
        let len = u8::try_from(bytes.len()).expect("the datagram is short");
        [&[with_argument(opcode::INJECT, 1), len], bytes].concat()
    };
    let fingerprint = local_keyring().fingerprints()[0].0;
    let forged_handshake = inject(&[&[b'E', 2], &fingerprint[..], &[1; 48]].concat());
    let message = inject(&[&[b'E', 1], &fingerprint[..], &[1; 60]].concat());
    let forged_key_hint = inject(&[b'E', 3, 1, 2, 3, 4]);
    let plaintext = inject(
        &MessageCodec::new(CLUSTER_NAME).encode(&message_from_peer(0, Body::Ack2(DeltaBatch::default()))),
    );
    let disturbances = [
        &[
            opcode::LOSE,
            opcode::REPLAY,
            0,
            with_argument(opcode::REPLAY, 2),
            3,
            opcode::CORRUPT,
            3,
            30,
            1,
            with_argument(opcode::WAIT, 3),
        ],
        &[
            with_argument(opcode::RENEW_SESSION, 1),
            opcode::SEND,
            opcode::DELIVER,
            opcode::DELIVER,
            opcode::SEND,
            opcode::DELIVER,
        ][..],
    ];
    let flood = [&[with_argument(opcode::INJECT, 5)], &plaintext[1..]].concat();
    let steps = [
        &handshake,
        &disturbances.concat(),
        &forged_handshake,
        &message,
        &forged_key_hint,
        &plaintext,
        &flood,
        &handshake,
    ];
    let steps = steps.map(Vec::as_slice).concat();
    let modes = [("encrypted", 0), ("accepted", 3), ("mixed", 1)];
    modes.map(|(name, plaintext_flags)| (name.to_owned(), [&[plaintext_flags][..], &steps].concat())).into()
}

/// Returns the initial inputs for the key-file fuzz target: a key file, and an encrypted keyring in the form
/// that nodes send to each other.
fn keyring_seeds() -> Vec<(String, Vec<u8>)> {
    let key_file = peer_keyring().to_key_file(7).into_bytes();
    vec![("file".to_owned(), key_file), ("told".to_owned(), sealed_peer_keyring().into_bytes())]
}
