//! Filler data that takes up its full size on the wire.

use fastrand::Rng;

/// Returns `len` random letters and digits. LZ4 only removes repetitions, so it cannot shrink them.
pub(crate) fn incompressible_text(len: usize, rng: &mut Rng) -> String {
    std::iter::repeat_with(|| rng.alphanumeric()).take(len).collect()
}
