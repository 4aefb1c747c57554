//! The programs that run on the protocol: requests, queries, topics and descriptions.
//!
//! A program keeps what other nodes need to know in reserved keys of its node's state. It acts through a
//! [`ProgramKernel`](crate::gossiper::kernel::ProgramKernel), which gives it its own data and no other program's.

pub(crate) mod description;
pub(crate) mod query;
pub(crate) mod request;
pub(crate) mod topic;

use crate::programs::description::DescriptionChanges;
use crate::programs::query::QueriesState;
use crate::programs::request::RequestsState;
use crate::programs::topic::Topic;
use crate::programs::topic::state::TopicsState;
use crate::types::name::NodeId;
use crate::types::version::Generation;

/// The data of all programs.
#[derive(Debug)]
pub(crate) struct ProgramStates {
    pub requests: RequestsState,
    pub queries: QueriesState,
    pub topics: TopicsState,
    pub descriptions: DescriptionChanges,
}

impl ProgramStates {
    /// Drops what is kept of the forgotten node `id`. Readers are told of the topics that were still `open` there.
    pub(crate) fn forget_node(&mut self, id: NodeId, open: Vec<Topic>) {
        self.topics.forget_node(id, open);
        self.requests.forget_node(id);
    }

    /// Starts this node's incarnation `generation`.
    pub(crate) fn begin_incarnation(&mut self, generation: Generation) {
        self.topics.begin_incarnation(generation);
        self.requests.begin_incarnation(generation);
    }
}

/// The data of one program.
pub(crate) trait ProgramState {
    /// Returns this program's part of `all`.
    fn select(all: &mut ProgramStates) -> &mut Self;
}

impl ProgramState for RequestsState {
    fn select(all: &mut ProgramStates) -> &mut Self {
        &mut all.requests
    }
}

impl ProgramState for QueriesState {
    fn select(all: &mut ProgramStates) -> &mut Self {
        &mut all.queries
    }
}

impl ProgramState for TopicsState {
    fn select(all: &mut ProgramStates) -> &mut Self {
        &mut all.topics
    }
}

impl ProgramState for DescriptionChanges {
    fn select(all: &mut ProgramStates) -> &mut Self {
        &mut all.descriptions
    }
}
