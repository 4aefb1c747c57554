//! Values that keep their size on the wire, for tests in which the number of bytes matters.

use tidings_core::Rng;

/// Returns `len` random ASCII characters, which LZ4 cannot compress. Give each value its own `seed`, because
/// equal values in one frame compress each other.
#[must_use]
pub fn ballast(seed: u64, len: usize) -> String {
    const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let mut rng = Rng::new(seed);
    let bytes = std::iter::repeat_with(|| rng.next_u64().to_le_bytes()).flatten();
    bytes.take(len).map(|byte| char::from(ALPHABET[usize::from(byte) % ALPHABET.len()])).collect()
}
