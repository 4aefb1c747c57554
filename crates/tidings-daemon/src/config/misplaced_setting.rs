//! Detects a top-level setting that was written below a table header in the configuration file.
//!
//! In TOML, every key below a header belongs to that table. Appending `seed = [...]` to a file that ends with a
//! `[[service]]` table therefore adds a field to the service instead of setting the seeds.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;
use toml::Spanned;

use crate::config::settings_table::SETTINGS;

/// The top-level settings whose keys are also fields of a `[[service]]` table.
const KEYS_SHARED_WITH_SERVICES: [&str; 4] = ["name", "service", "weight", "zone"];

/// A setting that belongs at the top level of the configuration file, but was written inside a TOML table.
#[derive(Debug)]
pub(super) struct MisplacedSetting {
    pub(super) key: String,
    /// The byte offset of the key in the file.
    pub(super) offset: usize,
    /// The header of the enclosing table, such as `[[service]]`.
    pub(super) table_header: &'static str,
}

type TableKeys = BTreeMap<Spanned<String>, IgnoredAny>;

#[derive(Default, Deserialize)]
#[serde(default)]
struct Tables {
    service: Vec<TableKeys>,
    token: Vec<TableKeys>,
    requests: TableKeys,
    cassandra: TableKeys,
}

/// Returns the first top-level setting that is inside a table in `text`, the content of a configuration file.
pub(super) fn find_misplaced_setting(text: &str) -> Option<MisplacedSetting> {
    // A file whose tables have the wrong shape gets its error from the regular parser.
    let tables: Tables = toml::from_str(text).ok()?;
    let is_setting = |path: &str| SETTINGS.iter().any(|setting| setting.has_name_in_file(path));
    let service_keys = tables
        .service
        .iter()
        .flat_map(BTreeMap::keys)
        .filter(|key| {
            !KEYS_SHARED_WITH_SERVICES.contains(&key.get_ref().as_str()) && key.get_ref() != "token"
        })
        .map(|key| (key, "[[service]]"));
    let token_keys = tables.token.iter().flat_map(BTreeMap::keys);
    let token_keys = token_keys.filter(|key| !["name", "token"].contains(&key.get_ref().as_str()));
    let request_keys = tables.requests.keys().map(|key| (key, "[requests]"));
    // In a build without Cassandra support, the whole table is unknown, and moving a key would not help.
    let cassandra_keys = tables
        .cassandra
        .keys()
        .filter(|key| cfg!(feature = "cassandra") && !is_setting(&format!("cassandra.{}", key.get_ref())))
        .map(|key| (key, "[cassandra]"));
    let (key, table_header) = service_keys
        .chain(token_keys.map(|key| (key, "[[token]]")))
        .chain(request_keys)
        .chain(cassandra_keys)
        .filter(|(key, _)| is_setting(key.get_ref()))
        .min_by_key(|(key, _)| key.span().start)?;
    Some(MisplacedSetting { key: key.get_ref().clone(), offset: key.span().start, table_header })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVICE_TABLE: &str = "[[service]]\nname = \"web\"\nport = 80\nzone = \"a\"\nweight = 2\n";

    #[test]
    fn finds_a_top_level_setting_below_a_table() {
        for (table, expected_header) in
            [(SERVICE_TABLE, "[[service]]"), ("[requests]\nallow = [\"a\"]\n", "[requests]")]
        {
            let text = format!("{table}seed = [\"a:1\"]\nfanout = 2\n");
            let misplaced = find_misplaced_setting(&text).unwrap();
            assert_eq!(misplaced.key, "seed");
            assert_eq!(misplaced.offset, table.len());
            assert_eq!(misplaced.table_header, expected_header);
        }
    }

    #[test]
    fn ignores_the_fields_of_a_table_and_typos() {
        for text in [
            format!("seed = [\"a:1\"]\n{SERVICE_TABLE}"),
            format!("{SERVICE_TABLE}chek = \"tcp://:80\"\n"),
            format!("{SERVICE_TABLE}[service.tags]\nseed = \"yes\"\n"),
            "[cassandra]\nseed = [\"db-1\"]\ncluster = \"a\"\n".to_owned(),
        ] {
            assert!(find_misplaced_setting(&text).is_none(), "{text}");
        }
    }
}
