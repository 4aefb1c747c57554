//! Answers to the node's users, whose writes show or whose requests are over. And questions to them: which requests of
//! other nodes to grant.

use std::time::Duration;

use tidings_core::{NodeName, Request, RequestId, Time, Unanswered, Version, WriteError};
use tokio::sync::oneshot;

use super::{Answer, Driver, Reply, Written};
use crate::error::Error;
use crate::queries::Asked;

impl Driver {
    pub(super) fn await_write(&mut self, written: Result<Version, WriteError>, reply: Reply) {
        match written {
            Ok(version) => self.writers.push((version, reply)),
            Err(refused) => {
                // The caller may have gone.
                let _ = reply.send(Err(refused.into()));
            }
        }
    }

    /// Writes, and asks all nodes how that came to them.
    pub(super) fn trace(
        &mut self,
        now: Time,
        request: Request,
        wait: Duration,
    ) -> Result<(Asked, Written), Error> {
        let (asked, version) = self.queries.trace(&mut self.core, now, request, wait)?;
        let (reply, written) = oneshot::channel();
        self.writers.push((version, reply));
        Ok((asked, written))
    }

    /// Answers the callers whose writes show by now.
    pub(super) fn answer_writers(&mut self) {
        let generation = self.core.generation();
        let shown = self.core.own_version();
        for (version, reply) in self.writers.extract_if(.., |(version, _)| *version <= shown) {
            let _ = reply.send(Ok((generation, version)));
        }
    }

    /// Asks the user's function about the requests of other nodes, one after the other.
    pub(super) fn decide(&mut self) {
        let (Some(decider), None) = (&self.decider, &self.deciding) else { return };
        self.deciding = self.core.poll_question().map(|question| decider.decide(question));
    }

    /// Answers the callers whose requests are over, and withdraws the requests of callers that have gone.
    pub(super) fn answer_requesters(&mut self) {
        let is_over =
            |(id, (.., reply)): (&RequestId, &(NodeName, Duration, Answer))| reply.is_closed().then_some(*id);
        for id in self.requesters.iter().filter_map(is_over).collect::<Vec<_>>() {
            self.requesters.remove(&id);
            self.core.withdraw(self.clock.now(), id);
        }
        while let Some((id, answer)) = self.core.poll_answer() {
            let Some((owner, wait, reply)) = self.requesters.remove(&id) else { continue };
            let answer = answer.map_err(|none| match none {
                Unanswered::Late => Error::NoAnswer { owner, wait },
                Unanswered::Left => Error::Stopped,
                Unanswered::Unsaved => {
                    Error::Disk(self.books.unsaved.clone().unwrap_or_else(|| "the disk failed".into()))
                }
            });
            let _ = reply.send(answer);
        }
    }
}
