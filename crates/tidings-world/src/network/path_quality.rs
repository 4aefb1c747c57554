//! What a path can carry under the current faults. The checker derives its deadlines from this.

use std::time::Duration;

use super::{LinkFault, Links, Network, SEGMENT_BYTES, STREAM_QUEUE_DELAY, StreamFault};
use crate::sim_node::NodeIndex;

/// The datagram size that the protocol requires of every path.
const MIN_PATH_MTU: usize = 512;
/// With more loss than this, in thousandths, delivery times have too long a tail for a deadline.
const MAX_LOSS: u32 = 100;

/// The properties of a path on which a request and its response get through.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PathQuality {
    pub(crate) round_trip: Duration,
    pub(crate) is_lossy: bool,
    pub(crate) carries_streams: bool,
}

impl Network {
    /// Returns the quality of the path on which `receiver` fetches from `source`, or `None` if either direction
    /// is cut or loses too much.
    pub(crate) fn path_quality(&self, source: NodeIndex, receiver: NodeIndex) -> Option<PathQuality> {
        let mut path = PathQuality { round_trip: Duration::ZERO, is_lossy: false, carries_streams: true };
        for (from, to) in [(source, receiver), (receiver, source)] {
            let mut loss = u32::from(self.loss.0);
            for rule in self.rules.values().filter(|rule| rule.affects_link(from, to)) {
                match rule.fault() {
                    LinkFault::Cut | LinkFault::Wait { .. } | LinkFault::Largest(..MIN_PATH_MTU) => {
                        return None;
                    }
                    LinkFault::Loss(share)
                    | LinkFault::Damage(share)
                    | LinkFault::Bursts { loss: share, .. } => loss += u32::from(share.0),
                    LinkFault::Hold { most, .. } => path.round_trip += most,
                    LinkFault::Largest(bytes) => path.carries_streams &= bytes >= SEGMENT_BYTES,
                    LinkFault::Duplicates(_) | LinkFault::Streams(_) => {}
                }
            }
            if loss > MAX_LOSS {
                return None;
            }
            path.is_lossy |= loss > 0;
            path.carries_streams &= self.stream_fault(from, to) == StreamFault::None;
            path.round_trip += self.link_latency(from, to).1 + self.tail + self.hold;
            if self.fair_share(from, to, &[]).is_some() {
                path.round_trip += STREAM_QUEUE_DELAY;
            }
        }
        Some(path)
    }

    /// Returns the bytes per second that `from` can send to `to` while all `senders` gossip, or `None` if there is
    /// no limit. Nodes that share an uplink split it between them.
    pub(crate) fn gossip_share(
        &self,
        from: NodeIndex,
        to: NodeIndex,
        senders: &[NodeIndex],
    ) -> Option<usize> {
        let uplink_shares = self.bottlenecks.values().filter_map(|bottleneck| {
            let Links::FromAny(sharers) = &bottleneck.links else { return None };
            let sender_count = senders.iter().filter(|sender| sharers.contains(sender)).count().max(1);
            sharers.contains(&from).then(|| bottleneck.bytes_per_second.get() as usize / sender_count)
        });
        uplink_shares.chain(self.fair_share(from, to, &[])).min()
    }

    /// Returns the bytes per second that `source` can send to `receiver` while it also sends to `rivals`, or
    /// `None` if there is no limit.
    pub(crate) fn fair_share(
        &self,
        source: NodeIndex,
        receiver: NodeIndex,
        rivals: &[NodeIndex],
    ) -> Option<usize> {
        let on_path =
            self.bottlenecks.values().filter(|bottleneck| bottleneck.links.contains(source, receiver));
        let shares = on_path.map(|bottleneck| {
            let competes =
                |&&rival: &&NodeIndex| rival != receiver && bottleneck.links.contains(source, rival);
            bottleneck.bytes_per_second.get() as usize / (1 + rivals.iter().filter(competes).count())
        });
        shares.chain(self.bandwidth.map(|rate| rate.get() as usize)).min()
    }
}
