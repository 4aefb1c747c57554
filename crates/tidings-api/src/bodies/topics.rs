//! The JSON bodies of the publish/subscribe API: topics, messages and queries.
//!
//! A query is a message that subscribers answer, as in Serf.

use std::collections::BTreeMap;
use std::time::Instant;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidings::NodeName;
use tidings::topics::{Answer, Answers, Delivery, PublisherSummary, Topic};

use crate::bodies::ValueBody;
use crate::timestamps::{format_timestamp, saturating_millis};

/// A topic, with the nodes that have published on it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TopicBody {
    pub topic: String,
    /// The nodes that have published on the topic, starting with the publisher of the most recent retained
    /// message.
    pub publishers: Vec<PublisherBody>,
}

/// A summary of one node's messages on a topic, as far as this agent knows them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PublisherBody {
    pub node: String,
    /// The sequence number of the node's last message. Messages are numbered per node and topic.
    pub seq: u64,
    /// When the last message was published. Absent if that message is no longer retained.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<String>,
    /// The number of the node's messages that are still retained for new subscribers.
    pub kept: usize,
}

impl TopicBody {
    /// Groups per-publisher summaries into one body per topic, sorted by topic name.
    pub fn group_by_topic(summaries: &[PublisherSummary]) -> Vec<Self> {
        let mut topics = BTreeMap::<&str, Vec<PublisherBody>>::new();
        for PublisherSummary { topic, node, seq, at, kept, .. } in summaries {
            let publisher = PublisherBody {
                node: node.to_string(),
                seq: *seq,
                at: at.map(format_timestamp),
                kept: *kept,
            };
            topics.entry(topic.as_str()).or_default().push(publisher);
        }
        let to_topic_body = |(topic, mut publishers): (&str, Vec<PublisherBody>)| {
            // RFC 3339 timestamps sort chronologically as strings, so this puts the newest first.
            publishers.sort_by(|a, b| b.at.cmp(&a.at).then_with(|| a.node.cmp(&b.node)));
            Self { topic: topic.to_owned(), publishers }
        };
        topics.into_iter().map(to_topic_body).collect()
    }
}

/// The confirmation that a message was published.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "PublishedBody")]
pub struct PublishReceiptBody {
    pub topic: String,
    pub node: String,
    /// The sequence number of the message. Messages are numbered per node and topic.
    pub seq: u64,
    /// Whether the agent is out of contact with its cluster. Other nodes then get the message only if contact
    /// resumes while the message is retained.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cut_off: bool,
    /// The sequence number of the node's latest message on this topic that was dropped within its retention
    /// time, to make room for newer ones. Absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_dropped_seq: Option<u64>,
}

/// The name of the event that tells a subscriber that its agent is out of contact with the cluster.
pub const CUT_OFF_EVENT: &str = "cut-off";
/// The name of the event that follows once the agent is in contact again.
pub const IN_CONTACT_EVENT: &str = "in-contact";

/// An item in a subscriber's stream: a query, a message, or a notice of missed messages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum DeliveryBody {
    /// A query to answer. Only subscribers that offered to answer receive queries.
    Query {
        topic: String,
        node: String,
        /// The ID of the query, which the subscriber must use when it sends the answer.
        query: String,
        /// The remaining time in milliseconds for which the querying node waits for answers.
        wait_ms: u64,
        #[serde(flatten)]
        value: ValueBody,
    },
    /// A message that a node has published.
    Message {
        topic: String,
        node: String,
        seq: u64,
        at: String,
        #[serde(flatten)]
        value: ValueBody,
    },
    /// A notice that the subscriber has missed messages from a node. `missed` is their number, or null if it
    /// is unknown.
    Gap { topic: String, node: String, missed: Option<u64> },
}

impl DeliveryBody {
    pub fn new(topic: &Topic, delivery: &Delivery) -> Self {
        let topic = topic.to_string();
        match delivery {
            Delivery::Message(message) => Self::Message {
                topic,
                node: message.node.to_string(),
                seq: message.seq,
                at: format_timestamp(message.at),
                value: (&message.value).into(),
            },
            Delivery::Gap(gap) => Self::Gap { topic, node: gap.node.to_string(), missed: gap.missed },
            Delivery::Query(query) => Self::Query {
                topic,
                node: query.node.to_string(),
                query: query.id.clone(),
                wait_ms: saturating_millis(query.until.saturating_duration_since(Instant::now())),
                value: (&query.value).into(),
            },
            // `Delivery` is non-exhaustive, but has no other variants at present.
            _ => Self::Gap { topic, node: String::new(), missed: Some(0) },
        }
    }
}

/// The answers to a query, and the nodes from which answers are missing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AnswersBody")]
pub struct QueryResultBody {
    pub topic: String,
    pub answers: Vec<QueryAnswerBody>,
    /// For each node, the number of its subscribers that did not answer.
    pub missing: BTreeMap<String, u32>,
    /// The live nodes that did not reply at all, so that it is unknown whether they have subscribers.
    pub silent: Vec<String>,
    /// Always empty. The command line of 0.2.0 requires this field.
    pub older: Vec<String>,
}

/// One subscriber's answer to a query.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AnswerBody")]
pub struct QueryAnswerBody {
    pub node: String,
    #[serde(flatten)]
    pub value: ValueBody,
}

impl QueryResultBody {
    pub fn new(topic: String, result: &Answers) -> Self {
        let to_strings = |to_strings: &[NodeName]| to_strings.iter().map(ToString::to_string).collect();
        let to_answer_body = |to_answer_body: &Answer| QueryAnswerBody {
            node: to_answer_body.node.to_string(),
            value: (&to_answer_body.value).into(),
        };
        Self {
            topic,
            answers: result.answers.iter().map(to_answer_body).collect(),
            missing: result.missing.iter().map(|(node, count)| (node.to_string(), *count)).collect(),
            silent: to_strings(&result.silent),
            older: Vec::new(),
        }
    }
}
