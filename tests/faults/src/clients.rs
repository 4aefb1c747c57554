//! The clients that use the agents during a run, and record their answers.

pub(crate) mod agent_api;
pub(crate) mod ballast;
pub(crate) mod event_mirror;
pub(crate) mod poll_pace;
pub(crate) mod service_lookup;
pub(crate) mod service_polling;
pub(crate) mod service_registration;
pub(crate) mod shared_ledger;
pub(crate) mod workload;
