//! Service discovery in the agent.
//!
//! [`ServiceRegistry`] manages this node's own instances: it publishes them, runs their health checks and
//! saves them for the next start. [`ServiceCatalog`] answers lookups about the instances of all nodes.

mod background_saver;
mod balancer_cache;
pub(crate) mod catalog;
mod definition;
mod detached_tasks;
mod disk_format;
mod disk_store;
mod health_check;
mod hostname_lookup;
mod instance;
mod listening_sockets;
mod local_instance;
mod registry;
mod remote_check_results;
mod restart_detection;
mod restart_record;
mod scheduler;
mod startup_instances;
#[cfg(all(test, feature = "consul"))]
mod test_instances;
mod ttl_heartbeat;

pub use catalog::{InstanceFilter, NotReadyError, ServiceCatalog};
pub(crate) use definition::{ServiceDefinition, parse_service_tables};
pub(crate) use health_check::{CheckSchedule, HealthCheck, kill_check_processes};
pub(crate) use instance::NO_LISTENER_REASON;
pub(crate) use local_instance::{LocalInstance, RegistrationSource};
#[cfg(feature = "consul")]
pub(crate) use registry::{ConsulWrite, ConsulWriteError};
pub use registry::{LocalInstanceStatus, ServiceRegistry};
pub(crate) use registry::{RegisterError, Replace};
pub(crate) use remote_check_results::RemoteCheckCache;
pub use startup_instances::StartupInstances;
