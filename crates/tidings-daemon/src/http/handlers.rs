//! The handlers of the routes, one module per resource.

pub(super) mod agent;
pub(super) mod counters;
pub(super) mod event_stream;
pub(super) mod fallback;
pub mod gossip_exchanges;
pub(super) mod instance_drain;
pub(super) mod join;
pub(super) mod key_routing;
pub(super) mod keyring;
pub(super) mod kv;
pub(super) mod member_diagnostics;
pub(super) mod members;
pub(super) mod metrics;
pub(super) mod node_maintenance;
mod not_found_errors;
pub(super) mod prometheus_discovery;
pub(super) mod propagation_trace;
pub(super) mod reload;
pub(super) mod restart;
pub(super) mod services;
pub(super) mod shared;
pub(super) mod timeline;
pub(super) mod topics;
pub(super) mod ui;
