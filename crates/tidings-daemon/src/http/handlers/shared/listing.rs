//! Handles `GET /v1/shared`, which lists, browses and searches the shared keys.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::{Uri, header};
use axum::response::{AppendHeaders, IntoResponse as _, Response};
use schemars::JsonSchema;
use serde::Deserialize;
use tidings::internal::shared::{SharedItem, SharedScope, SharedStore, saved_map};
use tidings_api::bodies::shared_keys::{SharedFolderBody, SharedListBody, UNWRITTEN_INDEX};

use super::check_wait;
use super::hints::describe_unusable_map;
use crate::http::extractors::parse_query;
use crate::http::handlers::kv::write::optional_duration_serde;
use crate::http::problem_details::{Problem, ProblemKind, WARNING_HEADER};
use crate::http::state::AppState;
use crate::http::state::shared_access::{SharedRead, is_large_listing};

const DEFAULT_CHANGE_WAIT: Duration = Duration::from_secs(60);
/// The size of the values at which a listing with a limit ends.
const MAX_PAGE_BYTES: usize = 1 << 20;
/// Each word of a search is another pass over the store.
const MAX_SEARCH_WORDS: usize = 16;

#[derive(Deserialize, JsonSchema)]
pub(crate) struct SharedListParams {
    /// Lists only the keys whose names begin with this text.
    #[serde(default)]
    prefix: String,
    /// Rolls up the keys that have this text after the prefix, usually `/`, into `folders`.
    #[serde(default)]
    separator: String,
    /// Lists only the keys that have each of these words in their name, value or writer, in any letter case.
    #[serde(default)]
    search: String,
    /// Ends the listing after this many keys and folders, or after 1 MiB of values.
    limit: Option<NonZeroUsize>,
    /// Begins the listing at this name, such as the `next` of the previous response.
    #[serde(default)]
    start: String,
    /// The `index` of the previous response. The request then waits until a key under the prefix changes.
    #[serde(default)]
    index: u64,
    /// How long to wait for a change. The default is `60s`, and the maximum is one hour.
    #[serde(default, deserialize_with = "optional_duration_serde::deserialize")]
    #[schemars(with = "Option<String>")]
    wait: Option<Duration>,
}

pub(crate) async fn list_shared_keys(
    State(state): State<Arc<AppState>>,
    uri: Uri,
) -> Result<Response, Problem> {
    let params: SharedListParams = parse_query(&uri)?;
    params.check_search()?;
    let scope = SharedScope::Prefix(params.prefix.clone());
    state.wait_for_shared_change(&scope, params.index, check_wait(params.wait, DEFAULT_CHANGE_WAIT)?).await?;
    let SharedRead { store, warning } = state.read_shared().await?;
    let index = scope.index(&store);
    // A first request has the index 0.
    let may_have_seen_keys = params.index != 0;
    if index == UNWRITTEN_INDEX && may_have_seen_keys && !store.has_issued(params.index) {
        let detail = "this agent has never seen the keys that were read with that index, so they may be lost";
        let fix = "keep those keys, and start a node that has them or import a backup; to start over, \
                   send the index 0";
        return Err(Problem::new(ProblemKind::SharedKeysUnknown, detail, fix));
    }
    let mut body = SharedListBody {
        index,
        warning: warning.map(str::to_owned),
        never_written: store.is_empty(),
        unusable_map: describe_unusable_map(saved_map(&state.node)?, &store).map(str::to_owned),
        hint: state.listing_hint(&params.prefix, &store).await,
        ..SharedListBody::default()
    };
    let max_visited = params.limit.filter(|_| params.search.is_empty()).map_or(usize::MAX, NonZeroUsize::get);
    let is_large = is_large_listing(params.items(&store).take(max_visited));
    let build = move || {
        params.fill(&mut body, &store);
        // This is faster than `Json`, which writes each token through `BufMut`.
        let json = serde_json::to_vec(&body).expect("strings and numbers can be serialized");
        let warning = AppendHeaders(warning.map(|warning| (WARNING_HEADER, warning)));
        ([(header::CONTENT_TYPE, "application/json")], warning, json).into_response()
    };
    Ok(state.build_listing(is_large, build).await?)
}

impl SharedListParams {
    fn check_search(&self) -> Result<(), Problem> {
        let refuse = |detail: &str, fix| Err(Problem::new(ProblemKind::BadRequest, detail, fix));
        if self.search.split_whitespace().count() > MAX_SEARCH_WORDS {
            refuse(&format!("a search can have at most {MAX_SEARCH_WORDS} words"), "use fewer words")
        } else if !self.search.is_empty() && !self.separator.is_empty() {
            refuse("a search has no folders", "remove `separator`")
        } else {
            Ok(())
        }
    }

    fn items<'a>(&'a self, store: &'a SharedStore) -> impl Iterator<Item = SharedItem<'a>> {
        store.list(&self.prefix, &self.separator, &self.start)
    }

    fn fill(&self, body: &mut SharedListBody, store: &SharedStore) {
        let words: Vec<_> = self.search.split_whitespace().map(str::to_lowercase).collect();
        let mut bytes = 0;
        for (count, item) in self.items(store).filter(|item| has_words(*item, &words)).enumerate() {
            if self.limit.is_some_and(|limit| count >= limit.get() || bytes >= MAX_PAGE_BYTES) {
                body.next = Some(item.name().to_owned());
                break;
            }
            match item {
                SharedItem::Key(record) => {
                    bytes += record.value().len();
                    body.keys.push(record.into());
                }
                SharedItem::Folder { name, key_count } => {
                    body.folders.push(SharedFolderBody { prefix: name.to_owned(), keys: key_count });
                }
            }
        }
    }
}

fn has_words(item: SharedItem<'_>, lowercase_words: &[String]) -> bool {
    let Some(record) = item.record().filter(|_| !lowercase_words.is_empty()) else { return true };
    let value = str::from_utf8(record.value()).unwrap_or_default();
    let texts = [record.name(), record.writer(), value].map(str::to_lowercase);
    lowercase_words.iter().all(|word| texts.iter().any(|text| text.contains(word)))
}
