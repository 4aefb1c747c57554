//! Reports that show whether a node is healthy, and why it is not.
//!
//! | Question | Report |
//! |---|---|
//! | What is wrong with this node, and how can it be fixed? | [`Status`], from [`Node::status`] |
//! | Could a node with these settings start and reach its seeds? | [`Diagnosis`], from [`Builder::diagnose`] |
//! | Do all nodes have the same view of the cluster? | [`ClusterViews`], from [`Node::query_views`] |
//! | How long does a write take to reach each node? | [`Trace`], from [`Node::trace`] |
//!
//! [`Builder::diagnose`]: crate::Builder::diagnose
//! [`Node::query_views`]: crate::Node::query_views
//! [`Node::status`]: crate::Node::status
//! [`Node::trace`]: crate::Node::trace

mod contested_names;
pub(crate) mod doctor;
pub(crate) mod gossip_exchange_log;
pub(crate) mod node_methods;
mod runtime_stalls;
pub(crate) mod seed_contacts;
pub(crate) mod socket_errors;
pub(crate) mod status;
pub(crate) mod status_builder;

pub use tidings_core::{ArrivalPath, NodeView, StreamEnd, TraceArrival};

pub use crate::encryption::mode::{Encryption, UnknownEncryption};
pub use crate::topics::cluster_queries::{ClusterViews, Trace};
pub use doctor::{AddressDiagnosis, ClockDifference, Diagnosis, SeedDiagnosis, StreamDiagnosis};
pub use gossip_exchange_log::Exchange;
pub use status::{BlockedStream, Contact, Counters, DiskHealth, SeedContact, StateSize, Status, Traffic};
