//! Queues for outgoing messages that are waiting for a handshake with their receiver.
//!
//! A message cannot be encrypted until the receiver's session id is known. The length of each queue, the
//! number of queues and the waiting time are all bounded. Every dropped message is counted.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use tidings_core::Moment;

/// How long a message may wait for a handshake before it is dropped.
const MAX_QUEUE_TIME: Duration = Duration::from_secs(2);
/// The maximum number of queued messages per address. Beyond that, the oldest is dropped.
pub(crate) const MAX_MESSAGES_PER_ADDRESS: usize = 4;
/// The maximum number of addresses that have queued messages.
pub(crate) const MAX_PENDING_ADDRESSES: usize = 1_024;
/// The minimum time between two handshakes to the same address.
const HANDSHAKE_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The drop reason for a message whose handshake was not answered in time.
const DROP_HANDSHAKE_TIMEOUT: &str = "ungreeted";
/// The drop reason for a message that newer messages pushed out of a full queue.
const DROP_QUEUE_FULL: &str = "displaced";
/// The drop reason for a message to a new address while too many addresses have queues.
const DROP_TOO_MANY_ADDRESSES: &str = "crowded";

/// The messages that are waiting for a handshake, by destination address.
#[derive(Debug, Default)]
pub(crate) struct HandshakeQueues {
    queues: BTreeMap<SocketAddr, PeerQueue>,
    /// The number of dropped messages, by reason. [`poll_dropped`](Self::poll_dropped) returns and resets
    /// these counts.
    drop_counts: BTreeMap<&'static str, u64>,
}

/// The messages that are waiting for a handshake with one address, oldest first. A queue is never left empty.
#[derive(Debug, Default)]
struct PeerQueue {
    messages: VecDeque<(Moment, Vec<u8>)>,
    last_handshake_at: Option<Moment>,
}

impl PeerQueue {
    /// Drops the messages that have waited too long, and returns their number.
    fn expire(&mut self, now: Moment) -> usize {
        let old_len = self.messages.len();
        self.messages.retain(|(queued_at, _)| now.since(*queued_at) < MAX_QUEUE_TIME);
        old_len - self.messages.len()
    }
}

impl HandshakeQueues {
    /// Queues `content` until the handshake with `peer` completes. Returns whether the caller should send a
    /// handshake now.
    pub(crate) fn push(&mut self, now: Moment, peer: SocketAddr, content: Vec<u8>) -> bool {
        if self.queues.len() >= MAX_PENDING_ADDRESSES && !self.queues.contains_key(&peer) {
            self.expire(now);
            if self.queues.len() >= MAX_PENDING_ADDRESSES {
                self.count_drop(DROP_TOO_MANY_ADDRESSES, 1);
                return false;
            }
        }
        let queue = self.queues.entry(peer).or_default();
        let expired_count = queue.expire(now);
        let dropped_oldest =
            queue.messages.len() >= MAX_MESSAGES_PER_ADDRESS && queue.messages.pop_front().is_some();
        queue.messages.push_back((now, content));
        let should_send_handshake =
            queue.last_handshake_at.is_none_or(|sent_at| now.since(sent_at) >= HANDSHAKE_RETRY_INTERVAL);
        if should_send_handshake {
            queue.last_handshake_at = Some(now);
        }
        self.count_drop(DROP_HANDSHAKE_TIMEOUT, expired_count);
        self.count_drop(DROP_QUEUE_FULL, dropped_oldest.into());
        should_send_handshake
    }

    /// Removes and returns the messages that are queued for `peer`. Messages that have waited too long are
    /// dropped instead.
    pub(crate) fn take_messages(
        &mut self,
        now: Moment,
        peer: SocketAddr,
    ) -> impl Iterator<Item = Vec<u8>> + use<> {
        let mut queue = self.queues.remove(&peer).unwrap_or_default();
        self.count_drop(DROP_HANDSHAKE_TIMEOUT, queue.expire(now));
        queue.messages.into_iter().map(|(_, content)| content)
    }

    /// Drops the messages that have waited too long from all queues.
    pub(crate) fn expire(&mut self, now: Moment) {
        let mut expired_count = 0;
        self.queues.retain(|_, queue| {
            expired_count += queue.expire(now);
            !queue.messages.is_empty()
        });
        self.count_drop(DROP_HANDSHAKE_TIMEOUT, expired_count);
    }

    /// Iterates over the addresses with queued messages, each with the time at which its oldest message was
    /// queued.
    pub(crate) fn oldest_message_times(&self) -> impl Iterator<Item = (SocketAddr, Moment)> {
        self.queues.iter().filter_map(|(peer, queue)| Some((*peer, queue.messages.front()?.0)))
    }

    /// Returns one drop reason with its count, and resets that count. Returns `None` if there are no drops to
    /// report.
    pub(crate) fn poll_dropped(&mut self) -> Option<(&'static str, u64)> {
        self.drop_counts.pop_first()
    }

    fn count_drop(&mut self, reason: &'static str, count: usize) {
        if count > 0 {
            *self.drop_counts.entry(reason).or_default() += count as u64;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_message_is_either_returned_or_counted_as_dropped() {
        let mut queues = HandshakeQueues::default();
        let local_address = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
        let at_millis = |millis| Moment::default() + Duration::from_millis(millis);
        for millis in 0..6 {
            assert_eq!(queues.push(at_millis(millis), local_address(1), vec![0]), millis == 0);
        }
        for port in 2..1_030 {
            queues.push(at_millis(10), local_address(port), vec![0]);
        }
        assert_eq!(
            (queues.queues.len(), queues.oldest_message_times().count()),
            (MAX_PENDING_ADDRESSES, MAX_PENDING_ADDRESSES)
        );
        let take_drop_counts =
            |queues: &mut HandshakeQueues| std::iter::from_fn(|| queues.poll_dropped()).collect::<Vec<_>>();
        assert_eq!(take_drop_counts(&mut queues), [(DROP_TOO_MANY_ADDRESSES, 5), (DROP_QUEUE_FULL, 2)]);
        // Of the four messages for port 1, those queued at 2 ms and 3 ms have expired.
        assert_eq!(queues.take_messages(at_millis(2_003), local_address(1)).count(), 2);
        assert_eq!(take_drop_counts(&mut queues), [(DROP_HANDSHAKE_TIMEOUT, 2)]);
        assert!(queues.push(at_millis(2_010), local_address(2), vec![0]), "the handshake is retried");
        assert_eq!(take_drop_counts(&mut queues), [(DROP_HANDSHAKE_TIMEOUT, 1)]);
        queues.expire(at_millis(2_010));
        assert_eq!(
            (queues.queues.len(), take_drop_counts(&mut queues)),
            (1, vec![(DROP_HANDSHAKE_TIMEOUT, 1_022)])
        );
    }
}
