//! Process 1 of a container. The system hands it the children of all processes that ended, and it has to
//! collect them when they end as well. Otherwise each stays in the table of processes, until no other one can
//! start.
//!
//! The agent itself can't do it, since it would take the results of its health checks. So it runs as a child.

use std::process::{Child, Command, ExitCode};
use std::{env, io};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, getpid, kill_process, wait};
use tokio::runtime;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

/// The signals that are passed on to the agent.
const FORWARDED_SIGNALS: [(SignalKind, Signal); 6] = [
    (SignalKind::terminate(), Signal::TERM),
    (SignalKind::interrupt(), Signal::INT),
    (SignalKind::hangup(), Signal::HUP),
    (SignalKind::quit(), Signal::QUIT),
    (SignalKind::user_defined1(), Signal::USR1),
    (SignalKind::user_defined2(), Signal::USR2),
];

/// Whether this is process 1.
pub(super) fn is_pid_1() -> bool {
    getpid() == Pid::INIT
}

/// Runs this program again as a child, and returns its exit code. Until then, collects all processes that
/// end.
pub(super) fn run() -> io::Result<ExitCode> {
    let runtime = runtime::Builder::new_current_thread().enable_io().build()?;
    // The child inherits which signals are ignored, so it starts before this process takes them.
    let mut agent = Command::new(env::current_exe()?).args(env::args_os().skip(1)).spawn()?;
    runtime.block_on(supervise_agent(&agent)).inspect_err(|_| {
        // This process becomes the agent then, and there must not be two.
        let _ = agent.kill().and_then(|()| agent.wait());
    })
}

/// Passes signals on to the `agent` until it ends.
async fn supervise_agent(agent: &Child) -> io::Result<ExitCode> {
    let agent = Pid::from_raw(agent.id().cast_signed()).ok_or(Errno::SRCH)?;
    let (pass, mut passed) = mpsc::channel(FORWARDED_SIGNALS.len());
    for (kind, number) in FORWARDED_SIGNALS {
        let mut taken = signal(kind)?;
        let pass = pass.clone();
        tokio::spawn(async move { while taken.recv().await.is_some() && pass.send(number).await.is_ok() {} });
    }
    let mut ended = signal(SignalKind::child())?;
    loop {
        if let Some(code) = reap_children(agent)? {
            return Ok(code);
        }
        tokio::select! {
            _ = ended.recv() => {}
            Some(signal) = passed.recv() => {
                // It may have ended just now.
                let _ = kill_process(agent, signal);
            }
        }
    }
}

/// Collects the processes that have ended. Returns the exit code of the `agent` if it is one of them.
fn reap_children(agent: Pid) -> io::Result<Option<ExitCode>> {
    while let Some((process, status)) = wait(WaitOptions::NOHANG)? {
        if process == agent {
            return Ok(Some(shell_exit_code(status)));
        }
    }
    Ok(None)
}

/// The exit code that tells what a process ended with, as shells do it.
fn shell_exit_code(status: WaitStatus) -> ExitCode {
    let code = status.exit_status().or(status.terminating_signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).map_or(ExitCode::FAILURE, ExitCode::from)
}
