//! Tests of service discovery and load balancing.

mod discovery;
mod drain;
mod isolation;
mod load_balancing;
mod loopback;
mod names;
mod node_maintenance;
mod restarts;
