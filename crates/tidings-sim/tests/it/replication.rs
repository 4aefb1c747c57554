//! How writes and deletions reach every node.

mod basics;
mod deletion;
mod direct_pushes;
mod disk_bypassing_writes;
mod gossip_modes;
mod large_state_transfer;
mod model_checking;
mod rumors;
mod watch_events;
mod whole_generations;
mod write_spread_time;
