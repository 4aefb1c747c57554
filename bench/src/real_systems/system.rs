//! Names the systems under test, and finds their executables and versions.

use std::env;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::workload::BenchContext;

/// A system that runs as real processes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum System {
    /// The build of Tidings that `--agent` names.
    Tidings,
    /// The earlier build of Tidings that `--baseline` names.
    Baseline,
    Etcd,
    Valkey,
    Serf,
    Consul,
}

impl System {
    /// Returns the system's name, without a version.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Tidings => "Tidings",
            Self::Baseline => "baseline",
            Self::Etcd => "etcd",
            Self::Valkey => "Valkey",
            Self::Serf => "serf",
            Self::Consul => "Consul",
        }
    }

    /// Returns the path of the system's executable. Fails if the system is not installed.
    pub(crate) fn program(self, bench: &BenchContext<'_>) -> Result<PathBuf> {
        let path = match self {
            Self::Tidings => bench.agent.to_owned(),
            Self::Baseline => bench.baseline.context("--baseline is not set")?.to_owned(),
            Self::Etcd => find_on_path("etcd")?,
            Self::Valkey => find_on_path("valkey-server")?,
            Self::Serf => find_on_path("serf")?,
            Self::Consul => find_on_path("consul")?,
        };
        ensure!(path.is_file(), "{} does not exist", path.display());
        Ok(std::path::absolute(path)?)
    }

    /// Returns the system's name, followed by its version if the system is installed.
    pub(crate) fn label(self, bench: &BenchContext<'_>) -> String {
        match self.version(bench) {
            Some(version) => format!("{} {version}", self.name()),
            None => self.name().to_owned(),
        }
    }

    fn version(self, bench: &BenchContext<'_>) -> Option<String> {
        let mut command = Command::new(self.program(bench).ok()?);
        let output = command.arg("--version").env("CHECKPOINT_DISABLE", "1").output().ok()?;
        find_version(&String::from_utf8_lossy(&output.stdout)).map(str::to_owned)
    }
}

fn find_on_path(program: &str) -> Result<PathBuf> {
    env::split_paths(&env::var_os("PATH").unwrap_or_default())
        .map(|directory| directory.join(program))
        .find(|path| path.is_file())
        .with_context(|| format!("{program} is not on PATH"))
}

/// Returns the first version number of the form `1.2.3` in `text`.
fn find_version(text: &str) -> Option<&str> {
    text.split(|character: char| !character.is_ascii_digit() && character != '.')
        .find(|word| word.split('.').count() == 3)
}
