//! Earlier names of methods. They are hidden from the documentation, and forward to the current names.

use crate::*;
use std::time::Duration;

#[doc(hidden)]
impl JavaString {
    pub fn units(&self) -> impl Iterator<Item = u16> {
        self.utf16_units()
    }
}

#[doc(hidden)]
impl Initiate {
    pub const HEAD: usize = Self::PREFIX_LEN;

    pub fn rest(head: &[u8; Self::PREFIX_LEN]) -> Result<usize, DecodeError> {
        Self::remaining_len(head)
    }
}

#[doc(hidden)]
impl Accept {
    pub fn to(initiate: &Initiate) -> Result<Self, DecodeError> {
        Self::negotiate(initiate)
    }
}

#[doc(hidden)]
impl Member {
    pub fn tokens(&self) -> usize {
        self.token_count()
    }

    pub fn heard(&self) -> Option<Duration> {
        self.last_contact_at()
    }

    pub fn behind(&self) -> &[ReplicaLag] {
        self.replica_lags()
    }
}
