//! Decides which results an instance takes over from the registration that it replaces.

use super::Instance;
use crate::health_check::{Check, CheckKind};

impl Instance {
    /// Carries state over from `previous`, the instance with the same ID that this registration replaces.
    ///
    /// The maintenance reason is kept. A health check that both instances define keeps its latest result.
    /// Checks that only `previous` defines are kept too, unless `replace_checks` is true.
    pub fn inherit_state_from(&mut self, previous: &Self, replace_checks: bool) {
        self.service.reason.clone_from(&previous.service.reason);
        let is_from_file = self.is_from_file();
        let predecessors: Vec<_> =
            self.checks.iter().map(|check| self.predecessor(check, previous)).collect();
        for (check, predecessor) in self.checks.iter_mut().zip(predecessors) {
            check.inherit_result_from(predecessor);
            // Reading a file is no sign of life from the instance, so it must not restart a TTL.
            if let Some(predecessor) = predecessor.filter(|_| is_from_file) {
                check.last_heartbeat_at = predecessor.last_heartbeat_at;
            }
        }
        for check in previous.checks.iter().filter(|_| !replace_checks) {
            // Checks that were removed from the files are dropped, whereas those that were added over HTTP stay.
            let was_removed = is_from_file && previous.is_file_check(&check.id);
            if !was_removed && self.find_check(&check.id).is_none() {
                self.upsert_check(check.clone());
            }
        }
        // A script may run only as long as a file defines it, so the instance stays tied to that file.
        if !is_from_file && self.checks.iter().any(|check| matches!(check.kind, CheckKind::Script(_))) {
            self.file_check_ids.clone_from(&previous.file_check_ids);
        }
    }

    /// Copies the latest result of `previous` to this instance's check with the same ID, if there is one.
    pub fn inherit_check_result(&mut self, previous: &Check) {
        if let Some(check) = self.checks.iter_mut().find(|check| check.id == previous.id)
            && !check.is_unsupported()
        {
            check.inherit_result_from(Some(previous));
        }
    }

    /// Returns the check of `previous` whose result `check` takes over.
    ///
    /// A default ID is only a position, which changes when another check is inserted. Such checks are therefore
    /// matched by what they test. If several could be meant, the worst result counts.
    fn predecessor<'a>(&self, check: &Check, previous: &'a Self) -> Option<&'a Check> {
        if check.is_unsupported() {
            return None;
        }
        let is_same = |new: &Check, old: &Check| (&new.kind, &new.name) == (&old.kind, &old.name);
        let is_alike = |old: &&Check| self.has_default_id(old) && is_same(check, old);
        let alike = previous.checks.iter().filter(is_alike);
        let remaining = self
            .checks
            .iter()
            .filter(|new| self.has_default_id(new) && alike.clone().any(|old| is_same(new, old)));
        // If one of several such checks was removed, the position says nothing.
        if self.is_from_file() && self.has_default_id(check) && remaining.count() < alike.clone().count() {
            return alike.max_by_key(|old| (old.interval == check.interval, old.status, old.id == check.id));
        }
        let namesake = previous.find_check(&check.id);
        let is_in_place = namesake.is_some_and(|old| is_same(check, old));
        // A client's check goes by its ID, as in Consul, unless that ID stood for another target.
        let goes_by_id = !self.is_from_file() && namesake.is_none_or(|old| old.kind == check.kind);
        if !self.has_default_id(check) || is_in_place || goes_by_id {
            return namesake;
        }
        let displaced = previous.checks.iter().filter(|old| {
            self.has_default_id(old) && self.find_check(&old.id).is_none_or(|new| !is_same(new, old))
        });
        let renumbered = displaced.clone().filter(|old| is_same(check, old)).max_by_key(|old| old.status);
        renumbered.or_else(|| {
            let edited = displaced.filter(|old| !self.checks.iter().any(|new| is_same(new, old)));
            edited.filter(|_| namesake.is_some()).max_by_key(|old| (old.status, old.id == check.id))
        })
    }

    pub(super) fn has_default_id(&self, check: &Check) -> bool {
        let suffix = check.id.strip_prefix("service:").and_then(|rest| rest.strip_prefix(self.id()));
        suffix
            .is_some_and(|suffix| suffix.is_empty() || suffix.trim_start_matches(':').parse::<u16>().is_ok())
    }
}
