//! What an observer knows of a member.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use crate::codec::{JavaString, Reader};
use crate::message::State;

/// The numbers of the values that members tell of themselves. An observer keeps these, and counts the tokens.
pub mod value {
    /// `NORMAL,TOKEN` and the like, of releases before 4.0.
    pub const STATUS: i32 = 0;
    /// The bytes of its data, as a number.
    pub const LOAD: i32 = 1;
    /// The version of its schema.
    pub const SCHEMA: i32 = 2;
    /// Its datacentre.
    pub const DC: i32 = 3;
    /// Its rack.
    pub const RACK: i32 = 4;
    /// Its release, as `5.0.8`.
    pub const RELEASE: i32 = 5;
    /// The messaging version that it speaks.
    pub const NET_VERSION: i32 = 11;
    /// Its ID, which it keeps for life.
    pub const HOST_ID: i32 = 12;
    /// Its tokens, as bytes.
    pub const TOKENS: i32 = 13;
    /// Whether it serves clients.
    pub const RPC_READY: i32 = 14;
    /// The address for clients.
    pub const NATIVE_ADDRESS: i32 = 16;
    /// `NORMAL,TOKEN` and the like.
    pub const STATUS_WITH_PORT: i32 = 17;
}

use value::{DC, HOST_ID, LOAD, NATIVE_ADDRESS, NET_VERSION, RACK, RELEASE, RPC_READY, SCHEMA};
use value::{STATUS, STATUS_WITH_PORT, TOKENS};

/// The values that are kept.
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
/// Longer ones are left out. No node tells such.
const MAX_VALUE_BYTES: usize = 256;
/// How many members that it is behind on are kept for each.
const MAX_LAG_ENTRIES: usize = 64;
/// The heartbeat that peers record for a node that announced its shutdown.
const SHUTDOWN_HEARTBEAT: i32 = i32::MAX;
/// The version of a placeholder state. See [`Member::generation`].
const PLACEHOLDER_VERSION: i32 = -1;

/// What a member says of its place in the ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Status {
    /// It holds data.
    Normal,
    /// It joins, and maybe replaces another one.
    Joining,
    /// It leaves.
    Leaving,
    /// It moves to another token.
    Moving,
    /// It was stopped or drained.
    Shutdown,
    /// It does not take part, since it was started so, or replaces one with the same address.
    Hibernating,
    /// It has left.
    Left,
    /// Others remove it.
    Removing,
    /// Others have removed it.
    Removed,
    /// It is in gossip but owns no tokens, for example because it has just started.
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

    /// Whether it says that the member runs, or may run.
    #[must_use]
    pub fn is_running(self) -> bool {
        matches!(self, Self::Normal | Self::Joining | Self::Leaving | Self::Moving | Self::Outside)
    }

    /// Whether only a trace is left of the member.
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

/// A member that another one is behind on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaLag {
    /// The member that it has old news of.
    pub on: SocketAddr,
    /// How many versions it lacks, which is about as many seconds. `None` if it does not know this run of the member.
    pub versions: Option<u32>,
}

/// A member of the cluster.
#[derive(Debug, Clone, Default)]
pub struct Member {
    state: EndpointState,
    /// When the member last showed that it runs.
    last_contact_at: Option<Duration>,
    /// Since when the observer has followed the member without interruption. `None` while the observer is disconnected.
    observed_since: Option<Duration>,
    /// Whether the observer has a heartbeat to compare the next one with. The first heartbeat that it receives, initially
    /// or after a disconnection, may be arbitrarily old and is therefore no sign of life.
    has_baseline_heartbeat: bool,
    /// Whether the member was reported as [silent](crate::Change::Silent).
    pub(crate) is_silent: bool,
    /// When a reply last showed that some node knows the member.
    pub(crate) last_listed_at: Duration,
    /// Whether the latest full fetch lacked the member.
    pub(crate) is_missing_from_full_fetch: bool,
    pub(crate) last_polled_at: Option<Duration>,
    has_answered: bool,
    pub(crate) replica_lags: Vec<ReplicaLag>,
}

/// What is known about one generation of a member.
#[derive(Debug, Clone, Default)]
struct EndpointState {
    generation: i32,
    heartbeat: i32,
    /// The highest version of the heartbeat and all values, including the values that are not kept.
    max_version: i32,
    application_states: BTreeMap<i32, (JavaString, i32)>,
    /// The status in `values`, parsed once because every reply looks at the status of every member.
    gossiped_status: Option<Status>,
    token_count: usize,
    /// Identifies the member's position in the ring, so that its replacement can be recognised.
    lowest_token: Option<Vec<u8>>,
    /// Whether another member has taken over the tokens.
    is_replaced: bool,
}

impl Member {
    pub(crate) fn new(now: Duration) -> Self {
        Self { observed_since: Some(now), ..Self::default() }
    }

    /// When it started, in seconds since 1970.
    ///
    /// This is 0 for a member that has been down since the other nodes started. They remember it from their peers tables,
    /// and report a placeholder with nothing but its tokens and host ID.
    #[must_use]
    pub fn generation(&self) -> i32 {
        self.state.generation
    }

    /// One of its application states. See [`value`].
    #[must_use]
    pub fn value(&self, number: i32) -> Option<String> {
        self.state
            .application_states
            .get(&number)
            .map(|(text, _)| text.to_string())
            .filter(|text| !text.is_empty())
    }

    /// How many tokens it has.
    #[must_use]
    pub fn token_count(&self) -> usize {
        self.state.token_count
    }

    /// Its status in the ring.
    ///
    /// A member that owns tokens but has no status in gossip is [`Status::Normal`], as in `nodetool status`. That is the case
    /// for a [placeholder](Self::generation), and for a moment after a restart.
    #[must_use]
    pub fn status(&self) -> Status {
        let gossiped = self.state.gossiped_status.unwrap_or(Status::Outside);
        if gossiped.is_gone() {
            gossiped
        } else if self.state.is_replaced {
            Status::Removed
        } else if self.state.heartbeat == SHUTDOWN_HEARTBEAT {
            // In messaging version 12, each peer writes the shutdown status itself, with a version from its own counter.
            // That version can be too low for the status to appear in a delta, but the heartbeat always does.
            Status::Shutdown
        } else if gossiped == Status::Outside && self.token_count() > 0 {
            Status::Normal
        } else {
            gossiped
        }
    }

    /// Whether it has a place in the ring, or is joining to get one.
    #[must_use]
    pub fn is_in_ring(&self) -> bool {
        match self.status() {
            Status::Normal | Status::Joining | Status::Leaving | Status::Moving => true,
            Status::Shutdown | Status::Hibernating => self.token_count() > 0,
            Status::Left | Status::Removing | Status::Removed | Status::Outside => false,
        }
    }

    /// The status as it is gossiped, followed by a token, an address or a time.
    #[must_use]
    pub fn status_text(&self) -> String {
        self.value(STATUS_WITH_PORT).or_else(|| self.value(STATUS)).unwrap_or_default()
    }

    /// When it last showed that it runs, by a new heartbeat or by a reply. `None` if it has not done so yet.
    #[must_use]
    pub fn last_contact_at(&self) -> Option<Duration> {
        self.last_contact_at
    }

    /// Whether it runs. It counts as down after `silence` without a sign of life.
    ///
    /// Returns `None` if that is unknown: while the observer is disconnected, and after it connects until the member either
    /// shows a sign of life or `silence` has passed. A member that was down before a disconnection stays down.
    #[must_use]
    pub fn is_up(&self, now: Duration, silence: Duration) -> Option<bool> {
        if !self.status().is_running() {
            return Some(false);
        }
        let Some(observed_since) = self.observed_since else {
            return self.is_silent.then_some(false);
        };
        match self.last_contact_at.filter(|heard| *heard >= observed_since) {
            Some(heard) => Some(now.saturating_sub(heard) < silence),
            None if self.is_silent || now.saturating_sub(observed_since) >= silence => Some(false),
            None => None,
        }
    }

    /// Whether it has answered the observer itself.
    #[must_use]
    pub fn has_answered(&self) -> bool {
        self.has_answered
    }

    /// The members that it had outdated state of when it was last polled.
    #[must_use]
    pub fn replica_lags(&self) -> &[ReplicaLag] {
        &self.replica_lags
    }

    pub(crate) fn set_replica_lags(&mut self, mut behind: Vec<ReplicaLag>) {
        behind.truncate(MAX_LAG_ENTRIES);
        behind.shrink_to_fit();
        self.replica_lags = behind;
    }

    /// The version that a digest gives for this member.
    pub(crate) fn max_version(&self) -> i32 {
        // The values of a placeholder are made up for each reply, so their versions mean nothing.
        if self.generation() == 0 { PLACEHOLDER_VERSION } else { self.state.max_version }
    }

    /// The token that identifies its position in the ring, if it owns one.
    pub(crate) fn owned_token(&self) -> Option<&[u8]> {
        let is_owner = self.is_in_ring() && self.status() != Status::Joining;
        self.state.lowest_token.as_deref().filter(|_| is_owner)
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
        self.observed_since = None;
        self.has_baseline_heartbeat = false;
        self.replica_lags.clear();
    }

    pub(crate) fn on_reconnect(&mut self, now: Duration) {
        self.observed_since = Some(now);
        self.last_listed_at = now;
    }

    /// Applies the parts of `state` that are newer than what is known.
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
        for (number, text, version) in &state.values {
            if *number == TOKENS {
                (self.state.token_count, self.state.lowest_token) = parse_token_count_and_lowest(text);
            }
            let is_newer = self.state.application_states.get(number).is_none_or(|(_, old)| version > old);
            if is_newer && STORED_APPLICATION_STATES.contains(number) && text.len() <= MAX_VALUE_BYTES {
                self.state.application_states.insert(*number, (text.clone(), *version));
            }
        }
        if !state.values.is_empty() {
            self.state.gossiped_status = Some(Status::from_gossip_value(&self.status_text()));
        }
        self.state.max_version = self.state.max_version.max(state.version());
    }

    /// Discards the state of the previous generation.
    fn begin_generation(&mut self, generation: i32, now: Duration) {
        // The silence of the previous generation says nothing about this one.
        self.observed_since = Some(now);
        let mut state = EndpointState { generation, ..EndpointState::default() };
        // A restarted node begins to gossip before it announces its tokens, but it stays in the ring meanwhile.
        if let Some(token) = self.owned_token() {
            state.lowest_token = Some(token.to_vec());
            state.token_count = self.state.token_count;
        }
        self.state = state;
        self.replica_lags.clear();
    }
}

/// How many tokens there are, and the lowest one. Each has its length in front, and a length of zero ends them.
fn parse_token_count_and_lowest(text: &JavaString) -> (usize, Option<Vec<u8>>) {
    let bytes: Vec<_> = text.utf16_units().map(|unit| unit.to_le_bytes()[0]).collect();
    let mut rest = Reader(&bytes);
    let next = || {
        let len = usize::try_from(rest.read_i32().ok()?).ok().filter(|len| *len > 0)?;
        rest.read_bytes(len).ok()
    };
    let mut count = 0;
    let mut lowest = None;
    for token in std::iter::from_fn(next) {
        count += 1;
        lowest = Some(lowest.map_or(token, |lowest| token.min(lowest)));
    }
    (count, lowest.filter(|token| token.len() <= MAX_VALUE_BYTES).map(<[u8]>::to_vec))
}
