//! The JSON of the last health check of an instance.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Serialize};

use crate::body::InstanceBody;

/// The last check of an instance.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "CheckBody")]
pub struct CheckResultBody {
    /// `answered`; `none` if the instance has no check; `silent` if its node did not answer; or `older` if its node answers no
    /// such questions, since it runs an earlier release or another program.
    pub state: String,
    /// When it was checked. Absent before the first check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<String>,
    /// Absent if the check could not find out anything.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub passed: Option<bool>,
    /// How long it took. Absent for heartbeats.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub took_ms: Option<u64>,
    /// How many checks in a row have failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failures: Option<u32>,
    /// What the instance answered, or why it could not be checked: 2 KiB at most. Absent if it passed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<String>,
    /// The check, as it was registered, but for passwords in URLs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub what: Option<String>,
    /// The time between two checks, or between two heartbeats at most.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub every_ms: Option<u64>,
}

/// An instance with its last check, if it was asked for.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct InstanceWithCheck {
    #[serde(flatten)]
    pub instance: InstanceBody,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<CheckResultBody>,
}

impl JsonSchema for InstanceWithCheck {
    fn schema_name() -> Cow<'static, str> {
        "InstanceWithCheck".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let mut schema = InstanceBody::json_schema(generator);
        let check = generator.subschema_for::<CheckResultBody>();
        if let Some(fields) = schema.get_mut("properties").and_then(serde_json::Value::as_object_mut) {
            // In an instance alone, this is the text of the check.
            fields.insert("check".to_owned(), check.to_value());
        }
        schema
    }
}

impl CheckResultBody {
    pub fn with_state(state: &str) -> Self {
        Self { state: state.to_owned(), ..Self::default() }
    }
}
