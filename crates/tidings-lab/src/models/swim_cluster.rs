//! A discrete-event simulation of plain SWIM (Das, Gupta and Motivala 2002), the baseline for Tidings'
//! failure detector.
//!
//! Each member pings one other member per protocol period, in shuffled round-robin order. A member that
//! answers neither directly nor through helpers becomes a suspect, and is declared dead unless it refutes in
//! time. Membership updates are piggybacked on all messages and, as in memberlist, also sent in separate
//! gossip messages. The timings are memberlist's for a LAN, without the Lifeguard extensions.

use std::collections::BTreeMap;

use crate::models::rng::LabRng;

/// One second in microseconds, the unit of all times in this module.
pub(crate) const MICROS_PER_SECOND: u64 = 1_000_000;
const PROTOCOL_PERIOD_MICROS: u64 = MICROS_PER_SECOND;
/// The time that a member waits for an ack before it asks helpers to probe indirectly, in microseconds.
const PING_TIMEOUT_MICROS: u64 = MICROS_PER_SECOND / 2;
const INDIRECT_PROBE_COUNT: usize = 3;
const GOSSIP_INTERVAL_MICROS: u64 = MICROS_PER_SECOND / 5;
/// The number of random members that receive a gossip message at each gossip tick.
const GOSSIP_FANOUT: usize = 3;
/// The maximum number of membership updates that one message carries.
const MAX_PIGGYBACKED_UPDATES: usize = 20;
/// The one-way latency of every message, in microseconds. It equals the mean latency of the simulated LAN on
/// which Tidings itself is measured.
const MESSAGE_LATENCY_MICROS: u64 = MICROS_PER_SECOND / 1_000;

/// A simulated cluster of members that run plain SWIM.
pub(crate) struct SwimCluster<'a> {
    /// The time that a suspected member has to refute the suspicion before it is declared dead, in
    /// microseconds.
    suspicion_timeout_micros: u64,
    /// The number of times that a member transmits each membership update: four per decimal digit of the
    /// cluster size.
    retransmit_limit: u32,
    members: Vec<SwimMember>,
    /// The scheduled events, as a map from `(due time, event id)` to `(member, event)`. The id keeps
    /// simultaneous events in FIFO order.
    event_queue: BTreeMap<(u64, u64), (usize, SwimEvent)>,
    last_event_id: u64,
    now: u64,
    rng: &'a mut LabRng,
    /// The total number of messages sent, including lost ones.
    pub(crate) messages_sent: u64,
    /// A record of each time that a member declared another one dead, as `(time, observer, subject)`.
    pub(crate) convictions: Vec<(u64, usize, usize)>,
}

/// The local state of one member of a [`SwimCluster`].
struct SwimMember {
    known_member_states: Vec<KnownMemberState>,
    /// The other members, in the order in which this member probes them. Reshuffled after each pass.
    probe_order: Vec<usize>,
    next_probe_index: usize,
    current_probe_id: u64,
    is_probe_acked: bool,
    /// The updates to piggyback, each with its remaining number of transmissions.
    pending_updates: Vec<(MembershipUpdate, u32)>,
    /// The time until which all messages to and from this member are held back. The member's timers keep
    /// running.
    delay_messages_until: u64,
    /// The loss rates of this member's outbound and inbound messages, in thousandths.
    loss_permille_out_and_in: (u64, u64),
    has_crashed: bool,
}

/// One member's view of another member. The derived order is SWIM's precedence: a higher incarnation wins,
/// and within an incarnation the worse state wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct KnownMemberState {
    incarnation: u32,
    state: SwimState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SwimState {
    Alive,
    Suspect,
    Dead,
}

/// A gossiped claim that the member `subject` has the given incarnation and state.
#[derive(Debug, Clone, Copy)]
struct MembershipUpdate {
    subject: usize,
    member_state: KnownMemberState,
}

enum SwimEvent {
    ProbeTick,
    GossipTick,
    PingTimeout { probe_id: u64, target: usize },
    ProbeTimeout { probe_id: u64, target: usize },
    SuspicionTimeout { subject: usize, incarnation: u32 },
    MessageArrival { from: usize, message: SwimMessage, updates: Vec<MembershipUpdate> },
}

#[derive(Clone, Copy)]
enum SwimMessage {
    Ping { prober: usize, probe_id: u64 },
    PingReq { probe_id: u64, target: usize },
    Ack { prober: usize, probe_id: u64 },
    Gossip,
}

impl<'a> SwimCluster<'a> {
    /// Creates a cluster of `member_count` members that all know each other. A suspected member has
    /// `suspicion_timeout_micros` microseconds to refute.
    pub(crate) fn new(member_count: usize, suspicion_timeout_micros: u64, rng: &'a mut LabRng) -> Self {
        let alive = KnownMemberState { incarnation: 0, state: SwimState::Alive };
        let new_member = |member_id| SwimMember {
            known_member_states: vec![alive; member_count],
            probe_order: (0..member_count).filter(|&other| other != member_id).collect(),
            next_probe_index: member_count,
            current_probe_id: 0,
            is_probe_acked: false,
            pending_updates: Vec::new(),
            delay_messages_until: 0,
            loss_permille_out_and_in: (0, 0),
            has_crashed: false,
        };
        let size_digits = (member_count + 1).checked_ilog10().unwrap_or(0) + 1;
        let mut cluster = Self {
            suspicion_timeout_micros,
            retransmit_limit: 4 * size_digits,
            members: (0..member_count).map(new_member).collect(),
            event_queue: BTreeMap::new(),
            last_event_id: 0,
            now: 0,
            rng,
            messages_sent: 0,
            convictions: Vec::new(),
        };
        for member_id in 0..member_count {
            let first_probe_at = cluster.rng.next_u64() % PROTOCOL_PERIOD_MICROS;
            let first_gossip_at = cluster.rng.next_u64() % GOSSIP_INTERVAL_MICROS;
            cluster.schedule(first_probe_at, member_id, SwimEvent::ProbeTick);
            cluster.schedule(first_gossip_at, member_id, SwimEvent::GossipTick);
        }
        cluster
    }

    /// Processes all events that are due at or before `deadline`, and advances the clock to `deadline`.
    pub(crate) fn run_until(&mut self, deadline: u64) {
        while let Some(entry) = self.event_queue.first_entry().filter(|entry| entry.key().0 <= deadline) {
            let ((due_at, _), (member_id, event)) = entry.remove_entry();
            self.now = due_at;
            if !self.members[member_id].has_crashed {
                self.handle_event(member_id, event);
            }
        }
        self.now = deadline;
    }

    /// Holds back all messages to and from `member` until the time `delayed_until`.
    pub(crate) fn delay_messages(&mut self, member: usize, delayed_until: u64) {
        self.members[member].delay_messages_until = delayed_until;
    }

    /// Sets the loss rates of the messages that `member` sends and receives, in thousandths.
    pub(crate) fn set_loss_permille(&mut self, member: usize, outbound_permille: u64, inbound_permille: u64) {
        self.members[member].loss_permille_out_and_in = (outbound_permille, inbound_permille);
    }

    /// Returns the number of members that `member` does not consider dead, including itself.
    pub(crate) fn live_member_count(&self, member: usize) -> usize {
        self.members[member].known_member_states.iter().filter(|view| view.state != SwimState::Dead).count()
    }

    pub(crate) fn crash(&mut self, member: usize) {
        self.members[member].has_crashed = true;
    }

    fn schedule(&mut self, due_at: u64, member_id: usize, event: SwimEvent) {
        self.last_event_id += 1;
        self.event_queue.insert((due_at, self.last_event_id), (member_id, event));
    }

    fn handle_event(&mut self, member_id: usize, event: SwimEvent) {
        match event {
            SwimEvent::ProbeTick => self.start_protocol_period(member_id),
            SwimEvent::GossipTick => {
                if !self.members[member_id].pending_updates.is_empty() {
                    for _ in 0..GOSSIP_FANOUT {
                        let receiver = self.rng.gen_index_excluding(member_id, self.members.len());
                        self.send(member_id, receiver, SwimMessage::Gossip);
                    }
                }
                self.schedule(self.now + GOSSIP_INTERVAL_MICROS, member_id, SwimEvent::GossipTick);
            }
            SwimEvent::PingTimeout { probe_id, target } if self.is_awaiting_ack(member_id, probe_id) => {
                for _ in 0..INDIRECT_PROBE_COUNT {
                    let helper = self.rng.gen_index_excluding(member_id, self.members.len());
                    if helper != target {
                        self.send(member_id, helper, SwimMessage::PingReq { probe_id, target });
                    }
                }
            }
            SwimEvent::ProbeTimeout { probe_id, target } if self.is_awaiting_ack(member_id, probe_id) => {
                let incarnation = self.members[member_id].known_member_states[target].incarnation;
                let view = KnownMemberState { incarnation, state: SwimState::Suspect };
                self.apply_update(member_id, MembershipUpdate { subject: target, member_state: view });
            }
            SwimEvent::SuspicionTimeout { subject, incarnation } => {
                if self.members[member_id].known_member_states[subject]
                    == (KnownMemberState { incarnation, state: SwimState::Suspect })
                {
                    let view = KnownMemberState { incarnation, state: SwimState::Dead };
                    self.apply_update(member_id, MembershipUpdate { subject, member_state: view });
                }
            }
            SwimEvent::MessageArrival { from, message, updates } => {
                let delayed_until = self.members[member_id].delay_messages_until;
                if delayed_until > self.now {
                    self.schedule(
                        delayed_until,
                        member_id,
                        SwimEvent::MessageArrival { from, message, updates },
                    );
                    return;
                }
                for update in updates {
                    self.apply_update(member_id, update);
                }
                self.on_message(member_id, from, message);
            }
            SwimEvent::PingTimeout { .. } | SwimEvent::ProbeTimeout { .. } => {}
        }
    }

    fn is_awaiting_ack(&self, member_id: usize, probe_id: u64) -> bool {
        self.members[member_id].current_probe_id == probe_id && !self.members[member_id].is_probe_acked
    }

    /// Starts a protocol period of the member `member_id`: pings its next target that is not dead, and
    /// schedules the probe's timeouts.
    fn start_protocol_period(&mut self, member_id: usize) {
        self.schedule(self.now + PROTOCOL_PERIOD_MICROS, member_id, SwimEvent::ProbeTick);
        for _ in 0..self.members.len() {
            let member = &mut self.members[member_id];
            if member.next_probe_index >= member.probe_order.len() {
                member.next_probe_index = 0;
                self.rng.shuffle(&mut member.probe_order);
            }
            let target = member.probe_order[member.next_probe_index];
            member.next_probe_index += 1;
            if member.known_member_states[target].state == SwimState::Dead {
                continue;
            }
            member.current_probe_id += 1;
            member.is_probe_acked = false;
            let probe_id = member.current_probe_id;
            self.send(member_id, target, SwimMessage::Ping { prober: member_id, probe_id });
            self.schedule(
                self.now + PING_TIMEOUT_MICROS,
                member_id,
                SwimEvent::PingTimeout { probe_id, target },
            );
            // The probe must time out just before the next period starts a new one.
            self.schedule(
                self.now + PROTOCOL_PERIOD_MICROS - 1,
                member_id,
                SwimEvent::ProbeTimeout { probe_id, target },
            );
            return;
        }
    }

    fn on_message(&mut self, member_id: usize, from: usize, message: SwimMessage) {
        match message {
            SwimMessage::Ping { prober, probe_id } => {
                self.send(member_id, from, SwimMessage::Ack { prober, probe_id });
            }
            SwimMessage::PingReq { probe_id, target } => {
                self.send(member_id, target, SwimMessage::Ping { prober: from, probe_id });
            }
            SwimMessage::Ack { prober, probe_id } if prober == member_id => {
                self.members[member_id].is_probe_acked |=
                    self.members[member_id].current_probe_id == probe_id;
            }
            SwimMessage::Ack { prober, probe_id } => {
                self.send(member_id, prober, SwimMessage::Ack { prober, probe_id });
            }
            SwimMessage::Gossip => {}
        }
    }

    fn send(&mut self, member_id: usize, receiver: usize, message: SwimMessage) {
        let member = &mut self.members[member_id];
        // The updates that have been transmitted least often go first.
        member.pending_updates.sort_by_key(|&(_, transmits_left)| std::cmp::Reverse(transmits_left));
        let mut updates = Vec::new();
        for (update, transmits_left) in member.pending_updates.iter_mut().take(MAX_PIGGYBACKED_UPDATES) {
            *transmits_left -= 1;
            updates.push(*update);
        }
        member.pending_updates.retain(|&(_, transmits_left)| transmits_left > 0);
        self.messages_sent += 1;
        let departs_at = self.now.max(member.delay_messages_until);
        let loss_permille =
            member.loss_permille_out_and_in.0.max(self.members[receiver].loss_permille_out_and_in.1);
        if loss_permille > 0 && self.rng.next_u64() % 1_000 < loss_permille {
            return;
        }
        self.schedule(
            departs_at + MESSAGE_LATENCY_MICROS,
            receiver,
            SwimEvent::MessageArrival { from: member_id, message, updates },
        );
    }

    fn apply_update(&mut self, member_id: usize, update: MembershipUpdate) {
        let MembershipUpdate { subject, member_state: mut view } = update;
        let current_view = self.members[member_id].known_member_states[subject];
        if subject == member_id {
            if view.state == SwimState::Alive || view.incarnation < current_view.incarnation {
                return;
            }
            // A member refutes a claim that it is suspect or dead by announcing a higher incarnation.
            view = KnownMemberState { incarnation: view.incarnation + 1, state: SwimState::Alive };
        } else if view <= current_view {
            return;
        }
        self.members[member_id].known_member_states[subject] = view;
        self.members[member_id].pending_updates.retain(|(pending, _)| pending.subject != subject);
        self.members[member_id]
            .pending_updates
            .push((MembershipUpdate { subject, member_state: view }, self.retransmit_limit));
        match view.state {
            SwimState::Alive => {}
            SwimState::Suspect => {
                let incarnation = view.incarnation;
                self.schedule(
                    self.now + self.suspicion_timeout_micros,
                    member_id,
                    SwimEvent::SuspicionTimeout { subject, incarnation },
                );
            }
            SwimState::Dead => self.convictions.push((self.now, member_id, subject)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_crashed_member_is_declared_dead() {
        let rng = &mut LabRng::new(1, "pings", 0);
        let mut cluster = SwimCluster::new(32, 2 * MICROS_PER_SECOND, rng);
        cluster.run_until(100 * MICROS_PER_SECOND);
        assert!(cluster.convictions.is_empty());
        assert_eq!(cluster.messages_sent / 32, 200, "a ping and an answer in each period");
        cluster.crash(7);
        cluster.run_until(120 * MICROS_PER_SECOND);
        let mut convictions: Vec<_> =
            cluster.convictions.iter().map(|&(convicted_at, _, subject)| (convicted_at, subject)).collect();
        convictions.sort_unstable();
        assert!(
            convictions.len() == 31 && convictions.iter().all(|&(_, subject)| subject == 7),
            "{convictions:?}"
        );
        assert!(
            convictions[0].0 >= 103 * MICROS_PER_SECOND && convictions[30].0 < 110 * MICROS_PER_SECOND,
            "{convictions:?}"
        );
    }

    #[test]
    fn delayed_member_declares_healthy_members_dead() {
        let rng = &mut LabRng::new(1, "mute", 0);
        let mut cluster = SwimCluster::new(32, 2 * MICROS_PER_SECOND, rng);
        cluster.delay_messages(0, 20 * MICROS_PER_SECOND);
        cluster.run_until(40 * MICROS_PER_SECOND);
        let by_delayed_member = cluster
            .convictions
            .iter()
            .filter(|&&(_, observer, subject)| observer == 0 && subject != 0)
            .count();
        let of_delayed_member = cluster.convictions.iter().filter(|&&(_, _, subject)| subject == 0).count();
        assert!(by_delayed_member > 0 && of_delayed_member == 31, "{by_delayed_member} {of_delayed_member}");
    }
}
