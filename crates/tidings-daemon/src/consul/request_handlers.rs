//! Handles the HTTP requests of Consul clients.
//!
//! One fallback handler passes every request to the parser in `tidings-consul`. Reads, including blocking
//! queries, are answered here from the catalog view, and writes go to the `write_handlers` module.

mod agent_commands;
mod host_info;
mod kv;
mod kv_path;

use std::sync::{Arc, PoisonError};

use axum::Router;
use axum::body::Bytes;
use axum::extract::{Query, Request, State};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use percent_encoding::percent_decode_str;
use serde_json::Value;
use tidings::internal::decode_text;
use tidings::services::{Directory, Label, LookupState};
use tidings::shared::SharedRecord;
use tidings_api::text_format::redact_url_secrets;
use tidings_consul::{
    ApiRequest, KvRequest, LatestCheckOutputs, ReadRequest, ReadResponse, RequestError, WatchScope,
};

use crate::config::token_tables::Area;
use crate::consul::ConsulApi;
use crate::http::access_control::credential::Need;
use crate::http::request_body::read_body_within;
use crate::http::server::consul::plain_text_error_response;
use crate::http::state::shared_write_log::Writer;
use crate::services::NotReadyError;

/// The maximum size of a request body. It is larger than any registration that could be gossiped.
const MAX_BODY_BYTES: usize = 256 << 10;
/// The number of warnings that are remembered, so that each is logged only once.
const MAX_REMEMBERED_WARNINGS: usize = 1_000;
const NOT_JOINED_REASON: &str = "this node has not joined its cluster yet";
const ISOLATED_REASON: &str = "this node has lost contact with the other nodes, so their health is unknown";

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
        let client = Writer::of(&parts);
        let path = remove_repeated_slashes(parts.uri.path());
        let max_bytes =
            if path.starts_with("/v1/kv/") { SharedRecord::MAX_VALUE_LEN } else { MAX_BODY_BYTES };
        let body = read_body_within(body, max_bytes).await.ok_or_else(|| {
            request_error_response(RequestError::new(
                413,
                format!("the request body is larger than {max_bytes} bytes"),
            ))
        })?;
        let bad_request = |message: &str| request_error_response(RequestError::bad_request(message));
        if path == "/" {
            // Scripts and load balancers request this path to see whether the agent is up.
            return Ok("Consul Agent".into_response());
        }
        let Some(path) = path.strip_prefix("/v1/") else {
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
        let mut query = Query::<Vec<(String, String)>>::try_from_uri(&parts.uri)
            .map_err(|error| bad_request(&error.body_text()))?
            .0;
        append_header_params(&parts.headers, &mut query);
        // HEAD is handled like GET, because the server strips the response body.
        let method = if parts.method == Method::HEAD { Method::GET } else { parts.method };
        let kv_request = path
            .strip_prefix(&["kv".to_owned()])
            .map(|key| KvRequest::parse(method.as_str(), key, &query, &self.datacenter));
        if self.serves_kv
            && let Some(request) = kv_request
        {
            let request = request.map_err(request_error_response)?;
            return Ok(self.handle_kv_request(client, &method, &parts.uri, &request, &body).await);
        }
        // Most routes ignore the body. The others parse it as JSON, which refuses malformed text.
        let body = decode_text(&body).map(String::from).map_or(body, Bytes::from);
        let request = ApiRequest::parse(method.as_str(), &path, &query, &body, &self.datacenter)
            .map_err(request_error_response)?;
        if let Some(need) = need_of(&request) {
            client.credential.check(need).map_err(plain_text_error_response)?;
        }
        match request {
            ApiRequest::Question(mut read_request) => match kv_request {
                Some(Ok(request)) => self.read_disabled_kv(&request, &read_request).await,
                None | Some(Err(_)) => {
                    read_request.is_from_other_machine = client.address.is_on_other_machine();
                    self.handle_read_request(&read_request).await
                }
            },
            ApiRequest::Command(command) => {
                self.run_agent_command(command).await.map_err(request_error_response)?;
                Ok(StatusCode::OK.into_response())
            }
            ApiRequest::Change(change) => self
                .apply_write_detached(change, body)
                .await
                .map(|warnings| self.write_response(warnings))
                .map_err(request_error_response),
        }
    }

    /// Builds the response to a successful write. Few clients show headers, so the warnings are logged too.
    fn write_response(&self, warnings: Vec<String>) -> Response {
        let mut response = StatusCode::OK.into_response();
        for warning in warnings {
            if let Ok(value) = HeaderValue::try_from(&warning) {
                response.headers_mut().append("x-tidings-warning", value);
            }
            // Many clients repeat their registration every few seconds.
            self.warn_once(&warning);
        }
        response
    }

    fn warn_once(&self, warning: &str) {
        let mut logged = self.logged_warnings.lock().unwrap_or_else(PoisonError::into_inner);
        if logged.len() >= MAX_REMEMBERED_WARNINGS {
            logged.clear();
        }
        if logged.insert(warning.to_owned()) {
            tracing::warn!("{warning}");
        }
    }

    async fn handle_read_request(&self, read_request: &ReadRequest) -> Result<Response, Response> {
        if read_request.is_host_request() {
            return Ok(json_response(host_info::collect().to_string(), read_request.is_pretty));
        }
        if read_request.is_leader_request() && !self.has_leader().await? {
            return Ok(json_response(Value::from("").to_string(), false));
        }
        let reads_cluster = read_request.subject.as_ref().is_some_and(|scope| *scope != WatchScope::Nothing);
        if reads_cluster && read_request.blocking_scope().is_some() {
            // A starting agent refuses a blocking query at once, instead of after the wait.
            self.is_catalog_complete().await?;
        }
        self.wait_for_catalog_change(read_request).await?;
        let is_complete = !reads_cluster || self.is_catalog_complete().await?;
        let outputs = if read_request.shows_local_checks() {
            self.latest_check_outputs().await
        } else {
            LatestCheckOutputs::default()
        };
        let answer = self.catalog_view.respond(read_request, &outputs);
        // This comes after the read, because the view drops a node that leaves, even the local one.
        let directory = self.catalog.directory_unless_stopping().await.map_err(not_ready_response)?;
        let (index, answer) = answer.ok_or_else(|| no_leader_response(ISOLATED_REASON))?;
        let is_empty = matches!(answer.body.as_str(), "[]" | "null" | r#"{"Node":null,"Services":null}"#);
        let lists_cluster =
            read_request.subject == Some(WatchScope::All) && read_request.node_name().is_none();
        if !is_complete && (is_empty || lists_cluster) {
            // Clients drop whatever such an answer leaves out.
            return Err(no_leader_response(NOT_JOINED_REASON));
        }
        if let Some(node) = read_request.node_name().filter(|_| is_empty)
            && self.catalog.life_cycle().await.is_ok_and(|status| status.is_missing(node))
        {
            return Err(no_leader_response("that node has been missing since this agent started"));
        }
        if is_empty
            && let Some(WatchScope::Service(name)) = &read_request.subject
            && let Ok(service) = Label::new(name)
            && directory.is_pending(&service)
        {
            return Err(not_ready_response(NotReadyError::ServiceDiscoveryPending(service)));
        }
        let mut response = http_response(answer, read_request.is_pretty);
        if read_request.subject.is_some() {
            let headers = response.headers_mut();
            headers.insert("x-consul-index", index.into());
            headers.insert(
                "x-consul-knownleader",
                HeaderValue::from_static(if is_cut_off(&directory) { "false" } else { "true" }),
            );
            headers.insert("x-consul-lastcontact", 0.into());
        }
        Ok(response)
    }

    /// Returns the latest outputs of this agent's checks, which may not have been published yet.
    async fn latest_check_outputs(&self) -> LatestCheckOutputs {
        let mut outputs = LatestCheckOutputs::default();
        let local_instances = self.registry.consul_instances().await;
        for instance in local_instances.iter().filter_map(|local| local.consul_instance()) {
            for check in instance.checks() {
                outputs.insert(instance.id(), &check.id, check.status, redact_url_secrets(&check.output));
            }
        }
        outputs
    }

    /// Returns whether the [`CatalogView`](super::CatalogView) contains the instances of the whole cluster.
    /// Fails with Consul's "No cluster leader" error if the node is not yet ready to answer lookups.
    async fn is_catalog_complete(&self) -> Result<bool, Response> {
        let directory = self.catalog.directory_if_ready().await.map_err(not_ready_response)?;
        Ok(directory.has_joined() && self.catalog_view.resync_if_outdated().await)
    }

    /// Returns whether the agent names itself as the leader, which tells clients that the cluster is usable.
    async fn has_leader(&self) -> Result<bool, Response> {
        match self.catalog.directory_if_ready().await {
            Ok(directory) => Ok(!is_cut_off(&directory)),
            Err(NotReadyError::NotJoined) => Ok(false),
            Err(error) => Err(not_ready_response(error)),
        }
    }

    async fn wait_for_catalog_change(&self, read_request: &ReadRequest) -> Result<(), Response> {
        let Some(scope) = read_request.blocking_scope() else { return Ok(()) };
        let _reader_permit = self.app_state.acquire_watcher_permit().map_err(plain_text_error_response)?;
        tokio::select! {
            biased;
            problem = self.app_state.wait_for_shutdown() => Err(plain_text_error_response(problem)),
            () = self.catalog_view.wait_for_new_response(scope, read_request) => Ok(()),
        }
    }
}

/// Returns what a token must allow for `request`, or `None` for a read. The KV store checks each key for itself.
fn need_of(request: &ApiRequest) -> Option<Need> {
    match request {
        ApiRequest::Question(_) => None,
        ApiRequest::Change(_) => Some(Need::Right(Area::Services)),
        ApiRequest::Command(_) => Some(Need::FullToken),
    }
}

/// Removes the extra slashes that a base URL with a trailing slash causes. Only the first three segments are
/// affected, because a name or an ID further on may contain any slashes.
fn remove_repeated_slashes(mut path: &str) -> String {
    let mut normalized = String::new();
    for _ in 0..3 {
        let rest = path.trim_start_matches('/');
        if rest.len() == path.len() {
            break;
        }
        let (segment, remainder) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        normalized.extend(["/", segment]);
        path = remainder;
    }
    normalized + path
}

/// Translates the headers that Consul accepts in place of query parameters.
fn append_header_params(headers: &HeaderMap, query: &mut Vec<(String, String)>) {
    for (header_name, param) in [("x-consul-namespace", "ns"), ("x-consul-partition", "partition")] {
        if let Some(value) = headers.get(header_name) {
            query.push((param.to_owned(), String::from_utf8_lossy(value.as_bytes()).into_owned()));
        }
    }
    if headers.get(header::ACCEPT).is_some_and(|accept| accept.as_bytes().starts_with(b"text/plain")) {
        query.push(("format".to_owned(), "text".to_owned()));
    }
}

fn http_response(answer: ReadResponse, is_pretty: bool) -> Response {
    let mut response =
        if answer.is_json { json_response(answer.body, is_pretty) } else { answer.body.into_response() };
    *response.status_mut() = StatusCode::from_u16(answer.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    for (name, value) in answer.headers {
        // A value may quote a name from the request, which can contain characters that no header allows.
        if let Ok(value) = HeaderValue::try_from(value) {
            response.headers_mut().insert(name, value);
        }
    }
    response
}

fn is_cut_off(directory: &Directory) -> bool {
    directory.membership().state() == LookupState::CutOff
}

fn not_ready_response(error: NotReadyError) -> Response {
    match error {
        NotReadyError::NotJoined => no_leader_response(NOT_JOINED_REASON),
        NotReadyError::ServiceDiscoveryPending(service) => {
            let message = format!(
                "the instances of service {service} are still being discovered. Run `tidings status` for \
                 details"
            );
            request_error_response(RequestError::new(500, message))
        }
        NotReadyError::Leaving | NotReadyError::NodeFailed(_) => plain_text_error_response(error.into()),
    }
}

/// Builds the "No cluster leader" error, which Consul clients treat as a temporary failure.
fn no_leader_response(reason: &str) -> Response {
    let message = format!("No cluster leader: {reason}. Run `tidings status` to find out why");
    request_error_response(RequestError::new(500, message))
}

fn parse_response_body(body: &str) -> Value {
    serde_json::from_str(body).expect("the catalog answers with valid JSON")
}

fn json_response(body: String, is_pretty: bool) -> Response {
    let text = if is_pretty { format!("{:#}\n", parse_response_body(&body)) } else { body };
    ([(header::CONTENT_TYPE, "application/json")], text).into_response()
}
