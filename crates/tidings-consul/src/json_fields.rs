//! Lenient parsing of the JSON bodies that Consul clients send.
//!
//! Clients spell field names in different ways, such as `TaggedAddresses` and `tagged_addresses`, so names
//! are matched without regard to case or underscores. Booleans and durations follow Go's syntax.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;

use serde_json::Value;

use crate::error::RequestError;
use crate::warnings::Warnings;

/// The fields of a JSON object, keyed by their names in lower case and without underscores. Each `take_`
/// method removes the field that it parses.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct JsonFields(BTreeMap<String, Field>);

/// One field of a JSON object.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Field {
    /// The field's name as the client wrote it, for error messages.
    pub(crate) spelling: String,
    pub(crate) value: Value,
}

/// The longest duration that Go can represent. The limit also keeps deadlines from overflowing.
const MAX_DURATION: Duration = Duration::from_nanos(i64::MAX.unsigned_abs());

impl JsonFields {
    /// Parses a request body as a JSON object.
    pub(crate) fn from_body(body: &[u8]) -> Result<Self, RequestError> {
        if body.trim_ascii().is_empty() {
            return Err(decode_error("the body is empty"));
        }
        Self::from_value(parse_json(body).map_err(|error| decode_error(&error.to_string()))?, "the body")
    }

    fn from_value(value: Value, description: &str) -> Result<Self, RequestError> {
        match value {
            Value::Null => Ok(Self::default()),
            Value::Object(object) => {
                let normalize_name = |(name, value): (String, Value)| {
                    (name.replace('_', "").to_lowercase(), Field { spelling: name, value })
                };
                Ok(Self(object.into_iter().map(normalize_name).collect()))
            }
            Value::Bool(_) | Value::Number(_) | Value::String(_) | Value::Array(_) => {
                Err(decode_error(&format!("{description} must be an object, not {value}")))
            }
        }
    }

    fn take_non_null(&mut self, name: &str) -> Option<Value> {
        self.0.remove(name).map(|field| field.value).filter(|value| !value.is_null())
    }

    /// Removes the field `name` and returns it as a string, which is empty if the field is missing. Numbers
    /// and booleans are converted.
    pub(crate) fn take_string(&mut self, name: &str) -> Result<String, RequestError> {
        match self.take_non_null(name) {
            None => Ok(String::new()),
            Some(Value::String(text)) => Ok(text),
            Some(value @ (Value::Number(_) | Value::Bool(_))) => Ok(value.to_string()),
            Some(other) => Err(decode_error(&format!("{name} must be a string, not {other}"))),
        }
    }

    /// Removes the field `name` and returns it as a string, or `None` if the field is missing or empty.
    pub(crate) fn take_optional_string(&mut self, name: &str) -> Result<Option<String>, RequestError> {
        Ok(Some(self.take_string(name)?).filter(|text| !text.is_empty()))
    }

    /// Removes the field `name` and parses it as a count. Returns `None` if the field is missing or zero.
    pub(crate) fn take_positive<T: FromStr>(&mut self, name: &str) -> Result<Option<T>, RequestError> {
        match without_zero_fraction(&self.take_string(name)?) {
            "" | "0" => Ok(None),
            text => text
                .parse()
                .map(Some)
                .map_err(|_| decode_error(&format!("{name} must be a small positive number, not {text}"))),
        }
    }

    /// Removes all fields in `names`, and returns the first value that is not empty, or else an empty string.
    pub(crate) fn take_first_non_empty_string(&mut self, names: &[&str]) -> Result<String, RequestError> {
        let mut first_non_empty = String::new();
        for name in names {
            let text = self.take_string(name)?;
            if first_non_empty.is_empty() {
                first_non_empty = text;
            }
        }
        Ok(first_non_empty)
    }

    /// Removes the field `name` and parses it as a `u16`, such as a port or weight. Returns `default` if the
    /// field is missing or blank.
    pub(crate) fn take_u16(&mut self, name: &str, default: u16) -> Result<u16, RequestError> {
        let text = self.take_string(name)?;
        if text.trim().is_empty() {
            return Ok(default);
        }
        without_zero_fraction(&text)
            .parse()
            .map_err(|_| decode_error(&format!("{name} must be a number from 0 to 65535, not {text}")))
    }

    /// Removes the field `name` and parses it as a boolean. Returns `false` if the field is missing.
    pub(crate) fn take_bool(&mut self, name: &str) -> Result<bool, RequestError> {
        let text = self.take_string(name)?;
        if text.is_empty() {
            return Ok(false);
        }
        parse_go_bool(&text).ok_or_else(|| decode_error(&format!("{name} must be true or false, not {text}")))
    }

    /// Removes the field `name` and parses it as a Go duration. Returns `None` if the field is missing, empty
    /// or zero. A duration above [`MAX_DURATION`] is reduced to that.
    pub(crate) fn take_duration(
        &mut self,
        name: &str,
        warnings: &mut Warnings,
    ) -> Result<Option<Duration>, RequestError> {
        let Some(value) = self.take_non_null(name) else { return Ok(None) };
        let duration = match value.as_str() {
            Some("") => return Ok(None),
            Some(text) => parse_go_duration(text),
            // Go serialises a `time.Duration` as a number of nanoseconds.
            None => value.as_u64().map(Duration::from_nanos),
        };
        let duration = duration.ok_or_else(|| {
            decode_error(&format!("time: invalid duration {value}: set {name} to a value like 10s or 1m30s"))
        })?;
        if duration > MAX_DURATION {
            warnings.push(format!("{name} is reduced to the maximum of 292 years"));
        }
        Ok(Some(duration.min(MAX_DURATION)).filter(|duration| !duration.is_zero()))
    }

    pub(crate) fn take_string_list(&mut self, name: &str) -> Result<Vec<String>, RequestError> {
        match self.take_non_null(name) {
            None => Ok(Vec::new()),
            Some(value) => serde_json::from_value::<Vec<Option<String>>>(value)
                .map(|items| items.into_iter().map(Option::unwrap_or_default).collect())
                .map_err(|error| decode_error(&format!("{name} must be a list of strings: {error}"))),
        }
    }

    /// Removes the field `name` and returns it as a map of strings. Values that are not strings are converted
    /// to their JSON text, except that null is empty.
    pub(crate) fn take_string_map(&mut self, name: &str) -> Result<BTreeMap<String, String>, RequestError> {
        let to_text = |value: Value| match value {
            Value::Null => String::new(),
            Value::String(text) => text,
            Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => value.to_string(),
        };
        match self.take_non_null(name) {
            None => Ok(BTreeMap::new()),
            Some(Value::Object(object)) => {
                Ok(object.into_iter().map(|(name, value)| (name, to_text(value))).collect())
            }
            Some(other) => Err(decode_error(&format!("{name} must be an object, not {other}"))),
        }
    }

    /// Removes the field `name` and returns it as a map of string lists, such as HTTP headers. A single
    /// string counts as a list of one.
    pub(crate) fn take_string_multimap(
        &mut self,
        name: &str,
    ) -> Result<BTreeMap<String, Vec<String>>, RequestError> {
        let Some(value) = self.take_non_null(name) else { return Ok(BTreeMap::new()) };
        let Value::Object(object) = value else {
            return Err(decode_error(&format!("{name} must be an object")));
        };
        let to_string_list = |value: Value| {
            if let Value::String(text) = value {
                return Ok(vec![text]);
            }
            serde_json::from_value(value).map_err(|error| {
                decode_error(&format!("each value in {name} must be a list of strings: {error}"))
            })
        };
        object.into_iter().map(|(key, value)| Ok((key, to_string_list(value)?))).collect()
    }

    /// Removes the field `name` and returns the fields of the object in it, or `None` if the field is
    /// missing.
    pub(crate) fn take_object(&mut self, name: &str) -> Result<Option<Self>, RequestError> {
        self.take_non_null(name).map(|value| Self::from_value(value, name)).transpose()
    }

    /// Removes the field `name`, which must be a map of objects, and returns each key with its object's
    /// fields.
    pub(crate) fn take_object_map(&mut self, name: &str) -> Result<Vec<(String, Self)>, RequestError> {
        let Some(value) = self.take_non_null(name) else { return Ok(Vec::new()) };
        let Value::Object(object) = value else {
            return Err(decode_error(&format!("{name} must be an object")));
        };
        object.into_iter().map(|(key, value)| Ok((key, Self::from_value(value, name)?))).collect()
    }

    /// Removes the field `name`, which must be a list of objects, and returns each object's fields.
    pub(crate) fn take_object_list(&mut self, name: &str) -> Result<Vec<Self>, RequestError> {
        let Some(value) = self.take_non_null(name) else { return Ok(Vec::new()) };
        let Value::Array(items) = value else { return Err(decode_error(&format!("{name} must be a list"))) };
        items.into_iter().map(|value| Self::from_value(value, name)).collect()
    }

    /// Returns whether all remaining fields have [empty values](is_empty_value).
    pub(crate) fn is_empty(&self) -> bool {
        self.0.values().all(|field| is_empty_value(&field.value))
    }

    pub(crate) fn has_non_empty_field(&self, name: &str) -> bool {
        self.0.get(name).is_some_and(|field| !is_empty_value(&field.value))
    }

    /// Removes the fields in `names` without parsing them.
    pub(crate) fn discard(&mut self, names: &[&str]) {
        self.0.retain(|name, _| !names.contains(&name.as_str()));
    }

    /// Returns the fields that were not parsed and are not [empty](is_empty_value), each with its normalised
    /// name.
    pub(crate) fn into_remaining(self) -> impl Iterator<Item = (String, Field)> {
        self.0.into_iter().filter(|(_, field)| !is_empty_value(&field.value))
    }
}

/// Parses JSON, except that a number with a fraction or an exponent becomes a string. The version `1.10` in an
/// instance's metadata would otherwise turn into `1.1`.
pub(crate) fn parse_json(json: &[u8]) -> serde_json::Result<Value> {
    // Positions in errors must refer to the original text.
    let value = serde_json::from_slice(json)?;
    match quote_fractions(&String::from_utf8_lossy(json)) {
        Cow::Borrowed(_) => Ok(value),
        Cow::Owned(quoted) => serde_json::from_str(&quoted),
    }
}

/// Puts quotes around the numbers in valid `json` that are not integers.
fn quote_fractions(json: &str) -> Cow<'_, str> {
    let mut quoted = String::new();
    let mut copied_len = 0;
    let mut bytes = json.bytes().enumerate().peekable();
    while let Some((start, byte)) = bytes.next() {
        if byte == b'"' {
            while let Some((_, byte)) = bytes.next().filter(|(_, byte)| *byte != b'"') {
                bytes.next_if(|_| byte == b'\\');
            }
        } else if byte == b'-' || byte.is_ascii_digit() {
            let mut end = start + 1;
            while bytes.next_if(|(_, byte)| b"0123456789.eE+-".contains(byte)).is_some() {
                end += 1;
            }
            if json[start..end].contains(['.', 'e', 'E']) {
                quoted.extend([&json[copied_len..start], "\"", &json[start..end], "\""]);
                copied_len = end;
            }
        }
    }
    if copied_len == 0 { Cow::Borrowed(json) } else { Cow::Owned(quoted + &json[copied_len..]) }
}

/// Trims a number, and removes a fraction that is zero, as in `80.0`. Templates often produce such numbers.
fn without_zero_fraction(text: &str) -> &str {
    match text.trim().split_once('.') {
        Some((whole, fraction)) if !whole.is_empty() && fraction.bytes().all(|digit| digit == b'0') => whole,
        Some(_) | None => text.trim(),
    }
}

/// Returns whether `value` is one of Go's zero values, which many clients send for the options they don't use.
pub(crate) fn is_empty_value(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(is_set) => !is_set,
        Value::Number(number) => number.as_u64() == Some(0),
        Value::String(text) => text.is_empty() || text == "0s",
        Value::Array(items) => items.is_empty(),
        Value::Object(object) => object.values().all(is_empty_value),
    }
}

pub(crate) fn decode_error(reason: &str) -> RequestError {
    RequestError::bad_request(format!("Request decode failed: {reason}"))
}

/// Parses a boolean in any spelling that Go's `strconv.ParseBool` accepts. Returns `None` for other text.
pub(crate) fn parse_go_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// Parses a non-negative duration in Go's syntax, such as `1m30s`, `1.5h` or `0`. Returns `None` if `text` is
/// invalid.
pub(crate) fn parse_go_duration(text: &str) -> Option<Duration> {
    let mut remaining = text.trim();
    if remaining == "0" {
        return Some(Duration::ZERO);
    }
    let mut total = Duration::ZERO;
    loop {
        let number_len = remaining.find(|c: char| !c.is_ascii_digit() && c != '.')?;
        let (digits, after_number) = remaining.split_at(number_len);
        let unit_len =
            after_number.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(after_number.len());
        let (unit, after_unit) = after_number.split_at(unit_len);
        let seconds_per_unit = match unit {
            "ns" => 1e-9,
            "us" | "µs" | "μs" => 1e-6,
            "ms" => 1e-3,
            "s" => 1.0,
            "m" => 60.0,
            "h" => 3_600.0,
            _ => return None,
        };
        let part = Duration::try_from_secs_f64(digits.parse::<f64>().ok()? * seconds_per_unit).ok()?;
        total = total.checked_add(part)?;
        if after_unit.is_empty() {
            return Some(total);
        }
        remaining = after_unit;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_go_duration_syntax() {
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
    fn numbers_keep_the_text_that_they_were_written_in() {
        let body =
            br#"{"Port": 80.0, "Meta": {"a\"1.5": 1.10, "b\\": -2e3, "c": "1.10", "d": 7, "e": true}}"#;
        let mut fields = JsonFields::from_body(body).unwrap();
        assert_eq!(fields.take_u16("port", 0), Ok(80));
        let meta = fields.take_string_map("meta").unwrap();
        assert_eq!(meta.keys().next().unwrap(), "a\"1.5");
        assert_eq!(Vec::from_iter(meta.values()), ["1.10", "-2e3", "1.10", "7", "true"]);
        assert!(JsonFields::from_body(br#"{"Port": 80.5}"#).unwrap().take_u16("port", 0).is_err());
    }

    #[test]
    fn accepts_any_field_spelling_and_rejects_non_object_bodies() {
        let body = b"{\"tagged_addresses\": null, \"Port\": \"80\", \"TTL\": 5000000000, \"a\": {\"b\": 1}}";
        let mut fields = JsonFields::from_body(body).expect("an object");
        assert_eq!(fields.take_u16("port", 0), Ok(80));
        assert_eq!(fields.take_duration("ttl", &mut Warnings::default()), Ok(Some(Duration::from_secs(5))));
        assert_eq!(fields.take_object_map("taggedaddresses"), Ok(Vec::new()));
        assert_eq!(fields.take_string_map("a"), Ok([("b".to_owned(), "1".to_owned())].into()));
        for body in [&b""[..], b"[]", b"{", b"7"] {
            let error = JsonFields::from_body(body).expect_err("no object");
            assert!(error.status == 400 && error.text.starts_with("Request decode failed"), "{error}");
        }
    }
}
