//! Handles paths under `kv/` that are not clean, because they have repeated slashes, `.` or `..`.
//!
//! Consul redirects every such request. Clients repeat a redirected write as a read, which silently loses it, so
//! only reads are redirected here.

use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

const KV_PATH: &str = "/v1/kv/";
const ESCAPED_IN_PATH: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Returns a redirect to the clean form of the decoded `key`, or `None` if it is clean.
pub(super) fn redirect_if_unclean(key: &str, uri: &Uri) -> Option<Response> {
    let path = clean_path(key);
    if path.strip_prefix(KV_PATH) == Some(key) {
        return None;
    }
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let location = format!("{}{query}", utf8_percent_encode(&path, ESCAPED_IN_PATH));
    Some((StatusCode::MOVED_PERMANENTLY, [(header::LOCATION, location)]).into_response())
}

/// Returns the clean form of `key`, or `None` if it leads out of `kv/`.
pub(super) fn clean_key(key: &str) -> Option<String> {
    clean_path(key).strip_prefix(KV_PATH).map(str::to_owned)
}

/// Returns whether `kv` is followed by nothing, or only by extra slashes, as an empty shell variable leaves it.
/// Unless those slashes were escaped, they are no longer in `key`.
pub(super) fn is_mistyped_root(key: &str, uri: &Uri) -> bool {
    key.bytes().all(|byte| byte == b'/') && (!key.is_empty() || !uri.path().ends_with("/kv/"))
}

fn clean_path(key: &str) -> String {
    let path = [KV_PATH, key].concat();
    let mut segments = Vec::new();
    for segment in path.split('/').filter(|segment| !matches!(*segment, "" | ".")) {
        if segment == ".." {
            segments.pop();
        } else {
            segments.push(segment);
        }
    }
    if path.ends_with('/') {
        segments.push("");
    }
    format!("/{}", segments.join("/"))
}
