//! Generates `docs/reference/settings.md` from [`SETTINGS`], and checks that the page is up to date.

use std::fmt::Write as _;

use serde_json::Value;

use crate::config::AgentConfig;
use crate::config::help_groups::HELP_GROUPS;
use crate::config::settings_table::{SETTINGS, SettingSpec};

const INTRODUCTION: &str = "\
# Settings

<!-- Generated from the code. To update this page, see CONTRIBUTING.md. -->

Each heading is a setting's name in the configuration file. For example, `data_dir` is also the flag `--data-dir` and
the environment variable `TIDINGS_DATA_DIR`. [Configuration](../configuration.md) explains the syntax.
";

fn describe_default(setting: &SettingSpec) -> String {
    // These defaults depend on the machine, or on another setting.
    match (setting.key, (setting.to_json)(&AgentConfig::default())) {
        ("name", _) => "the hostname".to_owned(),
        ("encryption", _) => "`on` if there is a `key_file`".to_owned(),
        ("data_dir", _) => "a directory for this cluster and node".to_owned(),
        (_, Value::Null) => "none".to_owned(),
        (_, Value::Array(items)) if items.is_empty() => "none".to_owned(),
        (_, Value::String(text)) => format!("`{text}`"),
        (_, value) => format!("`{value}`"),
    }
}

fn write_setting(page: &mut String, setting: &SettingSpec) {
    let escape = |text: &str| text.replace('*', "\\*");
    writeln!(page, "\n### `{}`\n\n{}.\n", setting.key, escape(setting.help)).unwrap();
    writeln!(page, "- Values: {}", escape(setting.valid_values_hint)).unwrap();
    writeln!(page, "- Default: {}", describe_default(setting)).unwrap();
}

#[test]
fn settings_reference_is_up_to_date() {
    let mut page = INTRODUCTION.to_owned();
    for (heading, keys) in HELP_GROUPS {
        writeln!(page, "\n## {}", heading.unwrap_or("Common settings")).unwrap();
        for setting in keys.iter().filter_map(|key| SETTINGS.iter().find(|setting| setting.key == *key)) {
            write_setting(&mut page, setting);
        }
    }
    page.push_str("\n## Only in the configuration file\n");
    for setting in SETTINGS.iter().filter(|setting| setting.is_file_only()) {
        write_setting(&mut page, setting);
    }
    assert_eq!(page.matches("\n### ").count(), SETTINGS.len());
    expect_test::expect_file!["../../../../docs/reference/settings.md"].assert_eq(&page);
}
