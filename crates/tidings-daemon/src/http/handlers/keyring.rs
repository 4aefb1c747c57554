//! Handlers for `/v1/keyring`, which list, install, activate and remove the keys that encrypt traffic between
//! nodes.

use std::sync::Arc;

use axum::Json;
use axum::body::Body;
use axum::extract::{FromRequestParts, State};
use axum::http::Uri;
use axum::http::request::Parts;
use schemars::JsonSchema;
use serde::Deserialize;
use tidings::Member;
use tidings::internal::{MalformedText, decode_text, is_current_key};
use tidings_api::bodies::{self, CURRENT_KEY_HEADER, KeyringBody};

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
    _: MayChangeKeys,
    body: Body,
) -> Result<Json<Vec<KeyringBody>>, Problem> {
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
    _: MayChangeKeys,
    PathParams(fingerprint): PathParams<String>,
    uri: Uri,
) -> Result<Json<Vec<KeyringBody>>, Problem> {
    state.node.use_key(fingerprint, parse_query::<ForceParams>(&uri)?.force).await?;
    member_keyrings(&state).await.map(Json)
}

/// Handles `DELETE /v1/keyring/{key}`: removes this key from all nodes.
pub(crate) async fn remove_encryption_key(
    State(state): State<Arc<AppState>>,
    _: MayChangeKeys,
    PathParams(fingerprint): PathParams<String>,
    uri: Uri,
) -> Result<Json<Vec<KeyringBody>>, Problem> {
    state.node.remove_key(fingerprint, parse_query::<ForceParams>(&uri)?.force).await?;
    member_keyrings(&state).await.map(Json)
}

async fn member_keyrings(state: &AppState) -> Result<Vec<KeyringBody>, Problem> {
    let members = state.node.members().await?;
    let mut node_descriptions = state.node.descriptions().await?;
    let own_keys_since = node_descriptions.get(state.node.name()).map(|description| description.keys_since);
    let access = state.access_control();
    let key_file = access.key_file.as_ref().filter(|_| !access.has_tokens());
    let to_body = |Member { name, standing: member_state, .. }: Member| {
        let description = node_descriptions.remove(&name).unwrap_or_default();
        KeyringBody {
            node: name.to_string(),
            state: bodies::MemberStateBody::from(member_state),
            saved: !description.keys_unsaved,
            // A failure to save an earlier keyring change says nothing about the latest one.
            save_failed: description.keys_save_failed && Some(description.keys_since) == own_keys_since,
            keys: description.keys,
            key_file: key_file.filter(|_| name == *state.node.name()).map(|file| file.display().to_string()),
        }
    };
    Ok(members.into_iter().map(to_body).collect())
}

/// An extractor that refuses a change of the encryption keys if a third party could have read or sent the request.
///
/// Whoever installs a key can join the cluster from anywhere, so access to an API without tokens is not enough.
pub(crate) struct MayChangeKeys;

impl FromRequestParts<Arc<AppState>> for MayChangeKeys {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &Arc<AppState>) -> Result<Self, Problem> {
        let connection_kind = parts.extensions.get().copied().unwrap_or(ConnectionKind::PlaintextRemote);
        if connection_kind == ConnectionKind::PlaintextRemote {
            let fix = "send the request over HTTPS, or from the agent's own machine";
            return Err(Problem::new(
                ProblemKind::WriteRefused,
                "encryption keys cannot be changed from another machine over plain HTTP",
                fix,
            ));
        }
        // The middleware has already checked the token.
        if connection_kind == ConnectionKind::UnixSocket || state.access_control().has_tokens() {
            return Ok(Self);
        }
        let key = parts.headers.get(CURRENT_KEY_HEADER).and_then(|value| value.to_str().ok());
        match is_current_key(&state.node, key.unwrap_or_default().to_owned()).await {
            // The handler explains that there are no keys to change.
            Ok(true) | Err(tidings::Error::NoKeys) => return Ok(Self),
            Ok(false) => {}
            Err(error) => return Err(error.into()),
        }
        Err(Problem::new(
            ProblemKind::MissingKey,
            "this agent has no API token, so a change of its encryption keys needs one of the current keys",
            "run `tidings keyring` on the agent's machine, as a user who can read its key file, and keep a current key \
             in that file; over HTTP, send such a key in the header `Tidings-Key`",
        ))
    }
}
