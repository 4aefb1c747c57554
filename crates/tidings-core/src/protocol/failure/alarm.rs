//! Evidence that all nodes should hear of at once: new strong evidence, and news that refutes it.
//!
//! [`alarms`](Detection::alarms) says what there is to tell. Rumors carry it along the ring of ids, however other news is
//! told.

use std::time::Duration;

use crate::protocol::failure::detection::Detection;
use crate::protocol::failure::rules::Rules;
use crate::state::evidence::Told;
use crate::types::name::NodeId;
use crate::types::time::Moment;
use crate::wire::message::Evidence;
use crate::wire::size;

/// How many alarms are given in an interval at most. Evidence that comes in between waits for the next alarm.
const OFTEN: u32 = 10;

impl Detection<'_> {
    /// Lets all nodes be told, if the evidence against `id` became strong, or the patience with it is over.
    pub(super) fn alarm(&mut self, id: NodeId) {
        let due = self.rules().due_to_tell(id);
        let Some(suspicion) = self.pulse_mut(id).and_then(|pulse| pulse.suspicion.as_mut()) else { return };
        if due > suspicion.told {
            suspicion.told = due;
            self.tell_all(id);
        }
    }

    /// `id` is back, and other nodes may not have heard that.
    pub(super) fn tell_of_return(&mut self, id: NodeId) {
        let heard = self.cluster.endpoint(id).map_or(self.now.moment, |endpoint| endpoint.pulse.last_contact);
        self.detector.refuted.insert(id, (heard, self.cluster.round()));
        self.tell_all(id);
    }

    /// Another node suspects this one. This node says that it runs.
    pub(super) fn refute_for_myself(&mut self) {
        self.tell_all(self.cluster.me());
    }

    /// The time from which on failed probes of `id` count, of those sent between `first` and `latest`. `None` if
    /// none count. If this node heard from `id` meanwhile, it says so, once. After the patience is over, that is too
    /// late, and `id` may have stopped just then. So the probes since count.
    pub(super) fn counts_from(&mut self, id: NodeId, first: Moment, latest: Moment) -> Option<Moment> {
        let endpoint = self.cluster.endpoint(id)?;
        // A pause shifts the time of the last contact, so only the heartbeat says when the node really ran.
        let is_shifted = endpoint.pulse.last_contact <= self.detector.resumed;
        let heard = if is_shifted { endpoint.authored } else { endpoint.pulse.last_contact };
        if heard < first {
            return Some(first);
        }
        if latest.since(first) >= self.config.patience() {
            return (heard < latest).then(|| heard + Duration::from_micros(1));
        }
        if self.detector.refuted.get(&id).is_none_or(|(at, _)| *at < first) {
            self.detector.refuted.insert(id, (heard, self.cluster.round()));
            self.tell_all(id);
        }
        None
    }

    fn tell_all(&mut self, id: NodeId) {
        self.detector.untold.insert(id);
    }

    /// What to tell all nodes now, unless there was an alarm just now.
    pub(crate) fn alarms(&mut self) -> Vec<Evidence> {
        if self.detector.alarm_due().is_none_or(|due| due > self.now.moment) {
            return Vec::new();
        }
        let evidence = self.news();
        if !evidence.is_empty() {
            // Under strain, rounds tell most of it.
            let wait = self.detector.strain.stretched(self.config.interval / OFTEN);
            self.detector.alarm_after = self.now.moment + wait;
        }
        evidence
    }

    /// Evidence that is strong and was not told yet, or news that refutes what was told: as much as fits a datagram. It
    /// counts as told from now on.
    fn news(&mut self) -> Vec<Evidence> {
        let mut room = self.config.datagram.saturating_sub(size::GREETING + size::LIST);
        let mut news = Vec::new();
        while let Some(&id) = self.detector.untold.first() {
            let rules = self.rules();
            let strong = rules.evidence(id).filter(|_| rules.is_strong(id));
            if let Some(evidence) = strong.or_else(|| rules.refutation(id)) {
                let Some(left) = room.checked_sub(size::evidence(&evidence)) else { return news };
                room = left;
                news.push(evidence);
            }
            self.detector.untold.pop_first();
        }
        news
    }
}

impl Rules<'_> {
    /// What all nodes should know of `id` by now. Even strong evidence is not told before two fifths of the patience are
    /// over. By then, most evidence that looks strong through losses is refuted. And nodes that hear from `id` in their
    /// next round still have time to say so.
    fn due_to_tell(&self, id: NodeId) -> Told {
        match self.suspicion(id).filter(|_| self.is_strong(id)) {
            Some(_) if self.fails_probes(id) => Told::Verdict,
            Some(suspicion) if self.now.since(suspicion.first) >= self.config.patience() * 2 / 5 => {
                Told::Alarm
            }
            Some(_) | None => Told::Nothing,
        }
    }

    /// The news that `id` ran after it was suspected.
    fn refutation(&self, id: NodeId) -> Option<Evidence> {
        let is_me = id == self.cluster.me();
        let (at, _) = if is_me { (self.now, 0) } else { *self.detector.refuted.get(&id)? };
        self.answer_of(id, at)
    }
}
