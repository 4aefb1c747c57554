//! How a node enters and leaves a cluster: it checks that its name is free, joins, departs, and is forgotten.

pub(crate) mod join_progress;
pub(crate) mod join_tracker;
pub(crate) mod leave_handler;
pub(crate) mod leave_state;
pub(crate) mod name_checker;
pub(crate) mod name_claims;
pub(crate) mod name_conflict;
pub(crate) mod retention;
