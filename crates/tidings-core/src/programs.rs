//! The features built on top of the gossip protocol, called *programs*: requests, queries, topics, shared
//! keys and node descriptions.
//!
//! A program stores what other nodes need to know in reserved keys of its own node, so ordinary gossip
//! replicates it. It acts through a [`ProgramKernel`](crate::gossiper::kernel::ProgramKernel), which gives it
//! access to its own state but to no other program's.

// Rustdoc lists the methods of `Gossiper` in this order, and the blank lines keep rustfmt from sorting it.
pub(crate) mod topic;

pub(crate) mod write_request;

pub(crate) mod query;

pub(crate) mod shared;

pub(crate) mod node_description;

use crate::programs::node_description::DescriptionChanges;
use crate::programs::query::QueriesState;
use crate::programs::shared::SharedState;
use crate::programs::topic::departures::ForgottenPublisher;
use crate::programs::topic::state::TopicsState;
use crate::programs::write_request::RequestsState;
use crate::types::node_name::NodeId;
use crate::types::version::Generation;

/// The local state of each program (a feature built on gossip): requests, queries, topics, shared keys
/// and node descriptions.
#[derive(Debug)]
pub(crate) struct ProgramStates {
    pub requests: RequestsState,
    pub queries: QueriesState,
    pub topics: TopicsState,
    pub shared: SharedState,
    pub descriptions: DescriptionChanges,
}

impl ProgramStates {
    /// Drops what the programs (features built on gossip, such as topics) store about the forgotten node
    /// `id`, except for its `remains` as a publisher.
    pub(crate) fn forget_node(&mut self, id: NodeId, remains: Option<ForgottenPublisher>) {
        self.topics.forget_node(id, remains);
        self.requests.forget_node(id);
        if let Some(shared) = &mut self.shared {
            shared.forget_node(id);
        }
    }

    /// Notifies the programs (features built on gossip, such as topics) that this node has started a new
    /// incarnation with the given `generation`.
    pub(crate) fn begin_incarnation(&mut self, generation: Generation) {
        self.topics.begin_incarnation(generation);
        self.requests.begin_incarnation(generation);
    }
}

/// The local state of one program (a feature built on gossip, such as topics), which can be selected from
/// [`ProgramStates`].
pub(crate) trait ProgramState {
    /// Returns the field of `states` that belongs to this program (a feature built on gossip, such as
    /// topics).
    fn select(states: &mut ProgramStates) -> &mut Self;
}

impl ProgramState for RequestsState {
    fn select(states: &mut ProgramStates) -> &mut Self {
        &mut states.requests
    }
}

impl ProgramState for QueriesState {
    fn select(states: &mut ProgramStates) -> &mut Self {
        &mut states.queries
    }
}

impl ProgramState for TopicsState {
    fn select(states: &mut ProgramStates) -> &mut Self {
        &mut states.topics
    }
}

impl ProgramState for SharedState {
    fn select(states: &mut ProgramStates) -> &mut Self {
        &mut states.shared
    }
}

impl ProgramState for DescriptionChanges {
    fn select(states: &mut ProgramStates) -> &mut Self {
        &mut states.descriptions
    }
}
