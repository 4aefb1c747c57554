//! Tests of the agent as a process: its configuration, its signals, its files and its restarts.

pub(crate) mod config;
mod degraded_node;
mod durability;
mod life_cycle;
mod logs;
mod planned_restarts;
mod reconfiguration;
pub(crate) mod resilience;
mod safe_defaults;
mod sd_notify;
mod signals;
#[cfg(feature = "consul")]
mod stored_data;
