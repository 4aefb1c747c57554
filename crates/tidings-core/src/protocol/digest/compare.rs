//! Which of two nodes lacks what, as far as the messages of an exchange show.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::fingerprints;
use crate::state::cluster::Cluster;
use crate::state::cluster::recent_changes::{self, RecentChange};
use crate::state::cluster::sketch::SketchDifference;
use crate::types::delta::Delta;
use crate::types::digest_entry::DigestEntry;
use crate::types::name::NodeId;
use crate::types::rng::Rng;
use crate::types::summary::Summary;
use crate::types::version::Version;
use crate::wire::message::{Ack, DigestWindow, Syn};

/// What a node lacks that asks for state. It is at `lines`, and in the range of `window` it knows only what the window
/// lists. Returns the node's digest entries, in the order in which to settle them.
pub(crate) fn find_peer_lacks(
    cluster: &Cluster,
    lines: &[DigestEntry],
    window: Option<&DigestWindow>,
    rng: &mut Rng,
) -> Vec<DigestEntry> {
    let mut wants = Vec::new();
    let mut lacks = Vec::new();
    let mut far = Vec::new();
    let mut named = PeerDigest::new();
    for theirs in lines {
        if insert_if_absent(&mut named, *theirs) {
            classify_digest_entry(cluster, theirs, &mut wants, &mut lacks);
        }
    }
    if let Some(window) = window {
        compare_window(cluster, window, &mut named, &mut wants, &mut far);
    }
    rng.shuffle(&mut far);
    lacks.append(&mut far);
    lacks
}

/// The peer's digest entries of owners that were named, by id.
pub(super) type PeerDigest = BTreeMap<NodeId, DigestEntry>;

/// Notes the peer's digest entry of an owner. Returns whether the owner was not named before.
pub(super) fn insert_if_absent(named: &mut PeerDigest, theirs: DigestEntry) -> bool {
    let entry = named.entry(theirs.id);
    let is_new = matches!(entry, Entry::Vacant(_));
    entry.or_insert(theirs);
    is_new
}

/// What the sender of `ack` lacks besides all that the ACK names. These can only be owners that changed here lately and
/// for which the SYN had no room: it listed others up to `listed`. Returns the sender's digest entries of them. `None`
/// if they do not explain why the two nodes differ.
pub(crate) fn infer_unlisted_differences(
    cluster: &Cluster,
    sender: &DigestEntry,
    ack: &Ack,
    listed: Option<NodeId>,
) -> Option<Vec<DigestEntry>> {
    let of_delta =
        |delta: &Delta| DigestEntry { id: delta.owner, generation: delta.generation, max: delta.max };
    let lines = ack.lines.iter().chain(&ack.large).copied().chain(ack.deltas.iter().map(of_delta));
    let mut named = PeerDigest::new();
    for theirs in std::iter::once(*sender).chain(lines) {
        insert_if_absent(&mut named, theirs);
    }
    let left = unexplained_difference(cluster, ack.summary, &named);
    let older = listed.into_iter().flat_map(|listed| cluster.recent_changes().older_than_owner(listed));
    let others = older.filter(|item| item.id != cluster.local_id() && !named.contains_key(&item.id));
    find_run_explaining_difference(
        cluster,
        left,
        others.map(|item| digest_entry_before_change(cluster, item)),
    )
}

/// The difference between this node and one with `summary`, once all that is `named` is settled.
fn unexplained_difference(cluster: &Cluster, summary: Summary, named: &PeerDigest) -> Summary {
    let all = cluster.summary().minus(summary);
    named.values().fold(all, |left, theirs| left.minus(summary_difference_for_owner(cluster, theirs)))
}

/// How much of the difference between the two nodes comes from the peer being at `theirs`.
fn summary_difference_for_owner(cluster: &Cluster, theirs: &DigestEntry) -> Summary {
    let ours = cluster.digest_entry(theirs.id);
    if ours == *theirs { Summary::default() } else { summary_term(&ours).minus(summary_term(theirs)) }
}

/// Those of `lines`, one after the other, that explain what is `left` of a difference.
fn find_run_explaining_difference(
    cluster: &Cluster,
    left: Summary,
    lines: impl Iterator<Item = DigestEntry>,
) -> Option<Vec<DigestEntry>> {
    let mut sum = Summary::default();
    let mut run = Vec::new();
    // The sum over the first entries, and how many these are.
    let mut sums = BTreeMap::from([(sum, 0)]);
    let mut lines = lines.take(MAX_EXPLAINING_RUN_LEN);
    loop {
        if let Some(&start) = sums.get(&sum.minus(left)) {
            return Some(run.split_off(start));
        }
        let theirs = lines.next()?;
        sum = sum.plus(summary_difference_for_owner(cluster, &theirs));
        run.push(theirs);
        sums.insert(sum, run.len());
    }
}

/// Longest run that is looked for. A stream settles longer ones.
const MAX_EXPLAINING_RUN_LEN: usize = 512;

fn summary_term(line: &DigestEntry) -> Summary {
    Summary::from_digest_entry(line).unwrap_or_default()
}

/// What an exchange found: this node's digest entries of owners of which it lacks something, and the peer's digest
/// entries of owners of which the peer does. They are in the order in which to settle them.
pub(super) struct DigestComparison {
    pub local_lacks: Vec<DigestEntry>,
    pub peer_lacks: Vec<DigestEntry>,
    /// Whether the peer lacks these for sure. Otherwise it may have some of what changed lately, and had no room to
    /// list it.
    pub is_peer_lack_certain: bool,
    /// What the peer said of owners, or showed by leaving them out.
    pub peer_digest: PeerDigest,
    /// The marks of the peer's changes that are missing here.
    pub missing_fingerprints: Vec<u16>,
}

pub(super) fn compare_syn(
    cluster: &Cluster,
    sender: &DigestEntry,
    syn: &Syn,
    rng: &mut Rng,
) -> DigestComparison {
    let mut wants = Vec::new();
    let mut lacks = Vec::new();
    let mut far = Vec::new();
    let mut named = PeerDigest::new();
    for theirs in std::iter::once(sender).chain(&syn.lines) {
        if insert_if_absent(&mut named, *theirs) {
            classify_digest_entry(cluster, theirs, &mut wants, &mut lacks);
        }
    }
    if let Some(sketch) = cluster.sketch().filter(|_| !syn.sketch.is_empty()) {
        compare_sketch(cluster, &sketch.difference(&syn.sketch), &mut named, &mut wants, &mut far);
    }
    if let Some(window) = &syn.window {
        compare_window(cluster, window, &mut named, &mut wants, &mut far);
    }
    let marks = syn.marks.as_ref();
    let missing = marks.map_or_else(Vec::new, |marks| {
        fingerprints::compare_fingerprints(cluster, syn.summary, marks, &mut named)
    });
    let mut young = unlisted_recent_changes(cluster, &named);
    let certain = match marks {
        Some(_) => None,
        None => {
            let left = unexplained_difference(cluster, syn.summary, &named);
            find_run_explaining_difference(cluster, left, young.iter().copied())
        }
    };
    let is_certain = certain.is_some() || marks.is_some();
    // There may be more than fits a list, or the answer. So the order is random, and each owner has its turn.
    rng.shuffle(&mut young);
    lacks.extend(certain.unwrap_or(young));
    rng.shuffle(&mut far);
    lacks.append(&mut far);
    DigestComparison {
        local_lacks: wants,
        peer_lacks: lacks,
        is_peer_lack_certain: is_certain,
        peer_digest: named,
        missing_fingerprints: missing,
    }
}

/// Sorts out the owners between the bounds of `window` that were not `named` before. If the window leaves out an owner,
/// its sender does not know that owner.
fn compare_window(
    cluster: &Cluster,
    window: &DigestWindow,
    named: &mut PeerDigest,
    wants: &mut Vec<DigestEntry>,
    lacks: &mut Vec<DigestEntry>,
) {
    for theirs in &window.lines {
        if insert_if_absent(named, *theirs) {
            classify_digest_entry(cluster, theirs, wants, lacks);
        }
    }
    for id in cluster.digest_ids_in_range(window.first..=window.last) {
        if insert_if_absent(named, DigestEntry::unknown(id)) {
            lacks.push(DigestEntry::unknown(id));
        }
    }
}

/// Sorts out the owners of which a sketch tells and that were not `named` before. If the sketch shows that only this
/// node holds an owner, its sender does not know that owner.
fn compare_sketch(
    cluster: &Cluster,
    difference: &SketchDifference,
    named: &mut PeerDigest,
    wants: &mut Vec<DigestEntry>,
    lacks: &mut Vec<DigestEntry>,
) {
    for theirs in &difference.only_theirs {
        if insert_if_absent(named, *theirs) {
            classify_digest_entry(cluster, theirs, wants, lacks);
        }
    }
    for ours in &difference.only_ours {
        if difference.is_complete && insert_if_absent(named, DigestEntry::unknown(ours.id)) {
            lacks.push(DigestEntry::unknown(ours.id));
        }
    }
}

fn classify_digest_entry(
    cluster: &Cluster,
    theirs: &DigestEntry,
    wants: &mut Vec<DigestEntry>,
    lacks: &mut Vec<DigestEntry>,
) {
    match cluster.compare_digest_entry(theirs) {
        Ordering::Less => wants.push(cluster.digest_entry(theirs.id)),
        Ordering::Greater => lacks.push(*theirs),
        Ordering::Equal => {}
    }
}

/// Recent runs of changes, of owners that the peer has not `named`. A peer that had these changes would have listed
/// them. So it is most likely where the run began.
pub(super) fn unlisted_recent_changes(cluster: &Cluster, named: &PeerDigest) -> Vec<DigestEntry> {
    let young = recent_changes::propagation_rounds(cluster.endpoints().len());
    let news = cluster
        .recent_changes()
        .newest_first()
        .take_while(|item| item.last_change_round + young > cluster.round());
    let unnamed = news.filter(|item| !named.contains_key(&item.id));
    let lines = unnamed.map(|item| digest_entry_before_change(cluster, item));
    lines.filter(|line| cluster.compare_digest_entry(line) == Ordering::Greater).collect()
}

/// The digest entry of a node that lacks an owner's latest run of changes.
pub(super) fn digest_entry_before_change(cluster: &Cluster, item: &RecentChange) -> DigestEntry {
    match item.base_version {
        Version(0) => DigestEntry::unknown(item.id),
        since => DigestEntry { max: since, ..cluster.digest_entry(item.id) },
    }
}
