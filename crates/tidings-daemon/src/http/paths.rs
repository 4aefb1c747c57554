//! The paths that access control treats specially.

/// Where the document is.
pub(super) const DOCUMENT_PATH: &str = "/openapi.json";

/// Where the files are, before the hash.
const FOLDER: &str = "/ui/";

/// Whether `path` is the page or one of its files.
pub(super) fn is_of_page(path: &str) -> bool {
    path == "/" || path.starts_with(FOLDER)
}

/// Routes for supervisors, which are answered under any host name. They tell how the node is, and show no keys.
pub(super) const OPEN: [&str; 3] = ["/livez", "/readyz", "/metrics"];

/// Whether a path is answered under any host name.
pub(super) fn is_open(path: &str) -> bool {
    OPEN.contains(&path)
}
