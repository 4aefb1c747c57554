//! Routes for the keys that encrypt what goes between nodes.

use std::sync::Arc;

use axum::Json;
use axum::body::{Body, to_bytes};
use axum::extract::{Extension, Query, State};
use axum::http::Uri;
use schemars::JsonSchema;
use serde::Deserialize;
use tidings::Member;
use tidings_api::body::{self, KeyringBody};

use crate::http::access::ConnectionKind;
use crate::http::extract::{PathParams, normalize_flags};
use crate::http::problem::{Problem, ProblemKind};
use crate::http::state::AppState;

/// How many bytes of a key file are read.
const MAX_KEY_FILE_BYTES: usize = 64 << 10;

/// How to change a key.
#[derive(Debug, Deserialize, JsonSchema)]
pub(super) struct ForceParams {
    /// Whether to do it even if that locks nodes out.
    #[serde(default)]
    force: bool,
}

impl ForceParams {
    fn parse_force_flag(uri: &Uri) -> Result<bool, Problem> {
        let asked = Query::<Self>::try_from_uri(&normalize_flags(uri)).map(|Query(Self { force })| force);
        asked.map_err(|error| {
            Problem::new(ProblemKind::BadRequest, error.body_text(), "ask with ?force=true, or without")
        })
    }
}

/// `GET /v1/keyring`.
pub(super) async fn list_keyrings(
    State(desk): State<Arc<AppState>>,
) -> Result<Json<Vec<KeyringBody>>, Problem> {
    member_keyrings(&desk).await.map(Json)
}

/// `PUT /v1/keyring`, with the text of a key file.
pub(super) async fn install_keys(
    State(desk): State<Arc<AppState>>,
    Extension(way): Extension<ConnectionKind>,
    body: Body,
) -> Result<Json<Vec<KeyringBody>>, Problem> {
    desk.authorize_key_change(way)?;
    let bytes = to_bytes(body, MAX_KEY_FILE_BYTES).await.map_err(|_| {
        let detail = format!("the keys did not arrive whole, or have more than {MAX_KEY_FILE_BYTES} bytes");
        Problem::new(ProblemKind::TooLarge, detail, "send the text of a key file")
    })?;
    desk.node.install_keys(String::from_utf8_lossy(&bytes)).await?;
    member_keyrings(&desk).await.map(Json)
}

/// `PUT /v1/keyring/{key}`: all nodes encrypt with this key.
pub(super) async fn use_key(
    State(desk): State<Arc<AppState>>,
    Extension(way): Extension<ConnectionKind>,
    PathParams(key): PathParams<String>,
    uri: Uri,
) -> Result<Json<Vec<KeyringBody>>, Problem> {
    desk.authorize_key_change(way)?;
    desk.node.use_key(key, ForceParams::parse_force_flag(&uri)?).await?;
    member_keyrings(&desk).await.map(Json)
}

/// `DELETE /v1/keyring/{key}`.
pub(super) async fn remove_key(
    State(desk): State<Arc<AppState>>,
    Extension(way): Extension<ConnectionKind>,
    PathParams(key): PathParams<String>,
    uri: Uri,
) -> Result<Json<Vec<KeyringBody>>, Problem> {
    desk.authorize_key_change(way)?;
    desk.node.remove_key(key, ForceParams::parse_force_flag(&uri)?).await?;
    member_keyrings(&desk).await.map(Json)
}

async fn member_keyrings(desk: &AppState) -> Result<Vec<KeyringBody>, Problem> {
    let members = desk.node.members().await?;
    let mut about = desk.node.descriptions().await?;
    let since = about.get(desk.node.name()).map(|own| own.keys_since);
    let holder = |Member { name, standing, .. }: Member| {
        let about = about.remove(&name).unwrap_or_default();
        KeyringBody {
            node: name.to_string(),
            state: body::MemberStateBody::from(standing),
            saved: !about.keys_unsaved,
            // What it says of an earlier change is no news of this one.
            save_failed: about.keys_save_failed && Some(about.keys_since) == since,
            keys: about.keys,
        }
    };
    Ok(members.into_iter().map(holder).collect())
}

impl AppState {
    /// Refuses to change keys for a request that others could have sent or read.
    fn authorize_key_change(&self, way: ConnectionKind) -> Result<(), Problem> {
        let access = self.access();
        if way == ConnectionKind::PlainRemote {
            let fix = "ask on the agent's own machine, over HTTPS, or over the Unix socket";
            return Err(Problem::new(ProblemKind::Refused, "keys don't travel over plain HTTP", fix));
        }
        if way != ConnectionKind::UnixSocket && access.is_exposed_without_token(&self.api_address) {
            let fix = "ask for a token (api_token_file), or use the Unix socket";
            let detail = "other machines can use this API without a token, so it changes no keys";
            return Err(Problem::new(ProblemKind::Refused, detail, fix));
        }
        Ok(())
    }
}
