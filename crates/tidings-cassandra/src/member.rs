//! The observer's view of one member of a Cassandra cluster.
//!
//! A [`Member`] merges the endpoint states that arrive in ACKs. From those it derives the member's ring
//! status, and whether the member is up. Liveness uses a fixed timeout since the last new heartbeat or reply,
//! whereas Cassandra itself uses a phi accrual detector.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use crate::codec::{JavaString, Reader};
use crate::message::State;

/// The IDs of the application states (Cassandra's `ApplicationState`) that members gossip about themselves.
///
/// An observer stores the values of these states, which [`Member::value`] returns. The exception is `TOKENS`,
/// for which it offers [`Member::token_count`].
pub mod value {
    /// The member's ring status as releases before 4.0 gossip it, for example `NORMAL,TOKEN`.
    pub const STATUS: i32 = 0;
    /// The size of the member's data on disk, in bytes.
    pub const LOAD: i32 = 1;
    /// The version of the member's schema.
    pub const SCHEMA: i32 = 2;
    /// The name of the member's datacentre.
    pub const DC: i32 = 3;
    /// The name of the member's rack.
    pub const RACK: i32 = 4;
    /// The Cassandra release that the member runs, for example `5.0.8`.
    pub const RELEASE: i32 = 5;
    /// The messaging version that the member supports.
    pub const NET_VERSION: i32 = 11;
    /// The member's host ID, which stays the same across restarts.
    pub const HOST_ID: i32 = 12;
    /// The member's tokens, in a binary encoding.
    pub const TOKENS: i32 = 13;
    /// Whether the member is ready to serve clients.
    pub const RPC_READY: i32 = 14;
    /// The address and port on which the member serves clients.
    pub const NATIVE_ADDRESS: i32 = 16;
    /// The member's ring status since release 4.0, for example `NORMAL,TOKEN`.
    pub const STATUS_WITH_PORT: i32 = 17;
}

use value::{DC, HOST_ID, LOAD, NATIVE_ADDRESS, NET_VERSION, RACK, RELEASE, RPC_READY, SCHEMA};
use value::{STATUS, STATUS_WITH_PORT, TOKENS};

/// The IDs of the application states whose values the observer stores.
const STORED_APPLICATION_STATES: [i32; 11] = [
    STATUS,
    LOAD,
    SCHEMA,
    DC,
    RACK,
    RELEASE,
    NET_VERSION,
    HOST_ID,
    RPC_READY,
    NATIVE_ADDRESS,
    STATUS_WITH_PORT,
];
/// The maximum size of a stored application state. Longer values are dropped; real nodes do not send any.
const MAX_APPLICATION_STATE_BYTES: usize = 256;
/// The maximum number of [`ReplicaLag`] entries stored for one member.
const MAX_REPLICA_LAGS: usize = 64;
/// The heartbeat that peers record for a node that announced its shutdown.
const SHUTDOWN_HEARTBEAT: i32 = i32::MAX;
/// The version of a placeholder state: the stub that restarted nodes gossip for a peer that has been down
/// since before they started. See [`Member::generation`].
const PLACEHOLDER_VERSION: i32 = -1;

/// A member's status in the token ring, derived from its gossip state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Status {
    /// The member owns tokens and holds data.
    Normal,
    /// The member is bootstrapping, possibly to replace another member.
    Joining,
    /// The member is being decommissioned.
    Leaving,
    /// The member is moving to another token.
    Moving,
    /// The member was stopped or drained.
    Shutdown,
    /// The member does not take part in the ring, because it was started without joining, or is replacing a
    /// member with the same address.
    Hibernating,
    /// The member has been decommissioned.
    Left,
    /// Other nodes are removing the member from the ring.
    Removing,
    /// Other nodes have removed the member from the ring, or another member has replaced it.
    Removed,
    /// The member appears in gossip but owns no tokens in the ring, for example because it has just started.
    Outside,
}

impl Status {
    fn from_gossip_value(text: &str) -> Self {
        match text.split(',').next().unwrap_or_default() {
            "BOOT" | "BOOT_REPLACE" => Self::Joining,
            "LEAVING" => Self::Leaving,
            "MOVING" => Self::Moving,
            "shutdown" => Self::Shutdown,
            "hibernate" => Self::Hibernating,
            "LEFT" => Self::Left,
            "removing" => Self::Removing,
            "removed" => Self::Removed,
            "" => Self::Outside,
            _ => Self::Normal,
        }
    }

    /// Returns whether a member with this status may be running. Such a member can still have crashed.
    #[must_use]
    pub fn is_running(self) -> bool {
        matches!(self, Self::Normal | Self::Joining | Self::Leaving | Self::Moving | Self::Outside)
    }

    /// Returns whether the member has left the ring for good, or is being removed from it.
    #[must_use]
    pub fn is_gone(self) -> bool {
        matches!(self, Self::Left | Self::Removing | Self::Removed)
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Normal => "normal",
            Self::Joining => "joining",
            Self::Leaving => "leaving",
            Self::Moving => "moving",
            Self::Shutdown => "shutdown",
            Self::Hibernating => "hibernating",
            Self::Left => "left",
            Self::Removing => "removing",
            Self::Removed => "removed",
            Self::Outside => "outside",
        })
    }
}

/// How far one node's copy of another member's gossip state is out of date.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaLag {
    /// The address of the member whose state is out of date.
    pub on: SocketAddr,
    /// The number of versions that the copy lacks, which is roughly its age in seconds. `None` if the node
    /// does not know the member's current generation at all.
    pub versions: Option<u32>,
}

/// A Cassandra node as the observer knows it: its gossip state, its liveness, and the results of polling it.
#[derive(Debug, Clone, Default)]
pub struct Member {
    state: EndpointState,
    /// When the observer last received a reply from the member, or learned of a new heartbeat of the member.
    /// `None` if neither has happened yet.
    last_contact_at: Option<Duration>,
    /// The start of the period in which the observer has tracked this member without losing contact with the
    /// cluster. `None` while the observer has no contact with any node.
    continuously_observed_since: Option<Duration>,
    /// Whether the observer has a baseline heartbeat with which to compare the next heartbeat. The first
    /// heartbeat after the observer connects or reconnects may be arbitrarily old, so it does not show that
    /// the member is up.
    has_baseline_heartbeat: bool,
    /// Whether the observer has reported the member as down, with a [`Silent`](crate::Change::Silent) event.
    pub(crate) is_reported_down: bool,
    /// The last time that a Cassandra node's reply showed that the node still has this member in its gossip
    /// state.
    pub(crate) last_known_to_cluster_at: Duration,
    /// Whether the member was missing from the reply to the latest full fetch (a request for the state of all
    /// members).
    pub(crate) is_missing_from_full_fetch: bool,
    pub(crate) last_polled_at: Option<Duration>,
    has_answered: bool,
    pub(crate) replica_lags: Vec<ReplicaLag>,
}

/// The gossip state of one generation of a member, like Cassandra's `EndpointState`.
#[derive(Debug, Clone, Default)]
struct EndpointState {
    generation: i32,
    heartbeat: i32,
    /// The highest version of the heartbeat and all application states, including those that are not stored.
    max_version: i32,
    /// The value and version of each stored application state, by ID.
    application_states: BTreeMap<i32, (JavaString, i32)>,
    /// The member's ring status, parsed from `application_states`. It is cached because the observer reads
    /// the status of every member for each reply.
    gossiped_status: Option<Status>,
    token_count: usize,
    /// The member's lowest token, which identifies its position in the ring. If another member has the same
    /// token, one of the two has replaced the other.
    lowest_token: Option<Vec<u8>>,
    /// Whether another member has taken over this member's tokens.
    is_replaced: bool,
}

impl Member {
    pub(crate) fn new(now: Duration) -> Self {
        Self { continuously_observed_since: Some(now), ..Self::default() }
    }

    /// Returns the member's generation, which is its start time in seconds since 1970.
    ///
    /// This is 0 for a member that has been down since the other nodes started. Those nodes remember the
    /// member from their peers tables, and report a placeholder state with nothing but its tokens and host
    /// ID.
    #[must_use]
    pub fn generation(&self) -> i32 {
        self.state.generation
    }

    /// Returns the application state with the ID `state_id`, or `None` if it is missing or empty. The module
    /// [`value`] lists the IDs.
    #[must_use]
    pub fn value(&self, state_id: i32) -> Option<String> {
        self.state
            .application_states
            .get(&state_id)
            .map(|(text, _)| text.to_string())
            .filter(|text| !text.is_empty())
    }

    /// Returns the number of tokens that the member has.
    #[must_use]
    pub fn token_count(&self) -> usize {
        self.state.token_count
    }

    /// Returns the member's status in the ring.
    ///
    /// A member that owns tokens but has no status in gossip is [`Status::Normal`], as in `nodetool status`.
    /// This happens briefly after a restart, and for a down member of which the nodes have only a
    /// [placeholder state](Self::generation).
    #[must_use]
    pub fn status(&self) -> Status {
        let gossiped_status = self.state.gossiped_status.unwrap_or(Status::Outside);
        if gossiped_status.is_gone() {
            gossiped_status
        } else if self.state.is_replaced {
            Status::Removed
        } else if self.state.heartbeat == SHUTDOWN_HEARTBEAT {
            // In messaging version 12, each peer writes the shutdown status itself, with a version from its
            // own counter. That version can be too low for the status to appear in a delta, but the heartbeat
            // always does.
            Status::Shutdown
        } else if gossiped_status == Status::Outside && self.token_count() > 0 {
            Status::Normal
        } else {
            gossiped_status
        }
    }

    /// Returns whether the member owns tokens in the ring, or is joining the ring.
    #[must_use]
    pub fn is_in_ring(&self) -> bool {
        match self.status() {
            Status::Normal | Status::Joining | Status::Leaving | Status::Moving => true,
            Status::Shutdown | Status::Hibernating => self.token_count() > 0,
            Status::Left | Status::Removing | Status::Removed | Status::Outside => false,
        }
    }

    /// Returns the member's raw status string, such as `NORMAL,TOKEN`, or an empty string if it has none.
    ///
    /// The name of the status is followed by an argument, such as a token, an address or a time.
    #[must_use]
    pub fn status_text(&self) -> String {
        self.value(STATUS_WITH_PORT).or_else(|| self.value(STATUS)).unwrap_or_default()
    }

    /// Returns when the member last showed that it is running, by a new heartbeat or by a reply. Returns
    /// `None` if it has not done so yet.
    #[must_use]
    pub fn last_contact_at(&self) -> Option<Duration> {
        self.last_contact_at
    }

    /// Returns whether the member is up. A member counts as down if its status says so, or after
    /// `silence_timeout` without a new heartbeat or a reply.
    ///
    /// Returns `None` while the observer is disconnected. After the observer connects, the result stays
    /// `None` until the member shows that it is running, or until `silence_timeout` has passed. A member that
    /// was down before a disconnection stays down.
    #[must_use]
    pub fn is_up(&self, now: Duration, silence_timeout: Duration) -> Option<bool> {
        if !self.status().is_running() {
            return Some(false);
        }
        let Some(observed_since) = self.continuously_observed_since else {
            return self.is_reported_down.then_some(false);
        };
        match self.last_contact_at.filter(|contact_at| *contact_at >= observed_since) {
            Some(contact_at) => Some(now.saturating_sub(contact_at) < silence_timeout),
            None if self.is_reported_down || now.saturating_sub(observed_since) >= silence_timeout => {
                Some(false)
            }
            None => None,
        }
    }

    /// Returns whether the member has ever replied to the observer directly.
    #[must_use]
    pub fn has_answered(&self) -> bool {
        self.has_answered
    }

    /// Returns which of this member's copies of other members' gossip state were outdated when this member
    /// last replied to the observer's poll.
    #[must_use]
    pub fn replica_lags(&self) -> &[ReplicaLag] {
        &self.replica_lags
    }

    pub(crate) fn set_replica_lags(&mut self, mut lags: Vec<ReplicaLag>) {
        lags.truncate(MAX_REPLICA_LAGS);
        lags.shrink_to_fit();
        self.replica_lags = lags;
    }

    /// Returns the version to put in a digest for this member.
    pub(crate) fn max_version(&self) -> i32 {
        // The values of a placeholder are made up for each reply, so their versions mean nothing.
        if self.generation() == 0 { PLACEHOLDER_VERSION } else { self.state.max_version }
    }

    /// Returns the token that identifies the member's position in the ring, or `None` if the member owns no
    /// tokens or is still joining.
    pub(crate) fn ring_position_token(&self) -> Option<&[u8]> {
        let is_owner = self.is_in_ring() && self.status() != Status::Joining;
        if is_owner { self.state.lowest_token.as_deref() } else { None }
    }

    pub(crate) fn mark_replaced(&mut self) {
        self.state.is_replaced = true;
    }

    /// Records a reply from the member itself.
    pub(crate) fn on_reply(&mut self, now: Duration) {
        self.has_answered = true;
        self.last_contact_at = Some(now);
    }

    pub(crate) fn on_disconnect(&mut self) {
        self.continuously_observed_since = None;
        self.has_baseline_heartbeat = false;
        self.replica_lags.clear();
    }

    pub(crate) fn on_reconnect(&mut self, now: Duration) {
        self.continuously_observed_since = Some(now);
        self.last_known_to_cluster_at = now;
    }

    /// Merges a received endpoint state, keeping whichever generation, heartbeat and values are newer.
    pub(crate) fn merge(&mut self, state: &State, now: Duration) {
        if state.generation < self.generation() {
            return;
        }
        if state.generation > self.generation() {
            self.begin_generation(state.generation, now);
        }
        if state.heartbeat > self.state.heartbeat {
            self.state.heartbeat = state.heartbeat;
            if self.has_baseline_heartbeat && state.heartbeat != SHUTDOWN_HEARTBEAT {
                self.last_contact_at = Some(now);
            }
        }
        self.has_baseline_heartbeat = state.generation > 0;
        for (state_id, text, version) in &state.values {
            if *state_id == TOKENS {
                (self.state.token_count, self.state.lowest_token) = parse_token_count_and_lowest(text);
            }
            let is_newer = self
                .state
                .application_states
                .get(state_id)
                .is_none_or(|(_, stored_version)| version > stored_version);
            if is_newer
                && STORED_APPLICATION_STATES.contains(state_id)
                && text.len() <= MAX_APPLICATION_STATE_BYTES
            {
                self.state.application_states.insert(*state_id, (text.clone(), *version));
            }
        }
        if !state.values.is_empty() {
            self.state.gossiped_status = Some(Status::from_gossip_value(&self.status_text()));
        }
        self.state.max_version = self.state.max_version.max(state.version());
    }

    /// Switches to a newer generation of the member, and discards the state of the previous one.
    fn begin_generation(&mut self, generation: i32, now: Duration) {
        // Restart the silence timeout, because the previous generation's silence does not apply to the new
        // one.
        self.continuously_observed_since = Some(now);
        let mut state = EndpointState { generation, ..EndpointState::default() };
        // A restarted node begins to gossip before it announces its tokens, but it stays in the ring
        // meanwhile.
        if let Some(token) = self.ring_position_token() {
            state.lowest_token = Some(token.to_vec());
            state.token_count = self.state.token_count;
        }
        self.state = state;
        self.replica_lags.clear();
    }
}

/// Parses the `TOKENS` application state, and returns the number of tokens and the lowest token.
///
/// Each token is prefixed with its length, and a length of zero ends the list.
fn parse_token_count_and_lowest(tokens_value: &JavaString) -> (usize, Option<Vec<u8>>) {
    let bytes: Vec<_> = tokens_value.utf16_units().map(|code_unit| code_unit.to_le_bytes()[0]).collect();
    let mut reader = Reader(&bytes);
    let next_token = || {
        let len = usize::try_from(reader.read_i32().ok()?).ok().filter(|len| *len > 0)?;
        reader.read_bytes(len).ok()
    };
    let mut count = 0;
    let mut lowest_token = None;
    for token in std::iter::from_fn(next_token) {
        count += 1;
        lowest_token = Some(lowest_token.map_or(token, |lowest_token| token.min(lowest_token)));
    }
    (count, lowest_token.filter(|token| token.len() <= MAX_APPLICATION_STATE_BYTES).map(<[u8]>::to_vec))
}
