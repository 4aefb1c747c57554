//! The methods of [`Node`] for publishing, subscribing and querying.
//!
//! `Subscription` delivers the messages, and `cluster_queries` collects the answers.

use std::collections::BTreeSet;
use std::time::Duration;

use tidings_core::{NodeName, PublisherSummary, Topic, Value};

use crate::error::Error;
use crate::node::Node;
use crate::topics::cluster_queries::{self, Answers, QueryReplyReceiver};
use crate::topics::publish_receipt::PublishReceipt;
use crate::topics::{StartPosition, Subscription};

/// # Topics and queries
///
/// Publish messages to all subscribers of a topic, or ask the subscribers a question.
impl Node {
    /// Publishes a message to all subscribers of `topic` in the cluster, and returns its sequence number.
    ///
    /// Subscribers receive this node's messages in the order of publication. Sequence numbers on a topic
    /// increase by one per message, and jump when this node restarts. The message is visible at once. With a
    /// data directory, it is saved together with the next write.
    ///
    /// Messages are retained for nodes that are temporarily unreachable, by default for a minute: see
    /// [`Builder::retention`](crate::Builder::retention). If the retained messages are at their limit, the
    /// node [drops the oldest](crate::Builder::topic_overflow) of the topic that holds the most. This method
    /// waits up to three seconds for that space.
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
    /// let Some(Delivery::Message(message)) = releases.next().await else { panic!("expected a message") };
    /// assert_eq!((message.node.as_str(), message.value.as_str()), ("api-1", Some("api 7")));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// - [`Error::Topic`] if the topic is not 1 to 128 bytes of text.
    /// - [`Error::Publish`] if the message is too long, or no space would become free in time.
    /// - [`Error::Write`] if this node cannot write at the moment, as for [`set`](Self::set).
    /// - [`Error::Stopped`] if the node has stopped. The message may have been published just before.
    ///
    /// # Cancel safety
    /// The message may still be published if the future is dropped, so a retry can publish it twice.
    pub async fn publish(&self, topic: impl AsRef<str>, message: impl Into<Value>) -> Result<u64, Error> {
        Ok(publish_with_receipt(self, topic, message).await?.seq)
    }

    /// Subscribes to the messages that any node publishes on `topic` from now on.
    ///
    /// The subscription delivers each message once, in its publisher's order, and a
    /// [`Gap`](crate::topics::Gap) in place of messages that were lost. See [`Subscription`] for an example.
    ///
    /// # Errors
    /// Returns [`Error::Topic`] if the topic is invalid, and [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, no subscription remains.
    pub async fn subscribe(&self, topic: impl AsRef<str>) -> Result<Subscription, Error> {
        self.subscribe_since(topic, Duration::ZERO).await
    }

    /// Subscribes like [`subscribe`](Self::subscribe), but first replays the retained messages that are at
    /// most `max_age` old.
    ///
    /// # Errors
    /// Fails like [`subscribe`](Self::subscribe).
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, no subscription remains.
    pub async fn subscribe_since(
        &self,
        topic: impl AsRef<str>,
        max_age: Duration,
    ) -> Result<Subscription, Error> {
        let topic = Topic::new(topic.as_ref())?;
        Subscription::new(
            self.commands().downgrade(),
            self.network().cloned(),
            topic,
            StartPosition::MaxAge(max_age),
        )
        .await
    }

    /// Subscribes to `topic`, starting at the [position](Subscription::position) of an earlier subscription
    /// to the same topic. The earlier subscription may have been on another node.
    ///
    /// # Errors
    /// Returns [`Error::Position`] if `position` cannot be decoded. Otherwise fails like
    /// [`subscribe`](Self::subscribe).
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, no subscription remains.
    pub async fn resume_subscription(
        &self,
        topic: impl AsRef<str>,
        position: impl Into<Vec<u8>>,
    ) -> Result<Subscription, Error> {
        let topic = Topic::new(topic.as_ref())?;
        Subscription::new(
            self.commands().downgrade(),
            self.network().cloned(),
            topic,
            StartPosition::ResumeFrom(position.into()),
        )
        .await
    }

    /// Returns a summary of the known messages for each topic and publisher, sorted by topic and then by
    /// publisher.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub async fn topics(&self) -> Result<Vec<PublisherSummary>, Error> {
        self.inspect_state(|view| view.core.publisher_summaries()).await
    }

    /// Sends a question to every subscriber of `topic` that [answers queries](Subscription::answer_queries),
    /// on all nodes, and collects the answers.
    ///
    /// The method returns when all of them have answered, or after `timeout`. A timeout is not an error:
    /// [`Answers`] lists who did not answer. Answers are sent directly to this node, and are not gossiped.
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    /// use tidings::topics::Delivery;
    ///
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), tidings::Error> {
    /// # let node = tidings::Node::builder("api-1").network(&tidings::testing::Network::new()).start().await?;
    /// let mut subscription = node.subscribe("version").await?;
    /// subscription.answer_queries();
    /// tokio::spawn(async move {
    ///     while let Some(delivery) = subscription.next().await {
    ///         if let Delivery::Query(query) = delivery {
    ///             query.answer("1.7.2").await?;
    ///         }
    ///     }
    ///     Ok::<_, tidings::Error>(())
    /// });
    /// let result = node.query("version", "which one do you run?", Duration::from_secs(3)).await?;
    /// assert_eq!(result.answers[0].value.as_str(), Some("1.7.2"));
    /// assert!(result.missing.is_empty() && result.silent.is_empty());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails like [`publish`](Self::publish).
    ///
    /// # Cancel safety
    /// This method is not cancel safe. If the future is dropped, subscribers may still receive the question
    /// and act on it, and their answers are discarded.
    pub async fn query(
        &self,
        topic: impl AsRef<str>,
        question: impl Into<Value>,
        timeout: Duration,
    ) -> Result<Answers, Error> {
        Ok(self.query_with_responders(topic.as_ref(), question.into(), timeout).await?.0)
    }

    /// Like [`query`](Self::query), but also returns the nodes that have responded, even without a subscriber.
    pub(crate) async fn query_with_responders(
        &self,
        topic: &str,
        question: Value,
        timeout: Duration,
    ) -> Result<(Answers, BTreeSet<NodeName>), Error> {
        let replies = self.start_query(Topic::new(topic)?, question, timeout).await?;
        let (answers, responders) = replies.collect_answers().await;
        self.inspect_state(move |view| {
            let silent = cluster_queries::silent_nodes(view.core, view.now, &responders);
            (Answers { silent, ..answers }, responders)
        })
        .await
    }

    /// Answers the query with this [id](crate::topics::Query::id), for callers that no longer have the
    /// [`Query`](crate::topics::Query) itself.
    ///
    /// Returns whether the querying node is still waiting, and `false` if `id` is malformed.
    ///
    /// # Errors
    /// Fails like [`Query::answer`](crate::topics::Query::answer).
    ///
    /// # Cancel safety
    /// The answer may still be sent if the future is dropped.
    pub async fn answer_query(&self, id: &str, answer: impl Into<Value>) -> Result<bool, Error> {
        cluster_queries::send_answer(self.commands(), id, answer.into()).await
    }

    /// Sends a query to the subscribers of `topic`, and collects their replies until `timeout`.
    pub(crate) async fn start_query(
        &self,
        topic: Topic,
        question: Value,
        timeout: Duration,
    ) -> Result<QueryReplyReceiver, Error> {
        self.write_in_driver(move |driver, now| {
            driver.replies.queries.start_query(&mut driver.core, now, &topic, question, timeout)
        })
        .await
    }
}

/// Publishes like [`publish`](Node::publish), and also reports which messages were dropped early.
pub async fn publish_with_receipt(
    node: &Node,
    topic: impl AsRef<str>,
    message: impl Into<Value>,
) -> Result<PublishReceipt, Error> {
    let topic = Topic::new(topic.as_ref())?;
    let value = message.into();
    node.write_in_driver(move |driver, now| {
        let seq = driver.core.publish(now, &topic, value)?;
        Ok(PublishReceipt { seq, last_dropped_seq: driver.core.last_dropped_seq(&topic) })
    })
    .await
}
