//! Serves the web UI at `/`. Its files are in the directory `ui/page`, and are embedded in the binary.
//!
//! Each asset's URL contains a hash of all files. Browsers can therefore cache the assets forever, and never
//! mix assets from two releases. The assets hold no cluster data. The page fetches that data from the API,
//! with the token that the user enters.

use std::sync::{Arc, LazyLock};

use aws_lc_rs::digest::{Context, SHA256};
use axum::Router;
use axum::extract::Path;
use axum::http::{HeaderName, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

use crate::http::handlers::fallback::route_not_found;
use crate::http::problem_details::Problem;
use crate::http::state::AppState;

/// One file of the web UI: its path within `ui/page`, and its contents.
type EmbeddedAsset = (&'static str, &'static [u8]);

macro_rules! embed_assets {
    ($($path:literal),* $(,)?) => {
        &[$(($path, include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/ui/page/", $path)))),*]
    };
}

/// The page served at `/`. Its placeholder `RELEASE` is replaced by [`ASSETS_HASH`].
const INDEX_HTML: &str = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/ui/page/index.html"));

/// All files of the web UI except `index.html`.
const ASSETS: &[EmbeddedAsset] = embed_assets![
    "announcer.js",
    "api.js",
    "auth.js",
    "changes.js",
    "circle-caption.js",
    "circle.js",
    "cluster.js",
    "components.js",
    "confirmation.js",
    "connection.js",
    "demo.js",
    "dom.js",
    "drawings.css",
    "endpoints.js",
    "exchanges.js",
    "facts.js",
    "failing-services.js",
    "format.js",
    "geometry.js",
    "icon-open.svg",
    "icon.svg",
    "key-editor.js",
    "key-metadata.js",
    "layout.js",
    "line-endings.js",
    "main.js",
    "overview-rows.js",
    "poller.js",
    "recovery.js",
    "responses.js",
    "routes.js",
    "screens/keys.js",
    "screens/lag.js",
    "screens/messages.js",
    "screens/node.js",
    "screens/nodes.js",
    "screens/not-found.js",
    "screens/overview.js",
    "screens/service.js",
    "screens/services.js",
    "screens/trace.js",
    "shared-keys.js",
    "shared-listing.js",
    "single-node.js",
    "sse.js",
    "store.js",
    "style.css",
    "tab-leader.js",
    "tables.css",
    "tables/columns.js",
    "tables/evidence.js",
    "tables/grouping.js",
    "tables/instance-columns.js",
    "tables/key-columns.js",
    "tables/lag-analysis.js",
    "tables/lag-matrix.js",
    "tables/node-columns.js",
    "tables/node-history.js",
    "tables/node-resources.js",
    "tables/node-rows.js",
    "tables/node-strip.js",
    "tables/nodes-sidebar.js",
    "tables/service-columns.js",
    "tables/table.js",
    "tables/timeline-column.js",
    "tables/timestamps.js",
    "tables/toolbar.js",
    "tables/virtual-scroll.js",
    "tables/zone-rows.js",
    "ticks.js",
    "timeline-chart.js",
    "timeline.js",
    "topics.js",
    "trace-plots.js",
    "unreachable.js",
    "verdict.js",
    "views.js",
];

/// The content security policy of the web UI. The page may only load its own files and call its own agent.
/// The policy also forbids inserting strings into the page as HTML.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; \
                      form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

/// A hash of all files of the web UI, which is part of each asset's URL.
static ASSETS_HASH: LazyLock<String> = LazyLock::new(|| {
    let mut context = Context::new(&SHA256);
    for (path, bytes) in ASSETS.iter().chain(&[("index.html", INDEX_HTML.as_bytes())]) {
        context.update(path.as_bytes());
        context.update(&bytes.len().to_be_bytes());
        context.update(bytes);
    }
    context.finish().as_ref().iter().take(8).map(|byte| format!("{byte:02x}")).collect()
});

/// Returns the router for the web UI's page and assets.
pub(crate) fn routes() -> Router<Arc<AppState>> {
    Router::new().route("/", get(get_index)).route("/ui/{release}/{*path}", get(get_asset))
}

async fn get_index() -> Response {
    let headers = [
        (header::CONTENT_TYPE, "text/html; charset=utf-8"),
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
        (header::REFERRER_POLICY, "no-referrer"),
        // The page must not be cached, because another release has different asset URLs.
        (header::CACHE_CONTROL, "no-store"),
    ];
    (headers, INDEX_HTML.replace("RELEASE", &ASSETS_HASH)).into_response()
}

async fn get_asset(Path((assets_hash, path)): Path<(String, String)>, uri: Uri) -> Result<Response, Problem> {
    let asset = ASSETS.iter().find(|(name, _)| *name == path && assets_hash == *ASSETS_HASH);
    let Some((name, bytes)) = asset else { return Err(route_not_found(uri).await) };
    let headers: [(HeaderName, &str); 2] = [
        (header::CONTENT_TYPE, content_type(name)),
        (header::CACHE_CONTROL, "public, max-age=31536000, immutable"),
    ];
    Ok((headers, *bytes).into_response())
}

/// Returns the media type of an asset, from its file extension.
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

    /// Returns the relative paths of all files under `folder`, each starting with `prefix`.
    fn list_files_recursively(folder: &Path, prefix: &str) -> BTreeSet<String> {
        let entries = fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("it can be read"));
        let entry_paths = |entry: fs::DirEntry| {
            let name = format!("{prefix}{}", entry.file_name().to_str().expect("a name in UTF-8"));
            let path = entry.path();
            if path.is_dir() {
                list_files_recursively(&path, &format!("{name}/"))
            } else {
                BTreeSet::from([name])
            }
        };
        entries.flat_map(entry_paths).collect()
    }

    #[test]
    fn embeds_every_file_of_the_page_directory() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("ui/page");
        let embedded_paths =
            ASSETS.iter().map(|(path, _)| (*path).to_owned()).chain(["index.html".to_owned()]);
        assert_eq!(embedded_paths.collect::<BTreeSet<_>>(), list_files_recursively(&folder, ""));
    }
}
