//! The settings of an agent: one row each.

use std::ops::RangeInclusive;
use std::time::Duration;

use serde_json::{Value, json};
use tidings::{Mode, NodeName};
use tidings_api::address::Served;
use tidings_api::input::{list, path};
use tidings_core::Config;

use crate::config::places::{Place, listened_on};
use crate::config::token_scope::TokenFor;
use crate::config::units::{duration, show_size, size};
use crate::config::{AgentConfig, name_of_host};
use crate::log::{LogFormat, filter};
use crate::services::{Own, listed};

/// A setting: its names, its help, and how it is read and shown.
pub struct Setting {
    /// Its key in the file. The flag has `-` in the place of `_`; the variable is `TIDINGS_` and the key in capitals.
    pub key: &'static str,
    /// One word for its value, which the help shows after the flag.
    pub(super) form: &'static str,
    /// What it is for.
    pub(super) help: &'static str,
    /// Which values it accepts, for error messages.
    pub(super) accepts: &'static str,
    /// Whether its flag may be given several times.
    pub(super) many: bool,
    /// Puts a value into the configuration. Flags and variables give text, and the file can give any type. Returns
    /// `None` if the value is not accepted.
    pub(super) take: fn(&mut AgentConfig, &Value) -> Option<()>,
    /// The value in a configuration. Null if there is none.
    pub show: fn(&AgentConfig) -> Value,
}

impl Setting {
    /// Its place in the file: its key, or a table and a key in it.
    pub(super) fn place(&self) -> &'static str {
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
    pub(super) fn is_for_files(&self) -> bool {
        self.key == "service"
    }

    /// Its flag, without the hyphens before it.
    pub(super) fn flag(&self) -> String {
        self.key.replace('_', "-")
    }

    /// All values that it can have, if they are a few words.
    pub(super) fn values(&self) -> Vec<String> {
        let all = self.form.contains('|').then(|| self.form.to_lowercase());
        all.iter().flat_map(|all| all.split('|')).map(str::to_owned).collect()
    }

    /// Its variable in the environment.
    pub(super) fn variable(&self) -> String {
        format!("TIDINGS_{}", self.key.to_uppercase())
    }
}

/// All settings, in the order of the help.
pub const SETTINGS: &[Setting] = &[
    Setting {
        key: "name",
        form: "NAME",
        help: "The node's name, unique in the cluster, the same after a restart; the host's name by default",
        accepts: "a name of 1 to 64 of A-Z a-z 0-9 . _ -",
        many: false,
        take: |config, given| put(&mut config.name, Some(NodeName::new(given.as_str()?).ok()?.to_string())),
        show: |config| json!(config.name.clone().or_else(name_of_host)),
    },
    Setting {
        key: "listen",
        form: "IP:PORT",
        help: "The address for gossip. By default (auto), it is port 8434 of the address from which this machine reaches its \
               first seed on another machine, or 127.0.0.1 without such a seed, where other machines cannot join. Port 0 takes \
               a free one",
        accepts: "an address as 10.0.0.7:8434 or [::1]:8434, or auto; port 0 takes a free one",
        many: false,
        take: |config, given| match given.as_str()? {
            "auto" => put(&mut config.listen, None),
            text => put(&mut config.listen, Some(listened_on(text)?)),
        },
        show: |config| config.listen.map_or_else(|| json!("auto"), |listen| json!(listen)),
    },
    Setting {
        key: "advertise",
        form: "HOST[:PORT]",
        help: "The address at which others reach this node, if it differs from --listen: an address, a host, or a network \
               interface",
        accepts: "an address as 10.0.0.7:8434 or [::1]:8434, a host, or a network interface as eth0; port 0, or none, stands for \
                  the port listened on",
        many: false,
        take: |config, given| put(&mut config.advertise, Some(Place::read(given.as_str()?)?)),
        show: |config| json!(config.advertise.as_ref().map(ToString::to_string)),
    },
    Setting {
        key: "seed",
        form: "HOST:PORT",
        help: "The address of any live node of the cluster. May be given several times, or separated by commas in the variable",
        accepts: "a list of HOST:PORT, with IPv6 as [fd00::7]:8434: the flag several times, commas in the variable, [\"a:1\", \"b:2\"] in the file",
        many: true,
        take: |config, given| put(&mut config.seeds, seeds(given)?),
        show: |config| json!(config.seeds),
    },
    Setting {
        key: "neighbour",
        form: "HOST:PORT",
        help: "A node to gossip with, instead of seeds, if not all nodes reach each other: this node gossips only with its \
               neighbours. Given like a seed",
        accepts: "a list of HOST:PORT, with IPv6 as [fd00::7]:8434: the flag several times, commas in the variable, [\"a:1\", \"b:2\"] in the file",
        many: true,
        take: |config, given| put(&mut config.neighbours, seeds(given)?),
        show: |config| json!(config.neighbours),
    },
    Setting {
        key: "api",
        form: "IP:PORT",
        help: "Where to serve HTTP: an address, a Unix socket as unix:PATH, or both, each with its own flag. Port 0 takes a free \
               one. TIDINGS_API also says which agent other commands ask; TIDINGS_API_LISTEN takes precedence, and only says \
               where to serve",
        accepts: "an address as 127.0.0.1:8435 or http://127.0.0.1:8435 (https:// with api_cert), a Unix socket as unix:/run/tidings.sock, \
                  or one address and one Unix socket; port 0 takes a free one",
        many: true,
        take: |config, given| put(&mut config.api, Served::read(given, config.api_cert.is_some())?),
        show: |config| config.api.shown(),
    },
    Setting {
        key: "api_host",
        form: "NAME",
        help: "A host name that HTTP requests may use, such as that of a service or a proxy; * for any. IP addresses and \
               localhost always work. May be given several times",
        accepts: "a list of host names without ports: the flag several times, commas in the variable, [\"a.example\"] in the \
                  file",
        many: true,
        take: |config, given| put(&mut config.api_hosts, hosts(given)?),
        show: |config| json!(config.api_hosts),
    },
    Setting {
        key: "api_token_file",
        form: "FILE",
        help: "A file with one or two tokens, one per line. Requests that write need one of them, except on the Unix socket",
        accepts: "the path of a file",
        many: false,
        take: |config, given| put(&mut config.api_token_file, Some(path(given.as_str()?)?)),
        show: |config| json!(config.api_token_file),
    },
    Setting {
        key: "api_token_for",
        form: "WRITES|ALL",
        help: "Which requests need a token: writes, or all but /livez and /readyz",
        accepts: "writes or all",
        many: false,
        take: |config, given| put(&mut config.api_token_for, TokenFor::named(given.as_str()?)?),
        show: |config| json!(config.api_token_for.as_str()),
    },
    Setting {
        key: "api_cert",
        form: "FILE",
        help: "The certificate for HTTPS in PEM, and its intermediate certificates",
        accepts: "the path of a file",
        many: false,
        take: |config, given| put(&mut config.api_cert, Some(path(given.as_str()?)?)),
        show: |config| json!(config.api_cert),
    },
    Setting {
        key: "api_key",
        form: "FILE",
        help: "The private key of the certificate, in PEM",
        accepts: "the path of a file",
        many: false,
        take: |config, given| put(&mut config.api_key, Some(path(given.as_str()?)?)),
        show: |config| json!(config.api_key),
    },
    Setting {
        key: "ui",
        form: "ON|OFF",
        help: "Whether to serve the web page, at /: on or off",
        accepts: "on or off",
        many: false,
        take: |config, given| put(&mut config.ui, switch(given)?),
        show: |config| json!(if config.ui { "on" } else { "off" }),
    },
    Setting {
        key: "cluster",
        form: "NAME",
        help: "The cluster's name: nodes of different clusters ignore each other",
        accepts: "1 to 64 bytes of text without control characters",
        many: false,
        take: |config, given| put(&mut config.cluster, cluster(given)?),
        show: |config| json!(config.cluster),
    },
    Setting {
        key: "key_file",
        form: "FILE",
        help: "A file with the cluster's encryption keys, one per line, from `tidings keyring generate`. All traffic between nodes is encrypted",
        accepts: "the path of a file",
        many: false,
        take: |config, given| put(&mut config.key_file, Some(path(given.as_str()?)?)),
        show: |config| json!(config.key_file),
    },
    Setting {
        key: "encryption",
        form: "ON|ACCEPT|OFF",
        help: "Whether to use the key file: on, off, or accept, which also takes unencrypted traffic until all nodes have keys",
        accepts: "on, accept or off",
        many: false,
        take: |config, given| put(&mut config.encryption, given.as_str()?.parse().ok()?),
        show: |config| json!(config.encryption.to_string()),
    },
    Setting {
        key: "data_dir",
        form: "DIR",
        help: "Where to save the keys of this node. Without it, they are lost when the agent stops",
        accepts: "the path of a directory",
        many: false,
        take: |config, given| put(&mut config.data_dir, Some(path(given.as_str()?)?)),
        show: |config| json!(config.data_dir),
    },
    Setting {
        key: "zone",
        form: "NAME",
        help: "The failure domain of this node: a rack, a site or a zone of a cloud. `tidings route` assigns nodes in different ones",
        accepts: "1 to 63 bytes of text without control characters",
        many: false,
        take: |config, given| {
            let zone = given
                .as_str()
                .filter(|zone| (1..=63).contains(&zone.len()) && !zone.contains(char::is_control))?;
            put(&mut config.zone, Some(zone.to_owned()))
        },
        show: |config| json!(config.zone),
    },
    Setting {
        key: "weight",
        form: "NUMBER",
        help: "How much `tidings route` assigns to this node, in proportion to the weights of the others; 0 for nothing",
        accepts: "a number from 0 to 65535",
        many: false,
        take: |config, given| put(&mut config.weight, u16::try_from(number(given)?).ok()?),
        show: |config| json!(config.weight),
    },
    Setting {
        key: "dns",
        form: "IP:PORT",
        help: "Where to answer DNS for services and nodes, as 127.0.0.1:8600; or off",
        accepts: "an address as 127.0.0.1:8600, or off; port 0 takes a free one",
        many: false,
        take: |config, given| match given.as_str()? {
            "off" => put(&mut config.dns, None),
            text => put(&mut config.dns, Some(tidings::read_address(text, 8600)?)),
        },
        show: |config| config.dns.map_or_else(|| json!("off"), |dns| json!(dns)),
    },
    Setting {
        key: "service",
        form: "TABLE",
        help: "The instances of services that this node has, each in a table [[service]] of the file",
        accepts: "each instance as a table [[service]] with `name` and `address`",
        many: true,
        take: |config, given| put(&mut config.services, listed(given).ok()?),
        show: |config| config.services.iter().map(Own::shown).collect(),
    },
    #[cfg(feature = "cassandra")]
    Setting {
        key: "cassandra_seed",
        form: "HOST[:PORT]",
        help: "A node of a Cassandra cluster to observe. Its nodes become instances of the service `cassandra`. Given like a seed; \
               in the file as `seed` in the table [cassandra]",
        accepts: "a list of HOST[:PORT], with IPv6 as [fd00::7]:7000; in the file as seed = [\"db-1\", \"db-2\"] below [cassandra]",
        many: true,
        take: |config, given| {
            let seeds =
                list(given)?.into_iter().map(|seed| crate::config::cassandra::seeds::Seed::read(seed).ok());
            put(&mut config.cassandra.seeds, seeds.collect::<Option<_>>()?)
        },
        show: |config| config.cassandra.seeds.iter().map(ToString::to_string).collect(),
    },
    #[cfg(feature = "cassandra")]
    Setting {
        key: "cassandra_cluster",
        form: "NAME",
        help: "The name of that cluster, as `nodetool describecluster` prints it",
        accepts: "1 to 1024 bytes of text",
        many: false,
        take: |config, given| {
            put(&mut config.cassandra.name, crate::config::cassandra::cluster_name(given.as_str()?).ok()?)
        },
        show: |config| json!(config.cassandra.name),
    },
    #[cfg(feature = "cassandra")]
    Setting {
        key: "cassandra_partitioner",
        form: "NAME",
        help: "The partitioner of that cluster",
        accepts: "the name of a class, as Murmur3Partitioner",
        many: false,
        take: |config, given| {
            put(
                &mut config.cassandra.partitioner,
                crate::config::cassandra::partitioner(given.as_str()?).ok()?,
            )
        },
        show: |config| json!(config.cassandra.partitioner.trim_start_matches("org.apache.cassandra.dht.")),
    },
    #[cfg(feature = "cassandra")]
    Setting {
        key: "cassandra_listen",
        form: "IP[:PORT]",
        help: "Where the nodes of that cluster reach the agent: by default a free port of the address that leads to them",
        accepts: "an IP address of this machine, as 10.0.0.9 or 10.0.0.9:7000",
        many: false,
        take: |config, given| {
            put(
                &mut config.cassandra.listen,
                Some(crate::config::cassandra::listened_on(given.as_str()?).ok()?),
            )
        },
        show: |config| json!(config.cassandra.listen),
    },
    #[cfg(feature = "cassandra")]
    Setting {
        key: "cassandra_advertise",
        form: "IP[:PORT]",
        help: "The address that those nodes send their replies to, if NAT hides the listen address from them",
        accepts: "an IP address that the nodes can reach, such as 10.0.0.9 or 10.0.0.9:7400",
        many: false,
        take: |config, given| {
            let address = crate::config::cassandra::advertised_address(given.as_str()?).ok()?;
            put(&mut config.cassandra.advertise, Some(address))
        },
        show: |config| json!(config.cassandra.advertise),
    },
    #[cfg(feature = "consul")]
    Setting {
        key: "consul",
        form: "IP:PORT",
        help: "Where to serve the service half of Consul's API for its clients, as 127.0.0.1:8500; or off",
        accepts: "an address as 127.0.0.1:8500, or off; port 0 takes a free one",
        many: false,
        take: |config, given| match given.as_str()? {
            "off" => put(&mut config.consul, None),
            text => put(&mut config.consul, Some(tidings::read_address(text, 8500)?)),
        },
        show: |config| config.consul.map_or_else(|| json!("off"), |consul| json!(consul)),
    },
    #[cfg(feature = "consul")]
    Setting {
        key: "consul_datacenter",
        form: "NAME",
        help: "The datacentre that Consul's clients ask for",
        accepts: "a name of 1 to 63 of a-z A-Z 0-9 _ -",
        many: false,
        take: |config, given| {
            let is_plain = |name: &&str| {
                (1..=63).contains(&name.len())
                    && name.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c))
            };
            put(&mut config.consul_datacenter, given.as_str().filter(is_plain)?.to_owned())
        },
        show: |config| json!(config.consul_datacenter),
    },
    Setting {
        key: "renamed_from",
        form: "NAME",
        help: "The former name of this node: it keeps the data saved under that name",
        accepts: "a name of 1 to 64 of A-Z a-z 0-9 . _ -",
        many: false,
        take: |config, given| {
            put(&mut config.renamed_from, Some(NodeName::new(given.as_str()?).ok()?.to_string()))
        },
        show: |config| json!(config.renamed_from),
    },
    Setting {
        key: "wait_for_name",
        form: "DURATION",
        help: "How long to wait while another process still uses this node's name",
        accepts: "a duration as 30s or 5m, from 0s to 1day",
        many: false,
        take: |config, given| {
            let day = Duration::from_secs(24 * 3_600);
            put(&mut config.wait_for_name, within(duration(given)?, &(Duration::ZERO..=day))?)
        },
        show: |config| json!(humantime::format_duration(config.wait_for_name).to_string()),
    },
    Setting {
        key: "interval",
        form: "DURATION",
        help: "How often a gossip round begins",
        accepts: "a duration as 500ms, 1s or 2m, from 10ms to 1h",
        many: false,
        take: |config, given| put(&mut config.interval, within(duration(given)?, &Config::INTERVAL)?),
        show: |config| json!(humantime::format_duration(config.interval).to_string()),
    },
    Setting {
        key: "mode",
        form: "PUSH|PULL|PUSH-PULL",
        help: "In which direction this node exchanges updates in its rounds: push, pull or push-pull",
        accepts: "push, pull or push-pull",
        many: false,
        take: |config, given| put(&mut config.mode, mode(given)?),
        show: |config| json!(config.mode.to_string()),
    },
    Setting {
        key: "fanout",
        form: "NUMBER",
        help: "With how many nodes to gossip in each interval",
        accepts: "a number from 1 to 32",
        many: false,
        take: |config, given| put(&mut config.fanout, within(number(given)?, &Config::FANOUT)?),
        show: |config| json!(config.fanout),
    },
    Setting {
        key: "rumors",
        form: "HOW",
        help: "How updates are pushed at once, beside the rounds: ring (offered to a few nodes), ring+N (also sent to N of them without \
               an offer), or off",
        accepts: "off, ring, ring+EAGER, or (blind|feedback)-(counter|coin)-K, with xPARTNERS after it",
        many: false,
        take: |config, given| put(&mut config.rumors, given.as_str()?.parse().ok()?),
        show: |config| json!(config.rumors.to_string()),
    },
    Setting {
        key: "hold",
        form: "DURATION",
        help: "How long to collect this node's writes before sending them",
        accepts: "a duration as 20ms or 1s, up to 1h",
        many: false,
        take: |config, given| put(&mut config.hold, within(duration(given)?, &Config::HOLD)?),
        show: |config| json!(humantime::format_duration(config.hold).to_string()),
    },
    Setting {
        key: "rumor_datagrams",
        form: "NUMBER",
        help: "How many datagrams pushed updates may take in a second; the rest waits",
        accepts: "a number from 1 to 100000",
        many: false,
        take: |config, given| {
            put(
                &mut config.rumor_datagrams,
                within(u32::try_from(number(given)?).ok()?, &Config::RUMOR_DATAGRAMS)?,
            )
        },
        show: |config| json!(config.rumor_datagrams),
    },
    Setting {
        key: "rumor_bytes",
        form: "SIZE",
        help: "How many bytes pushed updates may take in a second",
        accepts: "a size as 64KiB, from 1KiB to 16MiB",
        many: false,
        take: |config, given| {
            put(&mut config.rumor_bytes, within(u32::try_from(size(given)?).ok()?, &Config::RUMOR_BYTES)?)
        },
        show: |config| json!(show_size(config.rumor_bytes as usize)),
    },
    Setting {
        key: "retention",
        form: "DURATION",
        help: "How long messages on topics are kept at least, for nodes that were away",
        accepts: "a duration as 30s or 5m, from 100ms to 1h",
        many: false,
        take: |config, given| put(&mut config.retention, within(duration(given)?, &Config::RETENTION)?),
        show: |config| json!(humantime::format_duration(config.retention).to_string()),
    },
    Setting {
        key: "topic_keys",
        form: "NUMBER",
        help: "How many messages and topics of this node may be kept, beside its keys",
        accepts: "a number from 1 to 16777216; more than half of max_keys counts as half",
        many: false,
        take: |config, given| put(&mut config.topic_keys, within(number(given)?, &Config::MAX_KEYS)?),
        show: |config| json!(config.topic_keys),
    },
    Setting {
        key: "topic_bytes",
        form: "SIZE",
        help: "How many bytes the messages and topics of this node may have, beside its keys",
        accepts: "a size as 2MiB, from 1B to 4GiB; more than half of max_bytes counts as half",
        many: false,
        take: |config, given| put(&mut config.topic_bytes, within(size(given)?, &Config::MAX_BYTES)?),
        show: |config| json!(show_size(config.topic_bytes)),
    },
    Setting {
        key: "topic_datagrams",
        form: "NUMBER",
        help: "How many datagrams pushed messages may take in a second, beside other updates",
        accepts: "a number from 1 to 100000",
        many: false,
        take: |config, given| {
            put(
                &mut config.topic_datagrams,
                within(u32::try_from(number(given)?).ok()?, &Config::RUMOR_DATAGRAMS)?,
            )
        },
        show: |config| json!(config.topic_datagrams),
    },
    Setting {
        key: "topic_rate",
        form: "SIZE",
        help: "How many bytes pushed messages may take in a second",
        accepts: "a size as 2MiB, from 1KiB to 16MiB",
        many: false,
        take: |config, given| {
            put(&mut config.topic_rate, within(u32::try_from(size(given)?).ok()?, &Config::RUMOR_BYTES)?)
        },
        show: |config| json!(show_size(config.topic_rate as usize)),
    },
    Setting {
        key: "flow_control",
        form: "ON|OFF",
        help: "Whether to limit this node's writes while the cluster is overloaded: on or off",
        accepts: "on or off",
        many: false,
        take: |config, given| put(&mut config.flow_control, switch(given)?),
        show: |config| json!(if config.flow_control { "on" } else { "off" }),
    },
    Setting {
        key: "patience",
        form: "NUMBER",
        help: "For how many intervals probes of a node have to fail before it is marked as unreachable",
        accepts: "a number from 0 to 1000",
        many: false,
        take: |config, given| {
            put(&mut config.patience, within(u32::try_from(number(given)?).ok()?, &Config::PATIENCE)?)
        },
        show: |config| json!(config.patience),
    },
    Setting {
        key: "datagram",
        form: "SIZE",
        help: "How large a datagram may be",
        accepts: "a size as 1200B or 8KiB, from 512B to 65507B",
        many: false,
        take: |config, given| put(&mut config.datagram, within(size(given)?, &Config::DATAGRAM)?),
        show: |config| json!(show_size(config.datagram)),
    },
    Setting {
        key: "max_keys",
        form: "NUMBER",
        help: "How many keys a node may have, including deleted ones that are still remembered",
        accepts: "a number from 1 to 16777216",
        many: false,
        take: |config, given| put(&mut config.max_keys, within(number(given)?, &Config::MAX_KEYS)?),
        show: |config| json!(config.max_keys),
    },
    Setting {
        key: "max_bytes",
        form: "SIZE",
        help: "How many bytes the keys and values of a node may take",
        accepts: "a size as 1200B, 64KiB or 8MiB, from 1B to 4GiB",
        many: false,
        take: |config, given| put(&mut config.max_bytes, within(size(given)?, &Config::MAX_BYTES)?),
        show: |config| json!(show_size(config.max_bytes)),
    },
    Setting {
        key: "grace",
        form: "DURATION",
        help: "How long a deleted key is remembered; a node that was away for longer gets all keys of this node again",
        accepts: "a duration as 10m or 1h, from 10ms to 365d",
        many: false,
        take: |config, given| put(&mut config.grace, within(duration(given)?, &Config::GRACE)?),
        show: |config| json!(humantime::format_duration(config.grace).to_string()),
    },
    Setting {
        key: "forget_after",
        form: "DURATION",
        help: "After how long all nodes forget one that is unreachable or has left; sixty intervals at least",
        accepts: "a duration as 10m or 24h, from 10ms to 3650d",
        many: false,
        take: |config, given| put(&mut config.forget_after, within(duration(given)?, &Config::FORGET_AFTER)?),
        show: |config| json!(humantime::format_duration(config.forget_after).to_string()),
    },
    Setting {
        key: "ready_alone_after",
        form: "DURATION",
        help: "When /readyz reports ready even if no seed has answered: after this time, or never",
        accepts: "a duration as 30s or 5m, or never",
        many: false,
        take: |config, given| match given.as_str()? {
            "never" => put(&mut config.ready_alone_after, None),
            _ => put(&mut config.ready_alone_after, Some(duration(given)?)),
        },
        show: |config| match config.ready_alone_after {
            Some(span) => json!(humantime::format_duration(span).to_string()),
            None => json!("never"),
        },
    },
    Setting {
        key: "log_level",
        form: "LEVEL",
        help: "The log level: error, warn, info, debug or trace; also by module, as warn,tidings=debug. TIDINGS_LOG is a short name for its variable",
        accepts: "a level (error, warn, info, debug, trace), or module=level",
        many: false,
        take: |config, given| {
            let level = given.as_str()?;
            put(&mut config.log_level, filter(level).map(|_| level.to_owned())?)
        },
        show: |config| json!(config.log_level),
    },
    Setting {
        key: "log_format",
        form: "TEXT|JSON",
        help: "The log format: text, or json with one object per line",
        accepts: "text or json",
        many: false,
        take: |config, given| put(&mut config.log_format, LogFormat::named(given.as_str()?)?),
        show: |config| json!(config.log_format.as_str()),
    },
    Setting {
        key: "allow_requests",
        form: "PATTERN",
        help: "Keys of this node that other nodes may change, as config/*; * stands for any text. None by default. Given like a \
               seed; in the file as `allow` in the table [requests]",
        accepts: "a list of patterns: the flag several times, commas in the variable, allow = [\"config/*\"] below [requests] \
                  in the file",
        many: true,
        take: |config, given| put(&mut config.allow_requests, patterns(given)?),
        show: |config| json!(config.allow_requests),
    },
];

/// Sets `place` to `value`. Returns `Some`, so that each `take` above is a single expression.
fn put<T>(place: &mut T, value: T) -> Option<()> {
    *place = value;
    Some(())
}

fn within<T: PartialOrd>(value: T, range: &RangeInclusive<T>) -> Option<T> {
    range.contains(&value).then_some(value)
}

/// What is on or off.
fn switch(given: &Value) -> Option<bool> {
    if let Value::Bool(is_on) = given {
        return Some(*is_on);
    }
    match given.as_str()?.to_ascii_lowercase().as_str() {
        "on" => Some(true),
        "off" => Some(false),
        _ => None,
    }
}

fn number(given: &Value) -> Option<usize> {
    match given.as_str() {
        Some(text) => text.parse().ok(),
        None => given.as_u64()?.try_into().ok(),
    }
}

fn hosts(given: &Value) -> Option<Vec<String>> {
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    let is_host = |name: &str| name == "*" || name.chars().all(plain);
    let name = |name: &str| is_host(name).then(|| name.trim_end_matches('.').to_owned());
    list(given)?.into_iter().map(name).collect()
}

fn cluster(given: &Value) -> Option<String> {
    let name = given.as_str()?;
    let fits = (1..=64).contains(&name.len()) && !name.chars().any(char::is_control);
    fits.then(|| name.to_owned())
}

fn mode(given: &Value) -> Option<Mode> {
    given.as_str()?.parse().ok()
}

fn patterns(given: &Value) -> Option<Vec<String>> {
    list(given)?.into_iter().map(|pattern| (!pattern.is_empty()).then(|| pattern.to_owned())).collect()
}

fn seeds(given: &Value) -> Option<Vec<String>> {
    list(given)?.into_iter().map(|seed| is_seed(seed).then(|| seed.to_owned())).collect()
}

fn is_seed(text: &str) -> bool {
    if let Some(address) = tidings::read_address(text, 8434) {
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
        (setting.take)(&mut config, given).map(|()| config)
    }

    /// A builder of a node with one change, which the library may refuse.
    fn builder(change: impl Fn(Builder) -> Builder) -> Builder {
        change(Node::builder("a").listen(([127, 0, 0, 1], 0)))
    }

    #[tokio::test]
    async fn the_ranges_are_those_of_the_library() {
        type Write = fn(usize) -> Value;
        type Change = fn(Builder, usize) -> Builder;
        let millis: Write = |n| json!(format!("{n}ms"));
        let number: Write = |n| json!(n);
        let bytes: Write = |n| json!(format!("{n}B"));
        let interval: Change = |builder, n| builder.interval(Duration::from_millis(n as u64));
        let datagrams: Change = |builder, n| builder.rumor_budget(u32::try_from(n).unwrap(), 1 << 10);
        let rumor_bytes: Change = |builder, n| builder.rumor_budget(1, u32::try_from(n).unwrap());
        let grace: Change = |builder, ms| builder.grace(Duration::from_millis(ms as u64));
        let forget: Change = |builder, ms| builder.forget_after(Duration::from_millis(ms as u64));
        let max_keys: Change = |builder, n| builder.limits(n, 1);
        let max_bytes: Change = |builder, n| builder.limits(1, n);
        for (key, least, most, write, change) in [
            ("interval", 10, 3_600_000, millis, interval),
            ("fanout", 1, 32, number, Builder::fanout as Change),
            ("datagram", 512, 65_507, bytes, Builder::datagram as Change),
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
            let shown = (setting.show)(&config);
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
        let sizes = |range: &RangeInclusive<usize>| (show_size(*range.start()), show_size(*range.end()));
        let keys = Config::MAX_KEYS;
        let bytes = Config::RUMOR_BYTES;
        for (key, (least, most)) in [
            ("interval", times(&Config::INTERVAL)),
            ("fanout", (Config::FANOUT.start().to_string(), Config::FANOUT.end().to_string())),
            ("patience", (Config::PATIENCE.start().to_string(), Config::PATIENCE.end().to_string())),
            ("datagram", sizes(&Config::DATAGRAM)),
            ("max_keys", (keys.start().to_string(), keys.end().to_string())),
            ("max_bytes", sizes(&Config::MAX_BYTES)),
            ("rumor_bytes", sizes(&(*bytes.start() as usize..=*bytes.end() as usize))),
        ] {
            let setting = SETTINGS.iter().find(|setting| setting.key == key).expect("there is one");
            let said = format!("from {least} to {most}");
            assert!(
                setting.accepts.ends_with(&said),
                "{key}: {:?} does not end with {said:?}",
                setting.accepts
            );
        }
    }
}
