//! A sketch is a few sums over all digest entries of a node. One node's sums taken off another's tell in which entries
//! the two differ. That takes about as many sums as there are such entries, however many entries the two have in
//! common.
//!
//! This is a rateless invertible Bloom lookup table (Yang, Gilad and Alizadeh 2024, arXiv 2402.02668): sum n is over a
//! share of 1 / (1 + n/2) of all entries. Where the difference of two sums is a single entry, that entry is known. It
//! is taken off all sums that it is in, which lays the next one bare.
//!
//! The sums are kept as entries change. So they are the same for every node that asks, and no secret goes into them. A
//! stranger who makes up entries that clash makes a sketch useless, and windows take its place. What comes out of a
//! sketch is a hint, as any digest entry is.

use crate::types::digest_entry::{DigestEntry, SketchCell};
use crate::types::name::NodeId;
use crate::types::summary::Summary;
use crate::types::version::{Generation, Version};

/// The first sums over all digest entries of a node.
#[derive(Debug)]
pub(crate) struct Sketch(Vec<SketchCell>);

/// The digest entries in which two nodes differ, as far as their sketches tell.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct SketchDifference {
    /// Entries that the other node has, and this one does not.
    pub only_theirs: Vec<DigestEntry>,
    /// Entries that this node has, and the other one does not.
    pub only_ours: Vec<DigestEntry>,
    /// Whether these are all.
    pub is_complete: bool,
}

impl Sketch {
    /// Most cells that are worth while. A larger difference is better settled by a stream.
    pub(crate) const MAX_CELLS: usize = 512;

    /// A sketch of this many cells, over no entries.
    pub(crate) fn new(cells: usize) -> Self {
        Self(vec![SketchCell::default(); cells.min(Self::MAX_CELLS)])
    }

    /// The cells, the densest first.
    pub(crate) fn cells(&self) -> &[SketchCell] {
        &self.0
    }

    /// Adds a digest entry, which is held from now on.
    pub(crate) fn add(&mut self, line: &DigestEntry, summand: Summary) {
        for place in CellIndices::new(summand, self.0.len()) {
            self.0[place].add(line, summand);
        }
    }

    /// Takes off a digest entry, which is no longer held.
    pub(crate) fn remove(&mut self, line: &DigestEntry, summand: Summary) {
        for place in CellIndices::new(summand, self.0.len()) {
            self.0[place].remove(line, summand);
        }
    }

    /// The entries in which `theirs` differs from this sketch, as far as both go. The number of cells limits the work,
    /// whatever is in them.
    pub(crate) fn difference(&self, theirs: &[SketchCell]) -> SketchDifference {
        let pairs = theirs.iter().zip(&self.0);
        let mut cells: Vec<SketchCell> = pairs.map(|(theirs, ours)| theirs.minus(ours)).collect();
        let mut difference = SketchDifference::default();
        let mut places: Vec<usize> = (0..cells.len()).rev().collect();
        // Cells can tell of no more entries than there are cells. Beyond that, they were made up.
        let mut left = cells.len();
        while let Some(place) = places.pop() {
            let Some((line, summand, is_theirs)) = cells[place].decode_single_entry() else { continue };
            let Some(one_less) = left.checked_sub(1) else { break };
            left = one_less;
            for place in CellIndices::new(summand, cells.len()) {
                if is_theirs {
                    cells[place].remove(&line, summand);
                } else {
                    cells[place].add(&line, summand);
                }
                places.push(place);
            }
            if is_theirs { &mut difference.only_theirs } else { &mut difference.only_ours }.push(line);
        }
        difference.is_complete = !cells.is_empty() && cells.iter().all(|cell| *cell == SketchCell::default());
        difference
    }
}

impl SketchCell {
    fn add(&mut self, line: &DigestEntry, summand: Summary) {
        self.xor_entry(line);
        self.check = self.check.wrapping_add(cell_checksum(summand));
    }

    fn remove(&mut self, line: &DigestEntry, summand: Summary) {
        self.xor_entry(line);
        self.check = self.check.wrapping_sub(cell_checksum(summand));
    }

    fn xor_entry(&mut self, line: &DigestEntry) {
        self.id ^= line.id.0;
        self.generation ^= line.generation.0;
        self.max ^= line.max.0;
    }

    fn minus(&self, other: &Self) -> Self {
        Self {
            id: self.id ^ other.id,
            generation: self.generation ^ other.generation,
            max: self.max ^ other.max,
            check: self.check.wrapping_sub(other.check),
        }
    }

    /// The digest entry in this cell, if there is just one; its summand; and whether it was added rather than taken
    /// off.
    fn decode_single_entry(&self) -> Option<(DigestEntry, Summary, bool)> {
        if *self == Self::default() {
            return None;
        }
        let line = DigestEntry {
            id: NodeId(self.id),
            generation: Generation(self.generation),
            max: Version(self.max),
        };
        let summand = Summary::from_digest_entry(&line)?;
        let is_added = self.check == cell_checksum(summand);
        let is_taken_off = self.check == cell_checksum(summand).wrapping_neg();
        (is_added || is_taken_off).then_some((line, summand, is_added))
    }
}

/// Half of an entry's hash. That is enough to see that a cell has just one entry.
#[allow(clippy::cast_possible_truncation)] // That is what is wanted.
fn cell_checksum(summand: Summary) -> u32 {
    summand.0 as u32
}

/// The cells that an entry is in: the first one, and then ever fewer. Square roots are exact by the floating-point
/// standard, so that all machines find the same cells.
struct CellIndices {
    rng_state: u64,
    next_index: usize,
    cell_count: usize,
}

impl CellIndices {
    fn new(summand: Summary, end: usize) -> Self {
        Self { rng_state: summand.0, next_index: 0, cell_count: end }
    }
}

impl Iterator for CellIndices {
    type Item = usize;

    #[allow(clippy::cast_precision_loss, clippy::cast_sign_loss, clippy::cast_possible_truncation)]
    // A step is above zero. A step beyond all cells may have any size.
    fn next(&mut self) -> Option<usize> {
        const MULTIPLIER: u64 = 0xda94_2042_e4dd_58b5;
        const SCALE: f64 = 4_294_967_296.0;
        let place = (self.next_index < self.cell_count).then_some(self.next_index)?;
        self.rng_state = self.rng_state.wrapping_mul(MULTIPLIER);
        let step = (place as f64 + 1.5) * (SCALE / (self.rng_state as f64 + 1.0).sqrt() - 1.0);
        self.next_index = place.saturating_add((step.ceil() as usize).max(1));
        Some(place)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::rng::Rng;
    use crate::wire::size;

    const LIFE: u64 = 1_790_000_000_000;

    fn line(rng: &mut Rng) -> DigestEntry {
        DigestEntry {
            id: NodeId(rng.next_u64()),
            generation: Generation(LIFE),
            max: Version(1 + rng.next_u64() % 1_000),
        }
    }

    fn summand(line: &DigestEntry) -> Summary {
        Summary::from_digest_entry(line).unwrap()
    }

    fn new(cells: usize, lines: &[DigestEntry]) -> Sketch {
        let mut sketch = Sketch::new(cells);
        lines.iter().for_each(|line| sketch.add(line, summand(line)));
        sketch
    }

    /// How many cells it takes until they tell a difference of this many entries in whole.
    fn cells_for(lines: usize, rng: &mut Rng) -> usize {
        let lines: Vec<DigestEntry> = (0..lines).map(|_| line(rng)).collect();
        let (ours, theirs) = lines.split_at(lines.len() / 2);
        let ours = new(Sketch::MAX_CELLS, ours);
        let theirs = new(Sketch::MAX_CELLS, theirs);
        let tells = |cells: &usize| ours.difference(&theirs.cells()[..*cells]).is_complete;
        (1..=Sketch::MAX_CELLS).find(tells).expect("so many tell of any such difference")
    }

    #[test]
    fn what_two_nodes_have_in_common_costs_nothing() {
        let mut rng = Rng::new(1);
        let mut lines: Vec<DigestEntry> = (0..3_000).map(|_| line(&mut rng)).collect();
        let ours = new(64, &lines);
        assert!(ours.difference(ours.cells()).is_complete);
        let old = lines.split_off(2_990);
        let updated = old.iter().map(|line| DigestEntry { max: Version(line.max.0 + 1), ..*line });
        lines.extend(updated.clone());
        let SketchDifference { only_theirs: mut theirs, only_ours: ours, is_complete: is_whole } =
            ours.difference(new(64, &lines).cells());
        assert!(is_whole);
        theirs.sort_by_key(|line| line.id);
        let mut expected: Vec<DigestEntry> = updated.collect();
        expected.sort_by_key(|line| line.id);
        assert_eq!((theirs, ours.len()), (expected, 10));
    }

    /// D6: the share of entries in each cell is as in the paper, and so is what a difference costs.
    #[test]
    fn d6_a_difference_takes_as_many_cells_as_the_paper_says() {
        for (lines, runs, expected) in [(1, 100, 1.0), (4, 4_000, 1.78), (64, 200, 1.49)] {
            let mut rng = Rng::new(6);
            let cells: usize = (0..runs).map(|_| cells_for(lines, &mut rng)).sum();
            #[allow(clippy::cast_precision_loss)] // Small counts.
            let overhead = cells as f64 / (runs * lines) as f64;
            assert!((overhead / expected - 1.0).abs() < 0.03, "{lines} lines: {overhead}");
        }
    }

    /// D5: what a hundred changed owners of a million take, in three messages: a sketch, then a digest entry or the
    /// beginning of a delta for each owner, and the same back.
    #[test]
    fn d5_a_hundred_changed_owners_among_a_million_take_fifteen_kilobytes() {
        let mut rng = Rng::new(5);
        let mut ours = Sketch::new(Sketch::MAX_CELLS);
        // Entries that both nodes have cancel out, whatever their hashes are.
        (0..1_000_000).for_each(|_| ours.add(&line(&mut rng), Summary(rng.next_u64())));
        let mut theirs = Sketch(ours.0.clone());
        for _ in 0..100 {
            let old = line(&mut rng);
            let new = DigestEntry { max: Version(old.max.0 + 1), ..old };
            ours.add(&old, summand(&old));
            theirs.add(&new, summand(&new));
        }
        let tells = |cells: &usize| ours.difference(&theirs.cells()[..*cells]).is_complete;
        let cells = (200..=Sketch::MAX_CELLS).find(tells).expect("so many tell");
        let of_sketch: usize = theirs.cells()[..cells].iter().map(size::sketch_cell_len).sum();
        let of_lines = 100 * 2 * size::MAX_DIGEST_ENTRY_LEN;
        let bytes = of_sketch + of_lines + 3 * size::MESSAGE_OVERHEAD;
        assert!(bytes <= 15_000, "{bytes}: {cells} cells of {of_sketch} bytes");
    }

    #[test]
    fn what_is_taken_off_leaves_no_trace() {
        let mut rng = Rng::new(2);
        let lines: Vec<DigestEntry> = (0..50).map(|_| line(&mut rng)).collect();
        let mut sketch = new(64, &lines);
        lines.iter().rev().for_each(|line| sketch.remove(line, summand(line)));
        assert!(sketch.cells().iter().all(|cell| *cell == SketchCell::default()));
    }

    /// Cells that cannot come from digest entries end the search. They tell of no more entries than there are cells.
    #[test]
    fn made_up_cells_tell_little_and_end() {
        let mut rng = Rng::new(3);
        let ours = new(64, &[line(&mut rng)]);
        for _ in 0..200 {
            // Each cell has an entry of its own, as if that were in no other cell. Each is told, and none ever cancels
            // out.
            let cell = |rng: &mut Rng| new(1, &[line(rng)]).cells()[0];
            let cells: Vec<SketchCell> = (0..64).map(|_| cell(&mut rng)).collect();
            let difference = ours.difference(&cells);
            assert!(difference.only_theirs.len() + difference.only_ours.len() <= 64);
            assert!(!difference.is_complete);
        }
    }
}
