//! What the registry has to do after an event has changed the state of an instance.

use std::net::IpAddr;

use tidings_consul::Status;

/// The I/O that a change of an [`InstanceState`](super::InstanceState) calls for, apart from its tasks.
#[derive(Debug, Default, PartialEq, Eq)]
pub(in crate::services) struct Effects {
    pub(in crate::services) should_publish: bool,
    pub(in crate::services) should_save: bool,
    /// Whether the instance has failed for long enough to be deregistered.
    pub(in crate::services) should_remove: bool,
    pub(in crate::services) transitions: Vec<Transition>,
}

/// A change that is worth a line in the log.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::services) enum Transition {
    Passing,
    Failing { error: String },
    ConsulStatus { check_id: String, status: Status, output: String },
    CheckCannotRun { error: String },
    Doubtful { error: String },
    BackInService,
    Listening(bool),
    LookupFailed { error: String },
    AddressResolved(IpAddr),
}

impl Effects {
    pub(super) fn publish_and_save(&mut self) {
        self.should_publish = true;
        self.should_save = true;
    }
}
