//! Registers, changes and deregisters instances for Consul's clients.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use tidings::{Error, Label};
use tidings_api::time::wall;
use tidings_consul::{Change, Instance, Refusal, Status, service_of};
use tokio::net::lookup_host;
use tokio::time::timeout;

use crate::consul::Consul;
use crate::http::problem::Problem;
use crate::services::{Effect, Own, Source};

/// How long the look-up of a host may take.
const LOOK_UP: Duration = Duration::from_secs(2);

/// Why the node does not take a change.
fn untold(error: Error) -> Refusal {
    let (status, text) = Problem::from(error).told();
    Refusal::new(status, text)
}

impl Consul {
    /// Makes a change. Once it has begun, it is completed even if the client disconnects.
    pub(super) async fn change(self: &Arc<Self>, change: Change, body: Bytes) -> Result<(), Refusal> {
        let consul = Arc::clone(self);
        self.book.changes.run(async move { consul.apply(change, &body).await }).await
    }

    async fn apply(self: &Arc<Self>, change: Change, body: &[u8]) -> Result<(), Refusal> {
        match change {
            Change::Register { replaces_checks } => self.register(body, replaces_checks).await,
            Change::Deregister(id) => {
                let _turn = self.turn.lock().await;
                let names = self.names_of(&id)?;
                self.deregister(&names).await
            }
            Change::Maintain { id, is_on, reason } => {
                let _turn = self.turn.lock().await;
                let names = self.names_of(&id)?;
                self.registry.revise(&names, |instance| (Effect::Local, instance.set_reason(&reason))).await;
                let known = self.registry.maintain(&names.0, &names.1, is_on).await.map_err(untold)?;
                self.view.catch_up(&names).await;
                known.map(drop).ok_or_else(|| Refusal::unknown_service(&id))
            }
            Change::RegisterCheck => {
                let id = service_of(body)?;
                self.revise(&id, |instance| instance.add_check(body)).await
            }
            Change::DeregisterCheck(check) => {
                let mut was_there = false;
                for (names, _) in self.book.holders(&check) {
                    let remove = |instance: &mut Instance| (Effect::Publish, instance.remove_check(&check));
                    was_there |= self.registry.revise(&names, remove).await.is_some();
                    self.book.drop_check(&names, &check);
                    self.view.catch_up(&names).await;
                }
                was_there.then_some(()).ok_or_else(|| Refusal::unknown_check(&check))
            }
            Change::Hear { check, status, output } => self.beat(&check, status, &output).await,
        }
    }

    async fn register(self: &Arc<Self>, body: &[u8], replaces_checks: bool) -> Result<(), Refusal> {
        let mut instance = Instance::read(body)?;
        let address = look_up(instance.host()).await;
        let _turn = self.turn.lock().await;
        let names = instance.labels();
        let former = self.names_of(instance.id()).ok();
        let old = match &former {
            Some((service, id)) => self.registry.find(service, id).await.map(|known| known.own),
            None => None,
        };
        if let Some(old) = old.as_ref().and_then(|old| old.consul.as_ref()) {
            instance.go_on_from(old, replaces_checks);
        }
        instance.start_ttls(wall());
        let mut registration = instance.registration(address);
        registration.zone = registration.zone.or_else(|| self.desk.zone());
        registration.check().map_err(|error| Refusal::bad(error.to_string()))?;
        let mut own = Own {
            service: names.0.clone(),
            id: names.1.clone(),
            registration,
            checked: None,
            heartbeat: None,
            drained: None,
            source: Source::Api,
            consul: Some(Box::new(instance.clone())),
        };
        // The registry cannot carry this over if the service has another name now.
        let is_renamed = former.as_ref().is_some_and(|former| *former != names);
        own.set_maintenance(is_renamed && old.is_some_and(|old| old.is_in_maintenance()));
        self.registry.register(own).await.map_err(untold)?;
        self.keep(&names, &instance, Duration::ZERO);
        // The same ID at another service is the same instance.
        if let Some(former) = former.filter(|_| is_renamed) {
            self.deregister(&former).await?;
        }
        self.view.catch_up(&names).await;
        Ok(())
    }

    /// Changes an instance that came by Consul's API, and goes on with its checks.
    async fn revise(
        self: &Arc<Self>,
        id: &str,
        change: impl FnOnce(&mut Instance) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let _turn = self.turn.lock().await;
        let names = self.names_of(id)?;
        let changed = self.registry.revise(&names, |instance| {
            if let Err(refusal) = change(instance) {
                return (Effect::Local, Err(refusal));
            }
            instance.start_ttls(wall());
            (Effect::Publish, Ok(instance.clone()))
        });
        let instance = changed.await.ok_or_else(|| Refusal::unknown_service(id))??;
        self.keep(&names, &instance, Duration::ZERO);
        self.view.catch_up(&names).await;
        Ok(())
    }

    pub(super) async fn deregister(&self, names: &(Label, Label)) -> Result<(), Refusal> {
        self.registry.deregister(&names.0, &names.1).await.map_err(untold)?;
        self.book.drop_instance(names);
        self.view.catch_up(names).await;
        Ok(())
    }

    /// Takes a heartbeat. It counts for every instance that has a TTL check with this ID.
    async fn beat(self: &Arc<Self>, check: &str, status: Status, output: &str) -> Result<(), Refusal> {
        let mut holders = self.book.holders(check);
        if !holders.is_empty() && holders.iter().all(|(_, is_ttl)| !is_ttl) {
            return Err(Refusal::not_ttl(check));
        }
        holders.retain(|(_, is_ttl)| *is_ttl);
        let mut is_known = false;
        for (names, _) in holders {
            // This comes first, so that the old timer cannot expire while the heartbeat is being saved.
            self.keep_again(&names, check);
            let effect = self.hear(&names, check, status, output).await;
            is_known |= effect.is_some();
            if effect == Some(Effect::Publish) {
                self.view.catch_up(&names).await;
            }
        }
        is_known.then_some(()).ok_or_else(|| Refusal::unknown_check(check))
    }

    /// The names under which Tidings has the instance with this ID, whoever registered it.
    fn names_of(&self, id: &str) -> Result<(Label, Label), Refusal> {
        self.view.labels_of(id).ok_or_else(|| Refusal::unknown_service(id))
    }
}

/// The address of a host. Clients of Consul may give a name, which they find themselves.
async fn look_up(host: &str) -> Result<Option<IpAddr>, String> {
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    if host.is_empty() {
        return Ok(None);
    } else if let Ok(ip) = bare.parse() {
        return Ok(Some(ip));
    }
    let found = timeout(LOOK_UP, lookup_host((host, 0))).await;
    let found = found
        .ok()
        .and_then(Result::ok)
        .and_then(|found| found.map(|place| place.ip()).min_by_key(IpAddr::is_ipv6));
    found.map(Some).ok_or_else(|| format!("its host {host} is not found"))
}
