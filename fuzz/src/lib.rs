//! Fuzz targets for the code that parses untrusted bytes: messages, streams, files and keys.
//!
//! Each target is a plain function of its input, so that both libFuzzer (`fuzz_targets/`) and the smoke run
//! (`bin/smoke.rs`) can call it. A target panics if an invariant is violated, and returns whether the input
//! could be parsed.

mod cassandra;
mod datagram;
mod harness;
mod keys;
mod mutate;
mod sealed;
mod sealed_stream;
mod seeds;
mod state;
mod stream;

/// The library's file formats. They are private to the library, so their source is compiled in here.
#[path = "../../crates/tidings/src/disk/format.rs"]
mod format;

use std::path::{Path, PathBuf};

pub use cassandra::fuzz_cassandra;
pub use datagram::fuzz_datagram;
pub use keys::fuzz_keys;
pub use mutate::{InputShape, mutate};
pub use sealed::fuzz_sealed;
pub use sealed_stream::fuzz_sealed_stream;
pub use seeds::generate_seeds;
pub use state::fuzz_state;
pub use stream::fuzz_stream;

/// A fuzz target, as the smoke run and the seed generator see it.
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
pub const TARGETS: [FuzzTarget; 7] = [
    FuzzTarget { name: "datagram", shape: InputShape::Message, run: fuzz_datagram },
    FuzzTarget { name: "stream", shape: InputShape::Frames, run: fuzz_stream },
    FuzzTarget { name: "state", shape: InputShape::Plain, run: fuzz_state },
    FuzzTarget { name: "sealed", shape: InputShape::Plain, run: fuzz_sealed },
    FuzzTarget { name: "sealed_stream", shape: InputShape::Plain, run: fuzz_sealed_stream },
    FuzzTarget { name: "keys", shape: InputShape::Plain, run: fuzz_keys },
    FuzzTarget { name: "cassandra", shape: InputShape::Plain, run: fuzz_cassandra },
];

impl FuzzTarget {
    /// Returns the folder that holds the seed corpus of this target.
    #[must_use]
    pub fn seed_dir(&self) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("seeds").join(self.name)
    }
}
