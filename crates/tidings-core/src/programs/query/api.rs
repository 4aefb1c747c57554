//! How the state machine and its users act on queries.

use std::time::Duration;

use crate::gossiper::Gossiper;
use crate::gossiper::kernel::{ProgramContext, ProgramKernel};
use crate::programs::query::incoming_replies::QueryKind;
use crate::programs::query::outgoing_replies::{ReceivedQuery, ReplyLink};
use crate::programs::query::received_queries::{
    AnswerStatus, INITIAL_RECEIPT_TIMEOUT, MIN_RECEIPT_TIMEOUT, NewQuery,
};
use crate::programs::query::trace::TraceReport;
use crate::programs::query::views::ViewBaseline;
use crate::programs::query::{QueriesState, Query, QueryEntry, QueryPayload, QueryReply};
use crate::programs::request::Request;
use crate::programs::topic::{PublishError, Topic};
use crate::types::entry::{Entry, Key, Value, WriteError};
use crate::types::name::NodeId;
use crate::types::time::{Moment, Time};
use crate::types::version::Version;
use crate::wire::message::{Body, QueryId, ReplyPart, ReplyReceipt};
use crate::wire::size;
use crate::wire::transport::{Envelope, RejectedMessageError};

impl Gossiper {
    /// Asks the subscribers of `topic` at all nodes, this one included, and waits for their answers for `wait`.
    /// [`poll_reply`](Self::poll_reply) returns them.
    ///
    /// # Errors
    /// It is too long, the node may not write now, or too many queries are under way. Nothing was asked.
    pub fn query(
        &mut self,
        now: Time,
        topic: &Topic,
        value: Value,
        wait: Duration,
    ) -> Result<QueryId, PublishError> {
        let len = value.as_bytes().len();
        let most = self.config().max_value.min(Value::MAX_LEN - QueryEntry::MAX_OVERHEAD_BYTES);
        if len > most {
            return Err(PublishError::TooLong { len, most });
        }
        let content = QueryPayload::Topic(topic.clone(), value);
        self.run_program::<QueriesState, _>(now, |kernel| {
            kernel.broadcast_query(&content, QueryKind::Topic, wait)
        })
    }

    /// Asks all nodes how they see the others, this one included, and waits for their answers for `wait`.
    /// [`poll_reply`](Self::poll_reply) returns them.
    ///
    /// # Errors
    /// The node may not write now, or too many queries are under way. Nothing was asked.
    pub fn query_views(&mut self, now: Time, wait: Duration) -> Result<QueryId, PublishError> {
        self.run_program::<QueriesState, _>(now, |kernel| {
            let known = ViewBaseline::from_cluster(kernel.context().cluster);
            kernel.broadcast_query(&QueryPayload::Views(known.clone()), QueryKind::Views(known), wait)
        })
    }

    /// Changes a key of this node as [`change`](Self::change) does, and asks all nodes in the same version how it came
    /// to them. [`poll_reply`](Self::poll_reply) returns their answers, for as long as `wait`. Returns the version of
    /// the write, too.
    ///
    /// # Errors
    /// The write would break a bound, or too many queries are under way. Nothing has changed, and nothing was asked.
    pub fn trace_write(
        &mut self,
        now: Time,
        request: Request,
        wait: Duration,
    ) -> Result<(QueryId, Version), PublishError> {
        let Request { key, value, lifetime, expected } = request;
        lifetime.validate()?;
        self.run_program::<QueriesState, _>(now, |kernel| {
            kernel.check_revision(&key, expected)?;
            if key.is_reserved() {
                return Err(WriteError::Reserved { key }.into());
            }
            let (id, question) =
                kernel.open_query(&QueryPayload::Trace, QueryKind::Trace(Moment::NEVER), wait)?;
            let written =
                kernel.write_keys(vec![(key, Entry::new_unversioned(value, lifetime, now.moment)), question]);
            if written.is_err() {
                kernel.context().state.own.discard_unwritten(id);
            }
            Ok((id, written?))
        })
    }

    /// What came next of the queries of this node.
    #[must_use]
    pub fn poll_reply(&mut self) -> Option<(QueryId, QueryReply)> {
        self.program_context::<QueriesState>().state.own.poll_reply()
    }

    /// Ends a query of this node, since its user no longer waits. [`Reply::Over`] is the last that comes of it.
    pub fn cancel_query(&mut self, now: Time, id: QueryId) {
        self.run_program::<QueriesState, _>(now, |kernel| kernel.end_query(id));
    }
}

impl ProgramKernel<'_, QueriesState> {
    fn broadcast_query(
        &mut self,
        content: &QueryPayload,
        purpose: QueryKind,
        wait: Duration,
    ) -> Result<QueryId, PublishError> {
        let (id, question) = self.open_query(content, purpose, wait)?;
        let len = question.1.value.as_ref().map_or(0, |value| value.as_bytes().len());
        let write = vec![question];
        if let Err(refused) = self.ensure_capacity(&write).and_then(|()| self.check_publish_rate(len)) {
            self.context().state.own.discard_unwritten(id);
            return Err(refused.into());
        }
        self.write_immediately(write);
        Ok(id)
    }

    /// Begins a query of this node. Returns the entry with the question, which has to be written next.
    fn open_query(
        &mut self,
        content: &QueryPayload,
        purpose: QueryKind,
        wait: Duration,
    ) -> Result<(QueryId, (Key, Entry)), PublishError> {
        self.check_writable()?;
        let now = self.now.moment;
        let ProgramContext { cluster, rng, state: queries, .. } = self.context();
        queries.own.start_query(cluster.local_id(), content, purpose, wait, rng, now)
    }

    /// A node answers a query of this one.
    pub(crate) fn receive_reply(
        &mut self,
        received: &Envelope,
        part: &ReplyPart,
    ) -> Result<(), RejectedMessageError> {
        if !self.context().state.own.is_pending(part.query) {
            return Err(RejectedMessageError::Unsolicited);
        }
        self.on_direct_contact(received);
        // A newcomer may not be known here yet. It goes on until it is.
        if let Some(through) = self.apply_reply_part(received.sender.id, part) {
            let receipt = ReplyReceipt { query: part.query, start: part.start, through };
            self.send_response(received, Body::Receipt(receipt));
        }
        Ok(())
    }

    /// Takes a part of what the node `id` answers, and returns how much of all is confirmed by that.
    pub(super) fn apply_reply_part(&mut self, id: NodeId, part: &ReplyPart) -> Option<u32> {
        let now = self.now.moment;
        let ProgramContext { cluster, state: queries, .. } = self.context();
        let (through, dropped) = queries.own.receive_part(cluster, id, part, now)?;
        let is_answered = queries.own.fully_answered_ids(cluster).contains(&part.query);
        dropped.into_iter().for_each(|reason| self.count_drop(reason));
        if is_answered {
            self.end_query(part.query);
        }
        Some(through)
    }

    /// Ends the queries to which all nodes have answered. A node that did not answer may have been declared unreachable.
    pub(super) fn end_answered_queries(&mut self) {
        let ProgramContext { cluster, state: queries, .. } = self.context();
        queries.own.fully_answered_ids(cluster).into_iter().for_each(|id| self.end_query(id));
    }

    /// Ends the queries whose time is over.
    pub(super) fn end_expired_queries(&mut self) {
        let now = self.now.moment;
        self.context().state.own.expired_ids(now).into_iter().for_each(|id| self.end_query(id));
    }

    /// Ends all queries of this node, since it leaves.
    pub(crate) fn end_all_queries(&mut self) {
        self.context().state.own.pending_ids().into_iter().for_each(|id| self.end_query(id));
    }

    /// Ends a query of this node, and takes the question out of its state.
    fn end_query(&mut self, id: QueryId) {
        if let Some(write) = self.context().state.own.end_query(id) {
            self.delete_keys(write);
        }
    }
}

impl Gossiper {
    /// The next question of any node, each once. Tell the core [how many](Self::handle_subscriber_count) subscribers may
    /// answer, also if there are none, and then [what](Self::answer) they answer.
    #[must_use]
    pub fn poll_query(&mut self) -> Option<Query> {
        let ProgramContext { now, cluster, state: queries, .. } = self.program_context::<QueriesState>();
        queries.received.poll_query(cluster, now)
    }

    /// Says that `count` subscribers of this node may answer a query. Only the first call counts. Nothing happens if the
    /// query is over, or not known.
    pub fn handle_subscriber_count(&mut self, now: Time, id: QueryId, count: u32) {
        self.run_program::<QueriesState, _>(now, |kernel| {
            if kernel.context().state.received.set_subscriber_count(id, count, now.moment) {
                kernel.send_reply(id);
            }
        });
    }

    /// Sends the answer of a subscriber of this node, which is the `nth` one, counted from zero. Only its first answer
    /// counts. Returns false, and does nothing, if the query is over, or not known, or if there are not so many
    /// subscribers. An answer is dropped if too much waits to be sent.
    ///
    /// # Errors
    /// The answer is longer than any value may be.
    pub fn answer_query(
        &mut self,
        now: Time,
        id: QueryId,
        nth: u32,
        value: Value,
    ) -> Result<bool, PublishError> {
        let len = value.as_bytes().len();
        let most = Value::MAX_LEN;
        if len > most {
            return Err(PublishError::TooLong { len, most });
        }
        self.run_program::<QueriesState, _>(now, |kernel| {
            let taken = kernel.context().state.received.queue_answer(id, nth, &value, now.moment);
            match taken {
                AnswerStatus::Queued => kernel.send_reply(id),
                AnswerStatus::BufferFull => kernel.count_drop("query_full"),
                AnswerStatus::Duplicate | AnswerStatus::NotExpected => {}
            }
            Ok(taken != AnswerStatus::NotExpected)
        })
    }
}

impl ProgramKernel<'_, QueriesState> {
    /// What `asker` asks in `slot` has changed.
    pub(crate) fn on_query_entry_changed(&mut self, asker: NodeId, slot: u8) {
        let now = self.now.moment;
        let ProgramContext { cluster, rng, state: queries, .. } = self.context();
        let (fresh, dropped) = queries.received.on_entry_changed(cluster, asker, slot, rng, now);
        if let Some(NewQuery { id, is_own: true, is_trace: true }) = fresh {
            queries.own.record_trace_start(id, now);
            queries.received.queue_trace_report(id, TraceReport::FOR_WRITER, now);
        }
        if let Some(NewQuery { id, is_own: true, .. }) = fresh {
            queries.received.new_own_queries.push(id);
        }
        dropped.into_iter().for_each(|reason| self.count_drop(reason));
    }

    /// Answers what this node asks itself. That comes at the end of a call, so that no query is over before the user has
    /// its number.
    pub(crate) fn reply_to_own_queries(&mut self) {
        std::mem::take(&mut self.context().state.received.new_own_queries)
            .into_iter()
            .for_each(|id| self.send_reply(id));
    }

    /// Sends what this node has to answer to a question, as far as it is time.
    fn send_reply(&mut self, id: QueryId) {
        let now = self.now.moment;
        let ProgramContext { cluster, state: queries, .. } = self.context();
        let Some(asked) = queries.received.open_queries.get_mut(&id) else { return };
        let asker = asked.requester;
        if asker == cluster.local_id() {
            let part = asked.reply.take_unacked(id);
            self.apply_reply_part(asker, &part);
            return;
        }
        let wait = self.receipt_timeout();
        let route = self.route_to(asker);
        let Some(asked) = self.context().state.received.open_queries.get_mut(&id) else { return };
        let Some(route) = route else { return asked.reply.back_off(now, wait) };
        let link = ReplyLink {
            max_part_bytes: route.max_body_bytes - size::REPLY_PART_OVERHEAD,
            receipt_timeout: wait,
            is_validated: route.is_validated,
        };
        let parts = asked.reply.parts_to_send(id, link, now);
        self.send(route, parts.into_iter().map(Body::Reply).collect());
    }

    fn receipt_timeout(&self) -> Duration {
        self.smoothed_rtt()
            .map_or(INITIAL_RECEIPT_TIMEOUT, |round_trip| (2 * round_trip).max(MIN_RECEIPT_TIMEOUT))
    }

    /// An asker confirms what this node answered.
    pub(crate) fn receive_receipt(
        &mut self,
        received: &Envelope,
        receipt: ReplyReceipt,
    ) -> Result<(), RejectedMessageError> {
        let wait = self.receipt_timeout();
        let asked = self.context().state.received.open_queries.get_mut(&receipt.query);
        let is_meant = |asked: &&mut ReceivedQuery| {
            asked.requester == received.sender.id && asked.reply.responder_nonce == receipt.start
        };
        let asked = asked.filter(is_meant).ok_or(RejectedMessageError::Unsolicited)?;
        asked.reply.on_receipt(receipt.through, received.now.moment, wait);
        self.validate_sender_address(received);
        self.on_direct_contact(received);
        self.send_trace_reports();
        self.send_reply(receipt.query);
        Ok(())
    }

    /// Sends the parts of replies that are due, and ends the queries of this node to which all nodes have answered.
    pub(crate) fn advance_queries(&mut self) {
        let now = self.now.moment;
        if self.context().state.len() == 0 {
            return; // As mostly.
        }
        self.send_trace_reports();
        self.context().state.received.ids_ready_to_send(now).into_iter().for_each(|id| self.send_reply(id));
        self.end_answered_queries();
    }

    /// Tells the writers whose time to count copies is over, if they are known to have heard from this node.
    fn send_trace_reports(&mut self) {
        let now = self.now.moment;
        self.context()
            .state
            .received
            .queue_due_trace_reports(now)
            .into_iter()
            .for_each(|id| self.send_reply(id));
    }

    /// Ends the queries whose time is over.
    pub(crate) fn expire_queries(&mut self) {
        let now = self.now.moment;
        self.context().state.received.expire(now);
        self.end_expired_queries();
    }
}
