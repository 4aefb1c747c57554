//! Answers to the node's users, whose writes show or whose requests are over. And questions to them: which requests of
//! other nodes to grant.

use std::time::Duration;

use tidings_core::{NodeName, Request, RequestId, Time, UnansweredReason, Version, WriteError};
use tokio::sync::oneshot;

use super::{Driver, RequestReplySender, WriteReplyReceiver, WriteReplySender};
use crate::error::Error;
use crate::queries::QueryReplies;

impl Driver {
    pub(super) fn reply_when_visible(
        &mut self,
        written: Result<Version, WriteError>,
        reply: WriteReplySender,
    ) {
        match written {
            Ok(version) => self.pending_writes.push((version, reply)),
            Err(refused) => {
                // The caller may have gone.
                let _ = reply.send(Err(refused.into()));
            }
        }
    }

    /// Writes, and asks all nodes how that came to them.
    pub(super) fn start_trace(
        &mut self,
        now: Time,
        request: Request,
        wait: Duration,
    ) -> Result<(QueryReplies, WriteReplyReceiver), Error> {
        let (asked, version) = self.queries.start_trace(&mut self.core, now, request, wait)?;
        let (reply, written) = oneshot::channel();
        self.pending_writes.push((version, reply));
        Ok((asked, written))
    }

    /// Answers the callers whose writes show by now.
    pub(super) fn complete_pending_writes(&mut self) {
        let generation = self.core.generation();
        let shown = self.core.own_version();
        for (version, reply) in self.pending_writes.extract_if(.., |(version, _)| *version <= shown) {
            let _ = reply.send(Ok((generation, version)));
        }
    }

    /// Asks the user's function about the requests of other nodes, one after the other.
    pub(super) fn start_next_decision(&mut self) {
        let (Some(decider), None) = (&self.request_handler, &self.decision_task) else { return };
        self.decision_task =
            self.core.poll_incoming_request().map(|question| decider.spawn_decision(question));
    }

    /// Answers the callers whose requests are over, and withdraws the requests of callers that have gone.
    pub(super) fn complete_pending_requests(&mut self) {
        let is_over = |(id, (.., reply)): (&RequestId, &(NodeName, Duration, RequestReplySender))| {
            reply.is_closed().then_some(*id)
        };
        for id in self.pending_requests.iter().filter_map(is_over).collect::<Vec<_>>() {
            self.pending_requests.remove(&id);
            self.core.withdraw_request(self.clock.now(), id);
        }
        while let Some((id, answer)) = self.core.poll_request_outcome() {
            let Some((owner, wait, reply)) = self.pending_requests.remove(&id) else { continue };
            let answer = answer.map_err(|none| match none {
                UnansweredReason::Late => Error::NoAnswer { owner, wait },
                UnansweredReason::Left => Error::Stopped,
                UnansweredReason::Unsaved => Error::Disk(
                    self.stats.state_save_error.clone().unwrap_or_else(|| "the disk failed".into()),
                ),
            });
            let _ = reply.send(answer);
        }
    }
}
