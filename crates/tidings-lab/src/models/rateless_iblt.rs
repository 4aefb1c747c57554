//! A model of rateless set reconciliation, which counts the coded symbols needed to decode the difference of
//! two sets.
//!
//! This is the rateless invertible Bloom lookup table of Yang, Gilad and Alizadeh 2024 (arXiv 2402.02668).
//! Symbol i is the sum of a fraction 1 / (1 + i/2) of the elements. The receiver subtracts its own symbols,
//! and then "peels": whenever a symbol holds a single element, it removes that element from all symbols. The
//! `digest` experiment uses this model.

use crate::models::rng::LabRng;

/// Returns the number of coded symbols that a receiver needs to decode a random set difference of
/// `element_count` elements.
pub(crate) fn symbols_needed_to_decode(element_count: usize, rng: &mut LabRng) -> usize {
    // This limit is far more than decoding ever needs. A run that reached it would be undercounted, but none
    // does.
    let max_symbols = element_count * 4 + 64;
    let mut symbols = vec![CodedSymbol::default(); max_symbols];
    let indices_by_element: Vec<Vec<u32>> =
        (0..element_count).map(|_| random_symbol_indices(max_symbols, rng)).collect();
    let mut is_decoded = vec![false; element_count];
    let mut undecoded_count = element_count;
    let mut memberships: Vec<(u32, u32)> = Vec::new();
    for (element, symbol_indices) in (0..).zip(&indices_by_element) {
        memberships.extend(symbol_indices.iter().map(|&index| (index, element)));
    }
    memberships.sort_unstable();
    let mut pending_memberships = memberships.into_iter().peekable();
    let mut peel_candidates = Vec::new();
    for newest_index in 0..max_symbols {
        while let Some((_, element)) =
            pending_memberships.next_if(|&(index, _)| index as usize == newest_index)
        {
            if !is_decoded[element as usize] {
                symbols[newest_index].add(element);
            }
        }
        peel_candidates.push(newest_index);
        while let Some(index) = peel_candidates.pop() {
            let Some(element) = symbols[index].sole_element() else { continue };
            is_decoded[element as usize] = true;
            undecoded_count -= 1;
            let element_indices = indices_by_element[element as usize].iter().map(|&index| index as usize);
            for index in element_indices.take_while(|&index| index <= newest_index) {
                symbols[index].remove(element);
                peel_candidates.push(index);
            }
        }
        if undecoded_count == 0 {
            return newest_index + 1;
        }
    }
    max_symbols
}

/// One cell of a rateless invertible Bloom lookup table (IBLT): the number of elements that map to it, and
/// their XOR.
#[derive(Debug, Clone, Default)]
struct CodedSymbol {
    element_count: u32,
    xor_sum: u32,
}

impl CodedSymbol {
    fn add(&mut self, element: u32) {
        self.element_count += 1;
        self.xor_sum ^= element;
    }

    fn remove(&mut self, element: u32) {
        self.element_count -= 1;
        self.xor_sum ^= element;
    }

    /// Returns the symbol's element if it holds exactly one.
    fn sole_element(&self) -> Option<u32> {
        (self.element_count == 1).then_some(self.xor_sum)
    }
}

/// Returns the indices of the symbols that contain one random element, in ascending order and below
/// `max_symbols`.
///
/// Every element is in symbol 0, and in later symbols with decreasing probability. IEEE 754 requires a
/// correctly rounded square root, so all machines get the same indices.
fn random_symbol_indices(max_symbols: usize, rng: &mut LabRng) -> Vec<u32> {
    const TWO_POW_32: f64 = 4_294_967_296.0;
    let mut symbol_indices = vec![0];
    let mut next_index = 0.0_f64;
    loop {
        let random_bits = rng.next_u64() as f64;
        next_index += ((next_index + 1.5) * (TWO_POW_32 / (random_bits + 1.0).sqrt() - 1.0)).ceil();
        if next_index >= max_symbols as f64 {
            return symbol_indices;
        }
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "the index is non-negative and below `max_symbols`"
        )]
        symbol_indices.push(next_index as u32);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_element_decodes_from_one_symbol() {
        assert!(
            (0..100).all(|run_index| symbols_needed_to_decode(1, &mut LabRng::new(1, "one", run_index)) == 1)
        );
    }

    #[test]
    fn later_symbols_contain_a_smaller_fraction_of_the_elements() {
        let indices_by_run: Vec<_> = (0..4_000)
            .map(|run_index| random_symbol_indices(64, &mut LabRng::new(1, "places", run_index)))
            .collect();
        for symbol in [0, 1, 2, 8, 30] {
            let element_count =
                indices_by_run.iter().filter(|symbol_indices| symbol_indices.contains(&symbol)).count();
            let expected = 4_000.0 / (1.0 + f64::from(symbol) / 2.0);
            assert!(
                (element_count as f64 - expected).abs() < 160.0,
                "{element_count} in {symbol}, not {expected}"
            );
        }
    }
}
