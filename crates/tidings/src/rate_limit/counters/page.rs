//! The format of a page of expiring counters, which docs/protocol/counters.md specifies.
//!
//! The fuzz targets compile this file in, so it depends on nothing else in this crate.

/// The maximum number of rows, with which an ordinary page fits a datagram.
pub(crate) const MAX_ROWS: usize = 64;
const FORMAT: u8 = 2;
/// The format of release 0.1.5, whose pages may be stored for years.
const FIRST_FORMAT: u8 = 1;

/// Some parts of counters. A page is the value of a key with a time to live.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Page {
    pub rows: Vec<Row>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Row {
    pub id: PartId,
    pub count: PartCount,
    /// How long before the page expires the part does.
    pub millis_before_expiry: u64,
}

/// Identifies what one origin has counted in one window of one counter.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PartId {
    pub hash: u64,
    pub origin: u64,
    /// The origin's wall clock at its first increment, in milliseconds.
    pub started_at: u64,
}

/// A part's count. The origin's latest run is kept apart, because it may have started from an outdated copy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct PartCount {
    pub run: u64,
    pub latest: Tally,
    pub earlier: Tally,
}

/// A sum of amounts. Amounts can be negative, so only the revision orders two tallies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Tally {
    pub revision: u64,
    pub sum: i64,
}

impl Page {
    /// Takes the least space if the rows are sorted by origin, run and start.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![FORMAT];
        for group in self.rows.chunk_by(|a, b| (a.id.origin, a.count.run) == (b.id.origin, b.count.run)) {
            bytes.extend(group[0].id.origin.to_be_bytes());
            put_varint(&mut bytes, group[0].count.run);
            put_varint(&mut bytes, group.len() as u64);
            let mut started_at = 0;
            for Row { id, count, millis_before_expiry } in group {
                bytes.extend(id.hash.to_be_bytes());
                put_varint(&mut bytes, id.started_at.wrapping_sub(started_at));
                started_at = id.started_at;
                put_varint(&mut bytes, *millis_before_expiry);
                put_tally(&mut bytes, count.latest);
                put_tally(&mut bytes, count.earlier);
            }
        }
        bytes
    }

    /// Returns `None` if `bytes` are malformed, or have a later format.
    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let rows = match *bytes.split_off_first()? {
            FORMAT => take_groups(&mut bytes)?,
            FIRST_FORMAT => take_first_format(&mut bytes)?,
            _ => return None,
        };
        bytes.is_empty().then_some(Self { rows })
    }
}

fn take_groups(bytes: &mut &[u8]) -> Option<Vec<Row>> {
    let mut rows = Vec::new();
    while !bytes.is_empty() {
        let origin = take_u64(bytes)?;
        let run = take_varint(bytes)?;
        let len = take_varint(bytes).filter(|len| *len <= (MAX_ROWS - rows.len()) as u64)?;
        let mut started_at = 0_u64;
        for _ in 0..len {
            let hash = take_u64(bytes)?;
            started_at = started_at.wrapping_add(take_varint(bytes)?);
            let millis_before_expiry = take_varint(bytes)?;
            let count = PartCount { run, latest: take_tally(bytes)?, earlier: take_tally(bytes)? };
            rows.push(Row { id: PartId { hash, origin, started_at }, count, millis_before_expiry });
        }
    }
    Some(rows)
}

fn take_first_format(bytes: &mut &[u8]) -> Option<Vec<Row>> {
    let origin = take_u64(bytes)?;
    let revision = take_u64(bytes).filter(|sequence| *sequence > 0)?;
    let mut rows = Vec::new();
    while !bytes.is_empty() && rows.len() < MAX_ROWS {
        let id = PartId { hash: take_u64(bytes)?, origin, started_at: 0 };
        let count =
            PartCount { latest: Tally { revision, sum: take_signed(bytes)? }, ..PartCount::default() };
        rows.push(Row { id, count, millis_before_expiry: take_varint(bytes)? });
    }
    Some(rows)
}

fn put_tally(bytes: &mut Vec<u8>, Tally { revision, sum }: Tally) {
    put_varint(bytes, revision);
    if revision > 0 {
        put_varint(bytes, ((sum << 1) ^ (sum >> 63)).cast_unsigned());
    }
}

fn take_tally(bytes: &mut &[u8]) -> Option<Tally> {
    let revision = take_varint(bytes)?;
    Some(Tally { revision, sum: if revision > 0 { take_signed(bytes)? } else { 0 } })
}

fn take_signed(bytes: &mut &[u8]) -> Option<i64> {
    let zigzag = take_varint(bytes)?;
    Some((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed())
}

fn put_varint(bytes: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        bytes.push(value.to_le_bytes()[0] | 0x80);
        value >>= 7;
    }
    bytes.push(value.to_le_bytes()[0]);
}

fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0_u128;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = *bytes.split_off_first()?;
        value |= u128::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return value.try_into().ok();
        }
    }
    None
}

fn take_u64(bytes: &mut &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(bytes.split_off(..8)?.try_into().ok()?))
}
