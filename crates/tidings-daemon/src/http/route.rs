//! A route: who answers it, and what `/openapi.json` says of it.

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::handler::Handler;
use axum::middleware::{self, Next};
use axum::routing::{self, MethodRouter};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use tokio::sync::Semaphore;

use crate::http::event_log::frame::EVENTS;
use crate::http::problem::Kind;
use crate::http::state::Desk;

/// Writes the schema of a type.
pub(super) type SchemaOf = fn(&mut SchemaGenerator) -> Schema;

/// A method and a path, and what is known of them.
pub(super) struct Route {
    /// In lower case.
    pub(super) method: &'static str,
    /// With the names of its parameters in braces.
    pub(super) path: &'static str,
    pub(super) about: &'static str,
    /// The parameters in the query: the fields of a type.
    pub(super) query: Option<SchemaOf>,
    /// Which of these count here. Empty if all do.
    pub(super) only: &'static [&'static str],
    /// Whether it heeds `If-Match` and `If-None-Match`.
    pub(super) is_conditional: bool,
    /// Whether its answer has an `ETag`.
    pub(super) is_tagged: bool,
    pub(super) body: Option<Content>,
    /// The answer, in one of these forms.
    pub(super) answers: Vec<Content>,
    /// What may be wrong, beside what may be wrong with any request.
    pub(super) problems: Vec<Kind>,
    /// Who answers. `None` if the handler of another route does.
    handler: Option<MethodRouter<Arc<Desk>>>,
    /// The paths of the handler, as the router has them.
    pub(super) served: Vec<&'static str>,
}

/// What is in a body.
pub(super) struct Content {
    pub(super) media: &'static str,
    pub(super) schema: SchemaOf,
}

const JSON: &str = "application/json";
const BYTES: &str = "application/octet-stream";

fn any_bytes(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "string", "format": "binary"})
}

/// A `GET` that the handler of another route answers.
pub(super) fn told(path: &'static str, about: &'static str) -> Route {
    Route {
        method: "get",
        path,
        about,
        query: None,
        only: &[],
        is_conditional: false,
        is_tagged: false,
        body: None,
        answers: Vec::new(),
        problems: Vec::new(),
        handler: None,
        served: Vec::new(),
    }
}

macro_rules! methods {
    ($($method:ident)*) => {$(
        /// A route of this method.
        pub(super) fn $method<H, T>(path: &'static str, handler: H, about: &'static str) -> Route
        where
            H: Handler<T, Arc<Desk>>,
            T: 'static,
        {
            let handler = Some(routing::$method(handler));
            Route { method: stringify!($method), handler, served: vec![path], ..told(path, about) }
        }
    )*};
}

methods!(get put post delete);

impl Route {
    /// Has the handler answer these paths, which mean the same to it.
    pub(super) fn at(self, served: &[&'static str]) -> Self {
        Self { served: served.to_vec(), ..self }
    }

    /// Queues requests beyond `max_concurrent`. This is for handlers that hold a copy of all keys or all members
    /// across an `await`, where a burst of requests would otherwise hold one copy each.
    pub(super) fn throttled(self, max_concurrent: usize) -> Self {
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
    pub(super) fn query<T: JsonSchema>(self) -> Self {
        Self { query: Some(T::json_schema), ..self }
    }

    /// It takes only these of the fields.
    pub(super) fn only(self, only: &'static [&'static str]) -> Self {
        Self { only, ..self }
    }

    /// It heeds `If-None-Match`, and if it changes something, `If-Match`.
    pub(super) fn conditional(self) -> Self {
        Self { is_conditional: true, ..self }
    }

    /// Its answer has an `ETag`.
    pub(super) fn tagged(self) -> Self {
        Self { is_tagged: true, ..self }
    }

    /// It takes any bytes.
    pub(super) fn bytes(self) -> Self {
        Self { body: Some(Content { media: BYTES, schema: any_bytes }), ..self }
    }

    /// It takes a `T`, as JSON.
    pub(super) fn takes<T: JsonSchema>(self) -> Self {
        Self { body: Some(Content { media: JSON, schema: SchemaGenerator::subschema_for::<T> }), ..self }
    }

    /// It answers with a `T`, as JSON.
    pub(super) fn json<T: JsonSchema>(self) -> Self {
        self.with(JSON, SchemaGenerator::subschema_for::<T>)
    }

    /// It answers with any bytes.
    pub(super) fn data(self) -> Self {
        self.with(BYTES, any_bytes)
    }

    /// It answers with server-sent events, each of which has a `T`.
    pub(super) fn events<T: JsonSchema>(self) -> Self {
        self.with(EVENTS, SchemaGenerator::subschema_for::<T>)
    }

    /// It answers with a text of a type.
    pub(super) fn text(self, media: &'static str) -> Self {
        self.with(media, String::json_schema)
    }

    fn with(mut self, media: &'static str, schema: SchemaOf) -> Self {
        self.answers.push(Content { media, schema });
        self
    }

    /// It may answer with these problems, too.
    pub(super) fn or(mut self, problems: &[Kind]) -> Self {
        self.problems.extend(problems);
        self
    }

    /// Adds its handler to a router.
    pub(super) fn serve(router: Router<Arc<Desk>>, route: Self) -> Router<Arc<Desk>> {
        let Some(handler) = route.handler else { return router };
        route.served.into_iter().fold(router, |router, path| router.route(path, handler.clone()))
    }
}
