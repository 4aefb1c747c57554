//! Keeps replicas as they were when their first chunk was sent.
//!
//! Chunks of the current replica would have to repeat every overwritten key, and list all earlier keys after every
//! collection. Over a slow link, a busy owner's state would then never be complete.

use std::time::Duration;

use super::lru_list::LruList;
use crate::state::cluster::Cluster;
use crate::state::cluster::endpoint_state::EndpointState;
use crate::types::delta::Introduction;
use crate::types::delta_chunk::{ChunkRequest, DeltaChunk};
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::NodeId;
use crate::types::state_size::StateSize;
use crate::types::time::Moment;

/// The time without a request after which a replica is released.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
const MAX_PINNED_REPLICAS: usize = 32;
/// The total size of all pinned replicas, as a multiple of the limit for one replica.
const MAX_TOTAL_REPLICAS: usize = 4;

/// The pinned replicas. Records are copied on write, so pinning costs no memory until the owner writes.
#[derive(Debug)]
pub(crate) struct PinnedReplicas(LruList<Pin>);

#[derive(Debug)]
struct Pin {
    owner: NodeId,
    endpoint: EndpointState,
    /// Whether the replica is sent to its end even if its incarnation ends. A transfer starts again after one
    /// restart of the owner, but not after the next, or it would never end if the owner kept restarting.
    outlasts_incarnation: bool,
}

impl PinnedReplicas {
    pub(crate) fn new(replica_limits: StateSize) -> Self {
        Self(LruList::new(MAX_PINNED_REPLICAS, replica_limits.times(MAX_TOTAL_REPLICAS)))
    }

    /// Builds the next chunk for a peer that sent `peer_entry` and `request`, and pins its replica.
    pub(crate) fn next_chunk(
        &mut self,
        cluster: &Cluster,
        peer_entry: &DigestEntry,
        request: &ChunkRequest,
        now: Moment,
        max_bytes: usize,
    ) -> Option<DeltaChunk> {
        let owner = peer_entry.id;
        let endpoint = cluster.endpoint(owner)?;
        let introduction = endpoint.introduction(now);
        let revision = peer_entry.replica_revision();
        let is_running =
            |pin: &Pin| pin.endpoint.generation() == endpoint.generation() && !endpoint.has_departed();
        let is_requested = |pin: &Pin| {
            let position = (owner, pin.endpoint.generation(), pin.endpoint.max_version());
            pin.owner == owner
                && (is_running(pin) || pin.outlasts_incarnation)
                && request
                    .cursors
                    .iter()
                    .any(|cursor| (cursor.owner, cursor.generation, cursor.through) == position)
        };
        if let Some(pin) = self.0.take(is_requested) {
            let introduction = if is_running(&pin) {
                introduction.clone()
            } else {
                let is_unreachable = introduction.is_unreachable || endpoint.has_departed();
                Introduction { is_unreachable, ..pin.endpoint.introduction(now) }
            };
            let chunk =
                pin.endpoint.replica().build_chunk(owner, &introduction, revision, request, now, max_bytes);
            self.insert(pin, now);
            if chunk.as_ref().is_some_and(|chunk| chunk.after.is_some()) {
                return chunk;
            }
        }
        let source = cluster.delta_source(peer_entry)?;
        let chunk = source.build_chunk(owner, &introduction, revision, request, now, max_bytes)?;
        if chunk.last_key.is_some() && chunk.partial_delta.through == endpoint.max_version() {
            let is_same = |pin: &Pin| pin.endpoint.digest_entry(pin.owner) == endpoint.digest_entry(owner);
            let outlasts_incarnation = self.0.take(is_same).is_some_and(|pin| pin.outlasts_incarnation)
                || request
                    .cursors
                    .iter()
                    .any(|cursor| cursor.owner == owner && cursor.generation < endpoint.generation());
            self.insert(Pin { owner, endpoint: endpoint.clone(), outlasts_incarnation }, now);
        }
        Some(chunk)
    }

    pub(crate) fn expire(&mut self, now: Moment) {
        self.0.expire(now - IDLE_TIMEOUT);
    }

    fn insert(&mut self, pin: Pin, now: Moment) {
        let size = pin.endpoint.replica().size();
        self.0.insert(pin, size, now);
    }
}
