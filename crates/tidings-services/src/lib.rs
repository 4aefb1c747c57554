//! Service discovery, key routing, load balancing and rate limiting, computed from a Tidings node's view of
//! its cluster. This crate is internal and has no supported interface: use the crate `tidings` instead.
//!
//! This crate performs no I/O: it reads no clock, opens no socket and runs no node. The caller passes in the
//! node's state. The crate `tidings` does that for you, and re-exports the types that programs need.
//!
//! - An [`Instance`] is a running copy of a service. Its node publishes it as a [`Registration`] under one of
//!   the node's own keys, and [`collect_instances`] reads the instances of all nodes.
//! - A [`Directory`] decides which instances a lookup returns, and how requests are divided among zones.
//! - A [`Membership`] holds the [`LookupState`]: whether the local node is starting, stopping or cut off.
//! - A [`Ring`] assigns keys to members by rendezvous hashing, so all nodes that know the same members find
//!   the same owners. A [`BoundedLoadRing`] also skips overloaded owners.
//! - A [`Picker`] is a client-side load balancer, which chooses the instance for each request.
//! - A [`Quota`](limit::Quota) is one node's share of a cluster-wide rate limit.

mod address_reuse;
mod bounded_load_ring;
mod dns_label;
mod instance_drain;
mod instance_index;
#[doc(hidden)]
pub mod internal;
mod isolation;
pub mod limit;
mod load_balancer;
mod lost_health_check;
pub mod machine;
mod membership;
mod node_description;
mod registration;
mod rendezvous_ring;
mod service_directory;
mod service_entry;
mod service_instance;
mod service_name;
pub mod spread_model;
mod zone_aware_balancer;
mod zone_routing;

pub use address_reuse::displaced_nodes;
pub use bounded_load_ring::{Assignment, BoundedLoadRing};
pub use dns_label::{Label, LabelError};
pub use instance_drain::{clear_drained, mark_drained};
pub use isolation::{ContactHistory, Isolation};
pub use load_balancer::{BalancingStrategy, ParseStrategyError, Picker};
pub use lost_health_check::{mark_check_lost, mark_unregistered};
pub use membership::{LookupState, MemberStatus, Membership, decide_state};
pub use node_description::NodeDescription;
pub use registration::{Health, InvalidRegistration, Registration, load_key};
pub use rendezvous_ring::{Ring, RingMemberSpec};
pub use service_directory::{ClientKind, Directory, LookupError};
pub use service_instance::{Instance, Load, collect_instances};
pub use service_name::ServiceName;
pub use zone_aware_balancer::ZoneAwarePicker;
pub use zone_routing::{TrafficShare, ZonePreference};
