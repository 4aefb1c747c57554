//! The signals that a daemon gets.

use std::fs;
use std::future::pending;

use tidings_api::error::CliError;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::runtime::system_error;

/// What a signal asks for.
#[derive(PartialEq, Eq)]
pub(super) enum SignalAction {
    /// To leave, and end.
    Shutdown,
    /// To read the configuration again.
    Reload,
}

/// The signals that the agent handles. If an interrupt or a hangup was ignored at the start, it still is, as shells and
/// `nohup` expect.
pub(super) struct Signals {
    terminate: Signal,
    interrupt: Option<Signal>,
    hangup: Option<Signal>,
    /// Whether a hangup arrived while the agent was starting or reloading.
    is_reload_pending: bool,
    /// `SIGUSR1` and `SIGUSR2`, at which other daemons open their logs again. This one has no log to open. It only
    /// takes the signals because they would end it otherwise.
    _user_signals: [Signal; 2],
}

impl Signals {
    pub(super) fn new() -> Result<Self, CliError> {
        let ignored = ignored_signal_mask();
        let take = |kind| signal(kind).map_err(|error| system_error("signals can't be taken", &error));
        let unless_ignored = |kind: SignalKind| {
            let is_ignored = ignored >> (kind.as_raw_value() - 1) & 1 == 1;
            (!is_ignored).then(|| take(kind)).transpose()
        };
        Ok(Self {
            interrupt: unless_ignored(SignalKind::interrupt())?,
            hangup: unless_ignored(SignalKind::hangup())?,
            is_reload_pending: false,
            terminate: take(SignalKind::terminate())?,
            _user_signals: [take(SignalKind::user_defined1())?, take(SignalKind::user_defined2())?],
        })
    }

    /// Returns once a signal asks for the end. A reload that is requested meanwhile is left for [`next`](Self::next).
    pub(super) async fn wait_for_shutdown(&mut self) {
        while self.receive_signal().await != SignalAction::Shutdown {
            self.is_reload_pending = true;
        }
    }

    /// What the next signal asks for.
    pub(super) async fn next_action(&mut self) -> SignalAction {
        if std::mem::take(&mut self.is_reload_pending) {
            SignalAction::Reload
        } else {
            self.receive_signal().await
        }
    }

    async fn receive_signal(&mut self) -> SignalAction {
        tokio::select! {
            _ = self.terminate.recv() => SignalAction::Shutdown,
            () = recv_optional_signal(&mut self.interrupt) => SignalAction::Shutdown,
            () = recv_optional_signal(&mut self.hangup) => SignalAction::Reload,
        }
    }
}

async fn recv_optional_signal(signal: &mut Option<Signal>) {
    match signal {
        Some(signal) => drop(signal.recv().await),
        None => pending().await,
    }
}

/// The signals that were already ignored when this process started, one bit each. 0 if the system does not tell.
fn ignored_signal_mask() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let bits = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    bits.and_then(|bits| u64::from_str_radix(bits.trim(), 16).ok()).unwrap_or_default()
}
