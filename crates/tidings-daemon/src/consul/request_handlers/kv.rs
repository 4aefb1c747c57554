//! Serves the shared keys as Consul's KV store.

use axum::http::{HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use futures_util::FutureExt as _;
use tidings::internal::shared::{SharedScope, peek, peek_index};
use tidings_consul::{KvRequest, ReadRequest};
use tokio::time::Instant;

use super::{json_response, kv_path};
use crate::consul::ConsulApi;
use crate::consul::new_cluster::NewClusterCheck;
use crate::http::problem_details::{Problem, ProblemKind};
use crate::http::server::consul::plain_text_error_response;
use crate::http::state::shared_access::{
    Confirmation, DEFAULT_CONFIRMATION_WAIT, SharedRead, UNCONFIRMED_WARNING,
};

/// The scope whose index an empty answer has, and whose changes wake a query that got one. Spring waits on its folders
/// in turn, most of which are empty, and relies on any write ending those waits, as it does in Consul.
const WHOLE_STORE: SharedScope = SharedScope::Prefix(String::new());

impl ConsulApi {
    pub(super) async fn handle_kv_request(
        &self,
        method: &Method,
        uri: &Uri,
        request: &KvRequest,
        body: &[u8],
    ) -> Response {
        let result = match *method {
            Method::GET => self.read_kv(request, uri).await,
            Method::PUT => self.write_kv(request, Some(body)).await,
            _ if request.is_recursive && kv_path::is_mistyped_root(&request.key, uri) => Err(Problem::new(
                ProblemKind::BadRequest,
                "the prefix is missing or only slashes, so nothing was deleted",
                "check for an empty variable in the path, or use /v1/kv/?recurse to delete every key",
            )),
            _ => self.write_kv(request, None).await,
        };
        let mut response = result.unwrap_or_else(plain_text_error_response);
        // Consul's clients know only this status for a failure of the store.
        if response.status().is_server_error() {
            *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
        }
        response
    }

    /// Answers a read without `consul_kv` as an empty store would, unless that would deny an existing key.
    pub(super) async fn read_disabled_kv(
        &self,
        request: &KvRequest,
        read_request: &ReadRequest,
    ) -> Result<Response, Response> {
        self.refuse_if_held(request).map_err(plain_text_error_response)?;
        let response = self.handle_read_request(read_request).await?;
        // The key may have been written during a blocking query.
        self.refuse_if_held(request).map_err(plain_text_error_response)?;
        Ok(response)
    }

    fn refuse_if_held(&self, request: &KvRequest) -> Result<(), Problem> {
        for key in [request.key.clone()].into_iter().chain(kv_path::clean_key(&request.key)) {
            if !peek(&self.app_state.node.shared()?, &scope_of(request, key))?.records.is_empty() {
                let detail =
                    "a Consul client asked for shared keys that this agent has, but does not serve to it";
                let fix = "turn on the agent's `consul_kv` setting";
                self.warn_once(&format!("{detail}: {fix}"));
                return Err(Problem::new(ProblemKind::WriteRefused, detail, fix));
            }
        }
        Ok(())
    }

    /// Reads `scope`. Clients take 404 for an empty configuration, so a store that was never written is an error
    /// unless the cluster is known to be new.
    async fn read_unless_lost(&self, scope: &SharedScope) -> Result<SharedRead, Problem> {
        let read = match &self.new_cluster_check {
            Some(check) => self.read_once_checked(scope, check).await?,
            None => self.read_kv_scope(scope).await?,
        };
        if read.listing.is_never_written {
            if self.new_cluster_check.is_none() {
                let detail = "this node knows of no shared key, and has no data directory or one with an unusable \
                              map, so it cannot tell a new cluster from a lost store";
                let fix = "start a node that has the keys, or import a backup; only if the cluster is new, \
                           write any key once with `consul kv put`";
                return Err(Problem::new(ProblemKind::SharedKeysUnknown, detail, fix));
            }
            self.warn_once(
                "Consul clients are told that the KV store is empty, because no known node has ever had a shared \
                 key: that is normal in a new cluster, but if every disk was lost, import a backup",
            );
        }
        Ok(read)
    }

    /// Reads `scope`, and returns a store that was never written only once `check` has found the cluster new.
    async fn read_once_checked(
        &self,
        scope: &SharedScope,
        check: &NewClusterCheck,
    ) -> Result<SharedRead, Problem> {
        let deadline = check.deadline();
        let mut has_waited = false;
        loop {
            let is_new = check.is_new();
            let read = self.read_kv_scope(scope).await;
            match &read {
                Ok(SharedRead { listing, .. }) if is_new || !listing.is_never_written => return read,
                Ok(_) if !has_waited => {}
                Ok(_) => {
                    let detail = "this node knows of no shared key, but has only just met its cluster";
                    return Err(Problem::new(
                        ProblemKind::SharedKeysUnknown,
                        detail,
                        "try again in a few seconds",
                    ));
                }
                Err(_) => return read,
            }
            let wait = deadline.saturating_duration_since(Instant::now());
            self.app_state.block_on_shared(wait, check.ended().map(Ok)).await?;
            has_waited = true;
        }
    }

    /// Reads `scope`, and gives an empty answer the index of the [`WHOLE_STORE`].
    async fn read_kv_scope(&self, scope: &SharedScope) -> Result<SharedRead, Problem> {
        // This index is read first, because a later one could cover a key that the answer lacks.
        let store_index = peek_index(&self.app_state.node.shared()?, &WHOLE_STORE)?;
        let mut read = self.app_state.read_shared(scope).await?;
        if read.listing.records.is_empty() {
            read.listing.index = read.listing.index.max(store_index);
        }
        Ok(read)
    }

    async fn read_kv(&self, request: &KvRequest, uri: &Uri) -> Result<Response, Problem> {
        let scope = scope_of(request, request.key.clone());
        let mut read = self.read_unless_lost(&scope).await?;
        if read.listing.records.is_empty()
            && let Some(redirect) = kv_path::redirect_if_unclean(&request.key, uri)
        {
            return Ok(redirect);
        }
        if request.index > 0 {
            // A client may send a key's `ModifyIndex`, which is its stamp, in place of the index.
            let has_current_stamp = !request.is_recursive
                && read.listing.records.iter().any(|record| record.stamp() == request.index);
            let known_index = if has_current_stamp { read.listing.index } else { request.index };
            let watched_scope = if read.listing.records.is_empty() { WHOLE_STORE } else { scope.clone() };
            drop(read);
            self.app_state.wait_for_shared_change(&watched_scope, known_index, request.wait).await?;
            read = self.read_unless_lost(&scope).await?;
        }
        let SharedRead { listing, warning } = read;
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

    /// Refuses a deletion that matches nothing, although a read of its path is redirected to existing keys.
    async fn refuse_if_reads_are_redirected(&self, request: &KvRequest) -> Result<(), Problem> {
        let Some(clean_key) = kv_path::clean_key(&request.key).filter(|key| *key != request.key) else {
            return Ok(());
        };
        let literal = self.app_state.read_shared(&scope_of(request, request.key.clone())).await?;
        let clean = self.app_state.read_shared(&scope_of(request, clean_key.clone())).await?;
        if literal.listing.records.is_empty() && !clean.listing.records.is_empty() {
            let detail = "the path has repeated slashes, `.` or `..`, so nothing was deleted";
            let fix = format!("check for an empty variable in the path, or delete {clean_key:?}");
            return Err(Problem::new(ProblemKind::BadRequest, detail, &fix));
        }
        Ok(())
    }

    async fn write_kv(&self, request: &KvRequest, value: Option<&[u8]>) -> Result<Response, Problem> {
        let shared = self.app_state.writable_shared()?;
        if value.is_none() {
            self.refuse_if_reads_are_redirected(request).await?;
        }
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

fn scope_of(request: &KvRequest, key: String) -> SharedScope {
    if request.is_recursive { SharedScope::Prefix(key) } else { SharedScope::Key(key) }
}
