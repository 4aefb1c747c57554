//! Answers the requests of Consul's clients.

use std::sync::Arc;

use axum::Router;
use axum::body::to_bytes;
use axum::extract::{Query, Request, State};
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use percent_encoding::percent_decode_str;
use serde_json::Value;
use tidings::Label;
use tidings_api::text::redact_url_credentials;
use tidings_consul::{ApiRequest, ReadRequest, RequestError, WatchScope};

use crate::consul::ConsulApi;
use crate::http::secondary_listener::plain_text_error_response;

/// How many bytes of a body are read: more than all nodes could be told.
const MAX_BODY_BYTES: usize = 256 << 10;

pub(super) fn router(consul: Arc<ConsulApi>) -> Router {
    Router::new().fallback(handle_request).with_state(consul)
}

async fn handle_request(State(consul): State<Arc<ConsulApi>>, request: Request) -> Response {
    consul.dispatch_request(request).await.unwrap_or_else(|refused| refused)
}

/// A refusal as plain text, as clients expect it.
fn refusal_response(RequestError { status, text }: RequestError) -> Response {
    (StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), text).into_response()
}

impl ConsulApi {
    async fn dispatch_request(self: Arc<Self>, request: Request) -> Result<Response, Response> {
        let (head, body) = request.into_parts();
        let bad = |why: &str| refusal_response(RequestError::bad_request(why));
        let Some(path) = head.uri.path().strip_prefix("/v1/") else {
            let why = "this is Consul's API of services, as an agent of Tidings serves it: ask below /v1/";
            return Err(refusal_response(RequestError::new(404, why)));
        };
        let part = |part: &str| percent_decode_str(part).decode_utf8().map(String::from);
        let path: Vec<_> =
            path.split('/').map(part).collect::<Result<_, _>>().map_err(|_| bad("the path is not UTF-8"))?;
        let query = Query::<Vec<(String, String)>>::try_from_uri(&head.uri)
            .map_err(|error| bad(&error.body_text()))?
            .0;
        let body = to_bytes(body, MAX_BODY_BYTES).await;
        let body = body.map_err(|_| {
            refusal_response(RequestError::new(413, format!("the body has more than {MAX_BODY_BYTES} bytes")))
        })?;
        // The server leaves out the body where only the head is asked for.
        let method = if head.method == Method::HEAD { Method::GET } else { head.method };
        match ApiRequest::parse(method.as_str(), &path, &query, &body, &self.datacenter)
            .map_err(refusal_response)?
        {
            ApiRequest::Question(question) => {
                self.handle_query(&question, path.starts_with(&["agent", "checks"].map(String::from))).await
            }
            ApiRequest::Change(change) => self
                .apply_change_detached(change, body)
                .await
                .map(|()| StatusCode::OK.into_response())
                .map_err(refusal_response),
        }
    }

    async fn handle_query(
        &self,
        question: &ReadRequest,
        is_for_own_checks: bool,
    ) -> Result<Response, Response> {
        let mut is_complete = true;
        if let Some(subject) = &question.subject {
            if *subject != WatchScope::Nothing {
                is_complete = self.is_view_complete().await?;
            }
            self.block_until_changed(subject, question).await?;
        } else if question.is_leader_request() && self.catalog.ensure_ready().await.is_err() {
            return Ok(json_response(&Value::from(""), false));
        }
        let (index, mut answer) = self.view.evaluate_query(question);
        if let Some(checks) = answer.as_mut().filter(|_| is_for_own_checks) {
            self.overlay_latest_outputs(checks).await;
        }
        let is_empty = answer.as_ref().and_then(Value::as_array).is_some_and(Vec::is_empty);
        if !is_complete && is_empty {
            // That there is none is known only to a node that has joined its cluster.
            return Err(no_leader_response());
        }
        if is_empty && let Some(WatchScope::Service(name)) = &question.subject {
            self.refuse_if_pending(name).await?;
        }
        let mut response = match answer {
            Some(answer) => json_response(&answer, question.is_pretty),
            None => StatusCode::NOT_FOUND.into_response(),
        };
        if question.subject.is_some() {
            let headers = response.headers_mut();
            headers.insert("x-consul-index", index.into());
            headers.insert("x-consul-knownleader", HeaderValue::from_static("true"));
            headers.insert("x-consul-lastcontact", 0.into());
        }
        Ok(response)
    }

    /// Updates the answer to `agent/checks` with the outputs that have not been published.
    async fn overlay_latest_outputs(&self, checks: &mut Value) {
        for instance in
            self.registry.consul_instances().await.into_iter().filter_map(|own| own.consul_instance)
        {
            for check in instance.checks() {
                let Some(shown) = checks.get_mut(&check.id) else { continue };
                if shown["ServiceID"] == instance.id() && shown["Status"] == check.status.as_str() {
                    shown["Output"] = redact_url_credentials(&check.output).into();
                }
            }
        }
    }

    /// Whether all instances of the cluster are known. It is an error if none but this node's may be.
    async fn is_view_complete(&self) -> Result<bool, Response> {
        // Readiness comes first. The other way round, a node that joins between the two calls would count as ready alone,
        // and would answer from a view that has not caught up.
        self.catalog.ensure_ready().await.map_err(|_| no_leader_response())?;
        Ok(self.catalog.ensure_joined().await.is_ok() && self.view.sync_after_join().await)
    }

    /// Returns an error if a node is still finding out which instances the service has.
    async fn refuse_if_pending(&self, name: &str) -> Result<(), Response> {
        let (Ok(service), Ok(known)) = (Label::new(name), self.catalog.current_directory().await) else {
            return Ok(());
        };
        if known.is_pending(&service) {
            let why = format!("the instances of {service} are not known yet. See why with `tidings status`");
            return Err(refusal_response(RequestError::new(500, why)));
        }
        Ok(())
    }

    async fn block_until_changed(
        &self,
        subject: &WatchScope,
        question: &ReadRequest,
    ) -> Result<(), Response> {
        if question.index == 0 {
            return Ok(());
        }
        let _seat = self.state.acquire_reader_permit().map_err(plain_text_error_response)?;
        tokio::select! {
            biased;
            why = self.state.wait_for_shutdown() => Err(plain_text_error_response(why)),
            () = self.view.wait_for_newer_index(subject, question.index, question.wait) => Ok(()),
        }
    }
}

/// What Consul's clients know as: not yet.
fn no_leader_response() -> Response {
    let why = "No cluster leader: this node has not joined its cluster yet. See why with `tidings status`";
    refusal_response(RequestError::new(500, why))
}

fn json_response(answer: &Value, is_pretty: bool) -> Response {
    let text = if is_pretty { format!("{answer:#}\n") } else { answer.to_string() };
    ([(header::CONTENT_TYPE, "application/json")], text).into_response()
}
