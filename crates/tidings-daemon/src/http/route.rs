//! A route: who answers it, and what `/openapi.json` says of it.

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::handler::Handler;
use axum::middleware::{self, Next};
use axum::routing::{self, MethodRouter};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use tokio::sync::Semaphore;

use crate::http::event_log::frame::EVENT_STREAM_MEDIA_TYPE;
use crate::http::problem::ProblemKind;
use crate::http::state::AppState;

/// Writes the schema of a type.
pub(super) type SchemaFn = fn(&mut SchemaGenerator) -> Schema;

/// A method and a path, and what is known of them.
pub(super) struct Route {
    /// In lower case.
    pub(super) method: &'static str,
    /// With the names of its parameters in braces.
    pub(super) path: &'static str,
    pub(super) summary: &'static str,
    /// The parameters in the query: the fields of a type.
    pub(super) query_schema: Option<SchemaFn>,
    /// Which of these count here. Empty if all do.
    pub(super) query_param_names: &'static [&'static str],
    /// Whether it heeds `If-Match` and `If-None-Match`.
    pub(super) is_conditional: bool,
    /// Whether its answer has an `ETag`.
    pub(super) has_etag: bool,
    pub(super) request_body: Option<BodyContent>,
    /// The answer, in one of these forms.
    pub(super) response_bodies: Vec<BodyContent>,
    /// What may be wrong, beside what may be wrong with any request.
    pub(super) problem_kinds: Vec<ProblemKind>,
    /// Who answers. `None` if the handler of another route does.
    handler: Option<MethodRouter<Arc<AppState>>>,
    /// The paths of the handler, as the router has them.
    pub(super) router_paths: Vec<&'static str>,
}

/// What is in a body.
pub(super) struct BodyContent {
    pub(super) media_type: &'static str,
    pub(super) schema: SchemaFn,
}

const JSON_MEDIA_TYPE: &str = "application/json";
const BINARY_MEDIA_TYPE: &str = "application/octet-stream";

fn binary_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "string", "format": "binary"})
}

/// A `GET` that the handler of another route answers.
pub(super) fn documented_only(path: &'static str, about: &'static str) -> Route {
    Route {
        method: "get",
        path,
        summary: about,
        query_schema: None,
        query_param_names: &[],
        is_conditional: false,
        has_etag: false,
        request_body: None,
        response_bodies: Vec::new(),
        problem_kinds: Vec::new(),
        handler: None,
        router_paths: Vec::new(),
    }
}

macro_rules! define_method_constructors {
    ($($method:ident)*) => {$(
        /// A route of this method.
        pub(super) fn $method<H, T>(path: &'static str, handler: H, about: &'static str) -> Route
        where
            H: Handler<T, Arc<AppState>>,
            T: 'static,
        {
            let handler = Some(routing::$method(handler));
            Route { method: stringify!($method), handler, router_paths: vec![path], ..documented_only(path, about) }
        }
    )*};
}

define_method_constructors!(get put post delete);

impl Route {
    /// Has the handler answer these paths, which mean the same to it.
    pub(super) fn mounted_at(self, served: &[&'static str]) -> Self {
        Self { router_paths: served.to_vec(), ..self }
    }

    /// Queues requests beyond `max_concurrent`. This is for handlers that hold a copy of all keys or all members
    /// across an `await`, where a burst of requests would otherwise hold one copy each.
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

    /// It takes the fields of `T` in its query.
    pub(super) fn query_params<T: JsonSchema>(self) -> Self {
        Self { query_schema: Some(T::json_schema), ..self }
    }

    /// It takes only these of the fields.
    pub(super) fn only_query_params(self, only: &'static [&'static str]) -> Self {
        Self { query_param_names: only, ..self }
    }

    /// It heeds `If-None-Match`, and if it changes something, `If-Match`.
    pub(super) fn with_preconditions(self) -> Self {
        Self { is_conditional: true, ..self }
    }

    /// Its answer has an `ETag`.
    pub(super) fn with_etag(self) -> Self {
        Self { has_etag: true, ..self }
    }

    /// It takes any bytes.
    pub(super) fn accepts_bytes(self) -> Self {
        Self {
            request_body: Some(BodyContent { media_type: BINARY_MEDIA_TYPE, schema: binary_schema }),
            ..self
        }
    }

    /// It takes a `T`, as JSON.
    pub(super) fn accepts_json<T: JsonSchema>(self) -> Self {
        Self {
            request_body: Some(BodyContent {
                media_type: JSON_MEDIA_TYPE,
                schema: SchemaGenerator::subschema_for::<T>,
            }),
            ..self
        }
    }

    /// It answers with a `T`, as JSON.
    pub(super) fn returns_json<T: JsonSchema>(self) -> Self {
        self.with_response(JSON_MEDIA_TYPE, SchemaGenerator::subschema_for::<T>)
    }

    /// It answers with any bytes.
    pub(super) fn returns_bytes(self) -> Self {
        self.with_response(BINARY_MEDIA_TYPE, binary_schema)
    }

    /// It answers with server-sent events, each of which has a `T`.
    pub(super) fn returns_events<T: JsonSchema>(self) -> Self {
        self.with_response(EVENT_STREAM_MEDIA_TYPE, SchemaGenerator::subschema_for::<T>)
    }

    /// It answers with a text of a type.
    pub(super) fn returns_text(self, media: &'static str) -> Self {
        self.with_response(media, String::json_schema)
    }

    fn with_response(mut self, media: &'static str, schema: SchemaFn) -> Self {
        self.response_bodies.push(BodyContent { media_type: media, schema });
        self
    }

    /// It may answer with these problems, too.
    pub(super) fn may_fail_with(mut self, problems: &[ProblemKind]) -> Self {
        self.problem_kinds.extend(problems);
        self
    }

    /// Adds its handler to a router.
    pub(super) fn add_to_router(router: Router<Arc<AppState>>, route: Self) -> Router<Arc<AppState>> {
        let Some(handler) = route.handler else { return router };
        route.router_paths.into_iter().fold(router, |router, path| router.route(path, handler.clone()))
    }
}
