//! What the messages of an exchange say: the digest in a SYN, the answer in an ACK, and the rest in an ACK2. Each is
//! filled to the size of a datagram and no further.

mod compare;
mod marks;
mod pack;
pub(crate) mod unreachable;

use crate::state::cluster::Cluster;
use crate::state::cluster::recent::Item;
use crate::state::cluster::sketch::Sketch;
use crate::types::digest_entry::{Cell, DigestEntry, HeartbeatEntry};
use crate::types::name::NodeId;
use crate::types::rng::Rng;
use crate::types::snapshot::MemberState;
use crate::types::summary::Summary;
use crate::types::time::Moment;
use crate::wire::message::{Ack, Cookie, Evidence, News, Push, Share, ShortHeartbeats, Syn, Window};
use crate::wire::size;
use compare::{Found, Named, examine, young_news};
pub(crate) use compare::{besides, lacks};
pub(crate) use marks::{are_used as has_marks, missing};
use pack::{MUCH, Packed, Portion, Queue, take_lines};

/// News of nodes' lives, which goes with an exchange whatever that is about.
#[derive(Debug, Default)]
pub(crate) struct LivenessNews {
    pub heads: Vec<HeartbeatEntry>,
    pub evidence: Vec<Evidence>,
    /// Short heartbeats. They replace `heads`, for a node that holds the same.
    pub beats: Option<ShortHeartbeats>,
    /// How much this node may write, if that is limited.
    pub share: Option<Share>,
}

/// The kind of a SYN, apart from the news in it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SynKind {
    pub is_pull: bool,
    pub cookie: Option<Cookie>,
    pub depth: Depth,
}

/// How much a SYN tells of what is held here, beyond recent changes.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Depth {
    /// Nothing more.
    Recent,
    /// A sketch of at most this many cells.
    Sketch(usize),
    /// A window that begins at this id.
    Window(NodeId),
}

/// A SYN of at most `datagram` bytes.
pub(crate) fn syn(cluster: &Cluster, signs: LivenessNews, kind: SynKind, datagram: usize) -> Syn {
    let SynKind { is_pull, cookie, depth } = kind;
    let of_cookie = if cookie.is_some() { size::COOKIE } else { 0 };
    let mut room = datagram.saturating_sub(size::GREETING + size::LIST + of_cookie);
    let unreachable = unreachable::sums(cluster.roll(MemberState::Unreachable));
    room = room.saturating_sub(size::sums(&unreachable));
    let LivenessNews { heads, evidence, share, .. } = fitting(signs, &mut room);
    let mut lines = Vec::new();
    let mut marks = None;
    let mut sketch = Vec::new();
    let mut window = None;
    let mut list = room;
    match depth {
        Depth::Recent => marks = marks::of_recent(cluster, room.saturating_sub(size::LIST + 1) / size::MARK),
        // If the receiver can read the sketch, it needs nothing else.
        Depth::Sketch(most) => {
            sketch = self::sketch(cluster, most, room);
            list = list.saturating_sub(size::LIST + sketch.iter().map(size::cell).sum::<usize>());
        }
        Depth::Window(_) => list = room / 2,
    }
    list = list.saturating_sub(size::marks(marks.as_ref()));
    room = room.saturating_sub(size::marks(marks.as_ref()));
    let is_listed = |item: &&Item| item.id != cluster.me() && (marks.is_none() || !item.is_new());
    for item in cluster.recent().newest_first().filter(is_listed) {
        let line = cluster.line(item.id);
        let Some(left) = list.checked_sub(size::line(&line)) else { break };
        list = left;
        room -= size::line(&line);
        lines.push(line);
    }
    if let Depth::Window(first) = depth {
        window = self::window(cluster, first, room);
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
fn sketch(cluster: &Cluster, most: usize, room: usize) -> Vec<Cell> {
    let mut room = room.saturating_sub(size::LIST);
    let fits = |cell: &&Cell| {
        let left = room.checked_sub(size::cell(cell));
        left.inspect(|left| room = *left).is_some()
    };
    let cells = cluster.sketch().map_or(&[][..], Sketch::cells);
    cells.iter().take(most).take_while(fits).copied().collect()
}

/// How many digest entries the window of a push has. Pushes go through all nodes in turn, so that a thousand nodes take
/// 125 rounds.
const PUSHED_LINES: usize = 8;

/// A push of at most `room` bytes of a datagram of `datagram`, with a window that begins at `window`. `outdone` is the
/// digest entry of a receiver of which a later life is known here. Then the push tells of that life alone: no other
/// node might tell the receiver of it, or where the other process of its name is.
pub(crate) fn push(
    cluster: &Cluster,
    signs: LivenessNews,
    window: NodeId,
    outdone: Option<DigestEntry>,
    now: Moment,
    room: usize,
    datagram: usize,
) -> Push {
    let mut room = room.saturating_sub(size::GREETING + 4 * size::LIST + size::WINDOW);
    let LivenessNews { heads, evidence, .. } = fitting(signs, &mut room);
    let most = if outdone.is_some() { 0 } else { size::WINDOW + PUSHED_LINES * size::LONGEST_LINE };
    let of_window = room.min(most);
    let window = self::window(cluster, window, of_window);
    room -= of_window;
    let news = outdone.map_or_else(|| young_news(cluster, &Named::new()), |outdone| vec![outdone]);
    let mut queue = Queue::new(cluster, &news, now, room, datagram);
    let Packed { deltas, spent } = queue.fill(room, Portion::Half);
    let rest = queue.rest(&deltas);
    room -= spent;
    let mut lines = Vec::new();
    let mut large = Vec::new();
    take_lines(&rest.large, &mut large, &mut room);
    take_lines(&rest.unsent, &mut lines, &mut room);
    Push { summary: cluster.summary(), heads, evidence, lines, window, deltas, large }
}

/// All digest entries from `first` on that fit in `room`, and the ids between which these are all.
pub(crate) fn window(cluster: &Cluster, first: NodeId, room: usize) -> Option<Window> {
    let mut room = room.checked_sub(size::WINDOW)?;
    let mut lines = Vec::new();
    for line in cluster.lines_since(first) {
        match room.checked_sub(size::line(&line)) {
            Some(left) => room = left,
            None if lines.is_empty() => return None,
            None => return Some(Window { first, last: NodeId(line.id.0 - 1), lines }),
        }
        lines.push(line);
    }
    Some(Window { first, last: NodeId(u64::MAX), lines })
}

/// How large an answer may be.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Room {
    /// The bytes of the ACK.
    pub ack: usize,
    /// The bytes of a datagram.
    pub datagram: usize,
    /// How many datagrams with news may go before the ACK.
    pub before: usize,
}

/// An answer, and what it shows.
pub(crate) struct Answer {
    /// News that goes before the ACK. So what the ACK says of the rest is true when it arrives.
    pub before: Vec<News>,
    pub ack: Ack,
    /// Whether the SYN shows that this node lacks something.
    pub is_behind: bool,
    /// Whether something was left out for lack of room.
    pub is_cut: bool,
    /// Whether much was left out in which the initiator said that it is behind, of owners whose lives it knows. Then
    /// the initiator is late, and not a newcomer.
    pub is_late: bool,
}

/// The answer to `syn`. `sender` is the digest entry that its sender gives of itself.
pub(crate) fn ack(
    cluster: &Cluster,
    sender: &DigestEntry,
    syn: &Syn,
    mut signs: LivenessNews,
    rng: &mut Rng,
    now: Moment,
    room: Room,
) -> Answer {
    let Room { ack: room, datagram, before } = room;
    let room = if flaw!(Oversized) { room.saturating_add(400) } else { room };
    let summary = cluster.summary();
    if summary == syn.summary {
        let mut room = room.saturating_sub(size::GREETING);
        let LivenessNews { heads, evidence, beats, share } = fitting(signs, &mut room);
        let beats = beats.filter(|beats| size::beats(beats) <= room);
        let ack = Ack { heads, beats, evidence, share, ..empty_ack(summary) };
        return Answer { before: Vec::new(), ack, is_behind: false, is_cut: false, is_late: false };
    }
    let of_share = size::share(signs.share.as_ref());
    let all = room.saturating_sub(
        size::GREETING + 4 * size::LIST + size::VARINT + size::SECTION + size::COOKIE + of_share,
    );
    let Found { mut wants, lacks, is_certain, named, mut missing } = examine(cluster, sender, syn, rng);
    let is_behind = !wants.is_empty() || !missing.is_empty();
    if syn.is_pull {
        wants.clear();
        missing.clear();
    }
    let known = cluster.line(sender.id);
    if known.generation > sender.generation {
        // A node that leaves must not take this for a confirmation.
        wants.push(known);
    }
    let of_missing = if missing.is_empty() { 0 } else { size::LIST + size::MARK * missing.len() };
    let reserved = (wants.iter().map(size::line).sum::<usize>() + of_missing).min(all / 3);
    let mut queue = Queue::new(cluster, &lacks, now, all - reserved, datagram);
    let before = if is_certain { before } else { 0 };
    let before = fill_before(&mut queue, before, all - reserved, datagram);
    let mut packed = queue.fill(all - reserved, Portion::Half);
    if packed.deltas.is_empty() {
        // A delta that fills a datagram on its own must not wait for an answer in which this node wants nothing.
        packed = queue.fill(all, Portion::Half);
    }
    let Packed { deltas, spent } = packed;
    let rest = queue.rest(&deltas);
    let mut room = all - spent;
    let mut lines = Vec::new();
    let mut large = Vec::new();
    // The room that was kept for these entries is theirs. A leaving node relies on that.
    take_lines(&wants, &mut lines, &mut room);
    missing.truncate(room.saturating_sub(size::LIST) / size::MARK);
    room -= if missing.is_empty() { 0 } else { size::LIST + size::MARK * missing.len() };
    take_lines(&rest.large, &mut large, &mut room);
    let share = signs.share.take();
    let LivenessNews { heads, evidence, .. } = fitting(signs, &mut room);
    let is_cut = rest.left > 0 || lines.len() < wants.len() || large.len() < rest.large.len();
    take_lines(&rest.unsent, &mut lines, &mut room);
    let has_much = rest.left > MUCH * datagram;
    let is_late = rest.is_late(|id| named.contains_key(&id), datagram);
    let ack = Ack { heads, evidence, lines, missing, deltas, large, has_much, share, ..empty_ack(summary) };
    Answer { before, ack, is_behind, is_cut, is_late }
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
fn fill_before(queue: &mut Queue<'_>, most: usize, room: usize, datagram: usize) -> Vec<News> {
    let mut before = Vec::new();
    while before.len() < most && queue.exceeds(room) {
        let Packed { deltas, .. } = queue.fill(room_of_ack2(datagram), Portion::All);
        if deltas.is_empty() {
            break;
        }
        before.push(News { deltas, ..News::default() });
    }
    before
}

fn room_of_ack2(datagram: usize) -> usize {
    datagram.saturating_sub(size::GREETING + 2 * size::LIST)
}

/// What a node at `lines` lacks, in at most `most` datagrams of `datagram` bytes. Also returns whether much is left, of
/// owners whose lives the node knows.
pub(crate) fn ack2s(
    cluster: &Cluster,
    lines: &[DigestEntry],
    now: Moment,
    datagram: usize,
    most: usize,
) -> (Vec<News>, bool) {
    let room = room_of_ack2(datagram);
    let mut queue = Queue::new(cluster, &behind(cluster, lines), now, room, datagram);
    let mut all = Vec::new();
    let mut left = room;
    while all.len() < most {
        let portion = if all.len() + 1 < most { Portion::All } else { Portion::Half };
        let Packed { deltas, spent } = queue.fill(room, portion);
        if deltas.is_empty() {
            break;
        }
        left = room - spent;
        all.push(News { deltas, ..News::default() });
    }
    let rest = queue.rest(&[]);
    let large = &rest.large;
    if all.is_empty() && !large.is_empty() {
        all.push(News::default());
    }
    if let Some(last) = all.last_mut() {
        last.has_much = rest.left > MUCH * datagram;
        take_lines(large, &mut last.large, &mut left);
    }
    let is_late = rest.is_late(|_| true, datagram);
    (all, is_late)
}

/// Those of `lines` above which more is known here.
fn behind(cluster: &Cluster, lines: &[DigestEntry]) -> Vec<DigestEntry> {
    lines.iter().filter(|line| cluster.compare(line).is_gt()).copied().collect()
}

/// What a node at `lines` lacks, in at most `room` bytes of a datagram of `datagram`. Also returns those of `lines` of
/// which the news tells nothing.
pub(crate) fn news(
    cluster: &Cluster,
    lines: &[DigestEntry],
    now: Moment,
    room: usize,
    datagram: usize,
) -> (News, Vec<DigestEntry>) {
    let lacks = behind(cluster, lines);
    let mut queue = Queue::new(cluster, &lacks, now, room, datagram);
    let Packed { deltas, spent } = queue.fill(room, Portion::Half);
    let mut large = Vec::new();
    let mut room = room - spent;
    take_lines(&queue.rest(&deltas).large, &mut large, &mut room);
    let is_told = |line: &DigestEntry| deltas.iter().any(|delta| delta.owner == line.id);
    let left = lacks.into_iter().filter(|line| !is_told(line)).collect();
    (News { deltas, large, has_much: false }, left)
}

/// As much of `signs` as there is room for: first the share, then evidence, then heartbeats.
fn fitting(mut signs: LivenessNews, room: &mut usize) -> LivenessNews {
    let left = room.checked_sub(size::share(signs.share.as_ref()));
    signs.share.take_if(|_| left.is_none());
    *room = left.unwrap_or(*room);
    shorten(&mut signs.evidence, size::evidence, room);
    shorten(&mut signs.heads, size::head, room);
    signs
}

/// Drops the last of `items` until the rest fits in `room` as a section. Takes what the section needs off `room`.
fn shorten<T>(items: &mut Vec<T>, size: impl Fn(&T) -> usize, room: &mut usize) {
    let mut sum = size::LIST + size::VARINT + items.iter().map(&size).sum::<usize>();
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
    use crate::state::cluster::endpoint::{EndpointState, Record};
    use crate::state::cluster::endpoints::tests::touched;
    use crate::state::cluster::warm_start::Acquaintances;
    use crate::state::phi::HeartbeatHistory;
    use crate::state::replica::Replica;
    use crate::types::entry::{Entry, Key, Value};
    use crate::types::limits::Limits;
    use crate::types::name::NodeName;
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
        let record = Record { replica, address: ([10, 0, 0, 1], 1).into(), name };
        (id, EndpointState::new(record, Heartbeat(1), now, pulse))
    }

    /// A node that knows `known` others, of which the first `changed` ones wrote again. It has a sketch.
    fn view(me: &str, known: u32, changed: u32) -> Cluster {
        let limits = Limits { keys: 99, bytes: 9_999 };
        let (id, own) = state(me, 1, 1);
        let mut view = Cluster::new(id, own, limits, 1 << 24);
        let other = |n: u32| {
            state(&format!("node-{n}"), 1_790_000_000_000 + u64::from(n), 1 + usize::from(n < changed))
        };
        let others: Vec<_> = (0..known).map(other).collect();
        let pulse = HeartbeatHistory::new(Moment::default(), std::time::Duration::from_secs(1));
        let all = Acquaintances::new(others.iter().map(|(id, other)| (*id, other)));
        view.acquaint(&all, Moment::default(), &pulse);
        view.keep_sketch(Sketch::MOST);
        view
    }

    /// D9, D10: how much an exchange looks at depends on what differs, and not on how many nodes are known.
    #[test]
    fn d9_an_exchange_looks_at_as_many_nodes_as_differ() {
        for known in [1_000, 10_000, 100_000] {
            let ours = view("ann", known, 10);
            let theirs = view("ann", known, 0);
            for (depth, differ) in [(Depth::Recent, 0), (Depth::Sketch(Sketch::MOST), 10)] {
                let kind = SynKind { is_pull: false, cookie: None, depth };
                touched();
                let syn = syn(&theirs, LivenessNews::default(), kind, 1_200);
                let sender = theirs.line(theirs.me());
                let rng = &mut Rng::new(9);
                let responder = if differ == 0 { &theirs } else { &ours };
                let room = Room { ack: 1_200, datagram: 1_200, before: 0 };
                let answer =
                    ack(responder, &sender, &syn, LivenessNews::default(), rng, Moment::default(), room);
                assert_eq!(answer.ack.deltas.len(), differ);
                let most = 5 + 12 * differ;
                let touched = touched();
                assert!(touched <= most, "{touched} among {known}, {differ} of whom differ");
            }
        }
    }
}
