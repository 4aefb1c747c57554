//! When nodes are judged, and what follows.
//!
//! A node that has contact with others decides quickly, since the fault is not its own. A node that is alone marks no
//! single node as unreachable. After a while, it marks all others together.

use crate::protocol::failure::detection::Detection;
use crate::protocol::failure::indirect::FULL_REPORT;
use crate::protocol::failure::rules::SILENT;
use crate::protocol::failure::verdict::Verdict;
use crate::state::event::{Cause, EventKind};
use crate::types::name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;

/// For how many intervals a node is alone before it marks all others as unreachable.
const ALONE: u32 = 10;

impl Detection<'_> {
    /// Marks nodes as unreachable if there is enough evidence against them.
    pub(crate) fn judge_all(&mut self) {
        let now = self.now.moment;
        while let Some(id) = self.cluster.due(now) {
            if self.judge(id) {
                self.look_again(id);
            }
        }
        for id in self.detector.suspected.iter().copied().collect::<Vec<_>>() {
            self.judge(id);
        }
    }

    /// Marks `id` as unreachable if it is live and there is enough evidence against it. Returns whether it is still
    /// live.
    pub(super) fn judge(&mut self, id: NodeId) -> bool {
        let Some(case) = self.rules().case(id) else { return false };
        if flaw!(Unconvicted) && id.0.is_multiple_of(3) {
            return true;
        }
        let verdict = case.verdict();
        if verdict == Verdict::CameBackLately {
            self.note_return(id);
        }
        let Verdict::Unreachable { phi, cause, since } = verdict else {
            let span = self.config.patience() + SILENT * self.config.interval;
            if let Some(suspicion) = self.pulse_mut(id).and_then(|pulse| pulse.suspicion.as_mut()) {
                suspicion.is_persistent = suspicion.is_ripe(span);
            }
            return true;
        };
        self.mark_unreachable(id, since, phi, cause);
        false
    }

    /// The evidence against `id` would be enough if it had not come back lately. If it answers now, that counts as another
    /// return.
    fn note_return(&mut self, id: NodeId) {
        if let Some(suspicion) = self.pulse_mut(id).and_then(|pulse| pulse.suspicion.as_mut()) {
            suspicion.is_enough = true;
        }
    }

    fn mark_unreachable(&mut self, id: NodeId, first: Moment, phi: f64, cause: Cause) {
        self.put_to_rest(id, MemberState::Unreachable);
        self.detector.company.mark_unreachable(id, first);
        self.report_failures(id, FULL_REPORT);
        if !flaw!(ConvictionUntold) {
            self.say(id, EventKind::Unreachable { phi, cause });
        }
    }

    /// Marks all other nodes as unreachable together, if this node has been alone for ten intervals.
    pub(crate) fn mark_all_unreachable(&mut self) {
        let interval = self.config.interval;
        let unheard_for = self.now.moment.since(self.detector.company.heard_at());
        if unheard_for < ALONE * interval || self.detector.is_on_hold(self.now.moment) {
            return;
        }
        if self.rules().alone_for() < ALONE * interval && !self.rules().all_are_silent() {
            return;
        }
        let first = self.detector.company.heard_at();
        for id in self.cluster.live().to_vec() {
            let last_contact =
                self.cluster.endpoint(id).map_or(first, |endpoint| endpoint.pulse.last_contact);
            if self.rules().is_damped(id, last_contact) {
                self.note_return(id);
                continue;
            }
            let phi = self.rules().silence(id).max(self.config.threshold);
            self.mark_unreachable(id, first, phi, Cause::Attempts);
        }
    }
}
