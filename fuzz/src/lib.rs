//! Fuzz targets for the code that parses untrusted bytes: messages, streams, files and keys.
//!
//! Each target is a plain function of its input, so that both libFuzzer (`fuzz_targets/`) and the smoke run
//! (`bin/smoke.rs`) can call it. A target panics if an invariant is violated, and returns whether the input
//! could be parsed.

mod cassandra;
mod consul;
mod counter_pages;
mod datagram;
mod encrypted_datagram;
mod encrypted_stream;
mod health_checks;
mod input_mutator;
mod key_files;
mod node_harness;
mod seed_corpus;
mod shared_store;
mod state_files;
mod stream;

/// The formats of the files in a node's data directory. They are private to the `tidings` crate, so their
/// source is compiled in here.
#[path = "../../crates/tidings/src/disk/file_formats.rs"]
mod format;

use std::path::{Path, PathBuf};

pub use cassandra::fuzz_cassandra;
pub use consul::{fuzz_definitions, fuzz_filter};
pub use counter_pages::fuzz_counters;
pub use datagram::fuzz_datagram;
pub use encrypted_datagram::fuzz_sealed;
pub use encrypted_stream::fuzz_sealed_stream;
pub use health_checks::fuzz_http;
pub use input_mutator::{InputShape, mutate};
pub use key_files::fuzz_keys;
pub use seed_corpus::generate_seeds;
pub use shared_store::fuzz_store;
pub use state_files::fuzz_state;
pub use stream::fuzz_stream;

/// The description of a fuzz target, for the short fuzz run in `bin/smoke.rs` and for the generator of the
/// seed corpus.
#[derive(Debug, Clone, Copy)]
pub struct FuzzTarget {
    /// The name of the target, which is also the name of its folder in `fuzz/seeds`.
    pub name: &'static str,
    /// The structure of the target's input, which guides the mutator.
    pub shape: InputShape,
    /// The function under test. It returns whether the input could be parsed.
    pub run: fn(&[u8]) -> bool,
}

/// All fuzz targets.
pub const TARGETS: [FuzzTarget; 12] = [
    FuzzTarget { name: "datagram", shape: InputShape::Message, run: fuzz_datagram },
    FuzzTarget { name: "stream", shape: InputShape::FramedMessages, run: fuzz_stream },
    FuzzTarget { name: "state", shape: InputShape::Unstructured, run: fuzz_state },
    FuzzTarget { name: "sealed", shape: InputShape::Unstructured, run: fuzz_sealed },
    FuzzTarget { name: "sealed_stream", shape: InputShape::Unstructured, run: fuzz_sealed_stream },
    FuzzTarget { name: "keys", shape: InputShape::Unstructured, run: fuzz_keys },
    FuzzTarget { name: "cassandra", shape: InputShape::Unstructured, run: fuzz_cassandra },
    FuzzTarget { name: "definitions", shape: InputShape::Unstructured, run: fuzz_definitions },
    FuzzTarget { name: "filter", shape: InputShape::Unstructured, run: fuzz_filter },
    FuzzTarget { name: "http", shape: InputShape::Unstructured, run: fuzz_http },
    FuzzTarget { name: "counters", shape: InputShape::Unstructured, run: fuzz_counters },
    FuzzTarget { name: "store", shape: InputShape::Unstructured, run: fuzz_store },
];

impl FuzzTarget {
    /// Returns the folder that holds the seed corpus of this target.
    #[must_use]
    pub fn seed_dir(&self) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("seeds").join(self.name)
    }
}
