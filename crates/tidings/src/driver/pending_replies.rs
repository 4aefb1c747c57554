//! The driver's replies to callers that wait for a write to become visible or for a change request to finish.
//!
//! This module also passes change requests from other nodes to the application's request handler.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_core::{Gossiper, NodeName, Request, RequestId, Time, UnansweredReason, Version, WriteError};
use tokio::sync::oneshot;

use super::join_probes::JoinProbe;
use super::unresponsive_node_waiters::UnresponsiveNodeWaiters;
use super::{ChangeRequestReplySender, Driver, WriteReplyReceiver, WriteReplySender};
use crate::error::Error;
use crate::topics::cluster_queries::{PendingQueries, QueryReplyReceiver};

/// The callers that wait for something that the core has not finished yet.
#[derive(Default)]
pub(super) struct PendingReplies {
    /// The callers whose writes have been accepted but cannot be read yet, each with the version of its
    /// write.
    pub(super) writes: Vec<(Version, WriteReplySender)>,
    /// The callers that have asked another node to change one of its keys, and await its answer. That node's
    /// name and the timeout are kept for the error that is returned if no answer comes.
    pub(super) change_requests: BTreeMap<RequestId, (NodeName, Duration, ChangeRequestReplySender)>,
    /// The callers of `Node::joined` that are still waiting.
    pub(super) join_waiters: Vec<oneshot::Sender<()>>,
    /// The name queries of `Node::join`. Finished ones are dropped when the next one is sent.
    pub(super) join_probes: Vec<JoinProbe>,
    pub(super) queries: PendingQueries,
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

    pub(super) fn add_join_waiter(&mut self, reply: oneshot::Sender<()>) {
        // Callers that retry with a timeout must not accumulate.
        self.join_waiters.retain(|waiter| !waiter.is_closed());
        self.join_waiters.push(reply);
    }
}

impl Driver {
    /// Performs the write in `request`, and starts a query that asks all nodes how the write reached them.
    pub(super) fn start_write_trace(
        &mut self,
        now: Time,
        request: Request,
        timeout: Duration,
    ) -> Result<(QueryReplyReceiver, WriteReplyReceiver), Error> {
        let (query_replies, version) =
            self.replies.queries.start_write_trace(&mut self.core, now, request, timeout)?;
        let (reply, write_receiver) = oneshot::channel();
        self.replies.writes.push((version, reply));
        Ok((query_replies, write_receiver))
    }

    /// Passes the next pending request to change one of this node's keys to the application's handler, which
    /// grants or refuses it. Does nothing while the handler is still deciding an earlier request.
    pub(super) fn decide_next_change_request(&mut self) {
        let (Some(handler), None) = (&self.change_request_handler, &self.change_request_decision_task) else {
            return;
        };
        self.change_request_decision_task =
            self.core.poll_incoming_request().map(|request| handler.spawn_decision(request));
    }

    /// Replies to the callers whose change requests have finished, and withdraws the requests of callers that
    /// have gone.
    pub(super) fn complete_pending_change_requests(&mut self) {
        let abandoned_requests: Vec<RequestId> = self
            .replies
            .change_requests
            .iter()
            .filter(|(_, (.., reply))| reply.is_closed())
            .map(|(request_id, _)| *request_id)
            .collect();
        for request_id in abandoned_requests {
            self.replies.change_requests.remove(&request_id);
            self.core.withdraw_request(self.clock.now(), request_id);
        }
        while let Some((request_id, outcome)) = self.core.poll_request_outcome() {
            let Some((owner, timeout, reply)) = self.replies.change_requests.remove(&request_id) else {
                continue;
            };
            let outcome = outcome.map_err(|reason| match reason {
                UnansweredReason::Late => Error::NoAnswer { owner, wait: timeout },
                UnansweredReason::Left => Error::Stopped,
                UnansweredReason::Unsaved => Error::Disk(
                    self.stats.state_save_error.clone().unwrap_or_else(|| "the disk failed".into()),
                ),
            });
            let _ = reply.send(outcome);
        }
    }
}
