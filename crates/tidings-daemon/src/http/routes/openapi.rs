//! Handles `GET /openapi.json`, an OpenAPI 3.0 document that is generated from the routes in `route_table`.
//!
//! The document is the same on all agents of a release, and reveals nothing about an individual agent. Like
//! the web UI, it therefore needs no token.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use axum::http::header;
use axum::response::IntoResponse;
use schemars::generate::SchemaSettings;
use schemars::transform::transform_subschemas;
use schemars::{Schema, SchemaGenerator};
use serde_json::{Map, Value, json};
use tidings_api::bodies::ProblemBody;

use crate::http::access_control::{self, exempt_paths};
use crate::http::event_log::sse_frame::EVENT_STREAM_MEDIA_TYPE;
use crate::http::problem_details::ProblemKind;
use crate::http::routes::builder::{BodyContent, Route, SchemaFn};
use crate::http::routes::table;

static OPENAPI_JSON: LazyLock<String> = LazyLock::new(|| build_document(&table::all_routes()).to_string());

/// Handles `GET /openapi.json`. The document is built on first use.
pub(super) async fn get_document() -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "application/json")], OPENAPI_JSON.as_str())
}

const API_DESCRIPTION: &str = "The HTTP API of a Tidings agent. Wherever a node name is expected, \
     `@self` stands for the agent's own node. A key name may contain `/`, which a path can give either \
     literally or as `%2F`. Later releases may add JSON fields and error types, so clients should \
     tolerate unknown ones.";

/// Builds the operations of the OpenAPI document, and collects the schemas that they refer to.
struct OpenApiBuilder {
    /// The generator for the schemas of request bodies and query parameters.
    request_schema_generator: SchemaGenerator,
    /// The generator for the schemas of response bodies.
    response_schema_generator: SchemaGenerator,
}

fn build_document(routes: &[Route]) -> Value {
    let mut settings = SchemaSettings::openapi3();
    settings.transforms.insert(0, Box::new(allow_extra_fields_and_drop_nullable));
    let request_schemas = settings.clone().for_deserialize().into_generator();
    let mut builder = OpenApiBuilder {
        request_schema_generator: request_schemas,
        response_schema_generator: settings.for_serialize().into_generator(),
    };
    let mut paths = BTreeMap::<_, Map<_, _>>::new();
    for route in routes {
        let operation = builder.build_operation(route);
        paths.entry(route.path).or_default().insert(route.method.to_owned(), operation);
    }
    let mut schemas = builder.response_schema_generator.take_definitions(true);
    schemas.append(&mut builder.request_schema_generator.take_definitions(true));
    let problem_examples: Map<_, _> = ProblemKind::kinds_returned_by_agent()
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
        // A token is optional, because an agent that has none configured requires none.
        "security": [{}, {"token": []}],
        "paths": paths,
        "components": {
            "schemas": schemas,
            "examples": problem_examples,
            "securitySchemes": {"token": {
                "type": "http",
                "scheme": "bearer",
                "description": "One of the agent's API tokens. Depending on the agent's settings, a token is \
                     required for all requests, only for writes, or not at all.",
            }},
        },
    })
}

/// Builds the OpenAPI example for one kind of error response, with placeholders for the detail and the
/// suggested fix.
fn problem_example(kind: ProblemKind) -> Value {
    let body = kind.to_body("what went wrong".to_owned(), "how to fix it".to_owned());
    json!({"summary": body.title, "description": kind.description(), "value": body})
}

impl OpenApiBuilder {
    fn build_operation(&mut self, route: &Route) -> Value {
        let needs_token = !access_control::is_token_exempt(route.path);
        let mut operation = json!({
            "operationId": operation_id(route),
            "summary": route.summary,
            "parameters": self.build_parameters(route),
            "responses": self.build_responses(route, needs_token),
        });
        if route.method != "get" {
            operation["x-right"] = json!(route.need.area().map_or("full", |area| area.as_str()));
        }
        if !needs_token {
            operation["security"] = json!([]);
        }
        if let Some(BodyContent { media_type, schema }) = route.request_body {
            operation["requestBody"] = json!({"content": {media_type: {"schema": generate_schema(&mut self.request_schema_generator, schema)}}});
        }
        operation
    }

    fn build_parameters(&mut self, route: &Route) -> Vec<Value> {
        let string_schema = json!({"type": "string"});
        let path_parameter =
            |name| json!({"name": name, "in": "path", "required": true, "schema": string_schema});
        let header_parameter = |name, description| json!({"name": name, "in": "header", "description": description, "schema": string_schema});
        let mut parameters: Vec<_> = path_parameter_names(route.path).map(path_parameter).collect();
        let query_schema = route
            .query_schema
            .map(|schema_fn| generate_schema(&mut self.request_schema_generator, schema_fn))
            .unwrap_or_default();
        for (name, schema) in route.query_fields(&query_schema) {
            let mut schema = schema.clone();
            let description = schema.as_object_mut().and_then(|schema| schema.remove("description"));
            let mut parameter =
                json!({"name": name, "in": "query", "description": description, "schema": schema});
            if query_schema["required"].as_array().is_some_and(|names| names.contains(&json!(name))) {
                parameter["required"] = json!(true);
            }
            parameters.push(parameter);
        }
        if route.supports_preconditions && route.method != "get" {
            parameters.push(header_parameter(
                "If-Match",
                "Performs the write only if the key's current `ETag` matches. `*` matches any \
                     existing key.",
            ));
            parameters.push(header_parameter(
                "If-None-Match",
                "With `*`, performs the write only if the key does not exist.",
            ));
        } else if route.supports_preconditions {
            parameters.push(header_parameter(
                "If-None-Match",
                "The `ETag` of an earlier response. If the data has not changed since, the status is 304.",
            ));
        }
        if route.response_bodies.iter().any(|body| body.media_type == EVENT_STREAM_MEDIA_TYPE) {
            parameters.push(header_parameter(
                "Last-Event-ID",
                "The ID of the last event that the client received. The stream resumes after that event.",
            ));
        }
        parameters
    }

    fn build_responses(&mut self, route: &Route, needs_token: bool) -> Map<String, Value> {
        let content: Map<_, _> = route
            .response_bodies
            .iter()
            .map(|body| {
                (
                    body.media_type.to_owned(),
                    json!({"schema": generate_schema(&mut self.response_schema_generator, body.schema)}),
                )
            })
            .collect();
        let mut ok_response = json!({"description": "Done", "content": content});
        if route.has_etag {
            ok_response["headers"] = json!({"ETag": {"schema": {"type": "string"}}});
        }
        let mut responses = Map::from_iter([("200".to_owned(), ok_response)]);
        if route.may_be_unconfirmed {
            responses.insert(
                "202".to_owned(),
                json!({"description": "Done, but not confirmed", "content": content}),
            );
        }
        if route.supports_preconditions && route.method == "get" {
            responses.insert("304".to_owned(), json!({"description": "Not modified"}));
        }
        let mut by_status = BTreeMap::<_, Vec<ProblemKind>>::new();
        for kind in ProblemKind::kinds_returned_by_agent()
            .filter(|kind| can_return_problem(*kind, route, needs_token))
        {
            by_status.entry(kind.status_name_and_title().0.as_u16()).or_default().push(kind);
        }
        let schema = generate_schema(
            &mut self.response_schema_generator,
            SchemaGenerator::subschema_for::<ProblemBody>,
        );
        for (status, kinds) in by_status {
            let titles: Vec<_> = kinds.iter().map(|kind| kind.status_name_and_title().2).collect();
            let examples: Map<_, _> = kinds
                .iter()
                .map(|kind| kind.status_name_and_title().1)
                .map(|name| (name.to_owned(), json!({"$ref": format!("#/components/examples/{name}")})))
                .collect();
            let content = json!({"application/problem+json": {"schema": schema, "examples": examples}});
            responses
                .insert(status.to_string(), json!({"description": titles.join("; "), "content": content}));
        }
        responses
    }
}

/// Returns whether `route` can return an error response of this kind.
fn can_return_problem(kind: ProblemKind, route: &Route, needs_token: bool) -> bool {
    let common_problems = [
        (ProblemKind::BadRequest, true),
        (ProblemKind::HttpsRequired, true),
        (ProblemKind::NodeStopped, true),
        (ProblemKind::DiskFailing, route.problem_kinds.contains(&ProblemKind::InsufficientStorage)),
        (ProblemKind::AgentStarting, route.path != "/livez"),
        (ProblemKind::TooLarge, route.request_body.is_some()),
        (ProblemKind::RequestTimeout, route.request_body.is_some()),
        (ProblemKind::Overloaded, !exempt_paths::is_monitoring_path(route.path)),
        (ProblemKind::HostNotAllowed, !exempt_paths::is_monitoring_path(route.path)),
        (ProblemKind::CrossOriginWrite, route.method != "get"),
        (ProblemKind::MissingToken, needs_token),
        (ProblemKind::InvalidToken, needs_token),
        (ProblemKind::ReadOnlyToken, route.method != "get"),
        (ProblemKind::MissingRight, route.method != "get"),
    ];
    route.problem_kinds.contains(&kind) || common_problems.contains(&(kind, true))
}

/// Returns the `operationId`, from which generated clients name their functions. It joins the method and all
/// parts of the path except the version, for example `get_members_name`.
fn operation_id(route: &Route) -> String {
    let parts = route
        .path
        .split(|character: char| !character.is_ascii_alphanumeric())
        .filter(|part| !part.is_empty() && *part != "v1");
    let parts = parts.chain((route.path == "/").then_some("page"));
    std::iter::once(route.method).chain(parts).collect::<Vec<_>>().join("_")
}

/// Returns the names of the `{parameters}` in a path template.
fn path_parameter_names(path: &str) -> impl Iterator<Item = &str> {
    path.split('{').skip(1).filter_map(|rest| rest.split('}').next())
}

/// Generates the schema of a type, or a reference to the schema in the document's components.
fn generate_schema(generator: &mut SchemaGenerator, schema_fn: SchemaFn) -> Value {
    let mut schema = schema_fn(generator);
    for transform in generator.transforms_mut() {
        transform.transform(&mut schema);
    }
    schema.to_value()
}

/// Adjusts a generated schema in two ways. Objects may have additional fields, because later releases can add
/// some. Optional fields are not nullable, because they are omitted rather than `null`.
fn allow_extra_fields_and_drop_nullable(schema: &mut Schema) {
    transform_subschemas(&mut allow_extra_fields_and_drop_nullable, schema);
    let Some(object) = schema.as_object_mut() else { return };
    object.retain(|name, value| {
        let forbids_extra_fields = ["additionalProperties", "unevaluatedProperties"].contains(&name.as_str())
            && *value == json!(false);
        !forbids_extra_fields
    });
    let required = object.get("required").and_then(Value::as_array).cloned().unwrap_or_default();
    let fields = object.get_mut("properties").and_then(Value::as_object_mut).into_iter().flatten();
    let optional_fields = fields
        .filter(|(name, _)| !required.contains(&json!(name)))
        .filter_map(|(_, field)| field.as_object_mut());
    for field in optional_fields {
        field.retain(|name, value| name != "default" || !value.is_null());
        if let Some(types) = field.get_mut("type").filter(|types| types.is_array()) {
            *types = types[0].take();
        }
        if let Some(Value::Array(types)) = field.get_mut("anyOf") {
            types.retain(|variant| variant["type"] != "null");
        }
    }
}
