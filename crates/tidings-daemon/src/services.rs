//! The services that an agent knows. It registers those of its own node, checks them, and saves them for the next
//! start.

pub(crate) mod catalog;
mod check;
mod checks;
mod counter;
mod detached;
mod drained;
mod draining;
mod heartbeat;
mod registry;
mod saved;
mod saver;
mod startup;
mod store;
mod troubles;
mod wanted;

pub use catalog::{Catalog, Choice, Unknown};
pub(crate) use check::{Check, Checked};
#[cfg(feature = "consul")]
pub(crate) use check::{Fault, http, tcp, watch_for};
pub(crate) use checks::Checks;
#[cfg(feature = "consul")]
pub(crate) use detached::DetachedTasks;
#[cfg(feature = "consul")]
pub(crate) use registry::Effect;
pub use registry::{Known, Registry};
pub use startup::AtStart;
pub(crate) use wanted::{Own, Source, Wanted, listed};
