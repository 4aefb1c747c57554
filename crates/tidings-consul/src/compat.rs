//! The names of earlier releases, so that existing programs keep compiling.
//!
//! Everything here is hidden from the documentation. The crate root re-exports the aliases, and each method
//! forwards to its current name.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;

use serde_json::Value;
use tidings_services::Registration;

use crate::{ApiRequest, Check, Directory, Instance, ReadRequest, RequestError, Status};

#[doc(hidden)]
pub use crate::{
    ApiRequest as Asked, CheckKind as Kind, HttpCheckRequest as Request, ReadRequest as Question,
    RequestError as Refusal, WatchScope as Subject, WriteRequest as Change,
    parse_check_service_id as service_of,
};

#[doc(hidden)]
impl Status {
    pub fn named(name: &str) -> Option<Self> {
        Self::from_name(name)
    }
}

#[doc(hidden)]
impl Check {
    pub fn is_like(&self, other: &Self) -> bool {
        self.has_same_definition(other)
    }
}

#[doc(hidden)]
impl Directory {
    pub fn hear(&mut self, node: &str, key: &str, version: u64, value: Option<&[u8]>, now: u64) {
        self.apply_key_update(node, key, version, value, now);
    }

    pub fn keep_only(&mut self, there: &BTreeSet<(String, String)>, now: u64) {
        self.retain_keys(there, now);
    }

    pub fn forget(&mut self, node: &str, now: u64) {
        self.forget_node(node, now);
    }

    pub fn version(&self, node: &str, key: &str) -> Option<u64> {
        self.key_version(node, key)
    }

    pub fn own_key(&self, id: &str) -> Option<&str> {
        self.local_instance_key(id)
    }
}

#[doc(hidden)]
impl Instance {
    pub fn read(body: &[u8]) -> Result<Self, RequestError> {
        Self::from_register_body(body)
    }

    pub fn go_on_from(&mut self, former: &Self, replaced: bool) {
        self.inherit_state_from(former, replaced);
    }

    pub fn hear(&mut self, check: &str, status: Status, output: &str, now: u64) -> Option<bool> {
        self.record_check_result(check, status, output, now)
    }

    pub fn set_reason(&mut self, reason: &str) {
        self.set_maintenance_reason(reason);
    }

    pub fn registration(&mut self, address: Result<Option<IpAddr>, String>) -> Registration {
        self.build_registration(address)
    }

    pub fn told(&self) -> Value {
        self.consul_field_json()
    }
}

#[doc(hidden)]
impl ApiRequest {
    pub fn read(
        method: &str,
        path: &[String],
        query: &[(String, String)],
        body: &[u8],
        datacenter: &str,
    ) -> Result<Self, RequestError> {
        Self::parse(method, path, query, body, datacenter)
    }
}

#[doc(hidden)]
impl ReadRequest {
    pub fn is_for_leader(&self) -> bool {
        self.is_leader_request()
    }
}

#[doc(hidden)]
impl RequestError {
    pub fn bad(text: impl Into<String>) -> Self {
        Self::bad_request(text)
    }

    pub fn denied(why: impl fmt::Display) -> Self {
        Self::permission_denied(why)
    }

    pub fn not_ttl(id: &str) -> Self {
        Self::not_a_ttl_check(id)
    }
}
