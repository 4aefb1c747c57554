//! Hooks for the agent, the command line and the Python package. They may change in any release.
//!
//! Each hook is defined beside its feature. They are free functions, because a method, even that of an extension
//! trait, would appear in the API reference of its type.

pub use tidings_core::internal::is_same_machine;

pub use crate::diagnostics::node_methods::{state_size_and_limits, status_without_digest, unheard_seeds};
pub use crate::disk::text::{MalformedText, decode_text};
pub use crate::disk::{fsync, permissions, saved_node_name, secret_file};
pub use crate::encryption::installation::has_saved_keys;
pub use crate::encryption::node_methods::{is_current_key, reload_keys_and_check_peers, restore_key_files};
pub use crate::membership::join::found_on_own_machine;
pub use crate::membership::life_cycle::{
    LifeCycleStatus, are_other_machines_gone, expects_other_machine, is_only_participant, life_cycle,
    set_misses_other_machine, time_left_for_contact,
};
pub use crate::node::change_watchers::watch_all_events;
pub use crate::rate_limit::set_rate_limit_head_start;
pub use crate::services::directory_reader::{DirectoryReader, DirectorySubscription};
pub use crate::services::drain::wait_for_write_propagation;
pub use crate::services::lookup_changes::watch_registrations;
pub use crate::services::node_methods::settled_membership;
pub use crate::shared::prefix::check_deleted_prefix;
pub use crate::topics::node_methods::publish_with_receipt;
pub use crate::topics::publish_receipt::PublishReceipt;
pub use crate::transport::memory_network::with_wall_clock;

/// Further settings of a [`Builder`](crate::Builder), and other ways to use one.
pub mod builder {
    pub use crate::builder::cluster_settings::seeds_are_hosts;
    pub use crate::builder::initial_state::in_python;
    pub use crate::builder::runtime_settings::in_agent;
    pub use crate::builder::safety_checks::{check_safety, check_start};
    pub use crate::builder::security_settings::installation_dir;
    pub use crate::builder::start::{saved_seed_addresses, start_with_instances};
    pub use crate::builder::starting_node::StartingNode;
}

/// Ways to keep the counts of [`ExpiringCounters`](crate::rate_limit::ExpiringCounters) when their nodes are gone.
pub mod counters {
    pub use crate::rate_limit::counters::merge_saved;
}

/// Socket helpers.
pub mod net {
    pub use crate::net::{
        address_argument, bind_tcp, bind_udp, has_address, is_local_ip, source_address, try_address,
    };
}

/// Further reads and writes of the [shared keys](crate::shared), and of their files.
pub mod shared {
    pub use tidings_core::{KeySummary, SharedEffect, SharedHistory, SharedItem, SharedStore};

    pub use crate::error::shared_keys::suggest_fix_for_agent;
    pub use crate::shared::node_methods::saved_map;
    pub use crate::shared::other_stores::retire_saved;
    pub use crate::shared::packed_keys::{PackedKeys, import_packed, preview_import};
    pub use crate::shared::scope::SharedScope;
    pub use crate::shared::scoped_reads::{
        has_whole_store, history, is_overgrown, next_store, peek, ready_store, scope_changed,
    };
    pub use crate::shared::spread::{Spread, query_spread};
    pub use crate::shared::store::{SavedMap, read_saved_records};
    pub use crate::shared::warnings::default_cluster_warning;
    pub use crate::shared::writing::{delete_starting_with, effects};
}
