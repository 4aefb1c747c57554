//! Links the program for release with `hot.ld`, which saves an agent 4 MiB of resident memory on Linux.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

fn main() {
    println!("cargo::rerun-if-changed=hot.ld");
    let is = |name, value| env::var(name).is_ok_and(|found| found == value);
    let directory = env::var_os("CARGO_MANIFEST_DIR").expect("cargo sets it");
    let script = format!("-T{}", Path::new(&directory).join("hot.ld").display());
    if is("PROFILE", "release") && is("CARGO_CFG_TARGET_OS", "linux") && links_with(&script) == Some(true) {
        println!("cargo::rustc-link-arg-bins={script}");
    }
}

/// Whether an empty program links with `argument`. GNU ld and lld take the script, gold and mold refuse it.
fn links_with(argument: &str) -> Option<bool> {
    let out = PathBuf::from(env::var_os("OUT_DIR")?);
    let source = out.join("empty.rs");
    fs::write(&source, "fn main() {}").ok()?;
    let mut rustc = Command::new(env::var_os("RUSTC")?);
    rustc.arg(source).arg("--out-dir").arg(out).arg("--target").arg(env::var_os("TARGET")?);
    rustc.args(env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")));
    rustc.args(env::var("CARGO_ENCODED_RUSTFLAGS").ok()?.split_terminator('\x1f'));
    Some(rustc.arg(format!("-Clink-arg={argument}")).output().ok()?.status.success())
}
