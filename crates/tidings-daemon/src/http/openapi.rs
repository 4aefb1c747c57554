//! `GET /openapi.json`: describes all routes to programs that make clients, by OpenAPI 3.0.
//!
//! It is the same at all agents of a release, and tells nothing of this one. So it needs no token, as the page does not.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use axum::http::header;
use axum::response::IntoResponse;
use schemars::generate::SchemaSettings;
use schemars::transform::transform_subschemas;
use schemars::{Schema, SchemaGenerator};
use serde_json::{Map, Value, json};
use tidings_api::body::ProblemBody;

use crate::http::event_log::frame::EVENTS;
use crate::http::problem::Kind;
use crate::http::route::{Content, Route, SchemaOf};
use crate::http::{access, paths, routes};

static DOCUMENT: LazyLock<String> = LazyLock::new(|| document(&routes::all()).to_string());

/// Answers the route.
pub(super) async fn answer() -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "application/json")], DOCUMENT.as_str())
}

const ABOUT: &str = "The HTTP API of a Tidings agent. `@self` is the agent's own node, as a name and as an owner. A key may \
                     contain `/`, in a path also as `%2F`. Later releases can add fields and types of problems.";

/// Writes the parts of the document.
struct Writer {
    /// The schemas of what the agent takes.
    taken: SchemaGenerator,
    /// The schemas of what it answers.
    given: SchemaGenerator,
}

fn document(routes: &[Route]) -> Value {
    let mut settings = SchemaSettings::openapi3();
    settings.transforms.insert(0, Box::new(loosen));
    let taken = settings.clone().for_deserialize().into_generator();
    let mut writer = Writer { taken, given: settings.for_serialize().into_generator() };
    let mut paths = BTreeMap::<_, Map<_, _>>::new();
    for route in routes {
        let operation = writer.operation(route);
        paths.entry(route.path).or_default().insert(route.method.to_owned(), operation);
    }
    let mut schemas = writer.given.take_definitions(true);
    schemas.append(&mut writer.taken.take_definitions(true));
    let problems: Map<_, _> = Kind::all().map(|kind| (kind.face().1.to_owned(), example(kind))).collect();
    json!({
        "openapi": "3.0.3",
        "info": {
            "title": "Tidings",
            "description": ABOUT,
            "version": env!("CARGO_PKG_VERSION"),
            "license": {"name": env!("CARGO_PKG_LICENSE")},
        },
        "servers": [{"url": "/"}],
        // An agent without tokens asks for none.
        "security": [{}, {"token": []}],
        "paths": paths,
        "components": {
            "schemas": schemas,
            "examples": problems,
            "securitySchemes": {"token": {
                "type": "http",
                "scheme": "bearer",
                "description": "A token of the agent. Its settings require one for all requests, for writes, or for none.",
            }},
        },
    })
}

/// What a problem says, but for the case at hand.
fn example(kind: Kind) -> Value {
    let body = kind.body("what is so".to_owned(), "what to do about it".to_owned());
    json!({"summary": body.title, "value": body})
}

impl Writer {
    fn operation(&mut self, route: &Route) -> Value {
        let needs_token = !access::is_free(route.path);
        let mut operation = json!({
            "operationId": id(route),
            "summary": route.about,
            "parameters": self.parameters(route),
            "responses": self.responses(route, needs_token),
        });
        if !needs_token {
            operation["security"] = json!([]);
        }
        if let Some(Content { media, schema }) = route.body {
            operation["requestBody"] =
                json!({"content": {media: {"schema": write(&mut self.taken, schema)}}});
        }
        operation
    }

    fn parameters(&mut self, route: &Route) -> Vec<Value> {
        let text = json!({"type": "string"});
        let of_path = |name| json!({"name": name, "in": "path", "required": true, "schema": text});
        let header =
            |name, about| json!({"name": name, "in": "header", "description": about, "schema": text});
        let mut all: Vec<_> = names(route.path).map(of_path).collect();
        let query = route.query.map(|query| write(&mut self.taken, query)).unwrap_or_default();
        for (name, schema) in query["properties"].as_object().into_iter().flatten() {
            if route.only.is_empty() || route.only.contains(&name.as_str()) {
                let mut schema = schema.clone();
                let about = schema.as_object_mut().and_then(|schema| schema.remove("description"));
                all.push(json!({"name": name, "in": "query", "description": about, "schema": schema}));
            }
        }
        if route.is_conditional && route.method != "get" {
            all.push(header("If-Match", "Writes only if the key has this `ETag`. `*` is any."));
            all.push(header("If-None-Match", "`*` writes only if the key does not exist."));
        } else if route.is_conditional {
            all.push(header(
                "If-None-Match",
                "The `ETag` that the client has. The answer is 304 if nothing changed.",
            ));
        }
        if route.answers.iter().any(|answer| answer.media == EVENTS) {
            all.push(header(
                "Last-Event-ID",
                "The last id that the client received. The stream continues after it.",
            ));
        }
        all
    }

    fn responses(&mut self, route: &Route, needs_token: bool) -> Map<String, Value> {
        let content: Map<_, _> = route
            .answers
            .iter()
            .map(|answer| (answer.media.to_owned(), json!({"schema": write(&mut self.given, answer.schema)})))
            .collect();
        let mut done = json!({"description": "Done", "content": content});
        if route.is_tagged {
            done["headers"] = json!({"ETag": {"schema": {"type": "string"}}});
        }
        let mut all = Map::from_iter([("200".to_owned(), done)]);
        if route.is_conditional && route.method == "get" {
            all.insert("304".to_owned(), json!({"description": "Not changed"}));
        }
        let mut by_status = BTreeMap::<_, Vec<Kind>>::new();
        for kind in Kind::all().filter(|kind| may_be(*kind, route, needs_token)) {
            by_status.entry(kind.face().0.as_u16()).or_default().push(kind);
        }
        let schema = write(&mut self.given, SchemaGenerator::subschema_for::<ProblemBody>);
        for (status, kinds) in by_status {
            let titles: Vec<_> = kinds.iter().map(|kind| kind.face().2).collect();
            let examples: Map<_, _> = kinds
                .iter()
                .map(|kind| kind.face().1)
                .map(|name| (name.to_owned(), json!({"$ref": format!("#/components/examples/{name}")})))
                .collect();
            let content = json!({"application/problem+json": {"schema": schema, "examples": examples}});
            all.insert(status.to_string(), json!({"description": titles.join("; "), "content": content}));
        }
        all
    }
}

/// Whether the route may answer with a problem of this kind.
fn may_be(kind: Kind, route: &Route, needs_token: bool) -> bool {
    let of_any = [
        (Kind::BadRequest, true),
        (Kind::Stopped, true),
        (Kind::Starting, route.path != "/livez"),
        (Kind::TooLarge, route.body.is_some()),
        (Kind::TooSlow, route.body.is_some()),
        (Kind::Crowded, !paths::is_open(route.path)),
        (Kind::ForeignHost, !paths::is_open(route.path)),
        (Kind::ForeignSite, route.method != "get"),
        (Kind::NoToken, needs_token),
        (Kind::WrongToken, needs_token),
    ];
    route.problems.contains(&kind) || of_any.contains(&(kind, true))
}

/// A name for the function of a client: the method, and all that is in the path but the version.
fn id(route: &Route) -> String {
    let parts = route
        .path
        .split(|c: char| !c.is_ascii_alphanumeric())
        .filter(|part| !part.is_empty() && *part != "v1");
    let parts = parts.chain((route.path == "/").then_some("page"));
    std::iter::once(route.method).chain(parts).collect::<Vec<_>>().join("_")
}

/// The names of the parameters in a path.
fn names(path: &str) -> impl Iterator<Item = &str> {
    path.split('{').skip(1).filter_map(|rest| rest.split('}').next())
}

/// The schema of a type, or where it is in the document.
fn write(generator: &mut SchemaGenerator, schema: SchemaOf) -> Value {
    let mut schema = schema(generator);
    generator.transforms_mut().for_each(|transform| transform.transform(&mut schema));
    schema.to_value()
}

/// Lets objects have more fields, since those of later agents do. Takes `null` from fields that may be absent: they are never
/// null.
fn loosen(schema: &mut Schema) {
    transform_subschemas(&mut loosen, schema);
    let Some(object) = schema.as_object_mut() else { return };
    object.retain(|name, value| {
        !(["additionalProperties", "unevaluatedProperties"].contains(&name.as_str())
            && *value == json!(false))
    });
    let required = object.get("required").and_then(Value::as_array).cloned().unwrap_or_default();
    let fields = object.get_mut("properties").and_then(Value::as_object_mut).into_iter().flatten();
    for field in fields
        .filter(|(name, _)| !required.contains(&json!(name)))
        .filter_map(|(_, field)| field.as_object_mut())
    {
        field.retain(|name, value| name != "default" || !value.is_null());
        if let Some(types) = field.get_mut("type").filter(|types| types.is_array()) {
            *types = types[0].take();
        }
        if let Some(Value::Array(types)) = field.get_mut("anyOf") {
            types.retain(|one| one["type"] != "null");
        }
    }
}
