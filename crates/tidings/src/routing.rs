//! Assigns keys to nodes or instances, for programs that shard or replicate data.
//!
//! A [`Ring`] uses rendezvous hashing, so nodes that know the same members compute the same assignment
//! without coordination. [`Node::ring`](crate::Node::ring) builds one from the cluster's members. A
//! [`BoundedLoadRing`] also moves requests away from a member that is overloaded.

pub use tidings_services::{Assignment, BoundedLoadRing, Ring, RingMemberSpec};
