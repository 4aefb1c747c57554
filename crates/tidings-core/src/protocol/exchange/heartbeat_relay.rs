//! Chooses the heartbeats that a message relays, and expands the short ones that it receives.

use crate::protocol::digest::{self, LivenessPiggyback};
use crate::protocol::failure::detector_state::DetectorState;
use crate::protocol::peers::address_book::AddressBook;
use crate::state::cluster::Cluster;
use crate::state::cluster::endpoint_state::EndpointState;
use crate::types::config::Config;
use crate::types::digest_entry::HeartbeatEntry;
use crate::types::node_name::NodeId;
use crate::types::rng::Rng;
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;
use crate::types::version::Heartbeat;
use crate::wire::message::{CompactDuration, Sender, ShortHeartbeat, ShortHeartbeats};

/// Chooses which heartbeats a message relays, rotating through all nodes.
pub(crate) struct HeartbeatRelay<'a> {
    pub config: &'a Config,
    pub cluster: &'a Cluster,
    pub address_book: &'a AddressBook,
    pub detector: &'a DetectorState,
    pub heartbeat_cursor: &'a mut usize,
    pub short_heartbeat_cursor: &'a mut usize,
    pub rng: &'a mut Rng,
}

impl HeartbeatRelay<'_> {
    /// Returns whether heartbeats may be relayed in their short (compact) encoding. Full heartbeats are
    /// needed while any node is unreachable or suspected, or if gossip is restricted to neighbours.
    pub(crate) fn can_use_short_heartbeats(&self) -> bool {
        let is_unquestioned = self.cluster.members_in(MemberState::Unreachable).is_empty()
            && self.detector.troubled.suspected().is_empty();
        is_unquestioned && !self.address_book.has_neighbours()
    }

    /// Fills an ACK of up to `max_bytes` to a peer that is in sync with short heartbeats, if this node has just slept.
    /// The nodes of one machine sleep together, and then each needs proof of all the others.
    pub(crate) fn fill_ack_after_sleep(
        &mut self,
        now: Moment,
        piggyback: &mut LivenessPiggyback,
        max_bytes: usize,
    ) {
        // The rounded age of a short heartbeat would make peers forget an unreachable node early.
        if now >= self.detector.extra_heartbeats_until
            || !self.cluster.members_in(MemberState::Unreachable).is_empty()
            || self.address_book.has_neighbours()
        {
            return;
        }
        let count = digest::max_short_heartbeats(piggyback, max_bytes);
        if count > self.config.heartbeats {
            if let Some(replaced) = &piggyback.short_heartbeats {
                *self.short_heartbeat_cursor = replaced.first as usize;
            }
            // A batch cannot wrap around, so the last one overlaps its predecessor instead of being short.
            let node_count = self.cluster.endpoints().len();
            *self.short_heartbeat_cursor =
                (*self.short_heartbeat_cursor % node_count).min(node_count.saturating_sub(count));
            piggyback.short_heartbeats = self.next_short_heartbeats(now, count);
        }
    }

    /// Returns the next batch of short (compactly encoded) heartbeats, rotating through all nodes in order of
    /// id.
    pub(crate) fn next_short_heartbeats(&mut self, now: Moment, count: usize) -> Option<ShortHeartbeats> {
        let endpoints = self.cluster.endpoints();
        let start_index = *self.short_heartbeat_cursor % endpoints.len();
        let selected_nodes = endpoints.iter_from_index(start_index).take(count);
        let to_short_heartbeat = |(_, endpoint): (NodeId, &EndpointState)| {
            #[allow(clippy::cast_possible_truncation)] // Only the low 16 bits are sent.
            let round = endpoint.heartbeat.0 as u16;
            ShortHeartbeat {
                round,
                age: CompactDuration::from_duration(now.since(endpoint.heartbeat_authored_at)),
            }
        };
        let short_heartbeats: Vec<_> = selected_nodes.map(to_short_heartbeat).collect();
        *self.short_heartbeat_cursor = start_index + short_heartbeats.len();
        Some(ShortHeartbeats { first: u32::try_from(start_index).ok()?, short_heartbeats })
    }

    /// Reconstructs a full heartbeat from a short one. `node_index` is the node's position in order of id, so
    /// the sender must be in sync with this node. Returns `None` if the heartbeat is not newer than the known
    /// one, or is this node's own.
    pub(crate) fn expand_short_heartbeat(
        &self,
        node_index: usize,
        short_heartbeat: &ShortHeartbeat,
    ) -> Option<HeartbeatEntry> {
        let (id, endpoint) = self.cluster.endpoints().iter_from_index(node_index).next()?;
        let known_heartbeat = endpoint.heartbeat.0;
        #[allow(clippy::cast_possible_truncation)] // Only the low 16 bits are compared.
        let rounds_ahead = short_heartbeat.round.wrapping_sub(known_heartbeat as u16).cast_signed();
        let rounds = u64::try_from(rounds_ahead).ok().filter(|rounds| *rounds > 0)?;
        let heartbeat = Heartbeat(known_heartbeat.checked_add(rounds)?);
        // The sender has rounded the age up. A departed node's last heartbeat may be hours old, and says when the
        // node is forgotten, so its age is rounded down instead.
        let age = CompactDuration(short_heartbeat.age.0.saturating_sub(endpoint.has_departed().into()));
        let heartbeat_entry =
            HeartbeatEntry { id, generation: endpoint.generation(), heartbeat, age: age.to_duration() };
        (id != self.cluster.local_id()).then_some(heartbeat_entry)
    }

    /// Returns the heartbeats to relay, omitting the `requester`'s own. First come nodes whose suspicion was
    /// refuted, because others may still suspect them. Then come up to `max_live` live nodes in rotation, so
    /// that each is relayed equally often.
    pub(crate) fn next_heartbeats(
        &mut self,
        now: Moment,
        requester: Option<Sender>,
        max_live: usize,
    ) -> Vec<HeartbeatEntry> {
        let live_ids = self.cluster.live_members();
        let heartbeat_entry_of = |id: NodeId| Some(self.cluster.endpoint(id)?.heartbeat_entry(id, now));
        let live_to_send = max_live.min(live_ids.len());
        let refutations = self.detector.troubled.refuted();
        let refuted_to_send = refutations.len().min(self.config.heartbeats);
        let mut heartbeats = Vec::with_capacity(live_to_send + refuted_to_send);
        let refuted_offset = *self.heartbeat_cursor % refutations.len().max(1);
        let refuted_ids = refutations.iter().cycle().skip(refuted_offset).take(refuted_to_send).copied();
        heartbeats.extend(
            refuted_ids
                .filter(|&id| requester.is_none_or(|requester| requester.id != id))
                .filter_map(heartbeat_entry_of),
        );
        let (before_cursor, from_cursor) =
            live_ids.split_at(self.heartbeat_cursor.checked_rem(live_ids.len()).unwrap_or(0));
        let selected_ids = from_cursor.iter().chain(before_cursor).take(live_to_send).copied();
        heartbeats.extend(
            selected_ids
                .filter(|&id| requester.is_none_or(|requester| requester.id != id))
                .filter_map(heartbeat_entry_of),
        );
        *self.heartbeat_cursor =
            self.next_heartbeat_cursor(live_ids.len(), live_to_send, live_to_send.max(refuted_to_send));
        heartbeats
    }

    /// Returns the position in the list of live nodes at which the next message starts relaying heartbeats:
    /// normally the current position plus `step`. The current message relayed the heartbeats of `sent_count`
    /// of the `live_count` live nodes.
    ///
    /// About every fourth pass through the list skips one extra position. Otherwise peers that gossip with
    /// this node in a fixed order, such as the leaves of a star, could get the same few heartbeats forever.
    fn next_heartbeat_cursor(&mut self, live_count: usize, sent_count: usize, step: usize) -> usize {
        let next_position = self.heartbeat_cursor.wrapping_add(step);
        if sent_count == live_count || *self.heartbeat_cursor % live_count + step < live_count {
            return next_position;
        }
        next_position.wrapping_add(usize::from(self.rng.random_below(4) == 0))
    }
}
