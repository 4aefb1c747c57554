//! Other nodes as contacts: their addresses, whether messages get through to them, and which one to gossip with next.

pub(crate) mod choice;
pub(crate) mod contacts;
pub(crate) mod displaced;
pub(crate) mod joining;
pub(crate) mod name_check;
pub(crate) mod paths;
pub(crate) mod pending;
pub(crate) mod proof;
pub(crate) mod round_trips;
