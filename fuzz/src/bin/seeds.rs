//! Regenerates the seed corpus of every fuzz target: `cargo run --manifest-path fuzz/Cargo.toml --bin seeds`.

use std::{fs, io};

use tidings_fuzz::{TARGETS, generate_seeds};

fn main() -> io::Result<()> {
    for target in TARGETS {
        fs::create_dir_all(target.seed_dir())?;
        for (name, bytes) in generate_seeds(target.name)? {
            fs::write(target.seed_dir().join(name), bytes)?;
        }
    }
    Ok(())
}
