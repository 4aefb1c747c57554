//! What a node tracks in order to contact its peers: their addresses and whether those are validated,
//! round-trip times, path MTUs, pending exchanges, and the choice of gossip partners.
//!
//! This module also covers two steps of startup: checking that the node's name is free (`name_conflict`), and
//! `joining` the cluster.

pub(crate) mod address_book;
pub(crate) mod address_tracker;
pub(crate) mod address_validation;
pub(crate) mod congestion;
pub(crate) mod join_progress;
pub(crate) mod name_claims;
pub(crate) mod name_conflict;
pub(crate) mod overridden_addresses;
pub(crate) mod partner_chooser;
pub(crate) mod partner_selection;
pub(crate) mod path_mtu;
pub(crate) mod route_table;
pub(crate) mod rtt;
