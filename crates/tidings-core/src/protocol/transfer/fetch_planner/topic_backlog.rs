//! Fetches the messages of a busy publisher over a stream.
//!
//! A rumor pull returns one datagram per round trip, which carries about a thousand small messages a second.
//! A node that is offered a longer backlog therefore also opens a stream. The pulls continue meanwhile, so a
//! stream that fails costs no time.

use super::FetchPlanner;
use crate::protocol::transfer::needs::fetches::Bulk;
use crate::types::delta::Delta;
use crate::types::digest_entry::DigestEntry;
use crate::wire::transport::DatagramMetadata;

/// The number of missing versions from which a stream is cheaper than pulling datagrams.
const MIN_STREAMED_BACKLOG: u64 = 64;

impl FetchPlanner<'_> {
    /// Requests a fetch of each publisher in a topic rumor on which this node is far behind.
    pub(crate) fn fetch_topic_backlogs(&mut self, received: &DatagramMetadata, offered: &[DigestEntry]) {
        let &DatagramMetadata { now, source_address: from, sender, .. } = received;
        let backlogs: Vec<_> =
            offered.iter().copied().filter(|entry| self.should_stream_backlog(received, entry)).collect();
        if !backlogs.is_empty() && self.address_validator.is_validated(from, now.moment) {
            self.request_fetches(now, from, sender.id, &backlogs, Bulk::Backlog);
        }
    }

    /// Returns the publishers on which this node is still far behind after applying the pulled `deltas`.
    pub(crate) fn remaining_topic_backlogs(
        &self,
        received: &DatagramMetadata,
        deltas: &[Delta],
    ) -> Vec<DigestEntry> {
        deltas
            .iter()
            .filter(|delta| self.transfers.needs.is_update_awaited(delta.owner))
            .filter(|delta| delta.entries.iter().any(|(key, _)| key.is_publication()))
            .map(|delta| DigestEntry { max: delta.max, ..delta.digest_entry() })
            .filter(|entry| self.should_stream_backlog(received, entry))
            .collect()
    }

    fn should_stream_backlog(&self, received: &DatagramMetadata, offered: &DigestEntry) -> bool {
        let local = self.cluster.digest_entry(offered.id);
        let is_far_behind = offered.certificate_heartbeat().is_none()
            && local.generation == offered.generation
            && offered.max.0.saturating_sub(local.max.0) >= MIN_STREAMED_BACKLOG;
        // Without streams, a fetch would fall back to one version per request, which is slower than pulls.
        is_far_behind
            && self
                .routes
                .stream_address(received.sender.id)
                .is_some_and(|address| !self.transfers.streams.is_blocked(address, received.now.moment))
    }
}
