//! Serves the shared keys as Consul's KV store.

use axum::http::{HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use tidings::Error;
use tidings::internal::shared::{SharedScope, SharedStore, peek};
use tidings::internal::time_left_for_contact;
use tidings::shared::SharedError;
use tidings_consul::{KvRequest, ReadRequest};

use super::{json_response, kv_path};
use crate::consul::ConsulApi;
use crate::http::problem_details::{Problem, ProblemKind};
use crate::http::server::consul::plain_text_error_response;
use crate::http::state::shared_access::{
    Confirmation, DEFAULT_CONFIRMATION_WAIT, SharedRead, UNCONFIRMED_WARNING, is_large_listing,
};
use crate::http::state::shared_write_log::Writer;

/// The scope whose index an empty answer has, and whose changes wake a query that got one. Spring waits on its folders
/// in turn, most of which are empty, and relies on any write ending those waits, as it does in Consul.
const WHOLE_STORE: SharedScope = SharedScope::Prefix(String::new());

impl ConsulApi {
    pub(super) async fn handle_kv_request(
        &self,
        client: Writer,
        method: &Method,
        uri: &Uri,
        request: &KvRequest,
        body: &[u8],
    ) -> Response {
        let result = match *method {
            Method::GET => self.read_kv(request, uri).await,
            Method::PUT => self.write_kv(client, request, Some(body)).await,
            _ if request.is_recursive && kv_path::is_mistyped_root(&request.key, uri) => Err(Problem::new(
                ProblemKind::BadRequest,
                "the prefix is missing or only slashes, so nothing was deleted",
                "check for an empty variable in the path, or use /v1/kv/?recurse to delete every key",
            )),
            _ => self.write_kv(client, request, None).await,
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
            if !scope_of(request, key).is_empty(&peek(&self.app_state.node.shared()?)?) {
                let detail =
                    "a Consul client asked for shared keys that this agent has, but does not serve to it";
                let fix = "turn on the agent's `consul_kv` setting";
                self.warn_once(&format!("{detail}: {fix}"));
                return Err(Problem::new(ProblemKind::WriteRefused, detail, fix));
            }
        }
        Ok(())
    }

    /// Reads the store. Clients take 404 for an empty configuration, so a store that was never written is an error
    /// unless the cluster is known to be new.
    async fn read_unless_lost(&self) -> Result<SharedRead, Problem> {
        let mut read = self.app_state.read_shared().await?;
        if read.store.is_empty() && self.never_saved_keys {
            // A 404 has no room for a warning, so a cluster that the seeds do not know gets time to make contact.
            let wait = time_left_for_contact(&self.app_state.node).await?;
            let wait = wait.ok_or(Error::Shared(SharedError::NotJoined))?;
            if !wait.is_zero() {
                let shared = self.app_state.node.shared()?;
                self.app_state.block_on_shared(wait, shared.changed("", read.store.prefix_index(""))).await?;
                read = self.app_state.read_shared().await?;
            }
        }
        if read.store.is_empty() {
            if !self.never_saved_keys {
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

    async fn read_kv(&self, request: &KvRequest, uri: &Uri) -> Result<Response, Problem> {
        let scope = scope_of(request, request.key.clone());
        let mut read = self.read_unless_lost().await?;
        if scope.is_empty(&read.store)
            && let Some(redirect) = kv_path::redirect_if_unclean(&request.key, uri)
        {
            return Ok(redirect);
        }
        if request.index > 0 {
            let watched_scope = indexed_scope(&scope, &read.store);
            drop(read);
            self.app_state.wait_for_shared_change(&watched_scope, request.index, request.wait).await?;
            read = self.read_unless_lost().await?;
        }
        let SharedRead { store, warning } = read;
        let index = indexed_scope(&scope, &store).index(&store);
        let is_large = is_large_listing(request.items(&store));
        let request = request.clone();
        let response =
            self.app_state.build_listing(is_large, move || build_response(&request, &store)).await?;
        let mut response = response.unwrap_or_else(|| StatusCode::NOT_FOUND.into_response());
        let headers = response.headers_mut();
        headers.insert("x-consul-index", index.into());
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
        let store = self.app_state.read_shared().await?.store;
        let is_empty = |key: &str| scope_of(request, key.to_owned()).is_empty(&store);
        if is_empty(&request.key) && !is_empty(&clean_key) {
            let detail = "the path has repeated slashes, `.` or `..`, so nothing was deleted";
            let fix = format!("check for an empty variable in the path, or delete {clean_key:?}");
            return Err(Problem::new(ProblemKind::BadRequest, detail, &fix));
        }
        Ok(())
    }

    async fn write_kv(
        &self,
        client: Writer,
        request: &KvRequest,
        value: Option<&[u8]>,
    ) -> Result<Response, Problem> {
        let key = request.key.clone();
        let writes = if let Some(value) = value {
            self.app_state.set_shared(client, key, (value.into(), request.flags)).await?
        } else {
            self.app_state.writable_shared()?;
            self.refuse_if_reads_are_redirected(request).await?;
            self.app_state.delete_shared(client, scope_of(request, key)).await?
        };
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

/// Returns the scope whose index the answer to a read of `scope` has.
fn indexed_scope(scope: &SharedScope, store: &SharedStore) -> SharedScope {
    if scope.is_empty(store) { WHOLE_STORE } else { scope.clone() }
}

/// Returns the response to a read of `store`, or `None` if it finds nothing.
fn build_response(request: &KvRequest, store: &SharedStore) -> Option<Response> {
    if request.is_raw {
        let headers = [(header::CONTENT_TYPE, "text/plain"), (header::CONTENT_SECURITY_POLICY, "sandbox")];
        Some((headers, request.items(store).next()?.record()?.value().to_vec()).into_response())
    } else {
        Some(json_response(request.to_json(store)?, request.is_pretty))
    }
}

fn scope_of(request: &KvRequest, key: String) -> SharedScope {
    if request.is_recursive { SharedScope::Prefix(key) } else { SharedScope::Key(key) }
}
