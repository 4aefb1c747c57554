//! Handlers for `/v1/keyring`, which list, install, activate and remove the keys that encrypt traffic between
//! nodes.

use std::sync::Arc;

use axum::Json;
use axum::body::Body;
use axum::extract::{Extension, State};
use axum::http::Uri;
use schemars::JsonSchema;
use serde::Deserialize;
use tidings::Member;
use tidings::internal::{MalformedText, decode_text};
use tidings_api::bodies::{self, KeyringBody};

use crate::http::access_control::ConnectionKind;
use crate::http::extractors::{PathParams, parse_query};
use crate::http::problem_details::{Problem, ProblemKind};
use crate::http::request_body::read_body_within;
use crate::http::state::AppState;

/// The maximum size of an encryption key file in a request body.
const MAX_KEY_FILE_BYTES: usize = 64 << 10;

/// The query parameters for activating or removing an encryption key.
#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct ForceParams {
    /// Whether to make the change even if it would lock nodes out of the cluster.
    #[serde(default)]
    force: bool,
}

/// The query parameters for listing encryption keys.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct KeyringFilter {
    /// Lists only the keys of the given node. Takes a node name or `@self`.
    node: Option<String>,
}

/// Handles `GET /v1/keyring`: lists the encryption keys of each node.
pub(crate) async fn list_keyrings(
    State(state): State<Arc<AppState>>,
    uri: Uri,
) -> Result<Json<Vec<KeyringBody>>, Problem> {
    let KeyringFilter { node } = parse_query(&uri)?;
    let mut keyrings = member_keyrings(&state).await?;
    keyrings.retain(|keyring| state.selects_node(node.as_deref(), &keyring.node));
    Ok(Json(keyrings))
}

/// Handles `PUT /v1/keyring`: installs the keys from the key file in the body on all nodes.
pub(crate) async fn install_encryption_keys(
    State(state): State<Arc<AppState>>,
    Extension(connection_kind): Extension<ConnectionKind>,
    body: Body,
) -> Result<Json<Vec<KeyringBody>>, Problem> {
    state.authorize_keyring_change(connection_kind)?;
    let bytes = read_body_within(body, MAX_KEY_FILE_BYTES).await.ok_or_else(|| {
        let detail = format!("the request body is incomplete or larger than {MAX_KEY_FILE_BYTES} bytes");
        Problem::new(ProblemKind::TooLarge, detail, "send the contents of a key file as the request body")
    })?;
    // A comment may have any encoding.
    state.node.install_keys(decode_text(&bytes).unwrap_or_else(MalformedText::into_lossy_text)).await?;
    member_keyrings(&state).await.map(Json)
}

/// Handles `PUT /v1/keyring/{key}`: makes all nodes encrypt with this key.
pub(crate) async fn activate_encryption_key(
    State(state): State<Arc<AppState>>,
    Extension(connection_kind): Extension<ConnectionKind>,
    PathParams(fingerprint): PathParams<String>,
    uri: Uri,
) -> Result<Json<Vec<KeyringBody>>, Problem> {
    state.authorize_keyring_change(connection_kind)?;
    state.node.use_key(fingerprint, parse_query::<ForceParams>(&uri)?.force).await?;
    member_keyrings(&state).await.map(Json)
}

/// Handles `DELETE /v1/keyring/{key}`: removes this key from all nodes.
pub(crate) async fn remove_encryption_key(
    State(state): State<Arc<AppState>>,
    Extension(connection_kind): Extension<ConnectionKind>,
    PathParams(fingerprint): PathParams<String>,
    uri: Uri,
) -> Result<Json<Vec<KeyringBody>>, Problem> {
    state.authorize_keyring_change(connection_kind)?;
    state.node.remove_key(fingerprint, parse_query::<ForceParams>(&uri)?.force).await?;
    member_keyrings(&state).await.map(Json)
}

async fn member_keyrings(state: &AppState) -> Result<Vec<KeyringBody>, Problem> {
    let members = state.node.members().await?;
    let mut node_descriptions = state.node.descriptions().await?;
    let own_keys_since = node_descriptions.get(state.node.name()).map(|description| description.keys_since);
    let to_body = |Member { name, standing: member_state, .. }: Member| {
        let description = node_descriptions.remove(&name).unwrap_or_default();
        KeyringBody {
            node: name.to_string(),
            state: bodies::MemberStateBody::from(member_state),
            saved: !description.keys_unsaved,
            // A failure to save an earlier keyring change says nothing about the latest one.
            save_failed: description.keys_save_failed && Some(description.keys_since) == own_keys_since,
            keys: description.keys,
        }
    };
    Ok(members.into_iter().map(to_body).collect())
}

impl AppState {
    /// Refuses a change to the encryption keys if a third party could have read or sent the request.
    ///
    /// A request could be read if it came from another machine over plain HTTP. Anyone could have sent it if
    /// it came over TCP while other machines can use the API without a token.
    fn authorize_keyring_change(&self, connection_kind: ConnectionKind) -> Result<(), Problem> {
        let access = self.access_control();
        if connection_kind == ConnectionKind::PlaintextRemote {
            let fix = "send the request over HTTPS, or from the agent's own machine";
            return Err(Problem::new(
                ProblemKind::WriteRefused,
                "encryption keys cannot be changed from another machine over plain HTTP",
                fix,
            ));
        }
        if connection_kind != ConnectionKind::UnixSocket && access.is_exposed_without_token(&self.api_address)
        {
            let fix = "set `api_token_file` on the agent to require a token, or connect through the \
                 agent's Unix socket";
            let detail = "the agent refuses to change encryption keys, because other machines can use its \
                 API without a token";
            return Err(Problem::new(ProblemKind::WriteRefused, detail, fix));
        }
        Ok(())
    }
}
