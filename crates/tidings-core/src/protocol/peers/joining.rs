//! The progress of a newcomer: whether an informed node has answered, and what is left to fetch from it.
//!
//! A node is *informed* once it has joined. It joins by fetching what an informed node held when it answered. The first
//! informed node is a founder: it has no seeds, or it is one of several newcomers that found no informed node.

use std::time::Duration;

use crate::types::config::Config;
use crate::types::digest_entry::DigestEntry;
use crate::types::name::NodeId;
use crate::types::time::Moment;
use crate::types::version::Generation;
use crate::wire::message::JoinStatus;
use crate::wire::transport::StreamId;

/// How many seeds a newcomer asks in each round of its search for an informed node.
pub(crate) const SEEDS_PER_ROUND: usize = 8;
/// How often the search asks each seed before it takes the seed for down.
const TRIES_PER_SEED: usize = 3;
/// How many rounds the search takes at most. With more seeds than that covers, each newcomer asks a part of them.
const MAX_SEARCH_ROUNDS: usize = 16;
/// How long the search takes at least, however short the interval is.
const MIN_SEARCH_DURATION: Duration = Duration::from_secs(2);
/// For how many intervals the answer of an informed node keeps newcomers from founding a cluster.
const JOINED_CONTACT_TTL_INTERVALS: u32 = 60;
/// After how many intervals without an answer of an informed node the seeds are asked again.
const SEED_RETRY_INTERVALS: u32 = 5;
/// After how many intervals a newcomer stops relying on datagrams, and fetches everything by stream.
const STREAM_FALLBACK_INTERVALS: u32 = 3;

/// A node in one incarnation.
pub(crate) type JoinSource = (NodeId, Generation);

/// How far this node has come in joining its cluster.
#[derive(Debug, Default)]
pub(crate) struct JoinProgress {
    has_joined: bool,
    /// Whether this node founds a cluster by itself, if the driver has said so.
    pub(crate) is_founder: Option<bool>,
    /// When an informed node last answered this node or, by hearsay, another newcomer.
    joined_peer_seen_at: Option<Moment>,
    /// When an informed node last answered this node itself.
    joined_peer_answered_at: Option<Moment>,
    search: JoinedPeerSearch,
    initial_sync: Option<InitialSync>,
}

/// The search for an informed node, while only newcomers answer.
#[derive(Debug, Default)]
struct JoinedPeerSearch {
    started_at: Option<Moment>,
    /// The rounds in which a newcomer answered. Others do not count, since this node may have been cut off.
    answered_rounds: usize,
    was_answered_this_round: bool,
}

/// The ways in which this node may complete its state. Any one of them is enough.
#[derive(Debug)]
struct InitialSync {
    started_at: Moment,
    /// Whether the sources are newcomers, because the search found no informed node.
    is_founding: bool,
    /// The source that answered last.
    source: JoinSource,
    /// The stream that brings everything that a source holds.
    full_state_stream: Option<(StreamId, JoinSource)>,
    /// The first target stays fixed, so that constant writes cannot outrun this node. The latest one takes over if the
    /// first cannot be reached.
    first_target: Option<SyncTarget>,
    latest_target: Option<SyncTarget>,
}

/// The digest entries of a source that this node has not reached yet.
type SyncTarget = Vec<DigestEntry>;

impl JoinProgress {
    pub(crate) fn has_joined(&self) -> bool {
        self.has_joined
    }

    pub(crate) fn mark_joined(&mut self) {
        *self = Self { has_joined: true, ..Self::default() };
    }

    /// Whether this node knows of an informed node, and has not fetched its state yet.
    pub(crate) fn is_fetching(&self) -> bool {
        self.joined_peer_seen_at.is_some()
    }

    /// What this node tells others in its answers. `None` once it has joined.
    pub(crate) fn join_status(&self, now: Moment, config: &Config) -> Option<JoinStatus> {
        (!self.has_joined).then(|| JoinStatus { informed_ago: self.time_since_joined_peer(now, config) })
    }

    fn time_since_joined_peer(&self, now: Moment, config: &Config) -> Option<Duration> {
        self.joined_peer_seen_at
            .map(|at| now.since(at))
            .filter(|ago| *ago < JOINED_CONTACT_TTL_INTERVALS * config.interval)
    }

    /// Records the answer of an informed node.
    pub(crate) fn on_joined_peer_answer(&mut self, source: JoinSource, now: Moment) {
        self.joined_peer_answered_at = Some(now);
        self.record_joined_peer_contact(now);
        self.set_sync_source(source, now, false);
    }

    /// Records the answer of a newcomer to a SYN that was sent at `sent`. Returns whether its state is enough to join,
    /// because the search among `seeds` addresses is over.
    pub(crate) fn on_unjoined_peer_answer(
        &mut self,
        source: JoinSource,
        newcomer: JoinStatus,
        sent: Moment,
        now: Moment,
        seeds: usize,
        config: &Config,
    ) -> bool {
        // Counting from the SYN keeps hearsay from growing younger with each hop.
        if let Some(ago) =
            newcomer.informed_ago.filter(|ago| *ago < JOINED_CONTACT_TTL_INTERVALS * config.interval)
        {
            self.record_joined_peer_contact(sent - ago);
        }
        self.search.was_answered_this_round = true;
        let started = *self.search.started_at.get_or_insert(now);
        // An informed node may pause for as long as the patience.
        let rounds = (TRIES_PER_SEED * seeds).div_ceil(SEEDS_PER_ROUND).min(MAX_SEARCH_ROUNDS);
        let rounds = rounds.max(config.patience as usize + TRIES_PER_SEED);
        let is_over = self.search.answered_rounds >= rounds
            && now.since(started) >= MIN_SEARCH_DURATION
            && self.time_since_joined_peer(now, config).is_none();
        if is_over {
            self.set_sync_source(source, now, true);
        }
        is_over
    }

    fn record_joined_peer_contact(&mut self, at: Moment) {
        self.joined_peer_seen_at = self.joined_peer_seen_at.max(Some(at));
        self.initial_sync.take_if(|fetch| fetch.is_founding);
    }

    fn set_sync_source(&mut self, source: JoinSource, now: Moment, is_founding: bool) {
        let new = InitialSync {
            started_at: now,
            is_founding,
            source,
            full_state_stream: None,
            first_target: None,
            latest_target: None,
        };
        let fetch = self.initial_sync.get_or_insert(new);
        fetch.source = source;
        fetch.is_founding = is_founding;
    }

    /// Begins a round. If seeds are to be asked in it, returns how many rounds of the search came before.
    pub(crate) fn begin_round(&mut self, now: Moment, config: &Config) -> Option<usize> {
        let was_answered = std::mem::take(&mut self.search.was_answered_this_round);
        let has_source = self
            .joined_peer_answered_at
            .is_some_and(|at| now.since(at) < SEED_RETRY_INTERVALS * config.interval);
        if !was_answered || has_source {
            return None;
        }
        self.search.answered_rounds += 1;
        Some(self.search.answered_rounds - 1)
    }

    /// Whether exchanges have had their time to complete this node's state.
    pub(crate) fn is_sync_overdue(&self, now: Moment, config: &Config) -> bool {
        self.initial_sync
            .as_ref()
            .is_some_and(|fetch| now.since(fetch.started_at) >= STREAM_FALLBACK_INTERVALS * config.interval)
    }

    /// Records all digest entries in which a source is ahead of this node.
    pub(crate) fn add_sync_target(&mut self, target: SyncTarget) {
        if let Some(fetch) = &mut self.initial_sync {
            let slot =
                if fetch.first_target.is_none() { &mut fetch.first_target } else { &mut fetch.latest_target };
            *slot = Some(target);
        }
    }

    /// Drops the digest entries that are `done` from the targets. This node has joined once a target is empty.
    pub(crate) fn prune_reached_targets(&mut self, done: impl Fn(&DigestEntry) -> bool) {
        let Some(fetch) = &mut self.initial_sync else { return };
        let mut is_reached = false;
        for target in [&mut fetch.first_target, &mut fetch.latest_target].into_iter().flatten() {
            target.retain(|entry| !done(entry));
            is_reached |= target.is_empty();
        }
        if is_reached {
            self.mark_joined();
        }
    }

    /// Records that `stream` asks the node `id` for everything.
    pub(crate) fn on_full_fetch(&mut self, stream: StreamId, id: NodeId) {
        if let Some(fetch) = self.initial_sync.as_mut().filter(|fetch| fetch.source.0 == id) {
            fetch.full_state_stream = Some((stream, fetch.source));
        }
    }

    /// Records that `sender` has sent all that `stream` asked for.
    pub(crate) fn on_stream_complete(&mut self, stream: StreamId, sender: JoinSource) {
        if self.initial_sync.as_ref().is_some_and(|fetch| fetch.full_state_stream == Some((stream, sender))) {
            self.mark_joined();
        }
    }
}
