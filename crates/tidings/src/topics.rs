//! Publish/subscribe, and queries that the subscribers of a topic answer.
//!
//! [`Node::publish`](crate::Node::publish) sends a message to every [`Subscription`] of a [`Topic`], on all
//! nodes. Each subscription delivers one publisher's messages in order, and reports a [`Gap`] if it has
//! missed some. [`Node::query`](crate::Node::query) sends a [`Query`] to the subscribers instead, and
//! collects their [`Answers`].

pub(crate) mod cluster_queries;
pub(crate) mod node_methods;
pub(crate) mod publish_receipt;
pub(crate) mod spread_answer;

// Messages are stored as keys in their publisher's state, so they are not queued per subscriber. The driver
// only tells each subscription which publishers have new messages, and the subscription fetches them in
// batches when its caller is ready. A slow subscriber therefore never blocks the node.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tidings_core::{Delivery as CoreDelivery, Gossiper, Moment, NodeId, Time, TopicReader};
use tokio::sync::{mpsc, oneshot};

use crate::driver::{Command, ResumableRead};
use crate::error::Error;
use crate::runtime::reader_as_stream::impl_into_stream;
use crate::transport::memory_network::{self, Network};

pub use tidings_core::{Gap, Publication, PublishError, PublisherSummary, Topic, TopicError, WallClock};

pub use cluster_queries::{Answer, Answers, Query};

/// An item that a [`Subscription`] delivers.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum Delivery {
    /// A message that a node published on the topic.
    Message(Publication),
    /// A report that some of a publisher's messages were lost to this subscription.
    Gap(Gap),
    /// A query to answer. It is delivered only after [`Subscription::answer_queries`] was called.
    Query(Query),
}

/// A reader of the messages on one topic. Created by [`Node::subscribe`](crate::Node::subscribe).
///
/// Each publisher's messages arrive once and in order. A subscription does not keep the node running, so keep
/// a [`Node`](crate::Node) as well.
///
/// # Examples
/// ```
/// use tidings::topics::Delivery;
///
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), tidings::Error> {
/// # let node = tidings::Node::builder("api-1").network(&tidings::testing::Network::new()).start().await?;
/// let mut releases = node.subscribe("releases").await?;
/// node.publish("releases", "api 7").await?;
/// while let Some(delivery) = releases.next().await {
///     match delivery {
///         Delivery::Message(message) => {
///             assert_eq!(message.value.as_str(), Some("api 7"));
///             break;
///         }
///         Delivery::Gap(gap) => println!("lost {:?} messages from {}", gap.missed, gap.node),
///         _ => {}
///     }
/// }
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// Reading never returns an error. If messages expire or are dropped before they are read, the subscription
/// delivers a [`Delivery::Gap`] in their place. It ends when the node stops.
///
/// # Cancel safety
/// [`next`](Self::next) is cancel safe.
#[derive(Debug)]
pub struct Subscription {
    inbox: Arc<Mutex<SubscriptionInbox>>,
    /// The position in the topic after the last item that `next` returned.
    delivered_cursor: TopicReader,
    wakeup: mpsc::Receiver<()>,
    refill: ResumableRead<()>,
    network: Option<Network>,
}

/// The state that a subscription shares with the driver task.
#[derive(Debug)]
pub(crate) struct SubscriptionInbox {
    /// The position in the topic after the last item that was fetched into this inbox.
    fetched_cursor: TopicReader,
    /// The items that were fetched from the core but not yet returned to the caller.
    buffered_deliveries: VecDeque<CoreDelivery>,
    /// The nodes that may have published messages which are not yet fetched.
    publishers_to_fetch: BTreeSet<NodeId>,
    /// Whether the subscription answers queries.
    answers_queries: bool,
    /// The queries that were not yet returned to the caller.
    undelivered_queries: VecDeque<Query>,
}

/// The point in a topic's history at which a new subscription starts.
#[derive(Debug)]
pub(crate) enum StartPosition {
    /// Start with the retained messages that are at most this old.
    MaxAge(Duration),
    /// Start at the encoded position of an earlier subscription.
    ResumeFrom(Vec<u8>),
}

/// The number of buffered messages at which a subscription stops fetching from further publishers.
const MAX_BUFFERED_MESSAGES: usize = 256;
/// The number of buffered bytes at which a subscription stops fetching. Each subscription has its own copy of
/// the buffered messages.
const MAX_BUFFERED_BYTES: usize = 128 << 10;
/// Limits how many fetches a subscription needs for a publisher's backlog (its unread messages). A fetch
/// copies messages from the protocol core into the subscription's buffer. It may copy the backlog's size in
/// bytes divided by this number, even if that exceeds [`MAX_BUFFERED_BYTES`]. Each fetch decodes the whole
/// backlog again, so small fetches would be slow.
const MAX_FETCHES_PER_BACKLOG: usize = 16;
/// The maximum number of queries that wait for a subscription. Further ones are dropped, and go unanswered.
const MAX_QUEUED_QUERIES: usize = 64;

impl Subscription {
    pub(crate) async fn new(
        weak_commands: mpsc::WeakSender<Command>,
        network: Option<Network>,
        topic: Topic,
        start: StartPosition,
    ) -> Result<Self, Error> {
        let (reply, response) = oneshot::channel();
        let commands = weak_commands.upgrade().ok_or(Error::Stopped)?;
        let subscribe =
            Command::run(move |driver, now| driver.subscriptions.add(&driver.core, now, topic, start), reply);
        commands.send(subscribe).await.map_err(|_| Error::Stopped)?;
        drop(commands);
        let (inbox, wakeup) = response.await.map_err(|_| Error::Stopped)??;
        let delivered_cursor = lock_inbox(&inbox).fetched_cursor.clone();
        Ok(Self { inbox, delivered_cursor, wakeup, refill: ResumableRead::new(weak_commands), network })
    }

    /// Waits for the next message, gap or query. Returns `None` once the node has stopped and the messages
    /// already fetched from it have been read.
    ///
    /// A slow caller loses nothing until it falls behind by more than the
    /// [retention](crate::Builder::retention) time, or until a publisher
    /// [drops its oldest messages](crate::Builder::topic_overflow). It then gets a [`Delivery::Gap`].
    ///
    /// # Cancel safety
    /// This method is cancel safe. Nothing is lost if the future is dropped.
    pub async fn next(&mut self) -> Option<Delivery> {
        loop {
            let (delivery, has_more) = {
                let mut inbox = lock_inbox(&self.inbox);
                if let Some(query) = inbox.undelivered_queries.pop_front() {
                    return Some(Delivery::Query(query));
                }
                let delivery = inbox.buffered_deliveries.pop_front();
                if let Some(delivery) = &delivery {
                    self.delivered_cursor.advance_past(delivery);
                }
                if inbox.buffered_deliveries.is_empty() {
                    self.delivered_cursor.catch_up_with(&inbox.fetched_cursor);
                }
                (delivery, !inbox.publishers_to_fetch.is_empty())
            };
            if let Some(delivery) = delivery {
                return Some(match delivery {
                    CoreDelivery::Message(message) => Delivery::Message(message),
                    CoreDelivery::Gap(gap) => Delivery::Gap(gap),
                    // The core's enum is non-exhaustive, but has no other variants.
                    _ => continue,
                });
            }
            if has_more {
                let inbox = Arc::clone(&self.inbox);
                self.refill.read(move |view| lock_inbox(&inbox).refill(view.core, view.now)).await.ok()?;
            } else {
                self.wakeup.recv().await?;
            }
        }
    }

    /// Makes this subscription receive the queries on its topic from now on, as [`Delivery::Query`]. Querying
    /// nodes then wait for its answer.
    pub fn answer_queries(&self) {
        lock_inbox(&self.inbox).answers_queries = true;
    }

    /// Returns the position after the last delivered item, from which
    /// [`Node::resume_subscription`](crate::Node::resume_subscription) can continue on any node.
    ///
    /// The position is opaque, and takes about 20 bytes per running publisher. Publishers that are gone take
    /// less than 300 bytes together.
    #[must_use]
    pub fn position(&self) -> Vec<u8> {
        let wall = memory_network::clock_for(self.network.as_ref()).now().wall;
        let inbox = lock_inbox(&self.inbox);
        let reader =
            if inbox.buffered_deliveries.is_empty() { &inbox.fetched_cursor } else { &self.delivered_cursor };
        reader.position(wall)
    }

    /// Returns the topic of this subscription.
    #[must_use]
    pub fn topic(&self) -> &Topic {
        self.delivered_cursor.topic()
    }
}

impl_into_stream!(Subscription, Delivery);

impl SubscriptionInbox {
    fn new(reader: TopicReader, unread_publishers: BTreeSet<NodeId>) -> Self {
        Self {
            fetched_cursor: reader,
            buffered_deliveries: VecDeque::new(),
            publishers_to_fetch: unread_publishers,
            answers_queries: false,
            undelivered_queries: VecDeque::new(),
        }
    }

    /// Records that `publisher` has something new. The reader takes its place before a publisher's first message at
    /// once, because a restart or a removal may erase all trace of that message before the caller reads.
    fn on_update(&mut self, core: &Gossiper, now: Time, publisher: NodeId) {
        self.publishers_to_fetch.insert(publisher);
        if self.fetched_cursor.follows(publisher) {
            return;
        }
        for delivery in core.read_topic(now, &mut self.fetched_cursor, publisher) {
            if let CoreDelivery::Message(message) = &delivery {
                self.fetched_cursor.rewind_to(message);
                break;
            }
            self.buffered_deliveries.push_back(delivery);
        }
    }

    /// Copies unread topic messages from the protocol core into this inbox, one publisher at a time, until
    /// the inbox's buffer is full.
    fn refill(&mut self, core: &Gossiper, now: Time) {
        let mut buffered_bytes: usize = self.buffered_deliveries.iter().map(approximate_delivery_bytes).sum();
        while self.buffered_deliveries.len() < MAX_BUFFERED_MESSAGES
            && buffered_bytes < MAX_BUFFERED_BYTES
            && let Some(publisher) = self.publishers_to_fetch.pop_first()
        {
            let backlog = core.read_topic(now, &mut self.fetched_cursor, publisher);
            let max_bytes = MAX_BUFFERED_BYTES
                .max(backlog.iter().map(approximate_delivery_bytes).sum::<usize>() / MAX_FETCHES_PER_BACKLOG);
            let mut backlog = backlog.into_iter().peekable();
            while let Some(delivery) = backlog.next() {
                buffered_bytes += approximate_delivery_bytes(&delivery);
                let is_batch_full = buffered_bytes >= max_bytes
                    && matches!(delivery, CoreDelivery::Message(_))
                    && backlog.peek().is_some();
                if is_batch_full {
                    // Rewind the reader to this message. The rest stays in the core until it is needed.
                    self.fetched_cursor.advance_past(&delivery);
                    self.publishers_to_fetch.insert(publisher);
                    self.buffered_deliveries.push_back(delivery);
                    return;
                }
                self.buffered_deliveries.push_back(delivery);
            }
        }
        self.tidy(core, now);
    }

    /// Tidies the reader if it has fetched everything. Returns whether that revealed more to fetch.
    fn tidy(&mut self, core: &Gossiper, now: Time) -> bool {
        if !self.publishers_to_fetch.is_empty() {
            return false;
        }
        self.publishers_to_fetch.extend(core.tidy_topic_reader(now, &mut self.fetched_cursor));
        !self.publishers_to_fetch.is_empty()
    }
}

/// Returns the approximate number of bytes that a buffered delivery occupies.
fn approximate_delivery_bytes(delivery: &CoreDelivery) -> usize {
    let value_bytes =
        if let CoreDelivery::Message(message) = delivery { message.value.as_bytes().len() } else { 0 };
    size_of::<CoreDelivery>() + value_bytes
}

/// The driver's registry of this node's subscriptions, by topic.
#[derive(Debug, Default)]
pub(crate) struct Subscriptions {
    by_topic: BTreeMap<Topic, Vec<Subscriber>>,
    /// When the idle subscriptions were last tidied.
    tidied_at: Moment,
}

/// The driver's end of one subscription.
#[derive(Debug)]
struct Subscriber {
    inbox: Arc<Mutex<SubscriptionInbox>>,
    wakeup: mpsc::Sender<()>,
}

/// What the driver returns for a new subscription: the shared inbox, and the receiver of wakeups.
pub(crate) type SubscriptionInboxAndWakeup = (Arc<Mutex<SubscriptionInbox>>, mpsc::Receiver<()>);

impl Subscriptions {
    /// Registers a subscription to `topic` that starts at `start`.
    pub(crate) fn add(
        &mut self,
        core: &Gossiper,
        now: Time,
        topic: Topic,
        start: StartPosition,
    ) -> Result<SubscriptionInboxAndWakeup, Error> {
        let reader = match start {
            StartPosition::MaxAge(max_age) => core.topic_reader(now, topic.clone(), max_age),
            StartPosition::ResumeFrom(position) => {
                core.resume_topic_reader(now, topic.clone(), &position).map_err(|_| Error::Position)?
            }
        };
        let unread_publishers = core.node_ids().iter().copied().collect();
        let inbox = Arc::new(Mutex::new(SubscriptionInbox::new(reader, unread_publishers)));
        let (wakeup, wakeup_receiver) = mpsc::channel(1);
        let subscribers = self.by_topic.entry(topic).or_default();
        subscribers.retain(|subscriber| !subscriber.wakeup.is_closed());
        subscribers.push(Subscriber { inbox: Arc::clone(&inbox), wakeup });
        Ok((inbox, wakeup_receiver))
    }

    /// Wakes the subscriptions for which the core has new messages, and forgets those that were dropped.
    pub(crate) fn notify_subscribers(&mut self, core: &mut Gossiper, now: Time, has_shared_change: bool) {
        while let Some((publisher, topic)) = core.poll_topic_update() {
            let is_affected =
                |subscribed_topic: &Topic| topic.as_ref().is_none_or(|topic| topic == subscribed_topic);
            for (_, subscribers) in
                self.by_topic.iter_mut().filter(|(subscribed_topic, _)| is_affected(subscribed_topic))
            {
                subscribers.retain(|subscriber| !subscriber.wakeup.is_closed());
                for Subscriber { inbox, wakeup } in subscribers.iter() {
                    lock_inbox(inbox).on_update(core, now, publisher);
                    // A full channel means that a wakeup is already pending.
                    let _ = wakeup.try_send(());
                }
            }
            self.by_topic.retain(|_, subscribers| !subscribers.is_empty());
        }
        if has_shared_change || now.moment.since(self.tidied_at) >= core.config().interval / 2 {
            self.tidied_at = now.moment;
            for Subscriber { inbox, wakeup } in self.by_topic.values().flatten() {
                if lock_inbox(inbox).tidy(core, now) {
                    let _ = wakeup.try_send(());
                }
            }
        }
    }

    /// Delivers each incoming query to the subscriptions that answer queries, and tells the core how many
    /// subscriptions received it.
    pub(crate) fn dispatch_queries(
        &mut self,
        core: &mut Gossiper,
        now: Time,
        commands: &mpsc::WeakSender<Command>,
    ) {
        while let Some(query) = core.poll_query() {
            if query.topic.as_str() == spread_answer::SPREAD_TOPIC {
                core.handle_subscriber_count(now, query.id, 1);
                // The answer is never too long.
                let _ = core.answer_query(now, query.id, 0, spread_answer::answer(core, &query.value));
                continue;
            }
            let subscribers = self.by_topic.get(&query.topic).into_iter().flatten();
            let answering = subscribers.filter(|subscriber| {
                !subscriber.wakeup.is_closed() && lock_inbox(&subscriber.inbox).answers_queries
            });
            let answering: Vec<_> = answering.collect();
            core.handle_subscriber_count(now, query.id, u32::try_from(answering.len()).unwrap_or(u32::MAX));
            for (subscriber_index, Subscriber { inbox, wakeup }) in (0..).zip(answering) {
                let mut inbox = lock_inbox(inbox);
                if inbox.undelivered_queries.len() < MAX_QUEUED_QUERIES {
                    inbox.undelivered_queries.push_back(Query::new(
                        &query,
                        subscriber_index,
                        commands.clone(),
                    ));
                }
                // A full channel means that a wakeup is already pending.
                let _ = wakeup.try_send(());
            }
        }
    }
}

fn lock_inbox(inbox: &Mutex<SubscriptionInbox>) -> MutexGuard<'_, SubscriptionInbox> {
    // Poisoning is harmless, because a panic cannot leave the inbox half updated.
    inbox.lock().unwrap_or_else(PoisonError::into_inner)
}
