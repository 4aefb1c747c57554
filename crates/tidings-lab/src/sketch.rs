//! Rateless set reconciliation: how many coded symbols two sets need to find their difference.
//!
//! This is the sketch of Yang, Gilad and Alizadeh 2024 (arXiv 2402.02668). Of all elements, symbol i sums up a share of
//! 1 / (1 + i/2). The receiver subtracts its own symbols. Wherever a single element is left, it takes that element off
//! all symbols.

use crate::rng::LabRng;

/// How many symbols it takes to recover a difference of `elements` elements.
pub(crate) fn symbols_needed_to_decode(elements: usize, chance: &mut LabRng) -> usize {
    // There are far more symbols than are ever needed. A run that used all of them would be counted too low, and none
    // does.
    let most = elements * 4 + 64;
    let mut symbols = vec![CodedSymbol::default(); most];
    let places: Vec<Vec<u32>> = (0..elements).map(|_| random_symbol_indices(most, chance)).collect();
    let mut found = vec![false; elements];
    let mut left = elements;
    let mut order: Vec<(u32, u32)> = Vec::new();
    for (element, places) in (0..).zip(&places) {
        order.extend(places.iter().map(|&place| (place, element)));
    }
    order.sort_unstable();
    let mut arriving = order.into_iter().peekable();
    let mut single = Vec::new();
    for used in 0..most {
        while let Some((_, element)) = arriving.next_if(|&(place, _)| place as usize == used) {
            if !found[element as usize] {
                symbols[used].add(element);
            }
        }
        single.push(used);
        while let Some(place) = single.pop() {
            let Some(element) = symbols[place].sole_element() else { continue };
            found[element as usize] = true;
            left -= 1;
            let known = places[element as usize].iter().map(|&place| place as usize);
            for place in known.take_while(|&place| place <= used) {
                symbols[place].remove(element);
                single.push(place);
            }
        }
        if left == 0 {
            return used + 1;
        }
    }
    most
}

/// The sum of some elements.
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

    /// The element, if the symbol has only one.
    fn sole_element(&self) -> Option<u32> {
        (self.element_count == 1).then_some(self.xor_sum)
    }
}

/// In which of the first `most` symbols an element is: in the first one, and then ever more rarely. By the standard of
/// floating point, the square root is exact, so all machines get the same places.
fn random_symbol_indices(most: usize, chance: &mut LabRng) -> Vec<u32> {
    const TWO_POW_32: f64 = 4_294_967_296.0;
    let mut places = vec![0];
    let mut last = 0.0_f64;
    loop {
        let random = chance.next_u64() as f64;
        last += ((last + 1.5) * (TWO_POW_32 / (random + 1.0).sqrt() - 1.0)).ceil();
        if last >= most as f64 {
            return places;
        }
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "it is from 0 to `most`"
        )]
        places.push(last as u32);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_element_takes_one_symbol() {
        assert!((0..100).all(|number| symbols_needed_to_decode(1, &mut LabRng::new(1, "one", number)) == 1));
    }

    #[test]
    fn an_element_is_in_a_share_of_the_symbols_that_falls_with_their_number() {
        let all: Vec<_> = (0..4_000)
            .map(|number| random_symbol_indices(64, &mut LabRng::new(1, "places", number)))
            .collect();
        for symbol in [0, 1, 2, 8, 30] {
            let count = all.iter().filter(|places| places.contains(&symbol)).count();
            let expected = 4_000.0 / (1.0 + f64::from(symbol) / 2.0);
            assert!((count as f64 - expected).abs() < 160.0, "{count} in {symbol}, not {expected}");
        }
    }
}
