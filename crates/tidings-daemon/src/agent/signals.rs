//! Translates Unix signals into actions of the agent.
//!
//! SIGTERM and SIGINT request a shutdown, and SIGHUP requests a reload of the configuration.

use std::fs;
use std::future::pending;

use futures_util::FutureExt as _;
use nix::sys::signal::{SIGHUP, SIGUSR1, SIGUSR2, SigSet};
use tidings_api::error::CliError;
use tokio::runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::runtime::system_error;

const INSTALL_ERROR: &str = "cannot install the signal handlers";

/// A signal that stops the agent.
#[derive(Debug, Clone, Copy)]
pub(super) enum StopSignal {
    Interrupt,
    Terminate,
}

/// The action that a signal requests.
pub(super) enum SignalAction {
    /// Exit, after leaving the cluster unless the configuration says otherwise for this signal.
    Shutdown(StopSignal),
    /// Reload the configuration.
    Reload,
}

/// The signals that must not end the agent, as they would by default.
pub(super) struct NonFatalSignals {
    hangup: Option<Signal>,
    /// `SIGUSR1` and `SIGUSR2`, which make other daemons reopen their log files. The agent has no log file.
    _user_signals: [Signal; 2],
}

impl NonFatalSignals {
    /// Keeps the signals pending across an `exec` by this thread, which resets their handlers.
    pub(super) fn block() {
        // This fails only for invalid arguments.
        let _ = Self::set().thread_block();
    }

    /// Installs the handlers, and ends a [`block`](Self::block). Call it before any thread starts, because
    /// threads and health check commands inherit what is blocked.
    pub(super) fn listen() -> Result<Self, CliError> {
        // The handlers belong to the process, so the agent's own runtime delivers their signals later.
        let runtime = runtime::Builder::new_current_thread().enable_io().build();
        let runtime = runtime.map_err(|error| system_error(INSTALL_ERROR, &error))?;
        let _guard = runtime.enter();
        let signals = Self {
            hangup: listen_unless_ignored(SignalKind::hangup())?,
            _user_signals: [listen(SignalKind::user_defined1())?, listen(SignalKind::user_defined2())?],
        };
        Self::set().thread_unblock().map_err(|error| system_error(INSTALL_ERROR, &error.into()))?;
        Ok(signals)
    }

    fn set() -> SigSet {
        SIGHUP | SIGUSR1 | SIGUSR2
    }
}

/// The signals that the agent listens for.
pub(super) struct Signals {
    terminate: Signal,
    interrupt: Option<Signal>,
    non_fatal: NonFatalSignals,
    /// Whether a SIGHUP arrived while the agent was starting or reloading, and has not been handled yet.
    is_reload_pending: bool,
}

impl Signals {
    pub(super) fn new(non_fatal: NonFatalSignals, leaves_on_interrupt: bool) -> Result<Self, CliError> {
        let interrupt = listen_unless_ignored(SignalKind::interrupt())?;
        if interrupt.is_none() && !leaves_on_interrupt {
            tracing::warn!(
                "the agent was started with SIGINT ignored, as by `&` in a script: for a planned restart, run \
                 `tidings restart`"
            );
        }
        let terminate = listen(SignalKind::terminate())?;
        Ok(Self { terminate, interrupt, non_fatal, is_reload_pending: false })
    }

    /// Waits for a shutdown signal. A reload that is requested meanwhile is returned by the next call of
    /// [`next_action`](Self::next_action).
    pub(super) async fn wait_for_shutdown(&mut self) -> StopSignal {
        loop {
            match self.receive_signal().await {
                SignalAction::Shutdown(signal) => return signal,
                SignalAction::Reload => self.is_reload_pending = true,
            }
        }
    }

    pub(super) fn has_pending_shutdown(&mut self) -> bool {
        self.wait_for_shutdown().now_or_never().is_some()
    }

    /// Returns a pending reload, or else waits for the next signal and returns its action.
    pub(super) async fn next_action(&mut self) -> SignalAction {
        if std::mem::take(&mut self.is_reload_pending) {
            SignalAction::Reload
        } else {
            self.receive_signal().await
        }
    }

    async fn receive_signal(&mut self) -> SignalAction {
        tokio::select! {
            _ = self.terminate.recv() => SignalAction::Shutdown(StopSignal::Terminate),
            () = recv_optional_signal(&mut self.interrupt) => SignalAction::Shutdown(StopSignal::Interrupt),
            () = recv_optional_signal(&mut self.non_fatal.hangup) => SignalAction::Reload,
        }
    }
}

fn listen(kind: SignalKind) -> Result<Signal, CliError> {
    signal(kind).map_err(|error| system_error(INSTALL_ERROR, &error))
}

/// Returns `None` if the signal was ignored when the process started. It then stays ignored, as shells and `nohup`
/// expect.
fn listen_unless_ignored(kind: SignalKind) -> Result<Option<Signal>, CliError> {
    let is_ignored = ignored_signal_mask() >> (kind.as_raw_value() - 1) & 1 == 1;
    (!is_ignored).then(|| listen(kind)).transpose()
}

async fn recv_optional_signal(signal: &mut Option<Signal>) {
    match signal {
        Some(signal) => drop(signal.recv().await),
        None => pending().await,
    }
}

/// Returns the bit mask of the signals that this process ignores, or 0 if `/proc` is unavailable. Signal `n`
/// has bit `n - 1`.
fn ignored_signal_mask() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let hex_mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    hex_mask.and_then(|hex_mask| u64::from_str_radix(hex_mask.trim(), 16).ok()).unwrap_or_default()
}
