//! Sets `cfg(checked)` in all builds that are not for release. They have planted faults and check invariants: see `src/flaw.rs`.
//!
//! Debug assertions alone can't be that switch. With them, the standard library checks its own pointers, and simulations take longer to
//! build and to run. So tests build this crate without them.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-check-cfg=cfg(checked)");
    let is_asked = ["CARGO_FEATURE_PLANTED", "CARGO_CFG_DEBUG_ASSERTIONS"].map(env::var_os);
    if is_asked.iter().any(Option::is_some)
        || env::var_os("PROFILE").is_some_and(|profile| profile == "debug")
    {
        println!("cargo::rustc-cfg=checked");
    }
}
