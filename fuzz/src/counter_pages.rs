//! Fuzzes the parser for the pages of expiring counters, which come from peers.
//!
//! That code is private to `tidings`, so its source is compiled in here.

#[path = "../../crates/tidings/src/rate_limit/counters/page.rs"]
mod page;

use page::{MAX_ROWS, Page, PartCount, PartId, Row, Tally};

/// Returns whether `bytes` are a page.
///
/// # Panics
/// Panics if the page has too many rows, or changes when it is encoded again.
pub fn fuzz_counters(bytes: &[u8]) -> bool {
    let Some(page) = Page::decode(bytes) else { return false };
    assert!(page.rows.len() <= MAX_ROWS);
    assert_eq!(Page::decode(&page.encode()), Some(page));
    true
}

pub(crate) fn seed_corpus() -> Vec<(String, Vec<u8>)> {
    let row = |sum: i64| Row {
        id: PartId { hash: 7, origin: 1, started_at: 2 },
        count: PartCount { run: 3, latest: Tally { revision: 4, sum }, earlier: Tally::default() },
        millis_before_expiry: sum.unsigned_abs(),
    };
    let encode = |rows| Page { rows }.encode();
    vec![
        ("extremes".to_owned(), encode([0, -1, 300, i64::MIN, i64::MAX].map(row).into())),
        ("full".to_owned(), encode(vec![row(1); MAX_ROWS])),
    ]
}
