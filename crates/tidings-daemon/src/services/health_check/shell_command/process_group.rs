//! Ends the processes that a check's command has started.

use std::collections::HashSet;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};
use tokio::process::Child;
use tokio::time::{Instant, sleep};

/// How soon an empty group is noticed. After that its ID may be reused, and must not be signalled any more.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

static RUNNING_GROUPS: LazyLock<Mutex<HashSet<Pid>>> = LazyLock::new(Mutex::default);

fn running_groups() -> MutexGuard<'static, HashSet<Pid>> {
    RUNNING_GROUPS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Kills the processes of all checks. The agent exits without waiting for its tasks to be dropped.
pub(crate) fn kill_check_processes() {
    for group in running_groups().drain() {
        let _ = kill_process_group(group, Signal::KILL);
    }
}

/// A command's process group, which is killed when this is dropped.
pub(super) struct ProcessGroup(Pid);

impl ProcessGroup {
    pub(super) fn led_by(child: &Child) -> Option<Self> {
        let group = Pid::from_raw(child.id()?.cast_signed())?;
        running_groups().insert(group);
        Some(Self(group))
    }

    /// Lets the command's background processes run for `time_left`.
    pub(super) async fn kill_after(self, time_left: Duration) {
        let started_at = Instant::now();
        while test_kill_process_group(self.0).is_ok() {
            let remaining = time_left.saturating_sub(started_at.elapsed());
            if remaining.is_zero() {
                return;
            }
            sleep(remaining.min(POLL_INTERVAL)).await;
        }
        running_groups().remove(&self.0);
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if running_groups().remove(&self.0) {
            let _ = kill_process_group(self.0, Signal::KILL);
        }
    }
}
