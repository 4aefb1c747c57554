//! What the mutations begin with: the golden messages, and a little of everything else.

use std::io;
use std::path::Path;

use tidings_core::wire::frame;
use tidings_core::{
    Body, DeltaBatch, Entry, Generation, Key, MessageCodec, NodeName, SavedChanges, SavedState, Value,
    Version, WallClock,
};

use crate::keys::{other_ring, ring, sealed_keys};
use crate::sealed::step;
use crate::world::{CLUSTER, from_friend};
use crate::{cassandra, format, sealed_stream};

/// The seeds of the target of this name, each with a name of its own.
///
/// # Errors
/// The golden messages cannot be read.
pub fn seeds(target: &str) -> io::Result<Vec<(String, Vec<u8>)>> {
    match target {
        "datagram" => golden(),
        "stream" => streams(),
        "sealed" => Ok(stories()),
        "sealed_stream" => Ok(vec![("records".to_owned(), sealed_stream::sent())]),
        "keys" => Ok(keyrings()),
        "cassandra" => Ok(cassandra::seeds()),
        _ => Ok(files()),
    }
}

/// The golden messages by name, as bytes.
fn golden() -> io::Result<Vec<(String, Vec<u8>)>> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates/tidings-core/tests/golden");
    let mut found = Vec::new();
    for entry in dir.read_dir()? {
        let path = entry?.path();
        let text = std::fs::read_to_string(&path)?;
        let code = text.lines().flat_map(|line| line.split('#').next());
        let bytes = code.flat_map(str::split_whitespace).map(|byte| u8::from_str_radix(byte, 16));
        let bytes = bytes.collect::<Result<_, _>>().map_err(io::Error::other)?;
        found.push((path.file_stem().unwrap_or_default().to_string_lossy().into_owned(), bytes));
    }
    found.sort();
    Ok(found)
}

/// What is asked on a stream, what is answered there, and all messages in a row.
fn streams() -> io::Result<Vec<(String, Vec<u8>)>> {
    let golden = golden()?;
    let framed = |name: &str| {
        let message = golden.iter().find(|(other, _)| other == name);
        message.map_or_else(Vec::new, |(_, bytes)| frame(bytes))
    };
    let end = frame(&MessageCodec::new(CLUSTER).encode(&from_friend(0, Body::Ack2(DeltaBatch::default()))));
    Ok(vec![
        ("ask".to_owned(), framed("fetch")),
        ("answer".to_owned(), [framed("ack2"), framed("ack2"), end].concat()),
        ("everything".to_owned(), golden.iter().flat_map(|(_, bytes)| frame(bytes)).collect()),
    ])
}

/// A state with and without entries, and addresses.
fn files() -> Vec<(String, Vec<u8>)> {
    let name = NodeName::new("me").expect("a proper name");
    let entry = |key, value: Option<&str>, version| {
        let entry = Entry::new(value.map(Value::from), Version(version));
        (Key::new(key).expect("a proper key"), entry)
    };
    let full = SavedState {
        generation: Generation(1_799_999_000_000),
        accepted: Generation(1_799_998_000_000),
        max: Version(300),
        gc: Version(2),
        entries: vec![entry("a", Some("one"), 3), entry("b", None, 299), entry("c", Some(""), 300)],
        wall: WallClock(0),
    };
    let addresses = [([10, 0, 0, 7], 8_434).into(), ([0xfd00, 0, 0, 0, 0, 0, 1, 7], 8_435).into()];
    let state = |saved| format::add_checksum(&format::encode_state(&name, saved));
    let dropped = vec![Key::new("d").expect("a proper key")];
    let changes =
        SavedChanges { state: SavedState { wall: WallClock(1_799_999_000_000), ..full.clone() }, dropped };
    vec![
        ("changes".to_owned(), format::add_checksum(&format::encode_changes(&name, &changes))),
        ("full".to_owned(), state(&full)),
        ("fresh".to_owned(), state(&SavedState::default())),
        ("peers".to_owned(), format::add_checksum(&format::encode_peers(&addresses))),
    ]
}

/// Two nodes that meet, with a stranger between them and without, with and without encryption.
fn stories() -> Vec<(String, Vec<u8>)> {
    let more = |step: u8, more: u8| step | more << 3;
    let meet = [&[step::SEND][..], &[step::ARRIVE; 4], &[more(step::SEND, 1), step::ARRIVE]].concat();
    let invented = |bytes: &[u8]| {
        let len = u8::try_from(bytes.len()).expect("it is short");
        [&[more(step::INVENT, 1), len], bytes].concat()
    };
    let print = ring().fingerprints()[0].0;
    let greeting = invented(&[&[b'E', 2], &print[..], &[1; 48]].concat());
    let message = invented(&[&[b'E', 1], &print[..], &[1; 60]].concat());
    let note = invented(&[b'E', 3, 1, 2, 3, 4]);
    let plain =
        invented(&MessageCodec::new(CLUSTER).encode(&from_friend(0, Body::Ack2(DeltaBatch::default()))));
    let disturbed = [
        &[step::LOSE, step::REPEAT, 0, more(step::REPEAT, 2), 3, step::CHANGE, 3, 30, 1, more(step::WAIT, 3)],
        &[more(step::RENEW, 1), step::SEND, step::ARRIVE, step::ARRIVE, step::SEND, step::ARRIVE][..],
    ];
    let crowd = [&[more(step::INVENT, 5)], &plain[1..]].concat();
    let all = [&meet, &disturbed.concat(), &greeting, &message, &note, &plain, &crowd, &meet];
    let all = all.map(Vec::as_slice).concat();
    let modes = [("encrypted", 0), ("accepted", 3), ("mixed", 1)];
    modes.map(|(name, modes)| (name.to_owned(), [&[modes][..], &all].concat())).into()
}

/// A key file, and keys as nodes tell them.
fn keyrings() -> Vec<(String, Vec<u8>)> {
    let file = other_ring().to_key_file(7).into_bytes();
    vec![("file".to_owned(), file), ("told".to_owned(), sealed_keys().into_bytes())]
}
