//! Tests of the handles that read and watch the cluster.

mod agreement;
mod cancellation;
mod live_keys;
mod live_nodes;
mod state_watch;
