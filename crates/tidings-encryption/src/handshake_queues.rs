//! Messages that wait for the start of their receiver. Those that are dropped meanwhile are counted.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use tidings_core::Moment;

/// How long a message waits.
const MAX_QUEUE_TIME: Duration = Duration::from_secs(2);
/// How many messages wait for one address, and how many addresses are waited for.
pub(crate) const MAX_MESSAGES_PER_ADDRESS: usize = 4;
pub(crate) const MAX_PENDING_ADDRESSES: usize = 1_024;
/// How soon an address is greeted again.
const HANDSHAKE_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Why a message was dropped: nobody answered a greeting in time, newer messages took its place, or too many other
/// addresses were waited for.
const DROP_HANDSHAKE_TIMEOUT: &str = "ungreeted";
const DROP_QUEUE_FULL: &str = "displaced";
const DROP_TOO_MANY_ADDRESSES: &str = "crowded";

/// What waits, by the address that it is for.
#[derive(Debug, Default)]
pub(crate) struct HandshakeQueues {
    queues: BTreeMap<SocketAddr, PeerQueue>,
    /// How many messages were dropped since [`poll_dropped`](Self::poll_dropped) last told, by the reason.
    drop_counts: BTreeMap<&'static str, u64>,
}

/// What waits for one address. It is never empty.
#[derive(Debug, Default)]
struct PeerQueue {
    messages: VecDeque<(Moment, Vec<u8>)>,
    last_handshake_at: Option<Moment>,
}

impl PeerQueue {
    /// Drops what waited too long. Returns how many messages that were.
    fn expire(&mut self, now: Moment) -> usize {
        let before = self.messages.len();
        self.messages.retain(|(at, _)| now.since(*at) < MAX_QUEUE_TIME);
        before - self.messages.len()
    }
}

impl HandshakeQueues {
    /// Lets `content` wait for the process at `to`. Returns whether to greet that now.
    pub(crate) fn push(&mut self, now: Moment, to: SocketAddr, content: Vec<u8>) -> bool {
        if self.queues.len() >= MAX_PENDING_ADDRESSES && !self.queues.contains_key(&to) {
            self.expire(now);
            if self.queues.len() >= MAX_PENDING_ADDRESSES {
                self.count_drop(DROP_TOO_MANY_ADDRESSES, 1);
                return false;
            }
        }
        let queue = self.queues.entry(to).or_default();
        let late = queue.expire(now);
        let displaced =
            queue.messages.len() >= MAX_MESSAGES_PER_ADDRESS && queue.messages.pop_front().is_some();
        queue.messages.push_back((now, content));
        let greets = queue.last_handshake_at.is_none_or(|at| now.since(at) >= HANDSHAKE_RETRY_INTERVAL);
        if greets {
            queue.last_handshake_at = Some(now);
        }
        self.count_drop(DROP_HANDSHAKE_TIMEOUT, late);
        self.count_drop(DROP_QUEUE_FULL, displaced.into());
        greets
    }

    /// Takes out what waits for `to`, but for what waited too long.
    pub(crate) fn take_messages(
        &mut self,
        now: Moment,
        to: SocketAddr,
    ) -> impl Iterator<Item = Vec<u8>> + use<> {
        let mut queue = self.queues.remove(&to).unwrap_or_default();
        self.count_drop(DROP_HANDSHAKE_TIMEOUT, queue.expire(now));
        queue.messages.into_iter().map(|(_, content)| content)
    }

    /// Drops what waited too long.
    pub(crate) fn expire(&mut self, now: Moment) {
        let mut late = 0;
        self.queues.retain(|_, queue| {
            late += queue.expire(now);
            !queue.messages.is_empty()
        });
        self.count_drop(DROP_HANDSHAKE_TIMEOUT, late);
    }

    /// The addresses that are waited for, and since when.
    pub(crate) fn oldest_queued_at(&self) -> impl Iterator<Item = (SocketAddr, Moment)> {
        self.queues.iter().filter_map(|(to, queue)| Some((*to, queue.messages.front()?.0)))
    }

    /// Why messages were dropped, and how many since this last told.
    pub(crate) fn poll_dropped(&mut self) -> Option<(&'static str, u64)> {
        self.drop_counts.pop_first()
    }

    fn count_drop(&mut self, reason: &'static str, times: usize) {
        if times > 0 {
            *self.drop_counts.entry(reason).or_default() += times as u64;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_message_is_taken_out_or_counted() {
        let mut waiting = HandshakeQueues::default();
        let place = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
        let at = |millis| Moment::default() + Duration::from_millis(millis);
        for number in 0..6 {
            assert_eq!(waiting.push(at(number), place(1), vec![0]), number == 0);
        }
        for port in 2..1_030 {
            waiting.push(at(10), place(port), vec![0]);
        }
        assert_eq!(
            (waiting.queues.len(), waiting.oldest_queued_at().count()),
            (MAX_PENDING_ADDRESSES, MAX_PENDING_ADDRESSES)
        );
        let dropped =
            |waiting: &mut HandshakeQueues| std::iter::from_fn(|| waiting.poll_dropped()).collect::<Vec<_>>();
        assert_eq!(dropped(&mut waiting), [(DROP_TOO_MANY_ADDRESSES, 5), (DROP_QUEUE_FULL, 2)]);
        // Of the four at the port 1, those of the milliseconds 2 and 3 are too old.
        assert_eq!(waiting.take_messages(at(2_003), place(1)).count(), 2);
        assert_eq!(dropped(&mut waiting), [(DROP_HANDSHAKE_TIMEOUT, 2)]);
        assert!(waiting.push(at(2_010), place(2), vec![0]), "it is greeted again");
        assert_eq!(dropped(&mut waiting), [(DROP_HANDSHAKE_TIMEOUT, 1)]);
        waiting.expire(at(2_010));
        assert_eq!((waiting.queues.len(), dropped(&mut waiting)), (1, vec![(DROP_HANDSHAKE_TIMEOUT, 1_022)]));
    }
}
