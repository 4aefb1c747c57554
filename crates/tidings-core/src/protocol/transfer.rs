//! State that fits no datagram: it goes by stream, or in pieces where no stream works.

pub(crate) mod backlog;
pub(crate) mod pieces;
pub(crate) mod rejections;
pub(crate) mod staleness;
pub(crate) mod streams;
