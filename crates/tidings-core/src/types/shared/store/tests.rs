use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::types::node_name::NodeName;
use crate::wire::reader_writer::Writer;
use crate::wire::store_message::write_shared_entries;

fn record(name: &str, value: Option<&[u8]>, stamp: u64, writer: &str) -> SharedEntry {
    SharedRecord::new(name, value, 0, &NodeName::new(writer).unwrap(), None, WallClock(stamp)).into()
}

fn compact(name: &str, stamp: u64) -> SharedEntry {
    SharedEntry::Compact(CompactTombstone::new(NameHash::of(name), stamp))
}

/// A name's number, a stamp, and a kind: two values, two named tombstones, or a compact one.
type Write = (u8, u64, u8);

fn to_entry((name, stamp, kind): Write) -> SharedEntry {
    let name = &format!("{}/{name}", name % 3);
    match kind {
        0 | 1 => record(name, Some(&[kind]), stamp, "ann"),
        2 => record(name, None, stamp, "ann"),
        3 => record(name, None, stamp, "bob"),
        _ => compact(name, stamp),
    }
}

fn contents(store: &SharedStore, prefix: &str) -> Vec<(String, Vec<u8>)> {
    let live = store.records(prefix).filter(|record| !record.is_deleted());
    live.map(|record| (record.name().to_owned(), record.value().to_vec())).collect()
}

fn writes() -> impl Strategy<Value = Vec<Write>> {
    proptest::collection::vec((0..12_u8, 1..5_u64, 0..5_u8), 0..40)
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn order_and_compaction_change_neither_content_nor_digest(writes in writes()) {
        let forward: SharedStore = writes.iter().copied().map(to_entry).collect();
        let mut backward = SharedStore::default();
        for &write in writes.iter().rev() {
            backward.merge(&to_entry(write));
            backward.compact_oldest_tombstone();
        }
        let mut winners = BTreeMap::new();
        for &(name, stamp, kind) in &writes {
            let winner = winners.entry(format!("{}/{name}", name % 3)).or_default();
            *winner = (stamp, kind.min(2)).max(*winner);
        }
        let live = winners.iter().filter(|(_, (_, kind))| *kind < 2);
        let expected: Vec<_> = live.map(|(name, (_, kind))| (name.clone(), vec![*kind])).collect();
        for store in [&forward, &backward] {
            prop_assert_eq!(&contents(store, ""), &expected);
            prop_assert_eq!(store.usage().keys.cast_unsigned(), expected.len());
            prop_assert_eq!(store.entries().count(), winners.len());
            prop_assert!(winners.iter().all(|(name, (stamp, _))| store.stamp(name) == Some(*stamp)));
        }
        prop_assert_eq!((forward.digest(), forward.usage()), (backward.digest(), backward.usage()));
    }

    #[test]
    fn indexes_never_fall_and_rise_with_each_change(writes in writes()) {
        let mut store = SharedStore::default();
        store.count_indexes_from(WallClock(5));
        for (step, write) in writes.into_iter().enumerate() {
            let before = store.clone();
            store.merge(&to_entry(write));
            if step % 4 == 0 {
                store.compact_oldest_tombstone();
            }
            for prefix in ["", "0/", "1/", "2/5"] {
                let is_changed = contents(&store, prefix) != contents(&before, prefix);
                prop_assert!(store.prefix_index(prefix) >= before.prefix_index(prefix) + u64::from(is_changed));
                prop_assert!(store.has_issued(before.prefix_index(prefix)));
            }
            let is_changed = contents(&store, "2/5") != contents(&before, "2/5");
            prop_assert!(store.key_index("2/5") >= before.key_index("2/5") + u64::from(is_changed));
            prop_assert_eq!(store.key_index("2/5") == UNWRITTEN_INDEX, store.stamp("2/5").is_none());
        }
    }
}

/// Nodes of different releases have to compute the same digests.
#[test]
fn digests_match_golden_values() {
    let digest = |entry| SharedStore::from_iter([entry]).digest();
    let digests = [record("color", Some(b"red"), 258, "ann"), record("color", None, 258, "ann")].map(digest);
    assert_eq!(digests, [0xfba5_ea0e_83fc_da16, 0xf92f_47af_712b_bba4]);
    assert_eq!(digest(compact("color", 258)), digests[1]);
}

#[test]
fn encoded_length_is_exact() {
    for len in [0, 98, 99, 16_354, 16_355, SharedRecord::MAX_VALUE_LEN] {
        let store = SharedStore::from_iter([record("a", Some(&vec![0; len]), 1, "ann"), compact("b", 1)]);
        let mut writer = Writer::default();
        write_shared_entries(&mut writer, store.entries());
        assert_eq!(writer.into_bytes().len(), store.encoded_len(), "{len}");
    }
}

#[test]
fn each_bucket_is_the_sum_of_its_children() {
    let store: SharedStore = (0..20_000).map(|index| compact(&index.to_string(), 1)).collect();
    let tree = store.tree();
    let mut bucket = Bucket::ROOT;
    while let Some(fullest) = bucket.children().max_by_key(|&child| tree.summary(child).count) {
        let sum = bucket.children().fold(0_u64, |sum, child| sum.wrapping_add(tree.summary(child).digest));
        assert_eq!(
            (tree.summary(bucket).digest, tree.summary(bucket).count),
            (sum, tree.entries(bucket).count())
        );
        bucket = fullest;
    }
    assert_eq!((bucket.depth(), tree.summary(bucket).count), (24, 1));
}

#[test]
fn store_at_its_limit_has_room_only_for_entries_that_do_not_enlarge_it() {
    let limit = StoreUsage { keys: 1, bytes: 3, names: 2 };
    let mut store = SharedStore::default();
    for (name, value, has_room) in [
        ("a", Some(&b"12"[..]), true),
        ("b", Some(b""), false),
        ("a", Some(b"123"), false),
        ("a", None, true),
        ("b", None, true),
        ("c", Some(b""), false),
        ("a", Some(b""), true),
    ] {
        let entry = record(name, value, store.stamp(name).unwrap_or(0) + 1, "ann");
        let growth = StoreUsage::growth(store.entry(entry.hash()).as_ref(), &entry);
        assert_eq!(store.usage().has_room_for(growth, limit), has_room, "{name} {value:?}");
        store.extend(has_room.then_some(entry));
    }
}

#[test]
fn watermark_is_neither_listed_nor_indexed() {
    let writer = NodeName::new("ann").unwrap();
    let watermark = |previous| SharedRecord::watermark(&writer, previous, WallClock(5)).into();
    let store = SharedStore::from_iter([watermark(0), watermark(5)]);
    assert_eq!((store.watermark(writer.id()), store.records("").count()), (6, 0));
    assert_eq!([store.prefix_index(""), store.prefix_index("tidings/")], [UNWRITTEN_INDEX; 2]);
    assert!(!store.has_compact_tombstones());
}

#[test]
fn listing_rolls_up_folders_and_omits_deleted_ones() {
    let names = ["a", "a/", "a/b", "a/c/", "a/c/d", "a/c/e/f", "a/c0", "a/é/x", "b/a"];
    let mut store: SharedStore = names.map(|name| record(name, Some(b""), 1, "ann")).into_iter().collect();
    store.extend(["a/c/a", "a/d/gone", "a/gone"].map(|name| record(name, None, 1, "ann")));
    let list = |prefix, separator, start| {
        let describe = |item: SharedItem<'_>| match item {
            SharedItem::Key(record) => record.name().to_owned(),
            SharedItem::Folder { name, key_count } => format!("{name}({key_count})"),
        };
        store.list(prefix, separator, start).map(describe).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(list("", "", ""), names.join(" "));
    assert_eq!(list("", "/", ""), "a a/(7) b/(1)");
    assert_eq!(list("a/", "/", ""), "a/ a/b a/c/(3) a/c0 a/é/(1)");
    assert_eq!(list("a/", "/", "a/c/"), "a/c/(3) a/c0 a/é/(1)");
    assert_eq!(list("a/c", "/e", "a"), "a/c/ a/c/d a/c/e(1) a/c0");
    assert_eq!(list("a/", "/", "b"), "");
}

#[test]
fn loading_a_compacted_store_keeps_few_tombstones_with_names() {
    let tombstones = (0..10_000).map(|index| record(&index.to_string(), None, index, "ann"));
    let store: SharedStore = iter::once(compact("old", 0)).chain(tombstones).collect();
    assert_eq!((store.named_tombstone_count(), store.usage().names), (MAX_NAMED_TOMBSTONES, 10_001));
}
