//! The service half of Consul's HTTP API, so that its clients work with an agent of Tidings.
//!
//! It is pure: no clock, socket or file. [`ApiRequest`] is what a request asks for, and [`RequestError`] the answer to what is not done. An
//! [`Instance`] is what a client registered, with its [`Check`]s. It becomes a registration of Tidings with one more field,
//! `consul`, which has what is Consul's alone. The [`Directory`] reads the registrations of all nodes, and answers each
//! [`ReadRequest`].

mod check;
mod compat;
mod directory;
mod error;
mod fields;
mod filter;
mod instance;
mod names;
mod request;
mod response;

pub use check::{Check, CheckKind, HttpCheckRequest, Status};
pub use directory::{Directory, Host, WatchScope};
pub use error::RequestError;
pub use instance::{Instance, parse_check_service_id};
pub use request::{ApiRequest, ReadRequest, WriteRequest};

// Earlier names, which programs may still use.
#[doc(hidden)]
pub use {
    ApiRequest as Asked, CheckKind as Kind, HttpCheckRequest as Request, ReadRequest as Question,
    RequestError as Refusal, WatchScope as Subject, WriteRequest as Change,
    parse_check_service_id as service_of,
};
