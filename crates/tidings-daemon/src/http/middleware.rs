//! The checks that surround every handler.

pub(super) mod auth;
pub(super) mod completeness;
pub(super) mod hints;
pub(super) mod revocation;
