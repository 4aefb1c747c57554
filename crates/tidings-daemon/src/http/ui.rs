//! The page for people at `/`. Its files are in the folder `ui/page`, and part of the binary.
//!
//! The files are served below a hash of all of them, so browsers keep them for ever and never mix those of two releases.
//! They hold no data: the page asks the API for that, with the token that its user gives.

use std::sync::{Arc, LazyLock};

use aws_lc_rs::digest::{Context, SHA256};
use axum::Router;
use axum::extract::Path;
use axum::http::{HeaderName, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

use crate::http::fallback::route_not_found;
use crate::http::problem::Problem;
use crate::http::state::AppState;

/// A file of the page: its path in the folder, and what is in it.
type EmbeddedAsset = (&'static str, &'static [u8]);

macro_rules! embed_assets {
    ($($path:literal),* $(,)?) => {
        &[$(($path, include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/ui/page/", $path)))),*]
    };
}

/// What `/` answers. `ASSETS_HASH` stands in it for the hash.
const INDEX_HTML: &str = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/ui/page/index.html"));

/// All other files.
const ASSETS: &[EmbeddedAsset] = embed_assets![
    "access.js",
    "address.js",
    "agent.js",
    "alone.js",
    "api.js",
    "changes.js",
    "circle.js",
    "cluster.js",
    "demo.js",
    "destroy.js",
    "dom.js",
    "drawings.css",
    "exchanges.js",
    "facts.js",
    "failing.js",
    "feeds.js",
    "frame.js",
    "hour.js",
    "icon-open.svg",
    "icon.svg",
    "link.js",
    "lives.js",
    "lost.js",
    "main.js",
    "middle.js",
    "parts.js",
    "past.js",
    "plots.js",
    "recovery.js",
    "ring.js",
    "screens/keys.js",
    "screens/lag.js",
    "screens/messages.js",
    "screens/missing.js",
    "screens/node.js",
    "screens/nodes.js",
    "screens/overview.js",
    "screens/service.js",
    "screens/services.js",
    "screens/trace.js",
    "sections.js",
    "share.js",
    "store.js",
    "stream.js",
    "style.css",
    "tables.css",
    "tables/aside.js",
    "tables/earlier.js",
    "tables/groups.js",
    "tables/hours.js",
    "tables/instances.js",
    "tables/keys.js",
    "tables/lag.js",
    "tables/nodes.js",
    "tables/order.js",
    "tables/owned.js",
    "tables/rows.js",
    "tables/services.js",
    "tables/sheet.js",
    "tables/strokes.js",
    "tables/table.js",
    "tables/tools.js",
    "tables/when.js",
    "tables/window.js",
    "tables/witness.js",
    "tables/zones.js",
    "ticks.js",
    "topics.js",
    "verdict.js",
    "views.js",
    "voice.js",
    "words.js",
];

/// What the browser may do for the page: load its own files, and ask its own agent. Text never becomes markup.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; \
                      form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

/// The hash of all files.
static ASSETS_HASH: LazyLock<String> = LazyLock::new(|| {
    let mut context = Context::new(&SHA256);
    for (path, bytes) in ASSETS.iter().chain(&[("index.html", INDEX_HTML.as_bytes())]) {
        context.update(path.as_bytes());
        context.update(&bytes.len().to_be_bytes());
        context.update(bytes);
    }
    context.finish().as_ref().iter().take(8).map(|byte| format!("{byte:02x}")).collect()
});

/// The routes of the page.
pub(super) fn routes() -> Router<Arc<AppState>> {
    Router::new().route("/", get(get_index)).route("/ui/{release}/{*path}", get(get_asset))
}

async fn get_index() -> Response {
    let head = [
        (header::CONTENT_TYPE, "text/html; charset=utf-8"),
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
        (header::REFERRER_POLICY, "no-referrer"),
        // Another release has other files.
        (header::CACHE_CONTROL, "no-store"),
    ];
    (head, INDEX_HTML.replace("RELEASE", &ASSETS_HASH)).into_response()
}

async fn get_asset(Path((release, path)): Path<(String, String)>, uri: Uri) -> Result<Response, Problem> {
    let found = ASSETS.iter().find(|(name, _)| *name == path && release == *ASSETS_HASH);
    let Some((name, bytes)) = found else { return Err(route_not_found(uri).await) };
    let head: [(HeaderName, &str); 2] = [
        (header::CONTENT_TYPE, content_type(name)),
        (header::CACHE_CONTROL, "public, max-age=31536000, immutable"),
    ];
    Ok((head, *bytes).into_response())
}

/// The type of a file, by its name.
fn content_type(name: &str) -> &'static str {
    match name.rsplit_once('.') {
        Some((_, "js")) => "text/javascript; charset=utf-8",
        Some((_, "css")) => "text/css; charset=utf-8",
        Some((_, "svg")) => "image/svg+xml",
        _ => "application/octet-stream",
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;
    use std::path::Path;

    use super::*;

    /// The paths of all files below `folder`, with `before` in front of them.
    fn paths(folder: &Path, before: &str) -> BTreeSet<String> {
        let entries = fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("it can be read"));
        let of_one = |entry: fs::DirEntry| {
            let name = format!("{before}{}", entry.file_name().to_str().expect("a name in UTF-8"));
            let folder = entry.path();
            if folder.is_dir() { paths(&folder, &format!("{name}/")) } else { BTreeSet::from([name]) }
        };
        entries.flat_map(of_one).collect()
    }

    #[test]
    fn all_files_of_the_folder_are_served() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("ui/page");
        let named = ASSETS.iter().map(|(path, _)| (*path).to_owned()).chain(["index.html".to_owned()]);
        assert_eq!(named.collect::<BTreeSet<_>>(), paths(&folder, ""));
    }
}
