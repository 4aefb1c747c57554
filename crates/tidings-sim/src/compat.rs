//! Earlier names of methods. They are hidden from the documentation, and forward to the current names.

use crate::*;

#[doc(hidden)]
impl Campaign {
pub fn seed(&self, place: u64) -> Option<u64> { self.nth_seed(place) }
}

#[doc(hidden)]
impl Report {
pub fn gaps(&self) -> Vec<&'static str> { self.coverage_gaps() }
}
