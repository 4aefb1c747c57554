//! Replaces the process with a new agent. The process ID stays the same, so a supervisor notices nothing.

use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use std::{env, thread};

use rustix::process::{WaitOptions, wait};
use tidings_api::error::{CliError, ExitKind};

/// How long the killed processes of health checks may take to exit.
const REAP_TIMEOUT: Duration = Duration::from_millis(100);

/// Returns the path by which this program was started, so that a restart picks up a replaced file or link. Call it
/// early, because Linux no longer reports the path once the file has been replaced.
pub(super) fn program_path() -> PathBuf {
    let invoked = PathBuf::from(env::args_os().next().unwrap_or_default());
    let Ok(actual) = env::current_exe().and_then(|path| path.canonicalize()) else { return invoked };
    let search_path = env::var_os("PATH").unwrap_or_default();
    let mut candidates = env::split_paths(&search_path).chain([".".into()]).map(|dir| dir.join(&invoked));
    candidates.find(|path| path.canonicalize().is_ok_and(|path| path == actual)).unwrap_or(actual)
}

/// Runs `program` with this process's arguments. Returns only if that fails.
pub(super) fn exec(program: &Path) -> CliError {
    // The new agent would not know these children, so they would stay zombies.
    let deadline = Instant::now() + REAP_TIMEOUT;
    while let Ok(exited) = wait(WaitOptions::NOHANG)
        && Instant::now() < deadline
    {
        if exited.is_none() {
            thread::sleep(REAP_TIMEOUT / 20);
        }
    }
    let mut args = env::args_os();
    let error = Command::new(program).arg0(args.next().unwrap_or_default()).args(args).exec();
    let message = format!("cannot restart {}: {error}", program.display());
    CliError::new(ExitKind::Failed, message, "install the program again, and start the agent")
}
