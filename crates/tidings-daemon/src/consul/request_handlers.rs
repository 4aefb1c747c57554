//! Handles the HTTP requests of Consul clients.
//!
//! One fallback handler passes every request to the parser in `tidings-consul`. Reads, including blocking
//! queries, are answered here from the catalog view, and writes go to the `write_handlers` module.

use std::sync::Arc;

use axum::Router;
use axum::body::to_bytes;
use axum::extract::{Query, Request, State};
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use percent_encoding::percent_decode_str;
use serde_json::Value;
use tidings::services::Label;
use tidings_api::text_format::redact_url_credentials;
use tidings_consul::{ApiRequest, ReadRequest, RequestError, WatchScope};

use crate::consul::ConsulApi;
use crate::http::consul_server::plain_text_error_response;

/// The maximum size of a request body. It is larger than any registration that could be gossiped.
const MAX_BODY_BYTES: usize = 256 << 10;

pub(super) fn router(consul: Arc<ConsulApi>) -> Router {
    Router::new().fallback(handle_request).with_state(consul)
}

async fn handle_request(State(consul): State<Arc<ConsulApi>>, request: Request) -> Response {
    consul.dispatch_request(request).await.unwrap_or_else(|error_response| error_response)
}

/// Converts a request error to a plain-text response, which is the format that Consul clients expect.
fn request_error_response(RequestError { status, text }: RequestError) -> Response {
    (StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), text).into_response()
}

impl ConsulApi {
    async fn dispatch_request(self: Arc<Self>, request: Request) -> Result<Response, Response> {
        let (parts, body) = request.into_parts();
        let bad_request = |message: &str| request_error_response(RequestError::bad_request(message));
        let Some(path) = parts.uri.path().strip_prefix("/v1/") else {
            let message = "this port serves the Consul-compatible API of a Tidings agent: use a path that \
                 starts with /v1/";
            return Err(request_error_response(RequestError::new(404, message)));
        };
        let decode_segment = |segment: &str| percent_decode_str(segment).decode_utf8().map(String::from);
        let path: Vec<_> = path
            .split('/')
            .map(decode_segment)
            .collect::<Result<_, _>>()
            .map_err(|_| bad_request("the URL path is not valid UTF-8"))?;
        let query = Query::<Vec<(String, String)>>::try_from_uri(&parts.uri)
            .map_err(|error| bad_request(&error.body_text()))?
            .0;
        let body = to_bytes(body, MAX_BODY_BYTES).await;
        let body = body.map_err(|_| {
            request_error_response(RequestError::new(
                413,
                format!("the request body is larger than {MAX_BODY_BYTES} bytes"),
            ))
        })?;
        // HEAD is handled like GET, because the server strips the response body.
        let method = if parts.method == Method::HEAD { Method::GET } else { parts.method };
        match ApiRequest::parse(method.as_str(), &path, &query, &body, &self.datacenter)
            .map_err(request_error_response)?
        {
            ApiRequest::Question(read_request) => {
                self.handle_read_request(
                    &read_request,
                    path.starts_with(&["agent", "checks"].map(String::from)),
                )
                .await
            }
            ApiRequest::Change(change) => self
                .apply_write_detached(change, body)
                .await
                .map(|()| StatusCode::OK.into_response())
                .map_err(request_error_response),
        }
    }

    async fn handle_read_request(
        &self,
        read_request: &ReadRequest,
        is_agent_checks_request: bool,
    ) -> Result<Response, Response> {
        let mut is_complete = true;
        if let Some(scope) = &read_request.subject {
            if *scope != WatchScope::Nothing {
                is_complete = self.is_catalog_complete().await?;
            }
            self.wait_for_catalog_change(scope, read_request).await?;
        } else if read_request.is_leader_request() && self.catalog.ensure_ready().await.is_err() {
            return Ok(json_response(Value::from("").to_string(), false));
        }
        let (index, mut body) = self.catalog_view.evaluate_query(read_request);
        if let Some(body) = body.as_mut().filter(|_| is_agent_checks_request) {
            let mut checks = parse_response_body(body);
            self.insert_latest_check_outputs(&mut checks).await;
            *body = checks.to_string();
        }
        let is_empty = body.as_deref() == Some("[]");
        if !is_complete && is_empty {
            // Only a node that has joined its cluster can be sure that the result is really empty.
            return Err(no_leader_response());
        }
        if is_empty && let Some(WatchScope::Service(name)) = &read_request.subject {
            self.refuse_if_service_pending(name).await?;
        }
        let mut response = match body {
            Some(body) => json_response(body, read_request.is_pretty),
            None => StatusCode::NOT_FOUND.into_response(),
        };
        if read_request.subject.is_some() {
            let headers = response.headers_mut();
            headers.insert("x-consul-index", index.into());
            headers.insert("x-consul-knownleader", HeaderValue::from_static("true"));
            headers.insert("x-consul-lastcontact", 0.into());
        }
        Ok(response)
    }

    /// Updates the response to `agent/checks` with the latest check outputs, which may not have been
    /// published yet.
    async fn insert_latest_check_outputs(&self, checks: &mut Value) {
        for instance in self
            .registry
            .consul_instances()
            .await
            .into_iter()
            .filter_map(|local_instance| local_instance.consul_instance)
        {
            for check in instance.checks() {
                let Some(check_json) = checks.get_mut(&check.id) else { continue };
                if check_json["ServiceID"] == instance.id() && check_json["Status"] == check.status.as_str() {
                    check_json["Output"] = redact_url_credentials(&check.output).into();
                }
            }
        }
    }

    /// Returns whether the [`CatalogView`](super::CatalogView) contains the instances of the whole cluster.
    /// Fails with Consul's "No cluster leader" error if the node is not yet ready to answer lookups.
    async fn is_catalog_complete(&self) -> Result<bool, Response> {
        let directory = self.catalog.directory_if_ready().await.map_err(|_| no_leader_response())?;
        Ok(directory.has_joined() && self.catalog_view.resync_once_after_join().await)
    }

    /// Returns an error if the service `name` is pending, which means that some node is still discovering the
    /// service's instances.
    async fn refuse_if_service_pending(&self, name: &str) -> Result<(), Response> {
        let (Ok(service), Ok(directory)) = (Label::new(name), self.catalog.current_directory().await) else {
            return Ok(());
        };
        if directory.is_pending(&service) {
            let message = format!(
                "the instances of service {service} are still being discovered. Run `tidings \
                     status` for details"
            );
            return Err(request_error_response(RequestError::new(500, message)));
        }
        Ok(())
    }

    async fn wait_for_catalog_change(
        &self,
        scope: &WatchScope,
        read_request: &ReadRequest,
    ) -> Result<(), Response> {
        if read_request.index == 0 {
            return Ok(());
        }
        let _reader_permit = self.app_state.acquire_watcher_permit().map_err(plain_text_error_response)?;
        tokio::select! {
            biased;
            problem = self.app_state.wait_for_shutdown() => Err(plain_text_error_response(problem)),
            () = self.catalog_view.wait_for_newer_index(scope, read_request.index, read_request.wait) => Ok(()),
        }
    }
}

/// Builds the "No cluster leader" error, which Consul clients treat as a temporary failure.
fn no_leader_response() -> Response {
    let message =
        "No cluster leader: this node has not joined its cluster yet. Run `tidings status` to find out why";
    request_error_response(RequestError::new(500, message))
}

fn parse_response_body(body: &str) -> Value {
    serde_json::from_str(body).expect("the catalog answers with valid JSON")
}

fn json_response(body: String, is_pretty: bool) -> Response {
    let text = if is_pretty { format!("{:#}\n", parse_response_body(&body)) } else { body };
    ([(header::CONTENT_TYPE, "application/json")], text).into_response()
}
