//! Writes shared keys at one Tidings agent, and follows them with long-polls at the others.

use std::net::SocketAddr;

use anyhow::Result;
use async_trait::async_trait;
use serde::Deserialize;

use super::http_client::HttpConnection;
use super::store::{KEY_PREFIX, PAYLOAD, Store, Watcher, Writer, key_name, numbered_payload};
use crate::tidings_nodes::agent_processes::AgentCluster;

/// The number of watched keys, which are written in turn. Each response to a long-poll lists all of them.
const WATCHED_KEYS: u32 = 10;
const FILLER: &[u8] = &[b'x'; 400];

pub(crate) struct SharedKeys(AgentCluster);

struct Client {
    connection: HttpConnection,
    index: u64,
}

#[derive(Deserialize)]
struct Listing {
    index: u64,
    keys: Vec<Entry>,
}

#[derive(Deserialize)]
struct Entry {
    value: String,
}

impl SharedKeys {
    /// Writes `filler_count` keys that nobody watches.
    pub(crate) async fn new(cluster: AgentCluster, filler_count: usize) -> Result<Self> {
        let mut connection = HttpConnection::connect(cluster.agents()[0].api).await?;
        for index in 0..filler_count {
            connection.request("PUT", &format!("/v1/shared/filler/{index}"), FILLER).await?.success()?;
        }
        Ok(Self(cluster))
    }
}

impl Client {
    async fn connect(api: SocketAddr) -> Result<Box<Self>> {
        Ok(Box::new(Self { connection: HttpConnection::connect(api).await?, index: 0 }))
    }
}

#[async_trait(?Send)]
impl Store for SharedKeys {
    async fn writer(&self) -> Result<Box<dyn Writer>> {
        Ok(Client::connect(self.0.agents()[0].api).await?)
    }

    async fn watchers(&self) -> Result<Vec<Box<dyn Watcher>>> {
        let mut watchers: Vec<Box<dyn Watcher>> = Vec::new();
        for agent in &self.0.agents()[1..] {
            watchers.push(Client::connect(agent.api).await?);
        }
        Ok(watchers)
    }
}

#[async_trait]
impl Writer for Client {
    async fn write(&mut self, number: u32) -> Result<bool> {
        let path = format!("/v1/shared/{}", key_name(number % WATCHED_KEYS));
        let value = numbered_payload(number, PAYLOAD.len());
        self.connection.request("PUT", &path, value.as_bytes()).await?.success()?;
        Ok(true)
    }
}

#[async_trait]
impl Watcher for Client {
    /// Reports only the newest write, so the writes must not overlap.
    async fn next_writes(&mut self) -> Result<Vec<u32>> {
        let path = format!("/v1/shared?prefix={KEY_PREFIX}&index={}&wait=1h", self.index);
        let response = self.connection.request("GET", &path, b"").await?;
        let Listing { index, keys } = serde_json::from_slice(response.success()?)?;
        self.index = index;
        Ok(keys.iter().filter_map(|entry| entry.value.parse().ok()).max().into_iter().collect())
    }
}
