//! What a node tracks in order to contact its peers: their addresses and whether those are validated,
//! round-trip times, path MTUs, and the choice of gossip partners.

pub(crate) mod address_book;
pub(crate) mod address_tracker;
pub(crate) mod address_validation;
pub(crate) mod congestion;
pub(crate) mod overridden_addresses;
pub(crate) mod partner_chooser;
pub(crate) mod partner_selection;
pub(crate) mod path_mtu;
pub(crate) mod route_table;
pub(crate) mod rtt;
