//! The format of a page of expiring counters, which docs/protocol/counters.md specifies.
//!
//! The fuzz targets compile this file in, so it depends on nothing else in this crate.

/// The maximum number of rows, with which an ordinary page fits a datagram.
pub(crate) const MAX_ROWS: usize = 64;
const FORMAT: u8 = 1;

/// Some of the parts that one origin has counted. A page is the value of a key with a time to live.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Page {
    pub origin: u64,
    /// Orders the origin's pages, so that an old row never replaces a newer one.
    pub sequence: u64,
    pub rows: Vec<Row>,
}

/// One origin's part of one counter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Row {
    pub hash: u64,
    pub count: i64,
    /// How long before the page expires the part does.
    pub millis_before_expiry: u64,
}

impl Page {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![FORMAT];
        bytes.extend(self.origin.to_be_bytes());
        bytes.extend(self.sequence.to_be_bytes());
        for row in &self.rows {
            bytes.extend(row.hash.to_be_bytes());
            put_varint(&mut bytes, ((row.count << 1) ^ (row.count >> 63)).cast_unsigned());
            put_varint(&mut bytes, row.millis_before_expiry);
        }
        bytes
    }

    /// Returns `None` if `bytes` are malformed, or have a later format.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let bytes = &mut bytes.strip_prefix(&[FORMAT])?;
        let mut page = Self { origin: take_u64(bytes)?, sequence: take_u64(bytes)?, rows: Vec::new() };
        while !bytes.is_empty() && page.rows.len() < MAX_ROWS {
            let hash = take_u64(bytes)?;
            let zigzag = take_varint(bytes)?;
            let count = (zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed();
            page.rows.push(Row { hash, count, millis_before_expiry: take_varint(bytes)? });
        }
        bytes.is_empty().then_some(page)
    }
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
