//! The state machine that polls a cluster and tracks its members.
//!
//! The observer sends two kinds of SYN:
//!
//! - A *poll* has a digest for each known member. The reply has the states that are newer, usually just
//!   heartbeats, and requests for the states that the responder lacks. The observer never answers these
//!   requests.
//! - A *full fetch* has no digests, like the shadow round of a starting node. The reply has every state with
//!   all its tokens, so it is large. It is the only way to discover members, because a node replies only
//!   about the endpoints that a SYN lists.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use crate::codec::JavaString;
use crate::member::{Member, ReplicaLag, Status};
use crate::message::{Body, Digest, Message, State};
use crate::poll_schedule::PollSchedule;

/// The maximum number of members that an observer tracks. Further members are ignored.
pub const MAX_MEMBERS: usize = 4_096;
/// How long a member can go without a new heartbeat or a reply before it counts as down. By default,
/// Cassandra reaches the same verdict after 18 to 20 seconds.
pub const SILENCE_TIMEOUT: Duration = Duration::from_secs(18);
/// How long the observer can go without a reply from any node before it counts as
/// [disconnected](Observer::is_connected).
///
/// This is well below [`SILENCE_TIMEOUT`], so an observer that is cut off does not declare the members down.
pub const DISCONNECT_AFTER: Duration = Duration::from_secs(10);

/// The number of missing versions at which a node's copy of a member's state counts as lagging. A smaller lag
/// is normal, because gossip takes several rounds to spread.
const MAX_VERSION_LAG: i32 = 20;
/// How long all polled nodes must report a member as unknown before the observer forgets the member. One
/// reply is not enough, because the replying node's state may be incomplete.
const FORGET_MEMBER_AFTER: Duration = Duration::from_secs(5);

/// A digest for an endpoint that cannot exist. The observer adds it to every poll, so that it can recognise
/// the reply.
///
/// An ACK does not identify the SYN that it answers. However, a Cassandra node requests the state of any
/// endpoint that it does not know, and stores nothing about that endpoint. So the reply to a poll always
/// contains a request. The reply to a full fetch (a SYN without digests) never contains one.
const POLL_MARKER_DIGEST: Digest =
    Digest { node: SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0), generation: 0, version: 0 };

/// The observer's address, and the cluster that it observes.
#[derive(Debug, Clone)]
pub struct Identity {
    /// The address that the observer listens on, to which the nodes send their replies.
    pub address: SocketAddr,
    /// The name of the cluster.
    pub cluster: String,
    /// The fully qualified class name of the cluster's partitioner.
    pub partitioner: String,
    /// The wall clock time at which the observer is created, in seconds since 1970. The observer compares it
    /// with the members' generations to recognise members that have only just started.
    pub generation: i32,
}

impl Identity {
    /// Creates an identity. The arguments are the fields of the same names.
    #[must_use]
    pub fn new(address: SocketAddr, cluster: String, partitioner: String, generation: i32) -> Self {
        Self { address, cluster, partitioner, generation }
    }
}

/// A notification that the observer saw a member change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The address of the member that changed.
    pub node: SocketAddr,
    /// The kind of change.
    pub change: Change,
}

/// The kind of change that an [`Event`] reports about a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// The observer discovered the member, which has the given status.
    Met(Status),
    /// The member's ring status has changed.
    Status {
        /// The previous status.
        from: Status,
        /// The new status.
        to: Status,
    },
    /// The member has restarted with a new generation.
    Restarted,
    /// The member counts as down, because there was no new heartbeat or reply from it for
    /// [`SILENCE_TIMEOUT`].
    Silent,
    /// The member is up again, after it had counted as down for lack of heartbeats and replies.
    Heard,
    /// The observer has dropped the member, because it is down and the other nodes no longer gossip about it.
    Forgotten,
}

/// Follows a Cassandra cluster by polling its nodes about once a second, without joining it.
///
/// Pass in received messages with [`handle_message`](Self::handle_message), and call
/// [`handle_timeout`](Self::handle_timeout) at the time that [`poll_timeout`](Self::poll_timeout) returns.
/// After each call, drain [`poll_send`](Self::poll_send) and [`poll_event`](Self::poll_event). All times are
/// durations since any fixed instant.
#[derive(Debug)]
pub struct Observer {
    identity: Identity,
    created_at: Duration,
    schedule: PollSchedule,
    members: BTreeMap<SocketAddr, Member>,
    is_connected: bool,
    last_message_id: u64,
    outbox: VecDeque<(SocketAddr, Message)>,
    events: VecDeque<Event>,
}

impl Observer {
    /// Creates an observer that contacts `seeds` first.
    #[must_use]
    pub fn new(identity: Identity, seeds: Vec<SocketAddr>, now: Duration) -> Self {
        Self {
            schedule: PollSchedule::new(identity.address, seeds, now),
            identity,
            created_at: now,
            members: BTreeMap::new(),
            is_connected: false,
            last_message_id: 0,
            outbox: VecDeque::new(),
            events: VecDeque::new(),
        }
    }

    /// Returns the seeds, which the observer contacts first, and again when polls go unanswered.
    #[must_use]
    pub fn seeds(&self) -> &[SocketAddr] {
        &self.schedule.seeds
    }

    /// Replaces the seeds, for example after their names were resolved again.
    pub fn set_seeds(&mut self, seeds: Vec<SocketAddr>) {
        self.schedule.seeds = seeds;
    }

    /// Starts a survey: the observer polls every running member once, at about 250 members a second.
    /// Afterwards it sends four polls a second.
    ///
    /// This suits a short-lived observer that needs [`Member::has_answered`] and [`Member::replica_lags`] for
    /// the whole cluster.
    pub fn start_survey(&mut self) {
        self.schedule.is_polling_all_members = true;
    }

    /// Returns the known members by address. The map is empty until a node has answered the observer's first
    /// request for the state of all members.
    #[must_use]
    pub fn members(&self) -> &BTreeMap<SocketAddr, Member> {
        &self.members
    }

    /// Returns whether any node has replied within [`DISCONNECT_AFTER`].
    ///
    /// A disconnected observer cannot tell whether the cluster is down or the network is. It keeps the last
    /// known members, reports no changes, and keeps polling the members and the seeds.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.is_connected
    }

    /// Returns the time at which the next polling round is due, when [`handle_timeout`](Self::handle_timeout)
    /// should be called.
    #[must_use]
    pub fn poll_timeout(&self) -> Duration {
        self.schedule.next_round_at
    }

    /// Returns the next message to send with its destination, or `None` if no message is queued.
    pub fn poll_send(&mut self) -> Option<(SocketAddr, Message)> {
        self.outbox.pop_front()
    }

    /// Returns the next change of a member, or `None` if no event is queued.
    pub fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// Checks whether the observer is still connected, and runs a polling round if one is due.
    pub fn handle_timeout(&mut self, now: Duration) {
        self.disconnect_if_no_replies(now);
        if now < self.poll_timeout() {
            return;
        }
        if self.is_connected {
            self.update_liveness(now);
            self.forget_members_unknown_to_cluster(now);
        }
        for node in self.schedule.begin_round(now, &mut self.members) {
            self.send_syn(node, self.build_digests_for_poll());
        }
    }

    /// Handles a received message. `sender` is the address that the node gave in its handshake.
    ///
    /// Only ACKs are read. Answering a SYN or an echo request could make the observer look like a member.
    pub fn handle_message(&mut self, now: Duration, sender: SocketAddr, message: Message) {
        self.disconnect_if_no_replies(now);
        let Body::Ack { requests, states } = message.body else { return };
        // A node in its own shadow round answers a full fetch with an empty ACK.
        let is_empty = requests.is_empty() && states.is_empty();
        if is_empty || !self.accepts_reply_from(sender) {
            return;
        }
        if !self.is_connected {
            self.reconnect(now);
        }
        self.schedule.on_reply(now, sender);
        self.merge_states(now, &states);
        if let Some(member) = self.members.get_mut(&sender) {
            member.on_reply(now);
        }
        if requests.is_empty() {
            self.on_full_fetch_reply(now, &states);
        } else {
            self.on_poll_reply(now, sender, &requests);
        }
    }

    /// Returns whether to process a reply from `node`. Normally, `node` must be a known member, or the node
    /// that was asked for the state of all members. While the observer is disconnected or knows no members,
    /// it accepts any address but its own, because a seed may reply from an address not yet discovered.
    fn accepts_reply_from(&self, node: SocketAddr) -> bool {
        let is_expected = !self.is_connected
            || self.members.is_empty()
            || self.members.contains_key(&node)
            || self.schedule.pending_full_fetch_node == Some(node);
        is_expected && node != self.identity.address
    }

    /// Marks the observer as disconnected if no node has replied for [`DISCONNECT_AFTER`]. That also happens
    /// if the observer's own process was paused for that long.
    fn disconnect_if_no_replies(&mut self, now: Duration) {
        let is_overdue = |replied_at| now.saturating_sub(replied_at) >= DISCONNECT_AFTER;
        if self.is_connected && self.schedule.last_reply_at().is_some_and(is_overdue) {
            self.is_connected = false;
            for member in self.members.values_mut() {
                member.on_disconnect();
            }
        }
    }

    fn reconnect(&mut self, now: Duration) {
        self.is_connected = true;
        self.schedule.on_reconnect(now);
        for member in self.members.values_mut() {
            member.on_reconnect(now);
        }
    }

    fn send_syn(&mut self, target: SocketAddr, digests: Vec<Digest>) {
        let cluster = JavaString::from(self.identity.cluster.as_str());
        let partitioner = JavaString::from(self.identity.partitioner.as_str());
        self.last_message_id += 1;
        let message = Message::new(self.last_message_id, Body::Syn { cluster, partitioner, digests });
        self.outbox.push_back((target, message));
    }

    /// Returns the digests to send in a poll: one for each known member, followed by [`POLL_MARKER_DIGEST`],
    /// which makes the reply recognisable.
    fn build_digests_for_poll(&self) -> Vec<Digest> {
        let member_digests = self.members.iter().map(|(node, member)| Digest {
            node: *node,
            generation: member.generation(),
            version: member.max_version(),
        });
        member_digests.chain([POLL_MARKER_DIGEST]).collect()
    }

    fn on_full_fetch_reply(&mut self, now: Duration, states: &[(SocketAddr, State)]) {
        self.schedule.on_full_fetch_reply(now);
        let listed_members: BTreeSet<_> = states.iter().map(|(node, _)| node).collect();
        for (node, member) in &mut self.members {
            member.is_missing_from_full_fetch = !listed_members.contains(node);
        }
    }

    /// Handles the reply to a poll. `requests` lists the states that the responder asks for. They reveal
    /// which members the responder does not know, and which of its copies are out of date.
    fn on_poll_reply(&mut self, now: Duration, responder: SocketAddr, requests: &[Digest]) {
        // Version 0 requests the whole state: the responder does not know this generation of the member.
        let unknown_to_responder: BTreeSet<_> =
            requests.iter().filter(|request| request.version == 0).map(|request| request.node).collect();
        for (node, member) in &mut self.members {
            if !unknown_to_responder.contains(node) {
                member.last_known_to_cluster_at = now;
            }
        }
        let lags = requests.iter().filter_map(|request| self.responder_replica_lag(now, request)).collect();
        if let Some(member) = self.members.get_mut(&responder) {
            member.set_replica_lags(lags);
        }
        if self.schedule.try_begin_full_fetch(now, responder) {
            self.send_syn(responder, Vec::new());
        }
    }

    /// Returns how far the responder's copy of a member's state is out of date, judging by the responder's
    /// `request` for that state. Returns `None` if the lag is within normal gossip delay.
    fn responder_replica_lag(&self, now: Duration, request: &Digest) -> Option<ReplicaLag> {
        let member = self.members.get(&request.node)?;
        let elapsed_secs = i32::try_from(now.saturating_sub(self.created_at).as_secs()).unwrap_or(i32::MAX);
        let wall_clock_secs = self.identity.generation.saturating_add(elapsed_secs);
        let has_just_started = wall_clock_secs.saturating_sub(member.generation()) < MAX_VERSION_LAG;
        // A responder is not expected to have the latest state of a member that is down.
        let is_down = member.generation() == 0 || member.is_up(now, SILENCE_TIMEOUT) == Some(false);
        if has_just_started || is_down {
            return None;
        }
        if request.version <= 0 {
            return Some(ReplicaLag { on: request.node, versions: None });
        }
        let missing_versions = member.max_version().saturating_sub(request.version);
        (missing_versions >= MAX_VERSION_LAG)
            .then_some(ReplicaLag { on: request.node, versions: Some(missing_versions.unsigned_abs()) })
    }

    /// Merges received endpoint states into the members, and queues an event for each change.
    fn merge_states(&mut self, now: Duration, states: &[(SocketAddr, State)]) {
        let earlier_event_count = self.events.len();
        for (node, state) in states {
            let is_new = !self.members.contains_key(node);
            if is_new && self.members.len() >= MAX_MEMBERS {
                continue;
            }
            let member = self.members.entry(*node).or_insert_with(|| Member::new(now));
            let old_status = member.status();
            let old_generation = member.generation();
            member.merge(state, now);
            member.last_known_to_cluster_at = now;

            let new_status = member.status();
            let mut emit_event = |change| self.events.push_back(Event { node: *node, change });
            if is_new {
                emit_event(Change::Met(new_status));
                continue;
            }
            // A higher generation is not always a restart: `nodetool removenode` raises the generation too,
            // and the state that replaces a placeholder can be of any age.
            let has_restarted =
                member.generation() > old_generation && old_generation > 0 && new_status.is_running();
            if has_restarted {
                member.is_reported_down = false;
                emit_event(Change::Restarted);
            }
            let is_back_to_normal =
                has_restarted && old_status == Status::Shutdown && new_status == Status::Normal;
            if old_status != new_status && !is_back_to_normal {
                emit_event(Change::Status { from: old_status, to: new_status });
            }
        }
        if self.events.len() > earlier_event_count {
            self.mark_replaced_members();
        }
    }

    /// Marks a member as replaced if another member with a later generation now owns its ring tokens. This is
    /// necessary because Cassandra keeps gossiping a replaced member as if it were only down.
    fn mark_replaced_members(&mut self) {
        let mut latest_generation_by_token: BTreeMap<Vec<u8>, i32> = BTreeMap::new();
        for member in self.members.values() {
            if let Some(token) = member.ring_position_token() {
                let generation = latest_generation_by_token.entry(token.to_vec()).or_default();
                *generation = member.generation().max(*generation);
            }
        }
        for (node, member) in &mut self.members {
            let latest_generation =
                member.ring_position_token().and_then(|token| latest_generation_by_token.get(token));
            if latest_generation.is_some_and(|generation| *generation > member.generation()) {
                let change = Change::Status { from: member.status(), to: Status::Removed };
                member.mark_replaced();
                self.events.push_back(Event { node: *node, change });
            }
        }
    }

    /// Queues an event for each member that has gone down or come back up. Also drops the recorded
    /// [`ReplicaLag`]s that involve a member that is down.
    fn update_liveness(&mut self, now: Duration) {
        let mut down_members = BTreeSet::new();
        for (node, member) in &mut self.members {
            let is_down = member.is_up(now, SILENCE_TIMEOUT) == Some(false);
            if is_down {
                down_members.insert(*node);
                member.replica_lags.clear();
            }
            // A member whose status says that it is not running was already reported by a status event.
            if member.status().is_running() && is_down != member.is_reported_down {
                member.is_reported_down = is_down;
                let change = if is_down { Change::Silent } else { Change::Heard };
                self.events.push_back(Event { node: *node, change });
            }
        }
        for member in self.members.values_mut() {
            member.replica_lags.retain(|lag| !down_members.contains(&lag.on));
        }
    }

    /// Forgets the members that are down and that the polled Cassandra nodes no longer have in their gossip
    /// state.
    fn forget_members_unknown_to_cluster(&mut self, now: Duration) {
        let last_reply_at = self.schedule.last_reply_at().unwrap_or_default();
        self.members.retain(|node, member| {
            let is_forgotten = member.is_missing_from_full_fetch
                && last_reply_at.saturating_sub(member.last_known_to_cluster_at) >= FORGET_MEMBER_AFTER
                && member.is_up(now, SILENCE_TIMEOUT) == Some(false);
            if is_forgotten {
                self.events.push_back(Event { node: *node, change: Change::Forgotten });
            }
            !is_forgotten
        });
    }
}
