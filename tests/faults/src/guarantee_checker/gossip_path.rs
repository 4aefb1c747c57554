//! When, and how fast, news of one node (the owner) must reach another (the observer).

use super::bounds::{
    CONGESTED_HEALTH_SECS, CRASH_WATCH_SECS, ISOLATION_SECS, LOSSY_REPAIR_SECS, MASS_FAILURE_SECS,
    ONE_WAY_SECS, PUSH_SECS, REJECTION_END_SECS, REPAIR_SECS, SCHEDULING_SECS, SILENCE_SECS,
    WATCH_SETUP_SECS,
};
use super::cluster_model::ClusterModel;
use super::deadlines::Deadlines;
use super::link_capacity::Bottleneck;
use crate::clients::workload::STATUS_POLL_SECS;
use crate::fault_plan::SHORT_FORGET_AFTER_SECS;
use crate::results::run_history::ClusterCondition::{
    Ballast, CutOff, IncomingBlocked, LowLimits, OutgoingBlocked, Rejecting, ShortRetention, Throttled,
};
use crate::results::run_history::Node;
use crate::results::time_set::{Span, TimeSet};

/// The timelines of one observer's relation to one owner.
#[derive(Default)]
pub(super) struct GossipPath {
    /// For the owner's keys and messages, which arrive in order.
    pub(super) updates: Deadlines,
    /// For what lookups say about the owner's instances, which overtakes a backlog.
    pub(super) health: Deadlines,
    /// For an instance's failure to take effect, even if its update cannot cross a partition.
    pub(super) withdrawals: Deadlines,
    /// For the observer to notice that the owner does not respond.
    pub(super) silence: Deadlines,
    /// For the crash watch, or a rejection of the owner's size, to take effect in lookups.
    pub(super) prompt_verdicts: Deadlines,
    /// The observer has a reason to doubt the owner's instances.
    pub(super) out_of_contact: TimeSet,
    /// The owner is away, other than for a planned restart.
    pub(super) owner_away: TimeSet,
    /// The observer may have dropped the owner's state, after `forget_after`.
    pub(super) forgettable: TimeSet,
    /// The owner's process is certainly dead or suspended.
    pub(super) owner_silent: TimeSet,
    /// The crash watch must have told the observer that the owner is dead.
    pub(super) crash_known: TimeSet,
    /// No packet passes between the two in either direction.
    pub(super) cut: TimeSet,
    /// No packet passes in at least one direction, so neither can fetch anything from the other.
    pub(super) blocked: TimeSet,
    /// The owner may be too large for the observer's limits.
    pub(super) maybe_rejected: TimeSet,
    /// The observer reports that it rejects the owner's updates, and its interfaces have had the time to show it.
    pub(super) rejected: TimeSet,
}

impl GossipPath {
    pub(super) fn new(model: &ClusterModel<'_>, observer: Node, owner: Node) -> Self {
        let history = model.history;
        let observer_times = &model.nodes[&observer];
        let owner_times = &model.nodes[&owner];
        if observer == owner {
            let updates = Deadlines::default().or(owner_times.active.clone(), PUSH_SECS);
            return Self {
                health: updates.clone(),
                withdrawals: updates.clone(),
                updates,
                out_of_contact: owner_times.serving.complement(),
                ..Self::default()
            };
        }
        let separated = observer_times.isolated.symmetric_difference(&owner_times.isolated);
        let both_active = observer_times.active.intersection(&owner_times.active);
        let links = LinkConditions::new(model, observer, owner);
        let undisturbed = both_active.minus(&separated).minus(&links.bad);
        let maybe_rejected = possible_rejections(model, observer, owner, &separated, &undisturbed);
        let flowing_if_connected = both_active.minus(&maybe_rejected);
        let flowing = flowing_if_connected.minus(&separated);
        let updates = Deadlines::default()
            .or(flowing.minus(&model.push_unreliable), PUSH_SECS)
            .or_behind(&links.backlog, flowing.minus(&links.bad), REPAIR_SECS)
            .or_behind(&links.backlog, flowing.clone(), LOSSY_REPAIR_SECS);
        let health = updates
            .clone()
            .or(flowing.minus(&links.bad), REPAIR_SECS)
            .or(flowing.minus(&links.lossy), CONGESTED_HEALTH_SECS)
            .or(flowing, LOSSY_REPAIR_SECS);
        let owner_away = owner_times.serving.complement().minus(&owner_times.smooth_restarts);
        let unreachable: TimeSet = [
            owner_away.clone(),
            owner_times.long_pauses.clone(),
            observer_times.long_pauses.clone(),
            separated,
        ]
        .into_iter()
        .collect();
        let two_way = history.times(IncomingBlocked).intersection(&history.times(OutgoingBlocked));
        let cut = history.times(CutOff(observer)).symmetric_difference(&history.times(CutOff(owner)));
        Self {
            withdrawals: health.clone().or(flowing_if_connected.minus(&links.bad), ONE_WAY_SECS),
            health,
            updates,
            silence: silence_deadlines(model, observer),
            prompt_verdicts: Deadlines::default()
                .or(observer_times.active.minus(&observer_times.isolated), CRASH_WATCH_SECS),
            out_of_contact: unreachable.union(&model.stalls).union(&maybe_rejected),
            owner_away,
            // The time counts from the last contact, and a short contact may go unnoticed.
            forgettable: unreachable
                .close_gaps(REPAIR_SECS)
                .delay_starts(SHORT_FORGET_AFTER_SECS - REPAIR_SECS)
                .intersection(&history.times(ShortRetention)),
            owner_silent: owner_times
                .process
                .complement()
                .union(&owner_times.paused)
                .move_ends(-SCHEDULING_SECS),
            crash_known: watched_crashes(model, observer, owner),
            cut: cut.intersection(&two_way).move_ends(-SCHEDULING_SECS),
            blocked: cut.move_ends(-SCHEDULING_SECS),
            maybe_rejected,
            rejected: confirmed_times(history.spans_for(Rejecting { observer, owner }))
                .intersection(&observer_times.active)
                .delay_starts(PUSH_SECS),
        }
    }
}

/// The state of the best route from an owner to an observer.
struct LinkConditions {
    /// The route drops packets, or breaks connections.
    lossy: TimeSet,
    /// The route is lossy or slow.
    bad: TimeSet,
    /// The route may be busy with bulk data.
    backlog: TimeSet,
}

impl LinkConditions {
    fn new(model: &ClusterModel<'_>, observer: Node, owner: Node) -> Self {
        let lossy = model.lossy_times(observer, owner);
        let relayed = model.relay_times(observer, owner);
        let bad = [
            lossy.clone(),
            model.capacity.limited_at(Bottleneck::Link(observer)),
            model.capacity.limited_at(Bottleneck::Link(owner)),
            model.capacity.limited_at(Bottleneck::Path { from: owner, to: observer }).minus(&relayed),
        ];
        let upload = model.upload_backlogs.get(&owner).cloned().unwrap_or_default();
        let backlog = if owner.is_pod() {
            model.state_backlogs[&observer].clone()
        } else {
            upload.union(&model.download_backlog(observer, Some(owner)))
        };
        Self { lossy, bad: bad.into_iter().collect(), backlog }
    }
}

fn silence_deadlines(model: &ClusterModel<'_>, observer: Node) -> Deadlines {
    let observer_times = &model.nodes[&observer];
    let few_failures =
        observer_times.active.minus(&model.mass_failures).minus(&model.history.times(Throttled(observer)));
    let with_helpers = few_failures.minus(&observer_times.isolated);
    Deadlines::default()
        .or(with_helpers, SILENCE_SECS)
        .or(few_failures, ISOLATION_SECS)
        .or(observer_times.active.clone(), MASS_FAILURE_SECS)
}

/// Returns the times from each of the status requests in `reports` to the start of the next, unless a request
/// between them reported otherwise. The condition may have ended while the last response was on its way.
fn confirmed_times(reports: &[Span]) -> TimeSet {
    let pairs = reports.iter().zip(reports.iter().skip(1));
    pairs
        .filter(|(report, next)| next.start - report.end <= STATUS_POLL_SECS + SCHEDULING_SECS)
        .map(|(report, next)| Span { start: report.start, end: next.start })
        .collect()
}

/// Returns the times at which `observer` may reject the updates of `owner`. An observer that had the time to
/// notice the owner's size is excused only if its status reports the rejection.
fn possible_rejections(
    model: &ClusterModel<'_>,
    observer: Node,
    owner: Node,
    separated: &TimeSet,
    undisturbed: &TimeSet,
) -> TimeSet {
    let history = model.history;
    let reports = history.times(Rejecting { observer, owner });
    let is_excused = |ballast: &Span| {
        reports.overlaps(*ballast)
            || undisturbed.first_stretch_end(ballast.start, LOSSY_REPAIR_SECS) > ballast.end
    };
    // If the owner shrinks behind a partition, every copy on the observer's side stays too large.
    let until_contact =
        |ballast: Span| Span { end: separated.span_at(ballast.end).unwrap_or(ballast).end, ..ballast };
    let excused: TimeSet =
        history.times(Ballast(owner)).spans().filter(is_excused).map(until_contact).collect();
    excused.move_ends(REJECTION_END_SECS).intersection(&history.times(LowLimits(observer)))
}

/// Returns the times at which the crash watch must have reported a dead process of `owner`, which it does
/// unless one of the exceptions in `docs/reference/known-limits.md` applies.
fn watched_crashes(model: &ClusterModel<'_>, observer: Node, owner: Node) -> TimeSet {
    let owner_times = &model.nodes[&owner];
    let observer_times = &model.nodes[&observer];
    let disruptions: TimeSet =
        [&owner_times.long_pauses, &owner_times.isolated, &observer_times.isolated, &model.stalls]
            .into_iter()
            .cloned()
            .collect();
    let other_hosts = model.nodes.iter().filter(|&(&node, _)| node != owner && !node.is_pod());
    let others_faulty: TimeSet = other_hosts
        .map(|(_, host)| host.active.complement().union(&host.isolated))
        .chain([
            model.any_bad_link.clone(),
            model.mass_failures.clone(),
            model.history.times_on_any_host(Throttled),
        ])
        .collect();
    let known_from_deadline = |down: Span| {
        let known_at = down.start + CRASH_WATCH_SECS;
        let verdict = Span { start: down.start, end: known_at };
        let watching = verdict.extend_into_past(WATCH_SETUP_SECS);
        let observer_process = observer_times.process.span_at(down.start)?;
        let is_watched = owner_times.process.covers(Span { end: down.start, ..watching })
            && observer_times.active.covers(watching)
            && !others_faulty.overlaps(watching)
            && !disruptions.overlaps(watching);
        is_watched.then_some(Span { start: known_at, end: down.end.min(observer_process.end) })
    };
    owner_times.process.complement().spans().filter_map(known_from_deadline).collect()
}
