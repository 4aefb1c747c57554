//! Runs a Valkey primary with replicas, and talks to them in RESP.

use std::io::Write as _;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use async_trait::async_trait;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::poll_until;
use super::server_process::{ServerProcess, free_address};
use super::store::{
    Broker, Delivery, PAYLOAD, Requester, Storage, Store, Subscriber, Watcher, Writer, key_name, key_number,
    numbered_payload,
};

const MESSAGE_CHANNEL: &[u8] = b"bench";

/// The channel on which a server announces the name of each key that is set.
const KEY_EVENT_CHANNEL: &[u8] = b"__keyevent@0__:set";

/// A running primary and its replicas.
pub(crate) struct ValkeyCluster {
    _servers: Vec<ServerProcess>,
    /// The address of each server, starting with the primary.
    addresses: Vec<SocketAddr>,
}

impl ValkeyCluster {
    /// Starts `count` servers, and waits until every replica has acknowledged a write.
    pub(crate) async fn start(program: &Path, count: usize, storage: Storage) -> Result<Self> {
        let mut servers = Vec::new();
        let mut addresses: Vec<SocketAddr> = Vec::new();
        for _ in 0..count {
            let address = free_address()?;
            let mut command = Command::new(program);
            command.args(["--bind", "127.0.0.1", "--port", &address.port().to_string()]);
            command.args(["--save", "", "--repl-diskless-sync-delay", "0"]);
            if let Some(primary) = addresses.first() {
                command.args(["--replicaof", "127.0.0.1", &primary.port().to_string()]);
                command.args(["--notify-keyspace-events", "E$"]);
            } else if storage == Storage::Disk {
                // As in Tidings, only the node that takes a write saves it.
                command.args(["--appendonly", "yes", "--appendfsync", "always"]);
            }
            let mut server = ServerProcess::spawn(&mut command)?;
            server.wait_until_listening(address).await?;
            servers.push(server);
            addresses.push(address);
        }
        let mut primary = RespConnection::connect(addresses[0]).await?;
        let replicas = (count - 1).to_string();
        poll_until("the replicas", async || {
            primary.call(&[b"INCR", b"ready"]).await?;
            let reply = primary.call(&[b"WAIT", replicas.as_bytes(), b"100"]).await?;
            Ok(reply.strip_prefix(':') == Some(&replicas))
        })
        .await?;
        Ok(Self { _servers: servers, addresses })
    }

    async fn subscribe_at_replicas(&self, channel: &[u8]) -> Result<Vec<RespConnection>> {
        let mut connections = Vec::new();
        for &address in &self.addresses[1..] {
            let mut connection = RespConnection::connect(address).await?;
            connection.send(&[b"SUBSCRIBE", channel]).await?;
            connection.read_last_of_array().await?;
            connections.push(connection);
        }
        Ok(connections)
    }
}

#[async_trait(?Send)]
impl Store for ValkeyCluster {
    async fn writer(&self) -> Result<Box<dyn Writer>> {
        Ok(Box::new(RespConnection::connect(self.addresses[0]).await?))
    }

    async fn watchers(&self) -> Result<Vec<Box<dyn Watcher>>> {
        let connections = self.subscribe_at_replicas(KEY_EVENT_CHANNEL).await?;
        Ok(connections.into_iter().map(|connection| Box::new(connection) as _).collect())
    }
}

#[async_trait(?Send)]
impl Broker for ValkeyCluster {
    async fn publisher(&self) -> Result<Box<dyn Requester>> {
        Ok(Box::new(RespConnection::connect(self.addresses[0]).await?))
    }

    async fn subscribers(&self) -> Result<Vec<Box<dyn Subscriber>>> {
        let connections = self.subscribe_at_replicas(MESSAGE_CHANNEL).await?;
        Ok(connections.into_iter().map(|connection| Box::new(connection) as _).collect())
    }
}

/// A persistent connection. Replies are read line by line, because no payload contains a line break.
struct RespConnection {
    stream: BufReader<TcpStream>,
    request: Vec<u8>,
    line: String,
}

impl RespConnection {
    async fn connect(address: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self { stream: BufReader::new(stream), request: Vec::new(), line: String::new() })
    }

    /// Sends a command whose reply is a single line, and returns that line.
    async fn call(&mut self, command: &[&[u8]]) -> Result<&str> {
        self.send(command).await?;
        self.read_line().await
    }

    async fn send(&mut self, command: &[&[u8]]) -> Result<()> {
        self.request.clear();
        write!(self.request, "*{}\r\n", command.len())?;
        for argument in command {
            write!(self.request, "${}\r\n", argument.len())?;
            self.request.extend_from_slice(argument);
            self.request.extend_from_slice(b"\r\n");
        }
        Ok(self.stream.write_all(&self.request).await?)
    }

    /// Reads an array and returns its last element, which is the payload if the array is a message.
    async fn read_last_of_array(&mut self) -> Result<&str> {
        let length: usize =
            self.read_line().await?.strip_prefix('*').context("expected an array")?.parse()?;
        for _ in 0..length {
            if self.read_line().await?.starts_with('$') {
                self.read_line().await?;
            }
        }
        Ok(self.line.trim_end())
    }

    async fn read_line(&mut self) -> Result<&str> {
        self.line.clear();
        ensure!(self.stream.read_line(&mut self.line).await? > 0, "the server closed the connection");
        let line = self.line.trim_end();
        ensure!(!line.starts_with('-'), "the server replied {line}");
        Ok(line)
    }
}

#[async_trait]
impl Writer for RespConnection {
    async fn write(&mut self, number: u32) -> Result<bool> {
        self.call(&[b"SET", key_name(number).as_bytes(), PAYLOAD]).await?;
        Ok(true)
    }
}

#[async_trait]
impl Watcher for RespConnection {
    async fn next_writes(&mut self) -> Result<Vec<u32>> {
        Ok(vec![key_number(self.read_last_of_array().await?.as_bytes())?])
    }
}

#[async_trait]
impl Requester for RespConnection {
    async fn send_request(&mut self) -> Result<bool> {
        self.call(&[b"PUBLISH", MESSAGE_CHANNEL, PAYLOAD]).await?;
        Ok(true)
    }
}

#[async_trait]
impl Subscriber for RespConnection {
    async fn next_delivery(&mut self) -> Result<Delivery> {
        self.read_last_of_array().await?;
        Ok(Delivery::Message)
    }
}

/// A cluster whose writes are numbered messages on a channel.
pub(crate) struct ValkeyChannel(pub(crate) ValkeyCluster);

struct ChannelClient(RespConnection);

#[async_trait(?Send)]
impl Store for ValkeyChannel {
    async fn writer(&self) -> Result<Box<dyn Writer>> {
        Ok(Box::new(ChannelClient(RespConnection::connect(self.0.addresses[0]).await?)))
    }

    async fn watchers(&self) -> Result<Vec<Box<dyn Watcher>>> {
        let connections = self.0.subscribe_at_replicas(MESSAGE_CHANNEL).await?;
        Ok(connections.into_iter().map(|connection| Box::new(ChannelClient(connection)) as _).collect())
    }
}

#[async_trait]
impl Writer for ChannelClient {
    async fn write(&mut self, number: u32) -> Result<bool> {
        self.0
            .call(&[b"PUBLISH", MESSAGE_CHANNEL, numbered_payload(number, PAYLOAD.len()).as_bytes()])
            .await?;
        Ok(true)
    }
}

#[async_trait]
impl Watcher for ChannelClient {
    async fn next_writes(&mut self) -> Result<Vec<u32>> {
        Ok(vec![self.0.read_last_of_array().await?.parse()?])
    }
}
