//! Service discovery in the agent.
//!
//! [`ServiceRegistry`] manages this node's own instances: it publishes them, runs their health checks and
//! saves them for the next start. [`ServiceCatalog`] answers lookups about the instances of all nodes.

pub(crate) mod catalog;
mod definition;
mod detached_tasks;
mod draining;
mod health_check;
mod health_state;
mod registry;
mod remote_checks;
mod restart_detection;
mod saved_files;
mod saver;
mod startup;
mod store;
mod ttl_heartbeat;
mod warnings;

pub use catalog::{InstanceFilter, NotReadyError, ServiceCatalog};
pub(crate) use definition::{LocalInstance, RegistrationSource, ServiceDefinition, parse_service_tables};
#[cfg(feature = "consul")]
pub(crate) use detached_tasks::DetachedTasks;
#[cfg(feature = "consul")]
pub(crate) use health_check::{CheckError, http, sleep_restarting_on_pause, tcp};
pub(crate) use health_check::{CheckSchedule, HealthCheck};
#[cfg(feature = "consul")]
pub(crate) use registry::UpdateEffect;
pub use registry::{LocalInstanceStatus, ServiceRegistry};
pub(crate) use remote_checks::RemoteCheckCache;
pub use startup::StartupInstances;
