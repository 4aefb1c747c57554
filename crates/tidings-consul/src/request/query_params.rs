//! Reads the query parameters of a Consul API request, and rejects those that Tidings cannot honour.

use crate::error::RequestError;
use crate::json_fields;

/// A parameter that selects data which Tidings does not have. Ignoring it would return the wrong data.
struct UnsupportedParam {
    names: &'static [&'static str],
    feature: &'static str,
    /// The non-empty values that select the same data as omitting the parameter does.
    harmless_values: &'static [&'static str],
    /// Whether the parameter also says where a write belongs. Consul ignores the others in a write.
    applies_to_writes: bool,
}

const fn read_param(
    names: &'static [&'static str],
    feature: &'static str,
    harmless_values: &'static [&'static str],
) -> UnsupportedParam {
    UnsupportedParam { names, feature, harmless_values, applies_to_writes: false }
}

const UNSUPPORTED_PARAMS: &[UnsupportedParam] = &[
    read_param(&["peer"], "cluster peering", &[]),
    read_param(&["sameness-group", "sg"], "sameness groups", &[]),
    read_param(&["segment"], "network segments", &["_all"]),
    read_param(&["wan"], "WAN federation", &["0", "f", "false"]),
    UnsupportedParam {
        names: &["ns", "namespace"],
        feature: "namespaces",
        harmless_values: &["default", "*"],
        applies_to_writes: true,
    },
    UnsupportedParam {
        names: &["partition", "ap"],
        feature: "admin partitions",
        harmless_values: &["default"],
        applies_to_writes: true,
    },
];

/// The decoded name-value pairs of a URL's query string.
pub(super) struct QueryParams<'a>(pub(super) &'a [(String, String)]);

impl QueryParams<'_> {
    pub(super) fn first_value(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    pub(super) fn non_empty_value(&self, name: &str) -> Option<&str> {
        self.first_value(name).filter(|value| !value.is_empty())
    }

    /// Returns whether the flag `name` is set: present either without a value, or with a value that means
    /// true. Fails if the value is not a boolean.
    pub(super) fn parse_flag(&self, name: &str) -> Result<bool, RequestError> {
        match self.first_value(name) {
            None => Ok(false),
            Some("") => Ok(true),
            Some(text) => json_fields::parse_go_bool(text)
                .ok_or_else(|| RequestError::bad_request(format!("Invalid value for ?{name}"))),
        }
    }

    pub(super) fn non_empty_values(&self, name: &str) -> impl Iterator<Item = &str> {
        self.0
            .iter()
            .filter(move |(key, value)| key == name && !value.is_empty())
            .map(|(_, value)| value.as_str())
    }

    /// Parses `?enable`, which the maintenance routes require.
    pub(super) fn parse_enable(&self) -> Result<bool, RequestError> {
        let Some(text) = self.non_empty_value("enable") else {
            return Err(RequestError::bad_request("Missing value for enable"));
        };
        json_fields::parse_go_bool(text)
            .ok_or_else(|| RequestError::bad_request(format!("Invalid value for enable: {text:?}")))
    }

    pub(super) fn reject_unsupported(&self, is_write: bool) -> Result<(), RequestError> {
        for (name, value) in self.0.iter().filter(|(_, value)| !value.is_empty()) {
            if let Some(param) = UNSUPPORTED_PARAMS.iter().find(|param| param.names.contains(&name.as_str()))
                && (param.applies_to_writes || !is_write)
                && !param.harmless_values.iter().any(|harmless| harmless.eq_ignore_ascii_case(value))
            {
                return Err(RequestError::bad_request(format!(
                    "Invalid query parameter: {name:?}: Tidings does not support {}, so remove the parameter",
                    param.feature
                )));
            }
        }
        Ok(())
    }
}
