//! The state machine that polls a cluster and tracks its members.
//!
//! The observer sends two kinds of SYN:
//!
//! - A *poll* has a digest for each known member. The reply has the states that are newer, usually just heartbeats, and
//!   requests for the states that the responder lacks. The observer never answers these requests.
//! - A *full fetch* has no digests, like the shadow round of a starting node. The reply has every state with all its tokens,
//!   so it is large. It is the only way to discover members, because a node replies only about the endpoints that a SYN lists.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use crate::codec::JavaString;
use crate::member::{Member, ReplicaLag, Status};
use crate::message::{Body, Digest, Message, State};
use crate::schedule::PollSchedule;

/// How many members are known at most.
pub const MAX_MEMBERS: usize = 4_096;
/// After how long without a heartbeat a member counts as down. Cassandra decides after 18 to 20 seconds by default.
pub const SILENCE_TIMEOUT: Duration = Duration::from_secs(18);
/// After how long without a reply from any node the observer is [disconnected](Observer::is_connected).
///
/// This is well below [`SILENCE_TIMEOUT`], so an observer that is cut off does not declare the members down.
pub const DISCONNECT_AFTER: Duration = Duration::from_secs(10);

/// How many versions a node may lack of another one before it counts as behind. Gossip takes some rounds to spread.
const MAX_VERSION_LAG: i32 = 20;
/// For how long the polls must confirm that a member is unknown before it is forgotten. One node alone may be uninformed.
const FORGET_AFTER: Duration = Duration::from_secs(5);

/// A digest for an endpoint that cannot exist, which every poll includes.
///
/// An ACK does not identify the SYN that it answers. A node requests the state of any endpoint that it does not know, and
/// stores nothing about it. The reply to a poll therefore always has a request, and the reply to a full fetch never has one.
const POLL_MARKER_DIGEST: Digest =
    Digest { node: SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0), generation: 0, version: 0 };

/// The observer's address, and the cluster that it observes.
#[derive(Debug, Clone)]
pub struct Identity {
    /// Where the nodes send their replies.
    pub address: SocketAddr,
    /// The name of the cluster.
    pub cluster: String,
    /// The full name of the partitioner's class.
    pub partitioner: String,
    /// Ignored.
    #[deprecated(since = "0.1.1", note = "the observer never joins the cluster; use `Identity::new`")]
    pub host_id: Option<String>,
    /// The wall clock when the observer is created, in seconds since 1970. It shows which members have only just started.
    pub generation: i32,
}

impl Identity {
    /// Creates an identity. The arguments are the fields of the same names.
    #[must_use]
    #[expect(deprecated, reason = "the field needs a value")]
    pub fn new(address: SocketAddr, cluster: String, partitioner: String, generation: i32) -> Self {
        Self { address, cluster, partitioner, host_id: None, generation }
    }
}

/// What has changed about a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The member.
    pub node: SocketAddr,
    /// What has changed.
    pub change: Change,
}

/// What has changed about a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// The observer discovered the member.
    Met(Status),
    /// Its status has changed.
    Status {
        /// What it was.
        from: Status,
        /// What it is.
        to: Status,
    },
    /// It has started again.
    Restarted,
    /// Nobody has heard from it for [`SILENCE_TIMEOUT`].
    Silent,
    /// It was silent, and is heard again.
    Heard,
    /// No member knows it any more.
    Forgotten,
}

/// Follows a Cassandra cluster by polling its nodes about once a second, without joining it.
///
/// Pass in received messages with [`handle_message`](Self::handle_message), and call
/// [`handle_timeout`](Self::handle_timeout) at the time that [`poll_timeout`](Self::poll_timeout) returns. After each call,
/// drain [`poll_send`](Self::poll_send) and [`poll_event`](Self::poll_event). All times are durations since any fixed instant.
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

    /// The nodes that the observer contacts first, and again when polls go unanswered.
    #[must_use]
    pub fn seeds(&self) -> &[SocketAddr] {
        &self.schedule.seeds
    }

    /// Replaces the seeds, for example after their names were resolved again.
    pub fn set_seeds(&mut self, seeds: Vec<SocketAddr>) {
        self.schedule.seeds = seeds;
    }

    /// Polls every running member once, about 250 a second, and then continues with four polls a second.
    ///
    /// This suits a short-lived observer that needs [`Member::has_answered`] and [`Member::replica_lags`] for the whole cluster.
    pub fn start_survey(&mut self) {
        self.schedule.is_surveying = true;
    }

    /// The known members. This is empty until the first full fetch has arrived.
    #[must_use]
    pub fn members(&self) -> &BTreeMap<SocketAddr, Member> {
        &self.members
    }

    /// Whether any node has replied within [`DISCONNECT_AFTER`].
    ///
    /// A disconnected observer cannot tell whether the cluster is down or the network is. It keeps the last known members,
    /// reports no changes, and keeps polling the members and the seeds.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.is_connected
    }

    /// When the next round is due.
    #[must_use]
    pub fn poll_timeout(&self) -> Duration {
        self.schedule.next_round_at
    }

    /// The next message to send, and to whom.
    pub fn poll_send(&mut self) -> Option<(SocketAddr, Message)> {
        self.outbox.pop_front()
    }

    /// The next change of a member.
    pub fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// Does nothing.
    #[deprecated(since = "0.1.1", note = "the observer never joins the cluster; just drop it")]
    pub fn leave(&mut self) {}

    /// Begins a round, if one is due.
    pub fn handle_timeout(&mut self, now: Duration) {
        self.check_connection(now);
        if now < self.poll_timeout() {
            return;
        }
        if self.is_connected {
            self.update_liveness(now);
            self.forget_unlisted_members(now);
        }
        for node in self.schedule.begin_round(now, &mut self.members) {
            self.send_syn(node, self.poll_digests());
        }
    }

    /// Handles a message from the node whose handshake gave the address `from`.
    ///
    /// Only ACKs are read. Answering a SYN or an echo request could make the observer look like a member.
    pub fn handle_message(&mut self, now: Duration, from: SocketAddr, message: Message) {
        self.check_connection(now);
        let Body::Ack { requests, states } = message.body else { return };
        // A node in its own shadow round answers a full fetch with an empty ACK.
        let is_empty = requests.is_empty() && states.is_empty();
        if is_empty || !self.accepts_reply_from(from) {
            return;
        }
        if !self.is_connected {
            self.reconnect(now);
        }
        self.schedule.on_reply(now, from);
        self.merge_states(now, &states);
        if let Some(member) = self.members.get_mut(&from) {
            member.on_reply(now);
        }
        if requests.is_empty() {
            self.on_full_fetch(now, &states);
        } else {
            self.on_poll_reply(now, from, &requests);
        }
    }

    /// Whether a reply from `node` is expected. A seed may reply from an address that the observer has not discovered yet.
    fn accepts_reply_from(&self, node: SocketAddr) -> bool {
        let is_expected = !self.is_connected
            || self.members.is_empty()
            || self.members.contains_key(&node)
            || self.schedule.fetching_from == Some(node);
        is_expected && node != self.identity.address
    }

    /// Disconnects if no node has replied for too long. This also covers a pause of the observer's own process.
    fn check_connection(&mut self, now: Duration) {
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

    fn send_syn(&mut self, to: SocketAddr, digests: Vec<Digest>) {
        let cluster = JavaString::from(self.identity.cluster.as_str());
        let partitioner = JavaString::from(self.identity.partitioner.as_str());
        self.last_message_id += 1;
        let message = Message::new(self.last_message_id, Body::Syn { cluster, partitioner, digests });
        self.outbox.push_back((to, message));
    }

    /// The digests of a poll.
    fn poll_digests(&self) -> Vec<Digest> {
        let members = self.members.iter().map(|(node, member)| Digest {
            node: *node,
            generation: member.generation(),
            version: member.max_version(),
        });
        members.chain([POLL_MARKER_DIGEST]).collect()
    }

    fn on_full_fetch(&mut self, now: Duration, states: &[(SocketAddr, State)]) {
        self.schedule.on_full_fetch(now);
        let listed: BTreeSet<_> = states.iter().map(|(node, _)| node).collect();
        for (node, member) in &mut self.members {
            member.is_missing_from_full_fetch = !listed.contains(node);
        }
    }

    /// Works out from the responder's `requests` which members it knows, and which of them it is behind on.
    fn on_poll_reply(&mut self, now: Duration, from: SocketAddr, requests: &[Digest]) {
        // Version 0 requests the whole state: the responder does not know this generation of the member.
        let unknown: BTreeSet<_> =
            requests.iter().filter(|request| request.version == 0).map(|request| request.node).collect();
        for (node, member) in &mut self.members {
            if !unknown.contains(node) {
                member.last_listed_at = now;
            }
        }
        let behind = requests.iter().filter_map(|request| self.responder_lag(now, request)).collect();
        if let Some(member) = self.members.get_mut(&from) {
            member.set_replica_lags(behind);
        }
        if self.schedule.begin_full_fetch(now, from) {
            self.send_syn(from, Vec::new());
        }
    }

    /// How far the sender of `request` is behind, if that is more than gossip explains.
    fn responder_lag(&self, now: Duration, request: &Digest) -> Option<ReplicaLag> {
        let member = self.members.get(&request.node)?;
        let elapsed = i32::try_from(now.saturating_sub(self.created_at).as_secs()).unwrap_or(i32::MAX);
        let wall_clock = self.identity.generation.saturating_add(elapsed);
        let has_just_started = wall_clock.saturating_sub(member.generation()) < MAX_VERSION_LAG;
        // A node cannot be blamed for lacking the state of one that is down.
        let is_down = member.generation() == 0 || member.is_up(now, SILENCE_TIMEOUT) == Some(false);
        if has_just_started || is_down {
            return None;
        }
        if request.version <= 0 {
            return Some(ReplicaLag { on: request.node, versions: None });
        }
        let versions = member.max_version().saturating_sub(request.version);
        (versions >= MAX_VERSION_LAG)
            .then_some(ReplicaLag { on: request.node, versions: Some(versions.unsigned_abs()) })
    }

    /// Applies received states, and records the changes as events.
    fn merge_states(&mut self, now: Duration, states: &[(SocketAddr, State)]) {
        let events_before = self.events.len();
        for (node, state) in states {
            let is_new = !self.members.contains_key(node);
            if is_new && self.members.len() >= MAX_MEMBERS {
                continue;
            }
            let member = self.members.entry(*node).or_insert_with(|| Member::new(now));
            let from = member.status();
            let old_generation = member.generation();
            member.merge(state, now);
            member.last_listed_at = now;

            let to = member.status();
            let mut emit = |change| self.events.push_back(Event { node: *node, change });
            if is_new {
                emit(Change::Met(to));
                continue;
            }
            // `nodetool removenode` raises the generation too, and a placeholder gives way to a state of any age.
            let has_restarted = member.generation() > old_generation && old_generation > 0 && to.is_running();
            if has_restarted {
                member.is_silent = false;
                emit(Change::Restarted);
            }
            let is_back_to_normal = has_restarted && from == Status::Shutdown && to == Status::Normal;
            if from != to && !is_back_to_normal {
                emit(Change::Status { from, to });
            }
        }
        if self.events.len() > events_before {
            self.mark_replaced_members();
        }
    }

    /// Marks the members whose tokens a later member owns. Nodes keep gossiping a replaced member as if it were only down.
    fn mark_replaced_members(&mut self) {
        let mut latest_owner: BTreeMap<Vec<u8>, i32> = BTreeMap::new();
        for member in self.members.values() {
            if let Some(token) = member.owned_token() {
                let generation = latest_owner.entry(token.to_vec()).or_default();
                *generation = member.generation().max(*generation);
            }
        }
        for (node, member) in &mut self.members {
            let latest = member.owned_token().and_then(|token| latest_owner.get(token));
            if latest.is_some_and(|generation| *generation > member.generation()) {
                let change = Change::Status { from: member.status(), to: Status::Removed };
                member.mark_replaced();
                self.events.push_back(Event { node: *node, change });
            }
        }
    }

    /// Reports the members that have fallen silent or are heard again.
    fn update_liveness(&mut self, now: Duration) {
        let mut down = BTreeSet::new();
        for (node, member) in &mut self.members {
            let is_down = member.is_up(now, SILENCE_TIMEOUT) == Some(false);
            if is_down {
                down.insert(*node);
                member.replica_lags.clear();
            }
            // A member that is not running has had its own event.
            if member.status().is_running() && is_down != member.is_silent {
                member.is_silent = is_down;
                let change = if is_down { Change::Silent } else { Change::Heard };
                self.events.push_back(Event { node: *node, change });
            }
        }
        for member in self.members.values_mut() {
            member.replica_lags.retain(|behind| !down.contains(&behind.on));
        }
    }

    /// Forgets the members that are down and that the nodes no longer know.
    fn forget_unlisted_members(&mut self, now: Duration) {
        let last_reply = self.schedule.last_reply_at().unwrap_or_default();
        self.members.retain(|node, member| {
            let is_forgotten = member.is_missing_from_full_fetch
                && last_reply.saturating_sub(member.last_listed_at) >= FORGET_AFTER
                && member.is_up(now, SILENCE_TIMEOUT) == Some(false);
            if is_forgotten {
                self.events.push_back(Event { node: *node, change: Change::Forgotten });
            }
            !is_forgotten
        });
    }
}
