//! Tracks a new node's progress in joining its cluster (docs/protocol/incomplete-state.md, "Joining").
//!
//! A node has *joined* once it has caught up with a peer that has already joined, up to the state that the
//! peer held when it responded. The first node of a cluster has no such peer, and *founds* the cluster
//! instead. A node does so if it has no seeds, or if it and other new nodes searched for a joined node and
//! found none.

use std::time::Duration;

use crate::types::config::Config;
use crate::types::node_name::NodeId;
use crate::types::time::Moment;
use crate::types::version::Generation;
use crate::wire::message::JoinStatus;

/// The minimum and maximum number of seeds that a new node contacts in each round of its search for a joined node.
const SEEDS_PER_ROUND: (usize, usize) = (8, 26);
/// The number of times that a new node contacts each seed, while looking for a node that has already joined,
/// before it considers the seed down.
const TRIES_PER_SEED: usize = 3;
/// The number of rounds that a new node spends on trying all its seeds. A long list does not prolong the search,
/// because it mostly consists of crashed members.
const SEARCH_ROUNDS: usize = 5;
/// The minimum duration of the search for a joined node, regardless of the gossip interval.
const MIN_SEARCH_DURATION: Duration = Duration::from_secs(2);
/// After a member of an existing cluster has responded, new nodes do not start a cluster of their own for
/// this many gossip intervals.
const JOINED_CONTACT_TTL_INTERVALS: u32 = 60;
/// The number of gossip intervals without a response from a joined node after which the seeds are contacted
/// again.
const SEED_RETRY_INTERVALS: u32 = 5;
/// The number of gossip intervals after which a joining node stops relying on datagrams, and fetches the
/// whole state on a stream.
const STREAM_FALLBACK_INTERVALS: u32 = 3;
/// The number of gossip intervals without a response from a peer that has the whole state after which a peer
/// that rejects an owner is enough to join.
const COMPLETE_PEER_WAIT_INTERVALS: u32 = 5;
/// The maximum number of peers that are remembered as having the whole state.
const MAX_SYNC_PEERS: usize = 32;

/// The id and generation of a peer from which a joining node fetches the cluster state.
pub(crate) type InitialSyncPeer = (NodeId, Generation);

/// This node's progress in joining its cluster.
#[derive(Debug, Default)]
pub(crate) struct JoinProgress {
    has_joined: bool,
    /// Whether this node has joined as a founder, and has not caught up with any peer since.
    pub(crate) is_unsynced_founder: bool,
    /// When a peer first contacted this node, if that made it join as a founder.
    pub(crate) first_contacted_at: Option<Moment>,
    /// Whether the application has [declared](crate::Gossiper::found) this node the first of its cluster.
    pub(crate) is_declared_founder: bool,
    /// Whether this node has ever had the same state as a peer that had run for `forget_after`.
    pub(crate) has_matched_long_running_peer: bool,
    /// Whether this node starts a new cluster by itself instead of joining one. `None` unless the driver has
    /// specified this.
    pub(crate) starts_new_cluster: Option<bool>,
    /// The last time at which a joined node is known to have responded to this node or to another new node.
    /// `None` if none has.
    joined_peer_seen_at: Option<Moment>,
    /// The last time at which a joined node responded directly to this node. `None` if none has.
    joined_peer_answered_at: Option<Moment>,
    /// When the last joined node that had responded to this node turned out to have restarted. Earlier
    /// contacts with joined nodes no longer show that a cluster exists.
    last_source_restarted_at: Option<Moment>,
    /// Whether this node has given up waiting for a peer that rejects no owner.
    accepts_incomplete_peers: bool,
    search: SearchForJoinedPeer,
    initial_sync: Option<InitialSync>,
}

/// The state of the search for a joined node, which runs while no such node responds.
#[derive(Debug, Default)]
struct SearchForJoinedPeer {
    started_at: Option<Moment>,
    round_count: usize,
    /// The number of rounds in which another new node responded. Rounds without a response do not count,
    /// because this node may have been cut off.
    answered_round_count: usize,
    was_answered_this_round: bool,
}

/// The state of a joining node's first fetch of the cluster state. The node has joined as soon as a stream
/// has delivered the whole state, or its replicas have reached the join targets in the table of needs.
#[derive(Debug)]
struct InitialSync {
    started_at: Moment,
    /// Whether the state comes from other new nodes, because the search found no joined node.
    is_starting_new_cluster: bool,
    /// The peers that this node catches up with, most recent first.
    peers: Vec<SyncCandidate>,
}

#[derive(Debug)]
struct SyncCandidate {
    peer: InitialSyncPeer,
    is_enough_to_join: bool,
}

impl InitialSync {
    fn sufficient_peers(&self) -> impl Iterator<Item = InitialSyncPeer> {
        self.peers.iter().filter(|candidate| candidate.is_enough_to_join).map(|candidate| candidate.peer)
    }
}

/// Returns how many of `seed_count` seeds a new node contacts in each round of its search for a joined node.
pub(crate) fn seeds_per_round(seed_count: usize) -> usize {
    let (min, max) = SEEDS_PER_ROUND;
    (TRIES_PER_SEED * seed_count).div_ceil(SEARCH_ROUNDS).clamp(min, max).min(seed_count)
}

/// How much of its cluster a node can be sure to know.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum JoinStage {
    Joining,
    /// The node founds a cluster, and no peer has contacted it.
    Alone,
    /// A peer has contacted the founder. It may belong to a cluster that the founder forgot in a restart.
    Contacted,
    Synced,
}

impl JoinProgress {
    pub(crate) fn has_joined(&self) -> bool {
        self.has_joined
    }

    pub(crate) fn mark_joined(&mut self) {
        *self = Self { has_joined: true, ..Self::default() };
    }

    /// Returns whether this node knows that a joined node exists, and has not finished fetching the cluster
    /// state.
    pub(crate) fn is_fetching_initial_state(&self) -> bool {
        self.joined_peer_seen_at.is_some()
    }

    /// Returns the status to include in this node's ACKs, or `None` once it has joined.
    pub(crate) fn join_status(&self, now: Moment, config: &Config) -> Option<JoinStatus> {
        (!self.has_joined).then(|| JoinStatus { informed_ago: self.time_since_joined_peer(now, config) })
    }

    fn time_since_joined_peer(&self, now: Moment, config: &Config) -> Option<Duration> {
        self.joined_peer_seen_at
            .map(|seen_at| now.since(seen_at))
            .filter(|elapsed| *elapsed < JOINED_CONTACT_TTL_INTERVALS * config.interval)
    }

    /// Records a response from a node that has already joined, and remembers it as a peer to fetch the
    /// cluster state from.
    pub(crate) fn on_joined_peer_answer(&mut self, source: InitialSyncPeer, now: Moment) {
        self.joined_peer_answered_at = Some(now);
        self.record_joined_peer_contact(now);
        self.set_sync_source(SyncCandidate { peer: source, is_enough_to_join: true }, now, false);
    }

    /// Records a response from a joined node that lacks part of the state. It proves that a cluster exists, but
    /// does not end the search among the seeds.
    pub(crate) fn on_incomplete_peer_answer(&mut self, source: InitialSyncPeer, now: Moment) {
        self.record_joined_peer_contact(now);
        self.set_sync_source(SyncCandidate { peer: source, is_enough_to_join: false }, now, false);
    }

    /// Decides whether to keep waiting for a peer with the whole state. The wait ends for good once no such peer
    /// responds or serves a fetch.
    pub(crate) fn keep_waiting_for_complete_peer(
        &mut self,
        now: Moment,
        config: &Config,
        is_fetching_from: impl Fn(NodeId) -> bool,
    ) -> bool {
        if let Some(sync) = self.initial_sync.as_ref().filter(|sync| !sync.is_starting_new_cluster) {
            let silence = now.since(self.joined_peer_answered_at.unwrap_or(sync.started_at));
            self.accepts_incomplete_peers |= silence >= COMPLETE_PEER_WAIT_INTERVALS * config.interval
                && !sync.sufficient_peers().any(|(id, _)| is_fetching_from(id));
        }
        !self.accepts_incomplete_peers
    }

    /// Records a response from a peer that has not joined either. Returns whether this node has finished
    /// searching its seeds without finding a joined node. In that case, fetching this peer's
    /// state is enough to join.
    pub(crate) fn on_unjoined_peer_answer(
        &mut self,
        source: InitialSyncPeer,
        peer_status: JoinStatus,
        syn_sent_at: Moment,
        now: Moment,

        config: &Config,
    ) -> bool {
        self.forget_source_if_restarted(source, now);
        // Measuring from when the SYN was sent keeps the reported time from looking younger after each hop.
        let reported_contact_at = peer_status
            .informed_ago
            .filter(|elapsed| *elapsed < JOINED_CONTACT_TTL_INTERVALS * config.interval)
            .map(|elapsed| syn_sent_at - elapsed);
        if let Some(contact_at) = reported_contact_at.filter(|at| Some(*at) > self.last_source_restarted_at) {
            self.record_joined_peer_contact(contact_at);
        }
        self.search.was_answered_this_round = true;
        let search_started_at = *self.search.started_at.get_or_insert(now);
        // The search must outlast the patience, because a joined node may be paused for that long.
        let required_rounds = SEARCH_ROUNDS.max(config.patience as usize + TRIES_PER_SEED);
        let is_search_over = self.search.answered_round_count >= required_rounds
            && now.since(search_started_at) >= MIN_SEARCH_DURATION
            && self.time_since_joined_peer(now, config).is_none();
        if is_search_over {
            self.set_sync_source(SyncCandidate { peer: source, is_enough_to_join: true }, now, true);
        }
        is_search_over
    }

    /// Handles a response from the new node `source`, which may be a joined peer that has restarted since.
    ///
    /// When a whole cluster restarts, the last node to stop may still respond to the first that is back. If
    /// no other joined node has responded, the search starts again, or all nodes would wait for that one.
    fn forget_source_if_restarted(&mut self, (id, generation): InitialSyncPeer, now: Moment) {
        let Some(sync) = self.initial_sync.as_mut().filter(|sync| !sync.is_starting_new_cluster) else {
            return;
        };
        sync.peers.retain(|&SyncCandidate { peer: (peer, joined_generation), .. }| {
            peer != id || joined_generation >= generation
        });
        if sync.peers.is_empty() {
            let starts_new_cluster = self.starts_new_cluster;
            *self = Self { starts_new_cluster, last_source_restarted_at: Some(now), ..Self::default() };
        }
    }

    fn record_joined_peer_contact(&mut self, contact_at: Moment) {
        self.joined_peer_seen_at = self.joined_peer_seen_at.max(Some(contact_at));
        self.initial_sync.take_if(|sync| sync.is_starting_new_cluster);
    }

    fn set_sync_source(&mut self, source: SyncCandidate, now: Moment, is_founding: bool) {
        let new_sync =
            InitialSync { started_at: now, is_starting_new_cluster: is_founding, peers: Vec::new() };
        let sync = self.initial_sync.get_or_insert(new_sync);
        sync.peers.retain(|known| known.peer.0 != source.peer.0);
        sync.peers.insert(0, source);
        sync.peers.truncate(MAX_SYNC_PEERS);
        sync.is_starting_new_cluster = is_founding;
    }

    /// Begins a gossip round. If this round should search among the seeds for a joined node, returns the
    /// number of earlier search rounds.
    pub(crate) fn begin_round(&mut self, now: Moment, config: &Config) -> Option<usize> {
        let was_answered = std::mem::take(&mut self.search.was_answered_this_round);
        let has_source = self
            .joined_peer_answered_at
            .is_some_and(|answered_at| now.since(answered_at) < SEED_RETRY_INTERVALS * config.interval);
        if self.has_joined || has_source {
            return None;
        }
        self.search.answered_round_count += usize::from(was_answered);
        let earlier_round_count = self.search.round_count;
        self.search.round_count += 1;
        // The first round tries only one seed, which usually suffices.
        (was_answered || earlier_round_count > 0).then_some(earlier_round_count)
    }

    /// Returns whether this joining node has been fetching the cluster state by datagram for so long that it
    /// should use a stream.
    pub(crate) fn is_sync_overdue(&self, now: Moment, config: &Config) -> bool {
        self.initial_sync
            .as_ref()
            .is_some_and(|sync| now.since(sync.started_at) >= STREAM_FALLBACK_INTERVALS * config.interval)
    }

    /// Returns when the current attempt to fetch the cluster state began, or `None` if there is none. An
    /// attempt to found a cluster is abandoned when a joined node turns out to exist.
    pub(crate) fn sync_started_at(&self) -> Option<Moment> {
        self.initial_sync.as_ref().map(|sync| sync.started_at)
    }

    /// Returns whether this node is catching up with other new nodes, in order to found a cluster with them.
    pub(crate) fn is_founding(&self) -> bool {
        self.initial_sync.as_ref().is_some_and(|sync| sync.is_starting_new_cluster)
    }

    /// Returns the incarnation of the node `id` if fetching its whole state is enough to join.
    pub(crate) fn sync_peer(&self, id: NodeId) -> Option<InitialSyncPeer> {
        self.initial_sync.as_ref()?.sufficient_peers().find(|(peer, _)| *peer == id)
    }
}
