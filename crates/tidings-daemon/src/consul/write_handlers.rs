//! Applies the write requests of Consul clients: registration, deregistration, maintenance, checks and TTL
//! heartbeats.
//!
//! A write is parsed and handed to the service registry. It then waits for the catalog view to catch up, so
//! that the client can read its own write.

use axum::body::Bytes;
use tidings_consul::{Instance, RequestError, WriteRequest, parse_check_service_id, validate_check};

use crate::consul::ConsulApi;
use crate::http::problem_details::Problem;
use crate::services::{ConsulWrite, ConsulWriteError, LocalInstance};

impl ConsulApi {
    /// Applies a write request, which completes even if the client disconnects. Returns a warning for each
    /// part of the request that is ignored.
    pub(super) async fn apply_write_detached(
        &self,
        request: WriteRequest,
        body: Bytes,
    ) -> Result<Vec<String>, RequestError> {
        let mut warnings = Vec::new();
        let mut add_warnings = |service_id: &str, texts: Vec<String>| {
            warnings.extend(texts.iter().map(|text| format!("service \"{service_id:.128}\": {text}")));
        };
        let write = match request {
            WriteRequest::Register { replaces_checks } => {
                let (instance, texts) = Instance::from_register_body(&body)?;
                add_warnings(instance.id(), texts);
                self.build_registration(instance, replaces_checks)?
            }
            WriteRequest::Deregister(id) => ConsulWrite::Deregister {
                published_key: self.catalog_view.resolve_consul_service_id(&id),
                id,
            },
            WriteRequest::Maintain { id, is_on, reason } => {
                ConsulWrite::SetMaintenance { id, reason: is_on.then_some(reason) }
            }
            WriteRequest::RegisterCheck => {
                let texts = validate_check(&body)?;
                add_warnings(&parse_check_service_id(&body)?, texts);
                ConsulWrite::RegisterCheck(body.into())
            }
            WriteRequest::DeregisterCheck(check_id) => ConsulWrite::DeregisterCheck(check_id),
            WriteRequest::UpdateTtl { check: check_id, status, output } => {
                ConsulWrite::Heartbeat { check_id, status, output }
            }
        };
        self.apply(write).await.map(|_| warnings)
    }

    /// Validates `instance`, and returns the write that registers it.
    pub(super) fn build_registration(
        &self,
        instance: Instance,
        replaces_checks: bool,
    ) -> Result<ConsulWrite, RequestError> {
        let published_key = self.catalog_view.resolve_consul_service_id(instance.id());
        let mut instance = Box::new(LocalInstance::from_consul(instance));
        let registration = &mut instance.registration;
        registration.zone = registration.zone.take().or_else(|| self.app_state.default_zone());
        registration.check().map_err(|error| RequestError::bad_request(error.to_string()))?;
        Ok(ConsulWrite::Register { instance, replaces_checks, published_key })
    }

    /// Applies `write` and waits until the catalog shows it. Returns whether any instance was published or
    /// deleted.
    pub(super) async fn apply(&self, write: ConsulWrite) -> Result<bool, RequestError> {
        let changed_keys = self.registry.apply_consul_write(write).await.map_err(|error| match error {
            ConsulWriteError::Request(error) => error,
            ConsulWriteError::Node(error) => {
                let (status, message) = Problem::from(error).into_status_and_message();
                RequestError::new(status, message)
            }
        })?;
        for key in &changed_keys {
            self.catalog_view.wait_for_own_write(key).await;
        }
        Ok(!changed_keys.is_empty())
    }
}
