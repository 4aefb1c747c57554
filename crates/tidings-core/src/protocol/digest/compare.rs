//! Which of two nodes lacks what, as far as the messages of an exchange show.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::marks;
use crate::state::cluster::Cluster;
use crate::state::cluster::recent::{self, Item};
use crate::state::cluster::sketch::Difference;
use crate::types::delta::Delta;
use crate::types::digest_entry::DigestEntry;
use crate::types::name::NodeId;
use crate::types::rng::Rng;
use crate::types::summary::Summary;
use crate::types::version::Version;
use crate::wire::message::{Ack, Syn, Window};

/// What a node lacks that asks for state. It is at `lines`, and in the range of `window` it knows only what the window
/// lists. Returns the node's digest entries, in the order in which to settle them.
pub(crate) fn lacks(
    cluster: &Cluster,
    lines: &[DigestEntry],
    window: Option<&Window>,
    rng: &mut Rng,
) -> Vec<DigestEntry> {
    let mut wants = Vec::new();
    let mut lacks = Vec::new();
    let mut far = Vec::new();
    let mut named = Named::new();
    for theirs in lines {
        if name(&mut named, *theirs) {
            sort_out(cluster, theirs, &mut wants, &mut lacks);
        }
    }
    if let Some(window) = window {
        examine_window(cluster, window, &mut named, &mut wants, &mut far);
    }
    rng.shuffle(&mut far);
    lacks.append(&mut far);
    lacks
}

/// The peer's digest entries of owners that were named, by id.
pub(super) type Named = BTreeMap<NodeId, DigestEntry>;

/// Notes the peer's digest entry of an owner. Returns whether the owner was not named before.
pub(super) fn name(named: &mut Named, theirs: DigestEntry) -> bool {
    let entry = named.entry(theirs.id);
    let is_new = matches!(entry, Entry::Vacant(_));
    entry.or_insert(theirs);
    is_new
}

/// What the sender of `ack` lacks besides all that the ACK names. These can only be owners that changed here lately and
/// for which the SYN had no room: it listed others up to `listed`. Returns the sender's digest entries of them. `None`
/// if they do not explain why the two nodes differ.
pub(crate) fn besides(
    cluster: &Cluster,
    sender: &DigestEntry,
    ack: &Ack,
    listed: Option<NodeId>,
) -> Option<Vec<DigestEntry>> {
    let of_delta =
        |delta: &Delta| DigestEntry { id: delta.owner, generation: delta.generation, max: delta.max };
    let lines = ack.lines.iter().chain(&ack.large).copied().chain(ack.deltas.iter().map(of_delta));
    let mut named = Named::new();
    for theirs in std::iter::once(*sender).chain(lines) {
        name(&mut named, theirs);
    }
    let left = left_by(cluster, ack.summary, &named);
    let older = listed.into_iter().flat_map(|listed| cluster.recent().before(listed));
    let others = older.filter(|item| item.id != cluster.me() && !named.contains_key(&item.id));
    run_that_explains(cluster, left, others.map(|item| before(cluster, item)))
}

/// The difference between this node and one with `summary`, once all that is `named` is settled.
fn left_by(cluster: &Cluster, summary: Summary, named: &Named) -> Summary {
    let all = cluster.summary().minus(summary);
    named.values().fold(all, |left, theirs| left.minus(part(cluster, theirs)))
}

/// How much of the difference between the two nodes comes from the peer being at `theirs`.
fn part(cluster: &Cluster, theirs: &DigestEntry) -> Summary {
    let ours = cluster.line(theirs.id);
    if ours == *theirs { Summary::default() } else { summand(&ours).minus(summand(theirs)) }
}

/// Those of `lines`, one after the other, that explain what is `left` of a difference.
fn run_that_explains(
    cluster: &Cluster,
    left: Summary,
    lines: impl Iterator<Item = DigestEntry>,
) -> Option<Vec<DigestEntry>> {
    let mut sum = Summary::default();
    let mut run = Vec::new();
    // The sum over the first entries, and how many these are.
    let mut sums = BTreeMap::from([(sum, 0)]);
    let mut lines = lines.take(LONGEST_RUN);
    loop {
        if let Some(&start) = sums.get(&sum.minus(left)) {
            return Some(run.split_off(start));
        }
        let theirs = lines.next()?;
        sum = sum.plus(part(cluster, &theirs));
        run.push(theirs);
        sums.insert(sum, run.len());
    }
}

/// Longest run that is looked for. A stream settles longer ones.
const LONGEST_RUN: usize = 512;

fn summand(line: &DigestEntry) -> Summary {
    Summary::of_line(line).unwrap_or_default()
}

/// What an exchange found: this node's digest entries of owners of which it lacks something, and the peer's digest
/// entries of owners of which the peer does. They are in the order in which to settle them.
pub(super) struct Found {
    pub wants: Vec<DigestEntry>,
    pub lacks: Vec<DigestEntry>,
    /// Whether the peer lacks these for sure. Otherwise it may have some of what changed lately, and had no room to
    /// list it.
    pub is_certain: bool,
    /// What the peer said of owners, or showed by leaving them out.
    pub named: Named,
    /// The marks of the peer's changes that are missing here.
    pub missing: Vec<u16>,
}

pub(super) fn examine(cluster: &Cluster, sender: &DigestEntry, syn: &Syn, rng: &mut Rng) -> Found {
    let mut wants = Vec::new();
    let mut lacks = Vec::new();
    let mut far = Vec::new();
    let mut named = Named::new();
    for theirs in std::iter::once(sender).chain(&syn.lines) {
        if name(&mut named, *theirs) {
            sort_out(cluster, theirs, &mut wants, &mut lacks);
        }
    }
    if let Some(sketch) = cluster.sketch().filter(|_| !syn.sketch.is_empty()) {
        examine_sketch(cluster, &sketch.difference(&syn.sketch), &mut named, &mut wants, &mut far);
    }
    if let Some(window) = &syn.window {
        examine_window(cluster, window, &mut named, &mut wants, &mut far);
    }
    let marks = syn.marks.as_ref();
    let missing =
        marks.map_or_else(Vec::new, |marks| marks::compare(cluster, syn.summary, marks, &mut named));
    let mut young = young_news(cluster, &named);
    let certain = match marks {
        Some(_) => None,
        None => {
            let left = left_by(cluster, syn.summary, &named);
            run_that_explains(cluster, left, young.iter().copied())
        }
    };
    let is_certain = certain.is_some() || marks.is_some();
    // There may be more than fits a list, or the answer. So the order is random, and each owner has its turn.
    rng.shuffle(&mut young);
    lacks.extend(certain.unwrap_or(young));
    rng.shuffle(&mut far);
    lacks.append(&mut far);
    Found { wants, lacks, is_certain, named, missing }
}

/// Sorts out the owners between the bounds of `window` that were not `named` before. If the window leaves out an owner,
/// its sender does not know that owner.
fn examine_window(
    cluster: &Cluster,
    window: &Window,
    named: &mut Named,
    wants: &mut Vec<DigestEntry>,
    lacks: &mut Vec<DigestEntry>,
) {
    for theirs in &window.lines {
        if name(named, *theirs) {
            sort_out(cluster, theirs, wants, lacks);
        }
    }
    for id in cluster.ids_between(window.first..=window.last) {
        if name(named, DigestEntry::unknown(id)) {
            lacks.push(DigestEntry::unknown(id));
        }
    }
}

/// Sorts out the owners of which a sketch tells and that were not `named` before. If the sketch shows that only this
/// node holds an owner, its sender does not know that owner.
fn examine_sketch(
    cluster: &Cluster,
    difference: &Difference,
    named: &mut Named,
    wants: &mut Vec<DigestEntry>,
    lacks: &mut Vec<DigestEntry>,
) {
    for theirs in &difference.theirs {
        if name(named, *theirs) {
            sort_out(cluster, theirs, wants, lacks);
        }
    }
    for ours in &difference.ours {
        if difference.is_whole && name(named, DigestEntry::unknown(ours.id)) {
            lacks.push(DigestEntry::unknown(ours.id));
        }
    }
}

fn sort_out(
    cluster: &Cluster,
    theirs: &DigestEntry,
    wants: &mut Vec<DigestEntry>,
    lacks: &mut Vec<DigestEntry>,
) {
    match cluster.compare(theirs) {
        Ordering::Less => wants.push(cluster.line(theirs.id)),
        Ordering::Greater => lacks.push(*theirs),
        Ordering::Equal => {}
    }
}

/// Recent runs of changes, of owners that the peer has not `named`. A peer that had these changes would have listed
/// them. So it is most likely where the run began.
pub(super) fn young_news(cluster: &Cluster, named: &Named) -> Vec<DigestEntry> {
    let young = recent::young_for(cluster.endpoints().len());
    let news = cluster.recent().newest_first().take_while(|item| item.round + young > cluster.round());
    let unnamed = news.filter(|item| !named.contains_key(&item.id));
    let lines = unnamed.map(|item| before(cluster, item));
    lines.filter(|line| cluster.compare(line) == Ordering::Greater).collect()
}

/// The digest entry of a node that lacks an owner's latest run of changes.
pub(super) fn before(cluster: &Cluster, item: &Item) -> DigestEntry {
    match item.since {
        Version(0) => DigestEntry::unknown(item.id),
        since => DigestEntry { max: since, ..cluster.line(item.id) },
    }
}
