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

use crate::http::event_log::frame::EVENT_STREAM_MEDIA_TYPE;
use crate::http::problem::ProblemKind;
use crate::http::route::{BodyContent, Route, SchemaFn};
use crate::http::{access, paths, routes};

static OPENAPI_JSON: LazyLock<String> = LazyLock::new(|| build_document(&routes::all_routes()).to_string());

/// Answers the route.
pub(super) async fn get_document() -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "application/json")], OPENAPI_JSON.as_str())
}

const API_DESCRIPTION: &str = "The HTTP API of a Tidings agent. `@self` is the agent's own node, as a name and as an owner. A key may \
                     contain `/`, in a path also as `%2F`. Later releases can add fields and types of problems.";

/// Writes the parts of the document.
struct DocumentBuilder {
    /// The schemas of what the agent takes.
    request_schemas: SchemaGenerator,
    /// The schemas of what it answers.
    response_schemas: SchemaGenerator,
}

fn build_document(routes: &[Route]) -> Value {
    let mut settings = SchemaSettings::openapi3();
    settings.transforms.insert(0, Box::new(relax_schema));
    let taken = settings.clone().for_deserialize().into_generator();
    let mut writer = DocumentBuilder {
        request_schemas: taken,
        response_schemas: settings.for_serialize().into_generator(),
    };
    let mut paths = BTreeMap::<_, Map<_, _>>::new();
    for route in routes {
        let operation = writer.build_operation(route);
        paths.entry(route.path).or_default().insert(route.method.to_owned(), operation);
    }
    let mut schemas = writer.response_schemas.take_definitions(true);
    schemas.append(&mut writer.request_schemas.take_definitions(true));
    let problems: Map<_, _> = ProblemKind::agent_kinds()
        .map(|kind| (kind.status_name_and_title().1.to_owned(), problem_example(kind)))
        .collect();
    json!({
        "openapi": "3.0.3",
        "info": {
            "title": "Tidings",
            "description": API_DESCRIPTION,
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
fn problem_example(kind: ProblemKind) -> Value {
    let body = kind.to_body("what is so".to_owned(), "what to do about it".to_owned());
    json!({"summary": body.title, "value": body})
}

impl DocumentBuilder {
    fn build_operation(&mut self, route: &Route) -> Value {
        let needs_token = !access::is_token_exempt(route.path);
        let mut operation = json!({
            "operationId": operation_id(route),
            "summary": route.summary,
            "parameters": self.build_parameters(route),
            "responses": self.build_responses(route, needs_token),
        });
        if !needs_token {
            operation["security"] = json!([]);
        }
        if let Some(BodyContent { media_type: media, schema }) = route.request_body {
            operation["requestBody"] =
                json!({"content": {media: {"schema": generate_schema(&mut self.request_schemas, schema)}}});
        }
        operation
    }

    fn build_parameters(&mut self, route: &Route) -> Vec<Value> {
        let text = json!({"type": "string"});
        let of_path = |name| json!({"name": name, "in": "path", "required": true, "schema": text});
        let header =
            |name, about| json!({"name": name, "in": "header", "description": about, "schema": text});
        let mut all: Vec<_> = path_parameter_names(route.path).map(of_path).collect();
        let query = route
            .query_schema
            .map(|query| generate_schema(&mut self.request_schemas, query))
            .unwrap_or_default();
        for (name, schema) in query["properties"].as_object().into_iter().flatten() {
            if route.query_param_names.is_empty() || route.query_param_names.contains(&name.as_str()) {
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
        if route.response_bodies.iter().any(|answer| answer.media_type == EVENT_STREAM_MEDIA_TYPE) {
            all.push(header(
                "Last-Event-ID",
                "The last id that the client received. The stream continues after it.",
            ));
        }
        all
    }

    fn build_responses(&mut self, route: &Route, needs_token: bool) -> Map<String, Value> {
        let content: Map<_, _> = route
            .response_bodies
            .iter()
            .map(|answer| {
                (
                    answer.media_type.to_owned(),
                    json!({"schema": generate_schema(&mut self.response_schemas, answer.schema)}),
                )
            })
            .collect();
        let mut done = json!({"description": "Done", "content": content});
        if route.has_etag {
            done["headers"] = json!({"ETag": {"schema": {"type": "string"}}});
        }
        let mut all = Map::from_iter([("200".to_owned(), done)]);
        if route.is_conditional && route.method == "get" {
            all.insert("304".to_owned(), json!({"description": "Not changed"}));
        }
        let mut by_status = BTreeMap::<_, Vec<ProblemKind>>::new();
        for kind in ProblemKind::agent_kinds().filter(|kind| can_return_problem(*kind, route, needs_token)) {
            by_status.entry(kind.status_name_and_title().0.as_u16()).or_default().push(kind);
        }
        let schema =
            generate_schema(&mut self.response_schemas, SchemaGenerator::subschema_for::<ProblemBody>);
        for (status, kinds) in by_status {
            let titles: Vec<_> = kinds.iter().map(|kind| kind.status_name_and_title().2).collect();
            let examples: Map<_, _> = kinds
                .iter()
                .map(|kind| kind.status_name_and_title().1)
                .map(|name| (name.to_owned(), json!({"$ref": format!("#/components/examples/{name}")})))
                .collect();
            let content = json!({"application/problem+json": {"schema": schema, "examples": examples}});
            all.insert(status.to_string(), json!({"description": titles.join("; "), "content": content}));
        }
        all
    }
}

/// Whether the route may answer with a problem of this kind.
fn can_return_problem(kind: ProblemKind, route: &Route, needs_token: bool) -> bool {
    let of_any = [
        (ProblemKind::BadRequest, true),
        (ProblemKind::Stopped, true),
        (ProblemKind::Starting, route.path != "/livez"),
        (ProblemKind::TooLarge, route.request_body.is_some()),
        (ProblemKind::TooSlow, route.request_body.is_some()),
        (ProblemKind::Crowded, !paths::is_monitoring_path(route.path)),
        (ProblemKind::ForeignHost, !paths::is_monitoring_path(route.path)),
        (ProblemKind::ForeignSite, route.method != "get"),
        (ProblemKind::NoToken, needs_token),
        (ProblemKind::WrongToken, needs_token),
    ];
    route.problem_kinds.contains(&kind) || of_any.contains(&(kind, true))
}

/// A name for the function of a client: the method, and all that is in the path but the version.
fn operation_id(route: &Route) -> String {
    let parts = route
        .path
        .split(|c: char| !c.is_ascii_alphanumeric())
        .filter(|part| !part.is_empty() && *part != "v1");
    let parts = parts.chain((route.path == "/").then_some("page"));
    std::iter::once(route.method).chain(parts).collect::<Vec<_>>().join("_")
}

/// The names of the parameters in a path.
fn path_parameter_names(path: &str) -> impl Iterator<Item = &str> {
    path.split('{').skip(1).filter_map(|rest| rest.split('}').next())
}

/// The schema of a type, or where it is in the document.
fn generate_schema(generator: &mut SchemaGenerator, schema: SchemaFn) -> Value {
    let mut schema = schema(generator);
    generator.transforms_mut().for_each(|transform| transform.transform(&mut schema));
    schema.to_value()
}

/// Lets objects have more fields, since those of later agents do. Takes `null` from fields that may be absent: they are never
/// null.
fn relax_schema(schema: &mut Schema) {
    transform_subschemas(&mut relax_schema, schema);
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
