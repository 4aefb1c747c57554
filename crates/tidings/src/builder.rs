//! [`Builder`], which configures and starts a node.
//!
//! This file has the settings and their defaults, and the address helpers that a running node shares with
//! `Builder::diagnose`. Each submodule has one group of public methods. `start` assembles the protocol state
//! machine and the task that drives it.

// Rustdoc lists the groups of methods in this order. The blank lines keep rustfmt from sorting them.
pub(crate) mod start;

pub(crate) mod cluster_settings;

pub(crate) mod initial_state;

pub(crate) mod security_settings;

pub(crate) mod runtime_settings;

mod protocol_tuning;

pub(crate) mod safety_checks;

pub(crate) mod starting_node;

use std::net::SocketAddr;
use std::path::PathBuf;

use tidings_core::{Config, Key, Lifetime, Value};
use tidings_services::{Label, NodeDescription, Registration};

use self::initial_state::InitialStateError;
use crate::DEFAULT_CLUSTER;
use crate::encryption::key_file::KeySource;
use crate::encryption::mode::Encryption;
use crate::requests::handler::ChangeRequestHandler;
use crate::seeds::SavedAnswers;
use crate::topics::cluster_queries;
use crate::transport::SingleUseTransport;
use crate::transport::memory_network::Network;

/// The configuration of a node that has not started yet. Created by [`Node::builder`](crate::Node::builder).
///
/// Only the name is required. To join a cluster, a node also needs [`seeds`](Self::seeds) or
/// [`neighbours`](Self::neighbours), and beyond loopback it needs the cluster's
/// [encryption key](#encryption-and-access). To keep its keys across restarts, it needs a
/// [`data_dir`](Self::data_dir).
///
/// | Group | Start with |
/// |---|---|
/// | [Starting](#starting) | [`start`](Self::start) |
/// | [Cluster and addresses](#cluster-and-addresses) | [`seeds`](Self::seeds), [`listen`](Self::listen) |
/// | [Storage and initial state](#storage-and-initial-state) | [`data_dir`](Self::data_dir), [`register`](Self::register) |
/// | [Encryption and access](#encryption-and-access) | `key_file`, [`allow_requests`](Self::allow_requests) |
/// | [Runtime](#runtime) | [`dedicated_thread`](Self::dedicated_thread) |
/// | [Tuning](#tuning) | [`interval`](Self::interval), [`patience`](Self::patience) |
/// | [Testing](#testing) | [`network`](Self::network) |
///
/// # Examples
/// ```no_run
/// # #[cfg(feature = "encryption")]
/// # async fn example() -> Result<(), tidings::Error> {
/// let node = tidings::Node::builder("api-1")
///     .cluster("shop")
///     .seeds(["gossip-1.example.org", "gossip-2.example.org:8434"])
///     .key_file("/var/lib/shop/keys")
///     .data_dir("/var/lib/shop/tidings")
///     .set("role", "api")
///     .start()
///     .await?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// Setters do not fail, apart from those named `try_…`. [`start`](Self::start) validates all settings, and
/// the error for a value that is out of range states the range.
///
/// # Cancel safety
/// Dropping the future of [`start`](Self::start) or [`diagnose`](Self::diagnose) leaves no node running.
#[derive(Debug, Clone)]
pub struct Builder {
    name: String,
    config: Config,
    listen: Option<SocketAddr>,
    advertise: Vec<SocketAddr>,
    seeds: Vec<String>,
    neighbours: Vec<String>,
    saved_seed_addresses: SavedAnswers,
    /// Whether the node must meet another node before it counts as joined.
    expects_other_nodes: bool,
    data_dir: Option<PathBuf>,
    is_memory_chosen: bool,
    /// Whether the node's instances end with its process, unlike those of an agent.
    serves_own_instances: bool,
    remembers_peers: bool,
    has_shared_keys: bool,
    are_seeds_hosts: bool,
    renamed_from: Option<String>,
    pub(crate) rng_seed: Option<u64>,
    pub(crate) packet_loss: f64,
    request_handler: Option<ChangeRequestHandler>,
    /// The metadata that the node publishes about itself, such as its zone and weight.
    node_description: NodeDescription,
    /// The service instances to register at startup, as service name, instance ID and registration.
    initial_instances: Vec<(Label, Label, Registration)>,
    /// The keys to write at startup, in atomic batches.
    initial_key_batches: Vec<(Vec<(Key, Value)>, Lifetime)>,
    /// The first invalid key or service instance that was passed to a builder method. `start` returns it as
    /// its error.
    initial_state_error: Option<InitialStateError>,
    /// Where the encryption keys come from. It is always `None` without the `encryption` feature.
    key_source: Option<KeySource>,
    encryption: Encryption,
    /// Whether the program has asked for encryption, rather than just keeping the default.
    is_encryption_requested: bool,
    adopted_key: Option<String>,
    /// The parent of `data_dir`, if the nodes in there count as one for the check of the installation.
    installation_dir: Option<PathBuf>,
    has_dedicated_thread: bool,
    warns_of_blocked_runtime: bool,
    is_agent: bool,
    pub(crate) network: Option<Network>,
    pub(crate) transport: Option<SingleUseTransport>,
}

impl Builder {
    pub(crate) fn new(name: String) -> Self {
        let config = Config { crash_watch: true, ..Config::new(DEFAULT_CLUSTER) };
        let mut description = NodeDescription::default();
        env!("CARGO_PKG_VERSION").clone_into(&mut description.release);
        description.level = cluster_queries::MIN_QUERY_FEATURE_LEVEL;
        Self {
            name,
            config,
            listen: None,
            advertise: Vec::new(),
            seeds: Vec::new(),
            neighbours: Vec::new(),
            saved_seed_addresses: SavedAnswers::new(),
            expects_other_nodes: false,
            data_dir: None,
            is_memory_chosen: false,
            serves_own_instances: true,
            remembers_peers: true,
            has_shared_keys: false,
            are_seeds_hosts: false,
            renamed_from: None,
            rng_seed: None,
            packet_loss: 0.0,
            request_handler: None,
            node_description: description,
            initial_instances: Vec::new(),
            initial_key_batches: Vec::new(),
            initial_state_error: None,
            key_source: None,
            encryption: Encryption::On,
            is_encryption_requested: false,
            adopted_key: None,
            installation_dir: None,
            has_dedicated_thread: false,
            warns_of_blocked_runtime: true,
            is_agent: false,
            network: None,
            transport: None,
        }
    }
}
