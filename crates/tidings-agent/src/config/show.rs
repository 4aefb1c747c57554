//! `tidings config show`: each setting, and where it came from.

use serde::Serialize;
use serde_json::Value;
use tidings_api::failure::Failure;
use tidings_api::text::visible;
use tidings_cli::output::{self, Column, Format};
use tidings_daemon::config::layers::Settings;
use tidings_daemon::config::settings::SETTINGS;

/// A setting with its value.
#[derive(Debug, Serialize)]
struct Row {
    key: &'static str,
    /// Null if there is none.
    value: Value,
    from: String,
}

/// Prints all settings.
pub(super) fn print(settings: &Settings, format: Format) -> Result<(), Failure> {
    let rows: Vec<_> = SETTINGS
        .iter()
        .map(|setting| Row {
            key: setting.key,
            value: (setting.show)(&settings.config),
            from: settings.origin(setting.key),
        })
        .collect();
    let body = serde_json::to_string(&rows).expect("text and numbers are JSON");
    output::list(format, &body, |_: Vec<Value>| Ok(table(&rows)))
}

fn table(rows: &[Row]) -> String {
    let columns = [Column::Left("KEY"), Column::Left("VALUE"), Column::Left("FROM")];
    output::table(
        &columns,
        rows.iter().map(|row| vec![row.key.to_owned(), text(&row.value), visible(&row.from)]),
    )
}

/// A value as it would be written in a variable. The instance of a service is its name and its ID.
fn text(value: &Value) -> String {
    let texts: Vec<_> = match value {
        Value::Null => vec![],
        Value::Array(elements) => elements.iter().map(text).collect(),
        Value::String(text) => vec![visible(text)],
        Value::Object(instance) => {
            let names = ["name", "id"].iter().filter_map(|key| instance.get(*key)?.as_str());
            vec![names.collect::<Vec<_>>().join("/")]
        }
        other @ (Value::Bool(_) | Value::Number(_)) => vec![other.to_string()],
    };
    if texts.is_empty() { "-".to_owned() } else { texts.join(",") }
}
