//! When, and how fast, news of one node (the owner) must reach another (the observer).

use super::KnownFailure;
use super::bounds::{
    CRASH_WATCH_SECS, FLAP_DAMPING_SECS, ISOLATION_SECS, LOSSY_REPAIR_SECS, MASS_FAILURE_SECS, ONE_WAY_SECS,
    PUSH_SECS, REJECTION_END_SECS, REPAIR_SECS, SCHEDULING_SECS, SILENCE_SECS,
};
use super::cluster_model::ClusterModel;
use crate::fault_plan::{DEFAULT_RETENTION_SECS, SHORT_FORGET_AFTER_SECS};
use crate::run_history::ClusterCondition::{
    Ballast, CutOff, Degraded, IncomingBlocked, LowLimits, MessageBurst, OutgoingBlocked, PacketLoss,
    Rejecting, ShortRetention,
};
use crate::run_history::Node;
use crate::time_set::{DISTANT_PAST, ElapsedSecs, Span, TimeSet};
use crate::workload::STATUS_POLL_SECS;

/// The size from which a value may not fit into a datagram together with other updates.
const LARGE_VALUE_BYTES: usize = 1_000;
/// For how long an agent stays with one slow transfer, according to guarantee 6.
const SLOW_TRANSFER_SECS: f64 = 60.0;
/// For how long an agent stays with a transfer that makes no progress.
const STUCK_TRANSFER_SECS: f64 = 10.0;

/// A promise that news arrives once the circumstances in `applies` have lasted for `secs`.
struct Deadline {
    applies: TimeSet,
    secs: f64,
}

/// The deadlines for one kind of news, of which the first to pass counts.
#[derive(Default)]
pub(super) struct Deadlines(Vec<Deadline>);

impl Deadlines {
    fn or(mut self, applies: TimeSet, secs: f64) -> Self {
        self.0.push(Deadline { applies, secs });
        self
    }

    /// Returns the time before which all news must have arrived by `now`.
    pub(super) fn horizon(&self, now: ElapsedSecs) -> ElapsedSecs {
        let horizons = self.0.iter().map(|deadline| deadline.applies.last_stretch_start(now, deadline.secs));
        horizons.fold(DISTANT_PAST, f64::max)
    }
}

/// The timelines of one observer's relation to one owner.
#[derive(Default)]
pub(super) struct GossipPath {
    /// For the owner's changes.
    pub(super) updates: Deadlines,
    /// For an instance's failure to take effect, even if its update cannot cross a partition.
    pub(super) withdrawals: Deadlines,
    /// For the observer to notice that the owner does not respond.
    pub(super) silence: Deadlines,
    /// The observer has a reason to doubt the owner's instances.
    pub(super) out_of_contact: TimeSet,
    /// The observer may have dropped the owner's state, after `forget_after`.
    pub(super) forgettable: TimeSet,
    /// The owner's process is certainly dead or suspended.
    pub(super) owner_silent: TimeSet,
    /// The crash watch must have told the observer that the owner is dead.
    pub(super) crash_known: TimeSet,
    /// No packet passes between the two in either direction.
    pub(super) cut: TimeSet,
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
            return Self {
                updates: Deadlines::default().or(owner_times.active.clone(), PUSH_SECS),
                out_of_contact: owner_times.serving.complement(),
                ..Self::default()
            };
        }
        let separated = observer_times.isolated.symmetric_difference(&owner_times.isolated);
        let both_active = observer_times.active.intersection(&owner_times.active);
        let own_links_bad: TimeSet = [PacketLoss, Degraded(observer), Degraded(owner)]
            .into_iter()
            .map(|condition| history.times(condition))
            .collect();
        let undisturbed = both_active.minus(&separated).minus(&own_links_bad);
        let maybe_rejected = possible_rejections(model, observer, owner, &undisturbed);
        let flowing_if_connected = both_active.minus(&maybe_rejected).minus(&excused_backlogs(
            model,
            observer,
            owner,
            &own_links_bad,
        ));
        let flowing = flowing_if_connected.minus(&separated);
        let unreachable: TimeSet = [
            owner_times.serving.complement(),
            owner_times.long_pauses.clone(),
            observer_times.long_pauses.clone(),
            separated,
        ]
        .into_iter()
        .collect();
        let two_way = history.times(IncomingBlocked).intersection(&history.times(OutgoingBlocked));
        let cut = history.times(CutOff(observer)).symmetric_difference(&history.times(CutOff(owner)));
        Self {
            updates: Deadlines::default()
                .or(flowing.minus(&model.push_unreliable), PUSH_SECS)
                .or(flowing.minus(&own_links_bad), REPAIR_SECS)
                .or(flowing, LOSSY_REPAIR_SECS),
            withdrawals: Deadlines::default().or(flowing_if_connected.minus(&own_links_bad), ONE_WAY_SECS),
            silence: silence_deadlines(model, observer),
            out_of_contact: unreachable.union(&model.stalls).union(&maybe_rejected),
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
            maybe_rejected,
            rejected: history
                .times(Rejecting { observer, owner })
                .close_gaps(STATUS_POLL_SECS + SCHEDULING_SECS)
                .intersection(&observer_times.active)
                .delay_starts(PUSH_SECS),
        }
    }
}

fn silence_deadlines(model: &ClusterModel<'_>, observer: Node) -> Deadlines {
    let observer_times = &model.nodes[&observer];
    let few_failures = observer_times.active.minus(&model.mass_failures);
    Deadlines::default()
        .or(few_failures.minus(&observer_times.isolated), SILENCE_SECS)
        .or(few_failures, ISOLATION_SECS)
        .or(observer_times.active.clone(), MASS_FAILURE_SECS)
}

/// Returns the times at which `observer` may reject the updates of `owner`. An observer that had the time to
/// notice the owner's size is excused only if its status reports the rejection.
fn possible_rejections(
    model: &ClusterModel<'_>,
    observer: Node,
    owner: Node,
    undisturbed: &TimeSet,
) -> TimeSet {
    let history = model.history;
    let reports = history.times(Rejecting { observer, owner });
    let is_excused = |ballast: &Span| {
        reports.overlaps(*ballast)
            || undisturbed.first_stretch_end(ballast.start, LOSSY_REPAIR_SECS) > ballast.end
    };
    let excused: TimeSet = history.times(Ballast(owner)).spans().filter(is_excused).collect();
    excused.move_ends(REJECTION_END_SECS).intersection(&history.times(LowLimits(observer)))
}

/// Returns the times at which a known failure holds back the updates of `owner`.
fn excused_backlogs(
    model: &ClusterModel<'_>,
    observer: Node,
    owner: Node,
    own_links_bad: &TimeSet,
) -> TimeSet {
    let history = model.history;
    let mut backlogs = TimeSet::default();
    // Any host may be chosen as the source of a transfer.
    let held_up = |transfers: TimeSet, bad_link: &TimeSet, max_secs: f64| {
        let is_slow =
            |transfer: &Span| bad_link.overlaps(Span { end: transfer.end + REPAIR_SECS, ..*transfer });
        let slow_transfers: TimeSet = transfers.spans().filter(is_slow).collect();
        slow_transfers.move_ends(max_secs).intersection(&bad_link.move_ends(STUCK_TRANSFER_SECS))
    };
    if model.excuses(KnownFailure::UpdateBehindLargeTransfer) {
        let writes =
            history.writes.iter().filter(|(key, _)| key.owner == owner).flat_map(|(_, writes)| writes);
        let large_writes =
            writes.filter(|write| write.value.is_some_and(|value| value.len >= LARGE_VALUE_BYTES));
        let transfers = [
            large_writes.map(|write| write.time).collect(),
            history.times(Ballast(owner)),
            model.nodes[&owner].restarts(),
            model.nodes[&observer].isolated.symmetric_difference(&model.nodes[&owner].isolated),
        ];
        backlogs = held_up(transfers.into_iter().collect(), &model.any_bad_link, SLOW_TRANSFER_SECS)
            .union(&held_up(history.times_on_any_host(Ballast), own_links_bad, SLOW_TRANSFER_SECS));
    }
    if model.excuses(KnownFailure::UpdateBehindMessages) {
        let bursts = history.times(MessageBurst(owner));
        backlogs = backlogs.union(&held_up(bursts, &model.any_bad_link, DEFAULT_RETENTION_SECS));
    }
    backlogs
}

/// Returns the times at which the crash watch must have reported a dead process of `owner`, which it does
/// unless one of the exceptions in `docs/operations.md` applies.
fn watched_crashes(model: &ClusterModel<'_>, observer: Node, owner: Node) -> TimeSet {
    let owner_times = &model.nodes[&owner];
    let observer_times = &model.nodes[&observer];
    let possible_recoveries: TimeSet =
        [&owner_times.long_pauses, &owner_times.isolated, &observer_times.isolated, &model.stalls]
            .into_iter()
            .cloned()
            .collect();
    let damped = possible_recoveries.move_ends(REPAIR_SECS + FLAP_DAMPING_SECS);
    let other_hosts = model.nodes.iter().filter(|&(&node, _)| node != owner && !node.is_pod());
    let others_faulty: TimeSet = other_hosts
        .map(|(_, host)| host.active.complement().union(&host.isolated))
        .chain([model.any_bad_link.clone(), model.mass_failures.clone()])
        .collect();
    let known_from_deadline = |down: Span| {
        let known_at = down.start + CRASH_WATCH_SECS;
        let verdict = Span { start: down.start, end: known_at };
        // Watch connections take a few intervals to open after any change.
        let watching = verdict.extend_into_past(2.0 * REPAIR_SECS);
        let observer_process = observer_times.process.span_at(down.start)?;
        let is_watched = owner_times.process.covers(Span { end: down.start, ..watching })
            && observer_times.active.covers(watching)
            && !others_faulty.overlaps(watching)
            && !damped.overlaps(verdict);
        is_watched.then_some(Span { start: known_at, end: down.end.min(observer_process.end) })
    };
    owner_times.process.complement().spans().filter_map(known_from_deadline).collect()
}
