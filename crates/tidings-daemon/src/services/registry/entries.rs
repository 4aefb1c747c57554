//! The instances in the registry, with their running tasks, their indexes and their status warnings.

use std::collections::{BTreeMap, BTreeSet};

use tokio::task::JoinHandle;

use crate::services::instance::{InstanceState, Now, Task, TaskId};
use crate::services::local_instance::{InstanceKey, LocalInstance};

/// The maximum number of warnings that are listed individually. The rest are only counted.
const MAX_LISTED_WARNINGS: usize = 5;

#[derive(Debug, Default)]
pub(super) struct RegistryEntries {
    entries: BTreeMap<InstanceKey, RegistryEntry>,
    /// The instances by the ID that Consul clients know them by.
    by_consul_id: KeyIndex,
    /// The instances by the IDs of their Consul checks. A check ID normally belongs to one instance, but
    /// instances from definition files, or that an earlier release saved, may share one.
    by_check_id: KeyIndex,
    /// The status warnings of those instances that have any.
    warnings: BTreeMap<InstanceKey, Vec<String>>,
    /// The total number of messages in `warnings`.
    warning_count: usize,
    /// The instances that are still published in the gossiped state after a restart, but whose saved health
    /// check definition was lost.
    lost_checks: BTreeSet<InstanceKey>,
    /// Whether the warnings have changed since [`take_changed_warnings`](Self::take_changed_warnings).
    have_warnings_changed: bool,
    pub(super) is_node_in_maintenance: bool,
    /// Whether the node is leaving the cluster, in which case no task runs and nothing is published.
    is_frozen: bool,
}

#[derive(Debug)]
struct RegistryEntry {
    state: InstanceState,
    tasks: BTreeMap<TaskId, TaskHandle>,
}

/// A handle that aborts its task when dropped.
#[derive(Debug)]
pub(super) struct TaskHandle(Option<JoinHandle<()>>);

#[derive(Debug, Default)]
struct KeyIndex(BTreeMap<String, BTreeSet<InstanceKey>>);

impl RegistryEntries {
    pub(super) fn get(&self, key: &InstanceKey) -> Option<&InstanceState> {
        self.entries.get(key).map(|entry| &entry.state)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&InstanceKey, &InstanceState)> {
        self.entries.iter().map(|(key, entry)| (key, &entry.state))
    }

    pub(super) fn keys_where(&self, predicate: impl Fn(&InstanceState) -> bool) -> Vec<InstanceKey> {
        self.iter().filter(|(_, state)| predicate(state)).map(|(key, _)| key.clone()).collect()
    }

    /// Returns the instance that Consul clients know as `id`.
    #[cfg(feature = "consul")]
    pub(super) fn find_by_consul_id(&self, id: &str) -> Option<InstanceKey> {
        self.by_consul_id.0.get(id)?.first().cloned()
    }

    /// Returns the instances that have a Consul check with the ID `check_id`.
    #[cfg(feature = "consul")]
    pub(super) fn holders_of_check(&self, check_id: &str) -> Vec<InstanceKey> {
        self.by_check_id.0.get(check_id).into_iter().flatten().cloned().collect()
    }

    /// Returns the state that `instance` has once it is registered in place of the instance `replaced`, or as
    /// a new instance if there is none.
    pub(super) fn next_state(
        &self,
        instance: LocalInstance,
        replaced: &InstanceKey,
        now: Now,
    ) -> InstanceState {
        match self.get(replaced) {
            Some(previous) => previous.replaced_by(instance, now),
            None => InstanceState::new(instance, self.is_node_in_maintenance, now),
        }
    }

    /// Inserts or replaces an instance. Cancels the tasks that it no longer expects, and calls `spawn` for
    /// those that are not running yet.
    pub(super) fn insert(&mut self, state: InstanceState, spawn: impl Fn(Task) -> JoinHandle<()>) {
        let key = state.key();
        let mut old_tasks = self.take_entry(&key).map(|entry| entry.tasks).unwrap_or_default();
        let mut tasks = BTreeMap::new();
        if !self.is_frozen {
            for task in state.tasks() {
                let id = task.id;
                tasks.insert(id, old_tasks.remove(&id).unwrap_or_else(|| TaskHandle(Some(spawn(task)))));
            }
        }
        self.by_consul_id.insert(consul_id(&state), &key);
        for check_id in check_ids(&state) {
            self.by_check_id.insert(check_id.to_owned(), &key);
        }
        self.set_warnings(&key, state.warnings());
        self.entries.insert(key, RegistryEntry { state, tasks });
    }

    /// Removes an instance and cancels its tasks. Returns whether it was in the registry.
    pub(super) fn remove(&mut self, key: &InstanceKey) -> bool {
        self.set_warnings(key, Vec::new());
        self.take_entry(key).is_some()
    }

    fn take_entry(&mut self, key: &InstanceKey) -> Option<RegistryEntry> {
        self.forget_lost_check(key);
        let entry = self.entries.remove(key)?;
        self.by_consul_id.remove(&consul_id(&entry.state), key);
        for check_id in check_ids(&entry.state) {
            self.by_check_id.remove(check_id, key);
        }
        Some(entry)
    }

    pub(super) fn is_running(&self, key: &InstanceKey, id: TaskId) -> bool {
        self.entries.get(key).is_some_and(|entry| entry.tasks.contains_key(&id))
    }

    /// Lets the task `id` run to its end, so that the change that it makes does not abort it. Returns `false`
    /// if the task has been cancelled.
    pub(super) fn detach_task(&mut self, key: &InstanceKey, id: TaskId) -> bool {
        let handle = self.entries.get_mut(key).and_then(|entry| entry.tasks.remove(&id));
        handle.is_some_and(|mut handle| handle.0.take().is_some())
    }

    /// Starts no more tasks, and returns those that are running.
    pub(super) fn freeze(&mut self) -> Vec<TaskHandle> {
        self.is_frozen = true;
        self.entries.values_mut().flat_map(|entry| std::mem::take(&mut entry.tasks).into_values()).collect()
    }

    pub(super) fn is_frozen(&self) -> bool {
        self.is_frozen
    }

    pub(super) fn lost_checks(&self) -> &BTreeSet<InstanceKey> {
        &self.lost_checks
    }

    pub(super) fn record_lost_check(&mut self, key: InstanceKey) {
        self.have_warnings_changed |= self.lost_checks.insert(key);
    }

    pub(super) fn forget_lost_check(&mut self, key: &InstanceKey) {
        self.have_warnings_changed |= self.lost_checks.remove(key);
    }

    fn set_warnings(&mut self, key: &InstanceKey, warnings: Vec<String>) {
        let previous = self.warnings.remove(key).unwrap_or_default();
        self.have_warnings_changed |= previous != warnings;
        self.warning_count = self.warning_count - previous.len() + warnings.len();
        if !warnings.is_empty() {
            self.warnings.insert(key.clone(), warnings);
        }
    }

    /// Returns the warnings for the node's status, or `None` if they are the same as at the last call.
    pub(super) fn take_changed_warnings(&mut self) -> Option<Vec<String>> {
        if !std::mem::take(&mut self.have_warnings_changed) {
            return None;
        }
        let lost_check_warnings = self.lost_checks.iter().map(|(service, id)| {
            format!(
                "service {service} (ID {id}) is out of service because its saved health check was \
                 lost: register the instance again, or deregister it"
            )
        });
        let all_warnings = lost_check_warnings.chain(self.warnings.values().flatten().cloned());
        let mut listed: Vec<_> = all_warnings.take(MAX_LISTED_WARNINGS).collect();
        let count = self.lost_checks.len() + self.warning_count;
        if count > listed.len() {
            listed.push(format!(
                "further warnings about service instances are not shown ({} more): run `tidings services` to \
                 see all instances",
                count - listed.len()
            ));
        }
        Some(listed)
    }
}

fn consul_id(state: &InstanceState) -> String {
    let native_id = || {
        let (service, id) = state.key();
        format!("{service}:{id}")
    };
    state.consul_instance().map_or_else(native_id, |instance| instance.id().to_owned())
}

fn check_ids(state: &InstanceState) -> impl Iterator<Item = &str> {
    state.consul_instance().into_iter().flat_map(|instance| instance.checks()).map(|check| check.id.as_str())
}

impl KeyIndex {
    fn insert(&mut self, id: String, key: &InstanceKey) {
        self.0.entry(id).or_default().insert(key.clone());
    }

    fn remove(&mut self, id: &str, key: &InstanceKey) {
        if let Some(keys) = self.0.get_mut(id) {
            keys.remove(key);
            if keys.is_empty() {
                self.0.remove(id);
            }
        }
    }
}

impl TaskHandle {
    /// Aborts the task and waits until it has been dropped, which kills the process of a command check.
    pub(super) async fn cancel(mut self) {
        if let Some(task) = self.0.take() {
            task.abort();
            // The result is only the cancellation error.
            let _ = task.await;
        }
    }
}

impl Drop for TaskHandle {
    fn drop(&mut self) {
        if let Some(task) = &self.0 {
            task.abort();
        }
    }
}
