//! Applies the write requests of Consul clients: registration, deregistration, maintenance, checks and TTL
//! heartbeats.
//!
//! A write changes the service registry and the running checks. It then waits for the catalog view to catch
//! up, so that the client can read its own write.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use tidings::Error;
use tidings::services::Label;
use tidings_api::timestamps::unix_time_ms;
use tidings_consul::{Instance, RequestError, Status, WriteRequest, parse_check_id, parse_check_service_id};
use tokio::net::lookup_host;
use tokio::time::timeout;

use crate::consul::ConsulApi;
use crate::http::problem_details::Problem;
use crate::services::{LocalInstance, RegistrationSource, UpdatePersistence};

/// The timeout for resolving the hostname in a registration.
const HOST_LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// The ID of the check that shows an instance's maintenance mode is this prefix and the service ID.
const MAINTENANCE_CHECK_PREFIX: &str = "_service_maintenance:";

/// Converts a write error of the node to the status and message for a Consul client.
fn node_error_to_request_error(error: Error) -> RequestError {
    let (status, message) = Problem::from(error).into_status_and_message();
    RequestError::new(status, message)
}

impl ConsulApi {
    /// Applies a write request in a detached task, so that the write completes even if the client
    /// disconnects.
    pub(super) async fn apply_write_detached(
        self: &Arc<Self>,
        request: WriteRequest,
        body: Bytes,
    ) -> Result<(), RequestError> {
        let consul = Arc::clone(self);
        self.running_checks
            .detached_tasks
            .run_to_completion(async move { consul.apply_write(request, &body).await })
            .await
    }

    async fn apply_write(self: &Arc<Self>, request: WriteRequest, body: &[u8]) -> Result<(), RequestError> {
        match request {
            WriteRequest::Register { replaces_checks } => {
                self.register_instance(Instance::from_register_body(body)?, replaces_checks).await
            }
            WriteRequest::Deregister(id) => {
                let _change_guard = self.instance_change_lock.lock().await;
                let key = self.resolve_consul_service_id(&id)?;
                self.deregister(&key).await
            }
            WriteRequest::Maintain { id, is_on, reason } => {
                self.set_service_maintenance(&id, is_on.then_some(&reason)).await
            }
            WriteRequest::RegisterCheck => self.register_check(body).await,
            WriteRequest::DeregisterCheck(check_id) => self.deregister_check(&check_id).await,
            WriteRequest::Hear { check: check_id, status, output } => {
                self.on_ttl_heartbeat(&check_id, status, &output).await
            }
        }
    }

    /// Registers an instance. It inherits the check results and maintenance mode of the one that it replaces.
    ///
    /// Unlike in Consul, `replaces_checks` does not end maintenance mode, which only an operator may end.
    pub(super) async fn register_instance(
        self: &Arc<Self>,
        mut instance: Instance,
        replaces_checks: bool,
    ) -> Result<(), RequestError> {
        let address = resolve_host(instance.host()).await;
        let _change_guard = self.instance_change_lock.lock().await;
        let results_guard = self.running_checks.results_lock.write().await;
        let key = instance.labels();
        let check_ids: Vec<_> = instance.checks().iter().map(|check| check.id.clone()).collect();
        let previous_key = self.resolve_consul_service_id(instance.id()).ok();
        let previous = match &previous_key {
            Some(previous_key) => self.find_local_instance(previous_key).await,
            None => None,
        };
        for check_id in &check_ids {
            self.inherit_moved_check_result(&mut instance, check_id).await;
        }
        if let Some(previous_instance) =
            previous.as_ref().and_then(|previous_instance| previous_instance.consul_instance.as_ref())
        {
            instance.inherit_state_from(previous_instance, replaces_checks);
        }
        instance.start_ttls(unix_time_ms());
        let mut registration = instance.build_registration(address);
        registration.zone = registration.zone.or_else(|| self.app_state.default_zone());
        registration.check().map_err(|error| RequestError::bad_request(error.to_string()))?;
        let mut local_instance = LocalInstance {
            service: key.0.clone(),
            id: key.1.clone(),
            registration,
            check_schedule: None,
            last_ttl_heartbeat: None,
            drain_state: None,
            source: RegistrationSource::Api,
            consul_instance: Some(Box::new(instance.clone())),
        };
        // The registry cannot carry the maintenance flag over if the service name has changed.
        let is_renamed = previous_key.as_ref().is_some_and(|previous_key| *previous_key != key);
        local_instance
            .set_maintenance(is_renamed && previous.is_some_and(|previous| previous.is_in_maintenance()));
        self.registry.register(local_instance).await.map_err(node_error_to_request_error)?;
        self.start_checks(&key, &instance, Duration::ZERO);
        drop(results_guard);
        // Consul identifies an instance by its ID alone, so the entry under the old service name must go.
        if let Some(previous_key) = previous_key.filter(|_| is_renamed) {
            self.deregister(&previous_key).await?;
        }
        for check_id in &check_ids {
            self.remove_check(check_id, Some(&key)).await;
        }
        self.catalog_view.wait_for_own_write(&key).await;
        Ok(())
    }

    async fn register_check(self: &Arc<Self>, body: &[u8]) -> Result<(), RequestError> {
        let check_id = parse_check_id(body)?;
        let service_id = parse_check_service_id(body)?;
        let unknown_service = || RequestError::unknown_service(&service_id);
        let _change_guard = self.instance_change_lock.lock().await;
        let results_guard = self.running_checks.results_lock.write().await;
        let key = self.resolve_consul_service_id(&service_id)?;
        let mut local_instance = self.find_local_instance(&key).await.ok_or_else(unknown_service)?;
        let mut instance = local_instance.consul_instance.take().ok_or_else(unknown_service)?;
        let is_new_to_instance = instance.find_check(&check_id).is_none();
        instance.add_check(body)?;
        if is_new_to_instance {
            self.inherit_moved_check_result(&mut instance, &check_id).await;
        }
        instance.start_ttls(unix_time_ms());
        local_instance.consul_instance = Some(instance.clone());
        // Unlike an update in place, this changes nothing if the instance has become too large to publish.
        self.registry.register(local_instance).await.map_err(node_error_to_request_error)?;
        self.start_checks(&key, &instance, Duration::ZERO);
        drop(results_guard);
        self.remove_check(&check_id, Some(&key)).await;
        self.catalog_view.wait_for_own_write(&key).await;
        Ok(())
    }

    /// Gives `instance` the latest result of `check_id`, if another instance has had that check so far.
    async fn inherit_moved_check_result(&self, instance: &mut Instance, check_id: &str) {
        let own_key = instance.labels();
        let holders = self.running_checks.instances_with_check(check_id);
        for (key, _) in holders.iter().filter(|(key, _)| *key != own_key) {
            let holder = self.find_local_instance(key).await.and_then(|holder| holder.consul_instance);
            if let Some(check) = holder.as_ref().and_then(|holder| holder.find_check(check_id)) {
                instance.inherit_check_result(check);
            }
        }
    }

    async fn deregister_check(&self, check_id: &str) -> Result<(), RequestError> {
        let change_guard = self.instance_change_lock.lock().await;
        let mut was_found = self.remove_check(check_id, None).await;
        drop(change_guard);
        if let Some(service_id) = check_id.strip_prefix(MAINTENANCE_CHECK_PREFIX) {
            was_found |= self.remove_maintenance_check(service_id).await?;
        }
        if was_found { Ok(()) } else { Err(RequestError::unknown_check(check_id)) }
    }

    /// Removes a check from every instance other than `new_holder`. Returns whether any of them had it.
    async fn remove_check(&self, check_id: &str, new_holder: Option<&(Label, Label)>) -> bool {
        let mut was_found = false;
        let holders = self.running_checks.instances_with_check(check_id);
        for (key, _) in holders.iter().filter(|(key, _)| Some(key) != new_holder) {
            let remove = |instance: &mut Instance| {
                (UpdatePersistence::SaveAndPublish, instance.remove_check(check_id))
            };
            was_found |= self.registry.update_consul_instance(key, remove).await.is_some();
            self.running_checks.stop_check(key, check_id);
            self.catalog_view.wait_for_own_write(key).await;
        }
        was_found
    }

    /// Turns an instance's maintenance mode on with the given reason, or off with `None`.
    async fn set_service_maintenance(&self, id: &str, reason: Option<&str>) -> Result<(), RequestError> {
        let _change_guard = self.instance_change_lock.lock().await;
        let key = self.resolve_consul_service_id(id)?;
        // As in Consul, enabling maintenance again keeps the first reason.
        if reason.is_none() || !self.is_in_service_maintenance(&key).await {
            let set_reason = |instance: &mut Instance| {
                (UpdatePersistence::MemoryOnly, instance.set_maintenance_reason(reason.unwrap_or_default()))
            };
            self.registry.update_consul_instance(&key, set_reason).await;
        }
        let updated = self
            .registry
            .set_maintenance(&key.0, &key.1, reason.is_some())
            .await
            .map_err(node_error_to_request_error)?;
        self.catalog_view.wait_for_own_write(&key).await;
        updated.map(drop).ok_or_else(|| RequestError::unknown_service(id))
    }

    /// Ends an instance's maintenance mode, but not a drain. Returns whether it was in maintenance.
    async fn remove_maintenance_check(&self, service_id: &str) -> Result<bool, RequestError> {
        let Ok(key) = self.resolve_consul_service_id(service_id) else { return Ok(false) };
        let was_in_maintenance = self.is_in_service_maintenance(&key).await;
        if was_in_maintenance {
            self.set_service_maintenance(service_id, None).await?;
        }
        Ok(was_in_maintenance)
    }

    async fn is_in_service_maintenance(&self, key: &(Label, Label)) -> bool {
        self.find_local_instance(key).await.is_some_and(|instance| instance.is_in_maintenance())
    }

    async fn find_local_instance(&self, (service, id): &(Label, Label)) -> Option<LocalInstance> {
        self.registry.find_instance(service, id).await.map(|found| found.instance)
    }

    pub(super) async fn deregister(&self, key: &(Label, Label)) -> Result<(), RequestError> {
        self.registry.deregister(&key.0, &key.1).await.map_err(node_error_to_request_error)?;
        self.running_checks.stop_instance_checks(key);
        self.catalog_view.wait_for_own_write(key).await;
        Ok(())
    }

    /// Records a heartbeat for every instance that has a TTL check with the ID `check_id`.
    async fn on_ttl_heartbeat(
        self: &Arc<Self>,
        check_id: &str,
        status: Status,
        output: &str,
    ) -> Result<(), RequestError> {
        let _results_guard = self.running_checks.results_lock.read().await;
        let mut instances = self.running_checks.instances_with_check(check_id);
        if !instances.is_empty() && instances.iter().all(|(_, is_ttl)| !is_ttl) {
            return Err(RequestError::not_a_ttl_check(check_id));
        }
        instances.retain(|(_, is_ttl)| *is_ttl);
        let mut was_found = false;
        for (key, _) in instances {
            // This comes first, so that the old timer cannot expire while the heartbeat is being saved.
            self.reset_ttl_timer(&key, check_id, output);
            let effect = self.on_check_result(&key, check_id, status, output).await;
            was_found |= effect.is_some();
            if effect == Some(UpdatePersistence::SaveAndPublish) {
                self.catalog_view.wait_for_own_write(&key).await;
            }
        }
        if was_found { Ok(()) } else { Err(RequestError::unknown_check(check_id)) }
    }

    /// Returns the Tidings service name and instance ID for a Consul service ID, whichever API registered the
    /// instance.
    fn resolve_consul_service_id(&self, id: &str) -> Result<(Label, Label), RequestError> {
        self.catalog_view.resolve_consul_service_id(id).ok_or_else(|| RequestError::unknown_service(id))
    }
}

/// Resolves the host of a registration to an IP address, preferring IPv4. Consul clients may register a
/// hostname, because they resolve it themselves. Returns `Ok(None)` for an empty host.
async fn resolve_host(host: &str) -> Result<Option<IpAddr>, String> {
    let unbracketed = host.trim_start_matches('[').trim_end_matches(']');
    if host.is_empty() {
        return Ok(None);
    } else if let Ok(ip) = unbracketed.parse() {
        return Ok(Some(ip));
    }
    let ip = match timeout(HOST_LOOKUP_TIMEOUT, lookup_host((host, 0))).await {
        Ok(Ok(addresses)) => addresses.map(|address| address.ip()).min_by_key(IpAddr::is_ipv6),
        Ok(Err(_)) | Err(_) => None,
    };
    ip.map(Some).ok_or_else(|| format!("its host {host} is not found"))
}
