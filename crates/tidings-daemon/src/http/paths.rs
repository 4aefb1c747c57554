//! The paths that access control treats specially.

/// Where the document is.
pub(super) const OPENAPI_PATH: &str = "/openapi.json";

/// Where the files are, before the hash.
const UI_ASSET_PREFIX: &str = "/ui/";

/// Whether `path` is the page or one of its files.
pub(super) fn is_ui_path(path: &str) -> bool {
    path == "/" || path.starts_with(UI_ASSET_PREFIX)
}

/// Routes for supervisors, which are answered under any host name. They tell how the node is, and show no keys.
pub(super) const MONITORING_PATHS: [&str; 3] = ["/livez", "/readyz", "/metrics"];

/// Whether a path is answered under any host name.
pub(super) fn is_monitoring_path(path: &str) -> bool {
    MONITORING_PATHS.contains(&path)
}
