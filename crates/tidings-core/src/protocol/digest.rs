//! Builds the messages of a gossip exchange (SYN, ACK, ACK2 and PUSH), each filled up to the datagram size.
//!
//! The exchange is Scuttlebutt reconciliation, except that a SYN never carries the whole digest. It carries a
//! hash of the digest (the summary) and the entries that changed recently. If those do not explain a
//! difference, it adds a sketch (an invertible Bloom lookup table) or a window (the complete digest for a
//! range of ids). `compare` finds out which side lacks what, and `delta_packer` chooses the deltas that fit.

mod compare;
mod delta_packer;
mod fingerprints;
pub(crate) mod unreachable_xor_sums;

use crate::state::cluster::Cluster;
use crate::state::cluster::digest_sketch::Sketch;
use crate::state::cluster::recent_changes::RecentChange;
use crate::types::config::Config;
use crate::types::counter_plausibility;
use crate::types::digest_entry::{DigestEntry, HeartbeatEntry, SketchCell};
use crate::types::digest_summary::Summary;
use crate::types::node_name::NodeId;
use crate::types::rng::Rng;
use crate::types::snapshot::MemberState;
use crate::types::time::{Moment, Time};
use crate::wire::message::{
    Ack, Cookie, DeltaBatch, DigestWindow, Evidence, Push, Sender, ShortHeartbeats, Syn, WriteQuota,
};
use crate::wire::size;
use compare::{DigestComparison, PeerDigest, SamplingLimits, compare_syn, guess_unlisted_peer_entries};
pub(crate) use compare::{find_outdated_peer_entries, infer_unlisted_differences};
use delta_packer::{
    DeltaPacker, MIN_DELTA_LEN, OwnerSpaceLimit, PackedDeltas, STREAM_THRESHOLD_DATAGRAMS,
    append_entries_that_fit,
};
pub(crate) use fingerprints::{resolve_missing_fingerprints, syn_uses_fingerprints};

/// The failure detection and flow control data that is piggybacked on gossip messages, in addition to digests
/// and deltas.
#[derive(Debug, Clone, Default)]
pub(crate) struct LivenessPiggyback {
    pub heartbeats: Vec<HeartbeatEntry>,
    pub evidence: Vec<Evidence>,
    /// Compact heartbeats, which replace `heartbeats` if the receiver has the same digest as this node.
    pub short_heartbeats: Option<ShortHeartbeats>,
    /// This node's write quota. `None` if its writes are not limited.
    pub write_quota: Option<WriteQuota>,
}

/// The choices that the caller makes for a SYN: pull-only or not, the cookie to echo, and how much of the
/// digest to include.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SynOptions {
    pub is_pull: bool,
    pub cookie: Option<Cookie>,
    pub digest_scope: DigestScope,
}

/// The part of the local digest that a SYN describes. Recently changed entries are included in every case, as
/// far as they fit.
#[derive(Debug, Clone, Copy)]
pub(crate) enum DigestScope {
    /// Only the recently changed digest entries.
    RecentChanges,
    /// The recently changed entries, plus a sketch (an invertible Bloom lookup table) of the whole digest,
    /// with at most this many cells.
    Sketch(usize),
    /// The recently changed entries, plus the complete digest for a range of node ids that starts at this id.
    Window(NodeId),
}

/// Builds a SYN of at most `datagram_size` bytes.
pub(crate) fn build_syn(
    cluster: &Cluster,
    piggyback: LivenessPiggyback,
    options: SynOptions,
    datagram_size: usize,
) -> Syn {
    let SynOptions { is_pull, cookie, digest_scope } = options;
    let cookie_len = if cookie.is_some() { size::COOKIE_SECTION_LEN } else { 0 };
    let mut remaining_bytes =
        datagram_size.saturating_sub(size::MESSAGE_OVERHEAD + size::LIST_OVERHEAD + cookie_len);
    let unreachable_sums = unreachable_xor_sums::xor_sums(cluster.members_in(MemberState::Unreachable));
    remaining_bytes = remaining_bytes.saturating_sub(size::unreachable_sums_len(&unreachable_sums));
    let LivenessPiggyback { heartbeats, evidence, write_quota, .. } =
        trim_piggyback(piggyback, &mut remaining_bytes);
    let mut digest_entries = Vec::new();
    let mut fingerprints = None;
    let mut sketch = Vec::new();
    let mut window = None;
    let mut entry_capacity = remaining_bytes;
    match digest_scope {
        DigestScope::RecentChanges => {
            fingerprints = fingerprints::recent_change_fingerprints(
                cluster,
                remaining_bytes.saturating_sub(size::LIST_OVERHEAD + 1) / size::FINGERPRINT_LEN,
            );
        }
        // The sketch gets space first, because a receiver that can decode it needs no digest entries.
        DigestScope::Sketch(max_cells) => {
            sketch = sketch_cells_within_limits(cluster, max_cells, remaining_bytes);
            entry_capacity = entry_capacity.saturating_sub(
                size::LIST_OVERHEAD + sketch.iter().map(size::sketch_cell_len).sum::<usize>(),
            );
        }
        DigestScope::Window(_) => entry_capacity = remaining_bytes / 2,
    }
    entry_capacity = entry_capacity.saturating_sub(size::fingerprints_len(fingerprints.as_ref()));
    remaining_bytes = remaining_bytes.saturating_sub(size::fingerprints_len(fingerprints.as_ref()));
    let is_listed = |change: &&RecentChange| {
        change.id != cluster.local_id() && (fingerprints.is_none() || !change.is_new_owner())
    };
    for change in cluster.recent_changes().newest_first().filter(is_listed) {
        let digest_entry = cluster.digest_entry(change.id);
        let Some(capacity_left) = entry_capacity.checked_sub(size::digest_entry_len(&digest_entry)) else {
            break;
        };
        entry_capacity = capacity_left;
        remaining_bytes -= size::digest_entry_len(&digest_entry);
        digest_entries.push(digest_entry);
    }
    if let DigestScope::Window(first_id) = digest_scope {
        window = build_window(cluster, first_id, remaining_bytes);
    }
    Syn {
        is_pull,
        summary: cluster.summary(),
        heartbeats,
        evidence,
        digest_entries,
        fingerprints,
        sketch,
        window,
        cookie,
        write_quota,
        unreachable: unreachable_sums,
        rejected: Vec::new(),
    }
}

/// Returns the leading cells of this node's sketch (an invertible Bloom lookup table of its digest): at most
/// `max_cells`, and no more than fit in `max_bytes`.
fn sketch_cells_within_limits(cluster: &Cluster, max_cells: usize, max_bytes: usize) -> Vec<SketchCell> {
    let mut remaining_bytes = max_bytes.saturating_sub(size::LIST_OVERHEAD);
    let cells = cluster.sketch().map_or(&[][..], Sketch::cells);
    let mut fitting_cells = Vec::new();
    for cell in cells.iter().take(max_cells) {
        let Some(bytes_left) = remaining_bytes.checked_sub(size::sketch_cell_len(cell)) else { break };
        remaining_bytes = bytes_left;
        fitting_cells.push(*cell);
    }
    fitting_cells
}

/// The size of the digest window in a PUSH, counted in digest entries of the maximum size. Each PUSH
/// describes the next range of node ids, so describing a thousand nodes takes at most 125 rounds.
const PUSH_WINDOW_ENTRIES: usize = 8;

/// Builds a PUSH, the only message of a push-mode gossip round, of at most `max_bytes`. It carries the deltas
/// of recently changed nodes, and this node's digest for a range of node ids that starts at `window_start`.
///
/// `superseded_receiver` is normally `None`. If the PUSH goes to an old process whose node name now belongs
/// to a later incarnation, pass the digest entry that the old process sent for itself. The PUSH then carries
/// only the later incarnation's state and address, because the old process may have no other way to learn
/// that another process uses its name.
pub(crate) fn build_push(
    cluster: &Cluster,
    piggyback: LivenessPiggyback,
    window_start: NodeId,
    superseded_receiver: Option<DigestEntry>,
    now: Moment,
    max_bytes: usize,
    datagram_size: usize,
) -> Push {
    let mut remaining_bytes = max_bytes
        .saturating_sub(size::MESSAGE_OVERHEAD + 4 * size::LIST_OVERHEAD + size::DIGEST_WINDOW_OVERHEAD);
    let LivenessPiggyback { heartbeats, evidence, .. } = trim_piggyback(piggyback, &mut remaining_bytes);
    let max_window_len = if superseded_receiver.is_some() {
        0
    } else {
        size::DIGEST_WINDOW_OVERHEAD + PUSH_WINDOW_ENTRIES * size::MAX_DIGEST_ENTRY_LEN
    };
    let window_len = remaining_bytes.min(max_window_len);
    let window = build_window(cluster, window_start, window_len);
    remaining_bytes -= window_len;
    let peer_lacks = match superseded_receiver {
        Some(receiver_entry) => vec![receiver_entry],
        None => guess_unlisted_peer_entries(cluster, &PeerDigest::new()),
    };
    let mut packer = DeltaPacker::new(cluster, &peer_lacks, now, remaining_bytes, datagram_size);
    let PackedDeltas { deltas, used_bytes } =
        packer.pack_message(remaining_bytes, OwnerSpaceLimit::HalfOfRemaining);
    let remainder = packer.unsent_updates(&deltas);
    remaining_bytes -= used_bytes;
    let mut digest_entries = Vec::new();
    let mut oversized_owners = Vec::new();
    append_entries_that_fit(&remainder.oversized_owners, &mut oversized_owners, &mut remaining_bytes);
    append_entries_that_fit(&remainder.unsent_owners, &mut digest_entries, &mut remaining_bytes);
    Push {
        summary: cluster.summary(),
        heartbeats,
        evidence,
        digest_entries,
        window,
        deltas,
        oversized: oversized_owners,
    }
}

/// Builds a digest window (the digest for a range of node ids) that starts at `first_id` and has as many
/// consecutive entries as fit in `max_bytes`. Returns `None` if the header or the first entry does not fit.
pub(crate) fn build_window(cluster: &Cluster, first_id: NodeId, max_bytes: usize) -> Option<DigestWindow> {
    let mut remaining_bytes = max_bytes.checked_sub(size::DIGEST_WINDOW_OVERHEAD)?;
    let mut digest_entries = Vec::new();
    for digest_entry in cluster.digest_entries_from(first_id) {
        match remaining_bytes.checked_sub(size::digest_entry_len(&digest_entry)) {
            Some(bytes_left) => remaining_bytes = bytes_left,
            None if digest_entries.is_empty() => return None,
            None => {
                return Some(DigestWindow {
                    first: first_id,
                    last: NodeId(digest_entry.id.0 - 1),
                    digest_entries,
                });
            }
        }
        digest_entries.push(digest_entry);
    }
    Some(DigestWindow { first: first_id, last: NodeId(u64::MAX), digest_entries })
}

/// The size limits for the response to a SYN.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AckSizeLimits {
    /// The maximum size of the ACK in bytes, which is smaller than a datagram if the initiator's address is
    /// not validated.
    pub max_ack_bytes: usize,
    /// The maximum size of a datagram to the initiator, in bytes.
    pub datagram_size: usize,
    /// The maximum number of additional datagrams with deltas that may be sent before the ACK.
    pub max_datagrams_before_ack: usize,
}

impl AckSizeLimits {
    fn sampling_limits(&self) -> SamplingLimits {
        let response_bytes = self.max_ack_bytes + self.max_datagrams_before_ack * self.datagram_size;
        let far_behind_bytes = response_bytes + STREAM_THRESHOLD_DATAGRAMS * self.datagram_size;
        SamplingLimits {
            max_unknown_owners: far_behind_bytes / MIN_DELTA_LEN,
            sample_len: response_bytes / MIN_DELTA_LEN,
        }
    }
}

/// The messages that respond to a SYN, and what comparing the two digests revealed.
pub(crate) struct SynResponse {
    /// Batches of deltas to send as ACK2s before the ACK. They go first so that the ACK correctly describes
    /// what is still missing when it arrives.
    pub batches_before_ack: Vec<DeltaBatch>,
    pub ack: Ack,
    /// Whether the SYN shows that this node lacks updates that the initiator has.
    pub is_local_node_behind: bool,
    /// Whether deltas or digest entries were omitted for lack of space.
    pub is_truncated: bool,
    /// Whether the initiator cannot keep up with writes. This is the case if it still lacks a large amount of
    /// data from nodes that it listed in its SYN and already knows in their current incarnation. Data from
    /// other nodes does not count, because a newly joined initiator lacks that too.
    pub is_initiator_lagging: bool,
}

/// Builds the response to `syn`: the ACK, and any batches of deltas that precede the ACK. `sender_entry` is
/// the initiator's digest entry for itself, from the message header.
pub(crate) fn build_ack(
    cluster: &Cluster,
    sender_entry: &DigestEntry,
    syn: &Syn,
    mut piggyback: LivenessPiggyback,
    rng: &mut Rng,
    now: Moment,
    limits: AckSizeLimits,
) -> SynResponse {
    let AckSizeLimits { max_ack_bytes, datagram_size, max_datagrams_before_ack } = limits;
    let max_ack_bytes =
        if planted!(OverfillsDatagrams) { max_ack_bytes.saturating_add(400) } else { max_ack_bytes };
    let summary = cluster.summary();
    if summary == syn.summary {
        return build_ack_for_equal_summaries(summary, piggyback, max_ack_bytes);
    }
    let capacity = ack_capacity(max_ack_bytes, piggyback.write_quota.as_ref());
    let DigestComparison {
        outdated_local_entries: mut local_lacks,
        outdated_peer_entries: peer_lacks,
        is_peer_certainly_behind,
        is_sampled,
        peer_digest,
        mut missing_fingerprints,
    } = compare_syn(cluster, sender_entry, syn, limits.sampling_limits(), rng);
    let is_responder_behind = !local_lacks.is_empty() || !missing_fingerprints.is_empty();
    if syn.is_pull {
        local_lacks.clear();
        missing_fingerprints.clear();
    }
    let known_sender_entry = cluster.digest_entry(sender_entry.id);
    if known_sender_entry.generation > sender_entry.generation {
        // Mention the later incarnation, so that a leaving node does not mistake this ACK for a confirmation
        // of its departure.
        local_lacks.push(known_sender_entry);
    }
    let missing_len = size::missing_fingerprints_len(&missing_fingerprints);
    let requests_len = local_lacks.iter().map(size::digest_entry_len).sum::<usize>() + missing_len;
    // A peer that is far behind has probably missed verdicts too, and must not have to catch up first.
    let evidence_len = piggyback.evidence.iter().map(size::evidence_len).reduce(usize::saturating_add);
    let evidence_section_len = evidence_len.map_or(0, |len| size::LIST_OVERHEAD + len);
    let reserved_bytes = (requests_len + evidence_section_len).min(capacity / 3);
    let mut packer = DeltaPacker::new(cluster, &peer_lacks, now, capacity - reserved_bytes, datagram_size);
    let max_batches = if is_peer_certainly_behind { max_datagrams_before_ack } else { 0 };
    let batches_before_ack =
        pack_batches_before_ack(&mut packer, max_batches, capacity - reserved_bytes, datagram_size);
    let mut packed = packer.pack_message(capacity - reserved_bytes, OwnerSpaceLimit::HalfOfRemaining);
    if packed.deltas.is_empty() {
        // Retry without the reservation. Otherwise a delta that fills a whole datagram would have to wait for
        // an exchange in which this node requests nothing.
        packed = packer.pack_message(capacity, OwnerSpaceLimit::HalfOfRemaining);
    }
    let PackedDeltas { deltas, used_bytes } = packed;
    let remainder = packer.unsent_updates(&deltas);
    let mut remaining_bytes = capacity - used_bytes;
    let mut digest_entries = Vec::new();
    let mut oversized_owners = Vec::new();
    // The requests go first, so that they get the space that was reserved for them. A leaving node relies on
    // that.
    append_entries_that_fit(&local_lacks, &mut digest_entries, &mut remaining_bytes);
    missing_fingerprints
        .truncate(remaining_bytes.saturating_sub(size::LIST_OVERHEAD) / size::FINGERPRINT_LEN);
    remaining_bytes -= size::missing_fingerprints_len(&missing_fingerprints);
    append_entries_that_fit(&remainder.oversized_owners, &mut oversized_owners, &mut remaining_bytes);
    let write_quota = piggyback.write_quota.take();
    let LivenessPiggyback { heartbeats, evidence, .. } = trim_piggyback(piggyback, &mut remaining_bytes);
    let is_truncated = is_sampled
        || remainder.remaining_bytes > 0
        || digest_entries.len() < local_lacks.len()
        || oversized_owners.len() < remainder.oversized_owners.len();
    append_entries_that_fit(&remainder.unsent_owners, &mut digest_entries, &mut remaining_bytes);
    let is_initiator_lagging =
        remainder.is_receiver_lagging(|id| peer_digest.contains_key(&id), datagram_size);
    let ack = Ack {
        heartbeats,
        evidence,
        digest_entries,
        missing: missing_fingerprints,
        deltas,
        oversized: oversized_owners,
        is_far_behind: is_sampled || remainder.remaining_bytes > STREAM_THRESHOLD_DATAGRAMS * datagram_size,
        write_quota,
        ..empty_ack(summary)
    };
    SynResponse {
        batches_before_ack,
        ack,
        is_local_node_behind: is_responder_behind,
        is_truncated,
        is_initiator_lagging,
    }
}

/// Returns how many short heartbeats fit beside the rest of `piggyback`, in an ACK to a peer that is in sync.
pub(crate) fn max_short_heartbeats(piggyback: &LivenessPiggyback, max_ack_bytes: usize) -> usize {
    let mut remaining_bytes = max_ack_bytes.saturating_sub(size::MESSAGE_OVERHEAD);
    trim_piggyback(piggyback.clone(), &mut remaining_bytes);
    let empty_len = size::short_heartbeats_len(&ShortHeartbeats { first: 0, short_heartbeats: Vec::new() });
    remaining_bytes.saturating_sub(empty_len) / size::SHORT_HEARTBEAT_LEN
}

/// Builds the response to a SYN whose summary (digest hash) equals this node's. The two nodes hold the same
/// state, so the ACK carries only piggybacked data, such as heartbeats.
fn build_ack_for_equal_summaries(
    summary: Summary,
    piggyback: LivenessPiggyback,
    max_ack_bytes: usize,
) -> SynResponse {
    let mut remaining_bytes = max_ack_bytes.saturating_sub(size::MESSAGE_OVERHEAD);
    let LivenessPiggyback { heartbeats, evidence, short_heartbeats, write_quota } =
        trim_piggyback(piggyback, &mut remaining_bytes);
    let short_heartbeats = short_heartbeats.filter(|run| size::short_heartbeats_len(run) <= remaining_bytes);
    let ack = Ack { heartbeats, short_heartbeats, evidence, write_quota, ..empty_ack(summary) };
    SynResponse {
        batches_before_ack: Vec::new(),
        ack,
        is_local_node_behind: false,
        is_truncated: false,
        is_initiator_lagging: false,
    }
}

pub(crate) fn empty_ack(summary: Summary) -> Ack {
    Ack {
        summary,
        heartbeats: Vec::new(),
        short_heartbeats: None,
        evidence: Vec::new(),
        digest_entries: Vec::new(),
        missing: Vec::new(),
        deltas: Vec::new(),
        oversized: Vec::new(),
        is_far_behind: false,
        cookie: None,
        write_quota: None,
        newcomer: None,
        outdated: Vec::new(),
        accepts_watch: false,
        health_notice: None,
    }
}

/// Packs deltas into up to `max_datagrams` ACK2s, until the remaining deltas fit in the `ack_capacity` bytes
/// of the ACK itself.
fn pack_batches_before_ack(
    packer: &mut DeltaPacker<'_>,
    max_datagrams: usize,
    ack_capacity: usize,
    datagram_size: usize,
) -> Vec<DeltaBatch> {
    let mut batches = Vec::new();
    while batches.len() < max_datagrams && packer.has_more_bytes_than(ack_capacity) {
        let PackedDeltas { deltas, .. } =
            packer.pack_message(ack2_capacity(datagram_size), OwnerSpaceLimit::WholeMessage);
        if deltas.is_empty() {
            break;
        }
        batches.push(DeltaBatch { deltas, ..DeltaBatch::default() });
    }
    batches
}

fn ack_capacity(max_ack_bytes: usize, write_quota: Option<&WriteQuota>) -> usize {
    max_ack_bytes.saturating_sub(
        size::MESSAGE_OVERHEAD
            + 4 * size::LIST_OVERHEAD
            + size::MAX_VARINT_LEN
            + size::SECTION_OVERHEAD
            + size::COOKIE_SECTION_LEN
            + size::quota_len(write_quota),
    )
}

fn ack2_capacity(datagram_size: usize) -> usize {
    datagram_size.saturating_sub(size::MESSAGE_OVERHEAD + 2 * size::LIST_OVERHEAD)
}

/// Builds up to `max_datagrams` ACK2s with the deltas that are newer than the entries in `peer_digest`. Also
/// returns whether the peer cannot keep up with writes: it still lacks a large amount of data from nodes that
/// it already knows in their current incarnation.
pub(crate) fn build_ack2s(
    cluster: &Cluster,
    peer_digest: &[DigestEntry],
    now: Moment,
    datagram_size: usize,
    max_datagrams: usize,
) -> (Vec<DeltaBatch>, bool) {
    let capacity = ack2_capacity(datagram_size);
    let mut packer = DeltaPacker::new(
        cluster,
        &outdated_digest_entries(cluster, peer_digest),
        now,
        capacity,
        datagram_size,
    );
    let mut batches = Vec::new();
    let mut last_batch_spare_bytes = capacity;
    while batches.len() < max_datagrams {
        let owner_limit = if batches.len() + 1 < max_datagrams {
            OwnerSpaceLimit::WholeMessage
        } else {
            OwnerSpaceLimit::HalfOfRemaining
        };
        let PackedDeltas { deltas, used_bytes } = packer.pack_message(capacity, owner_limit);
        if deltas.is_empty() {
            break;
        }
        last_batch_spare_bytes = capacity - used_bytes;
        batches.push(DeltaBatch { deltas, ..DeltaBatch::default() });
    }
    let remainder = packer.unsent_updates(&[]);
    let oversized_owners = &remainder.oversized_owners;
    if batches.is_empty() && !oversized_owners.is_empty() {
        batches.push(DeltaBatch::default());
    }
    if let Some(last_batch) = batches.last_mut() {
        last_batch.is_far_behind = remainder.remaining_bytes > STREAM_THRESHOLD_DATAGRAMS * datagram_size;
        append_entries_that_fit(oversized_owners, &mut last_batch.oversized, &mut last_batch_spare_bytes);
    }
    let is_peer_lagging = remainder.is_receiver_lagging(|_| true, datagram_size);
    (batches, is_peer_lagging)
}

/// Returns the entries of `peer_digest` for which this node has newer state.
fn outdated_digest_entries(cluster: &Cluster, peer_digest: &[DigestEntry]) -> Vec<DigestEntry> {
    peer_digest
        .iter()
        .filter(|digest_entry| cluster.compare_digest_entry(digest_entry).is_gt())
        .copied()
        .collect()
}

/// Builds one batch of at most `max_bytes` with the deltas that are newer than the entries in `peer_digest`.
/// Also returns the entries of `peer_digest` that are out of date but got no delta in the batch.
pub(crate) fn build_delta_batch(
    cluster: &Cluster,
    peer_digest: &[DigestEntry],
    now: Moment,
    max_bytes: usize,
    datagram_size: usize,
) -> (DeltaBatch, Vec<DigestEntry>) {
    let peer_lacks = outdated_digest_entries(cluster, peer_digest);
    let mut packer = DeltaPacker::new(cluster, &peer_lacks, now, max_bytes, datagram_size);
    let PackedDeltas { deltas, used_bytes } =
        packer.pack_message(max_bytes, OwnerSpaceLimit::HalfOfRemaining);
    let mut oversized_owners = Vec::new();
    let mut remaining_bytes = max_bytes - used_bytes;
    append_entries_that_fit(
        &packer.unsent_updates(&deltas).oversized_owners,
        &mut oversized_owners,
        &mut remaining_bytes,
    );
    let has_delta = |digest_entry: &DigestEntry| deltas.iter().any(|delta| delta.owner == digest_entry.id);
    let unsent_entries = peer_lacks.into_iter().filter(|digest_entry| !has_delta(digest_entry)).collect();
    (DeltaBatch { deltas, oversized: oversized_owners, is_far_behind: false }, unsent_entries)
}

/// Trims `piggyback` to fit in `remaining_bytes`, and subtracts its final size from `remaining_bytes`. The
/// write quota has the highest priority, then the reports of failed probes (`evidence`), then heartbeats.
fn trim_piggyback(mut piggyback: LivenessPiggyback, remaining_bytes: &mut usize) -> LivenessPiggyback {
    match remaining_bytes.checked_sub(size::quota_len(piggyback.write_quota.as_ref())) {
        Some(bytes_left) => *remaining_bytes = bytes_left,
        None => piggyback.write_quota = None,
    }
    truncate_to_fit(&mut piggyback.evidence, size::evidence_len, remaining_bytes);
    truncate_to_fit(&mut piggyback.heartbeats, size::heartbeat_len, remaining_bytes);
    piggyback
}

/// Drops items from the end of `items` until the list fits in `remaining_bytes` when encoded in a message.
/// Subtracts the encoded size from `remaining_bytes`.
fn truncate_to_fit<T>(items: &mut Vec<T>, item_len: impl Fn(&T) -> usize, remaining_bytes: &mut usize) {
    let mut section_len =
        size::LIST_OVERHEAD + size::MAX_VARINT_LEN + items.iter().map(&item_len).sum::<usize>();
    while section_len > *remaining_bytes {
        let Some(dropped_item) = items.pop() else { return };
        section_len -= item_len(&dropped_item);
    }
    if !items.is_empty() {
        *remaining_bytes -= section_len;
    }
}

/// Returns the digest entry that a message header gives for the sender's own state.
pub(crate) fn sender_digest_entry(sender: Sender) -> DigestEntry {
    DigestEntry { id: sender.id, generation: sender.heartbeat.generation, max: sender.max }
}

/// Returns whether `digest_entry` is a plausible state of another node that is newer than the replica in
/// `cluster`. Death certificates do not count.
pub(crate) fn is_replica_behind(cluster: &Cluster, now: Time, digest_entry: &DigestEntry) -> bool {
    digest_entry.id != cluster.local_id()
        && digest_entry.certificate_heartbeat().is_none()
        && counter_plausibility::is_plausible_digest_entry(now.wall, digest_entry)
        && cluster.compare_digest_entry(digest_entry).is_lt()
}

/// Makes the cluster state maintain a sketch (an invertible Bloom lookup table of its digest entries)
/// that is large enough to fill a datagram.
pub(crate) fn maintain_sketch(cluster: &mut Cluster, config: &Config) {
    cluster.enable_sketch(config.datagram / size::MIN_SKETCH_CELL_LEN);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::cluster::endpoint_map::tests::take_access_count;
    use crate::state::cluster::endpoint_state::{EndpointState, NodeRecord};
    use crate::state::cluster::simulation_support::PreloadedMembers;
    use crate::state::cluster::tests::{delta_with_one_write, single_node_cluster};
    use crate::state::phi_accrual::HeartbeatHistory;
    use crate::state::replica::Replica;
    use crate::types::key_value::{Entry, Key, Value};
    use crate::types::node_name::NodeName;
    use crate::types::state_size::StateSize;
    use crate::types::version::{Generation, Heartbeat, Version};

    fn endpoint_with_writes(name: &str, generation: u64, write_count: usize) -> (NodeId, EndpointState) {
        let now = Moment::default();
        let name = NodeName::new(name).unwrap();
        let mut replica = Replica::new(Generation(generation));
        for _ in 0..write_count {
            let entry = Entry::new(Some(Value::from("value")), Version(0));
            replica.write(replica.next_version(), [(Key::new("key").unwrap(), entry)]);
        }
        let history = HeartbeatHistory::new(now, std::time::Duration::from_secs(1));
        let id = name.id();
        let record = NodeRecord { replica, address: ([10, 0, 0, 1], 1).into(), name };
        (id, EndpointState::new(record, Heartbeat(1), now, history))
    }

    /// Creates a cluster state with a sketch and `node_count` other nodes, of which the first `changed_count`
    /// have made a second write.
    fn cluster_with_nodes(local_name: &str, node_count: u32, changed_count: u32) -> Cluster {
        let limits = StateSize { keys: 99, bytes: 9_999 };
        let (id, own_endpoint) = endpoint_with_writes(local_name, 1, 1);
        let mut cluster = Cluster::new(id, own_endpoint, limits, 1 << 24);
        let numbered_endpoint = |index: u32| {
            endpoint_with_writes(
                &format!("node-{index}"),
                1_790_000_000_000 + u64::from(index),
                1 + usize::from(index < changed_count),
            )
        };
        let endpoints: Vec<_> = (0..node_count).map(numbered_endpoint).collect();
        let history = HeartbeatHistory::new(Moment::default(), std::time::Duration::from_secs(1));
        let members = PreloadedMembers::new(endpoints.iter().map(|(id, endpoint)| (*id, endpoint)));
        cluster.preload_members(&members, Moment::default(), &history);
        cluster.enable_sketch(Sketch::MAX_CELLS);
        cluster
    }

    /// Checks that the number of nodes visited in an exchange depends on how many differ, not on how many are
    /// known. This keeps load bounded in large clusters (rule D9, overload).
    #[test]
    fn exchange_cost_scales_with_differences_not_cluster_size() {
        for node_count in [1_000, 10_000, 100_000] {
            let newer_cluster = cluster_with_nodes("ann", node_count, 10);
            let older_cluster = cluster_with_nodes("ann", node_count, 0);
            for (digest_scope, difference_count) in
                [(DigestScope::RecentChanges, 0), (DigestScope::Sketch(Sketch::MAX_CELLS), 10)]
            {
                let options = SynOptions { is_pull: false, cookie: None, digest_scope };
                take_access_count();
                let syn = build_syn(&older_cluster, LivenessPiggyback::default(), options, 1_200);
                let sender_entry = older_cluster.digest_entry(older_cluster.local_id());
                let rng = &mut Rng::new(9);
                let responder = if difference_count == 0 { &older_cluster } else { &newer_cluster };
                let limits =
                    AckSizeLimits { max_ack_bytes: 1_200, datagram_size: 1_200, max_datagrams_before_ack: 0 };
                let response = build_ack(
                    responder,
                    &sender_entry,
                    &syn,
                    LivenessPiggyback::default(),
                    rng,
                    Moment::default(),
                    limits,
                );
                assert_eq!(response.ack.deltas.len(), difference_count);
                let max_visited = 5 + 12 * difference_count;
                let visited = take_access_count();
                assert!(
                    visited <= max_visited,
                    "{visited} among {node_count}, {difference_count} of whom differ"
                );
            }
        }
    }

    #[test]
    fn backlogs_do_not_crowd_out_a_new_node() {
        let mut cluster = single_node_cluster("ann", 99);
        let mut peer_digest = Vec::new();
        for (name, version_count) in [("bob", 30), ("cid", 30), ("dan", 30), ("eve", 30), ("new", 3)] {
            for version in 1..=version_count {
                let mut delta = delta_with_one_write(name, version);
                let key = Key::new(&format!("{version:0>100}")).unwrap();
                delta.entries[0].0 = key;
                cluster.apply_delta(&delta, Moment::default(), std::time::Duration::from_secs(1));
            }
            peer_digest.push(delta_with_one_write(name, 1).digest_entry());
        }
        let new_node = DigestEntry::unknown(peer_digest.pop().unwrap().id);
        peer_digest.push(new_node);
        let (batch, _) = build_delta_batch(&cluster, &peer_digest, Moment::default(), 1_100, 1_200);
        assert!(batch.deltas.iter().any(|delta| delta.owner == new_node.id && delta.through == delta.max));
    }

    /// A seed that is busy with new nodes must answer each of them before that node gives the exchange up.
    #[test]
    fn answering_a_new_node_costs_no_more_than_the_response_holds() {
        let newcomer = cluster_with_nodes("bob", 0, 0);
        let options =
            SynOptions { is_pull: false, cookie: None, digest_scope: DigestScope::Window(NodeId(0)) };
        let syn = build_syn(&newcomer, LivenessPiggyback::default(), options, 1_200);
        let sender_entry = newcomer.digest_entry(newcomer.local_id());
        let limits =
            AckSizeLimits { max_ack_bytes: 1_200, datagram_size: 1_200, max_datagrams_before_ack: 0 };
        for node_count in [1_000, 10_000] {
            let seed = cluster_with_nodes("ann", node_count, 0);
            let rng = &mut Rng::new(9);
            let mut respond = || {
                let piggyback = LivenessPiggyback::default();
                build_ack(&seed, &sender_entry, &syn, piggyback, rng, Moment::default(), limits)
            };
            take_access_count();
            let response = respond();
            let visited = take_access_count();
            assert!(visited <= 400, "{visited} among {node_count}");
            assert!(response.ack.is_far_behind && response.is_truncated);
            assert!(response.ack.deltas.len() >= 10, "the response is full");
            assert_eq!(response.ack.digest_entries, [DigestEntry::unknown(newcomer.local_id())]);
            assert_ne!(response.ack.deltas, respond().ack.deltas, "new nodes must learn of different peers");
        }
    }
}
