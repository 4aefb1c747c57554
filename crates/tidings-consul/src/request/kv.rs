//! Parses the requests under `kv/`, and presents shared keys as the entries of Consul's KV store.

use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::Serialize;
use tidings_core::{SharedItem, SharedRecord, SharedStore};

use super::query_params::QueryParams;
use super::{ReadEndpoint, ReadRequest};
use crate::error::RequestError;
use crate::service_catalog::WatchScope;

/// A request to Consul's KV store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KvRequest {
    /// The key, or the prefix if the request is recursive.
    pub key: String,
    /// Whether the request concerns all keys that begin with `key`.
    pub is_recursive: bool,
    /// The number that a write stores with its value.
    pub flags: u64,
    /// The index that a blocking query has already seen, or 0.
    pub index: u64,
    /// The maximum duration of a blocking query.
    pub wait: Duration,
    /// Whether a read asks for the bare value.
    pub is_raw: bool,
    /// Whether a read asks for indented JSON.
    pub is_pretty: bool,
    /// `Some` if a read lists only names. Each is cut after the first separator that follows the prefix.
    separator: Option<String>,
}

impl KvRequest {
    /// Parses a `GET`, `PUT` or `DELETE`. `path` holds the decoded segments after `/v1/kv/`.
    ///
    /// # Errors
    /// Returns the error response for a malformed request, and for one that needs a lock or a comparison.
    pub fn parse(
        method: &str,
        path: &[String],
        query: &[(String, String)],
        datacenter: &str,
    ) -> Result<Self, RequestError> {
        if !matches!(method, "GET" | "PUT" | "DELETE") {
            return Err(RequestError::new(
                405,
                format!("method {method} not allowed: use GET, PUT or DELETE"),
            ));
        }
        let query = QueryParams(query);
        // As in Consul, these parameters count whatever their value is.
        let has = |name: &str| query.first_value(name).is_some();
        if let Some(param) = ["cas", "acquire", "release"].into_iter().find(|param| has(param)) {
            return Err(RequestError::permission_denied(format_args!(
                "Tidings does not support `{param}`, because a cluster without a leader cannot order concurrent \
                 writes: write without it, or keep this key in another system"
            )));
        }
        query.reject_unsupported(method != "GET")?;
        let ReadRequest { index, wait, is_pretty, .. } = ReadRequest::from_query_params(
            ReadEndpoint::MissingKvKey,
            Some(WatchScope::Nothing),
            &query,
            datacenter,
        )?;
        let lists_names = method == "GET" && has("keys");
        let is_recursive = lists_names || method != "PUT" && has("recurse");
        let key = path.join("/");
        if key.is_empty() && !is_recursive {
            return Err(RequestError::bad_request("Missing key name"));
        }
        let flags = query.first_value("flags").map_or(Ok(0), str::parse);
        let flags =
            flags.map_err(|_| RequestError::bad_request("Invalid flags: use an unsigned 64-bit integer"))?;
        let separator = lists_names.then(|| query.first_value("separator").unwrap_or_default().to_owned());
        Ok(Self {
            key,
            is_recursive,
            flags,
            index,
            wait,
            is_raw: has("raw") && !is_recursive,
            is_pretty,
            separator,
        })
    }

    /// Returns what a read finds in `store`.
    pub fn items<'a>(&'a self, store: &'a SharedStore) -> impl Iterator<Item = SharedItem<'a>> {
        // A name sorts before all others that begin with it.
        let items = store.list(&self.key, self.separator.as_deref().unwrap_or_default(), "");
        items.take_while(|item| self.is_recursive || item.name() == self.key)
    }

    /// Returns the JSON response to a read of `store`, or `None` if Consul would respond with 404.
    #[must_use]
    pub fn to_json(&self, store: &SharedStore) -> Option<String> {
        let mut items = self.items(store).peekable();
        let lists_root = self.separator.is_some() && self.key.is_empty();
        if items.peek().is_none() && !lists_root {
            return None;
        }
        let json = if self.separator.is_some() {
            serde_json::to_string(&Vec::from_iter(items.map(SharedItem::name)))
        } else {
            serde_json::to_string(&Vec::from_iter(
                items.filter_map(SharedItem::record).map(|record| KvEntry::new(record, store)),
            ))
        };
        Some(json.expect("strings and numbers can be serialized"))
    }
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct KvEntry<'a> {
    lock_index: u64,
    key: &'a str,
    flags: u64,
    value: Option<String>,
    create_index: u64,
    modify_index: u64,
}

impl<'a> KvEntry<'a> {
    fn new(record: &'a SharedRecord, store: &SharedStore) -> Self {
        // Clients compare this with the `X-Consul-Index` of an earlier response, to find the changed keys.
        let index = store.key_index(record.name());
        Self {
            lock_index: 0,
            key: record.name(),
            flags: record.flags(),
            value: (!record.value().is_empty()).then(|| BASE64_STANDARD.encode(record.value())),
            create_index: index,
            modify_index: index,
        }
    }
}
