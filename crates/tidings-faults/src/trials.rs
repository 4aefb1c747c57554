//! The subcommands that run fixed trials, each in its own process and namespaces.

pub(crate) mod detection;
pub(crate) mod measurement;
pub(crate) mod restarts;
pub(crate) mod storm;
