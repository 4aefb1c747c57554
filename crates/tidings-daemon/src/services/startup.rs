//! The instances with which an agent starts: those in its configuration file, and those that it saved before.

use std::path::Path;

use tidings::DiskHealth;
use tidings_api::time::wall;

use crate::services::registry::joined;
use crate::services::saved::{Loaded, Saved};
use crate::services::wanted::{Own, Source};

/// The instances of a node when its agent starts.
#[derive(Debug)]
pub struct AtStart {
    /// Where instances are saved. `None` without a data directory.
    pub(super) saved: Option<Saved>,
    /// The instances that the node has.
    pub(super) all: Vec<Own>,
    /// Those that were in the agent's file before, and are not in it now.
    pub(super) gone: Vec<Own>,
    /// The condition in which the saved instances were found, and what was damaged.
    pub(super) disk: DiskHealth,
    pub(super) damage: Vec<String>,
    /// Whether the saved instances are published one by one after the node has started, instead of with its first state.
    pub(super) is_deferred: bool,
}

impl AtStart {
    /// The instances of the agent's file, and those that were registered before.
    pub fn new(configured: &[Own], data_dir: Option<&Path>) -> Self {
        let saved = data_dir.map(Saved::within);
        let loaded = saved.as_ref().map(Saved::load).unwrap_or_default();
        let disk = loaded.health();
        let Loaded { instances, damage, is_legacy, .. } = loaded;
        let (mut all, gone) = joined(instances, configured);
        let now_ms = wall();
        for own in &mut all {
            own.resume(now_ms, is_legacy);
        }
        // After damage, a saved instance may be older than its key, which must not be overwritten before they are compared.
        Self { saved, all, gone, disk, damage, is_deferred: disk != DiskHealth::Well }
    }

    /// Fails the checks that Consul's clients registered. They only run while the agent serves Consul's API.
    pub(crate) fn without_consul_api(&mut self) {
        self.all.iter_mut().for_each(Own::suspend_consul_checks);
    }

    /// Leaves the saved instances out of the node's first state, so that one that does not fit cannot prevent the start.
    pub(crate) fn defer(&mut self) {
        self.is_deferred = true;
    }

    /// The instances that belong in the node's first state.
    pub(crate) fn initial(&self) -> impl Iterator<Item = &Own> {
        self.all.iter().filter(|own| !self.is_deferred || own.source == Source::File)
    }
}

impl Own {
    /// Accounts for the time during which the agent was down.
    fn resume(&mut self, now_ms: u64, is_legacy: bool) {
        let was_down = self.is_known_down();
        if let Some(ttl) = self.ttl() {
            self.heartbeat = self.heartbeat.map(|heartbeat| heartbeat.aged(ttl, now_ms));
        }
        self.resume_consul_checks(now_ms, is_legacy);
        let has_expired = !was_down && self.is_known_down();
        if let Some(drained) = &mut self.drained {
            drained.has_ended |= has_expired;
        }
    }
}
