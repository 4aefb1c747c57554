//! The interfaces through which a workload writes keys and publishes messages in any system.

use std::time::Duration;

use anyhow::{Context, Result};
use async_trait::async_trait;

/// The prefix of every key that the workloads write.
pub(super) const KEY_PREFIX: &str = "bench/";

/// The value of every key, and the payload of every message.
pub(crate) const PAYLOAD: &[u8] = &[b'x'; 64];

/// Where a cluster keeps its data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Storage {
    /// Only in memory, if the system supports that.
    Memory,
    /// On disk, with an `fsync` before a write is acknowledged.
    Disk,
}

/// A running cluster that replicates keys.
#[async_trait(?Send)]
pub(crate) trait Store {
    /// Returns a client of the node that takes the writes.
    async fn writer(&self) -> Result<Box<dyn Writer>>;

    /// Returns an established watch on each of the other nodes.
    async fn watchers(&self) -> Result<Vec<Box<dyn Watcher>>>;

    /// Returns the CPU time that all servers have used so far, if it is measured.
    fn cpu_time(&self) -> Option<Duration> {
        None
    }
}

/// A client that writes keys.
#[async_trait]
pub(crate) trait Writer: Send {
    /// Writes the key with this number. Returns false if the server refuses because of the write rate.
    async fn write(&mut self, number: u32) -> Result<bool>;
}

/// A client that is notified of writes.
#[async_trait]
pub(crate) trait Watcher: Send {
    /// Waits for the next notification, and returns the numbers of the keys in it.
    async fn next_writes(&mut self) -> Result<Vec<u32>>;
}

/// A running cluster that distributes messages.
#[async_trait(?Send)]
pub(crate) trait Broker {
    /// Returns a client whose requests each publish one message at the first node.
    async fn publisher(&self) -> Result<Box<dyn Requester>>;

    /// Returns an established subscription on each of the other nodes.
    async fn subscribers(&self) -> Result<Vec<Box<dyn Subscriber>>>;
}

/// A client that repeats one request.
#[async_trait]
pub(crate) trait Requester: Send {
    /// Sends the request. Returns false if the server refuses because of the request rate.
    async fn send_request(&mut self) -> Result<bool>;
}

/// A client that receives messages.
#[async_trait]
pub(crate) trait Subscriber: Send {
    /// Waits for the next message or gap.
    async fn next_delivery(&mut self) -> Result<Delivery>;
}

/// What a subscriber receives.
pub(crate) enum Delivery {
    Message,
    /// A report that messages were skipped, with their number if the server knows it.
    Gap(Option<u64>),
}

/// Returns the name of the key with this number.
pub(super) fn key_name(number: u32) -> String {
    format!("{KEY_PREFIX}{number}")
}

/// Returns a payload of `len` bytes that consists of `number` and leading zeros.
pub(crate) fn numbered_payload(number: u32, len: usize) -> String {
    format!("{number:0len$}")
}

/// Returns the number in a name from [`key_name`].
pub(super) fn key_number(name: &[u8]) -> Result<u32> {
    Ok(str::from_utf8(name)?.strip_prefix(KEY_PREFIX).context("unexpected key")?.parse()?)
}
