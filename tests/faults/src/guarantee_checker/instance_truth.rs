//! What an instance's own agent must, and may, publish about the instance at each time.

use super::Rule;
use super::bounds::{
    HARMLESS_HANG_SECS, NAME_RETRY_SECS, REPAIR_SECS, SCHEDULING_SECS, detection_secs, first_result_secs,
    recovery_secs,
};
use super::cluster_model::{ClusterModel, NodeTimeline};
use crate::clients::service_registration::RESTORE_INTERVAL_SECS;
use crate::cluster::service_definitions::TTL_EDIT_SECS;
use crate::cluster::service_layout::{CHECK_INTERVAL_SECS, CheckKind, HostNames, Instance};
use crate::results::run_history::ClusterCondition::{
    Editing, LostRegistrations, MaybeOut, MaybeRenewed, NamesBroken, Out, Registered, Renewed,
};
use crate::results::run_history::{Outage, Port};
use crate::results::time_set::{Span, TimeSet};

/// The times at which one rule forbids an instance to be passing.
pub(super) struct KnownOutage {
    pub(super) rule: Rule,
    pub(super) times: TimeSet,
    /// How long the instance's agent had to notice the outage, before each of the `times`.
    pub(super) detection_secs: f64,
}

pub(super) struct InstanceTruth {
    pub(super) instance: Instance,
    pub(super) certainly_out: Vec<KnownOutage>,
    /// The instance may be unregistered.
    pub(super) maybe_absent: TimeSet,
    /// The agent may call the instance failing.
    pub(super) maybe_failing: TimeSet,
    /// Lookups may omit the instance even as a fallback.
    pub(super) maybe_unusable: TimeSet,
    /// The instance may be anything other than passing.
    pub(super) maybe_not_passing: TimeSet,
}

impl InstanceTruth {
    pub(super) fn new(model: &ClusterModel<'_>, port: Port) -> Self {
        let instance = model.history.instances[&port];
        let timelines = InstanceTimelines { model, port, instance, owner: &model.nodes[&instance.node] };
        let unregistered = timelines.unregistered();
        let maybe_unhealthy =
            timelines.maybe_unhealthy().union(&timelines.until_new_instance_passes(&unregistered));
        let unchecked_after_restart = timelines.until_first_result(&timelines.restarts_that_lose_health());
        let maybe_removed = timelines.maybe_removed(&maybe_unhealthy.union(&unchecked_after_restart));
        let maybe_failing = maybe_unhealthy.union(&timelines.until_new_instance_passes(&maybe_removed));
        let maybe_unusable = maybe_failing.union(&timelines.maybe_withdrawn());
        let maybe_doubtful = timelines.until_recovered(&timelines.maybe_out(Outage::NoCheckResult), 0.0);
        Self {
            instance,
            certainly_out: timelines.certainly_out(),
            maybe_absent: unregistered.union(&maybe_removed),
            maybe_failing,
            maybe_not_passing: maybe_unusable.union(&maybe_doubtful).union(&unchecked_after_restart),
            maybe_unusable,
        }
    }
}

struct InstanceTimelines<'a> {
    model: &'a ClusterModel<'a>,
    port: Port,
    instance: Instance,
    owner: &'a NodeTimeline,
}

impl InstanceTimelines<'_> {
    fn out(&self, outage: Outage) -> TimeSet {
        self.model.history.times(Out(self.port, outage))
    }

    fn maybe_out(&self, outage: Outage) -> TimeSet {
        self.model.history.times(MaybeOut(self.port, outage))
    }

    fn lost_registrations(&self) -> TimeSet {
        self.model.history.times(LostRegistrations(self.instance.node))
    }

    fn unregistered(&self) -> TimeSet {
        self.model.history.times(Registered(self.port)).complement().union(&self.lost_registrations())
    }

    /// Returns the times at which the agent runs the instance's check on schedule. An edit starts a new check.
    fn checking(&self) -> TimeSet {
        self.owner.active.minus(&self.model.history.times(Editing(self.port)))
    }

    /// Returns the times at which the check runs and has results.
    fn getting_results(&self) -> TimeSet {
        self.checking().minus(&self.maybe_out(Outage::NoCheckResult))
    }

    /// Returns the restarts after which the agent has no current result. After a smooth restart it has one,
    /// unless the check was in trouble, or its definition may have changed during the restart.
    fn restarts_that_lose_health(&self) -> TimeSet {
        let outages =
            [Outage::Exit, Outage::Hang, Outage::NoCheckResult].map(|outage| self.maybe_out(outage));
        let troubled: TimeSet =
            outages.into_iter().chain([self.model.history.times(Editing(self.port))]).collect();
        let is_carried_over = |restart: Span| {
            self.owner.smooth_restarts.overlaps(restart)
                && !troubled.overlaps(restart.extend_into_past(REPAIR_SECS))
        };
        self.owner.restarts().spans().filter(|&restart| !is_carried_over(restart)).collect()
    }

    fn certainly_out(&self) -> Vec<KnownOutage> {
        let immediate = |rule, times| KnownOutage { rule, times, detection_secs: 0.0 };
        let detected = |rule, outage, able_to_notice| KnownOutage {
            rule,
            times: self.detected(outage, &able_to_notice),
            detection_secs: detection_secs(self.instance, outage),
        };
        let withdrawn = self.out(Outage::Drain).union(&self.out(Outage::Maintenance));
        let mut certainly_out = vec![immediate(Rule::WithdrawnInstanceNotLive, withdrawn)];
        match self.instance.check {
            CheckKind::None => {}
            CheckKind::Ttl => certainly_out.push(immediate(Rule::ExpiredTtlNotLive, self.ttl_expired())),
            CheckKind::Http => certainly_out.extend([
                detected(Rule::ExitedServiceNotLive, Outage::Exit, self.getting_results()),
                detected(Rule::HungServiceNotLive, Outage::Hang, self.getting_results()),
                detected(Rule::UncheckedServiceNotLive, Outage::NoCheckResult, self.checking()),
            ]),
        }
        certainly_out
    }

    /// Returns the times from the deadline for noticing each `outage` until the check can pass again.
    fn detected(&self, outage: Outage, able_to_notice: &TimeSet) -> TimeSet {
        let cannot_pass: TimeSet = [Outage::Exit, Outage::Hang, Outage::NoCheckResult]
            .into_iter()
            .map(|outage| self.out(outage))
            .collect();
        let from_deadline = |span: Span| {
            let noticed_at =
                able_to_notice.first_stretch_end(span.start, detection_secs(self.instance, outage));
            let end = cannot_pass.span_at(span.start)?.end;
            (noticed_at < span.end).then_some(Span { start: noticed_at, end })
        };
        self.out(outage).spans().filter_map(from_deadline).collect()
    }

    fn ttl_expired(&self) -> TimeSet {
        let mut maybe_running = self.model.history.times(MaybeRenewed(self.port));
        // A paused agent cannot receive heartbeats, so it restarts a running TTL when it resumes.
        for pause in self.owner.paused.union(&self.model.stalls).spans() {
            if maybe_running.overlaps(pause) {
                let restarted = Span { end: pause.end + self.instance.ttl_secs() + TTL_EDIT_SECS, ..pause };
                maybe_running = maybe_running.spans().chain([restarted]).collect();
            }
        }
        maybe_running.move_ends(SCHEDULING_SECS).complement()
    }

    /// Returns the times at which the check may rightly say that the instance fails.
    fn maybe_unhealthy(&self) -> TimeSet {
        match self.instance.check {
            CheckKind::None => TimeSet::default(),
            CheckKind::Ttl => {
                // Damage can take the last heartbeat with it.
                let renewed = self.model.history.times(Renewed(self.port));
                let lost = self.lost_registrations().move_ends(self.instance.ttl_secs());
                renewed.minus(&lost).complement()
            }
            CheckKind::Http => {
                let hangs = self.maybe_out(Outage::Hang).longer_than(HARMLESS_HANG_SECS);
                self.until_recovered(
                    &self.maybe_out(Outage::Exit).union(&hangs).union(&self.model.stalls),
                    0.0,
                )
            }
        }
    }

    fn maybe_withdrawn(&self) -> TimeSet {
        // The agent needs one more run to see the new process that ends a drain.
        let drained = self.until_recovered(&self.maybe_out(Outage::Drain), CHECK_INTERVAL_SECS);
        // A departure drains the node's instances until the node is back.
        let departed = extend_by_stretch(&self.owner.departed, &self.owner.serving, 0.0);
        drained.union(&self.maybe_out(Outage::Maintenance)).union(&departed)
    }

    /// Extends each of `outages` to the deadline for noticing that it is over.
    fn until_recovered(&self, outages: &TimeSet, extra_secs: f64) -> TimeSet {
        let passing = self.getting_results().minus(&self.maybe_out(Outage::Hang));
        extend_by_stretch(outages, &passing, recovery_secs(self.instance) + extra_secs)
    }

    /// Extends each span of `absent` to the deadline for the new registration to pass. An instance that is
    /// registered while its name does not resolve has no last address to check.
    fn until_new_instance_passes(&self, absent: &TimeSet) -> TimeSet {
        if self.instance.host_names != HostNames::AddressAndCheck {
            return self.until_first_result(absent);
        }
        let names_broken = self.model.history.times(NamesBroken(self.instance.node));
        let until_resolved = |span: Span| {
            let broken =
                names_broken.spans().filter(|broken| broken.start <= span.end && span.start <= broken.end);
            Span { end: broken.map(|broken| broken.end + NAME_RETRY_SECS).fold(span.end, f64::max), ..span }
        };
        self.until_first_result(&absent.spans().map(until_resolved).collect())
    }

    /// Extends each of `starts`, after which the agent has no result for the instance, to the deadline for the
    /// first one.
    fn until_first_result(&self, starts: &TimeSet) -> TimeSet {
        if self.instance.check != CheckKind::Http {
            return starts.clone();
        }
        // A first run without a result is repeated only after an interval.
        let no_results = self.maybe_out(Outage::NoCheckResult).move_ends(CHECK_INTERVAL_SECS);
        let passing = self.checking().minus(&no_results).minus(&self.maybe_out(Outage::Hang));
        extend_by_stretch(starts, &passing, first_result_secs(self.instance))
    }

    /// Returns the times at which `remove_after` may have removed the instance, and the test has not yet
    /// registered it again. Maintenance stops the timer, which then starts again from zero.
    fn maybe_removed(&self, maybe_failing: &TimeSet) -> TimeSet {
        let Some(remove_after_secs) = self.instance.remove_after_secs() else { return TimeSet::default() };
        let overdue = maybe_failing.minus(&self.out(Outage::Maintenance)).delay_starts(remove_after_secs);
        extend_by_stretch(&overdue, &self.owner.active, 2.0 * RESTORE_INTERVAL_SECS)
    }
}

/// Extends each span of `times` until `progress` has held for `secs` after its end.
fn extend_by_stretch(times: &TimeSet, progress: &TimeSet, secs: f64) -> TimeSet {
    times.spans().map(|span| Span { end: progress.first_stretch_end(span.end, secs), ..span }).collect()
}
