//! Which nodes others take for live, and what that rests on: S5, S11, F2 to F5.

use std::time::Duration;

use tidings_core::{
    Body, Event, EventKind, Generation, Gossiper, Heartbeat, HeartbeatEntry, HeartbeatState, MemberState,
    Message, Moment, NodeId,
};

use super::{Checker, Promise, View};
use crate::node::{Place, SimNode};

/// For how many intervals after a conviction a node does not convict the same life again.
const SPAN: u32 = 45;
/// For how long a node may look for another process of its name before it takes part.
const BEGINS: Duration = Duration::from_secs(2);
/// For how many intervals after a start, a pause or slowness a node may be convicted for that. A node that has run for
/// longer is not convicted.
const SETTLED: u32 = 12;

impl Checker {
    /// A node told its user of `event`.
    pub(crate) fn says(&mut self, now: Moment, place: Place, core: &Gossiper, event: &Event) {
        let id = self.ids.get(&event.node).copied().unwrap_or_else(|| event.node.id());
        let view = self.view(place);
        view.touched.push(id);
        let is_mine = view.me == Some(id);
        if let Some(what) = view.seen.entry(id).or_default().picture.live_on(event, is_mine) {
            let name = self.name(id);
            self.break_promise(Promise::S11, now, place, format_args!("tells that {name} {what}"));
        }
        let is_belief = !matches!(
            event.kind,
            EventKind::Set { .. } | EventKind::Deleted { .. } | EventKind::StreamFailed { .. }
        );
        if is_belief {
            self.believed_at = Some(now);
        }
        match &event.kind {
            EventKind::Set { .. } | EventKind::Deleted { .. } => {
                if is_mine {
                    self.says_own_change(core, id, event);
                }
                self.says_change(now, place, id, event);
            }
            EventKind::StreamFailed { .. } => self.count("streams given up"),
            EventKind::Forgotten { remembered_for } => {
                self.says_forgotten(now, place, core, id, now + *remembered_for);
            }
            EventKind::Joined => self.look_for_the_dead(now, place, core, id),
            EventKind::Restarted => {
                self.count("restarts seen");
                self.view(place).seen.entry(id).or_default().live_since = Some(now);
            }
            EventKind::Live => self.says_live(now, place, core, id, event),
            EventKind::Unreachable { .. } => self.says_unreachable(now, place, core, id, event),
            EventKind::Departed => {
                self.count("departures seen");
                let seen = self.view(place).seen.entry(id).or_default();
                let before = seen.picture.standing.replace(MemberState::Departed);
                let twice = before == Some(MemberState::Departed) && seen.departed >= Some(event.generation);
                seen.departed = seen.departed.max(Some(event.generation));
                if twice {
                    let what = format!("tells twice that {} departed", self.name(id));
                    self.break_promise(Promise::S11, now, place, format_args!("{what}"));
                }
            }
        }
    }

    /// A node forgot `id`. It keeps the death certificate until `until`.
    fn says_forgotten(&mut self, now: Moment, place: Place, core: &Gossiper, id: NodeId, until: Moment) {
        self.count("forgotten nodes");
        if self.ghost(id).is_some_and(|ghost| !ghost.running.is_empty()) {
            self.count("forgotten nodes that ran");
        }
        let all = core.forgotten(Moment::default());
        let head = all.iter().find(|forgotten| forgotten.name.id() == id);
        let head = head.map(|one| HeartbeatState {
            generation: one.generation,
            heartbeat: one.heartbeat.unwrap_or(Heartbeat(u64::MAX)),
        });
        self.longest_memory = self.longest_memory.max(until.since(now));
        let entered = until - self.longest_memory;
        let seen = self.view(place).seen.entry(id).or_default();
        let was_live = seen.picture.standing == Some(MemberState::Live);
        // The death certificate may come from another node, which entered it earlier.
        *seen = seen.forgotten(head.unwrap_or_default(), entered.min(now), until);
        self.view(place).forgotten.push(id);
        self.topics.forget(place, id);
        if was_live {
            let what = format!("forgets {}, which it takes for live", self.name(id));
            self.break_promise(Promise::F2, now, place, format_args!("{what}"));
        }
    }

    /// Updates until when death certificates are kept. They may end sooner than was told, because other nodes entered
    /// them earlier.
    pub(super) fn look_at_the_forgotten(
        &mut self,
        now: Moment,
        place: Place,
        node: &SimNode,
        core: &Gossiper,
    ) {
        let view = self.view(place);
        let shown = node.moment(now);
        let View { forgotten, seen, .. } = view;
        forgotten.retain(|id| {
            let Some(seen) = seen.get_mut(id).filter(|seen| seen.forgotten.is_some()) else { return false };
            let left = core.remembers(*id, shown);
            // Clocks differ by a hundredth.
            let until = left.map(|left| now + left * 98 / 100);
            seen.forgotten = seen.forgotten.zip(until).map(|((head, at, _), until)| (head, at, until));
            until.is_some()
        });
    }

    /// S5: a forgotten node is known again by a greater head than it had then, if it ran since, or in a later life.
    fn look_for_the_dead(&mut self, now: Moment, place: Place, core: &Gossiper, id: NodeId) {
        let forgotten = self.view(place).seen.entry(id).or_default().forgotten.take();
        let Some((before, at, _)) = forgotten.filter(|(.., until)| now < *until) else { return };
        self.count("forgotten nodes that came back");
        let head = core.head(id).unwrap_or_default();
        // A message may have been on its way when the node was forgotten. It may also have waited for a node that
        // slept.
        let late = 3 * self.view(place).interval + self.longest_sleep;
        let has_run = self.ghost(id).is_none_or(|ghost| {
            !ghost.running.is_empty() || ghost.away_at.is_some_and(|away| away + late >= at)
        });
        if head <= before || head.generation == before.generation && !has_run {
            let what = format!("knows {} again, forgotten at {before:?}, by {head:?}", self.name(id));
            self.break_promise(Promise::S5, now, place, format_args!("{what}"));
        }
    }

    fn says_live(&mut self, now: Moment, place: Place, core: &Gossiper, id: NodeId, event: &Event) {
        let head = core.head(id).unwrap_or_default();
        let seen = self.view(place).seen.entry(id).or_default();
        let before = seen.picture.standing.replace(MemberState::Live);
        let returned = seen.departed.is_some_and(|departed| departed >= event.generation);
        let convicted_at = seen.convicted_at.take();
        let unheard_since = seen.conviction.and_then(|(_, _, unheard_since)| unheard_since);
        let is_unfounded = !seen.was_heard && convicted_at.is_some_and(|convicted_at| head <= convicted_at);
        seen.was_heard = false;
        seen.live_since = Some(now);
        if before.is_none() {
            self.check_introduction(now, place, id, event.generation);
        }
        if before == Some(MemberState::Unreachable) {
            self.count("revivals");
        }
        let name = self.name(id);
        if returned {
            let what = format_args!("takes {name} back in generation {}, which departed", event.generation);
            self.break_promise(Promise::S5, now, place, what);
        } else if before == Some(MemberState::Live) {
            self.break_promise(Promise::S11, now, place, format_args!("tells twice that {name} is live"));
        } else if is_unfounded {
            let what = format_args!("takes {name} back on no newer sign of life than it was convicted with");
            self.break_promise(Promise::F5, now, place, what);
        } else if before == Some(MemberState::Unreachable)
            && unheard_since.is_some_and(|at| self.is_dead_since(place, id, at))
        {
            let what = format_args!("takes {name} back, which has been down since before it did not answer");
            self.break_promise(Promise::F5, now, place, what);
        }
    }

    /// Whether `id` is down, and went down clearly before `then`.
    fn is_dead_since(&mut self, place: Place, id: NodeId, then: Moment) -> bool {
        let slack = self.view(place).interval / 4;
        let ghost = self.ghost(id).filter(|ghost| ghost.running.is_empty());
        self.expectation.is_prompt
            && ghost.and_then(|ghost| ghost.away_at).is_some_and(|away| away + slack < then)
    }

    fn says_unreachable(&mut self, now: Moment, place: Place, core: &Gossiper, id: NodeId, event: &Event) {
        self.count("convictions");
        // A message that brought evidence may have begun another life of the node since.
        let of_that_life = HeartbeatState { generation: event.generation, heartbeat: Heartbeat(u64::MAX) };
        let head = core.head(id).unwrap_or_default().min(of_that_life);
        let expectation = self.expectation;
        let view = self.view(place);
        let holds = view.holds_until.is_some_and(|until| now < until);
        let interval = view.interval;
        let seen = view.seen.entry(id).or_default();
        let before = seen.picture.standing.replace(MemberState::Unreachable);
        seen.convicted_at = Some(head);
        seen.was_heard = false;
        let last = seen.conviction.replace((now, event.generation, core.unanswered_since(id)));
        let again = last.filter(|(_, life, _)| *life == event.generation).map(|(at, ..)| now.since(at));
        let was_live = before == Some(MemberState::Live);
        // A new life of a departed node may be old news when it comes.
        let is_newcomer = before.is_none()
            || before == Some(MemberState::Departed) && seen.departed < Some(event.generation);
        let name = self.name(id);
        let kind = &event.kind;
        // A newcomer can be unreachable from the start, also just after this node slept. It was never taken for live.
        if holds && was_live {
            self.break_promise(Promise::F3, now, place, format_args!("convicts {name} just after it slept"));
        } else if !is_newcomer && !was_live {
            self.break_promise(Promise::S11, now, place, format_args!("convicts {name} twice: {kind:?}"));
        } else if was_live && expectation.no_false_conviction && self.runs_well(now, id, SETTLED * interval) {
            self.break_promise(
                Promise::F2,
                now,
                place,
                format_args!("convicts {name}, which runs: {kind:?}"),
            );
        } else if was_live
            && expectation.is_close
            && self.is_its_life(id, event.generation)
            && self.are_both_well(now, place, id, SETTLED * interval)
        {
            let what = format_args!("convicts {name}, which is as well as itself: {kind:?}");
            self.break_promise(Promise::F2, now, place, what);
        } else if let Some(after) = again.filter(|after| was_live && *after < SPAN * interval) {
            let what = format_args!("convicts {name} again after {after:?}: {kind:?}");
            self.break_promise(Promise::F4, now, place, what);
        }
        if was_live && self.ghost(id).is_some_and(|ghost| !ghost.running.is_empty()) {
            self.count("false convictions");
        }
    }

    /// Whether `id` has run for `span`, and was neither paused nor slow meanwhile.
    pub(super) fn runs_well(&self, now: Moment, id: NodeId, span: Duration) -> bool {
        let stands_still =
            |place: &Place| self.views.get(place.0).is_some_and(|view| view.paused_at.is_some());
        let ghost = self.ghost(id).filter(|ghost| !ghost.running.is_empty());
        let ghost = ghost.filter(|ghost| !ghost.running.iter().any(stands_still));
        ghost.is_some_and(|ghost| {
            now.since(ghost.up_since) >= span + BEGINS && ghost.away_at.is_none_or(|at| now.since(at) >= span)
        })
    }

    /// Whether `id` runs in that life. No other node may know of a new life, for example if the only seed is down.
    fn is_its_life(&self, id: NodeId, generation: Generation) -> bool {
        let own = |place: &Place| self.views.get(place.0).and_then(|view| view.own);
        let is_that = |place: &Place| own(place).is_some_and(|own| own.generation == generation);
        self.ghost(id).is_some_and(|ghost| ghost.running.iter().any(is_that))
    }

    /// F5: no node tells a head that is ahead of its owner.
    pub(super) fn look_at_heads(&mut self, now: Moment, place: Place, message: &Message) {
        let heads: &[HeartbeatEntry] = match &message.body {
            Body::Syn(syn) => &syn.heads,
            Body::Ack(ack) => &ack.heads,
            Body::Push(push) => &push.heads,
            Body::Help(evidence) | Body::Report(evidence) => std::slice::from_ref(&evidence.head),
            Body::Ack2(_) | Body::Fetch(_) | Body::FetchPieces(_) | Body::Piece(_) => &[],
            Body::Who(_) | Body::Namesake(_) | Body::Refusal(_) | Body::Rumor(_) | Body::Ask(_) => &[],
            Body::Reply(_) | Body::Receipt(_) | Body::Check(_) | Body::Seen(_) => &[],
        };
        let is_ahead = |line: &&HeartbeatEntry| {
            let life = self.ghosts.get(&line.id).and_then(|ghost| ghost.lives.get(&line.generation));
            life.is_some_and(|life| line.heartbeat > life.heartbeat)
        };
        if let Some(line) = heads.iter().find(is_ahead).copied() {
            let name = self.name(line.id);
            let beat = line.heartbeat;
            self.break_promise(Promise::F5, now, place, format_args!("tells heartbeat {beat} of {name}"));
        }
    }
}
