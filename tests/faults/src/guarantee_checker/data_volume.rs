//! How many bytes a host wrote, and how large its state was, at each time of a run.

use crate::clients::ballast::{
    BURST_MESSAGE_BYTES, BURST_MESSAGE_COUNT, FILLER_KEY_COUNT, FILLER_VALUE_BYTES,
};
use crate::fault_plan::{DEFAULT_RETENTION_SECS, SHORT_RETENTION_SECS};
use crate::results::run_history::ClusterCondition::{Ballast, BallastWrite, MessageBurst, ShortRetention};
use crate::results::run_history::{History, Node, RequestOutcome};
use crate::results::time_set::{DISTANT_FUTURE, ElapsedSecs, Span};

/// The size of a host's registrations, small values and small messages.
const BASE_STATE_BYTES: f64 = 20_000.0;
/// The size from which a value may not fit into a datagram together with other updates.
const LARGE_VALUE_BYTES: usize = 1_000;

/// Bytes that become ready to cross a link.
#[derive(Clone, Copy)]
pub(super) struct Transfer {
    pub(super) at: ElapsedSecs,
    pub(super) bytes: f64,
}

/// The lifetime and the size of each large value, filler key and burst of messages.
pub(super) struct DataVolume(Vec<(Span, usize)>);

impl DataVolume {
    pub(super) fn new(history: &History, owner: Node) -> Self {
        let mut items = Vec::new();
        for (_, writes) in history.writes.iter().filter(|(key, _)| key.owner == owner) {
            let mut replaced_at = DISTANT_FUTURE;
            for write in writes.iter().rev().filter(|write| write.outcome != RequestOutcome::Refused) {
                if let Some(value) = write.value.filter(|value| value.len >= LARGE_VALUE_BYTES) {
                    items.push((Span { start: write.time.start, end: replaced_at }, value.len));
                }
                if write.outcome == RequestOutcome::Acknowledged {
                    replaced_at = write.time.end;
                }
            }
        }
        for &ballast in history.spans_for(Ballast(owner)) {
            let writes = history.spans_for(BallastWrite(owner)).iter();
            let mut write_times =
                writes.map(|write| write.start).filter(|at| (ballast.start..ballast.end).contains(at));
            for _ in 0..FILLER_KEY_COUNT {
                let start = write_times.next().unwrap_or(ballast.start);
                items.push((Span { start, ..ballast }, FILLER_VALUE_BYTES));
            }
        }
        let has_short_retention = !history.spans_for(ShortRetention).is_empty();
        let retention_secs = if has_short_retention { SHORT_RETENTION_SECS } else { DEFAULT_RETENTION_SECS };
        for &burst in history.spans_for(MessageBurst(owner)) {
            items.push((
                Span { end: burst.end + retention_secs, ..burst },
                BURST_MESSAGE_COUNT * BURST_MESSAGE_BYTES,
            ));
        }
        Self(items)
    }

    pub(super) fn writes(&self) -> impl Iterator<Item = Transfer> {
        self.0.iter().map(|&(lifetime, bytes)| Transfer { at: lifetime.start, bytes: bytes as f64 })
    }

    /// Returns the bytes that were written during `span`, and still exist at its end.
    pub(super) fn bytes_written(&self, span: Span) -> f64 {
        let is_new =
            |lifetime: Span| (span.start..=span.end).contains(&lifetime.start) && span.end <= lifetime.end;
        self.0.iter().filter(|&&(lifetime, _)| is_new(lifetime)).map(|&(_, bytes)| bytes as f64).sum()
    }

    pub(super) fn state_bytes(&self, time: ElapsedSecs) -> f64 {
        BASE_STATE_BYTES + self.bytes_written(Span { start: 0.0, end: time })
    }
}
