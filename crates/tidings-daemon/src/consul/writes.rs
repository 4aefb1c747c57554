//! Registers, changes and deregisters instances for Consul's clients.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use tidings::{Error, Label};
use tidings_api::time::unix_time_ms;
use tidings_consul::{Instance, RequestError, Status, WriteRequest, parse_check_service_id};
use tokio::net::lookup_host;
use tokio::time::timeout;

use crate::consul::ConsulApi;
use crate::http::problem::Problem;
use crate::services::{LocalInstance, RegistrationSource, UpdateEffect};

/// How long the look-up of a host may take.
const HOST_LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Why the node does not take a change.
fn refusal_from_error(error: Error) -> RequestError {
    let (status, text) = Problem::from(error).into_status_and_message();
    RequestError::new(status, text)
}

impl ConsulApi {
    /// Makes a change. Once it has begun, it is completed even if the client disconnects.
    pub(super) async fn apply_change_detached(
        self: &Arc<Self>,
        change: WriteRequest,
        body: Bytes,
    ) -> Result<(), RequestError> {
        let consul = Arc::clone(self);
        self.running_checks
            .detached_tasks
            .run_to_completion(async move { consul.apply_change(change, &body).await })
            .await
    }

    async fn apply_change(self: &Arc<Self>, change: WriteRequest, body: &[u8]) -> Result<(), RequestError> {
        match change {
            WriteRequest::Register { replaces_checks } => self.register(body, replaces_checks).await,
            WriteRequest::Deregister(id) => {
                let _turn = self.change_lock.lock().await;
                let names = self.instance_key_for_id(&id)?;
                self.deregister(&names).await
            }
            WriteRequest::Maintain { id, is_on, reason } => {
                let _turn = self.change_lock.lock().await;
                let names = self.instance_key_for_id(&id)?;
                self.registry
                    .update_consul_instance(&names, |instance| {
                        (UpdateEffect::MemoryOnly, instance.set_maintenance_reason(&reason))
                    })
                    .await;
                let known = self
                    .registry
                    .set_maintenance(&names.0, &names.1, is_on)
                    .await
                    .map_err(refusal_from_error)?;
                self.view.catch_up(&names).await;
                known.map(drop).ok_or_else(|| RequestError::unknown_service(&id))
            }
            WriteRequest::RegisterCheck => {
                let id = parse_check_service_id(body)?;
                self.update_instance(&id, |instance| instance.add_check(body)).await
            }
            WriteRequest::DeregisterCheck(check) => {
                let mut was_there = false;
                for (names, _) in self.running_checks.instances_with_check(&check) {
                    let remove = |instance: &mut Instance| {
                        (UpdateEffect::SaveAndPublish, instance.remove_check(&check))
                    };
                    was_there |= self.registry.update_consul_instance(&names, remove).await.is_some();
                    self.running_checks.stop_check(&names, &check);
                    self.view.catch_up(&names).await;
                }
                was_there.then_some(()).ok_or_else(|| RequestError::unknown_check(&check))
            }
            WriteRequest::Hear { check, status, output } => {
                self.on_ttl_heartbeat(&check, status, &output).await
            }
        }
    }

    async fn register(self: &Arc<Self>, body: &[u8], replaces_checks: bool) -> Result<(), RequestError> {
        let mut instance = Instance::from_register_body(body)?;
        let address = resolve_host(instance.host()).await;
        let _turn = self.change_lock.lock().await;
        let names = instance.labels();
        let former = self.instance_key_for_id(instance.id()).ok();
        let old = match &former {
            Some((service, id)) => self.registry.find_instance(service, id).await.map(|known| known.instance),
            None => None,
        };
        if let Some(old) = old.as_ref().and_then(|old| old.consul_instance.as_ref()) {
            instance.inherit_state_from(old, replaces_checks);
        }
        instance.start_ttls(unix_time_ms());
        let mut registration = instance.build_registration(address);
        registration.zone = registration.zone.or_else(|| self.state.default_zone());
        registration.check().map_err(|error| RequestError::bad_request(error.to_string()))?;
        let mut own = LocalInstance {
            service: names.0.clone(),
            id: names.1.clone(),
            registration,
            check_schedule: None,
            heartbeat: None,
            drain_state: None,
            source: RegistrationSource::Api,
            consul_instance: Some(Box::new(instance.clone())),
        };
        // The registry cannot carry this over if the service has another name now.
        let is_renamed = former.as_ref().is_some_and(|former| *former != names);
        own.set_maintenance(is_renamed && old.is_some_and(|old| old.is_in_maintenance()));
        self.registry.register(own).await.map_err(refusal_from_error)?;
        self.start_checks(&names, &instance, Duration::ZERO);
        // The same ID at another service is the same instance.
        if let Some(former) = former.filter(|_| is_renamed) {
            self.deregister(&former).await?;
        }
        self.view.catch_up(&names).await;
        Ok(())
    }

    /// Changes an instance that came by Consul's API, and goes on with its checks.
    async fn update_instance(
        self: &Arc<Self>,
        id: &str,
        change: impl FnOnce(&mut Instance) -> Result<(), RequestError>,
    ) -> Result<(), RequestError> {
        let _turn = self.change_lock.lock().await;
        let names = self.instance_key_for_id(id)?;
        let changed = self.registry.update_consul_instance(&names, |instance| {
            if let Err(refusal) = change(instance) {
                return (UpdateEffect::MemoryOnly, Err(refusal));
            }
            instance.start_ttls(unix_time_ms());
            (UpdateEffect::SaveAndPublish, Ok(instance.clone()))
        });
        let instance = changed.await.ok_or_else(|| RequestError::unknown_service(id))??;
        self.start_checks(&names, &instance, Duration::ZERO);
        self.view.catch_up(&names).await;
        Ok(())
    }

    pub(super) async fn deregister(&self, names: &(Label, Label)) -> Result<(), RequestError> {
        self.registry.deregister(&names.0, &names.1).await.map_err(refusal_from_error)?;
        self.running_checks.stop_instance_checks(names);
        self.view.catch_up(names).await;
        Ok(())
    }

    /// Takes a heartbeat. It counts for every instance that has a TTL check with this ID.
    async fn on_ttl_heartbeat(
        self: &Arc<Self>,
        check: &str,
        status: Status,
        output: &str,
    ) -> Result<(), RequestError> {
        let mut holders = self.running_checks.instances_with_check(check);
        if !holders.is_empty() && holders.iter().all(|(_, is_ttl)| !is_ttl) {
            return Err(RequestError::not_a_ttl_check(check));
        }
        holders.retain(|(_, is_ttl)| *is_ttl);
        let mut is_known = false;
        for (names, _) in holders {
            // This comes first, so that the old timer cannot expire while the heartbeat is being saved.
            self.reset_ttl_timer(&names, check);
            let effect = self.on_check_result(&names, check, status, output).await;
            is_known |= effect.is_some();
            if effect == Some(UpdateEffect::SaveAndPublish) {
                self.view.catch_up(&names).await;
            }
        }
        is_known.then_some(()).ok_or_else(|| RequestError::unknown_check(check))
    }

    /// The names under which Tidings has the instance with this ID, whoever registered it.
    fn instance_key_for_id(&self, id: &str) -> Result<(Label, Label), RequestError> {
        self.view.instance_key_for_id(id).ok_or_else(|| RequestError::unknown_service(id))
    }
}

/// The address of a host. Clients of Consul may give a name, which they find themselves.
async fn resolve_host(host: &str) -> Result<Option<IpAddr>, String> {
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    if host.is_empty() {
        return Ok(None);
    } else if let Ok(ip) = bare.parse() {
        return Ok(Some(ip));
    }
    let found = timeout(HOST_LOOKUP_TIMEOUT, lookup_host((host, 0))).await;
    let found = found
        .ok()
        .and_then(Result::ok)
        .and_then(|found| found.map(|place| place.ip()).min_by_key(IpAddr::is_ipv6));
    found.map(Some).ok_or_else(|| format!("its host {host} is not found"))
}
