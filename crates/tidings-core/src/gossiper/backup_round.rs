//! Contacts further partners in a round that gets no response.
//!
//! Lookups take such a round as a sign that the local node is cut off, which must not happen merely because the
//! round's partner is dead or cannot receive.

use super::Gossiper;
use crate::protocol::exchange::rounds::BackupRound;
use crate::protocol::failure::unresponsive_nodes::ONE_WAY_LOSS_MIN_FAILED_PROBES;
use crate::types::config::Mode;
use crate::types::node_name::NodeId;
use crate::types::time::{Moment, Time};

/// More than one partner is needed, because nodes often fail together.
const BACKUP_PARTNERS: u32 = 2;

impl Gossiper {
    /// Returns when to give up waiting for `partner`, unless any peer has responded by then.
    ///
    /// In a large cluster, the helpers' reports on a failed partner serve as responses. In a small one, a single bad
    /// peer can make failed probes so common that the helpers are asked too late.
    pub(super) fn plan_backup_round(&self, now: Moment, partner: NodeId) -> Option<BackupRound> {
        let health = &self.detector.local_health;
        // Responses to a busy node are probably just late, and more exchanges would add to its load.
        let is_busy = health.backoff_level() > 0 || health.consecutive_late_rounds() > 0;
        let is_needed = (self.detection_rules(now).has_frequent_heartbeats() && !is_busy)
            || self.paths.missed_answers(partner) >= ONE_WAY_LOSS_MIN_FAILED_PROBES;
        let rtt = self.paths.rtt_estimator.smoothed_rtt()?;
        let due_at = now + (self.config.interval / 4).max(2 * rtt);
        (is_needed && self.config.mode != Mode::Push).then_some(BackupRound { due_at, partner })
    }

    /// Gossips with the responding peers that were heard from last, if the round is still without a response.
    pub(super) fn start_backup_round_if_due(&mut self, now: Time) {
        let Some(round) = self.rounds.backup_round.take_if(|round| round.due_at <= now.moment) else {
            return;
        };
        let mut peers = self.routes().gossip_partners().into_owned();
        peers.retain(|&id| id != round.partner && self.paths.missed_answers(id) == 0);
        peers.sort_by_cached_key(|&id| self.detection_rules(now.moment).silence(id));
        peers.truncate(self.detector.local_health.scale_budget(BACKUP_PARTNERS).max(1) as usize);
        for id in peers {
            self.gossip_with(now, id);
        }
    }
}
