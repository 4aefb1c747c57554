//! Consul's filter expressions, such as `Service.Meta.owner == web and "a" in Service.Tags`.
//!
//! If a selector passes through a list, the comparison matches when any list item matches. This also holds
//! for negated operators. So `Checks.Status != critical` selects instances with at least one non-critical
//! check, whereas `not Checks.Status == critical` selects instances with no critical check.

mod parser;
mod pattern;
pub(crate) mod schema;

use regex_lite::Regex;
use serde_json::Value;

use crate::error::RequestError;
use crate::json_fields;
use schema::FieldType;

/// A parsed `?filter` expression. Its selectors and operators have been validated against the type of item
/// that the requested endpoint returns.
#[derive(Debug)]
pub(crate) struct Filter {
    expression: Expression,
    item_type: FieldType,
}

#[derive(Debug)]
enum Expression {
    And(Vec<Self>),
    Or(Vec<Self>),
    Not(Box<Self>),
    Match(Comparison),
}

#[derive(Debug)]
struct Comparison {
    selector: Vec<String>,
    operator: Operator,
    /// Whether the operator is `!=`, `not in`, `not contains`, `not matches` or `is not empty`.
    is_negated: bool,
}

#[derive(Debug)]
enum Operator {
    Equals(String),
    /// Matches if the selected list has this item, the selected map has this key, or the selected string has
    /// this substring.
    Contains(String),
    IsEmpty,
    /// Matches if the regular expression is found anywhere in the selected string.
    Matches(Regex),
}

impl Filter {
    /// Parses `text` as a filter for items of `item_type`.
    pub(crate) fn parse(text: &str, item_type: FieldType) -> Result<Self, RequestError> {
        let invalid_filter = |reason: String| {
            RequestError::bad_request(format!(
                "Failed to create boolean expression evaluator: {reason} in {text:?}"
            ))
        };
        let expression = parser::parse(text).map_err(|reason| invalid_filter(reason.into_owned()))?;
        expression.validate(item_type).map_err(invalid_filter)?;
        Ok(Self { expression, item_type })
    }

    /// Returns whether `item` satisfies the filter and should be included in the response.
    pub(crate) fn matches(&self, item: &Value) -> bool {
        self.expression.matches(item, self.item_type)
    }
}

impl Expression {
    fn validate(&self, item_type: FieldType) -> Result<(), String> {
        match self {
            Self::And(terms) | Self::Or(terms) => terms.iter().try_for_each(|term| term.validate(item_type)),
            Self::Not(term) => term.validate(item_type),
            Self::Match(comparison) => comparison.validate(item_type),
        }
    }

    fn matches(&self, item: &Value, item_type: FieldType) -> bool {
        match self {
            Self::And(terms) => terms.iter().all(|term| term.matches(item, item_type)),
            Self::Or(terms) => terms.iter().any(|term| term.matches(item, item_type)),
            Self::Not(term) => !term.matches(item, item_type),
            Self::Match(comparison) => comparison.matches(item, item_type, &comparison.selector),
        }
    }
}

impl Comparison {
    fn validate(&self, item_type: FieldType) -> Result<(), String> {
        let selector = self.selector.join(".");
        let selected_type = self.selector.iter().try_fold(item_type, |parent, name| parent.child_type(name));
        let selected_type = selected_type.ok_or_else(|| format!("Selector {selector:?} is not valid"))?;
        match (&self.operator, selected_type) {
            (Operator::Equals(text), FieldType::Integer) if text.parse::<i64>().is_err() => {
                Err(format!("selector {selector:?} needs an integer, not {text:?}"))
            }
            (Operator::Equals(text), FieldType::Bool) if json_fields::parse_go_bool(text).is_none() => {
                Err(format!("selector {selector:?} needs true or false, not {text:?}"))
            }
            (Operator::Equals(_), FieldType::String | FieldType::Integer | FieldType::Bool)
            | (
                Operator::Contains(_),
                FieldType::String | FieldType::List(FieldType::String) | FieldType::Map(_),
            )
            | (Operator::Matches(_), FieldType::String)
            | (Operator::IsEmpty, FieldType::String | FieldType::List(_) | FieldType::Map(_)) => Ok(()),
            _ => Err(format!("Invalid match operator for selector {selector:?}")),
        }
    }

    /// Follows the field names in `path` from `value`, and returns whether the comparison holds for the field
    /// that is reached. `path` is the part of the selector that has not been followed yet.
    fn matches(&self, value: &Value, value_type: FieldType, path: &[String]) -> bool {
        let Some((name, remaining_path)) = path.split_first() else {
            return self.operator.matches(value, value_type) != self.is_negated;
        };
        match value_type {
            FieldType::List(item_type) => {
                value.as_array().into_iter().flatten().any(|item| self.matches(item, *item_type, path))
            }
            // An absent key is empty, but it is not equal to anything, not even to "".
            FieldType::Map(_) if value.get(name).is_none() => {
                matches!(self.operator, Operator::IsEmpty) != self.is_negated
            }
            FieldType::Map(_)
            | FieldType::Struct(_)
            | FieldType::String
            | FieldType::Integer
            | FieldType::Bool => value_type
                .child_type(name)
                .is_some_and(|child_type| self.matches(&value[name], child_type, remaining_path)),
        }
    }
}

impl Operator {
    /// Returns whether `value` satisfies the operator. A field that the response omits arrives here as
    /// `null`, and counts as the zero value of its type, as it does in Go.
    fn matches(&self, value: &Value, value_type: FieldType) -> bool {
        let value_text = value.as_str().unwrap_or_default();
        match (self, value_type, value) {
            (Self::Equals(text), FieldType::Integer, _) => {
                text.parse() == Ok(value.as_i64().unwrap_or_default())
            }
            (Self::Equals(text), FieldType::Bool, _) => {
                json_fields::parse_go_bool(text) == Some(value == true)
            }
            (Self::Equals(text), ..) => value_text == text,
            (Self::Contains(text), _, Value::Array(items)) => items.iter().any(|item| item == text),
            (Self::Contains(text), _, Value::Object(entries)) => entries.contains_key(text),
            (Self::Contains(_), FieldType::List(_) | FieldType::Map(_), _) => false,
            (Self::Contains(text), ..) => value_text.contains(text),
            (Self::Matches(pattern), ..) => pattern.is_match(value_text),
            (Self::IsEmpty, _, Value::Array(items)) => items.is_empty(),
            (Self::IsEmpty, _, Value::Object(entries)) => entries.is_empty(),
            (Self::IsEmpty, ..) => value_text.is_empty(),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn parse_health_filter(text: &str) -> Result<Filter, RequestError> {
        Filter::parse(text, schema::HEALTH_ENTRY_SCHEMA)
    }

    #[test]
    fn evaluates_each_operator_and_selector_form() {
        let item = json!({
            "Service": {"Tags": ["a", "b c", "\""], "Meta": {"owner": "web", "a.b": "matches"}, "Port": 80, "Address": ""},
        });
        for (text, expected) in [
            ("Service.Meta.owner == web", true),
            ("Service.Meta.owner==\"web\"", true),
            ("Service.Meta.owner != web", false),
            ("Service.Port == 80", true),
            ("\"b c\" in Service.Tags", true),
            (r#""b\u0020c" in Service.Tags and "\"" in Service.Tags"#, true),
            ("d not in Service.Tags", true),
            ("Service.Tags contains a and (Service.Port == 1 or not Service.Address is not empty)", true),
            ("Service.Port == 80 or Service.Port == 1 and Service.Port == 2", true),
            ("Service.Tags not contains `a`", false),
            ("Service.Meta contains owner", true),
            ("Service.Address is empty", true),
            ("Service[`Meta`].owner == web", true),
            ("Service.Meta[\"a.b\"] == matches", true),
            ("Service.Meta.other is empty", true),
            ("Service.Meta.other == \"\"", false),
            ("Service.Meta.other != web", true),
            ("Service.Connect.Native == false", true),
            ("Service.Proxy.LocalServicePort == 0", true),
            ("Service.Proxy.Upstreams.DestinationName != a", false),
        ] {
            assert_eq!(parse_health_filter(text).map(|filter| filter.matches(&item)), Ok(expected), "{text}");
        }
    }

    #[test]
    fn rejects_an_invalid_expression_with_the_reason() {
        let deeply_nested = format!("{}Service.ID == b", "(".repeat(1_000));
        for (text, reason) in [
            ("Service.ID ==", "incomplete"),
            ("== b", "incomplete"),
            ("Service.ID", "incomplete"),
            ("Service.ID == b c", "unexpected text"),
            ("a in", "incomplete"),
            ("\"a", "closing quote"),
            (r#"Service.ID == "\q""#, "escape"),
            ("(Service.ID == b", "incomplete"),
            ("Service.ID is", "incomplete"),
            ("Service.Meta[env] == b", "incomplete"),
            ("Service.ID matches `(`", "Failed to compile regular expression"),
            ("Service.ID matches `(a{100}){100}`", "size limit"),
            ("Service.ID matches `(?i)é`", "ASCII"),
            (&format!("Service.ID matches {}", "a".repeat(513)), "longer than"),
            (&["Service.ID matches a"; 17].join(" or "), "more than 16"),
            ("Service.Tags not matches b", "Invalid match operator"),
            ("\"Service\" == b", "incomplete"),
            (&deeply_nested, "too deeply"),
            ("Service.Nope != 1", "Selector \"Service.Nope\" is not valid"),
            ("Service.ID == a or not Service.Meta.env.x == 1", "is not valid"),
            ("Service.Tags != a", "Invalid match operator"),
            ("a in Checks", "Invalid match operator"),
            ("Service.Port != abc", "needs an integer"),
            ("Service.Connect.Native != perhaps", "needs true or false"),
        ] {
            let error = parse_health_filter(text).expect_err(text);
            assert!(error.status == 400 && error.text.contains(reason), "{text}: {error}");
        }
    }

    #[test]
    fn long_operator_chain_does_not_overflow_the_stack() {
        let text = format!("{}Service.Port == 80", "Service.Port == 1 or ".repeat(50_000));
        assert!(
            parse_health_filter(&text).expect("a valid filter").matches(&json!({"Service": {"Port": 80}}))
        );
    }
}
