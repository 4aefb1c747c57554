//! Which nodes others take for live, and what that rests on: S5, S11, F2 to F5.

use std::time::Duration;

use tidings_core::{
    Body, Event, EventKind, Generation, Gossiper, Heartbeat, HeartbeatEntry, HeartbeatState, MemberState,
    Message, Moment, NodeId,
};

use super::{Checker, NodeRecord, Promise};
use crate::node::{NodeIndex, SimNode};

/// For how many intervals after a conviction a node does not convict the same life again.
const MIN_RECONVICTION_INTERVALS: u32 = 45;
/// For how long a node may look for another process of its name before it takes part.
const MAX_NAME_CHECK_TIME: Duration = Duration::from_secs(2);
/// For how many intervals after a start, a pause or slowness a node may be convicted for that. A node that has run for
/// longer is not convicted.
const STARTUP_GRACE_INTERVALS: u32 = 12;

impl Checker {
    /// A node told its user of `event`.
    pub(crate) fn on_event(&mut self, now: Moment, place: NodeIndex, core: &Gossiper, event: &Event) {
        let id = self.ids_by_name.get(&event.node).copied().unwrap_or_else(|| event.node.id());
        let view = self.node_record_mut(place);
        view.dirty_replicas.push(id);
        let is_mine = view.node_id == Some(id);
        if let Some(what) =
            view.observed_members.entry(id).or_default().event_view.apply_event(event, is_mine)
        {
            let name = self.display_name(id);
            self.record_violation(Promise::S11, now, place, format_args!("tells that {name} {what}"));
        }
        let is_belief = !matches!(
            event.kind,
            EventKind::Set { .. } | EventKind::Deleted { .. } | EventKind::StreamFailed { .. }
        );
        if is_belief {
            self.last_membership_change_at = Some(now);
        }
        match &event.kind {
            EventKind::Set { .. } | EventKind::Deleted { .. } => {
                if is_mine {
                    self.on_own_key_event(core, id, event);
                }
                self.on_key_event(now, place, id, event);
            }
            EventKind::StreamFailed { .. } => self.count_coverage("streams given up"),
            EventKind::Forgotten { remembered_for } => {
                self.on_forgotten_event(now, place, core, id, now + *remembered_for);
            }
            EventKind::Joined => self.check_no_resurrection(now, place, core, id),
            EventKind::Restarted => {
                self.count_coverage("restarts seen");
                self.node_record_mut(place).observed_members.entry(id).or_default().live_since = Some(now);
            }
            EventKind::Live => self.on_live_event(now, place, core, id, event),
            EventKind::Unreachable { .. } => self.on_unreachable_event(now, place, core, id, event),
            EventKind::Departed => {
                self.count_coverage("departures seen");
                let seen = self.node_record_mut(place).observed_members.entry(id).or_default();
                let before = seen.event_view.member_state.replace(MemberState::Departed);
                let twice = before == Some(MemberState::Departed)
                    && seen.departed_generation >= Some(event.generation);
                seen.departed_generation = seen.departed_generation.max(Some(event.generation));
                if twice {
                    let what = format!("tells twice that {} departed", self.display_name(id));
                    self.record_violation(Promise::S11, now, place, format_args!("{what}"));
                }
            }
        }
    }

    /// A node forgot `id`. It keeps the death certificate until `until`.
    fn on_forgotten_event(
        &mut self,
        now: Moment,
        place: NodeIndex,
        core: &Gossiper,
        id: NodeId,
        until: Moment,
    ) {
        self.count_coverage("forgotten nodes");
        if self.owner_history(id).is_some_and(|ghost| !ghost.running_processes.is_empty()) {
            self.count_coverage("forgotten nodes that ran");
        }
        let all = core.forgotten_nodes(Moment::default());
        let head = all.iter().find(|forgotten| forgotten.name.id() == id);
        let head = head.map(|one| HeartbeatState {
            generation: one.generation,
            heartbeat: one.heartbeat.unwrap_or(Heartbeat(u64::MAX)),
        });
        self.longest_certificate_ttl = self.longest_certificate_ttl.max(until.since(now));
        let entered = until - self.longest_certificate_ttl;
        let seen = self.node_record_mut(place).observed_members.entry(id).or_default();
        let was_live = seen.event_view.member_state == Some(MemberState::Live);
        // The death certificate may come from another node, which entered it earlier.
        *seen = seen.to_forgotten(head.unwrap_or_default(), entered.min(now), until);
        self.node_record_mut(place).forgotten_nodes.push(id);
        self.topics.on_publisher_forgotten(place, id);
        if was_live {
            let what = format!("forgets {}, which it takes for live", self.display_name(id));
            self.record_violation(Promise::F2, now, place, format_args!("{what}"));
        }
    }

    /// Updates until when death certificates are kept. They may end sooner than was told, because other nodes entered
    /// them earlier.
    pub(super) fn refresh_certificate_expiries(
        &mut self,
        now: Moment,
        place: NodeIndex,
        node: &SimNode,
        core: &Gossiper,
    ) {
        let view = self.node_record_mut(place);
        let shown = node.local_moment(now);
        let NodeRecord { forgotten_nodes: forgotten, observed_members: seen, .. } = view;
        forgotten.retain(|id| {
            let Some(seen) = seen.get_mut(id).filter(|seen| seen.death_certificate.is_some()) else {
                return false;
            };
            let left = core.certificate_ttl(*id, shown);
            // Clocks differ by a hundredth.
            let until = left.map(|left| now + left * 98 / 100);
            seen.death_certificate =
                seen.death_certificate.zip(until).map(|((head, at, _), until)| (head, at, until));
            until.is_some()
        });
    }

    /// S5: a forgotten node is known again by a greater head than it had then, if it ran since, or in a later life.
    fn check_no_resurrection(&mut self, now: Moment, place: NodeIndex, core: &Gossiper, id: NodeId) {
        let forgotten =
            self.node_record_mut(place).observed_members.entry(id).or_default().death_certificate.take();
        let Some((before, at, _)) = forgotten.filter(|(.., until)| now < *until) else { return };
        self.count_coverage("forgotten nodes that came back");
        let head = core.heartbeat_state(id).unwrap_or_default();
        // A message may have been on its way when the node was forgotten. It may also have waited for a node that
        // slept.
        let late = 3 * self.node_record_mut(place).interval + self.longest_pause;
        let has_run = self.owner_history(id).is_none_or(|ghost| {
            !ghost.running_processes.is_empty()
                || ghost.last_unavailable_at.is_some_and(|away| away + late >= at)
        });
        if head <= before || head.generation == before.generation && !has_run {
            let what = format!("knows {} again, forgotten at {before:?}, by {head:?}", self.display_name(id));
            self.record_violation(Promise::S5, now, place, format_args!("{what}"));
        }
    }

    fn on_live_event(&mut self, now: Moment, place: NodeIndex, core: &Gossiper, id: NodeId, event: &Event) {
        let head = core.heartbeat_state(id).unwrap_or_default();
        let seen = self.node_record_mut(place).observed_members.entry(id).or_default();
        let before = seen.event_view.member_state.replace(MemberState::Live);
        let returned = seen.departed_generation.is_some_and(|departed| departed >= event.generation);
        let convicted_at = seen.heartbeat_at_conviction.take();
        let unheard_since = seen.last_conviction.and_then(|(_, _, unheard_since)| unheard_since);
        let is_unfounded = !seen.had_contact_since_conviction
            && convicted_at.is_some_and(|convicted_at| head <= convicted_at);
        seen.had_contact_since_conviction = false;
        seen.live_since = Some(now);
        if before.is_none() {
            self.check_new_member_not_convicted(now, place, id, event.generation);
        }
        if before == Some(MemberState::Unreachable) {
            self.count_coverage("revivals");
        }
        let name = self.display_name(id);
        if returned {
            let what = format_args!("takes {name} back in generation {}, which departed", event.generation);
            self.record_violation(Promise::S5, now, place, what);
        } else if before == Some(MemberState::Live) {
            self.record_violation(Promise::S11, now, place, format_args!("tells twice that {name} is live"));
        } else if is_unfounded {
            let what = format_args!("takes {name} back on no newer sign of life than it was convicted with");
            self.record_violation(Promise::F5, now, place, what);
        } else if before == Some(MemberState::Unreachable)
            && unheard_since.is_some_and(|at| self.went_down_before(place, id, at))
        {
            let what = format_args!("takes {name} back, which has been down since before it did not answer");
            self.record_violation(Promise::F5, now, place, what);
        }
    }

    /// Whether `id` is down, and went down clearly before `then`.
    fn went_down_before(&mut self, place: NodeIndex, id: NodeId, then: Moment) -> bool {
        let slack = self.node_record_mut(place).interval / 4;
        let ghost = self.owner_history(id).filter(|ghost| ghost.running_processes.is_empty());
        self.assumptions.is_prompt
            && ghost.and_then(|ghost| ghost.last_unavailable_at).is_some_and(|away| away + slack < then)
    }

    fn on_unreachable_event(
        &mut self,
        now: Moment,
        place: NodeIndex,
        core: &Gossiper,
        id: NodeId,
        event: &Event,
    ) {
        self.count_coverage("convictions");
        // A message that brought evidence may have begun another life of the node since.
        let of_that_life = HeartbeatState { generation: event.generation, heartbeat: Heartbeat(u64::MAX) };
        let head = core.heartbeat_state(id).unwrap_or_default().min(of_that_life);
        let expectation = self.assumptions;
        let view = self.node_record_mut(place);
        let holds = view.no_convictions_until.is_some_and(|until| now < until);
        let interval = view.interval;
        let seen = view.observed_members.entry(id).or_default();
        let before = seen.event_view.member_state.replace(MemberState::Unreachable);
        seen.heartbeat_at_conviction = Some(head);
        seen.had_contact_since_conviction = false;
        let last = seen.last_conviction.replace((now, event.generation, core.unanswered_since(id)));
        let again = last.filter(|(_, life, _)| *life == event.generation).map(|(at, ..)| now.since(at));
        let was_live = before == Some(MemberState::Live);
        // A new life of a departed node may be old news when it comes.
        let is_newcomer = before.is_none()
            || before == Some(MemberState::Departed) && seen.departed_generation < Some(event.generation);
        let name = self.display_name(id);
        let kind = &event.kind;
        // A newcomer can be unreachable from the start, also just after this node slept. It was never taken for live.
        if holds && was_live {
            self.record_violation(
                Promise::F3,
                now,
                place,
                format_args!("convicts {name} just after it slept"),
            );
        } else if !is_newcomer && !was_live {
            self.record_violation(Promise::S11, now, place, format_args!("convicts {name} twice: {kind:?}"));
        } else if was_live
            && expectation.no_false_conviction
            && self.has_run_undisturbed_for(now, id, STARTUP_GRACE_INTERVALS * interval)
        {
            self.record_violation(
                Promise::F2,
                now,
                place,
                format_args!("convicts {name}, which runs: {kind:?}"),
            );
        } else if was_live
            && expectation.is_close
            && self.is_running_generation(id, event.generation)
            && self.are_both_undisturbed(now, place, id, STARTUP_GRACE_INTERVALS * interval)
        {
            let what = format_args!("convicts {name}, which is as well as itself: {kind:?}");
            self.record_violation(Promise::F2, now, place, what);
        } else if let Some(after) =
            again.filter(|after| was_live && *after < MIN_RECONVICTION_INTERVALS * interval)
        {
            let what = format_args!("convicts {name} again after {after:?}: {kind:?}");
            self.record_violation(Promise::F4, now, place, what);
        }
        if was_live && self.owner_history(id).is_some_and(|ghost| !ghost.running_processes.is_empty()) {
            self.count_coverage("false convictions");
        }
    }

    /// Whether `id` has run for `span`, and was neither paused nor slow meanwhile.
    pub(super) fn has_run_undisturbed_for(&self, now: Moment, id: NodeId, span: Duration) -> bool {
        let stands_still =
            |place: &NodeIndex| self.node_records.get(place.0).is_some_and(|view| view.paused_at.is_some());
        let ghost = self.owner_history(id).filter(|ghost| !ghost.running_processes.is_empty());
        let ghost = ghost.filter(|ghost| !ghost.running_processes.iter().any(stands_still));
        ghost.is_some_and(|ghost| {
            now.since(ghost.up_since) >= span + MAX_NAME_CHECK_TIME
                && ghost.last_unavailable_at.is_none_or(|at| now.since(at) >= span)
        })
    }

    /// Whether `id` runs in that life. No other node may know of a new life, for example if the only seed is down.
    fn is_running_generation(&self, id: NodeId, generation: Generation) -> bool {
        let own = |place: &NodeIndex| self.node_records.get(place.0).and_then(|view| view.own_heartbeat);
        let is_that = |place: &NodeIndex| own(place).is_some_and(|own| own.generation == generation);
        self.owner_history(id).is_some_and(|ghost| ghost.running_processes.iter().any(is_that))
    }

    /// F5: no node tells a head that is ahead of its owner.
    pub(super) fn check_sent_heartbeats(&mut self, now: Moment, place: NodeIndex, message: &Message) {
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
            let life =
                self.owner_histories.get(&line.id).and_then(|ghost| ghost.incarnations.get(&line.generation));
            life.is_some_and(|life| line.heartbeat > life.max_heartbeat)
        };
        if let Some(line) = heads.iter().find(is_ahead).copied() {
            let name = self.display_name(line.id);
            let beat = line.heartbeat;
            self.record_violation(Promise::F5, now, place, format_args!("tells heartbeat {beat} of {name}"));
        }
    }
}
