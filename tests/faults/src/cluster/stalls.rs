//! Stops and resumes processes in a fixed rhythm, which imitates a CPU quota without needing control groups.

use std::thread::sleep;
use std::time::Duration;

use rustix::process::Signal;

use crate::cluster::agent::{Agent, signal_all};

#[derive(Debug, Clone, Copy)]
pub(crate) struct Stalls {
    pub(crate) stopped: Duration,
    pub(crate) running: Duration,
}

impl Stalls {
    pub(crate) const CPU_QUOTA: Self =
        Self { stopped: Duration::from_millis(370), running: Duration::from_millis(60) };

    /// Stalls `agents` together until `is_done` returns `true`, and leaves them running.
    pub(crate) fn apply_until(self, agents: &[Agent], mut is_done: impl FnMut() -> bool) {
        while !is_done() {
            for (signal, duration) in [(Signal::STOP, self.stopped), (Signal::CONT, self.running)] {
                signal_all(agents, signal);
                sleep(duration);
            }
        }
    }
}
