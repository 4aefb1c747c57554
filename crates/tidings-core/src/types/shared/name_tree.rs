//! The store's records in the order of their names: a copy-on-write B+ tree that can sum up any prefix in logarithmic
//! time.

use std::slice;
use std::sync::Arc;

use super::record::SharedRecord;

const MAX_NODE_LEN: usize = 32;

/// Clones share all nodes until they are written to.
#[derive(Clone, Default)]
pub(super) struct NameTree(Arc<Node>);

/// What is known about some records without reading them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Summary {
    /// The number of records that are not tombstones.
    pub key_count: usize,
    /// The number of the last change of any of these keys.
    pub last_change: u64,
}

/// Only the root can be empty. Nodes are never merged, because only old tombstones leave the tree.
#[derive(Clone)]
enum Node {
    Leaf(Vec<(SharedRecord, Summary)>),
    Branch(Vec<Child>),
}

#[derive(Clone)]
struct Child {
    /// The name at which the range of the previous child ends. The first child's is not used.
    start: Arc<[u8]>,
    summary: Summary,
    node: Arc<Node>,
}

/// Visits the records from some name on.
pub(super) struct Iter<'a> {
    ancestors: Vec<slice::Iter<'a, Child>>,
    leaf: slice::Iter<'a, (SharedRecord, Summary)>,
}

/// Returns a bound above all names that begin with `prefix`, and below all later ones. UTF-8 never has the byte 255.
pub(super) fn end_of(prefix: &str) -> Vec<u8> {
    [prefix.as_bytes(), &[u8::MAX]].concat()
}

impl NameTree {
    /// Returns the record of `name`, and the number of its last change.
    pub(super) fn get(&self, name: &[u8]) -> Option<(&SharedRecord, u64)> {
        let mut node = &*self.0;
        loop {
            match node {
                Node::Branch(children) => node = &children[child_index(children, name)].node,
                Node::Leaf(records) => {
                    let (record, summary) = &records[find(records, name).ok()?];
                    return Some((record, summary.last_change));
                }
            }
        }
    }

    pub(super) fn insert(&mut self, record: SharedRecord, last_change: u64) {
        let summary = Summary { key_count: usize::from(!record.is_deleted()), last_change };
        if let Some(second) = Arc::make_mut(&mut self.0).insert(record, summary) {
            let first = Child::new(Arc::default(), std::mem::take(&mut self.0));
            self.0 = Arc::new(Node::Branch(vec![first, second]));
        }
    }

    pub(super) fn remove(&mut self, name: &[u8]) {
        if Arc::make_mut(&mut self.0).remove(name) {
            *self = Self::default();
        }
    }

    pub(super) fn summary(&self, prefix: &str) -> Summary {
        self.0.summary_within(Some(prefix.as_bytes()), Some(&end_of(prefix)))
    }

    /// Returns the records whose last change has a higher number than `change`, and whose names begin with `prefix`.
    pub(super) fn changed_after(&self, prefix: &str, change: u64) -> Vec<&SharedRecord> {
        let mut records = Vec::new();
        self.0.collect_changes(prefix.as_bytes(), &end_of(prefix), change, &mut records);
        records
    }

    pub(super) fn iter_from(&self, start: &[u8]) -> Iter<'_> {
        let mut iter = Iter { ancestors: Vec::new(), leaf: [].iter() };
        iter.descend(&self.0, start);
        iter
    }
}

impl Default for Node {
    fn default() -> Self {
        Self::Leaf(Vec::new())
    }
}

impl Node {
    /// Returns the upper half of this node if it had to be split.
    fn insert(&mut self, record: SharedRecord, summary: Summary) -> Option<Child> {
        match self {
            Self::Leaf(records) => {
                match find(records, record.name_bytes()) {
                    Ok(index) => records[index] = (record, summary),
                    Err(index) => records.insert(index, (record, summary)),
                }
                let upper = split_if_full(records)?;
                Some(Child::new(upper[0].0.name_bytes().into(), Arc::new(Self::Leaf(upper))))
            }
            Self::Branch(children) => {
                let index = child_index(children, record.name_bytes());
                let child = &mut children[index];
                let sibling = Arc::make_mut(&mut child.node).insert(record, summary);
                child.summary = child.node.summary_within(None, None);
                children.insert(index + 1, sibling?);
                let upper = split_if_full(children)?;
                Some(Child::new(Arc::clone(&upper[0].start), Arc::new(Self::Branch(upper))))
            }
        }
    }

    /// Returns whether this node is now empty.
    fn remove(&mut self, name: &[u8]) -> bool {
        match self {
            Self::Leaf(records) => {
                if let Ok(index) = find(records, name) {
                    records.remove(index);
                }
                records.is_empty()
            }
            Self::Branch(children) => {
                let index = child_index(children, name);
                let child = &mut children[index];
                if Arc::make_mut(&mut child.node).remove(name) {
                    children.remove(index);
                } else {
                    child.summary = child.node.summary_within(None, None);
                }
                children.is_empty()
            }
        }
    }

    fn collect_changes<'a>(
        &'a self,
        start: &[u8],
        end: &[u8],
        after: u64,
        changed: &mut Vec<&'a SharedRecord>,
    ) {
        match self {
            Self::Leaf(records) => {
                let records = records[position(records, start)..position(records, end)].iter();
                changed.extend(
                    records.filter(|(_, summary)| summary.last_change > after).map(|(record, _)| record),
                );
            }
            Self::Branch(children) => {
                let children = &children[child_index(children, start)..=child_index(children, end)];
                for child in children.iter().filter(|child| child.summary.last_change > after) {
                    child.node.collect_changes(start, end, after, changed);
                }
            }
        }
    }

    /// Sums up the names from `start` until before `end`. `None` is no bound.
    fn summary_within(&self, start: Option<&[u8]>, end: Option<&[u8]>) -> Summary {
        match self {
            Self::Leaf(records) => {
                let first = start.map_or(0, |start| position(records, start));
                let end = end.map_or(records.len(), |end| position(records, end));
                sum(records[first..end].iter().map(|(_, summary)| *summary))
            }
            Self::Branch(children) => {
                let first = start.map_or(0, |start| child_index(children, start));
                let last = end.map_or(children.len() - 1, |end| child_index(children, end));
                sum((first..=last).map(|index| {
                    match (start.filter(|_| index == first), end.filter(|_| index == last)) {
                        (None, None) => children[index].summary,
                        (start, end) => children[index].node.summary_within(start, end),
                    }
                }))
            }
        }
    }
}

impl Child {
    fn new(start: Arc<[u8]>, node: Arc<Node>) -> Self {
        Self { start, summary: node.summary_within(None, None), node }
    }
}

impl<'a> Iter<'a> {
    fn descend(&mut self, mut node: &'a Node, start: &[u8]) {
        loop {
            match node {
                Node::Branch(children) => {
                    let index = child_index(children, start);
                    self.ancestors.push(children[index + 1..].iter());
                    node = &children[index].node;
                }
                Node::Leaf(records) => return self.leaf = records[position(records, start)..].iter(),
            }
        }
    }
}

impl<'a> Iterator for Iter<'a> {
    type Item = &'a SharedRecord;

    fn next(&mut self) -> Option<&'a SharedRecord> {
        loop {
            if let Some((record, _)) = self.leaf.next() {
                return Some(record);
            }
            match self.ancestors.last_mut()?.next() {
                Some(child) => self.descend(&child.node, b""),
                None => drop(self.ancestors.pop()),
            }
        }
    }
}

fn child_index(children: &[Child], name: &[u8]) -> usize {
    children[1..].partition_point(|child| *child.start <= *name)
}

fn find(records: &[(SharedRecord, Summary)], name: &[u8]) -> Result<usize, usize> {
    records.binary_search_by(|(record, _)| record.name_bytes().cmp(name))
}

fn position(records: &[(SharedRecord, Summary)], name: &[u8]) -> usize {
    let (Ok(index) | Err(index)) = find(records, name);
    index
}

fn split_if_full<T>(items: &mut Vec<T>) -> Option<Vec<T>> {
    (items.len() >= MAX_NODE_LEN).then(|| items.split_off(MAX_NODE_LEN / 2))
}

fn sum(summaries: impl Iterator<Item = Summary>) -> Summary {
    summaries.fold(Summary::default(), |sum, summary| Summary {
        key_count: sum.key_count + summary.key_count,
        last_change: sum.last_change.max(summary.last_change),
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::types::node_name::NodeName;
    use crate::types::rng::Rng;
    use crate::types::time::WallClock;

    type Model = BTreeMap<String, (bool, u64)>;

    fn assert_matches(tree: &NameTree, model: &Model, prefix: &str) {
        let from_prefix = || model.range(prefix.to_owned()..);
        assert!(
            tree.iter_from(prefix.as_bytes()).map(SharedRecord::name).eq(from_prefix().map(|(name, _)| name))
        );
        let within = from_prefix().take_while(|(name, _)| name.starts_with(prefix));
        let changed = within.clone().filter(|(_, (_, change))| *change > 9_000).map(|(name, _)| name);
        assert!(tree.changed_after(prefix, 9_000).into_iter().map(SharedRecord::name).eq(changed));
        let summaries =
            within.map(|(_, &(exists, last_change))| Summary { key_count: exists.into(), last_change });
        assert_eq!(tree.summary(prefix), sum(summaries), "{prefix}");
        let found = tree.get(prefix.as_bytes()).map(|(record, change)| (!record.is_deleted(), change));
        assert_eq!(found, model.get(prefix).copied());
    }

    #[test]
    fn tree_and_its_clones_match_a_sorted_map_as_it_grows_and_empties() {
        let writer = NodeName::new("ann").unwrap();
        let mut rng = Rng::new(1);
        let mut tree = NameTree::default();
        let mut model = Model::new();
        let mut earlier = (tree.clone(), model.clone());
        for change in 1..40_000 {
            let mut name = rng.random_below(3_000).to_string();
            if change < 10_000 || rng.random_below(10) == 0 && change < 20_000 || change > 39_000 {
                let value = (rng.random_below(3) > 0).then_some(&b""[..]);
                tree.insert(SharedRecord::new(&name, value, 0, &writer, None, WallClock(1)), change);
                model.insert(name.clone(), (value.is_some(), change));
            } else {
                name =
                    model.range(name.clone()..).chain(&model).next().map_or(name, |(name, _)| name.clone());
                tree.remove(name.as_bytes());
                model.remove(&name);
            }
            if change % 200 == 0 {
                for len in 0..=name.len() {
                    assert_matches(&tree, &model, &name[..len]);
                    assert_matches(&earlier.0, &earlier.1, &name[..len]);
                }
                earlier = (tree.clone(), model.clone());
            }
        }
    }
}
