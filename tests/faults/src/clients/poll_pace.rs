//! Sets the pace of a host's polling clients.
//!
//! Polling every interface quickly for a whole run would overload a small machine. The shortest wrong answers
//! come just after an agent starts, stops, wakes, reloads or loses its network, so its clients hurry only then.

use std::sync::{Condvar, Mutex};
use std::time::{Duration, Instant};

const HURRIED_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(crate) struct PollPace {
    hurried_until: Mutex<Option<Instant>>,
    hurry_began: Condvar,
}

impl PollPace {
    /// Wakes the clients, and makes them poll quickly for the next `secs`.
    pub(crate) fn hurry(&self, secs: f64) {
        let mut hurried_until = self.hurried_until.lock().expect("a panic ends the process");
        *hurried_until = (*hurried_until).max(Some(Instant::now() + Duration::from_secs_f64(secs)));
        self.hurry_began.notify_all();
    }

    /// Waits until a client whose usual interval is `interval_secs` should send its next request.
    pub(crate) fn wait(&self, interval_secs: f64) {
        let hurried_until = self.hurried_until.lock().expect("a panic ends the process");
        let is_hurried = hurried_until.is_some_and(|until| Instant::now() < until);
        let interval = if is_hurried { HURRIED_INTERVAL } else { Duration::from_secs_f64(interval_secs) };
        drop(self.hurry_began.wait_timeout(hurried_until, interval));
    }
}
