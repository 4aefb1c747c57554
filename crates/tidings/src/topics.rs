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
    reading: Arc<Mutex<Reading>>,
    /// How far the caller got.
    given: TopicReader,
    news: mpsc::Receiver<()>,
    node: mpsc::WeakSender<Command>,
}

/// What a subscription and the node's task share.
#[derive(Debug)]
pub(crate) struct Reading {
    reader: TopicReader,
    /// What was read and not given yet.
    ready: VecDeque<Found>,
    /// Nodes that published something since they were last read.
    unread: BTreeSet<NodeId>,
    /// Whether the subscription answers queries, and those that it was not given yet.
    answers: bool,
    queries: VecDeque<Query>,
}

/// Where a subscription begins.
#[derive(Debug)]
pub(crate) enum Start {
    /// At what was published so long ago.
    Since(Duration),
    /// Where another one ended.
    Position(Vec<u8>),
}

/// Once so many messages are ready, the rest stays unread until they were given.
const READY: usize = 256;
/// The same limit in bytes. Each subscription has its own copy of the messages that are ready.
const READY_BYTES: usize = 128 << 10;
/// A batch has at least this fraction of a publisher's backlog, because each batch decodes the whole backlog again.
const BATCH_DIVISOR: usize = 16;
/// How many queries wait for a subscription at most. It does not answer the others.
const QUERIES: usize = 64;

impl Subscription {
    pub(crate) async fn new(
        node: mpsc::WeakSender<Command>,
        topic: Topic,
        start: Start,
    ) -> Result<Self, Error> {
        let (reply, answer) = oneshot::channel();
        let commands = node.upgrade().ok_or(Error::Stopped)?;
        commands.send(Command::Subscribe(topic, start, reply)).await.map_err(|_| Error::Stopped)?;
        drop(commands);
        let (reading, news) = answer.await.map_err(|_| Error::Stopped)??;
        let given = lock(&reading).reader.clone();
        Ok(Self { reading, given, news, node })
    }

    /// Waits for the next message, or for the notice that some are missing. `None` once the node has stopped and all
    /// was read.
    ///
    /// Nothing is lost if this future is dropped. A caller that is slow loses nothing either, until it is later than
    /// messages are kept. Then it gets a [`Delivery::Gap`].
    pub async fn next(&mut self) -> Option<Delivery> {
        loop {
            let (found, has_more) = {
                let mut reading = lock(&self.reading);
                if let Some(query) = reading.queries.pop_front() {
                    return Some(Delivery::Query(query));
                }
                (reading.ready.pop_front(), !reading.unread.is_empty())
            };
            if let Some(found) = found {
                self.given.pass(&found);
                return Some(match found {
                    Found::Message(message) => Delivery::Message(message),
                    Found::Gap(gap) => Delivery::Gap(gap),
                    // The core has no others today.
                    _ => continue,
                });
            }
            if has_more {
                self.read().await?;
            } else {
                self.news.recv().await?;
            }
        }
    }

    /// Lets this reader answer the queries on its topic from now on. It gets them as [`Delivery::Query`]. The nodes that ask
    /// wait for it.
    pub fn answer_queries(&self) {
        lock(&self.reading).answers = true;
    }

    /// Lets the node's task read on. `None` if the node has stopped.
    async fn read(&self) -> Option<()> {
        let (reply, answer) = oneshot::channel();
        let reading = Arc::clone(&self.reading);
        let question = Command::Ask(Box::new(move |view| {
            lock(&reading).read(view.core, view.now);
            // The caller may have gone.
            let _ = reply.send(());
        }));
        self.node.upgrade()?.send(question).await.ok()?;
        answer.await.ok()
    }

    /// How far the caller got, as bytes with which [`Node::resume`](crate::Node::resume) goes on, at this node or at another
    /// one. They take some 16 bytes for each node that published.
    #[must_use]
    pub fn position(&self) -> Vec<u8> {
        self.given.position(clock::wall())
    }

    /// The topic that is read.
    #[must_use]
    pub fn topic(&self) -> &Topic {
        self.given.topic()
    }
}

impl Reading {
    fn new(reader: TopicReader, unread: BTreeSet<NodeId>) -> Self {
        Self { reader, ready: VecDeque::new(), unread, answers: false, queries: VecDeque::new() }
    }

    fn read(&mut self, core: &Gossiper, now: Time) {
        let mut ready_bytes: usize = self.ready.iter().map(size).sum();
        while self.ready.len() < READY
            && ready_bytes < READY_BYTES
            && let Some(publisher) = self.unread.pop_first()
        {
            let backlog = core.read(now, &mut self.reader, publisher);
            let max_bytes = READY_BYTES.max(backlog.iter().map(size).sum::<usize>() / BATCH_DIVISOR);
            let mut backlog = backlog.into_iter().peekable();
            while let Some(found) = backlog.next() {
                ready_bytes += size(&found);
                let is_cut = ready_bytes >= max_bytes
                    && matches!(found, Found::Message(_))
                    && backlog.peek().is_some();
                if is_cut {
                    // Rewind the reader to this message. The rest stays in the node's state until it is needed.
                    self.reader.pass(&found);
                    self.unread.insert(publisher);
                    self.ready.push_back(found);
                    return;
                }
                self.ready.push_back(found);
            }
        }
    }
}

/// The memory that a delivery takes while it is ready.
fn size(found: &Found) -> usize {
    let content = if let Found::Message(message) = found { message.value.as_bytes().len() } else { 0 };
    size_of::<Found>() + content
}

/// The subscriptions at a node.
#[derive(Debug, Default)]
pub(crate) struct Subscriptions(BTreeMap<Topic, Vec<Subscriber>>);

#[derive(Debug)]
struct Subscriber {
    reading: Arc<Mutex<Reading>>,
    news: mpsc::Sender<()>,
}

/// The node's half of a new subscription.
pub(crate) type Subscribed = (Arc<Mutex<Reading>>, mpsc::Receiver<()>);

impl Subscriptions {
    /// Begins a subscription.
    pub(crate) fn add(
        &mut self,
        core: &Gossiper,
        now: Time,
        topic: Topic,
        start: Start,
    ) -> Result<Subscribed, Error> {
        let reader = match start {
            Start::Since(since) => core.reader(now, topic.clone(), since),
            Start::Position(position) => {
                core.resumed_reader(now, topic.clone(), &position).map_err(|_| Error::Position)?
            }
        };
        let unread = core.ids().iter().copied().collect();
        let reading = Arc::new(Mutex::new(Reading::new(reader, unread)));
        let (news, read) = mpsc::channel(1);
        let all = self.0.entry(topic).or_default();
        all.retain(|subscriber| !subscriber.news.is_closed());
        all.push(Subscriber { reading: Arc::clone(&reading), news });
        Ok((reading, read))
    }

    /// Tells the subscriptions what the core has to read.
    pub(crate) fn tell(&mut self, core: &mut Gossiper) {
        while let Some((publisher, topic)) = core.poll_published() {
            let is_of = |of: &Topic| topic.as_ref().is_none_or(|topic| topic == of);
            for (_, all) in self.0.iter_mut().filter(|(of, _)| is_of(of)) {
                all.retain(|subscriber| !subscriber.news.is_closed());
                for Subscriber { reading, news } in all.iter() {
                    lock(reading).unread.insert(publisher);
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
    pub(crate) fn ask(&mut self, core: &mut Gossiper, now: Time, commands: &mpsc::WeakSender<Command>) {
        while let Some(query) = core.poll_query() {
            let all = self.0.get(&query.topic).into_iter().flatten();
            let answering = all.filter(|one| !one.news.is_closed() && lock(&one.reading).answers);
            let answering: Vec<_> = answering.collect();
            core.handle_subscribers(now, query.id, u32::try_from(answering.len()).unwrap_or(u32::MAX));
            for (nth, Subscriber { reading, news }) in (0..).zip(answering) {
                let mut reading = lock(reading);
                if reading.queries.len() < QUERIES {
                    reading.queries.push_back(Query::new(&query, nth, commands.clone()));
                }
                // If there is no room, the subscription has not seen the last news yet.
                let _ = news.try_send(());
            }
        }
    }
}

fn lock(reading: &Mutex<Reading>) -> MutexGuard<'_, Reading> {
    // A panic while it was locked leaves nothing half done.
    reading.lock().unwrap_or_else(PoisonError::into_inner)
}
