//! The table of routes, and what is derived from it: the OpenAPI document and the rules for query parameters.

mod builder;
mod openapi;
pub(super) mod query_rules;
pub(super) mod table;
