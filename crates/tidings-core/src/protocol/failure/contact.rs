//! Signs of life: which nodes are heard of, which came back, and which are new.

use std::time::Duration;

use crate::protocol::failure::detection::Detection;
use crate::protocol::failure::rules::SILENT;
use crate::state::event::{Cause, EventKind};
use crate::state::evidence::Suspicion;
use crate::types::name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;
use crate::types::version::HeartbeatState;

/// The first answer to a newcomer names few nodes, since its address is not proved yet. There may be this many more. Where
/// there are many more, the answer says so.
const UNNAMED: usize = 32;

impl Detection<'_> {
    /// This node was told nothing for as long as it `slept`. What it did not hear meanwhile is no other node's fault. So
    /// all arrival clocks move on by that time, and no node is marked as unreachable for two intervals.
    pub(crate) fn wake_up(&mut self, slept: Duration) {
        let now = self.now.moment;
        self.detector.hold_until = now + 2 * self.config.interval;
        self.detector.strain.slept();
        // Others allow for an error of one interval when they are told that a node ran.
        if slept > self.config.interval {
            self.detector.resumed = now;
        }
        for id in self.cluster.live().to_vec() {
            if let Some(pulse) = self.pulse_mut(id) {
                pulse.last_contact = (pulse.last_contact + slept).min(now);
                if let Some(suspicion) = &mut pulse.suspicion {
                    for moment in [
                        &mut suspicion.first,
                        &mut suspicion.latest,
                        &mut suspicion.fresh,
                        &mut suspicion.last,
                    ] {
                        *moment = (*moment + slept).min(now);
                    }
                    suspicion.next = suspicion.next.map(|next| next + slept);
                }
            }
            self.look_again(id);
        }
    }

    /// Takes a heartbeat of `id` that was authored at `authored`. Only a newer heartbeat of the known life counts.
    /// Returns whether it is one. `None` if the node is not known.
    pub(crate) fn hear_life(&mut self, id: NodeId, head: HeartbeatState, authored: Moment) -> Option<bool> {
        let now = self.now.moment;
        let endpoint = self.cluster.life_mut(id)?;
        let known = endpoint.head();
        if head <= known || head.generation > known.generation {
            if flaw!(OldHeadsCount) && head == known {
                endpoint.pulse.refresh(now);
                self.sign_of_life(id, now, None);
            }
            return Some(false);
        }
        let authored = authored.max(endpoint.authored);
        endpoint.pulse.beat(authored.since(endpoint.authored), now.since(authored));
        endpoint.heartbeat = head.heartbeat;
        endpoint.authored = authored;
        let refuted = endpoint.pulse.refresh(authored);
        self.sign_of_life(id, authored, refuted);
        Some(true)
    }

    /// `id` itself sent a message in its known life. So it runs now, even if its heartbeat is not newer.
    pub(crate) fn hear_directly(&mut self, id: NodeId, head: HeartbeatState) {
        let now = self.now.moment;
        let Some(endpoint) = self.cluster.life_mut(id).filter(|endpoint| endpoint.head() == head) else {
            return;
        };
        let refuted = endpoint.pulse.refresh(now);
        self.sign_of_life(id, now, refuted);
    }

    /// Something showed that `id` ran at `at`. `refuted` is the suspicion that this ends, if there is one. Then the
    /// helpers are told.
    pub(super) fn sign_of_life(&mut self, id: NodeId, at: Moment, refuted: Option<Box<Suspicion>>) {
        self.detector.company.hear(id, at);
        if let Some(suspicion) = refuted {
            if suspicion.is_enough {
                self.record_return(id);
            }
            self.detector.probe_loss.failed(suspicion.failed);
            self.tell_helpers(id, at, &suspicion);
        }
        // In a calm cluster no node is suspected or unreachable, and this is called for every heartbeat that comes in.
        if !self.detector.suspected.is_empty() && self.rules().suspicion(id).is_none() && !flaw!(Unforgotten)
        {
            self.detector.suspected.remove(&id);
            self.detector.suspected_here.remove(&id);
        }
        let given_up = !self.cluster.roll(MemberState::Unreachable).is_empty()
            && self.cluster.standing(id) == Some(MemberState::Unreachable);
        if given_up || flaw!(Returned) && self.cluster.standing(id) == Some(MemberState::Departed) {
            self.revive(id, at);
        }
    }

    /// Takes back an unreachable node that shows signs of life, if they are fresh enough not to mark it as unreachable
    /// again at once. They have to be newer than its silence allows, and newer than the probes that it did not
    /// answer, even if these are forgotten.
    ///
    /// `at` is when the node ran. `last_contact` does not say that, since it moves on while this node sleeps.
    fn revive(&mut self, id: NodeId, at: Moment) {
        let is_silent = self.rules().silence(id) >= self.config.threshold;
        let fails_probes = self.rules().fails_probes(id);
        // Each node that passed a heartbeat on told its age without the time on the way.
        let late = self.config.interval + 4 * self.round_trip.unwrap_or_default();
        let unanswered_since = self.detector.company.unanswered_since(id);
        let has_run = Some(at) >= unanswered_since.map(|since| since + late) || flaw!(Haunting);
        let forgiven = has_run && !is_silent && !fails_probes && !flaw!(Unforgiven);
        if forgiven && self.shows_life_now(id, at) && self.cluster.enter(id, MemberState::Live) {
            self.record_return(id);
            self.look_again(id);
            self.say(id, EventKind::Live);
            self.tell_of_return(id);
            self.try_another();
        }
    }

    /// Whether the unreachable node `id`, which ran at `at`, can be taken to run now.
    ///
    /// When a partition heals, peers relay the last heartbeats of nodes that died during it, and these are new here. So a
    /// heartbeat that is older than usual counts only if it was authored after the first such heartbeat arrived. A running
    /// node gets there however long its heartbeats travel, and a dead one never does.
    fn shows_life_now(&mut self, id: NodeId, at: Moment) -> bool {
        let now = self.now.moment;
        let floor = self.rules().floor();
        let spacing = self.cluster.endpoint(id).map_or(floor, |endpoint| endpoint.pulse.mean(floor));
        now.since(at) <= SILENT * spacing || at >= self.detector.company.record_old_heartbeat(id, now)
    }

    fn record_return(&mut self, id: NodeId) {
        self.detector.company.take_back(id, self.now.moment);
        self.outbox.returned.push(id);
    }

    /// So many unknown nodes were named. The age of heartbeats depends on the size of the cluster. If there are `many` more,
    /// silence says nothing for a while.
    pub(crate) fn expect_strangers(&mut self, count: usize, many: bool) {
        self.detector.strangers = count;
        if many {
            self.detector.learns_until = self.now.moment + 2 * self.config.interval;
            self.detector.hold_until = self.detector.hold_until.max(self.detector.learns_until);
        }
    }

    /// Decides on a node of which nothing is believed yet. `is_unreachable` is the verdict of the node that introduced it.
    ///
    /// Without a verdict, the node is live unless its heartbeat is stale. The introducer may be of an earlier release,
    /// or may have just woken from a long pause.
    pub(crate) fn judge_newcomer(&mut self, id: NodeId, is_unreachable: bool) {
        let now = self.now.moment;
        if self.cluster.endpoint(id).is_some_and(|endpoint| endpoint.has_departed()) {
            return;
        }
        if is_unreachable && !flaw!(VerdictsIgnored) {
            self.cluster.enter(id, MemberState::Unreachable);
            self.adopt_verdict(id);
            let phi = self.rules().silence(id).max(self.config.threshold);
            return self.say(id, EventKind::Unreachable { phi, cause: Cause::Attempts });
        }
        let floor =
            self.rules().floor_among(self.cluster.live().len() + self.detector.strangers.max(UNNAMED));
        let phi = self.cluster.endpoint(id).map_or(0.0, |endpoint| endpoint.pulse.silence(now, floor));
        let threshold = self.config.threshold;
        if phi < threshold || now < self.detector.learns_until {
            self.cluster.enter(id, MemberState::Live);
            if let Some(endpoint) = self.cluster.life_mut(id).filter(|_| phi < threshold) {
                endpoint.pulse.meet(now.since(endpoint.authored));
            }
            self.look_again(id);
            self.say(id, EventKind::Live);
        } else {
            self.cluster.enter(id, MemberState::Unreachable);
            self.say(id, EventKind::Unreachable { phi, cause: Cause::Silence });
        }
    }

    /// Records that another node has marked `id` as unreachable. That took at least the patience, so heartbeats from
    /// before then don't bring `id` back.
    fn adopt_verdict(&mut self, id: NodeId) {
        self.detector.company.mark_unreachable(id, self.now.moment - self.config.patience());
    }

    /// A known node is in a new life. What was believed of the old one no longer holds. Only how often its heartbeats
    /// come, and how late, still does, since that depends on the way that they take.
    pub(crate) fn judge_restart(&mut self, id: NodeId, is_unreachable: bool) {
        let Some(endpoint) = self.cluster.life_mut(id) else { return };
        let authored = endpoint.authored;
        endpoint.pulse.begin_life(authored);
        // The new life may be over as well. So the probes that the node has not answered still count.
        if self.cluster.standing(id) != Some(MemberState::Unreachable) {
            self.detector.company.forget(id);
        }
        self.detector.suspected_here.remove(&id);
        match self.cluster.standing(id) {
            Some(MemberState::Live) => self.look_again(id),
            Some(MemberState::Unreachable) if is_unreachable => self.adopt_verdict(id),
            Some(MemberState::Unreachable) => self.revive(id, authored),
            Some(MemberState::Departed) | None => self.judge_newcomer(id, is_unreachable),
        }
        // A start does not count as a return.
        self.detector.company.forget_return(id);
    }

    /// `id` announced its departure.
    pub(crate) fn see_off(&mut self, id: NodeId) {
        self.detector.company.forget(id);
        self.put_to_rest(id, MemberState::Departed);
        self.say(id, EventKind::Departed);
    }

    /// Moves `id` to `standing`, and no longer watches it.
    pub(super) fn put_to_rest(&mut self, id: NodeId, standing: MemberState) {
        self.detector.suspected_here.remove(&id);
        self.cluster.look(id, |_| Moment::NEVER);
        self.cluster.enter(id, standing);
    }

    /// Another node sent a message. If this node heard from none before, the evidence that it gathered was its own
    /// fault.
    pub(crate) fn hear_any(&mut self) {
        let now = self.now.moment;
        let interval = self.config.interval;
        let alone_for = self.rules().alone_for();
        self.detector.company.hear_message(now);
        if alone_for < SILENT * interval {
            return;
        }
        self.detector.company.end_alone(now);
        if alone_for > self.config.patience() + SILENT * interval {
            self.outbox.returned.extend_from_slice(self.cluster.live());
        }
        self.detector.hold_until = self.detector.hold_until.max(now + 2 * interval);
        self.detector.resumed = now;
        for id in std::mem::take(&mut self.detector.suspected) {
            if let Some(pulse) = self.pulse_mut(id) {
                pulse.suspicion = None;
            }
        }
        self.detector.suspected_here.clear();
    }
}
