//! Decides whether the local node, rather than its peers, may be the cause of their silence.
//!
//! The failure detector gives up on peers one at a time, and its verdicts look the same whether the peers
//! failed or the local network did. The order of events tells the two apart: a peer's failure is confirmed if
//! the local node still heard from another peer afterwards, or if the peer's ports turned out to be closed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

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
    /// The number of peers that fell silent together, including those that the failure detector has not given
    /// up on yet, and those that are back already.
    pub(crate) silent_peer_count: usize,
    /// Whether peers seem to be live because their messages arrive, although none of them answers.
    pub(crate) is_unanswered: bool,
    /// The peers that the local node lost while it heard from no other machine.
    pub(crate) lost_with_network: BTreeSet<NodeName>,
}

/// The order in which the local node heard from its peers and lost them, from which [`Isolation`] follows.
#[derive(Debug, Default)]
pub struct ContactHistory {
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
    live_peer_count: usize,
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
    /// Records that a peer has answered the local node. Call this before
    /// [`record_contact`](Self::record_contact) for the same datagram.
    pub fn record_reply(&mut self, now: Moment) {
        self.last_reply_at = Some(now);
        *self.has_reported_loss.get_mut() = false;
    }

    /// Records a datagram from the peer `sender`, after which the local node has `live_peer_count` live
    /// peers. `interval` is the gossip interval.
    ///
    /// The datagram ends a silence only within one interval of a [reply](Self::record_reply), because a node
    /// that receives but cannot send is cut off too.
    pub fn record_contact(
        &mut self,
        sender: NodeId,
        live_peer_count: usize,
        now: Moment,
        interval: Duration,
    ) {
        self.record_datagram(sender, Contact { at: now, live_peer_count, is_while_joining: false, interval });
    }

    /// Does the same as [`record_contact`](Self::record_contact) while the local node has not joined its
    /// cluster. The `sender` need not be a member, because its state may still be on its way.
    pub fn record_contact_while_joining(
        &mut self,
        sender: NodeId,
        live_peer_count: usize,
        now: Moment,
        interval: Duration,
    ) {
        // A node that has not had a live peer yet has none to lose.
        if live_peer_count > 0 || self.last_contact.is_some() {
            self.record_datagram(
                sender,
                Contact { at: now, live_peer_count, is_while_joining: true, interval },
            );
        }
    }

    fn record_datagram(&mut self, sender: NodeId, contact: Contact) {
        let Contact { at: now, interval, .. } = contact;
        self.failed_peers.remove(&sender);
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

    /// Returns which of the `members` the local node has lost in isolation. `interval` is the gossip
    /// interval.
    #[must_use]
    pub fn isolation<'a>(
        &self,
        members: impl IntoIterator<Item = &'a Member>,
        unresponsive: &UnresponsiveNodes,
        now: Moment,
        interval: Duration,
    ) -> Isolation {
        let Some(began_after) = self.contact_before_silence(now, interval) else {
            return Isolation::default();
        };
        let mut isolation =
            Isolation { silent_peer_count: began_after.live_peer_count, ..Isolation::default() };
        let is_reply_overdue =
            self.last_reply_at.is_some_and(|reply_at| now.since(reply_at) >= UNANSWERED_INTERVALS * interval);
        let is_unanswered =
            self.has_one_way_traffic && (is_reply_overdue || self.has_reported_loss.load(Ordering::Relaxed));
        for peer in members.into_iter().filter(|member| is_remaining_peer(member)) {
            let id = peer.name.id();
            if self.convicted_at.get(&id).is_some_and(|convicted_at| *convicted_at < began_after.at) {
                continue;
            }
            if self.failed_peers.contains(&id) {
                isolation.silent_peer_count = isolation.silent_peer_count.saturating_sub(1);
            } else if !is_responsive(peer, unresponsive) || unresponsive.outdated.contains(&peer.name) {
                isolation.lost_peers.insert(peer.name.clone());
            } else {
                isolation.is_unanswered = is_unanswered;
            }
        }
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
    /// Adds the isolation `from_other_machines`. Peers on the local machine say nothing about its network.
    #[must_use]
    pub fn with_network_isolation(self, from_other_machines: Self) -> Self {
        Self { lost_with_network: from_other_machines.lost_peers, ..self }
    }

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
        Self { silent_peer_count: lost_peers.len(), lost_peers, ..Self::default() }
    }
}

fn is_remaining_peer(member: &Member) -> bool {
    !member.is_self && member.standing != MemberState::Departed
}
