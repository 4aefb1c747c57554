//! Runs an etcd cluster with default settings, and writes and watches keys over gRPC.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use async_trait::async_trait;

use super::grpc::{GrpcChannel, GrpcStream};
use super::poll_until;
use super::protobuf::{encode_field, field, repeated_field};
use super::server_process::{ServerProcess, free_address};
use super::store::{KEY_PREFIX, PAYLOAD, Store, Watcher, Writer, key_name, key_number};

// Field numbers from etcd's `rpc.proto` and `kv.proto`.
const PUT_KEY: u8 = 1;
const PUT_VALUE: u8 = 2;
const WATCH_CREATE_REQUEST: u8 = 1;
const WATCH_KEY: u8 = 1;
const WATCH_RANGE_END: u8 = 2;
const WATCH_CREATED: u64 = 3;
const WATCH_EVENTS: u64 = 11;
const EVENT_KV: u64 = 2;
const KV_KEY: u64 = 1;
const STATUS_HEADER: u64 = 1;
const STATUS_LEADER: u64 = 4;
const HEADER_MEMBER_ID: u64 = 2;

/// A running etcd cluster.
pub(crate) struct EtcdCluster {
    _servers: Vec<ServerProcess>,
    /// One connection to each member, starting with the leader.
    channels: Vec<GrpcChannel>,
}

impl EtcdCluster {
    /// Starts `count` members, and waits until they have elected a leader.
    pub(crate) async fn start(program: &Path, count: usize) -> Result<Self> {
        let mut peer_urls = Vec::new();
        let mut members = Vec::new();
        for index in 0..count {
            let url = format!("http://{}", free_address()?);
            members.push(format!("node-{index}={url}"));
            peer_urls.push(url);
        }
        let mut servers = Vec::new();
        let mut addresses = Vec::new();
        for (index, peer_url) in peer_urls.iter().enumerate() {
            let address = free_address()?;
            let client_url = format!("http://{address}");
            let mut command = Command::new(program);
            command.args(["--name", &format!("node-{index}"), "--initial-cluster", &members.join(",")]);
            command.args(["--listen-peer-urls", peer_url, "--initial-advertise-peer-urls", peer_url]);
            command.args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url]);
            servers.push(ServerProcess::spawn(&mut command)?);
            addresses.push(address);
        }
        let mut channels = Vec::new();
        for (server, address) in servers.iter_mut().zip(addresses) {
            server.wait_until_listening(address).await?;
            channels.push(GrpcChannel::connect(address).await?);
        }
        poll_until("a leader", async || move_leader_to_front(&mut channels).await).await?;
        Ok(Self { _servers: servers, channels })
    }
}

/// Makes the leader's connection the first of `channels`. Returns false if there is no leader yet.
async fn move_leader_to_front(channels: &mut [GrpcChannel]) -> Result<bool> {
    for index in 0..channels.len() {
        let status = channels[index].call("etcdserverpb.Maintenance/Status", &[]).await?;
        if field(&status, STATUS_LEADER)? == field(field(&status, STATUS_HEADER)?, HEADER_MEMBER_ID)? {
            channels.swap(0, index);
            return Ok(true);
        }
    }
    Ok(false)
}

#[async_trait(?Send)]
impl Store for EtcdCluster {
    async fn writer(&self) -> Result<Box<dyn Writer>> {
        Ok(Box::new(self.channels[0].clone()))
    }

    async fn watchers(&self) -> Result<Vec<Box<dyn Watcher>>> {
        // A range that ends with a zero byte has no upper bound.
        let range = [encode_field(WATCH_KEY, KEY_PREFIX.as_bytes()), encode_field(WATCH_RANGE_END, &[0])];
        let request = encode_field(WATCH_CREATE_REQUEST, &range.concat());
        let mut watchers: Vec<Box<dyn Watcher>> = Vec::new();
        for channel in &self.channels[1..] {
            let mut stream = channel.open_stream("etcdserverpb.Watch/Watch", &request).await?;
            ensure!(field(&stream.next_message().await?, WATCH_CREATED)? == [1], "the watch was not created");
            watchers.push(Box::new(stream));
        }
        Ok(watchers)
    }
}

#[async_trait]
impl Writer for GrpcChannel {
    async fn write(&mut self, number: u32) -> Result<bool> {
        let fields = [encode_field(PUT_KEY, key_name(number).as_bytes()), encode_field(PUT_VALUE, PAYLOAD)];
        self.call("etcdserverpb.KV/Put", &fields.concat()).await?;
        Ok(true)
    }
}

#[async_trait]
impl Watcher for GrpcStream {
    async fn next_writes(&mut self) -> Result<Vec<u32>> {
        let response = self.next_message().await?;
        let events = repeated_field(&response, WATCH_EVENTS)?;
        events.into_iter().map(|event| key_number(field(field(event, EVENT_KV)?, KV_KEY)?)).collect()
    }
}
