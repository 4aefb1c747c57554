//! Drives a cluster of Tidings agents through their HTTP API.

use std::cell::Cell;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use async_trait::async_trait;
use serde::Deserialize;

use super::http_client::{EventStream, HttpConnection, Response};
use super::store::{
    Broker, Delivery, KEY_PREFIX, PAYLOAD, Requester, Store, Subscriber, Watcher, Writer, key_name,
    key_number, numbered_payload,
};
use super::wait_for;
use crate::tidings_nodes::agent_processes::AgentCluster;

const TOPIC_PATH: &str = "/v1/topics/bench";

/// An event of `/v1/events`.
#[derive(Deserialize)]
struct Event<'a> {
    #[serde(rename = "type")]
    kind: &'a str,
    node: Option<&'a str>,
    key: Option<&'a str>,
}

/// An event of a topic, which is a gap if it has no value.
#[derive(Deserialize)]
struct TopicEvent<'a> {
    value: Option<&'a str>,
    missed: Option<u64>,
}

/// Kills the last agent, and returns the time until all others have reported it as unreachable.
pub(crate) async fn time_crash_detection(cluster: &mut AgentCluster) -> Result<Duration> {
    let victim = cluster.agents().len() - 1;
    let victim_name = cluster.agents()[victim].name.clone();
    let mut streams = Vec::new();
    for agent in &cluster.agents()[..victim] {
        streams.push(watch_events(agent.api).await?);
    }
    let killed_at = Instant::now();
    cluster.kill(victim)?;
    let is_verdict = |event: &Event<'_>| event.kind == "unreachable" && event.node == Some(&victim_name);
    for stream in &mut streams {
        wait_for("the crash to be detected", skip_until(stream, is_verdict)).await?;
    }
    Ok(killed_at.elapsed())
}

/// Opens an agent's event stream, and skips the initial state.
async fn watch_events(api: SocketAddr) -> Result<EventStream> {
    let mut stream = EventStream::open(api, &format!("/v1/events?prefix={KEY_PREFIX}")).await?;
    wait_for("the initial state", skip_until(&mut stream, |event| event.kind == "synced")).await?;
    Ok(stream)
}

async fn skip_until(stream: &mut EventStream, is_wanted: impl Fn(&Event<'_>) -> bool) -> Result<()> {
    while !is_wanted(&serde_json::from_slice(stream.next_data().await?)?) {}
    Ok(())
}

fn is_accepted(response: &Response<'_>) -> Result<bool> {
    if response.status == 429 {
        return Ok(false);
    }
    response.success()?;
    Ok(true)
}

#[async_trait(?Send)]
impl Store for AgentCluster {
    async fn writer(&self) -> Result<Box<dyn Writer>> {
        Ok(Box::new(HttpConnection::connect(self.agents()[0].api).await?))
    }

    async fn watchers(&self) -> Result<Vec<Box<dyn Watcher>>> {
        let mut watchers: Vec<Box<dyn Watcher>> = Vec::new();
        for agent in &self.agents()[1..] {
            watchers.push(Box::new(watch_events(agent.api).await?));
        }
        Ok(watchers)
    }
}

#[async_trait(?Send)]
impl Broker for AgentCluster {
    async fn publisher(&self) -> Result<Box<dyn Requester>> {
        Ok(Box::new(Publisher(HttpConnection::connect(self.agents()[0].api).await?)))
    }

    async fn subscribers(&self) -> Result<Vec<Box<dyn Subscriber>>> {
        let mut subscribers: Vec<Box<dyn Subscriber>> = Vec::new();
        for agent in &self.agents()[1..] {
            subscribers.push(Box::new(EventStream::open(agent.api, TOPIC_PATH).await?));
        }
        Ok(subscribers)
    }
}

#[async_trait]
impl Writer for HttpConnection {
    async fn write(&mut self, number: u32) -> Result<bool> {
        let path = format!("/v1/kv/@self/{}", key_name(number));
        is_accepted(&self.request("PUT", &path, PAYLOAD).await?)
    }
}

#[async_trait]
impl Watcher for EventStream {
    async fn next_writes(&mut self) -> Result<Vec<u32>> {
        let event: Event<'_> = serde_json::from_slice(self.next_data().await?)?;
        ensure!(event.kind != "gap", "a watcher fell behind");
        event.key.into_iter().map(|key| key_number(key.as_bytes())).collect()
    }
}

struct Publisher(HttpConnection);

#[async_trait]
impl Requester for Publisher {
    async fn send_request(&mut self) -> Result<bool> {
        is_accepted(&self.0.request("POST", TOPIC_PATH, PAYLOAD).await?)
    }
}

#[async_trait]
impl Subscriber for EventStream {
    async fn next_delivery(&mut self) -> Result<Delivery> {
        let event: TopicEvent<'_> = serde_json::from_slice(self.next_data().await?)?;
        Ok(if event.value.is_some() { Delivery::Message } else { Delivery::Gap(event.missed) })
    }
}

/// A cluster whose writes are numbered messages on a topic.
pub(crate) struct AgentTopic(pub(crate) AgentCluster);

struct TopicWatcher(EventStream);

#[async_trait(?Send)]
impl Store for AgentTopic {
    async fn writer(&self) -> Result<Box<dyn Writer>> {
        Ok(Box::new(Publisher(HttpConnection::connect(self.0.agents()[0].api).await?)))
    }

    async fn watchers(&self) -> Result<Vec<Box<dyn Watcher>>> {
        let mut watchers: Vec<Box<dyn Watcher>> = Vec::new();
        for agent in &self.0.agents()[1..] {
            watchers.push(Box::new(TopicWatcher(EventStream::open(agent.api, TOPIC_PATH).await?)));
        }
        Ok(watchers)
    }

    fn cpu_time(&self) -> Option<Duration> {
        self.0.cpu_time().ok()
    }
}

#[async_trait]
impl Writer for Publisher {
    async fn write(&mut self, number: u32) -> Result<bool> {
        let payload = numbered_payload(number, PAYLOAD.len());
        is_accepted(&self.0.request("POST", TOPIC_PATH, payload.as_bytes()).await?)
    }
}

#[async_trait]
impl Watcher for TopicWatcher {
    async fn next_writes(&mut self) -> Result<Vec<u32>> {
        let event: TopicEvent<'_> = serde_json::from_slice(self.0.next_data().await?)?;
        Ok(vec![event.value.context("a subscriber fell behind")?.parse()?])
    }
}

/// A cluster in which each new client writes at the next of the first `writer_count` agents.
pub(crate) struct RotatingWriters {
    cluster: AgentCluster,
    writer_count: usize,
    client_count: Cell<usize>,
}

impl RotatingWriters {
    pub(crate) fn new(cluster: AgentCluster, writer_count: usize) -> Self {
        Self { cluster, writer_count, client_count: Cell::new(0) }
    }
}

#[async_trait(?Send)]
impl Store for RotatingWriters {
    async fn writer(&self) -> Result<Box<dyn Writer>> {
        let index = self.client_count.replace(self.client_count.get() + 1) % self.writer_count;
        Ok(Box::new(HttpConnection::connect(self.cluster.agents()[index].api).await?))
    }

    async fn watchers(&self) -> Result<Vec<Box<dyn Watcher>>> {
        self.cluster.watchers().await
    }

    fn cpu_time(&self) -> Option<Duration> {
        self.cluster.cpu_time().ok()
    }
}
