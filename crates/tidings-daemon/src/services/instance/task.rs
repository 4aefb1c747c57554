//! The background work that an instance asks the scheduler to do, and what the scheduler reports back.

use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tidings_consul::{Check, Status};
use tokio::time::Instant;

use crate::services::health_check::{CheckError, CheckSchedule, PinnedHost};
use crate::services::hostname_lookup::HostnameLookup;
use crate::services::restart_detection::DrainedProcessState;

/// The current time on both clocks.
#[derive(Debug, Clone, Copy)]
pub(in crate::services) struct Now {
    pub(in crate::services) instant: Instant,
    /// The wall clock, for times that are shown or have to survive a restart.
    pub(in crate::services) unix_ms: u64,
}

/// Identifies one run of a task. No ID is used twice in a process, so the output of a replaced task is
/// recognised as late even if its instance was deregistered and registered again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::services) struct TaskId(u64);

/// The ID and the start time of a task. Replacing a timer cancels its task.
#[derive(Debug, Clone, Copy)]
pub(super) struct Timer {
    pub(super) id: TaskId,
    pub(super) due: Instant,
}

/// A piece of work that runs once, and then reports a [`TaskOutput`].
#[derive(Debug)]
pub(in crate::services) struct Task {
    pub(in crate::services) id: TaskId,
    pub(in crate::services) due: Instant,
    pub(in crate::services) work: Work,
}

/// What a [`Task`] does once it is due.
#[derive(Debug)]
pub(in crate::services) enum Work {
    /// Finishes at once.
    Wake,
    /// Finishes at once, except that the wait starts over if the agent was paused. The instance could not
    /// prove its health during the pause.
    Expire,
    Probe(Probe, Target),
    ResolveHostname(HostnameLookup),
    /// Finishes when a new process listens in place of the drained one.
    AwaitRestart(DrainedProcessState, Target),
    /// Finishes when a socket on this machine listens for `target`, or, without `is_listening`, when none does.
    AwaitListener {
        target: Target,
        is_listening: bool,
    },
}

/// A health check that the agent runs, as opposed to a TTL check.
#[derive(Debug)]
pub(in crate::services) enum Probe {
    Native(CheckSchedule),
    Consul(Box<Check>),
}

/// Where an instance listens.
#[derive(Debug, Clone)]
pub(in crate::services) struct Target {
    /// The instance's IP address, or `None` if it uses the node's address, which can change.
    pub(in crate::services) ip: Option<IpAddr>,
    pub(in crate::services) port: u16,
    /// The instance's host name with the address that lookups return for it, so that a check of this name
    /// tests the same machine.
    pub(in crate::services) pinned: Option<PinnedHost>,
}

/// The result of a [`Task`].
#[derive(Debug)]
pub(in crate::services) enum TaskOutput {
    /// The task finished, and its kind of work has no result.
    Done,
    Probed(ProbeOutcome),
    Resolved(Result<IpAddr, CheckError>),
}

/// The result of one run of a [`Probe`].
#[derive(Debug, Clone)]
pub(in crate::services) struct ProbeOutcome {
    /// The status and the output that the instance's response stands for, or why the probe failed. A native
    /// probe that does not fail is passing.
    pub(in crate::services) result: Result<(Status, String), CheckError>,
    pub(in crate::services) duration: Duration,
}

impl Timer {
    pub(super) fn at(due: Instant) -> Self {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        Self { id: TaskId(NEXT_ID.fetch_add(1, Ordering::Relaxed)), due }
    }

    pub(super) fn after(delay: Duration, now: Now) -> Self {
        Self::at(saturating_deadline(now.instant, delay))
    }

    pub(super) fn task(self, work: Work) -> Task {
        Task { id: self.id, due: self.due, work }
    }
}

/// Returns `start + delay`, with the delay capped so that no duration from a client or a file can overflow.
pub(super) fn saturating_deadline(start: Instant, delay: Duration) -> Instant {
    const MAX_DELAY: Duration = Duration::from_secs(30 * 365 * 24 * 3_600);
    start + delay.min(MAX_DELAY)
}

/// Clears `timer` if it belongs to the task `id`, and returns whether it did.
pub(super) fn take_if_finished(timer: &mut Option<Timer>, id: TaskId) -> bool {
    timer.take_if(|timer| timer.id == id).is_some()
}

impl Target {
    pub(in crate::services) fn socket_address(&self, node_ip: IpAddr) -> SocketAddr {
        SocketAddr::new(self.ip.unwrap_or(node_ip), self.port)
    }
}
