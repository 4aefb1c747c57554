//! The encoding of a reader's position (docs/protocol/messages.md, "Positions").

use std::time::Duration;

use super::SequenceRange;
use super::cursor::TopicCursor;
use crate::types::node_name::NodeId;
use crate::types::time::{WallClock, saturating_millis};
use crate::types::version::Generation;
use crate::wire::{Reader, WireError, Writer};

/// The maximum number of cursors in a position. The limit keeps a position, as text, small enough for an HTTP
/// header that every web server accepts.
pub(super) const MAX_CURSORS: usize = 280;
/// The number of hints. A reader is correct without them, so each is encoded as the cursor of a node whose id is
/// the hint's index, as the positions that subscribers have saved require.
const HINT_COUNT: usize = 2;

/// How far a reader has read, in a form that is valid on any node.
#[derive(Debug)]
pub(super) struct Position {
    pub taken_at: WallClock,
    pub reader_age: Duration,
    /// How long before `taken_at` the messages of a publisher without a cursor are still of interest.
    pub replay_window: Duration,
    /// When the reader had last read everything that its node knew of.
    pub caught_up_at: WallClock,
    /// The cursors of publishers that are gone, and of which nothing is left to read.
    pub finished: Vec<(NodeId, TopicCursor)>,
    pub active: Vec<(NodeId, TopicCursor)>,
    pub omitted: OmittedCursors,
}

/// Stands in a position for any number of cursors.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct OmittedCursors {
    /// The XOR of the [`fingerprint`]s of the departed members that were read to the end.
    pub departed: u64,
    /// The same for forgotten publishers. It is separate because a node that has started since lacks them.
    pub forgotten: u64,
    /// The latest timestamp of any message that was read with an omitted cursor.
    pub published_through: WallClock,
    /// The same for the cursors that neither checksum covers, or zero if their messages have expired.
    pub unchecked_through: WallClock,
}

impl OmittedCursors {
    pub(super) fn has_checksum(&self) -> bool {
        (self.departed, self.forgotten) != (0, 0)
    }

    /// Records that a cursor is left out without a fingerprint.
    pub(super) fn omit_unchecked(&mut self, published_through: WallClock) {
        self.published_through = self.published_through.max(published_through);
        self.unchecked_through = self.unchecked_through.max(published_through);
    }

    pub(super) fn merge(&mut self, other: Self) {
        self.departed ^= other.departed;
        self.forgotten ^= other.forgotten;
        self.published_through = self.published_through.max(other.published_through);
        self.unchecked_through = self.unchecked_through.max(other.unchecked_through);
    }

    fn encode(&self, writer: &mut Writer) {
        writer.write_u64(self.departed);
        writer.write_u64(self.forgotten);
        writer.write_varint(self.published_through.0);
        writer.write_varint(self.unchecked_through.0);
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, WireError> {
        Ok(Self {
            departed: reader.read_u64()?,
            forgotten: reader.read_u64()?,
            published_through: WallClock(reader.read_varint()?),
            unchecked_through: WallClock(reader.read_varint()?),
        })
    }
}

/// Hashes the fact that `range` of publisher `id` was read. Positions outlive upgrades, so this must not change.
pub(super) fn fingerprint(id: NodeId, range: SequenceRange) -> u64 {
    [id.0, range.first, range.last].into_iter().fold(0, |hash, word| {
        let product = u128::from(hash ^ word) * 0x9e37_79b9_7f4a_7c15;
        let [high, low] = [product >> 64, product & u128::from(u64::MAX)];
        u64::try_from(high ^ low).expect("both halves have 64 bits")
    })
}

impl Position {
    pub(super) fn encode(&self) -> Vec<u8> {
        let cursors = || self.finished.iter().chain(&self.active).copied();
        let base_seq = cursors().map(|(_, cursor)| cursor.last_read_seq).min().unwrap_or(0);
        let hint_cursor = |(index, value)| {
            let cursor = TopicCursor {
                range_start_seq: base_seq + 1,
                last_read_seq: base_seq,
                generation: Generation(value),
                ..TopicCursor::default()
            };
            (NodeId(index), cursor)
        };
        let hints: Vec<_> =
            (0..).zip(self.hints()).filter(|(_, value)| *value != 0).map(hint_cursor).collect();
        let mut writer = Writer::default();
        writer.write_varint(self.taken_at.0);
        writer.write_varint(saturating_millis(self.reader_age));
        writer.write_varint(saturating_millis(self.replay_window));
        writer.write_varint((self.finished.len() + self.active.len() + hints.len()) as u64);
        writer.write_varint(base_seq);
        for (id, cursor) in cursors().chain(hints) {
            writer.write_u64(id.0);
            cursor.encode(base_seq, &mut writer);
        }
        if self.omitted != OmittedCursors::default() {
            self.omitted.encode(&mut writer);
        }
        writer.into_bytes()
    }

    fn hints(&self) -> [u64; HINT_COUNT] {
        [
            self.caught_up_at.0,
            self.finished.iter().fold(0, |sum, (id, cursor)| sum ^ fingerprint(*id, cursor.range())),
        ]
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let reader = &mut Reader::new(bytes);
        let taken_at = WallClock(reader.read_varint()?);
        let reader_age = Duration::from_millis(reader.read_varint()?);
        let replay_window = Duration::from_millis(reader.read_varint()?);
        let cursor_count = reader.read_item_count(size_of::<u64>() + TopicCursor::MIN_ENCODED_BYTES)?;
        let base_seq = reader.read_varint()?;
        let mut hints = [0; HINT_COUNT];
        let mut cursors = Vec::new();
        for _ in 0..cursor_count {
            let id = NodeId(reader.read_u64()?);
            let cursor = TopicCursor { last_read_at: taken_at, ..TopicCursor::decode(base_seq, reader)? };
            match usize::try_from(id.0).ok().and_then(|index| hints.get_mut(index)) {
                Some(hint) => *hint = cursor.generation.0,
                None => cursors.push((id, cursor)),
            }
        }
        let omitted =
            if reader.is_empty() { OmittedCursors::default() } else { OmittedCursors::decode(reader)? };
        if !reader.is_empty() {
            return Err(WireError::Malformed("trailing bytes after a subscription position"));
        }
        let [caught_up_at, mut sum] = hints;
        let last_finished = cursors.iter().position(|(id, cursor)| {
            sum ^= fingerprint(*id, cursor.range());
            sum == 0
        });
        let active = cursors.split_off(last_finished.map_or(0, |index| index + 1));
        let caught_up_at = if caught_up_at == 0 { taken_at } else { WallClock(caught_up_at) };
        Ok(Self { taken_at, reader_age, replay_window, caught_up_at, finished: cursors, active, omitted })
    }
}
