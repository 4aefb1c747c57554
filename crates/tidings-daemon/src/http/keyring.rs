//! Routes for the keys that encrypt what goes between nodes.

use std::sync::Arc;

use axum::Json;
use axum::body::{Body, to_bytes};
use axum::extract::{Extension, Query, State};
use axum::http::Uri;
use schemars::JsonSchema;
use serde::Deserialize;
use tidings::Member;
use tidings_api::body::{self, HolderBody};

use crate::http::access::Way;
use crate::http::problem::{Kind, Problem};
use crate::http::state::Desk;
use crate::http::target::{Path, spelled_out};

/// How many bytes of a key file are read.
const BODY: usize = 64 << 10;

/// How to change a key.
#[derive(Debug, Deserialize, JsonSchema)]
pub(super) struct Force {
    /// Whether to do it even if that locks nodes out.
    #[serde(default)]
    force: bool,
}

impl Force {
    fn read(uri: &Uri) -> Result<bool, Problem> {
        let asked = Query::<Self>::try_from_uri(&spelled_out(uri)).map(|Query(Self { force })| force);
        asked.map_err(|error| {
            Problem::new(Kind::BadRequest, error.body_text(), "ask with ?force=true, or without")
        })
    }
}

/// `GET /v1/keyring`.
pub(super) async fn list(State(desk): State<Arc<Desk>>) -> Result<Json<Vec<HolderBody>>, Problem> {
    holders(&desk).await.map(Json)
}

/// `PUT /v1/keyring`, with the text of a key file.
pub(super) async fn install(
    State(desk): State<Arc<Desk>>,
    Extension(way): Extension<Way>,
    body: Body,
) -> Result<Json<Vec<HolderBody>>, Problem> {
    desk.guard_keys(way)?;
    let bytes = to_bytes(body, BODY).await.map_err(|_| {
        let detail = format!("the keys did not arrive whole, or have more than {BODY} bytes");
        Problem::new(Kind::TooLarge, detail, "send the text of a key file")
    })?;
    desk.node.install_keys(String::from_utf8_lossy(&bytes)).await?;
    holders(&desk).await.map(Json)
}

/// `PUT /v1/keyring/{key}`: all nodes encrypt with this key.
pub(super) async fn use_key(
    State(desk): State<Arc<Desk>>,
    Extension(way): Extension<Way>,
    Path(key): Path<String>,
    uri: Uri,
) -> Result<Json<Vec<HolderBody>>, Problem> {
    desk.guard_keys(way)?;
    desk.node.use_key(key, Force::read(&uri)?).await?;
    holders(&desk).await.map(Json)
}

/// `DELETE /v1/keyring/{key}`.
pub(super) async fn remove(
    State(desk): State<Arc<Desk>>,
    Extension(way): Extension<Way>,
    Path(key): Path<String>,
    uri: Uri,
) -> Result<Json<Vec<HolderBody>>, Problem> {
    desk.guard_keys(way)?;
    desk.node.remove_key(key, Force::read(&uri)?).await?;
    holders(&desk).await.map(Json)
}

async fn holders(desk: &Desk) -> Result<Vec<HolderBody>, Problem> {
    let members = desk.node.members().await?;
    let mut about = desk.node.about().await?;
    let since = about.get(desk.node.name()).map(|own| own.keys_since);
    let holder = |Member { name, standing, .. }: Member| {
        let about = about.remove(&name).unwrap_or_default();
        HolderBody {
            node: name.to_string(),
            state: body::State::from(standing),
            saved: !about.keys_unsaved,
            // What it says of an earlier change is no news of this one.
            save_failed: about.keys_save_failed && Some(about.keys_since) == since,
            keys: about.keys,
        }
    };
    Ok(members.into_iter().map(holder).collect())
}

impl Desk {
    /// Refuses to change keys for a request that others could have sent or read.
    fn guard_keys(&self, way: Way) -> Result<(), Problem> {
        let access = self.access();
        if way == Way::Network {
            let fix = "ask on the agent's own machine, over HTTPS, or over the Unix socket";
            return Err(Problem::new(Kind::Refused, "keys don't travel over plain HTTP", fix));
        }
        if way != Way::Socket && access.is_open_to_others(&self.api) {
            let fix = "ask for a token (api_token_file), or use the Unix socket";
            let detail = "other machines can use this API without a token, so it changes no keys";
            return Err(Problem::new(Kind::Refused, detail, fix));
        }
        Ok(())
    }
}
