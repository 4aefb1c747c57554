//! A minimal init for when the agent is PID 1 of a container, similar to `tini`.
//!
//! PID 1 inherits all orphaned processes and has to reap them. Otherwise zombies fill the process table until
//! no process can start.
//!
//! The agent can't reap them itself, because it would also consume the exit statuses of its health check
//! commands. So PID 1 runs the agent as a child, and forwards signals to it.

use std::process::{Child, Command, ExitCode};
use std::{env, io};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, getpid, kill_process, wait};
use tokio::runtime;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

/// The signals that PID 1 forwards to the agent.
const FORWARDED_SIGNALS: [(SignalKind, Signal); 6] = [
    (SignalKind::terminate(), Signal::TERM),
    (SignalKind::interrupt(), Signal::INT),
    (SignalKind::hangup(), Signal::HUP),
    (SignalKind::quit(), Signal::QUIT),
    (SignalKind::user_defined1(), Signal::USR1),
    (SignalKind::user_defined2(), Signal::USR2),
];

/// Returns whether this process has PID 1.
pub(super) fn is_pid_1() -> bool {
    getpid() == Pid::INIT
}

/// Runs this program again as a child process, and reaps all exited processes until that child exits. Returns
/// the child's exit code.
pub(super) fn run() -> io::Result<ExitCode> {
    let runtime = runtime::Builder::new_current_thread().enable_io().build()?;
    // The child inherits which signals are ignored, so it must be spawned before this process installs its
    // handlers.
    let mut agent = Command::new(env::current_exe()?).args(env::args_os().skip(1)).spawn()?;
    runtime.block_on(supervise_agent(&agent)).inspect_err(|_| {
        // After an error the caller runs the agent in this process, and there must not be two agents.
        let _ = agent.kill().and_then(|()| agent.wait());
    })
}

/// Forwards signals to `agent` and reaps exited processes until `agent` exits. Returns its exit code.
async fn supervise_agent(agent: &Child) -> io::Result<ExitCode> {
    let agent_pid = Pid::from_raw(agent.id().cast_signed()).ok_or(Errno::SRCH)?;
    let (signal_sender, mut signal_receiver) = mpsc::channel(FORWARDED_SIGNALS.len());
    for (kind, signal_number) in FORWARDED_SIGNALS {
        let mut signal_stream = signal(kind)?;
        let signal_sender = signal_sender.clone();
        tokio::spawn(async move {
            while signal_stream.recv().await.is_some() && signal_sender.send(signal_number).await.is_ok() {}
        });
    }
    let mut child_exits = signal(SignalKind::child())?;
    loop {
        if let Some(code) = reap_children(agent_pid)? {
            return Ok(code);
        }
        tokio::select! {
            _ = child_exits.recv() => {}
            Some(signal) = signal_receiver.recv() => {
                // This fails if the agent has just exited, which the next iteration notices.
                let _ = kill_process(agent_pid, signal);
            }
        }
    }
}

/// Reaps child processes that have exited. Returns the agent's exit code if the agent is one of them.
fn reap_children(agent_pid: Pid) -> io::Result<Option<ExitCode>> {
    while let Some((pid, status)) = wait(WaitOptions::NOHANG)? {
        if pid == agent_pid {
            return Ok(Some(shell_exit_code(status)));
        }
    }
    Ok(None)
}

/// Converts a wait status into an exit code as shells do: a process killed by a signal yields 128 plus the
/// signal's number.
fn shell_exit_code(status: WaitStatus) -> ExitCode {
    let code = status.exit_status().or(status.terminating_signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).map_or(ExitCode::FAILURE, ExitCode::from)
}
