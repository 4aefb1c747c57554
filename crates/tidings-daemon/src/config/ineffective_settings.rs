//! Finds the settings that were given explicitly, but cannot take effect because of another setting.

use std::time::Duration;

use tidings::config::RumorSpread;
use tidings::diagnostics::Encryption;

use crate::config::AgentConfig;
use crate::config::token_scope::TokenScope;
use crate::config::units::{format_duration, format_size};

/// The number of gossip intervals below which `forget_after` is not honoured.
const MIN_FORGET_AFTER_INTERVALS: u32 = 60;

/// Returns why the setting `key` does not have its usual effect in `config`, or `None` if it does.
pub(super) fn describe_missing_effect(key: &str, config: &AgentConfig) -> Option<String> {
    let needs = |other: &str| Some(format!("this has no effect without {other}"));
    let has_data_dir = config.data_dir.is_some();
    let serves_tcp = config.api_address.tcp_address.is_some() || config.serves_consul();
    let min_forget_after = config.gossip_interval.saturating_mul(MIN_FORGET_AFTER_INTERVALS);
    match key {
        "key_file" if config.encryption == Encryption::Off => {
            Some("traffic is not encrypted, because encryption is off".to_owned())
        }
        "api_token_for" if config.api_token_scope == TokenScope::Writes && !config.has_token_file() => {
            needs("api_token_file, so no request needs a token")
        }
        "api_read_token_file" if config.api_token_scope == TokenScope::Writes => {
            Some("reads need no token, because api_token_for is writes".to_owned())
        }
        "api_token_file" | "api_read_token_file" | "api_cert" | "api_host" if !serves_tcp => {
            needs("a TCP address in `api`")
        }
        "consul_datacenter" | "consul_kv" if !config.serves_consul() => needs("consul"),
        "consul_local_script_checks"
            if config.allows_consul_scripts && config.consul_config_dir.is_none() =>
        {
            needs("consul_config_dir")
        }
        #[cfg(feature = "cassandra")]
        _ if key.starts_with("cassandra_")
            && key != "cassandra_seed"
            && config.cassandra.seeds.is_empty() =>
        {
            needs("cassandra_seed")
        }
        "renamed_from" | "adopt_key" if !has_data_dir => needs("data_dir"),
        "leave_on_interrupt" if !config.leaves_on_interrupt && !has_data_dir => needs("data_dir"),
        "leave_on_terminate" if !config.leaves_on_terminate && !has_data_dir => needs("data_dir"),
        "ready_alone_after" if is_ready_at_once(config) => needs("seed, neighbour or data_dir"),
        "push_datagrams" | "rumor_datagrams" | "topic_datagrams"
            if config.rumor_spread == RumorSpread::Off =>
        {
            Some("this has no effect while rumors is off".to_owned())
        }
        "topic_keys" if config.max_topic_keys > config.max_keys_per_node / 2 => {
            Some(format!("only {} takes effect (capped at half of max_keys)", config.max_keys_per_node / 2))
        }
        "topic_bytes" if config.max_topic_bytes > config.max_state_bytes_per_node / 2 => Some(format!(
            "only {} takes effect (this setting is capped at half of max_bytes)",
            format_size(config.max_state_bytes_per_node / 2)
        )),
        "forget_after" if config.forget_node_after < min_forget_after => Some(format!(
            "nodes are kept for {}, because the minimum is {MIN_FORGET_AFTER_INTERVALS} gossip intervals",
            format_duration(min_forget_after)
        )),
        _ => None,
    }
}

/// Returns whether the agent is told to wait for a cluster, although it has no way to find one.
fn is_ready_at_once(config: &AgentConfig) -> bool {
    let has_peers = !config.seeds.is_empty() || !config.neighbours.is_empty() || config.data_dir.is_some();
    !has_peers && config.ready_without_join_after > Some(Duration::ZERO)
}
