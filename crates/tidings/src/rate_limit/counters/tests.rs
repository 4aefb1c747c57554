use std::time::Duration;

use tidings_core::{Moment, NodeId, Time, WallClock};

use super::outbox::{MAX_PARTS_FOR_TAKEOVER, Outbox, Queue};
use super::page::{MAX_ROWS, Page, PartCount, PartId, Row, Tally};
use super::parts::{Duty, KEPT_PARTS, Parts};

const MINUTE: Duration = Duration::from_secs(60);
const OWN: NodeId = NodeId(5);

fn at(seconds: u64) -> Moment {
    Moment::default() + Duration::from_secs(seconds)
}

fn time(seconds: u64) -> Time {
    Time { moment: at(seconds), wall: WallClock(1_000_000 + 1_000 * seconds) }
}

fn id(hash: u64, origin: u64) -> PartId {
    PartId { hash, origin, started_at: 0 }
}

fn row(id: PartId, revision: u64, sum: i64) -> Row {
    Row {
        id,
        count: PartCount { latest: Tally { revision, sum }, ..PartCount::default() },
        millis_before_expiry: 0,
    }
}

/// The examples in docs/protocol/counters.md. These bytes are stored, so they must never change.
const GOLDEN_PAGE: &[u8] = b"\x02\
    \x00\x00\x00\x00\x00\x00\x00\x2a\x09\x02\
    \xca\x97\x81\x12\xca\x1b\xbd\xca\x64\x00\x05\x0a\x00\
    \x3e\x23\xe8\x16\x00\x39\x59\x4a\x14\xdc\x0b\x01\x05\x02\x08";
const GOLDEN_PAGE_OF_0_1_5: &[u8] = b"\x01\
    \x00\x00\x00\x00\x00\x00\x00\x2a\
    \x00\x00\x00\x00\x00\x00\x01\x00\
    \xca\x97\x81\x12\xca\x1b\xbd\xca\x0a\x00\
    \x3e\x23\xe8\x16\x00\x39\x59\x4a\x05\xdc\x0b";

#[test]
fn a_page_has_its_golden_bytes() {
    let [a, b] = ["a", "b"].map(|key| id(super::hash_key(key), 42));
    let tally = |revision, sum| Tally { revision, sum };
    let rows = vec![
        Row {
            id: PartId { started_at: 100, ..a },
            count: PartCount { run: 9, latest: tally(5, 5), earlier: tally(0, 0) },
            millis_before_expiry: 0,
        },
        Row {
            id: PartId { started_at: 120, ..b },
            count: PartCount { run: 9, latest: tally(1, -3), earlier: tally(2, 4) },
            millis_before_expiry: 1_500,
        },
    ];
    assert_eq!(Page { rows: rows.clone() }.encode(), GOLDEN_PAGE);
    assert_eq!(Page::decode(GOLDEN_PAGE), Some(Page { rows }));
    let rows = vec![row(a, 256, 5), Row { millis_before_expiry: 1_500, ..row(b, 256, -3) }];
    assert_eq!(Page::decode(GOLDEN_PAGE_OF_0_1_5), Some(Page { rows }));
}

#[test]
fn malformed_pages_are_refused() {
    let readable_lengths =
        |page: &[u8]| (0..page.len()).filter(|&len| Page::decode(&page[..len]).is_some()).collect::<Vec<_>>();
    assert_eq!(readable_lengths(GOLDEN_PAGE), [1]);
    assert_eq!(readable_lengths(GOLDEN_PAGE_OF_0_1_5), [17, 27]);
    assert_eq!(Page::decode(&[&[3], &GOLDEN_PAGE[1..]].concat()), None);
    assert_eq!(Page::decode(&[&GOLDEN_PAGE_OF_0_1_5[..26], &[0xff; 9], &[2]].concat()), None);
    let rows = (0..=MAX_ROWS as u64).map(|origin| row(id(1, origin / 2), 1, 1)).collect();
    assert_eq!(Page::decode(&Page { rows }.encode()), None);
}

#[test]
fn the_newest_row_of_each_origin_counts() {
    let mut parts = Parts::new(OWN, 1);
    for row in [row(id(7, 1), 2, 4), row(id(7, 1), 1, 6), row(id(7, 2), 1, 10), row(id(8, 2), 1, 100)] {
        parts.merge(&row, MINUTE, None, at(0));
    }
    assert_eq!(parts.total(7, at(59)).value, 14);
    assert_eq!(parts.total(7, at(60)).value, 0);
}

#[test]
fn a_run_from_an_outdated_copy_loses_and_repeats_nothing() {
    let snapshot = PartCount::default().added(3, 10);
    let before_restore = snapshot.added(2, 10);
    // The second run's clock has gone back.
    for run in [20, 5] {
        let restored = snapshot.added(4, run);
        assert_eq!(restored.merged(before_restore).sum(), 9);
        assert_eq!(before_restore.merged(restored).merged(snapshot).merged(before_restore).sum(), 9);
    }
}

#[test]
fn extreme_rows_of_peers_do_not_overflow() {
    for sum in [i64::MIN, i64::MAX] {
        let mut parts = Parts::new(OWN, 1);
        for origin in 3..=OWN.0 {
            let tally = Tally { revision: u64::MAX, sum };
            let count = PartCount { run: u64::MAX, latest: tally, earlier: tally };
            let id = PartId { started_at: u64::MAX, ..id(7, origin) };
            parts.merge(&Row { id, count, millis_before_expiry: 0 }, MINUTE, None, at(0));
        }
        for amount in [i64::MIN, i64::MAX, 1] {
            if let Some(change) = parts.add(7, amount, MINUTE, time(0)) {
                Outbox::new(0).record(change);
            }
        }
        assert_eq!(parts.total(7, at(0)).value > 0, sum > 0);
        assert!(parts.clear(7, time(0)).is_some());
    }
}

#[test]
fn a_clear_outlives_a_longer_part_that_arrives_late() {
    let mut parts = Parts::new(OWN, 1);
    parts.add(7, 1, Duration::from_secs(2), time(0));
    let clear = parts.clear(7, time(0)).unwrap();
    let late = row(id(7, 1), 5, 5);
    assert_eq!(parts.merge(&late, MINUTE, None, at(0)), Some(Duty::Save(clear)));
    assert_eq!(parts.merge(&late, MINUTE / 2, None, at(30)), None);
    assert_eq!(parts.total(7, at(30)).value, 0);
}

#[test]
fn one_live_node_stays_responsible_for_a_part() {
    let mut parts = Parts::new(OWN, 1);
    let id = id(7, 9);
    let merge = |parts: &mut Parts, revision, publisher: Option<u64>| {
        parts.merge(&row(id, revision, 1), MINUTE, publisher.map(NodeId), at(0))
    };
    assert_eq!(merge(&mut parts, 2, None), Some(Duty::TakeOver(id)));
    assert_eq!(merge(&mut parts, 1, Some(9)), None, "an outdated row is no replacement");
    parts.publish(&[id], at(0));
    assert_eq!(merge(&mut parts, 2, Some(6)), None);
    assert_eq!(merge(&mut parts, 2, Some(4)), Some(Duty::Release(id)));
    assert_eq!(merge(&mut parts, 2, Some(9)), None);
    assert_eq!(parts.lose_publishers(parts.slices().remove(0), |node| node == NodeId(4)), []);
    assert_eq!(
        parts.lose_publishers(parts.slices().remove(0), |node| node == NodeId(9)),
        [Duty::TakeOver(id)]
    );
    assert_eq!(merge(&mut parts, 2, Some(6)), None, "node 6 may rely on this node's old row");
}

#[test]
fn a_full_origin_loses_its_smallest_parts() {
    let mut parts = Parts::new(OWN, 1);
    parts.add(0, 6, MINUTE, time(0));
    for hash in 1..120_000 {
        parts.add(hash, 1, MINUTE, time(1));
    }
    assert_eq!(parts.total(0, at(1)).value, 6);
    let kept_count = (0..120_000).filter(|&hash| parts.total(hash, at(1)).value > 0).count();
    assert!((KEPT_PARTS..50_000).contains(&kept_count), "{kept_count}");
    let sweep = |seconds| {
        for slice in parts.slices() {
            parts.remove_expired(slice, at(seconds));
        }
        parts.review_drops()
    };
    assert_eq!([2, 3, 61, 62].map(sweep), [true, true, true, false]);
}

#[test]
fn scan_visits_each_part_once_in_short_slices() {
    let mut parts = Parts::new(OWN, 1);
    let hashes = (0..40_000).map(|index| index * (u64::MAX / 40_000)).chain([u64::MAX]);
    for hash in hashes {
        parts.merge(&row(PartId { hash, origin: 7, started_at: 0 }, 1, 1), MINUTE, Some(NodeId(7)), at(0));
    }
    let lens =
        Vec::from_iter(parts.slices().into_iter().map(|slice| parts.lose_publishers(slice, |_| true).len()));
    assert_eq!(lens.iter().sum::<usize>(), 40_001);
    assert!(lens.iter().all(|len| *len <= 4_096), "{lens:?}");
}

#[test]
fn a_small_change_is_only_saved() {
    let mut parts = Parts::new(OWN, 1);
    let mut outbox = Outbox::new(0);
    let announced: Vec<_> = (1..=1_100)
        .filter(|_| {
            outbox.record(parts.add(7, 1, MINUTE, time(0)).unwrap());
            !outbox.take_recent().is_empty()
        })
        .collect();
    assert!(announced.starts_with(&Vec::from_iter(1..128)));
    assert!(announced.ends_with(&[1_056, 1_072, 1_088]), "{announced:?}");
    assert_eq!(outbox.take_saved(Queue::Changed).1.len(), 1);
}

#[test]
fn saved_pages_keep_their_rows_and_fill_up_in_order() {
    let mut outbox = Outbox::new(0);
    let mut save = |hashes: std::ops::Range<u64>| {
        for hash in hashes {
            outbox.assign(Duty::Save(id(hash, 1)));
        }
        let (number, ids) = outbox.take_saved(Queue::Changed);
        (number, ids.len())
    };
    assert_eq!([save(0..40), save(40..50), save(0..20), save(50..84)], [(0, 40), (0, 50), (1, 20), (0, 64)]);
}

#[test]
fn a_full_takeover_leaves_room_for_the_nodes_own_parts() {
    let mut outbox = Outbox::new(0);
    let mut saved_count = 0;
    for (queue, duty, origin, count) in [
        (Queue::Orphaned, Duty::TakeOver as fn(_) -> _, 1, 200_000),
        (Queue::Changed, Duty::Save, OWN.0, 50_000),
    ] {
        for hash in 0..count {
            outbox.assign(duty(id(hash, origin)));
        }
        while let waiting @ 1.. = outbox.len(queue) {
            outbox.take_saved(queue);
            assert!(outbox.len(queue) < waiting);
            saved_count += waiting - outbox.len(queue);
        }
        assert!(outbox.lacks_room_for_takeover());
    }
    assert_eq!(saved_count, MAX_PARTS_FOR_TAKEOVER + 50_000);
}

#[test]
fn a_flood_of_clears_does_not_revive_a_large_count() {
    let mut parts = Parts::new(OWN, 1);
    let blocked = row(id(0, 1), 9, 9);
    parts.merge(&blocked, MINUTE, None, at(0));
    parts.clear(0, time(0));
    for hash in 1..60_000 {
        parts.add(hash, 1, 2 * MINUTE, time(1));
        parts.clear(hash, time(1));
    }
    parts.merge(&blocked, MINUTE / 2, None, at(30));
    assert_eq!(parts.total(0, at(30)).value, 0);
}

#[test]
fn late_copy_does_not_hold_a_window_open() {
    let transit = Duration::from_millis(150);
    for (end_of_copy, expires_in) in [(MINUTE + transit, MINUTE), (MINUTE + MINUTE / 2, MINUTE / 2)] {
        let mut parts = Parts::new(OWN, 1);
        parts.add(1, 1, MINUTE, time(0));
        parts.merge(&row(id(1, 7), 1, 1), end_of_copy, Some(NodeId(7)), at(0));
        assert_eq!(parts.add(1, 1, MINUTE, time(60)).unwrap().total.expires_in, expires_in);
    }
}
