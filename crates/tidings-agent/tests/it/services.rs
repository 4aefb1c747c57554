//! Tests of service discovery through the native interfaces.

pub(crate) mod discovery;
pub(crate) mod dns_protocol;
mod drain;
mod instance_selection;
#[cfg(feature = "consul")]
mod lookup_states;
mod lookups_after_crash;
pub(crate) mod third_party_tools;
mod zones;
