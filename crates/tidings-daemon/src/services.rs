//! Service discovery in the agent.
//!
//! [`ServiceRegistry`] manages this node's own instances: it publishes them, runs their health checks and
//! saves them for the next start. [`ServiceCatalog`] answers lookups about the instances of all nodes.

mod background_saver;
pub(crate) mod catalog;
mod definition;
mod detached_tasks;
mod disk_format;
mod disk_store;
mod draining;
mod health_check;
mod health_state;
mod registry;
mod remote_check_results;
mod restart_detection;
mod startup_instances;
mod status_warnings;
mod ttl_heartbeat;

pub use catalog::{InstanceFilter, NotReadyError, ServiceCatalog};
pub(crate) use definition::{LocalInstance, RegistrationSource, ServiceDefinition, parse_service_tables};
#[cfg(feature = "consul")]
pub(crate) use detached_tasks::DetachedTasks;
pub(crate) use health_check::{CheckSchedule, HealthCheck};
#[cfg(feature = "consul")]
pub(crate) use health_check::{consul::run_check as run_consul_check, sleep_for_unpaused_duration};
#[cfg(feature = "consul")]
pub(crate) use registry::UpdatePersistence;
pub use registry::{LocalInstanceStatus, ServiceRegistry};
pub(crate) use remote_check_results::RemoteCheckCache;
pub use startup_instances::StartupInstances;
