//! Stops and resumes processes in a fixed rhythm, which imitates a CPU quota without needing control groups.

use std::process::Child;
use std::thread::sleep;
use std::time::Duration;

use rustix::process::Signal;

use crate::child_processes::send_signal;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Stalls {
    pub(crate) stopped: Duration,
    pub(crate) running: Duration,
}

impl Stalls {
    pub(crate) const CPU_QUOTA: Self =
        Self { stopped: Duration::from_millis(370), running: Duration::from_millis(60) };

    /// Stalls `processes` together until `is_done` returns `true`, and leaves them running.
    pub(crate) fn apply_until(self, processes: &[&Child], mut is_done: impl FnMut() -> bool) {
        while !is_done() {
            for (signal, duration) in [(Signal::STOP, self.stopped), (Signal::CONT, self.running)] {
                for process in processes {
                    send_signal(process, signal);
                }
                sleep(duration);
            }
        }
    }
}
