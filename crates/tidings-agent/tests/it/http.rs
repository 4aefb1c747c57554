//! Tests of the native HTTP API.

mod access_control;
mod basic_routes;
mod body_limits;
mod change_timeline;
mod counters;
mod departed_publishers;
pub(crate) mod event_stream;
mod key_reads;
mod metrics;
mod openapi;
mod pubsub_topics;
mod query_params;
pub(crate) mod shared_keys;
mod token_rights;
mod web_ui;
