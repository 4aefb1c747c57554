//! The request paths that are exempt from some access checks: the web UI, the OpenAPI document and the
//! monitoring routes.

/// The path of the OpenAPI document.
pub(crate) const OPENAPI_PATH: &str = "/openapi.json";

/// The path prefix of the web UI's assets. A content hash follows it.
const UI_ASSET_PREFIX: &str = "/ui/";

/// Returns whether `path` is the web UI's page or one of its assets.
pub(super) fn is_ui_path(path: &str) -> bool {
    path == "/" || path.starts_with(UI_ASSET_PREFIX)
}

/// The paths of the health probes and metrics, which are exempt from the `Host` header allowlist. They report
/// the node's health and expose no key-value data.
pub(crate) const MONITORING_PATHS: [&str; 3] = ["/livez", "/readyz", "/metrics"];

/// Returns whether `path` is one of the [`MONITORING_PATHS`].
pub(crate) fn is_monitoring_path(path: &str) -> bool {
    MONITORING_PATHS.contains(&path)
}
