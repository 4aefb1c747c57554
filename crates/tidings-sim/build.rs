//! Lets as many tests of this package run at a time as there are processors. `--test-threads` overrides it.
//!
//! The workspace runs more, since tests of real nodes mostly wait. Simulations would push each other out of the processors' caches,
//! and take a fifth longer.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if let Ok(processors) = std::thread::available_parallelism() {
        println!("cargo::rustc-env=RUST_TEST_THREADS={processors}");
    }
}
