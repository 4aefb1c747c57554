//! The protocol on networks that are slow, restricted or hostile.

mod address_validation;
mod encryption;
mod forged_messages;
mod limited_paths;
mod link_latency;
mod regions;
mod restricted_topologies;
