//! The driver's part of change requests: those of this node that await a response, and those of other nodes that
//! await a decision.

use std::time::Duration;

use tidings_core::{NodeName, Request, RequestId, Time, UnansweredReason};

use crate::diagnostics::status_builder::DriverStateView;
use crate::driver::{ChangeRequestReplySender, Driver, respond};
use crate::error::Error;

impl Driver {
    /// Asks the node `owner` to change one of its keys, and keeps the `reply` channel until the outcome is
    /// known.
    pub(super) fn request_change(
        &mut self,
        now: Time,
        owner: NodeName,
        request: Request,
        timeout: Duration,
        reply: ChangeRequestReplySender,
    ) {
        if (DriverStateView { core: &self.core, now, stats: &self.stats }).has_failing_disk(&owner) {
            return respond(reply, Err(Error::OwnerDiskFailing { owner }));
        }
        match self.core.request(now, &owner, request, timeout) {
            Ok(request_id) => {
                self.replies.change_requests.insert(request_id, (owner, timeout, reply));
            }
            Err(error) => respond(reply, Err(error.into())),
        }
    }

    /// Passes the next pending request to change one of this node's keys to the application's handler, which
    /// grants or refuses it. Does nothing while the handler is still deciding an earlier request.
    pub(crate) fn decide_next_change_request(&mut self) {
        let (Some(handler), None) = (&self.change_request_handler, &self.change_request_decision_task) else {
            return;
        };
        self.change_request_decision_task =
            self.core.poll_incoming_request().map(|request| handler.spawn_decision(request));
    }

    /// Replies to the callers whose change requests have finished, and withdraws the requests of callers that
    /// have gone.
    pub(crate) fn complete_pending_change_requests(&mut self) {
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
