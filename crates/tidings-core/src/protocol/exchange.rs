//! What a node keeps from one gossip exchange to the next. `digest` builds the messages themselves.

pub(crate) mod heartbeat_relay;
pub(crate) mod pending;
pub(crate) mod rounds;

use std::cmp::Ordering;

use crate::protocol::digest::{self, DigestScope};
use crate::protocol::exchange::pending::PendingExchanges;
use crate::state::cluster::Cluster;
use crate::state::cluster::digest_sketch::Sketch;
use crate::types::config::Config;
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::NodeId;
use crate::types::rng::Rng;
use crate::wire::message::DigestWindow;

/// While many owners are changing, only one in this many SYNs carries a deep digest (a sketch, or a window of
/// the full digest). The other SYNs describe only the recent changes.
const SYNS_PER_DEEP_DIGEST_WHEN_BUSY: u8 = 4;

/// The number of cells in the small sketch (an invertible Bloom lookup table), which usually suffices for ten
/// differing owners. Each such owner contributes two digest entries, one from each node.
const SMALL_SKETCH_CELLS: usize = 40;

/// The exchanges that await a response, and what the next one has to cover.
#[derive(Debug)]
pub(crate) struct Exchanges {
    /// The first node id of the next digest window. A window is the id range of the full digest that one
    /// message carries.
    pub digest_window_start: NodeId,
    pub pending: PendingExchanges,
    /// Whether this node may differ from its peers on owners that are not in its list of recent changes. If
    /// so, the next SYN carries a deep digest: a sketch of all digest entries, or a window (an id range) of
    /// the full digest.
    pub needs_deep_digest: bool,
    /// The number of consecutive SYNs sent while a deep digest (one that covers more than the recent changes)
    /// was needed. The count selects between a sketch and a digest window, and wraps to zero after a small
    /// sketch, a large sketch and three windows have been tried.
    pub deep_digest_attempts: u8,
    /// Whether an exchange has ever shown this node all its differences from a peer. From then on, this node
    /// treats each update that it receives as new to the cluster, and not as part of its initial sync.
    pub has_caught_up: bool,
    /// The position, among the live nodes, of the node whose heartbeat is relayed next.
    pub heartbeat_cursor: usize,
    /// The position, among all nodes, of the node whose short (compactly encoded) heartbeat is relayed next.
    pub short_heartbeat_cursor: usize,
}

impl Exchanges {
    pub(crate) fn new(rng: &mut Rng) -> Self {
        Self {
            digest_window_start: NodeId(rng.next_u64()),
            pending: PendingExchanges::default(),
            needs_deep_digest: true,
            deep_digest_attempts: 0,
            has_caught_up: false,
            heartbeat_cursor: 0,
            short_heartbeat_cursor: 0,
        }
    }

    /// Makes the next digest window (the id range of the full digest that one message carries) start just
    /// after `window`.
    pub(crate) fn advance_digest_window(&mut self, window: Option<&DigestWindow>) {
        if let Some(window) = window {
            self.digest_window_start = NodeId(window.last.0.wrapping_add(1));
        }
    }

    /// Chooses the kind of digest for the next SYN. A partner that is not live always gets a window (an id
    /// range) of the full digest.
    ///
    /// With live partners, a SYN first lists only the recently changed owners. If these do not explain why
    /// the two nodes' digests differ, a small sketch (an invertible Bloom lookup table) follows. That
    /// suffices in the common case of few differences. Next comes a sketch that fills a datagram. Larger
    /// differences are covered window by window, with sketches in between.
    pub(crate) fn choose_digest_scope(
        &mut self,
        cluster: &mut Cluster,
        config: &Config,
        is_live: bool,
    ) -> DigestScope {
        if !is_live {
            return DigestScope::Window(self.digest_window_start);
        }
        if !self.needs_deep_digest {
            return DigestScope::RecentChanges;
        }
        // While many owners are changing, fingerprints resolve most differences but some always remain, so
        // deep digests are sent less often.
        let syns_per_deep_digest = if digest::syn_uses_fingerprints(cluster, config.datagram) {
            SYNS_PER_DEEP_DIGEST_WHEN_BUSY
        } else {
            1
        };
        let attempts = self.deep_digest_attempts;
        self.deep_digest_attempts = (attempts + 1) % (5 * syns_per_deep_digest);
        if !(attempts + 1).is_multiple_of(syns_per_deep_digest) {
            return DigestScope::RecentChanges;
        }
        let max_cells = match attempts / syns_per_deep_digest {
            0 => SMALL_SKETCH_CELLS,
            1 => Sketch::MAX_CELLS,
            _ if planted!(ReliesOnStaleSketch) => Sketch::MAX_CELLS,
            _ => return DigestScope::Window(self.digest_window_start),
        };
        digest::maintain_sketch(cluster, config);
        DigestScope::Sketch(max_cells)
    }

    /// Makes the next exchange pull an owner's updates, if `peer_entry` is newer than this node's replica of
    /// that owner.
    pub(crate) fn schedule_pull_if_behind(&mut self, cluster: &mut Cluster, peer_entry: &DigestEntry) {
        if cluster.compare_digest_entry(peer_entry) != Ordering::Less || peer_entry.id == cluster.local_id() {
            return;
        }
        self.schedule_pull(cluster, peer_entry.id);
    }

    pub(crate) fn schedule_pull(&mut self, cluster: &mut Cluster, id: NodeId) {
        match cluster.digest_entry(id).known_revision() {
            Some((_, max_version)) => cluster.mark_changed(id, max_version),
            None => self.needs_deep_digest = true,
        }
    }
}
