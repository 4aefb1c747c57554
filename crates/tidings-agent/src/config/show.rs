//! `tidings config show`: each setting, and where it came from.

use serde::Serialize;
use serde_json::Value;
use tidings_api::error::CliError;
use tidings_api::text::escape_for_terminal;
use tidings_cli::output::{self, Column, OutputFormat};
use tidings_daemon::config::layers::ResolvedConfig;
use tidings_daemon::config::settings::SETTINGS;

/// A setting with its value.
#[derive(Debug, Serialize)]
struct SettingRow {
    key: &'static str,
    /// Null if there is none.
    value: Value,
    from: String,
}

/// Prints all settings.
pub(super) fn print_settings(settings: &ResolvedConfig, format: OutputFormat) -> Result<(), CliError> {
    let rows: Vec<_> = SETTINGS
        .iter()
        .map(|setting| SettingRow {
            key: setting.key,
            value: (setting.to_json)(&settings.config),
            from: settings.describe_origin(setting.key),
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

/// A value as it would be written in a variable. The instance of a service is its name and its ID.
fn format_value(value: &Value) -> String {
    let texts: Vec<_> = match value {
        Value::Null => vec![],
        Value::Array(elements) => elements.iter().map(format_value).collect(),
        Value::String(text) => vec![escape_for_terminal(text)],
        Value::Object(instance) => {
            let names = ["name", "id"].iter().filter_map(|key| instance.get(*key)?.as_str());
            vec![names.collect::<Vec<_>>().join("/")]
        }
        other @ (Value::Bool(_) | Value::Number(_)) => vec![other.to_string()],
    };
    if texts.is_empty() { "-".to_owned() } else { texts.join(",") }
}
