//! A minimal validator for the schemas in `/openapi.json`.
//!
//! It is stricter than JSON Schema: a field that the schema does not describe is an error, and so is a
//! keyword that this validator does not implement.

use std::collections::BTreeSet;

use serde_json::Value;

/// The parsed `/openapi.json` document.
pub(super) struct OpenApiDocument(pub(super) Value);

impl OpenApiDocument {
    /// Returns all operations as `(method, path template, operation object)`.
    pub(super) fn operations(&self) -> impl Iterator<Item = (&str, &str, &Value)> {
        let paths = self.0["paths"].as_object().expect("an object").iter();
        paths.flat_map(|(path, path_item)| {
            let path_item = path_item.as_object().expect("an object").iter();
            path_item.map(|(method, operation)| (method.as_str(), path.as_str(), operation))
        })
    }

    /// Returns the operation that handles a request. If several path templates match, the one with the fewest
    /// parameters wins.
    pub(super) fn operation(&self, method: &str, path: &str) -> &Value {
        let matches_path = |template: &str| {
            template.split('/').count() == path.split('/').count()
                && template
                    .split('/')
                    .zip(path.split('/'))
                    .all(|(expected, actual)| expected == actual || expected.starts_with('{'))
        };
        let candidates = self.operations().filter(|(operation_method, template, _)| {
            method.eq_ignore_ascii_case(operation_method) && matches_path(template)
        });
        let most_specific = candidates.min_by_key(|(_, template, _)| template.matches('{').count());
        most_specific.unwrap_or_else(|| panic!("{method} {path} is not described")).2
    }

    /// Returns the target of `value` if it is a `$ref`, and `value` itself otherwise.
    pub(super) fn resolve_ref<'a>(&'a self, value: &'a Value) -> &'a Value {
        let Some(reference) = value["$ref"].as_str() else { return value };
        let target = reference.strip_prefix('#').and_then(|pointer| self.0.pointer(pointer));
        target.unwrap_or_else(|| panic!("{reference} leads nowhere"))
    }

    /// Checks that `value` satisfies `schema` and has no fields that the schema does not describe.
    pub(super) fn validate(&self, schema: &Value, value: &Value) -> Result<(), String> {
        let described = self.validate_and_list_fields(schema, value)?;
        let mut fields = value.as_object().into_iter().flatten().map(|(name, _)| name);
        match fields.find(|name| !described.contains(*name)) {
            Some(name) => Err(format!("{name:?} is not described")),
            None => Ok(()),
        }
    }

    /// Checks that `value` satisfies `schema`, and returns the names of its fields that the schema describes.
    fn validate_and_list_fields(&self, schema: &Value, value: &Value) -> Result<BTreeSet<String>, String> {
        let mut described = BTreeSet::new();
        if value.is_null() && schema["nullable"] == true {
            return Ok(described);
        }
        let mismatch = |aspect: &str| Err(format!("{value} has not the {aspect} of {schema}"));
        let object_fields = || value.as_object().into_iter().flatten();
        let length = value.as_array().map(|items| items.len() as u64);
        let as_list = |rule: &Value| rule.as_array().expect("a list").clone();
        for (keyword, rule) in schema.as_object().expect("a schema") {
            match keyword.as_str() {
                "type" if !has_type(rule, value) => return mismatch("type"),
                "enum" if !as_list(rule).contains(value) => return mismatch("values"),
                "required"
                    if as_list(rule).iter().any(|name| value.get(name.as_str().expect("text")).is_none()) =>
                {
                    return mismatch("fields");
                }
                "minimum" if value.as_f64() < rule.as_f64() => return mismatch("minimum"),
                "maximum" if value.as_f64() > rule.as_f64() => return mismatch("maximum"),
                "minItems" if length < rule.as_u64() => return mismatch("length"),
                "maxItems" if length > rule.as_u64() => return mismatch("length"),
                "$ref" => described.extend(self.validate_and_list_fields(self.resolve_ref(schema), value)?),
                "items" => {
                    value.as_array().into_iter().flatten().try_for_each(|item| self.validate(rule, item))?;
                }
                "properties" => {
                    for (name, field) in object_fields().filter(|(name, _)| rule.get(name).is_some()) {
                        self.validate(&rule[name], field).map_err(|error| format!("{name}: {error}"))?;
                        described.insert(name.clone());
                    }
                }
                "additionalProperties" => {
                    for (name, field) in
                        object_fields().filter(|(name, _)| schema["properties"].get(name).is_none())
                    {
                        if rule.is_object() {
                            self.validate(rule, field).map_err(|error| format!("{name}: {error}"))?;
                        }
                        described.insert(name.clone());
                    }
                }
                "allOf" => {
                    for subschema in as_list(rule) {
                        described.extend(self.validate_and_list_fields(&subschema, value)?);
                    }
                }
                "anyOf" | "oneOf" => {
                    let results: Vec<_> = as_list(rule)
                        .iter()
                        .map(|subschema| self.validate_and_list_fields(subschema, value))
                        .collect();
                    if !results.iter().any(Result::is_ok) {
                        return Err(format!("{results:?}"));
                    }
                    described.extend(results.into_iter().flatten().flatten());
                }
                "type" | "enum" | "required" | "minimum" | "maximum" | "minItems" | "maxItems"
                | "nullable" | "description" | "format" | "default" | "title" => {}
                _ => return Err(format!("{keyword} in a schema is not known here")),
            }
        }
        Ok(described)
    }
}

fn has_type(schema_type: &Value, value: &Value) -> bool {
    match schema_type.as_str().expect("one type") {
        "object" => value.is_object(),
        "array" => value.is_array(),
        "string" => value.is_string(),
        "boolean" => value.is_boolean(),
        "number" => value.is_number(),
        "integer" => value.is_u64() || value.is_i64(),
        other => panic!("there is no type {other}"),
    }
}
