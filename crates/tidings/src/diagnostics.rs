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

pub use tidings_core::{ArrivalPath, NodeView, StreamEnd, TraceArrival};

pub use crate::cluster_queries::{ClusterViews, Trace};
pub use crate::doctor::{AddressDiagnosis, ClockDifference, Diagnosis, SeedDiagnosis, StreamDiagnosis};
pub use crate::gossip_exchange_log::Exchange;
pub use crate::status::{
    BlockedStream, Contact, Counters, DiskHealth, Encryption, SeedContact, StateSize, Status, Traffic,
    UnknownEncryption,
};
