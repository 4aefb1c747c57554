//! The rules that the checker applies, each with the number of its guarantee in `docs/guarantees.md`.

use std::fmt;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rule {
    CrashedNodeNotLive,
    SilentNodeNotLive,
    CutOffNodeNotLive,
    RejectedNodeNotLive,
    ReplacedNodeNotReturned,
    ExitedServiceNotLive,
    HungServiceNotLive,
    ExpiredTtlNotLive,
    ExpiredTtlStaysExpired,
    UncheckedServiceNotLive,
    WithdrawnInstanceNotLive,
    HealthyInstanceStaysLive,
    HealthyInstanceNotFailing,
    LookupNotEmptied,
    RouteKeepsNodes,
    ReadyAgentHasFullState,
    AgentAnswers,
    DocumentedRefusal,
    RecoveredInstanceIsLive,
    RegistrationsSurvive,
    AcknowledgedWritesSurvive,
    UpdatesPropagate,
    BoundedResources,
    OrderedMessageDelivery,
    AgentKeepsRunning,
}

impl Rule {
    pub(crate) const ALL: [Self; 25] = [
        Self::CrashedNodeNotLive,
        Self::SilentNodeNotLive,
        Self::CutOffNodeNotLive,
        Self::RejectedNodeNotLive,
        Self::ReplacedNodeNotReturned,
        Self::ExitedServiceNotLive,
        Self::HungServiceNotLive,
        Self::ExpiredTtlNotLive,
        Self::ExpiredTtlStaysExpired,
        Self::UncheckedServiceNotLive,
        Self::WithdrawnInstanceNotLive,
        Self::HealthyInstanceStaysLive,
        Self::HealthyInstanceNotFailing,
        Self::LookupNotEmptied,
        Self::RouteKeepsNodes,
        Self::ReadyAgentHasFullState,
        Self::AgentAnswers,
        Self::DocumentedRefusal,
        Self::RecoveredInstanceIsLive,
        Self::RegistrationsSurvive,
        Self::AcknowledgedWritesSurvive,
        Self::UpdatesPropagate,
        Self::BoundedResources,
        Self::OrderedMessageDelivery,
        Self::AgentKeepsRunning,
    ];
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::CrashedNodeNotLive => "1. Not live: the crash watch saw its node die",
            Self::SilentNodeNotLive => "1. Not live: its node hangs or is down",
            Self::CutOffNodeNotLive => "1. Not live: its node is behind a partition",
            Self::RejectedNodeNotLive => "1. Not live: its node's updates are rejected",
            Self::ReplacedNodeNotReturned => "1. Not returned: its node's address is reused",
            Self::ExitedServiceNotLive => "1. Not live: its process exited",
            Self::HungServiceNotLive => "1. Not live: its process hangs",
            Self::ExpiredTtlNotLive => "1. Not live: its TTL expired",
            Self::ExpiredTtlStaysExpired => "1. Not live again: the agent has shown it expire",
            Self::UncheckedServiceNotLive => "1. Not live: its check cannot run",
            Self::WithdrawnInstanceNotLive => "1. Not live: it is drained or in maintenance",
            Self::HealthyInstanceStaysLive => "2. A healthy instance stays live",
            Self::HealthyInstanceNotFailing => "2. A healthy instance is never called failing",
            Self::LookupNotEmptied => "2. Lost contact does not empty a lookup",
            Self::RouteKeepsNodes => "2. Routes keep running nodes",
            Self::ReadyAgentHasFullState => "3. A ready agent has the cluster's state",
            Self::AgentAnswers => "3. An agent becomes ready and keeps answering",
            Self::DocumentedRefusal => "3. A refusal has the documented status",
            Self::RecoveredInstanceIsLive => "4. A recovered instance becomes live again",
            Self::RegistrationsSurvive => "5. A registered instance stays listed",
            Self::AcknowledgedWritesSurvive => "5. A node has its acknowledged writes",
            Self::UpdatesPropagate => "6. Writes reach other nodes, and stay there",
            Self::BoundedResources => "7. Memory stays bounded",
            Self::OrderedMessageDelivery => "Messages arrive once and in order",
            Self::AgentKeepsRunning => "Agents start and stop when told",
        })
    }
}
