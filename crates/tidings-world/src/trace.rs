//! The trace of a run: a hash by which two runs are compared, and a text for people.

use std::fmt::{self, Write};

use tidings_core::Moment;

use crate::node::NodeIndex;

/// What happened in a run.
#[derive(Debug, Default)]
pub(crate) struct Trace {
    /// A hash of all that happened.
    hash: u64,
    /// A line for each thing that happened, if the trace is kept.
    pub(crate) text: Option<String>,
}

impl Trace {
    /// A hash of all that happened. Two runs with the same hash were the same.
    pub(crate) fn hash(&self) -> u64 {
        self.hash
    }

    /// Notes something that happens often. `what` goes into the hash, and `line` tells it to people.
    pub(crate) fn record_words<const N: usize>(
        &mut self,
        now: Moment,
        place: NodeIndex,
        what: [u64; N],
        line: fmt::Arguments<'_>,
    ) {
        self.mix_into_hash(now.as_micros().cast_unsigned());
        self.mix_into_hash(place.0 as u64);
        what.into_iter().for_each(|word| self.mix_into_hash(word));
        self.append_text(now, place, line);
    }

    /// Notes something that happens rarely. Its line goes into the hash, too.
    pub(crate) fn record_line(&mut self, now: Moment, place: NodeIndex, line: fmt::Arguments<'_>) {
        self.mix_into_hash(now.as_micros().cast_unsigned());
        self.mix_into_hash(place.0 as u64);
        let mut fold = HashWriter(self);
        fold.write_fmt(line).expect("nothing is written anywhere");
        self.append_text(now, place, line);
    }

    fn append_text(&mut self, now: Moment, place: NodeIndex, line: fmt::Arguments<'_>) {
        if let Some(text) = &mut self.text {
            writeln!(text, "{:>12} {:>4} {line}", now.as_micros(), place.0).expect("a string takes all");
        }
    }

    /// An odd multiplier spreads every bit upwards, and the rotation brings it down again.
    fn mix_into_hash(&mut self, word: u64) {
        self.hash = (self.hash ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
    }
}

/// Folds what is written into a trace.
struct HashWriter<'a>(&'a mut Trace);

impl Write for HashWriter<'_> {
    fn write_str(&mut self, part: &str) -> fmt::Result {
        let (words, rest) = part.as_bytes().as_chunks::<8>();
        words.iter().for_each(|word| self.0.mix_into_hash(u64::from_be_bytes(*word)));
        if !rest.is_empty() {
            self.0.mix_into_hash(
                rest.iter().fold(rest.len() as u64, |word, &byte| word << 8 | u64::from(byte)),
            );
        }
        Ok(())
    }
}
