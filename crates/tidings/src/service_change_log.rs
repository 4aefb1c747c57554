//! Records which services have changed recently, so that readers only have to fetch those again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use tidings_core::{Event, EventKind, NodeName};
use tidings_services::{Label, Registration};

/// The maximum number of changes in the log. A reader that is further behind fetches all services.
const MAX_CHANGES: usize = 1_024;

/// The services that have changed, each with the nodes that changed one of its keys.
pub(crate) type ServiceChanges = BTreeMap<Label, BTreeSet<NodeName>>;

/// The latest changes of service keys. The log holds no values, so an idle reader keeps none in memory.
#[derive(Debug, Default)]
pub(crate) struct ServiceChangeLog {
    position: u64,
    /// The consecutive changes that lead up to `position`, oldest first.
    recent: VecDeque<(Label, NodeName)>,
}

impl ServiceChangeLog {
    /// Returns the number of events that have been recorded.
    pub(crate) fn position(&self) -> u64 {
        self.position
    }

    /// Records `event` if it may affect service instances, and returns whether it was recorded.
    pub(crate) fn record(&mut self, event: &Event) -> bool {
        match &event.kind {
            EventKind::Set { key, .. } | EventKind::Deleted { key, .. } => {
                let Some(service) = service_of_key(key.as_str()) else { return false };
                if self.recent.len() == MAX_CHANGES {
                    self.recent.pop_front();
                }
                self.recent.push_back((service, event.node.clone()));
            }
            EventKind::StreamFailed { .. } => return false,
            // A change of membership can affect any service, so readers must fetch them all.
            EventKind::Joined
            | EventKind::Live
            | EventKind::Unreachable { .. }
            | EventKind::Departed
            | EventKind::Forgotten { .. }
            | EventKind::Restarted => self.recent.clear(),
        }
        self.position += 1;
        true
    }

    /// Returns the changes since an earlier `position`, or `None` if any service may have changed.
    pub(crate) fn changes_since(&self, position: u64) -> Option<ServiceChanges> {
        let count = usize::try_from(self.position - position).ok()?;
        let start = self.recent.len().checked_sub(count)?;
        let mut changes = ServiceChanges::new();
        for (service, node) in self.recent.range(start..) {
            changes.entry(service.clone()).or_default().insert(node.clone());
        }
        Some(changes)
    }
}

/// Returns the service that a registration, a load report or a pending marker belongs to.
fn service_of_key(key: &str) -> Option<Label> {
    let (service, _) = key.strip_prefix(Registration::PREFIX)?.split_once('/')?;
    Label::new(service).ok()
}
