//! Finds the settings in a Consul configuration file that would change Consul's answers, but are ignored here.

use serde_json::Value;

use super::{DefinitionOptions, JsonObject, normalize_key};
use crate::json_fields::is_empty_value;

/// Each setting, with what happens because it is ignored.
const SIGNIFICANT_SETTINGS: [(&str, &str); 13] = [
    ("acl.enabled", "requests need no token unless you set `api_token_file`"),
    ("alt_domain", "DNS answers only for the domains consul and tidings"),
    ("datacenter", "the agent reports a different datacentre name: set `consul_datacenter`"),
    ("dns_config.a_record_limit", "DNS returns as many records as fit"),
    ("dns_config.node_ttl", "DNS records keep the agent's own TTL"),
    ("dns_config.only_passing", "DNS also returns instances in the warning state"),
    ("dns_config.service_ttl", "DNS records keep the agent's own TTL"),
    ("domain", "DNS answers only for the domains consul and tidings"),
    ("node_meta", "a query with `node-meta` matches no node"),
    ("node_name", "the node has a different name: set `name` in the Tidings configuration"),
    ("recursors", "DNS does not resolve names in other domains"),
    ("translate_wan_addrs", "responses never use WAN addresses"),
    ("watches", "watch handlers do not run: use `tidings services --watch --exec`"),
];

/// Returns a warning for each significant setting in `document`, whose top-level keys are normalised.
pub(super) fn ignored_settings(document: &JsonObject, options: &DefinitionOptions) -> Vec<String> {
    let mut warnings = Vec::new();
    for (path, effect) in SIGNIFICANT_SETTINGS {
        let Some(value) = find_setting(document, path).filter(|value| !is_empty_value(value)) else {
            continue;
        };
        let own_value = match path {
            "datacenter" => options.datacenter.as_str(),
            "node_name" => options.node_name.as_str(),
            "domain" => "consul",
            _ => "",
        };
        if !value.as_str().is_some_and(|text| text.trim_end_matches('.').eq_ignore_ascii_case(own_value)) {
            warnings.push(format!("Consul's setting {path} is ignored, so {effect}"));
        }
    }
    warnings
}

fn find_setting<'a>(document: &'a JsonObject, path: &str) -> Option<&'a Value> {
    let Some((table, key)) = path.split_once('.') else { return document.get(&normalize_key(path)) };
    let table = document.get(&normalize_key(table))?;
    let mut entries = table.get(0).unwrap_or(table).as_object()?.iter();
    entries.find(|(name, _)| normalize_key(name) == normalize_key(key)).map(|(_, value)| value)
}
