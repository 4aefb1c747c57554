//! A cluster of plain SWIM (Das, Gupta and Motivala 2002) with memberlist's settings for a local network. Other
//! membership services are compared with it.
//!
//! Each member pings one other member in each period, in a random order. If no answer comes, not even through helpers,
//! that member is a suspect. Members that hear of no refutation in time take it for dead. Words about members go with
//! all messages, and by gossip of their own.

use std::collections::BTreeMap;

use crate::rng::LabRng;

/// All times are in microseconds.
pub(crate) const MICROS_PER_SECOND: u64 = 1_000_000;
const PROTOCOL_PERIOD: u64 = MICROS_PER_SECOND;
/// How long a ping may be unanswered before helpers are asked.
const PING_TIMEOUT: u64 = MICROS_PER_SECOND / 2;
const INDIRECT_PROBE_COUNT: usize = 3;
const GOSSIP_INTERVAL: u64 = MICROS_PER_SECOND / 5;
/// How many members are told in each gossip.
const GOSSIP_FANOUT: usize = 3;
/// How many words about members go into a message.
const MAX_PIGGYBACKED_UPDATES: usize = 20;
/// How long a message takes. This is the mean on the local network of the full protocol.
const MESSAGE_LATENCY: u64 = MICROS_PER_SECOND / 1_000;

/// A cluster of plain SWIM.
pub(crate) struct SwimCluster<'a> {
    /// How long a suspect has to refute.
    suspicion_timeout: u64,
    /// How often a word is passed on: four times for each digit of the number of members.
    retransmit_limit: u32,
    members: Vec<SwimMember>,
    event_queue: BTreeMap<(u64, u64), (usize, SwimEvent)>,
    last_event_id: u64,
    now: u64,
    rng: &'a mut LabRng,
    /// How many messages were sent.
    pub(crate) messages_sent: u64,
    /// When a member came to believe that another one is dead: time, observer, subject.
    pub(crate) convictions: Vec<(u64, usize, usize)>,
}

struct SwimMember {
    member_views: Vec<MemberView>,
    /// The members that it pings, in their order, and the place of the next one.
    probe_order: Vec<usize>,
    next_probe_index: usize,
    current_probe_id: u64,
    is_probe_acked: bool,
    pending_updates: Vec<(MembershipUpdate, u32)>,
    /// Until when its messages wait, both ways. Its clocks run on.
    delay_messages_until: u64,
    /// How many thousandths are lost of what it sends, and of what is sent to it.
    loss_permille_out_and_in: (u64, u64),
    has_crashed: bool,
}

/// What a member believes of another one. The later incarnation counts, and of one incarnation the worse standing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct MemberView {
    incarnation: u32,
    state: SwimState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SwimState {
    Alive,
    Suspect,
    Dead,
}

/// What one member tells of another one.
#[derive(Debug, Clone, Copy)]
struct MembershipUpdate {
    subject: usize,
    view: MemberView,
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
    /// A cluster of `members` members that know each other. A suspect has `suspicion` microseconds to refute.
    pub(crate) fn new(members: usize, suspicion: u64, chance: &'a mut LabRng) -> Self {
        let alive = MemberView { incarnation: 0, state: SwimState::Alive };
        let member = |me| SwimMember {
            member_views: vec![alive; members],
            probe_order: (0..members).filter(|&other| other != me).collect(),
            next_probe_index: members,
            current_probe_id: 0,
            is_probe_acked: false,
            pending_updates: Vec::new(),
            delay_messages_until: 0,
            loss_permille_out_and_in: (0, 0),
            has_crashed: false,
        };
        let digits = (members + 1).checked_ilog10().unwrap_or(0) + 1;
        let mut pings = Self {
            suspicion_timeout: suspicion,
            retransmit_limit: 4 * digits,
            members: (0..members).map(member).collect(),
            event_queue: BTreeMap::new(),
            last_event_id: 0,
            now: 0,
            rng: chance,
            messages_sent: 0,
            convictions: Vec::new(),
        };
        for me in 0..members {
            let period = pings.rng.next_u64() % PROTOCOL_PERIOD;
            let gossip = pings.rng.next_u64() % GOSSIP_INTERVAL;
            pings.schedule(period, me, SwimEvent::ProbeTick);
            pings.schedule(gossip, me, SwimEvent::GossipTick);
        }
        pings
    }

    /// Lets everything happen that is due by `end`.
    pub(crate) fn run_until(&mut self, end: u64) {
        while let Some(entry) = self.event_queue.first_entry().filter(|entry| entry.key().0 <= end) {
            let ((at, _), (me, what)) = entry.remove_entry();
            self.now = at;
            if !self.members[me].has_crashed {
                self.handle_event(me, what);
            }
        }
        self.now = end;
    }

    /// Lets the messages of a member wait until `until`.
    pub(crate) fn delay_messages(&mut self, member: usize, until: u64) {
        self.members[member].delay_messages_until = until;
    }

    /// Loses `out` thousandths of what a member sends, and `back` thousandths of what is sent to it.
    pub(crate) fn set_loss_permille(&mut self, member: usize, out: u64, back: u64) {
        self.members[member].loss_permille_out_and_in = (out, back);
    }

    /// How many members a member does not take for dead, itself included.
    pub(crate) fn live_member_count(&self, member: usize) -> usize {
        self.members[member].member_views.iter().filter(|view| view.state != SwimState::Dead).count()
    }

    pub(crate) fn crash(&mut self, member: usize) {
        self.members[member].has_crashed = true;
    }

    fn schedule(&mut self, at: u64, to: usize, what: SwimEvent) {
        self.last_event_id += 1;
        self.event_queue.insert((at, self.last_event_id), (to, what));
    }

    fn handle_event(&mut self, me: usize, what: SwimEvent) {
        match what {
            SwimEvent::ProbeTick => self.start_protocol_period(me),
            SwimEvent::GossipTick => {
                if !self.members[me].pending_updates.is_empty() {
                    for _ in 0..GOSSIP_FANOUT {
                        let to = self.rng.gen_index_excluding(me, self.members.len());
                        self.send(me, to, SwimMessage::Gossip);
                    }
                }
                self.schedule(self.now + GOSSIP_INTERVAL, me, SwimEvent::GossipTick);
            }
            SwimEvent::PingTimeout { probe_id: probe, target } if self.is_awaiting_ack(me, probe) => {
                for _ in 0..INDIRECT_PROBE_COUNT {
                    let helper = self.rng.gen_index_excluding(me, self.members.len());
                    if helper != target {
                        self.send(me, helper, SwimMessage::PingReq { probe_id: probe, target });
                    }
                }
            }
            SwimEvent::ProbeTimeout { probe_id: probe, target } if self.is_awaiting_ack(me, probe) => {
                let incarnation = self.members[me].member_views[target].incarnation;
                let view = MemberView { incarnation, state: SwimState::Suspect };
                self.apply_update(me, MembershipUpdate { subject: target, view });
            }
            SwimEvent::SuspicionTimeout { subject: of, incarnation } => {
                if self.members[me].member_views[of]
                    == (MemberView { incarnation, state: SwimState::Suspect })
                {
                    let view = MemberView { incarnation, state: SwimState::Dead };
                    self.apply_update(me, MembershipUpdate { subject: of, view });
                }
            }
            SwimEvent::MessageArrival { from, message: body, updates: words } => {
                let until = self.members[me].delay_messages_until;
                if until > self.now {
                    return self.schedule(
                        until,
                        me,
                        SwimEvent::MessageArrival { from, message: body, updates: words },
                    );
                }
                words.into_iter().for_each(|word| self.apply_update(me, word));
                self.on_message(me, from, body);
            }
            SwimEvent::PingTimeout { .. } | SwimEvent::ProbeTimeout { .. } => {}
        }
    }

    fn is_awaiting_ack(&self, me: usize, probe: u64) -> bool {
        self.members[me].current_probe_id == probe && !self.members[me].is_probe_acked
    }

    /// Begins a period with a ping.
    fn start_protocol_period(&mut self, me: usize) {
        self.schedule(self.now + PROTOCOL_PERIOD, me, SwimEvent::ProbeTick);
        for _ in 0..self.members.len() {
            let member = &mut self.members[me];
            if member.next_probe_index >= member.probe_order.len() {
                member.next_probe_index = 0;
                self.rng.shuffle(&mut member.probe_order);
            }
            let target = member.probe_order[member.next_probe_index];
            member.next_probe_index += 1;
            if member.member_views[target].state == SwimState::Dead {
                continue;
            }
            member.current_probe_id += 1;
            member.is_probe_acked = false;
            let probe = member.current_probe_id;
            self.send(me, target, SwimMessage::Ping { prober: me, probe_id: probe });
            self.schedule(self.now + PING_TIMEOUT, me, SwimEvent::PingTimeout { probe_id: probe, target });
            // Just before the next period begins.
            self.schedule(
                self.now + PROTOCOL_PERIOD - 1,
                me,
                SwimEvent::ProbeTimeout { probe_id: probe, target },
            );
            return;
        }
    }

    fn on_message(&mut self, me: usize, from: usize, body: SwimMessage) {
        match body {
            SwimMessage::Ping { prober, probe_id: probe } => {
                self.send(me, from, SwimMessage::Ack { prober, probe_id: probe });
            }
            SwimMessage::PingReq { probe_id: probe, target } => {
                self.send(me, target, SwimMessage::Ping { prober: from, probe_id: probe });
            }
            SwimMessage::Ack { prober, probe_id: probe } if prober == me => {
                self.members[me].is_probe_acked |= self.members[me].current_probe_id == probe;
            }
            SwimMessage::Ack { prober, probe_id: probe } => {
                self.send(me, prober, SwimMessage::Ack { prober, probe_id: probe });
            }
            SwimMessage::Gossip => {}
        }
    }

    fn send(&mut self, me: usize, to: usize, body: SwimMessage) {
        let member = &mut self.members[me];
        // The words that were told least often come first.
        member.pending_updates.sort_by_key(|&(_, left)| std::cmp::Reverse(left));
        let words = member.pending_updates.iter_mut().take(MAX_PIGGYBACKED_UPDATES).map(|(word, left)| {
            *left -= 1;
            *word
        });
        let words = words.collect();
        member.pending_updates.retain(|&(_, left)| left > 0);
        self.messages_sent += 1;
        let leaves = self.now.max(member.delay_messages_until);
        let lost = member.loss_permille_out_and_in.0.max(self.members[to].loss_permille_out_and_in.1);
        if lost > 0 && self.rng.next_u64() % 1_000 < lost {
            return;
        }
        self.schedule(
            leaves + MESSAGE_LATENCY,
            to,
            SwimEvent::MessageArrival { from: me, message: body, updates: words },
        );
    }

    fn apply_update(&mut self, me: usize, word: MembershipUpdate) {
        let MembershipUpdate { subject: of, mut view } = word;
        let known = self.members[me].member_views[of];
        if of == me {
            if view.state == SwimState::Alive || view.incarnation < known.incarnation {
                return;
            }
            // A member refutes what others say of it.
            view = MemberView { incarnation: view.incarnation + 1, state: SwimState::Alive };
        } else if view <= known {
            return;
        }
        self.members[me].member_views[of] = view;
        self.members[me].pending_updates.retain(|(other, _)| other.subject != of);
        self.members[me]
            .pending_updates
            .push((MembershipUpdate { subject: of, view }, self.retransmit_limit));
        match view.state {
            SwimState::Alive => {}
            SwimState::Suspect => {
                let incarnation = view.incarnation;
                self.schedule(
                    self.now + self.suspicion_timeout,
                    me,
                    SwimEvent::SuspicionTimeout { subject: of, incarnation },
                );
            }
            SwimState::Dead => self.convictions.push((self.now, me, of)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_is_convicted_but_the_crashed() {
        let chance = &mut LabRng::new(1, "pings", 0);
        let mut pings = SwimCluster::new(32, 2 * MICROS_PER_SECOND, chance);
        pings.run_until(100 * MICROS_PER_SECOND);
        assert!(pings.convictions.is_empty());
        assert_eq!(pings.messages_sent / 32, 200, "a ping and an answer in each period");
        pings.crash(7);
        pings.run_until(120 * MICROS_PER_SECOND);
        let mut times: Vec<_> = pings.convictions.iter().map(|&(at, _, of)| (at, of)).collect();
        times.sort_unstable();
        assert!(times.len() == 31 && times.iter().all(|&(_, of)| of == 7), "{times:?}");
        assert!(times[0].0 >= 103 * MICROS_PER_SECOND && times[30].0 < 110 * MICROS_PER_SECOND, "{times:?}");
    }

    #[test]
    fn whoever_is_mute_for_long_convicts_the_living() {
        let chance = &mut LabRng::new(1, "mute", 0);
        let mut pings = SwimCluster::new(32, 2 * MICROS_PER_SECOND, chance);
        pings.delay_messages(0, 20 * MICROS_PER_SECOND);
        pings.run_until(40 * MICROS_PER_SECOND);
        let by_the_mute = pings.convictions.iter().filter(|&&(_, by, of)| by == 0 && of != 0).count();
        let of_the_mute = pings.convictions.iter().filter(|&&(_, _, of)| of == 0).count();
        assert!(by_the_mute > 0 && of_the_mute == 31, "{by_the_mute} {of_the_mute}");
    }
}
