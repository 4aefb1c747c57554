//! This node's own state: how it is written, what expires of it, and its lives.

use super::Gossiper;
use crate::programs::topic::topics::Topics;
use crate::state::cluster::{Cluster, recent};
use crate::state::event::EventKind;
use crate::state::owner::tombstones::Collector;
use crate::state::owner::{OwnSize, Owner, Reserve, Step, Write};
use crate::state::replica::Replica;
use crate::types::config::Config;
use crate::types::entry::{Key, WriteError};
use crate::types::name::NodeId;
use crate::types::time::{Moment, Time};
use crate::types::version::{Generation, Heartbeat, NOTHING, Revision, Version};
use crate::types::{bounds, limits};

impl Gossiper {
    /// Returns this node's own state.
    pub(super) fn own_state(&self) -> OwnState<'_> {
        OwnState {
            config: &self.config,
            cluster: &self.cluster,
            owner: &self.owner,
            collector: &self.collector,
            topics: &self.programs.topics,
        }
    }

    /// Writes what the protocol may write, which includes reserved keys. What ends with this life of the node need not
    /// be on disk, and does not wait for it.
    pub(super) fn put(&mut self, now: Time, write: Write) -> Result<Version, WriteError> {
        if self.farewell.is_some() {
            return Err(WriteError::Leaving);
        }
        let is_present = self.own_state().is_ephemeral(&write) && !flaw!(PresentWaits);
        let reserve = if is_present { Reserve::Ephemeral } else { Reserve::Nothing };
        self.make_room(now, &write, reserve)?;
        let bytes = write.iter().map(|(key, entry)| limits::weight(key, entry.value.as_ref())).sum();
        self.flow.admit(bytes, now.moment).map_err(|wait| WriteError::Busy { wait })?;
        Ok(self.take(now, if is_present { Step::Present(write) } else { Step::Write(write) }))
    }

    /// Says something of this node's present. That shows at once, and is saved as soon as the disk takes it.
    pub(super) fn put_present(&mut self, now: Time, write: Write) -> Result<Version, WriteError> {
        if self.farewell.is_some() {
            return Err(WriteError::Leaving);
        }
        self.make_room(now, &write, Reserve::Present)?;
        let bytes = write.iter().map(|(key, entry)| limits::weight(key, entry.value.as_ref())).sum();
        self.flow.note(bytes, now.moment);
        let step = if flaw!(PresentWaits) { Step::Write(write) } else { Step::Present(write) };
        let version = self.take(now, step);
        self.owner.saving.save();
        Ok(version)
    }

    /// Checks `write`, and collects tombstones first if that makes room for it.
    pub(super) fn make_room(&mut self, now: Time, write: &Write, reserve: Reserve) -> Result<(), WriteError> {
        let checked = self.own_state().check(now, write, reserve, false);
        let is_full =
            checked.as_ref().err().is_some_and(|refused| self.own_state().may_make_room(now, refused));
        if !is_full || self.farewell.is_some() || self.own_state().check(now, write, reserve, true).is_err() {
            return checked;
        }
        self.collect(now);
        self.own_state().check(now, write, reserve, false)
    }

    /// Makes `step` show once it is saved, or at once if it need not wait for that. Returns its version.
    pub(super) fn take(&mut self, now: Time, step: Step) -> Version {
        let (version, safe) = self.owner.saving.stage(self.cluster.own().replica(), step);
        if let Some(step) = safe {
            self.commit(now, version, &step);
        }
        version
    }

    /// Makes `step` show as `version`.
    pub(super) fn commit(&mut self, now: Time, version: Version, step: &Step) {
        let before = self.cluster.line(self.cluster.me());
        let own = self.cluster.own().replica();
        let changes = match step {
            Step::Collect => Vec::new(),
            // A value that expired meanwhile need not be deleted.
            Step::Write(write) | Step::Present(write) => {
                let news = write.iter().filter(|(key, entry)| entry.value.is_some() || own.shows(key));
                news.map(|(key, entry)| (key.clone(), entry.value.clone(), version)).collect()
            }
        };
        self.cluster.change_own(|own| step.change(own, version));
        self.rumor_handler().heat(now, &before, before.id);
        self.hear_changes(now, self.cluster.me(), changes);
        let has_tombstones = self.cluster.own().replica().tombstones() > 0;
        self.collector.wrote(has_tombstones, now.moment);
    }

    /// Begins another life of this node, with all its state.
    pub(super) fn begin_life(&mut self, now: Time, generation: Generation) {
        let me = self.cluster.me();
        let before = self.cluster.line(me);
        let own = self.cluster.own().replica();
        let last = (own.generation(), own.max_version());
        self.cluster.change_own(|own| own.begin_life(generation));
        self.owner.begin_life(generation, last);
        self.look_for_tombstones(now);
        self.programs.begin_life(generation);
        self.rumor_handler().heat(now, &before, me);
        let own = self.cluster.own_mut();
        own.heartbeat = Heartbeat(0);
        own.authored = now.moment;
        self.say(now, me, EventKind::Restarted);
    }

    /// Begins a life above the generation that others claim of this node, if there is such a claim and it is time.
    /// Claims can wait while this node looks for another process of its name, which may be making them.
    pub(super) fn answer_claims(&mut self, now: Time) {
        if self.name_check.may_hold(now.moment) {
            return;
        }
        let own = self.cluster.own().generation();
        let unclaimed = flaw!(Unclaimed) && self.cluster.own().heartbeat.0 == 20;
        let claimed = self.owner.refute(own, now);
        let answer = if unclaimed { Some(Generation(own.0 + 1)) } else { claimed };
        self.take_generation(now, answer);
    }

    /// Begins the life of `generation`, if one is given, once it is saved.
    pub(super) fn take_generation(&mut self, now: Time, generation: Option<Generation>) {
        let safe = generation.and_then(|generation| self.owner.saving.take_generation(generation));
        if let Some(generation) = safe {
            self.begin_life(now, generation);
        }
    }
}

impl Gossiper {
    /// Drops the values of all owners that have expired by now, and death certificates. Only this node's monotonic
    /// clock decides.
    pub(super) fn expire(&mut self, now: Time) {
        self.cluster.expire_certificates(now.moment);
        if self.own_state().next_expiry() > now.moment {
            return; // As mostly.
        }
        let gone = self.cluster.expire(now.moment);
        let me = self.cluster.me();
        let own = gone.iter().filter(|(id, _)| *id == me).flat_map(|(_, gone)| gone);
        self.owner.saving.expire(now.moment, own.map(|(key, ..)| key));
        // This comes first, since later writes follow it.
        gone.iter().for_each(|(id, gone)| self.hear_changes(now, *id, gone.clone()));
        self.look_for_tombstones(now);
    }

    /// Drops the ephemeral values of `id`, whose life is over.
    pub(super) fn end_ephemeral(&mut self, now: Time, id: NodeId) {
        let gone = self.cluster.end_ephemeral(id);
        self.hear_changes(now, id, gone);
    }

    /// Collects this node's tombstones, if it is time.
    pub(super) fn collect_if_due(&mut self, now: Time) {
        let young = u32::try_from(recent::young_for(self.cluster.endpoints().len())).unwrap_or(u32::MAX);
        let spread = self.config.interval * young;
        let is_due = self.collector.is_due(now.moment, self.config.grace, spread);
        let next = self.owner.saving.next_version(self.cluster.own().replica());
        // While a disk fails, one collection waits for it, and not one more every quarter of the grace.
        let is_due = is_due && !self.owner.saving.collects();
        if is_due && self.farewell.is_none() && next <= bounds::highest_version(now.wall) {
            self.collect(now);
        }
    }

    pub(super) fn collect(&mut self, now: Time) {
        self.collector.collects(now.moment);
        self.take(now, Step::Collect);
    }

    /// Checks whether there are tombstones. New ones age from now on.
    pub(super) fn look_for_tombstones(&mut self, now: Time) {
        let has_some = self.cluster.own().replica().tombstones() > 0;
        self.collector.look(has_some, now.moment);
    }
}

/// Answers questions about this node's own state, including writes that still wait for the disk.
pub(super) struct OwnState<'a> {
    config: &'a Config,
    cluster: &'a Cluster,
    owner: &'a Owner,
    collector: &'a Collector,
    topics: &'a Topics,
}

impl<'a> OwnState<'a> {
    /// Whether all that `write` changes is ephemeral, before and after. So the disk has nothing of it.
    pub(super) fn is_ephemeral(&self, write: &Write) -> bool {
        let own = self.own_draft();
        write.iter().all(|(key, entry)| {
            let before = own.entry(key.as_str()).filter(|before| before.value.is_some());
            match &entry.value {
                Some(_) => entry.is_ephemeral && before.is_none_or(|before| before.is_ephemeral),
                None => before.is_some_and(|before| before.is_ephemeral),
            }
        })
    }

    /// Checks `write` against all bounds but flow control. If `collects`, it comes after a collection of tombstones.
    pub(super) fn check(
        &self,
        now: Time,
        write: &Write,
        reserve: Reserve,
        collects: bool,
    ) -> Result<(), WriteError> {
        let own = OwnSize {
            replica: self.cluster.own().replica(),
            topics: self.topics.size(self.config, now.moment),
        };
        self.owner.check(self.config, own, write, reserve, collects, now.wall)
    }

    /// Refuses if `key` of this node does not show the `expected` write. With [`NOTHING`], the key must show nothing.
    /// With `None`, it may show anything. A write of an earlier life counts if this one began with it: whoever holds a
    /// lease keeps it while its owner restarts.
    pub(super) fn expect(&self, key: &Key, expected: Option<Revision>) -> Result<(), WriteError> {
        let own = self.own_draft();
        let shown = own.entry(key.as_str()).filter(|entry| entry.value.is_some());
        let current = shown.map(|entry| (own.generation(), entry.version));
        let is_shown = |expected: Revision| {
            let still = current.is_some_and(|(_, version)| version == expected.1);
            expected == current.unwrap_or(NOTHING) || (still && self.owner.began_with(expected))
        };
        if expected.is_none_or(is_shown) {
            return Ok(());
        }
        Err(WriteError::Conflict { key: key.clone(), current })
    }

    /// The revision of this node's next write.
    pub(super) fn next_revision(&self) -> Revision {
        let own = self.cluster.own().replica();
        (own.generation(), self.owner.saving.next_version(own))
    }

    /// This node's own state, as it will be once all that waits for the disk shows.
    pub(super) fn own_draft(&self) -> &'a Replica {
        self.owner.saving.drafted(self.cluster.own().replica())
    }

    /// Whether `refused` is for lack of room, and tombstones may be collected now to make some.
    pub(super) fn may_make_room(&self, now: Time, refused: &WriteError) -> bool {
        let is_full = matches!(refused, WriteError::TooManyKeys { .. } | WriteError::TooManyBytes { .. });
        is_full && self.collector.may_be_early(now.moment, 10 * self.config.interval)
    }

    /// When the next value expires.
    pub(super) fn next_expiry(&self) -> Moment {
        self.cluster.next_expiry().min(self.owner.saving.next_expiry())
    }
}
