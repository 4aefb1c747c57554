//! The agent's configuration. In order of precedence, values come from flags, environment variables, the
//! configuration file and the defaults.
//!
//! [`SETTINGS`](settings_table::SETTINGS) is the single list of settings. The flags, the variables, the keys
//! of the file, their help texts and `tidings config show` are all generated from it.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use tidings::NodeName;
use tidings::config::{Mode, RumorSpread, TopicOverflow};
use tidings::diagnostics::Encryption;
use tidings_api::error::{CliError, ExitKind};
use tidings_api::listen_address::ApiAddress;
use tidings_core::Config;

use crate::config::token_scope::TokenScope;
use crate::config::token_tables::TokenDefinition;
use crate::log::LogFormat;
use crate::services::LocalInstance;

pub use consul_definitions::ConsulDefinitions;
pub(crate) use gossip_address::{AdvertiseAddress, DEFAULT_GOSSIP_PORT};
pub use precedence::{AgentFlags, ResolvedConfig, SettingOrigin};
pub(crate) use safety_checks::KEY_FILE_FIX;

#[cfg(feature = "cassandra")]
pub mod cassandra;
mod consul_definitions;
mod default_data_dir;
pub(crate) mod directory_owner;
mod gossip_address;
mod help_groups;
mod ineffective_settings;
mod misplaced_setting;
mod platform_quirks;
pub mod precedence;
pub(crate) mod reload_request;
mod safety_checks;
mod service_tags;
#[cfg(all(test, feature = "cassandra", feature = "consul"))]
mod settings_reference;
pub mod settings_table;
pub(crate) mod token_scope;
pub(crate) mod token_tables;
mod units;
mod value_diagnostics;

/// The values of all settings of an agent. [`SETTINGS`](settings_table::SETTINGS) has the help text of each.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AgentConfig {
    pub name: Option<String>,
    /// The address to gossip on. `None` selects the local address that routes to the first seed on another
    /// machine.
    pub gossip_listen_address: Option<SocketAddr>,
    pub advertise_address: Option<AdvertiseAddress>,
    pub seeds: Vec<String>,
    pub neighbours: Vec<String>,
    pub api_address: ApiAddress,
    /// The host names that the API accepts requests for, in addition to IP addresses and `localhost`.
    pub api_allowed_hosts: Vec<String>,
    /// The file with the API's bearer tokens that allow everything.
    pub api_token_file: Option<PathBuf>,
    /// The file with the API's bearer tokens that allow only reads.
    pub api_read_token_file: Option<PathBuf>,
    pub named_tokens: Vec<TokenDefinition>,
    pub api_token_scope: TokenScope,
    /// The file with the API's TLS certificate. `None` if the agent serves plain HTTP.
    pub api_tls_cert_file: Option<PathBuf>,
    /// The file with the private key for `api_tls_cert_file`.
    pub api_tls_key_file: Option<PathBuf>,
    /// The address that serves only the metrics and the probes, without a token.
    pub metrics_address: Option<SocketAddr>,
    /// Whether the agent serves its web page.
    pub is_ui_enabled: bool,
    pub accepts_shared_writes: bool,
    pub cluster_name: String,
    /// The file with the keys that encrypt traffic between nodes. `None` if traffic is not encrypted.
    pub encryption_key_file: Option<PathBuf>,
    pub encryption: Encryption,
    /// Whether the user has turned encryption off, rather than just set no key file.
    pub is_encryption_declined: bool,
    /// The fingerprint of a key that the data directory accepts, although it has not been used with it.
    pub adopted_key: Option<String>,
    /// `None` if the agent keeps everything in memory. The default is filled in by [`ResolvedConfig`].
    pub data_dir: Option<PathBuf>,
    /// Whether the user has turned the data directory off, rather than just named none.
    pub is_data_dir_declined: bool,
    /// The address of the DNS server. `None` if DNS is disabled.
    pub dns_address: Option<SocketAddr>,
    pub zone: Option<String>,
    /// This node's weight in rendezvous hashing. A node's share of the hashed keys is proportional to its
    /// weight.
    pub rendezvous_weight: u16,
    /// The service instances that the configuration file defines.
    pub services: Vec<LocalInstance>,
    /// The Cassandra cluster to observe. The observer is disabled if this has no seeds.
    #[cfg(feature = "cassandra")]
    pub cassandra: cassandra::CassandraConfig,
    /// The address of the Consul-compatible API. `None` if that API is disabled.
    #[cfg(feature = "consul")]
    pub consul_address: Option<SocketAddr>,
    /// The datacentre name that the Consul-compatible API reports.
    #[cfg(feature = "consul")]
    pub consul_datacenter: String,
    #[cfg(feature = "consul")]
    pub serves_consul_kv: bool,
    /// The directory with Consul's service definition files. Always `None` without the `consul` feature.
    pub consul_config_dir: Option<PathBuf>,
    /// Whether checks in `consul_config_dir` may run scripts.
    pub allows_consul_scripts: bool,
    pub previous_node_name: Option<String>,
    /// The hostname under which this unnamed agent last ran. It is filled in by [`ResolvedConfig`].
    pub previous_hostname: Option<String>,
    /// How long the agent waits at startup for another process to release the node's name or data directory.
    pub name_conflict_timeout: Duration,
    pub gossip_interval: Duration,
    pub gossip_mode: Mode,
    pub fanout: usize,
    pub rumor_spread: RumorSpread,
    pub write_batch_delay: Duration,
    pub push_datagrams_per_second: u32,
    pub rumor_datagrams_per_second: u32,
    pub rumor_bytes_per_second: u32,
    /// How long messages published to topics are kept.
    pub topic_retention: Duration,
    pub max_topic_keys: usize,
    pub max_topic_bytes: usize,
    pub topic_overflow: TopicOverflow,
    /// The maximum number of datagrams per second that this node sends to spread pub/sub messages by rumor
    /// mongering.
    pub topic_datagrams_per_second: u32,
    pub topic_bytes_per_second: u32,
    pub is_flow_control_enabled: bool,
    pub patience_intervals: u32,
    pub is_crash_watch_enabled: bool,
    /// Whether SIGINT makes the node leave its cluster. Otherwise the agent stops for a restart.
    pub leaves_on_interrupt: bool,
    /// Whether SIGTERM makes the node leave its cluster. Otherwise the agent stops for a restart.
    pub leaves_on_terminate: bool,
    pub is_compression_enabled: bool,
    pub max_datagram_bytes: usize,
    pub max_keys_per_node: usize,
    pub max_state_bytes_per_node: usize,
    pub tombstone_grace: Duration,
    pub forget_node_after: Duration,
    pub remote_write_patterns: Vec<String>,
    /// How long after startup the node reports itself ready even though no seed has answered. If `None`, the
    /// node keeps waiting for a seed.
    pub ready_without_join_after: Option<Duration>,
    /// A log level such as `info`, or a filter with a level for each module.
    pub log_level: String,
    pub log_format: LogFormat,
}

impl Default for AgentConfig {
    /// Returns defaults that work both on a single machine and on any network. The gossip defaults come from
    /// [`Config`], whose documentation explains them.
    fn default() -> Self {
        let core_defaults = Config::new("tidings");
        Self {
            name: None,
            gossip_listen_address: None,
            advertise_address: None,
            seeds: Vec::new(),
            neighbours: Vec::new(),
            // By default the API requires no token, so by default it is not reachable from other machines
            // either.
            api_address: ApiAddress {
                tcp_address: Some((Ipv4Addr::LOCALHOST, 8435).into()),
                unix_socket: None,
            },
            api_allowed_hosts: Vec::new(),
            api_token_file: None,
            api_read_token_file: None,
            named_tokens: Vec::new(),
            api_token_scope: TokenScope::default(),
            api_tls_cert_file: None,
            api_tls_key_file: None,
            metrics_address: None,
            is_ui_enabled: true,
            accepts_shared_writes: true,
            cluster_name: core_defaults.cluster,
            encryption_key_file: None,
            encryption: Encryption::On,
            is_encryption_declined: false,
            adopted_key: None,
            data_dir: None,
            is_data_dir_declined: false,
            dns_address: None,
            zone: None,
            rendezvous_weight: 1,
            services: Vec::new(),
            #[cfg(feature = "cassandra")]
            cassandra: cassandra::CassandraConfig::default(),
            #[cfg(feature = "consul")]
            consul_address: None,
            #[cfg(feature = "consul")]
            consul_datacenter: "dc1".to_owned(),
            #[cfg(feature = "consul")]
            serves_consul_kv: false,
            consul_config_dir: None,
            allows_consul_scripts: false,
            previous_node_name: None,
            previous_hostname: None,
            name_conflict_timeout: Duration::ZERO,
            gossip_interval: core_defaults.interval,
            gossip_mode: core_defaults.mode,
            fanout: core_defaults.fanout,
            rumor_spread: core_defaults.mongering,
            write_batch_delay: core_defaults.hold,
            push_datagrams_per_second: core_defaults.push_datagrams,
            rumor_datagrams_per_second: core_defaults.rumor_datagrams,
            rumor_bytes_per_second: core_defaults.rumor_bytes,
            topic_retention: core_defaults.retention,
            max_topic_keys: core_defaults.topic_keys,
            max_topic_bytes: core_defaults.topic_bytes,
            topic_overflow: core_defaults.topic_overflow,
            topic_datagrams_per_second: core_defaults.topic_datagrams,
            topic_bytes_per_second: core_defaults.topic_rate,
            is_flow_control_enabled: core_defaults.flow_control,
            patience_intervals: core_defaults.patience,
            is_crash_watch_enabled: true,
            leaves_on_interrupt: true,
            leaves_on_terminate: true,
            is_compression_enabled: true,
            max_datagram_bytes: core_defaults.datagram,
            max_keys_per_node: core_defaults.max_keys,
            max_state_bytes_per_node: core_defaults.max_bytes,
            tombstone_grace: core_defaults.grace,
            forget_node_after: core_defaults.forget_after,
            remote_write_patterns: Vec::new(),
            ready_without_join_after: Some(Duration::from_secs(30)),
            log_level: "info".to_owned(),
            log_format: LogFormat::default(),
        }
    }
}

impl AgentConfig {
    /// Returns whether the agent serves Consul's API.
    pub(crate) fn serves_consul(&self) -> bool {
        #[cfg(feature = "consul")]
        return self.consul_address.is_some();
        #[cfg(not(feature = "consul"))]
        false
    }

    /// Returns whether the agent has tokens of any kind.
    pub(crate) fn has_token_file(&self) -> bool {
        self.api_token_file.is_some() || self.api_read_token_file.is_some() || !self.named_tokens.is_empty()
    }

    /// Returns the TCP addresses at which the agent serves HTTP, each with the name of its setting.
    pub(crate) fn http_addresses(&self) -> Vec<(&'static str, SocketAddr)> {
        let addresses = [
            ("api", self.api_address.tcp_address),
            #[cfg(feature = "consul")]
            ("consul", self.consul_address),
        ];
        addresses.into_iter().filter_map(|(key, address)| Some((key, address?))).collect()
    }

    /// Returns the name under which the node may have saved its data.
    pub(crate) fn former_name(&self) -> Option<&str> {
        self.previous_hostname.as_deref().or(self.previous_node_name.as_deref())
    }

    /// Returns the names of the settings whose values differ between `self` and `other`.
    pub(crate) fn changed_settings(&self, other: &Self) -> Vec<&'static str> {
        let differs =
            |setting: &&settings_table::SettingSpec| (setting.to_json)(self) != (setting.to_json)(other);
        settings_table::SETTINGS.iter().filter(differs).map(|setting| setting.key).collect()
    }

    /// Checks the constraints that involve more than one setting. Returns the node's name, which defaults to
    /// the hostname.
    pub fn validate(&self) -> Result<String, CliError> {
        let usage_error = |message: String, fix: &str| CliError::new(ExitKind::Usage, message, fix);
        let Some(name) = self.name.clone().or_else(node_name_from_hostname) else {
            let fix = "set the node name with --name, TIDINGS_NAME, or `name` in the configuration file";
            let hostname = rustix::system::uname().nodename().to_string_lossy().into_owned();
            return Err(usage_error(
                format!("no node name is set, and the hostname {hostname:?} cannot be used as a node name"),
                fix,
            ));
        };
        let advertised = match &self.advertise_address {
            Some(AdvertiseAddress::Literal(address)) => Some(*address),
            Some(AdvertiseAddress::InterfaceOrHost { .. }) => None,
            None => self.gossip_listen_address,
        };
        if let Some(address) =
            advertised.filter(|address| address.ip().is_unspecified() || address.ip().is_multicast())
        {
            let fix = "set an address that other nodes can reach with --advertise, TIDINGS_ADVERTISE, or \
                 `advertise` in the configuration file";
            return Err(usage_error(
                format!(
                    "cannot advertise {address}: other nodes cannot connect to a wildcard or multicast \
                     address"
                ),
                fix,
            ));
        }
        if !self.seeds.is_empty() && !self.neighbours.is_empty() {
            let error = tidings::Error::SeedsAndNeighbours;
            return Err(usage_error(error.to_string(), &error.suggested_fix().unwrap_or_default()));
        }
        match (&self.api_tls_cert_file, &self.api_tls_key_file) {
            (Some(_), None) => {
                return Err(usage_error(
                    "api_cert is set, but api_key is not".to_owned(),
                    "set api_key to the file that contains the certificate's private key",
                ));
            }
            (None, Some(_)) => {
                return Err(usage_error(
                    "api_key is set, but api_cert is not".to_owned(),
                    "set api_cert to the file that contains the HTTPS certificate for this private key",
                ));
            }
            _ => {}
        }
        if self.consul_config_dir.is_some() && !self.serves_consul() {
            return Err(usage_error(
                "consul_config_dir is set, but the Consul API is off".to_owned(),
                "set consul to an address such as 127.0.0.1:8500, or remove consul_config_dir",
            ));
        }
        Ok(name)
    }
}

/// Returns the hostname if it is a valid node name. `localhost` is rejected, because it is not unique.
pub(crate) fn node_name_from_hostname() -> Option<String> {
    let hostname = rustix::system::uname().nodename().to_str().ok()?.to_owned();
    let is_localhost = hostname == "localhost" || hostname.starts_with("localhost.");
    if is_localhost {
        return None;
    }
    NodeName::new(&hostname).ok().map(|name| name.to_string())
}
