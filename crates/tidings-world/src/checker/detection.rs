//! Checks that crashed nodes are not reported as live: the time bound of F1, and F5 for newcomers.

use tidings_core::{Generation, MemberState, Moment, NodeId};

use super::{Checker, Promise, View};
use crate::node::Place;
use crate::simulation::Simulation;

/// Up to this many crashed nodes count as few.
const FEW: usize = 2;
/// The number of intervals within which every node detects a crash, if few nodes are down.
const DETECTION_OF_FEW: u32 = 15;
/// The same, if more nodes are down.
const DETECTION_OF_MANY: u32 = 30;

impl Checker {
    /// Records that the scenario's faults are over.
    pub(crate) fn faults_ended(&mut self, now: Moment) {
        self.calm_since = Some(now);
    }

    /// Since when nothing has hindered failure detection. Returns `None` while something does.
    fn undisturbed_since(&self) -> Option<Moment> {
        if !self.expectation.is_close {
            None
        } else if self.expectation.no_false_conviction {
            Some(Moment::default())
        } else {
            self.calm_since
        }
    }

    /// F5: the node at `place` has just met `id` and reported it as live. That is wrong if every node that could have
    /// introduced `id` had already marked this generation as unreachable.
    pub(super) fn check_introduction(
        &mut self,
        now: Moment,
        place: Place,
        id: NodeId,
        generation: Generation,
    ) {
        // Otherwise the introduction may have been written long before it arrived.
        let is_fresh = self.expectation.is_prompt && self.expectation.is_heard;
        let is_down = self.ghost(id).is_some_and(|ghost| ghost.running.is_empty());
        if !is_fresh || !is_down {
            return;
        }
        let interval = self.view(place).interval;
        let ran_lately = |view: &View| {
            let ghost = view.me.and_then(|me| self.ghost(me));
            ghost.is_some_and(|ghost| {
                !ghost.running.is_empty() || ghost.away_at.is_some_and(|at| now.since(at) < interval)
            })
        };
        let others =
            self.views.iter().enumerate().filter(|(other, view)| *other != place.0 && ran_lately(view));
        let mut opinions = others.filter_map(|(_, view)| view.seen.get(&id)).peekable();
        let is_unanimous = opinions.peek().is_some()
            && opinions.all(|seen| {
                seen.picture.standing == Some(MemberState::Unreachable)
                    && seen
                        .conviction
                        .is_some_and(|(at, of, _)| of == generation && now.since(at) >= interval)
            });
        if is_unanimous {
            let name = self.name(id);
            let what = format_args!("meets {name} as live, which all others have marked as unreachable");
            self.break_promise(Promise::F5, now, place, what);
        }
    }
}

impl Simulation {
    /// F1: no running node still reports a node as live that crashed longer ago than the manual allows.
    pub(crate) fn check_detection_time(&mut self) {
        let Some((place, id)) = self.overdue_detection() else { return };
        let now = self.now;
        if let Some(checker) = &mut self.checker {
            let name = checker.name(id);
            let what = format_args!("still takes {name} for live, long after it crashed");
            checker.break_promise(Promise::F1, now, place, what);
        }
    }

    /// Finds a running node, and a crashed node that it should have marked as unreachable by now.
    fn overdue_detection(&self) -> Option<(Place, NodeId)> {
        let checker = self.checker.as_ref()?;
        let undisturbed_since = checker.undisturbed_since()?;
        let down = checker.ghosts.iter().filter(|(_, ghost)| ghost.running.is_empty());
        let down: Vec<_> = down.filter_map(|(&id, ghost)| Some((id, ghost, ghost.away_at?))).collect();
        let limit = if down.len() <= FEW { DETECTION_OF_FEW } else { DETECTION_OF_MANY };
        for place in self.places().into_iter().filter(|&place| self.is_up(place)) {
            let core = self.core(place);
            let view = checker.views.get(place.0)?;
            for &(id, ghost, crashed_at) in &down {
                let Some(seen) = view.seen.get(&id) else { continue };
                // A node that came back lately is given sixty intervals (D7).
                if seen.picture.standing != Some(MemberState::Live)
                    || core.returned_through(&ghost.name).is_some()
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
