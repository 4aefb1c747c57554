//! Reads the CPU time and the memory of a child process from `/proc`.

use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::Duration;
use std::{fs, io};

/// The resource counters of one process.
pub(crate) struct ProcessUsage {
    proc_dir: PathBuf,
}

impl ProcessUsage {
    /// Returns the counters of `process`, which must be running whenever they are read.
    pub(crate) fn of(process: &Child) -> Self {
        Self { proc_dir: format!("/proc/{}", process.id()).into() }
    }

    /// Returns the CPU time that the process's current threads have used so far.
    pub(crate) fn cpu_time(&self) -> io::Result<Duration> {
        let mut nanos = 0;
        for thread in fs::read_dir(self.proc_dir.join("task"))? {
            nanos += thread_cpu_nanos(&thread?.path())?;
        }
        Ok(Duration::from_nanos(nanos))
    }

    /// Returns the resident memory that no file backs (`RssAnon`), in MiB.
    pub(crate) fn private_mib(&self) -> io::Result<f64> {
        let status = fs::read_to_string(self.proc_dir.join("status"))?;
        let field = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
        let kib = field.and_then(|field| field.split_whitespace().next()?.parse::<f64>().ok());
        kib.map(|kib| kib / 1_024.0).ok_or_else(|| io::Error::other("cannot find RssAnon"))
    }
}

/// Returns the CPU time in nanoseconds of the thread whose `/proc` directory is `thread_dir`.
fn thread_cpu_nanos(thread_dir: &Path) -> io::Result<u64> {
    let schedstat = fs::read_to_string(thread_dir.join("schedstat"))?;
    let cpu_nanos = schedstat.split_whitespace().next().and_then(|nanos| nanos.parse().ok());
    cpu_nanos.ok_or_else(|| io::Error::other(format!("cannot find the CPU time in {schedstat:?}")))
}
