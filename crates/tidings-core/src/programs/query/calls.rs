//! How the state machine and its users act on queries.

use std::time::Duration;

use crate::gossiper::Gossiper;
use crate::gossiper::kernel::{Kernel, Parts};
use crate::programs::query::incoming::Purpose;
use crate::programs::query::outgoing::{Link, OpenQuestion};
use crate::programs::query::questions::{Acceptance, FIRST_WAIT, LEAST_WAIT, NewQuestion};
use crate::programs::query::trace::Report;
use crate::programs::query::views::Baseline;
use crate::programs::query::{Content, Queries, Query, Question, Reply};
use crate::programs::request::Request;
use crate::programs::topic::{PublishError, Topic};
use crate::types::entry::{Entry, Key, Value, WriteError};
use crate::types::name::NodeId;
use crate::types::time::{Moment, Time};
use crate::types::version::Version;
use crate::wire::message::{Body, QueryId, Receipt, ReplyPart};
use crate::wire::size;
use crate::wire::transport::{Received, Rejected};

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
        let most = self.config().max_value.min(Value::MAX_LEN - Question::MORE);
        if len > most {
            return Err(PublishError::TooLong { len, most });
        }
        let content = Content::Topic(topic.clone(), value);
        self.call::<Queries, _>(now, |kernel| kernel.ask_all(&content, Purpose::Topic, wait))
    }

    /// Asks all nodes how they see the others, this one included, and waits for their answers for `wait`.
    /// [`poll_reply`](Self::poll_reply) returns them.
    ///
    /// # Errors
    /// The node may not write now, or too many queries are under way. Nothing was asked.
    pub fn ask_views(&mut self, now: Time, wait: Duration) -> Result<QueryId, PublishError> {
        self.call::<Queries, _>(now, |kernel| {
            let known = Baseline::of(kernel.parts().cluster);
            kernel.ask_all(&Content::Views(known.clone()), Purpose::Views(known), wait)
        })
    }

    /// Changes a key of this node as [`change`](Self::change) does, and asks all nodes in the same version how it came
    /// to them. [`poll_reply`](Self::poll_reply) returns their answers, for as long as `wait`. Returns the version of
    /// the write, too.
    ///
    /// # Errors
    /// The write would break a bound, or too many queries are under way. Nothing has changed, and nothing was asked.
    pub fn trace(
        &mut self,
        now: Time,
        request: Request,
        wait: Duration,
    ) -> Result<(QueryId, Version), PublishError> {
        let Request { key, value, lifetime, expected } = request;
        lifetime.check()?;
        self.call::<Queries, _>(now, |kernel| {
            kernel.expect(&key, expected)?;
            if key.is_reserved() {
                return Err(WriteError::Reserved { key }.into());
            }
            let (id, question) = kernel.open_query(&Content::Trace, Purpose::Trace(Moment::NEVER), wait)?;
            let written = kernel.put(vec![(key, Entry::write(value, lifetime, now.moment)), question]);
            if written.is_err() {
                kernel.parts().data.own.withdraw(id);
            }
            Ok((id, written?))
        })
    }

    /// What came next of the queries of this node.
    #[must_use]
    pub fn poll_reply(&mut self) -> Option<(QueryId, Reply)> {
        self.parts::<Queries>().data.own.next()
    }

    /// Ends a query of this node, since its user no longer waits. [`Reply::Over`] is the last that comes of it.
    pub fn cancel_query(&mut self, now: Time, id: QueryId) {
        self.call::<Queries, _>(now, |kernel| kernel.end_query(id));
    }
}

impl Kernel<'_, Queries> {
    fn ask_all(
        &mut self,
        content: &Content,
        purpose: Purpose,
        wait: Duration,
    ) -> Result<QueryId, PublishError> {
        let (id, question) = self.open_query(content, purpose, wait)?;
        let len = question.1.value.as_ref().map_or(0, |value| value.as_bytes().len());
        let write = vec![question];
        if let Err(refused) = self.make_room(&write).and_then(|()| self.admit(len)) {
            self.parts().data.own.withdraw(id);
            return Err(refused.into());
        }
        self.show(write);
        Ok(id)
    }

    /// Begins a query of this node. Returns the entry with the question, which has to be written next.
    fn open_query(
        &mut self,
        content: &Content,
        purpose: Purpose,
        wait: Duration,
    ) -> Result<(QueryId, (Key, Entry)), PublishError> {
        self.may_write()?;
        let now = self.now.moment;
        let Parts { cluster, rng, data: queries, .. } = self.parts();
        queries.own.open(cluster.me(), content, purpose, wait, rng, now)
    }

    /// A node answers a query of this one.
    pub(crate) fn receive_reply(&mut self, received: &Received, part: &ReplyPart) -> Result<(), Rejected> {
        if !self.parts().data.own.awaits(part.query) {
            return Err(Rejected::Unsolicited);
        }
        self.hear(received);
        // A newcomer may not be known here yet. It goes on until it is.
        if let Some(through) = self.take_reply(received.sender.id, part) {
            let receipt = Receipt { query: part.query, start: part.start, through };
            self.answer(received, Body::Receipt(receipt));
        }
        Ok(())
    }

    /// Takes a part of what the node `id` answers, and returns how much of all is confirmed by that.
    pub(super) fn take_reply(&mut self, id: NodeId, part: &ReplyPart) -> Option<u32> {
        let now = self.now.moment;
        let Parts { cluster, data: queries, .. } = self.parts();
        let (through, dropped) = queries.own.take(cluster, id, part, now)?;
        let is_answered = queries.own.answered(cluster).contains(&part.query);
        dropped.into_iter().for_each(|reason| self.drop_for(reason));
        if is_answered {
            self.end_query(part.query);
        }
        Some(through)
    }

    /// Ends the queries to which all nodes have answered. A node that did not answer may have been declared unreachable.
    pub(super) fn end_answered_queries(&mut self) {
        let Parts { cluster, data: queries, .. } = self.parts();
        queries.own.answered(cluster).into_iter().for_each(|id| self.end_query(id));
    }

    /// Ends the queries whose time is over.
    pub(super) fn end_late_queries(&mut self) {
        let now = self.now.moment;
        self.parts().data.own.expired(now).into_iter().for_each(|id| self.end_query(id));
    }

    /// Ends all queries of this node, since it leaves.
    pub(crate) fn end_queries(&mut self) {
        self.parts().data.own.all().into_iter().for_each(|id| self.end_query(id));
    }

    /// Ends a query of this node, and takes the question out of its state.
    fn end_query(&mut self, id: QueryId) {
        if let Some(write) = self.parts().data.own.end(id) {
            self.clear(write);
        }
    }
}

impl Gossiper {
    /// The next question of any node, each once. Tell the core [how many](Self::handle_subscribers) subscribers may
    /// answer, also if there are none, and then [what](Self::answer) they answer.
    #[must_use]
    pub fn poll_query(&mut self) -> Option<Query> {
        let Parts { now, cluster, data: queries, .. } = self.parts::<Queries>();
        queries.heard.next(cluster, now)
    }

    /// Says that `count` subscribers of this node may answer a query. Only the first call counts. Nothing happens if the
    /// query is over, or not known.
    pub fn handle_subscribers(&mut self, now: Time, id: QueryId, count: u32) {
        self.call::<Queries, _>(now, |kernel| {
            if kernel.parts().data.heard.count(id, count, now.moment) {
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
    pub fn answer(&mut self, now: Time, id: QueryId, nth: u32, value: Value) -> Result<bool, PublishError> {
        let len = value.as_bytes().len();
        let most = Value::MAX_LEN;
        if len > most {
            return Err(PublishError::TooLong { len, most });
        }
        self.call::<Queries, _>(now, |kernel| {
            let taken = kernel.parts().data.heard.answer(id, nth, &value, now.moment);
            match taken {
                Acceptance::New => kernel.send_reply(id),
                Acceptance::Full => kernel.drop_for("query_full"),
                Acceptance::Again | Acceptance::Closed => {}
            }
            Ok(taken != Acceptance::Closed)
        })
    }
}

impl Kernel<'_, Queries> {
    /// What `asker` asks in `slot` has changed.
    pub(crate) fn hear_question(&mut self, asker: NodeId, slot: u8) {
        let now = self.now.moment;
        let Parts { cluster, rng, data: queries, .. } = self.parts();
        let (fresh, dropped) = queries.heard.hear(cluster, asker, slot, rng, now);
        if let Some(NewQuestion { id, is_own: true, is_trace: true }) = fresh {
            queries.own.note_traced(id, now);
            queries.heard.say(id, Report::OWN, now);
        }
        if let Some(NewQuestion { id, is_own: true, .. }) = fresh {
            queries.heard.own.push(id);
        }
        dropped.into_iter().for_each(|reason| self.drop_for(reason));
    }

    /// Answers what this node asks itself. That comes at the end of a call, so that no query is over before the user has
    /// its number.
    pub(crate) fn answer_itself(&mut self) {
        std::mem::take(&mut self.parts().data.heard.own).into_iter().for_each(|id| self.send_reply(id));
    }

    /// Sends what this node has to answer to a question, as far as it is time.
    fn send_reply(&mut self, id: QueryId) {
        let now = self.now.moment;
        let Parts { cluster, data: queries, .. } = self.parts();
        let Some(asked) = queries.heard.asked.get_mut(&id) else { return };
        let asker = asked.asker;
        if asker == cluster.me() {
            let part = asked.reply.take(id);
            self.take_reply(asker, &part);
            return;
        }
        let wait = self.wait_for_receipt();
        let route = self.route(asker);
        let Some(asked) = self.parts().data.heard.asked.get_mut(&id) else { return };
        let Some(route) = route else { return asked.reply.put_off(now, wait) };
        let link = Link { room: route.room - size::REPLY, wait, is_proved: route.is_proved };
        let parts = asked.reply.parts(id, link, now);
        self.send(route, parts.into_iter().map(Body::Reply).collect());
    }

    fn wait_for_receipt(&self) -> Duration {
        self.round_trip().map_or(FIRST_WAIT, |round_trip| (2 * round_trip).max(LEAST_WAIT))
    }

    /// An asker confirms what this node answered.
    pub(crate) fn receive_receipt(&mut self, received: &Received, receipt: Receipt) -> Result<(), Rejected> {
        let wait = self.wait_for_receipt();
        let asked = self.parts().data.heard.asked.get_mut(&receipt.query);
        let is_meant = |asked: &&mut OpenQuestion| {
            asked.asker == received.sender.id && asked.reply.start == receipt.start
        };
        let asked = asked.filter(is_meant).ok_or(Rejected::Unsolicited)?;
        asked.reply.confirm(receipt.through, received.now.moment, wait);
        self.prove(received);
        self.hear(received);
        self.report_traces();
        self.send_reply(receipt.query);
        Ok(())
    }

    /// Sends the parts of replies that are due, and ends the queries of this node to which all nodes have answered.
    pub(crate) fn go_on_with_queries(&mut self) {
        let now = self.now.moment;
        if self.parts().data.len() == 0 {
            return; // As mostly.
        }
        self.report_traces();
        self.parts().data.heard.due(now).into_iter().for_each(|id| self.send_reply(id));
        self.end_answered_queries();
    }

    /// Tells the writers whose time to count copies is over, if they are known to have heard from this node.
    fn report_traces(&mut self) {
        let now = self.now.moment;
        self.parts().data.heard.report(now).into_iter().for_each(|id| self.send_reply(id));
    }

    /// Ends the queries whose time is over.
    pub(crate) fn expire_queries(&mut self) {
        let now = self.now.moment;
        self.parts().data.heard.expire(now);
        self.end_late_queries();
    }
}
