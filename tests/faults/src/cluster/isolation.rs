//! Runs this program again as the first process of new PID, network and mount namespaces.
//!
//! The test's traffic then cannot leave the machine, and the kernel removes every process and link when the
//! test ends.

use std::io::Read as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

use anyhow::{Context as _, Result, ensure};

use crate::EXIT_INCONCLUSIVE;
use crate::cluster::agent::tidings_command;

/// Checks that this process can create namespaces, and run each of the agents in `binaries`.
pub(crate) fn check_prerequisites<'a>(binaries: impl IntoIterator<Item = &'a PathBuf>) -> Result<()> {
    ensure!(cfg!(target_os = "linux"), "the fault test needs network namespaces; run it on Linux");
    ensure!(
        rustix::process::geteuid().is_root(),
        "creating network namespaces requires root; run this command with sudo"
    );
    for binary in binaries {
        let is_runnable =
            tidings_command(binary).arg("--version").output().is_ok_and(|output| output.status.success());
        ensure!(is_runnable, "could not run {}; give the path of a `tidings` executable", binary.display());
    }
    Ok(())
}

/// Repeats this program's command line with `extra_args` in new namespaces, and waits for it to exit.
pub(crate) fn reexec(extra_args: &[&str], stdout: Stdio) -> Result<Output> {
    let mut child = Command::new("unshare")
        .args(["--pid", "--fork", "--kill-child", "--mount-proc", "--net"])
        // Agents inherit an ignored SIGINT, which is what a shell gives its background jobs.
        .args(["env", "--default-signal=INT"])
        .arg(std::env::current_exe()?)
        .args(std::env::args_os().skip(1))
        .args(extra_args)
        // If the shell that started the test exits, the kernel resumes the stopped processes of its job. That
        // must not end the pause of an agent.
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(stdout)
        .spawn()
        .context("could not run `unshare`; install util-linux")?;
    // The test ends when this pipe closes, so it never outlives this process.
    let _child_stdin = child.stdin.take();
    Ok(child.wait_with_output()?)
}

/// Prepares the process that [`reexec`] started. It will exit if its parent closes stdin, or if any thread
/// panics, after which its results would be incomplete.
pub(crate) fn init_child() -> Result<()> {
    ensure!(std::process::id() == 1, "--isolated is for internal use; run the test without it");
    let print_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic_info| {
        print_panic(panic_info);
        std::process::exit(EXIT_INCONCLUSIVE.into());
    }));
    std::thread::spawn(|| {
        let _ = std::io::stdin().read(&mut [0]);
        std::process::exit(EXIT_INCONCLUSIVE.into());
    });
    Ok(())
}
