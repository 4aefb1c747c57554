//! What a run records, and how its findings are classified and reported.

pub(crate) mod batch;
pub(crate) mod finding_class;
pub(crate) mod history_file;
pub(crate) mod late_shares;
pub(crate) mod report;
pub(crate) mod run_history;
pub(crate) mod time_set;
