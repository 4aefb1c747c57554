//! The step that runs the rules after each `Gossiper` call, and publishes what is due.

use std::time::Duration;

use super::announcement::{Announcement, HEADER_KEY, Mark, published_value, role_entry};
use super::readiness::Evidence;
use super::survey::Survey;
use super::{Circumstances, Participant, SharedState};
use crate::gossiper::program_kernel::{ProgramContext, ProgramKernel};
use crate::protocol::lifecycle::join_progress::JoinStage;
use crate::protocol::transfer::store_link::StoreLink;
use crate::state::owner::WriteBatch;
use crate::state::replica::Replica;
use crate::types::key_value::Key;
use crate::types::node_name::NodeId;
use crate::types::shared::record::SharedRecord;
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;
use crate::wire::store_message::StoreBody;

/// The pause between two slices of a large merge.
const SLICE_PAUSE: Duration = Duration::from_micros(100);

impl ProgramKernel<'_, SharedState> {
    pub(crate) fn advance_shared_keys(&mut self) {
        let now = self.now;
        let join_stage = self.join_stage();
        let contact = self.contact();
        let ProgramContext { cluster, state: Some(participant), .. } = self.context() else { return };
        participant.merge_small(now);
        let round = cluster.round();
        let circumstances =
            Circumstances { round, live_count: cluster.live_members().len(), join_stage, contact };
        if participant.needs_review(circumstances, now.moment) {
            participant.reviewed_in = Some(circumstances);
            let is_new_round = std::mem::replace(&mut participant.round, round) != round;
            let has_rejected_owners = !participant.readiness.is_holder() && self.has_rejected_owners();
            let review = |participant: &mut Participant, link: &mut StoreLink<'_>| {
                participant.review(link, circumstances, has_rejected_owners, is_new_round);
            };
            self.with_store_link(review);
            self.publish_role();
            if is_new_round {
                self.collect_expired_offers();
            }
        }
        self.offer_own_writes();
        self.publish_marker();
        self.with_store_link(|participant, link| participant.send(link, join_stage));
    }

    pub(super) fn publish_role(&mut self) {
        let ProgramContext { now, own_replica, state: Some(participant), .. } = self.context() else {
            return;
        };
        let write = participant.role_write(own_replica, now);
        self.publish(write);
    }

    fn offer_own_writes(&mut self) {
        let ProgramContext { state: Some(participant), .. } = self.context() else { return };
        let has_large_write = std::mem::take(&mut participant.has_large_write);
        let mut has_unoffered_write = has_large_write;
        for records in std::mem::take(&mut participant.unoffered) {
            let now = self.now.moment;
            let is_due =
                self.context().state.as_ref().is_some_and(|participant| participant.offers.is_due(now));
            has_unoffered_write |= !(is_due && self.offer(&records));
        }
        let now = self.now;
        if has_unoffered_write
            && let ProgramContext { cluster, state: Some(participant), .. } = self.context()
        {
            participant.on_unoffered_write(cluster.own_endpoint().name(), has_large_write, now);
        }
    }

    fn publish_marker(&mut self) {
        let ProgramContext { now, config, state, .. } = self.context();
        if let Some(write) =
            state.as_mut().and_then(|participant| participant.watermark.poll_marker(config, now))
        {
            self.publish(write);
        }
    }

    /// Returns whether there was room for the offer.
    fn offer(&mut self, records: &[SharedRecord]) -> bool {
        let ProgramContext { now, config, own_replica, state, .. } = self.context();
        let write = state.as_mut().and_then(|state| state.offers.build(records, own_replica, config, now));
        write.map(|write| self.publish(write)).is_some()
    }

    fn collect_expired_offers(&mut self) {
        let ProgramContext { config, own_replica, state, .. } = self.context();
        if state.as_mut().is_some_and(|participant| participant.offers.recount(own_replica, config)) {
            self.collect_tombstones_early();
        }
    }

    fn publish(&mut self, write: WriteBatch) {
        if !write.is_empty() && self.check_writable().is_ok() {
            self.write_paced(write);
        }
    }
}

impl Participant {
    /// A review takes time in a large cluster, so a ready holder without news of its own waits for the next round.
    fn needs_review(&self, circumstances: Circumstances, now: Moment) -> bool {
        let needs_contacts = !self.readiness.is_ready_holder()
            || self.confirmations.last_unconfirmed().is_some()
            || self.has_large_write
            || self.anti_entropy.has_change_to_announce;
        self.reviewed_in != Some(circumstances)
            || self.has_stale_survey && needs_contacts
            || self.readiness.founder_waits_until.is_some_and(|until| until <= now)
    }

    /// Decides this node's readiness and contacts.
    fn review(
        &mut self,
        link: &mut StoreLink<'_>,
        Circumstances { join_stage, contact, .. }: Circumstances,
        has_rejected_owners: bool,
        is_new_round: bool,
    ) {
        let StoreLink { now, config, .. } = *link;
        self.has_news |= self.saves.check_for_hang(now);
        self.has_news |= self.readiness.founder_waits_until.take_if(|until| *until <= now).is_some();
        self.survey_peers(link, contact.misses_other_machine);
        // Entries that are still being merged may be the ones that make the store whole.
        if self.merges.is_idle() {
            let was_ready_holder = self.readiness.is_ready_holder();
            let evidence = Evidence {
                join_stage,
                may_miss_holder: has_rejected_owners,
                is_cut_off: contact.is_cut_off,
                has_draft: self.anti_entropy.is_catching_up() || !self.anti_entropy.draft.is_empty(),
            };
            self.has_news |= self.readiness.review(&self.survey, &self.store, evidence);
            self.anti_entropy.has_change_to_announce |= !was_ready_holder && self.readiness.is_ready_holder();
        }
        let digest = (!self.readiness.is_ready() && !self.store.is_empty()).then(|| self.store.digest());
        if digest != self.published_digest.0 && (digest.is_none() || now >= self.published_digest.1) {
            self.published_digest = (digest, now + config.interval);
        }
        if is_new_round {
            self.server.expire(link);
            self.retain_refusals(|id| link.cluster.member_state(id) == Some(MemberState::Live));
            self.anti_entropy.sources.retry_refused(self.store.digest(), now);
            self.order.drop_reached_markers(&self.store);
            if self.order.is_behind(link.cluster, &self.store) {
                self.anti_entropy.hasten_digest();
            }
        }
    }

    fn survey_peers(&mut self, link: &StoreLink<'_>, misses_other_machine: bool) {
        let previous_count = self.survey.live.len();
        let needed_other_machine = self.survey.needs_other_machine;
        self.survey = Survey::new(link.cluster, &self.peers);
        self.survey.restrict_to_neighbours(|id| link.routes.address_book.can_gossip_with(id));
        let is_other_machine = |(&id, peer): (&NodeId, &Announcement)| {
            peer.header.is_some_and(|header| header.can_pull)
                && !link.is_local(id)
                && link.routes.address_book.can_gossip_with(id)
        };
        self.survey.needs_other_machine = (misses_other_machine || self.peers.iter().any(is_other_machine))
            && !planted!(OwnMachineConfirms);
        self.contacts = self.survey.contacts();
        self.has_stale_survey = false;
        self.has_news |= self.survey.live.len() != previous_count
            || self.survey.needs_other_machine != needed_other_machine;
        if self.survey.live.len() > previous_count {
            self.unsettled_at = link.now;
            self.anti_entropy.hasten_digest();
            self.confirmations.restart_reminders();
        }
    }

    /// Sends the receipts, pushes, digests and requests that are due.
    fn send(&mut self, link: &mut StoreLink<'_>, join_stage: JoinStage) {
        if self.anti_entropy.run_timers(link) {
            self.abandon_pull(link);
        }
        let digest = self.store.digest();
        let confirmers = self.contacts.iter().filter(|peer| self.survey.is_second_copy(peer));
        self.confirmations.send(link, confirmers, digest, self.server.is_serving());
        let is_ready_holder = self.readiness.is_ready_holder();
        let is_idle = self.merges.is_idle() && self.anti_entropy.pull.is_none();
        self.anti_entropy.claims.maintain(link, &self.contacts, is_idle.then_some(digest));
        if self.merges.is_idle() {
            self.send_receipts(link);
            if is_ready_holder {
                self.anti_entropy.send_digests(link, &self.contacts, digest);
                if is_idle {
                    self.order.seek_missed_offer(
                        link,
                        (&self.peers, &self.contacts),
                        &mut self.anti_entropy.sources,
                    );
                }
                self.anti_entropy.start_pull(link, &self.store);
            } else if !self.readiness.is_ready()
                && join_stage != JoinStage::Joining
                && (self.readiness.is_holder() || self.survey.holders().next().is_some())
            {
                self.anti_entropy.seek_whole_store(
                    link,
                    &self.contacts,
                    digest,
                    &self.readiness.pulled_holders,
                );
                self.anti_entropy.start_pull(link, &self.store);
            }
        }
        let has_excess = self.is_compacting || self.store.named_tombstone_count() > self.max_named_tombstones;
        self.is_compacting = has_excess && is_ready_holder;
        if self.is_compacting || !self.merges.is_idle() {
            self.next_slice_at.get_or_insert(link.now + SLICE_PAUSE);
        } else {
            self.has_news |= self.next_slice_at.take().is_some();
        }
    }

    fn send_receipts(&mut self, link: &mut StoreLink<'_>) {
        if !self.header().can_confirm() {
            self.owed_receipts.clear();
        }
        let is_saved =
            |(.., mark): &mut (_, _, u64)| self.saves.has_saved(*mark) || planted!(ReceiptBeforeSave);
        for (peer, writes, _) in self.owed_receipts.extract_if(.., is_saved) {
            link.send(peer, StoreBody::Receipt(writes));
        }
    }

    /// Returns the write that brings this node's entries in `own` up to date.
    fn role_write(&self, own: &Replica, now: Moment) -> WriteBatch {
        let entries = [
            (HEADER_KEY, Some(self.header().encode())),
            (Key::SHARED_HOLDER_KEY, self.readiness.mark(self.saves.has_disk).map(Mark::encode)),
        ];
        let changed = entries.into_iter().filter(|(key, value)| published_value(own, key) != value.as_ref());
        changed.map(|(key, value)| role_entry(key, value, now)).collect()
    }
}
