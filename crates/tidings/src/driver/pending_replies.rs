//! The driver's replies to callers that wait for a write to become visible or for a change request to finish.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_core::{Gossiper, NodeName, RequestId, Version, WriteError};
use tokio::sync::oneshot;

use super::unresponsive_node_waiters::UnresponsiveNodeWaiters;
use super::{ChangeRequestReplySender, WriteReplySender};
use crate::membership::join_probes::JoinProbe;
use crate::topics::cluster_queries::PendingQueries;

/// The callers that wait for something that the core has not finished yet.
#[derive(Default)]
pub(crate) struct PendingReplies {
    /// The callers whose writes have been accepted but cannot be read yet, each with the version of its
    /// write.
    pub(crate) writes: Vec<(Version, WriteReplySender)>,
    /// The callers that have asked another node to change one of its keys, and await its answer. That node's
    /// name and the timeout are kept for the error that is returned if no answer comes.
    pub(crate) change_requests: BTreeMap<RequestId, (NodeName, Duration, ChangeRequestReplySender)>,
    /// The callers of `Node::joined` that are still waiting.
    pub(crate) join_waiters: Vec<oneshot::Sender<()>>,
    /// The name queries of `Node::join`. Finished ones are dropped when the next one is sent.
    pub(crate) join_probes: Vec<JoinProbe>,
    pub(crate) queries: PendingQueries,
    pub(super) unresponsive_node_waiters: UnresponsiveNodeWaiters,
}

impl PendingReplies {
    /// Queues `reply` until the write is visible (can be read and gossiped), or replies at once if the core
    /// refused the write.
    pub(super) fn reply_when_write_visible(
        &mut self,
        write_result: Result<Version, WriteError>,
        reply: WriteReplySender,
    ) {
        match write_result {
            Ok(version) => self.writes.push((version, reply)),
            Err(error) => {
                // The caller may have gone.
                let _ = reply.send(Err(error.into()));
            }
        }
    }

    /// Replies to the callers whose writes have become visible (can be read and gossiped).
    pub(super) fn complete_pending_writes(&mut self, core: &Gossiper) {
        let generation = core.generation();
        let visible_version = core.own_version();
        for (version, reply) in self.writes.extract_if(.., |(version, _)| *version <= visible_version) {
            let _ = reply.send(Ok((generation, version)));
        }
    }
}
