//! Compares two responses field by field.
//!
//! Everything that this module tolerates must be listed in docs/reference/consul.md, "Differences from
//! Consul".

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use crate::request::{Request, Response};

/// The fields whose values each system chooses for itself.
const OPAQUE_FIELDS: &[&str] = &["CreateIndex", "ModifyIndex", "ContentHash"];
/// The fields that Consul added after version 1.7.3, and that only the agent therefore returns.
const NEWER_FIELDS: &[&str] = &["Datacenter"];
/// The JSON pointers to the fields that identify an item in a list.
const IDENTITY_POINTERS: &[&str] = &["/Node", "/Node/Node", "/CheckID", "/ServiceID", "/Service/ID", "/ID"];

/// One way in which the two systems responded differently to a request.
#[derive(Debug)]
pub(crate) struct Difference {
    /// The endpoint or the field that differs. Only one example of each kind is reported.
    pub(crate) kind: String,
    pub(crate) consul: String,
    pub(crate) tidings: String,
}

/// Returns the differences between the responses of `consul` and `tidings` to `request`.
pub(crate) fn compare(request: &Request, consul: &Response, tidings: &Response) -> Vec<Difference> {
    let mut differences = Vec::new();
    // Consul 1.7.3 responds with 500 to many mistakes of the client, and with 200 to removing an unknown ID.
    let have_both_refused = consul.status == 500 && matches!(tidings.status, 400 | 404);
    let is_unknown_removal =
        request.route.ends_with("/deregister/") && consul.status == 200 && tidings.status == 404;
    if have_both_refused || is_unknown_removal {
        return differences;
    }
    if consul.status != tidings.status {
        differences.push(Difference {
            kind: format!("status {} instead of {} from {}", tidings.status, consul.status, request.route),
            consul: consul.body.to_string(),
            tidings: tidings.body.to_string(),
        });
    } else if !matches!(consul.status, 400 | 404 | 500) {
        let [consul, tidings] = [consul, tidings].map(|response| normalise(request, "", &response.body));
        let has_filter = request.params.iter().any(|(name, _)| *name == "filter");
        let endpoint = format!("{}{}", request.route, if has_filter { " with a filter" } else { "" });
        compare_values(&endpoint, &consul, &tidings, &mut differences);
    }
    differences
}

/// Returns `value`, the content of `field`, without the details in which the systems deliberately differ.
fn normalise(request: &Request, field: &str, value: &Value) -> Value {
    let is_node_id = field == "ID" && value.as_str().is_some_and(|id| id.matches('-').count() == 4);
    // Only a check's own agent shows every output.
    let may_be_outdated = field == "Output" && request.route != "agent/checks";
    let is_blank_in_consul =
        request.route.starts_with("agent/health/") && matches!(field, "Type" | "ServiceTags" | "Definition");
    if OPAQUE_FIELDS.contains(&field) || is_node_id || may_be_outdated || is_blank_in_consul {
        return Value::Null;
    }
    // Consul omits some empty objects, or writes them as null.
    if !field.is_empty() && value.as_object().is_some_and(Map::is_empty) {
        return Value::Null;
    }
    // Consul's servers register themselves as the service `consul`.
    if let Some(fields) = value.as_object() {
        let fields = fields.iter().filter(|(name, _)| *name != "consul");
        fields.map(|(name, value)| (name, normalise(request, name, value))).collect()
    } else if let Some(items) = value.as_array() {
        let items = items.iter().filter(|item| item["Service"] != "consul");
        let mut items: Vec<_> = items.map(|item| normalise(request, "", item)).collect();
        // An instance's tags keep their order. Consul does not define the order of other lists.
        if !field.ends_with("Tags") {
            items.sort_by_cached_key(identity);
        }
        items.into()
    } else {
        value.clone()
    }
}

/// Returns a text that identifies `item` within its list.
fn identity(item: &Value) -> String {
    let fields = IDENTITY_POINTERS.iter().filter_map(|pointer| item.pointer(pointer)?.as_str());
    fields.chain(item.as_str()).collect::<Vec<_>>().join("/")
}

fn compare_values(field: &str, consul: &Value, tidings: &Value, differences: &mut Vec<Difference>) {
    match (consul, tidings) {
        (Value::Object(consul_fields), Value::Object(tidings_fields)) => {
            let our_names = tidings_fields.keys().filter(|name| !NEWER_FIELDS.contains(&name.as_str()));
            for name in consul_fields.keys().chain(our_names).collect::<BTreeSet<_>>() {
                compare_values(name, &consul[name], &tidings[name], differences);
            }
        }
        (Value::Array(consul_items), Value::Array(tidings_items)) => {
            let [consul_ids, tidings_ids] =
                [consul_items, tidings_items].map(|items| items.iter().map(identity).collect::<Vec<_>>());
            if consul_ids == tidings_ids {
                for (consul_item, tidings_item) in consul_items.iter().zip(tidings_items) {
                    compare_values(field, consul_item, tidings_item, differences);
                }
            } else {
                differences.push(Difference {
                    kind: format!("other items in {field}"),
                    consul: format!("{consul_ids:?}"),
                    tidings: format!("{tidings_ids:?}"),
                });
            }
        }
        _ if consul == tidings => {}
        _ => differences.push(Difference {
            kind: format!("another value of {field}"),
            consul: consul.to_string(),
            tidings: tidings.to_string(),
        }),
    }
}
