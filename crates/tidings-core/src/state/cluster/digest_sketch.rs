//! Sketches, which find the digest entries in which two nodes differ, at a cost proportional to the
//! difference.
//!
//! A sketch is a rateless invertible Bloom lookup table (Yang, Gilad and Alizadeh 2024, arXiv 2402.02668):
//! cell n combines a fraction 1 / (1 + n/2) of all entries. After two sketches are subtracted, a cell with a
//! single entry reveals that entry. Removing the entry from its other cells then reveals the next one.
//!
//! The cells are updated incrementally and are the same for every peer, so the hash has no secret key. An
//! attacker can therefore make a sketch undecodable with colliding entries, and the exchange then falls back
//! to windows of digest entries. Decoded entries are only hints, like any other digest entry.

use crate::types::digest_entry::{DigestEntry, SketchCell};
use crate::types::digest_summary::Summary;
use crate::types::node_name::NodeId;
use crate::types::version::{Generation, Version};

/// The first cells of the rateless invertible Bloom lookup table over all of a node's digest entries.
#[derive(Debug)]
pub(crate) struct Sketch(Vec<SketchCell>);

/// The digest entries in which two nodes differ, as far as they could be decoded from their sketches.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct SketchDifference {
    /// The entries that only the peer has.
    pub peer_only_entries: Vec<DigestEntry>,
    /// The entries that only this node has.
    pub local_only_entries: Vec<DigestEntry>,
    /// Whether decoding succeeded completely, so that the two lists are the whole difference.
    pub is_complete: bool,
}

impl Sketch {
    /// The maximum number of cells in a sketch. A difference that needs more cells is better reconciled over
    /// a stream.
    pub(crate) const MAX_CELLS: usize = 512;

    /// Creates an empty sketch with `cell_count` cells, or with [`MAX_CELLS`](Self::MAX_CELLS) if that is
    /// fewer.
    pub(crate) fn new(cell_count: usize) -> Self {
        Self(vec![SketchCell::default(); cell_count.min(Self::MAX_CELLS)])
    }

    /// Returns the cells. Earlier cells combine more entries than later ones.
    pub(crate) fn cells(&self) -> &[SketchCell] {
        &self.0
    }

    /// Adds a digest entry to the sketch. `entry_hash` is the hash of that entry.
    pub(crate) fn add(&mut self, entry: &DigestEntry, entry_hash: Summary) {
        for index in SketchCellIndices::new(entry_hash, self.0.len()) {
            self.0[index].add(entry, entry_hash);
        }
    }

    /// Removes a digest entry that was added earlier with the same `entry_hash`.
    pub(crate) fn remove(&mut self, entry: &DigestEntry, entry_hash: Summary) {
        for index in SketchCellIndices::new(entry_hash, self.0.len()) {
            self.0[index].remove(entry, entry_hash);
        }
    }

    /// Subtracts this sketch from a peer's cells and decodes the entries that differ, using as many cells as
    /// both sides have. The work is bounded by the number of cells, even if the peer's cells are forged.
    pub(crate) fn difference(&self, their_cells: &[SketchCell]) -> SketchDifference {
        let pairs = their_cells.iter().zip(&self.0);
        let mut cells: Vec<SketchCell> =
            pairs.map(|(their_cell, our_cell)| their_cell.minus(our_cell)).collect();
        let mut difference = SketchDifference::default();
        let mut pending_indices: Vec<usize> = (0..cells.len()).rev().collect();
        // Genuine cells cannot yield more entries than there are cells, so stop there in case they are
        // forged.
        let mut remaining_entries = cells.len();
        while let Some(index) = pending_indices.pop() {
            let Some((entry, entry_hash, is_theirs)) = cells[index].decode_single_entry() else { continue };
            if remaining_entries == 0 {
                break;
            }
            remaining_entries -= 1;
            for index in SketchCellIndices::new(entry_hash, cells.len()) {
                if is_theirs {
                    cells[index].remove(&entry, entry_hash);
                } else {
                    cells[index].add(&entry, entry_hash);
                }
                pending_indices.push(index);
            }
            if is_theirs {
                difference.peer_only_entries.push(entry);
            } else {
                difference.local_only_entries.push(entry);
            }
        }
        difference.is_complete = !cells.is_empty() && cells.iter().all(|cell| *cell == SketchCell::default());
        difference
    }
}

impl SketchCell {
    fn add(&mut self, entry: &DigestEntry, entry_hash: Summary) {
        self.xor_entry(entry);
        self.check = self.check.wrapping_add(cell_checksum(entry_hash));
    }

    fn remove(&mut self, entry: &DigestEntry, entry_hash: Summary) {
        self.xor_entry(entry);
        self.check = self.check.wrapping_sub(cell_checksum(entry_hash));
    }

    fn xor_entry(&mut self, entry: &DigestEntry) {
        self.id ^= entry.id.0;
        self.generation ^= entry.generation.0;
        self.max ^= entry.max.0;
    }

    fn minus(&self, other: &Self) -> Self {
        Self {
            id: self.id ^ other.id,
            generation: self.generation ^ other.generation,
            max: self.max ^ other.max,
            check: self.check.wrapping_sub(other.check),
        }
    }

    /// Decodes this cell if it holds exactly one digest entry. Returns the entry, its hash, and true if the
    /// entry was added or false if it was subtracted.
    fn decode_single_entry(&self) -> Option<(DigestEntry, Summary, bool)> {
        if *self == Self::default() {
            return None;
        }
        let entry = DigestEntry {
            id: NodeId(self.id),
            generation: Generation(self.generation),
            max: Version(self.max),
        };
        let entry_hash = Summary::from_digest_entry(&entry)?;
        let is_added = self.check == cell_checksum(entry_hash);
        let is_subtracted = self.check == cell_checksum(entry_hash).wrapping_neg();
        (is_added || is_subtracted).then_some((entry, entry_hash, is_added))
    }
}

/// Returns the low 32 bits of an entry's hash, which are enough to detect that a cell holds exactly one
/// entry.
#[allow(clippy::cast_possible_truncation)] // The truncation is intended.
fn cell_checksum(entry_hash: Summary) -> u32 {
    entry_hash.0 as u32
}

/// An iterator over the indices of the cells that an entry belongs to: always cell 0, then cells at growing
/// pseudo-random distances. IEEE 754 specifies square roots exactly, so every machine computes the same
/// indices.
struct SketchCellIndices {
    rng_state: u64,
    next_index: usize,
    cell_count: usize,
}

impl SketchCellIndices {
    fn new(entry_hash: Summary, cell_count: usize) -> Self {
        Self { rng_state: entry_hash.0, next_index: 0, cell_count }
    }
}

impl Iterator for SketchCellIndices {
    type Item = usize;

    #[allow(clippy::cast_precision_loss, clippy::cast_sign_loss, clippy::cast_possible_truncation)]
    // The casts are safe: a step is never negative, and the exact size of a step past the last cell does not
    // matter.
    fn next(&mut self) -> Option<usize> {
        const RNG_MULTIPLIER: u64 = 0xda94_2042_e4dd_58b5;
        const TWO_POW_32: f64 = 4_294_967_296.0;
        if self.next_index >= self.cell_count {
            return None;
        }
        let index = self.next_index;
        self.rng_state = self.rng_state.wrapping_mul(RNG_MULTIPLIER);
        let step = (index as f64 + 1.5) * (TWO_POW_32 / (self.rng_state as f64 + 1.0).sqrt() - 1.0);
        self.next_index = index.saturating_add((step.ceil() as usize).max(1));
        Some(index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::rng::Rng;
    use crate::wire::size;

    const GENERATION: u64 = 1_790_000_000_000;

    fn random_entry(rng: &mut Rng) -> DigestEntry {
        DigestEntry {
            id: NodeId(rng.next_u64()),
            generation: Generation(GENERATION),
            max: Version(1 + rng.next_u64() % 1_000),
        }
    }

    fn entry_hash(entry: &DigestEntry) -> Summary {
        Summary::from_digest_entry(entry).unwrap()
    }

    fn sketch_with(cell_count: usize, entries: &[DigestEntry]) -> Sketch {
        let mut sketch = Sketch::new(cell_count);
        for entry in entries {
            sketch.add(entry, entry_hash(entry));
        }
        sketch
    }

    /// Returns the smallest number of cells that fully decodes a random difference of `difference_size`
    /// entries.
    fn cells_needed_to_decode(difference_size: usize, rng: &mut Rng) -> usize {
        let entries: Vec<DigestEntry> = (0..difference_size).map(|_| random_entry(rng)).collect();
        let (ours, theirs) = entries.split_at(entries.len() / 2);
        let ours = sketch_with(Sketch::MAX_CELLS, ours);
        let theirs = sketch_with(Sketch::MAX_CELLS, theirs);
        let decodes_completely =
            |cell_count: &usize| ours.difference(&theirs.cells()[..*cell_count]).is_complete;
        (1..=Sketch::MAX_CELLS).find(decodes_completely).expect("so many tell of any such difference")
    }

    #[test]
    fn a_small_sketch_decodes_the_difference_despite_many_shared_entries() {
        let mut rng = Rng::new(1);
        let mut entries: Vec<DigestEntry> = (0..3_000).map(|_| random_entry(&mut rng)).collect();
        let ours = sketch_with(64, &entries);
        assert!(ours.difference(ours.cells()).is_complete);
        let old_entries = entries.split_off(2_990);
        let updated = old_entries.iter().map(|entry| DigestEntry { max: Version(entry.max.0 + 1), ..*entry });
        entries.extend(updated.clone());
        let SketchDifference { peer_only_entries: mut theirs, local_only_entries: ours, is_complete } =
            ours.difference(sketch_with(64, &entries).cells());
        assert!(is_complete);
        theirs.sort_by_key(|entry| entry.id);
        let mut expected: Vec<DigestEntry> = updated.collect();
        expected.sort_by_key(|entry| entry.id);
        assert_eq!((theirs, ours.len()), (expected, 10));
    }

    /// Entries are distributed over the cells as in Yang, Gilad and Alizadeh (2024), so the number of cells
    /// needed per differing entry must match their figures.
    #[test]
    fn decoding_overhead_matches_the_rateless_iblt_paper() {
        for (difference_size, runs, expected) in [(1, 100, 1.0), (4, 4_000, 1.78), (64, 200, 1.49)] {
            let mut rng = Rng::new(6);
            let total_cells: usize =
                (0..runs).map(|_| cells_needed_to_decode(difference_size, &mut rng)).sum();
            #[allow(clippy::cast_precision_loss)] // Small counts.
            let overhead = total_cells as f64 / (runs * difference_size) as f64;
            assert!((overhead / expected - 1.0).abs() < 0.03, "{difference_size} lines: {overhead}");
        }
    }

    /// Measures the bytes needed to reconcile a hundred changed owners among a million. It takes three
    /// messages: the first carries a sketch, and the other two carry a digest entry or a delta header for
    /// each changed owner.
    #[test]
    fn hundred_differences_among_a_million_entries_cost_fifteen_kilobytes() {
        let mut rng = Rng::new(5);
        let mut ours = Sketch::new(Sketch::MAX_CELLS);
        // Entries that both nodes have cancel out, whatever their hashes are.
        for _ in 0..1_000_000 {
            ours.add(&random_entry(&mut rng), Summary(rng.next_u64()));
        }
        let mut theirs = Sketch(ours.0.clone());
        for _ in 0..100 {
            let old_entry = random_entry(&mut rng);
            let updated_entry = DigestEntry { max: Version(old_entry.max.0 + 1), ..old_entry };
            ours.add(&old_entry, entry_hash(&old_entry));
            theirs.add(&updated_entry, entry_hash(&updated_entry));
        }
        let decodes_completely =
            |cell_count: &usize| ours.difference(&theirs.cells()[..*cell_count]).is_complete;
        let cell_count = (200..=Sketch::MAX_CELLS).find(decodes_completely).expect("so many tell");
        let sketch_bytes: usize = theirs.cells()[..cell_count].iter().map(size::sketch_cell_len).sum();
        let digest_bytes = 100 * 2 * size::MAX_DIGEST_ENTRY_LEN;
        let bytes = sketch_bytes + digest_bytes + 3 * size::MESSAGE_OVERHEAD;
        assert!(bytes <= 15_000, "{bytes}: {cell_count} cells of {sketch_bytes} bytes");
    }

    #[test]
    fn removing_all_entries_leaves_an_empty_sketch() {
        let mut rng = Rng::new(2);
        let entries: Vec<DigestEntry> = (0..50).map(|_| random_entry(&mut rng)).collect();
        let mut sketch = sketch_with(64, &entries);
        for entry in entries.iter().rev() {
            sketch.remove(entry, entry_hash(entry));
        }
        assert!(sketch.cells().iter().all(|cell| *cell == SketchCell::default()));
    }

    /// Decoding must stop even for cells that no real set of entries could produce, and must yield no more
    /// entries than there are cells.
    #[test]
    fn decoding_forged_cells_terminates_with_a_bounded_result() {
        let mut rng = Rng::new(3);
        let ours = sketch_with(64, &[random_entry(&mut rng)]);
        for _ in 0..200 {
            // Each forged cell holds one entry that appears in no other cell, so every cell decodes but the
            // entries never cancel out.
            let forged_cell = |rng: &mut Rng| sketch_with(1, &[random_entry(rng)]).cells()[0];
            let cells: Vec<SketchCell> = (0..64).map(|_| forged_cell(&mut rng)).collect();
            let difference = ours.difference(&cells);
            assert!(difference.peer_only_entries.len() + difference.local_only_entries.len() <= 64);
            assert!(!difference.is_complete);
        }
    }
}
