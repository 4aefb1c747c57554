//! Formats the output of `tidings config show`.
//!
//! Each setting is printed with its effective value and the source of that value, as a table or as JSON.

use serde::Serialize;
use serde_json::Value;
use tidings_api::error::CliError;
use tidings_api::text_format::escape_for_terminal;
use tidings_cli::output::{self, Column, OutputFormat};
use tidings_daemon::config::precedence::ResolvedConfig;
use tidings_daemon::config::settings_table::SETTINGS;

/// One row of the output: a setting's key, its effective value and the source of that value.
#[derive(Debug, Serialize)]
struct SettingRow {
    key: &'static str,
    /// The effective value, or null if the setting is unset.
    value: Value,
    from: String,
}

/// Prints every setting with its value and source, in the given output format.
pub(super) fn print_settings(resolved: &ResolvedConfig, format: OutputFormat) -> Result<(), CliError> {
    let rows: Vec<_> = SETTINGS
        .iter()
        .map(|setting| SettingRow {
            key: setting.key,
            value: (setting.to_json)(&resolved.config),
            from: resolved.describe_origin(setting.key),
        })
        .collect();
    let body = serde_json::to_string(&rows).expect("text and numbers are JSON");
    output::print_list(format, &body, |_: Vec<Value>| Ok(format_table(&rows)))
}

fn format_table(rows: &[SettingRow]) -> String {
    let columns = [Column::LeftAligned("KEY"), Column::LeftAligned("VALUE"), Column::LeftAligned("FROM")];
    output::format_table(
        &columns,
        rows.iter()
            .map(|row| vec![row.key.to_owned(), format_value(&row.value), escape_for_terminal(&row.from)]),
    )
}

/// Formats a value as it would be written in an environment variable, or as `-` if it is unset. A service
/// instance is shown as `name/id`.
fn format_value(value: &Value) -> String {
    let texts: Vec<_> = match value {
        Value::Null => vec![],
        Value::Array(elements) => elements.iter().map(format_value).collect(),
        Value::String(text) => vec![escape_for_terminal(text)],
        Value::Object(instance) => {
            let names = ["name", "id"].iter().filter_map(|key| instance.get(*key)?.as_str());
            vec![names.collect::<Vec<_>>().join("/")]
        }
        scalar @ (Value::Bool(_) | Value::Number(_)) => vec![scalar.to_string()],
    };
    if texts.is_empty() { "-".to_owned() } else { texts.join(",") }
}
