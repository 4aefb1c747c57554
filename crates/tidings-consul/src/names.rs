//! Names and tags of Consul as Tidings can have them.

use std::collections::BTreeMap;

use sha2::{Digest as _, Sha256};
use tidings_services::{Label, Registration};

/// How many letters of an ID stay before its hash.
const MAX_LEN_BEFORE_HASH: usize = 54;

/// The label of a service. Names that differ in nothing but case and punctuation have the same one.
#[must_use]
pub(crate) fn service_label(name: &str) -> Label {
    let mut plain = sanitize_label(name);
    plain.truncate(Label::MAX_LEN);
    Label::new(&plain).expect("it has only letters, digits and -")
}

/// The label of an ID. IDs that differ have other ones, since what a label can't have is hashed.
#[must_use]
pub(crate) fn instance_label(id: &str) -> Label {
    let mut plain = sanitize_label(id);
    if plain != id || plain.len() > Label::MAX_LEN {
        plain.truncate(MAX_LEN_BEFORE_HASH);
        plain = format!("{plain}-{:.8}", to_hex(&Sha256::digest(id)));
    }
    Label::new(&plain).expect("it has only letters, digits and -")
}

/// `text` in small letters, with `-` in the place of all that a label can't have.
fn sanitize_label(text: &str) -> String {
    let mut plain = String::new();
    for c in text.to_lowercase().chars() {
        if c.is_ascii_lowercase() || c.is_ascii_digit() {
            plain.push(c);
        } else if !plain.ends_with('-') {
            plain.push('-');
        }
    }
    let plain = plain.trim_matches('-');
    if plain.is_empty() { "x".to_owned() } else { plain.to_owned() }
}

fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The ID of a node. It is always the same for the same name.
#[must_use]
pub(crate) fn node_uuid(name: &str) -> String {
    let hash = to_hex(&Sha256::digest(name));
    // Some clients check the version of a UUID: 8 is for those that are made as one likes (RFC 9562).
    format!("{}-{}-8{}-a{}-{}", &hash[..8], &hash[8..12], &hash[13..16], &hash[17..20], &hash[20..32])
}

/// The tags that Tidings can have: the first ones that fit. `primary` is a tag with an empty value.
#[must_use]
pub(crate) fn to_tidings_tags(all: &[String]) -> BTreeMap<String, String> {
    let mut tags = BTreeMap::new();
    for tag in all {
        let (key, value) = tag.split_once('=').unwrap_or((tag, ""));
        let fits = |text: &str| text.len() <= 128 && !text.contains(char::is_control);
        if tags.len() < Registration::MAX_TAGS && !key.is_empty() && fits(key) && fits(value) {
            tags.entry(key.to_owned()).or_insert_with(|| value.to_owned());
        }
    }
    tags
}

/// The tags of an instance of Tidings as Consul has them.
#[must_use]
pub(crate) fn to_consul_tags(tags: &BTreeMap<String, String>) -> Vec<String> {
    let tag = |(key, value): (&String, &String)| {
        if value.is_empty() { key.clone() } else { format!("{key}={value}") }
    };
    tags.iter().map(tag).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_name_has_a_label() {
        for (name, label) in [
            ("web", "web"),
            ("user.rpc", "user-rpc"),
            ("OrderService", "orderservice"),
            ("a__b", "a-b"),
            ("", "x"),
            ("日本", "x"),
            (" web ", "web"),
        ] {
            assert_eq!(service_label(name).as_str(), label, "{name}");
        }
        assert_eq!(service_label(&"a.".repeat(99)).len(), 63);
    }

    #[test]
    fn different_ids_have_different_labels() {
        assert_eq!(instance_label("web-8080").as_str(), "web-8080");
        let all = ["web:8080", "web.8080", "WEB-8080", "", "x", "-", &"a".repeat(64), &"a".repeat(65)]
            .map(instance_label);
        for (at, one) in all.iter().enumerate() {
            assert!(one.len() <= 63 && !all[..at].contains(one), "{one}");
        }
        assert!(all[0].starts_with("web-8080-"));
    }

    #[test]
    fn the_first_tags_that_fit_are_kept() {
        let all: Vec<String> = ["primary", "version=2", "version=3", "=x", "", "a\n", &"b".repeat(129)]
            .map(str::to_owned)
            .into();
        let kept = to_tidings_tags(&all);
        assert_eq!(to_consul_tags(&kept), ["primary", "version=2"]);
        let many: Vec<_> = (0..40).map(|tag| tag.to_string()).collect();
        assert_eq!(to_tidings_tags(&many).len(), 32);
    }

    #[test]
    fn a_node_has_an_id_of_the_usual_form() {
        let id = node_uuid("api-1");
        let parts: Vec<_> = id.split('-').map(str::len).collect();
        assert_eq!(parts, [8, 4, 4, 4, 12], "{id}");
        assert_ne!(id, node_uuid("api-2"));
    }
}
