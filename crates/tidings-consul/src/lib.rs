//! The service discovery part of Consul's HTTP API, so that Consul clients work with a Tidings agent. This crate is
//! internal to the program `tidings`, so its Rust interface may change in any release.
//!
//! This crate does no I/O and reads no clock. [`ApiRequest`] is a parsed request, and [`RequestError`] is the
//! response to a rejected request. An [`Instance`] is a service instance that a client registered, with its
//! health [`Check`]s. Each instance is gossiped as a Tidings registration with an extra field, `consul`, for
//! the Consul-specific data. The [`Directory`] indexes the registrations of all nodes and answers each
//! [`ReadRequest`].

mod check_parser;
mod error;
mod filter;
mod health_check;
mod json_fields;
mod name_conversion;
mod request;
mod response;
mod response_items;
mod service_catalog;
mod service_instance;
mod unknown_fields;
mod warnings;

pub use check_parser::validate_check;
pub use error::RequestError;
pub use health_check::{Check, CheckKind, CheckTls, GrpcTarget, HttpCheckRequest, Status};
pub use request::{AgentCommand, ApiRequest, KvRequest, ReadRequest, WriteRequest};
pub use response::{LatestCheckOutputs, ReadResponse};
pub use service_catalog::{Directory, Host, ServiceEndpoint, WatchScope};
pub use service_instance::definition_file::directory::DefinitionDirectory;
pub use service_instance::definition_file::{DefinitionError, DefinitionOptions};
pub use service_instance::{Instance, parse_check_service_id};
