//! Draining: takes an instance of this node out of service until its process has been restarted.
//!
//! A drain ends automatically in two cases: the instance's health checks show that the process stopped, or
//! `restart_detection` sees a new socket listening on the instance's port. Maintenance, in contrast, ends only
//! on an operator's command.

use std::time::Duration;

use super::InstanceState;
use super::checks::Checks;
use super::effects::{Effects, Transition};
use super::task::{Now, Target, Task, TaskId, Timer, Work, take_if_finished};
use crate::services::restart_detection::DrainedProcessState;

/// How long an instance may stay drained before the node's status warns about it.
const LONG_DRAIN_THRESHOLD: Duration = Duration::from_secs(600);

/// The drain of an instance.
#[derive(Debug, Clone)]
pub(super) struct Drain {
    pub(super) process: DrainedProcessState,
    /// The task that waits for a new process. `None` once it has seen one.
    restart_watch: Option<Timer>,
    /// The timer for [`LONG_DRAIN_THRESHOLD`]. `None` once that time has passed.
    reminder: Option<Timer>,
}

impl Drain {
    pub(super) fn new(process: DrainedProcessState, now: Now) -> Self {
        Self {
            process,
            restart_watch: Some(Timer::after(Duration::ZERO, now)),
            reminder: Some(Timer::after(LONG_DRAIN_THRESHOLD, now)),
        }
    }

    /// Returns whether the instance has been drained for so long that the operator may have forgotten it.
    pub(super) fn has_lasted_too_long(&self) -> bool {
        self.reminder.is_none()
    }

    pub(super) fn tasks(&self, target: &Target) -> impl Iterator<Item = Task> {
        let await_restart =
            |timer: Timer| timer.task(Work::AwaitRestart(self.process.clone(), target.clone()));
        let reminder = self.reminder.map(|timer| timer.task(Work::Wake));
        self.restart_watch.map(await_restart).into_iter().chain(reminder)
    }
}

impl InstanceState {
    /// Returns whether the instance's checks are failing right now, which a drain has to know when it begins.
    pub(in crate::services) fn is_failing_now(&self) -> bool {
        self.is_known_down() && !self.checks.have_passed()
    }

    pub(super) fn is_known_down(&self) -> bool {
        self.unheard_ttls.is_known_down(&self.checks)
    }

    /// Drains `process`, the one that is running now. It may already have replaced a process that was drained
    /// earlier. An instance in maintenance stays there, because only an operator may end maintenance.
    pub(in crate::services) fn drain(&mut self, process: DrainedProcessState, now: Now) -> Effects {
        self.handle(now, |state, effects| {
            if !state.instance.is_in_maintenance() {
                state.drain = Some(Drain::new(process, now));
                // After a crash, the instance may be back before its next regular check.
                state.checks.probe_at_once(false, now);
            }
            effects.publish_and_save();
        })
    }

    pub(super) fn on_drain_task_finished(&mut self, id: TaskId, now: Now, effects: &mut Effects) {
        let was_down = self.is_known_down();
        if self.unheard_ttls.finish_task(id) {
            self.end_drain_after_result(was_down, now, effects);
        }
        let Some(drain) = &mut self.drain else { return };
        take_if_finished(&mut drain.reminder, id);
        if take_if_finished(&mut drain.restart_watch, id) {
            self.checks.probe_at_once(true, now);
            self.record_listener(true, now, effects);
        }
    }

    /// Records that a probe could not connect. That shows that the drained process is gone, whereas a timeout
    /// or an error status does not.
    pub(super) fn record_process_exit(&mut self, effects: &mut Effects) {
        if let Some(drain) = self.drain.as_mut().filter(|drain| !drain.process.has_ended) {
            drain.process.has_ended = true;
            effects.should_save = true;
        }
    }

    /// Ends the drain if a check has just had a result that shows that the drained process is gone.
    /// `was_down` says whether the instance was failing before that result.
    pub(super) fn end_drain_after_result(&mut self, was_down: bool, now: Now, effects: &mut Effects) {
        let is_down = self.is_known_down();
        let Some(drain) = &mut self.drain else { return };
        if self.checks.have_passed() {
            effects.should_save |= std::mem::take(&mut drain.process.was_failing);
        }
        // An instance that was already failing may recover without a restart, so only a new failure counts.
        // The checks keep the instance out of service from here on.
        let has_failed = is_down && !was_down && !drain.process.was_failing;
        let has_returned = drain.process.has_ended && self.checks.have_passed();
        if has_failed || has_returned {
            self.end_drain(now, effects);
        }
    }

    /// Ends the drain if a new process listens, and the checks have found out how healthy that process is.
    pub(super) fn end_drain_after_restart(&mut self, now: Now, effects: &mut Effects) {
        let has_restarted = self.drain.as_ref().is_some_and(|drain| drain.restart_watch.is_none());
        if has_restarted && !self.checks.awaits_result() {
            self.end_drain(now, effects);
        }
    }

    fn end_drain(&mut self, now: Now, effects: &mut Effects) {
        self.drain = None;
        if let Checks::Native(check) = &mut self.checks
            && check.schedule.ttl().is_none()
        {
            check.health.start_over(now.instant);
        }
        if !self.checks.is_down() {
            effects.transitions.push(Transition::BackInService);
        }
        effects.publish_and_save();
    }
}
