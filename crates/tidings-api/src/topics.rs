//! The JSON of topics, messages and queries.

use std::collections::BTreeMap;
use std::time::Instant;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidings::NodeName;
use tidings::topics::{Answer, Answers, Delivery, PublisherSummary, Topic};

use crate::body::ValueBody;
use crate::time::{format_timestamp, saturating_millis};

/// A topic on which nodes have published.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TopicBody {
    pub topic: String,
    /// Who has published on it. The node of the last message that is still kept comes first.
    pub publishers: Vec<PublisherBody>,
}

/// What a node has published on a topic, as far as the agent knows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PublisherBody {
    pub node: String,
    /// The number of its last message among those of this node and topic.
    pub seq: u64,
    /// When the last message was published. Absent if it is no longer kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<String>,
    /// How many of its messages are still kept, for new subscribers.
    pub kept: usize,
}

impl TopicBody {
    /// The topics in what nodes have published, by name.
    pub fn group_by_topic(published: &[PublisherSummary]) -> Vec<Self> {
        let mut topics = BTreeMap::<&str, Vec<PublisherBody>>::new();
        for PublisherSummary { topic, node, seq, at, kept, .. } in published {
            let own = PublisherBody {
                node: node.to_string(),
                seq: *seq,
                at: at.map(format_timestamp),
                kept: *kept,
            };
            topics.entry(topic.as_str()).or_default().push(own);
        }
        let body = |(topic, mut publishers): (&str, Vec<PublisherBody>)| {
            // Times are written so that they sort as texts.
            publishers.sort_by(|a, b| b.at.cmp(&a.at).then_with(|| a.node.cmp(&b.node)));
            Self { topic: topic.to_owned(), publishers }
        };
        topics.into_iter().map(body).collect()
    }
}

/// What was published.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "PublishedBody")]
pub struct PublishReceiptBody {
    pub topic: String,
    pub node: String,
    /// The number of the message among those of this node and topic.
    pub seq: u64,
}

/// What a subscriber gets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum DeliveryBody {
    /// A question, for a subscriber that answers some.
    Query {
        topic: String,
        node: String,
        /// Names the question in the answer.
        query: String,
        /// For how long the node that asks still waits.
        wait_ms: u64,
        #[serde(flatten)]
        value: ValueBody,
    },
    /// What a node has published.
    Message {
        topic: String,
        node: String,
        seq: u64,
        at: String,
        #[serde(flatten)]
        value: ValueBody,
    },
    /// Messages that the subscriber does not get. `missed` is null if nobody knows how many there are.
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
            // The library has no others today.
            _ => Self::Gap { topic, node: String::new(), missed: Some(0) },
        }
    }
}

/// What the subscribers of a topic answered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AnswersBody")]
pub struct QueryResultBody {
    pub topic: String,
    pub answers: Vec<QueryAnswerBody>,
    /// How many subscribers did not answer, by their nodes.
    pub missing: BTreeMap<String, u32>,
    /// Live nodes that did not say whether they have subscribers.
    pub silent: Vec<String>,
    /// Live nodes whose release knows no queries.
    pub older: Vec<String>,
}

/// What one subscriber answered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AnswerBody")]
pub struct QueryAnswerBody {
    pub node: String,
    #[serde(flatten)]
    pub value: ValueBody,
}

impl QueryResultBody {
    pub fn new(topic: String, all: &Answers) -> Self {
        let names = |names: &[NodeName]| names.iter().map(ToString::to_string).collect();
        let answer = |answer: &Answer| QueryAnswerBody {
            node: answer.node.to_string(),
            value: (&answer.value).into(),
        };
        Self {
            topic,
            answers: all.answers.iter().map(answer).collect(),
            missing: all.missing.iter().map(|(node, number)| (node.to_string(), *number)).collect(),
            silent: names(&all.silent),
            older: names(&all.older),
        }
    }
}
