//! Tests of writing keys, and of keeping them on disk.

mod change_request_allowlist;
mod change_requests;
mod disk_failures;
mod prefix_replacement;
mod shared_keys;
