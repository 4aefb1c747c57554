//! What the messages of an exchange say: the digest in a SYN, the answer in an ACK, and the rest in an ACK2. Each is
//! filled to the size of a datagram and no further.

mod compare;
mod fingerprints;
mod pack;
pub(crate) mod unreachable_sums;

use crate::state::cluster::Cluster;
use crate::state::cluster::recent_changes::RecentChange;
use crate::state::cluster::sketch::Sketch;
use crate::types::digest_entry::{DigestEntry, HeartbeatEntry, SketchCell};
use crate::types::name::NodeId;
use crate::types::rng::Rng;
use crate::types::snapshot::MemberState;
use crate::types::summary::Summary;
use crate::types::time::Moment;
use crate::wire::message::{
    Ack, Cookie, DeltaBatch, DigestWindow, Evidence, Push, ShortHeartbeats, Syn, WriteQuota,
};
use crate::wire::size;
use compare::{DigestComparison, PeerDigest, compare_syn, unlisted_recent_changes};
pub(crate) use compare::{find_peer_lacks, infer_unlisted_differences};
pub(crate) use fingerprints::{resolve_missing_fingerprints, syn_uses_fingerprints as has_marks};
use pack::{DeltaPacker, OwnerSpaceLimit, PackedDeltas, STREAM_THRESHOLD_DATAGRAMS, append_fitting_entries};

/// News of nodes' lives, which goes with an exchange whatever that is about.
#[derive(Debug, Default)]
pub(crate) struct LivenessPiggyback {
    pub heartbeats: Vec<HeartbeatEntry>,
    pub evidence: Vec<Evidence>,
    /// Short heartbeats. They replace `heads`, for a node that holds the same.
    pub short_heartbeats: Option<ShortHeartbeats>,
    /// How much this node may write, if that is limited.
    pub write_quota: Option<WriteQuota>,
}

/// The kind of a SYN, apart from the news in it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SynOptions {
    pub is_pull: bool,
    pub cookie: Option<Cookie>,
    pub digest_scope: DigestScope,
}

/// How much a SYN tells of what is held here, beyond recent changes.
#[derive(Debug, Clone, Copy)]
pub(crate) enum DigestScope {
    /// Nothing more.
    RecentChanges,
    /// A sketch of at most this many cells.
    Sketch(usize),
    /// A window that begins at this id.
    Window(NodeId),
}

/// A SYN of at most `datagram` bytes.
pub(crate) fn build_syn(
    cluster: &Cluster,
    signs: LivenessPiggyback,
    kind: SynOptions,
    datagram: usize,
) -> Syn {
    let SynOptions { is_pull, cookie, digest_scope: depth } = kind;
    let of_cookie = if cookie.is_some() { size::COOKIE_SECTION_LEN } else { 0 };
    let mut room = datagram.saturating_sub(size::MESSAGE_OVERHEAD + size::LIST_OVERHEAD + of_cookie);
    let unreachable = unreachable_sums::xor_sums(cluster.members_in(MemberState::Unreachable));
    room = room.saturating_sub(size::unreachable_sums_len(&unreachable));
    let LivenessPiggyback { heartbeats: heads, evidence, write_quota: share, .. } =
        trim_piggyback(signs, &mut room);
    let mut lines = Vec::new();
    let mut marks = None;
    let mut sketch = Vec::new();
    let mut window = None;
    let mut list = room;
    match depth {
        DigestScope::RecentChanges => {
            marks = fingerprints::recent_change_fingerprints(
                cluster,
                room.saturating_sub(size::LIST_OVERHEAD + 1) / size::FINGERPRINT_LEN,
            );
        }
        // If the receiver can read the sketch, it needs nothing else.
        DigestScope::Sketch(most) => {
            sketch = fitting_sketch_cells(cluster, most, room);
            list = list.saturating_sub(
                size::LIST_OVERHEAD + sketch.iter().map(size::sketch_cell_len).sum::<usize>(),
            );
        }
        DigestScope::Window(_) => list = room / 2,
    }
    list = list.saturating_sub(size::fingerprints_len(marks.as_ref()));
    room = room.saturating_sub(size::fingerprints_len(marks.as_ref()));
    let is_listed =
        |item: &&RecentChange| item.id != cluster.local_id() && (marks.is_none() || !item.is_new_owner());
    for item in cluster.recent_changes().newest_first().filter(is_listed) {
        let line = cluster.digest_entry(item.id);
        let Some(left) = list.checked_sub(size::digest_entry_len(&line)) else { break };
        list = left;
        room -= size::digest_entry_len(&line);
        lines.push(line);
    }
    if let DigestScope::Window(first) = depth {
        window = build_window(cluster, first, room);
    }
    Syn {
        is_pull,
        summary: cluster.summary(),
        heads,
        evidence,
        lines,
        marks,
        sketch,
        window,
        cookie,
        share,
        unreachable,
        rejected: Vec::new(),
    }
}

/// The first cells of this node's sketch: `most` of them, or as many as fit in `room`.
fn fitting_sketch_cells(cluster: &Cluster, most: usize, room: usize) -> Vec<SketchCell> {
    let mut room = room.saturating_sub(size::LIST_OVERHEAD);
    let fits = |cell: &&SketchCell| {
        let left = room.checked_sub(size::sketch_cell_len(cell));
        left.inspect(|left| room = *left).is_some()
    };
    let cells = cluster.sketch().map_or(&[][..], Sketch::cells);
    cells.iter().take(most).take_while(fits).copied().collect()
}

/// How many digest entries the window of a push has. Pushes go through all nodes in turn, so that a thousand nodes take
/// 125 rounds.
const PUSH_WINDOW_ENTRIES: usize = 8;

/// A push of at most `room` bytes of a datagram of `datagram`, with a window that begins at `window`. `outdone` is the
/// digest entry of a receiver of which a later life is known here. Then the push tells of that life alone: no other
/// node might tell the receiver of it, or where the other process of its name is.
pub(crate) fn build_push(
    cluster: &Cluster,
    signs: LivenessPiggyback,
    window: NodeId,
    outdone: Option<DigestEntry>,
    now: Moment,
    room: usize,
    datagram: usize,
) -> Push {
    let mut room =
        room.saturating_sub(size::MESSAGE_OVERHEAD + 4 * size::LIST_OVERHEAD + size::WINDOW_OVERHEAD);
    let LivenessPiggyback { heartbeats: heads, evidence, .. } = trim_piggyback(signs, &mut room);
    let most = if outdone.is_some() {
        0
    } else {
        size::WINDOW_OVERHEAD + PUSH_WINDOW_ENTRIES * size::MAX_DIGEST_ENTRY_LEN
    };
    let of_window = room.min(most);
    let window = build_window(cluster, window, of_window);
    room -= of_window;
    let news =
        outdone.map_or_else(|| unlisted_recent_changes(cluster, &PeerDigest::new()), |outdone| vec![outdone]);
    let mut queue = DeltaPacker::new(cluster, &news, now, room, datagram);
    let PackedDeltas { deltas, used_bytes: spent } =
        queue.pack_message(room, OwnerSpaceLimit::HalfOfRemaining);
    let rest = queue.remainder(&deltas);
    room -= spent;
    let mut lines = Vec::new();
    let mut large = Vec::new();
    append_fitting_entries(&rest.oversized_owners, &mut large, &mut room);
    append_fitting_entries(&rest.unsent_owners, &mut lines, &mut room);
    Push { summary: cluster.summary(), heads, evidence, lines, window, deltas, large }
}

/// All digest entries from `first` on that fit in `room`, and the ids between which these are all.
pub(crate) fn build_window(cluster: &Cluster, first: NodeId, room: usize) -> Option<DigestWindow> {
    let mut room = room.checked_sub(size::WINDOW_OVERHEAD)?;
    let mut lines = Vec::new();
    for line in cluster.digest_entries_from(first) {
        match room.checked_sub(size::digest_entry_len(&line)) {
            Some(left) => room = left,
            None if lines.is_empty() => return None,
            None => return Some(DigestWindow { first, last: NodeId(line.id.0 - 1), lines }),
        }
        lines.push(line);
    }
    Some(DigestWindow { first, last: NodeId(u64::MAX), lines })
}

/// How large an answer may be.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AckLimits {
    /// The bytes of the ACK.
    pub max_ack_bytes: usize,
    /// The bytes of a datagram.
    pub datagram_size: usize,
    /// How many datagrams with news may go before the ACK.
    pub max_preceding_datagrams: usize,
}

/// An answer, and what it shows.
pub(crate) struct SynResponse {
    /// News that goes before the ACK. So what the ACK says of the rest is true when it arrives.
    pub preceding_batches: Vec<DeltaBatch>,
    pub ack: Ack,
    /// Whether the SYN shows that this node lacks something.
    pub is_responder_behind: bool,
    /// Whether something was left out for lack of room.
    pub is_truncated: bool,
    /// Whether much was left out in which the initiator said that it is behind, of owners whose lives it knows. Then
    /// the initiator is late, and not a newcomer.
    pub is_initiator_lagging: bool,
}

/// The answer to `syn`. `sender` is the digest entry that its sender gives of itself.
pub(crate) fn build_ack(
    cluster: &Cluster,
    sender: &DigestEntry,
    syn: &Syn,
    mut signs: LivenessPiggyback,
    rng: &mut Rng,
    now: Moment,
    room: AckLimits,
) -> SynResponse {
    let AckLimits { max_ack_bytes: room, datagram_size: datagram, max_preceding_datagrams: before } = room;
    let room = if planted!(OverfillsDatagrams) { room.saturating_add(400) } else { room };
    let summary = cluster.summary();
    if summary == syn.summary {
        let mut room = room.saturating_sub(size::MESSAGE_OVERHEAD);
        let LivenessPiggyback { heartbeats: heads, evidence, short_heartbeats: beats, write_quota: share } =
            trim_piggyback(signs, &mut room);
        let beats = beats.filter(|beats| size::short_heartbeats_len(beats) <= room);
        let ack = Ack { heads, beats, evidence, share, ..empty_ack(summary) };
        return SynResponse {
            preceding_batches: Vec::new(),
            ack,
            is_responder_behind: false,
            is_truncated: false,
            is_initiator_lagging: false,
        };
    }
    let of_share = size::quota_len(signs.write_quota.as_ref());
    let all = room.saturating_sub(
        size::MESSAGE_OVERHEAD
            + 4 * size::LIST_OVERHEAD
            + size::MAX_VARINT_LEN
            + size::SECTION_OVERHEAD
            + size::COOKIE_SECTION_LEN
            + of_share,
    );
    let DigestComparison {
        local_lacks: mut wants,
        peer_lacks: lacks,
        is_peer_lack_certain: is_certain,
        peer_digest: named,
        missing_fingerprints: mut missing,
    } = compare_syn(cluster, sender, syn, rng);
    let is_behind = !wants.is_empty() || !missing.is_empty();
    if syn.is_pull {
        wants.clear();
        missing.clear();
    }
    let known = cluster.digest_entry(sender.id);
    if known.generation > sender.generation {
        // A node that leaves must not take this for a confirmation.
        wants.push(known);
    }
    let of_missing =
        if missing.is_empty() { 0 } else { size::LIST_OVERHEAD + size::FINGERPRINT_LEN * missing.len() };
    let reserved = (wants.iter().map(size::digest_entry_len).sum::<usize>() + of_missing).min(all / 3);
    let mut queue = DeltaPacker::new(cluster, &lacks, now, all - reserved, datagram);
    let before = if is_certain { before } else { 0 };
    let before = pack_preceding_batches(&mut queue, before, all - reserved, datagram);
    let mut packed = queue.pack_message(all - reserved, OwnerSpaceLimit::HalfOfRemaining);
    if packed.deltas.is_empty() {
        // A delta that fills a datagram on its own must not wait for an answer in which this node wants nothing.
        packed = queue.pack_message(all, OwnerSpaceLimit::HalfOfRemaining);
    }
    let PackedDeltas { deltas, used_bytes: spent } = packed;
    let rest = queue.remainder(&deltas);
    let mut room = all - spent;
    let mut lines = Vec::new();
    let mut large = Vec::new();
    // The room that was kept for these entries is theirs. A leaving node relies on that.
    append_fitting_entries(&wants, &mut lines, &mut room);
    missing.truncate(room.saturating_sub(size::LIST_OVERHEAD) / size::FINGERPRINT_LEN);
    room -= if missing.is_empty() { 0 } else { size::LIST_OVERHEAD + size::FINGERPRINT_LEN * missing.len() };
    append_fitting_entries(&rest.oversized_owners, &mut large, &mut room);
    let share = signs.write_quota.take();
    let LivenessPiggyback { heartbeats: heads, evidence, .. } = trim_piggyback(signs, &mut room);
    let is_cut =
        rest.remaining_bytes > 0 || lines.len() < wants.len() || large.len() < rest.oversized_owners.len();
    append_fitting_entries(&rest.unsent_owners, &mut lines, &mut room);
    let has_much = rest.remaining_bytes > STREAM_THRESHOLD_DATAGRAMS * datagram;
    let is_late = rest.is_receiver_lagging(|id| named.contains_key(&id), datagram);
    let ack = Ack { heads, evidence, lines, missing, deltas, large, has_much, share, ..empty_ack(summary) };
    SynResponse {
        preceding_batches: before,
        ack,
        is_responder_behind: is_behind,
        is_truncated: is_cut,
        is_initiator_lagging: is_late,
    }
}

fn empty_ack(summary: Summary) -> Ack {
    Ack {
        summary,
        heads: Vec::new(),
        beats: None,
        evidence: Vec::new(),
        lines: Vec::new(),
        missing: Vec::new(),
        deltas: Vec::new(),
        large: Vec::new(),
        has_much: false,
        cookie: None,
        share: None,
        newcomer: None,
        outdated: Vec::new(),
    }
}

/// The news that goes before an ACK with `room` for deltas, in at most `most` datagrams.
fn pack_preceding_batches(
    queue: &mut DeltaPacker<'_>,
    most: usize,
    room: usize,
    datagram: usize,
) -> Vec<DeltaBatch> {
    let mut before = Vec::new();
    while before.len() < most && queue.has_more_bytes_than(room) {
        let PackedDeltas { deltas, .. } =
            queue.pack_message(ack2_capacity(datagram), OwnerSpaceLimit::WholeMessage);
        if deltas.is_empty() {
            break;
        }
        before.push(DeltaBatch { deltas, ..DeltaBatch::default() });
    }
    before
}

fn ack2_capacity(datagram: usize) -> usize {
    datagram.saturating_sub(size::MESSAGE_OVERHEAD + 2 * size::LIST_OVERHEAD)
}

/// What a node at `lines` lacks, in at most `most` datagrams of `datagram` bytes. Also returns whether much is left, of
/// owners whose lives the node knows.
pub(crate) fn build_ack2s(
    cluster: &Cluster,
    lines: &[DigestEntry],
    now: Moment,
    datagram: usize,
    most: usize,
) -> (Vec<DeltaBatch>, bool) {
    let room = ack2_capacity(datagram);
    let mut queue = DeltaPacker::new(cluster, &outdated_digest_entries(cluster, lines), now, room, datagram);
    let mut all = Vec::new();
    let mut left = room;
    while all.len() < most {
        let portion = if all.len() + 1 < most {
            OwnerSpaceLimit::WholeMessage
        } else {
            OwnerSpaceLimit::HalfOfRemaining
        };
        let PackedDeltas { deltas, used_bytes: spent } = queue.pack_message(room, portion);
        if deltas.is_empty() {
            break;
        }
        left = room - spent;
        all.push(DeltaBatch { deltas, ..DeltaBatch::default() });
    }
    let rest = queue.remainder(&[]);
    let large = &rest.oversized_owners;
    if all.is_empty() && !large.is_empty() {
        all.push(DeltaBatch::default());
    }
    if let Some(last) = all.last_mut() {
        last.has_much = rest.remaining_bytes > STREAM_THRESHOLD_DATAGRAMS * datagram;
        append_fitting_entries(large, &mut last.large, &mut left);
    }
    let is_late = rest.is_receiver_lagging(|_| true, datagram);
    (all, is_late)
}

/// Those of `lines` above which more is known here.
fn outdated_digest_entries(cluster: &Cluster, lines: &[DigestEntry]) -> Vec<DigestEntry> {
    lines.iter().filter(|line| cluster.compare_digest_entry(line).is_gt()).copied().collect()
}

/// What a node at `lines` lacks, in at most `room` bytes of a datagram of `datagram`. Also returns those of `lines` of
/// which the news tells nothing.
pub(crate) fn build_delta_batch(
    cluster: &Cluster,
    lines: &[DigestEntry],
    now: Moment,
    room: usize,
    datagram: usize,
) -> (DeltaBatch, Vec<DigestEntry>) {
    let lacks = outdated_digest_entries(cluster, lines);
    let mut queue = DeltaPacker::new(cluster, &lacks, now, room, datagram);
    let PackedDeltas { deltas, used_bytes: spent } =
        queue.pack_message(room, OwnerSpaceLimit::HalfOfRemaining);
    let mut large = Vec::new();
    let mut room = room - spent;
    append_fitting_entries(&queue.remainder(&deltas).oversized_owners, &mut large, &mut room);
    let is_told = |line: &DigestEntry| deltas.iter().any(|delta| delta.owner == line.id);
    let left = lacks.into_iter().filter(|line| !is_told(line)).collect();
    (DeltaBatch { deltas, large, has_much: false }, left)
}

/// As much of `signs` as there is room for: first the share, then evidence, then heartbeats.
fn trim_piggyback(mut signs: LivenessPiggyback, room: &mut usize) -> LivenessPiggyback {
    let left = room.checked_sub(size::quota_len(signs.write_quota.as_ref()));
    signs.write_quota.take_if(|_| left.is_none());
    *room = left.unwrap_or(*room);
    truncate_to_fit(&mut signs.evidence, size::evidence_len, room);
    truncate_to_fit(&mut signs.heartbeats, size::heartbeat_len, room);
    signs
}

/// Drops the last of `items` until the rest fits in `room` as a section. Takes what the section needs off `room`.
fn truncate_to_fit<T>(items: &mut Vec<T>, size: impl Fn(&T) -> usize, room: &mut usize) {
    let mut sum = size::LIST_OVERHEAD + size::MAX_VARINT_LEN + items.iter().map(&size).sum::<usize>();
    while sum > *room {
        let Some(last) = items.pop() else { return };
        sum -= size(&last);
    }
    if !items.is_empty() {
        *room -= sum;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::cluster::endpoint::{EndpointState, NodeRecord};
    use crate::state::cluster::endpoints::tests::touched;
    use crate::state::cluster::warm_start::PreloadedMembers;
    use crate::state::phi::HeartbeatHistory;
    use crate::state::replica::Replica;
    use crate::types::entry::{Entry, Key, Value};
    use crate::types::name::NodeName;
    use crate::types::state_size::StateSize;
    use crate::types::version::{Generation, Heartbeat, Version};

    fn state(name: &str, generation: u64, writes: usize) -> (NodeId, EndpointState) {
        let now = Moment::default();
        let name = NodeName::new(name).unwrap();
        let mut replica = Replica::new(Generation(generation));
        for _ in 0..writes {
            let entry = Entry::new(Some(Value::from("value")), Version(0));
            replica.write(replica.next_version(), [(Key::new("key").unwrap(), entry)]);
        }
        let pulse = HeartbeatHistory::new(now, std::time::Duration::from_secs(1));
        let id = name.id();
        let record = NodeRecord { replica, address: ([10, 0, 0, 1], 1).into(), name };
        (id, EndpointState::new(record, Heartbeat(1), now, pulse))
    }

    /// A node that knows `known` others, of which the first `changed` ones wrote again. It has a sketch.
    fn view(me: &str, known: u32, changed: u32) -> Cluster {
        let limits = StateSize { keys: 99, bytes: 9_999 };
        let (id, own) = state(me, 1, 1);
        let mut view = Cluster::new(id, own, limits, 1 << 24);
        let other = |n: u32| {
            state(&format!("node-{n}"), 1_790_000_000_000 + u64::from(n), 1 + usize::from(n < changed))
        };
        let others: Vec<_> = (0..known).map(other).collect();
        let pulse = HeartbeatHistory::new(Moment::default(), std::time::Duration::from_secs(1));
        let all = PreloadedMembers::new(others.iter().map(|(id, other)| (*id, other)));
        view.preload_members(&all, Moment::default(), &pulse);
        view.enable_sketch(Sketch::MAX_CELLS);
        view
    }

    /// D9, D10: how much an exchange looks at depends on what differs, and not on how many nodes are known.
    #[test]
    fn d9_an_exchange_looks_at_as_many_nodes_as_differ() {
        for known in [1_000, 10_000, 100_000] {
            let ours = view("ann", known, 10);
            let theirs = view("ann", known, 0);
            for (depth, differ) in
                [(DigestScope::RecentChanges, 0), (DigestScope::Sketch(Sketch::MAX_CELLS), 10)]
            {
                let kind = SynOptions { is_pull: false, cookie: None, digest_scope: depth };
                touched();
                let syn = build_syn(&theirs, LivenessPiggyback::default(), kind, 1_200);
                let sender = theirs.digest_entry(theirs.local_id());
                let rng = &mut Rng::new(9);
                let responder = if differ == 0 { &theirs } else { &ours };
                let room =
                    AckLimits { max_ack_bytes: 1_200, datagram_size: 1_200, max_preceding_datagrams: 0 };
                let answer = build_ack(
                    responder,
                    &sender,
                    &syn,
                    LivenessPiggyback::default(),
                    rng,
                    Moment::default(),
                    room,
                );
                assert_eq!(answer.ack.deltas.len(), differ);
                let most = 5 + 12 * differ;
                let touched = touched();
                assert!(touched <= most, "{touched} among {known}, {differ} of whom differ");
            }
        }
    }
}
