//! The programs that run on the protocol: requests, queries, topics and descriptions.
//!
//! A program keeps what other nodes need to know in reserved keys of its node's state. It acts through a
//! [`Kernel`](crate::gossiper::kernel::Kernel), which gives it its own data and no other program's.

pub(crate) mod description;
pub(crate) mod query;
pub(crate) mod request;
pub(crate) mod topic;

use crate::programs::description::Descriptions;
use crate::programs::query::Queries;
use crate::programs::request::Requests;
use crate::programs::topic::Topic;
use crate::programs::topic::topics::Topics;
use crate::types::name::NodeId;
use crate::types::version::Generation;

/// The data of all programs.
#[derive(Debug)]
pub(crate) struct Programs {
    pub requests: Requests,
    pub queries: Queries,
    pub topics: Topics,
    pub descriptions: Descriptions,
}

impl Programs {
    /// Drops what is kept of the forgotten node `id`. Readers are told of the topics that were still `open` there.
    pub(crate) fn forget(&mut self, id: NodeId, open: Vec<Topic>) {
        self.topics.forget(id, open);
        self.requests.forget(id);
    }

    /// Starts this node's incarnation `generation`.
    pub(crate) fn begin_life(&mut self, generation: Generation) {
        self.topics.begin_own_life(generation);
        self.requests.begin_life(generation);
    }
}

/// The data of one program.
pub(crate) trait ProgramData {
    /// Returns this program's part of `all`.
    fn select(all: &mut Programs) -> &mut Self;
}

impl ProgramData for Requests {
    fn select(all: &mut Programs) -> &mut Self {
        &mut all.requests
    }
}

impl ProgramData for Queries {
    fn select(all: &mut Programs) -> &mut Self {
        &mut all.queries
    }
}

impl ProgramData for Topics {
    fn select(all: &mut Programs) -> &mut Self {
        &mut all.topics
    }
}

impl ProgramData for Descriptions {
    fn select(all: &mut Programs) -> &mut Self {
        &mut all.descriptions
    }
}
