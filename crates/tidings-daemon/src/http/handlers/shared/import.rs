//! Handles `POST /v1/shared`, which imports keys or previews that.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::{Body, HttpBody as _};
use axum::extract::State;
use axum::http::{HeaderMap, Uri};
use axum::response::{IntoResponse as _, Response};
use futures_util::StreamExt as _;
use http_body_util::Limited;
use schemars::JsonSchema;
use serde::Deserialize;
use tidings::internal::check_deleted_prefix;
use tidings::internal::shared::{PackedKeys, SharedEffect, effects, import_packed, preview_import};
use tidings::shared::SharedRecord;
use tidings_api::bodies::shared_keys::{
    MAX_IMPORT_BYTES, MAX_LISTED_CHANGES, SharedEffectBody, SharedEffectCountsBody, SharedImportResultBody,
};
use tidings_api::shared_import::{self, ImportError, Parser};
use tokio::task::spawn_blocking;

use super::{Outcome, confirmation_wait};
use crate::config::token_tables::Area;
use crate::http::access_control::credential::Need;
use crate::http::extractors::parse_query;
use crate::http::handlers::kv::write::optional_duration_serde;
use crate::http::problem_details::{Problem, ProblemKind};
use crate::http::request_body::check_declared_length;
use crate::http::state::AppState;
use crate::http::state::shared_write_log::{Writer, write_and_log};

/// The size of a body up to which an import does not wait for larger ones, which take turns to bound the memory.
const MAX_SMALL_IMPORT_BYTES: u64 = 1 << 20;

#[derive(Deserialize, JsonSchema)]
pub(crate) struct SharedImportParams {
    /// How long to wait for another node to confirm the import. The default is `10s`, and the maximum is one hour.
    #[serde(default, deserialize_with = "optional_duration_serde::deserialize")]
    #[schemars(with = "Option<String>")]
    wait: Option<Duration>,
    /// Replaces only this folder, such as `app/`: deletes its keys that the import lacks, and ignores the import's other
    /// keys. The prefix must not end in a letter or a digit, and the import must have a key under it.
    prune: Option<String>,
    /// Writes nothing, and lists the keys that would be added, changed and deleted. Any token that can read may do this.
    #[serde(default)]
    dry_run: bool,
    /// Allows a dry run on an agent that is cut off, whose keys may be out of date.
    #[serde(default)]
    stale: bool,
    /// Restores a backup: also works while the agent waits for keys that no live node has, and ends that wait.
    #[serde(default)]
    restore: bool,
}

pub(crate) async fn import_shared_keys(
    State(state): State<Arc<AppState>>,
    client: Writer,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let SharedImportParams { wait, prune, dry_run, stale, restore } = parse_query(&uri)?;
    let wait = confirmation_wait(wait, &headers)?;
    if !dry_run {
        client.credential.check(Need::Right(Area::Shared))?;
    }
    let shared = if dry_run { state.node.shared()? } else { state.writable_shared()? };
    let is_small = body.size_hint().upper().is_some_and(|len| len <= MAX_SMALL_IMPORT_BYTES);
    let turn = if is_small { None } else { Some(state.import_turn.lock().await) };
    let mut keys = read_import(body).await?;
    let mut ignored = None;
    if let Some(prefix) = &prune {
        check_deleted_prefix(prefix)?;
        ignored = shared_import::restrict_to_prefix(&mut keys, prefix).map_err(to_problem)?;
    }
    let hint = state.first_write_hint().await.filter(|_| !keys.is_empty());
    if dry_run {
        if state.is_leaving() {
            return Err(Problem::node_leaving());
        }
        let batch = preview_import(&shared, keys, prune, restore).await?;
        if !stale && !state.catalog.life_cycle().await?.is_in_contact() {
            return Err(Problem::new(
                ProblemKind::SharedKeysUnknown,
                "this node is cut off from its cluster, so the preview may be wrong",
                "preview at another agent, remove the machines that are gone for good, or pass --stale (`stale=true`)",
            ));
        }
        let changes = Some(batch.effects().filter_map(describe_effect).collect());
        return Ok(
            Json(SharedImportResultBody { ignored, changes, hint, ..count(batch.effects()) }).into_response()
        );
    }
    // A restore declares the whole store complete.
    let scopes = restore.then_some("").into_iter().chain(prune.as_deref());
    scopes
        .chain(keys.iter().map(|(name, ..)| name))
        .try_for_each(|name| client.credential.check_shared(name))?;
    let writes =
        write_and_log(client, async move { import_packed(&shared, keys, prune, restore).await }).await?;
    drop(turn);
    let Outcome { status, confirmed, warning } = state.confirm_shared(&writes, wait).await.into();
    let applied = effects(&writes).filter_map(describe_effect).take(MAX_LISTED_CHANGES).collect();
    let result =
        SharedImportResultBody { ignored, applied, confirmed, warning, hint, ..count(effects(&writes)) };
    Ok((status, Json(result)).into_response())
}

async fn read_import(body: Body) -> Result<PackedKeys, Problem> {
    let too_large = || {
        let detail = format!("the import is incomplete or larger than {MAX_IMPORT_BYTES} bytes");
        Problem::new(
            ProblemKind::TooLarge,
            detail,
            "send the values in `value_base64`, or use `tidings shared import`",
        )
    };
    let body = check_declared_length(body, MAX_IMPORT_BYTES).ok_or_else(too_large)?;
    let mut chunks = Body::new(Limited::new(body, MAX_IMPORT_BYTES)).into_data_stream();
    let mut parser = Parser::default();
    let mut bytes = Vec::new();
    while let Some(chunk) = chunks.next().await {
        bytes.extend_from_slice(&chunk.map_err(|_| too_large())?);
        if bytes.len() >= Parser::CHUNK_LEN {
            if let Err(error) = parser.push(&bytes) {
                // Many clients read no response until they have sent the whole body.
                tokio::spawn(async move { while let Some(Ok(_)) = chunks.next().await {} });
                return Err(to_problem(error));
            }
            bytes.clear();
        }
    }
    let finish = move || parser.push(&bytes).and_then(|()| parser.finish()).map_err(to_problem);
    spawn_blocking(finish).await.map_err(|_| tidings::Error::Stopped)?
}

fn to_problem(error: ImportError) -> Problem {
    let is_too_large = matches!(error, ImportError::TooLarge(_));
    let kind = if is_too_large { ProblemKind::InsufficientStorage } else { ProblemKind::BadRequest };
    Problem::new(kind, format!("invalid import: {error}"), error.fix())
}

/// Returns the result of an unconfirmed import with these `effects`.
fn count<'a>(effects: impl Iterator<Item = (&'a SharedRecord, SharedEffect)>) -> SharedImportResultBody {
    let mut imported = 0;
    let mut counts = SharedEffectCountsBody::default();
    for (record, effect) in effects {
        imported += usize::from(!record.is_deleted());
        match effect {
            SharedEffect::Added => counts.added += 1,
            SharedEffect::Changed => counts.changed += 1,
            SharedEffect::Deleted => counts.deleted += 1,
            SharedEffect::Unchanged => {}
        }
    }
    SharedImportResultBody {
        imported,
        ignored: None,
        counts,
        changes: None,
        applied: Vec::new(),
        confirmed: false,
        warning: None,
        hint: None,
    }
}

fn describe_effect((record, effect): (&SharedRecord, SharedEffect)) -> Option<SharedEffectBody> {
    let action = match effect {
        SharedEffect::Added => "add",
        SharedEffect::Changed => "change",
        SharedEffect::Deleted => "delete",
        SharedEffect::Unchanged => return None,
    };
    Some(SharedEffectBody { key: record.name().to_owned(), action: action.to_owned() })
}
