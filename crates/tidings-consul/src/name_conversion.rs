//! Converts between Consul's names and tags and those of Tidings.
//!
//! Consul accepts almost any service name, ID or tag. Tidings needs DNS labels and key-value tags of limited
//! size, so the conversion is lossy. The originals are kept in the registration's `consul` field.

use std::collections::BTreeMap;

use sha2::{Digest as _, Sha256};
use tidings_services::{Label, Registration};

/// The maximum number of characters of a Consul service ID that are kept when a hash suffix is appended. The
/// limit makes the result fit in a DNS label.
const MAX_ID_PREFIX_LEN: usize = 54;

/// Converts a Consul service ID to a DNS label. An ID that is not already a valid label gets a hash suffix,
/// so that different IDs get different labels.
#[must_use]
pub(crate) fn service_id_to_label(id: &str) -> Label {
    let label = Label::from_lossy(id);
    if label.as_str() == id {
        return label;
    }
    let hash = to_hex(&Sha256::digest(id));
    Label::new(&format!("{label:.MAX_ID_PREFIX_LEN$}-{hash:.8}")).expect("both parts are labels")
}

fn to_hex(bytes: &[u8]) -> String {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let nibbles = bytes.iter().flat_map(|byte| [byte >> 4, byte & 0xf]);
    nibbles.map(|nibble| char::from(DIGITS[usize::from(nibble)])).collect()
}

/// Derives a node's Consul ID, a UUID, from a hash of its name, so that the same name always gives the same
/// ID.
#[must_use]
pub(crate) fn node_uuid(name: &str) -> String {
    let hash = to_hex(&Sha256::digest(name));
    // Some clients check the UUID's version. Version 8 is for custom UUIDs (RFC 9562).
    format!("{}-{}-8{}-a{}-{}", &hash[..8], &hash[8..12], &hash[13..16], &hash[17..20], &hash[20..32])
}

/// Converts Consul tags to Tidings' key-value tags. `version=2` is split at the `=`, and `primary` gets an
/// empty value. Invalid tags, repeated keys and tags beyond the limit are dropped.
#[must_use]
pub(crate) fn to_tidings_tags(consul_tags: &[String]) -> BTreeMap<String, String> {
    let mut tags = BTreeMap::new();
    for tag in consul_tags {
        let (key, value) = tag.split_once('=').unwrap_or((tag, ""));
        let is_valid = |text: &str| text.len() <= 128 && !text.contains(char::is_control);
        if tags.len() < Registration::MAX_TAGS && !key.is_empty() && is_valid(key) && is_valid(value) {
            tags.entry(key.to_owned()).or_insert_with(|| value.to_owned());
        }
    }
    tags
}

/// Converts Tidings' key-value tags to Consul tags: `key=value`, or just `key` if the value is empty.
#[must_use]
pub(crate) fn to_consul_tags(tags: &BTreeMap<String, String>) -> Vec<String> {
    let format_tag = |(key, value): (&String, &String)| {
        if value.is_empty() { key.clone() } else { format!("{key}={value}") }
    };
    tags.iter().map(format_tag).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converts_any_service_name_to_a_valid_label() {
        for (name, label) in [
            ("web", "web"),
            ("user.rpc", "user-rpc"),
            ("OrderService", "orderservice"),
            ("a__b", "a-b"),
            ("", "x"),
            ("日本", "x"),
            (" web ", "web"),
        ] {
            assert_eq!(Label::from_lossy(name).as_str(), label, "{name}");
        }
        assert_eq!(Label::from_lossy(&"a.".repeat(99)).len(), 63);
    }

    #[test]
    fn different_ids_have_different_labels() {
        assert_eq!(service_id_to_label("web-8080").as_str(), "web-8080");
        let labels = ["web:8080", "web.8080", "WEB-8080", "", "x", "-", &"a".repeat(64), &"a".repeat(65)]
            .map(service_id_to_label);
        for (index, label) in labels.iter().enumerate() {
            assert!(label.len() <= 63 && !labels[..index].contains(label), "{label}");
        }
        assert!(labels[0].starts_with("web-8080-"));
    }

    #[test]
    fn keeps_the_first_valid_tags_up_to_the_limit() {
        let consul_tags: Vec<String> =
            ["primary", "version=2", "version=3", "=x", "", "a\n", &"b".repeat(129)]
                .map(str::to_owned)
                .into();
        let tidings_tags = to_tidings_tags(&consul_tags);
        assert_eq!(to_consul_tags(&tidings_tags), ["primary", "version=2"]);
        let too_many_tags: Vec<_> = (0..40).map(|tag| tag.to_string()).collect();
        assert_eq!(to_tidings_tags(&too_many_tags).len(), 32);
    }

    #[test]
    fn node_id_has_uuid_format() {
        let id = node_uuid("api-1");
        let group_lengths: Vec<_> = id.split('-').map(str::len).collect();
        assert_eq!(group_lengths, [8, 4, 4, 4, 12], "{id}");
        assert_ne!(id, node_uuid("api-2"));
    }
}
