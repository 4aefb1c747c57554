//! Applies the writes of Consul clients, which name instances and checks by their Consul IDs.
//!
//! A check moves to the instance that last registered its ID, unless a definition file gives either of them the
//! check. One write can therefore change several instances. Each write holds the registry for all of them, and
//! returns the keys that it has published or deleted.

use std::collections::BTreeSet;
use std::sync::Arc;

use tidings::Error;
use tidings::services::Label;
use tidings_consul::{Instance, RequestError, Status, parse_check_service_id};

use super::ServiceRegistry;
use super::change::{Change, IfRefused};
use crate::services::instance::{Effects, InstanceState};
use crate::services::local_instance::{CheckDefinitions, InstanceKey, LocalInstance};
use crate::services::scheduler::now;

/// The ID of the check that shows an instance's maintenance mode is this prefix and the service ID.
const MAINTENANCE_CHECK_PREFIX: &str = "_service_maintenance:";

/// A write of a Consul client.
#[derive(Debug)]
pub(crate) enum ConsulWrite {
    /// Registers an instance, which inherits the check results and the maintenance mode of the one that it
    /// replaces. Unlike in Consul, `replaces_checks` does not end maintenance mode.
    Register {
        instance: Box<LocalInstance>,
        replaces_checks: bool,
        published_key: Option<InstanceKey>,
    },
    /// Deregisters an instance. Here and above, `published_key` is the gossiped key that has the same Consul
    /// ID. It matters if that key has no instance in the registry, as after the loss of a saved check.
    Deregister {
        id: String,
        published_key: Option<InstanceKey>,
    },
    /// Deregisters the instances that came from definition files and are not among these any more.
    RetainDefined(Vec<Instance>),
    /// Turns an instance's maintenance mode on with a reason, or off with `None`.
    SetMaintenance {
        id: String,
        reason: Option<String>,
    },
    /// Adds the check in this body of `PUT /v1/agent/check/register`.
    RegisterCheck(Vec<u8>),
    DeregisterCheck(String),
    Heartbeat {
        check_id: String,
        status: Status,
        output: String,
    },
}

/// Why a [`ConsulWrite`] failed.
#[derive(Debug)]
pub(crate) enum ConsulWriteError {
    /// The request is invalid, or names an unknown instance or check.
    Request(RequestError),
    /// The node refused the change.
    Node(Error),
}

impl From<RequestError> for ConsulWriteError {
    fn from(error: RequestError) -> Self {
        Self::Request(error)
    }
}

impl From<Error> for ConsulWriteError {
    fn from(error: Error) -> Self {
        Self::Node(error)
    }
}

type WriteResult = Result<Vec<InstanceKey>, ConsulWriteError>;

impl ServiceRegistry {
    /// Returns the instances that were registered through the Consul API, with their checks as Consul clients
    /// see them.
    pub(crate) async fn consul_instances(&self) -> Vec<LocalInstance> {
        self.entries.lock().await.iter().filter_map(|(_, state)| state.to_visible_consul_instance()).collect()
    }

    /// Returns the labels of the instances whose Consul client chose a service name that is not that label.
    pub(crate) async fn labels_of_renamed_instances(&self) -> BTreeSet<Label> {
        let entries = self.entries.lock().await;
        let renamed = entries.iter().filter(|((label, _), state)| {
            state
                .consul_instance()
                .is_some_and(|instance| !instance.service_name().eq_ignore_ascii_case(label))
        });
        renamed.map(|((label, _), _)| label.clone()).collect()
    }

    /// Applies `write` and waits until it is saved. The write completes even if the caller is dropped.
    pub(crate) async fn apply_consul_write(self: &Arc<Self>, mut write: ConsulWrite) -> WriteResult {
        let registry = Arc::clone(self);
        let apply = async move {
            if let ConsulWrite::Register { instance, .. } = &mut write {
                registry.resolve_hostname(instance).await;
            }
            let mut change = registry.begin_change().await;
            let result = change.apply_consul_write(write).await;
            change.finish().await;
            result
        };
        self.detached_tasks.run_to_completion(apply).await
    }
}

impl Change<'_> {
    async fn apply_consul_write(&mut self, write: ConsulWrite) -> WriteResult {
        match write {
            ConsulWrite::Register { instance, replaces_checks, published_key } => {
                self.register_consul_instance(*instance, replaces_checks, published_key).await
            }
            ConsulWrite::Deregister { id, published_key } => match self.find_key(&id, published_key) {
                Some(key) if self.remove(&key).await? => Ok(vec![key]),
                Some(_) | None => Err(RequestError::unknown_service(&id).into()),
            },
            ConsulWrite::RetainDefined(defined) => {
                let removed = self.entries.keys_where(|state| {
                    state.consul_instance().is_some_and(|instance| instance.is_removed_from_files(&defined))
                });
                for key in &removed {
                    self.remove(key).await?;
                }
                Ok(removed)
            }
            ConsulWrite::SetMaintenance { id, reason } => {
                self.set_consul_maintenance(&id, reason.as_deref()).await
            }
            ConsulWrite::RegisterCheck(body) => self.register_check(&body).await,
            ConsulWrite::DeregisterCheck(check_id) => self.deregister_check(&check_id).await,
            ConsulWrite::Heartbeat { check_id, status, output } => {
                self.record_heartbeat(&check_id, status, &output).await
            }
        }
    }

    /// Returns the key of the instance with the Consul ID `id`. The registry knows better than
    /// `published_key`, which may be out of date.
    fn find_key(&self, id: &str, published_key: Option<InstanceKey>) -> Option<InstanceKey> {
        self.entries.find_by_consul_id(id).or(published_key.filter(|key| self.entries.get(key).is_none()))
    }

    async fn register_consul_instance(
        &mut self,
        mut local: LocalInstance,
        replaces_checks: bool,
        published_key: Option<InstanceKey>,
    ) -> WriteResult {
        let key = local.key();
        let CheckDefinitions::Consul(instance) = &mut local.checks else { return Ok(Vec::new()) };
        let previous_key = self.find_key(instance.id(), published_key);
        let mut check_ids: Vec<_> = instance.checks().iter().map(|check| check.id.clone()).collect();
        for check_id in &check_ids {
            self.inherit_moved_check_result(instance, check_id);
        }
        check_ids.retain(|check_id| !instance.is_file_check(check_id));
        if let Some(previous) = previous_key.as_ref().and_then(|previous_key| self.entries.get(previous_key))
        {
            previous.hand_over_consul_results(&mut local, replaces_checks, now().unix_ms);
        }
        self.commit_consul_instance(local, previous_key.as_ref()).await?;
        let mut changed_keys = vec![key.clone()];
        // Consul identifies an instance by its ID alone, so the entry under an old service name must go.
        if let Some(previous_key) = previous_key.filter(|previous_key| *previous_key != key) {
            self.remove(&previous_key).await?;
            changed_keys.push(previous_key);
        }
        for check_id in &check_ids {
            changed_keys.extend(self.remove_check(check_id, Some(&key)).await?);
        }
        Ok(changed_keys)
    }

    async fn commit_consul_instance(
        &mut self,
        mut local: LocalInstance,
        replaced: Option<&InstanceKey>,
    ) -> Result<(), Error> {
        if let CheckDefinitions::Consul(instance) = &mut local.checks {
            instance.start_ttls(now().unix_ms);
        }
        let state = self.prepare_registration(local, replaced).await?;
        self.commit_registration(state, Effects::default()).await.map(drop)
    }

    async fn register_check(&mut self, body: &[u8]) -> WriteResult {
        let service_id = parse_check_service_id(body)?;
        let unknown_service = || RequestError::unknown_service(&service_id);
        let key = self.find_key(&service_id, None).ok_or_else(unknown_service)?;
        let mut local = self.entries.get(&key).ok_or_else(unknown_service)?.to_replacement();
        let CheckDefinitions::Consul(instance) = &mut local.checks else {
            return Err(unknown_service().into());
        };
        let previous_check_count = instance.checks().len();
        let check_id = instance.add_check(body)?;
        if instance.checks().len() > previous_check_count {
            self.inherit_moved_check_result(instance, &check_id);
        }
        let is_from_file = instance.is_file_check(&check_id);
        self.commit_consul_instance(local, None).await?;
        let mut changed_keys =
            if is_from_file { Vec::new() } else { self.remove_check(&check_id, Some(&key)).await? };
        changed_keys.push(key);
        Ok(changed_keys)
    }

    /// Gives `instance` the latest result of `check_id`, if another instance has had that check so far. If
    /// that instance keeps the check, its result counts only if both checks test the same thing.
    fn inherit_moved_check_result(&self, instance: &mut Instance, check_id: &str) {
        for key in self.entries.holders_of_check(check_id) {
            let holder = self.entries.get(&key).and_then(InstanceState::consul_instance);
            let Some(holder) = holder.filter(|holder| holder.id() != instance.id()) else { continue };
            let Some(check) = holder.find_check(check_id) else { continue };
            let is_moving = !holder.is_file_check(check_id) && !instance.is_file_check(check_id);
            let is_same_test = instance.find_check(check_id).is_some_and(|new| new.kind == check.kind);
            if is_moving || is_same_test {
                instance.inherit_check_result(check);
            }
        }
    }

    /// Removes a check, and returns the instances that have lost it. If the check moves to `new_holder`, it stays
    /// there, and wherever a file defines it.
    async fn remove_check(&mut self, check_id: &str, new_holder: Option<&InstanceKey>) -> WriteResult {
        let mut holders = self.entries.holders_of_check(check_id);
        if let Some(new_holder) = new_holder {
            holders.retain(|key| {
                let holder = self.entries.get(key).and_then(InstanceState::consul_instance);
                key != new_holder && !holder.is_some_and(|holder| holder.is_file_check(check_id))
            });
        }
        for key in &holders {
            self.update(key, IfRefused::Retry, |state| state.remove_consul_check(check_id, now())).await?;
        }
        Ok(holders)
    }

    async fn deregister_check(&mut self, check_id: &str) -> WriteResult {
        let mut changed_keys = self.remove_check(check_id, None).await?;
        // Removing this check ends maintenance, but not a drain.
        if let Some(id) = check_id.strip_prefix(MAINTENANCE_CHECK_PREFIX)
            && let Some(key) = self.find_key(id, None)
            && self.entries.get(&key).is_some_and(InstanceState::is_in_maintenance)
        {
            changed_keys.extend(self.set_consul_maintenance(id, None).await?);
        }
        if changed_keys.is_empty() {
            Err(RequestError::unknown_check(check_id).into())
        } else {
            Ok(changed_keys)
        }
    }

    async fn set_consul_maintenance(&mut self, id: &str, reason: Option<&str>) -> WriteResult {
        let key = self.find_key(id, None).ok_or_else(|| RequestError::unknown_service(id))?;
        self.update(&key, IfRefused::Fail, |state| state.set_consul_maintenance(reason, now())).await?;
        Ok(vec![key])
    }

    /// Records a heartbeat for every instance that has a TTL check for which `check_id` stands.
    async fn record_heartbeat(&mut self, check_id: &str, status: Status, output: &str) -> WriteResult {
        let holders = self.entries.holders_of_check(check_id);
        if holders.is_empty() {
            return Err(RequestError::unknown_check(check_id).into());
        }
        let with_ttl_check = |key: InstanceKey| {
            let check = self.entries.get(&key)?.consul_instance()?.heartbeat_target(check_id)?;
            Some((check.id.clone(), key))
        };
        let targets: Vec<_> = holders.into_iter().filter_map(with_ttl_check).collect();
        if targets.is_empty() {
            return Err(RequestError::not_a_ttl_check(check_id).into());
        }
        let mut published_keys = Vec::new();
        for (check_id, key) in targets {
            let heartbeat = |state: &mut InstanceState| {
                let effects = state.on_consul_heartbeat(&check_id, status, output, now());
                published_keys.extend(effects.should_publish.then(|| state.key()));
                effects
            };
            self.update(&key, IfRefused::Retry, heartbeat).await?;
        }
        Ok(published_keys)
    }
}
