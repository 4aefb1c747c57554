//! Reads the tags of `[[service]]` tables from the text of the configuration file.
//!
//! Parsed TOML no longer shows how a value was written. It turns the version `1.10` into the number 1.1, and
//! hides that a line ended up among the tags only because it was appended below `[service.tags]`.

use serde_json::Value;
use toml::de::{DeTable, DeValue};

use crate::config::settings_table::SETTINGS;
use crate::services::ServiceDefinition;

/// The fields and settings whose names are also common as tags.
const PLAUSIBLE_TAGS: [&str; 10] =
    ["api", "cluster", "id", "metrics", "mode", "name", "service", "token", "ui", "zone"];

/// A tag whose name is that of a service's field or of a setting.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SuspiciousTag {
    pub(super) name: String,
    /// The byte offset of the name in the file.
    pub(super) offset: usize,
}

/// Replaces each number and date among the tags in `services` with its source text. `services` is the parsed
/// value of `service` in the file `text`. Returns the tags that were probably meant for another table.
pub(super) fn restore_tag_text(text: &str, services: &mut Value) -> Vec<SuspiciousTag> {
    let Ok(document) = DeTable::parse(text) else { return Vec::new() };
    let Some(source) = document.get_ref().get("service") else { return Vec::new() };
    let (source_tables, tables) = match (source.get_ref(), services) {
        (DeValue::Array(source_tables), Value::Array(tables)) => (&**source_tables, tables.as_mut_slice()),
        (_, table) => (std::slice::from_ref(source), std::slice::from_mut(table)),
    };
    let mut suspicious_tags = Vec::new();
    for (source_table, table) in source_tables.iter().zip(tables) {
        let Some(source_tags) = source_table.get_ref().get("tags") else { continue };
        let has_header = text[source_tags.span()].starts_with('[');
        for (name, value) in source_tags.get_ref().as_table().into_iter().flatten() {
            let offset = name.span().start;
            let name = name.get_ref().as_ref();
            if matches!(value.get_ref(), DeValue::Integer(_) | DeValue::Float(_) | DeValue::Datetime(_)) {
                table["tags"][name] = text[value.span()].into();
            }
            if has_header && is_field_or_setting(name) {
                suspicious_tags.push(SuspiciousTag { name: name.to_owned(), offset });
            }
        }
    }
    suspicious_tags
}

fn is_field_or_setting(name: &str) -> bool {
    let is_setting = SETTINGS.iter().any(|setting| setting.has_name_in_file(name));
    (is_setting || ServiceDefinition::has_field(name)) && !PLAUSIBLE_TAGS.contains(&name)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn restore(text: &str) -> (Value, Vec<String>) {
        let mut services = toml::from_str::<Value>(text).unwrap()["service"].take();
        let suspicious_tags = restore_tag_text(text, &mut services);
        (services, suspicious_tags.into_iter().map(|tag| tag.name).collect())
    }

    #[test]
    fn tags_keep_the_text_that_they_were_written_in() {
        let tags =
            "tags = { a = 1.10, b = 2.0, c = 0x1F, d = 1_000, e = 2024-01-31, f = nan, g = 'x', h = true }";
        let expected = json!({
            "a": "1.10", "b": "2.0", "c": "0x1F", "d": "1_000", "e": "2024-01-31", "f": "nan", "g": "x", "h": true,
        });
        assert_eq!(restore(&format!("[[service]]\n[[service]]\n{tags}")).0[1]["tags"], expected);
        assert_eq!(restore(&format!("[service]\n{tags}")).0["tags"], expected);
    }

    #[test]
    fn a_field_or_setting_below_the_tags_header_is_suspicious() {
        let text = "[[service]]\ntags = { check = 'a' }\n\
                    [[service]]\n[service.tags]\nzone = 'a'\nversion = 1\ncheck = 'tcp://:1'\nkey_file = 'k'\n";
        assert_eq!(restore(text).1, ["check", "key_file"]);
    }
}
