//! The names of earlier releases, so that existing programs keep compiling.
//!
//! Everything here is hidden from the documentation. The crate root re-exports the aliases, and each method
//! forwards to its current name.

use std::time::Duration;

use crate::{Accept, DecodeError, Initiate, JavaString, Member, ReplicaLag};

#[doc(hidden)]
pub use crate::{
    DecodeError as Invalid, FrameDecoder as Frames, JavaString as Text, MAX_MEMBERS as MEMBERS,
    MAX_MESSAGING_VERSION as HIGHEST, MIN_MESSAGING_VERSION as LOWEST, ReplicaLag as Behind,
    SILENCE_TIMEOUT as SILENCE, encode_frame as frame,
};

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
