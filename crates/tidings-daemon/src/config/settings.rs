//! The settings of an agent: one row each.

use std::ops::RangeInclusive;
use std::time::Duration;

use serde_json::{Value, json};
use tidings::NodeName;
use tidings::config::Mode;
use tidings_api::address::ApiAddress;
use tidings_api::input::{parse_list, parse_path};
use tidings_core::Config;

use crate::config::advertise::{AdvertiseAddress, parse_listen_address};
use crate::config::token_scope::TokenScope;
use crate::config::units::{format_size, parse_duration, parse_size};
use crate::config::{AgentConfig, node_name_from_hostname};
use crate::log::{LogFormat, parse_log_filter};
use crate::services::{LocalInstance, parse_service_tables};

/// A setting: its names, its help, and how it is read and shown.
pub struct SettingSpec {
    /// Its key in the file. The flag has `-` in the place of `_`; the variable is `TIDINGS_` and the key in capitals.
    pub key: &'static str,
    /// One word for its value, which the help shows after the flag.
    pub(super) value_name: &'static str,
    /// What it is for.
    pub(super) help: &'static str,
    /// Which values it accepts, for error messages.
    pub(super) accepted_values: &'static str,
    /// Whether its flag may be given several times.
    pub(super) is_repeatable: bool,
    /// Puts a value into the configuration. Flags and variables give text, and the file can give any type. Returns
    /// `None` if the value is not accepted.
    pub(super) parse_into: fn(&mut AgentConfig, &Value) -> Option<()>,
    /// The value in a configuration. Null if there is none.
    pub to_json: fn(&AgentConfig) -> Value,
}

impl SettingSpec {
    /// Its place in the file: its key, or a table and a key in it.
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

    /// Whether only the file can give it, since its value is a table.
    pub(super) fn is_file_only(&self) -> bool {
        self.key == "service"
    }

    /// Its flag, without the hyphens before it.
    pub(super) fn flag_name(&self) -> String {
        self.key.replace('_', "-")
    }

    /// All values that it can have, if they are a few words.
    pub(super) fn possible_values(&self) -> Vec<String> {
        let all = self.value_name.contains('|').then(|| self.value_name.to_lowercase());
        all.iter().flat_map(|all| all.split('|')).map(str::to_owned).collect()
    }

    /// Its variable in the environment.
    pub(super) fn env_var_name(&self) -> String {
        format!("TIDINGS_{}", self.key.to_uppercase())
    }
}

/// All settings, in the order of the help.
pub const SETTINGS: &[SettingSpec] = &[
    SettingSpec {
        key: "name",
        value_name: "NAME",
        help: "The node's name, unique in the cluster, the same after a restart; the host's name by default",
        accepted_values: "a name of 1 to 64 of A-Z a-z 0-9 . _ -",
        is_repeatable: false,
        parse_into: |config, given| {
            assign(&mut config.name, Some(NodeName::new(given.as_str()?).ok()?.to_string()))
        },
        to_json: |config| json!(config.name.clone().or_else(node_name_from_hostname)),
    },
    SettingSpec {
        key: "listen",
        value_name: "IP:PORT",
        help: "The address for gossip. By default (auto), it is port 8434 of the address from which this machine reaches its \
               first seed on another machine, or 127.0.0.1 without such a seed, where other machines cannot join. Port 0 takes \
               a free one",
        accepted_values: "an address as 10.0.0.7:8434 or [::1]:8434, or auto; port 0 takes a free one",
        is_repeatable: false,
        parse_into: |config, given| match given.as_str()? {
            "auto" => assign(&mut config.listen, None),
            text => assign(&mut config.listen, Some(parse_listen_address(text)?)),
        },
        to_json: |config| config.listen.map_or_else(|| json!("auto"), |listen| json!(listen)),
    },
    SettingSpec {
        key: "advertise",
        value_name: "HOST[:PORT]",
        help: "The address at which others reach this node, if it differs from --listen: an address, a host, or a network \
               interface",
        accepted_values: "an address as 10.0.0.7:8434 or [::1]:8434, a host, or a network interface as eth0; port 0, or none, stands for \
                  the port listened on",
        is_repeatable: false,
        parse_into: |config, given| {
            assign(&mut config.advertise, Some(AdvertiseAddress::parse(given.as_str()?)?))
        },
        to_json: |config| json!(config.advertise.as_ref().map(ToString::to_string)),
    },
    SettingSpec {
        key: "seed",
        value_name: "HOST:PORT",
        help: "The address of any live node of the cluster. May be given several times, or separated by commas in the variable",
        accepted_values: "a list of HOST:PORT, with IPv6 as [fd00::7]:8434: the flag several times, commas in the variable, [\"a:1\", \"b:2\"] in the file",
        is_repeatable: true,
        parse_into: |config, given| assign(&mut config.seeds, parse_seeds(given)?),
        to_json: |config| json!(config.seeds),
    },
    SettingSpec {
        key: "neighbour",
        value_name: "HOST:PORT",
        help: "A node to gossip with, instead of seeds, if not all nodes reach each other: this node gossips only with its \
               neighbours. Given like a seed",
        accepted_values: "a list of HOST:PORT, with IPv6 as [fd00::7]:8434: the flag several times, commas in the variable, [\"a:1\", \"b:2\"] in the file",
        is_repeatable: true,
        parse_into: |config, given| assign(&mut config.neighbours, parse_seeds(given)?),
        to_json: |config| json!(config.neighbours),
    },
    SettingSpec {
        key: "api",
        value_name: "IP:PORT",
        help: "Where to serve HTTP: an address, a Unix socket as unix:PATH, or both, each with its own flag. Port 0 takes a free \
               one. TIDINGS_API also says which agent other commands ask; TIDINGS_API_LISTEN takes precedence, and only says \
               where to serve",
        accepted_values: "an address as 127.0.0.1:8435 or http://127.0.0.1:8435 (https:// with api_cert), a Unix socket as unix:/run/tidings.sock, \
                  or one address and one Unix socket; port 0 takes a free one",
        is_repeatable: true,
        parse_into: |config, given| {
            assign(&mut config.api, ApiAddress::parse(given, config.api_cert.is_some())?)
        },
        to_json: |config| config.api.to_json(),
    },
    SettingSpec {
        key: "api_host",
        value_name: "NAME",
        help: "A host name that HTTP requests may use, such as that of a service or a proxy; * for any. IP addresses and \
               localhost always work. May be given several times",
        accepted_values: "a list of host names without ports: the flag several times, commas in the variable, [\"a.example\"] in the \
                  file",
        is_repeatable: true,
        parse_into: |config, given| assign(&mut config.api_hosts, parse_hostnames(given)?),
        to_json: |config| json!(config.api_hosts),
    },
    SettingSpec {
        key: "api_token_file",
        value_name: "FILE",
        help: "A file with one or two tokens, one per line. Requests that write need one of them, except on the Unix socket",
        accepted_values: "the path of a file",
        is_repeatable: false,
        parse_into: |config, given| assign(&mut config.api_token_file, Some(parse_path(given.as_str()?)?)),
        to_json: |config| json!(config.api_token_file),
    },
    SettingSpec {
        key: "api_token_for",
        value_name: "WRITES|ALL",
        help: "Which requests need a token: writes, or all but /livez and /readyz",
        accepted_values: "writes or all",
        is_repeatable: false,
        parse_into: |config, given| {
            assign(&mut config.api_token_scope, TokenScope::from_name(given.as_str()?)?)
        },
        to_json: |config| json!(config.api_token_scope.as_str()),
    },
    SettingSpec {
        key: "api_cert",
        value_name: "FILE",
        help: "The certificate for HTTPS in PEM, and its intermediate certificates",
        accepted_values: "the path of a file",
        is_repeatable: false,
        parse_into: |config, given| assign(&mut config.api_cert, Some(parse_path(given.as_str()?)?)),
        to_json: |config| json!(config.api_cert),
    },
    SettingSpec {
        key: "api_key",
        value_name: "FILE",
        help: "The private key of the certificate, in PEM",
        accepted_values: "the path of a file",
        is_repeatable: false,
        parse_into: |config, given| assign(&mut config.api_key, Some(parse_path(given.as_str()?)?)),
        to_json: |config| json!(config.api_key),
    },
    SettingSpec {
        key: "ui",
        value_name: "ON|OFF",
        help: "Whether to serve the web page, at /: on or off",
        accepted_values: "on or off",
        is_repeatable: false,
        parse_into: |config, given| assign(&mut config.is_ui_enabled, parse_on_off(given)?),
        to_json: |config| json!(if config.is_ui_enabled { "on" } else { "off" }),
    },
    SettingSpec {
        key: "cluster",
        value_name: "NAME",
        help: "The cluster's name: nodes of different clusters ignore each other",
        accepted_values: "1 to 64 bytes of text without control characters",
        is_repeatable: false,
        parse_into: |config, given| assign(&mut config.cluster, parse_cluster_name(given)?),
        to_json: |config| json!(config.cluster),
    },
    SettingSpec {
        key: "key_file",
        value_name: "FILE",
        help: "A file with the cluster's encryption keys, one per line, from `tidings keyring generate`. All traffic between nodes is encrypted",
        accepted_values: "the path of a file",
        is_repeatable: false,
        parse_into: |config, given| assign(&mut config.key_file, Some(parse_path(given.as_str()?)?)),
        to_json: |config| json!(config.key_file),
    },
    SettingSpec {
        key: "encryption",
        value_name: "ON|ACCEPT|OFF",
        help: "Whether to use the key file: on, off, or accept, which also takes unencrypted traffic until all nodes have keys",
        accepted_values: "on, accept or off",
        is_repeatable: false,
        parse_into: |config, given| assign(&mut config.encryption, given.as_str()?.parse().ok()?),
        to_json: |config| json!(config.encryption.to_string()),
    },
    SettingSpec {
        key: "data_dir",
        value_name: "DIR",
        help: "Where to save the keys of this node. Without it, they are lost when the agent stops",
        accepted_values: "the path of a directory",
        is_repeatable: false,
        parse_into: |config, given| assign(&mut config.data_dir, Some(parse_path(given.as_str()?)?)),
        to_json: |config| json!(config.data_dir),
    },
    SettingSpec {
        key: "zone",
        value_name: "NAME",
        help: "The failure domain of this node: a rack, a site or a zone of a cloud. `tidings route` assigns nodes in different ones",
        accepted_values: "1 to 63 bytes of text without control characters",
        is_repeatable: false,
        parse_into: |config, given| {
            let zone = given
                .as_str()
                .filter(|zone| (1..=63).contains(&zone.len()) && !zone.contains(char::is_control))?;
            assign(&mut config.zone, Some(zone.to_owned()))
        },
        to_json: |config| json!(config.zone),
    },
    SettingSpec {
        key: "weight",
        value_name: "NUMBER",
        help: "How much `tidings route` assigns to this node, in proportion to the weights of the others; 0 for nothing",
        accepted_values: "a number from 0 to 65535",
        is_repeatable: false,
        parse_into: |config, given| assign(&mut config.weight, u16::try_from(parse_number(given)?).ok()?),
        to_json: |config| json!(config.weight),
    },
    SettingSpec {
        key: "dns",
        value_name: "IP:PORT",
        help: "Where to answer DNS for services and nodes, as 127.0.0.1:8600; or off",
        accepted_values: "an address as 127.0.0.1:8600, or off; port 0 takes a free one",
        is_repeatable: false,
        parse_into: |config, given| match given.as_str()? {
            "off" => assign(&mut config.dns_address, None),
            text => assign(&mut config.dns_address, Some(tidings::config::parse_address(text, 8600)?)),
        },
        to_json: |config| config.dns_address.map_or_else(|| json!("off"), |dns| json!(dns)),
    },
    SettingSpec {
        key: "service",
        value_name: "TABLE",
        help: "The instances of services that this node has, each in a table [[service]] of the file",
        accepted_values: "each instance as a table [[service]] with `name` and `address`",
        is_repeatable: true,
        parse_into: |config, given| assign(&mut config.services, parse_service_tables(given).ok()?),
        to_json: |config| config.services.iter().map(LocalInstance::to_config_json).collect(),
    },
    #[cfg(feature = "cassandra")]
    SettingSpec {
        key: "cassandra_seed",
        value_name: "HOST[:PORT]",
        help: "A node of a Cassandra cluster to observe. Its nodes become instances of the service `cassandra`. Given like a seed; \
               in the file as `seed` in the table [cassandra]",
        accepted_values: "a list of HOST[:PORT], with IPv6 as [fd00::7]:7000; in the file as seed = [\"db-1\", \"db-2\"] below [cassandra]",
        is_repeatable: true,
        parse_into: |config, given| {
            let seeds = parse_list(given)?
                .into_iter()
                .map(|seed| crate::config::cassandra::seeds::CassandraSeed::parse(seed).ok());
            assign(&mut config.cassandra.seeds, seeds.collect::<Option<_>>()?)
        },
        to_json: |config| config.cassandra.seeds.iter().map(ToString::to_string).collect(),
    },
    #[cfg(feature = "cassandra")]
    SettingSpec {
        key: "cassandra_cluster",
        value_name: "NAME",
        help: "The name of that cluster, as `nodetool describecluster` prints it",
        accepted_values: "1 to 1024 bytes of text",
        is_repeatable: false,
        parse_into: |config, given| {
            assign(
                &mut config.cassandra.name,
                crate::config::cassandra::parse_cluster_name(given.as_str()?).ok()?,
            )
        },
        to_json: |config| json!(config.cassandra.name),
    },
    #[cfg(feature = "cassandra")]
    SettingSpec {
        key: "cassandra_partitioner",
        value_name: "NAME",
        help: "The partitioner of that cluster",
        accepted_values: "the name of a class, as Murmur3Partitioner",
        is_repeatable: false,
        parse_into: |config, given| {
            assign(
                &mut config.cassandra.partitioner,
                crate::config::cassandra::parse_partitioner(given.as_str()?).ok()?,
            )
        },
        to_json: |config| json!(config.cassandra.partitioner.trim_start_matches("org.apache.cassandra.dht.")),
    },
    #[cfg(feature = "cassandra")]
    SettingSpec {
        key: "cassandra_listen",
        value_name: "IP[:PORT]",
        help: "Where the nodes of that cluster reach the agent: by default a free port of the address that leads to them",
        accepted_values: "an IP address of this machine, as 10.0.0.9 or 10.0.0.9:7000",
        is_repeatable: false,
        parse_into: |config, given| {
            assign(
                &mut config.cassandra.listen,
                Some(crate::config::cassandra::parse_listen_address(given.as_str()?).ok()?),
            )
        },
        to_json: |config| json!(config.cassandra.listen),
    },
    #[cfg(feature = "cassandra")]
    SettingSpec {
        key: "cassandra_advertise",
        value_name: "IP[:PORT]",
        help: "The address that those nodes send their replies to, if NAT hides the listen address from them",
        accepted_values: "an IP address that the nodes can reach, such as 10.0.0.9 or 10.0.0.9:7400",
        is_repeatable: false,
        parse_into: |config, given| {
            let address = crate::config::cassandra::parse_advertise_address(given.as_str()?).ok()?;
            assign(&mut config.cassandra.advertise, Some(address))
        },
        to_json: |config| json!(config.cassandra.advertise),
    },
    #[cfg(feature = "consul")]
    SettingSpec {
        key: "consul",
        value_name: "IP:PORT",
        help: "Where to serve the service half of Consul's API for its clients, as 127.0.0.1:8500; or off",
        accepted_values: "an address as 127.0.0.1:8500, or off; port 0 takes a free one",
        is_repeatable: false,
        parse_into: |config, given| match given.as_str()? {
            "off" => assign(&mut config.consul_address, None),
            text => assign(&mut config.consul_address, Some(tidings::config::parse_address(text, 8500)?)),
        },
        to_json: |config| config.consul_address.map_or_else(|| json!("off"), |consul| json!(consul)),
    },
    #[cfg(feature = "consul")]
    SettingSpec {
        key: "consul_datacenter",
        value_name: "NAME",
        help: "The datacentre that Consul's clients ask for",
        accepted_values: "a name of 1 to 63 of a-z A-Z 0-9 _ -",
        is_repeatable: false,
        parse_into: |config, given| {
            let is_plain = |name: &&str| {
                (1..=63).contains(&name.len())
                    && name.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c))
            };
            assign(&mut config.consul_datacenter, given.as_str().filter(is_plain)?.to_owned())
        },
        to_json: |config| json!(config.consul_datacenter),
    },
    SettingSpec {
        key: "renamed_from",
        value_name: "NAME",
        help: "The former name of this node: it keeps the data saved under that name",
        accepted_values: "a name of 1 to 64 of A-Z a-z 0-9 . _ -",
        is_repeatable: false,
        parse_into: |config, given| {
            assign(&mut config.renamed_from, Some(NodeName::new(given.as_str()?).ok()?.to_string()))
        },
        to_json: |config| json!(config.renamed_from),
    },
    SettingSpec {
        key: "wait_for_name",
        value_name: "DURATION",
        help: "How long to wait while another process still uses this node's name",
        accepted_values: "a duration as 30s or 5m, from 0s to 1day",
        is_repeatable: false,
        parse_into: |config, given| {
            let day = Duration::from_secs(24 * 3_600);
            assign(
                &mut config.name_conflict_timeout,
                require_in_range(parse_duration(given)?, &(Duration::ZERO..=day))?,
            )
        },
        to_json: |config| json!(humantime::format_duration(config.name_conflict_timeout).to_string()),
    },
    SettingSpec {
        key: "interval",
        value_name: "DURATION",
        help: "How often a gossip round begins",
        accepted_values: "a duration as 500ms, 1s or 2m, from 10ms to 1h",
        is_repeatable: false,
        parse_into: |config, given| {
            assign(
                &mut config.gossip_interval,
                require_in_range(parse_duration(given)?, &Config::INTERVAL_RANGE)?,
            )
        },
        to_json: |config| json!(humantime::format_duration(config.gossip_interval).to_string()),
    },
    SettingSpec {
        key: "mode",
        value_name: "PUSH|PULL|PUSH-PULL",
        help: "In which direction this node exchanges updates in its rounds: push, pull or push-pull",
        accepted_values: "push, pull or push-pull",
        is_repeatable: false,
        parse_into: |config, given| assign(&mut config.gossip_mode, parse_gossip_mode(given)?),
        to_json: |config| json!(config.gossip_mode.to_string()),
    },
    SettingSpec {
        key: "fanout",
        value_name: "NUMBER",
        help: "With how many nodes to gossip in each interval",
        accepted_values: "a number from 1 to 32",
        is_repeatable: false,
        parse_into: |config, given| {
            assign(&mut config.fanout, require_in_range(parse_number(given)?, &Config::FANOUT_RANGE)?)
        },
        to_json: |config| json!(config.fanout),
    },
    SettingSpec {
        key: "rumors",
        value_name: "HOW",
        help: "How updates are pushed at once, beside the rounds: ring (offered to a few nodes), ring+N (also sent to N of them without \
               an offer), or off",
        accepted_values: "off, ring, ring+EAGER, or (blind|feedback)-(counter|coin)-K, with xPARTNERS after it",
        is_repeatable: false,
        parse_into: |config, given| assign(&mut config.rumor_spread, given.as_str()?.parse().ok()?),
        to_json: |config| json!(config.rumor_spread.to_string()),
    },
    SettingSpec {
        key: "hold",
        value_name: "DURATION",
        help: "How long to collect this node's writes before sending them",
        accepted_values: "a duration as 20ms or 1s, up to 1h",
        is_repeatable: false,
        parse_into: |config, given| {
            assign(
                &mut config.write_batch_delay,
                require_in_range(parse_duration(given)?, &Config::HOLD_RANGE)?,
            )
        },
        to_json: |config| json!(humantime::format_duration(config.write_batch_delay).to_string()),
    },
    SettingSpec {
        key: "rumor_datagrams",
        value_name: "NUMBER",
        help: "How many datagrams pushed updates may take in a second; the rest waits",
        accepted_values: "a number from 1 to 100000",
        is_repeatable: false,
        parse_into: |config, given| {
            assign(
                &mut config.rumor_datagrams_per_second,
                require_in_range(u32::try_from(parse_number(given)?).ok()?, &Config::RUMOR_DATAGRAMS_RANGE)?,
            )
        },
        to_json: |config| json!(config.rumor_datagrams_per_second),
    },
    SettingSpec {
        key: "rumor_bytes",
        value_name: "SIZE",
        help: "How many bytes pushed updates may take in a second",
        accepted_values: "a size as 64KiB, from 1KiB to 16MiB",
        is_repeatable: false,
        parse_into: |config, given| {
            assign(
                &mut config.rumor_bytes_per_second,
                require_in_range(u32::try_from(parse_size(given)?).ok()?, &Config::RUMOR_BYTES_RANGE)?,
            )
        },
        to_json: |config| json!(format_size(config.rumor_bytes_per_second as usize)),
    },
    SettingSpec {
        key: "retention",
        value_name: "DURATION",
        help: "How long messages on topics are kept at least, for nodes that were away",
        accepted_values: "a duration as 30s or 5m, from 100ms to 1h",
        is_repeatable: false,
        parse_into: |config, given| {
            assign(
                &mut config.topic_retention,
                require_in_range(parse_duration(given)?, &Config::RETENTION_RANGE)?,
            )
        },
        to_json: |config| json!(humantime::format_duration(config.topic_retention).to_string()),
    },
    SettingSpec {
        key: "topic_keys",
        value_name: "NUMBER",
        help: "How many messages and topics of this node may be kept, beside its keys",
        accepted_values: "a number from 1 to 16777216; more than half of max_keys counts as half",
        is_repeatable: false,
        parse_into: |config, given| {
            assign(
                &mut config.max_topic_keys,
                require_in_range(parse_number(given)?, &Config::MAX_KEYS_RANGE)?,
            )
        },
        to_json: |config| json!(config.max_topic_keys),
    },
    SettingSpec {
        key: "topic_bytes",
        value_name: "SIZE",
        help: "How many bytes the messages and topics of this node may have, beside its keys",
        accepted_values: "a size as 2MiB, from 1B to 4GiB; more than half of max_bytes counts as half",
        is_repeatable: false,
        parse_into: |config, given| {
            assign(
                &mut config.max_topic_bytes,
                require_in_range(parse_size(given)?, &Config::MAX_BYTES_RANGE)?,
            )
        },
        to_json: |config| json!(format_size(config.max_topic_bytes)),
    },
    SettingSpec {
        key: "topic_datagrams",
        value_name: "NUMBER",
        help: "How many datagrams pushed messages may take in a second, beside other updates",
        accepted_values: "a number from 1 to 100000",
        is_repeatable: false,
        parse_into: |config, given| {
            assign(
                &mut config.topic_datagrams_per_second,
                require_in_range(u32::try_from(parse_number(given)?).ok()?, &Config::RUMOR_DATAGRAMS_RANGE)?,
            )
        },
        to_json: |config| json!(config.topic_datagrams_per_second),
    },
    SettingSpec {
        key: "topic_rate",
        value_name: "SIZE",
        help: "How many bytes pushed messages may take in a second",
        accepted_values: "a size as 2MiB, from 1KiB to 16MiB",
        is_repeatable: false,
        parse_into: |config, given| {
            assign(
                &mut config.topic_bytes_per_second,
                require_in_range(u32::try_from(parse_size(given)?).ok()?, &Config::RUMOR_BYTES_RANGE)?,
            )
        },
        to_json: |config| json!(format_size(config.topic_bytes_per_second as usize)),
    },
    SettingSpec {
        key: "flow_control",
        value_name: "ON|OFF",
        help: "Whether to limit this node's writes while the cluster is overloaded: on or off",
        accepted_values: "on or off",
        is_repeatable: false,
        parse_into: |config, given| assign(&mut config.flow_control, parse_on_off(given)?),
        to_json: |config| json!(if config.flow_control { "on" } else { "off" }),
    },
    SettingSpec {
        key: "patience",
        value_name: "NUMBER",
        help: "For how many intervals probes of a node have to fail before it is marked as unreachable",
        accepted_values: "a number from 0 to 1000",
        is_repeatable: false,
        parse_into: |config, given| {
            assign(
                &mut config.patience,
                require_in_range(u32::try_from(parse_number(given)?).ok()?, &Config::PATIENCE_RANGE)?,
            )
        },
        to_json: |config| json!(config.patience),
    },
    SettingSpec {
        key: "datagram",
        value_name: "SIZE",
        help: "How large a datagram may be",
        accepted_values: "a size as 1200B or 8KiB, from 512B to 65507B",
        is_repeatable: false,
        parse_into: |config, given| {
            assign(
                &mut config.max_datagram_bytes,
                require_in_range(parse_size(given)?, &Config::DATAGRAM_SIZE_RANGE)?,
            )
        },
        to_json: |config| json!(format_size(config.max_datagram_bytes)),
    },
    SettingSpec {
        key: "max_keys",
        value_name: "NUMBER",
        help: "How many keys a node may have, including deleted ones that are still remembered",
        accepted_values: "a number from 1 to 16777216",
        is_repeatable: false,
        parse_into: |config, given| {
            assign(&mut config.max_keys, require_in_range(parse_number(given)?, &Config::MAX_KEYS_RANGE)?)
        },
        to_json: |config| json!(config.max_keys),
    },
    SettingSpec {
        key: "max_bytes",
        value_name: "SIZE",
        help: "How many bytes the keys and values of a node may take",
        accepted_values: "a size as 1200B, 64KiB or 8MiB, from 1B to 4GiB",
        is_repeatable: false,
        parse_into: |config, given| {
            assign(&mut config.max_bytes, require_in_range(parse_size(given)?, &Config::MAX_BYTES_RANGE)?)
        },
        to_json: |config| json!(format_size(config.max_bytes)),
    },
    SettingSpec {
        key: "grace",
        value_name: "DURATION",
        help: "How long a deleted key is remembered; a node that was away for longer gets all keys of this node again",
        accepted_values: "a duration as 10m or 1h, from 10ms to 365d",
        is_repeatable: false,
        parse_into: |config, given| {
            assign(
                &mut config.tombstone_grace,
                require_in_range(parse_duration(given)?, &Config::GRACE_RANGE)?,
            )
        },
        to_json: |config| json!(humantime::format_duration(config.tombstone_grace).to_string()),
    },
    SettingSpec {
        key: "forget_after",
        value_name: "DURATION",
        help: "After how long all nodes forget one that is unreachable or has left; sixty intervals at least",
        accepted_values: "a duration as 10m or 24h, from 10ms to 3650d",
        is_repeatable: false,
        parse_into: |config, given| {
            assign(
                &mut config.forget_after,
                require_in_range(parse_duration(given)?, &Config::FORGET_AFTER_RANGE)?,
            )
        },
        to_json: |config| json!(humantime::format_duration(config.forget_after).to_string()),
    },
    SettingSpec {
        key: "ready_alone_after",
        value_name: "DURATION",
        help: "When /readyz reports ready even if no seed has answered: after this time, or never",
        accepted_values: "a duration as 30s or 5m, or never",
        is_repeatable: false,
        parse_into: |config, given| match given.as_str()? {
            "never" => assign(&mut config.ready_alone_after, None),
            _ => assign(&mut config.ready_alone_after, Some(parse_duration(given)?)),
        },
        to_json: |config| match config.ready_alone_after {
            Some(span) => json!(humantime::format_duration(span).to_string()),
            None => json!("never"),
        },
    },
    SettingSpec {
        key: "log_level",
        value_name: "LEVEL",
        help: "The log level: error, warn, info, debug or trace; also by module, as warn,tidings=debug. TIDINGS_LOG is a short name for its variable",
        accepted_values: "a level (error, warn, info, debug, trace), or module=level",
        is_repeatable: false,
        parse_into: |config, given| {
            let level = given.as_str()?;
            assign(&mut config.log_level, parse_log_filter(level).map(|_| level.to_owned())?)
        },
        to_json: |config| json!(config.log_level),
    },
    SettingSpec {
        key: "log_format",
        value_name: "TEXT|JSON",
        help: "The log format: text, or json with one object per line",
        accepted_values: "text or json",
        is_repeatable: false,
        parse_into: |config, given| assign(&mut config.log_format, LogFormat::from_name(given.as_str()?)?),
        to_json: |config| json!(config.log_format.as_str()),
    },
    SettingSpec {
        key: "allow_requests",
        value_name: "PATTERN",
        help: "Keys of this node that other nodes may change, as config/*; * stands for any text. None by default. Given like a \
               seed; in the file as `allow` in the table [requests]",
        accepted_values: "a list of patterns: the flag several times, commas in the variable, allow = [\"config/*\"] below [requests] \
                  in the file",
        is_repeatable: true,
        parse_into: |config, given| assign(&mut config.remote_write_patterns, parse_key_patterns(given)?),
        to_json: |config| json!(config.remote_write_patterns),
    },
];

/// Sets `place` to `value`. Returns `Some`, so that each `take` above is a single expression.
fn assign<T>(place: &mut T, value: T) -> Option<()> {
    *place = value;
    Some(())
}

fn require_in_range<T: PartialOrd>(value: T, range: &RangeInclusive<T>) -> Option<T> {
    range.contains(&value).then_some(value)
}

/// What is on or off.
fn parse_on_off(given: &Value) -> Option<bool> {
    if let Value::Bool(is_on) = given {
        return Some(*is_on);
    }
    match given.as_str()?.to_ascii_lowercase().as_str() {
        "on" => Some(true),
        "off" => Some(false),
        _ => None,
    }
}

fn parse_number(given: &Value) -> Option<usize> {
    match given.as_str() {
        Some(text) => text.parse().ok(),
        None => given.as_u64()?.try_into().ok(),
    }
}

fn parse_hostnames(given: &Value) -> Option<Vec<String>> {
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    let is_host = |name: &str| name == "*" || name.chars().all(plain);
    let name = |name: &str| is_host(name).then(|| name.trim_end_matches('.').to_owned());
    parse_list(given)?.into_iter().map(name).collect()
}

fn parse_cluster_name(given: &Value) -> Option<String> {
    let name = given.as_str()?;
    let fits = (1..=64).contains(&name.len()) && !name.chars().any(char::is_control);
    fits.then(|| name.to_owned())
}

fn parse_gossip_mode(given: &Value) -> Option<Mode> {
    given.as_str()?.parse().ok()
}

fn parse_key_patterns(given: &Value) -> Option<Vec<String>> {
    parse_list(given)?.into_iter().map(|pattern| (!pattern.is_empty()).then(|| pattern.to_owned())).collect()
}

fn parse_seeds(given: &Value) -> Option<Vec<String>> {
    parse_list(given)?.into_iter().map(|seed| is_valid_seed(seed).then(|| seed.to_owned())).collect()
}

fn is_valid_seed(text: &str) -> bool {
    if let Some(address) = tidings::config::parse_address(text, 8434) {
        return address.port() != 0;
    }
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    let (host, port) = text.rsplit_once(':').unwrap_or((text, "8434"));
    !host.is_empty() && host.chars().all(plain) && port.parse::<u16>().is_ok_and(|port| port != 0)
}

#[cfg(test)]
mod tests {
    use tidings::{Builder, Error, Node};

    use super::*;

    fn taken(key: &str, given: &Value) -> Option<AgentConfig> {
        let mut config = AgentConfig { name: Some("a".to_owned()), ..AgentConfig::default() };
        let setting = SETTINGS.iter().find(|setting| setting.key == key).expect("a setting");
        (setting.parse_into)(&mut config, given).map(|()| config)
    }

    /// A builder of a node with one change, which the library may refuse.
    fn builder(change: impl Fn(Builder) -> Builder) -> Builder {
        change(Node::builder("a").listen(([127, 0, 0, 1], 0)))
    }

    #[tokio::test]
    async fn the_ranges_are_those_of_the_library() {
        type FormatValue = fn(usize) -> Value;
        type ApplyToBuilder = fn(Builder, usize) -> Builder;
        let millis: FormatValue = |n| json!(format!("{n}ms"));
        let number: FormatValue = |n| json!(n);
        let bytes: FormatValue = |n| json!(format!("{n}B"));
        let interval: ApplyToBuilder = |builder, n| builder.interval(Duration::from_millis(n as u64));
        let datagrams: ApplyToBuilder = |builder, n| builder.rumor_budget(u32::try_from(n).unwrap(), 1 << 10);
        let rumor_bytes: ApplyToBuilder = |builder, n| builder.rumor_budget(1, u32::try_from(n).unwrap());
        let grace: ApplyToBuilder = |builder, ms| builder.grace(Duration::from_millis(ms as u64));
        let forget: ApplyToBuilder = |builder, ms| builder.forget_after(Duration::from_millis(ms as u64));
        let max_keys: ApplyToBuilder = |builder, n| builder.state_limits(n, 1);
        let max_bytes: ApplyToBuilder = |builder, n| builder.state_limits(1, n);
        for (key, least, most, write, change) in [
            ("interval", 10, 3_600_000, millis, interval),
            ("fanout", 1, 32, number, Builder::fanout as ApplyToBuilder),
            ("datagram", 512, 65_507, bytes, Builder::datagram as ApplyToBuilder),
            ("rumor_datagrams", 1, 100_000, number, datagrams),
            ("rumor_bytes", 1 << 10, 1 << 24, bytes, rumor_bytes),
            ("max_keys", 1, 1 << 24, number, max_keys),
            ("max_bytes", 1, 1 << 32, bytes, max_bytes),
            ("grace", 10, 365 * 24 * 3_600_000, millis, grace),
            ("forget_after", 10, 3_650 * 24 * 3_600_000, millis, forget),
        ] {
            for (given, fits) in [(least - 1, false), (least, true), (most, true), (most + 1, false)] {
                assert_eq!(taken(key, &write(given)).is_some(), fits, "{key} = {given}");
                let started = builder(|builder| change(builder, given)).start().await;
                assert_eq!(!matches!(started, Err(Error::Config(_))), fits, "{key} = {given}");
            }
        }
    }

    #[tokio::test]
    async fn seeds_and_names_are_those_of_the_library() {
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
            let started = builder(|builder| builder.seeds([seed])).start().await;
            assert_eq!(taken("seed", &json!([seed])).is_some(), started.is_ok(), "{seed}");
        }
        for cluster in ["a", "é b", "", "a\nb", &"c".repeat(64), &"c".repeat(65)] {
            let started = builder(|builder| builder.cluster(cluster)).start().await;
            assert_eq!(taken("cluster", &json!(cluster)).is_some(), started.is_ok(), "{cluster:?}");
        }
    }

    #[test]
    fn what_is_shown_is_accepted_again() {
        let config = AgentConfig { name: Some("a".to_owned()), ..AgentConfig::default() };
        for setting in SETTINGS {
            let shown = (setting.to_json)(&config);
            if !shown.is_null() {
                assert_eq!(taken(setting.key, &shown).as_ref(), Some(&config), "{}", setting.key);
            }
        }
    }

    #[test]
    fn the_file_gives_each_its_type() {
        for (key, wrong) in [
            ("name", json!(5)),
            ("listen", json!(8434)),
            ("seed", json!([1])),
            ("data_dir", json!(true)),
            ("interval", json!(1)),
            ("fanout", json!(1.0)),
            ("max_bytes", json!(1_024)),
        ] {
            assert_eq!(taken(key, &wrong), None, "{key} = {wrong}");
        }
    }

    #[test]
    fn the_api_may_be_given_as_other_commands_take_it() {
        let api = |text: &str| taken("api", &json!(text)).map(|config| config.api.to_string());
        for text in ["127.0.0.1:1", "http://127.0.0.1:1", "http://127.0.0.1:1/"] {
            assert_eq!(api(text).as_deref(), Some("127.0.0.1:1"));
        }
        assert_eq!(api("http://localhost:1"), None);
        assert_eq!(api("https://127.0.0.1:1"), None);
    }

    #[test]
    fn what_is_said_of_a_range_is_so() {
        let time = |time: &Duration| humantime::format_duration(*time).to_string();
        let times = |range: &RangeInclusive<Duration>| (time(range.start()), time(range.end()));
        let sizes = |range: &RangeInclusive<usize>| (format_size(*range.start()), format_size(*range.end()));
        let keys = Config::MAX_KEYS_RANGE;
        let bytes = Config::RUMOR_BYTES_RANGE;
        for (key, (least, most)) in [
            ("interval", times(&Config::INTERVAL_RANGE)),
            ("fanout", (Config::FANOUT_RANGE.start().to_string(), Config::FANOUT_RANGE.end().to_string())),
            (
                "patience",
                (Config::PATIENCE_RANGE.start().to_string(), Config::PATIENCE_RANGE.end().to_string()),
            ),
            ("datagram", sizes(&Config::DATAGRAM_SIZE_RANGE)),
            ("max_keys", (keys.start().to_string(), keys.end().to_string())),
            ("max_bytes", sizes(&Config::MAX_BYTES_RANGE)),
            ("rumor_bytes", sizes(&(*bytes.start() as usize..=*bytes.end() as usize))),
        ] {
            let setting = SETTINGS.iter().find(|setting| setting.key == key).expect("there is one");
            let said = format!("from {least} to {most}");
            assert!(
                setting.accepted_values.ends_with(&said),
                "{key}: {:?} does not end with {said:?}",
                setting.accepted_values
            );
        }
    }
}
