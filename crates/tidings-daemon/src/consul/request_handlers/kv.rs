//! Serves the shared keys as Consul's KV store.

use std::time::Duration;

use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use tidings_consul::KvRequest;

use super::json_response;
use crate::consul::ConsulApi;
use crate::http::consul_server::plain_text_error_response;
use crate::http::problem_details::{Problem, ProblemKind};
use crate::http::shared_access::{Confirmation, DEFAULT_CONFIRMATION_WAIT, SharedRead, UNCONFIRMED_WARNING};

impl ConsulApi {
    pub(super) async fn handle_kv_request(
        &self,
        method: &Method,
        request: &KvRequest,
        body: &[u8],
    ) -> Response {
        let result = match *method {
            Method::GET => self.read_kv(request).await,
            Method::PUT => self.write_kv(request, Some(body)).await,
            _ => self.write_kv(request, None).await,
        };
        let mut response = result.unwrap_or_else(plain_text_error_response);
        // Consul's clients know only this status for a failure of the store.
        if response.status().is_server_error() {
            *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
        }
        response
    }

    async fn read_kv(&self, request: &KvRequest) -> Result<Response, Problem> {
        let state = &self.app_state;
        let is_holder = async || Ok::<_, Problem>(state.node.shared()?.status().await?.is_holder);
        // Clients take 404 for an empty configuration, but this node may not have heard of the real one yet.
        if !is_holder().await? {
            state.read_shared(&request.key, 0, Duration::ZERO).await?;
            if !is_holder().await? {
                let detail =
                    "this node knows of no shared key, so it cannot tell a new cluster from a lost store";
                let fix = "write any key once with `consul kv put`, or start a node that has the keys";
                return Err(Problem::new(ProblemKind::SharedKeysUnknown, detail, fix));
            }
        }
        let SharedRead { mut listing, warning } =
            state.read_shared(&request.key, request.index, request.wait).await?;
        listing.records.retain(|record| request.is_recursive || record.name() == request.key);
        let response = if request.is_raw {
            let headers =
                [(header::CONTENT_TYPE, "text/plain"), (header::CONTENT_SECURITY_POLICY, "sandbox")];
            listing.records.first().map(|record| (headers, record.value().to_vec()).into_response())
        } else {
            request.to_json(&listing.records).map(|json| json_response(json, request.is_pretty))
        };
        let mut response = response.unwrap_or_else(|| StatusCode::NOT_FOUND.into_response());
        let headers = response.headers_mut();
        headers.insert("x-consul-index", listing.index.into());
        headers.insert("x-consul-knownleader", HeaderValue::from_static(warning.map_or("true", |_| "false")));
        headers.insert("x-consul-lastcontact", 0.into());
        if let Some(warning) = warning {
            headers.insert("x-tidings-warning", HeaderValue::from_static(warning));
        }
        Ok(response)
    }

    async fn write_kv(&self, request: &KvRequest, value: Option<&[u8]>) -> Result<Response, Problem> {
        let shared = self.app_state.writable_shared()?;
        let writes = match value {
            Some(value) => vec![shared.set_with_flags(&request.key, value, request.flags).await?],
            None if request.is_recursive => shared.delete_prefix(&request.key).await?,
            None => vec![self.app_state.delete_shared(&request.key).await?],
        };
        if writes.is_empty() {
            self.app_state.check_empty_deletion().await?;
        }
        if self.app_state.confirm_shared(&writes, DEFAULT_CONFIRMATION_WAIT).await == Confirmation::TimedOut {
            return Err(Problem::new(
                ProblemKind::OwnerTimeout,
                UNCONFIRMED_WARNING,
                "run `tidings status` to see why",
            ));
        }
        Ok(json_response("true".to_owned(), false))
    }
}
