//! The workloads that compare real agents with Consul, serf, etcd and Valkey.

pub(super) mod catalog;
pub(super) mod check_list;
pub(super) mod confirmed_write;
pub(super) mod crash_detection;
pub(super) mod health_query;
pub(super) mod large_store;
pub(super) mod message_throughput;
pub(super) mod shared_write;
pub(super) mod steady_load;
pub(super) mod write_cost;
pub(super) mod write_latency;
pub(super) mod write_load;
pub(super) mod write_spread;
