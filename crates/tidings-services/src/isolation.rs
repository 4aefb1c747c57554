//! Decides whether the local node, rather than its peers, may be the cause of their silence.
//!
//! The failure detector gives up on peers one at a time, and its verdicts look the same whether the peers
//! failed or the local network did. The order of events tells the two apart: a peer's failure is confirmed if
//! the local node still heard from another peer afterwards, or if the peer's ports turned out to be closed.
//!
//! A node that expects peers on other machines disregards those on its own, which say nothing about its network.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tidings_core::internal::{ExpectedPeer, is_same_machine};
use tidings_core::{Event, EventKind, Member, MemberState, Moment, NodeId, NodeName, UnresponsiveNodes};

use crate::service_instance::is_responsive;

/// The shortest gap between messages that counts as silence, in gossip intervals. A connected node gets a
/// reply in every round. The gap must be below the default `patience` of two intervals, so that the silence
/// is known before lookups drop the first peer.
const MIN_SILENCE_INTERVALS: f64 = 1.5;
/// The same for a node that is still joining. It knows few peers, and tries seeds that may be down, so it does
/// not get a reply in every round. It answers no lookups either, so only a gap in which the failure detector
/// can give up on a peer matters.
const MIN_SILENCE_INTERVALS_WHILE_JOINING: f64 = 3.0;
/// How long a node that still receives datagrams may go without a reply before it counts as unable to send, in
/// gossip intervals. Ordinary packet loss often causes shorter gaps.
const UNANSWERED_INTERVALS: u32 = 12;
/// The longest time that peers get to reappear after a silence, in gossip intervals. Contact resumes with one
/// peer first, which says nothing about the others.
const MAX_RECOVERY_INTERVALS: u32 = 10;
/// Without a [`ContactHistory`], peers whose last heartbeats fall within this window count as lost together.
const ESTIMATED_LOSS_WINDOW: Duration = Duration::from_secs(30);

/// The peers that the local node lost while it heard from nobody, and that may therefore still be running.
///
/// The default value describes a node that is not isolated.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Isolation {
    /// The lost peers that are unresponsive now, or whose latest updates have yet to arrive.
    pub(crate) lost_peers: BTreeSet<NodeName>,
    /// The number of machines that fell silent together, including those that the failure detector has not given
    /// up on yet, and those that are back already. In a cluster on one machine, each peer counts.
    pub(crate) silent_machine_count: usize,
    /// Whether peers seem to be live because their messages arrive, although none of them answers.
    pub(crate) is_unanswered: bool,
    /// The number of members from before the node's restart that it expects, if nobody else answers either.
    pub missing_count: usize,
    /// Whether the node has only just woken, so that its peers have had no time to answer.
    pub(crate) has_just_woken: bool,
}

/// The order in which the local node heard from its peers and lost them, from which [`Isolation`] follows.
#[derive(Debug, Default)]
pub struct ContactHistory {
    /// The local node's IP address, if the peers at that address do not count.
    disregarded_ip: Option<IpAddr>,
    /// The number of machines with a live peer that counts.
    live_machine_count: usize,
    last_contact: Option<Contact>,
    /// When a peer last showed that it receives this node's messages.
    last_reply_at: Option<Moment>,
    /// Whether a datagram has arrived since `last_contact`, without a recent reply.
    has_one_way_traffic: bool,
    /// Whether a peer has been reported as lost since the last reply. One-way traffic from that peer must not
    /// then make the node seem connected again.
    has_reported_loss: AtomicBool,
    last_silence: Option<EndedSilence>,
    /// When each unreachable peer was marked as such.
    convicted_at: BTreeMap<NodeId, Moment>,
    /// The peers whose silence is not the local node's fault. Since they were last heard from, their gossip ports
    /// were found closed, or they were marked as unreachable after contact with the others had resumed.
    failed_peers: BTreeSet<NodeId>,
}

/// The arrival of a message from any peer.
#[derive(Debug, Clone, Copy)]
struct Contact {
    at: Moment,
    live_machine_count: usize,
    is_while_joining: bool,
    /// The gossip interval.
    interval: Duration,
}

impl Contact {
    /// Returns whether it is a silence if nothing else has arrived by `now`.
    fn is_silent_at(self, now: Moment, interval: Duration) -> bool {
        let min_intervals =
            if self.is_while_joining { MIN_SILENCE_INTERVALS_WHILE_JOINING } else { MIN_SILENCE_INTERVALS };
        now.since(self.at) >= interval.mul_f64(min_intervals)
    }
}

#[derive(Debug, Clone, Copy)]
struct EndedSilence {
    began_after: Contact,
    ended_at: Moment,
    recovery_ends_at: Moment,
}

impl ContactHistory {
    /// Decides which of the `peers` count as contact. Call this whenever they may have changed.
    pub fn review_peers(
        &mut self,
        own_ip: IpAddr,
        peers: impl Iterator<Item = ExpectedPeer> + Clone,
        misses_other_machine: bool,
        now: Moment,
        interval: Duration,
    ) {
        let is_other_machine = |peer: ExpectedPeer| {
            peer.is_neighbour && !is_same_machine(peer.ip, own_ip) && !self.failed_peers.contains(&peer.id)
        };
        let disregarded_ip = (misses_other_machine || peers.clone().any(is_other_machine)).then_some(own_ip);
        let has_changed = std::mem::replace(&mut self.disregarded_ip, disregarded_ip) != disregarded_ip;
        if has_changed || self.last_contact.is_none() {
            let count = self.machine_count(peers.clone());
            if let Some(contact) = &mut self.last_contact {
                contact.live_machine_count = count;
            } else if count > 0 && disregarded_ip.is_some() {
                // A node that joins a machine which is cut off never hears from the others, so its silence begins here.
                self.last_contact =
                    Some(Contact { at: now, live_machine_count: count, is_while_joining: true, interval });
            }
        }
        self.live_machine_count = self.machine_count(peers.filter(|peer| peer.is_live));
    }

    /// Returns whether a peer at `ip` counts as contact.
    #[must_use]
    pub fn counts(&self, ip: IpAddr) -> bool {
        self.disregarded_ip.is_none_or(|own_ip| !is_same_machine(ip, own_ip))
    }

    fn machine_count(&self, peers: impl Iterator<Item = ExpectedPeer>) -> usize {
        if self.disregarded_ip.is_none() {
            return peers.count();
        }
        BTreeSet::from_iter(peers.filter(|peer| self.counts(peer.ip)).map(|peer| peer.ip.to_canonical()))
            .len()
    }

    /// Records a datagram from the peer `sender`, which advertises `ip`. While the node is joining, the sender need not
    /// be a member, because its state may still be on its way. `interval` is the gossip interval.
    ///
    /// The datagram ends a silence only within one interval of a reply, because a node that receives but cannot send is
    /// cut off too.
    pub fn record_datagram(
        &mut self,
        (sender, ip): (NodeId, IpAddr),
        is_reply: bool,
        has_joined: bool,
        now: Moment,
        interval: Duration,
    ) {
        self.failed_peers.remove(&sender);
        if !self.counts(ip) {
            return;
        }
        if is_reply {
            self.last_reply_at = Some(now);
            *self.has_reported_loss.get_mut() = false;
        }
        // A node that has not had a live peer yet has none to lose.
        if !has_joined && self.live_machine_count == 0 && self.last_contact.is_none() {
            return;
        }
        let contact = Contact {
            at: now,
            live_machine_count: self.live_machine_count,
            is_while_joining: !has_joined,
            interval,
        };
        self.has_one_way_traffic = self.last_reply_at.is_none_or(|reply_at| now.since(reply_at) > interval);
        if self.has_one_way_traffic {
            return;
        }
        if let Some(previous) = self.last_contact
            && previous.is_silent_at(now, interval)
        {
            // A short gap is usually packet loss, and must not cast doubt on verdicts for long.
            let recovery = (2 * now.since(previous.at)).min(MAX_RECOVERY_INTERVALS * interval);
            let unfinished = self.silence_in_recovery(previous.at);
            self.last_silence = Some(EndedSilence {
                began_after: unfinished.map_or(previous, |silence| silence.began_after),
                ended_at: now,
                recovery_ends_at: unfinished
                    .map_or(now, |silence| silence.recovery_ends_at)
                    .max(now + recovery),
            });
        }
        self.last_contact = Some(contact);
    }

    /// Records that the machine of `peer` refuses traffic to the gossip ports, so the process has ended.
    pub fn record_closed_ports(&mut self, peer: NodeId) {
        self.failed_peers.insert(peer);
    }

    /// Records `event` if it changes the state of a member.
    pub fn record_event(&mut self, event: &Event, now: Moment) {
        match event.kind {
            EventKind::Unreachable { .. } => {
                self.convicted_at.insert(event.node.id(), now);
                if self.has_resumed_contact(now) {
                    self.failed_peers.insert(event.node.id());
                }
            }
            EventKind::Live | EventKind::Departed | EventKind::Forgotten { .. } => {
                self.convicted_at.remove(&event.node.id());
                self.failed_peers.remove(&event.node.id());
            }
            EventKind::Restarted => {
                self.failed_peers.remove(&event.node.id());
            }
            EventKind::Joined
            | EventKind::Set { .. }
            | EventKind::Deleted { .. }
            | EventKind::StreamFailed { .. } => {}
        }
    }

    /// Returns whether the local node is in a silence or recovers from one. If not, it is not [isolated](Self::isolation).
    #[must_use]
    pub fn has_silence(&self, now: Moment, interval: Duration) -> bool {
        self.contact_before_silence(now, interval).is_some()
    }

    /// Returns which of the `members` the local node has lost in isolation. `interval` is the gossip
    /// interval.
    #[must_use]
    pub fn isolation<'a>(
        &self,
        members: impl IntoIterator<Item = &'a Member>,
        unresponsive: &UnresponsiveNodes,
        has_just_woken: bool,
        now: Moment,
        interval: Duration,
    ) -> Isolation {
        let Some(began_after) = self.contact_before_silence(now, interval) else {
            return Isolation::default();
        };
        let mut isolation = Isolation { has_just_woken, ..Isolation::default() };
        // A sleep also hides the peers on this machine.
        let counts = |peer: &Member| has_just_woken || self.counts(peer.address.ip());
        // Whether all peers of each machine are known to have failed.
        let mut failures = BTreeMap::new();
        let is_reply_overdue =
            self.last_reply_at.is_some_and(|reply_at| now.since(reply_at) >= UNANSWERED_INTERVALS * interval);
        let is_unanswered =
            self.has_one_way_traffic && (is_reply_overdue || self.has_reported_loss.load(Ordering::Relaxed));
        for peer in members.into_iter().filter(|member| is_remaining_peer(member) && counts(member)) {
            let id = peer.name.id();
            if self.convicted_at.get(&id).is_some_and(|convicted_at| *convicted_at < began_after.at) {
                continue;
            }
            let machine = (peer.address.ip().to_canonical(), self.disregarded_ip.is_none().then_some(id));
            let has_failed = self.failed_peers.contains(&id);
            *failures.entry(machine).or_insert(true) &= has_failed;
            if has_failed {
                continue;
            }
            if !is_responsive(peer, unresponsive) || unresponsive.outdated.contains(&peer.name) {
                isolation.lost_peers.insert(peer.name.clone());
            } else {
                isolation.is_unanswered = is_unanswered;
            }
        }
        let failed_count = failures.into_values().filter(|has_failed| *has_failed).count();
        isolation.silent_machine_count = began_after.live_machine_count.saturating_sub(failed_count);
        if !isolation.lost_peers.is_empty()
            && self.last_contact.is_some_and(|contact| contact.is_silent_at(now, interval))
        {
            self.has_reported_loss.store(true, Ordering::Relaxed);
        }
        isolation
    }

    /// Returns the last contact before the silence that the local node is in or is recovering from, if any.
    fn contact_before_silence(&self, now: Moment, interval: Duration) -> Option<Contact> {
        let last_contact = self.last_contact?;
        if last_contact.is_silent_at(now, interval) {
            Some(
                self.silence_in_recovery(last_contact.at).map_or(last_contact, |silence| silence.began_after),
            )
        } else {
            self.silence_in_recovery(now).map(|silence| silence.began_after)
        }
    }

    /// Returns whether the local node is recovering from a silence, and has been in contact again for an interval.
    /// An earlier verdict may rest on nothing but the probes that were lost in that silence.
    fn has_resumed_contact(&self, now: Moment) -> bool {
        self.last_contact.zip(self.silence_in_recovery(now)).is_some_and(|(contact, silence)| {
            !contact.is_silent_at(now, contact.interval) && now.since(silence.ended_at) >= contact.interval
        })
    }

    fn silence_in_recovery(&self, at: Moment) -> Option<EndedSilence> {
        self.last_silence.filter(|silence| at < silence.recovery_ends_at)
    }
}

impl Isolation {
    /// Estimates the isolation from one snapshot, for callers that keep no [`ContactHistory`]. The estimate
    /// begins only when the last peer is unresponsive, ends when the first is back, and knows of no crashes.
    pub(crate) fn estimate<'a>(
        members: impl Iterator<Item = &'a Member> + Clone,
        unresponsive: &UnresponsiveNodes,
    ) -> Self {
        let peers = members.filter(|member| is_remaining_peer(member));
        if peers.clone().any(|peer| is_responsive(peer, unresponsive)) {
            return Self::default();
        }
        // The time until a node is forgotten shows how recent its last contact was. A node that still counts
        // as live has no such deadline, and ranks as the most recent.
        let recency = |peer: &Member| peer.forgotten_in.unwrap_or(Duration::MAX);
        let latest = peers.clone().map(recency).max().unwrap_or_default();
        let lost_peers: BTreeSet<_> = peers
            .filter(|peer| recency(peer).saturating_add(ESTIMATED_LOSS_WINDOW) >= latest)
            .map(|peer| peer.name.clone())
            .collect();
        Self { silent_machine_count: lost_peers.len(), lost_peers, ..Self::default() }
    }
}

fn is_remaining_peer(member: &Member) -> bool {
    !member.is_self && member.standing != MemberState::Departed
}
