//! The fields of a request, as clients write them: `Name`, `name`, `TaggedAddresses` or `tagged_addresses`; durations as Go
//! writes them.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;

use crate::error::RequestError;

/// The fields of an object, by their names in small letters and without `_`.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct JsonFields(BTreeMap<String, Value>);

impl JsonFields {
    /// Reads the body of a request.
    pub(crate) fn from_body(body: &[u8]) -> Result<Self, RequestError> {
        let body = body.strip_prefix(b"\xef\xbb\xbf").unwrap_or(body);
        if body.trim_ascii().is_empty() {
            return Err(decode_error("the body is empty"));
        }
        Self::from_value(
            serde_json::from_slice(body).map_err(|error| decode_error(&error.to_string()))?,
            "the body",
        )
    }

    fn from_value(value: Value, what: &str) -> Result<Self, RequestError> {
        match value {
            Value::Null => Ok(Self::default()),
            Value::Object(all) => {
                let folded = |(name, value): (String, Value)| (name.replace('_', "").to_lowercase(), value);
                Ok(Self(all.into_iter().map(folded).collect()))
            }
            Value::Bool(_) | Value::Number(_) | Value::String(_) | Value::Array(_) => {
                Err(decode_error(&format!("{what} is no object, but {value}")))
            }
        }
    }

    fn take_non_null(&mut self, name: &str) -> Option<Value> {
        self.0.remove(name).filter(|value| !value.is_null())
    }

    /// A text. Empty if it is missing.
    pub(crate) fn take_string(&mut self, name: &str) -> Result<String, RequestError> {
        match self.take_non_null(name) {
            None => Ok(String::new()),
            Some(Value::String(text)) => Ok(text),
            Some(value @ (Value::Number(_) | Value::Bool(_))) => Ok(value.to_string()),
            Some(other) => Err(decode_error(&format!("{name} is no text, but {other}"))),
        }
    }

    /// The first of these that is there.
    pub(crate) fn take_first_non_empty_string(&mut self, names: &[&str]) -> Result<String, RequestError> {
        let mut found = String::new();
        for name in names {
            let text = self.take_string(name)?;
            if found.is_empty() {
                found = text;
            }
        }
        Ok(found)
    }

    /// A number up to 65,535, as ports and weights are.
    pub(crate) fn take_u16(&mut self, name: &str, usual: u16) -> Result<u16, RequestError> {
        let text = self.take_string(name)?;
        if text.trim().is_empty() {
            return Ok(usual);
        }
        text.trim()
            .parse()
            .map_err(|_| decode_error(&format!("{name} is no number from 0 to 65535, but {text}")))
    }

    /// Yes or no. No if it is missing.
    pub(crate) fn take_bool(&mut self, name: &str) -> Result<bool, RequestError> {
        let text = self.take_string(name)?;
        if text.is_empty() {
            return Ok(false);
        }
        parse_go_bool(&text)
            .ok_or_else(|| decode_error(&format!("{name} is neither true nor false, but {text}")))
    }

    /// A duration. `AlwaysEmptyList` if it is missing or zero.
    pub(crate) fn take_duration(&mut self, name: &str) -> Result<Option<Duration>, RequestError> {
        let span = match self.take_non_null(name) {
            None => return Ok(None),
            // Go writes a number of nanoseconds.
            Some(Value::Number(number)) => number.as_u64().map(Duration::from_nanos),
            Some(Value::String(text)) if text.is_empty() => return Ok(None),
            Some(Value::String(text)) => parse_go_duration(&text),
            Some(_) => None,
        };
        let span = span.ok_or_else(|| decode_error(&format!("{name} is no duration as 10s or 1m30s")))?;
        Ok(Some(span).filter(|span| !span.is_zero()))
    }

    pub(crate) fn take_string_list(&mut self, name: &str) -> Result<Vec<String>, RequestError> {
        match self.take_non_null(name) {
            None => Ok(Vec::new()),
            Some(value) => serde_json::from_value(value)
                .map_err(|error| decode_error(&format!("{name} is no list of texts: {error}"))),
        }
    }

    /// An object of texts. Values that are no texts are written as JSON.
    pub(crate) fn take_string_map(&mut self, name: &str) -> Result<BTreeMap<String, String>, RequestError> {
        let text = |value: Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        match self.take_non_null(name) {
            None => Ok(BTreeMap::new()),
            Some(Value::Object(all)) => {
                Ok(all.into_iter().map(|(name, value)| (name, text(value))).collect())
            }
            Some(other) => Err(decode_error(&format!("{name} is no object, but {other}"))),
        }
    }

    /// An object of lists of texts, as headers are. A text alone is a list of one.
    pub(crate) fn take_string_multimap(
        &mut self,
        name: &str,
    ) -> Result<BTreeMap<String, Vec<String>>, RequestError> {
        let Some(value) = self.take_non_null(name) else { return Ok(BTreeMap::new()) };
        let Value::Object(all) = value else { return Err(decode_error(&format!("{name} is no object"))) };
        let texts = |value: Value| {
            if let Value::String(text) = value {
                return Ok(vec![text]);
            }
            serde_json::from_value(value)
                .map_err(|error| decode_error(&format!("{name} has no list of texts: {error}")))
        };
        all.into_iter().map(|(key, value)| Ok((key, texts(value)?))).collect()
    }

    /// The fields of an object in a field.
    pub(crate) fn take_object(&mut self, name: &str) -> Result<Option<Self>, RequestError> {
        self.take_non_null(name).map(|value| Self::from_value(value, name)).transpose()
    }

    /// The fields of each object in an object, by the names there.
    pub(crate) fn take_object_map(&mut self, name: &str) -> Result<Vec<(String, Self)>, RequestError> {
        let Some(value) = self.take_non_null(name) else { return Ok(Vec::new()) };
        let Value::Object(all) = value else { return Err(decode_error(&format!("{name} is no object"))) };
        all.into_iter().map(|(key, value)| Ok((key, Self::from_value(value, name)?))).collect()
    }

    /// The fields of each object in a list.
    pub(crate) fn take_object_list(&mut self, name: &str) -> Result<Vec<Self>, RequestError> {
        let Some(value) = self.take_non_null(name) else { return Ok(Vec::new()) };
        let Value::Array(all) = value else { return Err(decode_error(&format!("{name} is no list"))) };
        all.into_iter().map(|value| Self::from_value(value, name)).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a field is there, and says something.
    pub(crate) fn has_non_empty(&self, name: &str) -> bool {
        let is_nothing = |value: &Value| match value {
            Value::Null | Value::Bool(false) => true,
            Value::String(text) => text.is_empty(),
            Value::Array(all) => all.is_empty(),
            Value::Bool(true) | Value::Number(_) | Value::Object(_) => false,
        };
        // Some clients write all fields of an object that says nothing.
        let value = self.0.get(name);
        let all = value.and_then(Value::as_object);
        value.is_some_and(|value| !all.map_or(is_nothing(value), |all| all.values().all(is_nothing)))
    }
}

fn decode_error(why: &str) -> RequestError {
    RequestError::bad_request(format!("Request decode failed: {why}"))
}

/// Yes or no in all the ways in which clients say it.
pub(crate) fn parse_go_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// A duration as Go writes it: `1m30s`, `1.5h`, `0`.
pub(crate) fn parse_go_duration(text: &str) -> Option<Duration> {
    let mut rest = text.trim();
    if rest == "0" {
        return Some(Duration::ZERO);
    }
    let mut all = Duration::ZERO;
    loop {
        let number = rest.find(|c: char| !c.is_ascii_digit() && c != '.')?;
        let (digits, after) = rest.split_at(number);
        let unit = after.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(after.len());
        let (unit, after) = after.split_at(unit);
        let seconds = match unit {
            "ns" => 1e-9,
            "us" | "µs" | "μs" => 1e-6,
            "ms" => 1e-3,
            "s" => 1.0,
            "m" => 60.0,
            "h" => 3_600.0,
            _ => return None,
        };
        let part = Duration::try_from_secs_f64(digits.parse::<f64>().ok()? * seconds).ok()?;
        all = all.checked_add(part)?;
        if after.is_empty() {
            return Some(all);
        }
        rest = after;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_those_of_go() {
        for (text, millis) in [
            ("10s", 10_000),
            ("1m30s", 90_000),
            ("1.5h", 5_400_000),
            ("250ms", 250),
            ("0", 0),
            ("0s", 0),
            (" 2s ", 2_000),
        ] {
            assert_eq!(parse_go_duration(text), Some(Duration::from_millis(millis)), "{text}");
        }
        for text in ["", "10", "-1s", "soon", "1d", "1s2", "s", "1e400s", "99999999999999999999h", ".s"] {
            assert_eq!(parse_go_duration(text), None, "{text}");
        }
    }

    #[test]
    fn fields_are_found_however_they_are_written() {
        let body =
            b"\xef\xbb\xbf{\"tagged_addresses\": null, \"Port\": \"80\", \"TTL\": 5000000000, \"a\": {\"b\": 1}}";
        let mut fields = JsonFields::from_body(body).expect("an object");
        assert_eq!(fields.take_u16("port", 0), Ok(80));
        assert_eq!(fields.take_duration("ttl"), Ok(Some(Duration::from_secs(5))));
        assert_eq!(fields.take_object_map("taggedaddresses"), Ok(Vec::new()));
        assert_eq!(fields.take_string_map("a"), Ok([("b".to_owned(), "1".to_owned())].into()));
        for body in [&b""[..], b"[]", b"{", b"7"] {
            let refusal = JsonFields::from_body(body).expect_err("no object");
            assert!(refusal.status == 400 && refusal.text.starts_with("Request decode failed"), "{refusal}");
        }
    }
}
