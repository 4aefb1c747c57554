//! The trace of a simulation run.
//!
//! A running hash of all events is always kept, so that two runs can be compared cheaply. A readable text log
//! is kept only on request.

use std::fmt::{self, Write};

use tidings_core::Moment;

use crate::sim_node::NodeIndex;

/// The record of a run's events, as a hash and optionally as text.
#[derive(Debug, Default)]
pub(crate) struct SimulationTrace {
    /// The running hash of all recorded events.
    hash: u64,
    /// The text log with one line per event, or `None` if text tracing is disabled.
    pub(crate) text_log: Option<String>,
}

impl SimulationTrace {
    /// Returns the hash of all events so far. Equal hashes indicate identical runs.
    pub(crate) fn hash(&self) -> u64 {
        self.hash
    }

    /// Records a frequent kind of event cheaply, by hashing only the integers in `words`. The text in `line`
    /// is formatted only if the text log is enabled.
    pub(crate) fn record_event_as_integers<const N: usize>(
        &mut self,
        now: Moment,
        node_index: NodeIndex,
        words: [u64; N],
        line: fmt::Arguments<'_>,
    ) {
        self.mix_into_hash(now.as_micros().cast_unsigned());
        self.mix_into_hash(node_index.0 as u64);
        for word in words {
            self.mix_into_hash(word);
        }
        self.append_text(now, node_index, line);
    }

    /// Records an infrequent event by hashing the formatted `line`.
    pub(crate) fn record_event_as_text(
        &mut self,
        now: Moment,
        node_index: NodeIndex,
        line: fmt::Arguments<'_>,
    ) {
        self.record_in_hash_only(now, node_index, line);
        self.append_text(now, node_index, line);
    }

    /// Hashes the formatted `details` of an event that the text log leaves out, such as a save.
    pub(crate) fn record_in_hash_only(
        &mut self,
        now: Moment,
        node_index: NodeIndex,
        details: fmt::Arguments<'_>,
    ) {
        self.mix_into_hash(now.as_micros().cast_unsigned());
        self.mix_into_hash(node_index.0 as u64);
        HashWriter(self).write_fmt(details).expect("hashing cannot fail");
    }

    fn append_text(&mut self, now: Moment, node_index: NodeIndex, line: fmt::Arguments<'_>) {
        if let Some(text) = &mut self.text_log {
            writeln!(text, "{:>12} {:>4} {line}", now.as_micros(), node_index.0)
                .expect("writing to a string cannot fail");
        }
    }

    /// Mixes `word` into the hash. The odd multiplier spreads each bit upwards, and the rotation brings the
    /// high bits back down.
    fn mix_into_hash(&mut self, word: u64) {
        self.hash = (self.hash ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
    }
}

/// A [`Write`] adapter that mixes formatted text into a trace's hash.
struct HashWriter<'a>(&'a mut SimulationTrace);

impl Write for HashWriter<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let (words, remainder) = text.as_bytes().as_chunks::<8>();
        for word in words {
            self.0.mix_into_hash(u64::from_be_bytes(*word));
        }
        if !remainder.is_empty() {
            self.0.mix_into_hash(
                remainder.iter().fold(remainder.len() as u64, |word, &byte| word << 8 | u64::from(byte)),
            );
        }
        Ok(())
    }
}
