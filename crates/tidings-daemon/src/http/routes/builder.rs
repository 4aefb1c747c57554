//! Defines [`Route`], one entry of the route table, and the builder methods that describe it.
//!
//! A route holds both its handler and its description for `/openapi.json`, so that the router and the
//! document come from one definition.

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::handler::Handler;
use axum::middleware::{self, Next};
use axum::routing::{self, MethodRouter};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde_json::Value;
use tokio::sync::Semaphore;

use crate::http::access_control::credential::Need;
use crate::http::event_log::sse_frame::EVENT_STREAM_MEDIA_TYPE;
use crate::http::problem_details::ProblemKind;
use crate::http::request_body::limit_ignored_body;
use crate::http::state::AppState;

/// A function that generates the JSON schema of a type.
pub(super) type SchemaFn = fn(&mut SchemaGenerator) -> Schema;

/// One HTTP method and path, with its handler and its OpenAPI description.
pub(super) struct Route {
    /// The HTTP method, in lower case.
    pub(super) method: &'static str,
    /// The path template as OpenAPI shows it, with parameter names in braces.
    pub(super) path: &'static str,
    pub(super) summary: &'static str,
    /// What a token must allow, unless the method is safe.
    pub(super) need: Need,
    /// The schema of the struct whose fields are the query parameters, or `None` if the route has none.
    pub(super) query_schema: Option<SchemaFn>,
    /// The fields of `query_schema` that apply to this route. Empty if all apply.
    query_param_names: &'static [&'static str],
    pub(super) scope: Scope,
    /// The parameters that the route can neither apply nor ignore, besides those that follow from its scope.
    pub(super) refused_params: &'static [&'static str],
    pub(super) is_strict: bool,
    /// Whether the route supports `If-None-Match` and, for writes, `If-Match`.
    pub(super) supports_preconditions: bool,
    /// Whether a successful response has an `ETag` header.
    pub(super) has_etag: bool,
    /// Whether the usual body may come with the status 202.
    pub(super) may_be_unconfirmed: bool,
    pub(super) request_body: Option<BodyContent>,
    /// The possible bodies of a successful response, one per media type.
    pub(super) response_bodies: Vec<BodyContent>,
    /// The kinds of error response that this route can return, in addition to the kinds that are common to
    /// all routes.
    pub(super) problem_kinds: Vec<ProblemKind>,
    /// The route's handler, or `None` if the handler of another route serves the path.
    handler: Option<MethodRouter<Arc<AppState>>>,
    /// The paths at which the handler is mounted, in axum's syntax.
    pub(super) axum_mount_paths: Vec<&'static str>,
}

/// What a route acts on, which decides the query parameters that it must not ignore.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    /// This node, or the one thing that the path names. A parameter that names something else is refused.
    Local,
    /// Many nodes or items. A filter that the route cannot apply is refused.
    Cluster,
    /// Nothing is refused, because monitors and browsers add parameters of their own.
    Probe,
}

/// The media type and schema of a request or response body.
pub(super) struct BodyContent {
    pub(super) media_type: &'static str,
    pub(super) schema: SchemaFn,
}

const JSON_MEDIA_TYPE: &str = "application/json";
const BINARY_MEDIA_TYPE: &str = "application/octet-stream";

fn binary_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "string", "format": "binary"})
}

/// Creates a `GET` route that appears in the OpenAPI document but is served by another route's handler.
pub(super) fn documentation_only_route(path: &'static str, summary: &'static str) -> Route {
    Route {
        method: "get",
        path,
        summary,
        need: Need::default(),
        query_schema: None,
        query_param_names: &[],
        scope: Scope::Local,
        refused_params: &[],
        is_strict: false,
        supports_preconditions: false,
        has_etag: false,
        may_be_unconfirmed: false,
        request_body: None,
        response_bodies: Vec::new(),
        problem_kinds: Vec::new(),
        handler: None,
        axum_mount_paths: Vec::new(),
    }
}

macro_rules! define_method_constructors {
    ($($method:ident)*) => {$(
        /// Creates a route for the HTTP method that this function is named after.
        pub(super) fn $method<H, T>(path: &'static str, handler: H, summary: &'static str) -> Route
        where
            H: Handler<T, Arc<AppState>>,
            T: 'static,
        {
            let handler = Some(routing::$method(handler));
            Route { method: stringify!($method), handler, axum_mount_paths: vec![path], ..documentation_only_route(path, summary) }
        }
    )*};
}

define_method_constructors!(get put post delete);

impl Route {
    /// Mounts the handler at `router_paths` instead of the documented path, for example to use a wildcard.
    pub(super) fn mounted_at(self, router_paths: &[&'static str]) -> Self {
        Self { axum_mount_paths: router_paths.to_vec(), ..self }
    }

    /// Limits the route to `max_concurrent` requests at a time, and queues further requests.
    ///
    /// Use this for handlers that hold a copy of all keys or all members across an `await`. Without a limit,
    /// each request in a burst would hold its own copy.
    pub(super) fn with_concurrency_limit(self, max_concurrent: usize) -> Self {
        let permits = Arc::new(Semaphore::new(max_concurrent));
        let throttle = middleware::from_fn(move |request: Request, next: Next| {
            let permits = Arc::clone(&permits);
            async move {
                let _permit = permits.acquire().await;
                next.run(request).await
            }
        });
        Self { handler: self.handler.map(|handler| handler.route_layer(throttle)), ..self }
    }

    /// Lets other tokens than the full one use the route.
    pub(super) fn needs(self, need: Need) -> Self {
        Self { need, ..self }
    }

    /// Declares the fields of `T` as the route's query parameters.
    pub(super) fn query_params<T: JsonSchema>(self) -> Self {
        Self { query_schema: Some(T::json_schema), ..self }
    }

    /// Restricts the query parameters to `param_names`.
    pub(super) fn restrict_query_params(self, param_names: &'static [&'static str]) -> Self {
        Self { query_param_names: param_names, ..self }
    }

    /// Returns the names and schemas of the query parameters, given the generated `query_schema`.
    pub(super) fn query_fields<'a>(
        &self,
        schema: &'a Value,
    ) -> impl Iterator<Item = (&'a String, &'a Value)> {
        let names = self.query_param_names;
        let fields = schema["properties"].as_object().into_iter().flatten();
        fields.filter(move |(name, _)| names.is_empty() || names.contains(&name.as_str()))
    }

    pub(super) fn scope(self, scope: Scope) -> Self {
        Self { scope, ..self }
    }

    /// Makes the route refuse unknown parameters, which may be guesses at a condition or a filter. This is for new
    /// routes, and for those on which no release has ignored them.
    pub(super) fn strict(self) -> Self {
        Self { is_strict: true, ..self }
    }

    pub(super) fn refuses_params(self, refused_params: &'static [&'static str]) -> Self {
        Self { refused_params, ..self }
    }

    /// Documents that the route supports `If-None-Match` and, for writes, `If-Match`.
    pub(super) fn with_preconditions(self) -> Self {
        Self { supports_preconditions: true, ..self }
    }

    /// Documents that a successful response has an `ETag` header.
    pub(super) fn with_etag(self) -> Self {
        Self { has_etag: true, ..self }
    }

    pub(super) fn may_be_unconfirmed(self) -> Self {
        Self { may_be_unconfirmed: true, ..self }
    }

    /// Documents the request body as arbitrary bytes.
    pub(super) fn accepts_bytes(self) -> Self {
        Self {
            request_body: Some(BodyContent { media_type: BINARY_MEDIA_TYPE, schema: binary_schema }),
            ..self
        }
    }

    /// Documents the request body as a `T` in JSON.
    pub(super) fn accepts_json<T: JsonSchema>(self) -> Self {
        Self {
            request_body: Some(BodyContent {
                media_type: JSON_MEDIA_TYPE,
                schema: SchemaGenerator::subschema_for::<T>,
            }),
            ..self
        }
    }

    /// Documents a response body that is a `T` in JSON.
    pub(super) fn returns_json<T: JsonSchema>(self) -> Self {
        self.with_response(JSON_MEDIA_TYPE, SchemaGenerator::subschema_for::<T>)
    }

    /// Documents a response body of arbitrary bytes.
    pub(super) fn returns_bytes(self) -> Self {
        self.with_response(BINARY_MEDIA_TYPE, binary_schema)
    }

    /// Documents a response of server-sent events, each of which carries a `T`.
    pub(super) fn returns_events<T: JsonSchema>(self) -> Self {
        self.with_response(EVENT_STREAM_MEDIA_TYPE, SchemaGenerator::subschema_for::<T>)
    }

    /// Documents a text response of the given media type.
    pub(super) fn returns_text(self, media_type: &'static str) -> Self {
        self.with_response(media_type, String::json_schema)
    }

    fn with_response(mut self, media_type: &'static str, schema: SchemaFn) -> Self {
        self.response_bodies.push(BodyContent { media_type, schema });
        self
    }

    /// Documents additional kinds of error response that the route can return.
    pub(super) fn may_fail_with(mut self, problem_kinds: &[ProblemKind]) -> Self {
        self.problem_kinds.extend(problem_kinds);
        self
    }

    /// Mounts the route's handler, if it has one, on `router`.
    pub(super) fn add_to_router(router: Router<Arc<AppState>>, route: Self) -> Router<Arc<AppState>> {
        let Some(mut handler) = route.handler else { return router };
        if route.request_body.is_none() {
            handler = handler.route_layer(middleware::map_request(limit_ignored_body));
        }
        route.axum_mount_paths.into_iter().fold(router, |router, path| router.route(path, handler.clone()))
    }
}
