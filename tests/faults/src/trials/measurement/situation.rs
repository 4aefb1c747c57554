//! The list of situations that can be measured.

use std::fmt;

use anyhow::Result;
use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use super::cluster::{Cluster, SeedState};
use super::{costs, health_delays, join_delays};
use crate::trials::name_of;
use crate::trials::summary::Sample;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
pub(super) enum Situation {
    /// A withdrawal follows a value of 60 kB, and only the path from its owner is slow (32 kbit/s)
    SlowPath,
    /// A node joins 3 MB of state, and one of three seeds is limited to 128 kbit/s
    SlowSeed,
    /// The same after the owner has collected a tombstone, so that its state is sent as one reset
    SlowSeedReset,
    /// A node joins 400 kB of state, and the paths from three of four seeds drop packets over 1,300 bytes
    LowMtuSeeds,
    /// A withdrawal follows 3.6 MB of writes, and the observer's link carries 256 kbit/s
    WriteBacklog,
    /// An instance fails, recovers and drains behind 200 kB of messages a second, on a link of 1 Mbit/s
    MessageBacklog,
    /// The same behind 1,000 messages of 200 bytes a second, on a fast link that drops TCP
    MessageBacklogNoTcp,
    /// A node whose own link carries 1 Mbit/s joins 400 kB of state through four seeds
    SlowJoinerShort,
    /// The same with 3 MB and three seeds
    SlowJoinerLong,
    /// The same with 3 MB in one reset
    SlowJoinerReset,
    /// The traffic of a node that joins 400 kB of incompressible state over good links
    JoinBytes,
    /// The traffic of a node that joins a cluster with 1,000 service instances
    CatalogBytes,
    /// The traffic of each of five idle nodes
    IdleBytes,
}

impl Situation {
    /// Returns whether the goal is relative to a baseline executable.
    pub(super) fn is_cost(self) -> bool {
        self >= Self::SlowJoinerShort
    }

    pub(super) fn measure(self, cluster: &Cluster<'_>) -> Result<Vec<Sample>> {
        match self {
            Self::SlowPath => health_delays::slow_path(cluster),
            Self::SlowSeed => join_delays::slow_seed(cluster, SeedState::LargeOwner),
            Self::SlowSeedReset => join_delays::slow_seed(cluster, SeedState::LargeReset),
            Self::LowMtuSeeds => join_delays::low_mtu_seeds(cluster),
            Self::WriteBacklog => health_delays::write_backlog(cluster),
            Self::MessageBacklog => health_delays::message_backlog(cluster),
            Self::MessageBacklogNoTcp => health_delays::message_backlog_without_tcp(cluster),
            Self::SlowJoinerShort => costs::slow_joiner(cluster, SeedState::SmallOwners),
            Self::SlowJoinerLong => costs::slow_joiner(cluster, SeedState::LargeOwner),
            Self::SlowJoinerReset => costs::slow_joiner(cluster, SeedState::LargeReset),
            Self::JoinBytes => costs::join_bytes(cluster),
            Self::CatalogBytes => costs::catalog_bytes(cluster),
            Self::IdleBytes => costs::idle_bytes(cluster),
        }
    }
}

impl fmt::Display for Situation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&name_of(self))
    }
}
