//! Parses the requests under `kv/`, and presents shared keys as the entries of Consul's KV store.

use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};
use tidings_core::SharedRecord;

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

    /// Returns the JSON response to a read that has found `records`, or `None` if Consul would respond with 404.
    #[must_use]
    pub fn to_json(&self, records: &[SharedRecord]) -> Option<String> {
        let mut items: Vec<_> = records.iter().map(|record| self.to_item(record)).collect();
        items.dedup();
        let lists_root = self.separator.is_some() && self.key.is_empty();
        (lists_root || !items.is_empty()).then(|| Value::from(items).to_string())
    }

    fn to_item(&self, record: &SharedRecord) -> Value {
        let name = record.name();
        let Some(separator) = &self.separator else {
            let value = (!record.value().is_empty()).then(|| BASE64_STANDARD.encode(record.value()));
            let stamp = record.stamp();
            return json!({
                "LockIndex": 0, "Key": name, "Flags": record.flags(), "Value": value,
                "CreateIndex": stamp, "ModifyIndex": stamp,
            });
        };
        let rest = name.strip_prefix(&self.key).filter(|_| !separator.is_empty());
        let cut_len = rest.and_then(|rest| rest.split_once(separator)).map_or(0, |(_, cut)| cut.len());
        name[..name.len() - cut_len].into()
    }
}
