//! What a node learns of other nodes and their states, whichever message brings it.

use super::Gossiper;
use crate::programs::query::Way;
use crate::state::cluster::Learned;
use crate::state::event::EventKind;
use crate::types::bounds;
use crate::types::delta::{Delta, Introduction};
use crate::types::digest_entry::{DigestEntry, HeartbeatEntry};
use crate::types::limits::Limits;
use crate::types::name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::Time;
use crate::types::version::{Generation, Heartbeat, HeartbeatState, Version};
use crate::wire::message::{Sender, ShortHeartbeats};

/// What deltas brought.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Brought {
    /// Whether something was not known before.
    pub news: bool,
    /// Whether a delta builds upon versions that are missing here.
    pub gap: bool,
    /// Whether a delta was rejected because of this node's limits.
    pub rejected: bool,
}

impl Gossiper {
    /// A message came from `sender` itself. This is the freshest sign of life there can be.
    pub(super) fn hear(&mut self, now: Time, sender: Sender) {
        self.detector.company.listen_to(sender.id);
        if !self.backlog.is_pending(now.moment, &self.config)
            && !self.hear_life(now, sender.id, sender.head, now.moment)
        {
            self.detection(now).hear_directly(sender.id, sender.head);
        }
    }

    pub(super) fn hear_heads(&mut self, now: Time, heads: &[HeartbeatEntry]) {
        self.detector.count_heads(heads.len());
        for line in heads {
            let head = HeartbeatState { generation: line.generation, heartbeat: line.heartbeat };
            if !bounds::is_believable(now.wall, head, Version(0)) {
                self.drop_for("unbelievable");
            } else if line.id == self.cluster.me() {
                self.hear_of_myself(now, head);
            } else if !self.backlog.is_pending(now.moment, &self.config) {
                self.hear_life(now, line.id, head, now.moment - line.age);
            }
        }
    }

    /// Takes short heartbeats from a node that holds the same as this one.
    pub(super) fn hear_beats(&mut self, now: Time, run: &ShortHeartbeats) {
        for (place, beat) in (run.first as usize..).zip(&run.beats) {
            if let Some(head) = self.heartbeat_relay().head_of(place, beat) {
                self.hear_heads(now, std::slice::from_ref(&head));
            }
        }
    }

    /// Looks for this node's own state in `lines`. An entry that is further than this node's own one is of writes that
    /// it never made.
    pub(super) fn hear_lines(&mut self, now: Time, lines: &[DigestEntry]) {
        let me = self.cluster.me();
        for line in lines.iter().filter(|line| line.id == me) {
            if !bounds::is_believable_line(now.wall, line) {
                self.drop_for("unbelievable");
            } else if let Some(end) = line.certificate() {
                self.hear_of_my_end(now, end);
            } else {
                self.hear_of_my_state(line.generation, line.max);
            }
        }
    }

    /// Another node claims a heartbeat of this node. That changes nothing here, except that this node goes on above it.
    fn hear_of_myself(&mut self, now: Time, claim: HeartbeatState) {
        let own = self.cluster.own().head();
        if claim.generation > own.generation {
            self.owner.hear_claim(claim.generation);
        } else if claim.generation == own.generation && claim.heartbeat > own.heartbeat {
            let highest = bounds::highest_heartbeat(now.wall, own.generation);
            self.cluster.own_mut().heartbeat = Heartbeat(claim.heartbeat.0 + 1).min(highest);
        }
    }

    /// Takes `deltas`, which `from` sent by `way`.
    pub(super) fn apply(&mut self, now: Time, from: NodeId, way: Way, deltas: &[Delta]) -> Brought {
        let mut brought = Brought::default();
        for delta in deltas {
            let heartbeat = delta.introduction.as_ref().map_or(Heartbeat(0), |who| who.heartbeat);
            let head = HeartbeatState { generation: delta.generation, heartbeat };
            let line = delta.line();
            let end = line.certificate();
            let (head, max) = if end.is_some() { line.claim() } else { (head, delta.max) };
            if !bounds::is_believable(now.wall, head, max) {
                self.drop_for("unbelievable");
            } else if let Some(end) = end.filter(|_| delta.owner == self.cluster.me()) {
                self.hear_of_my_end(now, end);
            } else if delta.owner == self.cluster.me() {
                if let Some(who) = &delta.introduction {
                    self.name_checker().hear_of_namesake(now, delta.generation, who.address);
                }
                if flaw!(Overwritten) {
                    let limits = Limits { keys: self.config.max_keys, bytes: self.config.max_bytes };
                    self.cluster.change_own(|own| drop(own.apply(delta, now.moment, limits)));
                }
                self.hear_of_my_state(delta.generation, delta.through);
            } else {
                self.apply_to_other(now, from, delta, &mut brought);
                self.programs.queries.count_copy(delta, way);
                self.staleness_tracker().compare_with_peer(
                    now,
                    from,
                    [&DigestEntry { max: delta.max, ..line }],
                );
            }
        }
        brought
    }

    /// `deltas` came in, and `lines` of what else there is. Some may be of unknown nodes. If there are `many` more, it is
    /// not known yet how large the cluster is.
    pub(super) fn expect_strangers(
        &mut self,
        now: Time,
        deltas: &[Delta],
        lines: &[DigestEntry],
        many: bool,
    ) {
        let is_unknown = |id: &NodeId| self.cluster.endpoint(*id).is_none();
        let told = deltas.iter().map(|delta| delta.owner).filter(is_unknown).count();
        let named = lines.iter().map(|line| line.id).filter(is_unknown).count();
        self.detection(now).expect_strangers(told + named, many && told > 0);
    }

    /// Another node holds state of this node up to version `max` of `generation`. If this node never wrote that in its
    /// present life, it is from another life, and this node begins one above that.
    fn hear_of_my_state(&mut self, generation: Generation, max: Version) {
        let own = self.cluster.own().replica();
        if (generation, max) > (own.generation(), own.max_version()) {
            self.owner.hear_claim(generation);
        }
    }

    /// Whether `delta` introduces a node that all others have forgotten by now. A node that slept for days still has it.
    fn is_long_gone(&self, delta: &Delta) -> bool {
        let is_old = |who: &Introduction| who.age >= self.config.forgets_after();
        delta.introduction.as_ref().is_some_and(is_old)
            && self.cluster.endpoint(delta.owner).is_none()
            && !flaw!(Awakened)
    }

    fn apply_to_other(&mut self, now: Time, from: NodeId, delta: &Delta, brought: &mut Brought) {
        let id = delta.owner;
        let before = self.cluster.line(id);
        let floor = self.rules(now.moment).floor();
        let learned = if self.is_long_gone(delta) {
            Learned::Refused("forgotten")
        } else {
            self.cluster.apply(&self.retention().bounded(delta), now.moment, floor)
        };
        let is_unreachable = delta.introduction.as_ref().is_some_and(|who| who.is_unreachable);
        let changes = match learned {
            Learned::Nothing if delta.line().certificate().is_some() => {
                self.rumors.forget(id);
                return self.hear_of_an_end(now, from, delta);
            }
            Learned::Nothing => return,
            Learned::Refused(reason) => {
                self.rumors.forget(id);
                brought.rejected |= self.rejection_tracker().on_refused_delta(now, delta, reason);
                return self.drop_for(reason);
            }
            Learned::Gap => {
                brought.gap = true;
                return self.ask_for(id);
            }
            Learned::Newcomer(changes) => {
                self.say(now, id, EventKind::Joined);
                self.detection(now).judge_newcomer(id, is_unreachable);
                self.addresses().look_whether_it_is_reached(id);
                self.see_life_begin(id, delta.max);
                changes
            }
            Learned::Restart(changes) => {
                if !flaw!(RestartUntold) {
                    self.say(now, id, EventKind::Restarted);
                }
                self.addresses().look_where_it_is_now(id);
                self.detection(now).judge_restart(id, is_unreachable);
                self.see_life_begin(id, delta.max);
                changes
            }
            Learned::News(changes) => {
                self.programs.topics.see_state(&self.cluster, id);
                changes
            }
            Learned::Forgotten(certificate) => return self.forget(now, id, certificate),
        };
        self.streams.help(id);
        self.rejections.on_update(&self.cluster, id);
        brought.news = true;
        self.rumor_handler().heat(now, &before, from);
        self.hear_changes(now, id, changes);
        let departed = self.cluster.endpoint(id).is_some_and(|endpoint| endpoint.has_departed());
        if departed && self.cluster.standing(id) != Some(MemberState::Departed) {
            self.see_off(now, id);
        }
        if departed && !flaw!(Outlived) {
            self.end_ephemeral(now, id);
        }
    }

    fn ask_for(&mut self, id: NodeId) {
        match self.cluster.line(id).known() {
            Some((_, max)) => self.cluster.touch(id, max),
            None => self.wide = true,
        }
    }
}
