//! Changes to instances that Consul's API makes.

use std::sync::Arc;

use tidings::{Error, Label};
use tidings_consul::{Instance, Status};

use crate::services::registry::Registry;
use crate::services::wanted::Own;

/// What has to follow from a change to an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    /// Only this agent needs to know it, and only until it ends.
    Local,
    /// It has to survive a restart.
    Save,
    /// It has to survive a restart, and all nodes have to know it.
    Publish,
}

impl Registry {
    /// The instances that came by Consul's API.
    pub(crate) async fn all_of_consul(&self) -> Vec<Own> {
        let entries = self.entries.lock().await;
        entries.values().filter(|entry| entry.own.consul.is_some()).map(|entry| entry.own.clone()).collect()
    }

    /// Changes what Consul's clients know of an instance. `None` if there is no such instance.
    pub(crate) async fn revise<T>(
        self: &Arc<Self>,
        names: &(Label, Label),
        change: impl FnOnce(&mut Instance) -> (Effect, T),
    ) -> Option<T> {
        let mut entries = self.entries.lock().await;
        let entry = entries.get_mut(names)?;
        let was_down = entry.own.fails_consul_check();
        let consul = entry.own.consul.as_mut()?;
        let (mut effect, answer) = change(consul);
        let passes = consul.checks().iter().all(|check| check.status != Status::Critical);
        // A drained instance that fails has ended. It is back with the first check that passes.
        let has_ended = !was_down && entry.own.fails_consul_check() && entry.own.drained.take().is_some();
        if has_ended || passes && entry.own.return_if_restarted() {
            entry.drained_since = None;
            effect = Effect::Publish;
        }
        // What could not be told before is repeated.
        if effect == Effect::Publish || entry.untold.is_some() {
            // The calling task is aborted if its check is replaced. The next result then repeats the update.
            entry.untold = Some("the update was interrupted".to_owned());
            let told = self.tell(&names.0, &names.1, &entry.own.told(&entry.results)).await;
            if let Err(error) = &told {
                let service = names.0.as_str();
                let id = names.1.as_str();
                tracing::warn!(service, id, %error, "the health of an instance can't be sent to other nodes");
            }
            entry.untold = told.err().map(|error: Error| error.to_string());
        } else if effect == Effect::Local {
            return Some(answer);
        }
        let saved = self.save(&entries, names);
        self.report(&entries).await;
        drop(entries);
        saved.await;
        Some(answer)
    }
}
