use std::time::Duration;

use tidings_core::Moment;

use super::outbox::Outbox;
use super::page::{MAX_ROWS, Page, Row};
use super::parts::{KEPT_PARTS, Parts};

const MINUTE: Duration = Duration::from_secs(60);

fn at(seconds: u64) -> Moment {
    Moment::default() + Duration::from_secs(seconds)
}

fn page(origin: u64, sequence: u64, hash: u64, count: i64) -> Page {
    Page { origin, sequence, rows: vec![Row { hash, count, millis_before_expiry: 0 }] }
}

/// The example in docs/protocol/counters.md. These bytes are stored, so they must never change.
const GOLDEN_PAGE: &[u8] = b"\x01\
    \x00\x00\x00\x00\x00\x00\x00\x2a\
    \x00\x00\x00\x00\x00\x00\x01\x00\
    \xca\x97\x81\x12\xca\x1b\xbd\xca\x0a\x00\
    \x3e\x23\xe8\x16\x00\x39\x59\x4a\x05\xdc\x0b";

#[test]
fn a_page_has_its_golden_bytes() {
    let rows = vec![
        Row { hash: super::hash_key("a"), count: 5, millis_before_expiry: 0 },
        Row { hash: super::hash_key("b"), count: -3, millis_before_expiry: 1_500 },
    ];
    let page = Page { origin: 42, sequence: 256, rows };
    assert_eq!(page.encode(), GOLDEN_PAGE);
    assert_eq!(Page::decode(GOLDEN_PAGE), Some(page));
}

#[test]
fn malformed_pages_are_refused() {
    let readable_lengths: Vec<_> =
        (0..GOLDEN_PAGE.len()).filter(|&len| Page::decode(&GOLDEN_PAGE[..len]).is_some()).collect();
    assert_eq!(readable_lengths, [17, 27]);
    assert_eq!(Page::decode(&[&[2], &GOLDEN_PAGE[1..]].concat()), None);
    assert_eq!(Page::decode(&[&GOLDEN_PAGE[..26], &[0xff; 9], &[2]].concat()), None);
    let mut long = page(1, 1, 1, 1);
    long.rows = vec![long.rows[0]; MAX_ROWS + 1];
    assert_eq!(Page::decode(&long.encode()), None);
}

#[test]
fn the_newest_row_of_each_origin_counts() {
    let mut parts = Parts::new(0, 0);
    for page in [page(1, 2, 7, 4), page(1, 1, 7, 3), page(2, 1, 7, 10), page(2, 1, 8, 100)] {
        parts.merge(&page, MINUTE, at(0));
    }
    assert_eq!(parts.total(7, at(59)).value, 14);
    assert_eq!(parts.total(7, at(60)).value, 0);
}

#[test]
fn extreme_counts_of_peers_do_not_overflow() {
    for count in [i64::MIN, i64::MAX] {
        let mut parts = Parts::new(0, 0);
        for origin in 1..4 {
            parts.merge(&page(origin, u64::MAX, 7, count), MINUTE, at(0));
        }
        let value = parts.total(7, at(0)).value + 1;
        Outbox::new().record(7, parts.set_total(7, value, MINUTE, at(0)));
        assert_eq!(parts.total(7, at(0)).value > 0, count > 0);
    }
}

#[test]
fn a_full_origin_loses_its_smallest_parts() {
    let mut parts = Parts::new(0, 0);
    parts.set_total(0, 6, MINUTE, at(0));
    for hash in 1..120_000 {
        parts.set_total(hash, 1, MINUTE, at(1));
    }
    assert_eq!(parts.total(0, at(1)).value, 6);
    let kept_count = (0..120_000).filter(|&hash| parts.total(hash, at(1)).value > 0).count();
    assert!((KEPT_PARTS..50_000).contains(&kept_count), "{kept_count}");
    assert_eq!([2, 3, 61, 62].map(|seconds| parts.sweep(at(seconds))), [true, true, true, false]);
}

#[test]
fn a_small_change_is_only_saved() {
    let mut parts = Parts::new(0, 0);
    let mut outbox = Outbox::new();
    let announced: Vec<_> = (1..=1_100)
        .filter(|&value| {
            outbox.record(7, parts.set_total(7, value, MINUTE, at(0)));
            !outbox.take_recent().is_empty()
        })
        .collect();
    assert!(announced.starts_with(&Vec::from_iter(1..128)));
    assert!(announced.ends_with(&[1_056, 1_072, 1_088]), "{announced:?}");
    assert_eq!(outbox.take_saved(), (0, vec![7]));
}

#[test]
fn saved_pages_keep_their_rows_and_fill_up_in_order() {
    let mut outbox = Outbox::new();
    let mut save = |hashes: std::ops::Range<u64>| {
        outbox.save_again(&Vec::from_iter(hashes));
        let (number, hashes) = outbox.take_saved();
        (number, hashes.len())
    };
    assert_eq!([save(0..40), save(40..50), save(0..20), save(50..84)], [(0, 40), (0, 50), (1, 20), (0, 64)]);
}
