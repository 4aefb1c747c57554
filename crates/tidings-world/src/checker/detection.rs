//! Checks that crashed nodes are not reported as live: the time bound of F1, and F5 for newcomers.

use tidings_core::{Generation, MemberState, Moment, NodeId};

use super::{Checker, NodeRecord, Promise};
use crate::node::NodeIndex;
use crate::simulation::Simulation;

/// Up to this many crashed nodes count as few.
const FEW_CRASHES_LIMIT: usize = 2;
/// The number of intervals within which every node detects a crash, if few nodes are down.
const DETECTION_INTERVALS_FEW_CRASHES: u32 = 15;
/// The same, if more nodes are down.
const DETECTION_INTERVALS_MANY_CRASHES: u32 = 30;

impl Checker {
    /// Records that the scenario's faults are over.
    pub(crate) fn on_faults_ended(&mut self, now: Moment) {
        self.faults_ended_at = Some(now);
    }

    /// Since when nothing has hindered failure detection. Returns `None` while something does.
    fn undisturbed_since(&self) -> Option<Moment> {
        if !self.assumptions.is_close {
            None
        } else if self.assumptions.no_false_conviction {
            Some(Moment::default())
        } else {
            self.faults_ended_at
        }
    }

    /// F5: the node at `place` has just met `id` and reported it as live. That is wrong if every node that could have
    /// introduced `id` had already marked this generation as unreachable.
    pub(super) fn check_new_member_not_convicted(
        &mut self,
        now: Moment,
        place: NodeIndex,
        id: NodeId,
        generation: Generation,
    ) {
        // Otherwise the introduction may have been written long before it arrived.
        let is_fresh = self.assumptions.is_prompt && self.assumptions.is_heard;
        let is_down = self.owner_history(id).is_some_and(|ghost| ghost.running_processes.is_empty());
        if !is_fresh || !is_down {
            return;
        }
        let interval = self.node_record_mut(place).interval;
        let ran_lately = |view: &NodeRecord| {
            let ghost = view.node_id.and_then(|me| self.owner_history(me));
            ghost.is_some_and(|ghost| {
                !ghost.running_processes.is_empty()
                    || ghost.last_unavailable_at.is_some_and(|at| now.since(at) < interval)
            })
        };
        let others = self
            .node_records
            .iter()
            .enumerate()
            .filter(|(other, view)| *other != place.0 && ran_lately(view));
        let mut opinions = others.filter_map(|(_, view)| view.observed_members.get(&id)).peekable();
        let is_unanimous = opinions.peek().is_some()
            && opinions.all(|seen| {
                seen.event_view.member_state == Some(MemberState::Unreachable)
                    && seen
                        .last_conviction
                        .is_some_and(|(at, of, _)| of == generation && now.since(at) >= interval)
            });
        if is_unanimous {
            let name = self.display_name(id);
            let what = format_args!("meets {name} as live, which all others have marked as unreachable");
            self.record_violation(Promise::F5, now, place, what);
        }
    }
}

impl Simulation {
    /// F1: no running node still reports a node as live that crashed longer ago than the manual allows.
    pub(crate) fn check_detection_time(&mut self) {
        let Some((place, id)) = self.find_overdue_detection() else { return };
        let now = self.now;
        if let Some(checker) = &mut self.checker {
            let name = checker.display_name(id);
            let what = format_args!("still takes {name} for live, long after it crashed");
            checker.record_violation(Promise::F1, now, place, what);
        }
    }

    /// Finds a running node, and a crashed node that it should have marked as unreachable by now.
    fn find_overdue_detection(&self) -> Option<(NodeIndex, NodeId)> {
        let checker = self.checker.as_ref()?;
        let undisturbed_since = checker.undisturbed_since()?;
        let down = checker.owner_histories.iter().filter(|(_, ghost)| ghost.running_processes.is_empty());
        let down: Vec<_> =
            down.filter_map(|(&id, ghost)| Some((id, ghost, ghost.last_unavailable_at?))).collect();
        let limit = if down.len() <= FEW_CRASHES_LIMIT {
            DETECTION_INTERVALS_FEW_CRASHES
        } else {
            DETECTION_INTERVALS_MANY_CRASHES
        };
        for place in self.node_indices().into_iter().filter(|&place| self.is_up(place)) {
            let core = self.core(place);
            let view = checker.node_records.get(place.0)?;
            for &(id, ghost, crashed_at) in &down {
                let Some(seen) = view.observed_members.get(&id) else { continue };
                // A node that came back lately is given sixty intervals (D7).
                if seen.event_view.member_state != Some(MemberState::Live)
                    || core.recovery_reporter(&ghost.name).is_some()
                {
                    continue;
                }
                let since = crashed_at.max(undisturbed_since).max(seen.live_since.unwrap_or_default());
                if self.now.since(since) > limit * view.interval {
                    return Some((place, id));
                }
            }
        }
        None
    }
}
