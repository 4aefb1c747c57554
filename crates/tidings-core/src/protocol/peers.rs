//! Other nodes as contacts: their addresses, whether messages get through to them, and which one to gossip with next.

pub(crate) mod address_book;
pub(crate) mod address_validation;
pub(crate) mod displaced_addresses;
pub(crate) mod joining;
pub(crate) mod name_check;
pub(crate) mod path_mtu;
pub(crate) mod pending_exchanges;
pub(crate) mod rtt;
pub(crate) mod selection;
