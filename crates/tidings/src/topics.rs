//! Publishes messages, and reads them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tidings_core::{Delivery as Found, Gap, Gossiper, NodeId, Publication, Time, Topic, TopicReader};
use tokio::sync::{mpsc, oneshot};

use crate::clock;
use crate::driver::Command;
use crate::error::Error;
use crate::queries::Query;

/// What a [`Subscription`] gets.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum Delivery {
    /// A message.
    Message(Publication),
    /// Messages that this reader does not get.
    Gap(Gap),
    /// A question to this reader. Only those that [answer queries](Subscription::answer_queries) get some.
    Query(Query),
}

/// A reader of the messages on a topic. [`Node::subscribe`](crate::Node::subscribe) makes one.
///
/// It does not keep the node running: keep a [`Node`](crate::Node).
#[derive(Debug)]
pub struct Subscription {
    inbox: Arc<Mutex<SubscriptionInbox>>,
    /// How far the caller got.
    delivered_cursor: TopicReader,
    wakeup: mpsc::Receiver<()>,
    commands: mpsc::WeakSender<Command>,
}

/// What a subscription and the node's task share.
#[derive(Debug)]
pub(crate) struct SubscriptionInbox {
    reader: TopicReader,
    /// What was read and not given yet.
    buffered: VecDeque<Found>,
    /// Nodes that published something since they were last read.
    unread_publishers: BTreeSet<NodeId>,
    /// Whether the subscription answers queries, and those that it was not given yet.
    answers_queries: bool,
    queries: VecDeque<Query>,
}

/// Where a subscription begins.
#[derive(Debug)]
pub(crate) enum StartPosition {
    /// At what was published so long ago.
    Since(Duration),
    /// Where another one ended.
    Position(Vec<u8>),
}

/// Once so many messages are ready, the rest stays unread until they were given.
const MAX_BUFFERED_MESSAGES: usize = 256;
/// The same limit in bytes. Each subscription has its own copy of the messages that are ready.
const MAX_BUFFERED_BYTES: usize = 128 << 10;
/// A batch has at least this fraction of a publisher's backlog, because each batch decodes the whole backlog again.
const MIN_BATCH_DIVISOR: usize = 16;
/// How many queries wait for a subscription at most. It does not answer the others.
const MAX_QUEUED_QUERIES: usize = 64;

impl Subscription {
    pub(crate) async fn new(
        node: mpsc::WeakSender<Command>,
        topic: Topic,
        start: StartPosition,
    ) -> Result<Self, Error> {
        let (reply, answer) = oneshot::channel();
        let commands = node.upgrade().ok_or(Error::Stopped)?;
        commands.send(Command::Subscribe(topic, start, reply)).await.map_err(|_| Error::Stopped)?;
        drop(commands);
        let (reading, news) = answer.await.map_err(|_| Error::Stopped)??;
        let given = lock_inbox(&reading).reader.clone();
        Ok(Self { inbox: reading, delivered_cursor: given, wakeup: news, commands: node })
    }

    /// Waits for the next message, or for the notice that some are missing. `None` once the node has stopped and all
    /// was read.
    ///
    /// Nothing is lost if this future is dropped. A caller that is slow loses nothing either, until it is later than
    /// messages are kept. Then it gets a [`Delivery::Gap`].
    pub async fn next(&mut self) -> Option<Delivery> {
        loop {
            let (found, has_more) = {
                let mut reading = lock_inbox(&self.inbox);
                if let Some(query) = reading.queries.pop_front() {
                    return Some(Delivery::Query(query));
                }
                (reading.buffered.pop_front(), !reading.unread_publishers.is_empty())
            };
            if let Some(found) = found {
                self.delivered_cursor.advance_past(&found);
                return Some(match found {
                    Found::Message(message) => Delivery::Message(message),
                    Found::Gap(gap) => Delivery::Gap(gap),
                    // The core has no others today.
                    _ => continue,
                });
            }
            if has_more {
                self.request_refill().await?;
            } else {
                self.wakeup.recv().await?;
            }
        }
    }

    /// Lets this reader answer the queries on its topic from now on. It gets them as [`Delivery::Query`]. The nodes that ask
    /// wait for it.
    pub fn answer_queries(&self) {
        lock_inbox(&self.inbox).answers_queries = true;
    }

    /// Lets the node's task read on. `None` if the node has stopped.
    async fn request_refill(&self) -> Option<()> {
        let (reply, answer) = oneshot::channel();
        let reading = Arc::clone(&self.inbox);
        let question = Command::Inspect(Box::new(move |view| {
            lock_inbox(&reading).refill(view.core, view.now);
            // The caller may have gone.
            let _ = reply.send(());
        }));
        self.commands.upgrade()?.send(question).await.ok()?;
        answer.await.ok()
    }

    /// How far the caller got, as bytes with which [`Node::resume_subscription`](crate::Node::resume_subscription) goes on, at this node or at another
    /// one. They take some 16 bytes for each node that published.
    #[must_use]
    pub fn position(&self) -> Vec<u8> {
        self.delivered_cursor.position(clock::wall_clock_now())
    }

    /// The topic that is read.
    #[must_use]
    pub fn topic(&self) -> &Topic {
        self.delivered_cursor.topic()
    }
}

impl SubscriptionInbox {
    fn new(reader: TopicReader, unread: BTreeSet<NodeId>) -> Self {
        Self {
            reader,
            buffered: VecDeque::new(),
            unread_publishers: unread,
            answers_queries: false,
            queries: VecDeque::new(),
        }
    }

    fn refill(&mut self, core: &Gossiper, now: Time) {
        let mut ready_bytes: usize = self.buffered.iter().map(buffered_size).sum();
        while self.buffered.len() < MAX_BUFFERED_MESSAGES
            && ready_bytes < MAX_BUFFERED_BYTES
            && let Some(publisher) = self.unread_publishers.pop_first()
        {
            let backlog = core.read_topic(now, &mut self.reader, publisher);
            let max_bytes =
                MAX_BUFFERED_BYTES.max(backlog.iter().map(buffered_size).sum::<usize>() / MIN_BATCH_DIVISOR);
            let mut backlog = backlog.into_iter().peekable();
            while let Some(found) = backlog.next() {
                ready_bytes += buffered_size(&found);
                let is_cut = ready_bytes >= max_bytes
                    && matches!(found, Found::Message(_))
                    && backlog.peek().is_some();
                if is_cut {
                    // Rewind the reader to this message. The rest stays in the node's state until it is needed.
                    self.reader.advance_past(&found);
                    self.unread_publishers.insert(publisher);
                    self.buffered.push_back(found);
                    return;
                }
                self.buffered.push_back(found);
            }
        }
    }
}

/// The memory that a delivery takes while it is ready.
fn buffered_size(found: &Found) -> usize {
    let content = if let Found::Message(message) = found { message.value.as_bytes().len() } else { 0 };
    size_of::<Found>() + content
}

/// The subscriptions at a node.
#[derive(Debug, Default)]
pub(crate) struct Subscriptions(BTreeMap<Topic, Vec<Subscriber>>);

#[derive(Debug)]
struct Subscriber {
    inbox: Arc<Mutex<SubscriptionInbox>>,
    wakeup: mpsc::Sender<()>,
}

/// The node's half of a new subscription.
pub(crate) type SubscriptionParts = (Arc<Mutex<SubscriptionInbox>>, mpsc::Receiver<()>);

impl Subscriptions {
    /// Begins a subscription.
    pub(crate) fn add(
        &mut self,
        core: &Gossiper,
        now: Time,
        topic: Topic,
        start: StartPosition,
    ) -> Result<SubscriptionParts, Error> {
        let reader = match start {
            StartPosition::Since(since) => core.topic_reader(now, topic.clone(), since),
            StartPosition::Position(position) => {
                core.resume_topic_reader(now, topic.clone(), &position).map_err(|_| Error::Position)?
            }
        };
        let unread = core.node_ids().iter().copied().collect();
        let reading = Arc::new(Mutex::new(SubscriptionInbox::new(reader, unread)));
        let (news, read) = mpsc::channel(1);
        let all = self.0.entry(topic).or_default();
        all.retain(|subscriber| !subscriber.wakeup.is_closed());
        all.push(Subscriber { inbox: Arc::clone(&reading), wakeup: news });
        Ok((reading, read))
    }

    /// Tells the subscriptions what the core has to read.
    pub(crate) fn notify_subscribers(&mut self, core: &mut Gossiper) {
        while let Some((publisher, topic)) = core.poll_topic_update() {
            let is_of = |of: &Topic| topic.as_ref().is_none_or(|topic| topic == of);
            for (_, all) in self.0.iter_mut().filter(|(of, _)| is_of(of)) {
                all.retain(|subscriber| !subscriber.wakeup.is_closed());
                for Subscriber { inbox: reading, wakeup: news } in all.iter() {
                    lock_inbox(reading).unread_publishers.insert(publisher);
                    // If there is no room, the subscription has not seen the last news yet.
                    let _ = news.try_send(());
                }
            }
            self.0.retain(|_, all| !all.is_empty());
        }
    }
}

impl Subscriptions {
    /// Hands the questions of nodes to the subscriptions that answer some, and says how many these are.
    pub(crate) fn dispatch_queries(
        &mut self,
        core: &mut Gossiper,
        now: Time,
        commands: &mpsc::WeakSender<Command>,
    ) {
        while let Some(query) = core.poll_query() {
            let all = self.0.get(&query.topic).into_iter().flatten();
            let answering =
                all.filter(|one| !one.wakeup.is_closed() && lock_inbox(&one.inbox).answers_queries);
            let answering: Vec<_> = answering.collect();
            core.handle_subscriber_count(now, query.id, u32::try_from(answering.len()).unwrap_or(u32::MAX));
            for (nth, Subscriber { inbox: reading, wakeup: news }) in (0..).zip(answering) {
                let mut reading = lock_inbox(reading);
                if reading.queries.len() < MAX_QUEUED_QUERIES {
                    reading.queries.push_back(Query::new(&query, nth, commands.clone()));
                }
                // If there is no room, the subscription has not seen the last news yet.
                let _ = news.try_send(());
            }
        }
    }
}

fn lock_inbox(reading: &Mutex<SubscriptionInbox>) -> MutexGuard<'_, SubscriptionInbox> {
    // A panic while it was locked leaves nothing half done.
    reading.lock().unwrap_or_else(PoisonError::into_inner)
}
