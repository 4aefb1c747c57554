//! The public methods of [`Gossiper`](super::Gossiper), one purpose per module.

// Rustdoc lists the methods in this order, and the blank lines keep rustfmt from sorting it.
mod driver;

mod key_writes;

mod key_reads;

mod lookups;

mod membership;

mod persistence;

mod network_events;

mod crash_watch;

mod diagnostics;

pub(crate) mod simulator_hooks;
