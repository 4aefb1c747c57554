//! How released programs publish, subscribe and query: a release adds lines here, and changes none.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::hash::Hash;
use std::time::{Duration, Instant};

use tidings::{
    Node, NodeName, Value, topics::Answer, topics::Answers, topics::Delivery, topics::Gap,
    topics::Publication, topics::PublisherSummary as Published, topics::Query, topics::Subscription,
    topics::Topic, topics::TopicError, topics::WallClock,
};

use super::{Caught, Stored, awaits, gives, tries};

released! {
    #[has(Caught, Clone, Ord, Hash, Display, Stored)]
    struct Topic { .. }

    #[has(Caught)]
    struct Subscription { .. }

    #[has(Caught, Clone)]
    enum Delivery { Message(Publication), Gap(Gap), Query(Query), .. }

    #[has(Caught, Clone, Eq)]
    struct Publication { node: NodeName, seq: u64, at: WallClock, value: Value, .. }

    #[has(Caught, Clone, Eq)]
    struct Published { topic: Topic, node: NodeName, seq: u64, at: Option<WallClock>, kept: usize, .. }

    #[has(Caught, Clone, Eq)]
    struct Gap { node: NodeName, missed: Option<u64>, .. }

    #[has(Caught, Clone)]
    struct Query { node: NodeName, id: String, topic: Topic, value: Value, until: Instant, .. }

    #[has(Caught, Clone, Default, Eq)]
    struct Answers {
        answers: Vec<Answer>,
        missing: BTreeMap<NodeName, u32>,
        silent: Vec<NodeName>,
        older: Vec<NodeName>,
        ..
    }

    #[has(Caught, Clone, Eq)]
    struct Answer { node: NodeName, value: Value, .. }
}

const MOST: usize = Topic::MAX_LEN;

fn publish(node: &Node, topic: &Topic) {
    gives::<Result<Topic, TopicError>>(Topic::new("news"));
    gives::<&str>(topic.as_str());
    tries::<u64>(node.publish("news", "green"));
    tries::<u64>(node.publish(String::new(), vec![7_u8]));
}

fn follow(node: &Node, topic: &Topic, value: Value) {
    gives::<[bool; 2]>([*topic == "news", "news" == *topic]);
    tries::<u64>(node.publish(topic, value));
    tries::<Subscription>(node.subscribe(topic));
    tries::<Vec<Published>>(node.topics());
}

fn subscribe(node: &Node, mut subscription: Subscription) {
    tries::<Subscription>(node.subscribe("news"));
    tries::<Subscription>(node.subscribe(String::new()));
    tries::<Subscription>(node.subscribe_since("news", Duration::from_secs(60)));
    tries::<Subscription>(node.subscribe_since(String::new(), Duration::from_secs(60)));
    tries::<Subscription>(node.resume_subscription("news", subscription.position()));
    tries::<Subscription>(node.resume_subscription(String::new(), "position"));
    gives::<Vec<u8>>(subscription.position());
    gives::<&Topic>(subscription.topic());
    awaits::<Option<Delivery>>(subscription.next());
}

fn query(node: &Node, subscription: &Subscription, query: &Query) {
    subscription.answer_queries();
    tries::<Answers>(node.query("load", "", Duration::from_secs(1)));
    tries::<Answers>(node.query(String::new(), vec![7_u8], Duration::from_secs(1)));
    tries::<bool>(query.answer("7"));
    tries::<bool>(query.answer(vec![7_u8]));
    tries::<bool>(node.answer_query(&query.id, "7"));
    tries::<bool>(node.answer_query(&query.id, vec![7_u8]));
}
