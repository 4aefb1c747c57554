//! The public query methods, and the handlers through which the state machine runs queries.
//!
//! The first `ProgramKernel` block is the requester's side: it writes queries and receives replies. The
//! second is the responder's side: it sends replies and receives their receipts.

use std::time::Duration;

use crate::gossiper::Gossiper;
use crate::gossiper::program_kernel::{ProgramContext, ProgramKernel};
use crate::programs::query::cluster_views::ClusterViewBaseline;
use crate::programs::query::incoming_replies::QueryKind;
use crate::programs::query::outgoing_replies::{ReceivedQuery, ReplyPathParams};
use crate::programs::query::received_queries::{
    INITIAL_REPLY_ACK_TIMEOUT, MIN_REPLY_ACK_TIMEOUT, NewQuery, QueueAnswerOutcome,
};
use crate::programs::query::write_tracing::TraceReport;
use crate::programs::query::{QueriesState, Query, QueryEntry, QueryPayload, QueryReply};
use crate::programs::topic::{PublishError, Topic};
use crate::programs::write_request::Request;
use crate::types::key_value::{Entry, Key, Value, WriteError};
use crate::types::node_name::NodeId;
use crate::types::time::{Moment, Time};
use crate::types::version::Version;
use crate::wire::message::{Body, QueryId, ReplyPart, ReplyReceipt};
use crate::wire::size;
use crate::wire::transport::{DatagramMetadata, RejectedMessageError};

/// # Queries
///
/// A query asks all nodes a question, and their answers come directly back to the requester. These methods
/// send queries and collect the replies. See also [answering queries](#answering-queries).
impl Gossiper {
    /// Sends `value` as a question to the subscribers of `topic` on all nodes, including this one.
    /// [`poll_reply`](Self::poll_reply) returns their answers until all live nodes have replied or `timeout`
    /// has passed.
    ///
    /// # Errors
    /// Returns a [`PublishError`], and sends nothing, if the value is too long, if this node may not write
    /// now, or if too many queries are in progress.
    pub fn query(
        &mut self,
        now: Time,
        topic: &Topic,
        value: Value,
        timeout: Duration,
    ) -> Result<QueryId, PublishError> {
        let len = value.as_bytes().len();
        let max_len = self.config().max_value.min(Value::MAX_LEN - QueryEntry::MAX_OVERHEAD_BYTES);
        if len > max_len {
            return Err(PublishError::TooLong { len, most: max_len });
        }
        let payload = QueryPayload::Topic(topic.clone(), value);
        self.run_program::<QueriesState, _>(now, |kernel| {
            kernel.broadcast_query(&payload, QueryKind::Topic, timeout)
        })
    }

    /// Asks all nodes, including this one, for their [view of the cluster](crate::NodeView).
    /// [`poll_reply`](Self::poll_reply) returns the views that arrive within `timeout`.
    ///
    /// # Errors
    /// Returns a [`PublishError`], and sends nothing, if this node may not write now or too many queries are
    /// in progress.
    pub fn query_views(&mut self, now: Time, timeout: Duration) -> Result<QueryId, PublishError> {
        self.run_program::<QueriesState, _>(now, |kernel| {
            let baseline = ClusterViewBaseline::from_cluster(kernel.context().cluster);
            kernel.broadcast_query(
                &QueryPayload::ClusterViews(baseline.clone()),
                QueryKind::ClusterViews(baseline),
                timeout,
            )
        })
    }

    /// Writes a key like [`compare_and_write`](Self::compare_and_write), and asks all nodes to report how the
    /// write reached them. Returns the id of that query and the version of the write.
    /// [`poll_reply`](Self::poll_reply) returns the reports that arrive within `timeout`.
    ///
    /// # Errors
    /// Returns a [`PublishError`], and writes nothing, if the write is refused or too many queries are in
    /// progress.
    pub fn trace_write(
        &mut self,
        now: Time,
        request: Request,
        timeout: Duration,
    ) -> Result<(QueryId, Version), PublishError> {
        let Request { key, value, lifetime, expected } = request;
        lifetime.validate()?;
        self.run_program::<QueriesState, _>(now, |kernel| {
            kernel.check_revision(&key, expected)?;
            if key.is_reserved() {
                return Err(WriteError::Reserved { key }.into());
            }
            let (id, query_entry) = kernel.register_query(
                &QueryPayload::WriteTrace,
                QueryKind::WriteTrace(Moment::NEVER),
                timeout,
            )?;
            let result = kernel
                .write_keys(vec![(key, Entry::new_unversioned(value, lifetime, now.moment)), query_entry]);
            if result.is_err() {
                kernel.context().state.own.discard_unwritten_query(id);
            }
            Ok((id, result?))
        })
    }

    /// Returns the next reply to any of this node's queries, or `None` if the queue is empty.
    #[must_use]
    pub fn poll_reply(&mut self) -> Option<(QueryId, QueryReply)> {
        self.program_context::<QueriesState>().state.own.poll_reply()
    }

    /// Ends one of this node's queries early. Its last reply is [`QueryReply::Over`].
    pub fn cancel_query(&mut self, now: Time, id: QueryId) {
        self.run_program::<QueriesState, _>(now, |kernel| kernel.end_query(id));
    }
}

impl ProgramKernel<'_, QueriesState> {
    fn broadcast_query(
        &mut self,
        payload: &QueryPayload,
        kind: QueryKind,
        timeout: Duration,
    ) -> Result<QueryId, PublishError> {
        let (id, query_entry) = self.register_query(payload, kind, timeout)?;
        let len = query_entry.1.value.as_ref().map_or(0, |value| value.as_bytes().len());
        let write = vec![query_entry];
        if let Err(error) = self.ensure_capacity(&write).and_then(|()| self.check_publish_rate(len)) {
            self.context().state.own.discard_unwritten_query(id);
            return Err(error.into());
        }
        self.write_immediately(write);
        Ok(id)
    }

    /// Registers a new query of this node. Returns its id and the key-value entry that holds the query. The
    /// caller must write that entry to this node's state, from where gossip spreads it.
    fn register_query(
        &mut self,
        payload: &QueryPayload,
        kind: QueryKind,
        timeout: Duration,
    ) -> Result<(QueryId, (Key, Entry)), PublishError> {
        self.check_writable()?;
        let now = self.now.moment;
        let ProgramContext { cluster, rng, state: queries, .. } = self.context();
        queries.own.start_query(cluster.local_id(), payload, kind, timeout, rng, now)
    }

    /// Handles part of a peer's reply to one of this node's queries, and acknowledges it with a receipt.
    pub(crate) fn receive_reply(
        &mut self,
        received: &DatagramMetadata,
        part: &ReplyPart,
    ) -> Result<(), RejectedMessageError> {
        if !self.context().state.own.is_pending(part.query) {
            return Err(RejectedMessageError::Unsolicited);
        }
        self.on_direct_contact(received);
        // A node that is not known here yet gets no receipt, so it retransmits until it is known.
        if let Some(acked_offset) = self.apply_reply_part(received.sender.id, part) {
            let receipt = ReplyReceipt { query: part.query, start: part.start, through: acked_offset };
            self.send_response(received, Body::Receipt(receipt));
        }
        Ok(())
    }

    /// Adds `part` to the reply from `responder`. Returns the offset to acknowledge, or `None` if the part
    /// was ignored.
    pub(super) fn apply_reply_part(&mut self, responder: NodeId, part: &ReplyPart) -> Option<u32> {
        let now = self.now.moment;
        let ProgramContext { cluster, state: queries, .. } = self.context();
        let (acked_offset, drop_reasons) = queries.own.receive_part(cluster, responder, part, now)?;
        let is_answered = queries.own.fully_answered_ids(cluster).contains(&part.query);
        for reason in drop_reasons {
            self.count_drop(reason);
        }
        if is_answered {
            self.end_query(part.query);
        }
        Some(acked_offset)
    }

    /// Ends the queries that all live nodes have answered. This can become true without a new reply, when a
    /// silent node is marked as unreachable.
    pub(super) fn end_answered_queries(&mut self) {
        let ProgramContext { cluster, state: queries, .. } = self.context();
        for id in queries.own.fully_answered_ids(cluster) {
            self.end_query(id);
        }
    }

    /// Ends this node's queries that have timed out.
    pub(super) fn end_expired_queries(&mut self) {
        let now = self.now.moment;
        for id in self.context().state.own.expired_ids(now) {
            self.end_query(id);
        }
    }

    /// Ends all of this node's queries, because it is leaving.
    pub(crate) fn end_all_queries(&mut self) {
        for id in self.context().state.own.pending_ids() {
            self.end_query(id);
        }
    }

    /// Ends one of this node's queries, and deletes its entry from this node's state.
    fn end_query(&mut self, id: QueryId) {
        if let Some(write) = self.context().state.own.end_query(id) {
            self.delete_keys(write);
        }
    }
}

/// # Answering queries
///
/// These methods pass the [queries](#queries) of all nodes to this node's subscribers, and send back their
/// answers.
impl Gossiper {
    /// Returns the next topic query from any node, including this one. Each query is returned once.
    ///
    /// Report the number of local subscribers with
    /// [`handle_subscriber_count`](Self::handle_subscriber_count), even if it is zero, and then pass each
    /// one's answer to [`answer_query`](Self::answer_query).
    #[must_use]
    pub fn poll_query(&mut self) -> Option<Query> {
        let ProgramContext { now, cluster, state: queries, .. } = self.program_context::<QueriesState>();
        queries.received.poll_query(cluster, now)
    }

    /// Reports that `count` subscribers on this node may answer the query `id`. Only the first call for a
    /// query counts. Does nothing if the query has ended or is unknown.
    pub fn handle_subscriber_count(&mut self, now: Time, id: QueryId, count: u32) {
        self.run_program::<QueriesState, _>(now, |kernel| {
            if kernel.context().state.received.set_subscriber_count(id, count, now.moment) {
                kernel.send_reply(id);
            }
        });
    }

    /// Sends a local subscriber's answer to the query `id`. `subscriber_index` counts from zero, and only the
    /// first answer of each subscriber is sent. The answer is dropped if the send buffer is full.
    ///
    /// Returns `false`, and does nothing, if the query has ended or is unknown, or if the index is not below
    /// the reported number of subscribers.
    ///
    /// # Errors
    /// Returns [`PublishError::TooLong`] if `value` is longer than [`Value::MAX_LEN`].
    pub fn answer_query(
        &mut self,
        now: Time,
        id: QueryId,
        subscriber_index: u32,
        value: Value,
    ) -> Result<bool, PublishError> {
        let len = value.as_bytes().len();
        let max_len = Value::MAX_LEN;
        if len > max_len {
            return Err(PublishError::TooLong { len, most: max_len });
        }
        self.run_program::<QueriesState, _>(now, |kernel| {
            let status =
                kernel.context().state.received.queue_answer(id, subscriber_index, &value, now.moment);
            match status {
                QueueAnswerOutcome::Queued => kernel.send_reply(id),
                QueueAnswerOutcome::BufferFull => kernel.count_drop("query_full"),
                QueueAnswerOutcome::Duplicate | QueueAnswerOutcome::NotExpected => {}
            }
            Ok(status != QueueAnswerOutcome::NotExpected)
        })
    }
}

impl ProgramKernel<'_, QueriesState> {
    /// Handles a query that `requester` has added to or removed from its query key with the number `slot`.
    pub(crate) fn on_query_entry_changed(&mut self, requester: NodeId, slot: u8) {
        let now = self.now.moment;
        let ProgramContext { cluster, rng, state: queries, .. } = self.context();
        let (new_query, drop_reason) = queries.received.on_entry_changed(cluster, requester, slot, rng, now);
        if let Some(NewQuery { id, is_own: true, is_write_trace: true }) = new_query {
            queries.own.record_trace_start(id, now);
            queries.received.queue_trace_report(id, TraceReport::WRITER_SELF_REPORT, now);
        }
        if let Some(NewQuery { id, is_own: true, .. }) = new_query {
            queries.received.new_own_queries.push(id);
        }
        if let Some(reason) = drop_reason {
            self.count_drop(reason);
        }
    }

    /// Replies to the queries that this node has just started, because a query also goes to its own sender.
    /// This runs at the end of each `Gossiper` call, so that no query can end before the caller has its id.
    pub(crate) fn reply_to_own_queries(&mut self) {
        for id in std::mem::take(&mut self.context().state.received.new_own_queries) {
            self.send_reply(id);
        }
    }

    /// Sends the parts of this node's reply to query `id` that are due. A reply to this node itself is
    /// applied directly.
    fn send_reply(&mut self, id: QueryId) {
        let now = self.now.moment;
        let ProgramContext { cluster, state: queries, .. } = self.context();
        let Some(query) = queries.received.open_queries.get_mut(&id) else { return };
        let requester = query.requester;
        if requester == cluster.local_id() {
            let part = query.reply.take_unacked(id);
            self.apply_reply_part(requester, &part);
            return;
        }
        let receipt_timeout = self.reply_ack_timeout();
        let route = self.route_to(requester);
        let Some(query) = self.context().state.received.open_queries.get_mut(&id) else { return };
        let Some(route) = route else {
            query.reply.back_off(now, receipt_timeout);
            return;
        };
        let link = ReplyPathParams {
            max_part_bytes: route.max_body_bytes - size::REPLY_PART_OVERHEAD,
            reply_ack_timeout: receipt_timeout,
            is_address_validated: route.is_address_validated,
        };
        let parts = query.reply.parts_to_send(id, link, now);
        self.send(route, parts.into_iter().map(Body::Reply).collect());
    }

    fn reply_ack_timeout(&self) -> Duration {
        self.smoothed_rtt()
            .map_or(INITIAL_REPLY_ACK_TIMEOUT, |round_trip| (2 * round_trip).max(MIN_REPLY_ACK_TIMEOUT))
    }

    /// Handles a requester's acknowledgement of this node's reply, and sends the next parts.
    pub(crate) fn receive_reply_ack(
        &mut self,
        received: &DatagramMetadata,
        receipt: ReplyReceipt,
    ) -> Result<(), RejectedMessageError> {
        let receipt_timeout = self.reply_ack_timeout();
        let query = self.context().state.received.open_queries.get_mut(&receipt.query);
        let matches_receipt = |query: &&mut ReceivedQuery| {
            query.requester == received.sender.id && query.reply.responder_nonce == receipt.start
        };
        let query = query.filter(matches_receipt).ok_or(RejectedMessageError::Unsolicited)?;
        query.reply.on_reply_ack(receipt.through, received.now.moment, receipt_timeout);
        self.validate_sender_address(received);
        self.on_direct_contact(received);
        self.send_trace_reports();
        self.send_reply(receipt.query);
        Ok(())
    }

    /// Sends the reply parts that are due, and ends this node's queries that all live nodes have answered.
    pub(crate) fn advance_queries(&mut self) {
        let now = self.now.moment;
        if self.context().state.len() == 0 {
            return;
        }
        self.send_trace_reports();
        for id in self.context().state.received.ids_ready_to_send(now) {
            self.send_reply(id);
        }
        self.end_answered_queries();
    }

    /// Sends the due reports on traced writes (writes whose arrival every node reports to the writer). A
    /// report is due once this node has finished counting the duplicates of the write. The writer must first
    /// have acknowledged the start of this node's reply.
    fn send_trace_reports(&mut self) {
        let now = self.now.moment;
        for id in self.context().state.received.queue_due_trace_reports(now) {
            self.send_reply(id);
        }
    }

    /// Cleans up the queries that have timed out: drops the received ones, and ends this node's own.
    pub(crate) fn expire_queries(&mut self) {
        let now = self.now.moment;
        self.context().state.received.expire(now);
        self.end_expired_queries();
    }
}
