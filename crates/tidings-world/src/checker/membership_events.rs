//! Checks each membership event that a node emits against what really happened in the simulation.
//!
//! Departed and forgotten nodes must not return without cause (promise S5), and events must not repeat (S11).
//! The failure detector must be accurate (F2), tolerate local pauses (F3), avoid flapping (F4), and mark a
//! node as live again only after a new sign of life (F5).

use std::time::Duration;

use tidings_core::internal::{Body, HeartbeatEntry, HeartbeatState, MessageParts, SimulatorHooks};
use tidings_core::{Event, EventKind, Generation, Gossiper, Heartbeat, MemberState, Message, Moment, NodeId};

use super::allowances::Allowance;
use super::{Checker, NodeObservations, Promise};
use crate::sim_node::{NodeIndex, SimNode};

/// The minimum number of gossip intervals before a node may mark the same incarnation of a peer as
/// unreachable a second time.
const MIN_INTERVALS_BETWEEN_UNREACHABLE_EVENTS: u32 = 45;
/// The maximum time that a starting node spends checking for another process with its name before it gossips.
const MAX_DUPLICATE_NAME_CHECK_TIME: Duration = Duration::from_secs(2);
/// The number of gossip intervals after a node's start, pause or slowdown during which peers may legitimately
/// mark that node as unreachable.
pub(super) const STARTUP_GRACE_INTERVALS: u32 = 12;

impl Checker {
    /// Records and checks an `event` that the node at `node_index` has emitted to its application.
    pub(crate) fn on_event(&mut self, now: Moment, node_index: NodeIndex, core: &Gossiper, event: &Event) {
        let id = self.ids_by_name.get(&event.node).copied().unwrap_or_else(|| event.node.id());
        let record = self.node_observations_mut(node_index);
        record.replicas_to_recheck.push(id);
        let is_own = record.node_id == Some(id);
        if let Some(description) =
            record.observed_members.entry(id).or_default().state_from_events.apply_event(event, is_own)
        {
            let name = self.display_name(id);
            self.record_violation(
                Promise::S11,
                now,
                node_index,
                format_args!("the node reported that {name} {description}"),
            );
        }
        let is_membership_event = !matches!(
            event.kind,
            EventKind::Set { .. } | EventKind::Deleted { .. } | EventKind::StreamFailed { .. }
        );
        if is_membership_event {
            self.last_membership_change_at = Some(now);
        }
        match &event.kind {
            EventKind::Set { .. } | EventKind::Deleted { .. } => {
                if is_own {
                    self.on_own_key_event(core, id, event);
                }
                self.on_key_event(now, node_index, id, event);
            }
            EventKind::StreamFailed { .. } => self.increment_coverage_counter("streams given up"),
            EventKind::Forgotten { remembered_for } => {
                self.check_forgetting_time(now, node_index, core, event);
                self.on_member_forgotten(now, node_index, core, id, now + *remembered_for);
            }
            EventKind::Joined => self.check_no_resurrection(now, node_index, core, id),
            EventKind::Restarted => {
                self.increment_coverage_counter("restarts seen");
                let observed = self.node_observations_mut(node_index).observed_members.entry(id).or_default();
                observed.live_since = Some(now);
                observed.recovered_at = None;
            }
            EventKind::Live => self.on_member_live(now, node_index, core, id, event),
            EventKind::Unreachable { .. } => {
                self.check_crash_verdict(now, node_index, core, id, event);
                self.on_member_unreachable(now, node_index, core, id, event);
            }
            EventKind::Departed => {
                self.increment_coverage_counter("departures seen");
                let observed = self.node_observations_mut(node_index).observed_members.entry(id).or_default();
                let previous_state = observed.state_from_events.member_state.replace(MemberState::Departed);
                let is_duplicate = previous_state == Some(MemberState::Departed)
                    && observed.departed_generation >= Some(event.generation);
                observed.dropped_at = None;
                observed.departed_generation = observed.departed_generation.max(Some(event.generation));
                if is_duplicate {
                    let description =
                        format!("the node reported twice that {} departed", self.display_name(id));
                    self.record_violation(Promise::S11, now, node_index, format_args!("{description}"));
                }
            }
        }
    }

    /// Handles the event in which a node reports that it has forgotten `id`. That node keeps a death
    /// certificate for `id` until `expires_at`.
    fn on_member_forgotten(
        &mut self,
        now: Moment,
        node_index: NodeIndex,
        core: &Gossiper,
        id: NodeId,
        expires_at: Moment,
    ) {
        self.increment_coverage_counter("forgotten nodes");
        if self.owner_history(id).is_some_and(|history| !history.running_processes.is_empty()) {
            self.increment_coverage_counter("forgotten nodes that ran");
        }
        let forgotten_nodes = core.forgotten_nodes(Moment::default());
        let forgotten_node = forgotten_nodes.iter().find(|forgotten| forgotten.name.id() == id);
        let certificate_heartbeat = forgotten_node.map(|forgotten| HeartbeatState {
            generation: forgotten.generation,
            heartbeat: forgotten.heartbeat.unwrap_or(Heartbeat(u64::MAX)),
        });
        self.longest_death_certificate_ttl = self.longest_death_certificate_ttl.max(expires_at.since(now));
        let earliest_created_at = expires_at - self.longest_death_certificate_ttl;
        let observed = self.node_observations_mut(node_index).observed_members.entry(id).or_default();
        let was_live = observed.state_from_events.member_state == Some(MemberState::Live);
        // The death certificate may have come from another node, which created it earlier.
        *observed = observed.with_death_certificate(
            certificate_heartbeat.unwrap_or_default(),
            earliest_created_at.min(now),
            expires_at,
        );
        self.node_observations_mut(node_index).forgotten_nodes.push(id);
        self.topic_oracle.on_publisher_forgotten(node_index, id);
        if was_live {
            let description =
                format!("the node forgot {} while it considered that node live", self.display_name(id));
            self.record_violation(Promise::F2, now, node_index, format_args!("{description}"));
        }
    }

    /// Updates the recorded expiry times of a node's death certificates. A death certificate may expire
    /// sooner than the node first reported, if another node created it earlier.
    pub(super) fn refresh_death_certificate_expiries(
        &mut self,
        now: Moment,
        node_index: NodeIndex,
        node: &SimNode,
        core: &Gossiper,
    ) {
        let record = self.node_observations_mut(node_index);
        let local_now = node.local_monotonic_time(now);
        let NodeObservations { forgotten_nodes, observed_members, .. } = record;
        forgotten_nodes.retain(|id| {
            let Some(observed) =
                observed_members.get_mut(id).filter(|observed| observed.death_certificate.is_some())
            else {
                return false;
            };
            let remaining_ttl = core.certificate_ttl(*id, local_now);
            // Each clock may drift by 1%.
            let expires_at = remaining_ttl.map(|remaining_ttl| now + remaining_ttl * 98 / 100);
            observed.death_certificate = observed
                .death_certificate
                .zip(expires_at)
                .map(|((heartbeat, created_at, _), expires_at)| (heartbeat, created_at, expires_at));
            expires_at.is_some()
        });
    }

    /// Checks that a forgotten node does not return from the dead (promise S5). It may reappear in a later
    /// incarnation. It may also reappear with a higher heartbeat than its death certificate records, provided
    /// that it has really run since it was forgotten.
    fn check_no_resurrection(&mut self, now: Moment, node_index: NodeIndex, core: &Gossiper, id: NodeId) {
        let certificate = self
            .node_observations_mut(node_index)
            .observed_members
            .entry(id)
            .or_default()
            .death_certificate
            .take();
        let Some((certificate_heartbeat, created_at, _)) =
            certificate.filter(|(.., expires_at)| now < *expires_at)
        else {
            return;
        };
        self.increment_coverage_counter("forgotten nodes that came back");
        let heartbeat = core.heartbeat_state(id).unwrap_or_default();
        // A message may have been in flight when the node was forgotten, or may have waited for a paused
        // receiver.
        let max_message_delay =
            3 * self.node_observations_mut(node_index).gossip_interval + self.longest_pause;
        let has_run = self.owner_history(id).is_none_or(|history| {
            !history.running_processes.is_empty()
                || history
                    .last_unavailable_at
                    .is_some_and(|unavailable_at| unavailable_at + max_message_delay >= created_at)
        });
        if heartbeat <= certificate_heartbeat
            || heartbeat.generation == certificate_heartbeat.generation && !has_run
        {
            let description = format!(
                "the node re-added {}, forgotten at {certificate_heartbeat:?}, because of {heartbeat:?}, \
                 which does not prove that it has run since",
                self.display_name(id)
            );
            self.record_violation(Promise::S5, now, node_index, format_args!("{description}"));
        }
    }

    fn on_member_live(
        &mut self,
        now: Moment,
        node_index: NodeIndex,
        core: &Gossiper,
        id: NodeId,
        event: &Event,
    ) {
        let heartbeat = core.heartbeat_state(id).unwrap_or_default();
        let observed = self.node_observations_mut(node_index).observed_members.entry(id).or_default();
        let previous_state = observed.state_from_events.member_state.replace(MemberState::Live);
        let is_back_after_departure = observed
            .departed_generation
            .is_some_and(|departed_generation| departed_generation >= event.generation);
        let heartbeat_at_conviction = observed.heartbeat_when_marked_unreachable.take();
        if observed.last_marked_unreachable.is_some_and(|(_, generation)| generation == event.generation) {
            observed.recovered_at = Some(now);
        }
        let is_unfounded = !observed.had_contact_since_marked_unreachable
            && heartbeat_at_conviction
                .is_some_and(|heartbeat_at_conviction| heartbeat <= heartbeat_at_conviction);
        observed.had_contact_since_marked_unreachable = false;
        observed.live_since = Some(now);
        if previous_state.is_none() {
            self.check_discovered_node_liveness(now, node_index, id, event.generation);
        }
        if previous_state == Some(MemberState::Unreachable) {
            self.increment_coverage_counter("revivals");
        }
        let name = self.display_name(id);
        if is_back_after_departure {
            let description = format_args!(
                "the node marked {name} as live again in generation {}, which had departed",
                event.generation
            );
            self.record_violation(Promise::S5, now, node_index, description);
        } else if previous_state == Some(MemberState::Live) {
            self.record_violation(
                Promise::S11,
                now,
                node_index,
                format_args!("the node reported twice that {name} is live"),
            );
        } else if is_unfounded {
            let description = format_args!(
                "the node marked {name} as live again without a heartbeat newer than when it marked {name} \
                 as unreachable"
            );
            self.record_violation(Promise::F5, now, node_index, description);
        }
        self.check_return(now, node_index, id);
    }

    fn on_member_unreachable(
        &mut self,
        now: Moment,
        node_index: NodeIndex,
        core: &Gossiper,
        id: NodeId,
        event: &Event,
    ) {
        self.increment_coverage_counter("convictions");
        // The message that brought the evidence may also have introduced a later incarnation of the node.
        let max_in_generation =
            HeartbeatState { generation: event.generation, heartbeat: Heartbeat(u64::MAX) };
        let heartbeat = core.heartbeat_state(id).unwrap_or_default().min(max_in_generation);
        let assumptions = self.assumptions;
        let record = self.node_observations_mut(node_index);
        let is_just_resumed = record.pause_grace_until.is_some_and(|holdoff_end| now < holdoff_end);
        let interval = record.gossip_interval;
        let observed = record.observed_members.entry(id).or_default();
        let previous_state = observed.state_from_events.member_state.replace(MemberState::Unreachable);
        observed.heartbeat_when_marked_unreachable = Some(heartbeat);
        observed.had_contact_since_marked_unreachable = false;
        observed.dropped_at = Some(now);
        let previous_conviction = observed.last_marked_unreachable.replace((now, event.generation));
        // A closed port is no guess, so a verdict of the crash watch cannot be flapping.
        let time_since_conviction = previous_conviction
            .filter(|(_, generation)| {
                *generation == event.generation && core.crash_evidence(&event.node).is_none()
            })
            .map(|(convicted_at, ..)| now.since(convicted_at));
        let was_live = previous_state == Some(MemberState::Live);
        // A later incarnation of a departed node may already be unreachable when this node learns of it.
        let is_new_incarnation = previous_state.is_none()
            || previous_state == Some(MemberState::Departed)
                && observed.departed_generation < Some(event.generation);
        let name = self.display_name(id);
        let kind = &event.kind;
        // A new member can be unreachable from the start, even just after this node resumed, because it was
        // never considered live.
        if is_just_resumed && was_live {
            self.record_violation(
                Promise::F3,
                now,
                node_index,
                format_args!("the node marked {name} as unreachable right after its own pause"),
            );
        } else if !is_new_incarnation && !was_live {
            self.record_violation(
                Promise::S11,
                now,
                node_index,
                format_args!("the node marked {name} as unreachable twice: {kind:?}"),
            );
        } else if was_live
            && assumptions.no_false_conviction
            && self.has_run_undisturbed_for(now, id, STARTUP_GRACE_INTERVALS * interval)
        {
            self.record_violation(
                Promise::F2,
                now,
                node_index,
                format_args!("the node marked the running node {name} as unreachable: {kind:?}"),
            );
        } else if was_live
            && assumptions.is_close
            && self.is_running_generation(id, event.generation)
            && self.was_node_pair_fault_free(now, node_index, id, STARTUP_GRACE_INTERVALS * interval)
        {
            let description = format_args!(
                "the node marked {name} as unreachable, although neither of them had a fault: {kind:?}"
            );
            self.record_violation(Promise::F2, now, node_index, description);
        } else if was_live
            && let Some(elapsed) = time_since_conviction
            && elapsed < MIN_INTERVALS_BETWEEN_UNREACHABLE_EVENTS * interval
        {
            let description =
                format_args!("the node marked {name} as unreachable again after only {elapsed:?}: {kind:?}");
            self.record_violation(Promise::F4, now, node_index, description);
        }
        if was_live && self.owner_history(id).is_some_and(|history| !history.running_processes.is_empty()) {
            self.increment_coverage_counter("false convictions");
        }
        if was_live && self.silent_since(id).is_none() {
            self.use_allowance(Allowance::DroppedNearFault);
        }
    }

    /// Checks that the crash watch convicts only an incarnation that has ended (promise F2). No fault excuses
    /// a mistake here, because such a verdict does not rest on timeouts.
    fn check_crash_verdict(
        &mut self,
        now: Moment,
        node_index: NodeIndex,
        core: &Gossiper,
        id: NodeId,
        event: &Event,
    ) {
        if core.crash_evidence(&event.node).is_none() {
            return;
        }
        self.increment_coverage_counter("crash watch verdicts");
        if self.is_running_generation(id, event.generation) {
            let name = &event.node;
            let description = format_args!("the node concluded that {name} crashed, but its process exists");
            self.record_violation(Promise::F2, now, node_index, description);
        }
    }

    /// Returns whether node `id` has been running for `duration` without being paused or slowed down.
    pub(super) fn has_run_undisturbed_for(&self, now: Moment, id: NodeId, duration: Duration) -> bool {
        let is_paused = |node_index: &NodeIndex| {
            self.node_observations.get(node_index.0).is_some_and(|record| record.is_in_noticeable_pause(now))
        };
        let history = self.owner_history(id).filter(|history| !history.running_processes.is_empty());
        let history = history.filter(|history| !history.running_processes.iter().any(is_paused));
        history.is_some_and(|history| {
            now.since(history.up_since) >= duration + MAX_DUPLICATE_NAME_CHECK_TIME
                && history
                    .last_unavailable_at
                    .is_none_or(|unavailable_at| now.since(unavailable_at) >= duration)
        })
    }

    /// Returns whether node `id` is currently running in `generation`. Its peers may not know of a newer
    /// incarnation yet, for example if the only seed is down.
    pub(super) fn is_running_generation(&self, id: NodeId, generation: Generation) -> bool {
        let own_heartbeat = |node_index: &NodeIndex| {
            self.node_observations.get(node_index.0).and_then(|record| record.last_checked_heartbeat)
        };
        let runs_generation = |node_index: &NodeIndex| {
            own_heartbeat(node_index).is_some_and(|heartbeat| heartbeat.generation == generation)
        };
        self.owner_history(id).is_some_and(|history| history.running_processes.iter().any(runs_generation))
    }

    /// Checks that no heartbeat in `message` is higher than the heartbeat that its owner really reached
    /// (promise F5).
    pub(super) fn check_sent_heartbeats(&mut self, now: Moment, node_index: NodeIndex, message: &Message) {
        let heartbeats: &[HeartbeatEntry] = match message.body() {
            Body::Syn(syn) => &syn.heartbeats,
            Body::Ack(ack) => &ack.heartbeats,
            Body::Push(push) => &push.heartbeats,
            Body::IndirectProbe(evidence) | Body::ProbeReport(evidence) => {
                std::slice::from_ref(&evidence.heartbeat)
            }
            Body::HealthNotice(_) | Body::Transfer(_) => &[],
            Body::Ack2(_) | Body::Fetch(_) | Body::FetchPieces(_) | Body::Piece(_) => &[],
            Body::NameQuery(_)
            | Body::NameQueryResponse(_)
            | Body::Refusal(_)
            | Body::Rumor(_)
            | Body::RumorRequest(_) => &[],
            Body::Reply(_)
            | Body::Receipt(_)
            | Body::ConnectivityCheck(_)
            | Body::ConnectivityResponse(_)
            | Body::Watch
            | Body::Unwatch => &[],
        };
        let is_ahead = |entry: &&HeartbeatEntry| {
            let incarnation = self
                .owner_histories
                .get(&entry.id)
                .and_then(|history| history.incarnations.get(&entry.generation));
            incarnation.is_some_and(|incarnation| entry.heartbeat > incarnation.max_heartbeat)
        };
        if let Some(entry) = heartbeats.iter().find(is_ahead).copied() {
            let name = self.display_name(entry.id);
            let heartbeat = entry.heartbeat;
            self.record_violation(
                Promise::F5,
                now,
                node_index,
                format_args!("the node relayed heartbeat {heartbeat} for {name}, which {name} never reached"),
            );
        }
    }
}
