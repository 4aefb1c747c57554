//! The table of all agent settings.
//!
//! Each entry of [`SETTINGS`] defines a setting's key, its help text, how its value is parsed into
//! [`AgentConfig`], and how it is displayed. The flag, the environment variable and the key in the file are
//! derived from the entry.

use std::ops::RangeInclusive;
use std::time::Duration;

use serde_json::{Value, json};
use tidings::NodeName;
use tidings::config::{Mode, TopicOverflow};
use tidings_api::listen_address::{ApiAddress, parse_server_address};
use tidings_api::user_input::{parse_list, parse_path};
use tidings_core::Config;

use crate::config::gossip_address::{AdvertiseAddress, parse_listen_address};
use crate::config::token_scope::TokenScope;
use crate::config::token_tables::{TokenDefinition, parse_token_tables};
use crate::config::units::{format_duration, format_size, parse_duration, parse_size};
use crate::config::{AgentConfig, node_name_from_hostname};
use crate::log::{LogFormat, parse_log_filter};
use crate::services::{LocalInstance, parse_service_tables};

/// The definition of one setting: its key, its help text, and the functions that parse and display its value.
pub struct SettingSpec {
    /// The setting's key, for example `data_dir`. The flag (`--data-dir`) and the environment variable
    /// (`TIDINGS_DATA_DIR`) are derived from it.
    pub key: &'static str,
    /// The placeholder that `--help` shows after the flag, for example `FILE` or `ON|OFF`. It also selects
    /// the shell completions, and the checks for likely mistakes.
    pub(super) value_name: &'static str,
    /// The description that `--help` shows.
    pub(super) help: &'static str,
    /// A description of the valid values, for error messages.
    pub(super) valid_values_hint: &'static str,
    /// Whether the setting's flag may be given several times.
    pub(super) is_repeatable: bool,
    /// Parses a value and stores it in the configuration, or returns `None` if the value is invalid.
    ///
    /// Flags and environment variables supply strings, while the file can supply any type.
    pub(super) parse_into: fn(&mut AgentConfig, &Value) -> Option<()>,
    /// Returns the setting's value in a configuration as JSON, or null if the setting is unset.
    pub to_json: fn(&AgentConfig) -> Value,
}

impl SettingSpec {
    /// Returns the setting's path in the configuration file: its key, or `table.key` if it belongs to a
    /// table.
    pub(super) fn toml_path(&self) -> &'static str {
        match self.key {
            "allow_requests" => "requests.allow",
            "cassandra_seed" => "cassandra.seed",
            "cassandra_cluster" => "cassandra.cluster",
            "cassandra_partitioner" => "cassandra.partitioner",
            "cassandra_listen" => "cassandra.listen",
            "cassandra_advertise" => "cassandra.advertise",
            key => key,
        }
    }

    /// Returns another spelling of the key, which is accepted as a flag and in the file.
    pub(super) fn alias(&self) -> Option<&'static str> {
        (self.key == "neighbour").then_some("neighbor")
    }

    /// Returns whether `name` refers to this setting in the configuration file. The key is accepted besides
    /// the TOML path, because `tidings config show` prints the key.
    pub(super) fn has_name_in_file(&self, name: &str) -> bool {
        name == self.toml_path() || name == self.key || Some(name) == self.alias()
    }

    /// Returns whether the setting can only be given in the configuration file, because its value consists of
    /// TOML tables, such as `[[service]]`.
    pub(super) fn is_file_only(&self) -> bool {
        matches!(self.key, "service" | "token")
    }

    /// Returns the name of the setting's flag, without the leading `--`.
    pub(super) fn flag_name(&self) -> String {
        self.key.replace('_', "-")
    }

    /// Returns the setting's keywords for shell completion, such as `on` and `off`. The list is empty if the
    /// value is free-form.
    pub(super) fn completion_keywords(&self) -> Vec<String> {
        if !self.value_name.contains('|') {
            return Vec::new();
        }
        self.value_name.split('|').map(str::to_lowercase).collect()
    }

    /// Returns the name of the setting's environment variable.
    pub(super) fn env_var_name(&self) -> String {
        format!("TIDINGS_{}", self.key.to_uppercase())
    }
}

/// All settings of the agent, in the order in which `tidings config show` lists them.
pub const SETTINGS: &[SettingSpec] = &[
    SettingSpec {
        key: "name",
        value_name: "NAME",
        help: "The node name, which must be unique in the cluster and stay the same across restarts. \
               Defaults to the hostname",
        valid_values_hint: "a name of 1 to 64 characters from A-Z a-z 0-9 . _ -",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(&mut config.name, Some(NodeName::new(value.as_str()?).ok()?.to_string()))
        },
        to_json: |config| json!(config.name.clone().or_else(node_name_from_hostname)),
    },
    SettingSpec {
        key: "listen",
        value_name: "IP:PORT",
        help: "The address and port to listen on for gossip (UDP and TCP), for example 10.0.0.7:8434. With \
               auto, the agent listens on port 8434 of the IP address that this machine uses to reach a \
               --seed on another machine. Without such a seed, auto listens on 127.0.0.1, so other machines \
               cannot join. Port 0 picks a free port",
        valid_values_hint: "an address such as 10.0.0.7:8434 or [::1]:8434, or auto; port 0 picks a free \
                            port",
        is_repeatable: false,
        parse_into: |config, value| match value.as_str()? {
            text if text.eq_ignore_ascii_case("auto") => {
                store_parsed_value(&mut config.gossip_listen_address, None)
            }
            text => store_parsed_value(&mut config.gossip_listen_address, Some(parse_listen_address(text)?)),
        },
        to_json: |config| config.gossip_listen_address.map_or_else(|| json!("auto"), |listen| json!(listen)),
    },
    SettingSpec {
        key: "advertise",
        value_name: "HOST[:PORT]",
        help: "The address that other nodes use to reach this node, if it differs from --listen, for \
               example behind NAT or in a container. Accepts an IP address, a hostname, or a network \
               interface such as eth0",
        valid_values_hint: "an address such as 10.0.0.7:8434 or [::1]:8434, a hostname, or a network \
                            interface such as eth0; if the port is omitted or 0, the listen port is used",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(&mut config.advertise_address, Some(AdvertiseAddress::parse(value.as_str()?)?))
        },
        to_json: |config| json!(config.advertise_address.as_ref().map(ToString::to_string)),
    },
    SettingSpec {
        key: "seed",
        value_name: "HOST:PORT",
        help: "The gossip address of an existing node through which to join the cluster, for example \
               10.0.0.7:8434. For several seeds, repeat the flag, or separate them with commas in the \
               environment variable",
        valid_values_hint: "a list of HOST:PORT addresses, with IPv6 in brackets ([fd00::7]:8434). For \
                            several, repeat the flag, use commas in the environment variable, or write \
                            [\"a:1\", \"b:2\"] in the configuration file",
        is_repeatable: true,
        parse_into: |config, value| store_parsed_value(&mut config.seeds, parse_seeds(value)?),
        to_json: |config| json!(config.seeds),
    },
    SettingSpec {
        key: "neighbour",
        value_name: "HOST:PORT",
        help: "Gossip only with the nodes at these addresses. Use this instead of --seed on a network where \
               not all nodes can reach each other. Repeat the flag for each neighbour",
        valid_values_hint: "a list of HOST:PORT addresses, with IPv6 in brackets ([fd00::7]:8434). For \
                            several, repeat the flag, use commas in the environment variable, or write \
                            [\"a:1\", \"b:2\"] in the configuration file",
        is_repeatable: true,
        parse_into: |config, value| store_parsed_value(&mut config.neighbours, parse_seeds(value)?),
        to_json: |config| json!(config.neighbours),
    },
    SettingSpec {
        key: "api",
        value_name: "IP:PORT",
        help: "The address of the HTTP API: IP:PORT, or unix:PATH for a Unix socket. Repeat the flag to \
               listen on both a TCP port and a Unix socket. Port 0 picks a free port. The environment \
               variable TIDINGS_API sets this address for both the agent and client commands such as \
               `tidings members`. TIDINGS_API_LISTEN sets the address for the agent only. If both variables \
               are set, the agent uses TIDINGS_API_LISTEN",
        valid_values_hint: "an address such as 127.0.0.1:8435 or http://127.0.0.1:8435 (https:// requires \
                            api_cert), a Unix socket such as unix:/run/tidings.sock, or one of each; port 0 \
                            picks a free port",
        is_repeatable: true,
        parse_into: |config, value| {
            store_parsed_value(
                &mut config.api_address,
                ApiAddress::parse(value, config.api_tls_cert_file.is_some())?,
            )
        },
        to_json: |config| config.api_address.to_json(),
    },
    SettingSpec {
        key: "api_host",
        value_name: "NAME",
        help: "A hostname that the API accepts in the Host header of requests, for example the name of a \
               proxy in front of the agent, or * for any hostname. IP addresses and localhost are always \
               accepted. Repeat the flag for several hostnames",
        valid_values_hint: "a list of hostnames without ports. For several, repeat the flag, use commas in \
                            the environment variable, or write [\"a.example\", \"b.example\"] in the \
                            configuration file",
        is_repeatable: true,
        parse_into: |config, value| {
            store_parsed_value(&mut config.api_allowed_hosts, parse_hostnames(value)?)
        },
        to_json: |config| json!(config.api_allowed_hosts),
    },
    SettingSpec {
        key: "api_token_file",
        value_name: "FILE",
        help: "A file with one or two bearer tokens for the API, one per line. When this is set, HTTP \
               requests must present one of the tokens. Requests over the Unix socket need no token",
        valid_values_hint: "the path of a file",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(&mut config.api_token_file, Some(parse_path(value.as_str()?)?))
        },
        to_json: |config| json!(config.api_token_file),
    },
    SettingSpec {
        key: "api_read_token_file",
        value_name: "FILE",
        help: "A file like --api-token-file, whose tokens can only read. Give these to Prometheus and dashboards",
        valid_values_hint: "the path of a file",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(&mut config.api_read_token_file, Some(parse_path(value.as_str()?)?))
        },
        to_json: |config| json!(config.api_read_token_file),
    },
    SettingSpec {
        key: "token",
        value_name: "TABLE",
        help: "Named tokens that can read everything, but write only what they list. Each has a [[token]] table in the \
               configuration file",
        valid_values_hint: "one [[token]] table for each token, with `name`, `file`, and a list `write` of the rights \
                            \"shared:PREFIX\", \"shared\", \"messages\", \"services\", \"counters\" and \"keys\"",
        is_repeatable: true,
        parse_into: |config, value| {
            store_parsed_value(&mut config.named_tokens, parse_token_tables(value).ok()?)
        },
        to_json: |config| config.named_tokens.iter().map(TokenDefinition::to_json).collect(),
    },
    SettingSpec {
        key: "api_token_for",
        value_name: "ALL|WRITES|NONE",
        help: "Which API requests need a token, if the agent has a token file: all (except for the probes and the \
               static files of the web page), or writes (only requests that make changes). An agent without a token \
               file serves other machines only if this is none",
        valid_values_hint: "all, writes or none",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(&mut config.api_token_scope, TokenScope::from_name(value.as_str()?)?)
        },
        to_json: |config| json!(config.api_token_scope.as_str()),
    },
    SettingSpec {
        key: "api_cert",
        value_name: "FILE",
        help: "Serve the API over HTTPS with the certificate in this PEM file, followed by any intermediate \
               certificates. Requires --api-key",
        valid_values_hint: "the path of a file",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(&mut config.api_tls_cert_file, Some(parse_path(value.as_str()?)?))
        },
        to_json: |config| json!(config.api_tls_cert_file),
    },
    SettingSpec {
        key: "api_key",
        value_name: "FILE",
        help: "The PEM file with the private key for the HTTPS certificate in --api-cert",
        valid_values_hint: "the path of a file",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(&mut config.api_tls_key_file, Some(parse_path(value.as_str()?)?))
        },
        to_json: |config| json!(config.api_tls_key_file),
    },
    SettingSpec {
        key: "shared_writes",
        value_name: "ON|OFF",
        help: "Whether clients may set and delete shared keys through this agent. The agent still receives the \
               writes that other nodes accept",
        valid_values_hint: "on or off",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(&mut config.accepts_shared_writes, parse_on_off(value)?)
        },
        to_json: |config| json!(if config.accepts_shared_writes { "on" } else { "off" }),
    },
    SettingSpec {
        key: "ui",
        value_name: "ON|OFF",
        help: "Whether to serve the web page at the API address",
        valid_values_hint: "on or off",
        is_repeatable: false,
        parse_into: |config, value| store_parsed_value(&mut config.is_ui_enabled, parse_on_off(value)?),
        to_json: |config| json!(if config.is_ui_enabled { "on" } else { "off" }),
    },
    SettingSpec {
        key: "cluster",
        value_name: "NAME",
        help: "The cluster name. Nodes with different cluster names ignore each other, which keeps separate \
               clusters from merging by accident",
        valid_values_hint: "1 to 64 bytes of text without control characters",
        is_repeatable: false,
        parse_into: |config, value| store_parsed_value(&mut config.cluster_name, parse_cluster_name(value)?),
        to_json: |config| json!(config.cluster_name),
    },
    SettingSpec {
        key: "key_file",
        value_name: "FILE",
        help: "Encrypt all traffic between nodes with the encryption keys in this file, one per line. An agent needs \
               it to gossip with other machines. Create the file once with `tidings keyring generate >keys`, and copy \
               it to every machine",
        valid_values_hint: "the path of a file",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(&mut config.encryption_key_file, Some(parse_path(value.as_str()?)?))
        },
        to_json: |config| json!(config.encryption_key_file),
    },
    SettingSpec {
        key: "encryption",
        value_name: "ON|ACCEPT|OFF",
        help: "Whether traffic between nodes must be encrypted with the encryption keys in --key-file. `on` \
               rejects unencrypted traffic. `accept` allows both encrypted and unencrypted traffic, so that \
               you can roll out encryption to a running cluster. `off` disables encryption, so that any \
               machine can join. Without --key-file, an agent needs `off` unless it stays on loopback",
        valid_values_hint: "on, accept or off",
        is_repeatable: false,
        parse_into: |config, value| store_parsed_value(&mut config.encryption, value.as_str()?.parse().ok()?),
        to_json: |config| json!(config.encryption.to_string()),
    },
    SettingSpec {
        key: "adopt_key",
        value_name: "FINGERPRINT",
        help: "Keep the contents of the data directory under the encryption key with this fingerprint, for example \
               after a leaked key was replaced. A data directory otherwise refuses keys that it has never been used \
               with, because they may be another installation's. That error prints the value to use",
        valid_values_hint: "a key's fingerprint of eight hexadecimal digits, such as \"1f007390\", or none for an \
                            agent without encryption",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(&mut config.adopted_key, Some(parse_fingerprint(value)?))
        },
        to_json: |config| json!(config.adopted_key),
    },
    SettingSpec {
        key: "data_dir",
        value_name: "DIR",
        help: "The directory in which the node saves its keys, its services and the addresses of other nodes, or off \
               to keep them only in memory. Defaults to tidings-agent/CLUSTER/NAME in $XDG_STATE_HOME, or else in \
               ~/.local/state",
        valid_values_hint: "the path of a directory, or off",
        is_repeatable: false,
        parse_into: |config, value| match value.as_str()? {
            text if text.eq_ignore_ascii_case("off") => {
                store_parsed_value(&mut config.is_data_dir_declined, true)
            }
            text => store_parsed_value(&mut config.data_dir, Some(parse_path(text)?)),
        },
        to_json: |config| if config.is_data_dir_declined { json!("off") } else { json!(config.data_dir) },
    },
    SettingSpec {
        key: "zone",
        value_name: "NAME",
        help: "The failure domain of this node, such as a rack or an availability zone (eu-1a). `tidings \
               pick` prefers service instances in this zone. `tidings route` (consistent hashing) uses zones \
               to choose nodes in different failure domains",
        valid_values_hint: "1 to 63 bytes of text without control characters",
        is_repeatable: false,
        parse_into: |config, value| {
            let zone = value
                .as_str()
                .filter(|zone| (1..=63).contains(&zone.len()) && !zone.contains(char::is_control))?;
            store_parsed_value(&mut config.zone, Some(zone.to_owned()))
        },
        to_json: |config| json!(config.zone),
    },
    SettingSpec {
        key: "weight",
        value_name: "NUMBER",
        help: "This node's relative weight when `tidings route` maps keys to nodes by consistent hashing. A \
               node with weight 2 gets twice as many keys as a node with weight 1, and a node with weight 0 \
               gets none",
        valid_values_hint: "a number from 0 to 65535",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(&mut config.rendezvous_weight, u16::try_from(parse_number(value)?).ok()?)
        },
        to_json: |config| json!(config.rendezvous_weight),
    },
    SettingSpec {
        key: "dns",
        value_name: "IP:PORT",
        help: "The address on which to answer DNS queries for services and nodes, for example \
               127.0.0.1:8600, or off. With --consul, the agent also answers for the domain consul",
        valid_values_hint: "an address such as 127.0.0.1:8600, or off; port 0 picks a free port",
        is_repeatable: false,
        parse_into: |config, value| match value.as_str()? {
            text if text.eq_ignore_ascii_case("off") => store_parsed_value(&mut config.dns_address, None),
            text => store_parsed_value(&mut config.dns_address, Some(parse_server_address(text, 8600)?)),
        },
        to_json: |config| config.dns_address.map_or_else(|| json!("off"), |dns| json!(dns)),
    },
    SettingSpec {
        key: "metrics",
        value_name: "IP:PORT",
        help: "A further address that serves only /metrics, /livez and /readyz, over plain HTTP and without a token, \
               for example 0.0.0.0:8437, or off",
        valid_values_hint: "an address such as 0.0.0.0:8437, or off; port 0 picks a free port",
        is_repeatable: false,
        parse_into: |config, value| match value.as_str()? {
            text if text.eq_ignore_ascii_case("off") => store_parsed_value(&mut config.metrics_address, None),
            text => store_parsed_value(&mut config.metrics_address, Some(parse_server_address(text, 8437)?)),
        },
        to_json: |config| config.metrics_address.map_or_else(|| json!("off"), |address| json!(address)),
    },
    SettingSpec {
        key: "service",
        value_name: "TABLE",
        help: "The service instances to register on this node, each in a [[service]] table of the \
               configuration file",
        valid_values_hint: "one [[service]] table for each instance, with `name` and `address`",
        is_repeatable: true,
        parse_into: |config, value| {
            store_parsed_value(&mut config.services, parse_service_tables(value).ok()?)
        },
        to_json: |config| config.services.iter().map(LocalInstance::to_config_json).collect(),
    },
    #[cfg(feature = "cassandra")]
    SettingSpec {
        key: "cassandra_seed",
        value_name: "HOST[:PORT]",
        help: "The address of a node in a Cassandra cluster to observe. The agent registers that cluster's \
               nodes as instances of the service `cassandra`. Repeat the flag for several addresses. In the \
               configuration file, this is `seed` in the [cassandra] table",
        valid_values_hint: "a list of HOST[:PORT] addresses, with IPv6 in brackets ([fd00::7]:7000). In the \
                            configuration file, write seed = [\"db-1\", \"db-2\"] in the [cassandra] table",
        is_repeatable: true,
        parse_into: |config, value| {
            let seeds = parse_list(value)?
                .into_iter()
                .map(|seed| crate::config::cassandra::seeds::CassandraSeed::parse(seed).ok());
            store_parsed_value(&mut config.cassandra.seeds, seeds.collect::<Option<_>>()?)
        },
        to_json: |config| config.cassandra.seeds.iter().map(ToString::to_string).collect(),
    },
    #[cfg(feature = "cassandra")]
    SettingSpec {
        key: "cassandra_cluster",
        value_name: "NAME",
        help: "The name of the Cassandra cluster to observe, as `nodetool describecluster` prints it",
        valid_values_hint: "1 to 1024 bytes of text",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(
                &mut config.cassandra.name,
                crate::config::cassandra::parse_cluster_name(value.as_str()?).ok()?,
            )
        },
        to_json: |config| json!(config.cassandra.name),
    },
    #[cfg(feature = "cassandra")]
    SettingSpec {
        key: "cassandra_partitioner",
        value_name: "NAME",
        help: "The partitioner class of the Cassandra cluster to observe, as `nodetool describecluster` \
               prints it",
        valid_values_hint: "the partitioner's class name, such as Murmur3Partitioner",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(
                &mut config.cassandra.partitioner,
                crate::config::cassandra::parse_partitioner(value.as_str()?).ok()?,
            )
        },
        to_json: |config| json!(config.cassandra.partitioner.trim_start_matches("org.apache.cassandra.dht.")),
    },
    #[cfg(feature = "cassandra")]
    SettingSpec {
        key: "cassandra_listen",
        value_name: "IP[:PORT]",
        help: "The address on which the agent accepts connections from Cassandra nodes. Defaults to a free \
               port on the IP address that this machine uses to reach the Cassandra cluster",
        valid_values_hint: "an IP address of this machine, such as 10.0.0.9 or 10.0.0.9:7000",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(
                &mut config.cassandra.listen,
                Some(crate::config::cassandra::parse_listen_address(value.as_str()?).ok()?),
            )
        },
        to_json: |config| json!(config.cassandra.listen),
    },
    #[cfg(feature = "cassandra")]
    SettingSpec {
        key: "cassandra_advertise",
        value_name: "IP[:PORT]",
        help: "The address to which Cassandra nodes send their replies. Set this if NAT prevents them from \
               reaching the agent at --cassandra-listen",
        valid_values_hint: "an IP address that the Cassandra nodes can reach, such as 10.0.0.9 or \
                            10.0.0.9:7400",
        is_repeatable: false,
        parse_into: |config, value| {
            let address = crate::config::cassandra::parse_advertise_address(value.as_str()?).ok()?;
            store_parsed_value(&mut config.cassandra.advertise, Some(address))
        },
        to_json: |config| json!(config.cassandra.advertise),
    },
    #[cfg(feature = "consul")]
    SettingSpec {
        key: "consul",
        value_name: "IP:PORT",
        help: "The address on which to serve the service discovery part of Consul's HTTP API to existing \
               Consul clients, for example 127.0.0.1:8500, or off",
        valid_values_hint: "an address such as 127.0.0.1:8500, or off; port 0 picks a free port",
        is_repeatable: false,
        parse_into: |config, value| match value.as_str()? {
            text if text.eq_ignore_ascii_case("off") => store_parsed_value(&mut config.consul_address, None),
            text => store_parsed_value(&mut config.consul_address, Some(parse_server_address(text, 8500)?)),
        },
        to_json: |config| config.consul_address.map_or_else(|| json!("off"), |consul| json!(consul)),
    },
    #[cfg(feature = "consul")]
    SettingSpec {
        key: "consul_kv",
        value_name: "ON|OFF",
        help: "Whether the Consul-compatible API serves the shared keys as its KV store. Unlike Consul's, that \
               store is eventually consistent, and has no locks",
        valid_values_hint: "on or off",
        is_repeatable: false,
        parse_into: |config, value| store_parsed_value(&mut config.serves_consul_kv, parse_on_off(value)?),
        to_json: |config| json!(if config.serves_consul_kv { "on" } else { "off" }),
    },
    #[cfg(feature = "consul")]
    SettingSpec {
        key: "consul_datacenter",
        value_name: "NAME",
        help: "The datacentre name that the Consul-compatible API reports. Set this to the name that your \
               Consul clients expect",
        valid_values_hint: "a name of 1 to 63 characters from a-z A-Z 0-9 _ -",
        is_repeatable: false,
        parse_into: |config, value| {
            let is_valid_name = |name: &&str| {
                (1..=63).contains(&name.len())
                    && name.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c))
            };
            store_parsed_value(
                &mut config.consul_datacenter,
                value.as_str().filter(is_valid_name)?.to_owned(),
            )
        },
        to_json: |config| json!(config.consul_datacenter),
    },
    #[cfg(feature = "consul")]
    SettingSpec {
        key: "consul_config_dir",
        value_name: "DIR",
        help: "A directory of Consul's service definitions in JSON or HCL, such as /etc/consul.d. The agent \
               registers these services at startup and on each reload. Requires --consul",
        valid_values_hint: "the path of a directory",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(&mut config.consul_config_dir, Some(parse_path(value.as_str()?)?))
        },
        to_json: |config| json!(config.consul_config_dir),
    },
    #[cfg(feature = "consul")]
    SettingSpec {
        key: "consul_local_script_checks",
        value_name: "ON|OFF",
        help: "Whether health checks in --consul-config-dir may run scripts, as the agent's user. Script \
               checks are never accepted over HTTP",
        valid_values_hint: "on or off",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(&mut config.allows_consul_scripts, parse_on_off(value)?)
        },
        to_json: |config| json!(if config.allows_consul_scripts { "on" } else { "off" }),
    },
    SettingSpec {
        key: "renamed_from",
        value_name: "NAME",
        help: "The node's previous name. Set this when you rename a node, so that it keeps the data that it \
               saved in its data directory under the old name",
        valid_values_hint: "a name of 1 to 64 characters from A-Z a-z 0-9 . _ -",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(
                &mut config.previous_node_name,
                Some(NodeName::new(value.as_str()?).ok()?.to_string()),
            )
        },
        to_json: |config| json!(config.previous_node_name),
    },
    SettingSpec {
        key: "wait_for_name",
        value_name: "DURATION",
        help: "How long to wait at startup if another process is still using this node's name or data \
               directory, for example 30s to let the previous agent exit during a restart",
        valid_values_hint: "a duration such as 30s or 5m, from 0s to 24h",
        is_repeatable: false,
        parse_into: |config, value| {
            let day = Duration::from_secs(24 * 3_600);
            store_parsed_value(
                &mut config.name_conflict_timeout,
                require_in_range(parse_duration(value)?, &(Duration::ZERO..=day))?,
            )
        },
        to_json: |config| json!(format_duration(config.name_conflict_timeout)),
    },
    SettingSpec {
        key: "interval",
        value_name: "DURATION",
        help: "The time between gossip rounds, in each of which this node exchanges state with another \
               node. A shorter interval detects crashes sooner, but causes more traffic. Use the same value \
               on all nodes",
        valid_values_hint: "a duration such as 500ms, 1s or 2m, from 10ms to 1h",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(
                &mut config.gossip_interval,
                require_in_range(parse_duration(value)?, &Config::INTERVAL_RANGE)?,
            )
        },
        to_json: |config| json!(format_duration(config.gossip_interval)),
    },
    SettingSpec {
        key: "mode",
        value_name: "PUSH|PULL|PUSH-PULL",
        help: "Whether this node sends updates (push), fetches updates (pull), or does both (push-pull) \
               when it starts a gossip exchange",
        valid_values_hint: "push, pull or push-pull",
        is_repeatable: false,
        parse_into: |config, value| store_parsed_value(&mut config.gossip_mode, parse_gossip_mode(value)?),
        to_json: |config| json!(config.gossip_mode.to_string()),
    },
    SettingSpec {
        key: "fanout",
        value_name: "NUMBER",
        help: "The number of nodes that this node gossips with in each gossip interval",
        valid_values_hint: "a number from 1 to 32",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(
                &mut config.fanout,
                require_in_range(parse_number(value)?, &Config::FANOUT_RANGE)?,
            )
        },
        to_json: |config| json!(config.fanout),
    },
    SettingSpec {
        key: "rumors",
        value_name: "HOW",
        help: "How this node forwards a new update immediately (as a rumor), instead of waiting for the next \
               gossip interval. `ring` announces the update to a few nodes, which fetch the update if they \
               lack it. `ring+N`, such as ring+1, also sends the full update to N of those nodes. `off` \
               leaves all updates to periodic gossip. The experimental strategies, such as \
               feedback-coin-2x4, send the update to random nodes and are described in \
               docs/protocol/rumors.md",
        valid_values_hint: "off, ring, ring+N, or (blind|feedback)-(counter|coin)-K with an optional xN, \
                            for example feedback-coin-2x4",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(&mut config.rumor_spread, value.as_str()?.parse().ok()?)
        },
        to_json: |config| json!(config.rumor_spread.to_string()),
    },
    SettingSpec {
        key: "hold",
        value_name: "DURATION",
        help: "How long to batch this node's writes. A write after at least this long without one is sent \
               at once, and those that follow are batched for this long. A longer time sends fewer \
               datagrams, but updates arrive later. Among up to 65 nodes, only the writes beyond \
               `push_datagrams` are batched",
        valid_values_hint: "a duration such as 20ms or 1s, up to 1h",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(
                &mut config.write_batch_delay,
                require_in_range(parse_duration(value)?, &Config::HOLD_RANGE)?,
            )
        },
        to_json: |config| json!(format_duration(config.write_batch_delay)),
    },
    SettingSpec {
        key: "push_datagrams",
        value_name: "NUMBER",
        help: "The maximum number of datagrams per second in which a busy node pushes its writes and messages \
               straight to all peers, in a cluster of up to 65 nodes. With 0, such writes wait for --hold",
        valid_values_hint: "a number from 0 to 100000",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(
                &mut config.push_datagrams_per_second,
                require_in_range(u32::try_from(parse_number(value)?).ok()?, &(0..=100_000))?,
            )
        },
        to_json: |config| json!(config.push_datagrams_per_second),
    },
    SettingSpec {
        key: "rumor_datagrams",
        value_name: "NUMBER",
        help: "The maximum number of datagrams per second that this node sends to forward new updates \
               immediately (rumors). Updates beyond this limit are delayed, not lost",
        valid_values_hint: "a number from 1 to 100000",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(
                &mut config.rumor_datagrams_per_second,
                require_in_range(u32::try_from(parse_number(value)?).ok()?, &Config::RUMOR_DATAGRAMS_RANGE)?,
            )
        },
        to_json: |config| json!(config.rumor_datagrams_per_second),
    },
    SettingSpec {
        key: "rumor_bytes",
        value_name: "SIZE",
        help: "The maximum number of bytes per second that this node sends to forward new updates \
               immediately (rumors). Updates beyond this limit are delayed, not lost",
        valid_values_hint: "a size such as 64KiB, from 1KiB to 16MiB",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(
                &mut config.rumor_bytes_per_second,
                require_in_range(u32::try_from(parse_size(value)?).ok()?, &Config::RUMOR_BYTES_RANGE)?,
            )
        },
        to_json: |config| json!(format_size(config.rumor_bytes_per_second as usize)),
    },
    SettingSpec {
        key: "retention",
        value_name: "DURATION",
        help: "How long messages published to topics are kept, so that a node that was briefly disconnected \
               can still receive them. A busy topic's messages may be dropped sooner (see --topic-overflow)",
        valid_values_hint: "a duration such as 30s or 5m, from 100ms to 1h",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(
                &mut config.topic_retention,
                require_in_range(parse_duration(value)?, &Config::RETENTION_RANGE)?,
            )
        },
        to_json: |config| json!(format_duration(config.topic_retention)),
    },
    SettingSpec {
        key: "topic_keys",
        value_name: "NUMBER",
        help: "The maximum number of keys that this node may use to store the messages that it publishes \
               (`tidings publish`). Each stored message uses one key, and so does each topic. A value above \
               half of --max-keys is treated as half of --max-keys",
        valid_values_hint: "a number from 1 to 16777216; the effective limit is at most half of max_keys",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(
                &mut config.max_topic_keys,
                require_in_range(parse_number(value)?, &Config::MAX_KEYS_RANGE)?,
            )
        },
        to_json: |config| json!(config.max_topic_keys),
    },
    SettingSpec {
        key: "topic_bytes",
        value_name: "SIZE",
        help: "The maximum total size of the topic messages that this node has published and still retains. \
               Capped at half of --max-bytes",
        valid_values_hint: "a size such as 2MiB, from 1B to 4GiB; the effective limit is at most half of \
                            max_bytes",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(
                &mut config.max_topic_bytes,
                require_in_range(parse_size(value)?, &Config::MAX_BYTES_RANGE)?,
            )
        },
        to_json: |config| json!(format_size(config.max_topic_bytes)),
    },
    SettingSpec {
        key: "topic_overflow",
        value_name: "REFUSE|DROP-OLDEST",
        help: "What to do with a new message when this node has reached --topic-keys or --topic-bytes. \
               `drop-oldest` drops the oldest messages of the topic that holds the most, and subscribers \
               that have not read them get a gap. `refuse` keeps every message for the --retention time, \
               which allows far fewer messages",
        valid_values_hint: "refuse or drop-oldest",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(&mut config.topic_overflow, parse_topic_overflow(value)?)
        },
        to_json: |config| json!(config.topic_overflow.to_string()),
    },
    SettingSpec {
        key: "topic_datagrams",
        value_name: "NUMBER",
        help: "The maximum number of datagrams per second that this node sends to forward topic messages. \
               Other updates, such as key writes, count towards --rumor-datagrams instead",
        valid_values_hint: "a number from 1 to 100000",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(
                &mut config.topic_datagrams_per_second,
                require_in_range(u32::try_from(parse_number(value)?).ok()?, &Config::RUMOR_DATAGRAMS_RANGE)?,
            )
        },
        to_json: |config| json!(config.topic_datagrams_per_second),
    },
    SettingSpec {
        key: "topic_rate",
        value_name: "SIZE",
        help: "The maximum number of bytes per second that this node sends to forward topic messages. Other \
               updates, such as key writes, count towards --rumor-bytes instead",
        valid_values_hint: "a size such as 2MiB, from 1KiB to 16MiB",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(
                &mut config.topic_bytes_per_second,
                require_in_range(u32::try_from(parse_size(value)?).ok()?, &Config::RUMOR_BYTES_RANGE)?,
            )
        },
        to_json: |config| json!(format_size(config.topic_bytes_per_second as usize)),
    },
    SettingSpec {
        key: "flow_control",
        value_name: "ON|OFF",
        help: "Whether to throttle this node's writes while the cluster produces more updates than gossip \
               can spread",
        valid_values_hint: "on or off",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(&mut config.is_flow_control_enabled, parse_on_off(value)?)
        },
        to_json: |config| json!(if config.is_flow_control_enabled { "on" } else { "off" }),
    },
    SettingSpec {
        key: "patience",
        value_name: "NUMBER",
        help: "The number of gossip intervals for which a node must keep failing probes before it is marked \
               unreachable. A higher value tolerates longer pauses, but detects a lost machine later",
        valid_values_hint: "a number from 0 to 1000",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(
                &mut config.patience_intervals,
                require_in_range(u32::try_from(parse_number(value)?).ok()?, &Config::PATIENCE_RANGE)?,
            )
        },
        to_json: |config| json!(config.patience_intervals),
    },
    SettingSpec {
        key: "crash_watch",
        value_name: "ON|OFF",
        help: "Whether to detect the crash of another node's process within milliseconds, by keeping an \
               idle TCP connection to it. A node with `off` neither watches nor is watched",
        valid_values_hint: "on or off",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(&mut config.is_crash_watch_enabled, parse_on_off(value)?)
        },
        to_json: |config| json!(if config.is_crash_watch_enabled { "on" } else { "off" }),
    },
    SettingSpec {
        key: "leave_on_interrupt",
        value_name: "ON|OFF",
        help: "Whether SIGINT drains the node's services and leaves the cluster. If off, the agent stops for \
               a restart, and its services stay in lookups",
        valid_values_hint: "on or off",
        is_repeatable: false,
        parse_into: |config, value| store_parsed_value(&mut config.leaves_on_interrupt, parse_on_off(value)?),
        to_json: |config| json!(if config.leaves_on_interrupt { "on" } else { "off" }),
    },
    SettingSpec {
        key: "leave_on_terminate",
        value_name: "ON|OFF",
        help: "Whether SIGTERM drains the node's services and leaves the cluster. If off, the agent stops for \
               a restart, and its services stay in lookups",
        valid_values_hint: "on or off",
        is_repeatable: false,
        parse_into: |config, value| store_parsed_value(&mut config.leaves_on_terminate, parse_on_off(value)?),
        to_json: |config| json!(if config.leaves_on_terminate { "on" } else { "off" }),
    },
    SettingSpec {
        key: "compression",
        value_name: "ON|OFF",
        help: "Whether to compress large transfers between nodes. Encryption does not hide compressed lengths",
        valid_values_hint: "on or off",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(&mut config.is_compression_enabled, parse_on_off(value)?)
        },
        to_json: |config| json!(if config.is_compression_enabled { "on" } else { "off" }),
    },
    SettingSpec {
        key: "datagram",
        value_name: "SIZE",
        help: "The maximum size of a gossip UDP datagram. Lower this if your network drops large datagrams, \
               for example in a tunnel with a small MTU",
        valid_values_hint: "a size such as 1200B or 8KiB, from 512B to 65507B",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(
                &mut config.max_datagram_bytes,
                require_in_range(parse_size(value)?, &Config::DATAGRAM_SIZE_RANGE)?,
            )
        },
        to_json: |config| json!(format_size(config.max_datagram_bytes)),
    },
    SettingSpec {
        key: "max_keys",
        value_name: "NUMBER",
        help: "The maximum number of keys that a node can store, including recently deleted keys (see \
               --grace). Use the same value on all nodes",
        valid_values_hint: "a number from 1 to 16777216",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(
                &mut config.max_keys_per_node,
                require_in_range(parse_number(value)?, &Config::MAX_KEYS_RANGE)?,
            )
        },
        to_json: |config| json!(config.max_keys_per_node),
    },
    SettingSpec {
        key: "max_bytes",
        value_name: "SIZE",
        help: "The maximum total size of a node's keys and values. Use the same value on all nodes",
        valid_values_hint: "a size such as 1200B, 64KiB or 8MiB, from 1B to 4GiB",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(
                &mut config.max_state_bytes_per_node,
                require_in_range(parse_size(value)?, &Config::MAX_BYTES_RANGE)?,
            )
        },
        to_json: |config| json!(format_size(config.max_state_bytes_per_node)),
    },
    SettingSpec {
        key: "grace",
        value_name: "DURATION",
        help: "How long this node keeps a record (tombstone) of each deleted key, so that other nodes learn \
               of the deletion. A node that was disconnected for longer has to download all of this node's \
               keys again",
        valid_values_hint: "a duration such as 10m or 1h, from 10ms to 365d",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(
                &mut config.tombstone_grace,
                require_in_range(parse_duration(value)?, &Config::GRACE_RANGE)?,
            )
        },
        to_json: |config| json!(format_duration(config.tombstone_grace)),
    },
    SettingSpec {
        key: "forget_after",
        value_name: "DURATION",
        help: "How long an unreachable or departed node stays in the member list before the cluster forgets \
               the node and its keys. A value shorter than 60 gossip intervals (see --interval) is treated \
               as 60 intervals. Use the same value on all nodes",
        valid_values_hint: "a duration such as 10m or 24h, from 10ms to 3650d",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(
                &mut config.forget_node_after,
                require_in_range(parse_duration(value)?, &Config::FORGET_AFTER_RANGE)?,
            )
        },
        to_json: |config| json!(format_duration(config.forget_node_after)),
    },
    SettingSpec {
        key: "ready_alone_after",
        value_name: "DURATION",
        help: "How long a starting agent waits for a reply from a --seed node. After this time, the \
               readiness endpoint /readyz reports ready even though the agent has not joined the cluster. \
               Set this to `never` to wait indefinitely",
        valid_values_hint: "a duration such as 30s or 5m, or never",
        is_repeatable: false,
        parse_into: |config, value| match value.as_str()? {
            text if text.eq_ignore_ascii_case("never") => {
                store_parsed_value(&mut config.ready_without_join_after, None)
            }
            _ => store_parsed_value(&mut config.ready_without_join_after, Some(parse_duration(value)?)),
        },
        to_json: |config| match config.ready_without_join_after {
            Some(delay) => json!(format_duration(delay)),
            None => json!("never"),
        },
    },
    SettingSpec {
        key: "log_level",
        value_name: "LEVEL",
        help: "The log level: error, warn, info, debug or trace. Levels can also be set per module, for \
               example warn,tidings=debug. The environment variable TIDINGS_LOG is a shorthand for \
               TIDINGS_LOG_LEVEL",
        valid_values_hint: "a log level (error, warn, info, debug or trace), or module=level pairs \
                            separated by commas",
        is_repeatable: false,
        parse_into: |config, value| {
            let level = value.as_str()?;
            store_parsed_value(&mut config.log_level, parse_log_filter(level).map(|_| level.to_owned())?)
        },
        to_json: |config| json!(config.log_level),
    },
    SettingSpec {
        key: "log_format",
        value_name: "TEXT|JSON",
        help: "The log format: text, or json for one JSON object per line",
        valid_values_hint: "text or json",
        is_repeatable: false,
        parse_into: |config, value| {
            store_parsed_value(&mut config.log_format, LogFormat::from_name(value.as_str()?)?)
        },
        to_json: |config| json!(config.log_format.as_str()),
    },
    SettingSpec {
        key: "allow_requests",
        value_name: "PATTERN",
        help: "Allow other nodes to change the keys in this node's key-value data that match this pattern, \
               for example config/* (* matches any text). By default, only this node can change its keys. \
               Repeat the flag for several patterns. The configuration file also accepts this setting as \
               `allow` in a [requests] table",
        valid_values_hint: "a list of key patterns. For several, repeat the flag, use commas in the \
                            environment variable, or write allow_requests = [\"config/*\"] in the \
                            configuration file",
        is_repeatable: true,
        parse_into: |config, value| {
            store_parsed_value(&mut config.remote_write_patterns, parse_key_patterns(value)?)
        },
        to_json: |config| json!(config.remote_write_patterns),
    },
];

/// Stores `value` in `field`. Always returns `Some`, so that each `parse_into` closure in [`SETTINGS`] can be
/// a single expression.
fn store_parsed_value<T>(field: &mut T, value: T) -> Option<()> {
    *field = value;
    Some(())
}

fn require_in_range<T: PartialOrd>(value: T, range: &RangeInclusive<T>) -> Option<T> {
    range.contains(&value).then_some(value)
}

/// Parses `on`, `off`, `true` or `false` in any letter case, or a TOML boolean.
fn parse_on_off(value: &Value) -> Option<bool> {
    if let Value::Bool(is_on) = value {
        return Some(*is_on);
    }
    match value.as_str()?.to_ascii_lowercase().as_str() {
        "on" | "true" => Some(true),
        "off" | "false" => Some(false),
        _ => None,
    }
}

fn parse_number(value: &Value) -> Option<usize> {
    match value.as_str() {
        Some(text) => text.parse().ok(),
        None => value.as_u64()?.try_into().ok(),
    }
}

fn parse_hostnames(value: &Value) -> Option<Vec<String>> {
    let is_name_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    let is_valid_host = |name: &str| name == "*" || name.chars().all(is_name_char);
    let parse_hostname = |name: &str| is_valid_host(name).then(|| name.trim_end_matches('.').to_owned());
    parse_list(value)?.into_iter().map(parse_hostname).collect()
}

fn parse_fingerprint(value: &Value) -> Option<String> {
    let text = value.as_str()?.to_ascii_lowercase();
    let is_fingerprint = text.len() == 8 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    (is_fingerprint || text == "none").then_some(text)
}

fn parse_cluster_name(value: &Value) -> Option<String> {
    let name = value.as_str()?;
    let is_valid = (1..=64).contains(&name.len()) && !name.chars().any(char::is_control);
    is_valid.then(|| name.to_owned())
}

fn parse_gossip_mode(value: &Value) -> Option<Mode> {
    value.as_str()?.parse().ok()
}

fn parse_topic_overflow(value: &Value) -> Option<TopicOverflow> {
    let text = value.as_str()?;
    [TopicOverflow::Refuse, TopicOverflow::DropOldest]
        .into_iter()
        .find(|overflow| overflow.to_string().eq_ignore_ascii_case(text))
}

fn parse_key_patterns(value: &Value) -> Option<Vec<String>> {
    parse_list(value)?.into_iter().map(|pattern| (!pattern.is_empty()).then(|| pattern.to_owned())).collect()
}

fn parse_seeds(value: &Value) -> Option<Vec<String>> {
    let seeds = parse_list(value)?.into_iter().filter(|line| !line.starts_with('#'));
    seeds.map(|seed| is_valid_seed(seed).then(|| seed.to_owned())).collect()
}

fn is_valid_seed(text: &str) -> bool {
    if let Some(address) = tidings::config::parse_address(text, 8434) {
        return address.port() != 0;
    }
    let is_name_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    let (host, port) = text.rsplit_once(':').unwrap_or((text, "8434"));
    !host.is_empty() && host.chars().all(is_name_char) && port.parse::<u16>().is_ok_and(|port| port != 0)
}

#[cfg(test)]
mod tests {
    use tidings::{Builder, Error, Node};

    use super::*;

    fn parse_setting(key: &str, value: &Value) -> Option<AgentConfig> {
        let mut config = AgentConfig { name: Some("a".to_owned()), ..AgentConfig::default() };
        let setting = SETTINGS.iter().find(|setting| setting.key == key).expect("a setting");
        (setting.parse_into)(&mut config, value).map(|()| config)
    }

    /// Returns a builder for a node on loopback, after applying `configure` to it.
    fn loopback_builder(configure: impl Fn(Builder) -> Builder) -> Builder {
        configure(Node::builder("a").listen(([127, 0, 0, 1], 0)))
    }

    #[tokio::test]
    async fn accepts_the_same_ranges_as_the_library() {
        type FormatValue = fn(usize) -> Value;
        type ApplyToBuilder = fn(Builder, usize) -> Builder;
        let format_millis: FormatValue = |amount| json!(format!("{amount}ms"));
        let format_number: FormatValue = |amount| json!(amount);
        let format_bytes: FormatValue = |amount| json!(format!("{amount}B"));
        let interval: ApplyToBuilder =
            |builder, amount| builder.interval(Duration::from_millis(amount as u64));
        let rumor_datagrams: ApplyToBuilder =
            |builder, amount| builder.rumor_budget(u32::try_from(amount).unwrap(), 1 << 10);
        let rumor_bytes: ApplyToBuilder =
            |builder, amount| builder.rumor_budget(1, u32::try_from(amount).unwrap());
        let set_tombstone_grace: ApplyToBuilder =
            |builder, ms| builder.grace(Duration::from_millis(ms as u64));
        let forget_after: ApplyToBuilder =
            |builder, ms| builder.forget_after(Duration::from_millis(ms as u64));
        let max_keys: ApplyToBuilder = |builder, amount| builder.state_limits(amount, 1);
        let max_bytes: ApplyToBuilder = |builder, amount| builder.state_limits(1, amount);
        for (key, min, max, format_value, apply) in [
            ("interval", 10, 3_600_000, format_millis, interval),
            ("fanout", 1, 32, format_number, Builder::fanout as ApplyToBuilder),
            ("datagram", 512, 65_507, format_bytes, Builder::datagram as ApplyToBuilder),
            ("rumor_datagrams", 1, 100_000, format_number, rumor_datagrams),
            ("rumor_bytes", 1 << 10, 1 << 24, format_bytes, rumor_bytes),
            ("max_keys", 1, 1 << 24, format_number, max_keys),
            ("max_bytes", 1, 1 << 32, format_bytes, max_bytes),
            ("grace", 10, 365 * 24 * 3_600_000, format_millis, set_tombstone_grace),
            ("forget_after", 10, 3_650 * 24 * 3_600_000, format_millis, forget_after),
        ] {
            for (value, is_valid) in [(min - 1, false), (min, true), (max, true), (max + 1, false)] {
                assert_eq!(parse_setting(key, &format_value(value)).is_some(), is_valid, "{key} = {value}");
                let start_result = loopback_builder(|builder| apply(builder, value)).start().await;
                assert_eq!(!matches!(start_result, Err(Error::Config(_))), is_valid, "{key} = {value}");
            }
        }
    }

    #[tokio::test]
    async fn accepts_the_same_seeds_and_cluster_names_as_the_library() {
        for seed in [
            "a:1",
            "[::1]:1",
            "1.2.3.4:5",
            "x.example.org:80",
            "_a._udp.b",
            "a",
            "a:0",
            ":1",
            "a b:1",
            "::1",
            "[::1]:0",
        ] {
            let start_result = loopback_builder(|builder| builder.seeds([seed])).start().await;
            assert_eq!(parse_setting("seed", &json!([seed])).is_some(), start_result.is_ok(), "{seed}");
        }
        for cluster in ["a", "é b", "", "a\nb", &"c".repeat(64), &"c".repeat(65)] {
            let start_result = loopback_builder(|builder| builder.cluster(cluster)).start().await;
            assert_eq!(
                parse_setting("cluster", &json!(cluster)).is_some(),
                start_result.is_ok(),
                "{cluster:?}"
            );
        }
    }

    #[test]
    fn default_values_round_trip_through_json() {
        let config = AgentConfig { name: Some("a".to_owned()), ..AgentConfig::default() };
        for setting in SETTINGS {
            let value = (setting.to_json)(&config);
            if !value.is_null() {
                assert_eq!(parse_setting(setting.key, &value).as_ref(), Some(&config), "{}", setting.key);
            }
        }
    }

    #[test]
    fn rejects_values_of_the_wrong_toml_type() {
        for (key, invalid) in [
            ("name", json!(5)),
            ("listen", json!(8434)),
            ("seed", json!([1])),
            ("data_dir", json!(true)),
            ("interval", json!(1)),
            ("fanout", json!(1.0)),
            ("max_bytes", json!(1.5)),
        ] {
            assert_eq!(parse_setting(key, &invalid), None, "{key} = {invalid}");
        }
    }

    #[test]
    fn api_setting_accepts_an_http_url_with_an_ip_address() {
        let parse_api =
            |text: &str| parse_setting("api", &json!(text)).map(|config| config.api_address.to_string());
        for text in ["127.0.0.1:1", "http://127.0.0.1:1", "http://127.0.0.1:1/"] {
            assert_eq!(parse_api(text).as_deref(), Some("127.0.0.1:1"));
        }
        assert_eq!(parse_api("http://localhost:1"), None);
        assert_eq!(parse_api("https://127.0.0.1:1"), None);
    }

    #[test]
    fn error_messages_quote_the_enforced_ranges() {
        let format_duration_range = |range: &RangeInclusive<Duration>| {
            (format_duration(*range.start()), format_duration(*range.end()))
        };
        let format_size_range =
            |range: &RangeInclusive<usize>| (format_size(*range.start()), format_size(*range.end()));
        let keys_range = Config::MAX_KEYS_RANGE;
        let bytes_range = Config::RUMOR_BYTES_RANGE;
        for (key, (min, max)) in [
            ("interval", format_duration_range(&Config::INTERVAL_RANGE)),
            ("grace", format_duration_range(&Config::GRACE_RANGE)),
            ("forget_after", format_duration_range(&Config::FORGET_AFTER_RANGE)),
            ("fanout", (Config::FANOUT_RANGE.start().to_string(), Config::FANOUT_RANGE.end().to_string())),
            (
                "patience",
                (Config::PATIENCE_RANGE.start().to_string(), Config::PATIENCE_RANGE.end().to_string()),
            ),
            ("datagram", format_size_range(&Config::DATAGRAM_SIZE_RANGE)),
            ("max_keys", (keys_range.start().to_string(), keys_range.end().to_string())),
            ("max_bytes", format_size_range(&Config::MAX_BYTES_RANGE)),
            (
                "rumor_bytes",
                format_size_range(&(*bytes_range.start() as usize..=*bytes_range.end() as usize)),
            ),
        ] {
            let setting = SETTINGS.iter().find(|setting| setting.key == key).expect("there is one");
            let expected_suffix = format!("from {min} to {max}");
            assert!(
                setting.valid_values_hint.ends_with(&expected_suffix),
                "{key}: {:?} does not end with {expected_suffix:?}",
                setting.valid_values_hint
            );
        }
    }
}
