//! Tests subscriptions while many publishers with new names come, publish, leave and are forgotten.

use std::collections::BTreeSet;

use serde_json::Value;
use tidings::Node;
use tidings::topics::{Delivery, Subscription};
use tokio::runtime::Runtime;

use crate::harness::process::Process;
use crate::harness::{Agent, tidings_command};
use crate::http::event_stream::EventStream;

const ROUTE: &str = "/v1/topics/news";
const MAX_EVENT_ID_BYTES: usize = 499;
/// The number of publishers that run at the same time.
const BATCH_SIZE: usize = 10;

/// Subscribers over HTTP, on the command line and in the library.
struct Subscribers {
    runtime: Runtime,
    http: EventStream,
    command: Process,
    library: Subscription,
}

impl Subscribers {
    /// Asserts that each subscriber's next deliveries are the `expected` messages, in any order.
    fn assert_receive(&mut self, expected: &[String]) {
        let expected: BTreeSet<_> = expected.iter().cloned().collect();
        let http = expected.iter().map(|_| message_text(&self.http.next_event().expect("an event")));
        assert_eq!(http.collect::<BTreeSet<_>>(), expected);
        let command = expected.iter().map(|_| message_text(&self.command.next_json()));
        assert_eq!(command.collect::<BTreeSet<_>>(), expected);
        let library = expected.iter().map(|_| match self.runtime.block_on(self.library.next()) {
            Some(Delivery::Message(message)) => message.value.to_string(),
            other => panic!("{other:?}"),
        });
        assert_eq!(library.collect::<BTreeSet<_>>(), expected);
    }

    /// Publishes `marker` at `agent`, and asserts that it is all that arrives, with a short event ID.
    fn assert_quiet_until(&mut self, agent: &Agent, marker: &str) {
        agent.run_cli_ok(&["publish", "news", marker]);
        self.assert_receive(&[marker.to_owned()]);
        let id_bytes = self.http.last_event_id.len();
        println!("{marker}: the event ID has {id_bytes} bytes");
        assert!(id_bytes <= MAX_EVENT_ID_BYTES, "{id_bytes} bytes");
    }

    fn resume_at(&mut self, agent: &Agent) {
        self.http = EventStream::open_route(agent.api_address, ROUTE, Some(&self.http.last_event_id));
    }
}

fn message_text(event: &Value) -> String {
    event["value"].as_str().unwrap_or_else(|| panic!("not a message: {event}")).to_owned()
}

async fn start_node(name: &str, seed: &Agent) -> Node {
    let builder = Node::builder(name).cluster(cluster_name(seed)).listen(([127, 0, 0, 1], 0));
    builder.seeds([seed.gossip_address.to_string()]).start().await.expect("it starts")
}

fn cluster_name(agent: &Agent) -> String {
    format!("jobs of {}", agent.name)
}

/// Waits until `agent` lists `count` members, of which three are live.
fn wait_for_members(agent: &Agent, count: usize) {
    agent.poll_json_until("/v1/members", |members| {
        let members = members.as_array().expect("a list");
        let is_present = |member: &&Value| member["state"] != "departed";
        members.len() == count && members.iter().filter(is_present).count() == 3
    });
}

fn assert_no_gap_from_publishers(count: usize) {
    let seed_name = format!("ann-{}-{count}", std::process::id());
    let cluster = format!("jobs of {seed_name}");
    let args = ["--cluster", &cluster, "--interval", "1s"];
    let ann = Agent::start(&seed_name, &args);
    let bob = Agent::start_with_seed("bob", &ann, &args);
    let runtime = Runtime::new().expect("a runtime");
    let reader = runtime.block_on(start_node("reader", &ann));
    bob.wait_for_live_members(3);
    let subscribe = ["subscribe", "news", "--since", "1m", "-o", "jsonl", "--api", &bob.api_endpoint];
    let mut subscribers = Subscribers {
        http: EventStream::open_route(ann.api_address, ROUTE, None),
        command: Process::spawn_reading(tidings_command().args(subscribe)),
        library: runtime.block_on(reader.subscribe("news")).expect("it runs"),
        runtime,
    };
    subscribers.assert_quiet_until(&ann, "started");
    let names: Vec<_> = (0..count).map(|index| format!("job-{index}")).collect();
    for batch in names.chunks(BATCH_SIZE) {
        let start_job = async |name: &String| {
            let node = start_node(name, &ann).await;
            node.publish("news", name.clone()).await.expect("it publishes");
            node
        };
        let jobs = subscribers.runtime.block_on(futures_util::future::join_all(batch.iter().map(start_job)));
        subscribers.assert_receive(batch);
        let leaves = futures_util::future::try_join_all(jobs.iter().map(Node::leave));
        subscribers.runtime.block_on(leaves).expect("they leave");
    }
    for agent in [&ann, &bob] {
        wait_for_members(agent, 3 + count);
    }
    subscribers.assert_quiet_until(&ann, "departed");
    subscribers.resume_at(&bob);
    subscribers.assert_quiet_until(&ann, "resumed while departed");
    for name in &names {
        assert_eq!(ann.request("DELETE", &format!("/v1/members/{name}"), b"").status, 200);
    }
    wait_for_members(&bob, 3);
    subscribers.assert_quiet_until(&ann, "forgotten");
    subscribers.resume_at(&ann);
    subscribers.assert_quiet_until(&ann, "resumed while forgotten");
    subscribers.assert_quiet_until(&ann, "finished");
}

#[test]
fn publishers_that_leave_and_are_forgotten_cause_no_gap() {
    assert_no_gap_from_publishers(30);
}

#[test]
#[ignore = "starts 500 nodes"]
fn five_hundred_publishers_leave_a_short_event_id() {
    assert_no_gap_from_publishers(500);
}
