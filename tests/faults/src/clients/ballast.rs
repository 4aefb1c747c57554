//! Filler data that takes up its full size on the wire.

use fastrand::Rng;

pub(crate) const FILLER_KEY_COUNT: usize = 40;
pub(crate) const FILLER_VALUE_BYTES: usize = 60_000;
pub(crate) const BURST_MESSAGE_COUNT: usize = 300;
pub(crate) const BURST_MESSAGE_BYTES: usize = 1_000;

/// Returns `len` random letters and digits. LZ4 only removes repetitions, so it cannot shrink them.
pub(crate) fn incompressible_text(len: usize, rng: &mut Rng) -> String {
    std::iter::repeat_with(|| rng.alphanumeric()).take(len).collect()
}
