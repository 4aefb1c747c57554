//! Tests of how nodes find, join and lose each other.

mod basics;
mod connectivity_diagnosis;
mod custom_transport;
#[cfg(feature = "encryption")]
mod encryption;
mod fault_injection;
mod founding;
mod restarts;
#[cfg(feature = "encryption")]
mod safe_defaults;
mod unresponsive_nodes;
